"""Locks that keep identical commands from running, or from submitting their job, at the same time."""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final

from swarm.errors import SwarmError
from swarm.system.process.portable import lock_file, unlock_file
from swarm.system.process.xdg import get_xdg_home

POLL_INTERVAL_S: Final = 0.05


def state_directory(environment: Mapping[str, str]) -> Path:
    """Return the directory that holds the records of unfinished runs."""
    return get_xdg_home("state", environment) / "swarm"


@contextmanager
def hold_lock(*key: object, wait: bool = False) -> Iterator[None]:
    """Hold the lock for a key. The kernel releases it if the program is killed.

    Raises:
        SwarmError: The lock is held, and ``wait`` is not set.
    """
    path = state_directory(os.environ) / "locks" / hashlib.sha256(repr(key).encode()).hexdigest()[:32]
    path.parent.mkdir(parents=True, exist_ok=True)
    while (file := _acquire(path)) is None:
        if not wait:
            raise SwarmError("this command is already running", hint="wait for it to finish, or stop it first")
        time.sleep(POLL_INTERVAL_S)
    with file:
        try:
            yield
        finally:
            path.unlink(missing_ok=True)


def _acquire(path: Path) -> IO[bytes] | None:
    """Create and lock a file unless it is in use. First delete the files that killed programs have left."""
    with path.parent.with_suffix(".lock").open("ab") as guard:
        lock_file(guard, waits=True)
        try:
            for other in path.parent.iterdir():
                with suppress(FileNotFoundError), other.open("r+b") as unused:
                    if lock_file(unused):
                        other.unlink()
            file = path.open("xb")
            lock_file(file, waits=True)
        except FileExistsError:
            return None
        finally:
            unlock_file(guard)
    return file
