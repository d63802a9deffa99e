from __future__ import annotations

import asyncio
import gzip
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from harness.free_port import free_port
from harness.patience import TEST_TIMEOUT_S
from harness.sites import Page, ReceivedRequest, Site, head, open_site, redirect, reply
from rendezvous.apps.crawler.robots.cache import RobotsCache
from rendezvous.apps.crawler.robots.outages import Outages
from rendezvous.ledger.policy.retry import FIRST_PAGE_BACKOFF_S
from swarm.apps.crawler.web.fetcher import trusted_cas
from swarm.apps.crawler.web.robots import MAX_ROBOTS_BYTES, RobotsRules
from swarm.model import Refusal, RefusalCode
from swarm.wire import RobotsAnswer

CAS = trusted_cas()
DAY_S = 86_400
RULES = b"User-agent: *\nDisallow: /private\nCrawl-delay: 2\n\nUser-agent: otherbot\nDisallow: /\n"


class Clock:
    """A manually advanced clock."""

    def __init__(self) -> None:
        self.now = 1_000.0

    def __call__(self) -> float:
        return self.now


def cache(clock: Clock | None = None, **options: Any) -> RobotsCache:
    options = {"allow_private": True, "agent": "task-swarm/test (root)", "tls": CAS} | options
    return RobotsCache(clock=clock or Clock(), **options)


async def lookup(robots: RobotsCache, origin: str) -> RobotsAnswer | Refusal:
    async with asyncio.timeout(TEST_TIMEOUT_S):
        return await robots.rules(origin)


async def rules_of(robots: RobotsCache, origin: str) -> RobotsAnswer:
    response = await lookup(robots, origin)
    assert isinstance(response, RobotsAnswer), response
    return response


async def refusal_of(robots: RobotsCache, origin: str) -> Refusal:
    response = await lookup(robots, origin)
    assert isinstance(response, Refusal), response
    return response


@pytest.fixture
def pages() -> dict[str, Page]:
    return {"/robots.txt": reply(RULES)}


@pytest.fixture
def site(pages: dict[str, Page]) -> Iterator[Site]:
    with open_site(pages) as running:
        yield running


async def test_rules_contain_our_group_and_crawl_delay(site: Site) -> None:
    response = await rules_of(cache(), site.url)

    assert response == RobotsAnswer(
        origin=site.url,
        rules="User-agent: task-swarm\nDisallow: /private\nCrawl-delay: 2\n",
        fresh_s=DAY_S,
        crawl_delay_s=2,
    )
    assert site.paths == ["/robots.txt"]
    assert site.requests[0].headers["user-agent"] == "task-swarm/test (root)"


async def test_file_is_fetched_once_per_day(site: Site) -> None:
    clock = Clock()
    robots = cache(clock)

    await rules_of(robots, site.url)
    clock.now += DAY_S - 10
    assert (await rules_of(robots, site.url)).fresh_s == 10
    assert len(site.requests) == 1
    clock.now += 10
    assert (await rules_of(robots, site.url)).fresh_s == DAY_S
    assert len(site.requests) == 2


async def test_concurrent_lookups_share_one_fetch(site: Site) -> None:
    robots = cache()

    responses = await asyncio.gather(*(rules_of(robots, site.url) for _ in range(50)))

    assert len({response.rules for response in responses}) == 1
    assert len(site.requests) == 1


async def test_cancelled_lookup_does_not_cancel_fetch(site: Site, pages: dict[str, Page]) -> None:
    fetch_started, release = threading.Event(), threading.Event()

    def slow(request: ReceivedRequest) -> bytes:
        fetch_started.set()
        release.wait(TEST_TIMEOUT_S)
        return reply(RULES)

    pages["/robots.txt"] = slow
    robots = cache()
    first = asyncio.create_task(robots.rules(site.url))
    await asyncio.to_thread(fetch_started.wait, TEST_TIMEOUT_S)
    second = asyncio.create_task(rules_of(robots, site.url))
    first.cancel()
    release.set()

    assert (await second).crawl_delay_s == 2
    assert first.cancelled() or first.cancelling()


@pytest.mark.parametrize("status", [400, 401, 403, 404, 410, 451])
async def test_4xx_means_no_rules(site: Site, pages: dict[str, Page], status: int) -> None:
    pages["/robots.txt"] = reply(b"User-agent: *\nDisallow: /\n", status)

    response = await rules_of(cache(), site.url)

    assert (response.rules, response.fresh_s) == ("", DAY_S)


