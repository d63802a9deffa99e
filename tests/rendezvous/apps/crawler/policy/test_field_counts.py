"""Tests for field statistics and baselines."""

from __future__ import annotations

from itertools import product
from typing import Any

import pytest

from rendezvous.apps.crawler.policy.field_counts import Example, FieldCount, FieldCounts, Recheck, page_letter
from rendezvous.apps.crawler.policy.fields import EMPTY, Drop

PATTERN = "shop.example/p/*"


def url(number: int) -> str:
    return f"https://shop.example/p/{number}"


def make_drop(**changes: Any) -> Drop:
    defaults: dict[str, Any] = {
        "letter": "n",
        "found": 0,
        "pages": 10,
        "found_before": 50,
        "pages_before": 50,
        "new_letter": EMPTY,
        "is_sure": True,
    }
    return Drop(**{**defaults, **changes})


# Counting pages


@pytest.mark.parametrize(
    ("values", "letter"),
    [
        ([], EMPTY),
        ([None, ""], EMPTY),
        ([None, "Tea"], "t"),
        ([None, None, 5], "n"),
        (["Tea", 5, 6], "n"),
        (["Tea", 5], "n"),  # ties do not depend on row order
        ([5, "Tea"], "n"),
    ],
)
def test_page_letter_is_most_common_type(values: list[object], letter: str) -> None:
    assert page_letter([{"price": value, "title": "T"} for value in values], "price") == letter


def test_rows_pages_and_tasks_are_counted() -> None:
    counts = FieldCounts()
    counts.add(url(1), ["price", "title"], [{"price": 5, "title": "Tea"}, {"price": 6}], task=11)
    counts.add(url(2), ["price", "title"], [{"title": "Cup"}], task=12)
    counts.add(url(3), ["price", "title"], [], task=13)
    counts.add(url(4), ["price", "title"], [{"price": 7, "title": "Pot"}], task=14)
    counts.add(url(5), ["price", "title"], [{"price": 8, "title": 9}], task=15)

    assert counts.pages == 5
    assert counts.fields == {
        "price": FieldCount(rows={"n": 4, EMPTY: 1}, examples={"n": Example("8", url(5))}),
        "title": FieldCount(
            rows={"t": 3, EMPTY: 1, "n": 1}, examples={"t": Example("Pot", url(4)), "n": Example("9", url(5))}
        ),
    }
    assert counts.series == {PATTERN: {"price": "n--nn", "title": "tt-tn"}}
    assert counts.latest == {PATTERN: [url(3), url(4), url(5)]}
    assert counts.had == {PATTERN: {"n price": [14, 15], "t title": [12, 14], "n title": [15]}}


def test_dropped_field_is_counted_but_its_series_is_frozen() -> None:
    counts = FieldCounts(series={PATTERN: {"price": "nn"}})
    counts.add(url(1), ["price", "title"], [{"price": 5, "title": "Tea"}], dropped={"price"})

    assert counts.series == {PATTERN: {"price": "nn", "title": "t"}}
    assert counts.fields["price"].rows == {"n": 1}
    assert counts.had == {PATTERN: {"n price": [0], "t title": [0]}}


def test_long_series_is_trimmed() -> None:
    counts = FieldCounts(series={PATTERN: {"price": "n" * 600}})
    counts.add(url(1), ["price"], [])

    assert counts.series[PATTERN]["price"] == "n" * 599 + EMPTY


def test_number_of_series_is_capped() -> None:
    counts = FieldCounts()
    urls = [f"https://shop.example/{'x' * x}/{'y' * y}/{'z' * z}/a" for x, y, z in product(range(1, 10), repeat=3)]
    for page_url in urls:
        counts.add(page_url, ["a"], [{"a": 1}])

    assert len(counts.series) == len(counts.latest) == 600
    assert counts.fields["a"].rows == {"n": len(urls)}
    counts.add(urls[0], ["a"], [{"a": 1}])  # a known pattern is still updated
    assert counts.series["shop.example/x/y/z/*"]["a"] == "nn"


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ("  green \n tea ", "green tea"),
        ("x" * 100, "x" * 80),
        ([1, "a"], '[1,"a"]'),
        (" " * 799 + "ab", "a"),  # only the start of a long text is examined
    ],
)
def test_examples_are_truncated(value: object, shown: str) -> None:
    counts = FieldCounts()
    counts.add("https://shop.example/" + "p" * 2_000, ["x"], [{"x": None}, {"x": value}])
    (example,) = counts.fields["x"].examples.values()

    assert example.value == shown
    assert example.url == "https://shop.example/" + "p" * 979


# Drops


