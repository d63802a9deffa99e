"""The functions of the scenarios with a broken worker. ``LAB_MACHINE`` is a directory that only one worker has."""

from __future__ import annotations

import importlib
import os
import sys
import time
from pathlib import Path

import swarm

CALL_S = 0.5
MODULE = "lab_dependency"
DATA_FILE = "data.txt"


def _work(fault: str) -> str:
    machine = Path(os.environ["LAB_MACHINE"])
    if fault == "module":
        if str(machine) not in sys.path:
            sys.path.append(str(machine))
        importlib.invalidate_caches()
        importlib.import_module(MODULE)
    elif fault == "file":
        (machine / DATA_FILE).read_text()
    time.sleep(CALL_S)
    return machine.name


def _validate(journal: str, number: int, is_bad: bool) -> int:
    with Path(journal).open("a") as file:
        file.write(f"{number}\n")
    if is_bad:
        raise ValueError(f"input {number} is invalid")
    time.sleep(CALL_S / 5)
    return number


@swarm.task
def work(fault: str, input_file: Path | None = None) -> str:
    """Use a part of the machine that may be missing, and return the machine's name."""
    return _work(fault)


@swarm.task(attempts=2)
def work_twice(fault: str, input_file: Path | None = None) -> str:
    """Do the same as ``work``, with two attempts."""
    return _work(fault)


@swarm.task
def validate(journal: str, number: int, is_bad: bool) -> int:
    """Record the run in a file, and raise if the input is bad."""
    return _validate(journal, number, is_bad)


@swarm.task(attempts=2)
def validate_twice(journal: str, number: int, is_bad: bool) -> int:
    """Do the same as ``validate``, with two attempts."""
    return _validate(journal, number, is_bad)


@swarm.task(deterministic=True)
def square(number: int) -> int:
    """Return a square, unless the machine lacks its data file."""
    (Path(os.environ["LAB_MACHINE"]) / DATA_FILE).read_text()
    time.sleep(CALL_S / 5)
    return number * number
