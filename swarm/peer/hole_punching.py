"""Connections between workers behind NAT: when to try a hole punch, and when to stop trying.

A worker opens a circuit through a root to a peer that it cannot dial. The two then dial each other at the same moment,
and close the circuit whether or not that worked. Some routers defeat every attempt, so failures are limited for each
peer and for the worker as a whole.
"""

from __future__ import annotations

import contextlib
import random
import weakref
from collections.abc import Iterator
from typing import Final

import structlog
import trio
from libp2p.abc import INetConn
from libp2p.host.basic_host import BasicHost
from libp2p.peer.id import ID

from swarm.peer.addresses import AddressRule, parse_peer_id
from swarm.peer.backoff import PeerBackoff
from swarm.peer.dialer import Dialer
from swarm.peer.patches.dcutr import Dcutr
from swarm.peer.patches.host import get_swarm
from swarm.peer.patches.relay import CIRCUIT_S, RelayClient
from swarm.system.net.token_bucket import refill
from swarm.wire.network import DHT

log = structlog.get_logger(__name__)

#: A worker may fail this many times, and after that once per interval.
FAILURE_BURST: Final = 8
FAILURE_INTERVAL_S: Final = 1200.0
PEER_BACKOFF_S: Final = 20.0
PEER_BACKOFF_MAX_S: Final = 7200.0
#: Half of the relay's limit per peer, which leaves room for circuits from others.
MAX_CONCURRENT_PUNCHES: Final = 2
#: Two peers often discover each other together. The one with the greater ID waits this long for the other's circuit.
YIELD_S: Final = 2.0
#: The other peer can finish its half of the handshake, and close the circuit, this much earlier.
SETTLE_S: Final = 0.5


class HolePuncher:
    """A worker's hole punches, in both directions.

    Args:
        host: the worker's host.
        dialer: decides which peers are needed, and records how they were found.
        rule: knows the worker's public addresses.

    Attributes:
        punched: the connections that hole punches have opened.
    """

    def __init__(self, host: BasicHost, dialer: Dialer, rule: AddressRule) -> None:
        self._host = host
        self._swarm = get_swarm(host)
        self._dialer = dialer
        self._client = RelayClient(host, self._use_circuit)
        self._dcutr = Dcutr(host, rule)
        self._relay: ID | None = None
        self._backoff = PeerBackoff(PEER_BACKOFF_S, PEER_BACKOFF_MAX_S)
        self._allowed_failures = float(FAILURE_BURST)
        self._refilled_at = trio.current_time()
        self._requested: set[str] = set()
        self._has_request = trio.Event()
        self._in_progress: set[str] = set()
        self.punched: weakref.WeakSet[INetConn] = weakref.WeakSet()

    async def reserve(self, relay: ID) -> bool:
        """Ask a root to relay circuits to and from this worker. Return whether it agreed."""
        is_reserved = await self._client.reserve(relay)
        if is_reserved:
            self._relay = relay
        return is_reserved

    def request(self, peer_id: str) -> None:
        """Queue a hole punch to a peer that could not be dialled. Discovery repeats a request that is dropped."""
        if self._relay is not None and self._count_allowed_failures() >= 1:
            self._requested.add(peer_id)
            self._has_request.set()

    async def run(self) -> None:
        """Serve the requests until cancelled."""
        async with trio.open_nursery() as nursery:
            for _ in range(MAX_CONCURRENT_PUNCHES):
                nursery.start_soon(self._serve_requests)

    async def _serve_requests(self) -> None:
        while True:
            while not self._requested:
                if self._has_request.is_set():
                    self._has_request = trio.Event()
                await self._has_request.wait()
            peer_id = self._take_request()
            if self._is_due(peer_id) and str(self._host.get_id()) > peer_id:
                await trio.sleep(YIELD_S)
            if self._relay is not None and self._is_due(peer_id):
                await self._punch(self._relay, peer_id)

    def _take_request(self) -> str:
        """Remove and return one of the requested peers that have failed least often."""
        shuffled = random.sample(list(self._requested), len(self._requested))
        peer_id = min(shuffled, key=self._backoff.count_failures)
        self._requested.remove(peer_id)
        return peer_id

    def _is_due(self, peer_id: str) -> bool:
        if peer_id in self._in_progress or self._backoff.is_waiting(peer_id):
            return False
        return self._count_allowed_failures() >= 1 and self._dialer.should_dial(self._host, peer_id)

    def _count_allowed_failures(self) -> float:
        now = trio.current_time()
        self._allowed_failures = refill(
            self._allowed_failures,
            elapsed_s=now - self._refilled_at,
            rate_per_s=1 / FAILURE_INTERVAL_S,
            burst=FAILURE_BURST,
        )
        self._refilled_at = now
        return self._allowed_failures

    async def _punch(self, relay: ID, peer_id: str) -> None:
        """Open a circuit, and wait while the other peer starts the hole punch, as the specification requires."""
        if not self._swarm.get_connections(relay):
            return
        peer = parse_peer_id(peer_id)
        with self._track(peer_id), trio.move_on_after(CIRCUIT_S):
            try:
                circuit = await self._client.open_circuit(relay, peer)
            except Exception as exc:  # noqa: BLE001 - supervision boundary: libp2p can raise anything
                log.debug("circuit_refused", peer=peer_id, reason=repr(exc))
                return
            await circuit.event_closed.wait()  # type: ignore[attr-defined]
            await trio.sleep(SETTLE_S)
            if self._record_connections(peer):
                self._dialer.origins.record_dial(peer_id, DHT)
                log.info("hole_punched", peer=peer_id)
            else:
                self._allowed_failures = self._count_allowed_failures() - 1
                log.info("hole_punch_failed", peer=peer_id)

    async def _use_circuit(self, circuit: INetConn) -> None:
        peer = circuit.muxed_conn.peer_id
        if self._swarm.get_direct_connections(peer):
            return
        with self._track(str(peer)), trio.move_on_after(CIRCUIT_S):
            await self._dcutr.punch(peer)
            self._record_connections(peer)

    def _record_connections(self, peer: ID) -> bool:
        connections = self._swarm.get_direct_connections(peer)
        self.punched.update(connections)
        return bool(connections)

    @contextlib.contextmanager
    def _track(self, peer_id: str) -> Iterator[None]:
        """Mark an attempt as running, and update the peer's backoff at its end."""
        self._in_progress.add(peer_id)
        try:
            yield
        finally:
            self._in_progress.discard(peer_id)
            if self._swarm.get_direct_connections(parse_peer_id(peer_id)):
                self._backoff.record_success(peer_id)
            else:
                self._backoff.record_failure(peer_id)
