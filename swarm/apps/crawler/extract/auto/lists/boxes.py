"""The visible elements of a page outside its menus, indexed so that the content of each is a cheap slice."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property, lru_cache
from typing import Final

import attrs
from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.formulas import map_tex
from swarm.apps.crawler.extract.visible_text import (
    BLOCKS,
    MODIFIER_CLASS,
    SUPERSCRIPT,
    has_words,
    is_hidden_markup,
    list_struck,
    separate_superscripts,
)

HEADINGS: Final = frozenset({"h1", "h2", "h3", "h4", "h5", "h6"})
TITLE_NAMES: Final = frozenset({"title", "headline", "heading", "name"})
#: A ``header`` or ``footer`` with more links belongs to the page, not to a record.
MAX_RECORD_LINKS: Final = 12
#: Further kinds share their bits, which bounds the memory for a page whose every element has its own class.
SHAPE_BITS: Final = 1024
#: The share of its group's usual kinds of elements that a record has. Adverts and pagers in a grid have fewer.
MIN_SIMILARITY: Final = 0.5
_NO_CONTENT: Final = frozenset(
    {"-comment", "script", "style", "template", "noscript", "iframe", "svg", "textarea", "source", "input"}
)
#: Other empty elements, such as icons, only separate words.
_USEFUL_IF_EMPTY: Final = frozenset({"a", "img", "time", "td", "th"})
#: Only these and its classes can hide an element or make it a menu.
_HIDING_ATTRIBUTES: Final = frozenset({"hidden", "style", "role"})
_MENU_TAGS: Final = frozenset({"nav", "dialog", "header", "footer", "select"})
_MENU_ROLES: Final = frozenset({"navigation", "banner", "contentinfo", "dialog", "menu", "menubar"})
_WORD: Final = re.compile(r"[A-Z]?[a-z]+|[A-Z]+")
_FIRST_CLASS: Final = re.compile(r"[^\s\d]\S*")
_DIGITS: Final = re.compile(r"\d+")


@attrs.define(eq=False)
class Box:
    """A visible element.

    Attributes:
        path: A number that is equal for elements that have the same tag, and whose ancestors do.
        href: The address of the link that the element is or is inside, or "".
        index: Its position in ``Layout.boxes``. Its descendants follow it, up to ``stop``.
        text_start: Its first piece of ``Layout.texts``. The last is before ``text_stop``.
        text: The cached result of ``Layout.read_text``.
        kind: The tag and the first class without digits, which repeated elements share.
        is_title: It is a heading, or its class names it a title.
        is_struck: It or an ancestor is struck out.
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
    is_struck: bool = False
    size: int = 0
    shape: int = 0

    def is_named(self, words: frozenset[str]) -> bool:
        """Return whether the tag or a word in a class is one of ``words``."""
        return self.tag in words or _has_name(self.attributes.get("class") or "", words)

    def is_identified(self, words: frozenset[str]) -> bool:
        """Return whether the ID has one or two words, of which the last is one of ``words``."""
        names = _WORD.findall(name) if (name := self.attributes.get("id")) else ()
        return 0 < len(names) <= 2 and names[-1].lower() in words

    def contains(self, other: Box) -> bool:
        return self.index <= other.index < self.stop

    def iter_lineage(self) -> Iterator[Box]:
        """Yield this box and its ancestors."""
        box: Box | None = self
        while box is not None:
            yield box
            box = box.parent


def compare_shapes(one: Box, other: Box) -> float:
    """Return the share of their kinds of elements that two boxes have in common."""
    return (1 + (one.shape & other.shape).bit_count()) / (1 + (one.shape | other.shape).bit_count())


def is_twin(box: Box, record: Box) -> bool:
    return box.tag == record.tag and compare_shapes(box, record) > MIN_SIMILARITY


