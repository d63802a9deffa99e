"""Fixes and resource limits for py-libp2p's host, connections and streams.

With the defaults of 0.8.1, any peer can crash a node with a single stream, and so can ordinary load. The patches in
this package use private names, so ``swarm.peer`` checks the exact version. Each patch has a test in
``tests/swarm/peer`` that fails without it.
"""

from __future__ import annotations

import logging
import math
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol, cast

import libp2p.host.basic_host
import libp2p.identity.identify_push.identify_push
import libp2p.network.connection.swarm_connection
import libp2p.protocol_muxer.multiselect_communicator
import libp2p.stream_muxer.muxer_multistream
import libp2p.stream_muxer.yamux.yamux
import structlog
import trio
from google.protobuf.message import DecodeError
from libp2p.abc import IHost, IMuxedConn, INetConn, INetStream, IRawConnection
from libp2p.connection_types import ConnectionType
from libp2p.crypto.keys import KeyPair
from libp2p.crypto.x25519 import create_new_key_pair as create_noise_key_pair
from libp2p.custom_types import TProtocol
from libp2p.exceptions import ParseError
from libp2p.host.basic_host import BasicHost
from libp2p.io.abc import Reader
from libp2p.io.exceptions import IOException, MessageTooLarge
from libp2p.network.config import ConnectionConfig, RetryConfig
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.network.exceptions import SwarmException
from libp2p.network.stream.exceptions import StreamError
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID
from libp2p.rcmgr.connection_limits import ConnectionLimits
from libp2p.rcmgr.manager import new_resource_manager
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE_PROTOCOL_ID
from libp2p.security.noise.transport import Transport as Noise
from libp2p.security.pnet.protector import new_protected_conn
from libp2p.stream_muxer.exceptions import MuxedStreamError
from libp2p.stream_muxer.yamux.yamux import PROTOCOL_ID as YAMUX_PROTOCOL_ID
from libp2p.stream_muxer.yamux.yamux import Yamux, YamuxStream
from libp2p.transport.upgrader import TransportUpgrader
from libp2p.utils.varint import read_varint_prefixed_bytes_limited
from multiaddr import Multiaddr

from swarm.errors import MalformedInput
from swarm.peer.patches.overhead import EagerLock, patch_overhead
from swarm.peer.patches.peerstore import HardenedPeerStore
from swarm.peer.patches.tcp import Tcp, patch_tcp
from swarm.peer.psk import patch_psk
from swarm.peer.rate_limit import PeerRateLimiter
from swarm.system.net.interfaces import IpAddress

log = structlog.get_logger(__name__)

#: go-multistream's limit per line.
MAX_NEGOTIATION_BYTES: Final = 64 * 1024
#: The default is 1 MiB. Kubo's identify message is about 2 KiB.
MAX_IDENTIFY_BYTES: Final = 64 * 1024
#: Fits one Noise message with its 16-byte tag. A default frame needs a second, almost empty message.
MAX_FRAME_BYTES: Final = 65_535 - 16
#: The receive window per stream, enough for 20 MB/s at 50 ms latency.
STREAM_WINDOW_BYTES: Final = 1024 * 1024
#: A stream that buffers more is closed. A peer that respects the window stays far below this.
MAX_BUFFERED_BYTES: Final = 2 * STREAM_WINDOW_BYTES
#: The total per connection. Streams that are being read never reach it.
MAX_BUFFERED_PER_CONNECTION_BYTES: Final = 16 * 1024 * 1024
#: Buffers up to this size skip the check of the total, which they cannot exceed even at the stream limit.
SMALL_BUFFER_BYTES: Final = 16 * 1024
MAX_STREAMS_PER_CONNECTION: Final = 1024
#: The time allowed for a peer to close a finished stream. Until then, it counts towards the peer's limit.
LINGER_S: Final = 5.0
#: A busy Kubo has about twenty open streams. All peers share a total of 10,000.
MAX_STREAMS_PER_PEER: Final = 64
#: The per-peer rate limit for new streams, enough to fetch at 50 MB/s. Each costs a few ms. Excess streams wait.
STREAMS_PER_S: Final = 50.0
STREAM_BURST: Final = 500.0
#: The timeout per address, covering the TCP, Noise and yamux handshakes.
DIAL_ADDRESS_S: Final = 5.0
#: Above this count, the least used connections are closed. A hub with 200 workers stays below it.
HIGH_WATERMARK: Final = 512
MAX_CONNECTIONS: Final = 2048
#: The timeout for closing all connections, which usually takes 0.2 s.
DISCONNECT_TIMEOUT_S: Final = 2.0
#: Together, these drop an unresponsive peer within 20 s.
HEALTH_DELAY_S: Final = 5.0
HEALTH_INTERVAL_S: Final = 10.0
PING_S: Final = 8.0
#: Errors that only malformed input can cause. Any other error means a disconnect or a local bug.
MALFORMED_INPUT_ERRORS: Final = (UnicodeDecodeError, DecodeError, ParseError, MessageTooLarge, MalformedInput)


