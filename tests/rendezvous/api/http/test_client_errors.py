"""Tests that malformed client input is rejected without server errors or log noise."""

from __future__ import annotations

import asyncio
import io
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp.http_exceptions import BadHttpMessage

from harness.api import ApiHarness, Worker, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api.http.client_errors import silence_client_errors
from rendezvous.api.worker import ipfs_rpc
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.ipfs.cid import raw_cid
from swarm.wire import MAX_INT

#: Larger than both socket buffers.
SIZE_BYTES = 32 * 1024 * 1024
SERVER = logging.getLogger("aiohttp.server")


@pytest.fixture
def quiet() -> Iterator[None]:
    before = list(SERVER.filters)
    silence_client_errors()
    try:
        yield
    finally:
        SERVER.filters[:] = before


def outcome(cid: str, *sizes: int) -> UrlOutcome:
    refs = [ContentRef(cid=cid, size_bytes=size) for size in sizes]
    return UrlOutcome(url="http://h0.example/", body=refs[0], records=refs[-1])


async def granted(api: ApiHarness) -> tuple[Worker, dict[str, Any]]:
    alice, carol = await api.worker("alice"), await api.requester("carol")
    await api.submit(carol)
    (grant,) = (await alice.poll(want=1))["grants"]
    return alice, grant


@pytest.mark.parametrize("sizes", [(2,), (0,), (MAX_INT,), (MAX_INT, MAX_INT - 1)])
async def test_manifest_with_wrong_sizes_is_unreadable(tmp_path: Path, sizes: tuple[int, ...]) -> None:
    async with running_api(tmp_path) as api:
        alice, grant = await granted(api)
        await api.server.store.put(raw_cid(b"x"), b"x")
        lie = alice.done(grant, outcomes=(outcome(raw_cid(b"x"), *sizes),))
        (rejected,) = (await alice.poll(done=[lie]))["outcomes"]
        assert rejected["error"]["code"] == "result_unreadable"
        truth = alice.done(grant, outcomes=(outcome(raw_cid(b"x"), 1),))
        (accepted,) = (await alice.poll(done=[truth]))["outcomes"]
        assert accepted["status"] == "completed"


async def test_websocket_protocol_violation_logs_no_error(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        headers = {"Authorization": f"Bearer {alice.key}"}
        async with api.http.ws_connect(f"{api.url}/v1/session", headers=headers) as socket:
            transport = socket._response.connection.transport  # type: ignore[union-attr]
            transport.write(b"\xf2\x80\0\0\0\0")  # reserved bits
            transport.abort()
        async with asyncio.timeout(TEST_TIMEOUT_S):
            while api.server.sessions:  # noqa: ASYNC110 - a session has no event for its end
                await asyncio.sleep(0.01)
    assert [record for record in caplog.records if record.levelno >= logging.ERROR] == []


async def form(api: ApiHarness, key: str | None, body: bytes, **headers: str) -> tuple[int, str]:
    request_headers = {"Authorization": f"Bearer {key}", "Content-Type": "multipart/form-data; boundary=x", **headers}
    async with api.http.post(f"{api.url}/api/v0/add", data=io.BytesIO(body), headers=request_headers) as response:
        return response.status, await response.text()


async def test_non_utf8_file_name_is_accepted(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        part = b'--x\r\nContent-Disposition: form-data; filename="a\xff\xed\xa0\x80"\r\n\r\naa\r\n--x--\r\n'
        status, text = await form(api, alice.key, part)
        assert (status, raw_cid(b"aa") in text) == (200, True)


async def test_form_with_invalid_compression_is_rejected(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        status, _ = await form(api, alice.key, b"not deflate", **{"Content-Encoding": "deflate"})
        assert status == 400


@pytest.mark.slow
async def test_client_that_stops_reading_content_is_disconnected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ipfs_rpc, "SEND_TIMEOUT_S", 0.2)
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        _, text = await form(api, alice.key, b"--x\r\n\r\n" + bytes(SIZE_BYTES) + b"\r\n--x--\r\n")
        cid = text.split('"Hash":"')[1].split('"')[0]
        await api.stall_until_disconnected(f"POST /api/v0/cat?arg={cid}", alice.key)


async def test_junk_leaves_no_traceback(tmp_path: Path, quiet: None, caplog: pytest.LogCaptureFixture) -> None:
    async with running_api(tmp_path) as api:
        port = int(api.url.rsplit(":", 1)[1])
        for junk in (
            b"\x16\x03\x01\x02\0",
            b"GET / HTTP/1.1\r\nX: " + b"a" * 100_000,
            b"POST / HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
        ):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(junk)
            writer.write_eof()
            async with asyncio.timeout(TEST_TIMEOUT_S):
                await reader.read()
            writer.close()
    assert [record for record in caplog.records if record.name == SERVER.name] == []


def test_server_errors_are_still_logged(quiet: None, caplog: pytest.LogCaptureFixture) -> None:
    for error in (
        BadHttpMessage("theirs"),
        ConnectionResetError("theirs"),
        aiohttp.ClientPayloadError("theirs"),
        ValueError("ours"),
    ):
        SERVER.error("Error handling request", exc_info=error)
    assert [record.exc_info[1].args for record in caplog.records if record.exc_info] == [("ours",)]  # type: ignore[union-attr]
