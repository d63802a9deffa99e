"""A link that switches the language or currency changes no other page."""

import itertools

import attrs
import pytest

from harness.kind_sites import Response
from swarm.wire import RequestOptions
from tests.conformance.test_crawl_cases import crawl, html, site, swarm

__all__ = ["crawl", "site", "swarm"]

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("crawl-cases")]

TRANSLATION = '<link rel=alternate hreflang=de href="/?lang=de">'


def set_cookie(response, cookie):
    return attrs.evolve(response, headers=(("Set-Cookie", cookie),))


def fill_shop(site, switch, is_german):
    """Chain the products, so that most are requested after the switch."""
    site.pages["/"] = html(switch, "/p/1")

    def respond(target, cookies):
        if not target.startswith("/p/"):
            return None
        price = "8,90 €" if is_german(cookies) else "$10.50"
        return html(f"{switch}<h1>{price}</h1>{target}", f"/p/{min(int(target[3:]) + 1, 6)}")

    site.by_cookies = respond


@pytest.mark.parametrize("switch", [TRANSLATION, '<a hreflang=de href="/?lang=de">Deutsch</a>'])
def test_a_translation_does_not_set_cookies_for_other_pages(site, crawl, switch):
    fill_shop(site, switch, lambda cookies: "shop=2" in cookies or "member=1" not in cookies)
    site.pages["/?lang=de"] = set_cookie(html("Willkommen", "/p/1"), "shop=2")

    run = crawl(request=RequestOptions(cookies={"member": "1"}))

    assert run.rows == ["$10.50"] * 6
    assert run.served.requests["/?lang=de"] == 1
    assert not run.report.findings


@pytest.mark.parametrize(("switch", "link"), [(TRANSLATION, "/?lang=de"), ('<a href="/?cur=EUR">€</a>', "/?cur=EUR")])
def test_a_switch_does_not_change_the_crawls_session(site, crawl, switch, link):
    german, numbers = set(), itertools.count()
    fill_shop(site, switch, german.__contains__)
    respond_to_product = site.by_cookies

    def respond(target, cookies):
        session = cookies or f"session={next(numbers)}"
        if target == link:
            german.add(session)
        return respond_to_product(target, session) or set_cookie(site.pages["/"], session)

    site.by_cookies = respond

    assert crawl().rows == ["$10.50"] * 6
    assert german


@pytest.mark.parametrize(
    ("link", "cookie", "location"),
    [
        ("/?cur=JPY", "cur=JPY", None),
        ("/?money=sek", "money=2", "/"),
        ("/lang/de", "language=de", "/"),
        ("/?currency_id=2", "prefs=currency_id=2&v=1000", None),
    ],
)
def test_a_link_that_stores_a_setting_changes_no_other_page(site, crawl, link, cookie, location):
    fill_shop(site, f'<a href="{link}">Switch</a>', lambda cookies: cookie.lower() in cookies)
    site.pages[link] = set_cookie(html("Switched", "/p/1"), cookie)
    if location:
        site.pages[link] = Response(status=302, headers=(("Set-Cookie", cookie), ("Location", location)))

    run = crawl()

    assert run.rows == ["$10.50"] * 6
    assert run.served.requests[link] == 1
    assert bool(run.report.find("ignored_settings")) == (link != "/?cur=JPY")  # which is fetched without the jar


def test_a_start_url_may_store_a_setting(site, crawl):
    fill_shop(site, "", lambda cookies: "cur=eur" in cookies)
    site.pages["/?cur=EUR"] = set_cookie(html("Euros", "/p/1"), "cur=EUR")

    assert crawl("/?cur=EUR").rows == ["8,90 €"] * 6


def test_a_link_with_a_query_may_pass_an_age_check(site, crawl):
    fill_shop(site, "", lambda cookies: "age=1" not in cookies)
    site.page("/", "/enter?age=ok")
    site.pages["/enter?age=ok"] = set_cookie(html("Shop", "/p/1"), "age=1")

    assert crawl().rows == ["$10.50"] * 6
