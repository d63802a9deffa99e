"""The checks that decide whether a failure concerns a page, a site or the worker's network."""

from __future__ import annotations

from collections.abc import Callable
from urllib.parse import urlsplit

import pytest
from trio.testing import MockClock

from harness.free_port import free_port
from swarm.apps.crawler.web.guard import Guard
from swarm.apps.crawler.worker.network_check import MAX_UNCERTAIN_OUTAGE_S, NetworkCheck, probe_host
from swarm.apps.crawler.worker.site_check import CHECK_EVERY, SiteCheck
from swarm.content.capture import Capture
from swarm.errors import ApiUnreachable
from swarm.wire import RequestOptions, TaskBody


def make_task(url: str = "http://site.test/page", request: RequestOptions | None = None) -> TaskBody:
    return TaskBody(
        id="task", job="job", kind="fetch", urls=(url,), spec={}, meta={}, max_run_s=60.0, attempt=1, request=request
    )


def make_site_check(is_allowed: Callable[[str], bool]) -> tuple[SiteCheck, list[str]]:
    requests: list[str] = []

    async def fetch(url: str, *, options: RequestOptions, **_: object) -> Capture:
        path = urlsplit(url).path
        requests.append(f"{options.method} {path}")
        status = 200 if is_allowed(path) else 403
        return Capture(url=url, final_url=url, status=status, headers={}, body=b"", charset=None, took_s=0.0)

    return SiteCheck(fetch), requests


async def unreachable(host: str, port: int) -> bool:
    return False


async def test_a_long_run_of_forbidden_pages_is_not_a_block() -> None:
    check, requests = make_site_check(lambda path: path == "/item")
    check.record_page(make_task(), "http://site.test/item")

    assert not any([await check.is_blocked(make_task()) for _ in range(5 * CHECK_EVERY)])
    assert requests == ["GET /item"] * 5


async def test_a_ban_during_a_crawl_is_detected_at_the_first_403(autojump_clock: MockClock) -> None:
    check, requests = make_site_check(lambda path: False)
    check.record_page(make_task(), "http://site.test/item")

    assert all([await check.is_blocked(make_task()) for _ in range(3)])
    assert requests == ["GET /item"]


@pytest.mark.parametrize("home_works", [True, False])
async def test_the_home_page_decides_if_no_page_can_be_requested_again(home_works: bool) -> None:
    check, requests = make_site_check(lambda path: home_works)
    task = make_task(request=RequestOptions(method="POST", body=b"q=tea"))
    check.record_page(task, "http://site.test/search")

    assert not any([await check.is_blocked(task) for _ in range(CHECK_EVERY - 1)])
    assert await check.is_blocked(task) is not home_works
    assert requests == ["GET /"]


async def test_an_expired_login_is_not_a_block() -> None:
    check, _ = make_site_check(lambda path: path == "/")
    task = make_task(request=RequestOptions(cookies={"session": "expired"}))
    check.record_page(task, "http://site.test/orders")

    assert not await check.is_blocked(task)


@pytest.mark.parametrize(("hosts", "still_down"), [(1, False), (3, True)])
async def test_one_unreachable_site_stops_the_worker_only_briefly(
    autojump_clock: MockClock, hosts: int, still_down: bool
) -> None:
    check = NetworkCheck(unreachable)
    for number in range(hosts):
        check.record_response(make_task(f"http://site{number}.test/"), ran_s=1.0)

    assert await check.is_down(make_task())
    autojump_clock.jump(MAX_UNCERTAIN_OUTAGE_S)
    assert await check.is_down(make_task()) is still_down


async def test_a_new_worker_is_suspected_only_for_hosts_that_the_root_reaches(autojump_clock: MockClock) -> None:
    async def robots(origin: str) -> None:
        if "dead" in origin:
            raise ApiUnreachable("http://root.test", "no response")

    check = NetworkCheck(unreachable, robots)

    assert not await check.is_down(make_task("http://dead.test/"))
    assert await check.is_down(make_task("http://live.test/"))


async def test_a_site_behind_a_proxy_is_never_probed_directly(autojump_clock: MockClock) -> None:
    async def probe(host: str, port: int) -> bool:
        assert (host, port) == ("proxy.test", 3128)
        return False

    task = make_task(request=RequestOptions(proxy="http://proxy.test:3128"))
    check = NetworkCheck(probe)
    check.record_response(task, ran_s=1.0)

    assert await check.is_down(task)


@pytest.mark.parametrize("allowed", [True, False])
async def test_a_probe_obeys_the_guard_and_accepts_a_refused_connection(allowed: bool) -> None:
    assert await probe_host(Guard(allow_private=allowed), "127.0.0.1", free_port()) is allowed
