"""Workloads that compute or move data, with one core for the caller and another for a host."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import shutil
import statistics
import subprocess
import sys
import time
import zlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from harness.caller import Caller
from harness.lab_hosts import Lab, open_lab
from harness.lab_hosts.caller import open_caller
from scripts.bench.calling import run_on_host
from scripts.bench.calling.systems import ISOLATED, PACKAGES, PROGRAMS
from scripts.bench.environments import install_package

HOST = "lab1"
ADDED_HOST = "added"
NEW_HOST = "new"
OTHER_RELEASE = "other release"
CONVERTER = "convert_photographs.py"
#: The programs have only these packages. scikit-learn would also load pandas and PyArrow, and hosts would get them.
SCIKIT_LEARN = "scikit-learn==1.9.1"
PILLOW = "pillow==13.0.0"
MATPLOTLIB = "matplotlib==3.11.2"
PLOTTED_SCALES = (0.03, 0.06, 0.12, 0.24, 0.48, 0.96)


class Workload(NamedTuple):
    """A program's number of calls and its options. One that moves data is compared with ssh instead of python."""

    calls: int
    options: tuple[str, ...] = ("--no-local",)
    moves_data: bool = False
    host: str = HOST


WORKLOADS = {
    "start": Workload(6),
    "sequential": Workload(300),
    "computation": Workload(100, ()),
    "search": Workload(0, (), host=ADDED_HOST),
    "new-host": Workload(0, (), host=NEW_HOST),
    "photographs": Workload(500, (), host=ADDED_HOST),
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


def _digest_output(caller: Caller) -> list[tuple[str, int]]:
    return [(path.name, zlib.crc32(path.read_bytes())) for path in sorted(caller.directory.glob("out/*"))]


class _Bench:
    """A caller on the first core, and its hosts on the last."""

    def __init__(self, lab: Lab, directory: Path, cpus: Sequence[int], swarm: str, other_release: str | None) -> None:
        self._lab = lab
        self._cpus = cpus
        self._swarm = swarm
        self._releases = {"swarm": swarm}
        if other_release is not None:
            self._releases[OTHER_RELEASE] = other_release
        self._caller = open_caller(lab, directory)
        self._python = install_package("one-host", f"{SCIKIT_LEARN} {PILLOW}")
        self._caller.variables["PATH"] = f"{self._python.parent}:{self._caller.variables['PATH']}"
        for name in ("run_on_host.py", CONVERTER):
            shutil.copy(PROGRAMS / name, self._caller.directory)

    def warm_up(self, name: str) -> None:
        """Give a workload's host the worker and the packages, unless it must be a new one."""
        workload = WORKLOADS[name]
        if workload.host == NEW_HOST:
            return
        host = self._prepare_host(workload.host)
        program = self._prepare_program(name if host == ADDED_HOST else "start", 1)
        for release in self._releases.values():
            _run(self._caller, release, "python", "--on", host, "--no-local", *program)

    def measure(self, name: str, scale: float) -> dict[str, float]:
        """Return the times of the swarm and of its references. If only the host runs calls, the start is left out."""
        workload = WORKLOADS[name]
        host = self._prepare_host(workload.host)
        program = self._prepare_program(name, max(1, round(workload.calls * scale)))
        python_s, expected = _run(self._caller, "python", *program)
        files = _digest_output(self._caller)
        times = {"python": python_s}
        if workload.moves_data:
            times = {"ssh": _run(self._caller, "sh", "-c", f"tar c pieces | ssh {host} 'tar x && rm -r pieces'")[0]}
        commands = {
            system: [release, "python", "--on", host, *workload.options, *program]
            for system, release in self._releases.items()
        }
        if name == "search":
            python = install_package("dask-search", f"{SCIKIT_LEARN} {PACKAGES['dask']}")
            commands["Dask"] = [
                *ISOLATED,
                *map(str, (python, PROGRAMS / "joblib_on_dask.py", self._cpus[-1], *program)),
            ]
        elif name == "photographs":
            commands["GNU parallel"] = self._prepare_parallel(host)
        for system, command in commands.items():
            times[system], found = _run(self._caller, *command)
            if found != expected:
                sys.exit(f"with {system}, {name} printed {found!r} instead of {expected!r}")
            if _digest_output(self._caller) != files:
                sys.exit(f"with {system}, {name} wrote other files than with python")
        if name != "start" and "--no-local" in workload.options:
            program = self._prepare_program("start", WORKLOADS["start"].calls)
            for system, release in self._releases.items():
                times[system] -= _run(self._caller, release, "python", "--on", host, "--no-local", *program)[0]
        return times

    def _prepare_host(self, name: str) -> str:
        """Return a running host."""
        if name in self._lab.hosts:
            return name
        host = f"{name}{len(self._lab.hosts)}" if name == NEW_HOST else name
        os.sched_setaffinity(0, self._cpus[-1:])  # its processes inherit it
        self._lab.add_host(host, home=host, cores=1, has_bubblewrap=True)
        os.sched_setaffinity(0, self._cpus[:1])
        if name == ADDED_HOST:
            _run(self._caller, self._swarm, "hosts", "add", "--yes", host)
        return host

    def _prepare_program(self, name: str, calls: int) -> list[str]:
        """Write a workload's files, and return the arguments of ``python``."""
        for directory in ("photos", "pieces"):
            _empty_directory(self._caller.directory / directory)
        if name in ("search", "new-host"):
            return ["search.py"]
        if name == "photographs":
            _run(self._caller, "python", CONVERTER, "--make", str(calls))
            return [CONVERTER]
        first = next(_firsts)
        if WORKLOADS[name].moves_data:
            for number in range(first, first + calls):
                (self._caller.directory / f"pieces/{number}").write_bytes(run_on_host.make_piece(number))
        return ["run_on_host.py", name, str(first), str(calls)]

    def _prepare_parallel(self, host: str) -> list[str]:
        """Give a host the converter, Pillow and the worker's Python, and return the command of GNU parallel."""
        (packages,) = self._python.parents[1].glob("lib/*/site-packages")
        install = "tar x && ln -sf .cache/task-swarm/hosts/python-*/bin/python3 python"
        _run(
            self._caller,
            "sh",
            "-c",
            f"tar c {CONVERTER} -C \"$0\" PIL pillow.libs | ssh {host} '{install}'",
            str(packages),
        )
        convert = f"mkdir -p out; PATH=$PWD:$PATH python {CONVERTER} {{/}}"
        photographs = [f"photos/{path.name}" for path in self._caller.directory.glob("photos/*")]
        options = ("--will-cite", "--controlmaster", "--sshlogin", f"1/:,1/{host}", "--trc", "out/{/}")
        return ["parallel", *options, convert, ":::", *photographs]


@contextlib.contextmanager
def _open_bench(directory: Path, swarm: str, other_release: str | None = None) -> Iterator[_Bench]:
    cpus = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, cpus[-1:])  # the jump host inherits it
    with open_lab(directory / "lab") as lab:
        yield _Bench(lab, directory, cpus, swarm, other_release)


