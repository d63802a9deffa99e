"""Crawl scores, targets and the table that shows them."""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Sequence

import attrs

MAX_REPEATED_FRACTION = 0.02
#: The exit code of each verdict.
EXIT_CODES = {"complete": 0, "incomplete": 4}
ROW_FORMAT = "{:<17} {:<7} {:>9} {:>7} {:>5} {:>8} {:>8} {:>7} {:<5}  {}"


@attrs.frozen(kw_only=True)
class Crawl:
    #: The selector's value in each row.
    values: list[str] = attrs.Factory(list)
    requests: int
    #: The URLs that the site refused or failed to serve, according to its own log. They may have had items.
    failed_urls: int = 0
    duration_s: float
    #: None if the crawler had to be interrupted.
    exit_code: int | None
    logged_out: bool
    summary: str

    @property
    def verdict(self) -> str:
        """Return the summary's verdict if the exit code agrees with it, and otherwise describe the exit."""
        if self.exit_code is None:
            return "did not end"
        match = re.search(r"^(Complete|Incomplete)\b", self.summary, re.MULTILINE)
        verdict = match[1].lower() if match else "no verdict"
        expected_code = EXIT_CODES.get(verdict)
        if "bad run:" in self.summary:  # such as a pagination with a failed page
            expected_code = 6
        return verdict if self.exit_code == expected_code else f"{verdict}, exit code {self.exit_code}"

    @property
    def has_warning(self) -> bool:
        return re.search(r"^warning: ", self.summary, re.MULTILINE) is not None

    def has_right_verdict(self, *, is_complete: bool) -> bool:
        return self.verdict == ("complete" if is_complete else "incomplete")


@attrs.frozen(kw_only=True)
class Score:
    """A crawl's rows, divided into items found, repeats of those items, and rows that are not items."""

    crawl: Crawl
    found: int
    repeated: int
    other: int
    missing: list[str]

    @property
    def requests_per_item(self) -> float:
        return self.crawl.requests / self.found if self.found else float("inf")


def score_crawl(crawl: Crawl, items: list[str]) -> Score:
    """Match rows to items by value. A value that several items share must occur once for each."""
    expected, actual = _count_values(items), _count_values(crawl.values)
    found = (expected & actual).total()
    other = sum(count for value, count in actual.items() if value not in expected)
    missing = list((expected - actual).elements())
    return Score(crawl=crawl, found=found, repeated=actual.total() - found - other, other=other, missing=missing)


def find_missed_targets(score: Score, max_requests_per_item: float) -> list[str]:
    crawl = score.crawl
    checks = {
        "items missing": bool(score.missing),
        "did not end": crawl.exit_code is None,
        f"exit code {crawl.exit_code}": crawl.exit_code not in {None, *EXIT_CODES.values()},
        f"over {MAX_REPEATED_FRACTION:.0%} repeats": score.repeated > MAX_REPEATED_FRACTION * len(crawl.values),
        f"over {max_requests_per_item} requests per item": score.requests_per_item > max_requests_per_item,
        "logged out": crawl.logged_out,
    }
    return [message for message, missed in checks.items() if missed]


def print_header() -> None:
    _print_row("site", "crawl", "items", "repeats", "other", "requests", "per item", "seconds", "ended", "result")


def print_score(site: str, crawler: str, score: Score, result: str, options: Sequence[str] = ()) -> None:
    _print_row(
        site,
        crawler,
        f"{score.found}/{score.found + len(score.missing)}",
        score.repeated,
        score.other,
        score.crawl.requests,
        f"{score.requests_per_item:.2f}" if score.found else "-",
        round(score.crawl.duration_s),
        "no" if score.crawl.exit_code is None else "yes",
        result,
    )
    if options:
        print(f"    with {shlex.join(options)}", flush=True)


def _print_row(*cells: object) -> None:
    print(ROW_FORMAT.format(*cells).rstrip(), flush=True)


def _count_values(values: list[str]) -> Counter[str]:
    return Counter(" ".join(value.split()) for value in values)
