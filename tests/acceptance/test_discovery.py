"""Tests that each discovery and gossip mechanism works without the others."""

from __future__ import annotations

import datetime
import re
import secrets
from pathlib import Path
from typing import Any

import pytest

from harness.network.netns import two_machines
from harness.scene import PLAIN_HTTP, Root, Scene, Worker, noop, until
from harness.services.nginx import nginx_command

pytestmark = pytest.mark.slow

#: The target is two seconds on an idle machine. Allow for load from other tests.
MDNS_S = 5 * 2.0


def test_workers_connect_through_dht_and_stay_connected_without_root_peer(scene: Scene) -> None:
    root = scene.root("--host-rate", "0")
    alice, bob = scene.workers(root, names=("alice", "bob"))

    until(lambda: _peer_count(alice) == 2 and _peer_count(bob) == 2, "both workers to have two peers")

    root.kill()
    root.start("--p2p", "off")
    until(lambda: _peer_count(alice) == 1 and _peer_count(bob) == 1, "the workers to be connected only to each other")


@pytest.mark.netns
def test_workers_connect_through_mdns_within_seconds_and_appear_on_the_map(scene: Scene) -> None:
    with two_machines() as (here, address, there, other_address):
        root = scene.root("--host-rate", "0", "--mdns", "on", netns=here, host=address)
        scene.worker(
            root, "--listen", f"/ip4/{other_address}/tcp/0", "--name", "carol", name="carol", netns=there, wait=False
        )
        scene.worker(root, "--p2p", "off", "--name", "dave", name="dave", netns=there, wait=False)
        alice, bob = (
            scene.worker(
                root,
                "--dht",
                "off",
                "--mdns",
                "on",
                "--listen",
                f"/ip4/{ip}/tcp/0",
                "--name",
                name,
                name=name,
                netns=machine,
            )
            for name, machine, ip in (("alice", here, address), ("bob", there, other_address))
        )
        discovery = until(lambda: _mdns_discovery_event(alice, bob), "alice and bob to meet by mDNS")
        announced = [
            until(lambda worker=worker: worker.process.events("mdns_announced"), f"{worker.name} to register")
            for worker in (alice, bob)
        ]
        registered = max(_timestamp(events[0]) for events in announced)
        assert _timestamp(discovery) - registered <= MDNS_S

        expected = {
            *("alice: mDNS", "bob: mDNS", "carol: DHT", "dave: HTTPS only", "alice to bob: mDNS"),
            *(f"root to {name}: Bootstrap" for name in ("alice", "bob", "carol")),
        }
        # The root's DHT may also lead Carol to the others.
        optional = {"alice to carol: DHT", "bob to carol: DHT"}
        until(lambda: _read_map(root) - optional == expected, "the map to show how each worker was found")


@pytest.mark.netns
@pytest.mark.proxy
def test_offer_is_relayed_by_an_ineligible_worker(scene: Scene) -> None:
    """Bob claims only offered tasks and cannot reach the root's peer, so Alice must relay the offers."""
    with two_machines() as (here, address, there, other_address):
        alices_address = "10.213.0.3"
        here.run("ip", "address", "add", f"{alices_address}/24", "dev", "cable")
        root_options = (
            "--host-rate",
            "0",
            "--p2p-listen",
            f"/ip4/{address}/tcp/0",
            "--public-url",
            f"http://{address}",
        )
        root = scene.root(*root_options, netns=here, host=address, env=PLAIN_HTTP)
        proxy = f"""server {{
            listen 80;
            location /v1/peer {{ return 403; }}
            location / {{
                proxy_pass http://{address}:{root.port};
                proxy_http_version 1.1;
                proxy_set_header Upgrade $http_upgrade;
                proxy_set_header Connection $http_connection;
            }}
        }}"""
        scene.start("nginx", nginx_command(scene.directory / "nginx", proxy), netns=here)
        there.drop_tcp_to(address, except_port=80)
        options = ("--mdns", "on")
        listen = (f"/ip4/{alices_address}/tcp/0", f"/ip4/{other_address}/tcp/0")
        alice = scene.worker(root, *options, "--listen", listen[0], name="alice", netns=here, env=PLAIN_HTTP)
        bob = scene.worker(
            root,
            *options,
            "--listen",
            listen[1],
            "--label",
            "gpu",
            "--want",
            "off",
            name="bob",
            netns=there,
            env=PLAIN_HTTP,
        )
        until(lambda: (listing := bob.listing()) and listing.get("gossip"), "bob to hear gossip")

        submitted = root.api.submit([noop(more={"requires": {"labels": ["gpu"]}}) for _ in range(5)])
        root.api.wait_done(submitted["job"])

        for task in root.api.tasks_of(submitted["job"]):
            assert (task["status"], task["assignee"], task["via"]) == ("completed", bob.address, "offer")
        assert there.dropped() > 0, "bob never dialled the root's peer, so the firewall rule was not tested"
        assert _peer_count(bob) == 1
        assert alice.process.alive


def test_private_network_requires_the_pre_shared_key(scene: Scene, tmp_path: Path) -> None:
    key = tmp_path / "swarm.key"
    key.write_text(f"/key/swarm/psk/1.0.0/\n/base16/\n{secrets.token_hex(32)}\n")
    root = scene.root("--host-rate", "0", "--psk", str(key))
    alice = scene.worker(root, "--psk", str(key), name="alice")
    mallory = scene.worker(root, name="mallory")

    until(lambda: (listing := alice.listing()) and listing.get("gossip"), "alice to hear gossip")
    until(mallory.listing, "mallory to poll, which needs no peer")
    assert (_peer_count(alice), _peer_count(mallory)) == (1, 0)
    assert not (mallory.listing() or {}).get("gossip")


def _mdns_discovery_event(first: Worker, second: Worker) -> dict[str, Any] | None:
    """Return the log event in which either worker discovered the other through mDNS, if any."""
    for worker, peer in ((first, second), (second, first)):
        listing = peer.listing()
        for event in worker.process.events("peer_met"):
            if listing and event["peer"] == listing["peer_id"] and event["found_by"] == "mdns":
                return event
    return None


def _read_map(root: Root) -> set[str]:
    """Return the descriptions of the workers and connections on the dashboard's map."""
    return set(re.findall(r"<title>([\w ]+: [\w +]+)</title>", root.api.read_page("/network")))


def _peer_count(worker: Worker) -> int | None:
    listing = worker.listing()
    return listing.get("stats", {}).get("peers", 0) if listing else None


def _timestamp(event: dict[str, Any]) -> float:
    return datetime.datetime.fromisoformat(event["timestamp"]).timestamp()
