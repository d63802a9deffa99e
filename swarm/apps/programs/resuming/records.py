"""The records of a journal. Each has four bytes with its length, and then MessagePack.

A call's ID and an event's position are *serials*: they increase, and their high bits are the number of their run.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import hashlib
import itertools
import math
import os
import posix
import stat
from collections.abc import Iterator
from typing import BinaryIO, Final

import msgspec

from swarm.content.file_uses import TaskUses
from swarm.ipfs.file_archive import digest_pieces, read_file

RUN_SHIFT: Final = 40
#: The authors of changes, other than calls.
OUTSIDE: Final = -1
PROGRAM: Final = -2
LENGTH_BYTES: Final = 4
#: A larger file is recognized only by its times.
MAX_DIGESTED_BYTES: Final = 256_000_000
_MAX_TREE: Final = 1000
#: The kinds of observations of a file: by Python, as a command's operand, and with its times.
CONTENT_KINDS: Final = ("file", "operand")
FILE_KINDS: Final = (*CONTENT_KINDS, "status")

#: A job, and the number of one of its tasks.
TaskKey = tuple[str, int]
#: The own lane has no job. The name that stands for one begins with this.
OWN_PREFIX: Final = "own:"


def is_own_task(task: TaskKey) -> bool:
    return task[0].startswith(OWN_PREFIX)


def get_run(serial: int) -> int:
    """Return the number of the run to which a call's ID or an event's position belongs."""
    return serial >> RUN_SHIFT


def is_call(author: int) -> bool:
    return author not in (OUTSIDE, PROGRAM)


class _Record(msgspec.Struct, frozen=True, array_like=True, tag=True):
    pass


class Identity(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A version of a file. One that a run has written has a digest, because the next run may write it again."""

    size_bytes: int
    modified_ns: int = 0
    changed_ns: int = 0
    digest: bytes | None = None
    mode: int = 0
    #: Files that were written together can have the same times. Journals of 0.4.0 lack this.
    inode: int = 0

    def has_stamp(self, other: Identity) -> bool:
        is_simultaneous = self.modified_ns == other.modified_ns and self.changed_ns == other.changed_ns
        is_same_file = self.inode == other.inode or not (self.inode and other.inode)
        return is_simultaneous and is_same_file and self.size_bytes == other.size_bytes

    def matches(self, other: Identity) -> bool:
        return self.digest == other.digest if self.digest and other.digest else self.has_stamp(other)


ABSENT: Final = Identity(-1)
NOT_A_FILE: Final = Identity(-2)
#: A tree has this identity if it has more than ``_MAX_TREE`` members.
TOO_LARGE: Final = Identity(-3)
#: A file must only exist to have this version.
ANY_FILE: Final = Identity(-4)


