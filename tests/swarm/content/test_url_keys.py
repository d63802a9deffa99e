"""Tests for the recognition of keys in URLs."""

from __future__ import annotations

import pytest

from swarm.content.url_keys import find_possible_key, find_url_key

HEX = "9f86d081884c7d659a2feaa0c55ad015"
UUID = "550e8400-e29b-41d4-a716-446655440000"
JWT = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxMjM0NTY3ODkwIn0.dozjgNryP4J3jVmNHl0w5N"


@pytest.mark.parametrize(
    ("query", "name"),
    [
        ("?api_key=abc", "api_key"),
        ("?page=2&apiKey=hunter2", "apiKey"),
        ("?x-api-key=hunter2", "x-api-key"),
        ("?page_access_token=hunter", "page_access_token"),
        ("?client_secret=hunter", "client_secret"),
        ("?user%5Bpassword%5D=1234", "password"),
        ("?password=%23hunter22", "password"),
        ("?password=p%26ss", "password"),
        ("?user%5Bpassword%5D=%23hunter22", "password"),
        (";jsessionid=A1B2C3", "jsessionid"),
        ("#access_token=hunter", "access_token"),
        ("?next=%2F%3Ftoken%3D9f86d081884c7d65", "token"),
        ("?variables=%7B%22apiKey%22%3A%22hunter%22%7D", "apiKey"),
        (f"?token={UUID}", "token"),
        (f"?subscription-key={HEX}", "subscription-key"),
        (f"?key={HEX}", "key"),
        (f"?X-Amz-Expires=60&X-Amz-Signature={HEX}", "X-Amz-Signature"),
        ("?sv=2024&sig=Rm9v%2BYmFyMTIzNDU2Nzg5MGFiY2RlZmdoaWprbA%3D", "sig"),
        ("?sig=Rm9vYmF1%2BMTIzNDU2Nzg%2FMGFiY2RlZ%2BdoaWprbA4%2FxQ%3D", "sig"),
        (f"?q=London&appid={HEX}", "appid"),
        (f"?secret={HEX}", "secret"),
        (f"?t={JWT}", "t"),
    ],
)
def test_key_is_recognised(query: str, name: str) -> None:
    url = f"https://api.example/items{query}"

    assert (find_url_key(url), find_possible_key(url)) == (name, name)


@pytest.mark.parametrize(
    "query",
    [
        "",
        "?key=price&sort_key=created_at&monkey=capuchin&key=12345",
        f"?pageToken={HEX}&next_page_token={HEX}&continuation-token={HEX}&$skiptoken={HEX}&resumptionToken={HEX}",
        f"?cursor={JWT}&page%5Bafter%5D={JWT}&ExclusiveStartKey={HEX}",
        f"?id={UUID}&sha={HEX}&v={HEX}",
        f"?appid=730&appId={UUID}",
        "?q=api_key&q=Bearer%20authentication&api_key=",
    ],
)
def test_ordinary_parameter_is_no_key(query: str) -> None:
    url = f"https://api.example/{HEX}/password/reset{query}"

    assert (find_url_key(url), find_possible_key(url)) == (None, None)


@pytest.mark.parametrize(
    "parameter",
    [
        *("key=PROJ-1234", f"key={UUID}", "key=507f1f77bcf86cd799439011", "key=the-10-best-teas-of-2024-so-far"),
        *(f"productKey={HEX}", f"cache_key={HEX}", f"csrf_token={HEX}", "sid=20240305", "session=Fall2024"),
        *("token=USDT", "token=1234567", f"token=0x{HEX}01234567", "code=TEA00017", "credential=certificate"),
        *("show_password=true", "api_key=DEMO_KEY", "pass=2"),
        *("auth=Smith2019", "auth=oauth2", "token=erc721", "secret=garden", "api_key=YOUR_API_KEY"),
        *("secret=the-secret-garden-1911", "key=iphone+15+pro+max+leather+case"),
    ],
)
def test_doubtful_parameter_only_stops_publishing(parameter: str) -> None:
    url = f"https://shop.example/?{parameter}"

    assert (find_url_key(url), find_possible_key(url)) == (None, parameter.partition("=")[0])