class Layout:
    """The boxes and the text of a page, in document order. ``reads_all`` includes its menus and hidden elements.

    Attributes:
        texts: The pieces of text that are not blank, with their whitespace collapsed.
        owners: The innermost box around each piece.
    """

    def __init__(self, body: LexborNode, *, reads_all: bool = False) -> None:
        self.boxes = [Box(body, "body", {}, None, 0, "", 0, 0)]
        self.texts: list[str] = []
        self.owners: list[Box] = []
        #: Each piece after whatever separates it from the previous one.
        self._spaced: list[str] = []
        self._read(_Filter(body, reads_all=reads_all))
        self._has_struck = self._mark_struck(body)

    @cached_property
    def by_kind(self) -> dict[str, list[Box]]:
        """The boxes that have text, by their kind."""
        boxes = defaultdict(list)
        for box in self.boxes:
            if box.size:
                boxes[box.kind].append(box)
        return boxes

    def read_text(self, box: Box) -> str:
        """Return a box's text. Struck-out text is omitted, unless there is no other."""
        if box.text is None:
            pieces = self._spaced[box.text_start : box.text_stop]
            text = self._join_current(pieces, box) if self._has_struck else ""
            box.text = separate_superscripts(text or "".join(pieces)).lstrip()
        return box.text

    def _join_current(self, pieces: list[str], box: Box) -> str:
        """Return the pieces of a box that are not struck out, or "" if they have no words."""
        current = []
        for piece, owner in zip(pieces, self.owners[box.text_start : box.text_stop], strict=True):
            if not owner.is_struck:
                current.append(piece)
            elif piece.startswith(" "):
                current.append(" ")
        return " ".join("".join(current).split()) if has_words(current) else ""

    def list_inside(self, box: Box) -> list[Box]:
        """Return a box and its descendants."""
        return self.boxes[box.index : box.stop]

    def list_texts(self, box: Box) -> list[str]:
        return self.texts[box.text_start : box.text_stop]

    def iter_children(self, box: Box) -> Iterator[Box]:
        index = box.index + 1
        while index < box.stop:
            yield self.boxes[index]
            index = self.boxes[index].stop

    def iter_followers(self, box: Box) -> Iterator[Box]:
        """Yield the later siblings of a box."""
        while box.stop < len(self.boxes) and self.boxes[box.stop].parent is box.parent:
            box = self.boxes[box.stop]
            yield box

    def find_href(self, box: Box) -> str:
        """Return the address of the first link in or around a box, or ""."""
        return next((self.boxes[index].href for index in range(box.index, box.stop) if self.boxes[index].href), "")

    def _mark_struck(self, body: LexborNode) -> bool:
        """Set ``is_struck`` on the boxes, and return whether the page has struck-out elements."""
        struck = {element.mem_id for element in list_struck(body)}
        for box in self.boxes[1:] if struck else ():
            box.is_struck = box.element.mem_id in struck or (box.parent is not None and box.parent.is_struck)
        return bool(struck)

    def _read(self, rules: _Filter) -> None:
        boxes, texts, owners, spaced = self.boxes, self.texts, self.owners, self._spaced
        paths: dict[tuple[int, str], int] = {}
        bits: dict[str, int] = {}
        box = previous = boxes[0]
        formulas = map_tex(box.element)
        gap, edges = " ", 0  # the separator and the number of tags since the last piece
        node = box.element.first_child
        while True:  # pages nest too deeply for recursion
            if node is None:
                box.stop, box.text_stop, parent = len(boxes), len(texts), box.parent
                if parent is None:
                    return
                if box.size:
                    parent.size += box.size
                    parent.shape |= box.shape | 1 << bits.setdefault(box.kind, len(bits)) % SHAPE_BITS
                gap, edges = " " if box.tag in BLOCKS else gap, edges + 1
                node, box, previous = box.element, parent, box
            elif (raw := formulas.get(node.mem_id, node.text_content)) is not None:
                if not (text := " ".join(raw.split())):
                    gap = " "
                else:
                    # Style sheets set apart the words in neighbouring inline elements: <i>1999</i><i>2h</i>.
                    if raw[0].isspace() or (not gap and edges > 1 and (texts[-1][-1] + text[0]).isalnum()):
                        gap = " "
                    texts.append(text)
                    spaced.append(gap + text)
                    owners.append(box)
                    box.size += len(text)
                    gap, edges = " " if raw[-1].isspace() else "", 0
            elif (tag := node.tag or "-comment") in _NO_CONTENT:
                pass
            elif (child := node.first_child) is None and tag not in _USEFUL_IF_EMPTY:
                gap, edges = " " if tag in BLOCKS else gap, edges + 2
            else:
                attributes = node.attributes
                kind, is_title, is_shown = _read_markup(tag, attributes.get("class") or "")
                is_shown = is_shown and _HIDING_ATTRIBUTES.isdisjoint(attributes)
                if is_shown or not rules.is_skipped(node, tag, attributes) or rules.continues_list(node, box, previous):
                    path = paths.setdefault((box.path, tag), len(paths) + 1)
                    href = _read_href(attributes) if tag == "a" else box.href
                    box = Box(node, tag, attributes, box, path, href, len(boxes), len(texts))
                    box.kind, box.is_title = kind, is_title
                    boxes.append(box)
                    gap, edges = " " if tag in BLOCKS else gap or SUPERSCRIPT * (tag == "sup"), edges + 1
                    node = child
                    continue
            node = node.next


