"""What the fields of one job gave so far: by rows, for people; by pages of a kind, to notice what has dropped."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from rendezvous.policy.fields import EMPTY, Drop, find_drop, kind_of, letter_of, shortened

__all__ = ["Example", "FieldCount", "FieldCounts", "Recheck", "page_letter"]

#: Series of a job, over all kinds of pages and fields; a site has some twenty kinds of pages.
MOST_SERIES: Final = 600
#: One page alone may have lost a field by itself.
PAGES_RECHECKED: Final = 2
#: Of each kind of page the last addresses are known.
LAST_PAGES: Final = 3
EXAMPLE_CHARACTERS: Final = 80


class Example(msgspec.Struct, frozen=True):
    """What a field gave, and where."""

    value: str
    url: str


class FieldCount(msgspec.Struct):
    """One field, over all rows that were looked at."""

    #: How many rows gave what, by the letters of ``rendezvous.policy.fields.TYPES``.
    rows: dict[str, int] = {}
    #: The latest of each but of nothing.
    examples: dict[str, Example] = {}


def page_letter(rows: Sequence[Mapping[str, Any]], name: str) -> str:
    """What a field gave on a page: nothing only where no row has it."""
    return _usual([letter_of(row.get(name)) for row in rows])


def _usual(letters: Sequence[str]) -> str:
    found = [letter for letter in letters if letter != EMPTY]
    return max(sorted(set(found)), key=found.count) if found else EMPTY


class Recheck(msgspec.Struct, frozen=True):
    """Pages that had a field are asked for once more: whether the site has changed, or only the sort of its pages.

    Args:
        field: which.
        kind: of page.
        letter: what it gave on them.
        tasks: those that ask.
    """

    field: str
    kind: str
    letter: str
    tasks: tuple[str, ...]


class FieldCounts(msgspec.Struct, omit_defaults=True):
    """The fields of one job."""

    pages: int = 0
    #: What is asked of each: ``extract`` and ``each``, as in the ``spec`` of its task.
    asked: dict[str, Any] = {}
    fields: dict[str, FieldCount] = {}
    #: By kind of page and field: a series.
    series: dict[str, dict[str, str]] = {}
    #: By kind of page: the addresses of the last ones.
    latest: dict[str, list[str]] = {}
    #: By kind of page, then by what a field gave and its name (``n price``): the last tasks, by their numbers.
    had: dict[str, dict[str, list[int]]] = {}
    #: That are under way.
    rechecks: list[Recheck] = []
    #: By field, where nothing had changed: not before so many pages there is another one.
    next_recheck: dict[str, int] = {}

    def add(
        self,
        url: str,
        names: Iterable[str],
        rows: Sequence[Mapping[str, Any]],
        *,
        task: int = 0,
        dropped: Container[str] = (),
    ) -> None:
        """Take in a page.

        Args:
            url: its address.
            names: the fields that were asked for.
            rows: what was found; none where no selector found anything.
            task: whose page it is.
            dropped: fields whose series have ended, since nobody shall compare with what comes now.
        """
        self.pages += 1
        given = {name: self._count(name, url, rows) for name in names}
        kind = kind_of(url)
        if kind not in self.series and (len(self.series) + 1) * len(given) > MOST_SERIES:
            return
        series = self.series.setdefault(kind, {})
        for name, letter in given.items():
            if name not in dropped:
                series[name] = shortened(series.get(name, "") + letter)
            if letter != EMPTY:
                had = self.had.setdefault(kind, {})
                had[f"{letter} {name}"] = [*had.get(f"{letter} {name}", ()), task][-PAGES_RECHECKED:]
        self.latest[kind] = [*self.latest.get(kind, ()), url][-LAST_PAGES:]

    def _count(self, name: str, url: str, rows: Sequence[Mapping[str, Any]]) -> str:
        """Count what a field gave in the rows of a page; the letter that stands for the page."""
        count = self.fields.setdefault(name, FieldCount())
        letters = [letter_of(row.get(name)) for row in rows]
        for letter in letters:
            count.rows[letter] = count.rows.get(letter, 0) + 1
        usual = _usual(letters)
        if usual == EMPTY:
            return EMPTY
        value = rows[letters.index(usual)][name]
        text = value if isinstance(value, str) else msgspec.json.encode(value).decode()
        text = " ".join(text[: 10 * EXAMPLE_CHARACTERS].split())
        shown = "".join(letter for letter in text if letter.isprintable())  # a site wrote it, and terminals show it
        count.examples[usual] = Example(shown[:EXAMPLE_CHARACTERS], url[:1_000])
        return usual

    def drops(self, before: FieldCounts | None, kinds: Iterable[str]) -> Iterator[tuple[str, str, Drop]]:
        """The fields that don't give any more what they gave, each with the kind of page.

        Args:
            before: the last good run.
            kinds: of pages, as ``rendezvous.policy.fields.kind_of`` has them.
        """
        selectors, earlier_selectors = (
            {} if counts is None else counts.asked.get("extract", {}) for counts in (self, before)
        )
        for kind in kinds:
            earlier = {} if before is None else before.series.get(kind, {})
            for name, series in self.series.get(kind, {}).items():
                is_other = selectors.get(name) != earlier_selectors.get(name)
                drop = find_drop(earlier.get(name, ""), series, is_other_selector=is_other)
                if drop is not None:
                    yield name, kind, drop

    def find_total_drop(self, name: str, before: FieldCounts) -> tuple[str, Drop] | None:
        """Find a kind of page that always had a field in the last good run and never in this one."""
        for kind, series in self.series.items():
            now, previous = series.get(name, ""), before.series.get(kind, {}).get(name, "")
            if set(now) == {EMPTY} and previous and EMPTY not in previous:
                return kind, Drop(
                    letter=_usual(previous),
                    found=0,
                    pages=len(now),
                    found_before=len(previous),
                    pages_before=len(previous),
                    gives=EMPTY,
                    is_sure=True,
                )
        return None

    def knows(self, name: str, kind: str) -> bool:
        """Whether it can be said how often pages of a kind had a field."""
        return bool(self.series.get(kind, {}).get(name))

    def wants_recheck(self, name: str) -> bool:
        """Whether pages are to be asked for once more, where a field may have dropped."""
        is_under_way = any(recheck.field == name for recheck in self.rechecks)
        return not is_under_way and self.pages >= self.next_recheck.get(name, 0)

    def postpone_recheck(self, name: str) -> None:
        """Note that nothing had changed, or that nobody knows."""
        self.next_recheck[name] = 2 * self.pages

    def end_series(self, name: str, kind: str, drop: Drop, before: FieldCounts | None) -> None:
        """Leave of a field that has dropped what it gave till then, for the next run to be compared with."""
        earlier = {} if before is None else before.series
        if before is not None and name in before.fields:  # a run that never had it has no example of its own
            count = self.fields[name]
            count.examples = {**before.fields[name].examples, **count.examples}
        good = self.series[kind][name][: -drop.pages]
        good = good[: good.rfind(drop.letter) + 1]  # the first broken pages may stand before those that told
        for other, series in earlier.items():
            if name in series:
                self.series.setdefault(other, {})[name] = series[name]
        self.series[kind][name] = shortened(earlier.get(kind, {}).get(name, "") + good)
