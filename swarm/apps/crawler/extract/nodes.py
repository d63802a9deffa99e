"""Navigation between the elements of a lexbor tree."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from selectolax.lexbor import LexborNode


def iter_lineage(element: LexborNode | None) -> Iterator[LexborNode]:
    """Yield an element and its ancestors, up to ``html``."""
    while element is not None and element.is_element_node:
        yield element
        element = element.parent


def iter_siblings(element: LexborNode, side: Literal["prev", "next"]) -> Iterator[LexborNode]:
    """Yield the elements on one side of an element, nearest first."""
    node = element
    while (node := getattr(node, side)) is not None:
        if node.is_element_node:
            yield node
