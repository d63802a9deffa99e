"""The part of a job's summary that concerns uncertain rows: guesses, missing unique keys and sites' opt-outs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from swarm.crawler.extract.auto.page_types import GUESSED
from swarm.formatting.counts import number_of
from swarm.model import PURPOSES, Reason
from swarm.wire import RECHECK_KEY

if TYPE_CHECKING:
    from swarm.client import Result

__all__: list[str] = []


class RowNotes:
    """Counts of rows without a unique key, of guessed values per column, and of opt-outs per purpose."""

    def __init__(self) -> None:
        self._without_key = 0
        self._guessed: Counter[str] = Counter()
        self._opt_outs: Counter[str] = Counter()
        #: The fields that have had a value.
        self._found: set[str] = set()

    def record(self, result: Result) -> None:
        """Count the rows of one result."""
        if result.manifest is None or RECHECK_KEY in result.meta or result.reason == Reason.OPTED_OUT:
            return
        self._without_key += result.rows_without_key
        pages = (page for page in result.manifest.outcomes if not page.is_sitemap_or_feed)
        self._opt_outs.update(purpose for page in pages for purpose in page.opt_outs)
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
        for purpose in filter(self._opt_outs.get, PURPOSES):
            pages = number_of(self._opt_outs[purpose], "page")
            yield f"{pages} opted out of {purpose} (to skip them: --purpose {purpose})"
        if self._without_key:
            rows = number_of(self._without_key, "row")
            yield f"{rows} not checked for duplicates: the unique field is empty or missing"
        if self._guessed:
            counts = ", ".join(f"{name} in {number_of(count, 'row')}" for name, count in self._guessed.most_common())
            yield f"inferred from the page layout: {counts} (see the {GUESSED} column)"
