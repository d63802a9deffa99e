"""A key goes to a loopback port only if the root is there, or at the other end of a tunnel."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest

import swarm
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PLAIN_HTTP, Root, Scene, noop, run, until
from swarm.client import Client
from swarm.errors import ApiUnreachable, IpfsUnreachable, SwarmError
from swarm.ipfs.cid import raw_cid
from swarm.protocol.root_proof import PROOF_PATH, create_proof
from swarm.protocol.signing import parse_join_link, verify_settings
from swarm.queue.api_queue import open_api_queue
from swarm.system.net.certificates import trust_certificates
from swarm.wire import encode
from swarm.worker.api.credentials import read_membership
from swarm.worker.api.trust import RootTrust
from swarm.worker.outbox.ipfs_address import Destination
from tests.acceptance.proxy import Proxy, Verdict

pytestmark = pytest.mark.slow

NO_P2P = ("--p2p", "off")
Respond = Callable[[BaseHTTPRequestHandler], tuple[int, bytes]]


@contextlib.contextmanager
def serve(port: int, respond: Respond) -> Iterator[tuple[str, list[str]]]:
    """Run another HTTP server, and yield its URL and the requests that it receives."""
    requests: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            requests.append(f"{self.requestline}\n{self.headers}{body!r}")
            status, content = respond(self)
            self.wfile.write(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%b" % (status, len(content), content))

        do_POST = do_GET

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", port), Handler) as server:
        server.handle_error = lambda *_: None  # a client may disconnect at any time
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", requests
        finally:
            server.shutdown()
            thread.join()


def imitate(root: Root) -> Respond:
    """Replay the root's settings. Answer challenges in turn with an error, an old proof and another swarm's proof."""
    settings = httpx.get(f"{root.url}/settings").content
    old_proof = httpx.get(f"{root.url}{PROOF_PATH}?nonce=old").content
    challenges = 0

    def respond(request: BaseHTTPRequestHandler) -> tuple[int, bytes]:
        nonlocal challenges
        if not request.path.startswith(PROOF_PATH):
            return 200, settings
        challenges += 1
        nonce = dict(parse_qsl(urlsplit(request.path).query))["nonce"]
        ends = (request.client_address, request.connection.getsockname())
        own_proof = encode({"data": create_proof(nonce, *ends, seed=bytes(32), key_digest=None)})
        return [(404, b""), (200, old_proof), (200, own_proof)][challenges % 3]

    return respond


def upload(url: str, api_key: str, settings: bytes) -> None:
    """Upload a block through the IPFS API, as a worker does."""
    member = SimpleNamespace(
        url=url,
        api_key=api_key,
        settings=verify_settings(settings, key_id=None)[0],
        trust=RootTrust(trust_certificates()),
    )
    with Destination(SimpleNamespace(member=member)).open_uploader() as uploader:
        uploader.put_blocks([(raw_cid(b"block"), b"block")])


def test_server_on_a_stopped_roots_port_gets_no_secret(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    root = scene.root(*NO_P2P)
    alice = scene.worker(root, *NO_P2P, name="alice")
    worker_key = until(lambda: read_membership(alice.data), "the saved key").api_key
    settings = httpx.get(f"{root.url}/settings").content
    connected = scene.closing.enter_context(Client(root.url, root.operator_key, patience_s=0))
    connected.account()
    respond = imitate(root)
    profile = {"SWARM_PROFILE": str(scene.directory / "profile.json")}
    monkeypatch.setenv("SWARM_URL", root.url)
    monkeypatch.setenv("SWARM_KEY", root.operator_key)
    root.kill()

    with serve(root.port, respond) as (_, requests):
        until(lambda: len(requests) >= 6, "the worker's retries", guard=[alice.process])
        alice.kill()
        for _ in range(3):
            with pytest.raises(ApiUnreachable, match="did not prove"):  # a running pool waits after this error
                connected.account()
        for _ in range(3):
            with pytest.raises(IpfsUnreachable, match="did not prove"):
                upload(root.url, worker_key, settings)
        for _ in range(3):
            with pytest.raises(ApiUnreachable, match="did not prove"):
                open_api_queue(root.join_link, key=None, worker=scene.directory / "queue", kinds=())
        with pytest.raises(SwarmError), swarm.Pool() as pool:
            pool.submit(abs, -1).result(TEST_TIMEOUT_S)
        for command in (
            ("swarm", "ls"),
            ("swarm", "doctor"),
            ("swarm-root", "history", "--data", str(root.data)),
            ("swarm", "doctor", "--data", str(alice.data)),
        ):
            count = len(requests)
            assert run(*command, env=profile).returncode != 0, command
            assert len(requests) > count, command

    for secret in (root.operator_key, worker_key, parse_join_link(root.join_link).invite, "Bearer"):
        assert not [request for request in requests if secret in request]


def test_tunnel_works_and_cannot_read_keys(scene: Scene) -> None:
    root = scene.root(*NO_P2P)
    seen = bytearray()

    def record(chunk: bytes) -> Verdict:
        seen.extend(chunk)
        return Verdict.FORWARD

    with Proxy((root.host, root.port), on_upstream=record) as tunnel:
        url = tunnel.link(root.url)
        alice = scene.worker(root, *NO_P2P, name="alice", link=tunnel.link(root.join_link))
        job = root.api.submit([noop(size=1_500_000)])["job"]  # too large for the session
        root.api.wait_done(job, guard=[alice.process])
        with Client(url, root.operator_key) as client:
            assert client.job(job).counts["completed"] == 1
        worker_key = read_membership(alice.data).api_key
        upload(url, worker_key, httpx.get(f"{url}/settings").content)

    assert len(seen) > 1_500_000
    for secret in (root.operator_key, worker_key, parse_join_link(root.join_link).invite):
        assert secret.encode() not in seen


def test_plain_proxy_gets_a_key_only_if_it_is_trusted(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    root = scene.root(*NO_P2P)

    def forward(request: BaseHTTPRequestHandler) -> tuple[int, bytes]:
        response = httpx.get(root.url + request.path, headers=dict(request.headers))
        return response.status_code, response.content

    with serve(0, forward) as (url, requests), Client(url, root.operator_key) as client:
        with pytest.raises(ApiUnreachable, match="could read the key") as refused:
            client.account()
        assert "export SWARM_PLAIN_HTTP=on" in refused.value.hint
        with pytest.raises(ApiUnreachable, match="could read the key"):
            open_api_queue(root.join_link.replace(root.url, url), key=None, worker=scene.directory / "queue", kinds=())
        assert all(request.startswith(("GET /settings", f"GET {PROOF_PATH}")) for request in requests)

        for name, value in PLAIN_HTTP.items():
            monkeypatch.setenv(name, value)
        assert client.account().owner == "operator"
        link = root.join_link.replace(root.url, url).partition("#")[0] + f"#{parse_join_link(root.join_link).invite}"
        with pytest.raises(SwarmError, match="no key ID"):
            open_api_queue(link, key=None, worker=scene.directory / "other", kinds=())
