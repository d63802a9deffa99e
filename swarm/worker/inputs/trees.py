"""A directory input or a snapshot of shared files, unpacked from its archive. All functions block."""

from __future__ import annotations

import contextlib
import math
import os
import time
from pathlib import Path
from typing import BinaryIO, Final

from swarm.ipfs.cid import LEAF_BYTES
from swarm.ipfs.trees import Member, measure_member, read_members
from swarm.worker.inputs.snapshots import Snapshot

_SIZE_FILE: Final = ".size"
#: Checking this many members takes a few milliseconds, so it is done for every call.
MAX_ALWAYS_CHECKED: Final = 1_000
#: A larger tree is checked for at most this share of the time.
MAX_CHECKING_SHARE: Final = 0.1
#: An intact file is backdated by this much, so that a write changes its time even if timestamps are coarse.
_BACKDATE_NS: Final = 10 * 10**9


def backdate(path: Path | bytes) -> None:
    """Set a file's modification time to the past."""
    backdated_ns = time.time_ns() - _BACKDATE_NS
    os.utime(path, ns=(backdated_ns, backdated_ns))


def measure_tree(archive: Path) -> int:
    """Validate a directory's archive, and return the disk space that it takes when unpacked.

    Raises:
        MalformedInput: The archive is invalid.
    """
    with archive.open("rb") as file:
        return measure_member(0) + sum(measure_member(member.size_bytes) for member in read_members(file))


def measure_directory(directory: Path) -> int:
    """Return the disk space that a directory takes. Links are not followed."""
    size_bytes = 0
    for parent, directories, files in os.walk(directory):
        for name in directories + files:
            with contextlib.suppress(OSError):  # a program may still be writing there
                size_bytes += measure_member(os.lstat(os.path.join(parent, name)).st_size)
    return size_bytes


def record_size(directory: Path) -> None:
    """Save the size of a finished directory. Measuring large environments would delay each start of the worker."""
    with contextlib.suppress(OSError):
        (directory / _SIZE_FILE).write_text(str(measure_directory(directory)))


def forget_size(directory: Path) -> None:
    """Invalidate the saved size before a directory changes. The file stays, because a missing one counts as damage."""
    with contextlib.suppress(FileNotFoundError):
        os.truncate(directory / _SIZE_FILE, 0)


def recall_size(directory: Path) -> int:
    """Return a directory's saved size, or else measure it."""
    try:
        return int((directory / _SIZE_FILE).read_text())
    except (OSError, ValueError):
        return measure_directory(directory)


class Tree:
    """A read-only directory, which is created from an archive.

    Permissions do not stop the superuser, so changes are also detected by the sizes and modification times.

    Args:
        snapshot: The archive's contents, if it has shared files.
        earlier: See ``Snapshot.unpack``.

    Raises:
        MalformedInput: The archive is invalid.
        OSError: The tree cannot be written, or two of its names are equal on this file system.
    """

    def __init__(
        self, archive: Path, path: Path, snapshot: Snapshot | None = None, earlier: Snapshot | None = None
    ) -> None:
        self.path = path
        self.snapshot: Final = snapshot
        self._is_modified = False
        if snapshot is not None:
            snapshot.unpack(path, earlier)
            self._check_at = math.inf  # only sandboxes see it, and they cannot write to it
        else:
            self._member_count = _unpack(archive, path)
            self._digest = _digest_tree(path)
            self._check_at = 0.0

    def is_modified(self) -> bool:
        """Return whether a change has been found."""
        started_at = time.monotonic()
        if self._is_modified or started_at < self._check_at:
            return self._is_modified
        try:
            is_intact = _digest_tree(self.path) == self._digest
        except OSError:
            is_intact = False
        if not is_intact:
            self._is_modified = True
        if self._member_count > MAX_ALWAYS_CHECKED:
            self._check_at = started_at + (time.monotonic() - started_at) / MAX_CHECKING_SHARE
        return self._is_modified

    def link(self, name: str) -> Path:
        """Return a path with this name. All but the first name are symbolic links."""
        path = self.path.with_name(name)
        if not os.path.lexists(path):
            path.symlink_to(self.path.name)
        return path


def _unpack(archive: Path, directory: Path) -> int:
    """Create a tree, and return the number of its members."""
    directory.mkdir(parents=True)
    top = os.fsencode(directory)
    directories = [top]
    count = 0
    with archive.open("rb") as file:
        for member in read_members(file):
            count += 1
            path = os.path.join(top, member.path)
            if member.is_directory:
                os.mkdir(path)
                directories.append(path)
            else:
                _write_file(file, member, path)
    for path in directories:
        os.chmod(path, 0o500)
    return count


def _write_file(archive: BinaryIO, member: Member, path: bytes) -> None:
    with open(path, "xb") as file:
        for offset in range(0, member.size_bytes, LEAF_BYTES):
            file.write(archive.read(min(LEAF_BYTES, member.size_bytes - offset)))
    os.chmod(path, 0o500 if member.is_executable else 0o400)
    backdate(path)


def _digest_tree(directory: Path) -> int:
    """Return a number that changes with the path, inode, size or modification time of any member."""
    digest = 0
    pending = [str(directory)]
    while pending:
        with os.scandir(pending.pop()) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
                    digest ^= hash(entry.path)
                else:
                    status = entry.stat(follow_symlinks=False)
                    digest ^= hash((entry.path, status.st_ino, status.st_size, status.st_mtime_ns))
    return digest
