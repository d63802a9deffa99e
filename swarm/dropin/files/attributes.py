"""The permissions and times of returned files. A worker can only restrict permissions."""

from __future__ import annotations

import contextlib
import os
import stat
import time
from typing import Final

from swarm.content.file_archive import Action, Entry
from swarm.process.platform import copy_extended_attributes

__all__: list[str] = []

_WRITE_BITS: Final = 0o222


def set_attributes(target: str, entry: Entry, original: str | None) -> bool:
    """Give a new file or directory the attributes of the one that it continues, or else the default ones.

    Returns:
        Whether the original's group and ACL were kept. If not, the group gets no more access than other users.
    """
    mode = stat.S_IMODE(os.stat(original or target).st_mode)
    is_kept = original is None or _copy_access(original, target)
    if not is_kept:
        others_as_group = (mode & stat.S_IRWXO) << 3
        mode &= ~stat.S_IRWXG | others_as_group
    for bits in (stat.S_IRWXG, stat.S_IRWXO):
        if not entry.mode & bits:
            mode &= ~bits
    if entry.action is Action.DIRECTORY:
        mode |= stat.S_IRWXU
    elif entry.mode & stat.S_IWUSR:
        mode = mode & 0o666 | stat.S_IWUSR
    else:
        mode &= 0o666 & ~_WRITE_BITS
    with contextlib.suppress(PermissionError):  # some file systems have neither
        if entry.modified_ns:
            os.utime(target, ns=(time.time_ns(), entry.modified_ns))
        os.chmod(target, mode)
    return is_kept


def _copy_access(original: str, target: str) -> bool:
    status = os.stat(original)
    for owner in (-1, status.st_uid):  # only root can give a file away
        with contextlib.suppress(OSError):
            os.chown(target, owner, status.st_gid)
    try:
        copy_extended_attributes(original, target)
    except OSError:
        return False
    return os.stat(target).st_gid == status.st_gid
