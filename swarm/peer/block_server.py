"""A Bitswap 1.2 server that sends blocks to authorised peers and DONT_HAVE to all others.

Memory use is bounded by limits on wants per peer, total wants and blocks in flight. Excess wants get an immediate
DONT_HAVE, if requested, so that the peer can try elsewhere. Responses use a new outbound stream, because Kubo never
reads the stream that it opened.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Any, Final

import attrs
import structlog
import trio
from libp2p.abc import INetStream
from libp2p.bitswap.pb.bitswap_pb2 import Message
from libp2p.custom_types import TProtocol
from libp2p.host.basic_host import BasicHost
from libp2p.peer.id import ID
from libp2p.utils.varint import encode_varint_prefixed

from swarm.errors import MalformedInput
from swarm.ipfs.cid import cid_bytes, cid_from_bytes
from swarm.model import Cid
from swarm.peer.input_source import InputSource, NoInputs
from swarm.system.process.logs import LineBudget

log = structlog.get_logger(__name__)

GetBlock = Callable[[Cid], Awaitable[bytes | None]]
GetBlockFor = Callable[[str, Cid], Awaitable[bytes | None]]

PROTOCOLS: Final = (TProtocol("/ipfs/bitswap/1.2.0"), TProtocol("/ipfs/bitswap/1.1.0"))
#: The same limit as Kubo's. The total for all peers takes about 4 MB.
MAX_WANTS_PER_PEER: Final = 1024
MAX_WANTS: Final = 16 * MAX_WANTS_PER_PEER
#: Blocks being read or sent, at most 64 MiB in total. Each peer gets two, so that reading overlaps sending.
MAX_BLOCKS_IN_FLIGHT: Final = 32
MAX_PEERS_SERVED: Final = 128
#: The share of those peers that may be unauthorised, and only receive DONT_HAVE.
MAX_UNAUTHORISED_PEERS: Final = 32
#: A block up to this size is sent in response to WANT_HAVE. This saves a round trip (20 of 40 ms), and duplicates from
#: several peers are cheap.
MAX_EAGER_BLOCK_BYTES: Final = 64 * 1024
MAX_PRESENCES_PER_MESSAGE: Final = 256
#: The timeout for sending a block: 2 MiB at 35 kB/s. yamux detects a fully stalled reader within 5 s.
WRITE_TIMEOUT_S: Final = 60.0
#: The response stream is closed after this long without wants.
IDLE_TIMEOUT_S: Final = 30.0
CLOSE_TIMEOUT_S: Final = 1.0
#: The rate limit for logging slow readers, because peer IDs cost nothing to create.
MAX_LOG_LINES: Final = 10
LOG_WINDOW_S: Final = 60.0


@attrs.frozen
class _Want:
    """The options of a want list entry."""

    presence_only: bool
    send_dont_have: bool


@attrs.define(eq=False)
class _PeerQueue:
    """One peer's pending wants, and the number of blocks being sent to it."""

    wants: OrderedDict[Cid, _Want] = attrs.field(factory=OrderedDict)
    #: The raw CIDs of wants that were invalid or over a limit.
    rejected: list[bytes] = attrs.field(factory=list)
    in_flight: int = 0
    woken: trio.Event = attrs.field(factory=trio.Event)

    def wake(self) -> None:
        self.woken.set()
        self.woken = trio.Event()


