"""Directories of cached downloads, whose entries expire."""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Callable
from pathlib import Path
from typing import Final

from swarm.system.process.disks import open_local_directory
from swarm.system.process.locks import is_held
from swarm.system.process.retention import delete_tree, has_expired

#: An entry of a cache is removed once it has not been used for this long.
EXPIRY_S: Final = 30 * 24 * 3600
UNWRITABLE_ERRNOS: Final = (errno.EACCES, errno.EDQUOT, errno.ENOSPC, errno.EROFS)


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
                remove_entry(path)


def remove_entry(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        delete_tree(path)  # a worker makes its inputs read-only
    else:
        path.unlink(missing_ok=True)
