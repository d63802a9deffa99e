"""Tests of the messages that a worker prints at start-up."""

from __future__ import annotations

from functools import partial

import pytest

from harness.free_port import free_port
from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene, Worker, until

pytestmark = pytest.mark.slow


def _banner(worker: Worker) -> list[str] | None:
    """Return the start-up banner once it is complete."""
    lines = worker.process.out.read_text().splitlines()
    return lines if lines and lines[-1].startswith("  stop ") else None


def test_enrolled_worker_with_wrong_link_reports_the_root_it_joined(scene: Scene) -> None:
    root = scene.root("--p2p", "off")
    alice = scene.worker(root, "--p2p", "off", name="alice")
    assert alice.process.stop() == 0
    site = scene.site("--pages", "1").rstrip("/")
    for wrong_url in (f"http://127.0.0.1:{free_port()}", site):
        alice.process.out.write_text("")
        alice.link = wrong_url
        alice.start()
        first, second, *_ = until(partial(_banner, alice), "the banner", guard=[alice.process])
        assert f" at {root.url} as {alice.address}" in first
        assert wrong_url in second
        assert alice.process.stop() == 0


def test_new_worker_logs_the_url_immediately(scene: Scene) -> None:
    dead_url = f"http://127.0.0.1:{free_port()}"
    argv = ["swarm-worker", dead_url, "--data", str(scene.directory / "alice")]
    alice = scene.start("alice", argv)
    assert alice.wait(TEST_TIMEOUT_S) == 3
    first, second, *_ = alice.events()
    assert (first["event"], first["url"]) == ("joining_began", dead_url)
    assert second["event"] == "door_unreachable"  # logged long before the worker gives up
    assert "127.0.0.1 means this machine" in alice.log.read_text()
    assert alice.out.read_text() == ""


def test_joined_is_printed_only_after_the_root_responds(scene: Scene) -> None:
    root = scene.root("--p2p", "off")
    alice = scene.worker(root, "--p2p", "off", name="alice")
    assert alice.process.stop() == 0
    root.kill()
    alice.process.out.write_text("")
    alice.start()
    until(lambda: alice.process.events("worker_started")[1:], "the worker to run without the root")
    assert alice.process.out.read_text() == ""
    root.start()
    until(lambda: "Joined" in alice.process.out.read_text(), "the worker to have joined", guard=[alice.process])
    assert alice.process.stop() == 0


def test_worker_without_link_rejoins_last_swarm_with_same_payout_address(scene: Scene) -> None:
    root = scene.root("--p2p", "off", "--admission", "invite")
    payout = "0x71C7656EC7ab88b098defB751B7401B5f6d8976F"
    alice = scene.worker(root, "--p2p", "off", "--payout", payout, name="alice")
    assert alice.process.stop() == 0
    alice.process.out.write_text("")

    alice.process = scene.start("alice", ["swarm-worker", "--data", str(alice.data), "--p2p", "off"])
    banner = until(partial(_banner, alice), "the banner", guard=[alice.process])
    assert banner[0].startswith("Rejoining ")
    assert f" at {root.url}, saved in {alice.data}. Pass a LINK or --discover to join another swarm." in banner[0]
    assert f" at {root.url} as {alice.address}" in banner[1]
    assert f"  payout     {payout}" in banner
    assert alice.process.stop() == 0

    alice.process = scene.start(
        "with-link", ["swarm-worker", root.join_link, "--data", str(alice.data), "--p2p", "off"]
    )
    assert f"  payout     {payout}" in until(partial(_banner, alice), "the banner", guard=[alice.process])
    assert alice.process.stop() == 0
