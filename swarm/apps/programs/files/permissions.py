"""The permissions and times of returned files."""

from __future__ import annotations

import contextlib
import os
import stat
import time
from collections.abc import Iterable, Iterator
from typing import Final

from swarm.content.file_uses import MEMBERS
from swarm.ipfs.file_archive import Action, Entry
from swarm.system.platform.files import copy_extended_attributes, read_umask

_WRITE_BITS: Final = 0o222
#: The times in ``os.stat_result`` are floats, which can still tell this difference.
_STEP_NS: Final = 1000


def set_attributes(target: str, entry: Entry, original: str | None, *, is_added: bool = False) -> bool:
    """Give a new file or directory an entry's mode and time, and the other attributes of the one that it continues.

    A directory stays open to its owner until ``finish_attributes``.

    Returns:
        Whether the original's group and ACL were kept. If not, the group gets no more access than other users.
    """
    mode = _choose_mode(stat.S_IMODE(os.stat(original or target).st_mode), entry, is_added=is_added)
    is_kept = original is None or _copy_access(original, target)
    if not is_kept:
        others_as_group = (mode & stat.S_IRWXO) << 3
        mode &= ~stat.S_IRWXG | others_as_group
    if entry.action is Action.DIRECTORY:
        mode |= stat.S_IRWXU
    with contextlib.suppress(PermissionError):  # some file systems have neither
        if entry.modified_ns:
            os.utime(target, ns=(time.time_ns(), entry.modified_ns))
        os.chmod(target, mode)
    return is_kept


def finish_attributes(entries: Iterable[Entry], *, is_added: bool) -> None:
    """Protect a call's new read-only directories, and give its files' times the order that they had on its worker."""
    files = []
    for entry in entries:
        with contextlib.suppress(OSError):  # it has been moved, or its file system has no modes
            if entry.action is not Action.DIRECTORY and not entry.modified_ns:
                files.append((entry, os.lstat(entry.path).st_mtime_ns))
            elif entry.action is Action.DIRECTORY and is_added and not entry.mode & stat.S_IWUSR:
                os.chmod(entry.path, os.stat(entry.path).st_mode & ~stat.S_IWUSR)
    latest_ns = max((modified_ns for _, modified_ns in files), default=0)
    for entry, _ in files if len(files) > 1 else ():
        with contextlib.suppress(OSError):
            os.utime(entry.path, ns=(latest_ns, latest_ns - entry.age * _STEP_NS), follow_symlinks=False)


def iter_private(name: str) -> Iterator[tuple[str, int]]:
    """Yield a reported directory and its mode, if a new one would be more open. ``MEMBERS`` stands for a whole tree."""
    top = os.path.expanduser(name.removesuffix(MEMBERS))
    usual = 0o055 & ~read_umask()
    for path in (parent for parent, _, _ in os.walk(top)) if name.endswith(MEMBERS) else [top]:
        with contextlib.suppress(OSError):  # the call has moved it, which keeps its mode
            mode = os.stat(path).st_mode
            if usual & ~mode:
                yield path, mode


def _choose_mode(default: int, entry: Entry, *, is_added: bool) -> int:
    """Return an entry's mode. A worker that the user has not added can only restrict the default."""
    is_directory = entry.action is Action.DIRECTORY
    mode = default if is_directory else default & 0o666 | stat.S_IWUSR
    if entry.is_mode_chosen:
        special = mode & ~0o777
        return special | stat.S_IRUSR | (entry.mode if is_added else entry.mode & mode)
    for bits in (stat.S_IRWXG, stat.S_IRWXO):
        if not entry.mode & bits:
            mode &= ~bits
    if not is_directory and not entry.mode & stat.S_IWUSR:
        mode &= ~_WRITE_BITS
    if is_added:
        mode |= entry.mode & (mode >> 2) & 0o111  # whoever can read it
    return mode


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