def test_runs_are_compared_per_url_pattern() -> None:
    other = "shop.example/c/*"
    baseline = FieldCounts(series={PATTERN: {"price": "n" * 50}, other: {"price": EMPTY * 50}})
    current = FieldCounts(series={PATTERN: {"price": EMPTY * 20, "title": "t" * 20}, other: {"price": EMPTY * 20}})

    assert [
        (name, kind, drop.is_sure) for name, kind, drop in current.drops(baseline, [PATTERN, other, "unknown"])
    ] == [("price", PATTERN, True)]
    assert [*current.drops(baseline, [other])] == []
    assert [*current.drops(None, [PATTERN, other])] == []


def test_field_without_baseline_is_treated_as_first_run() -> None:
    other = "shop.example/c/*"
    current = FieldCounts(series={PATTERN: {"price": "n" * 50 + EMPTY * 14}, other: {"price": "n" * 50 + EMPTY * 14}})
    baseline = FieldCounts(series={PATTERN: {"title": "t"}})

    assert [drop.is_sure for _, _, drop in current.drops(baseline, [PATTERN, other])] == [False, False]


def test_changed_selector_may_change_type() -> None:
    baseline = FieldCounts(asked={"extract": {"price": ".old::text"}}, series={PATTERN: {"price": "n" * 50}})
    baseline.add("https://shop.example/p/1", ["price"], [{"price": 1}])
    current = FieldCounts(asked={"extract": {"price": ".old::text"}}, series={PATTERN: {"price": "t" * 50}})

    ((_, _, drop),) = current.drops(current.build_baseline([baseline]), [PATTERN])
    assert (drop.letter, drop.new_letter) == ("n", "t")
    current.asked = {"extract": {"price": ".new::text"}}
    assert [*current.drops(current.build_baseline([baseline]), [PATTERN])] == []


def test_has_series_requires_a_page() -> None:
    counts = FieldCounts(series={PATTERN: {"price": "n", "title": ""}})

    assert counts.has_series("price", PATTERN)
    assert not counts.has_series("title", PATTERN)
    assert not counts.has_series("sku", PATTERN)
    assert not counts.has_series("price", "shop.example/c/*")


def test_rechecks_back_off() -> None:
    counts = FieldCounts(pages=30, rechecks=[Recheck(field="title", kind=PATTERN, letter="t", tasks=())])
    assert counts.wants_recheck("price")
    assert not counts.wants_recheck("title")

    assert FieldCounts().wants_recheck("price")

    counts.postpone_recheck("price")
    counts.pages = 59
    assert not counts.wants_recheck("price")
    counts.pages = 60
    assert counts.wants_recheck("price")


# Baselines


def test_a_series_ends_with_the_last_good_page() -> None:
    counts = FieldCounts(
        fields={"price": FieldCount()}, series={PATTERN: {"price": "nn-n--" + EMPTY * 10, "title": "t"}}
    )
    counts.end_series("price", PATTERN, make_drop(), None)

    assert counts.series == {PATTERN: {"price": "nn-n", "title": "t"}}


def test_end_series_merges_previous_baseline() -> None:
    old, older, new = (Example(value, url(1)) for value in ("old", "older", "new"))
    baseline = FieldCounts(
        fields={"price": FieldCount(examples={"n": old, "t": older})},
        series={
            PATTERN: {"price": "n" * 598, "title": "t"},
            "shop.example/c/*": {"price": "nnn", "title": "t"},
            "shop.example/d/*": {"price": "nn"},
            "shop.example/e/*": {"title": "t"},
        },
    )
    counts = FieldCounts(
        fields={"price": FieldCount(examples={"n": new})},
        series={PATTERN: {"price": "-nnn" + EMPTY * 10}, "shop.example/c/*": {"price": "-", "sku": "n"}},
    )
    counts.end_series("price", PATTERN, make_drop(), baseline)

    assert counts.fields["price"].examples == {"n": new, "t": older}
    assert counts.series == {
        PATTERN: {"price": "n" * 300 + "n" * 296 + "-nnn"},
        "shop.example/c/*": {"price": "nnn", "sku": "n"},
        "shop.example/d/*": {"price": "nn"},
    }


def test_baseline_without_field_adds_no_examples() -> None:
    new = Example("new", url(1))
    counts = FieldCounts(
        fields={"price": FieldCount(examples={"n": new})}, series={PATTERN: {"price": "nn" + EMPTY * 10}}
    )
    counts.end_series("price", PATTERN, make_drop(), FieldCounts(series={"shop.example/c/*": {"price": "n"}}))

    assert counts.fields["price"].examples == {"n": new}
    assert counts.series == {PATTERN: {"price": "nn"}, "shop.example/c/*": {"price": "n"}}


def test_total_drop_of_a_field_that_most_pages_had() -> None:
    before, now = (FieldCounts(series={PATTERN: {"upc": series}}) for series in ("---" + "n" * 16 + "--", "-" * 21))

    assert now.find_total_drop("upc", before) == (PATTERN, make_drop(pages=21, found_before=16, pages_before=21))
