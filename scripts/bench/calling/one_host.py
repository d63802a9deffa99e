"""Workloads that compute or move data, with one core for the caller and another for a host."""

from __future__ import annotations

import itertools
import os
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from scripts.bench.calling import run_on_host
from tests.acceptance.lab_hosts import open_lab
from tests.acceptance.lab_hosts.caller import Caller, open_caller

HOST = "lab1"


class Workload(NamedTuple):
    """A program's number of calls and its options. One that moves data is compared with ssh instead of python."""

    calls: int
    options: tuple[str, ...] = ("--no-local",)
    moves_data: bool = False


WORKLOADS = {
    "start": Workload(6),
    "sequential": Workload(300),
    "computation": Workload(100, ()),
    "search": Workload(0, ()),
    "arguments": Workload(100, moves_data=True),
    "results": Workload(100, moves_data=True),
    "read": Workload(100, ("--no-local", "--read", "pieces"), moves_data=True),
    "written": Workload(100, ("--no-local", "--files", "out"), moves_data=True),
}
#: Each run gets new data, which no cache can have.
_firsts = itertools.count(step=1_000_000)


def _run(caller: Caller, *command: str) -> tuple[float, str]:
    """Return a command's time and its output."""
    _empty_directory(caller.directory / "out")
    environment = os.environ | caller.variables
    started_at = time.monotonic()
    done = subprocess.run(command, cwd=caller.directory, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(done.stderr)
    return time.monotonic() - started_at, done.stdout


def _empty_directory(directory: Path) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()


def _measure(caller: Caller, launcher: Sequence[str], name: str, scale: float) -> tuple[float, float]:
    """Return the times of the swarm and of the reference."""
    workload = WORKLOADS[name]
    first = next(_firsts)
    calls = max(1, round(workload.calls * scale))
    program = ["search.py"] if name == "search" else ["run_on_host.py", name, str(first), str(calls)]
    _empty_directory(caller.directory / "pieces")
    if workload.moves_data:
        for number in range(first, first + calls):
            (caller.directory / f"pieces/{number}").write_bytes(run_on_host.make_piece(number))
    reference_s, expected = _run(caller, sys.executable, *program)
    if workload.moves_data:
        reference_s, _ = _run(caller, "sh", "-c", f"tar c pieces | ssh {HOST} 'tar x && rm -r pieces'")
    took_s, found = _run(caller, *launcher, *workload.options, *program)
    if found != expected:
        sys.exit(f"{name} printed {found!r} instead of {expected!r}")
    return took_s, reference_s


def compare_workloads(directory: Path, names: Sequence[str], *, swarm: str, scale: float, runs: int) -> None:
    """Print the median times of some workloads on a host that already has a worker."""
    cpus = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, cpus[-1:])  # the lab's processes inherit it
    with open_lab(directory / "lab") as lab:
        lab.add_host(HOST, cores=1, has_bubblewrap=True)
        os.sched_setaffinity(0, cpus[:1])
        caller = open_caller(lab, directory)
        shutil.copy(run_on_host.__file__, caller.directory)
        launcher = (swarm, "python", "--on", HOST)
        _measure(caller, launcher, "start", 1)
        print(f"{'':12}{'first run':>10}{'median':>10}{'reference':>18}{'ratio':>8}")
        for name in names:
            times, references = zip(*(_measure(caller, launcher, name, scale) for _ in range(runs)), strict=True)
            took_s = statistics.median(times)
            reference_s = statistics.median(references)
            reference = "ssh" if WORKLOADS[name].moves_data else "python"
            ratio = took_s / reference_s
            print(f"{name:12}{times[0]:8.1f} s{took_s:8.1f} s{reference:>9}{reference_s:7.1f} s{ratio:8.2f}")
