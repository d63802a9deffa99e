"""Recognition of an element after a layout change, by the text around it.

A value that is the same on every page cannot show which of its occurrences is the field. The earlier version of the
page can: the other occurrences usually keep their neighbours.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.learning.locate import Value, find_matches, fold
from swarm.apps.crawler.extract.nodes import iter_lineage

#: The number of pieces of text that are compared on each side.
NEIGHBOURS: Final = 2

Surroundings = tuple[tuple[str, ...], ...]


def find_successors(earlier: HtmlPage, element: LexborNode, page: HtmlPage, value: Value) -> set[Surroundings]:
    """Return the surroundings of those occurrences of a value that can be a new version of an element."""
    before, now = (
        {read_surroundings(match.element) for match in find_matches(one.elements("html")[0], value, "")}
        for one in (earlier, page)
    )
    own = read_surroundings(element)
    if own in now:
        return {own}
    # One side of another occurrence changes if the element beside it is moved or removed.
    known = {side for other in before - {own} for side in enumerate(other)}
    return {one for one in now if known.isdisjoint(enumerate(one))}


def read_surroundings(element: LexborNode) -> Surroundings:
    """Return the text before and after an element. It is the same for elements that only wrap it."""
    return tuple(tuple(islice(_iter_texts(element, side), NEIGHBOURS)) for side in ("prev", "next"))


def _iter_texts(element: LexborNode, side: str) -> Iterator[str]:
    """Yield the visible text nodes on one side of an element, nearest first."""
    for node in iter_lineage(element):
        sibling = node
        while (sibling := getattr(sibling, side)) is not None:
            leaves = [sibling] if sibling.is_text_node else list(sibling.traverse(include_text=True))
            for leaf in leaves if side == "next" else reversed(leaves):
                is_visible = leaf.is_text_node and leaf.parent and leaf.parent.tag not in ("script", "style")
                if is_visible and (text := fold(leaf.text_content or "")):
                    yield text
