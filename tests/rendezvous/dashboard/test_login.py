"""Who may look at the dashboard, and from where forms are taken."""

from __future__ import annotations

import contextlib
import re
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import aiohttp
import attrs
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from structlog.testing import capture_logs
from yarl import URL

from rendezvous.api.bootstrap import Charter
from rendezvous.api.http.rate_limit import Limits, RateLimiter
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.app import Dashboard, add_dashboard
from rendezvous.dashboard.login import LOGIN_TTL_S, Logins
from rendezvous.dashboard.page import Page, PageRequest, PageRoute
from rendezvous.ledger.models.admin_ops import Revoke
from tests.rendezvous.api_harness import ApiHarness, running_api


async def log_in(stage: ApiHarness, key: str | None, **headers: str) -> aiohttp.ClientSession:
    """A browser, as far as cookies go, after it sent the form."""
    browser = aiohttp.ClientSession(stage.url, cookie_jar=aiohttp.CookieJar(unsafe=True))
    async with browser.post("/login", data={"key": key or "", "to": "/"}, headers=headers) as answer:
        await answer.read()
    return browser


async def test_without_a_login_the_first_page_says_what_this_is_and_names_nothing_of_the_swarm(tmp_path: Path) -> None:
    async with running_api(tmp_path, name="pages") as stage:
        alice = await stage.requester("alice")
        await stage.submit(alice, 1)
        async with stage.http.get(stage.url + "/") as answer:
            page = await answer.text()

    assert answer.status == 200
    assert "Task swarm pages" in page
    assert "Operator's key" in page
    assert "Running jobs" not in page


