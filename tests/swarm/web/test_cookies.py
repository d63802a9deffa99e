from __future__ import annotations

import pytest

from swarm.web.cookies import Cookies


@pytest.mark.parametrize(
    ("set_by", "cookie", "url", "sent"),
    [
        ("http://shop.example/", "a=1", "http://shop.example/b", ["a=1"]),
        ("http://shop.example/", "a=1", "http://www.shop.example/", []),
        ("http://shop.example/", "a=1", "http://other.example/", []),
        ("http://www.shop.example/", "a=1; Domain=shop.example", "http://de.shop.example/", ["a=1"]),
        ("http://www.shop.example/", "a=1; Domain=other.example", "http://other.example/", []),
        ("http://www.shop.co.uk/", "a=1; Domain=co.uk", "http://other.co.uk/", []),
        ("https://shop.example/", "a=1; Secure", "https://shop.example/", ["a=1"]),
        ("https://shop.example/", "a=1; Secure", "http://shop.example/", []),
        ("http://shop.example/cart/new", "a=1", "http://shop.example/", []),
        ("http://shop.example/cart/new", "a=1", "http://shop.example/cart/pay", ["a=1"]),
        ("http://shop.example/", "a=1; Path=/cart", "http://shop.example/cartoons", []),
        ("http://shop.example/", "a=1; Max-Age=0", "http://shop.example/", []),
        ("http://shop.example/", "a=1; Expires=Wed, 21 Oct 2015 07:28:00 GMT", "http://shop.example/", []),
        ("http://shop.example/", 'a="x y"; HttpOnly; SameSite=Lax', "http://shop.example/", ['a="x y"']),
        ("http://shop.example/", "", "http://shop.example/", []),
        ("http://127.0.0.1:8080/", "a=1", "http://127.0.0.1:8080/", ["a=1"]),
        ("http://127.0.0.1:8080/", "a=1", "http://127.0.0.2:8080/", []),
        ("http://[::1]:8080/", "a=1", "http://[::1]:8080/", ["a=1"]),
        ("http://localhost/", "a=1", "http://localhost/", ["a=1"]),
    ],
)
def test_cookie_scope_matches_browsers(set_by: str, cookie: str, url: str, sent: list[str]) -> None:
    cookies = Cookies()
    cookies.extract(set_by, [cookie])
    assert cookies.headers_for(url) == sent
    assert Cookies(cookies.take_changes()).headers_for(url) == sent


def test_a_cookie_that_is_set_again_is_sent_once() -> None:
    cookies = Cookies()
    cookies.extract("http://shop.example/", ["a=1", "b=2"])
    cookies.extract("http://shop.example/", ["a=3"])
    assert cookies.headers_for("http://shop.example/") == ["a=3; b=2"]


def test_cookie_count_is_limited() -> None:
    cookies = Cookies()
    cookies.extract("http://shop.example/", [f"a{number}=1" for number in range(5_000)])
    (cookie,) = cookies.headers_for("http://shop.example/")
    assert cookie.count("=") == 180


@pytest.mark.parametrize(
    ("header", "changes"),
    [
        ("a=1; Max-Age=700", []),
        ("a=1; Max-Age=7000", [("a", True)]),
        ("a=2", [("a", True)]),
        ("a=; Max-Age=0", [("a", False)]),
        ("flag", [("flag", True)]),
        ("b=\x01", []),
    ],
)
def test_only_relevant_changes_are_reported(header: str, changes: list[tuple[str, bool]]) -> None:
    cookies = Cookies()
    cookies.extract("http://shop.example/", ["a=1; Max-Age=600"])
    cookies.take_changes()
    cookies.extract("http://shop.example/", [header])
    assert [(cookie.name, cookie.max_age_s > 0) for cookie in cookies.take_changes()] == changes
