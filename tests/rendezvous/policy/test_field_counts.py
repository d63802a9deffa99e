"""What is counted of a job's fields, and what the next run is compared with."""

from __future__ import annotations

from itertools import product
from typing import Any

import pytest

from rendezvous.policy.field_counts import Example, FieldCount, FieldCounts, Recheck, page_letter
from rendezvous.policy.fields import EMPTY, Drop

KIND = "shop.example/p/*"


def url(number: int) -> str:
    return f"https://shop.example/p/{number}"


def a_drop(**changes: Any) -> Drop:
    usual: dict[str, Any] = {
        "letter": "n", "found": 0, "pages": 10, "found_before": 50, "pages_before": 50, "gives": EMPTY, "is_sure": True,
    }  # fmt: skip
    return Drop(**{**usual, **changes})


# ── pages ─────────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    ("values", "letter"),
    [
        ([], EMPTY),
        ([None, ""], EMPTY),
        ([None, "Tea"], "t"),
        ([None, None, 5], "n"),
        (["Tea", 5, 6], "n"),
        (["Tea", 5], "n"),  # as many of each: the same one whatever their order
        ([5, "Tea"], "n"),
    ],
)
def test_a_page_gave_what_most_of_its_rows_have(values: list[object], letter: str) -> None:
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
    assert counts.series == {KIND: {"price": "n--nn", "title": "tt-tn"}}
    assert counts.latest == {KIND: [url(3), url(4), url(5)]}
    assert counts.had == {KIND: {"n price": [14, 15], "t title": [12, 14], "n title": [15]}}


def test_a_field_that_has_dropped_is_counted_but_its_series_has_ended() -> None:
    counts = FieldCounts(series={KIND: {"price": "nn"}})
    counts.add(url(1), ["price", "title"], [{"price": 5, "title": "Tea"}], dropped={"price"})

    assert counts.series == {KIND: {"price": "nn", "title": "t"}}
    assert counts.fields["price"].rows == {"n": 1}
    assert counts.had == {KIND: {"n price": [0], "t title": [0]}}


def test_a_long_series_is_shortened() -> None:
    counts = FieldCounts(series={KIND: {"price": "n" * 600}})
    counts.add(url(1), ["price"], [])

    assert counts.series[KIND]["price"] == "n" * 599 + EMPTY


def test_a_site_with_very_many_kinds_of_pages_has_600_series() -> None:
    counts = FieldCounts()
    urls = [f"https://shop.example/{'x' * x}/{'y' * y}/{'z' * z}/a" for x, y, z in product(range(1, 10), repeat=3)]
    for one in urls:
        counts.add(one, ["a"], [{"a": 1}])

    assert len(counts.series) == len(counts.latest) == 600
    assert counts.fields["a"].rows == {"n": len(urls)}
    counts.add(urls[0], ["a"], [{"a": 1}])  # one of those that it knows
    assert counts.series["shop.example/x/y/z/*"]["a"] == "nn"


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ("  green \n tea ", "green tea"),
        ("x" * 100, "x" * 80),
        ([1, "a"], '[1,"a"]'),
        (" " * 799 + "ab", "a"),  # of a text without an end only the begin is looked at
    ],
)
def test_an_example_is_short(value: object, shown: str) -> None:
    counts = FieldCounts()
    counts.add("https://shop.example/" + "p" * 2_000, ["x"], [{"x": None}, {"x": value}])
    (example,) = counts.fields["x"].examples.values()

    assert example.value == shown
    assert example.url == "https://shop.example/" + "p" * 979


# ── drops ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_run_is_compared_with_the_one_before_kind_by_kind() -> None:
    other = "shop.example/c/*"
    before = FieldCounts(series={KIND: {"price": "n" * 50}, other: {"price": EMPTY * 50}})
    now = FieldCounts(series={KIND: {"price": EMPTY * 20, "title": "t" * 20}, other: {"price": EMPTY * 20}})

    assert [(name, kind, drop.is_sure) for name, kind, drop in now.drops(before, [KIND, other, "unknown"])] == [
        ("price", KIND, True)
    ]
    assert [*now.drops(before, [other])] == []
    assert [*now.drops(None, [KIND, other])] == []


