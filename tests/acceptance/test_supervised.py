"""Readiness notification for supervisors such as systemd."""

from __future__ import annotations

import socket

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene
from swarm.system.process.sd_notify import notify_ready

pytestmark = pytest.mark.slow


def test_root_and_worker_notify_when_ready(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.bind(str(scene.directory / "notify"))
        supervisor.settimeout(TEST_TIMEOUT_S)
        monkeypatch.setenv("NOTIFY_SOCKET", str(scene.directory / "notify"))

        root = scene.root("--p2p", "off")
        assert supervisor.recv(100) == b"READY=1"
        assert root.api.up()
        scene.worker(root, "--p2p", "off", name="alice", wait=False)
        assert supervisor.recv(100) == b"READY=1"


def test_unreachable_supervisor_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", "/run/of-the-host/notify")
    notify_ready()