async def _read_negotiation(reader: Reader) -> bytes:
    """Read one line of protocol negotiation, with a size limit.

    0.8.1 trusts the length prefix even before authentication, so a peer can make it allocate a gigabyte or raise
    ``MemoryError``.
    """
    line = await read_varint_prefixed_bytes_limited(reader, MAX_NEGOTIATION_BYTES)
    if not line.endswith(b"\n"):
        raise ParseError("unterminated negotiation line")
    return line[:-1]


async def _read_identify(stream: INetStream, use_varint_format: bool = True) -> bytes:
    """Read an identify message, or return no data if it is oversized or badly framed.

    0.8.1 accepts and stores a megabyte, and treats anything unframed as a message in the legacy format.
    """
    try:
        return await read_varint_prefixed_bytes_limited(stream, MAX_IDENTIFY_BYTES)
    except (IOException, ParseError) as exc:
        log.debug("identify_ignored", peer=str(stream.muxed_conn.peer_id), reason=repr(exc))
        return b""


async def _update_window(self: YamuxStream, *, bytes_read: int = 0) -> None:
    """Send a window update once half of the window is used, as go-yamux does.

    0.8.1 sends one after every read, even of a single byte, which accounts for two thirds of all frames. It also lets
    the window grow to 16 MiB per stream. Most streams carry one small message, for which the initial window is enough.
    """
    self._pending_recv_release += bytes_read  # never reset, so it counts all bytes read
    if self._pending_recv_release < SMALL_BUFFER_BYTES:
        return
    async with self.window_lock:
        buffered = len(self.conn.stream_buffers.get(self.stream_id, b""))
        used_bytes = STREAM_WINDOW_BYTES - self.recv_window - buffered
        if used_bytes < STREAM_WINDOW_BYTES // 2:
            return
        self.recv_window += used_bytes
    await self.send_window_update(used_bytes, skip_lock=True)


class _Buffer(bytearray):
    """A bounded receive buffer. 0.8.1 only logs a message if a peer ignores the window."""

    connection_buffers: _Buffers

    def extend(self, data: Any) -> None:
        if len(self) + len(data) > MAX_BUFFERED_BYTES:
            raise MalformedInput(f"a peer sent {len(data)} bytes beyond the window")
        if len(self) + len(data) > SMALL_BUFFER_BYTES and not self.connection_buffers.has_capacity(len(data)):
            raise MalformedInput(f"a peer sent {len(data)} bytes beyond the connection's buffer limit")
        super().extend(data)


class _Buffers(dict[int, bytearray]):
    """A connection's receive buffers, limited in number and total size.

    The per-stream window is not enough, because a peer can keep opening streams.
    """

    def __setitem__(self, stream_id: int, buffer: bytearray) -> None:
        if len(self) >= MAX_STREAMS_PER_CONNECTION:  # this exception type makes 0.8.1 close the connection
            raise ConnectionAbortedError(f"a peer holds {len(self)} streams open")
        bounded = _Buffer(buffer)
        bounded.connection_buffers = self
        super().__setitem__(stream_id, bounded)

    def has_capacity(self, extra_bytes: int) -> bool:
        return sum(map(len, self.values())) + extra_bytes <= MAX_BUFFERED_PER_CONNECTION_BYTES


