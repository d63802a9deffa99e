from __future__ import annotations

import gzip
import threading
import zlib
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import swarm
from harness.patience import TEST_TIMEOUT_S
from harness.sites import ReceivedRequest, certificate, head, open_site, redirect, reply
from swarm.apps.crawler.web.fetcher import Fetcher, FetchSettings, open_fetcher, trusted_cas, user_agent
from swarm.content.capture import Capture, TaskDeferred, TaskFailed
from swarm.content.manifest import MAX_HEADS_CHARS
from swarm.errors import ApiError, ApiUnreachable, ConfigurationError
from swarm.model import Reason
from swarm.wire import RobotsAnswer

ALICE = "0x71C7656EC7ab88b098defB751B7401B5f6d8976F"
CAS = trusted_cas()  # loaded once, because it takes longer than most of these tests


async def no_rules(origin: str) -> RobotsAnswer:
    return RobotsAnswer(origin=origin, rules="", fresh_s=3600)


def rules(text: str, *, fresh_s: float = 3600) -> Callable[[str], Any]:
    """Build a fake robots.txt query that returns these rules and records the origins."""

    async def robots(origin: str) -> RobotsAnswer:
        queries.append(origin)
        await trio.lowlevel.checkpoint()
        return RobotsAnswer(origin=origin, rules=text, fresh_s=fresh_s)

    queries: list[str] = []
    robots.queries = queries  # type: ignore[attr-defined]
    return robots


@asynccontextmanager
async def open_test_fetcher(robots: Any = no_rules, **options: Any) -> AsyncIterator[Fetcher]:
    names = {field.name for field in attrs.fields(FetchSettings)}
    limits = {"allow_private": True} | {name: options.pop(name) for name in names & options.keys()}
    options.setdefault("tls", CAS)
    async with open_fetcher(FetchSettings(**limits), robots=robots, worker=ALICE, **options) as fetcher:
        with trio.fail_after(TEST_TIMEOUT_S):
            yield fetcher


async def get(url: str, robots: Any = no_rules, **options: Any) -> Capture:
    async with open_test_fetcher(robots, **options) as fetcher:
        return await fetcher.get(url)


async def expect_failure(url: str, robots: Any = no_rules, **options: Any) -> TaskFailed:
    with pytest.raises(TaskFailed) as failed:
        await get(url, robots, **options)
    return failed.value


# ── a page ────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_capture_has_body_and_metadata() -> None:
    headers = {"Content-Type": 'text/html; charset="ISO-8859-1"', "ETag": '"1"', "Set-Cookie": "id=7", "X-Other": "x"}
    with open_site({"/a?b=1": reply("é".encode("latin-1"), headers=headers)}) as site:
        capture = await get(f"{site.url}/a?b=1#part")

    assert (capture.status, capture.body, capture.charset) == (200, b"\xe9", "cp1252")
    assert capture.final_url == f"{site.url}/a?b=1"
    assert capture.url == f"{site.url}/a?b=1#part"
    assert capture.headers == {"content-type": 'text/html; charset="ISO-8859-1"', "etag": '"1"'}
    assert 0 < capture.took_s < TEST_TIMEOUT_S


async def test_response_heads_are_stored_without_cookies() -> None:
    headers = {"Content-Type": "text/html", "X-Powered-By": "tea", "Set-Cookie": "id=7"}
    with open_site({"/old": redirect("/new"), "/new": reply(b"tea", headers=headers)}) as site:
        capture = await get(f"{site.url}/old")

    first, last = capture.answers
    assert (first.url, last.url) == (f"{site.url}/old", f"{site.url}/new")
    assert first.head.startswith("HTTP/1.1 302 ")
    assert "Location: /new" in first.head.split("\r\n")
    assert last.head.startswith("HTTP/1.1 200 ")
    assert {"Content-Type: text/html", "X-Powered-By: tea"} < {*last.head.split("\r\n")}
    assert "cookie" not in last.head.lower()


