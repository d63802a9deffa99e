"""The link of each record to its own page, as opposed to links to its author, its category or its labels."""

from __future__ import annotations

import itertools
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

from swarm.crawler.extract.auto.lists.boxes import HEADINGS, Box, Layout

__all__: list[str] = []

#: The links in one position of the records are their own if this share of them is distinct.
MIN_DISTINCT: Final = 0.7
#: A heading is at most this many elements above its link.
MAX_HEADING_LEVELS: Final = 3
#: A record's own link is among its first ones.
MAX_LINKS: Final = 30


class OwnLink(NamedTuple):
    #: The link, or the record if it has none.
    box: Box
    #: Other records have the same text in its place, such as "PDF" or "Read more".
    is_button: bool


class _Position(NamedTuple):
    """What the links in one position of all records have in common."""

    is_own: bool
    is_button: bool
    characters: int


def find_own_links(layout: Layout, records: Sequence[Box]) -> list[OwnLink]:
    """Return each record's link. One that most records have is never a record's own."""
    links = [_index_links(layout, record) for record in records]
    columns: dict[tuple[str, str, int], list[Box]] = defaultdict(list)
    for found in links:
        for key, box in found.items():
            columns[key].append(box)
    positions = {key: _describe(layout, boxes) for key, boxes in columns.items()}
    counts = Counter(href for found in links for href in {box.href for box in found.values()})
    own = []
    for record, found in zip(records, links, strict=True):
        keys = [key for key, box in found.items() if counts[box.href] <= max(len(records) / 2, 2)]
        keys = [key for key in keys if positions[key].is_own] or keys
        following = {box.index: box for box in found.values()}
        ranks = {
            key: (
                rate_title(layout, record, found[key]),
                not _is_parent_page(found[key], following.get(found[key].stop)),
                positions[key].characters,
            )
            for key in keys
        }
        best = max(ranks, key=ranks.__getitem__, default=None)
        own.append(OwnLink(found[best], positions[best].is_button) if best else OwnLink(record, is_button=False))
    return own


def _index_links(layout: Layout, record: Box) -> dict[tuple[str, str, int], Box]:
    """Return a record's links by their position: their kind, their parent's, and their number among such links."""
    links, seen = {}, Counter[tuple[str, str]]()
    for box in [box for box in layout.list_inside(record) if box.tag == "a" and box.href][:MAX_LINKS]:
        kinds = box.kind, box.parent.kind if box.parent else ""
        seen[kinds] += 1
        links[*kinds, seen[kinds]] = box
    return links


def _describe(layout: Layout, links: Sequence[Box]) -> _Position:
    texts = {layout.read_text(box) for box in links}
    return _Position(
        is_own=len({box.href for box in links}) >= MIN_DISTINCT * len(links),
        is_button=len(links) > 1 and len(texts) == 1 and texts != {""},
        characters=sum(map(len, texts)),
    )


def _is_parent_page(link: Box, other: Box | None) -> bool:
    """Return whether two links next to each other form a path, like "owner / project"."""
    return other is not None and other.href.rstrip("/").startswith(f"{link.href.rstrip('/')}/")


def rate_title(layout: Layout, record: Box, link: Box) -> int:
    """Return 2 for a link in or around a heading, 1 for one in or around a title by its class, and otherwise 0."""
    if not link.size:
        return 0
    around = list(filter(record.contains, itertools.islice(link.iter_lineage(), 1, MAX_HEADING_LEVELS + 1)))
    inside = [box for box in layout.list_inside(link) if box.size]
    if any(box.tag in HEADINGS for box in (*around, *inside)):
        return 2
    return any(box.is_title for box in (*around[:1], *inside))
