"""The caller's CPU time for each call, while it feeds added hosts that have many sandboxed processes."""

from __future__ import annotations

import bisect
import contextlib
import json
import os
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import psutil

from harness.caller import Caller
from harness.lab_hosts import Lab, open_lab
from harness.lab_hosts.caller import open_caller, wait_until_clean
from scripts.bench.calling.systems import PROGRAMS

PROCESSES = 32
SAMPLING_S = 0.5
#: The measurement begins this long after the hosts have become busy, and ends this long before the last call does.
MARGIN_S = 4.0
#: The hosts have started once this share of their processes run calls at the same time.
STARTED_SHARE = 0.9


class Figures(NamedTuple):
    """The CPU time of the caller's processes for each call, and the share of time for which the hosts' ones work."""

    cpu_ms: float
    busy_share: float


def _list_own_processes(caller: Caller) -> list[psutil.Process]:
    """Return the program, its broker, its hub and ``ssh``. They are not all children of the program."""
    found = []
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if process.environ().get("XDG_STATE_HOME") == caller.variables["XDG_STATE_HOME"]:
                found.append(process)
    return found


def _sample_cpu(caller: Caller, program: subprocess.Popen[bytes]) -> list[tuple[float, float]]:
    """Return pairs of a time and the CPU seconds that the caller had used by then, until the program ends."""
    samples = []
    used_s = {}
    while program.poll() is None:
        for process in _list_own_processes(caller):
            with contextlib.suppress(psutil.Error):
                used_s[process] = sum(process.cpu_times()[:2])
        samples.append((time.time(), sum(used_s.values())))
        time.sleep(SAMPLING_S)
    return samples


def _find_start(calls: Sequence[tuple[float, float]], processes: int) -> float:
    """Return the time at which the hosts had started."""
    ends = sorted(end for _, end in calls)
    for begun, start in enumerate(sorted(start for start, _ in calls), 1):
        if begun - bisect.bisect(ends, start) >= STARTED_SHARE * processes:
            return start
    sys.exit(f"the hosts never used {STARTED_SHARE:.0%} of their processes; try more --seconds")


def _measure(caller: Caller, swarm: str, hosts: Sequence[str], seconds: float) -> Figures:
    processes = PROCESSES * len(hosts)
    count = round(seconds * processes)
    command = [swarm, "python", "--on", ",".join(hosts), "run_many.py", str(count)]
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile("w+") as errors:
        options = {"cwd": caller.directory, "env": os.environ | caller.variables, "stdout": output, "stderr": errors}
        with subprocess.Popen(command, **options) as program:
            samples = _sample_cpu(caller, program)
        output.seek(0)
        errors.seek(0)
        if program.returncode:
            sys.exit(errors.read())
        results = json.load(output)
    if [number for number, *_ in results] != list(range(count)):
        sys.exit(f"with {swarm}, the results are wrong")
    calls = [(start, end) for _, host, start, end in results if host != socket.gethostname()]
    first_at = _find_start(calls, processes) + MARGIN_S
    last_at = max(end for _, end in calls) - MARGIN_S
    if last_at - first_at < MARGIN_S:
        sys.exit("the hosts were busy for too short a time; try more --seconds")
    (first_at, first_s), *_, (last_at, last_s) = (sample for sample in samples if first_at < sample[0] < last_at)
    busy_s = sum(max(0.0, min(end, last_at) - max(start, first_at)) for start, end in calls)
    finished = sum(first_at < end <= last_at for _, end in calls)
    return Figures(1000 * (last_s - first_s) / finished, busy_s / processes / (last_at - first_at))


def _prepare(lab: Lab, directory: Path, swarm: str, hosts: Sequence[str]) -> Caller:
    """Return a caller of one release, whose hosts have the worker. An older release cannot open a newer one's state."""
    caller = open_caller(lab, directory)
    shutil.copy(PROGRAMS / "run_many.py", caller.directory)
    commands = [("hosts", "add", "--yes", host) for host in hosts]
    for command in (*commands, ("python", "--on", hosts[0], "--no-local", "run_many.py", "1")):
        if (done := caller.run(swarm, *command)).returncode:
            sys.exit(done.stderr)
    return caller


def compare_releases(
    directory: Path, releases: Mapping[str, str], host_counts: Sequence[int], *, seconds: float, runs: int
) -> None:
    """Print the median figures of some releases' commands, and the median ratio of their CPU times within a run."""
    with open_lab(directory / "lab") as lab:
        names = [lab.add_host(f"h{n}", cores=PROCESSES, has_bubblewrap=True).name for n in range(max(host_counts))]
        callers = {name: _prepare(lab, directory / name.split()[0], swarm, names) for name, swarm in releases.items()}
        print(f"{'processes':>9}{'':16}{'CPU ms per call':>16}{'busy':>7}{'swarm ÷ release':>17}  each run")
        for host_count in host_counts:
            measured: dict[str, list[Figures]] = {name: [] for name in releases}
            for _ in range(runs):
                for name, swarm in releases.items():
                    wait_until_clean(lab)
                    measured[name].append(_measure(callers[name], swarm, names[:host_count], seconds))
            for name, figures in measured.items():
                cpu_ms, busy_share = map(statistics.median, zip(*figures, strict=True))
                pairs = zip(measured["swarm"], figures, strict=True)
                ratio = statistics.median(ours.cpu_ms / theirs.cpu_ms for ours, theirs in pairs)
                each = ", ".join(f"{one.cpu_ms:.1f}" for one in figures)
                print(f"{host_count * PROCESSES:9}  {name:14}{cpu_ms:16.1f}{busy_share:7.0%}{ratio:17.2f}  {each}")
