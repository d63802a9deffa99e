"""The copies of the user's files that a command gets, and the search for what it has changed."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from swarm.apps.each.formats import Command, Source, Trace
from swarm.apps.functions.file_events import UNOBSERVED
from swarm.content.layout import find_root
from swarm.system.process.retention import delete_tree

#: The file of a checkpoint that lists the paths which its command has used.
USES_FILE: Final = "uses"
#: The mode, size and modification time of paths. A directory has only a mode.
Stamps = dict[str, tuple[int, ...]]


class Record(NamedTuple):
    """A command's trace, the paths that it has changed if those are known, and those that it has created elsewhere."""

    trace: Trace
    changed: set[str] | None
    created: set[str]


class Workspace:
    """The user's paths, below a prefix. What every command gets stays there until one of them changes it.

    Args:
        prefix: The directory that stands for the user's root. It is empty if a sandbox's own root does.

    Attributes:
        directory: The working directory.
        given: What the current command has got.
    """

    def __init__(self, prefix: str, command: Command) -> None:
        self.prefix: Final = prefix
        self.directory: Final = prefix + get_directory(command).rstrip("/")
        self._home: Final = prefix + os.fsdecode(command.home) if command.home else None
        self.given: Stamps = {}
        self._kept: Stamps = {}
        #: The directories among the shared sources, with all of their members.
        self._trees: dict[str, Stamps] = {}
        self._tops: list[str] = []

    def locate(self, path: bytes) -> str:
        return os.path.normpath(os.path.join(self.directory, os.fsdecode(path)))

    def is_setting(self, path: str) -> bool:
        """Return whether a path is a hidden one of the home directory, such as ``~/.gnupg``, and not the project's."""
        start = f"{self._home}/."
        return path.startswith(start) and not (self.directory.startswith(start) and find_root(path, [self.directory]))

    def prepare(self, command: Command, uploads: Sequence[Path]) -> None:
        self._find_tops(command)
        if not self._kept:
            for directory in (self.directory, self._home or self.directory, *map(self.locate, command.roots)):
                os.makedirs(directory, exist_ok=True)
            shared = [self._place(source, uploads) for source in command.sources if source.is_shared]
            self._trees = {path: dict(_scan(path, ())) for path in shared if os.path.isdir(path)}
            self._kept = self.scan(())
        for path in command.directories:
            os.makedirs(self.locate(path), exist_ok=True)
        for source in command.sources:
            if not source.is_shared:
                self._place(source, uploads)
        self.given = self.scan(())

    def resume(self, command: Command, given: Stamps) -> None:
        """Take over the files of an interrupted command."""
        self._find_tops(command)
        self.given = given

    def scan(self, changed: Collection[str] | None) -> Stamps:
        """Return all paths. If the ``changed`` ones are known, only the shared directories with those are read."""
        stamps: Stamps = {}
        intact = []
        for tree, members in self._trees.items() if changed is not None else ():
            if not any(find_root(path, [tree]) or find_root(tree, [path]) for path in changed or ()):
                intact.append(tree)
                stamps |= members
        for top in self._tops:
            stamps.update(_scan(top, intact))
        return stamps

    def clean(self, stamps: Stamps, others: Iterable[str]) -> None:
        """Delete a command's files, given the result of ``scan`` and the paths that it has created elsewhere."""
        if not self._kept.items() <= stamps.items():
            self._kept = {}
        for path in sorted({*stamps, *others} - self._kept.keys()):
            remove(path)

    def _find_tops(self, command: Command) -> None:
        if self.prefix:
            self._tops = [self.prefix]
        else:
            paths = (self.locate(source.path) for source in command.sources)
            self._tops = [self.directory, *(path for path in paths if not find_root(path, [self.directory]))]

    def _place(self, source: Source, uploads: Sequence[Path]) -> str:
        target = self.locate(source.path)
        os.makedirs(os.path.dirname(target), exist_ok=True)
        if isinstance(source.content, bytes):
            Path(target).write_bytes(source.content)
        elif source.content is None:
            copy_content(Path(os.fsdecode(source.local_path)), Path(target))
        elif source.span is None:
            copy_content(uploads[source.content], Path(target))
        else:
            start, end = source.span
            with open(uploads[source.content], "rb", buffering=0) as pack:
                Path(target).write_bytes(os.pread(pack.fileno(), end - start, start))
        if source.stamps is not None:
            stamps = msgspec.msgpack.decode(uploads[source.stamps].read_bytes(), type=dict[bytes, tuple[int, int]])
            for name, stamp in reversed(stamps.items()):
                _set_stamp(os.path.join(target, os.fsdecode(name)), *stamp)
        _set_stamp(target, source.mode, source.modified_ns)
        return target


def get_directory(command: Command) -> str:
    """Return a command's working directory, without the prefix."""
    if command.directory:
        return os.fsdecode(command.directory)
    climbs = (source.path.split(b"/").count(b"..") for source in command.sources)
    return "/swarm-level" * max(1, command.depth, *climbs)


def can_create(path: str) -> bool:
    """Return whether this process can create a path, or add files to it."""
    while not os.path.lexists(path):
        path = os.path.dirname(path)
    return os.access(path, os.W_OK)


def encode_stamps(directory: Path, members: Collection[str]) -> bytes:
    """Return the mode and the modification time of some paths within a directory. Parents come first."""
    statuses = {os.fsencode(name): (directory / name).stat() for name in sorted(members)}
    return msgspec.msgpack.encode({name: (one.st_mode & 0o777, one.st_mtime_ns) for name, one in statuses.items()})


def copy_content(source: Path, target: Path, above: tuple[Path, ...] = ()) -> None:
    """Copy a file or a directory, and follow all links. ``above`` has the real paths of its parents in the copy."""
    if not source.is_dir():
        shutil.copy2(source, target)
        return
    real = source.resolve()
    if real in above:
        raise OSError(errno.ELOOP, "It links to a directory that contains it", str(source))
    target.mkdir(exist_ok=True)
    for child in source.iterdir():
        copy_content(child, target / child.name, (*above, real))
    shutil.copystat(source, target)


def remove(path: str) -> None:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
        try:
            os.unlink(path)
        except (IsADirectoryError, PermissionError):
            with contextlib.suppress(OSError):
                os.chmod(path, 0o700)
            delete_tree(Path(path))


def _set_stamp(path: str, mode: int, modified_ns: int) -> None:
    os.chmod(path, mode & 0o777)
    os.utime(path, ns=(modified_ns, modified_ns))


def _scan(path: str, skipped: Collection[str]) -> Iterator[tuple[str, tuple[int, ...]]]:
    """Yield a path and everything within it, with their stamps. Links are not followed."""
    if path in skipped:
        return
    try:
        status = os.lstat(path, dir_fd=UNOBSERVED)
    except (FileNotFoundError, NotADirectoryError):
        return
    if not stat.S_ISDIR(status.st_mode):
        yield path, (status.st_mode, status.st_size, status.st_mtime_ns)
        return
    yield path, (status.st_mode,)
    if not status.st_mode & stat.S_IRUSR or not status.st_mode & stat.S_IXUSR:
        os.chmod(path, stat.S_IRWXU)
    for name in os.listdir(path):
        yield from _scan(f"{path}/{name}", skipped)
