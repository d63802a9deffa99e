"""Tests for bad run detection. A run is written as one letter per page."""

from __future__ import annotations

from typing import Any

import pytest

from rendezvous.apps.crawler.policy.runs import Page, Run, check_access, check_rows

OUTCOMES: dict[str, dict[str, Any]] = {
    "r": {"rows": 1},
    "-": {},
    "L": {"obstacle": "shows a login form", "needs_login": True, "is_failed": True},
    "F": {"obstacle": "returns HTTP 403", "is_failed": True},
    "x": {"is_removed": True},
    "e": {"is_failed": True},
    "d": {"is_duplicate": True},
}


def make_run(letters: str, *, is_chain: bool = False, first: int = 0, **options: Any) -> Run:
    """Build a crawl with credentials. A space starts another URL pattern."""
    pages = [
        Page(url=f"https://shop.example/{folder}/{number}", depth=number if is_chain else 1, **OUTCOMES[letter])
        for folder, series in zip("abc", letters.split(), strict=False)
        for number, letter in enumerate(series, first)
    ]
    return Run(pages=pages, **{"rules": "host", "has_credentials": True, **options})


@pytest.mark.parametrize(
    ("now", "before", "is_bad"),
    [
        ("L", "", True),
        ("r LLLLL", "", True),
        ("r LLLL", "", False),
        ("rr LLLLLLLL", "", False),
        ("----- LLLLL", "", False),
        ("rrrrrFFFFF", "", True),
        ("rrrrrFFFF", "", False),
        ("rrrrLrLLrLL", "", True),
        ("rrLrrLrrLrrLrrLrrL", "", False),
        ("rrLLLLLrrrrrr", "", False),
        ("rrrrrFFFFF", "rrrrrFFFFF", False),
        ("rrrrL", "rrrrr", True),
        ("rrLrr", "rrrrr", False),
        ("rrrrF", "rrrrr", False),
        ("rrrrr F", "rrrrr - rrrrr", True),
    ],
)
def test_lost_access_is_distinguished_from_members_only_pages(now: str, before: str, is_bad: bool) -> None:
    assert (check_access(make_run(now), make_run(before)) is not None) == is_bad


def test_an_anonymous_baseline_does_not_excuse_blocked_pages() -> None:
    assert check_access(make_run("rrrrrLLLLL"), make_run("rrrrrLLLLL", has_credentials=False))


def test_one_blocked_page_that_cuts_off_pagination_is_an_expired_login() -> None:
    assert check_access(make_run("rrF", is_chain=True), Run())
    assert not check_access(make_run("rrF", is_chain=True, has_credentials=False), Run())


@pytest.mark.parametrize(
    ("now", "before", "is_bad"),
    [
        ("-", "r", True),
        ("-----", "", False),
        ("r-----", "rrrrrr", True),
        ("reeeee", "rrrrrr", True),
        ("r----", "rrrrr", False),
        ("rrrrr-----", "rrrrrrrrrr", False),
        ("xxxxxx", "rrrrrr", False),
        ("ddddd rrrrr", "rrrrr ddddd", False),
        ("r", "rrrrrrrrrr", True),
        ("rr", "rrrrrrrrrr", False),
    ],
)
def test_lost_rows_are_distinguished_from_ordinary_changes(now: str, before: str, is_bad: bool) -> None:
    assert (check_rows(make_run(now), make_run(before)) is not None) == is_bad


def test_narrower_options_and_short_lists_are_not_bad_runs() -> None:
    baseline = make_run("r" * 20)
    assert not check_rows(make_run("r", rules="page"), baseline)
    assert not check_rows(make_run("r-----", extraction="other"), baseline)
    assert not check_rows(make_run("----", rules=None), baseline)


def test_samples_without_common_urls_are_compared_by_pattern() -> None:
    verdict = check_rows(make_run("rr------", first=100, scale=9), make_run("rrrrrrrr", scale=9))
    assert verdict is not None
    assert verdict.message == "no rows from 6 of 8 sampled pages that had rows before"
