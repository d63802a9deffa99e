"""The copy on a local disk from which a private root runs, if its own directory cannot support SQLite.

That directory is then read and written only as plain files, so any machine that shares it can continue a run.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import sqlite3
import threading
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Final

from swarm.system.process.disks import open_local_directory, supports_sqlite
from swarm.system.process.locks import locate_local_lock, try_lock_path
from swarm.system.process.portable import lock_file

_SAVE_INTERVAL_S: Final = 5.0
#: The pause after saving is at least this multiple of the time that it took.
_PAUSE_FACTOR: Final = 20
_UNLOCK_INTERVAL_S: Final = 0.05
#: It names the latest copy. Machines may not share locks, so an earlier copy must notice that it has been replaced.
_OWNER_FILE: Final = "copy-id"
#: That of ``swarm.ipfs.blocks``, which a hub imports only after it has connected.
_INDEX_FILE: Final = "index.sqlite"
_PARTIAL: Final = ".partial"


@contextlib.asynccontextmanager
async def open_working_copy(directory: Path, warn: Callable[[str], None], ended: asyncio.Event) -> AsyncIterator[Path]:
    """Yield a directory itself if it supports SQLite, or else a copy that is saved until the program has ``ended``."""
    if supports_sqlite(directory.parent):
        yield directory
        return
    parent = open_local_directory("roots")
    if not supports_sqlite(parent):  # TMPDIR is shared too
        parent = open_local_directory("roots", environment={})
    lock_path = locate_local_lock(directory)
    with lock_path.open("w") as lock:
        while not lock_file(lock):  # noqa: ASYNC110 -- the previous program's root is still stopping
            await asyncio.sleep(_UNLOCK_INTERVAL_S)
        await asyncio.to_thread(remove_abandoned, parent, lock_path.parent)
        copy = WorkingCopy(directory, parent / lock_path.name)
        await asyncio.to_thread(copy.restore)
        saving = asyncio.create_task(_keep_saving(copy, warn, ended))
        try:
            yield copy.path
            await saving
        finally:
            saving.cancel()
            copy.remove()


def remove_abandoned(copies: Path, locks: Path) -> None:
    """Remove the copies that killed hubs have left. A running hub holds the lock with its copy's name."""
    for path in copies.iterdir():
        with contextlib.suppress(OSError), try_lock_path(locks / path.name, "w") as is_locked:
            if is_locked:
                shutil.rmtree(path)


async def _keep_saving(copy: WorkingCopy, warn: Callable[[str], None], ended: asyncio.Event) -> None:
    took_s = 0.0
    is_last = False
    while not is_last:
        with contextlib.suppress(TimeoutError):
            is_last = await asyncio.wait_for(ended.wait(), max(_SAVE_INTERVAL_S, _PAUSE_FACTOR * took_s))
        started_at = time.monotonic()
        try:
            await asyncio.to_thread(copy.save)
        except (OSError, sqlite3.Error) as exc:
            warn(f"The hosts' latest results cannot be saved for --resume: {getattr(exc, 'strerror', None) or exc}")
        took_s = time.monotonic() - started_at


