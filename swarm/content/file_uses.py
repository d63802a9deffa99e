"""What a worker reports about the shared files on which each call's result depends.

A report has checksums instead of paths, so it is small. A collision only makes a call depend on one more file.
"""

from __future__ import annotations

import enum
import itertools
import zlib
from collections.abc import Iterator
from typing import Annotated, Final

import msgspec
from msgspec import Meta

#: The limit on the keys of one task. Its further calls have no record.
MAX_KEYS: Final = 10_000
#: Beyond this number of paths, a call or a process depends on all members of its fullest directories.
MAX_PATHS: Final = 500
#: A path with this ending stands for all present and future members of its directory.
MEMBERS: Final = "/*"


class Use(enum.IntEnum):
    """The ways in which a call can depend on a path."""

    #: It has opened or tested the path, or has found it missing.
    READ = 0
    #: It may also have used the file's times.
    STATUS = 1
    #: It has seen whether the path exists, by listing its directory.
    LISTED = 2
    #: It has changed the path, or has examined it only to prepare for that.
    WRITTEN = 3


Keys = Annotated[tuple[Annotated[int, Meta(ge=0, lt=2**32 * len(Use))], ...], Meta(max_length=MAX_KEYS)]


class CallUses(msgspec.Struct, frozen=True, array_like=True):
    """One call's keys. The process may have cached the files of ``lasting``, so those count for later calls too."""

    own: Keys
    lasting: Keys


class TaskUses(msgspec.Struct, frozen=True, array_like=True):
    """The keys that count for all of a task's calls, and those of its first calls."""

    common: Keys
    calls: Annotated[tuple[CallUses, ...], Meta(max_length=MAX_KEYS)]

    def iter_all_keys(self) -> Iterator[int]:
        return itertools.chain(self.common, *(call.own + call.lasting for call in self.calls))

    def list_keys(self, index: int) -> list[int] | None:
        """Return the keys on which a call depends, or None if it may depend on any shared file."""
        if index >= len(self.calls):
            return None
        lasting = itertools.chain.from_iterable(call.lasting for call in self.calls[: index + 1])
        return [*self.calls[index].own, *self.common, *lasting]


def build_key(use: Use, path: bytes) -> int:
    return zlib.crc32(path) * len(Use) + use


def get_use(key: int) -> Use:
    return Use(key % len(Use))


#: A call has this key if it has run a command, which may have used the times of its files.
COMMAND_KEY: Final = build_key(Use.STATUS, b"?")
#: Stored results of 0.6.0 and earlier have one of these if an unsupervised command may have missed a file.
INCOMPLETE_KEYS: Final = frozenset({build_key(Use.LISTED, b"?"), build_key(Use.READ, b"?")})


def list_covering_keys(use: Use, path: bytes) -> tuple[int, int]:
    """Return the keys that cover a path: its own, and that of its directory's members."""
    return build_key(use, path), build_key(use, path.rpartition(b"/")[0] + MEMBERS.encode())
