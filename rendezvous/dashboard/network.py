"""The network page: a map of the roots and workers, with the state of gossip and of the store."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

import attrs

from rendezvous.alerts.watch import STORE_UNAVAILABLE
from rendezvous.api.operator.workers import id_of
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.dashboard.topology import (
    METHODS,
    STATUSES,
    TRANSPORTS,
    Connections,
    Node,
    describe_worker,
    find_connections,
    find_transports,
)
from rendezvous.fleet.worker import Worker
from rendezvous.store.directory import DirectoryStore
from rendezvous.store.s3 import S3Store
from rendezvous.store.waits import read_capacity
from swarm.system.text.counts import list_names, number_of
from swarm.system.text.sizes import format_bytes

#: The most labels that fit around the map on a phone. Larger swarms are grouped by status.
MAX_MARKERS: Final = 10
#: On a phone, and on a wider screen.
MAX_LABEL_CHARS: Final = 11
MAX_WIDE_LABEL_CHARS: Final = 19
PAGE_SIZE: Final = 50
#: In percent of the map's width and height.
WORKER_RADII: Final = (37.0, 36.0)
ROOT_RADII: Final = (12.0, 12.0)


@attrs.frozen(kw_only=True)
class Marker:
    """A root, a worker or a group of workers on the map. ``x`` and ``y`` are percentages."""

    label: str
    title: str
    status: str
    x: float
    y: float
    worker_id: str | None = None
    #: The number of workers, if it is a group.
    count: int | None = None


@attrs.frozen(kw_only=True)
class Line:
    """The connections of one method between two markers."""

    start: Marker
    end: Marker
    method: str
    count: int
    #: In pixels. It separates the lines between the same markers.
    offset: tuple[float, float]


async def network(server: ApiServer, request: PageRequest) -> Page:
    """Show the map, and list the workers on it."""
    roots = [Node(name=root.url, status="root", peer_id=root.peer_id) for root in server.ledger.cluster.roots()]
    order = list(STATUSES)
    workers = sorted(
        (describe_worker(worker, is_online=server.fleet.is_live(worker)) for worker in server.fleet.all()),
        key=lambda node: (order.index(node.status), node.name),
    )
    nodes = [*roots, *workers]
    connections = find_connections(nodes)
    transports = find_transports(nodes, connections)
    markers, marker_of = _place_markers(roots, workers)
    status, after = request.query("status"), request.query("after")
    listed = [node for node in workers if status in {"", node.status}]
    start = next((index + 1 for index, node in enumerate(listed) if _get_id(node) == after), 0) if after else 0
    rows = listed[start : start + PAGE_SIZE]
    return Page(
        "network.html",
        {
            "roots": roots,
            "counts": Counter(node.status for node in workers),
            "statuses": STATUSES,
            "methods": METHODS,
            "connections": Counter(connections.values()),
            "transports": TRANSPORTS,
            "transport_counts": Counter(transports.values()),
            "markers": markers,
            "shorten": partial(_shorten, max_chars=MAX_WIDE_LABEL_CHARS),
            "lines": _draw_lines(connections, markers, marker_of),
            "is_grouped": any(marker.count for marker in markers),
            "gossip": _describe_gossip(server, [node.worker for node in workers if node.worker and node.is_online]),
            "store": await _describe_store(server),
            "status": status,
            "rows": [(_get_id(node), node) for node in rows],
            "peers": _list_peers(nodes, transports, rows, roots=markers[: len(roots)]),
            "next": _get_id(rows[-1]) if start + PAGE_SIZE < len(listed) else None,
        },
    )


def _get_id(node: Node) -> str | None:
    return id_of(node.worker.ref) if node.worker else None


def _list_peers(
    nodes: Sequence[Node], transports: Mapping[tuple[int, int], str], rows: Sequence[Node], *, roots: Sequence[Marker]
) -> dict[str | None, dict[str, str]]:
    """Name the peers of each listed worker, by worker ID and transport."""
    ids = [_get_id(node) for node in nodes]
    names = [root.label for root in roots] + [node.name for node in nodes[len(roots) :]]
    peers: dict[str | None, dict[str, list[str]]] = {_get_id(node): {} for node in rows}
    for (first, second), transport in transports.items():
        for index, other in ((first, second), (second, first)):
            if ids[index] in peers:
                peers[ids[index]].setdefault(transport, []).append(names[other])
    return {
        worker_id: {transport: list_names(found[transport]) for transport in TRANSPORTS if transport in found}
        for worker_id, found in peers.items()
    }


def _place_markers(roots: Sequence[Node], workers: Sequence[Node]) -> tuple[list[Marker], list[int]]:
    """Place the workers on a ring around the roots. Return the markers, and the index of each node's marker."""
    markers = []
    for index, root in enumerate(roots):
        x, y = _place(index / len(roots) - 0.25, ROOT_RADII) if len(roots) > 1 else (50.0, 50.0)
        label = f"root {index + 1}" if len(roots) > 1 else "root"
        markers.append(Marker(label=label, title=root.name, status=root.status, x=x, y=y))
    counts = Counter(node.status for node in workers)
    groups = _choose_groups(counts)
    # Sorting by name keeps a worker in its place when its status changes.
    single = sorted(
        (node for node in workers if node.status not in groups), key=lambda node: (node.name, _get_id(node))
    )
    positions = (len(single) + len(groups)) | 1  # an odd number, so that no line passes through the centre
    places = (_place(index / positions, WORKER_RADII) for index in range(positions))
    indexes = {}
    for node, (x, y) in zip(single, places, strict=False):
        indexes[_get_id(node)] = len(markers)
        label = _shorten(node.name)
        markers.append(Marker(label=label, title=node.name, status=node.status, x=x, y=y, worker_id=_get_id(node)))
    for status, (x, y) in zip(groups, places, strict=False):
        indexes[status], count = len(markers), counts[status]
        markers.append(
            Marker(label=STATUSES[status], title=number_of(count, "worker"), status=status, x=x, y=y, count=count)
        )
    keys = (node.status if node.status in groups else _get_id(node) for node in workers)
    return markers, [*range(len(roots)), *(indexes[key] for key in keys)]


