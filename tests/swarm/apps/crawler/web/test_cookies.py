from __future__ import annotations

import pytest

from swarm.apps.crawler.web.cookies import Cookies
from swarm.wire import Cookie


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
        ("http://localhost/", "a=1; Domain=localhost; Secure", "http://localhost/", ["a=1"]),
        ("http://127.0.0.1/", "a=1; Domain=0.0.1", "http://127.0.0.1/", []),
        ("http://127.0.0.1/", "a=1; Domain=127.0.0.1", "http://127.0.0.1/", ["a=1"]),
        ("https://www.jobs.ch/", "a=1; Domain=.jobs.ch", "https://jobs.ch/", ["a=1"]),
        ("https://www.info.cz/", "a=1; Domain=INFO.cz", "https://m.info.cz/", ["a=1"]),
        ("https://a.myshopify.com/", "a=1; Domain=myshopify.com", "https://b.myshopify.com/", []),
        ("https://a.github.io/", "a=1; Domain=github.io", "https://a.github.io/", []),
        ("https://github.io/", "a=1; Domain=github.io", "https://github.io/", ["a=1"]),
        ("https://github.io/", "a=1; Domain=github.io", "https://a.github.io/", []),
        ("https://a.ne.jp/", "a=1; Domain=ne.jp", "https://b.ne.jp/", []),
        ("https://a.xn--55qx5d.cn/", "a=1; Domain=xn--55qx5d.cn", "https://b.xn--55qx5d.cn/", []),
        ("https://a.s3.amazonaws.com/", "a=1; Domain=amazonaws.com", "https://b.s3.amazonaws.com/", []),
        ("http://shop.example/", "a=1; Secure", "https://shop.example/", []),
        ("http://shop.example/", "a=1; Path=/caf%c3%a9", "http://shop.example/caf%C3%A9/menu", ["a=1"]),
    ],
)
def test_cookie_scope_matches_browsers(set_by: str, cookie: str, url: str, sent: list[str]) -> None:
    cookies = Cookies()
    cookies.extract(set_by, [cookie])
    assert cookies.headers_for(url) == sent
    assert Cookies(cookies.take_changes()).headers_for(url) == sent


@pytest.mark.parametrize(
    ("header", "sent"),
    [
        ("s=new; Domain=;", "s=new"),
        ("s=new; Max-Age=", "s=new"),
        ("s=new; Max-Age=3600.0", "s=new"),
        ("s=new; Max-Age=" + "9" * 1_000, "s=new"),
        ("s=new; Version=2; Path=a", "s=new"),
        ('s=new; Version=1; Path="/"', "s=new"),
        ("s=new; Max-Age=60; Expires=Thu, 01 Jan 1970 00:00:00 GMT", "s=new"),
        ("s=new; Expires=Wed, 31 Feb 2001 00:00:00 GMT", "s=new"),
        ("s=deleted; Expires=Wed, 31 Dec 1969 23:59:59 GMT", ""),
        ("s=deleted; Expires=Mon, 01-Jan-1601 00:00:00 GMT", ""),
        ("s=deleted; expires=Thursday, 01-Jan-70 00:00:01 GMT; Expires=never", ""),
        ("s=deleted; Max-Age=-1; Max-Age=soon", ""),
        ("s=new; SameSite=None", "s=old"),
        ("s=new; SameSite=None; Secure", "s=new"),
        ("s=" + "x" * 4_096, "s=old"),
        ("flag", "s=old; flag"),
        ("__Secure-a=1", "s=old"),
        ("__Secure-a=1; Secure; Domain=shop.example", "s=old; __Secure-a=1"),
        ("__Host-a=1; Secure; Path=/", "s=old; __Host-a=1"),
        ("__Host-a=1; Secure", "s=old"),
        ("__HOST-a=1; Secure; Path=/; Domain=shop.example", "s=old"),
        ("=__Host-a=1; Secure; Path=/", "s=old"),
    ],
    ids=lambda text: text[:60],
)
def test_attributes_follow_rfc_6265bis(header: str, sent: str) -> None:
    cookies = Cookies()
    cookies.extract("https://shop.example/", ["s=old", header])
    assert "".join(cookies.headers_for("https://shop.example/")) == sent
    assert "".join(Cookies(cookies.take_changes()).headers_for("https://shop.example/")) == sent


def test_http_cannot_replace_or_hide_a_secure_cookie() -> None:
    cookies = Cookies()
    cookies.extract("https://www.shop.example/", ["s=1; Secure"])
    cookies.extract("http://www.shop.example/", ["s=2", "s=3; Domain=shop.example; Path=/cart", "s=; Max-Age=0", "t=4"])
    assert cookies.headers_for("https://www.shop.example/cart") == ["s=1; t=4"]


def test_longer_paths_and_older_cookies_are_sent_first() -> None:
    cookies = Cookies()
    cookies.extract("https://shop.example/", ["z=1", "a=2", "m=3; Path=/cart", "z=4"])
    assert cookies.headers_for("https://shop.example/cart?to=/") == ["m=3; z=4; a=2"]


@pytest.mark.parametrize(
    ("domain", "value", "url", "sent"),
    [
        ("localhost.local", "1", "http://localhost:8080/", ["a=1"]),
        ("[::1].local", "1", "http://[::1]/", ["a=1"]),
        (".shop.example", None, "http://www.shop.example/", ["a"]),
        (".github.io", "1", "https://a.github.io/", []),
    ],
)
def test_cookies_saved_by_earlier_releases(domain: str, value: str | None, url: str, sent: list[str]) -> None:
    assert Cookies([Cookie(name="a", value=value, domain=domain, path="/", max_age_s=60)]).headers_for(url) == sent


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
