"""The network page, and the reports that it is built from."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from playwright.sync_api import Page, expect

from harness.api import HELLO, Worker
from harness.patience import TEST_TIMEOUT_S
from rendezvous.fleet.worker import NetworkStatus
from rendezvous.fleet.worker import Worker as FleetWorker
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.state.live_workers import LIVE_S
from swarm.protocol.poll import Stats
from swarm.protocol.signing import peer_id_from_seed
from swarm.wire.network import HOLE_PUNCH, MAX_REPORTED_PEERS, Arrivals
from tests.rendezvous.dashboard.conftest import Root, accessibility_problems


def slug(name: str) -> str:
    return hashlib.sha256(name.encode()).hexdigest()[:8]


def peer(name: str) -> str:
    return peer_id_from_seed(hashlib.sha256(f"peer {slug(name)}".encode()).digest())


def join(root: Root, name: str, peers: dict[str, list[str]] | None, *, p2p: bool = True, **fields: Any) -> Worker:
    worker = root.call(root.stage.worker, slug(name))
    addrs = ("/ip4/127.0.0.1/tcp/1",) if p2p else ()
    hello = msgspec.structs.replace(HELLO, name=name, peer_id=peer(name), addrs=addrs)
    reported = peers and {peer(other): found_by for other, found_by in peers.items()}
    root.call(worker.poll, hello=hello, peers=reported, **fields)
    get_entry(root, worker).last_poll = root.stage.server.clock() + TEST_TIMEOUT_S  # stay online in a slow test
    return worker


def get_entry(root: Root, worker: Worker) -> FleetWorker:
    entry = root.stage.server.fleet.get(WorkerRef(worker.address, worker.instance))
    assert entry is not None
    return entry


@pytest.fixture(autouse=True)
def _remove_workers(root: Root) -> Iterator[None]:
    yield
    for worker in root.stage.server.fleet.all():
        root.stage.server.fleet.remove(worker.ref)


def test_map_shows_confirmed_connections_and_a_silent_worker_as_offline(dashboard: Page, root: Root) -> None:
    join(root, "alice", {"hub": ["mdns"]})
    bob = join(root, "bob", {"hub": ["inbound", "dht"]})
    join(root, "hub", {"alice": ["inbound", "mdns"], "bob": ["dht"]})
    join(root, "carol", None, p2p=False)
    join(root, "old", None)
    join(root, "lonely", {})
    join(root, "<b>liar", {"alice": ["dht"], "carol": ["dht"], "<b>liar": ["dht"], "old": ["by_magic"]})

    assert accessibility_problems(dashboard, "/network") == []

    nodes, lines = dashboard.locator(".map a > title"), dashboard.locator(".map line > title")
    assert nodes.all_text_contents() == [
        "<b>liar: DHT",
        "alice: mDNS",
        "bob: DHT",
        "carol: HTTPS only",
        "hub: mDNS + DHT",
        "lonely: No peers",
        "old: Not reported",
    ]
    assert lines.all_text_contents() == ["<b>liar to old: Not reported", "alice to hub: mDNS", "bob to hub: DHT"]

    get_entry(root, bob).last_poll = root.stage.server.clock() - LIVE_S
    expect(nodes.nth(2)).to_have_text("bob: Offline")
    assert lines.all_text_contents() == ["<b>liar to old: Not reported", "alice to hub: mDNS"]


def test_page_shows_how_each_peer_is_connected(dashboard: Page, root: Root) -> None:
    def join_with(name: str, **transports: str) -> None:
        reported = {peer(other): transport for other, transport in transports.items()}
        join(root, name, {other: ["dht"] for other in transports}, transports=reported)

    join_with("ann", ben="direct", cat="websocket", vera="by-magic")
    join_with("ben", ann="hole-punch", cat="direct")
    join_with("cat", ann="websocket", ben="direct")
    join(root, "vera", {"ann": ["dht"]})

    assert accessibility_problems(dashboard, "/network?page=transports") == []

    expect(dashboard.locator("tbody .transports")).to_have_text(
        [
            "WebSocket: cat Hole punch: ben Not reported: vera",
            "Hole punch: ann Direct: cat",
            "WebSocket: ann Direct: ben",
            "Not reported: ann",
        ],
        use_inner_text=True,
    )
    panel = dashboard.get_by_role("region", name="Connections")
    expect(panel.locator("dt")).to_have_text(["WebSocket", "Hole punch", "Direct", "Not reported"])
    expect(panel.locator("dd b")).to_have_text(["1"] * 4)


def test_worker_cannot_claim_the_peer_id_of_another(dashboard: Page, root: Root) -> None:
    join(root, "ivan", {"judy": ["mdns"]})
    join(root, "judy", {"ivan": ["mdns"]})
    impostor = join(root, "impostor", {"judy": ["mdns"]})
    hello = msgspec.structs.replace(HELLO, name="impostor", peer_id=peer("ivan"))
    root.call(impostor.poll, hello=hello)

    dashboard.goto("/network?page=impostor")

    assert dashboard.locator(".map line > title").all_text_contents() == ["ivan to judy: mDNS"]
    assert get_entry(root, impostor).peer_id == peer("impostor")


def test_peer_id_of_a_removed_worker_is_loaded_from_its_enrolment(root: Root) -> None:
    worker, server = join(root, "kim", {}), root.stage.server
    root.call(worker.poll)
    ref = get_entry(root, worker).ref
    assert root.call(root.stage.operator.call, "DELETE", f"/v1/workers/{worker.address}").status == 200
    del server.fleet.workers[ref]  # as after a restart

    root.call(worker.poll, hello=msgspec.structs.replace(HELLO, peer_id=peer("ivan")))

    assert get_entry(root, worker).peer_id == peer("kim")


def test_large_swarm_is_grouped(dashboard: Page, root: Root) -> None:
    for number in range(7):
        join(root, f"near-{number}", {f"far-{number}": ["inbound", "mdns"]})
        join(root, f"far-{number}", {f"near-{number}": ["dht"]})

    assert accessibility_problems(dashboard, "/network?page=grouped") == []

    assert dashboard.locator(".map title").all_text_contents() == [
        "mDNS to DHT: DHT (7)",
        root.stage.server.publisher.charter.root_urls[0],
        "mDNS: 7 workers",
        "DHT: 7 workers",
    ]
    dashboard.locator(".map .is-dht circle").click(position={"x": 8, "y": 24})
    expect(dashboard.locator("tbody a")).to_have_text([f"far-{number}" for number in range(7)])


def test_offline_workers_are_grouped_before_the_others(dashboard: Page, root: Root) -> None:
    for number in range(10):
        get_entry(root, join(root, f"gone-{number}", {})).last_poll = None
    join(root, "grace", None, p2p=False, arrivals={"total": 6})
    join(root, "heidi", {}, arrivals={"total": 2, "by_gossip": 1000})

    dashboard.goto("/network?page=offline")

    titles = dashboard.locator(".map a > title").all_text_contents()
    assert titles == ["grace: HTTPS only", "heidi: No peers", "Offline: 10 workers"]
    expect(dashboard.locator(".figures li").last).to_have_text("Arrived by gossip 25% 2 of 8 tasks")


def test_report_is_kept_until_the_worker_restarts(root: Root) -> None:
    worker = join(root, "dave", {"erin": ["dht"]}, arrivals={"total": 4, "by_gossip": 1}, stats={"tasks_done": 3})
    transports = {peer("erin"): HOLE_PUNCH}
    root.call(worker.poll, transports=transports)
    root.call(worker.poll, gossip=True)
    entry = get_entry(root, worker)

    on_other_root = FleetWorker(ref=entry.ref, payout=entry.payout)
    on_other_root.restore(entry.build_status(), is_trusted=False)
    expected = NetworkStatus(
        peers={peer("erin"): ("dht",)}, arrivals=Arrivals(4, 1), gossip=True, transports=transports
    )
    assert (on_other_root.network, on_other_root.stats) == (expected, Stats(tasks_done=3))

    root.call(worker.poll, boot="boot-0002")
    assert entry.network == NetworkStatus()


@pytest.mark.parametrize(
    "peers",
    [
        {peer(str(number)): ["dht"] for number in range(MAX_REPORTED_PEERS + 1)},
        {"x" * 65: ["dht"]},
        {peer("a"): []},
        {peer("a"): ["dht"] * 5},
        {peer("a"): ["<script>"]},
    ],
)
def test_invalid_report_is_rejected(root: Root, peers: dict[str, list[str]]) -> None:
    worker = root.call(root.stage.worker, "frank")

    assert root.call(worker.post, "/v1/turns", worker.build_poll(peers=peers)).status == 400