@pytest.mark.parametrize(
    "broken",
    [
        reply(b"this is no gzip", 404, {"Content-Encoding": "gzip"}),
        reply(b"\x1f\x8b", 404, {"Content-Encoding": "sdch, lzma, br"}),
        head(404, {"Content-Length": "100"}) + b"cut off here",
        head(404, {"Transfer-Encoding": "chunked"}) + b"10\r\ncut",
        reply(b"x" * 3 * MAX_ROBOTS_BYTES, 404),
        reply(gzip.compress(b"x" * 50 * MAX_ROBOTS_BYTES), 404, {"Content-Encoding": "gzip"}),
    ],
    ids=["no-gzip", "unknown-encoding", "cut", "cut-chunk", "large", "bomb"],
)
async def test_4xx_body_is_ignored(site: Site, pages: dict[str, Page], broken: bytes) -> None:
    pages["/robots.txt"] = broken

    assert (await rules_of(cache(), site.url)).rules == ""


@pytest.mark.parametrize(
    ("response", "reason", "message"),
    [
        (head(200, {"Content-Length": "100"}) + RULES[:20], "unreachable", "the response is incomplete"),
        (reply(gzip.compress(RULES)[:-12], headers={"Content-Encoding": "gzip"}), "unreachable", "ended early"),
        (reply(b"\x1f\x8b\x08" + RULES, headers={"Content-Encoding": "gzip"}), "bad_encoding", "header flags"),
        (b"", "unreachable", "127.0.0.1"),
        (b"220 mail.example ESMTP\r\n", "unreachable", "the response is incomplete"),
    ],
    ids=["cut", "cut-gzip", "spoilt-gzip", "nothing", "no-http"],
)
async def test_unreadable_file_is_distinguished_from_site_outage(
    site: Site, pages: dict[str, Page], response: bytes, reason: str, message: str
) -> None:
    pages["/robots.txt"] = response

    refusal = await refusal_of(cache(), site.url)

    assert (refusal.code, refusal.details) == (RefusalCode.ROBOTS_UNAVAILABLE, {"reason": reason})
    assert message in refusal.message


async def test_redirect_to_dead_host_is_not_a_site_outage() -> None:
    with open_site({}) as gone:
        pass
    with open_site({"/robots.txt": redirect(f"{gone.url}/robots.txt")}) as site:
        assert (await refusal_of(cache(), site.url)).details == {"reason": "unreachable"}


@pytest.mark.parametrize(("status", "reason"), [(500, "http_5xx"), (503, "http_5xx"), (429, "blocked")])
async def test_5xx_and_429_are_retried_later(site: Site, pages: dict[str, Page], status: int, reason: str) -> None:
    pages["/robots.txt"] = reply(status=status)

    refusal = await refusal_of(cache(), site.url)

    assert refusal.code is RefusalCode.ROBOTS_UNAVAILABLE
    assert refusal.retry_after_s == 60
    assert refusal.details == {"reason": reason}
    assert str(status) in refusal.message


@pytest.mark.parametrize(("was_readable", "waits"), [(False, [60, 120]), (True, [60, 120, 240, 480, 960, 1920])])
async def test_backoff_grows_until_tasks_fail_and_resets_on_success(
    site: Site, pages: dict[str, Page], was_readable: bool, waits: list[int]
) -> None:
    clock = Clock()
    robots = cache(clock)
    if was_readable:
        await rules_of(robots, site.url)
        clock.now += DAY_S
    pages["/robots.txt"] = reply(status=503)
    for wait_s in waits:
        refusal = await refusal_of(robots, site.url)
        assert (refusal.retry_after_s, refusal.details) == (wait_s, {"reason": "http_5xx"})
        clock.now += wait_s
    refusal = await refusal_of(robots, site.url)
    assert (refusal.retry_after_s, refusal.details) == (60, {"reason": "connect", "final": True})

    clock.now += 60
    pages["/robots.txt"] = reply(RULES)
    assert (await rules_of(robots, site.url)).crawl_delay_s == 2
    pages["/robots.txt"] = reply(status=503)
    clock.now += DAY_S
    assert (await refusal_of(robots, site.url)).retry_after_s == 60


async def test_no_requests_are_sent_during_backoff(site: Site, pages: dict[str, Page]) -> None:
    pages["/robots.txt"] = reply(status=503)
    clock = Clock()
    robots = cache(clock)

    await refusal_of(robots, site.url)
    clock.now += 45
    assert (await refusal_of(robots, site.url)).retry_after_s == 15
    assert len(site.requests) == 1


