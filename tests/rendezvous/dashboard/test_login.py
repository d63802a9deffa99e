"""Tests of dashboard authentication and CSRF protection."""

from __future__ import annotations

import base64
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

from harness.api import ApiHarness, running_api
from rendezvous.api.bootstrap import RootIdentity
from rendezvous.api.http.auth import digest_of
from rendezvous.api.http.rate_limit import Limits, RateLimiter
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.app import Dashboard, add_dashboard
from rendezvous.dashboard.login import LOGIN_TTL_S, Logins
from rendezvous.dashboard.page import Page, PageRequest, PageRoute
from rendezvous.dashboard.routes import PAGES
from rendezvous.ledger.models.admin_ops import Revoke


async def log_in(stage: ApiHarness, key: str | None, **headers: str) -> aiohttp.ClientSession:
    """Submit the login form and return the session with its cookies."""
    browser = aiohttp.ClientSession(stage.url, cookie_jar=aiohttp.CookieJar(unsafe=True))
    async with browser.post("/login", data={"key": key or "", "to": "/"}, headers=headers) as response:
        await response.read()
    return browser


async def test_anonymous_visitor_sees_only_login_page(tmp_path: Path) -> None:
    async with running_api(tmp_path, name="pages") as stage:
        alice = await stage.requester("alice")
        await stage.submit(alice, 1)
        async with stage.http.get(stage.url + "/") as response:
            page = await response.text()

    assert response.status == 200
    assert "Task swarm pages" in page
    assert "Operator key" in page
    assert "Recent jobs" not in page


