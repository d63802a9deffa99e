"""The scenarios in which hosts fail during a run."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from pathlib import Path

import psutil

from harness.lab_hosts.caller import (
    FILES,
    list_shared,
    open_caller,
    wait_until_clean,
)
from harness.lab_hosts.lab import Host, Lab
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until
from swarm.system.process.retention import measure_tree

MINUTES = 30
#: This is longer than the silence after which a host counts as lost.
_OUTAGE_S = 40
#: The permitted growth from the first third of the run to the last. The disk keeps all results for ``--resume``.
_MAX_GROWTH = {"MB of memory": 40, "descriptors": 20, "processes": 2, "MB on disk": 50}


def check_churn(lab: Lab, directory: Path) -> dict[str, float]:
    """One of four hosts is killed or disconnected every minute. Two are Slurm's nodes, and one uses a sandbox."""
    caller = open_caller(lab, directory)
    hosts = [lab.add_host("h1", cores=1, has_python=True), lab.add_host("h2", cores=1, sees=list_shared(caller))]
    cluster = lab.add_cluster(cores=1, sees=list_shared(caller))
    hosts += cluster.nodes
    rounds = directory / "rounds"
    rounds.write_text("1000")
    samples = []
    places = ("--on", "h1,h2", "--on", "2*ssh login srun -c1")
    with caller.watch(*places, "--no-local", "--files", "out", "rounds.py", "4", str(rounds)) as terminal:
        until(lambda: terminal.output.count(": joined") == 4, "all workers")
        for minute in range(MINUTES):
            _disturb(hosts[minute % 4], is_killed=(minute + minute // 4) % 2 == 0)
            assert terminal.process.poll() is None
            samples.append(_measure(directory))
            print(f"  minute {minute + 1}: {terminal.output.count(': lost')} lost, {samples[-1]}", flush=True)
        rounds.write_text("0")
        assert terminal.process.wait(TEST_TIMEOUT_S) == 0
        terminal.wait()
        values = [line for line in terminal.lines if line.startswith("round ")]
        files = caller.take_files()
        rounds.write_text(str(len(values)))
        assert ("\n".join(values), files) == caller.run_plain("rounds.py", "0", str(rounds))
        assert ": failed" not in terminal.output
        wait_until_clean(lab)
        until(lambda: not cluster.list_jobs(), "no batch job")
        until(lambda: not _list_own_processes(directory), "no process on the caller")

    figures = {"calls": len(files), "lost workers": terminal.output.count(": lost")}
    for name, limit in _MAX_GROWTH.items():
        early = figures[f"{name}, first third"] = max(sample[name] for sample in samples[: MINUTES // 3])
        late = figures[f"{name}, last third"] = max(sample[name] for sample in samples[-MINUTES // 3 :])
        assert late - early <= limit, figures
    return figures


def check_takeover(lab: Lab, directory: Path) -> dict[str, float]:
    """A host that works in place crashes with a half-written file, and a sandbox repeats its call."""
    caller = open_caller(lab, directory, files=4)
    lab.add_host("h1", cores=1, has_python=True)
    host = lab.add_host("h2", cores=1, sees=list_shared(caller))
    (caller.directory / "data/00.txt").write_text("first")
    expected, files = caller.run_plain("convert.py", "0")
    with caller.watch("--on", "h1,h2", "--no-local", *FILES, "convert.py", "5") as terminal:
        until(lambda: any(path.stat().st_size == 1 for path in caller.directory.glob("out/*")), "a partial file")
        os.kill(host.pid, signal.SIGKILL)
        assert terminal.wait() == 0
        assert expected in terminal.lines
        assert caller.take_files() == files
    return {}


def _disturb(host: Host, *, is_killed: bool) -> None:
    started_at = time.monotonic()
    if is_killed:
        for pid, _ in host.list_processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    else:
        with host.namespace.disconnected():
            time.sleep(_OUTAGE_S)
    time.sleep(max(0, started_at + 60 - time.monotonic()))


def _list_own_processes(directory: Path) -> list[psutil.Process]:
    """Return the caller's processes. The hub is not the program's child, but it has the same working directory."""
    processes = psutil.process_iter(["cwd", "uids"])
    return [one for one in processes if one.info["cwd"] == str(directory / "work") and one.info["uids"].real == 0]


def _measure(directory: Path) -> dict[str, int]:
    processes = _list_own_processes(directory)
    memory_bytes = descriptors = 0
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            memory_bytes += process.memory_info().rss
            descriptors += process.num_fds()
    values = (memory_bytes // 10**6, descriptors, len(processes), measure_tree(directory / "state") // 10**6)
    return dict(zip(_MAX_GROWTH, values, strict=True))
