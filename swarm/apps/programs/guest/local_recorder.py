"""The record of the files and variables that calls use on the program's own files.

Without the supervisor, it has what goes through Python, and the files that a call names to a C library or a
subprocess. For the files that stay open between calls, see ``held_files``.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import importlib.util
import math
import os
import posix  # the functions of os are wrapped
import stat
from collections.abc import Callable, Mapping, Sequence
from threading import get_ident
from time import thread_time
from types import FrameType
from typing import Any, Final

from swarm.apps.functions.file_events import READING, Operation
from swarm.apps.functions.file_recorder import PATH, Commands, FileRecorder
from swarm.apps.functions.wrappers import Announcer, find_caller, get_package, is_library, iter_frames, watch_method
from swarm.apps.programs.files.arguments import iter_paths
from swarm.apps.programs.guest.budget import EVENT_S, Budget
from swarm.apps.programs.guest.hooks import Hooks
from swarm.apps.programs.guest.observations import Observations
from swarm.apps.programs.guest.printing import Printing
from swarm.apps.programs.guest.reads import Reads
from swarm.apps.programs.resuming.records import (
    ABSENT,
    NOT_A_FILE,
    TOO_LARGE,
    Identity,
    Opened,
    Record,
    TaskKey,
    identify,
    observe,
)
from swarm.content.file_uses import MEMBERS, Use
from swarm.content.layout import find_root
from swarm.system.platform.files import find_descriptor_path

#: The index of calls that are never reused. What they read still counts for later ones.
UNRECORDED: Final = -1
_VOLATILE: Final = ("/dev/null", "/dev/shm/sem.", "/dev/std", "/proc/", "/sys/")  # noqa: S108 -- it is only compared
_TEMPORARY: Final = "/tmp"  # noqa: S108 -- it is only compared
#: These modules call the pool's function, which may itself be one that is wrapped.
_RUNNERS: Final = ("swarm.apps.programs.guest.own", "swarm.apps.programs.guest.runner")
#: After these, a file must be as the calls have left it, so the same call's reads add nothing.
_OVERWRITING: Final = frozenset({Operation.MOVE, Operation.REPLACE, Operation.TRUNCATE, Operation.WRITE})


class LocalRecorder(FileRecorder):
    """The recorder of this process.

    Args:
        budget: Once it is spent, only appends are noted.
        started_ns: The start of the run.
        save: Adds a record to the journal.
        is_supervised: It gets the supervisor's record, and only watches variables itself.

    Attributes:
        appended: The files that calls have opened for appending.
        databases: The files to which calls have connected with ``sqlite3``.
        printing: Their output.
        initial_sizes: The files to which the task may append, each with its size before that.
        has_commands: The task has run one.
    """

    def __init__(
        self, budget: Budget, started_ns: int, save: Callable[[Record], object], *, is_supervised: bool
    ) -> None:
        super().__init__()
        self.is_supervised: Final = is_supervised
        self.appended: Final[set[bytes]] = set()
        self.databases: Final[set[str]] = set()
        self.initial_sizes: Final[dict[bytes, int]] = {}
        self.has_commands = False
        #: The files that the task has changed, but that are not its outputs, such as bytecode.
        self._changed: Final[set[bytes]] = set()
        self.printing: Final = Printing(budget)
        self.reads: Final = Reads()
        self.observations: Final = Observations(budget, started_ns, save)
        self._budget: Final = budget
        self._started_ns: Final = started_ns
        self._save: Final = save
        self._task: TaskKey | None = None
        self._index: int | None = None
        self._call: Sequence[object] = ()
        #: The call has changed the working directory, so its arguments may name other files.
        self._has_moved = False
        #: The threads that are doing this recorder's own work.
        self._busy: Final[set[int]] = set()
        #: The events that have been examined. Their repetitions are skipped.
        self._noted: Final[set[object]] = set()
        self._real_directories: Final[dict[str, str]] = {}
        #: The files that have been written since the last record, and the task that has announced each.
        self._written: dict[bytes, TaskKey | None] = {}
        #: The current call's files, and the directories that it has made for itself.
        self._overwritten: Final[set[str]] = set()
        self._temporary: Final[list[str]] = []
        #: The paths that it has named, as they were then. A missing argument, which may be no path, has None.
        self._named: dict[str, Identity | None] = {}
        #: The same for the directories and patterns that it has given to a C library or a subprocess.
        self._trees: dict[str, Identity] = {}
        #: Those of its commands. Working in a subdirectory does not limit a command to that.
        self._working_directories: Final[set[str]] = set()
        #: These change all the time, or have too many members.
        self._skipped_trees: Final = {_TEMPORARY, os.environ.get("HOME"), os.environ.get("TMPDIR")}

    @property
    def has_appended(self) -> bool:
        return bool(self.appended)

    def install(self, *, is_remote: bool) -> None:
        variables = type(os.environ)
        restore = functools.partial(setattr, variables, "__getitem__", variables.__getitem__)
        self._budget.on_spent.append(restore)
        watch_method(variables, "__getitem__", self._on_variable)
        if self.is_supervised:
            return
        hooks = Hooks(self, _is_program)
        hooks.install(is_remote=is_remote)
        self._budget.on_spent.append(hooks.remove)
        self.printing.install()
        self.reads.install()
        # pickle looks the function up in posix.
        os.write = posix.write = Announcer(os.write, self.printing.note_direct_write)

    def start_task(self, task: TaskKey) -> None:
        self._task = task
        self._changed.clear()
        self.has_commands = False
        self._forget_events()

    def end_task(self) -> dict[bytes, Identity]:
        """Return the files that the task has written."""
        self._task = None
        written = self._written
        self._written = {}
        self.observations.digest_inputs()
        return {path: identify(path, math.inf) for path in list(written)}

    def measure_outputs(self, written: Mapping[bytes, Identity]) -> int:
        """Return the size of the files that the task has written, and of what it has appended."""
        versions = {**{path: identify(path, math.inf) for path in self._changed}, **written}
        return sum(max(0, one.size_bytes - self.initial_sizes.get(path, 0)) for path, one in versions.items())

    def start_call(self, index: int, call: Sequence[object]) -> None:
        if not self._budget.is_spent:
            started_at = thread_time()
            if self._task is None:
                self._forget_events()
            self.observations.start_call(call)
            self._call = call
            if not self.is_supervised:
                self.reads.start_call()
                self._note_arguments(call)
            self._budget.spend(thread_time() - started_at)
            self._budget.start_call()
        self._index = index

    def end_call(self) -> None:
        index = self._index
        self._index = None
        call = self._call
        self._call = ()
        if index is None or self._budget.is_spent:
            return
        ended_at = thread_time()
        self._budget.end_call()
        if self._has_moved:
            self._note_arguments(call)
        if not (self.commands or self.databases or self._trees):  # the size of these inputs is unknown
            self.reads.end_call(self.observations)
        if self._trees:
            self._examine_trees()
        if self._named:
            self._examine_named()
        self._working_directories.clear()
        self.commands = Commands.NONE
        has_inputs = self._task is not None and self.observations.end_call(index, call)
        if has_inputs or self._overwritten or self._temporary:  # the next call must see the same events
            self._overwritten.clear()
            self._temporary.clear()
            self._noted.clear()
        self._budget.spend(thread_time() - ended_at)

    def note_event(self, event: str, args: tuple[Any, ...]) -> None:
        if event != "open":
            if event == "os.chdir":
                self._has_moved = True
                self._forget_events()
            if not self._budget.is_spent:
                self._observe(super().note_event, event, args)
        elif not isinstance(args[0], bytes) and args[0] in (1, "/dev/stdout"):  # python -bb forbids that comparison
            self.printing.note_direct_write()
        elif not isinstance(args[0], int) and (args[2] & os.O_APPEND or not self._budget.is_spent):
            flags = args[2]
            self.reads.allow(args[0], flags)
            if flags & os.O_APPEND:  # if "a+" counted as a read, each append would make the other calls append again
                flags = os.O_WRONLY | os.O_APPEND
            elif flags & os.O_EXCL and b".pyc." in (name := os.fsencode(args[0])):  # an import removes the last suffix
                self._changed.add(name.rpartition(b".")[0])
            args = (os.fspath(args[0]), None, flags)
            if args in self._noted:
                self._budget.spend(EVENT_S)
            else:
                self._observe(self._note_new, args, super().note_event, event, args)

    def note_versions(self, versions: Mapping[tuple[Operation, str], Any]) -> None:
        self.observations.earlier = {
            (path, operation is Operation.LIST): version
            for (operation, path), version in reversed(list(versions.items()))
            if version is not None
        }

    def give_up(self) -> None:
        self._budget.exhaust()

    def _on_audited(self, name: str, /, *args: Any, **options: Any) -> None:
        if name == "os.open" and options.get("dir_fd") is not None and args[1] & os.O_ACCMODE:
            directory = find_descriptor_path(options.pop("dir_fd"))
            args = (os.path.join(directory, os.fsdecode(args[0])), *args[1:])
        super()._on_audited(name, *args, **options)

    def _observe(self, method: Callable[..., None], /, *args: Any, **options: Any) -> None:
        if self._index is None or (thread := get_ident()) in self._busy:
            return
        started_at = thread_time()
        self._busy.add(thread)
        try:
            if not _is_internal(next(iter_frames())):
                method(*args, **options)
        finally:
            self._busy.discard(thread)
            self._budget.spend(thread_time() - started_at + EVENT_S)

    def _note_use(self, use: Use, file: str) -> None:
        if use is not Use.WRITTEN and (use, file) not in self._noted:
            self._note_new((use, file), super()._note_use, use, file)

    def _note_new(self, key: object, method: Callable[..., None], *args: Any) -> None:
        misses = self.observations.misses
        method(*args)
        if self.observations.misses == misses:  # a missing file may appear, and be gone again before the next run
            self._noted.add(key)

    def _on_command(self, _process: object, args: Any, *others: object, **options: Any) -> None:
        self.has_commands = True
        if options.get("cwd"):
            directory = os.path.abspath(os.fsdecode(options["cwd"]))
            self._working_directories.add(directory)
            self._note_named(directory, is_opened=True)
        super()._on_command(_process, args, *others, **options)

    def _on_variable(self, _variables: object, key: str | bytes) -> None:
        if key in self._noted:
            self._budget.spend(EVENT_S)
        elif isinstance(key, str):  # observe() uses bytes
            self._observe(self._note_variable, key)

    def _note_variable(self, name: str) -> None:
        if (caller := find_caller()) is not None and _is_program(caller):
            self.observations.add("variable", name, is_lasting=True)
            self._noted.add(name)

    def _forget_events(self) -> None:
        self._noted.clear()
        self._real_directories.clear()

    def _find_path(self, file: str, *, is_opened: bool = True) -> str | None:
        path = os.path.abspath(file)
        if not is_user_path(path):
            return None
        # Libraries look for their settings and caches in hidden directories.
        if not is_opened and "/." in path.removeprefix(self.observations.directory):
            return path if self.is_supervised or _is_called_by_program() else None
        return path

    def _add_operation(self, operation: Operation, path: str) -> None:
        if operation in READING or operation is Operation.REMOVE_TREE:
            return
        caller = next(iter_frames())
        if "importlib" in get_package(caller):  # it writes bytecode
            return
        if caller.f_code.co_name == "mkdtemp":
            self._temporary.append(path)
        if operation is Operation.CONNECT and not path.endswith("-journal"):  # see HeldFiles
            self.databases.add(self._resolve(path))
        if operation in _OVERWRITING:
            self._overwritten.add(path)
        self._add_write(operation, path)

    def _add_write(self, operation: Operation, path: str) -> None:
        is_appended = operation is Operation.APPEND
        if is_appended or not (self._budget.is_spent or (self._task is None and self._index == UNRECORDED)):
            self.add_output(path, is_appended=is_appended)

    def _add_use(self, use: Use, path: str) -> None:
        if path in self._overwritten or self._budget.is_spent:
            return
        directory = path.removesuffix(MEMBERS)
        if use is Use.LISTED:
            self._add_observation("directory", directory or "/")
        elif directory != path:
            if (use, path) in self._noted:
                return
            self._noted.add((use, path))
            for name in posix.listdir(directory or "/"):
                self._add_observation("status", f"{directory}/{name}")
        elif path.endswith(".pyc") and "/__pycache__/" in path:
            self._add_observation("file", importlib.util.source_from_cache(path))
        elif "/__pycache__/" not in path:  # an import renames its new bytecode there
            self._add_observation("status" if use is Use.STATUS else "file", path)

    def _add_named(self, path: str) -> None:
        if self._budget.is_spent:
            return
        name = os.fsencode(path)
        self.reads.allow(path)
        if self._named.get(path) is None:
            self._named[path] = identify(name, math.inf)
        is_tree = self._named[path] == NOT_A_FILE or (self._named[path] == ABSENT and glob.has_magic(path))
        has_script = self.observations.directory.startswith(os.path.join(path, ""))
        if is_tree and not (has_script or path in self._trees or path in self._skipped_trees):
            self._trees[path] = observe("tree", name, math.inf)

    def _note_arguments(self, call: Sequence[object]) -> None:
        self._has_moved = False
        for text in iter_paths(call):
            exists = posix.access(text, os.F_OK)
            if exists or PATH.search(text):
                with contextlib.suppress(OSError):  # the working directory is gone
                    if is_user_path(path := os.path.abspath(text)):
                        self._named.setdefault(path, identify(os.fsencode(path), math.inf) if exists else None)
                        self.reads.allow(path)

    def _examine_trees(self) -> None:
        """Count all members of each named directory or pattern, unless the call has written or chosen some."""
        trees = self._trees
        self._trees = {}
        existing = {path for path, version in self._named.items() if version != ABSENT}  # any word may be a path
        chosen = existing.union(self.observations.list_current()) - self._working_directories
        for path, before in trees.items():
            if before == TOO_LARGE:
                self._skipped_trees.add(path)
                continue
            has_chosen = any(one.startswith(f"{path}/") for one in chosen)
            if not has_chosen and observe("tree", os.fsencode(path), math.inf) == before:
                self._add_observation("tree", path)

    def _examine_named(self) -> None:
        """Count each named path as an input or as an output."""
        named = self._named
        self._named = {}
        kind = "file"
        if self.commands:
            kind = "status" if Commands.USING_TIMES in self.commands else "operand"
        for path, before in named.items():
            after = identify(os.fsencode(path), math.inf)
            if after == NOT_A_FILE or (before is None and after == ABSENT) or self._has_written(path):
                continue
            if after != before:
                self._changed.add(os.fsencode(self._resolve(path)))
                if self._is_output(path, before or ABSENT, after):
                    self.add_output(path, is_appended=False)
                    continue
            self._add_observation(kind, path)

    def _is_output(self, path: str, before: Identity, after: Identity) -> bool:
        """Judge a changed file. The user may have edited one that is older than the run, or that Python has read."""
        read = self.observations.find_read(path)
        if before == ABSENT:
            return read == ABSENT or read.has_stamp(after)  # calls often check what their command has created
        return before.changed_ns >= self._started_ns and read == ABSENT

    def _has_written(self, path: str) -> bool:
        return self._task is not None and self._written.get(os.fsencode(self._resolve(path))) == self._task

    def _add_observation(self, kind: str, path: str) -> None:
        if not find_root(path, self._temporary):
            self.observations.add(kind, path, is_lasting=self._task is None)

    def add_output(self, file: str, *, is_appended: bool) -> None:
        real = self._resolve(file)
        path = os.fsencode(real)
        if self._written.get(path, ()) != self._task and "__pycache__" not in real and is_user_path(real):
            self._written[path] = self._task
            if is_appended:
                self.appended.add(path)
                self.initial_sizes[path] = max(0, identify(path, math.inf).size_bytes)
            if self._task is not None:
                self._save(Opened(self._task, path, is_appended))

    def _resolve(self, path: str) -> str:
        """Return the same as ``os.path.realpath``, but examine each directory only once."""
        directory, _, name = path.rpartition("/")
        if not name or _is_link(path):
            return os.path.realpath(path)
        real = self._real_directories.get(directory)
        if real is None:
            real = self._real_directories[directory] = os.path.realpath(f"{directory}/").rstrip("/")
        return f"{real}/{name}"


def _is_internal(frame: FrameType) -> bool:
    module = str(frame.f_globals.get("__name__"))
    return module.startswith("swarm.") and module not in _RUNNERS


def _is_program(frame: FrameType) -> bool:
    if get_package(frame) == "swarm":
        return not _is_internal(frame)
    return is_user_path(frame.f_code.co_filename)


def _is_called_by_program() -> bool:
    caller = find_caller()
    return caller is not None and _is_program(caller)


def _is_link(path: str) -> bool:
    try:
        return stat.S_ISLNK(posix.stat(path, follow_symlinks=False).st_mode)
    except OSError:
        return False


def is_user_path(path: str) -> bool:
    return not path.startswith(_VOLATILE) and not is_library(path)
