"""End-to-end tests of ``scripts/demo``, including its cleanup."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from decimal import Decimal
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, command, until
from harness.terminal import COLUMNS, read_screen
from harness.tied import tied
from swarm.apps.functions.worker.sandbox import Sandbox
from swarm.errors import ConfigurationError
from tests.acceptance.test_guide import read_commands

pytestmark = [pytest.mark.hardhat, pytest.mark.kubo, pytest.mark.slow]

#: Under a minute on an idle machine of two cores.
PAID = r"demo ok: 27 tasks, 26 completed and verified, 26 paid, 1 refunded, \d+ s"
UNPAID = r"demo ok: 27 tasks, 26 completed and verified, 1 dead link, \d+ s"
UNSANDBOXED = "calls are unsandboxed, because bubblewrap"
PROGRAM = r"swarm python primes.py ran on \d {} workers?: \[25, 168, 1229\]"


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


def has_sandbox() -> bool:
    try:
        Sandbox().check()
    except ConfigurationError:
        return False
    return True


def list_labels(lines: list[str]) -> list[str]:
    return [line.partition(" ")[0] for line in lines]


@pytest.mark.smoke
def test_demo_prints_summary_and_cleans_up(tmp_path: Path) -> None:
    directory, out = tmp_path / "demo", tmp_path / "out"
    directory.mkdir()
    code = start(directory, out).wait(TEST_TIMEOUT_S)

    text = out.read_text()
    summary = re.fullmatch(PAID, text.splitlines()[-1])
    assert code == 0, text
    assert summary, text
    assert list(directory.iterdir()) == []
    assert leftover_processes(directory) == []

    story = [line for line in text[text.index("Site ") :].splitlines() if UNSANDBOXED not in line]
    assert max(map(len, story)) <= COLUMNS
    assert len(story) < 24
    in_readme = (PROJECT / "README.md").read_text().split("$ ./scripts/demo\n")[1].partition("```")[0]
    assert list_labels(in_readme.splitlines()) == list_labels(story), "copy the demo's output to the README"
    assert len(re.findall(r"(alice|bob|carol) found the root from the join link", text)) == 3
    assert re.search(r", (alice|bob|carol)( and \w+)? through the DHT", text)
    assert re.search(r" [1-9]\d* of \d+ pages reached their workers over GossipSub", text)
    assert re.search(r" [1-9]\d* of \d+ blocks were uploaded with ipfshttpclient", text)
    assert re.search(PROGRAM.format("sandboxed" if has_sandbox() else "unsandboxed"), text)
    claim = re.search(
        r"\(a call\) was granted to (\w+)\n +a second claim, as (\w+), was rejected: HTTP 400 invalid_assignee", text
    )
    assert claim
    assert claim[1] != claim[2]
    assert re.search(r'ipfs cat baf\w+\n +{"title":"Item 1",', text)
    assert re.search(
        r"\(a call\) completed\n +on_chain +0.001 eth put in escrow.*\n"
        rf" +paid +0.001 eth sent to {claim[1]}, transaction 0x",
        text,
    )
    earnings = re.findall(r"(\d+) calls? and (\d+) pages?: \S+ holds exactly ([\d.]+) eth", text)
    assert len(earnings) == 3
    for calls, pages, ether in earnings:
        assert Decimal(ether) == Decimal("0.001") * (int(calls) + int(pages))
    assert sum(int(calls) for calls, _, _ in earnings) == 3
    assert sum(int(pages) for _, pages, _ in earnings) == 23


@pytest.mark.parametrize(
    ("number", "options"),
    [pytest.param(signal.SIGINT, (), marks=pytest.mark.exhaustive), (signal.SIGTERM, ("--unpaid",))],
)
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


def test_demo_with_keep_and_no_sandbox_runs_until_interrupted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "bwrap").symlink_to("/bin/false")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    directory, out = tmp_path / "demo", tmp_path / "out"
    directory.mkdir()
    start_demo, add_worker = read_commands("Start with the demo")
    demo = start(directory, out, *start_demo.split()[1:], "--unpaid")
    until(lambda: "Press Ctrl-C to stop" in out.read_text(), "the demo to be done")
    assert re.search(UNPAID, out.read_text())
    assert re.search(PROGRAM.format("unsandboxed"), out.read_text())
    assert UNSANDBOXED in out.read_text()
    assert any("Accepting code from operator, WITHOUT" in log.read_text() for log in directory.glob("*/alice.*"))
    assert leftover_processes(directory)
    (profile,) = directory.glob("*/profile.json")
    heading, *workers = read_screen([*command("swarm"), "workers"], {"SWARM_PROFILE": str(profile)})
    workers = workers[: workers.index("")]  # the table of functions follows
    assert heading.split()[-6:] == ["peers", "gossip", "connections", "cores", "busy", "memory"]
    assert all(re.search(r" direct:\d+ +0 of \d+ +[\d.]+ [MG]B$", line) for line in workers)
    assert sorted(line.split()[0] for line in workers) == ["alice", "bob", "carol"]

    (source,) = re.findall(r"(?m)^ +(source .+)", out.read_text())
    script = f"trap 'kill %1; wait' EXIT\n{source}\n{add_worker}"
    shell = tied(["timeout", str(TEST_TIMEOUT_S), "bash", "-ec", script], death_signal=signal.SIGTERM)
    assert "\ndave " in subprocess.check_output(shell, text=True)

    demo.send_signal(signal.SIGINT)
    until(lambda: "stopping the demo" in out.read_text(), "the shutdown message")

    assert demo.wait(TEST_TIMEOUT_S) == 0
    assert list(directory.iterdir()) == []
    assert leftover_processes(directory) == []


def test_demo_starts_nothing_if_a_part_is_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "sitecustomize.py").write_text("import os; os.environ['SWARM_KUBO'] = '/missing'")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    out = tmp_path / "out"

    assert start(tmp_path, out).wait(TEST_TIMEOUT_S) == 1
    lines = out.read_text().splitlines()
    assert "SWARM_KUBO=/missing is not executable" in lines[0]
    assert lines[-1].startswith("demo failed")
    assert len(lines) <= 3
