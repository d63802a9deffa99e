"""Field statistics for one job: row counts for display, and series per URL pattern for drop detection."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from rendezvous.apps.crawler.policy.fields import EMPTY, TYPES, Drop, find_drop, has_vanished, trim_series, type_letter
from swarm.apps.crawler.extract.fields import AUTO, source_of
from swarm.apps.crawler.links.patterns import url_pattern
from swarm.content.steps import selectors_of
from swarm.system.text.terminal import escape_line

#: The limit per job, across all URL patterns and fields. A typical site has about 20 patterns.
MAX_SERIES: Final = 600
#: A single page could have lost the field by coincidence.
PAGES_RECHECKED: Final = 2
#: The number of recent URLs stored per pattern.
MAX_RECENT_URLS: Final = 3
MAX_EXAMPLE_CHARS: Final = 80


class Example(msgspec.Struct, frozen=True):
    """A sample value of a field, and the page that it came from."""

    value: str
    url: str


class FieldCount(msgspec.Struct):
    """Statistics for one field over all sampled rows."""

    #: The number of rows per type letter (see ``rendezvous.apps.crawler.policy.fields.TYPES``).
    rows: dict[str, int] = {}
    #: The latest value of each non-empty type.
    examples: dict[str, Example] = {}


def page_letter(rows: Sequence[Mapping[str, Any]], name: str) -> str:
    """Return a field's most common type letter on a page. It is ``EMPTY`` only if no row has the field."""
    return _dominant_type([type_letter(row.get(name)) for row in rows])


def _dominant_type(letters: Sequence[str]) -> str:
    present = [letter for letter in letters if letter != EMPTY]
    return max(sorted(set(present)), key=present.count) if present else EMPTY


class Recheck(msgspec.Struct, frozen=True):
    """A refetch of pages that had a field, to distinguish a layout change from a different category of page.

    Args:
        field: the field's name.
        kind: the URL pattern.
        letter: the type that the field had on those pages.
        tasks: the IDs of the recheck tasks.
    """

    field: str
    kind: str
    letter: str
    tasks: tuple[str, ...]


