"""Tests for the verification of new selectors against an earlier run's rows."""

import pytest

from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.learning.repair import find_repairs
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.parse import is_found, records_of

PRICES = [f"{10 + number}.50" for number in range(6)]
PRICE = {"price": ".price::text"}


def parse(html):
    tree = HtmlPage(html)
    return tree, PageData(tree, html, "https://shop.example/")


def repair(before, after, selectors=PRICE, each=None, fields=None):
    """Return the findings for pages whose HTML changed. As in a crawl, a page without values has no rows."""
    originals = [parse(html) for html in before]
    rows = [records_of(*page, selectors, each=each) for page in originals]
    earlier = [one if any(is_found(value) for row in one for value in row.values()) else [] for one in rows]
    pages = [*map(parse, after), *originals]
    return find_repairs(pages, earlier=earlier, selectors=selectors, each=each, fields=fields or list(selectors))


def fill(template, values=PRICES):
    return [template.format(value) for value in values]


BEFORE = fill('<p class="price">{}</p>')


def test_new_selector_keeps_the_old_filters_and_tolerates_changed_values():
    after = fill('<p class="cost">{} EUR</p>', ["1.00", *PRICES[1:]])

    finding = repair(BEFORE, after, {"price": ".price::text regex:[0-9.]+"})["price"]

    assert finding.selector == ".cost::text regex:[0-9.]+"
    assert finding.evidence == "gives the earlier value on 5 of 6 stored pages"


@pytest.mark.parametrize(
    ("after", "reason"),
    [
        (fill("<p>Ask us</p>"), "none gives"),
        (fill('<p class="cost">1{}</p>'), "none gives"),
        (fill("<ul>" + "".join(fill("<li>{}</li>")) + "</ul>"), "none gives"),
        (
            [f'<p class="list">{old}</p><p class="cost">{"1.00" if old == PRICES[0] else old}</p>' for old in PRICES],
            "both fit",
        ),
    ],
    ids=["removed", "all values changed", "related items", "list price"],
)
def test_no_selector_is_better_than_a_doubtful_one(after, reason):
    finding = repair(BEFORE, after)["price"]

    assert finding.selector is None
    assert reason in finding.evidence


def test_former_price_is_not_mistaken_for_the_price():
    after = [f'<b class="was">{old}</b><b class="cost">1.00</b>' for old in PRICES[:2]]
    after += fill('<b class="cost">{}</b>', PRICES[2:])

    assert repair(BEFORE, after)["price"].selector == ".cost::text"


def test_two_pages_are_too_little_evidence():
    assert repair(BEFORE[:2], fill('<p class="cost">{}</p>')[:2])["price"].selector is None


def test_pages_without_rows_must_not_gain_any():
    before = [*fill('<h1 class="price">{}</h1>'), "<h1>2024</h1>"]
    after = [*fill('<div class="item"><h1>{}</h1></div>'), "<h1>2024</h1>"]

    selector = repair(before, after)["price"].selector

    assert [records_of(*parse(html), {"price": selector})[0]["price"] for html in after] == [*PRICES, None]


def test_old_selector_is_kept_while_some_pages_have_the_old_layout():
    after = [*BEFORE[:3], *fill('<div class="cost">{}</div>')[3:]]

    assert repair(BEFORE, after)["price"].selector == ".price::text, .cost::text"


def test_constant_is_recognised_by_its_surroundings_and_not_by_a_copy():
    page = '<nav><a class="filter">In stock</a></nav><h1>Tea {{}}</h1>{}<p>Add to cart</p>'
    before, stock = fill(page.format('<p class="stock">In stock</p>')), {"stock": ".stock::text"}

    renamed = repair(before, fill(page.format('<p class="state">In stock</p>')), stock)
    removed = repair(before, fill(page.format("")), stock)

    assert renamed["stock"].selector == ".state::text"
    assert removed["stock"].selector is None


def test_rows_are_matched_by_their_other_fields_when_the_order_changes():
    before = "".join(f'<li><b>Tea {price[:2]}</b><i class="price">{price}</i></li>' for price in PRICES)
    after = "".join(f'<li><b>Tea {price[:2]}</b><i class="cost">{price}</i></li>' for price in ["99", *PRICES[::-1]])

    finding = repair([before], [after], {"name": "b::text", **PRICE}, each="li", fields=["price"])["price"]

    assert (finding.selector, finding.evidence) == (".cost::text", "gives the earlier value in 6 of 6 stored rows")


def test_row_selector_is_not_replaced_if_a_field_would_then_read_another_value():
    before = "".join(f'<li class="tea"><b>Tea {price[:2]}</b><i>{price}</i></li>' for price in PRICES)
    after = "".join(f'<li class="card"><b>Tea {price[:2]}</b><i>4.5</i></li>' for price in PRICES)

    findings = repair([before], [after], {"name": "b::text", "price": "i::text"}, each=".tea")

    assert [finding.selector for finding in findings.values()] == [None]


def test_working_fields_are_kept_when_the_row_selector_and_the_name_both_break():
    row = '<li class="{0}"><b class="{1}">Tea {2}</b><i>$1,2{2}</i><u>green</u><u>lot {2}</u></li>'
    before, after = ("".join(row.format(*names, n) for n in range(10, 16)) for names in (("a", "b"), ("card", "name")))

    findings = repair([before], [after], {"name": ".b::text", "price": "i number:", "tags": "u::text all:"}, each=".a")

    assert {name: finding.selector for name, finding in findings.items()} == {"_each": ".card", "name": ".name::text"}
