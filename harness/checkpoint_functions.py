"""The functions of ``test_checkpoints.py``. Workers offer this module, or receive a copy of it."""

import os
import threading
import time
from pathlib import Path

import swarm

#: Each start of a call adds this line to the file ``starts`` in its checkpoint.
LINE = "a start of the long call\n"


def _count_start() -> int:
    file = Path(os.environ["SWARM_CHECKPOINT"], "starts")
    starts = file.read_text().count(LINE) + 1 if file.exists() else 1
    draft = file.with_suffix(".new")
    draft.write_text(LINE * starts)
    draft.replace(file)
    return starts


def _run_until_start(last: int) -> int:
    """Hang in every start before the last, unless the test creates the file ``finish``."""
    starts = _count_start()
    while starts < last and not Path(os.environ["SWARM_CHECKPOINT"], "finish").exists():
        time.sleep(0.05)
    return starts


@swarm.task(checkpoint=True, away="12h", attempts=1)
def outlast(last: int) -> int:
    return _run_until_start(last)


@swarm.task(checkpoint=True, away=1, attempts=1)
def hurry(last: int) -> int:
    return _run_until_start(last)


@swarm.task(checkpoint=True, timeout=1000, attempts=1)
def overrun() -> int:
    return _run_until_start(1000)


@swarm.task(checkpoint=True, attempts=1)
def fill(size_bytes: int) -> None:
    Path(os.environ["SWARM_CHECKPOINT"], "large").write_bytes(bytes(size_bytes))
    threading.Event().wait()


@swarm.task
def hang() -> None:
    threading.Event().wait()


@swarm.task
def search(data: str) -> list[str]:
    """Return the checkpoints that a call can see, given its worker's data directory."""
    found = [os.path.join(parent, "starts") for top in ("/swarm", "/tmp", data) for parent, _, _ in os.walk(top)]
    return [*filter(os.path.exists, found), *filter(None, [os.environ.get("SWARM_CHECKPOINT")])]


@swarm.task(checkpoint=True)
def search_with_checkpoint(data: str) -> list[str]:
    return search(data)
