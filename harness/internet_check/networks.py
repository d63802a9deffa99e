"""Scenarios with NAT, changing addresses and both IP versions."""

from __future__ import annotations

import csv
import json
from collections import Counter
from pathlib import Path

from harness.internet_check.deployment import API_PORT, SITE_PAGES, TLS, Deployment, Worker
from harness.network.internet import PRIVATE_IPV4, Host
from harness.payments import REWARD, Paid, paying_on
from harness.services.hardhat import running_hardhat
from swarm.wire.network import DIRECT, HOLE_PUNCH, WEBSOCKET


def start_behind_nat(swarm: Deployment, name: str, *, carrier: bool = False) -> Worker:
    """Start a worker that is alone behind a new router, and count its dials to other private addresses."""
    router = swarm.internet.add_router(f"{name}_router", carrier=carrier)
    host = router.add_host(name)
    host.count_dials("private", f"ip daddr {PRIVATE_IPV4}0/24 ip daddr != {host.ipv4}")
    return swarm.start_worker(name, host)


def start_homes_and_carrier(swarm: Deployment) -> list[Worker]:
    """Start Alice and Bob in two homes with the same subnet, and Carol behind a carrier's NAT."""
    return [start_behind_nat(swarm, name, carrier=name == "carol") for name in ("alice", "bob", "carol")]


def assert_no_private_dials(swarm: Deployment) -> None:
    dials = {worker.name: worker.host.read_counter("private") for worker in swarm.workers}
    assert not any(dials.values()), f"workers dialled the private addresses of other networks: {dials}"


def check_homes(swarm: Deployment) -> None:
    """A public root, two homes with the same subnet, and a carrier's NAT."""
    swarm.start_root(swarm.internet.add_host("server"), "--share")
    with swarm.goal("the homes are connected directly, and all three workers received gossip"):
        alice, bob, carol = start_homes_and_carrier(swarm)
        swarm.wait_for_gossip()
        swarm.wait_for_connection(alice, bob, HOLE_PUNCH)
        swarm.wait_for_connection(bob, alice, HOLE_PUNCH)
        assert alice.host.is_connected_to(bob.host.public_ipv4)
        assert bob.host.is_connected_to(alice.host.public_ipv4)
    with swarm.goal("hole punching through the carrier's NAT failed, and its circuits were closed"):
        swarm.wait_for(lambda: any(w.process.events("hole_punch_failed") for w in swarm.workers), "a failed attempt")
    status = json.loads(swarm.run(carol.host, "swarm-worker", "status", "--json", "--data", carol.data))
    assert status["root_transport"] == DIRECT, status
    assert HOLE_PUNCH not in status["transports"].values(), status
    for process in (swarm.root, *(worker.process for worker in swarm.workers)):
        assert not [event for event in process.events("library_logged") if event["level"] == "error"], process.name
    assert_no_private_dials(swarm)


def check_forwarded_port(swarm: Deployment) -> None:
    """A root behind NAT, with only the API's port forwarded."""
    router = swarm.internet.add_router("router")
    desktop = router.add_host("desktop")
    router.forward(API_PORT, desktop)
    swarm.start_root(desktop, "--share", "--public-url", f"https://{router.wan.ipv4}:{API_PORT}")
    assert ".tls." in swarm.link
    assert ".tls." in swarm.run(desktop, "swarm-root", "invite")
    with swarm.goal("every worker has the root as a peer, and received gossip"):
        start_behind_nat(swarm, "alice")
        start_behind_nat(swarm, "carol", carrier=True)
        swarm.wait_for_root_peer(WEBSOCKET)
        swarm.wait_for_gossip()
    with swarm.goal("commands on the root's machine work, although the router does not forward from inside"):
        listings = [json.loads(line) for line in swarm.run(desktop, "swarm", "workers", "--json").splitlines()]
        assert [WEBSOCKET in entry["network"]["transports"].values() for entry in listings] == [True, True], listings
        swarm.run(desktop, "swarm-root", "dashboard")
        swarm.run(desktop, "swarm", "doctor")
    assert_no_private_dials(swarm)


def check_lan_address(swarm: Deployment) -> None:
    """A running root whose address on the local network changes."""
    router = swarm.internet.add_router("router")
    desktop = router.add_host("desktop")
    swarm.start_root(desktop, "--share")
    for name in ("alice", "bob"):
        swarm.start_worker(name, router.add_host(name))
    swarm.wait_for_gossip()
    with swarm.goal("the workers resumed and received gossip, with no restart"):
        desktop.change_address()
        swarm.wait_for_gossip()
    swarm.run(desktop, "swarm", "ls")
    link = swarm.run(desktop, "swarm-root", "invite")
    assert link.startswith(f"https://{desktop.ipv4}:"), f"a new invite has the old address: {link}"