@pytest.mark.parametrize(("retry_after", "waits_s"), [("7200", 7200), ("10", 60), ("1000000000", DAY_S)])
async def test_retry_after_is_honoured_up_to_one_day(
    site: Site, pages: dict[str, Page], retry_after: str, waits_s: float
) -> None:
    pages["/robots.txt"] = reply(status=503, headers={"Retry-After": retry_after})

    assert (await refusal_of(cache(), site.url)).retry_after_s == waits_s


async def test_timeout_is_retried_later(site: Site, pages: dict[str, Page]) -> None:
    release = threading.Event()

    def silent(request: ReceivedRequest) -> bytes:
        release.wait(TEST_TIMEOUT_S)
        return reply()

    pages["/robots.txt"] = silent
    refusal = await refusal_of(cache(timeout_s=0.1), site.url)
    release.set()

    assert refusal.details == {"reason": "timeout"}


async def test_slow_fetch_continues_in_background(site: Site, pages: dict[str, Page]) -> None:
    release = threading.Event()

    def slow(request: ReceivedRequest) -> bytes:
        release.wait(TEST_TIMEOUT_S)
        return reply(RULES)

    pages["/robots.txt"] = slow
    robots = cache(answer_within_s=0.0)
    refusal = await refusal_of(robots, site.url)
    assert (refusal.retry_after_s, refusal.details) == (10, {"reason": "timeout"})

    release.set()
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while not isinstance(response := await robots.rules(site.url), RobotsAnswer):
            pass
    assert response.crawl_delay_s == 2
    assert len(site.requests) == 1


@pytest.mark.parametrize("before", [RULES, None], ids=["read-before", "never-read"])
async def test_last_known_rules_apply_after_thirty_days(
    tmp_path: Path, site: Site, pages: dict[str, Page], before: bytes | None
) -> None:
    now = Clock()

    def new_cache() -> RobotsCache:
        return cache(now, wall_clock=now, outages=Outages(tmp_path / "robots.sqlite"))

    robots = new_cache()
    if before is not None:
        await rules_of(robots, site.url)
        now.now += DAY_S
    pages["/robots.txt"] = reply(status=503)
    assert (await refusal_of(robots, site.url)).retry_after_s == 60
    for _ in range(29):
        now.now += DAY_S
        await refusal_of(new_cache(), site.url)  # the root restarts every day
    now.now += DAY_S

    lost = await rules_of(new_cache(), site.url)
    assert lost.rules == ("" if before is None else "User-agent: task-swarm\nDisallow: /private\nCrawl-delay: 2\n")
    assert (lost.crawl_delay_s, lost.fresh_s) == (None if before is None else 2, 3600)  # retried hourly
    pages["/robots.txt"] = reply(RULES)
    now.now += 3600
    assert (await rules_of(new_cache(), site.url)).fresh_s == DAY_S
    pages["/robots.txt"] = reply(status=503)
    assert (await refusal_of(new_cache(), site.url)).retry_after_s == 60


async def test_idle_days_do_not_count_towards_outage(site: Site, pages: dict[str, Page]) -> None:
    pages["/robots.txt"] = reply(status=503)
    clock = Clock()
    robots = cache(clock, wall_clock=clock)
    await refusal_of(robots, site.url)
    clock.now += 31 * DAY_S

    assert (await refusal_of(robots, site.url)).retry_after_s == 60


async def test_connection_failure_is_distinguished_from_timeout() -> None:
    with open_site({}) as gone:
        pass

    assert (await refusal_of(cache(), gone.url)).details == {"reason": "connect"}


async def test_each_task_attempt_rechecks_unreachable_site() -> None:
    port = free_port()
    clock = Clock()
    robots = cache(clock)
    refusal = await refusal_of(robots, f"http://127.0.0.1:{port}")
    assert refusal.message == f"127.0.0.1 port {port}: Connection refused"
    with open_site({"/robots.txt": reply(RULES)}, port=port) as site:
        clock.now += FIRST_PAGE_BACKOFF_S
        assert (await rules_of(robots, site.url)).crawl_delay_s == 2


async def test_private_origin_is_rejected_without_request(site: Site) -> None:
    refusal = await refusal_of(cache(allow_private=False), site.url)

    assert refusal.details == {"reason": "address_refused"}
    assert site.requests == []


async def test_redirect_to_private_address_is_rejected() -> None:
    async def resolve(host: str, port: int) -> Sequence[str]:
        return {"shop.example": ["127.0.0.1"], "evil.example": ["127.0.0.2"]}[host]

    with open_site({"/robots.txt": redirect("http://evil.example/robots.txt")}) as site:
        robots = cache(allow_private=False, allow_networks=("127.0.0.1/32",), resolve=resolve)
        refusal = await refusal_of(robots, f"http://shop.example:{site.port}")

    assert refusal.details == {"reason": "address_refused"}
    assert "127.0.0.2" in refusal.message


