"""A command and its outcome, as tasks and journals store them. Paths are bytes, because they need not be UTF-8."""

from __future__ import annotations

import enum
import hashlib
import os
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Annotated, Final

import msgspec

from swarm.apps.functions.privacy.names import HIDDEN, KEY, check_private
from swarm.content.layout import CACHE_NAME, find_root
from swarm.content.manifest import ContentRef
from swarm.content.serialization.files import File
from swarm.system.text.shell import quote

SHELL: Final = "bash"
#: The ``mode`` of an output that a command has deleted.
DELETED: Final = 0
#: The cause of a failure whose error output names the program.
MISSING_PROGRAM: Final = "a program is missing"

Content = bytes | File


class Source(msgspec.Struct, frozen=True, omit_defaults=True):
    """A file or a directory that a command gets."""

    path: bytes
    #: The content itself, the index of an upload, or None if it is at ``local_path``.
    content: bytes | int | None
    mode: int
    modified_ns: int
    #: Every command of the run gets it.
    is_shared: bool
    local_path: bytes = b""
    #: The index of an upload with the ``encode_stamps`` of a directory, whose own upload has neither modes nor times.
    stamps: int | None = None
    #: Its start and end in an upload of several files.
    span: tuple[int, int] | None = None


class Stub(msgspec.Struct, frozen=True, array_like=True):
    """An earlier output, without its content. A guard such as ``cp -n`` finds it, and nothing has to be sent."""

    path: bytes
    mode: int
    size_bytes: int
    modified_ns: int


