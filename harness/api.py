"""An API server in the test's event loop, with a real SQLite ledger and block store.

The harness enrols workers (``worker("alice")``) and creates requesters (``requester("carol")``). All traffic stays on
loopback.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import io
import json
import re
import resource
import socket
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import aiohttp
import attrs
from aiohttp.test_utils import TestServer

from harness.empty_ledger import write_empty_ledger
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api.http.auth import digest_of, new_key
from rendezvous.api.http.protocol import ApiRunner
from rendezvous.api.resources import ApiServer
from rendezvous.api.routes import list_routes
from rendezvous.api.spec.error_codes import refusals
from rendezvous.application import RootApplication
from rendezvous.apps.table import APPLICATIONS
from rendezvous.directory import open_directory
from rendezvous.ledger.models.admin_ops import PutKey
from rendezvous.root import open_root
from rendezvous.settings import RootSettings
from rendezvous.wiring import new_trusted_invite
from swarm import __version__
from swarm.content.manifest import Manifest, encode_manifest
from swarm.ipfs.cid import raw_cid
from swarm.model import Role
from swarm.protocol.signing import enrolment_digest, peer_id_from_seed, sign_enrolment
from swarm.wire import Hello, NewTask, encode

ROUTES = list_routes(APPLICATIONS)

HELLO = Hello(version=__version__, kinds={"noop": "1", "fetch": "1"}, slots=8)


@attrs.frozen(kw_only=True)
class Reply:
    """An API response."""

    status: int
    body: Any
    headers: Mapping[str, str]

    @property
    def data(self) -> Any:
        assert self.status < 400, self.body
        return self.body["data"]

    @property
    def code(self) -> str:
        return str(self.body["error"]["code"])


def assert_documented(method: str, path: str, reply: Reply) -> None:
    """Assert that an error response uses a code that is documented for its endpoint."""
    if reply.status < 400 or not isinstance(reply.body, dict):
        return
    for route in ROUTES:
        if route.method == method and re.fullmatch(re.sub(r"{\w+}", "[^/]+", route.path), path.partition("?")[0]):
            documented = refusals(route).get(reply.status, ())
            assert reply.code in documented, f"{reply.code} is not documented for {method} {route.path}"


@attrs.define(kw_only=True)
class Caller:
    """An HTTP client with an API key. It checks that every error it receives is documented."""

    http: aiohttp.ClientSession
    url: str
    key: str | None

    async def call(self, method: str, path: str, body: object = None, **headers: str) -> Reply:
        request_headers = {name.replace("_", "-"): value for name, value in headers.items()}
        if self.key is not None:
            request_headers.setdefault("Authorization", f"Bearer {self.key}")
        raw = None if body is None else io.BytesIO(body if isinstance(body, bytes) else encode(body))
        async with (
            asyncio.timeout(TEST_TIMEOUT_S),
            self.http.request(method, self.url + path, data=raw, headers=request_headers) as response,
        ):
            content = await response.read()
            is_json = response.content_type == "application/json"
            body = json.loads(content) if is_json else content
            reply = Reply(status=response.status, body=body, headers=response.headers)
            assert_documented(method, path, reply)
            return reply

    async def get(self, path: str, **headers: str) -> Reply:
        return await self.call("GET", path, **headers)

    async def post(self, path: str, body: object = None, **headers: str) -> Reply:
        return await self.call("POST", path, body, **headers)


@attrs.define(kw_only=True)
class Worker(Caller):
    """An enrolled test worker."""

    address: str
    instance: str
    eth_key: bytes
    seed: bytes
    boot: str = "boot-0001"
    n: int = 0

    def build_poll(self, **fields: Any) -> dict[str, Any]:
        self.n += 1
        poll = {"boot": self.boot, "n": self.n, "free": 8, **fields}
        if self.n == 1:
            poll.setdefault("hello", HELLO)
        return poll

    async def poll(self, **fields: Any) -> Any:
        """Poll once over HTTP and return the response data."""
        return (await self.post("/v1/turns", self.build_poll(**fields))).data

    def manifest(self, task: str, **changes: Any) -> bytes:
        return encode_manifest(Manifest(**{"task": task, "worker": self.address, "kind": "noop", **changes}))

    def done(self, grant: Mapping[str, Any], **changes: Any) -> dict[str, Any]:
        body = self.manifest(grant["task"]["id"], **changes)
        return {"task": grant["task"]["id"], "fence": grant["fence"], "cid": raw_cid(body), "manifest": body}


@attrs.define(kw_only=True)
class ApiHarness:
    """A running API server and its test clients."""

    server: ApiServer
    url: str
    http: aiohttp.ClientSession
    operator: Caller

    @property
    def anyone(self) -> Caller:
        return Caller(http=self.http, url=self.url, key=None)

    async def requester(self, name: str) -> Caller:
        key = new_key(Role.REQUESTER)
        await self.server.ledger.call(PutKey(digest=digest_of(key), role=Role.REQUESTER, owner=name))
        return Caller(http=self.http, url=self.url, key=key)

    async def stall_until_disconnected(self, call: str, key: str) -> None:
        """Request a large response without reading it, and wait for the server to disconnect."""
        host, port = self.url.removeprefix("http://").split(":")
        loop = asyncio.get_running_loop()
        with socket.socket() as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            sock.setblocking(False)
            await loop.sock_connect(sock, (host, int(port)))
            await loop.sock_sendall(sock, f"{call} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {key}\r\n\r\n".encode())
            async with asyncio.timeout(TEST_TIMEOUT_S):
                while True:
                    try:
                        sock.send(b"\r")
                    except ConnectionError:
                        return
                    await asyncio.sleep(0.05)

    def enrolment(self, name: str, challenge: str, **changes: Any) -> tuple[dict[str, Any], bytes, bytes]:
        from eth_account import Account

        eth_key = hashlib.sha256(f"eth {name}".encode()).digest()
        seed = hashlib.sha256(f"peer {name}".encode()).digest()
        address = Account.from_key(eth_key).address
        signed = {
            "challenge": challenge, "address": address, "payout": address, "instance": f"instance-{name}", **changes
        }  # fmt: skip
        digest = enrolment_digest(
            network_id=self.server.publisher.charter.network_id,
            root_peer=self.server.publisher.key_id,
            **{key: signed[key] for key in ("challenge", "address", "payout", "instance")},
        )
        signature, peer_signature = sign_enrolment(eth_key, seed, digest)
        request = {
            "peer_id": peer_id_from_seed(seed), "signature": signature, "peer_signature": peer_signature, **signed
        }  # fmt: skip
        return request, eth_key, seed

    async def challenge(self) -> str:
        return str((await self.anyone.get("/settings")).body["data"]["challenge"])

    async def worker(self, name: str, **changes: Any) -> Worker:
        request, eth_key, seed = self.enrolment(name, self.server.publisher.new_challenge(), **changes)
        enrolled = (await self.anyone.post("/v1/enrolments", request)).data
        return Worker(
            http=self.http,
            url=self.url,
            key=enrolled["api_key"],
            address=enrolled["address"],
            instance=enrolled["instance"],
            eth_key=eth_key,
            seed=seed,
        )

    async def trusted_worker(self, name: str) -> Worker:
        """Enrol a worker whose rows the root does not compare with its pages."""
        secret, op = new_trusted_invite(expires_in_s=600)
        await self.server.ledger.call(op)
        return await self.worker(name, invite=secret)

    async def submit(self, caller: Caller, number: int = 1, **task: Any) -> list[str]:
        """Submit tasks, each for a different host so that rate limits do not delay them."""
        tasks = [NewTask(**{"kind": "noop", "urls": (f"http://h{n}.example/",), **task}) for n in range(number)]
        response = (await caller.post("/v1/tasks", {"tasks": tasks})).data
        return [entry["id"] for entry in response["tasks"]]


class ApiTestServer(TestServer):
    """A test server that uses the root's own runner."""

    async def _make_runner(self, **kwargs: Any) -> ApiRunner:
        return ApiRunner(self.app, **kwargs)


