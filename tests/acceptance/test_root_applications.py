"""The ``swarm-root`` front end runs with an empty list of applications."""

import json
import sys
from pathlib import Path

import httpx
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import free_port, until

pytestmark = pytest.mark.slow

PROGRAM = """
import json, pathlib, sys
from rendezvous.cli import run

code = run(sys.argv[2:], applications=())
pathlib.Path(sys.argv[1]).write_text(json.dumps(list(sys.modules)))
sys.exit(code)
"""


def test_root_without_applications_loads_none(scene):
    ready_file = scene.directory / "ready"
    modules_file = scene.directory / "modules"
    options = ["--data", scene.directory / "data", "--bind", f"127.0.0.1:{free_port()}", "--ready-file", ready_file]
    arguments = [sys.executable, "-c", PROGRAM, modules_file, "run", "--p2p", "off", *options]
    root = scene.start("root", list(map(str, arguments)))
    until(ready_file.exists, "the root to be ready", guard=[root])
    ready = json.loads(ready_file.read_text())
    key = Path(ready["operator_key_file"]).read_text().strip()

    with httpx.Client(base_url=ready["door"], timeout=TEST_TIMEOUT_S, trust_env=False) as client:
        tasks = [{"kind": "noop"}, {"kind": "noop", "urls": ["http://shop.example/"]}]
        submitted = client.post("/v1/tasks", json={"tasks": tasks}, headers={"Authorization": f"Bearer {key}"})
        client.post("/login", data={"key": key, "to": "/"})
        assert client.get(f"/jobs/{submitted.json()['data']['job']}").status_code == 200

    assert root.stop() == 0
    modules = json.loads(modules_file.read_text())
    assert "rendezvous.dashboard.jobs" in modules
    assert [name for name in modules if name.startswith(("rendezvous.apps", "swarm.apps"))] == []
