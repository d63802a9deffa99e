"""The functions that the workers of ``test_paid_functions.py`` run."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import swarm

#: A worker with this environment variable returns wrong results.
CHEAT_VARIABLE = "CHEAT"


@swarm.task(version="1", deterministic=True)
def square(number: int) -> int:
    return number * number + (CHEAT_VARIABLE in os.environ)


@swarm.task
def square_after_kill(number: int, marker: str | None) -> int:
    """Hang on the first attempt if there is a marker, after writing the process ID to it."""
    if marker is not None and not Path(marker).exists():
        Path(marker).write_text(str(os.getpid()))
        threading.Event().wait()
    return number * number


@swarm.task(attempts=1)
def fail() -> None:
    raise ValueError("no result")
