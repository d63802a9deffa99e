"""A scriptable root on loopback for testing the worker's API client, with HTTP and WebSocket on one port."""

from __future__ import annotations

import hashlib
import secrets
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import h11
import msgspec
import trio
import trio_websocket
from trio_websocket import ConnectionClosed

from harness.patience import TEST_TIMEOUT_S
from swarm.errors import MalformedInput
from swarm.ipfs.bundle import BUNDLE_PREFIX
from swarm.protocol.poll import PollRejected, PollRequest, PollResponse
from swarm.protocol.signing import JoinLink, check_enrolment, peer_id_from_seed, sign_settings
from swarm.system.net.bind import Bind
from swarm.wire import Enrolled, Enrolment, Settings, SwarmSettings, decode, encode
from tests.fake_api import answer_challenge

PollHandler = Callable[[PollRequest], PollResponse | PollRejected | bytes | None]


class PrefixedStream(trio.abc.HalfCloseableStream):
    """A stream that first returns bytes that were already read from it."""

    def __init__(self, stream: Any, read: bytes) -> None:
        self._stream = stream
        self._read = read

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if self._read:
            read, self._read = self._read, b""
            return read
        received: bytes = await self._stream.receive_some(max_bytes)
        return received

    async def send_all(self, data: Any) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def aclose(self) -> None:
        await self._stream.aclose()