def check_root_moves(swarm: Deployment) -> None:
    """A public root that moves, with one public worker and two behind NAT."""
    server = swarm.internet.add_host("server")
    swarm.start_root(server, "--share")
    reachable = swarm.start_worker("dave", swarm.internet.add_host("dave"))
    alice = start_behind_nat(swarm, "alice")
    carol = start_behind_nat(swarm, "carol", carrier=True)
    with swarm.goal("the workers behind NAT are connected to the public one"):
        for worker in (alice, carol):
            swarm.wait_for_connection(worker, reachable, DIRECT)
        swarm.wait_for_gossip()
    with swarm.goal("every worker found the running root at its new address, and received gossip"):
        server.change_address()
        swarm.wait_for_gossip()
    with swarm.goal("every worker found the root after a restart at a third address, and received gossip"):
        swarm.root.stop()
        server.change_address()
        swarm.start_root(server, "--share")
        swarm.wait_for_gossip()


def check_ip_versions(swarm: Deployment) -> None:
    """An IPv6-only worker and an IPv4-only worker, which join with the same link."""
    server = swarm.internet.add_host("server", ipv6=True)
    hosts_file = write_hosts_file(swarm, "root.example", server)
    swarm.start_root(server, "--share", *TLS, "--public-url", f"https://root.example:{API_PORT}")
    with swarm.goal("both workers completed tasks that they received by gossip"):
        swarm.start_worker("four", swarm.internet.add_host("four"), hosts_file=hosts_file)
        swarm.start_worker("six", swarm.internet.add_host("six", ipv4=False, ipv6=True), hosts_file=hosts_file)
        swarm.wait_for_gossip()


def write_hosts_file(swarm: Deployment, name: str, host: Host) -> Path:
    """Write a hosts file that resolves a name to each address of a host."""
    file = swarm.directory / "hosts"
    entries = [f"{address} {name}\n" for address in (host.ipv4, host.ipv6) if address]
    file.write_text("".join(["127.0.0.1 localhost\n", *entries]))
    return file


def check_paid_crawl(swarm: Deployment) -> None:
    """A paid crawl on Hardhat, by workers in two homes and behind a carrier's NAT."""
    server = swarm.internet.add_host("server")
    site = swarm.start_site()
    with server.entered(), running_hardhat() as hardhat, paying_on(hardhat, swarm.directory) as paid:
        funds_wei = paid.ether(paid.chain.signer.address)
        swarm.start_root(server, "--share", *paid.options, "--p2p", "on")
        requester = swarm.internet.add_router("router").add_host("requester")
        key_file = swarm.add_requester("--allowance", "1eth")
        swarm.run(requester, "swarm", "login", swarm.login_url, "--key-file", key_file)
        start_homes_and_carrier(swarm)
        swarm.wait_for_gossip()
        with swarm.goal("a paid crawl returned every row, and balances to the wei"):
            table = swarm.directory / "shop.csv"
            options = ("--exclude", "/missing", "--reward", f"{REWARD}wei", "--budget", "0.1eth", "-o", table)
            swarm.run(requester, "swarm", "crawl", site, "-e", "title=h1::text", *options)
            urls = sorted(row["_url"] for row in csv.DictReader(table.read_text().splitlines()))
            assert urls == sorted([f"{site}/", *(f"{site}/item/{n}" for n in range(1, SITE_PAGES + 1))]), urls
            receipts = swarm.directory / "receipts.jsonl"
            job = swarm.api.call("GET", "/v1/jobs").ok()["items"][0]["id"]
            swarm.run(requester, "swarm", "receipt", "--job", job, "-o", receipts)
            tasks = Counter(json.loads(line)["completion"]["payout"] for line in receipts.read_text().splitlines())
            assert tasks.total() == len(urls), tasks
            owed = {address: count * REWARD for address, count in tasks.items()}
            swarm.wait_for(lambda: {address: paid.ether(address) for address in owed} == owed, f"payments of {owed}")
            assert paid.ether(paid.chain.contract) == 0
            assert funds_wei - paid.ether(paid.chain.signer.address) == sum(owed.values()) + _sum_payers_gas_wei(paid)


def _sum_payers_gas_wei(paid: Paid) -> int:
    total_wei = 0
    for number in range(int(paid.ask("eth_blockNumber"), 16) + 1):
        for transaction in paid.ask("eth_getBlockByNumber", hex(number), False)["transactions"]:
            receipt = paid.ask("eth_getTransactionReceipt", transaction)
            if receipt["from"] == paid.chain.signer.address.lower():
                total_wei += int(receipt["gasUsed"], 16) * int(receipt["effectiveGasPrice"], 16)
    return total_wei