def _choose_groups(counts: Counter[str]) -> list[str]:
    """Return the statuses whose workers share a marker. Offline workers are grouped first."""
    if counts.total() <= MAX_MARKERS:
        return []
    return ["offline"] if counts.total() - counts["offline"] < MAX_MARKERS else list(counts)


def _shorten(name: str, max_chars: int = MAX_LABEL_CHARS) -> str:
    """Remove the middle of a long name, since similar names usually differ at the end."""
    half = max_chars // 2
    return name if len(name) <= max_chars else f"{name[:half]}…{name[-half:]}"


def _place(turns: float, radii: tuple[float, float]) -> tuple[float, float]:
    """Return a position on a ring, clockwise from the top."""
    angle = math.tau * turns
    return round(50 + radii[0] * math.sin(angle), 1), round(50 - radii[1] * math.cos(angle), 1)


def _draw_lines(connections: Connections, markers: Sequence[Marker], marker_of: Sequence[int]) -> list[Line]:
    ends = ((marker_of[a], marker_of[b], method) for (a, b), method in connections.items())
    counts = Counter((min(a, b), max(a, b), method) for a, b, method in ends if a != b)
    lines, drawn = [], Counter[tuple[int, int]]()
    for (first, second, method), count in sorted(counts.items()):
        start, end = markers[first], markers[second]
        angle, gap = math.atan2(end.y - start.y, end.x - start.x), 6 * drawn[first, second]
        drawn[first, second] += 1
        offset = round(-gap * math.sin(angle), 1), round(gap * math.cos(angle), 1)
        lines.append(Line(start=start, end=end, method=method, count=count, offset=offset))
    return lines


def _describe_gossip(server: ApiServer, online: Sequence[Worker]) -> dict[str, Any]:
    peer = server.publisher.peer()
    arrivals = [worker.network.arrivals for worker in online]
    return {
        "topic": peer.topic if peer else None,
        "is_private": peer is not None and peer.closed,
        "receiving": sum(worker.network.gossip for worker in online),
        "online": len(online),
        "tasks": sum(entry.total for entry in arrivals),
        "by_gossip": sum(min(entry.by_gossip, entry.total) for entry in arrivals),
    }


async def _describe_store(server: ApiServer) -> dict[str, Any]:
    is_down = server.alerts.is_active(STORE_UNAVAILABLE)
    capacity = None if is_down else await read_capacity(server.store)
    kinds: dict[type, str] = {DirectoryStore: "Built-in block store", S3Store: "S3 bucket"}
    return {
        "kind": kinds.get(type(server.store), "Kubo"),
        "is_down": is_down,
        "peer_ids": server.publisher.charter.stores,
        "free": format_bytes(capacity.free_bytes) if capacity else None,
    }
