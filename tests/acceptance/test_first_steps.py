"""What a worker says while it starts: nothing that isn't so yet, and what is wrong before anything is joined."""

from __future__ import annotations

from functools import partial

from tests.acceptance.harness import Scene, Worker, until
from tests.free_port import free_port
from tests.patience import TEST_TIMEOUT_S


def _shown(worker: Worker) -> list[str] | None:
    """The lines that say how it was started, once the last one is there."""
    lines = worker.process.out.read_text().splitlines()
    return lines if lines and lines[-1].startswith("  stop ") else None


def test_a_member_whose_link_leads_elsewhere_names_the_door_that_took_it(scene: Scene) -> None:
    root = scene.root("--p2p", "off")
    alice = scene.worker(root, "--p2p", "off", name="alice")
    assert alice.process.stop() == 0
    site = scene.site("--pages", "1").rstrip("/")
    for elsewhere in (f"http://127.0.0.1:{free_port()}", site):
        alice.process.out.write_text("")
        alice.link = elsewhere
        alice.start()
        first, second, *_ = until(partial(_shown, alice), "how the worker was started", guard=[alice.process])
        assert f" at {root.url} as {alice.address}" in first
        assert elsewhere in second
        assert alice.process.stop() == 0


def test_a_newcomer_says_at_once_which_door_it_tries(scene: Scene) -> None:
    nowhere = f"http://127.0.0.1:{free_port()}"
    argv = ["swarm-worker", nowhere, "--data", str(scene.directory / "alice")]
    alice = scene.start("alice", argv)
    assert alice.wait(TEST_TIMEOUT_S) == 3
    first, second, *_ = alice.events()
    assert (first["event"], first["url"]) == ("joining_began", nowhere)
    assert second["event"] == "door_unreachable"  # and why, long before it gives up
    assert "is the link right" in alice.log.read_text()
    assert alice.out.read_text() == ""


def test_a_member_says_that_it_has_joined_only_when_a_door_has_taken_it(scene: Scene) -> None:
    root = scene.root("--p2p", "off")
    alice = scene.worker(root, "--p2p", "off", name="alice")
    assert alice.process.stop() == 0
    root.kill()
    alice.process.out.write_text("")
    alice.start()
    until(lambda: alice.process.events("worker_started")[1:], "the worker to run without its door")
    assert alice.process.out.read_text() == ""
    root.start()
    until(lambda: "Joined" in alice.process.out.read_text(), "the worker to have joined", guard=[alice.process])
    assert alice.process.stop() == 0


def test_a_worker_without_a_link_rejoins_its_last_swarm_and_is_paid_where_it_was(scene: Scene) -> None:
    root = scene.root("--p2p", "off", "--admission", "invite")
    payout = "0x71C7656EC7ab88b098defB751B7401B5f6d8976F"
    alice = scene.worker(root, "--p2p", "off", "--payout", payout, name="alice")
    assert alice.process.stop() == 0
    alice.process.out.write_text("")

    alice.process = scene.start("alice", ["swarm-worker", "--data", str(alice.data), "--p2p", "off"])
    shown = until(partial(_shown, alice), "how the worker was started", guard=[alice.process])
    assert shown[0].startswith("Rejoining ")
    assert f" at {root.url}, the last swarm of {alice.data}; a LINK or --discover chooses another." in shown[0]
    assert f" at {root.url} as {alice.address}" in shown[1]
    assert f"  payout     {payout}" in shown
    assert alice.process.stop() == 0
