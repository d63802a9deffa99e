"""The format in which packages travel as they are installed, such as those of a conda environment.

Their *archive* is an input with one gzip member for each package. A member has a sequence of entries: four bytes with
the length of a header, the header in MessagePack, and the content. Each package begins a new leaf, so an archive with
one more package shares all other blocks with the earlier one.

Unlike other inputs, an archive has symbolic links. Only a sandbox may follow them.
"""

from __future__ import annotations

import enum
import itertools
import json
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated, Final, Protocol

import msgspec
from msgspec import Meta

from swarm.content.layout import find_root, is_reproducible
from swarm.content.machines import Machine
from swarm.errors import MalformedInput
from swarm.ipfs.file_archive import MAX_MEMBERS

#: The file of a bundle that has an ``Installation``.
INSTALLATION_FILE: Final = "installation.json"
MAX_MOUNTS: Final = 100
_LENGTH_BYTES: Final = 4
_MAX_HEADER_BYTES: Final = 16_384
_MAX_FILE_BYTES: Final = 100_000

_Number = Annotated[int, Meta(ge=0, le=2**63 - 1)]
_Text = Annotated[str, Meta(pattern=r"\A[^\0]*\Z")]
_Name = Annotated[str, Meta(pattern=r"\A[A-Za-z_][A-Za-z0-9_]*\Z")]


class Installation(msgspec.Struct, frozen=True, kw_only=True):
    """How a sandbox uses the caller's compiled files. Without an archive, those are among the bundle's modules."""

    machine: Machine
    #: The disk space that the archive takes when it is unpacked.
    size_bytes: _Number = 0
    #: The directories of the archive that the sandbox shows, at the same paths. None contains another.
    mounts: Annotated[tuple[str, ...], Meta(max_length=MAX_MOUNTS)] = ()
    #: The caller's interpreter, if the archive has it.
    python: Annotated[str, Meta(pattern=r"\A/[^\0=]*\Z")] | None = None
    #: The directories that come first in ``PATH``.
    programs: tuple[_Text, ...] = ()
    variables: dict[_Name, _Text] = {}

    def encode(self) -> bytes:
        return json.dumps(msgspec.to_builtins(self)).encode()  # msgspec refuses names that are not UTF-8


class Kind(enum.IntEnum):
    FILE = 0
    DIRECTORY = 1
    LINK = 2


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The header of a file, a directory or a link. Bytecode is valid only if its source keeps its time."""

    path: bytes
    kind: Kind
    size_bytes: _Number = 0
    is_executable: bool = False
    modified_ns: _Number = 0
    target: bytes = b""

    def encode(self) -> bytes:
        header = msgspec.msgpack.encode(self)
        return len(header).to_bytes(_LENGTH_BYTES) + header


class Stream(Protocol):
    def read(self, size: int, /) -> bytes: ...


def read_entries(archive: Stream) -> Iterator[Entry]:
    """Yield the entries of a decompressed archive. The caller must read the content of each.

    Raises:
        MalformedInput: An entry is invalid, or there are too many.
    """
    decoder = msgspec.msgpack.Decoder(Entry)
    for count in itertools.count():
        if not (length := archive.read(_LENGTH_BYTES)):
            return
        if count == MAX_MEMBERS:
            raise MalformedInput(f"there are more than {MAX_MEMBERS:,} files")
        try:
            entry = decoder.decode(archive.read(min(int.from_bytes(length), _MAX_HEADER_BYTES)))
        except (msgspec.DecodeError, RecursionError) as exc:
            raise MalformedInput("a file's header is invalid") from exc
        if not is_mountable(os.fsdecode(entry.path)) or b"\0" in entry.target:
            raise MalformedInput(f"the path {entry.path!r:.200} is invalid")
        yield entry


def is_mountable(path: str) -> bool:
    return path != "/" and is_reproducible(path)


def select_outermost(directories: Iterable[str]) -> tuple[str, ...]:
    """Return those of some directories that are not below another."""
    outermost: list[str] = []
    for directory in sorted(directories):
        if not find_root(directory, outermost):
            outermost.append(directory)
    return tuple(outermost)


def read_installation(bundle: Path) -> Installation | None:
    """Return the installation of an unpacked bundle if it has one, or raise ``MalformedInput``."""
    file = bundle / INSTALLATION_FILE
    if not file.is_file():
        return None
    try:
        with file.open("rb") as reader:
            installation = msgspec.convert(json.loads(reader.read(_MAX_FILE_BYTES)), Installation)
        mounts = installation.mounts
        # A mount point below another mount could be a link, which bubblewrap would follow out of the sandbox.
        is_valid = all(map(is_mountable, mounts)) and mounts == select_outermost(mounts)
    except (ValueError, RecursionError, msgspec.ValidationError):
        is_valid = False
    if not is_valid:
        raise MalformedInput("its description of the installed packages is invalid")
    return installation
