"""The record of the shared files that each call in a sandbox uses.

The supervisor provides them. Without it, an audit hook sees only what Python opens. A process that may have missed
something reports no uses, so its calls depend on all shared files.
"""

from __future__ import annotations

import collections
import contextlib
import enum
import itertools
import os
import sys
import zlib
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from threading import get_ident
from typing import Any, Final

from swarm.apps.functions.file_events import FILE_EVENTS, WRITING_FLAGS, Operation
from swarm.apps.functions.file_recorder import PATH, UNAUDITED, Commands, FileRecorder, find_functions
from swarm.apps.functions.inputs import Arguments, Inputs
from swarm.apps.functions.wrappers import replace_everywhere
from swarm.content.environment import MAX_OBSERVATIONS
from swarm.content.file_uses import (
    COMMAND_KEY,
    MAX_KEYS,
    MAX_PATHS,
    MEMBERS,
    CallUses,
    TaskUses,
    Use,
    build_key,
)
from swarm.content.layout import Layout, find_root
from swarm.ipfs.file_archive import Action, Stored

_Uses = dict[Use, set[str]]
_FindOriginal = Callable[[str], Stored | None]


class Access(enum.Flag):
    """The ways in which a call has opened a file. Without the supervisor, only Python's are known."""

    UNKNOWN = 0
    READ = enum.auto()
    WRITE = enum.auto()
    APPEND = enum.auto()
    DATABASE = enum.auto()
    #: A command has tested it, perhaps in order to claim some work.
    TEST = enum.auto()


_ACCESSES: Final = {
    Operation.READ: Access.READ,
    Operation.WRITE: Access.WRITE,
    Operation.REPLACE: Access.WRITE,
    Operation.REMOVE: Access.WRITE,
    Operation.CREATE: Access.READ | Access.WRITE,
    Operation.TRUNCATE: Access.READ | Access.WRITE,
    Operation.APPEND: Access.APPEND,
    Operation.CONNECT: Access.DATABASE,
}


