"""Scripts restart in the virtual environment, or report that it is missing."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S

ROOT = Path(__file__).parents[2]
SCRIPTS = sorted(
    str(script.relative_to(ROOT))
    for script in (ROOT / "scripts").rglob("*")
    if script.is_file() and not script.suffix and "in_venv import need" in script.read_text(errors="replace")
)
#: All scripts restart in the same way, so CI tries only one.
CASES = [
    pytest.param(script, marks=() if script == "scripts/checks/simulate" else pytest.mark.exhaustive)
    for script in SCRIPTS
]
#: Runs each script with --help. They share the slow imports of installed packages, but each must find its own helpers.
RUN_ALL = """
import contextlib, io, os, runpy, sys

root, *scripts = sys.argv[1:]
path = list(sys.path)
for script in scripts:
    file = f"{root}/{script}"
    sys.argv, sys.path[:] = [file, "--help"], [os.path.dirname(file), *path]
    try:
        with contextlib.redirect_stdout(io.StringIO()) as output:
            runpy.run_path(file, run_name="__main__")
    except SystemExit as exc:
        print(script, exc.code, output.getvalue().partition(" ")[0])
    for name in [name for name in sys.modules if name.partition(".")[0] in ("harness", "scripts", "tests")]:
        del sys.modules[name]
"""


def run_help(script: str, venv: Path | str) -> subprocess.CompletedProcess[str]:
    """Run a script's --help in an interpreter without site packages."""
    return subprocess.run(
        [sys.executable, "-I", "-S", str(ROOT / script), "--help"],
        env={**os.environ, "SWARM_VENV": str(venv)},
        capture_output=True,
        text=True,
        timeout=TEST_TIMEOUT_S,
        check=False,
    )


def test_scripts_are_discovered() -> None:
    assert {
        "scripts/checks/simulate",
        "scripts/checks/simulate_chain",
        "scripts/checks/mutate",
        "scripts/bench/ledger",
    } < set(SCRIPTS)


@pytest.mark.slow
@pytest.mark.parametrize("script", CASES)
def test_missing_environment_prints_setup_hint(script: str, tmp_path: Path) -> None:
    result = run_help(script, tmp_path)
    assert result.returncode == 1
    assert result.stderr.startswith("error: ")
    assert "./scripts/setup dev to install" in result.stderr
    assert "Traceback" not in result.stderr


def test_incomplete_environment_is_tried_once(tmp_path: Path) -> None:
    (tmp_path / "bin").mkdir()
    python = tmp_path / "bin" / "python"
    python.write_text(f'#!/bin/sh\necho entered >>"{tmp_path}/calls"\nexec "{sys.executable}" -I -S "$@"\n')
    python.chmod(0o755)
    result = run_help("scripts/checks/simulate", f"{tmp_path}/../{tmp_path.name}")
    assert (result.returncode, (tmp_path / "calls").read_text()) == (1, "entered\n")
    assert "./scripts/setup dev to install" in result.stderr


def test_broken_interpreter_prints_setup_hint(tmp_path: Path) -> None:
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "python").write_text("no program")
    result = run_help("scripts/checks/simulate", tmp_path)
    assert result.returncode == 1
    assert "./scripts/setup dev to install" in result.stderr
    assert "Traceback" not in result.stderr


def test_restart_marker_is_not_passed_to_children(tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text(
        f"import os, sys; sys.path.insert(0, {str(ROOT)!r})\nfrom scripts.dev.in_venv import need\nneed('orjson')\n"
        "print([name for name in os.environ if name.startswith('SWARM_')])\n"
    )
    result = subprocess.run(
        [sys.executable, "-I", "-S", script],
        env={"PATH": os.environ["PATH"], "SWARM_VENV": sys.prefix},
        capture_output=True,
        text=True,
        timeout=TEST_TIMEOUT_S,
        check=False,
    )
    assert result.stdout == "['SWARM_VENV']\n", result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("script", CASES)
def test_script_restarts_in_inactive_environment(script: str, tmp_path: Path) -> None:
    (tmp_path / "bin").mkdir()
    python = tmp_path / "bin" / "python"
    python.write_text('#!/bin/sh\necho "$@"\n')
    python.chmod(0o755)
    result = run_help(script, tmp_path)
    assert (result.returncode, result.stdout) == (0, f"{ROOT / script} --help\n"), result.stderr


@pytest.mark.exhaustive
def test_restarted_script_runs() -> None:
    result = run_help("scripts/checks/simulate", sys.prefix)
    assert result.returncode == 0, result.stderr
    assert result.stdout.startswith("usage: ")


@pytest.mark.exhaustive
def test_every_script_prints_its_help() -> None:
    command = [sys.executable, "-I", "-c", RUN_ALL, str(ROOT), *SCRIPTS]
    result = subprocess.run(command, capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False)
    assert result.stdout.splitlines() == [f"{script} 0 usage:" for script in SCRIPTS], result.stderr
