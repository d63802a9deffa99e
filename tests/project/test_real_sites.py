"""Scoring in scripts/checks/real_sites."""

import attrs
import pytest

from scripts.checks.site_suite.crawlers import parse_suggested_options
from scripts.checks.site_suite.scoring import Crawl, find_missed_targets, score_crawl
from scripts.checks.site_suite.values import Job, Passage, Row, score_job

ITEMS = [f"Item {number}" for number in range(98)]
ROWS: list[Row] = [{"name": name, "price": 2.5} for name in ITEMS]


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
        (make_crawl(ITEMS[1:], exit_code=4), ["items missing"]),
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


def test_every_cell_of_a_missing_repeated_or_unknown_row_is_wrong() -> None:
    rows: list[Row] = [
        {"name": " Item\n0", "price": 2.5},
        {"name": "Item 1", "price": "2.5"},
        ROWS[0],
        {"name": "Log in"},
    ]
    score = score_job(Job("list", "/", ROWS[:3]), make_crawl([]), rows)
    assert (score.found, score.extra, score.right_cells, score.cells) == (2, 2, 3, 10)


@pytest.mark.parametrize(
    ("rows", "is_partial", "summary", "exit_code", "missed"),
    [
        (ROWS, False, "Complete.", 0, []),
        ([{"name": "Item 0"}, *ROWS[1:]], False, "Complete.", 0, []),
        (ROWS, False, "Complete.", 4, ["verdict"]),
        (ROWS, False, "", 0, ["verdict"]),
        (ROWS, False, "warning: pages may need JavaScript\nComplete, unless it applies.", 0, ["needless warning"]),
        (ROWS, False, "Incomplete:", 4, ["verdict"]),
        (ROWS[1:], False, "Incomplete:", 4, ["cells"]),
        (ROWS[1:], False, "Complete.", 0, ["cells", "verdict"]),
        (ROWS[:9], True, "Incomplete:", 4, []),
        (ROWS[:9], True, "Incomplete:", 0, ["verdict"]),
        ([{**ROWS[0], "_error": "http_4xx"}, *ROWS[1:]], True, "Complete.", 0, ["verdict"]),
    ],
)
def test_cells_and_verdict_are_targets(
    rows: list[Row], is_partial: bool, summary: str, exit_code: int, missed: list[str]
) -> None:
    crawl = attrs.evolve(make_crawl([], exit_code=exit_code), summary=summary)
    assert score_job(Job("list", "/", ROWS, is_partial=is_partial), crawl, rows).missed_targets == missed


@pytest.mark.parametrize(
    ("summary", "exit_code", "missed"),
    [
        ("warning: use --scroll\nComplete, unless it applies.", 0, []),
        ("Incomplete: use --scroll", 4, []),
        ("Incomplete: use --click", 4, ["advice"]),
        ("use --scroll\nComplete.", 0, ["verdict"]),
    ],
)
def test_missing_options_must_be_suggested(summary: str, exit_code: int, missed: list[str]) -> None:
    crawl = attrs.evolve(make_crawl([], exit_code=exit_code), summary=summary)
    job = Job("list", "/", ROWS, is_partial=True, advice="--scroll")
    assert score_job(job, crawl, ROWS[:9]).missed_targets == missed


@pytest.mark.parametrize(
    ("text", "is_right"),
    [
        ("# Tea\n\n> **Tip** Boil.", True),
        ("Tip 1 Boil.", False),
        ("Tip Boil. Tip Boil.", False),
        ("Menu Tip Boil.", False),
    ],
)
def test_a_passage_must_occur_once_and_unbroken(text: str, is_right: bool) -> None:
    job = Job("markdown", "/", [{"name": "Tea", "text": Passage("Tip Boil.", without=("Menu",))}])
    assert (not score_job(job, make_crawl([]), [{"name": "Tea", "text": text}]).errors) is is_right
