"""The link of each record to its own page, as opposed to links to its author, its category or its labels."""

from __future__ import annotations

import itertools
import re
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from swarm.apps.crawler.extract.actions import is_action_label
from swarm.apps.crawler.extract.auto.lists.boxes import HEADINGS, Box, Layout, is_twin

#: The links in one position of the records are their own if this share of them is distinct.
MIN_DISTINCT: Final = 0.7
#: A heading is at most this many elements above its link.
MAX_HEADING_LEVELS: Final = 3
#: A record's own link is among its first ones.
MAX_LINKS: Final = 30
_OTHER_BUTTON: Final = re.compile(r"\b(?:download|pdf|edit)\b", re.IGNORECASE)


class OwnLink(NamedTuple):
    #: The link, or the record if it has none.
    box: Box
    #: Other records have the same text in its place, such as "PDF" or "Read more".
    is_button: bool


class _Position(NamedTuple):
    """What the links in one position of all records have in common."""

    is_own: bool
    is_button: bool
    #: How much the texts say about the records.
    weight: int


def find_own_links(layout: Layout, records: Sequence[Box]) -> list[OwnLink]:
    """Return each record's link. One that most records have is never a record's own."""
    links = [_index_links(layout, record) for record in records]
    columns: dict[tuple[str, str, int], list[Box]] = defaultdict(list)
    for found in links:
        for key, box in found.items():
            columns[key].append(box)
    positions: dict[Box, _Position] = {}
    for boxes in columns.values():
        positions |= dict.fromkeys(boxes, _describe(layout, boxes))
    counts = Counter(href for found in links for href in {box.href for box in found.values()})
    limit = max(len(records) / 2, 2)
    return [
        _choose_link(layout, record, {box: positions[box] for box in found.values() if counts[box.href] <= limit})
        for record, found in zip(records, links, strict=True)
    ]


def _choose_link(layout: Layout, record: Box, positions: Mapping[Box, _Position]) -> OwnLink:
    links = [link for link, position in positions.items() if position.is_own] or list(positions)
    if not links:
        return OwnLink(record, is_button=False)
    by_index = {link.index: link for link in positions}

    def rank(link: Box) -> tuple[int, bool, int]:
        is_parent = _is_parent_page(link, by_index.get(link.stop))
        return rate_title(layout, record, link), not is_parent, positions[link].weight

    best = max(links, key=rank) if len(links) > 1 else links[0]
    return OwnLink(best, positions[best].is_button)


def _index_links(layout: Layout, record: Box) -> dict[tuple[str, str, int], Box]:
    """Return a record's links by their position: their kind, their parent's, and their number among such links."""
    links = {}
    seen: dict[tuple[str, str], int] = {}
    for box in _list_links(layout, record)[:MAX_LINKS]:
        kinds = box.kind, box.parent.kind if box.parent else ""
        seen[kinds] = seen.get(kinds, 0) + 1
        links[*kinds, seen[kinds]] = box
    return links


def _list_links(layout: Layout, record: Box) -> list[Box]:
    """Return a record's links, up to the first record that is nested in it, such as a reply."""
    links: list[Box] = []
    for box in layout.list_inside(record):
        if box.tag == "a" and box.href:
            links.append(box)
        elif box.tag == record.tag in ("li", "article") and is_twin(box, record) and any(link.size for link in links):
            break
    return links


def _describe(layout: Layout, links: Sequence[Box]) -> _Position:
    texts = {layout.read_text(box) for box in links}
    is_button = len(links) > 1 and len(texts) == 1 and texts != {""}
    return _Position(
        is_own=len({box.href for box in links}) >= MIN_DISTINCT * len(links),
        is_button=is_button,
        weight=all(map(_opens_record, texts)) if is_button else sum(map(len, texts)),
    )


def _opens_record(label: str) -> bool:
    return not (_OTHER_BUTTON.search(label) or is_action_label(label))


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