def plot_speedup(directory: Path, image: Path, *, swarm: str) -> None:
    """Plot the speed-up of pure computation against its length, with one run for each point."""
    python = install_package("matplotlib", MATPLOTLIB)
    points = []
    with _open_bench(directory, swarm) as bench:
        bench.warm_up("computation")
        for scale in PLOTTED_SCALES:
            times = bench.measure("computation", scale)
            points.append((times["python"], times["python"] / times["swarm"]))
            print("{:6.1f} s under python, speed-up {:.2f}".format(*points[-1]), flush=True)
    subprocess.run([python, PROGRAMS / "plot_speedup.py", json.dumps(points), image], check=True)


def compare_workloads(
    directory: Path, names: Sequence[str], *, swarm: str, other_release: str | None, scale: float, runs: int
) -> None:
    """Print the median times of some workloads, beside each of their references.

    A machine's speed can change between runs, so each ratio is taken within one.
    """
    with _open_bench(directory, swarm, other_release) as bench:
        print(f"{'':12}{'swarm':>10}{'reference':>23}{'ratio':>8}  range")
        for name in names:
            bench.warm_up(name)
            times = [bench.measure(name, scale) for _ in range(runs)]
            medians = {system: statistics.median(run[system] for run in times) for system in times[0]}
            took_s = medians.pop("swarm")
            for system, reference_s in medians.items():
                ratios = [run["swarm"] / run[system] for run in times]
                spread = f"{statistics.median(ratios):8.2f}  {min(ratios):.2f} to {max(ratios):.2f}"
                print(f"{name:12}{took_s:8.1f} s{system:>14}{reference_s:7.1f} s{spread}", flush=True)
