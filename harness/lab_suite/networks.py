"""Scenarios with slow links and routed private networks. They need root privileges, nftables and tc."""

from __future__ import annotations

import itertools
import json
import os
import statistics
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Literal

from harness.internet_check.deployment import API_PORT, Deployment, Worker
from harness.network.internet import UPLINK, Host, Network, new_internet
from harness.network.netns import Namespace, new_namespace
from harness.scene import PROJECT, Scene
from swarm.wire.network import DIRECT, WEBSOCKET

CALLS = "harness.lab_suite.network_calls"
ROUTED_PREFIX = "10.128.0."
MEGABYTE = 1_000_000
#: The time allowed for each of the requester's programs.
PROGRAM_TIMEOUT_S = 400.0
MAX_COPIES = 1.5
MAX_SLOWDOWN = 1.5
ROUNDS = 7


def deploy(scene: Scene) -> Deployment:
    return Deployment(scene, scene.closing.enter_context(new_internet()))


def limit_rate(machine: Namespace, interface: str, rate: str) -> None:
    """Limit what leaves an interface. The queue holds half a second, as a home router's does."""
    limit = ("tbf", "rate", rate, "burst", "32kb", "latency", "500ms")
    machine.run("tc", "qdisc", "replace", "dev", interface, "root", *limit)


def count_bytes(host: Host, direction: Literal["rx", "tx"]) -> int:
    (link,) = json.loads(host.run("ip", "-json", "-statistics", "link", "show", UPLINK))
    return int(link["stats64"][direction]["bytes"])


def add_routed_hosts(swarm: Deployment, *names: str) -> list[Host]:
    """Create hosts that each have a /32 and a link of their own to one router, as Calico's pods do."""
    closing = swarm.internet.closing
    router = closing.enter_context(new_namespace("router"))
    network = Network(swarm.internet, router, ROUTED_PREFIX)
    router.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
    hosts = []
    for name in names:
        host = Host(closing.enter_context(new_namespace(name)).name, network)
        host.ipv4 = f"{ROUTED_PREFIX}{next(swarm.internet.numbers)}"
        router.run("ip", "link", "add", name, "up", "type", "veth", "peer", UPLINK, "netns", host.name)
        host.run("ip", "link", "set", UPLINK, "up")
        host.run("ip", "address", "add", f"{host.ipv4}/32", "dev", UPLINK)
        host.run("ip", "route", "add", "default", "via", f"{ROUTED_PREFIX}1", "dev", UPLINK, "onlink")
        router.run("ip", "route", "add", host.ipv4, "dev", name)
        hosts.append(host)
    return hosts


def start_worker(swarm: Deployment, name: str, host: Host, *more_options: str) -> Worker:
    """Start a worker that offers the functions, and wait until it has joined."""
    data = swarm.directory / f"worker-{name}"
    options = ("--data", data, "--label", name, "--tasks", CALLS, "--processes", "1", *more_options)
    process = swarm.start(host, "swarm-worker", swarm.link, *options, name=name, env={"PYTHONPATH": str(PROJECT)})
    worker = Worker(name, host, process, data)
    swarm.workers.append(worker)
    swarm.wait_for(lambda: swarm.read_listing(worker).get("kinds"), f"{name} to join")
    return worker


def write_input(swarm: Deployment, size_bytes: int) -> Path:
    path = swarm.directory / "input.bin"
    path.write_bytes(os.urandom(size_bytes))
    return path


def run_requester(swarm: Deployment, host: Host, function: str, *arguments: object) -> str:
    """Run a function of ``network_calls`` as a requester's program, and return its output."""
    key = (swarm.root_data / "operator.key").read_text().strip()
    environment = {"PYTHONPATH": str(PROJECT), "SWARM_URL": swarm.login_url, "SWARM_KEY": key}
    code = f"import sys, {CALLS} as calls; calls.{function}(*sys.argv[1:])"
    process = swarm.start(host, sys.executable, "-c", code, *arguments, name=function, env=environment)
    assert process.wait(PROGRAM_TIMEOUT_S) == 0, process.tail()
    return process.out.read_text()