class Command(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One input's command. It has all that a later reader of its result needs."""

    number: int
    argument: bytes
    #: Identifies the command across runs, and names a file of the journal.
    slot: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{32}\Z")]
    #: Changes with the command's files, programs and settings. It contains the two versions that 0.8.0 would give the
    #: command, without and with ``--accept-gaps``.
    version: str
    script: bytes
    variables: dict[bytes, bytes]
    #: The directories of ``--files``.
    roots: tuple[bytes, ...] = ()
    #: Those below them that must exist too.
    directories: tuple[bytes, ...] = ()
    #: None of them is within another.
    sources: tuple[Source, ...] = ()
    #: The intact outputs that earlier commands with its input have left in those directories.
    stubs: tuple[Stub, ...] = ()
    #: The programs that it needs, and the directories that come first on ``PATH``.
    programs: tuple[str, ...] = ()
    search_path: tuple[str, ...] = ()
    accepts_gaps: bool = False
    #: Spot checks compare its result, which must therefore omit whatever differs between workers.
    is_compared: bool = False
    #: It runs within its call's checkpoint, so that a resumed run has the earlier files and standard output.
    has_checkpoint: bool = False
    #: The time at which its run has read the inputs. Its outputs do not replace those of a later run.
    planned_ns: int = 0
    #: The user's working directory. A command of 0.8.0 has only the number of directories above that.
    directory: bytes = b""
    depth: int = 0
    shell: str = "/bin/sh"
    umask: int = 0o022
    #: The user's home directory, unless the command runs on the user's machine.
    home: bytes = b""
    #: On that machine, the directory in which it gets its own.
    scratch: bytes = b""
    #: The directories in which it gets all that its line's patterns match, so that its shell may list them.
    globbed: tuple[bytes, ...] = ()
    #: Those in which a pattern such as ``--read '{.}.*'`` selects its files, so that any program may list them.
    selected: tuple[bytes, ...] = ()
    #: The input with the ``gaps.Names`` of a detached job. No task lists that, so no worker can read it.
    names: ContentRef | None = None

    def list_arguments(self) -> list[bytes]:
        return [self.shell.encode(), b"-c", self.script, os.path.basename(self.shell).encode()]


class Miss(enum.StrEnum):
    """What a command needed and did not get. Paths are relative to its working directory."""

    PATH = "path"
    #: A file that it has created in order to append to it, or to change a part of it.
    AMENDED = "amended"
    #: The directory of a file that it has tried to create.
    DESTINATION = "destination"
    #: The absolute path of a file that belongs to installed software.
    INSTALLED = "installed"
    PROGRAM = "program"
    MODULE = "module"
    VARIABLE = "variable"
    #: A gap that needs no comparison with the user's machine. The name describes it.
    UNCONDITIONAL = "unconditional"


class Trace(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a command's result depends on, apart from its sources."""

    misses: list[tuple[Miss, bytes]] = []
    #: The directories that it has listed, each with the CRC-32 of the names that it was given there.
    listed: dict[bytes, list[int]] = {}
    #: On the user's machine, the ``stamp_path`` of each path that it has used in place.
    stamps: dict[bytes, str] = {}
    #: Its result may depend on something else, such as a server.
    is_volatile: bool = False
    #: The outputs and stubs whose existence it has checked, as ``cp -n`` does.
    tested: list[bytes] = []


class Output(msgspec.Struct, frozen=True, array_like=True):
    """A path that a command has created, changed or deleted."""

    path: bytes
    #: Its type and its permissions.
    mode: Annotated[int, msgspec.Meta(ge=0, lt=2**16)]
    #: A file's content or its index among the returned files, or a link's target.
    content: bytes | int = b""
    #: The modification time, if the command has set that.
    modified_ns: Annotated[int, msgspec.Meta(gt=-(2**63))] | None = None


class Outcome(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a command has done. Its call returns this in MessagePack, with a list of files."""

    #: The standard output, or its index in that list.
    output: bytes | int = b""
    #: The end of the error output.
    errors: bytes = b""
    entries: list[Output] = []
    trace: Trace = Trace()


def stamp_path(path: str | Path) -> str:
    """Return a text that changes with a file or with a directory's names, and is empty for a missing path."""
    try:
        status = os.stat(path)
    except (OSError, ValueError):
        return ""
    return f"{status.st_size} {status.st_mtime_ns}"


def is_within(path: str, tops: Collection[str]) -> bool:
    """Return whether a normalized relative path is one of some others, or is within one."""
    return find_root(path, tops) is not None or ("." in tops and find_root(path, [".."]) is None)


def describe_exit(code: int) -> str | None:
    if not code:
        return None
    return f"exit code {code}" if code > 0 else f"killed by signal {-code}"


def compute_digest(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:32]


def is_cache(path: str) -> bool:
    """Return whether a relative path is within a cache such as ``.ruff_cache``, which nobody misses."""
    return any(name == "__pycache__" or CACHE_NAME.fullmatch(name) for name in path.split("/"))


def check_output(path: str, roots: Sequence[str], is_new: Callable[[str], bool]) -> str | None:
    """Return why a normalized relative path is not allowed as an output, or None.

    ``is_new`` returns whether the command has created a directory. Only such a one may have hidden files.
    """
    if find_root(path, [".."]):
        return "it is outside the working directory"
    if "." not in roots and find_root(os.path.dirname(path), roots) is None:
        return f"add --files {quote(path.partition('/')[0] if '/' in path else '.')}"
    return check_hidden(path, is_new)


def check_hidden(path: str, is_new: Callable[[str], bool]) -> str | None:
    """Return why a normalized path must not be written, if any of its parts is hidden or holds a login."""
    parts = Path(path).parts
    for index, name in enumerate(parts):
        problem = check_private(name)
        if problem not in (None, KEY) and not (problem == HIDDEN and index and is_new("/".join(parts[:index]))):
            return problem
    return None


def check_link(path: str, target: str, command: Command) -> str | None:
    """Return why a command may not return a link, or None. A later run would send whatever that leads to."""
    resolved = os.path.normpath(os.path.join(os.path.dirname(path), target))
    known = list(map(os.fsdecode, (*command.roots, *(source.path for source in command.sources))))
    is_plain = not os.path.isabs(target) and "\0" not in target and os.path.normpath(target) == target.rstrip("/")
    if is_plain and not find_root(resolved, [".."]) and is_within(resolved, known):
        return check_hidden(resolved, lambda _: False)
    return "it is not a relative link to one of the command's files"
