"""The parser-independent check that a value occurs in a page."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.apps.crawler.extract.mentions import leaves, mentions

PAGE = """
    <h1>Green <b>tea</b> &amp; caf\\u00e9</h1><a href="/tea?page=2">more</a>
    <td>3.50</td><td>1.234,00</td><td>7 12 000</td><p>価格</p> 5,6 Stra&szlig;e
"""


@pytest.mark.parametrize(
    "value",
    [
        "Green tea",
        "GREEN",
        "tea & café",
        "cafÃ©",  # read in another encoding
        "https://shop.example/tea?page=2",
        "3.50 €",
        3.5,
        "1,234.00",
        1234,
        12000,
        7,
        6,
        "Straße",
        "価格",
        "",
        None,
        True,
        [3.5, {"name": "tea"}],
    ],
)
def test_extractable_value_is_found(value: Any) -> None:
    assert mentions(PAGE, leaves(value))


@pytest.mark.parametrize("value", ["Gold", "12.49", 35.5, 2.5, 123, 1200, "金", "green gold silver", ["tea", "Gold"]])
def test_invented_value_is_not_found(value: Any) -> None:
    assert not mentions(PAGE, leaves(value))


@pytest.mark.parametrize(
    ("page", "value"),
    [
        ("$19<sup>99</sup>", 1999),
        ("$19<sup>99</sup>", 19.99),
        ("<div>4</div>\n<div>120 reviews</div>", 4120),
        ("₹1,23,456", 1.23),
        ("Tea<span hidden>x</span>", "Teax"),
    ],
)
def test_a_value_that_another_release_reads_is_not_an_invention(page: str, value: Any) -> None:
    assert mentions(page, leaves(value))
