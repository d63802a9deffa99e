"""Crawl scope, globs and URL cleaning."""

from __future__ import annotations

import pytest

from swarm.apps.crawler.links.scope import Scope, clean_url, pattern_of
from swarm.wire import CrawlRules

START = "https://shop.example/books/new.html"


@pytest.mark.parametrize(
    ("url", "same"),
    [
        ("https://shop.example/a?utm_source=mail&id=3&UTM_medium=x&gclid=Cj0K", "https://shop.example/a?id=3"),
        ("https://shop.example/a?fbclid=IwAR0&_ga=2.1", "https://shop.example/a"),
        ("https://shop.example/a;jsessionid=0A1B?id=3", "https://shop.example/a?id=3"),
        ("https://shop.example/(S(4k2jq3))/a.aspx", "https://shop.example/a.aspx"),
        ("https://shop.example/a?PHPSESSID=0123abc&b=1", "https://shop.example/a?b=1"),
        ("https://shop.example/a?sid=0123456789abcdef0123&b=1", "https://shop.example/a?b=1"),
        ("HTTPS://Shop.Example:443/a/../b#part", "https://shop.example/b"),
    ],
)
def test_session_and_tracking_parameters_are_stripped(url: str, same: str) -> None:
    assert clean_url(url) == same
    assert clean_url(same) == same


@pytest.mark.parametrize(
    "url",
    [
        "https://shop.example/a?b=2&a=1",  # the order may matter
        "https://shop.example/a?sid=42",  # a shop's id, not a session
        "https://shop.example/a?s=hammer",  # a search
        "https://shop.example/wiki/Mercury_(planet)",
        "https://shop.example/a?ref=home",
    ],
)
def test_significant_parameters_are_kept(url: str) -> None:
    assert clean_url(url) == url


@pytest.mark.parametrize(
    ("scope", "followed"),
    [
        ("page", [START]),
        ("prefix", [START, "https://www.shop.example/books/2"]),
        ("host", [START, "https://www.shop.example/books/2", "http://shop.example/"]),
        ("domain", [START, "https://www.shop.example/books/2", "http://shop.example/", "https://de.shop.example/"]),
    ],
)
def test_scopes(scope: str, followed: list[str]) -> None:
    rules = Scope(CrawlRules(start=(START,), scope=scope))  # type: ignore[arg-type]
    urls = [
        START,
        "https://www.shop.example/books/2",
        "http://shop.example/",
        "https://de.shop.example/",
        "https://myshop.example/",
        "https://shop.example.org/",
    ]

    assert [url for url in urls if rules.refuses(url) is None] == followed


def test_globs_match_paths_or_urls_and_exempt_start_urls() -> None:
    rules = Scope(CrawlRules(start=(START,), include=("/books/*", "*?page=*", "/größe/*"), exclude=("*/reviews",)))

    def refuses(path: str) -> str | None:
        return rules.refuses(clean_url(f"https://shop.example{path}"))

    assert [refuses(path) for path in ("/books/1", "/list?page=2", "/größe/xl")] == [None] * 3
    assert [refuses(path) for path in ("/books/1/reviews", "/toys/1")] == ["excluded"] * 2
    assert rules.refuses(START) is None


def test_a_pattern_with_many_stars_is_quick() -> None:
    rules = Scope(CrawlRules(start=(START,), exclude=("*a" * 30 + "*b", "/x*y*z")))

    assert rules.refuses(f"https://shop.example/{'a' * 3_000}") is None  # would never finish with backtracking
    assert rules.refuses("https://shop.example/x1y2y3z") == "excluded"
    assert rules.refuses("https://shop.example/x1z2y") is None


def test_media_files_are_skipped_unless_included() -> None:
    start = CrawlRules(start=(START,))

    assert Scope(start).refuses("https://shop.example/a/photo.JPG?size=2") == "no_page"
    assert Scope(start).refuses("https://shop.example/data.csv") is None
    assert Scope(start).refuses("https://shop.example/v1.zip/notes") is None
    with_pdfs = CrawlRules(start=(START,), include=("*.pdf",))
    assert Scope(with_pdfs).refuses("https://shop.example/a.pdf") is None


def test_urls_that_differ_in_numbers_share_a_pattern() -> None:
    assert pattern_of("https://a.example/2031/05/?d=1&m=2") == pattern_of("https://a.example/2032/11/?m=3&d=9")
    assert pattern_of("https://a.example/x/1") != pattern_of("https://a.example/y/1")
