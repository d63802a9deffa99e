"""The search for the JSON response behind a rendered page."""

import orjson
import pytest

from swarm.apps.crawler.extract.learning.endpoints import find_endpoint
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.parse import extract, open_page

TEAS = [{"id": 1, "title": "Sencha", "cost": {"€ net": 12.5}}, {"id": 2, "title": "Assam", "cost": {"€ net": 1300}}]
ROWS = [{"name": "ASSAM", "price": "$1,300.00", "stock": "sold out"}, {"name": "Sencha", "price": "$12.50"}]


def search(rows, *bodies):
    pages = [open_page(body, None) for body in bodies]
    return find_endpoint([(tree, PageData(tree, text, "https://shop.example/")) for tree, text in pages], rows)


@pytest.mark.parametrize("response", [TEAS, {"data": [{"items": [*TEAS, {"title": "Oolong"}]}]}])
def test_selectors_read_the_same_values_from_the_response(response):
    body = orjson.dumps(response)
    endpoint = search(ROWS, b'{"menu": ["Assam", "Contact"]}', b'{"cut": [1,', body)

    assert endpoint.index == 2
    assert extract(body, None, endpoint.fields, base_url="", each=endpoint.each)[:2] == [
        {"name": "Sencha", "price": 12.5},
        {"name": "Assam", "price": 1300},
    ]


def test_single_row_needs_no_row_selector():
    endpoint = search(ROWS[1:], orjson.dumps({"product": TEAS[0]}))

    assert (endpoint.each, endpoint.fields["name"]) == (None, "json:product.title")


def test_coincidences_are_ignored():
    assert search([{"name": "Sencha", "reviews": "1"}], b'{"version": 1}') is None
    assert search(ROWS, b'[{"title": "Sencha"}, {"title": "Coffee"}]') is None


@pytest.mark.parametrize(("names", "step"), [(("name", "price"), -1), (("price",), 1)])
def test_column_is_not_confused_with_another_that_contains_its_values(names, step):
    items = [{"id": number, "name": f"Green tea {number}", "price": number + 3} for number in range(9)]
    endpoint = search([{name: item[name] for name in names} for item in items[:3][::step]], orjson.dumps(items))

    assert (endpoint.fields, endpoint.items) == ({name: f"json:{name}" for name in names}, 9)


def test_response_with_the_most_rows_is_preferred():
    files = [{"name": f"f{number}.txt"} for number in range(5)]
    menu = b'[{"rank": 1}, {"rank": 2}, {"rank": 3}]'

    assert search(files, menu) is None
    assert search(ROWS * 2, orjson.dumps(TEAS), orjson.dumps(TEAS * 2)).index == 1
