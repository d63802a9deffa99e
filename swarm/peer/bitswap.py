"""A Bitswap 1.2 client. Incoming wants are passed to ``block_server``.

py-libp2p's implementation cannot serve Kubo, because it responds on a stream that Kubo never reads. It also stores
unsolicited blocks and stalls for seconds. This client accepts a block only from the peer that it was requested from,
and verifies it against its CID first.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from contextlib import asynccontextmanager
from typing import Final

import attrs
import trio
from libp2p.abc import INetStream
from libp2p.bitswap.pb.bitswap_pb2 import Message
from libp2p.host.basic_host import BasicHost
from libp2p.io.exceptions import IncompleteReadError
from libp2p.network.stream.exceptions import StreamError
from libp2p.peer.id import ID
from libp2p.utils.varint import encode_varint_prefixed, read_varint_prefixed_bytes_limited

from swarm.errors import MalformedInput, UnreachableError
from swarm.ipfs.cid import MAX_BLOCK_BYTES, cid_bytes, cid_from_bytes, parse_cid
from swarm.ipfs.walk import FileWalk
from swarm.model import Cid
from swarm.peer.addresses import parse_peer_id
from swarm.peer.block_server import (
    MAX_WANTS_PER_PEER,
    PROTOCOLS,
    WRITE_TIMEOUT_S,
    BlockServer,
    GetBlockFor,
    close_stream,
)
from swarm.peer.input_source import InputSource, NoInputs

#: The limit for a peer with no outstanding requests, which may send only wants. 1,024 wants take 60 KiB.
MAX_WANTS_MESSAGE_BYTES: Final = 256 * 1024
#: The limit for a peer with outstanding requests: one block, its CID prefix and some wants.
MAX_BLOCK_MESSAGE_BYTES: Final = MAX_BLOCK_BYTES + 64 * 1024
#: Limits the hashing work per message.
MAX_BLOCKS_PER_MESSAGE: Final = 64
#: Kubo opens and closes one stream per burst of wants.
MAX_STREAMS_PER_PEER: Final = 16
#: The number of blocks in flight per file (16 MB), so that the sender never waits for the next want.
PREFETCH_BLOCKS: Final = 16
#: A block may still arrive this long after its request was abandoned, without penalty for the sender.
LATE_BLOCK_GRACE_S: Final = WRITE_TIMEOUT_S


@attrs.define(eq=False)
class _BlockRequest:
    """A request for one block from one peer. ``block`` stays None if the peer does not have it.

    Attributes:
        presence_known: set on HAVE, on DONT_HAVE, or when the block arrives.
        finished: set on DONT_HAVE, or when the block arrives.
    """

    presence_known: trio.Event = attrs.field(factory=trio.Event)
    finished: trio.Event = attrs.field(factory=trio.Event)
    has: bool = False
    block: bytes | None = None
    waiters: int = 0

    def update(self, *, has: bool, block: bytes | None = None) -> None:
        self.has = has
        self.presence_known.set()
        if block is not None or not has:
            self.block = block
            self.finished.set()


class Bitswap:
    """A host's Bitswap client and server. Blocks are served only while ``run`` is running.

    Args:
        host: the libp2p host.
        may_have: checks whether a peer may fetch local blocks.
        get: reads a local block for a peer, or returns None.
        misbehaved: called when a peer violates the protocol.
        inputs: returns the inputs to serve.
    """

    def __init__(
        self,
        host: BasicHost,
        *,
        may_have: Callable[[str], bool],
        get: GetBlockFor,
        misbehaved: Callable[[str, str], None],
        inputs: Callable[[], InputSource] = NoInputs,
    ) -> None:
        self._host = host
        self._misbehaved = misbehaved
        self._server = BlockServer(host, may_have=may_have, get=get, inputs=inputs)
        self._requests: dict[tuple[ID, bytes], _BlockRequest] = {}
        self._sessions: Counter[ID] = Counter()
        #: The end of the grace period for each peer whose session has closed.
        self._late_until: dict[ID, float] = {}
        self._streams: Counter[ID] = Counter()
        for protocol in PROTOCOLS:
            host.set_stream_handler(protocol, self._receive)

    async def run(self) -> None:
        """Serve blocks until cancelled."""
        await self._server.run()

    async def _receive(self, stream: INetStream) -> None:
        """Read an inbound stream until it ends. ``patches.host`` catches parse errors and penalises the peer."""
        peer = stream.muxed_conn.peer_id
        if self._streams[peer] >= MAX_STREAMS_PER_PEER:
            await stream.reset()
            return
        self._streams[peer] += 1
        try:
            while True:
                limit = MAX_BLOCK_MESSAGE_BYTES if self._expects_blocks_from(peer) else MAX_WANTS_MESSAGE_BYTES
                message = Message()
                message.ParseFromString(await read_varint_prefixed_bytes_limited(stream, limit))
                self._handle_blocks(peer, message)
                self._server.handle_wantlist(peer, message.wantlist)
        except (StreamError, IncompleteReadError):
            return  # end of stream
        finally:
            self._streams[peer] -= 1
            if not self._streams[peer]:
                del self._streams[peer]

    def _expects_blocks_from(self, peer: ID) -> bool:
        return bool(self._sessions[peer]) or trio.current_time() < self._late_until.get(peer, 0.0)

    def _handle_blocks(self, peer: ID, message: Message) -> None:
        """Deliver blocks to their waiters, and drop those that were not requested from this peer."""
        for presence in message.blockPresences[:MAX_WANTS_PER_PEER]:
            request = self._requests.get((peer, bytes(presence.cid)[-32:]))
            if request is not None and not request.finished.is_set():
                request.update(has=presence.type == Message.BlockPresenceType.Have)
        if not self._expects_blocks_from(peer):
            if message.payload or message.blocks:
                self._misbehaved(str(peer), "unsolicited block")
            return
        for payload in message.payload[:MAX_BLOCKS_PER_MESSAGE]:
            self._handle_block(peer, payload.prefix, payload.data)

    def _handle_block(self, peer: ID, prefix: bytes, data: bytes) -> None:
        digest = hashlib.sha256(data).digest()
        request = self._requests.get((peer, digest))
        if request is not None and not request.finished.is_set() and _is_cid(bytes(prefix) + digest):
            request.update(has=True, block=data)

    async def fetch_block(self, peer_id: str, cid: Cid, *, timeout_s: float) -> bytes:
        """Fetch one block from a peer.

        Args:
            peer_id: the peer, which is dialled if necessary and allowed.
            cid: the block's CID.
            timeout_s: the total timeout.

        Returns:
            The block, verified against its CID.

        Raises:
            UnreachableError: the peer did not respond or does not have the block.
            MalformedInput: the CID or peer ID is invalid.
        """
        (request,) = (await self._request(peer_id, [cid], timeout_s=timeout_s)).values()
        if request.block is not None:
            return request.block
        if request.finished.is_set():
            raise UnreachableError(peer_id, f"does not have {cid} or will not serve it")
        raise UnreachableError(peer_id, f"did not send {cid} within {timeout_s} s")

    async def fetch_blocks(self, peer_id: str, cids: Collection[Cid], *, timeout_s: float) -> dict[Cid, bytes]:
        """Request several blocks from a peer at once, and return those that arrive in time.

        Raises:
            UnreachableError: the request could not be sent.
            MalformedInput: a CID or the peer ID is invalid.
        """
        requests = await self._request(peer_id, cids, timeout_s=timeout_s)
        return {cid: request.block for cid, request in requests.items() if request.block is not None}

    async def has_blocks(
        self, peer_id: str, cids: Collection[Cid], *, timeout_s: float
    ) -> tuple[dict[Cid, bytes], list[Cid]]:
        """Query which of these blocks a peer has.

        Returns:
            The small blocks that the peer sent immediately, and the CIDs of the others that it has.

        Raises:
            UnreachableError: the request could not be sent.
            MalformedInput: a CID or the peer ID is invalid.
        """
        requests = await self._request(peer_id, cids, presence_only=True, timeout_s=timeout_s)
        sent = {cid: request.block for cid, request in requests.items() if request.block is not None}
        return sent, [cid for cid, request in requests.items() if request.has and cid not in sent]

    async def _request(
        self, peer_id: str, cids: Collection[Cid], *, presence_only: bool = False, timeout_s: float
    ) -> dict[Cid, _BlockRequest]:
        """Send one want list, and wait for all responses or the timeout."""
        async with self._open_session(peer_id) as session:
            with trio.move_on_after(timeout_s):
                await session.send_wants(cids, presence_only=presence_only)
                for request in session.requests.values():
                    await (request.presence_known if presence_only else request.finished).wait()
            return dict(session.requests)

    @asynccontextmanager
    async def _open_session(self, peer_id: str) -> AsyncIterator[_Session]:
        """Open a session, during which blocks from this peer are accepted."""
        peer = parse_peer_id(peer_id)
        session = _Session(self._host, peer, self._requests)
        self._sessions[peer] += 1
        try:
            yield session
        finally:
            self._sessions[peer] -= 1
            if not self._sessions[peer]:
                del self._sessions[peer]
            now = trio.current_time()
            self._late_until = {other: until for other, until in self._late_until.items() if now < until}
            self._late_until[peer] = now + LATE_BLOCK_GRACE_S
            await session.close()

    async def fetch(self, peer_id: str, cid: Cid, *, max_bytes: int, timeout_s: float) -> bytes:
        """Fetch a raw block or a complete UnixFS file from a peer.

        Args:
            peer_id: the peer.
            cid: the root CID.
            max_bytes: the size limit, checked against the declared size before downloading.
            timeout_s: the total timeout.

        Raises:
            UnreachableError: the peer timed out or lacks a block.
            MalformedInput: the content is too large, has more than ``MAX_DAG_BLOCKS`` blocks, or is not a file.
        """
        walk = FileWalk(cid, max_bytes=max_bytes)
        parts = []
        with trio.move_on_after(timeout_s):
            async with self._open_session(peer_id) as session:
                while (wanted := walk.wanted) is not None:
                    ahead = [part for part in walk.ahead(PREFETCH_BLOCKS) if part not in session.requests]
                    if wanted in ahead or len(ahead) >= PREFETCH_BLOCKS // 2:
                        await session.send_wants(ahead)
                    request = session.requests[wanted]
                    await request.finished.wait()
                    if request.block is None:
                        raise UnreachableError(peer_id, f"does not have {wanted} or will not serve it")
                    parts.append(walk.feed(request.block))
                    if wanted not in walk.ahead(PREFETCH_BLOCKS):  # a file may repeat a block
                        session.discard(wanted)
                return b"".join(parts)
        raise UnreachableError(peer_id, f"did not send {cid} within {timeout_s} s")


class _Session:
    """A set of requests to one peer over one stream.

    Args:
        host: the libp2p host.
        peer: the remote peer.
        all_requests: the host's outstanding requests, which concurrent sessions share.
    """

    def __init__(self, host: BasicHost, peer: ID, all_requests: dict[tuple[ID, bytes], _BlockRequest]) -> None:
        self.requests: dict[Cid, _BlockRequest] = {}
        self._host = host
        self._peer = peer
        self._all_requests = all_requests
        self._stream: INetStream | None = None

    async def send_wants(self, cids: Collection[Cid], *, presence_only: bool = False) -> None:
        """Request blocks, or only their presence, in one message.

        Raises:
            UnreachableError: the message could not be sent.
        """
        for cid in cids:
            request = self.requests[cid] = self._all_requests.setdefault(
                (self._peer, parse_cid(cid).digest), _BlockRequest()
            )
            request.waiters += 1
        try:
            if self._stream is None:
                self._stream = await self._host.new_stream(self._peer, list(PROTOCOLS))
            await self._stream.write(encode_varint_prefixed(_encode_wants(cids, presence_only=presence_only)))
        except Exception as exc:
            raise UnreachableError(str(self._peer), f"cannot request {next(iter(cids))}: {exc}") from exc

    def discard(self, cid: Cid) -> None:
        """Stop waiting for a block."""
        request = self.requests.pop(cid)
        request.waiters -= 1
        if not request.waiters:
            self._all_requests.pop((self._peer, parse_cid(cid).digest), None)

    async def close(self) -> None:
        for cid in [*self.requests]:
            self.discard(cid)
        if self._stream is not None:
            await close_stream(self._stream, abruptly=False)


def _is_cid(data: bytes) -> bool:
    try:
        cid_from_bytes(data)
    except MalformedInput:
        return False
    return True


def _encode_wants(cids: Iterable[Cid], *, presence_only: bool) -> bytes:
    message = Message()
    kind = Message.Wantlist.WantType.Have if presence_only else Message.Wantlist.WantType.Block
    for cid in cids:
        message.wantlist.entries.add(block=cid_bytes(cid), priority=1, wantType=kind, sendDontHave=True)
    return message.SerializeToString()
