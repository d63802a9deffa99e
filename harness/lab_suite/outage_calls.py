"""The functions of the outage scenarios. Each run leaves a file, so that runs are counted without the swarm's help."""

from __future__ import annotations

import os
import time
from pathlib import Path

import swarm

#: The environment variable with the worker's name.
NAME_VARIABLE = "LAB_WORKER"


def _record_start(directory: str) -> str:
    name = os.environ[NAME_VARIABLE]
    Path(directory, f"{name}.{time.time_ns()}.started").touch()
    return name


@swarm.task(timeout=7 * 86_400)
def compute(directory: str, seconds: float) -> str:
    """Take this long, and return the worker's name."""
    name = _record_start(directory)
    time.sleep(seconds)
    return name


@swarm.task(timeout=7 * 86_400)
def compute_until_told(directory: str) -> str:
    """Run until the directory has a file with the worker's name, and return that name."""
    name = _record_start(directory)
    while not Path(directory, name).exists():
        time.sleep(0.1)
    Path(directory, f"{name}.finished").touch()
    return name
