"""Failed, closed and repeated pages are judged by the pages with the same URL pattern."""

from contextlib import closing
from urllib.parse import quote

import attrs
import pytest

from harness.ledger import World
from swarm.apps.crawler.parsing.parser import open_parser
from swarm.wire import RequestOptions
from tests.conformance.shops import HEADINGS, PRICES, REQUEST_ID, Reply, Shop, ShopCrawler, link_to

NOTICE = Reply("<h1>Too many requests</h1>")
LOGIN_FORM = "<form><input type=password></form>"
TO_LOGIN = Reply(status=302, location="/login")
SOLD_OUT = Shop().build_page("<h1>Sold out</h1>")
PAGES = {"/verify": NOTICE, "/login": Reply(LOGIN_FORM)}


@pytest.fixture
async def crawl(tmp_path):
    with closing(World(tmp_path / "ledger.sqlite")) as world:
        async with open_parser(max_processes=1) as parser:
            yield ShopCrawler(world, parser).crawl


def build_shop(pages, size=10):
    return Shop(size=size, menu=[*pages], pages=PAGES | pages)


@pytest.mark.slow
async def test_a_response_that_replaces_many_pages_is_a_gap(crawl):
    for spec, block, code in (
        (PRICES, NOTICE, "replaced_pages"),
        (HEADINGS, NOTICE, "replaced_pages"),
        (PRICES, Reply("", 202), "replaced_pages"),
        (HEADINGS, Reply(status=302, location="/verify"), "replaced_pages"),
        (PRICES, Reply("", 406), "http_4xx"),
    ):
        outcome = await crawl(Shop(pages=PAGES, block=block), spec, is_one_worker=False)
        assert (outcome.products, outcome.alarms) == (12, {code: 18}), block


@pytest.mark.slow
async def test_pages_are_retried_after_a_pause_if_a_sibling_now_has_the_same_response(crawl):
    for block in (NOTICE, Reply("", 202), Reply(status=302, location="/verify"), Reply("", 406)):
        outcome = await crawl(Shop(size=16, pages=PAGES, block=block, block_after=8, is_block_permanent=False))
        assert (outcome.products, outcome.report.findings) == (16, ()), block


@pytest.mark.slow
async def test_pages_that_stay_replaced_fail_as_blocked(crawl):
    outcome = await crawl(Shop(size=10, block=NOTICE, block_after=8))

    assert (outcome.products, outcome.alarms) == (8, {"blocked": 2})


@pytest.mark.slow
async def test_a_notice_with_a_row_is_stopped_once_it_has_replaced_several_pages(crawl):
    outcome = await crawl(Shop(block=NOTICE, is_block_permanent=False), HEADINGS)

    assert (outcome.products, outcome.alarms) == (22, {"replaced_pages": 8})


@pytest.mark.slow
async def test_a_notice_in_the_template_is_recognised_although_its_bytes_vary(crawl):
    notice = Shop().build_page(f"<h1>Bitte warten</h1>{REQUEST_ID}")
    for spec, products, alarms in ((PRICES, 16, {}), (HEADINGS, 8, {"accepted_notices": 8})):
        outcome = await crawl(Shop(size=16, block=notice, block_after=6, is_block_permanent=False), spec)
        assert (outcome.products, outcome.alarms) == (products, alarms)


@pytest.mark.slow
async def test_a_job_with_a_cookie_waits_for_a_notice_but_not_for_a_login(crawl):
    request = RequestOptions(headers={"Cookie": "sid=1"})
    for block, products in ((NOTICE, 8), (Shop().build_page(f"{link_to(*'abcdefg')}{LOGIN_FORM}"), 6)):
        outcome = await crawl(Shop(size=8, block=block, block_after=6, is_block_permanent=False), request=request)
        assert outcome.products == products


async def test_a_page_without_rows_costs_one_request_and_is_not_retried(crawl):
    shop = Shop(size=20, pages={f"/p/{n}": SOLD_OUT for n in (8, 16)})
    outcome = await crawl(shop)

    assert (outcome.products, outcome.alarms) == (18, {})
    assert outcome.report.find("rowless_items").count == 2
    assert not outcome.report.find("rowless_pages")
    assert sum(shop.requests[path] for path in shop.products) == 21