class FieldCounts(msgspec.Struct, omit_defaults=True):
    """The field statistics of one job. Stored as JSON, so the attribute names must not change."""

    pages: int = 0
    #: The selectors and related options from the tasks' ``spec``. With detail pages, those of the list pages.
    asked: dict[str, Any] = {}
    fields: dict[str, FieldCount] = {}
    #: The series per URL pattern and field.
    series: dict[str, dict[str, str]] = {}
    #: The most recent URLs per pattern.
    latest: dict[str, list[str]] = {}
    #: The numbers of the latest tasks that had a field, keyed by URL pattern and then by type and name (``n price``).
    had: dict[str, dict[str, list[int]]] = {}
    #: The rechecks in progress.
    rechecks: list[Recheck] = []
    #: The page count that each field must reach before it is rechecked again.
    next_recheck: dict[str, int] = {}

    @property
    def selectors(self) -> dict[str, str]:
        """The selectors of all fields, including those of detail pages."""
        return {**self.asked.get("extract", {}), **self.asked.get("detail_extract", {})}

    @property
    def page_type(self) -> str:
        """The page type of automatic extraction, such as ``auto:article``, or "" for selectors."""
        each = self.asked.get("each")
        return each.split()[0] if isinstance(each, str) and source_of(each) == AUTO else ""

    def is_comparable(self, other: FieldCounts | None) -> bool:
        """Return False if another run extracts a different page type, whose fields only share their names."""
        return other is None or not other.asked or self.page_type == other.page_type

    def has_other_selector(self, other: FieldCounts, name: str) -> bool:
        """Return whether another run has a field that only shares its name, as ``text=h2`` and ``text=pre`` do."""
        own, others = self._locate(name), other._locate(name)
        return None not in (own, others) and own != others

    def _locate(self, name: str) -> tuple[str, str | None] | None:
        """Return a field's selector and that of its rows, or None if they are unknown."""
        if selector := self.asked.get("detail_extract", {}).get(name):
            return selector, None
        if selector := selectors_of(self.asked).get(name):
            return selector, self.page_type or self.asked.get("each")
        return None

    def build_baseline(self, runs: Sequence[FieldCounts]) -> FieldCounts:
        """Return each field's statistics from the first of the earlier runs that has no other selector for it."""
        baseline = FieldCounts()
        for name in dict.fromkeys(name for run in runs for name in run.fields):
            source = next((run for run in runs if not self.has_other_selector(run, name)), None)
            if source is not None and name in source.fields:
                baseline._copy_field(source, name)
        return baseline

    def _copy_field(self, source: FieldCounts, name: str) -> None:
        self.fields[name] = source.fields[name]
        for pattern, series in source.series.items():
            if name in series:
                self.series.setdefault(pattern, {})[name] = series[name]
        for pattern, tasks in source.had.items():
            for key in tasks.keys() & {f"{letter} {name}" for letter in TYPES}:
                self.had.setdefault(pattern, {})[key] = tasks[key]

    def add(
        self,
        url: str,
        names: Iterable[str],
        rows: Sequence[Mapping[str, Any]],
        *,
        task: int = 0,
        dropped: Container[str] = (),
    ) -> None:
        """Add a page to the statistics.

        Args:
            url: the page's URL.
            names: the requested fields.
            rows: the extracted rows. Empty if no selector matched.
            task: the number of the page's task.
            dropped: broken fields. Their series are not extended, so that bad data does not become a baseline.
        """
        self.pages += 1
        letters = {name: self._count(name, url, rows) for name in names}
        pattern = url_pattern(url)
        if pattern not in self.series and (len(self.series) + 1) * len(letters) > MAX_SERIES:
            return
        series = self.series.setdefault(pattern, {})
        for name, letter in letters.items():
            if name not in dropped:
                series[name] = trim_series(series.get(name, "") + letter)
            if letter != EMPTY:
                recent_tasks = self.had.setdefault(pattern, {})
                recent_tasks[f"{letter} {name}"] = [*recent_tasks.get(f"{letter} {name}", ()), task][-PAGES_RECHECKED:]
        self.latest[pattern] = [*self.latest.get(pattern, ()), url][-MAX_RECENT_URLS:]

    def _count(self, name: str, url: str, rows: Sequence[Mapping[str, Any]]) -> str:
        """Count a field's types in a page's rows, and return the page's type letter."""
        count = self.fields.setdefault(name, FieldCount())
        letters = [type_letter(row.get(name)) for row in rows]
        for letter in letters:
            count.rows[letter] = count.rows.get(letter, 0) + 1
        dominant = _dominant_type(letters)
        if dominant == EMPTY:
            return EMPTY
        value = rows[letters.index(dominant)][name]
        text = value if isinstance(value, str) else msgspec.json.encode(value).decode()
        text = " ".join(text[: 10 * MAX_EXAMPLE_CHARS].split())
        count.examples[dominant] = Example(escape_line(text)[:MAX_EXAMPLE_CHARS], url[:1_000])
        return dominant

    def drops(self, before: FieldCounts | None, kinds: Iterable[str]) -> Iterator[tuple[str, str, Drop]]:
        """Yield (field, URL pattern, drop) for each field that went missing or changed type.

        Args:
            before: the result of ``build_baseline``.
            kinds: the URL patterns to check.
        """
        for pattern in kinds:
            previous = {} if before is None else before.series.get(pattern, {})
            for name, series in self.series.get(pattern, {}).items():
                drop = find_drop(previous.get(name, ""), series)
                if drop is not None:
                    yield name, pattern, drop

    def find_total_drop(self, name: str, before: FieldCounts) -> tuple[str, Drop] | None:
        """Find a URL pattern whose pages had a field in the last good run and never have it in this one."""
        for pattern, series in self.series.items():
            current, previous = series.get(name, ""), before.series.get(pattern, {}).get(name, "")
            if has_vanished(previous, current):
                return pattern, Drop(
                    letter=_dominant_type(previous),
                    found=0,
                    pages=len(current),
                    found_before=len(previous) - previous.count(EMPTY),
                    pages_before=len(previous),
                    new_letter=EMPTY,
                    is_sure=True,
                )
        return None

    def has_series(self, name: str, kind: str) -> bool:
        """Return whether there is a series for this field and URL pattern."""
        return bool(self.series.get(kind, {}).get(name))

    def wants_recheck(self, name: str) -> bool:
        """Return whether a suspected drop of this field may be rechecked now."""
        is_running = any(recheck.field == name for recheck in self.rechecks)
        return not is_running and self.pages >= self.next_recheck.get(name, 0)

    def postpone_recheck(self, name: str) -> None:
        """Back off after a negative or inconclusive recheck, until the page count has doubled."""
        self.next_recheck[name] = 2 * self.pages

    def end_series(self, name: str, kind: str, drop: Drop, before: FieldCounts | None) -> None:
        """Truncate a broken field's series to its good part, which becomes the baseline for the next run."""
        previous = {} if before is None else before.series
        if before is not None and name in before.fields:  # this run may have no example of the field
            count = self.fields[name]
            count.examples = {**before.fields[name].examples, **count.examples}
        good = self.series[kind][name][: -drop.pages]
        good = good[: good.rfind(drop.letter) + 1]  # the breakage may have started before the window that revealed it
        for other, series in previous.items():
            if name in series:
                self.series.setdefault(other, {})[name] = series[name]
        self.series[kind][name] = trim_series(previous.get(kind, {}).get(name, "") + good)