async def test_five_redirects_are_followed() -> None:
    pages: dict[str, Page] = {f"/{n}": redirect(f"/{n + 1}") for n in range(1, 5)}
    with open_site(pages | {"/robots.txt": redirect("/1"), "/5": reply(RULES)}) as site:
        response = await rules_of(cache(), site.url)

    assert response.origin == site.url
    assert response.crawl_delay_s == 2


async def test_redirect_loop_means_no_rules(site: Site, pages: dict[str, Page]) -> None:
    pages["/robots.txt"] = redirect("/robots.txt")

    assert (await rules_of(cache(), site.url)).rules == ""
    assert len(site.requests) == 6


@pytest.mark.slow
async def test_endless_file_is_truncated(site: Site, pages: dict[str, Page]) -> None:
    def endless(request: ReceivedRequest) -> Iterator[bytes]:
        yield head(200, {"Content-Type": "text/plain"})
        yield b"User-agent: *\nDisallow: /private\n"
        while True:
            yield b"Disallow: /abcdefgh\n" * 1_000

    pages["/robots.txt"] = endless
    response = await rules_of(cache(), site.url)

    assert len(response.rules) <= MAX_ROBOTS_BYTES + 100
    assert not RobotsRules(response.rules).allowed(f"{site.url}/private")


async def test_file_with_large_content_length_is_truncated(site: Site, pages: dict[str, Page]) -> None:
    pages["/robots.txt"] = reply(RULES + b"# long\n" * 1_000_000)

    assert (await rules_of(cache(), site.url)).crawl_delay_s == 2


@pytest.mark.slow
async def test_compression_bomb_is_truncated(site: Site, pages: dict[str, Page]) -> None:
    compressed = gzip.compress(RULES + b"# long\n" * 10_000_000)
    pages["/robots.txt"] = reply(compressed, headers={"Content-Encoding": "gzip"})

    assert (await rules_of(cache(), site.url)).crawl_delay_s == 2


async def test_least_recently_used_origin_is_evicted(pages: dict[str, Page]) -> None:
    robots = cache(max_origins=2)
    with open_site(pages) as one, open_site(pages) as two, open_site(pages) as three:
        for site in (one, two, one, three, one, two):
            await rules_of(robots, site.url)

    assert [len(site.requests) for site in (one, two, three)] == [1, 2, 1]


async def test_get_cached_never_fetches(site: Site) -> None:
    clock = Clock()
    robots = cache(clock)
    assert robots.get_cached(site.url) is None

    response = await rules_of(robots, site.url)
    assert robots.get_cached(site.url) == response
    clock.now += DAY_S
    assert robots.get_cached(site.url) is None
    assert len(site.requests) == 1


@pytest.mark.parametrize(
    "origin", ["", "shop.example", "ftp://shop.example", "http://", "http://user@shop.example", "http://x:99999", "\0"]
)
async def test_invalid_origin_is_bad_url(origin: str) -> None:
    assert (await refusal_of(cache(), origin)).code is RefusalCode.BAD_URL


async def test_equivalent_origins_share_an_entry(site: Site) -> None:
    robots = cache()
    for spelling in (site.url, f"{site.url}/", f"HTTP://127.0.0.1:{site.port}/some/page?x#y"):
        assert (await rules_of(robots, spelling)).origin == site.url

    assert len(site.requests) == 1


@pytest.mark.slow
@settings(
    max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture]
)
@given(response=st.one_of(st.binary(max_size=200), st.binary(max_size=200).map(reply)))
async def test_arbitrary_response_does_not_crash_cache(response: bytes) -> None:
    with open_site({"/robots.txt": response}) as site:
        result = await lookup(cache(), site.url)

    assert isinstance(result, RobotsAnswer) or result.code is RefusalCode.ROBOTS_UNAVAILABLE


async def test_a_slow_connection_failure_is_cached_until_the_released_task_returns() -> None:
    clock = Clock()

    async def resolve_slowly(host: str, port: int) -> list[str]:
        clock.now += TEST_TIMEOUT_S
        return []

    robots = cache(clock, resolve=resolve_slowly, answer_within_s=TEST_TIMEOUT_S)
    refusal = await refusal_of(robots, "http://gone.test")

    assert (refusal.retry_after_s, refusal.details) == (60, {"reason": "dns"})
