"""The directories that an agent keeps on its host. Only their caches outlive it, and those expire."""

from __future__ import annotations

import contextlib
import errno
import itertools
import os
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from swarm.system.process.disks import open_local_directory
from swarm.system.process.locks import is_held
from swarm.system.process.portable import lock_file
from swarm.system.process.retention import delete_tree, has_expired
from swarm.system.process.xdg import get_xdg_home

#: An entry of a cache is removed once it has not been used for this long.
EXPIRY_S: Final = 30 * 24 * 3600
UNWRITABLE_ERRNOS: Final = (errno.EACCES, errno.EDQUOT, errno.ENOSPC, errno.EROFS)
#: These are in a worker's data directory: its inputs and environments, and the file by which it knows the directory.
_KEPT_NAMES: Final = ("inputs", "lock")
#: This file in a workspace has the port of its package index.
PORT_FILE: Final = "index-port"


def locate_cache() -> Path:
    """Return the cache that ``swarm.apps.programs.hosts.setup`` has chosen. Hosts may share it."""
    return Path(os.environ.get("SWARM_HOST_CACHE") or get_xdg_home("cache") / "task-swarm" / "hosts")


def use_cache(cache: Path, ensure: Callable[[Path], Path]) -> Path:
    """Return the entry that ``ensure`` finds or creates in a cache, or on a local disk if it cannot write there."""
    try:
        return ensure(cache)
    except OSError as exc:
        if exc.errno not in UNWRITABLE_ERRNOS:
            raise
    fallback = open_local_directory("downloads", runs_programs=True)
    remove_expired(fallback)
    return ensure(fallback)


def remove_expired(directory: Path) -> None:
    with contextlib.suppress(OSError):
        for path in directory.iterdir():
            if has_expired(path, EXPIRY_S) and not is_held(path / "held"):
                _remove(path)


@contextlib.contextmanager
def open_workspace() -> Iterator[Path]:
    """Yield a directory for one worker, if possible on the host's own disk. It has the cache of an earlier one."""
    parent = _choose_parent()
    for number in itertools.count(1):
        workspace = parent / f"{socket.gethostname()}-{number}"
        workspace.mkdir(mode=0o700, exist_ok=True)
        with (workspace / "held").open("w") as lock:
            if not lock_file(lock):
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
    with contextlib.suppress(OSError):
        return open_local_directory("workers", runs_programs=True)
    path = locate_cache() / "workers"
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.touch()
    return path.resolve()


def _clear(workspace: Path) -> None:
    for path in [*workspace.iterdir(), *workspace.glob("worker/*")]:
        if path.name not in ("held", "worker", PORT_FILE, *_KEPT_NAMES):
            _remove(path)


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        delete_tree(path)  # a worker makes its inputs read-only
    else:
        path.unlink(missing_ok=True)