@pytest.mark.slow
async def test_a_few_notices_in_a_row_are_a_gap_but_scattered_products_may_be_gone(crawl):
    sudden = await crawl(Shop(size=40, block=NOTICE, block_after=35), is_one_worker=False)
    scattered = await crawl(Shop(size=40, pages={f"/p/{n}": SOLD_OUT for n in range(0, 40, 8)}))

    assert (sudden.alarms, scattered.alarms) == ({"replaced_pages": 5}, {})


@pytest.mark.slow
async def test_aliases_of_real_pages_are_duplicates(crawl):
    def copy(number):
        return Shop().respond(f"/p/{number}")

    category = Reply(link_to("/p/1"))
    for aliases in (
        {f"/c/{n}/p/{number}": copy(number) for number, count in ((1, 8), (2, 1), (3, 1)) for n in range(count)},
        {f"/p/{n}": copy(n % 2) for n in range(100, 112)},
        {f"/p/{n}": Reply(status=301, location="/teas") for n in range(100, 108)},
    ):
        shop = Shop(size=10, pages={"/teas": category, **aliases})
        shop.pages["/"] = Reply(link_to("/teas", *shop.products, *aliases))
        outcome = await crawl(shop)
        assert (outcome.products, outcome.alarms, outcome.notes) == (10, {}, {"duplicate"})


@pytest.mark.slow
async def test_a_closed_or_odd_link_is_a_gap_only_among_pages_with_rows(crawl):
    for reply, code in (
        (TO_LOGIN, "login_required"),
        (Reply("", 401), "http_4xx"),
        (Reply("", 403), "forbidden"),
        (Reply(status=302, location="whatsapp://send"), "bad_redirect"),
    ):
        outcome = await crawl(build_shop({"/orders": reply, "/go/maker": reply, "/p/3": reply}), HEADINGS)
        assert [(one.code, one.severity, one.count) for one in outcome.report.failures] == [
            (code, "gap", 1),
            (code, "note", 2),
        ]


async def test_closed_links_are_a_gap_if_they_are_most_of_the_site(crawl):
    outcome = await crawl(build_shop({f"/members/{n}": TO_LOGIN for n in range(6)}, size=2))

    assert outcome.alarms == {"login_required": 6}


async def test_a_refused_list_is_a_gap_although_its_siblings_have_no_rows(crawl):
    outcome = await crawl(build_shop({"/c/green": Reply(link_to("/p/1")), "/c/black": Reply("", 403)}))

    assert outcome.alarms == {"forbidden": 1}


async def test_a_list_for_members_is_a_gap_but_the_pages_of_an_account_are_not(crawl):
    category = Reply(link_to("/p/1"))
    for pages, alarms in (
        ({"/c/green": category, "/c/black": TO_LOGIN}, {"login_required": 1}),
        ({"/list?id=1": category, "/list?id=2": Reply("", 401)}, {"http_4xx": 1}),
        ({"/account/login": Reply(LOGIN_FORM), "/account/help": category, "/account/orders": TO_LOGIN}, {}),
    ):
        assert (await crawl(build_shop(pages, size=2))).alarms == alarms, pages


async def test_a_closed_command_beside_a_view_of_the_items_is_a_note(crawl):
    pages = {"/topic/active/": Reply(link_to("/topic/1/tea/")), "/topic/new/": TO_LOGIN}
    outcome = await crawl(Shop(size=6, product_path="/topic/{}/tea/", menu=[*pages], pages=PAGES | pages))

    assert (outcome.products, outcome.alarms, outcome.notes) == (6, {}, {"login_required"})


async def test_an_empty_index_among_other_templates_is_not_a_shell(crawl):
    script = "<script src=/theme.js></script>"
    contents = {f"/{name}/": f"<article><h1>{name}</h1><p>{'Some words. ' * 30}</article>" for name in "abcd"}
    contents["/categories/"] = "<header><h1>Categories</h1></header><ul></ul>"
    pages = {path: Reply(f"{script}<main>{content}</main>") for path, content in contents.items()}
    shells = {path: Reply(f"{script}<title>{path}</title><div id=app></div>") for path in pages}

    assert (await crawl(Shop(size=3, menu=[*pages], pages=pages))).alarms == {}
    assert (await crawl(Shop(size=3, menu=[*pages], pages=shells))).alarms == {"script_pages": 1}