async def test_operator_key_works_until_revoked(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        async with browser.get("/") as response:
            assert "Recent jobs" in await response.text()
        await stage.server.ledger.call(Revoke(owner="operator", who="bob", why="left"))
        stage.server.keys.clear_cache()
        async with browser.get("/") as response:
            assert response.status == 401
            assert "revoked by bob: left" in await response.text()


async def get_status(stage: ApiHarness, cookies: dict[str, str]) -> int:
    async with stage.http.get(stage.url + "/workers", cookies=cookies) as response:
        return response.status


async def test_logout_ends_copies_of_the_cookie_but_no_other_login(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        async with await log_in(stage, stage.operator.key) as other:
            kept = {cookie.key: cookie.value for cookie in other.cookie_jar}
        async with await log_in(stage, stage.operator.key) as browser:
            copied = {cookie.key: cookie.value for cookie in browser.cookie_jar}
            assert await get_status(stage, copied) == 200
            await browser.post("/logout")
        assert await get_status(stage, copied) == 401

    async with running_api(tmp_path) as restarted:
        assert await get_status(restarted, copied) == 401
        assert await get_status(restarted, kept) == 200


async def test_cookie_hides_the_hash_with_which_a_root_proves_itself(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        (cookie,) = browser.cookie_jar
    assert digest_of(stage.operator.key) not in base64.urlsafe_b64decode(cookie.value)


async def test_other_keys_are_rejected_with_reason(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        alice = await stage.requester("alice")
        for key, status, message in (
            (alice.key, 403, "requires an operator key, not a requester key"),
            ("sop_guess", 401, "Unknown API key"),
            ("", 401, "Unknown API key"),
        ):
            async with stage.http.post(stage.url + "/login", data={"key": key, "to": "/"}) as response:
                assert response.status == status
                assert message in await response.text()


async def test_requester_cannot_open_any_page(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        key = (await stage.requester("alice")).key
        assert key is not None
        logins = Logins(stage.server.publisher.charter, clock=stage.server.wall)
        headers = {"Authorization": f"Bearer {key}", "Cookie": f"{logins.cookie}={logins.new(digest_of(key), era=0)}"}
        for route in PAGES:
            url = stage.url + re.sub(r"[{}]", "", route.path)
            async with stage.http.request(route.method, url, headers=headers) as response:
                assert (route.path, response.status) == (route.path, 403)
                assert "requires an operator key" in await response.text()


@pytest.mark.parametrize(
    "headers", [{"Sec-Fetch-Site": "cross-site"}, {"Origin": "https://evil.example"}, {"Origin": "null"}]
)
async def test_cross_site_login_is_rejected(tmp_path: Path, headers: dict[str, str]) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key, **headers) as browser:
        assert not list(browser.cookie_jar)


@pytest.mark.parametrize(
    "to",
    ["//evil.example/", "https://evil.example/", "/\\evil.example", "javascript:alert(1)", "/\r\nX: y", "/a?b=c d"],
)
async def test_login_redirect_stays_on_same_host(tmp_path: Path, to: str) -> None:
    async with running_api(tmp_path) as stage:
        form = {"key": stage.operator.key, "to": to}
        async with stage.http.post(stage.url + "/login", data=form, allow_redirects=False) as response:
            assert response.status == 303
            assert response.headers["Location"].startswith("./")
            assert "X" not in response.headers
            resolved = response.url.join(URL(response.headers["Location"]))
            assert resolved.host == response.url.host


async def test_cookie_is_http_only_and_secure_over_tls(tmp_path: Path) -> None:
    async with running_api(tmp_path, public_url="https://root.example") as stage:
        for origin, is_secure in (("https://root.example", True), (stage.url, False)):
            async with stage.http.post(
                stage.url + "/login",
                data={"key": stage.operator.key},
                headers={"Origin": origin},
                allow_redirects=False,
            ) as response:
                (cookie,) = response.headers.getall("Set-Cookie")
            assert "HttpOnly" in cookie
            assert "SameSite=Strict" in cookie
            assert ("Secure" in cookie) is is_secure
            assert (stage.operator.key or "") not in cookie


async def test_login_link_works_once(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        link = (await stage.operator.post("/login-links")).data
        secret = re.fullmatch(r"http://.*/login/(\S+)", link["url"])
        assert secret is not None
        async with stage.http.get(f"{stage.url}/login/{secret[1]}") as response:  # like a link preview
            assert response.status == 200
        for status in (303, 401):
            async with stage.http.post(
                stage.url + "/login", data={"link": secret[1]}, allow_redirects=False
            ) as response:
                assert response.status == status
        assert (await (await stage.requester("alice")).post("/login-links")).status == 403
        assert (await stage.anyone.post("/login-links")).status == 401


@contextlib.asynccontextmanager
async def another_root(api_server: ApiServer, *routes: PageRoute) -> AsyncIterator[TestServer]:
    """Serve a second dashboard on the same ledger, with optional extra routes."""
    app = web.Application()
    add_dashboard(app, api_server)
    for route in routes:
        app.router.add_get(route.path, partial(Dashboard(api_server).handle, route))
    async with TestServer(app) as server:
        yield server


async def test_login_link_works_once_across_roots(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, another_root(stage.server) as other:
        link = (await stage.operator.post("/login-links")).data
        assert link["url"][-1] != "="  # a terminal would leave it out of the link
        form = {"link": link["url"].rpartition("/")[2]}
        for url, status in (
            (other.make_url("/login"), 303),
            (stage.url + "/login", 401),
            (other.make_url("/login"), 401),
        ):
            async with stage.http.post(url, data=form, allow_redirects=False) as response:
                assert response.status == status


async def test_rate_limited_request_shows_retry_time_instead_of_login(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        limits = Limits(key_rate_per_s=0.01, key_burst=1, address_rate_per_s=0.01, address_burst=1)
        slow = attrs.evolve(stage.server, limiter=RateLimiter(limits, clock=lambda: 0.0))
        async with another_root(slow) as other:
            for client in (browser, stage.http):  # limited by key, then by IP address
                for status in (200, 429):
                    async with client.get(other.make_url("/")) as response:
                        page = await response.text()
                        assert response.status == status
                assert "Rate limit of 0.01 requests per second exceeded" in page
                assert "Try again in 100 s" in page
                assert "Operator key" not in page


async def test_render_error_shows_log_reference(tmp_path: Path) -> None:
    async def broken(server: ApiServer, request: PageRequest) -> Page:
        return Page("task.html", {})

    route, clock = PageRoute(path="/broken", handler=broken), Clock()
    async with (
        running_api(tmp_path) as stage,
        await log_in(stage, stage.operator.key) as browser,
        another_root(attrs.evolve(stage.server, clock=clock), route) as other,
    ):
        with capture_logs() as logged:
            for later_s in (0, 2, 86_400):  # an open page keeps polling
                clock.now += later_s
                async with browser.get(other.make_url("/broken")) as response:
                    page = await response.text()
        line, next_day = (entry for entry in logged if entry["event"] == "page_failed")
        assert line["reference"] == next_day["reference"]
        assert response.status == 500
        assert f"log for reference {line['reference']}" in page
        assert "Overview" in page


@attrs.define
class Clock:
    now: float = 1_000_000.0

    def __call__(self) -> float:
        return self.now


def logins(clock: Clock, seed: int = 1) -> Logins:
    charter = RootIdentity(seed=bytes([seed]) * 32, name="a", network_id="n", admission="open", root_urls=("http://a",))
    return Logins(charter, clock=clock)


def test_cookie_is_valid_on_every_root_for_a_week() -> None:
    clock, key = Clock(), bytes(range(32))
    cookie = logins(clock).new(key, era=7)

    login = logins(clock).read(cookie)
    assert login is not None
    assert (login.key, login.era) == (key, 7)
    assert logins(clock, seed=2).read(cookie) is None
    assert logins(clock).read(cookie[:-4] + "AAA=") is None
    assert logins(clock).read("") is None
    clock.now += LOGIN_TTL_S
    assert logins(clock).read(cookie) is None


async def test_dashboard_works_under_proxy_path_prefix(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:

        async def forward(request: web.Request) -> web.Response:
            url = stage.url + request.raw_path.removeprefix("/swarm")
            sent = {name: request.headers[name] for name in ("Cookie", "Content-Type") if name in request.headers}
            async with stage.http.request(
                request.method, url, data=await request.read(), headers=sent, allow_redirects=False
            ) as response:
                headers = [
                    (name, text) for name, text in response.headers.items() if name in {"Location", "Set-Cookie"}
                ]
                return web.Response(
                    status=response.status, text=await response.text(), headers=headers, content_type="text/html"
                )

        proxy = web.Application()
        proxy.router.add_route("*", "/swarm/{path:.*}", forward)
        async with (
            TestServer(proxy) as server,
            aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True)) as browser,
        ):
            form = {"key": stage.operator.key, "to": "/sites?all=1"}
            async with browser.post(server.make_url("/swarm/login"), data=form) as response:
                page = await response.text()
                assert response.url.path_qs == "/swarm/sites?all=1"
            resolved = {str(response.url.join(URL(to))) for to in re.findall(r'(?:href|src|action)="([^"#]+)"', page)}
            assert resolved
            assert all(to.startswith(str(server.make_url("/swarm/"))) for to in resolved)
