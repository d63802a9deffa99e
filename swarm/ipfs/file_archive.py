"""The format in which a program's shared files travel, in both directions.

An archive is a sequence of entries. Each has four bytes with the length of its header, the header in MessagePack, and
its content. A *snapshot* has all shared files, an *update* has the caller's later changes, and a task returns the
changes of its calls. Neither side trusts the other's archives.
"""

from __future__ import annotations

import contextlib
import enum
import hashlib
import itertools
import os
import stat
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, Annotated, Final, NamedTuple

import msgspec

from swarm.errors import MalformedInput

if sys.platform != "win32":  # a worker there imports this module, but archives no files
    from swarm.system.process.reading import open_keeping_locks

#: It bounds the memory for packing, and the inodes that a worker uses.
MAX_MEMBERS: Final = 500_000
#: The limit on the files and directories that one task changes.
MAX_CHANGES: Final = 100_000
#: It is also the size of a full leaf.
PIECE_BYTES: Final = 1024 * 1024
#: An append names the version that it continues by this much of its end.
TAIL_BYTES: Final = 4096
#: From this size on, a file's content has leaves of its own, which are the same in every archive. A worker therefore
#: has those of the files that it has returned. For smaller files, the further blocks would cost more than they save.
_MIN_SEPARATE_BYTES: Final = PIECE_BYTES // 2
#: A snapshot's headers have only this many fields, so that its CID is the same in every release.
_SNAPSHOT_FIELDS: Final = 11
_LENGTH_BYTES: Final = 4
_MAX_HEADER_BYTES: Final = 8192
#: With the worker's own directory, a path must stay below Linux's limit of 4,096 bytes.
MAX_PATH_BYTES: Final = 2048
#: Deleting a tree is recursive.
MAX_DEPTH: Final = 100
_MAX_NAME_BYTES: Final = 255

_Number = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class Action(enum.IntEnum):
    """What an entry says about its path."""

    FILE = 0
    DIRECTORY = 1
    DELETE = 2
    APPEND = 3
    #: A link or a special file, which is only named.
    UNSUPPORTED = 4
    #: The content has the paths of outputs that stay on the worker, separated by null bytes.
    UNSHARED = 5
    #: The content has the versions of the fetched files that the task has used (``swarm.content.offered_files.Seen``).
    SEEN = 6