class StubServer:
    """A stub root. Tests control it by changing its attributes while it runs.

    Attributes:
        seed: The seed of the key that signs the settings.
        signature_agent: The domain for which requests to sites are signed.
        self_certified: If true, the settings say that the swarm key has signed the root's certificate.
        term: The ledger's term in the settings.
        lists_itself: If false, the settings omit this server's URL.
        refuse: Path → the status and error code to return.
        canned_responses: Path → the status and raw body to return. A redirect points to the same path.
        headers: Additional headers for every HTTP response.
        on_poll: Returns the response to a poll, or None to send nothing.
        upgrades: If false, WebSockets are blocked, as by a proxy.
        blocks: The blocks received over sessions.
        revoked: The revoked API keys.
        requested_paths: The path of every request and session.
        received_keys: Every API key received, valid or not.
    """

    def __init__(self) -> None:
        self.seed = secrets.token_bytes(32)
        self.network_id = "network-one"
        self.root_urls: tuple[str, ...] = ()
        self.signature_agent: str | None = None
        self.lists_itself = True
        self.term = 0
        self.self_certified = False
        self.refuse: dict[str, tuple[int, str]] = {}
        self.canned_responses: dict[str, tuple[int, bytes]] = {}
        self.headers: list[tuple[str, str]] = []
        self.on_poll: PollHandler = lambda poll: PollResponse(n=poll.n)
        self.upgrades = True
        self.bundles: list[bytes] = []
        self.tamper = False
        self.enrolments: list[Enrolment] = []
        self.enrolment_errors: list[str | None] = []
        self.keys: set[str] = set()
        self.revoked: set[str] = set()
        self.requested_paths: list[str] = []
        self.received_keys: set[str] = set()
        self.polls: list[PollRequest] = []
        self.posted: list[PollRequest] = []
        self.sessions: list[Any] = []
        self.closed: list[int] = []
        self.changed = trio.Event()
        self.url = ""

    @property
    def key_id(self) -> str:
        return peer_id_from_seed(self.seed)

    def link(self, *, with_key: bool = True) -> JoinLink:
        return JoinLink(url=self.url, invite="sesame", key_id=self.key_id if with_key else None)

    def notify(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    async def until(self, condition: Callable[[], bool]) -> None:
        with trio.fail_after(TEST_TIMEOUT_S):
            while not condition():
                await self.changed.wait()

    # Request handling

    async def handle(self, stream: Any) -> None:
        head = b""
        while b"\r\n\r\n" not in head:
            received = await stream.receive_some()
            if not received:
                return
            head += received
        if isinstance(stream, trio.SocketStream) and (answer := self._prove(head, stream)):
            await stream.send_all(b"HTTP/1.1 %d Proof\r\nContent-Length: %d\r\n\r\n%b" % answer)
            await self.handle(stream)
        elif b"upgrade: websocket" in head.lower() and self.upgrades:
            await self._serve_session(PrefixedStream(stream, head), head)
        else:
            await self._serve_http(stream, head)

    def _prove(self, head: bytes, stream: trio.SocketStream) -> tuple[int, int, bytes] | None:
        target = head.partition(b" ")[2].partition(b" ")[0].decode("latin-1")
        known = (key for key in self.keys | self.revoked if hashlib.sha256(key.encode()).hexdigest()[:16] in target)
        answer = answer_challenge(target, stream.socket, key=next(known, ""), seed=self.seed)
        return answer and (answer[0], len(answer[1]), answer[1])

    async def _serve_http(self, stream: Any, read: bytes) -> None:
        connection = h11.Connection(h11.SERVER)
        connection.receive_data(read)
        request: Any = None
        body = b""
        while True:
            event = connection.next_event()
            if event is h11.NEED_DATA:
                connection.receive_data(await stream.receive_some())
            elif isinstance(event, h11.Request):
                request, body = event, b""
            elif isinstance(event, h11.Data):
                body += bytes(event.data)
            elif isinstance(event, h11.EndOfMessage):
                status, payload = self._route(request, body)
                headers = [("Content-Length", str(len(payload))), ("Content-Type", "application/json")]
                headers += self.headers
                if 300 <= status < 400:
                    headers.append(("Location", request.target.decode()))
                response = h11.Response(status_code=status, headers=headers)
                await stream.send_all(
                    (connection.send(response) or b"")
                    + (connection.send(h11.Data(data=payload)) or b"")
                    + (connection.send(h11.EndOfMessage()) or b"")
                )
                self.notify()
                connection.start_next_cycle()
            else:
                return

    def _route(self, request: h11.Request, body: bytes) -> tuple[int, bytes]:
        path = request.target.decode().partition("?")[0]
        key = dict(request.headers).get(b"authorization", b"").decode().removeprefix("Bearer ")
        self.received_keys |= {key} - {""}
        self.requested_paths.append(path)
        if path in self.canned_responses:
            return self.canned_responses[path]
        if path in self.refuse:
            status, code = self.refuse[path]
            return status, refusal(code)
        if path == "/settings":
            return 200, self.settings()
        if path == "/v1/enrolments":
            return 201, self._enrol(decode(body, Enrolment))
        if key not in self.keys:
            return 401, refusal(self._rejection_code(key))
        if path == "/v1/turns":
            poll = decode(body, PollRequest)
            self.posted.append(poll)
            return 200, encode({"data": PollResponse(n=poll.n)})
        if path == "/v1/robots":
            return 200, encode({"data": {"origin": "http://site", "rules": "", "fresh_s": 60.0, "news": True}})
        return 404, b"<html>a proxy's page</html>"

    def revoke(self) -> None:
        """Revoke every key issued so far."""
        self.revoked |= self.keys
        self.keys.clear()

    def _rejection_code(self, key: str) -> str:
        return "key_revoked" if key in self.revoked else "unauthorized"

    def settings(self) -> bytes:
        settings = Settings(
            peer=None,
            ethereum=None,
            swarm=SwarmSettings(
                name="test",
                network_id=self.network_id,
                rendezvous_tag="tag",
                admission="invite",
                roots=(self.key_id,),
                doors=(self.url, *self.root_urls) if self.lists_itself else self.root_urls,
                signature_agent=self.signature_agent,
                term=self.term,
                self_certified=self.self_certified,
            ),
            challenge=secrets.token_hex(8),
        )
        body = encode(sign_settings(self.seed, encode(settings)))
        return body.replace(b"test", b"evil") if self.tamper else body

    def _enrol(self, enrolment: Enrolment) -> bytes:
        self.enrolments.append(enrolment)
        self.enrolment_errors.append(check_enrolment(enrolment, network_id=self.network_id, root_peer=self.key_id))
        key = f"key-{len(self.enrolments)}"
        self.keys.add(key)
        enrolled = Enrolled(
            api_key=key, address=enrolment.address, payout=enrolment.payout, instance=enrolment.instance
        )
        return encode({"data": enrolled})

    async def _serve_session(self, stream: PrefixedStream, head: bytes) -> None:
        key = head.partition(b"Bearer ")[2].partition(b"\r\n")[0].decode()
        self.received_keys.add(key)
        self.requested_paths.append("/v1/session")
        self.notify()
        async with trio.open_nursery() as nursery:
            request = await trio_websocket.wrap_server_stream(nursery, stream)  # type: ignore[arg-type]
            if {"/v1/session"} & (self.refuse.keys() | self.canned_responses.keys()) or key not in self.keys:
                status, code = self.refuse.get("/v1/session", (401, self._rejection_code(key)))
                status, body = self.canned_responses.get("/v1/session", (status, refusal(code)))
                await request.reject(status, body=body)
                nursery.cancel_scope.cancel()
                return
            socket = await request.accept()
            self.sessions.append(socket)
            self.notify()
            try:
                while True:
                    message = await socket.get_message()
                    if message.startswith(BUNDLE_PREFIX):
                        self.bundles.append(message)
                        continue
                    poll = decode(message, PollRequest)
                    self.polls.append(poll)
                    payload = self.on_poll(poll)
                    self.notify()
                    if payload is not None:
                        await socket.send_message(payload if isinstance(payload, bytes) else encode(payload))
            except (ConnectionClosed, MalformedInput) as exc:
                reason = getattr(exc, "reason", None)
                self.closed.append(reason.code if reason is not None else -1)
                self.notify()  # the nursery exits with the reader, after the close handshake


def refusal(code: str) -> bytes:
    return encode({"error": {"code": code, "message": f"no: {code}", "news": [1]}})


def frame(**fields: Any) -> bytes:
    return msgspec.json.encode(fields)


@asynccontextmanager
async def open_stub_server(*, tls: ssl.SSLContext | None = None, host: str = "127.0.0.1") -> AsyncIterator[StubServer]:
    server = StubServer()
    (listener,) = await trio.open_tcp_listeners(0, host=host)
    port = listener.socket.getsockname()[1]
    server.url = Bind(host=host, port=port).url(tls=tls is not None)

    async def handle(stream: Any) -> None:
        transport = stream if tls is None else trio.SSLStream(stream, tls, server_side=True, https_compatible=True)
        try:
            await server.handle(transport)
        except (trio.BrokenResourceError, trio.ClosedResourceError, h11.RemoteProtocolError):
            pass
        finally:
            await trio.aclose_forcefully(stream)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, handle, [listener])
        try:
            yield server
        finally:
            nursery.cancel_scope.cancel()
