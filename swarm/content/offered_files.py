"""The messages with which an added host asks for the caller's files. ``docs/reference/files.md`` has the rules.

A call's supervisor asks its worker, which asks the hub. Paths are absolute, and only their last part may be a link.
"""

from __future__ import annotations

import enum
import os
import stat
import zlib
from collections.abc import Iterable
from typing import Final

import msgspec

from swarm.content.file_uses import Use, get_use
from swarm.content.manifest import ContentRef
from swarm.system.text.file_names import fold

#: It is below a process's root directory.
LINKED_FILE: Final = "/.swarm/linked"
#: The only refusal that comes from the host itself.
CHANGED_LINK: Final = "it is a link, which a host may not change"
#: The hub's route for a ``Query``.
ROUTE: Final = "/files"


class Need(enum.IntEnum):
    """What a host wants to know about a path."""

    STATUS = 0
    CONTENT = 1
    MEMBERS = 2


class Opening(enum.IntFlag):
    """The purposes for which a call has opened a path, whether or not it has changed anything."""

    READ = 1
    APPEND = 2
    WRITE = 4


class Node(msgspec.Struct, frozen=True, omit_defaults=True):
    """A version of one of the caller's paths. The mode of a missing path is 0."""

    mode: int = 0
    size_bytes: int = 0
    allocated_bytes: int = 0
    modified_ns: int = 0
    changed_ns: int = 0
    inode: int = 0
    #: The file could change again without getting other times, because it is very new, or is mapped for writing.
    is_recent: bool = False
    #: Why its content or its members stay on the caller.
    refusal: str = ""
    #: Libraries look for it and do without it, so it is missing unless a call lists its directory.
    is_optional: bool = False
    #: The target of a link.
    target: bytes = b""
    #: A file's content, if that was needed. A small file also comes with its data.
    content: ContentRef | None = None
    data: bytes | None = None
    #: The ``hash_name`` of each member of a small directory, so that a host need not ask about missing files.
    names: frozenset[int] | None = None
    #: A directory's members and their ``hash_listing``, if they were needed.
    members: dict[bytes, Node] | None = None
    listing: int | None = None

    @property
    def is_file(self) -> bool:
        return stat.S_ISREG(self.mode)

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)

    @property
    def stamp(self) -> tuple[object, ...]:
        """A value that changes with a file. All directories have the same one."""
        if not self.is_file:
            return stat.S_IFMT(self.mode), self.target
        return self.mode, self.size_bytes, self.modified_ns, self.changed_ns, self.inode

    def satisfies(self, need: Need) -> bool:
        if self.refusal:
            return True
        if need is Need.CONTENT and self.is_file:
            return self.content is not None
        if need is Need.MEMBERS and self.is_directory:
            return self.members is not None
        return True


MISSING: Final = Node()
#: The versions of the paths that each key of a ``TaskUses`` stands for.
Versions = dict[int, dict[bytes, Node]]


class Seen(msgspec.Struct, frozen=True):
    """What a task depends on, including what its process may have cached, and what each call has used itself."""

    task: Versions
    calls: dict[int, Versions]
    opened: dict[int, dict[bytes, Opening]] = {}


class Query(msgspec.Struct, frozen=True, tag=True):
    """The paths for which a call is waiting, and those that later calls will probably need."""

    needed: dict[bytes, Need]
    predicted: dict[bytes, Need] = {}


class Answer(msgspec.Struct, frozen=True):
    """Versions that are no older than a time on the caller's monotonic clock, or else an error."""

    time_ns: int = 0
    nodes: dict[bytes, Node] = {}
    error: str = ""


class Download(msgspec.Struct, frozen=True, tag=True):
    """A request to the worker for a file's content. The descriptor of its cached copy accompanies the answer.

    With ``may_link``, the worker may instead create ``LINKED_FILE``, as a link to a copy that other processes read too.
    """

    node: Node
    may_link: bool = False


def select_versions(versions: Versions, keys: Iterable[int]) -> list[tuple[str, Use, Node]]:
    return [(os.fsdecode(path), get_use(key), node) for key in keys for path, node in versions[key].items()]


def hash_name(name: str) -> int:
    """Return the same for all spellings of a name, because the caller's disk may not distinguish them."""
    return zlib.crc32(os.fsencode(fold(name)))


def hash_listing(names: Iterable[str]) -> int:
    return zlib.crc32(os.fsencode("/".join(sorted(names))))
