"""The installation scripts, with a fake Python and uv. ``scripts/checks/ordinary_user`` runs a real installation."""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
#: It runs the installer itself with a real Python, and only logs the installer's commands.
FAKE_PROGRAM = """#!/bin/sh
case "$*" in
  *installer.py*) exec "{python}" "$@" ;;
  *"print(sys.version)"*) echo {version} ;;
  *WHEEL_PKG_DIR*) echo "$SWARM_VENV" ;;
  *"${{BROKEN:-nothing at all}}"*) echo "no such package" >&2; exit 1 ;;
  *) echo "$0 $*" >>"$SWARM_VENV/calls" ;;
esac
"""


def write_program(path: Path, version: str = "3.11.0") -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(FAKE_PROGRAM.format(python=sys.executable, version=version))
    path.chmod(0o755)
    return path


def add_to_cache(venv: Path, binary: str, package: str, version: str) -> Path:
    path = write_program(venv / "task-swarm" / binary, version)
    write_program(path.parents[1] / f"conda-meta/{package}-{version}-0.json")
    return path


@pytest.fixture
def venv(tmp_path: Path) -> Path:
    """A fake environment, which is also the cache."""
    for name in ("python", "uv", "swarm", "activate"):
        write_program(tmp_path / "bin" / name)
    (tmp_path / "pip-1.whl").touch()
    return tmp_path


def run(venv: Path, command: str = "setup", **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": os.environ["PATH"], "SWARM_VENV": str(venv), "XDG_CACHE_HOME": str(venv)}
    environment |= {"PIP_INDEX_URL": (venv / "index").as_uri(), "PIP_CONFIG_FILE": os.devnull, **variables}
    arguments = f"scripts/{command}".split()
    return subprocess.run(arguments, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_concurrent_setups_install_once_and_the_others_are_silent(venv: Path) -> None:
    with ThreadPoolExecutor() as threads:
        results = list(threads.map(run, [venv] * 3))

    assert [result.returncode for result in results] == [0, 0, 0]
    steps = [line.split()[0] for result in results for line in (result.stdout + result.stderr).splitlines()]
    assert steps == ["installing", "installing", "installing", "ready:"]
    assert "-m compileall -q swarm rendezvous\n" in (venv / "calls").read_text()


@pytest.mark.slow
def test_setup_installs_again_only_if_something_is_missing(venv: Path) -> None:
    run(venv, "setup demo")
    assert run(venv, "setup worker").stderr == ""
    assert "ready:" in run(venv, "setup dev").stderr
    (venv / "bin/swarm").unlink()
    assert "ready:" in run(venv).stderr


def test_setup_succeeds_in_read_only_checkout(venv: Path) -> None:
    result = run(venv, BROKEN="compileall")
    assert result.returncode == 0
    assert "start-up will be slower" in result.stderr


def test_failed_setup_stops_the_demo_and_can_be_retried(venv: Path) -> None:
    failed = run(venv, "demo", BROKEN="locks/root.txt")
    assert failed.returncode == 1
    assert "no such package" in failed.stderr
    assert f"full log: {venv}/pip.log" in failed.stderr
    assert "demo.py" not in (venv / "calls").read_text()

    assert "ready:" in run(venv, "demo").stderr
    assert "demo.py" in (venv / "calls").read_text()


def test_setup_replaces_a_python_that_lacks_wheels(venv: Path) -> None:
    supported = add_to_cache(venv, "python-3.14/bin/python", "python", "3.14.1")
    result = run(venv, PYTHON=str(write_program(venv / "bin/python", "3.15.0")))
    assert "this will use 3.14" in result.stderr
    assert f"{supported} -I -m venv" in (venv / "calls").read_text()


def test_a_replaced_environment_keeps_the_users_packages(tmp_path: Path) -> None:
    old = tmp_path / "environment"
    for name in ("bin/python", "pyvenv.cfg", "lib/own_package.py"):
        write_program(old / name, "3.15.0")
    result = run(tmp_path, SWARM_VENV=str(old), PYTHON=str(write_program(tmp_path / "python")))
    (kept,) = tmp_path.glob("environment.old-*")
    assert (kept / "lib/own_package.py").exists()
    assert f"the earlier environment is now {kept}" in result.stderr


def test_downloaded_pip_must_match_the_lock(venv: Path) -> None:
    (venv / "pip-1.whl").unlink()
    version = (ROOT / "locks/build.txt").read_text().partition("\npip==")[2].split()[0]
    wheel = write_program(venv / f"index/pip-{version}-py3-none-any.whl")
    result = run(venv, PIP_INDEX_URL=f'data:,<a href="{wheel.as_uri()}">')
    assert result.returncode == 1
    assert "does not match its hash" in result.stderr


@pytest.mark.slow
def test_kubo_in_the_cache_is_used_unless_its_installation_was_interrupted(venv: Path) -> None:
    ipfs = add_to_cache(venv, "kubo/bin/ipfs", "kubo", "0.40.1")
    assert run(venv, "dev/kubo").stdout == f"{ipfs}\n"

    (venv / "task-swarm/kubo.incomplete").touch()
    result = run(venv, "dev/kubo")
    assert (result.returncode, result.stdout) == (1, "")
    assert "or set SWARM_KUBO" in result.stderr


@pytest.mark.parametrize(
    ("command", "code", "text"),
    [
        ("setup --help", 0, "Usage: scripts/setup [root|dev]"),
        ("setup deb", 1, "unknown dependency set: deb"),
        ("demo --keep --help", 0, "Usage: scripts/demo"),
        ("demo --unpayed", 2, "unknown option: --unpayed"),
    ],
)
def test_help_and_mistyped_arguments_install_nothing(venv: Path, command: str, code: int, text: str) -> None:
    result = run(venv, command)
    assert result.returncode == code
    assert text in result.stdout + result.stderr
    assert not (venv / "pip.log").exists()
