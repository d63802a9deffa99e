"""The directories that an agent keeps on its host. Only their caches outlive it, and those expire."""

from __future__ import annotations

import contextlib
import itertools
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarm.system.downloads.cache import remove_entry, remove_expired
from swarm.system.process.disks import open_local_directory
from swarm.system.process.portable import lock_file
from swarm.system.process.xdg import get_xdg_home

#: These are in a worker's data directory: its inputs and environments, and the file by which it knows the directory.
_KEPT_NAMES: Final = ("inputs", "lock")
#: This file in a workspace has the port of its package index.
PORT_FILE: Final = "index-port"


def locate_cache() -> Path:
    """Return the cache that ``swarm.apps.programs.hosts.setup`` has chosen. Hosts may share it."""
    return Path(os.environ.get("SWARM_HOST_CACHE") or get_xdg_home("cache") / "task-swarm" / "hosts")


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
            remove_entry(path)
