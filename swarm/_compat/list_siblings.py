"""The two ways to find a list's missing records that preceded ``collect_records``."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Collection, Iterator
from typing import Final

from swarm.crawler.extract.auto.lists.boxes import HEADINGS, Box, Layout, compare_shapes
from swarm.crawler.extract.auto.lists.candidates import find_model, is_extended
from swarm.crawler.extract.learning.paths import _STATE

#: The share of their kinds of elements that such an element and a record have in common.
MIN_SIMILARITY: Final = 0.6
#: A record with fewer kinds of descendants, such as ``li > a``, resembles too much else.
MIN_KINDS: Final = 2


def find_siblings(layout: Layout, records: Collection[Box]) -> Iterator[tuple[Box, Box]]:
    """Yield the other elements that are built like the records, each with its link or heading."""
    model = find_model(list(records))
    if model.shape.bit_count() < MIN_KINDS or model.tag == "tr" or any(is_extended(layout, box) for box in records):
        return
    kinds = {box.kind for box in records if box.kind != box.tag or box.tag == "article"}
    beside = (box for parent in {box.parent for box in records} if parent for box in layout.iter_children(parent))
    related = {*records, *beside, *(box for kind in kinds for box in layout.by_kind[kind])}
    own, stop = set(records), 0
    starts = sorted(box.index for box in records)
    for box in sorted(related, key=lambda box: box.index):
        if box in own:
            stop = box.stop
        elif box.index >= stop and box.tag == model.tag and compare_shapes(box, model) >= MIN_SIMILARITY:
            if bisect_left(starts, box.index) < bisect_left(starts, box.stop):
                continue  # it contains a record
            stop = box.stop
            if anchor := next((one for one in layout.list_inside(box) if one.href or one.tag in HEADINGS), None):
                yield box, anchor


def is_item_class(name: str) -> bool:
    """Return whether a class tells items of one kind apart, by their state or their ID."""
    return _STATE.search(name) is not None or re.search(r"(?<![a-z\d])\d+$", name) is not None
