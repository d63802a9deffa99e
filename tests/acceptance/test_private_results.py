"""A real Kubo on another machine can read the results of an ordinary job, but not those of a private job."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import httpx
import pytest
import yaml

from harness.free_port import free_port
from harness.network.netns import Namespace, two_machines
from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run
from harness.scene import PROJECT, Root, Scene, command, noop, until
from harness.services.kubo import Kubo, find_kubo, running_kubo
from rendezvous.ledger.policy.privacy import StoreAccess
from rendezvous.store.kubo import open_kubo_store
from swarm.content.manifest import decode_manifest

pytestmark = [pytest.mark.kubo, pytest.mark.netns]

LOGIN = {"cookies": {"sid": "secret"}}
#: One result is saved in the ledger and the journal, one is a single block, and one has several.
SIZES = (100, 20_000, 1_500_000)


@contextmanager
def run_open_kubo(scene: Scene, name: str, machine: Namespace) -> Iterator[Kubo]:
    configuration = {
        "Addresses.Swarm": '["/ip4/0.0.0.0/tcp/4001"]',
        "HTTPRetrieval.Enabled": "true",  # Kubo's default
        "Addresses.API": f'"/ip4/127.0.0.1/tcp/{free_port()}"',
    }
    with (
        machine.entered(),
        running_kubo(scene.directory / name, routing="dhtserver", configuration=configuration) as kubo,
    ):
        yield kubo


def run_job(root: Root, *, extra_bytes: int, **fields: object) -> list[str]:
    """Run a job, and return the CIDs of its manifests and their content."""
    body = {"tasks": [noop(size=size + extra_bytes) for size in SIZES], **fields}
    job = root.api.call("POST", "/v1/tasks", body).ok()["job"]
    root.api.wait_done(job)
    cids = []
    for task in root.api.tasks_of(job):
        manifest = decode_manifest(root.api.call("GET", f"/v1/content/{task['result']}").raw)
        cids += [task["result"], *(content.cid for content in manifest.content_refs())]
    return cids


def can_read(machine: Namespace, kubo: Kubo, cid: str, *, timeout: str = f"{TEST_TIMEOUT_S:g}s") -> bool:
    with machine.entered():
        try:
            kubo.call("cat", arg=cid, timeout=timeout)
        except AssertionError:
            return False
    return True


def test_outside_kubo_reads_only_ordinary_results(scene: Scene) -> None:
    run("swarm", "--version")  # the fork server outlives this test, so it must not start in a namespace
    here, address, there, other_address = scene.closing.enter_context(two_machines())
    outsider = scene.closing.enter_context(run_open_kubo(scene, "outsider", there))
    kubo = scene.closing.enter_context(run_open_kubo(scene, "kubo", here))  # the test stays on this machine
    outsider_address = next(one for one in _list_addresses(there, outsider) if other_address in one)
    kubo.command("swarm", "connect", outsider_address)
    root = scene.root("--host-rate", "0", "--ipfs", kubo.multiaddr, netns=here)
    link = run("swarm-root", "invite", "--trusted", "--data", str(root.data)).stdout.strip()
    options = ("--serve-to", "any", "--listen", f"/ip4/{address}/tcp/0", "--mdns", "off")
    worker = scene.worker(root, *options, name="alice", link=link, netns=here)
    assert root.process.events("results_are_public")

    for cid in run_job(root, extra_bytes=0):  # only the root's Kubo has a connection to the outsider so far
        assert can_read(there, outsider, cid)
    refused = root.api.call("POST", "/v1/tasks", {"tasks": [noop()], "request": LOGIN})
    for line in json.loads(refused.raw)["error"]["message"].rpartition(": ")[2].split(" && "):
        assert line in (PROJECT / "deploy/close-kubo.sh").read_text()
        kubo.command(*line.split()[1:])
    requester = run("swarm-root", "keys", "add", "requester", "rita", "--data", str(root.data)).stdout.strip()
    for key in (root.operator_key, requester):
        status = here.run("env", f"SWARM_URL={root.url}", f"SWARM_KEY={key}", *command("swarm"), "status")
        assert "public: the root's Kubo" in status

    kubo.stop()
    kubo.start()
    kubo.command("swarm", "connect", outsider_address)
    until(lambda: root.process.events("results_are_private"), "the root to notice that Kubo is closed")
    (opened,) = until(lambda: worker.process.events("peer_opened"), "alice's peer to open")
    with there.entered():
        outsider.command("swarm", "connect", opened["addrs"][0])
    private = run_job(root, extra_bytes=1, request=LOGIN)
    ordinary = run_job(root, extra_bytes=2)

    for cid in ordinary:  # from the worker
        assert can_read(there, outsider, cid)
    for cid in private:
        assert not can_read(there, outsider, cid, timeout="300ms")
    with there.entered():
        until(lambda: any(_find_providers(outsider, cid) for cid in ordinary), "alice to advertise a result")
        assert not any(_find_providers(outsider, cid) for cid in private)

    def list_alerts() -> list[str]:
        return [alert["code"] for alert in root.api.call("GET", "/v1/status").ok().get("alerts", ())]

    assert "private_results_exposed" not in list_alerts()
    kubo.command("config", "--json", "Bitswap.Libp2pEnabled", "true")
    until(lambda: "private_results_exposed" in list_alerts(), "the alert that Kubo has been opened")


def test_gateway_keeps_a_node_open_until_it_restarts_as_the_compose_file_does(scene: Scene) -> None:
    here, address, there, _ = scene.closing.enter_context(two_machines())
    access = StoreAccess()
    configuration = {
        "Addresses.Gateway": '"/ip4/0.0.0.0/tcp/8080"',  # as in Kubo's image
        "HTTPRetrieval.Enabled": "true",
    }

    async def is_open() -> bool:
        async with open_kubo_store(kubo.multiaddr) as store:
            await store.check_access(access)
        return access.is_public

    def read_from_outside() -> bytes:
        with there.entered():
            return httpx.get(f"http://{address}:8080/ipfs/{cid}?format=raw", timeout=TEST_TIMEOUT_S).content

    with here.entered(), running_kubo(scene.directory / "kubo", configuration=configuration) as kubo:
        cid = kubo.call("block/put", b"private").json()["Key"]
        assert read_from_outside() == b"private"
        assert asyncio.run(is_open())

        environment = {"PATH": f"{find_kubo().parent}:{os.environ['PATH']}", "IPFS_PATH": str(kubo.repository)}
        subprocess.run(["sh", PROJECT / "deploy/close-kubo.sh"], env=environment, check=True)
        assert read_from_outside() == b"private"
        assert asyncio.run(is_open())

        kubo.stop()
        kubo.start(
            *yaml.safe_load((PROJECT / "deploy/compose.kubo.yaml").read_text())["services"]["kubo"]["command"][2:]
        )
        assert not asyncio.run(is_open())
        with pytest.raises(httpx.ConnectError):
            read_from_outside()


def _list_addresses(machine: Namespace, kubo: Kubo) -> list[str]:
    with machine.entered():
        return kubo.addresses()


def _find_providers(kubo: Kubo, cid: str) -> bool:
    lines = kubo.call("routing/findprovs", arg=cid, timeout="300ms").text.splitlines()
    own_id = kubo.call("id").json()["ID"]
    records = [record for record in map(json.loads, lines) if record.get("Type") == 4]
    return any(peer["ID"] != own_id for record in records for peer in record["Responses"])
