"""Scoring in scripts/checks/real_sites."""

import pytest

from scripts.checks.site_suite.crawlers import parse_suggested_options
from scripts.checks.site_suite.scoring import Crawl, find_missed_targets, score_crawl

ITEMS = [f"Item {number}" for number in range(98)]


def make_crawl(values: list[str], requests: int = 100, exit_code: int | None = 0, logged_out: bool = False) -> Crawl:
    return Crawl(values=values, requests=requests, duration_s=1, exit_code=exit_code, logged_out=logged_out, summary="")


def test_each_row_is_an_item_a_repeat_or_another_row() -> None:
    score = score_crawl(make_crawl(["Cup", " Cup\n", "Jug", "Log in", "Log in"]), ["Cup", "Jug", "Jug", "Tray"])
    assert (score.found, score.repeated, score.other, score.missing) == (2, 1, 2, ["Jug", "Tray"])


@pytest.mark.parametrize(
    ("crawl", "missed"),
    [
        (make_crawl(ITEMS + ITEMS[:2], requests=245), []),
        (make_crawl(ITEMS[1:]), ["items missing"]),
        (make_crawl(ITEMS + ITEMS[:3]), ["over 2% repeats"]),
        (make_crawl(ITEMS, requests=246), ["over 2.5 requests per item"]),
        (make_crawl(ITEMS, exit_code=None), ["did not end"]),
        (make_crawl(ITEMS, exit_code=1), ["exit code 1"]),
        (make_crawl(ITEMS, logged_out=True), ["logged out"]),
    ],
)
def test_missed_targets_are_reported(crawl: Crawl, missed: list[str]) -> None:
    assert find_missed_targets(score_crawl(crawl, ITEMS), max_requests_per_item=2.5) == missed


def test_suggested_options_are_split_like_shell_arguments() -> None:
    summary = "0 rows\nSuggested options: --follow-nofollow --exclude '/a b/*'\nDone\n"
    assert parse_suggested_options(summary) == ["--follow-nofollow", "--exclude", "/a b/*"]
    assert parse_suggested_options("0 rows\n") == []
