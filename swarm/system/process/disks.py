"""The choice of a local disk, for what a home directory on a network cannot hold."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from swarm.system.process.portable import lock_file

NO_LOCK_ERRNOS: Final = (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP)
_NETWORK_PREFIXES: Final = (
    *("9p", "afs", "autofs", "beegfs", "ceph", "cifs", "fuse"),
    *("gfs2", "gpfs", "lustre", "nfs", "panfs", "smb", "weka"),
)
_MIN_FREE_BYTES: Final = 100_000_000


def open_local_directory(
    purpose: str, *, runs_programs: bool = False, environment: Mapping[str, str] = os.environ
) -> Path:
    """Return this user's private directory for a purpose, in the first temporary directory that suits it.

    Raises:
        OSError: There is none.
    """
    candidates = filter(None, (environment.get("TMPDIR"), "/var/tmp", "/tmp"))  # noqa: S108 -- the owner is checked
    forbidden_flags = getattr(os, "ST_NOEXEC", 0) if runs_programs else 0
    for directory in candidates:
        path = Path(directory, f"task-swarm-{purpose}-{os.getuid()}")
        with contextlib.suppress(OSError):
            disk = os.statvfs(directory)
            if disk.f_flag & forbidden_flags or disk.f_bavail * disk.f_frsize < _MIN_FREE_BYTES:
                continue
            path.mkdir(mode=0o700, exist_ok=True)
            status = path.lstat()  # another user may have created it
            is_private = stat.S_ISDIR(status.st_mode) and status.st_uid == os.getuid() and not status.st_mode & 0o077
            if is_private and _has_locks(path):
                return path.resolve()
    raise OSError(errno.ENOSPC, "no temporary directory has free space and file locks")


def is_network_type(kind: str) -> bool:
    """Return whether other machines may share a type of file system."""
    return kind.startswith(_NETWORK_PREFIXES)


def supports_sqlite(directory: Path) -> bool:
    """Return whether a directory is on a local disk with locks. A write-ahead log also needs shared memory."""
    import psutil  # an agent starts without it

    path = directory.resolve()
    types = {Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)}
    kind = next((types[parent] for parent in (path, *path.parents) if parent in types), "")
    return not is_network_type(kind) and _has_locks(path)


def _has_locks(directory: Path) -> bool:
    import tempfile  # swarm python starts without it

    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            return lock_file(file)
    except OSError:
        return False