async def test_longest_headers_are_dropped_from_oversized_head() -> None:
    headers = {f"X-{number}": "x" * number for number in (10, 2_000, 5_000, 6_000)}
    with open_site({"/": reply(headers=headers)}) as site:
        (response,) = (await get(f"{site.url}/")).answers

    assert [line.partition(":")[0] for line in response.head.split("\r\n") if line.startswith("X-")] == [
        *("X-10", "X-2000", "X-5000")
    ]
    assert len(response.head) <= MAX_HEADS_CHARS


async def test_default_request_headers() -> None:
    with open_site({"/": reply()}) as site:
        await get(f"{site.url}/", contact="https://example.org/bot")

    assert site.requests[0].headers == {
        "host": f"127.0.0.1:{site.port}",
        "user-agent": f"task-swarm/{swarm.__version__} (+https://example.org/bot; worker 0x71C7656E)",
        "accept": "*/*",
        "accept-encoding": "gzip, deflate",
    }


def test_a_contact_that_would_forge_a_header_is_refused() -> None:
    for contact in ("a\r\nX: y", "a)b", "ä@example.org", "a; b"):
        with pytest.raises(ConfigurationError):
            user_agent(contact, role="root")


async def test_cookies_do_not_leak_between_fetches() -> None:
    pages = {"/": reply(headers={"Set-Cookie": "id=7; Path=/"}), "/to": redirect("/")}
    with open_site(pages) as site:
        async with open_test_fetcher() as fetcher:
            for path in ("/", "/", "/to"):
                await fetcher.get(site.url + path)

    assert all("cookie" not in request.headers for request in site.requests)


async def test_loopback_bypasses_the_environment_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"):
        monkeypatch.setenv(name, "http://127.0.0.1:1")
    with open_site({"/": reply(b"direct")}) as site:
        assert (await get(f"{site.url}/")).body == b"direct"


@pytest.mark.parametrize("status", [200, 204, 404, 410, 403, 500, 503])
async def test_error_statuses_are_returned(status: int) -> None:
    with open_site({"/": reply(status=status)}) as site:
        assert (await get(f"{site.url}/")).status == status


async def test_a_page_without_a_length_ends_with_the_connection() -> None:
    with open_site({"/": [head(200, {}), b"one ", b"two"]}) as site:
        assert (await get(f"{site.url}/")).body == b"one two"


async def test_chunked_body_is_decoded() -> None:
    pages = {"/": [head(200, {"Transfer-Encoding": "chunked"}), b"4\r\none \r\n", b"3;x=y\r\ntwo\r\n0\r\n\r\n"]}
    with open_site(pages) as site:
        assert (await get(f"{site.url}/")).body == b"one two"


# ── network errors ─────────── ────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    "response",
    [
        b"",
        b"HTTP/1.1 200 OK\r\nContent-Le",
        head(200, {"Content-Length": "100"}) + b"half",
        head(200, {"Transfer-Encoding": "chunked"}) + b"5\r\nab",
        b"SSH-2.0-OpenSSH_9.2\r\n",
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\n",
        reply(gzip.compress(b"x" * 1000)[:-9], headers={"Content-Encoding": "gzip"}),
    ],
    ids=["nothing", "half a head", "half a body", "half a chunk", "not http", "another protocol", "half a gzip"],
)
async def test_truncated_response_fails_with_connect(response: bytes) -> None:
    with open_site({"/": response}) as site:
        assert (await expect_failure(f"{site.url}/")).reason == "connect"


async def test_a_site_that_is_down_fails_with_connect() -> None:
    with open_site({}) as site:
        pass

    assert (await expect_failure(f"{site.url}/")).reason == "connect"


async def test_server_without_secure_renegotiation_is_accepted() -> None:
    # TLS 1.2, ECDHE-RSA-AES128-GCM-SHA256, no extension; its certificate would follow
    hello = b"\x03\x03" + bytes(range(32)) + b"\0\xc0\x2f\0"
    message = b"\x02" + len(hello).to_bytes(3, "big") + hello
    with open_site({"not http": b"\x16\x03\x03" + len(message).to_bytes(2, "big") + message}) as site:
        failure = await expect_failure(f"https://127.0.0.1:{site.port}/")

    assert failure.reason == "connect"  # the server disconnected; a rejected handshake would be "tls"