class SandboxRecorder(FileRecorder):
    """The recorder of this process.

    Args:
        layout: The paths, as this process has them.
        prefix: See ``View``.
    """

    max_arguments = 100  # only a process without the supervisor searches them, and its record is incomplete anyway

    def __init__(self, layout: Layout, prefix: str = "") -> None:
        super().__init__()
        self._layout: Final = layout
        self._prefix: Final = prefix
        self.is_shared: Callable[[str], object] = lambda path: find_root(path, layout.shared)
        self._is_complete = bool(layout.shared)
        #: The thread that is doing the view's own work.
        self._paused: int | None = None
        #: The paths with which Python has opened files to read them, and databases. They are examined later, together.
        self._unresolved: Final[dict[Access, set[str]]] = {Access.READ: set(), Access.DATABASE: set()}
        #: The names of the files that this call has opened in each way, by their directories.
        self._accesses: dict[Access, dict[str, set[str]]] = _create_accesses()
        #: The same for the databases of earlier calls, which may still be open.
        self._databases: Final[dict[str, set[str]]] = collections.defaultdict(set)
        #: What has happened since the last call ended.
        self._uses: _Uses = collections.defaultdict(set)
        self._named: set[str] = set()
        self._inputs: Final[Inputs[tuple[Use, str]]] = Inputs()
        self._lasting: Final[_Uses] = collections.defaultdict(set)
        self._has_commands = False
        self._common: tuple[int, ...] = ()
        self._calls: list[CallUses] = []
        self._room = 0
        self._last_items: set[tuple[Use, str]] = set()
        #: The first paths that have been read since the last report.
        self._checksums: Final[dict[int, None]] = {}

    def install(self) -> None:
        """Observe this process without the supervisor."""
        self.give_up()
        read = self._unresolved[Access.READ]
        connected = self._unresolved[Access.DATABASE]

        def audit(event: str, args: tuple[Any, ...]) -> None:  # a bound method would cost three times as much
            if event not in FILE_EVENTS:
                return
            if event == "open" and type(args[0]) is str and not args[2] & WRITING_FLAGS:
                read.add(args[0])
            elif self._paused == get_ident():
                return
            elif event == "sqlite3.connect" and type(args[0]) is str and ":" not in args[0]:
                connected.add(args[0])
            else:
                if event == "os.chdir":
                    self._resolve()
                self.note_event(event, args)

        sys.addaudithook(audit)
        replace_everywhere([self.wrap(*item) for item in find_functions(UNAUDITED).items()])
        self.watch_commands()

    def begin_task(self) -> None:
        """Start a report."""
        for use, paths in self._lasting.items():
            self._lasting[use] = self._summarize(paths)
        self._common = self._build_keys((use, path) for use, paths in self._lasting.items() for path in paths)
        if self._has_commands:
            self._common += (COMMAND_KEY,)
        self._calls = []
        self._room = MAX_KEYS - len(self._common)

    def begin_call(self, index: int | None) -> None:
        if index not in (None, len(self._calls)):  # a call that could not be loaded has left a gap in the report
            self._room = -1
        self._resolve()
        self._accesses = _create_accesses()

    @contextlib.contextmanager
    def pause(self) -> Iterator[None]:
        """Ignore the view's own work."""
        self._resolve()
        self._paused = get_ident()
        try:
            yield
        finally:
            self._unresolved[Access.READ].clear()
            self._paused = None

    def note_supervised(
        self, operations: Sequence[tuple[Operation, str]], programs: Collection[str], timed: Iterable[str]
    ) -> None:
        super().note_supervised(operations, programs, timed)
        if programs:  # they may have used the times of their files
            self.commands |= Commands.ANY
        read = set()
        # Libraries such as HDF5 and GDAL open or remove an old file before they create it anew.
        cleared = set()
        for operation, path in operations:
            directory, _, name = path.rpartition("/")
            if operation is Operation.TEST and programs:
                self._add_access(Access.TEST, directory, [name])
            elif operation is Operation.REPLACE and (path in cleared or path not in read):
                self._accesses[Access.READ][directory].discard(name)
            elif operation in (Operation.REMOVE, Operation.WRITE) and not programs:
                cleared.add(path)
            elif Access.READ in _ACCESSES.get(operation, Access.UNKNOWN):
                read.add(path)

    def get_access(self, path: str) -> Access:
        directory, _, name = path.rpartition("/")
        found = Access.UNKNOWN
        for access, names in self._accesses.items():
            if name in names.get(directory, ()):
                found |= access
        return found

    def list_written(self) -> set[str]:
        """Return the files that this call has opened for writing, apart from databases."""
        paths: set[str] = set()
        for directory, names in list(self._accesses[Access.WRITE].items()):
            paths.update(f"{directory}/{name}" for name in names.difference(self._databases.get(directory, ())))
        return paths

    def end_call(self, arguments: Arguments | None, touched: Collection[str], find_original: _FindOriginal) -> None:
        """Finish the record of a call. This must happen within ``pause``.

        Args:
            arguments: None for imports and an initializer, whose uses count for all later calls.
            touched: The paths that it may have changed.
            find_original: Returns the caller's version of one.
        """
        uses = self._uses
        self._uses = collections.defaultdict(set)
        outputs = self._classify(uses, touched, find_original)
        commands = self.commands
        self.commands = Commands.NONE
        if Commands.USING_TIMES in commands:
            uses[Use.STATUS] |= uses[Use.READ]
        for path in itertools.islice(itertools.chain(uses[Use.LISTED], uses[Use.READ]), MAX_OBSERVATIONS):
            self._checksums[zlib.crc32(os.fsencode(path.removeprefix(self._prefix).removesuffix("*")))] = None
        items = self._list_items(uses)
        own = {(Use.WRITTEN, path) for path in self._summarize(outputs)}
        self._last_items = items
        if not self._is_complete:
            return
        if arguments is None:
            keys = self._keep(items | own) + self._keep_commands(commands)
            self._common += keys
            self._room -= len(keys)
            return
        start = f"{self._layout.directory}/"
        counting, lasting = self._inputs.add_call(arguments, {item: item[1].removeprefix(start) for item in items})
        # A C library may have tested a path among the arguments.
        named = filter(None, map(self._find_path, filter(PATH.search, arguments.texts)))
        own.update((Use.READ, path) for path in named if path not in touched)
        call = CallUses(self._build_keys(own | counting), self._keep(lasting) + self._keep_commands(commands))
        self._room -= 1 + len(call.own) + len(call.lasting)
        if self._room >= 0:
            self._calls.append(call)

    def list_last_keys(self) -> tuple[int, ...]:
        """Return the keys of what the last call has used, without what its process may have cached before."""
        return self._build_keys(self._last_items)

    def take_report(self) -> tuple[tuple[int, ...], TaskUses | None]:
        """Return ``read_files`` and ``uses`` of the task's ``EnvironmentReport``."""
        read_files = tuple(itertools.islice(self._checksums, MAX_OBSERVATIONS))
        self._checksums.clear()
        if not (self._is_complete and self._calls) or len(self._common) > MAX_KEYS:
            return read_files, None
        return read_files, TaskUses(self._common, tuple(self._calls))

    def _observe(self, method: Callable[..., None], /, *args: Any, **options: Any) -> None:
        if self._paused != get_ident() and self._layout.shared:
            method(*args, **options)

    def _find_path(self, file: str, *, is_opened: bool = True) -> str | None:
        with contextlib.suppress(OSError, ValueError):  # the working directory is gone, or no file can have that name
            path = self._layout.resolve(file)
            if self.is_shared(path) and b"/__pycache__" not in os.fsencode(path):
                return path
        return None

    def _add_operation(self, operation: Operation, path: str) -> None:
        directory, _, name = path.rpartition("/")
        for access in _ACCESSES.get(operation, ()):
            self._add_access(access, directory, [name])

    def _add_use(self, use: Use, path: str) -> None:
        self._uses[use].add(path)

    def _add_named(self, path: str) -> None:
        self._named.add(path)

    def _add_write(self, operation: Operation, path: str) -> None:
        """Do nothing, because the view finds all changes."""

    def _classify(self, uses: _Uses, touched: Collection[str], find_original: _FindOriginal) -> set[str]:
        """Add what only the changes have shown to a call's uses, and return its new files."""
        outputs = set()
        for path in touched:
            original = find_original(path)
            if original is None:
                outputs.add(path)
            elif original.entry.action is Action.DIRECTORY and not os.path.isdir(path):
                uses[Use.READ].add(path)
                uses[Use.LISTED].add(path + MEMBERS)
            elif original.entry.action is Action.DIRECTORY or self.get_access(path):
                uses[Use.WRITTEN].add(path)
            else:  # a C library or a subprocess may have read it too
                uses[Use.READ].add(path)
        named = self._named
        self._named = set()
        uses[Use.READ].update(named.difference(touched))
        return outputs

    def _keep(self, items: Iterable[tuple[Use, str]]) -> tuple[int, ...]:
        """Let some uses count for all later calls, and return the keys of those that are new."""
        new = [(use, path) for use, path in items if path not in self._lasting[use]]
        for use, path in new:
            self._lasting[use].add(path)
        return self._build_keys(new)

    def _keep_commands(self, commands: Commands) -> tuple[int, ...]:
        """Do the same for a call's commands."""
        if self._has_commands or Commands.ANY not in commands:
            return ()
        self._has_commands = True
        return (COMMAND_KEY,)

    def _build_keys(self, items: Iterable[tuple[Use, str]]) -> tuple[int, ...]:
        return tuple(build_key(use, os.fsencode(path.removeprefix(self._prefix))) for use, path in items)

    def _list_items(self, uses: _Uses) -> set[tuple[Use, str]]:
        """Keep the paths that cannot be summarized, because the caller still compares them when the result arrives."""
        return {(use, path) for use, paths in uses.items() for path in self._summarize(paths) or paths}

    def _summarize(self, paths: set[str]) -> set[str]:
        """Return at most ``MAX_PATHS`` paths that cover some others, or give up."""
        if len(paths) <= MAX_PATHS:
            return paths
        count = len(paths)
        summary = set()
        for start, names in sorted(_group_by_directory(paths).items(), key=lambda item: -len(item[1])):
            if count > MAX_PATHS:
                summary.add(start[:-1] + MEMBERS)
                count -= len(names) - 1
            else:
                summary.update(start + name for name in names)
        if count > MAX_PATHS:
            self.give_up()
            return set()
        return summary

    def _add_access(self, access: Access, directory: str, names: Collection[str]) -> None:
        self._accesses[access][directory].update(names)
        if access is Access.DATABASE:
            self._databases[directory].update(names)

    def _resolve(self) -> None:
        """Examine the unresolved paths. Those in one directory are treated together."""
        for access, unresolved in self._unresolved.items():
            files = unresolved.copy()  # other threads may be adding to it
            unresolved.difference_update(files)
            for start, names in _group_by_directory(files).items():
                directory = self._find_path(start or os.curdir)
                if directory is None:  # a file may be shared by itself
                    for name in names:
                        self.note(Operation.READ if access is Access.READ else Operation.CONNECT, start + name)
                    continue
                self._add_access(access, directory, names)
                paths = [directory + MEMBERS] if len(names) > MAX_PATHS else [f"{directory}/{name}" for name in names]
                self._uses[Use.READ].update(paths)

    def give_up(self) -> None:
        self._is_complete = False


def _create_accesses() -> dict[Access, dict[str, set[str]]]:
    return {access: collections.defaultdict(set) for access in Access}


def _group_by_directory(paths: Collection[str]) -> dict[str, list[str]]:
    """Return the last parts of some paths by the rest, which is empty or ends with a slash."""
    groups = collections.defaultdict(list)
    for path in paths:
        end = path.rfind("/") + 1
        groups[path[:end]].append(path[end:])
    return groups
