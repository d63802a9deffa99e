"""A link that switches the language or currency changes no other page, or is reported."""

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


def test_a_translation_does_not_change_the_crawls_session(site, crawl):
    german, numbers = set(), itertools.count()
    fill_shop(site, TRANSLATION, german.__contains__)
    respond_to_product = site.by_cookies

    def respond(target, cookies):
        session = cookies or f"session={next(numbers)}"
        if target == "/?lang=de":
            german.add(session)
        return respond_to_product(target, session) or set_cookie(site.pages["/"], session)

    site.by_cookies = respond

    assert crawl().rows == ["$10.50"] * 6
    assert german


def test_another_link_that_stores_a_currency_is_a_doubt(site, crawl):
    fill_shop(site, '<a href="/?currency=EUR">€</a><a href="/?sort=price">Sort</a>', lambda cookies: "eur" in cookies)
    site.pages["/?currency=EUR"] = set_cookie(html("Euros", "/p/1"), "currency=EUR")
    site.pages["/?sort=price"] = set_cookie(html("Sorted"), "sorted=1")

    run = crawl()

    assert run.report.find("switched_version").count == 1
    assert "/?currency=EUR" in run.summary
    assert "--no-cookie-jar" in run.summary
    without_jar = crawl(request=RequestOptions(cookie_jar=False))
    assert (without_jar.rows, without_jar.report.findings) == (["$10.50"] * 6, ())
    assert not crawl("/?currency=EUR", exclude=("/?*",)).report.find("switched_version")


def test_any_query_value_that_a_link_stores_is_a_doubt(site, crawl):
    for setting in ("vat=off", "store=2", "region=New%20York"):
        site.pages[f"/?{setting}"] = set_cookie(html(f"<h1>{setting}</h1>"), setting)
    site.page("/", *site.pages)

    assert crawl().report.find("switched_version").count == 3


@pytest.mark.parametrize(
    ("link", "location", "is_reported"),
    [
        ("/lang/de", "/", True),
        ("/lang/pt-BR", "/pt-BR/", True),
        ("/p/tea", "/p/tea-cosy", False),
        ("/p/tea", None, False),
        ("/sku/ab12", "/products/kettle", False),
    ],
)
def test_a_link_that_stores_a_code_and_redirects_is_a_doubt(site, crawl, link, location, is_reported):
    cookie = f"last={link.rpartition('/')[2]}"
    site.pages[link] = set_cookie(html("<h1>Page</h1>"), cookie)
    if location:
        site.pages[location] = html("<h1>Target</h1>")
        site.pages[link] = Response(status=302, headers=(("Set-Cookie", cookie), ("Location", location)))
    site.page("/", link)

    assert bool(crawl().report.find("switched_version")) == is_reported


def test_a_stored_return_url_is_not_a_setting(site, crawl):
    site.pages["/enter?redirect_to=%2Fp%2F1"] = set_cookie(html("<h1>Welcome</h1>"), "back=%2Fp%2F1")
    site.page("/", *site.pages)

    run = crawl()

    assert run.served.requests["/enter?redirect_to=%2Fp%2F1"] == 1
    assert not run.report.find("switched_version")


@pytest.mark.parametrize("location", [None, "/", "/elsewhere"])
def test_a_switch_is_reported_although_its_page_is_dropped(site, crawl, location):
    fill_shop(site, '<a href="/?money=sek">kr</a>', lambda cookies: "money=sek" in cookies)
    site.pages["/?money=sek"] = set_cookie(site.pages["/"], "money=sek")
    if location:
        site.page("/elsewhere")
        site.pages["/?money=sek"] = Response(status=302, headers=(("Set-Cookie", "money=sek"), ("Location", location)))

    run = crawl(exclude=("/elsewhere",))

    assert run.report.find("out_of_scope" if location == "/elsewhere" else "duplicate").count == 1
    finding = run.report.find("switched_version")
    assert (finding.count, finding.example) == (1, f"{run.served.origin}/?money=sek")
