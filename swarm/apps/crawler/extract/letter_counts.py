"""How much of each element's text is in links, in code, and in the paragraphs that trafilatura kept."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

import attrs
from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.boilerplate import DISCLOSURE
from swarm.apps.crawler.extract.visible_text import BLOCKS

_LINKS: Final = f':is(a[href], button):not({DISCLOSURE}, *:is(h2, h3, h4, h5, h6) > :is(button, [href^="#"]))'
_NOT_LETTER: Final = re.compile(r"[\W_]+")
#: Text is compared in pieces of this many letters, so that a dropped word does not disqualify its paragraph.
_PIECE_LETTERS: Final = 24


@attrs.define
class Letters:
    """Letter counts of an element, including its descendants."""

    total: int = 0
    #: In paragraphs that trafilatura kept.
    kept: int = 0
    #: In links and buttons, except those that open a panel.
    linked: int = 0
    #: Linked, and not kept.
    dropped_links: int = 0
    code: int = 0
    #: In tables with a header.
    tabular: int = 0

    @property
    def is_mostly_links(self) -> bool:
        return 2 * self.linked > self.total

    @property
    def is_dropped(self) -> bool:
        """True if there is text, and trafilatura kept hardly any of it."""
        return 5 * self.kept < self.total

    def add(self, other: Letters, *, sign: int = 1) -> None:
        self.total += sign * other.total
        self.kept += sign * other.kept
        self.linked += sign * other.linked
        self.dropped_links += sign * other.dropped_links
        self.code += sign * other.code
        self.tabular += sign * other.tabular


#: The letters of each element, by ``mem_id``.
Counts = dict[int, Letters]


class Evidence:
    """The text that trafilatura kept."""

    def __init__(self, text: str) -> None:
        self._lines = {_letters(line) for line in re.split(r"[\n|]", text)}
        self._pieces = set(_cut(_letters(text), step=1))

    def includes(self, paragraph: str) -> bool:
        """Return whether most of a paragraph's letters were kept."""
        if paragraph in self._lines:
            return True
        hits = [piece in self._pieces for piece in _cut(paragraph, step=_PIECE_LETTERS)]
        return 2 * sum(hits) > len(hits)


def count_letters(body: LexborNode, evidence: Evidence) -> Counts:
    elements = []
    blocks: dict[int, int] = {}
    paragraphs: dict[int, list[tuple[int, str]]] = defaultdict(list)
    for node in body.traverse(include_text=True):
        parent = node.parent.mem_id if node.parent else 0
        if node.is_element_node:
            elements.append((node, parent))
            blocks[node.mem_id] = node.mem_id if node.tag in BLOCKS else blocks.get(parent, parent)
        elif node.is_text_node and (text := _letters(node.text_content or "")):
            paragraphs[blocks[parent]].append((parent, text))

    counts: Counts = defaultdict(Letters)
    for runs in paragraphs.values():
        is_kept = evidence.includes("".join(run for _, run in runs))
        for parent, run in runs:
            counts[parent].add(Letters(total=len(run), kept=len(run) if is_kept else 0))
    _add_to_ancestors(counts, elements, links={link.mem_id for link in body.css(_LINKS)})
    return counts


def _add_to_ancestors(counts: Counts, elements: list[tuple[LexborNode, int]], *, links: set[int]) -> None:
    for element, parent in reversed(elements):
        letters = counts[element.mem_id]
        if element.mem_id in links:
            letters.linked = letters.total
            letters.dropped_links = letters.total - letters.kept
        elif element.tag == "pre":
            letters.code = letters.total
        elif element.tag == "table" and element.css_first("thead"):
            letters.tabular = letters.total
        counts[parent].add(letters)


def _letters(text: str) -> str:
    return _NOT_LETTER.sub("", text)


def _cut(text: str, *, step: int) -> Iterator[str]:
    return (text[start : start + _PIECE_LETTERS] for start in range(0, len(text) - _PIECE_LETTERS + 1, step))
