"""The paragraphs of a page and the elements around them, as both regressions see them."""

from __future__ import annotations

import itertools
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

import attrs
from selectolax.lexbor import LexborNode

_NAME_ATTRIBUTES: Final = ("class", "role", "itemprop", "data-testid", "data-component")
_NAME_WORD: Final = re.compile(r"[A-Z]?[a-z]{2,}|[A-Z]{2,}")
#: Classes such as ``col-md-8``, ``lg:flex`` and ``has-comments`` do not say what an element is.
_UTILITY_CLASS: Final = re.compile(r"(?<!\S)(?:\S*[:\[]\S*|[a-z-]+-\d\d?|(?:has|with|no)[-_]\S*)(?!\S)")
#: Comments and footers often have more prose than the article, so they are not left to the model.
_EXCLUDED_NAMES: Final = frozenset({"comment", "comments", "footer", "<footer>"})
#: Elements that structure a text, and do not set anything apart from it.
_FLOW: Final = re.compile(r"p|h[1-6]|[uod]l|li|d[td]|blockquote|pre|figure|details|summary|table|thead|tbody|t[rdh]")
_KINDS: Final = {"pre": "code", "td": "cell", "th": "cell", "li": "item", "dt": "item", "dd": "item"}
_HEADING: Final = re.compile(r"h[1-6]")
_YEAR: Final = re.compile(r"(?:19|20)\d\d")
#: A name that covers more of the prose describes the text itself, even if it suggests boilerplate ("has-sidebar").
_MAX_BOX_SHARE: Final = 0.5
_MAX_LINK_SHARE: Final = 0.8
_MIN_MENU_LINKS: Final = 5
#: Labels, buttons and captions are about this long. Only the rest of a paragraph is evidence of content.
LABEL_CHARS: Final = 25
MAX_SHORT_CHARS: Final = 50
MAX_MEDIUM_CHARS: Final = 160


@attrs.frozen
class Paragraph:
    """Text that no block boundary or line break interrupts."""

    text: str
    link_chars: int
    #: The innermost block element around the text.
    element: LexborNode
    #: The innermost element around its first word, which may be an inline element.
    start: LexborNode | None = None

    @property
    def prose_chars(self) -> int:
        return max(0, len(self.text) - self.link_chars - LABEL_CHARS)

    @property
    def is_heading(self) -> bool:
        return _HEADING.fullmatch(self.element.tag or "") is not None


class Totals:
    """A number for each paragraph, summed over any range in constant time."""

    def __init__(self, values: Iterable[float]) -> None:
        self._sums = [0, *itertools.accumulate(values)]
        self.total = self._sums[-1]

    def __getitem__(self, span: range) -> float:
        return self._sums[span.stop] - self._sums[span.start]


class Element(NamedTuple):
    """An element, with what it inherits from its ancestors."""

    tag: str
    #: The indexes of its paragraphs.
    span: range
    parent: Element | None = None
    #: Equal for elements that, like all their ancestors, have the same tag and first class.
    path: int = -1
    #: The path of the innermost element around it that is not just part of a text's structure.
    section: int = -1
    #: The words in its tag, class and similar attributes.
    names: frozenset[str] = frozenset()
    #: The same for it and its ancestors, except those that contain the headline.
    outer_names: frozenset[str] = frozenset()
    #: The kind of link that it is part of, if any.
    link: str | None = None
    #: Whether it has a class, or is in an element that has one within its section.
    is_named: bool = False