async def test_unresponsive_site_times_out() -> None:
    release = threading.Event()

    def silent(request: ReceivedRequest) -> Iterator[bytes]:
        release.wait(TEST_TIMEOUT_S)
        yield b""

    with open_site({"/": silent}) as site:
        failure = await expect_failure(f"{site.url}/", timeout_s=0.2)
        release.set()

    assert failure.reason == "timeout"
    assert failure.detail == "no complete response within 0.2 s"


async def test_endless_slow_response_times_out() -> None:
    release = threading.Event()

    def drip(request: ReceivedRequest) -> Iterator[bytes]:
        yield head(200, {})
        while not release.wait(0.02):
            yield b"x"

    with open_site({"/": drip}) as site:
        failure = await expect_failure(f"{site.url}/", timeout_s=0.3)
        release.set()

    assert failure.reason == "timeout"


@pytest.mark.slow
async def test_endless_1xx_responses_hit_the_size_limit() -> None:
    def interim(request: ReceivedRequest) -> Iterator[bytes]:
        while True:
            yield b"HTTP/1.1 103 Early Hints\r\n\r\n" * 100

    with open_site({"/": interim}) as site:
        failure = await expect_failure(f"{site.url}/", timeout_s=TEST_TIMEOUT_S, max_bytes=1_000_000)

    assert failure.reason == "too_large"


# ── sizes ─────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_a_declared_length_over_the_cap_is_refused_unread() -> None:
    with open_site({"/": [head(200, {"Content-Length": "5000000000"}), b"x"]}) as site:
        failure = await expect_failure(f"{site.url}/", max_bytes=100_000)

    assert failure.reason == "too_large"
    assert failure.detail.startswith("Content-Length is over 100000 bytes; for a crawl, raise the limit with SWARM_MAX")


async def test_an_endless_page_is_stopped_at_the_cap() -> None:
    sent = 0

    def endless(request: ReceivedRequest) -> Iterator[bytes]:
        nonlocal sent
        yield head(200, {})
        while True:
            yield b"x" * 65536
            sent += 65536

    with open_site({"/": endless}) as site:
        failure = await expect_failure(f"{site.url}/", max_bytes=1_000_000)

    assert failure.reason == "too_large"
    assert sent < 50_000_000  # no more than the socket buffers hold


async def test_chunk_framing_counts_on_the_wire() -> None:
    def padded(request: ReceivedRequest) -> Iterator[bytes]:
        yield head(200, {"Transfer-Encoding": "chunked"})
        while True:
            yield b"1;" + b"p" * 5_000 + b"\r\nx\r\n"

    with open_site({"/": padded}) as site:
        assert (await expect_failure(f"{site.url}/", max_bytes=200_000)).reason == "too_large"


@pytest.mark.slow
async def test_a_gzip_bomb_is_stopped_while_it_inflates() -> None:
    bomb = zlib.compressobj(9, zlib.DEFLATED, zlib.MAX_WBITS | 16)
    compressed = b"".join(bomb.compress(bytes(1 << 20)) for _ in range(256)) + bomb.flush()
    with open_site({"/": reply(compressed, headers={"Content-Encoding": "gzip"})}) as site:
        failure = await expect_failure(f"{site.url}/", max_bytes=1 << 20, max_decompressed_bytes=2 << 20)

    assert len(compressed) < 1 << 20
    assert failure.reason == "too_large"
    assert "decompressed" in failure.detail


@pytest.mark.slow
async def test_nested_gzip_bomb_is_stopped() -> None:
    compressed = gzip.compress(gzip.compress(bytes(64 << 20)))
    with open_site({"/": reply(compressed, headers={"Content-Encoding": "gzip, gzip"})}) as site:
        assert (await expect_failure(f"{site.url}/", max_decompressed_bytes=1 << 20)).reason == "too_large"


@pytest.mark.parametrize(
    "header",
    ["X-Long: " + "x" * 300_000, "\r\n".join(f"X-{n}: {'y' * 100}" for n in range(5_000))],
    ids=["one long", "many"],
)
async def test_headers_over_the_cap_fail_with_too_large(header: str) -> None:
    with open_site({"/": f"HTTP/1.1 200 OK\r\n{header}\r\n\r\n".encode()}) as site:
        assert (await expect_failure(f"{site.url}/")).reason == "too_large"


