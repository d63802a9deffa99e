"""The user of a lab, who runs programs in a directory of their own."""

from __future__ import annotations

import os
import re
import shutil
import sys
import time
from collections.abc import Mapping
from pathlib import Path

from harness.caller import PROGRAMS, SWARM, Caller
from harness.lab_hosts.lab import Lab
from harness.lab_hosts.mirror import make_python_mirror
from harness.scene import PROJECT, until

FILES = ("--read", "data", "--files", "out")


def prepare_caller(caller: Caller, directory: Path, variables: Mapping[str, str] = {}, *, files: int = 12) -> None:
    """Give a caller a project with the programs and some data, and directories for the swarm's state."""
    caller.directory = directory / "work"
    shutil.copytree(PROGRAMS / "hosts", caller.directory)
    shutil.copy(PROJECT / "docs/examples/search.py", caller.directory)
    (caller.directory / "data").mkdir()
    for number in range(files):
        (caller.directory / f"data/{number:02}.txt").write_text(f"line {number}\n" * number)
    caller.variables = {name: value for name, value in os.environ.items() if name not in ("COLUMNS", "LINES", "TERM")}
    caller.variables |= variables
    caller.variables |= {f"XDG_{kind}_HOME": str(directory / kind.lower()) for kind in ("CONFIG", "DATA", "STATE")}
    caller.variables["PATH"] = f"{SWARM.parent}:{caller.variables['PATH']}"


def create_caller(directory: Path, variables: Mapping[str, str] = {}, **options: int) -> Caller:
    caller = Caller(directory, {})
    prepare_caller(caller, directory, variables, **options)
    return caller


def add_host(caller: Caller, place: str) -> None:
    done = caller.run(SWARM, "hosts", "add", "--yes", place)
    assert done.returncode == 0, done.stderr


def forget_notices(caller: Caller) -> None:
    """Make the next run announce its hosts, as a first run does."""
    shutil.rmtree(f"{caller.variables['XDG_STATE_HOME']}/task-swarm/notices", ignore_errors=True)


def count_calls(lines: list[str]) -> dict[str, int]:
    """Return the calls of each host that a run's summary names."""
    summary = re.search(r"\d+ calls? ran (here|on).*?\.", " ".join(" ".join(lines).replace(",", "").split()))
    shares = re.findall(r"(\d+)(?: calls? ran)? on (\w+)", summary[0]) if summary else []
    return {host: int(calls) for calls, host in shares}


def list_leftovers(lab: Lab) -> list[str]:
    return [f"{host.name}: {line}" for host in lab.hosts.values() for _, line in host.list_processes()]


def open_caller(lab: Lab, directory: Path, **options: int) -> Caller:
    return create_caller(directory, {**lab.variables, **make_python_mirror()}, **options)


def list_shared(caller: Caller) -> list[str | Path]:
    """Return what a host must see to run calls in place."""
    return [caller.directory, PROJECT, sys.prefix, sys.base_prefix]


def wait_until_clean(lab: Lab) -> float:
    started_at = time.monotonic()
    until(lambda: not list_leftovers(lab), "no process on any host")
    return time.monotonic() - started_at
