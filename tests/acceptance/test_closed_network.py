"""Test a private network with a pre-shared key, using the commands from docs/access.md."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, Scene, noop, until
from harness.services.kubo import make_kubo, running_kubo


def read_guide_commands() -> list[str]:
    text = (PROJECT / "docs" / "access.md").read_text().partition("## A closed network\n")[2].partition("\n## ")[0]
    return [line.strip() for line in text.splitlines() if line.startswith("    ")]


@pytest.mark.kubo
def test_only_peers_with_the_key_can_connect(scene: Scene) -> None:
    make_key, run_root, run_worker, configure_kubo = read_guide_commands()
    assert "--psk closed.key" in run_root
    assert "--psk closed.key" in run_worker
    kubo = make_kubo(scene.directory / "kubo", routing="dhtserver")
    for line in (make_key, configure_kubo.partition(";")[0]):
        subprocess.run(["bash", "-ec", line], cwd=scene.directory, env=_environment(kubo.repository), check=True)
    key = str(scene.directory / "closed.key")
    kubo.start()
    scene.closing.callback(kubo.stop)
    outsider = scene.closing.enter_context(running_kubo(scene.directory / "outsider"))

    root = scene.root("--host-rate", "0", "--psk", key)
    alice = scene.worker(root, "--psk", key, name="alice")
    mallory = scene.worker(root, name="mallory")
    (opened,) = until(lambda: alice.process.events("peer_opened"), "alice's peer to open")
    until(lambda: (alice.listing() or {}).get("gossip"), "alice to receive the root's gossip")
    kubo.command("swarm", "connect", opened["addrs"][0])
    with pytest.raises(AssertionError, match="connect"):
        outsider.command("swarm", "connect", opened["addrs"][0])
    until(lambda: mallory.process.events("closed_network"), "mallory to log that a key is required")
    assert not (mallory.listing() or {}).get("gossip")

    mallory.process.stop()
    job = root.api.submit([noop(size=20_000)])["job"]
    root.api.wait_done(job)
    (task,) = root.api.tasks_of(job)
    assert kubo.command("block", "stat", f"--timeout={TEST_TIMEOUT_S:g}s", task["result"])


def _environment(repository: Path) -> dict[str, str]:
    return {"PATH": "/usr/bin:/bin", "IPFS_PATH": str(repository), "HOME": str(repository)}