@pytest.mark.parametrize(
    ("encoding", "pack"),
    [
        ("gzip", gzip.compress),
        ("x-gzip", gzip.compress),
        ("deflate", zlib.compress),
        ("deflate", lambda data: zlib.compress(data, wbits=-15)),
        ("gzip", lambda data: gzip.compress(data[:10]) + gzip.compress(data[10:])),
        ("gzip", lambda data: gzip.compress(data) + bytes(16)),
        ("deflate, gzip", lambda data: gzip.compress(zlib.compress(data))),
        ("identity", bytes),
        ("", bytes),
    ],
)
async def test_compressed_body_is_decompressed(encoding: str, pack: Callable[[bytes], bytes]) -> None:
    body = b"<h1>hello</h1>" * 5_000
    compressed = pack(body)
    bytewise = [head(200, {"Content-Encoding": encoding}), compressed[:1], compressed[1:2], compressed[2:]]
    with open_site({"/": reply(compressed, headers={"Content-Encoding": encoding}), "/slowly": bytewise}) as site:
        assert (await get(f"{site.url}/")).body == body
        assert (await get(f"{site.url}/slowly")).body == body


async def test_corrupt_gzip_fails_with_bad_encoding() -> None:
    with open_site({"/": reply(b"\x1f\x8b\x08" + bytes(99), headers={"Content-Encoding": "gzip"})}) as site:
        assert (await expect_failure(f"{site.url}/")).reason == "bad_encoding"


# ── redirects ─────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
async def test_a_redirect_is_followed(status: int) -> None:
    with open_site({"/a/b": redirect("../c?d=1", status), "/c?d=1": reply(b"here")}) as site:
        capture = await get(f"{site.url}/a/b")

    assert (capture.status, capture.body) == (200, b"here")
    assert capture.final_url == f"{site.url}/c?d=1"


async def test_redirect_without_location_is_returned() -> None:
    with open_site({"/": reply(b"where to?", 302)}) as site:
        assert (await get(f"{site.url}/")).status == 302


async def test_cookies_persist_within_a_redirect_chain() -> None:
    def page(request: ReceivedRequest) -> bytes:
        if request.headers.get("cookie") == "seen=1; to=b":
            return reply(b"here")
        return b"HTTP/1.1 302 Found\r\nLocation: /\r\nSet-Cookie: seen=1; Path=/\r\nSet-Cookie: to=b\r\n\r\n"

    with open_site({"/": page}) as site:
        assert (await get(f"{site.url}/")).body == b"here"
        assert (await get(f"{site.url}/")).body == b"here"

    assert ["cookie" in request.headers for request in site.requests] == [False, True] * 2


async def test_meta_refresh_is_followed_and_counted() -> None:
    def onward(target: str) -> bytes:
        return reply(f'<meta http-equiv="refresh" content="0;url={target}">'.encode())

    with open_site({"/": onward("/next"), "/next": reply(b"here"), "/a": onward("/b"), "/b": onward("/a")}) as site:
        assert (await get(f"{site.url}/")).final_url == f"{site.url}/next"
        assert (await expect_failure(f"{site.url}/a", max_redirects=4)).reason == "too_many_redirects"

    assert site.paths == ["/", "/next", "/a", "/b", "/a", "/b", "/a"]


async def test_redirect_loop_fails() -> None:
    with open_site({"/loop": redirect("/loop")}) as site:
        failure = await expect_failure(f"{site.url}/loop", max_redirects=4)

    assert failure.reason == "too_many_redirects"
    assert site.paths == ["/loop"] * 5


async def test_size_limit_covers_the_whole_redirect_chain() -> None:
    pages = {f"/{n}": reply(b"x" * 40_000, 302, {"Location": f"/{n + 1}"}) for n in range(9)}
    with open_site(pages | {"/9": reply(b"x" * 90_000)}) as site:
        assert (await expect_failure(f"{site.url}/0", max_bytes=95_000)).reason == "too_large"


