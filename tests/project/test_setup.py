"""``scripts/setup``, with a fake Python and pip because a real installation takes minutes."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FAKE_PYTHON = """#!/bin/sh
echo "$@" >>"{calls}"
case " $* " in *"{broken}"*) echo "no such package" >&2; exit 1;; esac
"""


@pytest.fixture
def venv(tmp_path: Path) -> Path:
    """An environment whose Python only logs its arguments."""
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "swarm").touch(mode=0o755)
    install_fake_python(tmp_path)
    return tmp_path


def install_fake_python(venv: Path, *, broken: str = "nothing at all") -> None:
    python = venv / "bin" / "python"
    python.write_text(FAKE_PYTHON.format(calls=venv / "calls", broken=broken))
    python.chmod(0o755)


def setup(venv: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [ROOT / "scripts" / "setup", "root"],
        env={**os.environ, "SWARM_VENV": str(venv)},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def test_setup_prints_each_step_and_is_silent_when_up_to_date(venv: Path) -> None:
    result = setup(venv)
    assert result.returncode == 0, result.stderr
    steps = [line.split()[0] for line in result.stderr.splitlines()]
    assert steps == ["installing", "installing", "installing", "compiling", "ready:"]

    again = setup(venv)
    assert (again.returncode, again.stdout + again.stderr) == (0, "")


def test_setup_compiles_the_project(venv: Path) -> None:
    setup(venv)
    assert "-m compileall -q swarm rendezvous" in (venv / "calls").read_text().splitlines()


def test_setup_succeeds_in_read_only_checkout(venv: Path) -> None:
    install_fake_python(venv, broken="compileall")
    result = setup(venv)
    assert result.returncode == 0
    assert "start-up will be slower" in result.stderr


def test_failed_setup_reports_the_error_and_can_be_retried(venv: Path) -> None:
    install_fake_python(venv, broken="locks/root.txt")
    failed = setup(venv)
    assert failed.returncode == 1
    assert "no such package" in failed.stderr
    assert f"full log: {venv}/pip.log" in failed.stderr

    install_fake_python(venv)
    assert setup(venv).returncode == 0


def test_setup_explains_that_libp2p_needs_an_older_python(venv: Path) -> None:
    install_fake_python(venv, broken="< (3, 14)")
    result = setup(venv)
    assert result.returncode == 0, result.stderr
    assert "PYTHON=python3.13 scripts/setup root" in result.stderr


def test_help_prints_usage() -> None:
    result = subprocess.run(
        [ROOT / "scripts" / "setup", "--help"], capture_output=True, text=True, timeout=60, check=True
    )
    assert "Usage: scripts/setup [root|demo|dev]" in result.stdout
    assert "set -euo" not in result.stdout
