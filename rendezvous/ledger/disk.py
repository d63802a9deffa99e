"""The disk of a SQLite ledger, and the reserve that lets the root recover when it is full.

Deleting a job frees space, but needs some first. The root therefore keeps a *reserve* file beside the ledger, which
other programs cannot use up. On a full disk, it gives that file up to start, cancel, delete or collect garbage.
"""

from __future__ import annotations

import contextlib
import math
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import structlog

from rendezvous.ledger.db.engine import checkpoint, find_sqlite_file
from swarm.errors import LedgerUnavailable
from swarm.ipfs.blocks import Capacity, measure_usable_space
from swarm.system.files.disk_full import is_out_of_space
from swarm.system.text.sizes import format_bytes

log = structlog.get_logger()

#: The reserve is as large as the ledger, within these limits. The largest fits a batch of deletions or a compaction.
MIN_RESERVE_BYTES: Final = 1024**2
MAX_RESERVE_BYTES: Final = 32 * 1024**2
#: It also has this much for each unfinished task, because a cancellation adds to the task's history.
CANCEL_BYTES: Final = 200
#: A store or a disk is nearly full below this much free space, which is left to the tasks that are already there.
HEADROOM_SHARE: Final = 0.2
MAX_HEADROOM_BYTES: Final = 1_000_000_000


def compute_headroom(capacity: Capacity) -> float:
    return min(HEADROOM_SHARE * capacity.size_bytes, MAX_HEADROOM_BYTES)


class LedgerDisk:
    """The disk that holds a SQLite ledger."""

    def __init__(self, file: Path) -> None:
        self._file: Final = file
        self._reserve: Final = file.with_name(f"{file.name}-reserve")

    def measure(self) -> Capacity:
        """Return the disk's size, and the space that new tasks and results may use."""
        usable_bytes = min(max(0, measure_usable_space(self._file.parent)), sys.maxsize)
        return Capacity(size_bytes=shutil.disk_usage(self._file.parent).total, free_bytes=int(usable_bytes))

    def describe_shortage(self, wanted_bytes: float) -> str:
        """Say how much must be freed before ``measure`` reports ``wanted_bytes``."""
        free = format_bytes(shutil.disk_usage(self._file.parent).free)
        missing = _format_missing(wanted_bytes - measure_usable_space(self._file.parent))
        return f"the root's disk is nearly full ({free} free for {self._file.parent}, at least {missing} more needed)"

    def resize_reserve(self, unfinished_tasks: int) -> None:
        """Adapt the reserve to the ledger. It grows only if as much space remains, so it never fills the disk."""
        size_bytes = _measure_file(self._reserve)
        wanted_bytes = self._compute_reserve(unfinished_tasks)
        if wanted_bytes < size_bytes:
            os.truncate(self._reserve, wanted_bytes)
        elif 0 < 2 * (wanted_bytes - size_bytes) <= self.measure().free_bytes:
            self._grow_reserve(wanted_bytes)

    def _compute_reserve(self, unfinished_tasks: int) -> int:
        ledger_bytes = _measure_file(self._file) + _measure_file(Path(f"{self._file}-wal"))
        wanted_bytes = min(ledger_bytes, MAX_RESERVE_BYTES) + CANCEL_BYTES * unfinished_tasks
        return max(1, wanted_bytes // MIN_RESERVE_BYTES) * MIN_RESERVE_BYTES

    def _grow_reserve(self, wanted_bytes: int) -> None:
        for _ in range(_measure_file(self._reserve), wanted_bytes, MIN_RESERVE_BYTES):
            with open(os.open(self._reserve, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "wb") as file:
                file.write(os.urandom(MIN_RESERVE_BYTES))  # a file system could compress zeros

    def is_full(self) -> bool:
        with contextlib.suppress(OSError):
            return not self.measure().free_bytes
        return False

    def make_room(self) -> None:
        """If the disk is full, free the space of the reserve and of the write-ahead log."""
        if not self.is_full():
            return
        with contextlib.suppress(OSError):
            self._reserve.unlink()
            log.warning("disk_reserve_used", directory=str(self._file.parent))
        if self._file.exists():
            checkpoint(str(self._file))

    @contextlib.contextmanager
    def use_reserve(self) -> Iterator[None]:
        """Call ``make_room``, and afterwards put back as much of the reserve as fits.

        Raises:
            LedgerUnavailable: The disk is still too full for the code in the context.
        """
        size_bytes = _measure_file(self._reserve)
        self.make_room()
        try:
            yield
        except Exception as exc:
            if not (is_out_of_space(exc) and self.is_full()):
                raise
            hint = f"free {_format_missing(2 * self._compute_reserve(0))} on that disk, then try again"
            raise LedgerUnavailable(str(self._file), "the disk is full", hint=hint) from exc
        finally:
            with contextlib.suppress(OSError):
                self._grow_reserve(size_bytes)


def find_disk(location: str) -> LedgerDisk | None:
    """Return the disk of the ledger at a URL or path, or None if the ledger is not a file."""
    file = find_sqlite_file(location)
    return LedgerDisk(Path(file).absolute()) if file and file != ":memory:" else None


def _format_missing(size_bytes: float) -> str:
    """Round up to whole megabytes, so that freeing this amount is enough."""
    return f"{math.ceil(max(1, size_bytes) / 1_000_000):,} MB"


def _measure_file(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0