@pytest.mark.slow
async def test_pages_without_rows_are_reported_if_a_few_with_their_template_have_rows(crawl):
    def show(number):
        offer = f"<b class=price>{'$5.00' if number < 2 else 'five dollars'}</b>"
        return Reply(f"<div class=item><h1 class=name>Tea {number}</h1>{offer}<p class=about>Good</div>")

    pages = {f"/p/{number}": show(number) for number in range(12)}
    auto = await crawl(Shop(size=12, pages=pages), {"extract": {"text": "auto:name"}, "each": "auto:product"})
    written = await crawl(Shop(size=12, pages=pages), {"extract": {"text": ".price::text number:"}})

    assert (auto.products, auto.alarms) == (2, {"missed_items": 10})
    assert (written.alarms, written.report.find("rowless_pages").count) == ({}, 10)


@pytest.mark.slow
async def test_missing_pages_are_a_gap_if_they_stand_for_many_rows(crawl):
    for paths, status, alarms in (
        ([f"/p/{n}" for n in range(8)], 404, {"http_4xx": 8}),
        ([f"/p/{n}" for n in range(8)], 410, {}),
        ([f"/p/{n}" for n in range(3)], 404, {}),
        ([f"/old/{n}" for n in range(25)], 404, {}),
    ):
        outcome = await crawl(build_shop(dict.fromkeys(paths, Reply("", status)), size=20))
        assert outcome.alarms == alarms, (paths, status)


@pytest.mark.slow
async def test_paths_in_a_query_have_their_own_siblings(crawl):
    articles = {f"/index.php?title=Tea_{n}": Reply(f"<h1>Tea {n}</h1>") for n in range(10)}
    special = {f"/index.php?title=Special:Links/Tea_{n}": Reply("", 404) for n in range(10)}
    special["/index.php?title=Special:Links/Main"] = Reply("<h1>Links to Main</h1>")
    deleted = {f"/index.php?title=Cup_{n}": Reply("", 404) for n in range(10)}

    assert (await crawl(build_shop(articles | special, size=2), HEADINGS)).alarms == {}
    assert (await crawl(build_shop(articles | deleted, size=2), HEADINGS)).alarms == {"http_4xx": 10}


async def test_missing_pages_are_a_gap_if_the_last_sibling_has_the_only_rows(crawl):
    outcome = await crawl(build_shop({f"/p/{n}": Reply("", 404) for n in range(9)}, size=10))

    assert (outcome.products, outcome.alarms) == (1, {"http_4xx": 9})


async def test_routes_within_pages_are_notes(crawl):
    outcome = await crawl(Shop(size=6, menu=["/p/2#/1-size-s"]))
    assert (outcome.products, outcome.alarms, outcome.notes) == (6, {}, {"hash_route"})
    outcome = await crawl(Shop(size=6, menu=["#!menu"]))
    assert (outcome.products, outcome.alarms, outcome.notes) == (6, {}, {"hash_route"})


async def test_the_routes_of_an_application_are_a_gap(crawl):
    outcome = await crawl(Shop(size=0, menu=["#/a", "#/b", "#/c"]), HEADINGS)

    assert outcome.alarms == {"hash_route": 3}


@attrs.define
class ShopWithLoginLinks(Shop):
    login: str = "/login"

    def respond(self, target):
        reply = super().respond(target)
        if target.startswith(self.login):
            reply = Reply(f"<h1>Welcome</h1>{LOGIN_FORM}")
        return reply._replace(body=reply.body + link_to(f"{self.login}?next={quote(target)}"))


@pytest.mark.parametrize(("login", "requests"), [("/login", 1), ("/giris", 6)])
async def test_a_login_link_does_not_nest(crawl, login, requests):
    shop = ShopWithLoginLinks(size=5, login=login)
    outcome = await crawl(shop, HEADINGS)

    assert (outcome.products, outcome.alarms) == (5, {})
    assert sum(target.startswith(login) for target in shop.requests) == requests
