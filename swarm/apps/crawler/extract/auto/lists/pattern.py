"""The markup of a list's records, which the first page of a pagination passes on to the others."""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from swarm.apps.crawler.extract.auto.lists.boxes import Box, Layout
from swarm.apps.crawler.extract.auto.lists.candidates import extend_record, is_extended
from swarm.apps.crawler.extract.auto.lists.dividers import Dividers

MAX_PATHS: Final = 4
MAX_PARTS: Final = 20
#: The share of the usual parts that a record has. A notice such as "No results" in its place has fewer.
MIN_PARTS_SHARE: Final = 2 / 3


class Pattern(NamedTuple):
    """Digests of the records' markup.

    Attributes:
        paths: The kinds of a record and of its ancestors.
        parts: The kinds of the elements that all records contain.
        followers: The kinds of the later siblings that belong to a record without a wrapper.
    """

    paths: list[str]
    parts: list[str]
    followers: list[str]

    @classmethod
    def learn(cls, layout: Layout, records: Sequence[Box]) -> Pattern:
        paths = Counter(map(_digest_path, records))
        parts = set.intersection(*(_digest_parts(layout, record) for record in records))
        followers = {
            _digest(box.kind)
            for record in records
            if is_extended(layout, record)
            for box in layout.list_inside(record)[1:]
            if box.parent is record.parent
        }
        common = [path for path, _ in paths.most_common(MAX_PATHS)]
        return cls(common, sorted(parts)[:MAX_PARTS], sorted(followers)[:MAX_PARTS])

    @classmethod
    def parse(cls, text: str) -> Pattern:
        paths, parts, followers, *_ = (group.split() for group in f"{text}//".split("/"))
        return cls(paths, parts, followers)

    def format(self) -> str:
        return "/".join(map(" ".join, self))

    def match(self, layout: Layout, dividers: Dividers) -> list[Box]:
        """Return the records that have this markup."""
        digests = {layout.boxes[0]: 0}
        records = []
        for box in layout.boxes[1:]:
            digests[box] = zlib.crc32(box.kind.encode(errors="replace"), digests[box.parent or box])
            if box.size and f"{digests[box]:x}" in self.paths and box not in dividers:
                records.append(self._extend(layout, box, dividers))
        needed = MIN_PARTS_SHARE * len(self.parts)
        return [box for box in records if len(_digest_parts(layout, box).intersection(self.parts)) >= needed]

    def _extend(self, layout: Layout, box: Box, dividers: Dividers) -> Box:
        def belongs(other: Box) -> bool:
            return other.kind != box.kind and _digest(other.kind) in self.followers and not dividers.is_next(other, box)

        return extend_record(layout, box, belongs) if self.followers else box


def _digest(text: str) -> str:
    return f"{zlib.crc32(text.encode(errors='replace')):x}"


def _digest_path(record: Box) -> str:
    """Digest the kinds below the body. This equals the running checksum in ``Pattern.match``."""
    return _digest("".join(box.kind for box in reversed(list(record.iter_lineage())[:-1])))


def _digest_parts(layout: Layout, record: Box) -> set[str]:
    return {_digest(box.kind) for box in layout.list_inside(record)[1:] if box.size}