class HardenedYamux(Yamux):
    """A yamux multiplexer with bounded buffers."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.stream_buffers = _Buffers()
        self._write_lock = EagerLock()  # type: ignore[assignment]

    async def _write_frame(self, data: bytes) -> None:
        """Write a frame, without the debug message that 0.8.1 always formats and its additional checkpoint."""
        async with self._write_lock:
            await self.secured_conn.write(data)

    async def _measure_rtt_loop(self) -> None:
        """Do nothing. Windows have a fixed size, and these pings would take the responses to health checks."""


def _patch_modules() -> None:
    """Override the globals that 0.8.1 has no options for. They are read on use, so patching after import works."""
    muxer: Any = libp2p.stream_muxer.muxer_multistream
    muxer.Yamux = HardenedYamux  # instantiated regardless of the class passed to the upgrader
    stream: Any = YamuxStream
    stream._auto_tune_and_send_window_update = _update_window
    frames: Any = libp2p.stream_muxer.yamux.yamux
    frames.MAX_MESSAGE_SIZE = MAX_FRAME_BYTES
    identify: tuple[Any, ...] = (libp2p.host.basic_host, libp2p.identity.identify_push.identify_push)
    for module in identify:
        module.read_length_prefixed_protobuf = _read_identify
    negotiation: Any = libp2p.protocol_muxer.multiselect_communicator
    negotiation.read_delim = _read_negotiation
    patch_psk()
    patch_tcp()
    patch_overhead()


def _configure_logging() -> None:
    """Route libp2p's logs to the application's handlers, and suppress those that are not actionable.

    ``import libp2p`` sets ``propagate=False`` without a handler, so warnings reach stderr unformatted. It also logs an
    error or warning for every failed dial and every DHT request served.
    """
    root = logging.getLogger("libp2p")
    root.propagate = True
    root.setLevel(logging.CRITICAL)
    for name in ("libp2p.network.auto_connector", "libp2p.transport.tcp.tcp"):
        logging.getLogger(name).setLevel(logging.CRITICAL)
    # This module calls logging.debug(), which would install a handler on the root logger at the first connection.
    connection: Any = libp2p.network.connection.swarm_connection
    connection.logging = logging.getLogger(connection.__name__)


_patch_modules()
_configure_logging()


class Admission(Protocol):
    """The application's policy for peers and their addresses."""

    def is_blocked(self, peer_id: str) -> bool:
        """Check whether connections to and from a peer are refused."""

    def dialable(self, peer_id: str, addresses: Sequence[Multiaddr]) -> list[Multiaddr]:
        """Return the addresses that may be dialled now, best first. There are none during a backoff."""

    def dialled(self, peer_id: str, *, answered: bool) -> None:
        """Record the result of a dial."""

    def misbehaved(self, peer_id: str, what: str) -> None:
        """Record a protocol violation."""


class HardenedSwarm(Swarm):
    """A libp2p connection manager that enforces an ``Admission`` policy.

    Attributes:
        router_ip: the public address of this peer's router, to list among its addresses.
    """

    admission: Admission
    router_ip: IpAddress | None = None

    def get_direct_connections(self, peer_id: ID) -> list[INetConn]:
        """Return the open connections to a peer, except circuits."""
        return [conn for conn in self.get_connections(peer_id) if not conn.is_closed and not is_circuit(conn)]

    async def connect_over(self, raw: IRawConnection, peer_id: ID) -> INetConn:
        """Secure a connection that this peer has opened by other means than a dial. It is closed on failure."""
        try:
            return await self.upgrade_outbound_raw_conn(new_protected_conn(raw, self.psk) if self.psk else raw, peer_id)
        except BaseException:
            with trio.move_on_after(DISCONNECT_TIMEOUT_S) as scope:
                scope.shield = True
                await raw.close()
            raise

    async def accept_over(self, raw: IRawConnection, address: Multiaddr) -> INetConn:
        """Secure a connection that did not arrive at a listener. It is closed on failure."""
        muxed = await super().upgrade_inbound_raw_conn(raw, address)
        return await super().add_conn(muxed)  # returns the existing connection

    async def dial_peer(self, peer_id: ID) -> list[INetConn]:
        """Try each allowed address of a peer in order.

        0.8.1 tries only the first TCP address, skips loopback if there is another, and then refuses the peer for 60 s.
        It also dials any address in a peer's record. All dials pass through this method, including those for DHT
        lookups.
        """
        waiting = self._ongoing_dials.get(peer_id)
        if waiting is not None:
            await waiting.wait()
        if live := [conn for conn in self.get_connections(peer_id) if not conn.is_closed]:
            return live
        name = str(peer_id)
        try:
            known = self.peerstore.addrs(peer_id)
        except Exception:  # noqa: BLE001 - PeerStoreError has no libp2p base class, and only means "unknown peer"
            known = []
        addresses = self.admission.dialable(name, known)
        if not addresses:
            raise SwarmException(f"no address of {name} may be dialled now")
        self._ongoing_dials[peer_id] = done = trio.Event()
        try:
            for address in addresses:
                with trio.move_on_after(DIAL_ADDRESS_S):
                    try:
                        connection = await self._dial_addr_single_attempt(address, peer_id)
                    except Exception as exc:  # noqa: BLE001 - supervision boundary: the remote end is untrusted
                        log.debug("dial_failed", peer=name, address=str(address), reason=repr(exc))
                    else:
                        self.admission.dialled(name, answered=True)
                        return [connection]
            self.admission.dialled(name, answered=False)
            raise SwarmException(f"none of {len(addresses)} addresses of {name} responded")
        finally:
            done.set()
            if self._ongoing_dials.get(peer_id) is done:
                del self._ongoing_dials[peer_id]

    async def upgrade_inbound_raw_conn(self, raw_conn: IRawConnection, maddr: Multiaddr) -> IMuxedConn:
        """Accept a connection, and end its handler when it closes.

        0.8.1 keeps the handler alive until the node stops, which leaks a few kilobytes per connection.

        Raises:
            SwarmException: the upgrade failed or the connection has closed. This makes the handler return.
        """
        connection: Any = await super().upgrade_inbound_raw_conn(raw_conn, maddr)
        await connection.event_closed.wait()
        raise SwarmException(f"the connection from {connection.peer_id} is closed")

    async def add_conn(self, muxed_conn: IMuxedConn, direction: str = "unknown") -> SwarmConn:
        """Reject connections with blocked peers. 0.8.1 can only filter by IP address."""
        if self.admission.is_blocked(str(muxed_conn.peer_id)):
            await muxed_conn.close()
            raise SwarmException(f"{muxed_conn.peer_id} is blocked")
        return await super().add_conn(muxed_conn, direction)

    async def _notify(self, method: str, *args: Any) -> None:
        """Skip stream events, for which 0.8.1 starts a task per listener, and circuits, which gossip must not use."""
        if method in ("opened_stream", "closed_stream"):
            return
        if method in ("connected", "disconnected") and is_circuit(args[0]):
            return
        await super()._notify(method, *args)


