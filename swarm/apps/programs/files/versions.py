"""The versions of the paths that added hosts fetch, and their comparison with the disk."""

from __future__ import annotations

import collections
import functools
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from swarm.apps.functions.privacy.files import is_cache_token
from swarm.apps.functions.privacy.known import is_dotenv
from swarm.apps.functions.privacy.listing import CLUTTER, STAGING_PREFIX, Stamp
from swarm.apps.programs.files.in_use import is_mapped
from swarm.apps.programs.files.snapshot import is_settled
from swarm.content.file_uses import Use
from swarm.content.offered_files import MISSING, Node, hash_listing
from swarm.ipfs.cid import iter_blocks
from swarm.ipfs.file_archive import read_file

_BLOCK_BYTES: Final = 512


def _is_clutter(name: str) -> bool:
    return name in CLUTTER or name.startswith(STAGING_PREFIX)


def _is_optional(path: str) -> bool:
    """The variables of a dotenv file are sent or withheld one by one, and a cache works without its token."""
    name = os.path.basename(path)
    return (name.startswith(".") and is_dotenv(Path(name))) or ("token" in name and is_cache_token(Path(path)))


def read_version(path: str) -> Node:
    """Return a path's status, or raise ``OSError``. A link is not followed."""
    try:
        status = os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return MISSING
    if _is_clutter(os.path.basename(path)):
        return MISSING
    return Node(
        mode=status.st_mode,
        size_bytes=status.st_size,
        allocated_bytes=status.st_blocks * _BLOCK_BYTES,
        modified_ns=status.st_mtime_ns,
        changed_ns=status.st_ctime_ns,
        inode=status.st_ino,
        is_recent=stat.S_ISREG(status.st_mode) and not is_settled(Stamp(status.st_mode, changed_ns=status.st_ctime_ns)),
        is_optional=_is_optional(path),
        target=os.readlink(os.fsencode(path)) if stat.S_ISLNK(status.st_mode) else b"",
    )


def list_members(directory: str) -> Iterator[str]:
    return (name for name in os.listdir(directory) if not _is_clutter(name))


def is_unchanged(path: str, use: Use, seen: Node) -> bool:
    """Return whether a call that has used some version of a path would find the same now."""
    try:
        present = read_version(path)
        if use is Use.LISTED and seen.is_directory:
            return seen.listing == hash_listing(list_members(path))
        if present.stamp == seen.stamp or present.is_optional:
            return True
        if use is Use.STATUS or not seen.is_file or (present.mode, present.size_bytes) != (seen.mode, seen.size_bytes):
            return False
        return seen.content is None or seen.content.cid == _compute_cid(path, present)
    except OSError:
        return False


def is_reusable(path: str, use: Use, seen: Node) -> bool:
    """Return whether an earlier run's result is still valid for a path. A new or mapped file may keep its times."""
    if use is Use.STATUS or not seen.is_recent or seen.content is None:
        return is_unchanged(path, use, seen)
    return not is_mapped(path, seen.changed_ns) and is_unchanged(path, use, replace(seen, changed_ns=0))


def may_be_newer(path: str, use: Use, seen: Node, time_ns: int) -> bool:
    """Return whether a call may have seen a change that was made after some time."""
    if seen.is_directory:
        return use is Use.LISTED and seen.changed_ns >= time_ns
    if seen.mode:
        return seen.changed_ns >= time_ns
    return not os.path.lexists(path) and read_version(os.path.dirname(path)).changed_ns >= time_ns


@functools.lru_cache(maxsize=1000)
def _compute_cid(path: str, version: Node) -> str:
    return collections.deque(iter_blocks(read_file(path, 0, version.size_bytes)), maxlen=1)[0][0]
