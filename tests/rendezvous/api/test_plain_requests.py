"""What a root that serves HTTPS answers to plain requests from beyond loopback."""

from __future__ import annotations

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer
from structlog.testing import capture_logs

from rendezvous.api.http.tls_site import require_https


def serve(root_url: str) -> TestClient:
    return TestClient(TestServer(web.Application(middlewares=[require_https(root_url)])))


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "root.example:8443", "X-Forwarded-Proto": "https"},
        {"Host": "root.example:8443", "Forwarded": "proto=https"},
        {"Host": "root.example"},
    ],
)
async def test_a_proxied_request_is_refused_with_the_remedy_which_is_logged_once(headers: dict[str, str]) -> None:
    async with serve("https://root.example") as client:
        with capture_logs() as events:
            for _ in range(2):
                response = await client.get("/", headers=headers, allow_redirects=False)
                assert (response.status, "Location" in response.headers) == (400, False)
                assert "export SWARM_PLAIN_HTTP=on" in await response.text()

    assert [event["event"] for event in events] == ["proxied_request_refused"]


async def test_a_root_on_port_80_redirects_to_that_port() -> None:
    async with serve("https://root.example:80") as client:
        response = await client.get("/join", headers={"Host": "root.example"}, allow_redirects=False)

    assert (response.status, response.headers["Location"]) == (307, "https://root.example:80/join")
