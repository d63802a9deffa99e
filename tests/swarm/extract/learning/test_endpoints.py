"""The search for the JSON response behind a rendered page."""

import orjson
import pytest

from swarm.extract.learning.endpoints import find_endpoint
from swarm.extract.page_data import PageData
from swarm.extract.parse import extract, open_page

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
