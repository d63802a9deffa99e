"""The swarm's graph of roots and workers, built from the workers' reports.

Reports are untrusted. A worker determines only its own status, its peer ID is the one that it proved at enrolment, and
a connection to another worker is dropped if that worker's report contradicts it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs

from rendezvous.fleet.worker import Worker
from swarm.system.text.ids import shorten_address
from swarm.wire.network import (
    BOOTSTRAP,
    DHT,
    DIRECT,
    HOLE_PUNCH,
    KNOWN,
    MAX_REPORTED_PEERS,
    MDNS,
    WEBSOCKET,
    Peers,
    Transports,
)

UNKNOWN: Final = "unknown"
#: The labels of the ways in which a connection was found. If its two ends disagree, the earlier one is shown.
METHODS: Final = {BOOTSTRAP: "Bootstrap", MDNS: "mDNS", DHT: "DHT", KNOWN: "Saved address", UNKNOWN: "Not reported"}
#: The labels of the ways in which peers are connected. If its two ends disagree, the earlier one is shown.
TRANSPORTS: Final = {
    WEBSOCKET: "WebSocket",
    HOLE_PUNCH: "Hole punch",
    DIRECT: "Direct",
    UNKNOWN: "Not reported",
}
#: The labels of the workers' statuses, in display order.
STATUSES: Final = {
    "mdns": "mDNS",
    "both": "mDNS + DHT",
    "dht": "DHT",
    "direct": "No discovery",
    "isolated": "No peers",
    "unreported": "Not reported",
    "https": "HTTPS only",
    "offline": "Offline",
}
_RANKS: Final = {method: rank for rank, method in enumerate(METHODS)}


@attrs.frozen(kw_only=True)
class Node:
    """A root or a worker. ``status`` is ``root``, or a key of ``STATUSES``."""

    name: str
    status: str
    peer_id: str | None
    worker: Worker | None = None
    peers: Peers | None = None
    transports: Transports = attrs.field(factory=dict)

    @property
    def is_online(self) -> bool:
        return self.status != "offline"

    @property
    def peer_count(self) -> int:
        """The number of its connections, which its report may be too short to list."""
        counted = self.worker.stats.peers if self.worker else 0
        if self.peers is None:
            return counted
        return len(self.peers) if len(self.peers) < MAX_REPORTED_PEERS else max(counted, MAX_REPORTED_PEERS)

    def denies(self, other: Node) -> bool:
        """Return True if this node cannot be connected to the other."""
        if self.status in {"offline", "https"}:
            return True
        return self.peers is not None and len(self.peers) < MAX_REPORTED_PEERS and other.peer_id not in self.peers


#: The method of each connection, keyed by the indexes of its two nodes in ascending order.
Connections = dict[tuple[int, int], str]


def describe_worker(worker: Worker, *, is_online: bool) -> Node:
    return Node(
        name=worker.facts.name or shorten_address(worker.ref.address),
        status=_classify(worker) if is_online else "offline",
        peer_id=worker.peer_id,
        worker=worker,
        peers=worker.network.peers if is_online else None,
        transports=(worker.network.transports or {}) if is_online else {},
    )


def _classify(worker: Worker) -> str:
    peers = worker.network.peers
    if peers is None:
        return "unreported" if worker.hello is None or worker.hello.addrs else "https"
    methods = {method for found_by in peers.values() for method in found_by}
    if MDNS in methods:
        return "both" if DHT in methods else "mdns"
    if DHT in methods:
        return "dht"
    return "direct" if peers else "isolated"


def find_connections(nodes: Sequence[Node]) -> Connections:
    """Return the connections between nodes. If several share one peer key, the first that is online has it."""
    indexes: dict[str | None, int] = {}
    for index, node in enumerate(nodes):
        if node.is_online:
            indexes.setdefault(node.peer_id, index)
    connections: Connections = {}
    for index, node in enumerate(nodes):
        for peer_id, (method, *_) in (node.peers or {}).items():
            other = indexes.get(peer_id, index)
            if other == index or nodes[other].denies(node):
                continue
            ends = (index, other) if index < other else (other, index)
            if _RANKS.get(method, _RANKS[UNKNOWN]) < _RANKS[connections.setdefault(ends, UNKNOWN)]:
                connections[ends] = method
    return connections


def find_transports(nodes: Sequence[Node], connections: Connections) -> dict[tuple[int, int], str]:
    """Return the key of ``TRANSPORTS`` for each connection."""
    return {(first, second): _choose_transport(nodes[first], nodes[second]) for first, second in connections}


def _choose_transport(first: Node, second: Node) -> str:
    reports = first.transports.get(second.peer_id or ""), second.transports.get(first.peer_id or "")
    for transport in TRANSPORTS:
        if transport in reports:
            return transport
    return UNKNOWN
