"""The visible elements of a page outside its menus, indexed so that the content of each is a cheap slice."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING, Final

import attrs

from swarm.crawler.extract.visible_text import BLOCK, SUPERSCRIPT, is_hidden_markup, separate_superscripts

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

HEADINGS: Final = frozenset({"h1", "h2", "h3", "h4", "h5", "h6"})
TITLE_NAMES: Final = HEADINGS | {"title", "headline", "heading", "name"}
#: A ``header`` or ``footer`` with more links belongs to the page, not to a record.
MAX_RECORD_LINKS: Final = 12
#: Further kinds share their bits, which bounds the memory for a page whose every element has its own class.
SHAPE_BITS: Final = 1024
_NO_CONTENT: Final = frozenset(
    {"-comment", "script", "style", "template", "noscript", "iframe", "svg", "select", "textarea", "source", "input"}
)
#: The most frequent attributes that cannot hide an element, apart from its classes.
_NEUTRAL: Final = frozenset(
    {"class", "id", "href", "title", "target", "rel", "src", "alt", "aria-label", "data-testid"}
)
_MENU_TAGS: Final = frozenset({"nav", "dialog", "header", "footer"})
_MENU_ROLES: Final = frozenset({"navigation", "banner", "contentinfo", "dialog", "menu", "menubar"})
#: Classes that describe a state or a post's topics, not the element: "has-sidebar", "tag-social", "md:hidden".
_MODIFIER: Final = re.compile(r"(?<![a-z])(?:has|with|without|no|tag)[-_]\S+|(?<!\S)(?:category-|[^\s:]*:)\S*")
_WORD: Final = re.compile(r"[A-Z]?[a-z]+|[A-Z]+")
_INLINE_EDGE: Final = "\0"
#: Words in neighbouring inline elements, which style sheets set apart: ``<i>1999</i><i>2h</i>``.
_ADJACENT: Final = re.compile(r"\0(?<=\w\0)\0+(?=\w)")
_AT_SUPERSCRIPT: Final = re.compile(f"\0*{SUPERSCRIPT}\0*")
_DIGITS: Final = re.compile(r"\d+")


@attrs.define(eq=False)
class Box:
    """A visible element.

    Attributes:
        path: A number that is equal for elements whose ancestors have the same tags.
        href: The address of the link that the element is or is inside, or "".
        index: Its position in ``Layout.boxes``. Its descendants follow it, up to ``stop``.
        text_start: Its first piece of ``Layout.texts``. The last is before ``text_stop``.
        text: The cached result of ``Layout.read_text``.
        kind: The tag and the first class without digits, which repeated elements share.
        is_title: It is a heading, or its class names it a title.
        size: The number of characters in its text.
        shape: A bit for each kind of descendant that has text. Similar elements share most bits.
    """

    element: LexborNode
    tag: str
    attributes: dict[str, str | None]
    parent: Box | None
    path: int
    href: str
    index: int
    text_start: int
    stop: int = 0
    text_stop: int = 0
    text: str | None = None
    kind: str = ""
    is_title: bool = False
    size: int = 0
    shape: int = 0

    def is_named(self, words: frozenset[str]) -> bool:
        """Return whether the tag or a word in a class is one of ``words``."""
        return not words.isdisjoint(_list_names(self.tag, self.attributes.get("class")))

    def is_identified(self, words: frozenset[str]) -> bool:
        """Return whether the ID has one or two words, of which the last is one of ``words``."""
        names = _WORD.findall(self.attributes.get("id") or "") if "id" in self.attributes else ()
        return 0 < len(names) <= 2 and names[-1].lower() in words

    def contains(self, other: Box) -> bool:
        return self.index <= other.index < self.stop

    def iter_lineage(self) -> Iterator[Box]:
        """Yield this box and its ancestors."""
        box: Box | None = self
        while box is not None:
            yield box
            box = box.parent


class Layout:
    """The boxes and the text of a page, in document order."""

    def __init__(self, body: LexborNode) -> None:
        self.boxes = [Box(body, "body", {}, None, 0, "", 0, 0)]
        self.texts: list[str] = []
        #: The innermost box around each piece of text that is not blank, by the index of the piece.
        self.owners: dict[int, Box] = {}
        self._read()

    @cached_property
    def by_kind(self) -> dict[str, list[Box]]:
        """The boxes that have text, by their kind."""
        boxes = defaultdict(list)
        for box in self.boxes:
            if box.size:
                boxes[box.kind].append(box)
        return boxes

    def read_text(self, box: Box) -> str:
        if box.text is None:
            text = "".join(self.texts[box.text_start : box.text_stop])
            if SUPERSCRIPT in text:
                text = separate_superscripts(_AT_SUPERSCRIPT.sub(SUPERSCRIPT, text))
            if _INLINE_EDGE in text:
                text = _ADJACENT.sub(" ", text).replace(_INLINE_EDGE, "")
            box.text = " ".join(text.split())
        return box.text

    def list_inside(self, box: Box) -> list[Box]:
        """Return a box and its descendants."""
        return self.boxes[box.index : box.stop]

    def iter_pieces(self, start: int, stop: int) -> Iterator[int]:
        """Yield the indexes of the pieces of text in a range that are not blank."""
        return filter(self.owners.__contains__, range(start, stop))

    def iter_children(self, box: Box) -> Iterator[Box]:
        index = box.index + 1
        while index < box.stop:
            yield self.boxes[index]
            index = self.boxes[index].stop

    def _read(self) -> None:
        boxes, texts, owners = self.boxes, self.texts, self.owners
        paths: dict[tuple[int, str], int] = {}
        bits: dict[str, int] = {}
        box = previous = boxes[0]
        pending = [(box.element.iter(include_text=True), "")]
        while pending:  # pages nest too deeply for recursion
            for node in pending[-1][0]:
                tag = node.tag or "-comment"
                if tag == "-text":
                    text = node.text_content or " "
                    if text.isspace():
                        text = " "  # indentation would be most of the text to collapse
                    else:
                        owners[len(texts)] = box
                        box.size += len(text.strip())
                    texts.append(text)
                elif tag not in _NO_CONTENT:
                    attributes = node.attributes
                    kind, is_title, gap, is_shown = _read_markup(tag, attributes.get("class"))
                    is_plain = is_shown and _NEUTRAL.issuperset(attributes)
                    if not is_plain and _is_skipped(node, tag, attributes) and not _continues_list(node, box, previous):
                        continue
                    texts.append(SUPERSCRIPT if tag == "sup" else gap)
                    path = paths.setdefault((box.path, tag), len(paths) + 1)
                    href = _read_href(attributes) if tag == "a" else box.href
                    box = Box(
                        node, tag, attributes, box, path, href, len(boxes), len(texts), 0, 0, None, kind, is_title
                    )
                    boxes.append(box)
                    pending.append((node.iter(include_text=True), gap))
                    break
            else:
                box.stop, box.text_stop = len(boxes), len(texts)
                texts.append(pending.pop()[1])
                parent = box.parent or box
                if box.size and parent is not box:
                    parent.size += box.size
                    parent.shape |= box.shape | 1 << bits.setdefault(box.kind, len(bits)) % SHAPE_BITS
                box, previous = parent, box


def _is_skipped(element: LexborNode, tag: str, attributes: dict[str, str | None]) -> bool:
    if tag in _MENU_TAGS or attributes.get("role") in _MENU_ROLES:
        is_skipped = tag not in ("header", "footer") or len(element.css("a")) > MAX_RECORD_LINKS
    else:
        is_skipped = is_hidden_markup(tag, attributes)
    # Scripts reveal a hidden page, and an unclosed nav swallows the rest of one.
    return is_skipped and element.css_first("h1:not(header *), main") is None


def _continues_list(element: LexborNode, parent: Box, previous: Box) -> bool:
    """Return whether a hidden element is a record like the one before it, which "Show more" would reveal."""
    if previous.parent is not parent or previous.tag != element.tag or not previous.shape:
        return False
    classes, own = (set((one.get("class") or "").split()) for one in (previous.attributes, element.attributes))
    if not (classes <= own and (classes or previous.tag in ("li", "tr", "article"))):
        return False
    links = (one.css_first("a[href]") for one in (previous.element, element))
    first, second = (_read_href(link.attributes) if link else "" for link in links)
    return bool(first and second) and first != second


def _read_href(attributes: dict[str, str | None]) -> str:
    href = (attributes.get("href") or "").strip()
    return "" if href.lower().startswith(("#", "javascript:", "mailto:", "tel:")) else href


@lru_cache(maxsize=4096)
def _read_markup(tag: str, classes: str | None) -> tuple[str, bool, str, bool]:
    """Return an element's ``kind`` and ``is_title``, the text at its edges, and whether its tag and classes show it."""
    kind = ".".join([tag, *_DIGITS.sub("", classes or "").split()[:1]])
    is_shown = tag not in _MENU_TAGS and not is_hidden_markup(tag, {"class": classes})
    is_title = not TITLE_NAMES.isdisjoint(_list_names(tag, classes))
    return kind, is_title, " " if BLOCK.fullmatch(tag) else _INLINE_EDGE, is_shown


@lru_cache(maxsize=4096)
def _list_names(tag: str, classes: str | None) -> frozenset[str]:
    return frozenset([tag, *map(str.lower, _WORD.findall(_MODIFIER.sub("", classes or "")))])