def test_what_the_run_before_never_had_is_looked_at_as_in_a_first_run() -> None:
    other = "shop.example/c/*"
    now = FieldCounts(series={KIND: {"price": "n" * 50 + EMPTY * 14}, other: {"price": "n" * 50 + EMPTY * 14}})
    before = FieldCounts(series={KIND: {"title": "t"}})

    assert [drop.is_sure for _, _, drop in now.drops(before, [KIND, other])] == [False, False]


def test_another_selector_may_give_another_type() -> None:
    before = FieldCounts(asked={"extract": {"price": ".old::text"}}, series={KIND: {"price": "n" * 50}})
    now = FieldCounts(asked={"extract": {"price": ".old::text"}}, series={KIND: {"price": "t" * 50}})

    ((_, _, drop),) = now.drops(before, [KIND])
    assert (drop.letter, drop.new_letter) == ("n", "t")
    now.asked = {"extract": {"price": ".new::text"}}
    assert [*now.drops(before, [KIND])] == []


def test_how_often_pages_had_a_field_is_known_once_there_was_one() -> None:
    counts = FieldCounts(series={KIND: {"price": "n", "title": ""}})

    assert counts.has_series("price", KIND)
    assert not counts.has_series("title", KIND)
    assert not counts.has_series("sku", KIND)
    assert not counts.has_series("price", "shop.example/c/*")


def test_pages_are_asked_for_once_more_but_not_all_the_time() -> None:
    counts = FieldCounts(pages=30, rechecks=[Recheck(field="title", kind=KIND, letter="t", tasks=())])
    assert counts.wants_recheck("price")
    assert not counts.wants_recheck("title")

    assert FieldCounts().wants_recheck("price")

    counts.postpone_recheck("price")
    counts.pages = 59
    assert not counts.wants_recheck("price")
    counts.pages = 60
    assert counts.wants_recheck("price")


# ── what the next run is compared with ────────────────────────────────────────────────────────────────────────────


def test_a_series_ends_with_the_last_good_page() -> None:
    counts = FieldCounts(fields={"price": FieldCount()}, series={KIND: {"price": "nn-n--" + EMPTY * 10, "title": "t"}})
    counts.end_series("price", KIND, a_drop(), None)

    assert counts.series == {KIND: {"price": "nn-n", "title": "t"}}


def test_what_the_run_before_knew_of_a_field_is_kept() -> None:
    old, older, new = (Example(value, url(1)) for value in ("old", "older", "new"))
    before = FieldCounts(
        fields={"price": FieldCount(examples={"n": old, "t": older})},
        series={
            KIND: {"price": "n" * 598, "title": "t"},
            "shop.example/c/*": {"price": "nnn", "title": "t"},
            "shop.example/d/*": {"price": "nn"},
            "shop.example/e/*": {"title": "t"},
        },
    )
    counts = FieldCounts(
        fields={"price": FieldCount(examples={"n": new})},
        series={KIND: {"price": "-nnn" + EMPTY * 10}, "shop.example/c/*": {"price": "-", "sku": "n"}},
    )
    counts.end_series("price", KIND, a_drop(), before)

    assert counts.fields["price"].examples == {"n": new, "t": older}
    assert counts.series == {
        KIND: {"price": "n" * 300 + "n" * 296 + "-nnn"},
        "shop.example/c/*": {"price": "nnn", "sku": "n"},
        "shop.example/d/*": {"price": "nn"},
    }


def test_a_run_that_never_had_a_field_leaves_no_example_of_it() -> None:
    new = Example("new", url(1))
    counts = FieldCounts(fields={"price": FieldCount(examples={"n": new})}, series={KIND: {"price": "nn" + EMPTY * 10}})
    counts.end_series("price", KIND, a_drop(), FieldCounts(series={"shop.example/c/*": {"price": "n"}}))

    assert counts.fields["price"].examples == {"n": new}
    assert counts.series == {KIND: {"price": "nn"}, "shop.example/c/*": {"price": "n"}}