class _Filter:
    """Decides which menus and hidden elements to read. It caches its searches, which would take quadratic time."""

    def __init__(self, body: LexborNode, *, reads_all: bool) -> None:
        self._body = body
        self._reads_all = reads_all
        #: The ``mem_id`` of headers and footers that are known to have few links.
        self._record_parts: set[int] = set()
        self._first_hrefs: dict[Box, str] = {}

    @cached_property
    def _around_content(self) -> set[int]:
        """The ``mem_id`` of the page's headlines, its ``main`` and their ancestors."""
        ids = set()
        for content in self._body.css("h1:not(header *), main"):
            node: LexborNode | None = content
            while node is not None and node.mem_id not in ids:
                ids.add(node.mem_id)
                node = node.parent
        return ids

    def is_skipped(self, element: LexborNode, tag: str, attributes: dict[str, str | None]) -> bool:
        if tag in ("header", "footer"):
            is_skipped = element.mem_id not in self._around_content and self._has_many_links(element)
        else:
            is_skipped = tag in _MENU_TAGS or attributes.get("role") in _MENU_ROLES or is_hidden_markup(tag, attributes)
        # Scripts reveal a hidden page, and an unclosed nav swallows the rest of one.
        return is_skipped and not self._reads_all and element.mem_id not in self._around_content

    def _has_many_links(self, element: LexborNode) -> bool:
        if element.mem_id in self._record_parts:
            return False
        if len(element.css("a")) > MAX_RECORD_LINKS:
            return True
        self._record_parts.update(inner.mem_id for inner in element.css("header, footer"))
        return False

    def continues_list(self, element: LexborNode, parent: Box, previous: Box) -> bool:
        """Return whether a hidden element is a record like the one before it, which "Show more" would reveal."""
        if previous.parent is not parent or previous.tag != element.tag or not previous.shape:
            return False
        classes, own = (set((one.get("class") or "").split()) for one in (previous.attributes, element.attributes))
        if not (classes <= own and (classes or previous.tag in ("li", "tr", "article"))):
            return False
        if previous not in self._first_hrefs:
            self._first_hrefs[previous] = _find_href(previous.element)
        first = self._first_hrefs[previous]
        return bool(first) and _find_href(element) not in ("", first)


def _find_href(element: LexborNode) -> str:
    link = element.css_first("a[href]")
    return _read_href(link.attributes) if link else ""


def _read_href(attributes: dict[str, str | None]) -> str:
    href = (attributes.get("href") or "").strip()
    return "" if href.lower().startswith(("#", "javascript:", "mailto:", "tel:")) else href


@lru_cache(maxsize=4096)
def _read_markup(tag: str, classes: str) -> tuple[str, bool, bool]:
    """Return an element's ``kind`` and ``is_title``, and whether its tag and classes show it."""
    first = _FIRST_CLASS.search(classes)
    is_shown = tag not in _MENU_TAGS and not is_hidden_markup(tag, {"class": classes})
    is_title = tag in HEADINGS or _has_name(classes, TITLE_NAMES)
    return f"{tag}.{_DIGITS.sub('', first[0])}" if first else tag, is_title, is_shown


@lru_cache(maxsize=4096)
def _has_name(classes: str, words: frozenset[str]) -> bool:
    return not words.isdisjoint(map(str.lower, _WORD.findall(MODIFIER_CLASS.sub("", classes))))
