"""The measurement and deletion of directories that sent code writes. Nothing here follows a link in them."""

from __future__ import annotations

import contextlib
import os
import stat
import sys
import time
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final

import structlog
import trio

from swarm.content.call_reports import WORKER_FAULT
from swarm.executors.base import TaskFailed
from swarm.model import Reason
from swarm.system.text.sizes import format_bytes
from swarm.worker.inputs.cache import InputCache

log = structlog.get_logger()

#: Each child process for sent code has a directory in this one.
CHILDREN_DIRECTORY: Final = "children"
CHECK_INTERVAL_S: Final = 1.0
#: Measuring a directory takes at most this share of the time.
MAX_MEASURING_SHARE: Final = 0.1
#: The unit of ``st_blocks``.
_SECTOR_BYTES: Final = 512
#: Even an empty file takes an inode.
_MIN_FILE_BYTES: Final = 4096
#: A killed sandbox's processes may write for another moment, so a failed deletion is repeated after these delays.
_DELETION_DELAYS_S: Final = (0.0, 0.05, 1.0)


class Meter:
    """The limit on the directories that calls write. They share ``--max-disk`` with the cache."""

    def __init__(self, cache: InputCache) -> None:
        self._cache: Final = cache
        self.sizes: Final[dict[Path, int]] = {}

    def add(self, directory: Path, size_bytes: int = 0) -> None:
        self.sizes[directory] = size_bytes
        self._cache.total_bytes += size_bytes

    def remove(self, directory: Path) -> None:
        self._cache.total_bytes -= self.sizes.pop(directory)

    async def check(self, directory: Path, pids: Collection[int] = ()) -> float:
        """Measure a directory, make room for it, and return the time until the next check.

        Args:
            directory: One that has been added.
            pids: The processes whose deleted files count too, for as long as those are open.

        Raises:
            TaskFailed: The files do not fit, or cannot be measured.
        """
        started_at = trio.current_time()
        try:
            size_bytes = await trio.to_thread.run_sync(measure_files, directory, pids)
        except OSError as exc:
            detail = f"the worker cannot measure the call's files: {exc.strerror}"
            raise TaskFailed(Reason.EXECUTOR_ERROR, detail, retryable=False) from exc
        took_s = trio.current_time() - started_at
        added_bytes = size_bytes - self.sizes[directory]
        self.sizes[directory] = size_bytes
        has_room = await self._cache.count_other(added_bytes, size_bytes=size_bytes)
        # The inputs have one share. A call that is within its own must not lose its work because of the others.
        share_bytes = min(self._cache.total_bytes, self._cache.max_bytes) / (len(self.sizes) + 1)
        if not has_room and size_bytes > share_bytes:
            raise self._build_failure(size_bytes)
        return max(CHECK_INTERVAL_S, took_s / MAX_MEASURING_SHARE)

    def _build_failure(self, size_bytes: int) -> TaskFailed:
        max_bytes = self._cache.max_bytes
        detail = (
            f"the call's files of {format_bytes(size_bytes)} do not fit in this worker's free space or its --max-disk "
            f"of {format_bytes(max_bytes)}; give the worker more of both, or add a larger worker"
        )
        return TaskFailed(WORKER_FAULT, detail, retryable=size_bytes <= max_bytes)  # other calls may free their space


def measure_files(directory: Path, pids: Collection[int] = ()) -> int:
    """Return the disk space that a directory takes, with the deleted files that some processes have open on its disk.

    Raises:
        OSError: A directory is unreadable or too deep, so it could hide any amount.
    """
    top = directory.stat()
    size_bytes = _measure_deleted(pids, top.st_dev)
    pending = [(str(directory), top)]
    while pending:
        path, expected = pending.pop()
        for name, status in _list_directory(path, expected):
            size_bytes += max(status.st_blocks * _SECTOR_BYTES, _MIN_FILE_BYTES)
            if stat.S_ISDIR(status.st_mode):
                pending.append((f"{path}/{name}", status))
    return size_bytes


def _list_directory(path: str, expected: os.stat_result) -> Iterator[tuple[str, os.stat_result]]:
    """Yield a directory's entries, unless the call has since removed it, or has put a link in its path."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    except (FileNotFoundError, NotADirectoryError):
        return
    try:
        if os.path.samestat(os.fstat(descriptor), expected):
            with os.scandir(descriptor) as entries:
                for entry in entries:
                    with contextlib.suppress(FileNotFoundError):
                        yield entry.name, entry.stat(follow_symlinks=False)
    finally:
        os.close(descriptor)


def _measure_deleted(pids: Collection[int], device: int) -> int:
    """Measure files such as those of ``tempfile.TemporaryFile`` and SQLite's sorts. Only Linux shows them."""
    sizes = {}
    for pid in pids:
        with contextlib.suppress(OSError):  # the process has ended
            for name in os.listdir(f"/proc/{pid}/fd"):
                with contextlib.suppress(OSError):
                    status = os.stat(f"/proc/{pid}/fd/{name}")
                    if not status.st_nlink and status.st_dev == device:
                        sizes[status.st_ino] = status.st_blocks * _SECTOR_BYTES
    return sum(sizes.values())


def delete_files(directory: Path) -> None:
    """Delete a directory, if it exists. Sent code may write only its subdirectories. ``shutil`` fails on deep trees."""
    for delay_s in _DELETION_DELAYS_S:
        time.sleep(delay_s)
        try:
            if directory.exists():
                _delete_flattened(directory)
        except OSError as exc:
            reason = str(exc)
        else:
            return
    log.warning("files_not_deleted", reason=reason)


def _delete_flattened(directory: Path) -> None:
    """Move each subdirectory to the top before emptying it. Its path is then short, and no call can replace it."""
    pending = [directory]
    while pending:
        parent = pending.pop()
        for path in list(parent.iterdir()):
            if not stat.S_ISDIR(path.lstat().st_mode):
                path.unlink()
                continue
            _allow_access(path)
            moved = path.rename(directory / os.urandom(8).hex())
            if not moved.is_symlink():
                pending.append(moved)
        if parent != directory:
            parent.rmdir()
    directory.rmdir()


def _allow_access(directory: Path) -> None:
    if sys.platform != "linux":  # there is no sandbox
        directory.chmod(0o700)
        return
    descriptor = os.open(directory, os.O_PATH | os.O_NOFOLLOW | os.O_DIRECTORY)
    try:
        os.chmod(f"/proc/self/fd/{descriptor}", 0o700)
    finally:
        os.close(descriptor)