def check_routed(scene: Scene) -> dict[str, float]:
    """Check that three workers with /32 addresses connect and share an input. One reaches only the root's API port."""
    swarm = deploy(scene)
    names = ("alice", "bob", "carol")
    server, *hosts = add_routed_hosts(swarm, "server", *names)
    hosts[-1].drop_tcp_to(server.ipv4, except_port=API_PORT)
    swarm.start_root(server, "--share")
    workers = [start_worker(swarm, name, host) for name, host in zip(names, hosts, strict=True)]
    for worker, other in itertools.permutations(workers, 2):
        swarm.wait_for_connection(worker, other, DIRECT)
    assert workers[-1].read_status()["root_transport"] == WEBSOCKET

    path = write_input(swarm, 30 * MEGABYTE)
    limit_rate(server, UPLINK, "40mbit")
    before_bytes = count_bytes(server, "tx")
    run_requester(swarm, server, "hash_on_workers", path, *names)
    copies = (count_bytes(server, "tx") - before_bytes) / path.stat().st_size
    assert copies < MAX_COPIES, copies
    return {"copies of 30 MB that the root sent at 40 Mbit/s": copies}


def check_slow_requester(scene: Scene) -> dict[str, float]:
    """Check that a requester with 500 kbit/s in each direction can upload 5 MB, and receive it as a result."""
    swarm = deploy(scene)
    server, alice, laptop = add_routed_hosts(swarm, "server", "alice", "laptop")
    swarm.start_root(server, "--share")
    start_worker(swarm, "alice", alice)
    limit_rate(laptop, UPLINK, "500kbit")
    limit_rate(laptop.network.gateway, "laptop", "500kbit")
    size_bytes = 5 * MEGABYTE
    upload_s, result_s = map(float, run_requester(swarm, laptop, "echo_file", write_input(swarm, size_bytes)).split())
    figures = {
        "upload, s": upload_s,
        "result, s": result_s,
        "copies sent": count_bytes(laptop, "tx") / size_bytes,
        "copies received": count_bytes(laptop, "rx") / size_bytes,
    }
    assert max(figures["copies sent"], figures["copies received"]) < MAX_COPIES, figures
    return figures


def check_slow_peer(scene: Scene) -> dict[str, float]:
    """Check that a peer with 40 MB and 2 Mbit/s does not slow a download beside a fast root."""
    swarm = deploy(scene)
    router = swarm.internet.add_router("lab")
    server = router.add_host("server")
    swarm.start_root(server, "--share")
    alice = start_worker(swarm, "alice", router.add_host("alice"))
    bob = start_worker(swarm, "bob", router.add_host("bob"))
    start_worker(swarm, "carol", router.add_host("carol"), "--p2p", "off")
    swarm.wait_for_connection(bob, alice, DIRECT)
    limit_rate(alice.host, UPLINK, "2mbit")

    times_s: dict[str, list[float]] = {"alice": [], "carol": [], "bob": []}
    for _ in range(ROUNDS):
        path = write_input(swarm, 40 * MEGABYTE)
        for name, times in times_s.items():
            times.append(float(run_requester(swarm, server, "hash_on_workers", path, name)))
    alone_s = statistics.median(times_s["carol"])
    with_peer_s = statistics.median(times_s["bob"])
    figures = {"median call without the peer, s": alone_s, "median call with the peer, s": with_peer_s}
    assert with_peer_s <= MAX_SLOWDOWN * alone_s, figures
    swarm.wait_for(lambda: alice.read_status()["bytes_shared"], "Alice's status to count what she sent")
    assert alice.read_status()["bytes_downloaded"] >= 40 * MEGABYTE
    return figures


#: Each raises ``AssertionError`` if it misses a goal, and otherwise returns its figures.
SCENARIOS: dict[str, Callable[[Scene], dict[str, float]]] = {
    "routed": check_routed,
    "slow-requester": check_slow_requester,
    "slow-peer": check_slow_peer,
}