class WorkingCopy:
    """A copy of a root's directory at ``path``."""

    def __init__(self, original: Path, path: Path) -> None:
        self.path: Final = path
        self._original: Final = original
        self._id: Final = os.urandom(8).hex()
        #: The stamp that each file had when it was last copied.
        self._saved: Final[dict[Path, object]] = {}
        self._lock: Final = threading.Lock()

    def restore(self) -> None:
        self.remove()  # an earlier hub may have been killed
        self.path.mkdir(mode=0o700)
        with contextlib.suppress(OSError):  # the quota is used up, which ``save`` reports
            self._claim()
        for name in _list_files(self._original):
            with contextlib.suppress(FileNotFoundError):  # another machine has just deleted it
                _copy_file(self._original / name, self.path / name)
                self._saved[name] = _read_stamp(self.path / name)

    def remove(self) -> None:
        """Delete the copy, after waiting for a thread that is saving it."""
        with self._lock:
            shutil.rmtree(self.path, ignore_errors=True)

    def save(self) -> None:
        """Copy what has changed, while the root runs. If that is interrupted, the original remains usable."""
        with self._lock:
            self._check_owner()
            missing = self._saved.keys() - _list_files(self.path)
            if any(name.suffix == ".sqlite" for name in missing):
                raise OSError(f"files have been deleted from {self.path}")
            databases = self._copy_changes()
            for name in missing:
                index = name.parent.parent / _INDEX_FILE
                if name.suffix != ".pack" or index not in databases:
                    continue
                if not _lists_pack(self.path / f"{index}{_PARTIAL}", name):  # otherwise, a cleaner has deleted it
                    (self._original / name).unlink(missing_ok=True)
                    del self._saved[name]

    def _check_owner(self) -> None:
        owner = self._original / _OWNER_FILE
        if not owner.exists() or not owner.read_text():
            self._saved.clear()
            self._claim()
        if owner.read_text() != self._id:
            raise OSError("the same command has been started on another machine")

    def _copy_changes(self) -> list[Path]:
        """Copy the changed files to the original, and return the databases among them."""
        # The ledger refers to the index, and that to the packs. So they are read in this order, and written in reverse.
        databases = self._list_changed(are_databases=True)
        for name in databases:
            _back_up(self.path / name, self.path / f"{name}{_PARTIAL}")
        for name, stamp in self._list_changed(are_databases=False).items():
            with contextlib.suppress(FileNotFoundError):  # the root has just deleted it
                _copy_file(self.path / name, self._original / name)
                self._saved[name] = stamp
        for name in reversed(databases):
            (self._original / f"{name}-wal").unlink(missing_ok=True)  # a root that ran there may have left it
            _copy_file(self.path / f"{name}{_PARTIAL}", self._original / name)
            self._saved[name] = databases[name]
        return list(databases)

    def _claim(self) -> None:
        self._original.mkdir(mode=0o700, exist_ok=True)
        (self._original / _OWNER_FILE).write_text(self._id)

    def _list_changed(self, *, are_databases: bool) -> dict[Path, object]:
        names = [name for name in _list_files(self.path) if name.suffix != ".sqlite-wal"]
        stamps = {name: _read_stamp(self.path / name) for name in names if (name.suffix == ".sqlite") == are_databases}
        return {name: stamp for name, stamp in stamps.items() if stamp != self._saved.get(name)}


def _list_files(directory: Path) -> list[Path]:
    """Return the relative paths of a root's files, with the deepest last."""
    paths = (path for path in directory.rglob("*") if not path.name.endswith(("-shm", "-journal", _OWNER_FILE)))
    names = [path.relative_to(directory) for path in paths if path.is_file() and _PARTIAL not in path.name]
    return sorted(names, key=lambda name: len(name.parts))


def _read_stamp(path: Path) -> object:
    stamp = []
    for suffix in ("", "-wal"):
        with contextlib.suppress(FileNotFoundError):
            status = os.stat(f"{path}{suffix}")
            stamp.append((status.st_size, status.st_mtime_ns))
    return stamp


def _lists_pack(index: Path, pack: Path) -> bool:
    with contextlib.closing(sqlite3.connect(index)) as database:
        return bool(database.execute("SELECT 1 FROM packs WHERE id = ?", (int(pack.stem, 16),)).fetchall())


def _back_up(database: Path, target: Path) -> None:
    target.unlink(missing_ok=True)
    source = sqlite3.connect(f"{database.as_uri()}?mode=rw", uri=True)  # a missing one must not be saved as empty
    with contextlib.closing(source), contextlib.closing(sqlite3.connect(target)) as copy:
        copy.execute("PRAGMA synchronous=OFF")
        source.backup(copy)


def _copy_file(source: Path, target: Path) -> None:
    partial = Path(f"{target}{_PARTIAL}")
    target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    try:
        shutil.copy(source, partial)
        partial.replace(target)
    finally:
        partial.unlink(missing_ok=True)
