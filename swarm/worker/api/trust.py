"""A worker's verification of the root: by its certificate, or by its proof at a plain loopback URL."""

from __future__ import annotations

import contextlib
import ssl
from urllib.parse import urlsplit

import h11
import trio

from swarm.protocol.root_proof import MAX_PROOF_BYTES, START_TLS, Challenge, report_relayed
from swarm.system.net.plain_http import allows_plain_http


class RootTrust:
    """The means by which all of a worker's connections verify a root.

    A worker learns from its link that the root has its own certificate, or else from the root. It then
    accepts only the swarm key until it exits, so that not even a server with a CA's certificate receives a secret.

    Attributes:
        context: The TLS context for the next connection.
        key_id: The swarm key, if ``context`` trusts nothing else.
        proof_key_id: The swarm key with which a root on loopback must prove itself. Until it is set, no root can.
    """

    def __init__(self, context: ssl.SSLContext) -> None:
        self.context = context
        self.key_id: str | None = None
        self.proof_key_id: str | None = None

    def pin(self, key_id: str) -> None:
        """Accept only certificates that this key has signed from now on."""
        from swarm.protocol.root_certificate import trust_swarm_key  # slow to import

        self.context = trust_swarm_key(key_id)
        self.key_id = key_id

    async def connect_on_loopback(self, url: str) -> trio.SocketStream | trio.SSLStream:
        """Return a connection to a plain loopback URL that may carry secrets (see ``swarm.protocol.root_proof``).

        Raises:
            RootUnproven: The server is not the root, or a proxy could read the connection.
            OSError, trio.BrokenResourceError: The connection failed.
        """
        async with contextlib.AsyncExitStack() as cleanup:
            stream = await cleanup.enter_async_context(await _dial(url))
            challenge = Challenge(url, stream.socket, key_id=self.proof_key_id)
            body, is_reusable = await _exchange(stream, challenge.request)
            proof = challenge.verify(body)
            if challenge.is_direct(proof) and is_reusable:
                cleanup.pop_all()
                return stream
        if allows_plain_http():
            return await _dial(url)
        return await _start_tls(url, proof.key_id)


async def _dial(url: str) -> trio.SocketStream:
    parts = urlsplit(url)
    return await trio.open_tcp_stream(parts.hostname or "", parts.port or 80)


async def _exchange(stream: trio.SocketStream, request: bytes) -> tuple[bytes, bool]:
    """Send a request. Return the response's body, and whether the server keeps the connection open."""
    http = h11.Connection(h11.CLIENT)
    http.send(h11.Request(method="GET", target="/", headers=[("Host", "root")]))  # h11 only parses the response
    http.send(h11.EndOfMessage())
    await stream.send_all(request)
    body = b""
    with contextlib.suppress(h11.RemoteProtocolError):
        while len(body) <= MAX_PROOF_BYTES:
            event = http.next_event()
            if event is h11.NEED_DATA:
                http.receive_data(await stream.receive_some())
            elif isinstance(event, h11.Data):
                body += event.data
            elif isinstance(event, h11.EndOfMessage):
                return body, http.their_state is h11.DONE
    raise trio.BrokenResourceError("the server disconnected, or sent an invalid response")


async def _start_tls(url: str, key_id: str) -> trio.SSLStream:
    from swarm.protocol.root_certificate import trust_swarm_key  # slow to import

    async with contextlib.AsyncExitStack() as cleanup:
        tcp = await cleanup.enter_async_context(await _dial(url))
        await tcp.send_all(START_TLS)
        stream = trio.SSLStream(tcp, trust_swarm_key(key_id), https_compatible=True)
        try:
            await stream.do_handshake()
        except trio.BrokenResourceError:
            raise report_relayed(url) from None
        cleanup.pop_all()
        return stream