@pytest.mark.parametrize(
    ("location", "path"),
    [
        (b"c", "/a/c"),
        (b"../c#part", "/c"),
        (b"?c", "/a/b?c"),
        (b"/c d", "/c%20d"),
        (b"\\c\\d", "/c/d"),
        (b"http:/c", "/c"),
        (b"http:c", "/a/c"),
        ("/ä?ä".encode(), "/%C3%A4?%C3%A4"),
        ("/ä?ä".encode("latin-1"), "/%E4?%E4"),
        (b"/c\r\nLocation: /c", "/c"),
        (b"///HERE/c", "/c"),
        (b"\\\\HERE/c", "/c"),
        (b"http:///HERE/c", "/c"),
        (b"http://user:secret@HERE/c", "/c"),
    ],
)
async def test_a_location_is_read_as_browsers_read_it(location: bytes, path: str) -> None:
    def response(request: ReceivedRequest) -> bytes:
        here = location.replace(b"HERE", request.headers["host"].encode())
        return b"HTTP/1.1 302 Found\r\nLocation: " + here + b"\r\n\r\n"

    with open_site({"/a/b": response, path: reply(b"here")}) as site:
        capture = await get(f"{site.url}/a/b")

    assert (capture.body, capture.final_url) == (b"here", site.url + path)
    assert "authorization" not in site.requests[-1].headers


@pytest.mark.parametrize(
    "location",
    [
        b"ftp://example.org/",
        b"file:///etc/passwd",
        "http://[é/".encode(),
        b"http://[::1",
        b"javascript:alert(1)",
        b"http://a b/",
        b"/one\r\nLocation: /other",
    ],
)
async def test_invalid_location_fails_with_bad_redirect(location: bytes) -> None:
    with open_site({"/": b"HTTP/1.1 302 Found\r\nLocation: " + location + b"\r\n\r\n"}) as site:
        assert (await expect_failure(f"{site.url}/")).reason == "bad_redirect"


async def test_a_redirect_to_a_private_address_is_refused() -> None:
    async def resolve(host: str, port: int) -> Sequence[str]:
        return {"shop.example": ["127.0.0.1"], "evil.example": ["10.0.0.1"]}[host]

    with open_site({"/": redirect("http://evil.example/latest")}) as site:
        url = f"http://shop.example:{site.port}/"
        failure = await expect_failure(url, resolve=resolve, allow_private=False, allow_networks=("127.0.0.0/8",))

    assert failure.reason == "address_refused"
    assert failure.detail == "evil.example is 10.0.0.1, a private address"
    assert site.paths == ["/"]


async def test_dns_rebinding_has_no_effect() -> None:
    answers = iter([["127.0.0.1"], ["10.0.0.1"]])

    async def rebinding(host: str, port: int) -> Sequence[str]:
        return next(answers)

    with open_site({"/": reply(b"first")}) as site:
        capture = await get(f"http://rebind.example:{site.port}/", resolve=rebinding)

    assert capture.body == b"first"
    assert site.requests[0].headers["host"] == f"rebind.example:{site.port}"
    assert next(answers) == ["10.0.0.1"]  # the name was resolved once


async def test_forbidden_address_receives_no_request() -> None:
    with open_site({"/": reply()}) as site:
        robots = rules("")
        failure = await expect_failure(f"{site.url}/", robots, allow_private=False)

    assert failure.reason == "address_refused"
    assert site.requests == []
    assert robots.queries == []  # the root is not queried either


# ── TLS ───────────────────────────────────────────────────────────────────────────────────────────────────────────


async def resolve_to_loopback(host: str, port: int) -> Sequence[str]:
    return ["127.0.0.1"]


async def test_a_certificate_is_checked_for_the_name_not_the_address(tmp_path: Path) -> None:
    server, client = certificate(tmp_path, "shop.example")
    with open_site({"/": reply(b"safe")}, tls=server) as site:
        url = f"https://shop.example:{site.port}/"
        assert (await get(url, resolve=resolve_to_loopback, tls=client)).body == b"safe"
        assert (
            await expect_failure(f"https://other.example:{site.port}/", resolve=resolve_to_loopback, tls=client)
        ).reason == "tls"