class Entry(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """The header of a file or a change. The fields after ``modified_ns`` are for a call's changes."""

    raw_path: bytes
    action: Action
    size_bytes: _Number = 0
    mode: Annotated[int, msgspec.Meta(ge=0, le=0o777)] = 0o644
    #: In a call's changes, 0 stands for the time of their arrival, because a worker's clock may be wrong.
    modified_ns: _Number = 0
    #: The number of the call in its task, from 1. An initializer's changes return with the first task, under 0.
    call: _Number = 0
    #: The digest of the file that the call saw, if it saw one.
    old_digest: bytes | None = None
    old_size_bytes: _Number = 0
    #: The new content may depend on the old, so an equal change by another call is a lost update.
    was_read: bool = False
    #: Python has seen the file being written, and not being read. Otherwise, an equal change is ambiguous.
    #: For a directory, it means that the call has changed the mode of an existing one.
    is_certain: bool = False
    #: Whether the call has left outputs on the worker. None if it only adds, and in stored results of 0.4.0.
    has_unshared: bool | None = None
    #: The change breaks the rule of ``swarm.apps.functions.view``. Stored results up to 0.7.0 have a number.
    is_forbidden: bool | int = False
    #: The mode is not just the default for a new file, which the caller's umask and ACLs decide.
    is_mode_chosen: bool = False
    #: The number of later modification times among the call's changes.
    age: Annotated[int, msgspec.Meta(ge=0, le=MAX_CHANGES)] = 0

    @property
    def path(self) -> str:
        return os.fsdecode(self.raw_path)

    @property
    def is_appended(self) -> bool:
        """Whether the call has only appended to a whole file. Other calls may have done the same."""
        return self.action is Action.FILE and self.was_read and self.is_certain

    @property
    def is_removal(self) -> bool:
        """Whether this deletes a file or directory, or empties a file."""
        if self.action is Action.FILE:
            return not self.size_bytes and self.old_digest not in (None, digest_pieces(()))
        return self.action is Action.DELETE

    def encode(self) -> bytes:
        fields = msgspec.structs.astuple(self)
        header = msgspec.msgpack.encode(fields if any(fields[_SNAPSHOT_FIELDS:]) else fields[:_SNAPSHOT_FIELDS])
        return len(header).to_bytes(_LENGTH_BYTES) + header


class Stored(NamedTuple):
    """An entry, and the place of its content in an open archive or in a file of its own."""

    entry: Entry
    source: IO[bytes] | str
    offset: int = 0

    def read(self) -> Iterator[bytes]:
        if isinstance(self.source, str):
            return read_file(self.source, self.offset, self.entry.size_bytes)
        return _read_range(self.source, self.offset, self.entry.size_bytes)

    def read_start(self, max_bytes: int) -> bytes:
        entry = msgspec.structs.replace(self.entry, size_bytes=min(self.entry.size_bytes, max_bytes))
        return b"".join(self._replace(entry=entry).read())

    def write_to(self, archive: IO[bytes]) -> None:
        archive.write(self.entry.encode())
        if self.entry.size_bytes:
            archive.writelines(self.read())


_ENTRIES: Final = msgspec.msgpack.Decoder(Entry)


def read_archive(archive: IO[bytes], max_entries: int, offset: int = 0) -> Iterator[Stored]:
    """Yield the entries of an archive, or raise ``MalformedInput``. Their paths are absolute and normalized."""
    end = archive.seek(0, os.SEEK_END)
    count = 0
    while offset < end:
        count += 1
        if count > max_entries:
            raise MalformedInput(f"there are more than {max_entries:,} files and directories")
        archive.seek(offset)
        length = int.from_bytes(archive.read(_LENGTH_BYTES))
        try:
            entry = _ENTRIES.decode(archive.read(min(length, _MAX_HEADER_BYTES)))
        except (msgspec.DecodeError, RecursionError) as exc:
            raise MalformedInput("a file's header is invalid") from exc
        if not (entry.raw_path.startswith(b"/") and is_valid_path(entry.raw_path[1:])):
            raise MalformedInput(f"the path {entry.path!r:.200} is invalid")
        start = offset + _LENGTH_BYTES + length
        offset = start + entry.size_bytes
        if offset > end:
            raise MalformedInput(f"the content of {entry.path!r:.200} is incomplete")
        yield Stored(entry, archive, start)


def build_leaves(entries: Iterable[Stored]) -> Iterator[bytes]:
    """Yield the archive of some entries as leaves."""
    leaf = bytearray()
    for stored in entries:
        size_bytes = stored.entry.size_bytes
        is_separate = size_bytes >= _MIN_SEPARATE_BYTES
        for piece in itertools.chain([stored.entry.encode()], stored.read() if size_bytes and not is_separate else ()):
            if len(leaf) + len(piece) > PIECE_BYTES:
                yield bytes(leaf)
                leaf.clear()
            leaf += piece
        if is_separate:
            yield bytes(leaf)
            leaf.clear()
            yield from stored.read()
    if leaf:
        yield bytes(leaf)


def list_cuts(path: Path) -> list[int]:
    """Return the offsets at which leaves must end, so that a task's changes share them with ``build_leaves``."""
    cuts: list[int] = []
    with contextlib.suppress(MalformedInput, OSError), path.open("rb") as archive:  # its reader reports these
        for entry, _, offset in read_archive(archive, MAX_CHANGES):
            if entry.size_bytes >= _MIN_SEPARATE_BYTES:
                cuts += (offset, offset + entry.size_bytes)
    return cuts


def is_file_archive(path: Path) -> bool:
    """Return whether a file has this format, rather than that of ``swarm.ipfs.trees``."""
    with path.open("rb") as file:
        start = file.read(_LENGTH_BYTES)
    return not start or 0 < int.from_bytes(start) <= _MAX_HEADER_BYTES


def is_valid_path(relative: bytes) -> bool:
    names = relative.split(b"/")
    if len(relative) > MAX_PATH_BYTES or len(names) > MAX_DEPTH or b"\0" in relative:
        return False
    return all(name not in (b"", b".", b"..") and len(name) <= _MAX_NAME_BYTES for name in names)


def build_entry(path: str, mode: int, size_bytes: int, modified_ns: int) -> Entry:
    """Return the entry for the results of ``stat``."""
    if stat.S_ISREG(mode):
        return Entry(os.fsencode(path), Action.FILE, size_bytes, mode & 0o777, max(0, modified_ns))
    return Entry(os.fsencode(path), Action.DIRECTORY if stat.S_ISDIR(mode) else Action.UNSUPPORTED)


def find_entry(path: str, root: str = "") -> Stored | None:
    """Return what exists at a path below a directory. A link is not followed."""
    try:
        status = os.lstat(root + path)
    except (FileNotFoundError, NotADirectoryError):
        return None
    return Stored(build_entry(path, status.st_mode, status.st_size, status.st_mtime_ns), root + path)


def write_file(stored: Stored, path: str, *, is_new: bool = False) -> None:
    """Give a file on a worker the content, mode and time of an entry."""
    with open(path, "xb" if is_new else "wb") as file:
        file.writelines(stored.read())
        file.flush()
        os.fchmod(file.fileno(), stored.entry.mode | stat.S_IRUSR)
        os.utime(file.fileno(), ns=(stored.entry.modified_ns, stored.entry.modified_ns))


def read_file(path: str, offset: int, size_bytes: int) -> Iterator[bytes]:
    """Yield a range of a file in pieces, or raise ``OSError``."""
    with open_keeping_locks(path) as file:
        yield from _read_range(file, offset, size_bytes)


def _read_range(file: IO[bytes], offset: int, size_bytes: int) -> Iterator[bytes]:
    for start in range(0, size_bytes, PIECE_BYTES):
        wanted_bytes = min(PIECE_BYTES, size_bytes - start)
        file.seek(offset + start)
        piece = file.read(wanted_bytes)
        if len(piece) < wanted_bytes:
            raise OSError(f"{file.name} changed while it was being read")
        yield piece


def digest_pieces(pieces: Iterable[bytes]) -> bytes:
    digest = hashlib.sha256()
    for piece in pieces:
        digest.update(piece)
    return digest.digest()


def digest_tail(path: str, end: int) -> bytes:
    start = max(0, end - TAIL_BYTES)
    return digest_pieces(read_file(path, start, end - start))