@contextlib.asynccontextmanager
async def running_api(
    tmp_path: Path, *, applications: Sequence[RootApplication] = APPLICATIONS, **settings: Any
) -> AsyncIterator[ApiHarness]:
    """Start an API server. By default, it has no peer and admits any worker."""
    root_settings = RootSettings(data=tmp_path / "root", **{"p2p": False, "admission": "open", **settings})
    if root_settings.ledger is None and not root_settings.data.exists():
        with open_directory(root_settings.data, name=root_settings.name):
            write_empty_ledger(root_settings.data / "ledger.sqlite")
    async with contextlib.AsyncExitStack() as stack:
        opened = await stack.enter_async_context(open_root(root_settings, applications, stop=asyncio.Event()))
        if opened.peer is not None:
            await opened.peer.ready()
        test_server = ApiTestServer(opened.app)
        await stack.enter_async_context(test_server)
        http = await stack.enter_async_context(aiohttp.ClientSession())
        url = str(test_server.make_url("")).rstrip("/")
        operator = Caller(http=http, url=url, key=opened.directory.operator_key())
        yield ApiHarness(server=opened.server, url=url, http=http, operator=operator)
        await opened.server.sessions.close_all()


@contextlib.contextmanager
def full_disk(directory: Path) -> Iterator[None]:
    """Simulate a full disk: the ledger's write-ahead log cannot grow, but reads still work."""
    (log,) = directory.rglob("ledger*-wal")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (log.stat().st_size, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
