"""Tests for field drop detection. ``scripts/checks/simulate_fields`` runs more generated sites."""

from __future__ import annotations

import attrs
import pytest

from harness.simulation.field_sites import pages_until_warning
from rendezvous.apps.crawler.policy.field_counts import FieldCounts
from rendezvous.apps.crawler.policy.fields import EMPTY, TYPES, find_drop, has_vanished, trim_series, type_letter
from swarm.apps.crawler.links.patterns import url_pattern

SEEDS = range(20)


@pytest.mark.parametrize(
    ("value", "type_"),
    [
        (None, "nothing"),
        (" \n", "nothing"),
        ([], "nothing"),
        (0, "number"),
        (False, "number"),
        ("€ 1.299,50", "number"),
        ("CHF 12", "number"),
        ("4,5 kg", "number"),
        ("kr 95", "number"),
        ("Rs. 1,299", "number"),
        ("US$12.50", "number"),
        ("5 Min.", "number"),
        ("Tea 145", "text"),
        ("day 5", "text"),
        ("Vol. 3", "text"),
        ("Only 3 left in stock", "text"),
        ("2026-12-23T01:00:00Z", "date"),
        ("23.12.2026", "date"),
        ("https://shop.example/tea", "URL"),
        ("Tea", "text"),
        (["a"], "list"),
        ({"a": 1}, "object"),
    ],
)
def test_type_detection(value: object, type_: str) -> None:
    assert TYPES[type_letter(value)] == type_


@pytest.mark.parametrize(
    "alike",
    [
        ("https://a.example/products/green-tea", "https://a.example/products/tea"),
        ("https://a.example/catalogue/a-light-in-the-attic_1000/index.html", "https://a.example/catalogue/b_2/index.html"),
        ("https://a.example/item?id=5", "https://a.example/item?id=17"),
        ("https://a.example/12/", "https://a.example/7/"),
        ("https://a.example/green-tea.html", "https://a.example/black-tea-2.html"),
    ],
)  # fmt: skip
def test_similar_urls_share_a_pattern(alike: tuple[str, str]) -> None:
    assert url_pattern(alike[0]) == url_pattern(alike[1])


@pytest.mark.parametrize(
    "others",
    [
        ("https://a.example/products/tea", "https://a.example/collections/tea"),
        ("https://a.example/index.php?page=item&id=5", "https://a.example/index.php?page=list&id=5"),
        ("https://a.example/", "https://a.example/tea"),
        ("https://a.example/tea", "https://b.example/tea"),
    ],
)
def test_unrelated_urls_have_different_patterns(others: tuple[str, str]) -> None:
    assert url_pattern(others[0]) != url_pattern(others[1])


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("", "*"),
        ("/", "*/"),
        ("/tea", "*"),
        ("/green-tea", "*-*"),
        ("/tea_1", "*-*"),
        ("/12", "0"),
        ("/tea.html", "*.html"),
        ("/.well", "*"),
        ("/shop/", "*/"),
        ("/shop/tea/", "shop/*/"),
        ("/shop//tea", "shop/*"),
        ("/shop/tea.en.html", "shop/*.html"),
        ("/a-b/c", "a-b/*"),
        ("/a-b-c-d/x", "*/*"),
        ("/a_b_c_d/x", "*/*"),
        ("/sale1/x", "*/*"),
        ("/" + "a" * 24 + "/x", "a" * 24 + "/*"),
        ("/" + "a" * 25 + "/x", "*/*"),
        ("/x?b=1&a=word&&c=Two_words/x&d=", "*?a=word&b&c=Two_words/x&d"),
        ("/x?q=" + "w" * 20 + "&r=" + "w" * 21, "*?q=" + "w" * 20 + "&r"),
        ("/x?a=b?c=d", "*?a"),
        ("/x?a==b", "*?a"),
    ],
)
def test_stored_url_patterns_are_stable(path: str, kind: str) -> None:
    assert url_pattern(f"https://a.example{path}") == f"a.example/{kind}"


