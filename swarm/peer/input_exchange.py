"""The protocol in which a worker presents its permit for an input, and learns which blocks another worker has.

Bitswap messages have no place for a permit. The blocks themselves are then fetched over Bitswap.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio
from libp2p.abc import INetStream
from libp2p.custom_types import TProtocol
from libp2p.host.basic_host import BasicHost
from libp2p.utils.varint import encode_varint_prefixed, read_varint_prefixed_bytes_limited

from swarm.errors import UnreachableError
from swarm.peer.addresses import parse_peer_id
from swarm.peer.block_server import close_stream
from swarm.peer.input_source import InputSource
from swarm.protocol.inputs import Availability, Permit
from swarm.wire import decode, encode

PROTOCOL: Final = TProtocol("/task-swarm/inputs/1.0.0")
#: Enough for the bitmap of a file with ``MAX_DAG_BLOCKS`` blocks.
MAX_MESSAGE_BYTES: Final = 16 * 1024
#: A response may have to wait behind the blocks that the peer is sending.
TIMEOUT_S: Final = 10.0


def handle_permits(host: BasicHost, inputs: Callable[[], InputSource]) -> None:
    """Make a host respond to permits."""

    async def respond(stream: INetStream) -> None:
        with trio.fail_after(TIMEOUT_S):
            permit = decode(await read_varint_prefixed_bytes_limited(stream, MAX_MESSAGE_BYTES), Permit)
            availability = inputs().accept(str(stream.muxed_conn.peer_id), permit)
            await stream.write(encode_varint_prefixed(encode(availability)))
        await close_stream(stream, abruptly=False)

    host.set_stream_handler(PROTOCOL, respond)


async def present_permit(host: BasicHost, peer_id: str, permit: Permit) -> Availability:
    """Present a permit to a peer, and return what it has of that input.

    Raises:
        UnreachableError: The peer did not respond correctly.
    """
    stream = None
    try:
        with trio.fail_after(TIMEOUT_S):
            stream = await host.new_stream(parse_peer_id(peer_id), [PROTOCOL])
            await stream.write(encode_varint_prefixed(encode(permit)))
            return decode(await read_varint_prefixed_bytes_limited(stream, MAX_MESSAGE_BYTES), Availability)
    except Exception as exc:  # libp2p can raise anything
        raise UnreachableError(peer_id, f"cannot ask for {permit.input}: {exc!r}") from exc
    finally:
        if stream is not None:
            await close_stream(stream, abruptly=False)