class Event(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A change of a shared file. Without an identity, it is about to happen."""

    position: int
    path: bytes
    author: int
    identity: Identity | None
    #: Where an append is about to go.
    offset: int | None = None

    @property
    def run(self) -> int:
        return get_run(self.position)


class Observation(msgspec.Struct, frozen=True, array_like=True):
    """Something that a local call has read: a ``directory``, a ``tree``, a ``variable``, or one of ``FILE_KINDS``."""

    kind: str
    name: bytes
    identity: Identity


class Started(_Record, frozen=True):
    hash_seed: int
    #: The installed versions.
    packages: dict[str, str]
    #: Its keys are those of calls that start on the own lane. Otherwise, they are those of a job.
    is_own: bool = False
    #: The times at which the previous run ended, and at which this one began.
    pause_ns: tuple[int, int] = (0, 0)
    #: It compares the objects that a chunk shares. False in journals up to 0.5.0.
    checks_chunks: bool = False
    #: Its keys use BLAKE3, and cover the objects that globals share. Journals up to 0.5.0 use SHA-256.
    has_new_keys: bool = False


class Inherited(_Record, frozen=True):
    """The digests of the variables that a run's added hosts have inherited, by their names."""

    variables: dict[bytes, bytes]


class RanCommands(_Record, frozen=True):
    """Only journals up to 0.7.0 have this."""

    variables: dict[bytes, bytes]


class Defined(_Record, frozen=True):
    """The digest of everything that a function's calls depend on, by its description."""

    function: str
    dependencies: dict[str, bytes]


class Settings(_Record, frozen=True):
    """The settings that calls inherit: some digests by their description, and a pickle with libraries' variables."""

    digest: bytes
    values: dict[str, bytes]
    variables: bytes


class Prepares(_Record, frozen=True):
    """A function whose calls set a global that later calls of another function read."""

    function: str
    name: str


class Sent(_Record, frozen=True):
    """A task, with each call's key, its ID, and the position of the files that it sees."""

    task: TaskKey
    calls: list[tuple[bytes, int, int]]
    #: Each call's ``Call.state``. Journals of 0.4.0 lack these.
    states: list[bytes] = []


class Delivered(_Record, frozen=True):
    """A task whose result the program has seen, its position, and two fields of its ``EnvironmentReport``."""

    task: TaskKey
    position: int = 0
    read_files: tuple[int, ...] = ()
    uses: TaskUses | None = None


class Digested(_Record, frozen=True):
    """Versions of shared files that calls have read, with their digests."""

    files: dict[bytes, Identity]


class Changed(_Record, frozen=True):
    events: list[Event]


class Begun(_Record, frozen=True):
    """The start of a task on a host that runs it in place. Only the hub reads this, so no journal has it."""

    task: TaskKey


class Opened(_Record, frozen=True):
    """A file that a local task is about to write."""

    task: TaskKey
    path: bytes
    is_appended: bool


class Witnessed(_Record, frozen=True):
    """The end of a local task."""

    task: TaskKey
    #: These count for the later tasks of its job too.
    read: list[Observation]
    written: dict[bytes, Identity]
    #: The name of a stream or of its ``.buffer``, and some data, by the index of the call. None if that is incomplete.
    output: dict[int, list[tuple[str, bytes]]] | None
    #: Its process had stopped recording, because that took too long. It has no output either.
    is_abandoned: bool = False
    #: The further observations that count for single calls, by their indexes.
    own: dict[int, list[Observation]] = {}
    #: The written files that its process kept open for appending: the size of each, and the digest of its end.
    tails: dict[bytes, tuple[int, bytes]] = {}
    #: The reason why its calls must run again, for a notice. It then has no output.
    objection: str | None = None
    #: Only journals of 0.6.0 have each task's unnamed outputs, and say whether there was time to find them all.
    found: dict[bytes, tuple[Identity, bytes]] = {}
    has_found_all: bool = True
    #: The written files that are SQLite databases, and that its run has changed.
    databases: list[bytes] = []
    #: What it has written beyond its known outputs, if no listing can show where, or NaN if that is unknown.
    surplus_bytes: float = 0
    #: Only journals of 0.6.0 have the earlier sizes of the files to which commands had appended.
    initial_sizes: dict[bytes, int] = {}
    #: Its surplus is unknown because a process was running in the background.
    has_background_job: bool = False
    #: Its known outputs do not explain its writes, so any file that ``survey`` has found may be its output.
    is_opaque: bool = False
    #: It has run no command, and a database or a shared log can explain its writes. Journals up to 0.7.0 lack this.
    is_explained: bool = False
    #: Its process has read more than its known inputs hold.
    has_untraced_reads: bool = False


class Returned(_Record, frozen=True):
    """The pickled list of the values of a task of the own lane. It ends before the first call that has failed."""

    task: TaskKey
    data: bytes


class Discarded(_Record, frozen=True):
    """A task whose result must not be used."""

    task: TaskKey


class Reused(_Record, frozen=True):
    """A call of a local task that has changed a database. This run has reused it, and may change that further."""

    task: TaskKey
    index: int


class Surveyed(_Record, frozen=True):
    """What the program's listing has found since its previous one. See ``survey``."""

    #: The files that have changed for the first time, and the earlier ones that no longer exist.
    appeared: list[bytes]
    gone: list[bytes]
    #: The inodes of the directories that are new or have been replaced.
    inodes: dict[bytes, int]
    #: The changed files as finished calls may have left them.
    versions: dict[bytes, Identity] = {}
    #: The same for the paths in ``--files``, which count for every local call.
    shared: dict[bytes, Identity] = {}


Record = (
    Started
    | Defined
    | Sent
    | Delivered
    | Changed
    | Opened
    | Witnessed
    | Returned
    | Discarded
    | Settings
    | Prepares
    | Inherited
    | Digested
    | Reused
    | Surveyed
    | RanCommands
)
_RECORDS: Final = msgspec.msgpack.Decoder(Record)


def append_record(descriptor: int, *records: Record | Begun) -> int:
    """Append records in one write, because several processes share the file. Return their size."""
    pieces: list[bytes] = []
    for record in records:
        encoded = msgspec.msgpack.encode(record)
        pieces += (len(encoded).to_bytes(LENGTH_BYTES), encoded)
    data = b"".join(pieces)
    if os.write(descriptor, data) < len(data):
        raise OSError("the disk is full")
    return len(data)


def read_records(file: BinaryIO) -> Iterator[Record]:
    """Yield records until the end or a damaged one, and leave the file's position after the last."""
    end = os.fstat(file.fileno()).st_size
    while True:
        start = file.tell()
        try:
            yield _RECORDS.decode(file.read(min(end, int.from_bytes(file.read(LENGTH_BYTES)))))
        except msgspec.DecodeError:
            file.seek(start)
            return


def identify(path: bytes, digest_from_ns: float) -> Identity:
    """Return a path's identity. It has a digest if the file has changed since a given time."""
    try:
        status = posix.stat(path)  # a recorder wraps os.stat
    except (OSError, ValueError):
        return ABSENT
    if not stat.S_ISREG(status.st_mode):
        return NOT_A_FILE
    digest = None
    if status.st_ctime_ns >= digest_from_ns and status.st_size <= MAX_DIGESTED_BYTES:
        with contextlib.suppress(OSError):
            digest = digest_pieces(read_file(os.fsdecode(path), 0, status.st_size))
    return Identity(status.st_size, status.st_mtime_ns, status.st_ctime_ns, digest, status.st_mode, status.st_ino)


def observe(kind: str, name: bytes, digest_from_ns: float) -> Identity:
    """Return the present identity of what an observation names."""
    if kind in FILE_KINDS:
        return identify(name, digest_from_ns)
    if kind == "tree":
        return _identify_tree(name)
    try:
        value = os.environb[name] if kind == "variable" else b"/".join(sorted(os.listdir(name)))
    except (KeyError, OSError):
        return ABSENT
    return Identity(0, digest=hashlib.sha256(value).digest())


def _identify_tree(pattern: bytes) -> Identity:
    """Return one identity for a directory, or for the matches of a pattern, and for all that is below them."""
    paths = [pattern]
    if not posix.access(pattern, os.F_OK):
        paths = sorted(itertools.islice(glob.iglob(pattern, recursive=True), _MAX_TREE + 1))
    digest = hashlib.sha256()
    for path in paths:
        if len(paths) > _MAX_TREE:
            return TOO_LARGE
        identity = identify(path, math.inf)
        digest.update(path + msgspec.msgpack.encode(identity))
        if identity == NOT_A_FILE:
            with contextlib.suppress(OSError):
                paths += sorted(os.path.join(path, name) for name in posix.listdir(path) if name != b"__pycache__")
    return Identity(0, digest=digest.digest())


class JournalWriter:
    """A process's connection to the program's journal."""

    def __init__(self, path: bytes) -> None:
        self.written_bytes = 0
        self._path: Final = path
        self._descriptor = -1
        self._status: os.stat_result | None = None

    def append(self, *records: Record | Begun) -> bool:
        try:
            if not self._is_open():
                self._descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND)
                self._status = os.fstat(self._descriptor)
            self.written_bytes += append_record(self._descriptor, *records)
        except OSError:  # a task without its record is not reused
            return False
        return True

    def _is_open(self) -> bool:
        """Return whether the descriptor is still the journal's. A call may have closed it, and opened another file."""
        try:
            return self._status is not None and os.path.samestat(self._status, os.fstat(self._descriptor))
        except OSError:
            return False


open_writer: Final = functools.cache(JournalWriter)
