"""When has a field dropped? Over sites that are made by seeds; ``scripts/simulate_fields`` tries more of them."""

from __future__ import annotations

import attrs
import pytest

from rendezvous.policy.field_counts import FieldCounts
from rendezvous.policy.fields import EMPTY, TYPES, find_drop, trim_series, type_letter, url_pattern
from tests.simulation.field_sites import pages_until_warning

NORMAL = range(20)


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
def test_what_a_field_gave_has_a_type(value: object, type_: str) -> None:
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
def test_pages_of_one_kind_have_addresses_alike(alike: tuple[str, str]) -> None:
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
def test_pages_of_several_kinds_dont(others: tuple[str, str]) -> None:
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
def test_what_is_stored_of_a_kind_of_page_is_found_by_the_next_run(path: str, kind: str) -> None:
    assert url_pattern(f"https://a.example{path}") == f"a.example/{kind}"


@pytest.mark.parametrize(
    ("before", "now", "told"),
    [
        ("", "n" * 50 + "-" * 40, ("n", 0, 40, 50, 50, "-", True)),
        ("", "n" * 50 + "-" * 39, ("n", 1, 40, 49, 49, "-", False)),  # it may be pages of another sort
        ("", "n" * 40 + "-" * 10 + "-" * 40, ("n", 0, 40, 40, 50, "-", True)),
        ("", "n" * 39 + "-" * 11 + "-" * 40, ("n", 0, 40, 39, 50, "-", False)),
        ("n" * 50, "-" * 10, ("n", 0, 10, 50, 50, "-", True)),
        ("n" * 50, "-" * 9, None),
        ("n" * 50, "n-" * 10, None),
        ("n" * 10, "-" * 10, None),
        ("n" * 9, "-" * 12, None),
        ("n" * 30 + "-" * 30, "-" * 40, None),  # it was like that before
        ("n" * 60, "t" * 20, ("n", 0, 20, 60, 60, "t", True)),
        ("t" * 40 + "n" * 20, "-" * 30, ("t", 0, 28, 60, 62, "-", True)),
        ("n" * 200, "n" * 30 + "-" * 30, ("n", 0, 28, 98, 100, "-", True)),
        ("n" * 200, "-nn-n" + "-" * 17, ("n", 0, 14, 95, 100, "-", True)),
        # ten pages before it are enough, and whatever follows them
        ("n" * 10, "-" * 20, ("n", 0, 20, 10, 10, "-", True)),
        ("n" * 10, "-" * 40, ("n", 0, 40, 10, 10, "-", True)),
        ("n" * 9, "-" * 40, None),
        ("n" * 150, "-" * 224, ("n", 0, 224, 100, 100, "-", True)),
        ("-----n" + "n" * 50, "-" * 20, ("n", 0, 20, 51, 56, "-", True)),
        # half of the pages are too few, more than that aren't; a few good ones between them change nothing
        ("n" * 200, "n-" * 60, ("n", 60, 120, 100, 100, "n", True)),
        ("n" * 200, ("nnn--" * 45)[:224], None),
        ("n" * 200, "-" * 50 + "n" * 6 + "-" * 4, ("n", 6, 56, 96, 100, "-", True)),
        ("n" * 100 + "n---" * 4 + "n" * 100, "n---" * 7, None),  # for a while it was as rare before
        # what a field gives is what it gave on most pages but the last ten that had it
        ("", "t" * 21 + "n" * 22, ("t", 0, 20, 21, 23, "n", False)),
        ("", "t" * 20 + "n" * 31, None),
        ("", "uuuut" * 2 + "t" * 40 + "n" * 20, ("t", 0, 20, 42, 50, "n", False)),
        ("", "t-" * 30 + "n" * 20, ("t", 0, 20, 30, 30, "n", False)),
        ("", "u" * 10 + "t" * 60 + "-" * 14, ("t", 0, 14, 70, 70, "-", False)),
    ],
)
def test_a_drop_says_what_was_found_and_before(before: str, now: str, told: tuple[object, ...] | None) -> None:
    drop = find_drop(before, now)
    assert (drop and attrs.astuple(drop)) == told


@pytest.mark.parametrize("pages", [56, 80, 112, 160, 224])
def test_a_field_that_half_of_the_last_pages_lack_is_noticed_by_stretches_of_many_lengths(pages: int) -> None:
    drop = find_drop("", "n" * 300 + "-" * (pages // 2) + "n" * (pages // 2))
    assert drop is not None
    assert (drop.found, drop.pages) == (pages // 2, pages)


def test_what_another_selector_gives_is_compared_with_itself() -> None:
    drop = find_drop("u" * 50, "t" * 60 + "n" * 20, is_other_selector=True)
    assert drop is not None
    assert (drop.letter, drop.new_letter, drop.is_sure) == ("t", "n", False)


def test_a_long_series_keeps_how_it_began_and_how_it_goes_on() -> None:
    series = trim_series("-" * 100 + "n" * 2_000 + "t")
    assert len(series) == 600
    assert series.startswith("-" * 100)
    assert series.endswith("nt")


def test_what_a_site_wrote_commands_no_terminal() -> None:
    counts = FieldCounts()
    counts.add("https://a.example/tea", ["title"], [{"title": "\x1b[2J Tea\n\x07 green"}])
    assert counts.fields["title"].examples["t"].value == "[2J Tea  green"


def test_a_run_that_never_had_a_field_is_noticed_whatever_its_length() -> None:
    assert not [pages for pages in range(10, 225) if find_drop("n" * 150, EMPTY * pages) is None]


def test_the_next_run_is_compared_with_no_page_of_the_broken_layout() -> None:
    counts = FieldCounts(series={"shop.example/p/*": {"price": "n" * 60 + EMPTY * 24}})
    ((name, kind, drop),) = counts.drops(None, ["shop.example/p/*"])
    counts.end_series(name, kind, drop, None)
    assert drop.pages < 24
    assert counts.series[kind][name] == "n" * 60


def test_a_few_pages_without_a_field_are_nothing() -> None:
    assert find_drop("", "") is None
    assert find_drop("n" * 50, "-" * 5, is_other_selector=True) is None
    assert find_drop("n" * 100, "-" * 9) is None
    assert find_drop("", "n" * 50 + "-" * 5) is None


@pytest.mark.parametrize("earlier", [False, True])
def test_no_site_that_is_as_it_was_gives_a_warning(earlier: bool) -> None:
    assert {seed: found for seed in NORMAL if (found := pages_until_warning(seed, has_baseline=earlier))} == {}


@pytest.mark.parametrize("earlier", [False, True])
@pytest.mark.parametrize("field", ["title", "price"])
def test_a_selector_that_breaks_is_noticed_within_100_pages(field: str, earlier: bool) -> None:
    found = {seed: pages_until_warning(seed, has_baseline=earlier, breaks=field) for seed in NORMAL}
    assert {seed: pages for seed, pages in found.items() if pages is None or pages > 100} == {}
