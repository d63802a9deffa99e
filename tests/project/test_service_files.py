"""What ``deploy/`` has: systemd takes the units, and all that they and the compose files set is a setting of ours."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from rendezvous import cli as root_cli
from rendezvous.commands.base import VARIABLES
from rendezvous.settings import RootSettings
from swarm.cli import worker as worker_cli
from swarm.settings import load
from swarm.worker.settings import WorkerSettings

DEPLOY = Path(__file__).parents[2] / "deploy"
INSTALLED = "/opt/task-swarm/.venv/bin"


def lines(unit: str, key: str) -> list[str]:
    """What a unit says for a key, line by line."""
    said = (DEPLOY / "systemd" / unit).read_text().splitlines()
    return [line.partition("=")[2] for line in said if line.startswith(f"{key}=")]


def test_systemd_takes_the_units(tmp_path: Path) -> None:
    units = [*(DEPLOY / "systemd").iterdir()]
    for unit in units:
        (tmp_path / unit.name).write_text(unit.read_text().replace(INSTALLED, str(Path(sys.executable).parent)))
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", "--recursive-errors=no", *(tmp_path / unit.name for unit in units)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")


def test_services_arent_started_again_where_no_start_mends_it() -> None:
    of_root = {root_cli.EXIT_USAGE, root_cli.EXIT_LOCKED}
    of_worker = {worker_cli.USAGE, worker_cli.VERSION, worker_cli.REVOKED, worker_cli.LOCKED}

    assert {int(code) for code in lines("swarm-root.service", "RestartPreventExitStatus")[0].split()} == of_root
    assert {int(code) for code in lines("swarm-worker.service", "RestartPreventExitStatus")[0].split()} == of_worker


def test_services_set_what_there_is_to_set() -> None:
    of_root = dict(line.split("=", 1) for line in lines("swarm-root.service", "Environment"))
    of_worker = dict(line.split("=", 1) for line in lines("swarm-worker.service", "Environment"))

    assert load(RootSettings, {}, of_root, prefix=VARIABLES).data == Path("/var/lib/task-swarm/root")
    assert load(WorkerSettings, {}, of_worker).data == Path("/var/lib/task-swarm/worker")


@pytest.mark.parametrize("more", ["", "postgres", "kubo"])
def test_the_compose_files_set_what_there_is_to_set(more: str) -> None:
    said: dict[str, Any] = yaml.safe_load((DEPLOY / f"compose{more and '.'}{more}.yaml").read_text())
    environment = {
        name: value.replace("${PUBLIC_URL:-http://root:8765}", "http://root:8765")
        for name, value in said["services"]["root"]["environment"].items()
    }

    load(RootSettings, {}, environment, prefix=VARIABLES).check()