async def test_untrusted_certificate_fails_with_tls(tmp_path: Path) -> None:
    server, _ = certificate(tmp_path, "shop.example")
    with open_site({"/": reply()}, tls=server) as site:
        failure = await expect_failure(f"https://shop.example:{site.port}/", resolve=resolve_to_loopback)

    assert failure.reason == "tls"
    assert "certificate" in failure.detail


async def test_https_to_a_plain_http_port_fails_with_tls() -> None:
    with open_site({"/": reply()}) as site:
        assert (await expect_failure(f"https://127.0.0.1:{site.port}/")).reason == "tls"


# ── robots.txt ────────────────────────────────────────────────────────────────────────────────────────────────────

NO_PRIVATE = "User-agent: task-swarm\nDisallow: /private\n"


async def test_disallowed_page_is_not_requested() -> None:
    with open_site({"/private": reply()}) as site:
        failure = await expect_failure(f"{site.url}/private", rules(NO_PRIVATE))

    assert failure.reason == "robots"
    assert site.requests == []


async def test_redirect_to_disallowed_page_is_not_followed() -> None:
    with open_site({"/": redirect("/private"), "/private": reply()}) as site:
        assert (await expect_failure(f"{site.url}/", rules(NO_PRIVATE))).reason == "robots"

    assert site.paths == ["/"]


async def test_robots_txt_is_checked_for_redirect_target() -> None:
    robots = rules("")
    with open_site({"/": reply()}) as other, open_site({"/": redirect(f"{other.url}/")}) as site:
        await get(f"{site.url}/", robots)

    assert robots.queries == [site.url, other.url]


async def test_fresh_rules_are_queried_once() -> None:
    robots = rules("", fresh_s=3600)
    with open_site({"/": reply()}) as site:
        async with open_test_fetcher(robots) as fetcher, trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(fetcher.get, f"{site.url}/")

    assert robots.queries == [site.url]


async def test_stale_rules_are_queried_again() -> None:
    robots = rules("", fresh_s=0)
    with open_site({"/": reply()}) as site:
        async with open_test_fetcher(robots) as fetcher:
            await fetcher.get(f"{site.url}/")
            await fetcher.get(f"{site.url}/")

    assert robots.queries == [site.url, site.url]


async def test_long_rules_are_applied() -> None:
    long = NO_PRIVATE + "".join(f"Disallow: /{number}\n" for number in range(5_000))
    with open_site({"/": reply(b"open")}) as site:
        assert (await expect_failure(f"{site.url}/4999", rules(long))).reason == "robots"
        assert (await get(f"{site.url}/", rules(long))).body == b"open"


async def test_rules_from_a_grant_need_no_query() -> None:
    robots = rules("")
    with open_site({"/private": reply()}) as site:
        async with open_test_fetcher(robots) as fetcher:
            fetcher.cache_robots(f"{site.url}/anything", NO_PRIVATE, fresh_s=60)
            with pytest.raises(TaskFailed, match="robots"):
                await fetcher.get(f"{site.url}/private")

    assert robots.queries == []


async def test_rules_that_cannot_be_read_yet_defer_the_task() -> None:
    async def refusing(origin: str) -> RobotsAnswer:
        raise ApiError(
            "robots_unavailable", "robots.txt answers 503", retry_after_s=120, details={"reason": "http_5xx"}
        )

    with open_site({"/": reply()}) as site, pytest.raises(TaskDeferred) as deferred:
        await get(f"{site.url}/", refusing)

    assert deferred.value.retry_after_s == 120
    assert site.requests == []


async def test_unavailable_robots_txt_of_redirect_target_is_a_retryable_failure() -> None:
    async def robots(origin: str) -> RobotsAnswer:
        if origin == site.url:
            return RobotsAnswer(origin=origin, rules="", fresh_s=60)
        raise ApiError(
            "robots_unavailable",
            f"robots.txt of {origin} can't be read",
            retry_after_s=120,
            details={"reason": "http_5xx", "held": True},
        )

    with open_site({"/": reply()}) as other, open_site({"/": redirect(f"{other.url}/")}) as site:
        failure = await expect_failure(f"{site.url}/", robots)
        with pytest.raises(TaskDeferred) as deferred:
            await get(f"{other.url}/", robots)

    assert (failure.reason, failure.retryable) == ("robots_unavailable", True)
    assert failure.detail == f"robots.txt of {other.url} can't be read"
    assert deferred.value.site_held
    assert other.requests == []