class Layout:
    """A page's paragraphs. The lists have one entry for each.

    Args:
        locate: Returns the indexes of an element's paragraphs.
        headline: The index of the headline's last paragraph, or -1.
        description: The summary in the page's meta tags, which often repeats the lead paragraph.
    """

    def __init__(
        self,
        paragraphs: Sequence[Paragraph],
        locate: Callable[[LexborNode], range | None],
        headline: int,
        description: str,
    ) -> None:
        self.paragraphs = paragraphs
        self.headline = headline
        self.description = description
        self._locate = locate
        self._paths: dict[object, int] = {}
        self._root = Element("html", range(len(paragraphs)))
        #: The elements that have been read, by ``mem_id``.
        self.elements: dict[int, Element] = {}
        #: The paragraphs that are never text: menus, comments and footers.
        self.excluded = _find_menus(paragraphs)
        self.blocks = [self._root] * len(paragraphs)
        #: The elements around the first words.
        self.starts = self.blocks.copy()
        for index, paragraph in enumerate(paragraphs):
            if index not in self.excluded:
                self.blocks[index] = self._read_element(paragraph.element)
                self.starts[index] = self._read_element(paragraph.start or paragraph.element)
                if self.blocks[index].outer_names & _EXCLUDED_NAMES:
                    self.excluded.add(index)
        self.kinds = list(map(_classify, paragraphs, self.starts))
        self.common_names = self._find_common_names()
        self.copies = self._describe_copies()

    def _read_element(self, node: LexborNode) -> Element:
        unread = []
        while node.mem_id not in self.elements and node.tag != "html" and (parent := node.parent):
            unread.append(node)
            node = parent
        element = self.elements.get(node.mem_id, self._root)
        for descendant in reversed(unread):
            element = self.elements[descendant.mem_id] = self._inherit(descendant, element)
        return element

    def _inherit(self, node: LexborNode, parent: Element) -> Element:
        tag, attributes, span = node.tag or "", node.attributes, self._locate(node) or range(0)
        span = self._root.span[span.start : span.stop]  # an inline element may end in a paragraph that proved empty
        # On other elements, an ID usually repeats a heading.
        values = (*map(attributes.get, _NAME_ATTRIBUTES), attributes.get("id") if tag == "div" else None)
        names, first_class, is_flow = _read_names(tag, values)
        path = self._paths.setdefault((parent.path, tag, first_class), len(self._paths))
        outer_names = parent.outer_names if self.headline in span or tag == "body" else parent.outer_names | names
        link = _classify_link(attributes.get("href") or "#") if tag == "a" else parent.link
        section, is_named = (parent.section, parent.is_named or bool(first_class)) if is_flow else (path, False)
        return Element(tag, span, parent, path, section, names, outer_names, link, is_named)

    def _find_common_names(self) -> frozenset[str]:
        prose: Counter[frozenset[str]] = Counter()
        for index in range(self.headline + 1, len(self.paragraphs)):
            if index not in self.excluded:
                prose[self.blocks[index].outer_names] += self.paragraphs[index].prose_chars
        by_name: Counter[str] = Counter()
        for names, chars in (+prose).items():
            by_name.update(dict.fromkeys(names, chars))
        limit = _MAX_BOX_SHARE * prose.total()
        return frozenset(name for name, chars in by_name.items() if chars > limit)

    def _describe_copies(self) -> list[str | None]:
        """Describe each text that occurs once in several elements, as in the versions for two screen sizes."""
        places: defaultdict[str, list[int]] = defaultdict(list)
        for index, paragraph in enumerate(self.paragraphs):
            if index not in self.excluded:
                places[paragraph.text].append(index)
        copies: list[str | None] = [None] * len(self.paragraphs)
        for text, indexes in places.items():
            if len(indexes) > 1 and len(indexes) == len({id(self.blocks[index].parent) for index in indexes}):
                for index in indexes:
                    copies[index] = f"copy:{index > indexes[0]},{len(indexes) > 2},{len(text) > MAX_SHORT_CHARS}"
        return copies


@lru_cache(maxsize=4096)
def _read_names(tag: str, values: tuple[str | None, ...]) -> tuple[frozenset[str], str, bool]:
    words = map(str.lower, _NAME_WORD.findall(_UTILITY_CLASS.sub("", " ".join(filter(None, values)))))
    return frozenset([f"<{tag}>", *words]), (values[0] or "").strip().partition(" ")[0], bool(_FLOW.fullmatch(tag))


def measure_text(text: str) -> int:
    """Return a text's length in letters. A Chinese, Japanese or Korean character says as much as three."""
    return len(text) * (3 if "\u2e80" <= text[len(text) // 2] <= "\ud7ff" else 1)


def _find_menus(paragraphs: Sequence[Paragraph]) -> set[int]:
    runs = itertools.groupby(range(len(paragraphs)), lambda index: _is_link(paragraphs[index]))
    return {index for is_link, run in runs if is_link and len(links := list(run)) >= _MIN_MENU_LINKS for index in links}


def _is_link(paragraph: Paragraph) -> bool:
    return paragraph.link_chars > _MAX_LINK_SHARE * len(paragraph.text) and not paragraph.text.endswith(".")


def _classify_link(href: str) -> str:
    return "fragment" if href.startswith("#") else "absolute" if "//" in href else "relative"


def _classify(paragraph: Paragraph, start: Element) -> str:
    length, tag = measure_text(paragraph.text), paragraph.element.tag or ""
    is_link = _is_link(paragraph)
    if paragraph.is_heading:
        return f"{start.link}_heading" if is_link and start.link in ("absolute", "relative") else "heading"
    if is_link:
        return "link"
    if tag in _KINDS:
        return _KINDS[tag]
    if length <= MAX_MEDIUM_CHARS and _YEAR.search(paragraph.text) and not paragraph.text.endswith("."):
        return "dated"
    return "short" if length <= MAX_SHORT_CHARS else "medium" if length <= MAX_MEDIUM_CHARS else "long"
