"""Connection reuse and the DNS cache."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from harness.sites import Site, certificate, head, open_site, redirect, reply
from swarm.apps.crawler.web.connection import Connection
from swarm.apps.crawler.web.dns import CACHE_TTL_S, DnsCache
from swarm.apps.crawler.web.pool import DISABLED_FOR_S, IDLE_TIMEOUT_S, STARVED_AFTER_S, ConnectionPool, open_pool
from swarm.apps.crawler.web.transfer import STALL_TIMEOUT_S
from swarm.content.capture import TaskFailed
from swarm.wire import RequestOptions
from tests.swarm.apps.crawler.web.test_fetcher import open_test_fetcher

CHUNKED = head(200, {"Transfer-Encoding": "chunked"})
TEA = reply(b"tea")


def list_connections(site: Site) -> list[int]:
    return [request.connection for request in site.requests]


@pytest.mark.parametrize("secure", [False, True], ids=["http", "https"])
async def test_complete_responses_share_a_connection(secure: bool, tmp_path: Path) -> None:
    server_tls, client_tls = certificate(tmp_path, "127.0.0.1")
    pages = {
        "/long": reply(b"x" * 200_000),
        "/chunked": CHUNKED + b"3\r\ntea\r\n0\r\n\r\n",
        "/unchanged": head(304, {}),
        "/moved": reply(b"moved", 301, {"Location": "/"}),
        "/": head(103, {}) + TEA,
    }
    with open_site(pages, tls=server_tls if secure else None, keep_alive=True) as site:
        async with open_test_fetcher(tls=client_tls) as fetcher:
            bodies = [(await fetcher.get(site.url + path)).body for path in pages]

    assert bodies == [b"x" * 200_000, b"tea", b"", b"tea", b"tea"]
    assert list_connections(site) == [0] * 6


UNSAFE = {
    "close": reply(headers={"Connection": "Close"}),
    "HTTP/1.0": reply().replace(b"1.1", b"1.0"),
    "surplus response": reply(b"a") + reply(b"wrong"),
    "surplus after chunks": CHUNKED + b"0\r\n\r\n" + reply(b"wrong"),
    "unfinished trailers": CHUNKED + b"0\r\n",
    "two framings": head(200, {"Transfer-Encoding": "chunked", "Content-Length": "50"}) + b"0\r\n\r\n",
    "204 with a length": head(204, {"Content-Length": "50"}),
    "skipped body": head(200, {"Content-Type": "video/mp4", "Content-Length": "50"}),
    "too large": head(200, {"Content-Length": "999999999"}),
}


@pytest.mark.parametrize("case", UNSAFE)
async def test_connection_is_not_reused_unless_the_response_ended_exactly(case: str) -> None:
    with open_site({"/first": UNSAFE[case], "/": TEA}, keep_alive=True) as site:
        async with open_test_fetcher() as fetcher:
            with contextlib.suppress(TaskFailed):
                await fetcher.get(f"{site.url}/first", skip_body=lambda kind: kind == "video/mp4")
            assert (await fetcher.get(site.url)).body == b"tea"

    assert list_connections(site) == [0, 1]


async def test_connection_of_a_cancelled_request_is_not_reused() -> None:
    scope, token = trio.CancelScope(), trio.lowlevel.current_trio_token()

    def cancel() -> Iterator[bytes]:
        yield head(200, {"Content-Length": "50"})
        token.run_sync_soon(scope.cancel)

    with open_site({"/first": cancel(), "/": TEA}, keep_alive=True) as site:
        async with open_test_fetcher() as fetcher:
            with scope:
                await fetcher.get(f"{site.url}/first")
            await fetcher.get(site.url)

    assert list_connections(site) == [0, 1]


@pytest.mark.parametrize("stale", [b"", reply(status=408), b"</html>" + reply()], ids=["closed", "408", "late surplus"])
async def test_get_is_repeated_after_a_stale_connection(stale: bytes) -> None:
    pages = {"/first": redirect("/"), "/": lambda request: TEA if request.connection else stale}
    with open_site(pages, keep_alive=True) as site:
        async with open_test_fetcher() as fetcher:
            capture = await fetcher.get(f"{site.url}/first")

    assert (capture.body, len(capture.answers)) == (b"tea", 2)
    assert list_connections(site) == [0, 0, 1]


@pytest.mark.parametrize(("method", "connections"), [("GET", [0, 0, 1]), ("POST", [0, 1])])
async def test_dropped_get_is_repeated_once_and_post_never(method: str, connections: list[int]) -> None:
    with open_site({"/": TEA, "/drop": b""}, keep_alive=True) as site:
        async with open_test_fetcher() as fetcher:
            await fetcher.get(site.url)
            with pytest.raises(TaskFailed, match="closed the connection"):
                await fetcher.get(f"{site.url}/drop", options=RequestOptions(method=method))

    assert list_connections(site) == connections


@pytest.mark.parametrize("start", [head(200, {}), head(200, {"Content-Length": "99"}), CHUNKED + b"7\r\n"], ids=len)
async def test_body_without_an_end_is_fetched_without_keep_alive(start: bytes, mock_clock: MockClock) -> None:
    async def skip_wait() -> None:
        mock_clock.jump(STALL_TIMEOUT_S)

    def on_headers(_content_type: str) -> bool:
        if len(site.requests) == 1:
            nursery.start_soon(skip_wait)
        return False

    with open_site({"/": start + b"</html>"}, keep_alive=True) as site:
        async with open_test_fetcher() as fetcher, trio.open_nursery() as nursery:
            for _ in range(2):
                assert (await fetcher.get(site.url, skip_body=on_headers)).body == b"</html>"

    assert [request.headers.get("connection") for request in site.requests] == [None, "close", "close"]


async def test_connections_are_separated_by_origin_proxy_and_credentials() -> None:
    with open_site({}, keep_alive=True) as site:
        routes = [
            (site.url, RequestOptions()),
            (site.url, RequestOptions(headers={"Authorization": "Negotiate abc"})),
            (site.url, RequestOptions(proxy=site.url)),
            (site.url, RequestOptions(proxy=site.url.replace("//", "//ann:s3cret@"))),
            (f"http://127.0.0.2:{site.port}", RequestOptions(proxy=site.url)),
        ]
        async with open_test_fetcher() as fetcher:
            for url, options in routes * 2:
                await fetcher.get(url, options=options)

    connections = [request.connection for request in site.requests if "robots" not in request.target]
    assert connections == sorted(set(connections)) * 2


async def test_header_injection_is_rejected() -> None:
    with open_site({}) as site:
        async with open_test_fetcher() as fetcher:
            with pytest.raises(TaskFailed, match="invalid characters"):
                await fetcher.get(site.url, {f"{site.url}/": {"If-None-Match": "1\r\nX-Other: 2"}})

    assert not site.requests


@contextlib.contextmanager
def add_connection(pool: ConnectionPool, key: str) -> Iterator[Connection]:
    """Add one end of a socket pair to the pool, and yield the other."""
    client, server = socket.socketpair()
    with client, server:
        client.setblocking(False)
        server.setblocking(False)
        pool.put(key, Connection(client))
        yield Connection(server)


def test_oldest_idle_connection_is_closed_at_the_limit() -> None:
    pool = ConnectionPool(max_idle=1, clock=lambda: 0)
    with add_connection(pool, "a") as older, add_connection(pool, "b") as newer:
        assert (older.is_idle(), newer.is_idle()) == (False, True)


def test_connection_that_received_data_while_idle_is_discarded() -> None:
    pool = ConnectionPool(max_idle=1, clock=lambda: 0)
    client, server = socket.socketpair()
    with server:
        pool.put("a", Connection(client))
        server.send(reply(b"wrong"))
        assert pool.take("a") is None


async def test_idle_connections_close_when_they_expire_or_starve_a_new_one(autojump_clock: MockClock) -> None:
    async with open_pool() as pool:
        with add_connection(pool, "a") as blocking, add_connection(pool, "b") as other:
            with pool.watch_first_request("a"):
                await trio.sleep(STARVED_AFTER_S + 1)
            assert (blocking.is_idle(), other.is_idle(), pool.is_enabled("a")) == (False, True, False)
            await trio.sleep(IDLE_TIMEOUT_S)
            assert not other.is_idle()
            autojump_clock.jump(DISABLED_FOR_S)
            assert pool.is_enabled("a")


async def test_dns_cache_shares_lookups_and_keeps_only_successes(autojump_clock: MockClock) -> None:
    answers, results = iter([None, "127.0.0.1", "127.0.0.2"]), []

    async def resolve(host: str, port: int) -> list[str]:
        await trio.sleep(1)
        if address := next(answers):
            return [address]
        raise socket.gaierror

    async def look_up(timeout_s: float) -> None:
        with trio.move_on_after(timeout_s), contextlib.suppress(OSError):
            results.extend(await cache.resolve("shop.example", 80))

    cache = DnsCache(resolve, clock=trio.current_time)
    for pause_s in (0, 0, 0, CACHE_TTL_S):
        await trio.sleep(pause_s)
        async with trio.open_nursery() as nursery:
            for timeout_s in (0.5, 5, 5):  # the caller that starts a lookup is cancelled
                nursery.start_soon(look_up, timeout_s)
                await trio.sleep(0.1)

    assert results == ["127.0.0.1"] * 5 + ["127.0.0.2"] * 2