@pytest.mark.parametrize(
    ("before", "now", "expected"),
    [
        ("", "n" * 50 + "-" * 40, ("n", 0, 40, 50, 50, "-", True)),
        ("", "n" * 50 + "-" * 39, ("n", 1, 40, 49, 49, "-", False)),  # could be another category of page
        ("", "n" * 40 + "-" * 10 + "-" * 40, ("n", 0, 40, 40, 50, "-", True)),
        ("", "n" * 39 + "-" * 11 + "-" * 40, ("n", 0, 40, 39, 50, "-", False)),
        ("n" * 50, "-" * 10, ("n", 0, 10, 50, 50, "-", True)),
        ("n" * 50, "-" * 9, None),
        ("n" * 50, "n-" * 10, None),
        ("n" * 10, "-" * 10, None),
        ("n" * 9, "-" * 12, None),
        ("n" * 30 + "-" * 30, "-" * 40, None),  # the baseline had a similar gap
        ("n" * 60, "t" * 20, ("n", 0, 20, 60, 60, "t", True)),
        ("t" * 40 + "n" * 20, "-" * 30, ("t", 0, 28, 60, 62, "-", True)),
        ("n" * 200, "n" * 30 + "-" * 30, ("n", 0, 28, 98, 100, "-", True)),
        ("n" * 200, "-nn-n" + "-" * 17, ("n", 0, 14, 95, 100, "-", True)),
        # Ten preceding pages are enough, whatever the length of the window.
        ("n" * 10, "-" * 20, ("n", 0, 20, 10, 10, "-", True)),
        ("n" * 10, "-" * 40, ("n", 0, 40, 10, 10, "-", True)),
        ("n" * 9, "-" * 40, None),
        ("n" * 150, "-" * 224, ("n", 0, 224, 100, 100, "-", True)),
        ("-----n" + "n" * 50, "-" * 20, ("n", 0, 20, 51, 56, "-", True)),
        # Losing half of the pages is a drop, but losing fewer is not. A few good pages in between do not hide it.
        ("n" * 200, "n-" * 60, ("n", 60, 120, 100, 100, "n", True)),
        ("n" * 200, ("nnn--" * 45)[:224], None),
        ("n" * 200, "-" * 50 + "n" * 6 + "-" * 4, ("n", 6, 56, 96, 100, "-", True)),
        ("n" * 100 + "n---" * 4 + "n" * 100, "n---" * 7, None),  # the baseline had an equally sparse window
        # The expected type is the most common one, ignoring the last ten non-empty pages.
        ("", "t" * 21 + "n" * 22, ("t", 0, 20, 21, 23, "n", False)),
        ("", "t" * 20 + "n" * 31, None),
        ("", "uuuut" * 2 + "t" * 40 + "n" * 20, ("t", 0, 20, 42, 50, "n", False)),
        ("", "t-" * 30 + "n" * 20, ("t", 0, 20, 30, 30, "n", False)),
        ("", "u" * 10 + "t" * 60 + "-" * 14, ("t", 0, 14, 70, 70, "-", False)),
    ],
)
def test_find_drop(before: str, now: str, expected: tuple[object, ...] | None) -> None:
    drop = find_drop(before, now)
    assert (drop and attrs.astuple(drop)) == expected


@pytest.mark.parametrize("pages", [56, 80, 112, 160, 224])
def test_drop_is_detected_at_each_window_size(pages: int) -> None:
    drop = find_drop("", "n" * 300 + "-" * (pages // 2) + "n" * (pages // 2))
    assert drop is not None
    assert (drop.found, drop.pages) == (pages // 2, pages)


def test_type_is_compared_within_first_run() -> None:
    drop = find_drop("", "t" * 60 + "n" * 20)
    assert drop is not None
    assert (drop.letter, drop.new_letter, drop.is_sure) == ("t", "n", False)


def test_trimmed_series_keeps_start_and_end() -> None:
    series = trim_series("-" * 100 + "n" * 2_000 + "t")
    assert len(series) == 600
    assert series.startswith("-" * 100)
    assert series.endswith("nt")


def test_examples_contain_no_control_characters() -> None:
    counts = FieldCounts()
    counts.add("https://a.example/tea", ["title"], [{"title": "\x1b[2J Tea\n\x07 green"}])
    assert counts.fields["title"].examples["t"].value == r"\u001b[2J Tea \u0007 green"


def test_field_missing_from_whole_run_is_detected_at_any_length() -> None:
    assert not [pages for pages in range(10, 225) if find_drop("n" * 150, EMPTY * pages) is None]


def test_baseline_excludes_broken_pages() -> None:
    counts = FieldCounts(series={"shop.example/p/*": {"price": "n" * 60 + EMPTY * 24}})
    ((name, kind, drop),) = counts.drops(None, ["shop.example/p/*"])
    counts.end_series(name, kind, drop, None)
    assert drop.pages < 24
    assert counts.series[kind][name] == "n" * 60


def test_short_gap_is_not_a_drop() -> None:
    assert find_drop("", "") is None
    assert find_drop("n" * 50, "-" * 5) is None
    assert find_drop("n" * 100, "-" * 9) is None
    assert find_drop("", "n" * 50 + "-" * 5) is None


@pytest.mark.slow
@pytest.mark.parametrize("has_baseline", [False, pytest.param(True, marks=pytest.mark.exhaustive)])
def test_unchanged_sites_raise_no_warning(has_baseline: bool) -> None:
    assert {seed: pages for seed in SEEDS if (pages := pages_until_warning(seed, has_baseline=has_baseline))} == {}


@pytest.mark.slow
@pytest.mark.parametrize("has_baseline", [False, pytest.param(True, marks=pytest.mark.exhaustive)])
@pytest.mark.parametrize("field", ["title", pytest.param("price", marks=pytest.mark.exhaustive)])
def test_broken_selector_is_detected_within_100_pages(field: str, has_baseline: bool) -> None:
    delays = {seed: pages_until_warning(seed, has_baseline=has_baseline, breaks=field) for seed in SEEDS}
    assert {seed: pages for seed, pages in delays.items() if pages is None or pages > 100} == {}


@pytest.mark.parametrize(
    ("before", "now", "expected"),
    [
        ("nn", "-", True),
        ("---" + "n" * 16 + "--", "-" * 21, True),
        ("---" + "n" * 16 + "--", "-" * 20 + "n", False),
        ("n" * 30 + "-" * 10, "-" * 12, False),
        ("n-n-n-", "-" * 6, False),
        ("", "---", False),
    ],
)
def test_field_vanishes_unless_chance_or_a_cluster_explains_it(before: str, now: str, expected: bool) -> None:
    assert has_vanished(before, now) is expected