@pytest.mark.parametrize("reason", ["connect", "tls", "address_refused", "dns"])
async def test_an_origin_that_the_root_cannot_reach_at_all_fails_with_its_reason(reason: str) -> None:
    async def refusing(origin: str) -> RobotsAnswer:
        raise ApiError("robots_unavailable", "no", retry_after_s=60, details={"reason": reason})

    with open_site({"/": reply()}) as site:
        assert (await expect_failure(f"{site.url}/", refusing)).reason == reason


async def test_a_rate_limited_robots_query_is_repeated_and_a_lasting_outage_fails_the_task() -> None:
    errors = [
        ApiError("rate_limited", "slow down", retry_after_s=0.001),
        ApiError("robots_unavailable", "503", details={"reason": "connect", "final": True}),
    ]

    async def refusing(origin: str) -> RobotsAnswer:
        raise errors.pop(0)

    with open_site({"/": reply()}) as site:
        failure = await expect_failure(f"{site.url}/", refusing)

    assert (failure.reason, failure.retryable, site.requests) == ("robots_unavailable", False, [])


async def test_unreachable_root_defers_the_task() -> None:
    async def away(origin: str) -> RobotsAnswer:
        raise ApiUnreachable("http://root.example", "timed out")

    with open_site({"/": reply()}) as site, pytest.raises(TaskDeferred):
        await get(f"{site.url}/", away)


async def test_hanging_root_defers_the_task(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async def stuck(origin: str) -> RobotsAnswer:
        await trio.sleep_forever()
        raise AssertionError("unreachable")

    settings_ = FetchSettings(timeout_s=1, allow_private=True)
    async with open_fetcher(settings_, robots=stuck, worker=ALICE) as fetcher:
        with pytest.raises(TaskDeferred):
            await fetcher.get("http://127.0.0.1:9/")


async def test_crawl_delay_is_applied_and_excluded_from_timeout() -> None:
    delay_s = 0.3
    with open_site({"/": reply()}) as site:
        async with open_test_fetcher(
            rules(f"User-agent: task-swarm\nCrawl-delay: {delay_s}\n"), timeout_s=0.25
        ) as fetcher:
            started_at = trio.current_time()
            async with trio.open_nursery() as nursery:
                for _ in range(3):
                    nursery.start_soon(fetcher.get, f"{site.url}/")
            took_s = trio.current_time() - started_at

    assert took_s >= 2 * delay_s


async def test_origin_in_use_is_not_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.apps.crawler.web.origins.MAX_ORIGINS", 1)
    delay_s = 0.3
    queries: list[str] = []

    async def robots(origin: str) -> RobotsAnswer:
        queries.append(origin)
        if len(queries) == 1:  # while the first request waits for this answer
            fetcher.cache_robots("http://other.example/", "", fresh_s=3600)
            nursery.start_soon(fetcher.get, f"{site.url}/")
            await trio.testing.wait_all_tasks_blocked()
        return RobotsAnswer(
            origin=origin,
            rules=f"User-agent: task-swarm\nCrawl-delay: {delay_s}\n",
            fresh_s=3600,
            crawl_delay_s=delay_s,
        )

    with open_site({"/": reply()}) as site:
        async with open_test_fetcher(robots) as fetcher:
            started_at = trio.current_time()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(fetcher.get, f"{site.url}/")
            took_s = trio.current_time() - started_at

    assert len(site.requests) == 2
    assert took_s >= delay_s
    assert len(fetcher._origins) == 1


# ── blocks ────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_429_is_a_block_with_retry_after() -> None:
    with open_site({"/": reply(status=429, headers={"Retry-After": "120"})}) as site:
        failure = await expect_failure(f"{site.url}/")

    assert (failure.reason, failure.retry_after_s) == ("blocked", 120)


@pytest.mark.parametrize(
    ("value", "wait_s"),
    [
        ("Wed, 21 Oct 2015 07:28:30 GMT", 30),
        ("Wed, 21 Oct 2015 07:27:00 GMT", 0),
        ("99999999999", 86_400),
        ("soon", 5),
        ("-5", 5),
        ("", 5),
        ("1e999", 5),
    ],
)
async def test_retry_after_is_read_in_all_its_forms(value: str, wait_s: float | None) -> None:
    headers = {"Retry-After": value, "Date": "Wed, 21 Oct 2015 07:28:00 GMT"}
    with open_site({"/": reply(status=429, headers=headers)}) as site:
        assert (await expect_failure(f"{site.url}/")).retry_after_s == wait_s


@pytest.mark.parametrize(
    "response",
    [
        reply(status=403, headers={"cf-mitigated": "challenge"}),
        reply(status=200, headers={"CF-Mitigated": "challenge"}),
        reply(status=405, headers={"x-amzn-waf-action": "captcha"}),
        reply(status=202, headers={"x-amzn-waf-action": "challenge"}),
        reply(status=503, body=b"<script>window._cf_chl_opt={}</script>"),
        reply(status=403, body=b'<script src="https://geo.captcha-delivery.com/x.js">'),
    ],
)
async def test_a_challenge_page_is_a_block(response: bytes) -> None:
    with open_site({"/": response}) as site:
        failure = await expect_failure(f"{site.url}/")

    assert failure.reason == "blocked"
    assert "challenge" in failure.detail
    assert len(site.requests) == 1  # no retry or attempt to bypass it


async def test_page_that_mentions_challenges_is_not_a_block() -> None:
    with open_site({"/": reply(b"how _cf_chl_opt works", headers={"cf-mitigated": "no"})}) as site:
        assert (await get(f"{site.url}/")).status == 200


# ── fuzz ──────────────────────────────────────────────────────────────────────────────────────────────────────────

KNOWN_REASONS = set(Reason)
fuzz = settings(
    max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture]
)
locations = st.one_of(
    st.text(st.characters(min_codepoint=0x20, max_codepoint=0xFF, exclude_characters="\x7f"), max_size=40),
    st.sampled_from(
        ["/", "//", "///x", "?", "#", "..", "/%", "/%zz", "//127.0.0.1:1/", "http:", "http:///x", "\\\\x", "/a/../../b"]
    ),
)


