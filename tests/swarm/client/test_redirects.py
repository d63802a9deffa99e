"""API keys are not forwarded to the target of a redirect."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest
import trio

from rendezvous.commands import operate
from swarm.client import Client
from swarm.errors import SwarmError
from swarm.ipfs.cid import raw_cid
from swarm.ipfs.kubo import IpfsUploader
from swarm.worker.api.calls import call
from swarm.worker.outbox.ipfs_address import url_to_multiaddr
from tests.fake_api import KEY, answer_challenge


@contextlib.contextmanager
def _server(status: int, location: str | None = None) -> Iterator[tuple[str, list[str | None]]]:
    """Yield a server's URL and the ``Authorization`` headers that it receives."""
    received: list[str | None] = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            if answer := answer_challenge(self.path, self.connection):
                self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(answer[1]), answer[1]))
                return
            self.rfile.read(int(self.headers.get("content-length", 0)))
            received.append(self.headers.get("authorization"))
            self.send_response(status)
            if location is not None:
                self.send_header("location", location + self.path)
            self.send_header("content-length", "0")
            self.end_headers()

        do_POST = do_GET

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", received
        finally:
            server.shutdown()
            thread.join()


def _as_requester(url: str) -> None:
    with Client(url, KEY, patience_s=0.0) as client:
        client.account()


def _as_operator(url: str) -> None:
    with operate.open_api(url, KEY) as api:
        api.send("GET", "/v1/admin/acts")


def _as_worker(url: str) -> None:
    async def ask() -> None:
        async with httpx.AsyncClient(trust_env=False) as http:
            await call(http, "POST", f"{url}/v1/turns", api_key=KEY, body=b"{}")

    trio.run(ask)


def _as_uploader(url: str) -> None:
    with IpfsUploader(url_to_multiaddr(url), api_key=KEY) as uploader:
        uploader.put_blocks([(raw_cid(b"block"), b"block")])


@pytest.mark.parametrize("status", [301, 302, 307, 308])
@pytest.mark.parametrize("ask", [_as_requester, _as_operator, _as_worker, _as_uploader])
def test_api_key_does_not_follow_redirect(ask: Callable[[str], None], status: int) -> None:
    with (
        _server(200) as (elsewhere, received_elsewhere),
        _server(status, elsewhere) as (root_url, received),
        pytest.raises(SwarmError),
    ):
        ask(root_url)
    tries = 2 if ask is _as_uploader else 1  # a failed upload is retried with the older protocol
    assert received == [f"Bearer {KEY}"] * tries
    assert set(received_elsewhere) <= {None}
