"""Tests for HTTP behaviour: error format, health checks, limits, slow clients and documentation."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import re
import sqlite3
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import msgspec
import pytest

from harness.api import ROUTES, full_disk, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api import app as app_module
from rendezvous.api.http.envelope import STATUS_OF
from rendezvous.api.http.rate_limit import Limits, RateLimiter
from rendezvous.api.http.request import ANYONE
from rendezvous.api.readiness import CACHE_TTL_S
from rendezvous.api.spec.docs_page import docs_page
from rendezvous.api.spec.examples import BODIES, get_example_body
from rendezvous.api.spec.openapi import openapi
from swarm.errors import LedgerUnavailable
from swarm.protocol.signing import sign_settings
from swarm.wire import Settings, decode, encode

NOOP_TASK = {"kind": "noop", "urls": ["http://h.example/"]}


def probes_written(directory: Path) -> int:
    """Return the number of readiness writes."""
    with contextlib.closing(sqlite3.connect(next(directory.rglob("ledger.sqlite")))) as ledger:
        return int(ledger.execute("SELECT value FROM counters WHERE name = 'probe'").fetchone()[0])


@pytest.mark.slow
async def test_health_checks_and_public_pages_need_no_key(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        assert (await api.anyone.get("/healthz")).data == {"status": "ok"}
        assert (await api.anyone.get("/readyz")).data == {"status": "ready"}
        for page in ("/", "/docs", "/join"):
            reply = await api.anyone.get(page)
            assert reply.status == 200
            assert "default-src 'none'" in reply.headers["Content-Security-Policy"]


@pytest.mark.slow
async def test_join_page_links_to_the_roots_wheel_by_its_digest(tmp_path: Path) -> None:
    async with running_api(tmp_path, public_url="https://root.example/swarm") as api:
        async with api.http.get(f"{api.url}/join") as response:
            page = await response.text()
        ((path, digest),) = set(re.findall(r"https://root\.example/swarm(/wheels/\S+\.whl)#sha256=(\w+)", page))
        async with api.http.get(api.url + path) as response:
            assert hashlib.sha256(await response.read()).hexdigest() == digest
        assert "--allow-insecure-host" not in page
        assert (await api.anyone.get("/wheels/task_swarm-0.0.1-py3-none-any.whl")).status == 404


async def test_outdated_root_steps_down_for_restored_root(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        publisher = api.server.publisher
        settings = decode(bytes(publisher.signed().data), Settings)

        async def notify(seed: bytes, *, term: int) -> int:
            swarm = msgspec.structs.replace(settings.swarm, term=term, doors=("https://new.example",))
            body = sign_settings(seed, encode(msgspec.structs.replace(settings, swarm=swarm)))
            reply = await api.anyone.post("/v1/successor", body)
            return reply.status

        assert await notify(bytes(32), term=1) == 400
        assert await notify(publisher.charter.seed, term=0) == 409
        assert publisher.successor is None
        assert await notify(publisher.charter.seed, term=1) == 200
        assert publisher.successor == "https://new.example"


async def test_root_with_full_disk_is_readable_but_not_ready(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_api(tmp_path) as api:
        now = 0.0
        monkeypatch.setattr(api.server.readiness._cache, "_clock", lambda: now)
        assert (await api.anyone.get("/readyz")).status == 200
        with full_disk(tmp_path):
            assert (await api.anyone.get("/readyz")).status == 200  # still cached
            now += CACHE_TTL_S
            reply = await api.anyone.get("/readyz")
            assert (reply.status, reply.code) == (503, "ledger_unavailable")
            submitted = await api.operator.post("/v1/tasks", {"tasks": [NOOP_TASK]})
            assert (submitted.status, submitted.code) == (503, "ledger_unavailable")
            assert (await api.operator.get("/v1/status")).status == 200
            assert (await api.anyone.get("/healthz")).status == 200
        now += CACHE_TTL_S
        assert (await api.anyone.get("/readyz")).data == {"status": "ready"}


async def test_concurrent_readiness_checks_share_one_write(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        async with asyncio.TaskGroup() as group:
            requests = [group.create_task(api.anyone.get("/readyz")) for _ in range(20)]
        assert {task.result().status for task in requests} == {200}
        assert probes_written(tmp_path) == 1


async def test_settings_may_be_cached_for_half_a_minute(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        reply = await api.anyone.get("/settings")
        assert reply.headers["Cache-Control"] == "public, max-age=30"
        assert set(reply.body) == {"data", "signature"}


@pytest.mark.parametrize(
    ("method", "path", "status", "code"),
    [
        ("GET", "/nowhere", 404, "not_found"),
        ("GET", "/v1/tasks/x/y/z", 404, "not_found"),
        ("PATCH", "/v1/tasks", 405, "method_not_allowed"),
        ("DELETE", "/settings", 405, "method_not_allowed"),
    ],
)
async def test_unknown_path_or_method_returns_json_error(
    tmp_path: Path, method: str, path: str, status: int, code: str
) -> None:
    async with running_api(tmp_path) as api:
        reply = await api.operator.call(method, path)
        assert (reply.status, reply.code) == (status, code)
        assert reply.body["error"]["message"]


@pytest.mark.parametrize(
    ("request_bytes", "status", "code"),
    [
        (b"what is this\r\n\r\n", 400, "bad_request"),
        (b"GET /settings HTTP/1.1\r\nHost: x\r\nno colon\r\n\r\n", 400, "bad_request"),
        (b"GET /" + b"a" * 20_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n", 431, "headers_too_large"),
        (b"GET /settings HTTP/1.1\r\nHost: x\r\nX-Long: " + b"a" * 20_000 + b"\r\n\r\n", 431, "headers_too_large"),
        (b"GET /settings HTTP/1.1\r\nHost: x\r\nExpect: a-pony\r\n\r\n", 417, "expectation_failed"),
        (b"GET /nowhere HTTP/1.1\r\nHost: x\r\nExpect: a-pony\r\n\r\n", 417, "expectation_failed"),
        (b"POST /v1/tasks HTTP/1.1\r\nHost: x\r\nContent-Length: many\r\n\r\n", 400, "bad_request"),
    ],
    ids=["no http", "no header", "long path", "long header", "expect", "expect nowhere", "length"],
)
async def test_protocol_errors_return_json_errors(tmp_path: Path, request_bytes: bytes, status: int, code: str) -> None:
    async with running_api(tmp_path) as api, asyncio.timeout(TEST_TIMEOUT_S):
        host, port = api.url.removeprefix("http://").split(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(request_bytes)
        head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
        length = int(head.split("content-length: ")[1].split("\r\n")[0])
        error = json.loads(await reader.readexactly(length))["error"]
        assert (int(head.split()[1]), error["code"]) == (status, code)
        assert "content-type: application/json" in head
        assert error["message"]
        writer.close()


async def test_unhandled_exception_returns_500_without_details(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_api(tmp_path) as api:

        def broken(*_: object) -> None:
            raise RuntimeError("secret detail")

        monkeypatch.setattr(api.server.fleet, "all", broken)
        reply = await api.operator.get("/v1/workers")
        assert (reply.status, reply.code) == (500, "internal")
        assert "secret" not in json.dumps(reply.body)


async def test_ledger_outage_returns_503_with_retry_after(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_api(tmp_path) as api:

        async def unavailable(*_: object) -> None:
            raise LedgerUnavailable("ledger.sqlite", "database or disk is full")

        monkeypatch.setattr(api.server.ledger, "call", unavailable)
        reply = await api.operator.post("/v1/tasks", {"tasks": [{"kind": "noop", "urls": ["http://h.example/"]}]})
        assert (reply.status, reply.code) == (503, "ledger_unavailable")
        assert int(reply.headers["Retry-After"]) >= 1


async def test_rate_limit_returns_429(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        limits = Limits(key_rate_per_s=0.1, key_burst=3, address_rate_per_s=0.1, address_burst=2)
        object.__setattr__(api.server, "limiter", RateLimiter(limits, clock=lambda: 0.0))
        codes = [(await api.operator.get("/v1/status")).status for _ in range(4)]
        assert codes == [200, 200, 200, 429]
        guesses = [(await api.anyone.get("/v1/status")).status for _ in range(3)]
        assert guesses == [401, 401, 429]
        assert (await api.anyone.get("/healthz")).status == 200


async def test_slow_request_body_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(app_module, "BODY_TIMEOUT_S", 0.2)
    async with running_api(tmp_path) as api:
        host, port = api.url.removeprefix("http://").split(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        head = f"POST /v1/tasks HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {api.operator.key}\r\n"
        writer.write(f"{head}Content-Length: 1000\r\n\r\n{{".encode())
        async with asyncio.timeout(TEST_TIMEOUT_S):
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
        writer.close()
        assert head.startswith("HTTP/1.1 400")
        assert "Connection: close" in head


@pytest.mark.slow
async def test_slow_transfers_that_make_progress_finish(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    timeout_s = 1.0
    monkeypatch.setattr(app_module, "BODY_TIMEOUT_S", timeout_s)
    monkeypatch.setattr(app_module, "SEND_TIMEOUT_S", timeout_s)

    async def send_slowly() -> AsyncIterator[bytes]:
        for _ in range(8):
            yield b" " * app_module.PROGRESS_BYTES
            await asyncio.sleep(timeout_s / 5)
        yield json.dumps({"tasks": [NOOP_TASK]}).encode()

    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        for _ in range(4):
            await api.submit(carol, 120, spec={"x": "y" * 30_000})
        async with aiohttp.ClientSession(api.url, headers={"Authorization": f"Bearer {carol.key}"}) as http:
            async with http.get("/v1/tasks?limit=500", headers={"Accept-Encoding": "identity"}) as response:
                received_bytes = 0
                while chunk := await response.content.read(app_module.PROGRESS_BYTES):
                    received_bytes += len(chunk)
                    await asyncio.sleep(3 * timeout_s * len(chunk) / response.content_length)
                assert received_bytes == response.content_length
            json_type = {"Content-Type": "application/json"}
            async with http.post("/v1/tasks", data=send_slowly(), headers=json_type) as response:
                assert response.ok, await response.text()


@pytest.mark.slow
async def test_client_that_stops_reading_is_disconnected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(app_module, "SEND_TIMEOUT_S", 0.2)
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        for _ in range(4):
            await api.submit(carol, 120, spec={"x": "y" * 30_000})
        await api.stall_until_disconnected("GET /v1/tasks?limit=500", carol.key)


@pytest.mark.slow
async def test_body_limit_applies_after_decompression(tmp_path: Path) -> None:
    import gzip

    async with running_api(tmp_path) as api:
        bomb = gzip.compress(b" " * 50_000_000)
        reply = await api.operator.post("/v1/tasks", bomb, Content_Encoding="gzip")
        assert (reply.status, reply.code) == (413, "body_too_large")


# API documentation


def test_every_route_is_in_openapi_and_docs_page() -> None:
    document = json.loads(openapi(ROUTES))
    page = docs_page(ROUTES, url="https://root.example")
    for route in ROUTES:
        operation = document["paths"][route.path][route.method.lower()]
        assert operation["summary"] == route.summary
        assert operation.get("description", "") == route.description
        assert ("security" in operation) == (route.roles != ANYONE)
        assert f"{route.method}&nbsp;{route.path}" in page
    assert sum(len(methods) for methods in document["paths"].values()) == len(ROUTES)
    for code in STATUS_OF:
        assert code.value in page


def test_every_request_body_has_valid_example() -> None:
    routes = [route for route in ROUTES if route.body is not None]
    assert {route.handler.__name__ for route in routes if route.example is None} == BODIES.keys()
    for route in routes:
        decode(encode(get_example_body(route)), route.body)


async def test_integer_field_accepts_integral_float(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        response = await carol.post("/v1/tasks", {"tasks": [{**NOOP_TASK, "priority": 7.0}]})
        assert (await carol.get(f"/v1/tasks/{response.data['tasks'][0]['id']}")).data["priority"] == 7
        for wrong in (
            b'{"tasks": [], "x": 7.0, ',
            b'{"tasks": [{"kind": "noop", "urls": ["http://h.example/"], "priority": 7.5}]}',
        ):
            assert (await carol.post("/v1/tasks", wrong)).code == "bad_request"


async def test_an_empty_cursor_is_the_first_page(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        await api.submit(carol, 2)
        first = (await carol.get("/v1/tasks?limit=1&cursor=")).data
        assert first == (await carol.get("/v1/tasks?limit=1")).data
        assert (await carol.get(f"/v1/tasks?limit=1&cursor={first['next']}")).data["items"] != first["items"]


def test_routes_are_unique() -> None:
    assert len({(route.method, route.path) for route in ROUTES}) == len(ROUTES)


@pytest.mark.slow
async def test_served_openapi_document_matches_route_table(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        assert (await api.anyone.get("/openapi.json")).body == json.loads(openapi(ROUTES))
