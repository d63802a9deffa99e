"""Result storage and retrieval with real Kubo nodes."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

from harness.exactly_once import assert_finished_once
from harness.free_port import free_port
from harness.patience import TEST_TIMEOUT_S
from harness.scene import RootApi, Scene, Worker, noop, until
from harness.services.kubo import Kubo, make_kubo, running_kubo
from swarm.content.manifest import Manifest, decode_manifest
from swarm.ipfs.cid import raw_cid
from swarm.system.files.atomic import write_private

pytestmark = pytest.mark.kubo

PAGES = 12


def test_results_pass_through_the_ipfs_api_to_a_kubo_with_a_password(scene: Scene) -> None:
    secret = "bearer:hunter2"
    configuration = {
        "Addresses.API": f'"/ip4/127.0.0.1/tcp/{free_port()}"',
        "API.Authorizations": json.dumps({"root": {"AuthSecret": secret, "AllowedPaths": ["/api/v0"]}}),
    }
    token = secret.removeprefix("bearer:")
    kubo = scene.closing.enter_context(
        running_kubo(scene.directory / "kubo", configuration=configuration, secret=token)
    )
    write_private(scene.directory / "auth", secret.encode())
    root = scene.root("--host-rate", "0", "--ipfs", kubo.multiaddr, "--ipfs-auth-file", str(scene.directory / "auth"))
    scene.worker(root, "--p2p", "off", name="alice")

    job = root.api.submit([noop(size=20_000 + number) for number in range(3)])["job"]
    root.api.wait_done(job)
    assert _count_uploads(root.api) == {"ipfs": 3, "bundle": 0}
    large = root.api.submit([noop(size=3_000_000)])["job"]
    root.api.wait_done(large)
    assert _count_uploads(root.api)["ipfs"] == 3
    assert _count_uploads(root.api)["bundle"] > 0

    peer = root.api.call("GET", "/settings").ok()["peer"]
    key = root.operator_key
    task = next(root.api.tasks_of(job))
    cat = ("--api", peer["ipfs"], "--api-auth", f"bearer:{key}", "cat")
    assert json.loads(kubo.command(*cat, task["result"]))["task"] == task["id"]
    with pytest.raises(AssertionError, match="could not find"):
        kubo.command(*cat, raw_cid(b"missing"))
    with pytest.raises(AssertionError, match="API key"):
        kubo.command("--api", peer["ipfs"], "cat", task["result"])

    def is_peer() -> bool:
        return peer["id"] in kubo.command("--api-auth", secret, "swarm", "peers")

    until(is_peer, "the root to connect")
    kubo.stop()
    kubo.start()  # on another libp2p port
    until(is_peer, "the root to connect again")


def _count_uploads(api: RootApi) -> dict[str, float]:
    samples = re.findall(r'swarm_uploaded_blocks_total{via="(\w+)"} (.+)', api.call("GET", "/metrics").raw.decode())
    return {via: float(count) for via, count in samples}


def test_result_is_fetched_from_its_worker_over_bitswap(scene: Scene) -> None:
    with running_kubo(scene.directory / "kubo-root") as kubo, running_kubo(scene.directory / "kubo-friend") as friend:
        site = scene.site("--pages", str(PAGES))
        root = scene.root("--host-rate", "0", "--allow-private", "on", "--ipfs", kubo.multiaddr)
        options = ("--allow-private", "on", "--slots", "2", "--serve-to", "any")
        workers = scene.workers(root, *options, names=("alice", "bob"))
        urls = scene.directory / "urls.txt"
        urls.write_text("".join(f"{site}/item/{number}\n" for number in range(1, PAGES + 1)) + f"{site}/missing\n")
        job = scene.swarm("submit", str(urls), "--extract", "title=h1::text").strip()
        assert root.api.wait_done(job)["counts"] == {"completed": PAGES, "failed": 1}
        output = scene.directory / "found.jsonl"
        scene.swarm("results", job, "-o", str(output), code=4)
        records = [json.loads(line) for line in output.read_text().splitlines()]
        assert sorted(record["title"] for record in records) == sorted(f"Item {n}" for n in range(1, PAGES + 1))
        results = [task for task in root.api.tasks_of(job) if task["status"] == "completed"]
        for task in results:
            for content in assert_result_stored(root.api, task).content_refs():
                assert kubo.call("block/stat", arg=content.cid, offline="true").json()["Size"]

        archive = re.findall(r"baf\w+", scene.swarm("publish", job, "--yes", "--ipfs", kubo.multiaddr))[0]
        assert "recursive" in kubo.command("pin", "ls", archive)
        pinned = set(kubo.command("refs", "-r", archive).split())
        for task in results:
            assert {task["result"], *(ref.cid for ref in assert_result_stored(root.api, task).content_refs())} <= pinned

        kubo.stop()
        for worker in workers:
            (opened,) = until(partial(worker.process.events, "peer_opened"), f"{worker.name}'s peer to open")
            friend.command("swarm", "connect", opened["addrs"][0])
        task = results[0]
        manifest = decode_manifest(_fetch(friend, task["result"]))
        assert (manifest.task, manifest.worker) == (task["id"], task["assignee"])
        for content in manifest.content_refs():
            assert len(_fetch(friend, content.cid)) == content.size_bytes


def test_kubo_finds_result_provider_through_dht(scene: Scene) -> None:
    friend = scene.closing.enter_context(running_kubo(scene.directory / "kubo-friend", routing="dhtserver"))
    stranger = scene.closing.enter_context(running_kubo(scene.directory / "kubo-stranger", routing="dhtserver"))
    friends_address = next(address for address in friend.addresses() if "/tcp/" in address and "/ws" not in address)
    stranger.command("swarm", "connect", friends_address)
    root = scene.root("--host-rate", "0")
    worker = scene.worker(root, "--serve-to", "any", name="alice")
    (opened,) = until(lambda: worker.process.events("peer_opened"), "alice's peer to open")
    friend.command("swarm", "connect", opened["addrs"][0])
    job = root.api.submit([noop(size=20_000)])["job"]
    root.api.wait_done(job)
    (task,) = root.api.tasks_of(job)

    until(lambda: opened["peer_id"] in _providers(stranger, task["result"]), "alice to be found")
    manifest = decode_manifest(_fetch(stranger, task["result"]))
    for content in manifest.content_refs():
        until(lambda cid=content.cid: opened["peer_id"] in _providers(stranger, cid), "alice to be found")
        assert len(_fetch(stranger, content.cid)) == content.size_bytes


def test_no_result_is_lost_during_kubo_outage(scene: Scene) -> None:
    kubo = make_kubo(scene.directory / "kubo", configuration={"Addresses.API": f'"/ip4/127.0.0.1/tcp/{free_port()}"'})
    scene.closing.callback(kubo.stop)
    kubo.start()
    root = scene.root("--host-rate", "0", "--ipfs", kubo.multiaddr)
    workers = scene.workers(root, names=("alice", "bob"))
    api = root.api
    before = api.submit([noop(size=20_000) for _ in range(10)])["job"]
    api.wait_done(before)

    kubo.stop()
    during = api.submit([noop(size=20_000) for _ in range(30)])["job"]
    until(lambda: _waiting_uploads(workers), "uploads to wait for Kubo")
    assert not api.job(during)["done"]
    kubo.start()

    assert api.wait_done(during)["counts"] == {"completed": 30}
    for job in (before, during):
        for task in api.tasks_of(job):
            assert_finished_once(api.history(task["id"]))
            assert_result_stored(api, task)


@pytest.mark.parametrize("hang_s", [20.0, pytest.param(70.0, marks=pytest.mark.exhaustive)])
def test_hung_kubo_costs_no_attempt_and_is_named_in_the_status(scene: Scene, hang_s: float) -> None:
    kubo = scene.closing.enter_context(running_kubo(scene.directory / "kubo"))
    root = scene.root("--p2p", "off", "--host-rate", "0", "--first-lease", "15", "--ipfs", kubo.multiaddr)
    scene.workers(root, "--p2p", "off", names=("alice", "bob"))
    api = root.api

    def submit(count: int) -> str:
        return str(api.submit([noop(size=2_000, sleep_s=0.2, more={"max_attempts": 1}) for _ in range(count)])["job"])

    before = submit(100)
    until(lambda: api.job(before)["counts"].get("completed", 0) >= 30, "a backlog, whose results use the sessions")
    with kubo.frozen():
        during = submit(10)
        frozen_until = time.monotonic() + hang_s
        while time.monotonic() < frozen_until:  # longer than a lease
            api.call("GET", "/v1/status").ok()
            time.sleep(0.5)
        assert f"cannot store results: {kubo.multiaddr}" in " ".join(scene.swarm("status").split())

    assert api.wait_done(before)["counts"] == {"completed": 100}
    assert api.wait_done(during)["counts"] == {"completed": 10}
    for task in api.tasks_of(during):
        assert_finished_once(api.history(task["id"]))
        assert_result_stored(api, task)


def test_inline_manifests_are_copied_to_kubo_despite_outage_and_restart(scene: Scene) -> None:
    gateway = free_port()
    addresses = {
        "Addresses.API": f'"/ip4/127.0.0.1/tcp/{free_port()}"',
        "Addresses.Gateway": f'"/ip4/127.0.0.1/tcp/{gateway}"',
    }
    kubo = make_kubo(scene.directory / "kubo", configuration=addresses)
    scene.closing.callback(kubo.stop)
    kubo.start()
    root = scene.root("--p2p", "off", "--host-rate", "0", "--ipfs", kubo.multiaddr)
    scene.worker(root, "--p2p", "off", name="alice")
    first = _small_results(root.api, 5)
    until(lambda: first <= _pinned(kubo), "the manifests to be copied")
    for cid in first:
        page = httpx.get(f"http://127.0.0.1:{gateway}/ipfs/{cid}?format=raw", timeout=TEST_TIMEOUT_S)
        assert page.is_success, page.text
        assert raw_cid(page.content) == cid

    kubo.stop()
    second = _small_results(root.api, 5)
    root.kill()
    kubo.start()
    root.start()
    until(lambda: second <= _pinned(kubo), "the manifests to be copied after the restart")


def _small_results(api: RootApi, number: int) -> set[str]:
    """Produce results that consist only of an inline manifest, and return their CIDs."""
    job = api.submit([noop() for _ in range(number)])["job"]
    assert api.wait_done(job)["counts"] == {"completed": number}
    return {task["result"] for task in api.tasks_of(job)}


def _pinned(kubo: Kubo) -> set[str]:
    return set(kubo.call("pin/ls", type="indirect").json().get("Keys") or ())


def assert_result_stored(api: RootApi, task: dict[str, Any]) -> Manifest:
    """Assert that the root has a task's manifest and all of its content, and return the manifest."""
    manifest = decode_manifest(api.call("GET", f"/v1/content/{task['result']}").raw)
    assert manifest.task == task["id"]
    for content in manifest.content_refs():
        assert len(api.call("GET", f"/v1/content/{content.cid}").raw) == content.size_bytes
    return manifest


def _waiting_uploads(workers: Sequence[Worker]) -> bool:
    return any(worker.process.events("upload_waits") for worker in workers)


def _providers(kubo: Kubo, cid: str) -> list[str]:
    return kubo.command("routing", "findprovs", "--timeout=5s", cid).split()


def _fetch(kubo: Kubo, cid: str) -> bytes:
    """Fetch content through a Kubo node's connected peers."""
    path = Path(kubo.repository) / "fetched"
    kubo.command("block", "stat", f"--timeout={TEST_TIMEOUT_S:g}s", cid)
    kubo.command("get", f"--timeout={TEST_TIMEOUT_S:g}s", "-o", str(path), cid)
    body = path.read_bytes()
    path.unlink()
    return body
