"""The protocol in which a worker asks a root for the private addresses from which other workers connect to it.

A netmask does not say what is reachable: a container can have a ``/32`` in a network that routes to all others. Two
workers that a root sees at different private addresses are probably in one such network.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Awaitable, Callable, Collection
from typing import Annotated, Final

import structlog
import trio
from libp2p.abc import INetStream
from libp2p.custom_types import TProtocol
from libp2p.host.basic_host import BasicHost
from libp2p.peer.id import ID
from libp2p.utils.varint import encode_varint_prefixed, read_varint_prefixed_bytes_limited
from msgspec import Meta

from swarm.peer.addresses import is_routed_privately, parse_peer_id
from swarm.peer.block_server import close_stream
from swarm.peer.patches.host import get_swarm
from swarm.system.net.interfaces import IpAddress
from swarm.wire import PeerIdText, decode, encode

log = structlog.get_logger(__name__)

PROTOCOL: Final = TProtocol("/task-swarm/private-ips/1.0.0")
#: Twice the number of peers that a worker dials.
MAX_PEERS: Final = 32
MAX_MESSAGE_BYTES: Final = 8 * 1024
TIMEOUT_S: Final = 5.0

_Request = Annotated[tuple[PeerIdText, ...], Meta(max_length=MAX_PEERS)]


def serve_private_ips(host: BasicHost, is_member: Callable[[str], Awaitable[bool]]) -> None:
    """Make a root's host respond. It tells only enrolled workers, and only about enrolled workers."""

    async def find_ip(peer: ID) -> IpAddress | None:
        for connection in get_swarm(host).get_direct_connections(peer):
            remote = connection.muxed_conn.get_remote_address()  # type: ignore[attr-defined]
            if remote is None:
                continue
            ip = ipaddress.ip_address(remote[0])
            if is_routed_privately(ip) and await is_member(str(peer)):
                return ip
        return None

    async def respond(stream: INetStream) -> None:
        with trio.fail_after(TIMEOUT_S):
            peer_ids = decode(await read_varint_prefixed_bytes_limited(stream, MAX_MESSAGE_BYTES), _Request)
            ips = {}
            if (asker_ip := await find_ip(stream.muxed_conn.peer_id)) is not None:
                for peer_id in peer_ids:
                    ip = await find_ip(parse_peer_id(peer_id))
                    if ip is not None and ip != asker_ip:  # a shared address can be a proxy's
                        ips[peer_id] = str(ip)
            await stream.write(encode_varint_prefixed(encode(ips)))
        await close_stream(stream, abruptly=False)

    host.set_stream_handler(PROTOCOL, respond)


async def fetch_private_ips(host: BasicHost, root: str, peer_ids: Collection[str]) -> dict[str, IpAddress]:
    """Ask a root about at most ``MAX_PEERS`` peers. Return nothing if it fails."""
    stream = None
    try:
        with trio.fail_after(TIMEOUT_S):
            stream = await host.new_stream(parse_peer_id(root), [PROTOCOL])
            await stream.write(encode_varint_prefixed(encode(list(peer_ids))))
            ips = decode(await read_varint_prefixed_bytes_limited(stream, MAX_MESSAGE_BYTES), dict[str, str])
        return {peer_id: ipaddress.ip_address(ip) for peer_id, ip in ips.items()}
    except Exception as exc:  # noqa: BLE001 - supervision boundary: libp2p can raise anything
        log.debug("private_ips_not_fetched", peer=root, reason=repr(exc))
        return {}
    finally:
        if stream is not None:
            await close_stream(stream, abruptly=False)
