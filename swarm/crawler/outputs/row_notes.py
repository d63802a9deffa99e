"""The part of a job's summary that concerns uncertain rows: guesses and missing unique keys."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from swarm.crawler.extract.auto.page_types import GUESSED
from swarm.formatting.counts import number_of
from swarm.wire import RECHECK_KEY

if TYPE_CHECKING:
    from swarm.client import Result

__all__: list[str] = []


class RowNotes:
    """Counts of rows without a unique key, and of guessed values per column."""

    def __init__(self) -> None:
        self._without_key = 0
        self._guessed: Counter[str] = Counter()
        #: The fields that have had a value.
        self._found: set[str] = set()

    def record(self, result: Result) -> None:
        """Count the rows of one result."""
        if result.manifest is None or RECHECK_KEY in result.meta:
            return
        self._without_key += result.rows_without_key
        for row in result.records:
            self._found.update(name for name in row.keys() - self._found if row[name] not in (None, "", []))
            if isinstance(guessed := row.get(GUESSED), list):
                self._guessed.update(map(str, guessed))

    def describe_empty_fields(self, spec: Mapping[str, Any]) -> Iterator[str]:
        """Yield a warning if some of the user's own fields have no value in any row."""
        fields = {**spec.get("extract", {}), **spec.get("detail_extract", {})}
        empty = [name for name, text in fields.items() if name not in self._found and not text.startswith("auto:")]
        if empty and self._found:
            yield f"no row has a value for {', '.join(empty)}; check the selector with swarm try"

    def describe(self) -> Iterator[str]:
        """Yield the messages of the summary."""
        if self._without_key:
            rows = number_of(self._without_key, "row")
            yield f"{rows} not checked for duplicates: the unique field is empty or missing"
        if self._guessed:
            counts = ", ".join(f"{name} in {number_of(count, 'row')}" for name, count in self._guessed.most_common())
            yield f"inferred from the page layout: {counts} (see the {GUESSED} column)"
