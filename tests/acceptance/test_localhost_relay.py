"""A local worker whose ``localhost`` has two addresses: the root's, and one on which a relay listens."""

from __future__ import annotations

import contextlib
import socket
from functools import partial
from typing import Any

import pytest
import trio

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene
from swarm import __version__
from swarm.protocol.identity import open_identity
from swarm.protocol.poll import PollRequest
from swarm.protocol.signing import JoinLink
from swarm.wire import Hello
from swarm.worker.api.connection import open_connection

ROOT_HOST = "127.0.0.1"
RELAY_HOST = "127.0.0.2"  # stands in for ::1, which some test machines lack


class Resolver(trio.abc.HostnameResolver):
    """Resolves every name to the relay's address, as if that one accepted a connection first."""

    async def getaddrinfo(self, host: Any, port: Any, *_: Any, **__: Any) -> Any:
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (RELAY_HOST, port))]

    async def getnameinfo(self, sockaddr: Any, flags: int) -> Any:
        raise NotImplementedError


async def relay(port: int, seen: bytearray, client: trio.SocketStream) -> None:
    """Forward a connection to the root, and record both directions."""

    async def forward(source: trio.SocketStream, target: trio.SocketStream) -> None:
        with contextlib.suppress(trio.BrokenResourceError):
            async for data in source:
                seen.extend(data)
                await target.send_all(data)
        nursery.cancel_scope.cancel()

    async with await trio.open_tcp_stream(ROOT_HOST, port) as root, trio.open_nursery() as nursery:
        nursery.start_soon(forward, client, root)
        nursery.start_soon(forward, root, client)


@pytest.mark.slow
def test_relay_on_another_address_of_localhost_never_sees_the_api_key(scene: Scene) -> None:
    root = scene.root("--p2p", "off")
    directory = scene.directory / "alice"
    identity = scene.closing.enter_context(open_identity(directory))
    link = JoinLink(url=f"http://localhost:{root.port}", invite=None, key_id=None)
    join = partial(
        open_connection, link, identity, Hello(version=__version__, kinds={"noop": "1"}), directory=directory
    )
    seen = bytearray()

    async def work() -> None:
        async with join() as connection:
            await connection.poll(PollRequest(boot="first", n=1, free=1))

        async with join() as restarted:
            await restarted.poll(PollRequest(boot="second", n=1, free=1))
        assert restarted.member.api_key == connection.member.api_key
        assert b"GET /settings" in seen
        assert connection.member.api_key.encode() not in seen

    async def main() -> None:
        trio.socket.set_custom_hostname_resolver(Resolver())
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(trio.serve_tcp, partial(relay, root.port, seen), root.port, host=RELAY_HOST))
            with trio.fail_after(TEST_TIMEOUT_S):
                await work()
            nursery.cancel_scope.cancel()

    trio.run(main)