async def test_an_operators_key_logs_in_until_it_is_revoked(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        async with browser.get("/") as answer:
            assert "Running jobs" in await answer.text()
        await stage.server.ledger.call(Revoke(owner="operator", who="bob", why="left"))
        stage.server.keys.clear_cache()
        async with browser.get("/") as answer:
            assert answer.status == 401
            assert "revoked by bob: left" in await answer.text()


async def test_other_keys_are_told_why_they_dont_log_in(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        alice = await stage.requester("alice")
        for key, status, said in (
            (alice.key, 403, "this is the key of a requester"),
            ("sop_guess", 401, "isn&#39;t known here"),
            ("", 401, "isn&#39;t known here"),
        ):
            async with stage.http.post(stage.url + "/login", data={"key": key, "to": "/"}) as answer:
                assert answer.status == status
                assert said in await answer.text()


@pytest.mark.parametrize(
    "headers", [{"Sec-Fetch-Site": "cross-site"}, {"Origin": "https://evil.example"}, {"Origin": "null"}]
)
async def test_a_form_of_another_site_logs_nobody_in(tmp_path: Path, headers: dict[str, str]) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key, **headers) as browser:
        assert not list(browser.cookie_jar)


@pytest.mark.parametrize(
    "to",
    ["//evil.example/", "https://evil.example/", "/\\evil.example", "javascript:alert(1)", "/\r\nX: y", "/a?b=c d"],
)
async def test_a_login_leads_to_a_page_of_the_same_door(tmp_path: Path, to: str) -> None:
    async with running_api(tmp_path) as stage:
        form = {"key": stage.operator.key, "to": to}
        async with stage.http.post(stage.url + "/login", data=form, allow_redirects=False) as answer:
            assert answer.status == 303
            assert answer.headers["Location"].startswith("./")
            assert "X" not in answer.headers
            where = answer.url.join(URL(answer.headers["Location"]))
            assert where.host == answer.url.host


async def test_the_cookie_is_for_the_browser_alone_and_over_tls_stays_there(tmp_path: Path) -> None:
    async with running_api(tmp_path, public_url="https://root.example") as stage:
        for origin, is_secure in (("https://root.example", True), (stage.url, False)):
            async with stage.http.post(
                stage.url + "/login",
                data={"key": stage.operator.key},
                headers={"Origin": origin},
                allow_redirects=False,
            ) as answer:
                (cookie,) = answer.headers.getall("Set-Cookie")
            assert "HttpOnly" in cookie
            assert "SameSite=Strict" in cookie
            assert ("Secure" in cookie) is is_secure
            assert (stage.operator.key or "") not in cookie


async def test_a_link_logs_in_once(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        link = (await stage.operator.post("/login-links")).data
        secret = re.fullmatch(r"http://.*/login/(\S+)", link["url"])
        assert secret is not None
        async with stage.http.get(f"{stage.url}/login/{secret[1]}") as answer:  # as a program does that previews links
            assert answer.status == 200
        for status in (303, 401):
            async with stage.http.post(stage.url + "/login", data={"link": secret[1]}, allow_redirects=False) as answer:
                assert answer.status == status
        assert (await (await stage.requester("alice")).post("/login-links")).status == 403
        assert (await stage.anyone.post("/login-links")).status == 401


@contextlib.asynccontextmanager
async def another_root(of: ApiServer, *routes: PageRoute) -> AsyncIterator[TestServer]:
    """The dashboard of another root on the same ledger; with pages of a test's own."""
    app = web.Application()
    add_dashboard(app, of)
    for route in routes:
        app.router.add_get(route.path, partial(Dashboard(of).handle, route))
    async with TestServer(app) as server:
        yield server


async def test_a_link_logs_in_once_at_whichever_root_it_leads_to(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, another_root(stage.server) as other:
        link = (await stage.operator.post("/login-links")).data
        assert link["url"][-1] != "="  # a terminal would leave it out of the link
        form = {"link": link["url"].rpartition("/")[2]}
        for url, status in (
            (other.make_url("/login"), 303),
            (stage.url + "/login", 401),
            (other.make_url("/login"), 401),
        ):
            async with stage.http.post(url, data=form, allow_redirects=False) as answer:
                assert answer.status == status


async def test_who_asks_too_often_is_told_when_to_go_on_and_not_to_log_in(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        limits = Limits(key_rate_per_s=0.01, key_burst=1, address_rate_per_s=0.01, address_burst=1)
        slow = attrs.evolve(stage.server, limiter=RateLimiter(limits, clock=lambda: 0.0))
        async with another_root(slow) as other:
            for client in (browser, stage.http):  # by the key; by the address
                for status in (200, 429):
                    async with client.get(other.make_url("/")) as answer:
                        page = await answer.text()
                        assert answer.status == status
                assert "more than 0.01 times a second" in page
                assert "Try again in 100 s" in page
                assert "Operator&#39;s key" not in page


async def test_a_page_that_cant_be_rendered_says_so_and_where_the_log_has_the_reason(tmp_path: Path) -> None:
    async def broken(door: ApiServer, request: PageRequest) -> Page:
        return Page("task.html", {})

    route, clock = PageRoute(path="/broken", handler=broken), Clock()
    async with (
        running_api(tmp_path) as stage,
        await log_in(stage, stage.operator.key) as browser,
        another_root(attrs.evolve(stage.server, clock=clock), route) as other,
    ):
        with capture_logs() as logged:
            for later_s in (0, 2, 86_400):  # an open page asks again and again
                clock.now += later_s
                async with browser.get(other.make_url("/broken")) as answer:
                    page = await answer.text()
        line, next_day = (one for one in logged if one["event"] == "page_failed")
        assert line["reference"] == next_day["reference"]
        assert answer.status == 500
        assert f"its log has the reason, with the reference {line['reference']}" in page
        assert "Overview" in page


@attrs.define
class Clock:
    now: float = 1_000_000.0

    def __call__(self) -> float:
        return self.now


def logins(clock: Clock, seed: int = 1) -> Logins:
    charter = Charter(seed=bytes([seed]) * 32, name="a", network_id="n", admission="open", root_urls=("http://a",))
    return Logins(charter, clock=clock)


def test_a_login_is_good_at_every_root_of_the_swarm_for_a_week() -> None:
    clock, key = Clock(), bytes(range(32))
    cookie = logins(clock).new(key)

    assert logins(clock).key_of(cookie) == key
    assert logins(clock, seed=2).key_of(cookie) is None
    assert logins(clock).key_of(cookie[:-4] + "AAA=") is None
    assert logins(clock).key_of("") is None
    clock.now += LOGIN_TTL_S
    assert logins(clock).key_of(cookie) is None


async def test_a_proxy_may_serve_the_dashboard_below_a_path_of_its_own(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:

        async def forward(request: web.Request) -> web.Response:
            url = stage.url + request.raw_path.removeprefix("/swarm")
            sent = {name: request.headers[name] for name in ("Cookie", "Content-Type") if name in request.headers}
            async with stage.http.request(
                request.method, url, data=await request.read(), headers=sent, allow_redirects=False
            ) as answer:
                kept = [(name, text) for name, text in answer.headers.items() if name in {"Location", "Set-Cookie"}]
                return web.Response(
                    status=answer.status, text=await answer.text(), headers=kept, content_type="text/html"
                )

        proxy = web.Application()
        proxy.router.add_route("*", "/swarm/{path:.*}", forward)
        async with (
            TestServer(proxy) as server,
            aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True)) as browser,
        ):
            form = {"key": stage.operator.key, "to": "/sites?all=1"}
            async with browser.post(server.make_url("/swarm/login"), data=form) as answer:
                page = await answer.text()
                assert answer.url.path_qs == "/swarm/sites?all=1"
            where = {str(answer.url.join(URL(to))) for to in re.findall(r'(?:href|src|action)="([^"#]+)"', page)}
            assert where
            assert all(to.startswith(str(server.make_url("/swarm/"))) for to in where)
