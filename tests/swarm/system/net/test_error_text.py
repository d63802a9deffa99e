"""Connection errors have the same description for every HTTP client."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterator
from typing import Any

import aiohttp
import httpx
import pytest
import requests
import trio

from harness.free_port import free_port
from swarm.system.net.error_text import reason_of

TIMEOUT_S = 0.2


def get_with_httpx(url: str) -> None:
    httpx.get(url, timeout=TIMEOUT_S)


def get_with_httpx_on_trio(url: str) -> None:
    async def fetch() -> None:
        async with httpx.AsyncClient(timeout=TIMEOUT_S) as client:
            await client.get(url)

    trio.run(fetch)


def get_with_requests(url: str) -> None:
    requests.get(url, timeout=TIMEOUT_S)


def get_with_aiohttp(url: str) -> None:
    async def fetch() -> None:
        limit = aiohttp.ClientTimeout(total=TIMEOUT_S)
        async with aiohttp.ClientSession(timeout=limit) as session, session.get(url):
            pass

    asyncio.run(fetch())


def get_with_trio(url: str) -> None:
    target = httpx.URL(url)

    async def fetch() -> None:
        with trio.fail_after(TIMEOUT_S):
            async with await trio.open_tcp_stream(target.host, target.port or 80) as stream:
                await stream.receive_some()

    trio.run(fetch)


@pytest.fixture
def silent() -> Iterator[str]:
    """A server that accepts connections but never responds."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield f"http://127.0.0.1:{listening.getsockname()[1]}/"


def catch_error(fetch: Callable[[str], Any], url: str) -> BaseException:
    with pytest.raises(Exception) as failed:  # noqa: PT011 -- each client has its own
        fetch(url)
    return failed.value


each_client = pytest.mark.parametrize(
    "fetch", [get_with_httpx, get_with_httpx_on_trio, get_with_requests, get_with_aiohttp, get_with_trio]
)


@each_client
def test_closed_port_is_connection_refused(fetch: Callable[[str], Any]) -> None:
    assert reason_of(catch_error(fetch, f"http://127.0.0.1:{free_port()}/")) == "Connection refused"


@each_client
def test_unresponsive_server_is_a_timeout(fetch: Callable[[str], Any], silent: str) -> None:
    assert reason_of(catch_error(fetch, silent)) == "timed out"


def test_other_errors_keep_their_message() -> None:
    assert reason_of(ValueError("not a number")) == "not a number"
    assert reason_of(ValueError()) == "ValueError"
    assert reason_of(ExceptionGroup("several", [OSError("odd"), ValueError("more")])) == "several (2 sub-exceptions)"
