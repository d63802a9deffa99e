"""Functions for the tests of groups. One chosen call of each map does something unusual."""

import os
import signal
import tempfile
import time
from pathlib import Path

import swarm


def _act(number, action, marks):
    """Return the number's square, after an action. Each run of an action adds a byte to a file in ``marks``."""
    runs = 0
    if action and marks:
        with Path(marks, str(number)).open("ab") as file:
            runs = file.write(b".") and file.tell()
    if action == "raise" or (action == "flaky" and runs == 1):
        raise ValueError(number)
    if action == "raise_with_pid":
        raise ValueError(number, os.getpid())
    if action == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    if action == "hang":
        time.sleep(3600)
    if action == "wait":
        while not Path(marks, "go").exists():
            time.sleep(0.01)
    if action == "pause":
        time.sleep(0.3)
    if action == "print":
        print(f"call {number} " + "x" * 100)
    if action == "file":
        path = Path(tempfile.gettempdir(), "square.txt")
        path.write_text(str(number**2))
        return swarm.File(path)
    if action == "variable":
        return os.environ.get("GROUPED_VARIABLE")
    if action == "large":
        return bytes(40_000_000)
    return number**2


def plain(number, action="", marks=""):
    return _act(number, action, marks)


@swarm.task(deterministic=True)
def square(number, action="", marks=""):
    return _act(number, action, marks)


@swarm.task(timeout=3, attempts=2)
def twice(number, action="", marks=""):
    return _act(number, action, marks)