class BlockServer:
    """A host's Bitswap server, active while ``run`` is running.

    Args:
        host: the libp2p host.
        may_have: checks whether a peer may fetch local blocks.
        get: reads a local block for a peer, or returns None.
        inputs: returns the inputs to serve. They need a permit, whatever ``may_have`` says.
    """

    def __init__(
        self,
        host: BasicHost,
        *,
        may_have: Callable[[str], bool],
        get: GetBlockFor,
        inputs: Callable[[], InputSource] = NoInputs,
    ) -> None:
        self._inputs = inputs
        self._host = host
        self._may_have = may_have
        self._get = get
        self._queues: dict[ID, _PeerQueue] = {}
        self._in_flight = trio.Semaphore(MAX_BLOCKS_IN_FLIGHT)
        self._log_budget = LineBudget(MAX_LOG_LINES, per_s=LOG_WINDOW_S, clock=trio.current_time)
        # The capacity equals the maximum number of queues, so sending never blocks or fails.
        self._new, self._to_serve = trio.open_memory_channel[tuple[ID, _PeerQueue]](MAX_PEERS_SERVED)

    async def run(self) -> None:
        """Serve each peer in its own task until cancelled."""
        async with trio.open_nursery() as nursery:
            async for peer, queue in self._to_serve:
                nursery.start_soon(self._serve, peer, queue)

    def handle_wantlist(self, peer: ID, wanted: Any) -> None:
        """Apply the additions and cancellations in a peer's ``Message.Wantlist``."""
        queue = self._queues.get(peer)
        if queue is not None and wanted.full:
            queue.wants.clear()
        if not wanted.entries:
            return
        if queue is None:
            if not self._can_add_peer(peer):
                log.debug("bitswap_peer_not_served", peer=str(peer), reason="too many peers")
                return
            queue = self._queues[peer] = _PeerQueue()
            self._new.send_nowait((peer, queue))
        capacity = MAX_WANTS - sum(len(other.wants) for other in self._queues.values())
        for number, entry in enumerate(wanted.entries):
            if number >= MAX_WANTS_PER_PEER:  # rejected without parsing
                self._reject(queue, entry)
                continue
            try:
                cid = cid_from_bytes(bytes(entry.block))
            except MalformedInput:  # no local block has an unsupported CID format
                self._reject(queue, entry)
                continue
            if entry.cancel:
                queue.wants.pop(cid, None)
            elif cid not in queue.wants and (len(queue.wants) >= MAX_WANTS_PER_PEER or capacity <= 0):
                self._reject(queue, entry)
            else:
                capacity -= cid not in queue.wants
                # WANT_HAVE must not downgrade a pending WANT_BLOCK, which may be from another session.
                is_awaited = cid in queue.wants and not queue.wants[cid].presence_only
                presence_only = entry.wantType == Message.Wantlist.WantType.Have and not is_awaited
                queue.wants[cid] = _Want(presence_only, entry.sendDontHave)
        queue.wake()

    @staticmethod
    def _reject(queue: _PeerQueue, entry: Any) -> None:
        if entry.sendDontHave and not entry.cancel and len(queue.rejected) < MAX_WANTS_PER_PEER:
            queue.rejected.append(bytes(entry.block))

    def _can_add_peer(self, peer: ID) -> bool:
        """Check the peer limits, which keep unauthorised peers from displacing authorised ones."""
        if len(self._queues) >= MAX_PEERS_SERVED:
            return False
        if self._is_authorised(peer):
            return True
        return sum(not self._is_authorised(other) for other in self._queues) < MAX_UNAUTHORISED_PEERS

    def _is_authorised(self, peer: ID) -> bool:
        return self._may_have(str(peer)) or self._inputs().has_permit(str(peer))

    async def _read_block(self, peer: ID, cid: Cid) -> bytes | None:
        block = await self._inputs().read(str(peer), cid)
        if block is None and self._may_have(str(peer)):
            return await self._get(str(peer), cid)
        return block

    async def _serve(self, peer: ID, queue: _PeerQueue) -> None:
        """Serve a peer until it is idle, reading the next block while the current one is sent."""
        stream: INetStream | None = None
        finished = False
        responses, ready = trio.open_memory_channel[Message](0)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._build_responses, peer, queue, responses)
                async for response in ready:
                    stream = await self._write(peer, stream, response)
                    if response.payload:
                        queue.in_flight -= 1
                        self._in_flight.release()
            finished = True
        except* Exception as group:  # noqa: BLE001 - libp2p can raise anything, and the peer will retry
            self._log_failure(peer, group)
        finally:
            self._remove_queue(peer, queue)
            for _ in range(queue.in_flight):
                self._in_flight.release()
            if stream is not None:
                await close_stream(stream, abruptly=not finished)

    def _remove_queue(self, peer: ID, queue: _PeerQueue) -> None:
        if self._queues.get(peer) is queue:
            del self._queues[peer]

    def _log_failure(self, peer: ID, group: BaseExceptionGroup[Exception]) -> None:
        reasons = [repr(exc) for exc in group.exceptions]
        if not any("TooSlowError" in reason or "window update" in reason for reason in reasons):
            log.debug("bitswap_answer_failed", peer=str(peer), faults=reasons)
        elif (held_back := self._log_budget.take()) is not None:
            log.info("slow_reader_dropped", peer=str(peer), reason="the peer is not reading", held_back=held_back)

    async def _build_responses(self, peer: ID, queue: _PeerQueue, responses: trio.MemorySendChannel[Message]) -> None:
        """Produce the responses to a peer's wants until it is idle."""
        async with responses:
            while True:
                woken = queue.woken
                response = Message()
                while queue.wants or queue.rejected:
                    if queue.rejected:
                        response.blockPresences.add(cid=queue.rejected.pop(), type=Message.BlockPresenceType.DontHave)
                    else:
                        await self._add_response(peer, queue, response)
                    if response.payload or len(response.blockPresences) >= MAX_PRESENCES_PER_MESSAGE:
                        await responses.send(response)
                        response = Message()
                if response.blockPresences:
                    await responses.send(response)
                with trio.move_on_after(IDLE_TIMEOUT_S):
                    await woken.wait()
                if not (queue.wants or queue.rejected or woken.is_set()):
                    self._remove_queue(peer, queue)  # later wants get a new queue
                    return

    async def _add_response(self, peer: ID, queue: _PeerQueue, response: Message) -> None:
        """Add the block or its presence for the oldest want."""
        cid, want = queue.wants.popitem(last=False)
        block = None
        if self._is_authorised(peer):
            await self._in_flight.acquire()
            queue.in_flight += 1
            block = await self._read_block(peer, cid)
            if block is not None and not (want.presence_only and len(block) > MAX_EAGER_BLOCK_BYTES):
                response.payload.add(prefix=cid_bytes(cid)[:-32], data=block)
                return
            queue.in_flight -= 1
            self._in_flight.release()
        if block is not None:
            response.blockPresences.add(cid=cid_bytes(cid), type=Message.BlockPresenceType.Have)
        elif want.send_dont_have:
            response.blockPresences.add(cid=cid_bytes(cid), type=Message.BlockPresenceType.DontHave)

    async def _write(self, peer: ID, stream: INetStream | None, message: Message) -> INetStream:
        """Send a response. If the cached stream's connection has closed, retry on a new stream."""
        frame = encode_varint_prefixed(message.SerializeToString())
        if stream is not None:
            try:
                with trio.fail_after(WRITE_TIMEOUT_S):
                    await stream.write(frame)
            except trio.TooSlowError:
                raise
            except Exception as exc:
                if "window update" in str(exc):
                    raise
                log.debug("bitswap_stream_stale", peer=str(peer), fault=repr(exc))
            else:
                return stream
        with trio.fail_after(WRITE_TIMEOUT_S):
            stream = await self._host.new_stream(peer, list(PROTOCOLS))
            try:
                await stream.write(frame)
            except BaseException:  # the caller does not have this stream yet
                await close_stream(stream, abruptly=True)
                raise
        return stream


async def close_stream(stream: INetStream, *, abruptly: bool) -> None:
    """Close a stream. Reset it only after a failure, because a reset discards data in flight."""
    with trio.CancelScope(shield=True), trio.move_on_after(CLOSE_TIMEOUT_S):
        try:
            await (stream.reset() if abruptly else stream.close())
        except Exception as exc:  # noqa: BLE001 - the stream is already closed
            log.debug("bitswap_stream_gone", fault=repr(exc))