class _Host(BasicHost):
    """A host that builds its addresses only when they change. 0.8.1 parses them again for every message."""

    _built_from: tuple[Sequence[Multiaddr], IpAddress | None] = ((), None)
    _addresses: Sequence[Multiaddr] = ()

    def get_addrs(self) -> list[Multiaddr]:
        """Return the listen addresses, and the router's with port 0."""
        ip = get_swarm(self).router_ip
        if (sources := (self.get_transport_addrs(), ip)) != self._built_from:
            router = [] if ip is None else [Multiaddr(f"/ip{ip.version}/{ip}/tcp/0/p2p/{self.get_id()}")]
            self._built_from = sources
            self._addresses = super().get_addrs() + router
        return list(self._addresses)


def get_swarm(host: IHost) -> HardenedSwarm:
    """Return the connection manager of a host from ``build_host``."""
    return cast("HardenedSwarm", host.get_network())


def is_circuit(connection: INetConn) -> bool:
    """Check whether a connection passes through a relay."""
    return connection.get_connection_type() is ConnectionType.RELAYED


def is_tunnel(connection: INetConn) -> bool:
    """Check whether a connection passes through a WebSocket."""
    return any(str(address).endswith("/ws") for address in connection.get_transport_addresses())


async def _never_connect() -> None:
    """Replace the auto-connector, which keeps dialling everything in the peer store, including dead providers."""


