"""The systemd units and Compose files in ``deploy/`` are valid."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from rendezvous import cli as root_cli
from rendezvous.commands.base import ENV_PREFIX
from rendezvous.settings import RootSettings
from swarm.cli.worker import program as worker_cli
from swarm.system.process.settings import load
from swarm.worker.settings import WorkerSettings

DEPLOY = Path(__file__).parents[2] / "deploy"
INSTALLED = "/opt/task-swarm/.venv/bin"


def read_directive(unit: str, key: str) -> list[str]:
    content = (DEPLOY / "systemd" / unit).read_text().splitlines()
    return [line.partition("=")[2] for line in content if line.startswith(f"{key}=")]


@pytest.mark.systemd
def test_systemd_accepts_units(tmp_path: Path) -> None:
    units = [*(DEPLOY / "systemd").iterdir()]
    for unit in units:
        (tmp_path / unit.name).write_text(unit.read_text().replace(INSTALLED, str(Path(sys.executable).parent)))
    result = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", "--recursive-errors=no", *(tmp_path / unit.name for unit in units)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (result.returncode, result.stderr) == (0, "")


def list_lifted_restrictions(drop_in_name: str, directory: Path) -> set[str]:
    def list_restrictions() -> set[str]:
        command = ["systemd-analyze", "security", "--offline=true", "--json=short", unit]
        return {check["json_field"] for check in json.loads(subprocess.check_output(command)) if check["set"]}

    unit, drop_in = directory / "swarm-worker.service", directory / "swarm-worker.service.d" / drop_in_name
    unit.write_text((DEPLOY / "systemd" / unit.name).read_text())
    before = list_restrictions()
    drop_in.parent.mkdir()
    drop_in.write_text((DEPLOY / drop_in_name).read_text())
    return before - list_restrictions()


@pytest.mark.systemd
def test_functions_drop_in_allows_devices_and_executable_memory(tmp_path: Path) -> None:
    lifted = list_lifted_restrictions("swarm-worker-functions.conf", tmp_path)

    assert lifted == {"MemoryDenyWriteExecute", "PrivateDevices", "ProtectClock"}


@pytest.mark.systemd
def test_render_drop_in_lifts_only_the_restrictions_that_chromium_needs(tmp_path: Path) -> None:
    assert list_lifted_restrictions("swarm-worker-render.conf", tmp_path) == {
        "MemoryDenyWriteExecute",
        *(f"RestrictNamespaces_{name}" for name in ("user", "pid", "net")),
        "SystemCallFilter_mount",  # chroot
        "SystemCallFilter_privileged",  # chroot and capset
    }


def test_services_do_not_restart_after_permanent_errors() -> None:
    root = {root_cli.EXIT_USAGE, root_cli.EXIT_LOCKED}
    worker = {worker_cli.EXIT_USAGE, worker_cli.EXIT_VERSION, worker_cli.EXIT_REVOKED, worker_cli.EXIT_LOCKED}

    assert {int(code) for code in read_directive("swarm-root.service", "RestartPreventExitStatus")[0].split()} == root
    assert {
        int(code) for code in read_directive("swarm-worker.service", "RestartPreventExitStatus")[0].split()
    } == worker


def test_units_use_valid_settings() -> None:
    root = dict(line.split("=", 1) for line in read_directive("swarm-root.service", "Environment"))
    worker = dict(line.split("=", 1) for line in read_directive("swarm-worker.service", "Environment"))

    assert load(RootSettings, {}, root, prefix=ENV_PREFIX).data == Path("/var/lib/task-swarm/root")
    assert load(WorkerSettings, {}, worker).data == Path("/var/lib/task-swarm/worker")


@pytest.mark.parametrize("variant", ["", "postgres", "kubo"])
def test_compose_files_use_valid_settings(variant: str) -> None:
    content: dict[str, Any] = yaml.safe_load((DEPLOY / f"compose{variant and '.'}{variant}.yaml").read_text())
    environment = {
        name: value.replace("${PUBLIC_URL:-http://root:8765}", "http://root:8765")
        for name, value in content["services"]["root"]["environment"].items()
    }

    load(RootSettings, {}, environment, prefix=ENV_PREFIX).check()


WITHOUT_EXECUTABLE_MEMORY = """
import ctypes, importlib, sys
sys.modules["ensurepip"] = sys.modules["tkinter"] = None  # Debian has those in other packages
assert ctypes.CDLL(None).prctl(65, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0  # PR_SET_MDWE, as systemd calls it
from harness.preloaded import PRELOADED_MODULES
from swarm.protocol.signing import address_of, recover, sign_digest
from swarm.system.text.decoding import decode_text
list(map(importlib.import_module, PRELOADED_MODULES))
key = bytes(range(32))
assert recover(key, sign_digest(key, key)) == address_of(key)
assert decode_text("café".encode("cp1252")) == "café"
"""


@pytest.mark.slow
def test_roots_and_workers_need_no_executable_memory_or_optional_modules():
    subprocess.run([sys.executable, "-c", WITHOUT_EXECUTABLE_MEMORY], cwd=Path(__file__).parents[2], check=True)
