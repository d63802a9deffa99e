"""Two gunicorn processes share their calls, across a restart of the root."""

import socket
import sys

import httpx
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, until
from tests.acceptance import pool_tasks


@pytest.mark.slow
def test_one_process_starts_a_call_and_another_collects_it(scene):
    environment = {"PYTHONPATH": str(PROJECT)}
    root = scene.root("--p2p", "off")
    scene.worker(root, "--p2p", "off", "--tasks", pool_tasks.__name__, name="worker", env=environment)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    command = [sys.executable, "-m", "gunicorn", "--workers", "2", "--preload", "--bind", address]
    server = scene.start("gunicorn", [*command, "tests.acceptance.web_app:app"], env=environment)
    until(lambda: server.log.read_text().count("Booting worker") == 2, "both processes", guard=[server])

    def collect_elsewhere(call):
        """Return the response of the process that did not start the call, if that one has answered."""
        reply = httpx.get(f"http://{address}/calls/{call['id']}", timeout=TEST_TIMEOUT_S).raise_for_status().json()
        return reply if reply["pid"] != call["pid"] else None

    gate = scene.directory / "gate"
    call = httpx.post(f"http://{address}/calls", json=[str(gate), "collected"], timeout=TEST_TIMEOUT_S).json()
    assert until(lambda: collect_elsewhere(call), "the other process")["result"] is None
    root.kill()
    root.start()
    gate.touch()
    assert until(lambda: (collect_elsewhere(call) or {}).get("result"), "the result") == "collected"