async def fetch_outcome(url: str, **options: Any) -> str:
    try:
        await get(url, **options)
    except TaskFailed as failure:
        return failure.reason
    return "captured"


@pytest.mark.slow
@fuzz
@given(location=locations, status=st.sampled_from([301, 302, 303, 307, 308, 300, 304]))
async def test_fuzzed_location(location: str, status: int) -> None:
    response = f"HTTP/1.1 {status} X\r\nContent-Length: 0\r\nLocation: {location}\r\n\r\n".encode("latin-1")

    async def nowhere(host: str, port: int) -> Sequence[str]:
        if host != "127.0.0.1":
            raise OSError("the test resolves nothing")
        return [host]

    with open_site({"/": response}) as site:
        outcome = await fetch_outcome(f"{site.url}/", resolve=nowhere, max_redirects=3)

    assert outcome == "captured" or outcome in KNOWN_REASONS


@pytest.mark.slow
@fuzz
@given(
    response=st.one_of(st.binary(max_size=200), st.binary(max_size=100).map(lambda tail: b"HTTP/1.1 200 OK\r\n" + tail))
)
async def test_fuzzed_response(response: bytes) -> None:
    with open_site({"/": response}) as site:
        outcome = await fetch_outcome(f"{site.url}/")

    assert outcome == "captured" or outcome in KNOWN_REASONS


@pytest.mark.slow
@fuzz
@given(
    body=st.binary(max_size=300),
    encoding=st.sampled_from(["gzip", "deflate", "gzip, deflate"]),
    cut=st.integers(0, 400),
)
async def test_fuzzed_compressed_body(body: bytes, encoding: str, cut: int) -> None:
    compressed = zlib.compress(gzip.compress(body))[:cut] if "," in encoding else gzip.compress(body)[:cut]
    with open_site({"/": reply(compressed, headers={"Content-Encoding": encoding})}) as site:
        outcome = await fetch_outcome(f"{site.url}/")

    assert outcome == "captured" or outcome in KNOWN_REASONS
