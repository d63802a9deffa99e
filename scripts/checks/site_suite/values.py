"""Comparison of a crawl's cells and verdict with a site's known data."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

import attrs

from .scoring import Crawl

MIN_RIGHT_FRACTION = 0.99
ROW_FORMAT = "{:<17} {:<18} {:>9} {:>5} {:>11} {:>8} {:>7} {:<10}  {}"

Row = Mapping[str, object]


@attrs.frozen
class Passage:
    """A text that a cell must contain exactly once, and phrases from around it that the cell must not contain."""

    text: str
    without: tuple[str, ...] = ()


@attrs.frozen
class Job:
    """A crawl that a user would run, and the rows that the site holds for it."""

    name: str
    #: The arguments of `swarm crawl`, starting with the URL's path.
    command: str
    #: The first column identifies a row. Columns that are not listed are not checked.
    rows: Sequence[Row]
    #: Whether the command cannot reach every row, in which case only the rows that it returns are checked.
    is_partial: bool = False
    #: The options that a partial job lacks. Its summary must suggest them, and a warning may then replace "Incomplete".
    advice: str = ""


@attrs.frozen(kw_only=True)
class Score:
    crawl: Crawl
    found: int
    #: Rows that are repeated or unknown. All of their cells count as wrong, as do those of a missing row.
    extra: int
    right_cells: int
    cells: int
    #: Whether no row is missing, so that the verdict must be "complete".
    is_complete: bool
    errors: list[str]
    advice: str

    @property
    def is_verdict_right(self) -> bool:
        is_advised = bool(self.advice) and self.crawl.has_warning and self.crawl.verdict == "complete"
        return is_advised or self.crawl.has_right_verdict(is_complete=self.is_complete)

    @property
    def missed_targets(self) -> list[str]:
        checks = {
            "cells": self.right_cells >= MIN_RIGHT_FRACTION * self.cells,
            "verdict": self.is_verdict_right,
            "advice": self.advice in self.crawl.summary,
            "needless warning": not (self.is_complete and self.crawl.has_warning),
        }
        return [name for name, is_met in checks.items() if not is_met]


def score_job(job: Job, crawl: Crawl, rows: Sequence[Row]) -> Score:
    key, width = next(iter(job.rows[0])), len(job.rows[0])
    missing = {_normalize(row[key]): row for row in job.rows}
    right_cells = extra = 0
    errors = []
    for row in rows:
        if (expected := missing.pop(_normalize(row.get(key)), None)) is None:
            extra += 1
            errors.append(f"extra row: {row}")
            continue
        wrong = [name for name, value in expected.items() if not _matches(row.get(name), value)]
        right_cells += width - len(wrong)
        errors += [f"{row[key]}: {name} is {row.get(name)!r}, not {expected[name]!r}" for name in wrong]
    if not job.is_partial:
        errors += [f"missing row: {value}" for value in missing]
    return Score(
        crawl=crawl,
        found=len(rows) - extra,
        extra=extra,
        right_cells=right_cells,
        cells=width * (len(rows) + (0 if job.is_partial else len(missing))),
        is_complete=not missing and not any(row.get("_error") for row in rows),
        errors=errors,
        advice=job.advice,
    )


def print_header() -> None:
    print(ROW_FORMAT.format("site", "job", "rows", "extra", "right cells", "requests", "seconds", "verdict", "result"))


def print_score(site: str, job: Job, score: Score) -> None:
    counts = (f"{score.found}/{len(job.rows)}", score.extra, f"{score.right_cells}/{score.cells}")
    cost = (score.crawl.requests, round(score.crawl.duration_s))
    result = f"MISSED: {', '.join(score.missed_targets)}" if score.missed_targets else "ok"
    print(ROW_FORMAT.format(site, job.name, *counts, *cost, score.crawl.verdict, result), flush=True)


def print_total(scores: Sequence[Score]) -> None:
    right, cells = sum(score.right_cells for score in scores), sum(score.cells for score in scores)
    verdicts = sum(set(score.missed_targets) <= {"cells"} for score in scores)
    print(f"\nRight: {right:,} of {cells:,} cells ({right / max(cells, 1):.2%}), {verdicts} of {len(scores)} verdicts")


def _matches(actual: object, expected: object) -> bool:
    if not isinstance(expected, Passage):
        return _normalize(actual) == _normalize(expected)
    text = str(_normalize(re.sub(r"\*\*|^>", "", str(actual), flags=re.MULTILINE)))  # Ignore the style of boxes.
    return text.count(str(_normalize(expected.text))) == 1 and not any(phrase in text for phrase in expected.without)


def _normalize(value: object) -> object:
    """Ignore differences in white space, and the typographic apostrophes that site generators substitute."""
    return re.sub(r"\s+", " ", value).strip().replace("’", "'") if isinstance(value, str) else value
