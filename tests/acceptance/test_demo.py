"""End-to-end tests of ``scripts/demo``, including its cleanup."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.acceptance.harness import PROJECT, until
from tests.patience import TEST_TIMEOUT_S
from tests.tied import tied

pytestmark = pytest.mark.acceptance

#: Half a minute on an idle machine of two cores.
DEMO_S = 2 * TEST_TIMEOUT_S
COUNTED = r"demo ok: 24 tasks, 23 completed, 1 failed, (\d+) by offer, 23 results verified, "
PAID = COUNTED + r"23 paid, 1 refunded, [\d.]+ s"
UNPAID = COUNTED + r"[\d.]+ s"


@pytest.fixture(autouse=True)
def _installed() -> None:
    """Check for the console scripts, which the demo needs."""
    if not Path(sys.executable).with_name("swarm-root").exists():
        pytest.fail("swarm-root is not installed in this environment; run ./scripts/setup dev")


def start(directory: Path, out: Path, *options: str) -> subprocess.Popen[bytes]:
    with out.open("wb") as file:
        return subprocess.Popen(
            tied([sys.executable, "scripts/examples/demo.py", *options], death_signal=signal.SIGTERM),
            cwd=PROJECT,
            env={**os.environ, "TMPDIR": str(directory), "PYTHONUNBUFFERED": "1"},
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=subprocess.STDOUT,
        )


def leftover_processes(directory: Path) -> list[str]:
    """Return the command lines of running processes that mention the directory."""
    commands = []
    for entry in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            line = entry.read_bytes().replace(b"\0", b" ").decode(errors="replace")
        except OSError:
            continue  # the process just exited
        if str(directory) in line:
            commands.append(line)
    return commands


def test_demo_prints_summary_and_cleans_up(tmp_path: Path) -> None:
    directory, out = tmp_path / "demo", tmp_path / "out"
    directory.mkdir()
    code = start(directory, out).wait(DEMO_S)

    text = out.read_text()
    summary = re.fullmatch(PAID, text.splitlines()[-1])
    assert code == 0, text
    assert summary, text
    assert int(summary[1]) >= 6
    assert list(directory.iterdir()) == []
    assert leftover_processes(directory) == []


@pytest.mark.parametrize(("number", "options"), [(signal.SIGINT, ()), (signal.SIGTERM, ("--unpaid",))])
def test_interrupted_demo_stops_its_processes(tmp_path: Path, number: signal.Signals, options: tuple[str, ...]) -> None:
    directory, out = tmp_path / "demo", tmp_path / "out"
    directory.mkdir()
    demo = start(directory, out, *options)
    until(lambda: "root listening at" in out.read_text(), "the demo's root")
    assert leftover_processes(directory)

    demo.send_signal(number)

    assert demo.wait(TEST_TIMEOUT_S) == 128 + number
    assert "all processes of the demo have ended" in out.read_text()
    assert leftover_processes(directory) == []
    assert list(directory.iterdir()) == []


def test_demo_with_keep_runs_until_interrupted(tmp_path: Path) -> None:
    directory, out = tmp_path / "demo", tmp_path / "out"
    directory.mkdir()
    demo = start(directory, out, "--unpaid", "--keep")
    until(lambda: "Press Ctrl-C to stop" in out.read_text(), "the demo to be done", within_s=DEMO_S)
    (summary,) = filter(None, (re.fullmatch(UNPAID, line) for line in out.read_text().splitlines()))
    assert int(summary[1]) >= 6
    assert leftover_processes(directory)

    demo.send_signal(signal.SIGINT)
    until(lambda: "stopping the demo" in out.read_text(), "the shutdown message")

    assert demo.wait(TEST_TIMEOUT_S) == 0
    assert list(directory.iterdir()) == []
    assert leftover_processes(directory) == []
