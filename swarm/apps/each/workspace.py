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

from swarm.apps.each.formats import Command, Source, Stub, Trace
from swarm.apps.functions.file_events import UNOBSERVED
from swarm.content.layout import find_root
from swarm.system.process.retention import delete_tree

#: The file of a checkpoint that lists the paths which its command has used.
USES_FILE: Final = "uses"
#: The mode, size, modification time and change time of paths. A directory has only a mode.
Stamps = dict[str, tuple[int, ...]]


class Record(NamedTuple):
    """A command's trace, the paths that it has changed if those are known, and those that it has created elsewhere."""

    trace: Trace
    changed: set[str] | None
    created: set[str]
    #: It has needed the content of a stub.
    has_read_stub: bool = False
    #: The stubs that have kept it from creating a file exclusively, as ``gzip`` does.
    obstacles: Collection[bytes] = ()


class Workspace:
    """The user's paths, below a prefix. What every command gets stays there until one of them changes it.

    Args:
        prefix: The directory that stands for the user's root. It is empty if a sandbox's own root does.

    Attributes:
        directory: The working directory.
        given: The paths that were given to the current command.
        stubbed: Its stubs, and the directories that exist only for those.
    """

    def __init__(self, prefix: str, command: Command) -> None:
        self.prefix: Final = prefix
        self.directory: Final = prefix + get_directory(command).rstrip("/")
        self._home: Final = prefix + os.fsdecode(command.home) if command.home else None
        self.given: Stamps = {}
        self.stubbed: set[str] = set()
        self._kept: Stamps = {}
        self._shared: list[tuple[bytes, int]] = []
        #: The directories among the shared sources, with all of their members.
        self._trees: dict[str, Stamps] = {}
        self._tops: list[str] = []

    def locate(self, path: bytes) -> str:
        return os.path.normpath(os.path.join(self.directory, os.fsdecode(path)))

    def name(self, path: str) -> str:
        return os.path.relpath(path, self.directory or "/")

    def is_setting(self, path: str) -> bool:
        """Return whether a path is a hidden one of the home directory, such as ``~/.gnupg``, and not the project's."""
        start = f"{self._home}/."
        return path.startswith(start) and not (self.directory.startswith(start) and find_root(path, [self.directory]))

    def prepare(self, command: Command, uploads: Sequence[Path]) -> None:
        self._find_tops(command)
        shared = [(source.path, source.modified_ns) for source in command.sources if source.is_shared]
        if shared != self._shared:  # as if one of them is within this command's input
            self.clean(dict.fromkeys(self._kept, ()), ())
            self._shared = shared
        if not self._kept:
            for directory in (self.directory, self._home or self.directory, *map(self.locate, command.roots)):
                os.makedirs(directory, exist_ok=True)
            placed = [self._place(source, uploads) for source in command.sources if source.is_shared]
            self._trees = {path: dict(_scan(path, ())) for path in placed if os.path.isdir(path)}
            self._kept = self.scan(())
        for path in command.directories:
            os.makedirs(self.locate(path), exist_ok=True)
        for source in command.sources:
            if not source.is_shared:
                self._place(source, uploads)
        self.given = self.scan(())
        self._add_stubs(command.stubs)

    def resume(self, command: Command, given: Stamps) -> None:
        """Take over the files of an interrupted command."""
        self._find_tops(command)
        stamps = self.scan(None)
        # A record of 0.8.0 has no directories, and a backup of the worker's data does not keep the times of changes.
        needed = (*given, *map(self.locate, (b".", *command.roots, *command.directories)))
        directories = {str(one) for path in needed for one in (Path(path), *Path(path).parents)}.difference(given)
        same = {path for path, stamp in given.items() if stamps.get(path, ())[:3] == stamp[:3]}
        self.stubbed = given.keys() & {self.locate(stub.path) for stub in command.stubs}
        self.given = given | {path: stamps[path] for path in stamps.keys() & (same | directories)}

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
        for path in sorted({*stamps, *others} - self._kept.keys(), reverse=True):  # a directory is then empty
            remove(path)

    def _find_tops(self, command: Command) -> None:
        if self.prefix:
            self._tops = [self.prefix]
        else:
            paths = (self.locate(source.path) for source in command.sources)
            self._tops = [self.directory, *(path for path in paths if not find_root(path, [self.directory]))]

    def _add_stubs(self, stubs: Sequence[Stub]) -> None:
        self.stubbed = set()
        if not stubs:
            return
        for stub in stubs:
            path = self.locate(stub.path)
            os.makedirs(os.path.dirname(path), exist_ok=True)
            with open(path, "wb") as file:
                file.truncate(stub.size_bytes)  # it is sparse
            _set_stamp(path, stub.mode, stub.modified_ns)
        stamps = self.scan(())
        self.stubbed = stamps.keys() - self.given.keys()
        self.given = stamps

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
            _apply_stamps(target, uploads[source.stamps].read_bytes())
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
    """Return the mode and the modification time of some paths within a directory, or the target of an inner link."""
    stamps: dict[bytes, tuple[int, int] | bytes] = {}
    for name in sorted(members):
        status = (directory / name).stat()
        link = _read_inner_link(directory / name, directory)
        stamps[os.fsencode(name)] = os.fsencode(link) if link else (status.st_mode & 0o777, status.st_mtime_ns)
    return msgspec.msgpack.encode(stamps)


def _apply_stamps(directory: str, data: bytes) -> None:
    for name, stamp in reversed(msgspec.msgpack.decode(data, type=dict[bytes, tuple[int, int] | bytes]).items()):
        path = os.path.join(directory, os.fsdecode(name))  # it comes after its members
        if isinstance(stamp, bytes):
            os.chmod(os.path.dirname(path), stat.S_IRWXU)  # an upload is read-only
            remove(path)
            os.symlink(stamp, path)
        else:
            _set_stamp(path, *stamp)


def _read_inner_link(path: Path, top: Path) -> str | None:
    """Return the target of a relative link that stays within a directory. Any other link becomes a copy."""
    if not path.is_symlink():
        return None
    target = os.readlink(path)
    lexical = os.path.normpath(path.parent.relative_to(top) / target)
    is_inner = not (os.path.isabs(lexical) or find_root(lexical, [".."])) and path.resolve().is_relative_to(
        top.resolve()
    )
    return target if is_inner else None


def copy_content(source: Path, target: Path, above: tuple[Path, ...] = ()) -> None:
    """Copy a file or a directory. ``above`` has its parents within the copy."""
    if above and (link := _read_inner_link(source, above[0])):
        target.symlink_to(link)
    elif not source.is_dir():
        shutil.copy2(source, target)
    elif any(map(source.samefile, above)):
        raise OSError(errno.ELOOP, "It links to a directory that contains it", str(source))
    else:
        target.mkdir(exist_ok=True)
        for child in source.iterdir():
            copy_content(child, target / child.name, (*above, source))
        shutil.copystat(source, target)


def remove(path: str) -> None:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
        try:
            os.unlink(path)
        except (IsADirectoryError, PermissionError):
            try:
                os.rmdir(path)
            except OSError:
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
        yield path, (status.st_mode, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        return
    yield path, (status.st_mode,)
    if not status.st_mode & stat.S_IRUSR or not status.st_mode & stat.S_IXUSR:
        os.chmod(path, stat.S_IRWXU)
    for name in os.listdir(path):
        yield from _scan(f"{path}/{name}", skipped)