def build_host(key_pair: KeyPair, listen: Sequence[Multiaddr], *, psk: bytes | None, admission: Admission) -> BasicHost:
    """Create a host that supports only TCP, Noise and yamux.

    Args:
        key_pair: the Ed25519 identity.
        listen: explicit interface addresses, from ``addresses.expand_listen``.
        psk: the 32-byte pre-shared key of a private network, or None.
        admission: the policy for peers and addresses.
    """
    # The default also accepts /plaintext/2.0.0, which lets anyone impersonate any peer.
    noise = Noise(key_pair, noise_privkey=create_noise_key_pair().private_key)
    own_id = ID.from_pubkey(key_pair.public_key)
    peerstore = HardenedPeerStore(own_id, is_connected=lambda peer: bool(swarm.connections.get(peer)))
    swarm = HardenedSwarm(
        own_id,
        peerstore,
        TransportUpgrader(
            secure_transports_by_protocol={NOISE_PROTOCOL_ID: noise},
            muxer_transports_by_protocol={TProtocol(YAMUX_PROTOCOL_ID): HardenedYamux},
        ),
        transports=[Tcp()],
        retry_config=RetryConfig(max_retries=0),  # the dialer has its own backoff
        connection_config=ConnectionConfig(
            max_connections=MAX_CONNECTIONS,
            min_connections=0,
            low_watermark=0,
            high_watermark=HIGH_WATERMARK,
            # Without health checks, a frozen peer would count as connected forever.
            enable_health_monitoring=True,
            abort_connection_on_ping_failure=True,
            health_initial_delay=HEALTH_DELAY_S,
            health_check_interval=HEALTH_INTERVAL_S,
            ping_timeout=PING_S,
        ),
        psk=psk.hex() if psk is not None else None,
    )
    peerstore.add_key_pair(swarm.get_peer_id(), key_pair)
    swarm.admission = admission
    # 0.8.1 never frees inbound slots, so a node would refuse its 251st connection. The resource manager's limits are
    # used instead.
    swarm._inbound_limiter = trio.CapacityLimiter(math.inf)
    swarm.auto_connector.maybe_connect = _never_connect  # type: ignore[method-assign]
    host = _Host(
        swarm,
        resource_manager=new_resource_manager(
            connection_limits=ConnectionLimits(
                max_established_inbound=1024,
                max_established_outbound=1024,
                max_established_per_peer=4,
                max_established_total=2048,
            ),
            enable_metrics=False,
            # With these enabled, a flood or another process's memory use could lock out all peers.
            enable_memory_limits=False,
            enable_circuit_breaker=False,
            enable_graceful_degradation=False,
        ),
        # Otherwise observed addresses are announced, and every change re-signs the peer record.
        disable_identify_address_discovery=True,
    )
    swarm.set_stream_handler(_guarded(swarm.common_stream_handler, admission))
    return host


def _guarded(handle: Callable[[INetStream], Any], admission: Admission) -> Callable[[INetStream], Any]:
    """Wrap a stream handler to isolate errors and enforce per-peer limits.

    Any exception in a handler, such as from invalid UTF-8 in the negotiation or a malformed RPC, would cancel the whole
    node. A single peer could also use up all 10,000 streams.
    """
    open_streams: Counter[ID] = Counter()
    limiter = PeerRateLimiter(STREAMS_PER_S, burst=STREAM_BURST)

    async def guarded(stream: INetStream) -> None:
        peer = stream.muxed_conn.peer_id
        if open_streams[peer] >= MAX_STREAMS_PER_PEER:
            await stream.reset()
            return
        open_streams[peer] += 1
        try:
            if (wait_s := limiter.take(peer, now=trio.current_time())) > 0:
                await trio.sleep(wait_s)
            await handle(stream)
            await _drain_stream(stream)
        except Exception as exc:  # noqa: BLE001 - supervision boundary: end the stream, not the node
            peer_id = str(peer)
            log.debug("stream_failed", peer=peer_id, fault=repr(exc))
            if isinstance(exc, MALFORMED_INPUT_ERRORS):
                admission.misbehaved(peer_id, f"stream: {type(exc).__name__}")
            with trio.CancelScope(shield=True), trio.move_on_after(1):
                try:
                    await stream.reset()
                except Exception:  # noqa: BLE001 - libp2p has many exceptions for a closed stream
                    log.debug("stream_reset_failed", peer=peer_id)
        finally:
            open_streams[peer] -= 1
            if not open_streams[peer]:
                del open_streams[peer]

    return guarded


async def _drain_stream(stream: INetStream) -> None:
    """Discard remaining input on a finished stream, and reset it if the peer does not close it.

    0.8.1 leaves the stream half open, so repeated identify requests could each fill a window indefinitely.
    """
    with trio.move_on_after(LINGER_S):
        try:
            while await stream.read(SMALL_BUFFER_BYTES):
                pass
        except (StreamError, IOException, MuxedStreamError):  # already closed
            return
        return
    with trio.move_on_after(1):
        await stream.reset()


async def hang_up(host: BasicHost) -> None:
    """Close all connections concurrently, and then the listeners. Call this before leaving ``host.run``.

    The cleanup in ``host.run`` awaits in a cancelled scope, so it leaks both until the process exits. ``host.close`` is
    sequential and takes 0.2 s per connection.
    """
    network = host.get_network()
    with trio.CancelScope(shield=True), trio.move_on_after(DISCONNECT_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for connections in list(network.connections.values()):
                for connection in list(connections):
                    nursery.start_soon(_close, connection)
        for listener in list(network.listeners.values()):
            await listener.close()
        network.listeners.clear()


async def _close(connection: INetConn) -> None:
    try:
        await connection.close()
    except Exception as exc:  # noqa: BLE001 - one failure must not keep the other connections open
        log.debug("hang_up_failed", fault=repr(exc))
