"""The implementation of ``Tools.store_file``."""

from __future__ import annotations

import os
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import BinaryIO, Final

import trio

from swarm.content.manifest import ContentRef
from swarm.errors import StoreFull
from swarm.executors.base import TaskFailed
from swarm.model import Reason
from swarm.protocol.inputs import MAX_INPUT_BYTES
from swarm.system.process.portable import OPEN_WITHOUT_WAITING
from swarm.worker.outbox.storage import PIECE_BYTES, Storage

_NO_ROOM_HINT: Final = "free some disk space on the worker, or raise its --max-disk"


async def store_file(storage: Storage, fence: int, path: Path, *, cuts: Sequence[int] = ()) -> ContentRef:
    """Store and pin a file in constant memory. A leaf ends at each of the offsets in ``cuts``.

    Raises:
        TaskFailed: The file is unreadable or too large, or it changed. A lack of space also fails the attempt, because
            a deferred task would produce the same file again, indefinitely.
    """
    name = os.fsencode(path.name).decode(errors="backslashreplace")
    try:
        with _open_without_waiting(path) as file:
            return await _store(storage, fence, file, name, cuts)
    except StoreFull as exc:
        detail = f"this worker ran out of space for the file {name}; {_NO_ROOM_HINT}"
        raise TaskFailed(Reason.TOO_LARGE, detail, retryable=True) from exc
    except OSError as exc:
        detail = f"cannot store the file {name}: {exc.strerror}"
        raise TaskFailed(Reason.EXECUTOR_ERROR, detail, retryable=False) from exc


def _open_without_waiting(path: Path) -> BinaryIO:
    """Open a file. By default, opening a named pipe would wait for a writer."""
    return open(path, "rb", opener=lambda name, flags: os.open(name, flags | OPEN_WITHOUT_WAITING))


async def _store(storage: Storage, fence: int, file: BinaryIO, name: str, cuts: Sequence[int]) -> ContentRef:
    before = os.fstat(file.fileno())
    if not stat.S_ISREG(before.st_mode):
        raise TaskFailed(Reason.EXECUTOR_ERROR, f"{name} is not a regular file", retryable=False)
    _check_size(name, before.st_size, storage.measure_room(fence))
    writer = storage.open_writer(fence, lambda _: None)
    for cut in cuts:
        for offset in range(file.tell(), min(cut, before.st_size), PIECE_BYTES):
            piece = await trio.to_thread.run_sync(file.read, min(PIECE_BYTES, cut - offset))
            await writer.write(piece, ends_leaf=cut - offset <= PIECE_BYTES)
    for _ in range((before.st_size - file.tell()) // PIECE_BYTES + 1):
        await writer.write(await trio.to_thread.run_sync(file.read, PIECE_BYTES))
    ref = await writer.finish()
    after = os.fstat(file.fileno())
    if not before.st_size == ref.size_bytes == after.st_size or before.st_mtime_ns != after.st_mtime_ns:
        detail = f"the file {name} changed while it was being stored; close it before returning, and do not reuse it"
        raise TaskFailed(Reason.EXECUTOR_ERROR, detail, retryable=False)
    return ref


def _check_size(name: str, size_bytes: int, room_bytes: int) -> None:
    if size_bytes > MAX_INPUT_BYTES:
        detail = f"the file {name} has {size_bytes:,} bytes; the limit is {MAX_INPUT_BYTES:,}"
        raise TaskFailed(Reason.TOO_LARGE, detail, retryable=False)
    if size_bytes > room_bytes:
        detail = f"the file {name} has {size_bytes:,} bytes, but this worker has room for {max(0, room_bytes):,}"
        raise TaskFailed(Reason.TOO_LARGE, f"{detail}; {_NO_ROOM_HINT}", retryable=True)
