"""The directories that an agent keeps on its host. Only their caches outlive it, and those expire."""

from __future__ import annotations

import contextlib
import itertools
import os
import socket
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarm.process.locks import try_lock
from swarm.process.retention import delete_tree, has_expired
from swarm.process.xdg import get_xdg_home

__all__: list[str] = []

#: An entry of a cache is removed once it has not been used for this long.
EXPIRY_S: Final = 30 * 24 * 3600
#: These are in a worker's data directory: its inputs and environments, and the file by which it knows the directory.
_KEPT_NAMES: Final = ("inputs", "lock")
_MIN_FREE_BYTES: Final = 100_000_000


def locate_cache() -> Path:
    """Return the cache in the home directory, which hosts may share. ``swarm.dropin.hosts.shell`` also names it."""
    return get_xdg_home("cache") / "task-swarm" / "hosts"


def remove_expired(directory: Path) -> None:
    with contextlib.suppress(OSError):
        for path in directory.iterdir():
            if has_expired(path, EXPIRY_S):
                _remove(path)


@contextlib.contextmanager
def open_workspace() -> Iterator[Path]:
    """Yield a directory for one worker, if possible on the host's own disk. It has the cache of an earlier one."""
    parent = _choose_parent()
    for number in itertools.count(1):
        workspace = parent / f"{socket.gethostname()}-{number}"
        workspace.mkdir(mode=0o700, exist_ok=True)
        with (workspace / "held").open("w") as lock:
            if not try_lock(lock):
                continue
            workspace.touch()
            remove_expired(parent)
            _clear(workspace)  # an earlier agent may have been killed
            try:
                yield workspace
            finally:
                _clear(workspace)
            return


def _choose_parent() -> Path:
    for directory in filter(None, (os.environ.get("TMPDIR"), "/var/tmp", "/tmp")):  # noqa: S108 -- it is checked
        path = Path(directory, f"task-swarm-workers-{os.getuid()}")
        with contextlib.suppress(OSError):
            disk = os.statvfs(directory)
            if disk.f_flag & os.ST_NOEXEC or disk.f_bavail * disk.f_frsize < _MIN_FREE_BYTES:
                continue
            path.mkdir(mode=0o700, exist_ok=True)
            status = path.lstat()  # another user may have created it
            if stat.S_ISDIR(status.st_mode) and status.st_uid == os.getuid() and not status.st_mode & 0o077:
                return path.resolve()
    path = locate_cache() / "workers"
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.touch()
    return path.resolve()


def _clear(workspace: Path) -> None:
    for path in [*workspace.iterdir(), *workspace.glob("worker/*")]:
        if path.name not in ("held", "worker", *_KEPT_NAMES):
            _remove(path)


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        delete_tree(path)  # a worker makes its inputs read-only
    else:
        path.unlink(missing_ok=True)
