"""The operations on files that Python announces to audit hooks. All code that observes files uses this list."""

from __future__ import annotations

import contextlib
import enum
import functools
import os
from collections.abc import Iterator, Mapping
from typing import Any, Final


class Operation(enum.Enum):
    """What is about to happen to a path."""

    READ = enum.auto()
    #: A file is changed in place.
    WRITE = enum.auto()
    #: A file loses its content, or another takes its name.
    REPLACE = enum.auto()
    #: A file is cut, so the result depends on what it had.
    TRUNCATE = enum.auto()
    APPEND = enum.auto()
    #: A file is created, unless the path exists.
    CREATE = enum.auto()
    #: The same for a link, through which other paths may change.
    LINK = enum.auto()
    #: SQLite may read and write the file from now on.
    CONNECT = enum.auto()
    REMOVE = enum.auto()
    #: A file or a directory gets another name.
    MOVE = enum.auto()
    MAKE_DIRECTORY = enum.auto()
    REMOVE_DIRECTORY = enum.auto()
    REMOVE_TREE = enum.auto()
    ENTER = enum.auto()
    LIST = enum.auto()
    #: A directory is listed with ``os.scandir``, whose entries also give the status of its members.
    SCAN = enum.auto()
    #: Only the supervisor reports these. A path is examined, is run, or gets another mode, owner or time.
    TEST = enum.auto()
    RUN = enum.auto()
    SET_STATUS = enum.auto()

    __hash__ = object.__hash__  # that of Enum is written in Python, and every event needs it several times


#: With an absolute path, the kernel ignores ``dir_fd``. This value keeps ``lstat`` from stopping at the supervisor.
UNOBSERVED: Final = 2**31 - 1
#: The operation on each of an event's first arguments. Any descriptors of their directories are its last ones.
_OPERATIONS: Final = {
    "os.chdir": (Operation.ENTER,),
    "os.link": (Operation.READ, Operation.LINK),
    "os.listdir": (Operation.LIST,),
    "os.mkdir": (Operation.MAKE_DIRECTORY,),
    "os.remove": (Operation.REMOVE,),
    "os.rename": (Operation.MOVE, Operation.REPLACE),
    "os.rmdir": (Operation.REMOVE_DIRECTORY,),
    "os.scandir": (Operation.SCAN,),
    "os.symlink": (None, Operation.LINK),
    "shutil.rmtree": (Operation.REMOVE_TREE,),
}
FILE_EVENTS: Final = frozenset({"open", "os.truncate", "sqlite3.connect", *_OPERATIONS})
#: The functions that raise those events, and that can be wrapped.
AUDITED: Final = {
    "_sqlite3.connect": "sqlite3.connect",
    "io.open": "open",
    "os.open": "open",
    "os.fchdir": "os.chdir",
    "os.replace": "os.rename",
    "os.unlink": "os.remove",
    **{event: event for event in FILE_EVENTS if event.startswith("os.")},
}
#: The parameters of those functions that their events need, in their order.
_PARAMETERS: Final = ("database", "file", "path", "src", "dst", "flags", "mode")
_MODE_FLAGS: Final = {"a": os.O_APPEND, "w": os.O_TRUNC, "x": os.O_EXCL}
#: A command may do anything to any file.
COMMAND_EVENTS: Final = frozenset({"os.system", "subprocess.Popen"})
#: The operations that change nothing.
READING: Final = frozenset(
    {Operation.READ, Operation.ENTER, Operation.LIST, Operation.SCAN, Operation.TEST, Operation.RUN}
)
#: A file that is opened without these flags is only read.
WRITING_FLAGS: Final = os.O_ACCMODE | os.O_APPEND | os.O_EXCL | os.O_TRUNC


def decode_event(event: str, args: tuple[Any, ...]) -> list[tuple[Operation, str]]:
    """Return the operations of one of ``FILE_EVENTS``, apart from those that find their path through a descriptor."""
    operations = []
    with contextlib.suppress(OSError, TypeError, ValueError):  # the arguments are invalid, so the function will fail
        for operation, path in _iter_operations(event, args):
            if not isinstance(path, int):
                operations.append((operation, os.fsdecode(path)))
    return operations


def describe_call(name: str, args: tuple[Any, ...], options: Mapping[str, Any]) -> tuple[str, tuple[Any, ...]] | None:
    """Return the event that a function in ``AUDITED`` will raise, or None if its path is relative to a descriptor."""
    if options:
        if any(value is not None for key, value in options.items() if key.endswith("dir_fd")):
            return None
        args += tuple(options[key] for key in _PARAMETERS if key in options)
    if name == "io.open":
        return "open", (args[0], None, _encode_mode(args[1] if len(args) > 1 else "r"))
    if name == "os.open":
        return "open", (args[0], None, args[1])
    event = AUDITED[name]
    count = len(_OPERATIONS[event]) if event in _OPERATIONS else 1
    return event, args[:count] or (None,)


@functools.cache
def _encode_mode(mode: str) -> int:
    flags = sum(flag for letter, flag in _MODE_FLAGS.items() if letter in mode)
    if "+" in mode:
        return flags | os.O_RDWR
    return flags | os.O_WRONLY if flags else os.O_RDONLY


def decode_flags(flags: int) -> Iterator[Operation]:
    """Yield the operations that some flags of ``os.open`` allow."""
    if not flags & (os.O_WRONLY | os.O_TRUNC | os.O_EXCL):
        yield Operation.READ
    if flags & os.O_EXCL and not flags & os.O_APPEND:
        yield Operation.CREATE
    elif flags & os.O_TRUNC:
        yield Operation.REPLACE
    elif flags & os.O_ACCMODE and not flags & os.O_APPEND:
        yield Operation.WRITE
    if flags & os.O_APPEND:
        yield Operation.APPEND


def find_database(database: Any) -> str | None:
    """Return the path in an argument of ``sqlite3.connect``, if it has one."""
    path = os.fsdecode(database)
    if path.startswith("file:"):
        path = path.removeprefix("file:").partition("?")[0]
    return None if path in ("", ":memory:") else path


def _iter_operations(event: str, args: tuple[Any, ...]) -> Iterator[tuple[Operation, Any]]:
    if event == "open":
        yield from ((operation, args[0]) for operation in decode_flags(args[2]))
    elif event == "os.truncate":
        yield Operation.TRUNCATE, os.readlink(f"/proc/self/fd/{args[0]}") if isinstance(args[0], int) else args[0]
    elif event == "sqlite3.connect":
        if path := find_database(args[0]):
            yield Operation.CONNECT, path
    else:
        operations = _OPERATIONS[event]
        has_descriptors = len(args) > len(operations)
        for index, operation in enumerate(operations):
            descriptor = args[index - len(operations)] if has_descriptors else None
            if operation is not None and descriptor in (None, -1):
                yield operation, os.curdir if args[index] is None else args[index]
