"""Patches that reduce py-libp2p's CPU use. They do not change its wire protocols.

Most of the cost of a small message is not cryptography, but trips through the event loop and repeated parsing of the
same addresses and signed records. ``scripts/bench/p2p`` measures the total.
"""

from __future__ import annotations

import functools
import struct
from typing import Any, Final

import libp2p.kad_dht.utils
import libp2p.network.connection.swarm_connection
import libp2p.network.health.monitor
import libp2p.pubsub.utils
import libp2p.stream_muxer.yamux.yamux
import libp2p.transport.tcp.tcp
import trio
from libp2p.abc import INetConn
from libp2p.io.trio import TrioTCPStream
from libp2p.network.health.ping_probe import ConnectionPingResult
from libp2p.network.stream.net_stream import NetStream
from libp2p.peer.envelope import Envelope, consume_envelope
from libp2p.peer.peer_record import PeerRecord
from libp2p.stream_muxer.yamux.yamux import FLAG_SYN, TYPE_PING, YAMUX_HEADER_FORMAT, YamuxStream

from swarm.peer.patches.peerstore import MAX_RECORD_BYTES

#: Enough for a typical message.
READ_AHEAD_BYTES: Final = 4096
#: More than the peers in one DHT response.
MAX_CACHED_RECORDS: Final = 512


class EagerLock:
    """A lock that yields to the event loop only if it has to wait.

    ``trio.Lock`` always yields, and 0.8.1 takes about a dozen locks per frame. Yamux keeps its ``streams_lock``,
    so it still yields once per received frame and per read, and a peer cannot monopolise the loop.
    """

    def __init__(self) -> None:
        self._lock = trio.Lock()

    async def __aenter__(self) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._lock.locked():
            await self._lock.acquire()
        else:
            self._lock.acquire_nowait()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()

    def write_lock(self) -> EagerLock:
        """Stand in for a ``ReadWriteLock``, which yamux uses only for writing."""
        return self


class _NetStream(NetStream):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._state_lock = EagerLock()  # type: ignore[assignment]


class _YamuxStream(YamuxStream):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.window_lock, self.close_lock, self.rw_lock = EagerLock(), EagerLock(), EagerLock()  # type: ignore[assignment]


class _TcpStream(TrioTCPStream):
    """A TCP stream that reads ahead. 0.8.1 makes one system call for a frame's length, and another for its body."""

    def __init__(self, stream: trio.SocketStream) -> None:
        super().__init__(stream)
        self.read_lock, self.write_lock = EagerLock(), EagerLock()  # type: ignore[assignment]
        self._unread = b""

    async def read(self, n: int | None = None) -> bytes:
        if not self._unread and n != 0:
            self._unread = await super().read(max(n or 0, READ_AHEAD_BYTES))
        data = self._unread[:n]
        self._unread = self._unread[len(data) :]
        return data


async def _ping(connection: INetConn, *, ping_timeout: float, **_: object) -> ConnectionPingResult:
    """Check a connection with one yamux frame. 0.8.1 negotiates a new stream for each check, which takes ten."""
    yamux: Any = connection.muxed_conn
    yamux._ping_event = answered = trio.Event()
    started_at = trio.current_time()
    with trio.move_on_after(ping_timeout):
        try:
            await yamux._write_frame(struct.pack(YAMUX_HEADER_FORMAT, 0, TYPE_PING, FLAG_SYN, 0, 0))
        except Exception:  # noqa: BLE001 - libp2p has many exceptions for a closed connection
            return ConnectionPingResult(success=False)
        await answered.wait()
    return ConnectionPingResult(success=answered.is_set(), rtt_ms=(trio.current_time() - started_at) * 1000)


_verify_record_once = functools.lru_cache(MAX_CACHED_RECORDS)(consume_envelope)


def _verify_record(data: bytes, domain: str) -> tuple[Envelope, PeerRecord]:
    """Parse and verify a signed peer record. Every message repeats its sender's, so valid ones are cached."""
    return _verify_record_once(data, domain) if len(data) <= MAX_RECORD_BYTES else consume_envelope(data, domain)


def patch_overhead() -> None:
    """Apply these patches. The names are read on use, so patching after import works."""
    connection: Any = libp2p.network.connection.swarm_connection
    connection.NetStream = _NetStream
    yamux: Any = libp2p.stream_muxer.yamux.yamux
    yamux.YamuxStream = _YamuxStream
    tcp: Any = libp2p.transport.tcp.tcp
    tcp.TrioTCPStream = _TcpStream
    health: Any = libp2p.network.health.monitor
    health.ping_connection = _ping
    receivers: tuple[Any, ...] = (libp2p.kad_dht.utils, libp2p.pubsub.utils)
    for module in receivers:
        module.consume_envelope = _verify_record
