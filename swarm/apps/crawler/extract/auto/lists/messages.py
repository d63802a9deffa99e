"""The titles of records whose links show only a hash, such as commits."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from statistics import median
from typing import Final

from swarm.apps.crawler.extract.auto.dates import find_dates
from swarm.apps.crawler.extract.auto.lists.boxes import Box, Layout
from swarm.apps.crawler.extract.auto.lists.links import MIN_DISTINCT

#: Most messages have this many words. Most names of authors have fewer.
MIN_WORDS: Final = 3
_HASH: Final = re.compile(r"\[?(?=[a-f]*\d)[0-9a-f]{7,64}\]?")
_RELATIVE_TIME: Final = re.compile(r"\bago$")

#: The path and the kind of an element, and the number of a text among those of such elements in its record.
_Position = tuple[int, str, int]


def find_messages(layout: Layout, records: Sequence[Box], links: Sequence[Box]) -> dict[Box, str]:
    """Return the message of each record: its text in the position where the records differ most.

    The result is empty unless all ``links`` show hashes and one position has distinct phrases.
    """
    hashes = [layout.read_text(link) for link in links]
    if not all(map(_HASH.fullmatch, hashes)) or all(map(str.isdigit, hashes)):
        return {}
    columns: dict[_Position, dict[Box, str]] = defaultdict(dict)
    for record, link in zip(records, links, strict=True):
        for position, text in _iter_texts(layout, record, link):
            columns[position][record] = text
    messages = (column for column in columns.values() if _are_messages(list(column.values()), len(records)))
    return max(messages, key=lambda column: sum(map(len, set(column.values()))), default={})


def _iter_texts(layout: Layout, record: Box, link: Box) -> Iterator[tuple[_Position, str]]:
    """Yield the texts of a record other than dates, each with the markup inside it."""
    counts: Counter[tuple[int, str]] = Counter()
    stop = 0
    for index, piece in enumerate(layout.list_texts(record), record.text_start):
        if index < stop:
            continue
        owner, text = layout.owners[index], piece
        if not owner.contains(link):
            stop = owner.text_stop
            text = layout.read_text(owner)
        counts[owner.path, owner.kind] += 1
        if not any(find_dates(text)) and not _RELATIVE_TIME.search(text):
            yield (owner.path, owner.kind, counts[owner.path, owner.kind]), text


def _are_messages(texts: Sequence[str], records: int) -> bool:
    return len(set(texts)) >= MIN_DISTINCT * records and median(len(text.split()) for text in texts) >= MIN_WORDS
