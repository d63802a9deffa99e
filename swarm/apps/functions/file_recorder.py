"""The rules for what a call has read, listed, missed and written. Every lane records its calls with these.

A lane only decides which paths concern it, and how it stores their uses. It learns of ``AUDITED`` functions from an
audit hook or from their wrappers, whichever costs it less.
"""

from __future__ import annotations

import abc
import enum
import functools
import importlib
import os
import posix  # the functions of os are wrapped
import re
import subprocess
import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from pathlib import PurePath
from typing import Any, ClassVar, Final

from swarm.apps.functions.file_events import AUDITED, READING, Operation, decode_event, describe_call
from swarm.apps.functions.wrappers import (
    SCRIPT_SUFFIXES,
    SHELL_WORD,
    Announcer,
    find_caller,
    find_direct_caller,
    get_package,
    is_library,
    iter_frames,
    probes_programs,
    watch_method,
)
from swarm.content.file_uses import MEMBERS, Use

#: A text that has a directory or a suffix is probably a path.
PATH: Final = re.compile(r"/|\.[^\W\d]")
#: These have no audit event, or one without the command's directory. Each has the method that gets its arguments.
UNAUDITED: Final = {
    "os.access": "_on_access",
    "os.fstat": "_on_fstat",
    "os.lstat": "_on_stat",
    "os.stat": "_on_stat",
    "os.system": "_on_system",
    # h5py, PyArrow, Polars and xarray call these before they pass a path to compiled code.
    "os.fsencode": "_on_conversion",
    "os.path.expanduser": "_on_conversion",
}
#: These list the program's directory, but only look for modules and their metadata.
_PACKAGE_FINDERS: Final = frozenset(
    {"_frozen_importlib_external", "importlib", "importlib_metadata", "pkg_resources", "pkgutil"}
)
#: These modules test and list paths for their caller.
_PATH_MODULES: Final = frozenset({"genericpath", "glob", "os", "pathlib", "posixpath"})
#: These of their functions give the caller a file's times.
_STATUS_FUNCTIONS: Final = frozenset({"getatime", "getctime", "getmtime", "lstat", "stat"})
#: These give the same result whether or not the path exists.
_PREPARING_FUNCTIONS: Final = frozenset({"makedirs", "mkdir", "realpath", "resolve"})
_TIME_FIELDS: Final = frozenset({"st_ctime", "st_ctime_ns", "st_mtime", "st_mtime_ns"})
#: The output of these depends on the times of their files. No observation tells them from those that only read.
_TIME_PROGRAMS: Final = frozenset({"7z", "date", "find", "gzip", "ls", "make", "pigz", "rsync", "stat", "tar", "zip"})
_REDIRECTIONS: Final = {">": Operation.REPLACE, ">>": Operation.APPEND}
_READS: Final = frozenset(
    {Operation.READ, Operation.CONNECT, Operation.ENTER, Operation.MOVE, Operation.RUN, Operation.TRUNCATE}
)
_LISTINGS: Final = frozenset({Operation.LIST, Operation.SCAN, Operation.REMOVE_DIRECTORY})


class Commands(enum.Flag):
    """The kinds of commands that a call has run."""

    NONE = 0
    ANY = enum.auto()
    USING_TIMES = enum.auto()


def find_functions(names: Iterable[str]) -> dict[str, Any]:
    """Return the functions that have some full names at present."""
    functions = {}
    for name in names:
        module, _, attribute = name.rpartition(".")
        try:
            functions[name] = getattr(importlib.import_module(module), attribute)
        except ImportError:  # Python may have been built without SQLite
            continue
    return functions


def _list_prepared(changes: Sequence[tuple[Operation, str]]) -> set[str]:
    """Return the directories of a call's outputs. It tests those only in order to create them."""
    directories = {str(parent) for _, path in changes for parent in PurePath(path).parents}
    return directories.union(path for operation, path in changes if operation is Operation.MAKE_DIRECTORY)


class FileRecorder(abc.ABC):
    """The recorder of this process.

    Attributes:
        commands: Those of the current call. The lane resets this.
    """

    #: The number of a command's arguments that are searched for paths, or None for all.
    max_arguments: ClassVar[int | None] = None

    def __init__(self) -> None:
        self.commands = Commands.NONE

    def wrap(self, name: str, function: Any) -> Any:
        """Return a wrapper that reports to this recorder, for a function in ``AUDITED`` or ``UNAUDITED``."""
        if name in AUDITED:
            return Announcer(function, functools.partial(self._on_audited, name))
        wrapper: Any = Announcer(function, functools.partial(self._observe, getattr(self, UNAUDITED[name])))
        wrapper.__qualname__ = wrapper.__name__  # otherwise, cloudpickle would copy os.fsencode with this recorder
        return wrapper

    def watch_commands(self) -> None:
        watch_method(subprocess.Popen, "__init__", functools.partial(self._observe, self._on_command))

    def note_event(self, event: str, args: tuple[Any, ...]) -> None:
        """Note one of ``FILE_EVENTS``."""
        for operation, file in reversed(decode_event(event, args)):  # an update's write precedes its read
            self.note(operation, file)

    def note(self, operation: Operation, file: str) -> None:
        if (path := self._find_path(file)) is None:
            return
        self._add_operation(operation, path)
        if operation in _READS:
            self._add_use(Use.READ, path)
        elif operation in _LISTINGS and (package := get_package(next(iter_frames()))) not in _PACKAGE_FINDERS:
            self._add_use(Use.LISTED, path + MEMBERS)
            if operation is Operation.SCAN and package not in _PATH_MODULES:
                self._add_use(Use.STATUS, path + MEMBERS)

    def note_versions(self, versions: Mapping[tuple[Operation, str], Any]) -> None:  # noqa: B027 -- it is optional
        """Note the versions that paths had when a supervised call used them, if others can change them meanwhile."""

    def note_supervised(
        self, operations: Sequence[tuple[Operation, str]], programs: Collection[str], timed: Iterable[str]
    ) -> None:
        """Note the supervisor's record of a call, given its programs, and the paths whose times it used."""
        changes = [(operation, path) for operation, path in operations if operation not in READING]
        prepared = _list_prepared(changes)
        for operation, path in changes:
            self.note(operation, path)
        for operation, path in operations:
            if operation is Operation.TEST:
                self._note_use(Use.WRITTEN if path in prepared else Use.READ, path)
            elif operation in READING:
                self.note(operation, path)
        if not _TIME_PROGRAMS.isdisjoint(programs):
            timed = {path for _, path in operations} - prepared - {path for _, path in changes}
        for path in timed:
            self._note_use(Use.STATUS, path)

    @abc.abstractmethod
    def give_up(self) -> None:
        """Note that the record is incomplete from now on. The process may have cached whatever has been missed."""

    def note_command(self, command: Any) -> None:
        self._observe(self._on_system, command)

    def note_failure(self, file: Any) -> None:
        """Note a path on which a function has failed."""
        self._observe(self._note_test, file)

    @abc.abstractmethod
    def _observe(self, method: Callable[..., None], /, *args: Any, **options: Any) -> None:
        """Call a method that notes something, unless that is not a call's doing."""

    @abc.abstractmethod
    def _find_path(self, file: str, *, is_opened: bool = True) -> str | None:
        """Return the absolute form of a path, or None if it does not concern this lane."""

    @abc.abstractmethod
    def _add_operation(self, operation: Operation, path: str) -> None:
        """Store what is about to happen to a path."""

    @abc.abstractmethod
    def _add_use(self, use: Use, path: str) -> None:
        """Store that the current call depends on a path."""

    @abc.abstractmethod
    def _add_named(self, path: str) -> None:
        """Store a path that a C library or a subprocess is about to get. The call reads it, unless it changes it."""

    @abc.abstractmethod
    def _add_write(self, operation: Operation, path: str) -> None:
        """Store a path that is about to be written, perhaps by a shell."""

    def _note_named(self, file: str, *, is_opened: bool) -> None:
        is_path = PATH.search(file) and not file.startswith("-") and " " not in file
        if (is_path or posix.access(file, os.F_OK)) and (path := self._find_path(file, is_opened=is_opened)):
            self._add_named(path)

    def _note_test(self, file: Any, directory: int | None = None, *, has_status: bool = False) -> None:
        """Note a path that is examined without opening it.

        Args:
            file: The path, or a descriptor.
            directory: The descriptor of the directory to which the path is relative.
            has_status: The function returns the file's times.
        """
        if isinstance(file, int):
            file = os.readlink(f"/proc/self/fd/{file}")
        elif directory is not None:
            file = os.path.join(os.readlink(f"/proc/self/fd/{directory}"), os.fsdecode(file))
        function = "stat"
        for frame in iter_frames():
            if get_package(frame) not in _PATH_MODULES:
                break
            function = frame.f_code.co_name
            if function in _PREPARING_FUNCTIONS and frame.f_locals.get("strict"):
                function = "exists"
        if function in _PREPARING_FUNCTIONS:
            self._note_use(Use.WRITTEN, os.fsdecode(file))
        else:
            self._note_use(Use.STATUS if has_status and function in _STATUS_FUNCTIONS else Use.READ, os.fsdecode(file))

    def _note_use(self, use: Use, file: str) -> None:
        if path := self._find_path(file, is_opened=False):
            self._add_use(use, path)

    def _on_audited(self, name: str, /, *args: Any, **options: Any) -> None:
        if event := describe_call(name, args, options):
            self.note_event(*event)

    def _on_access(self, path: Any, *_args: object, dir_fd: int | None = None, **_options: object) -> None:
        self._note_test(path, dir_fd)

    def _on_stat(self, path: Any, *, dir_fd: int | None = None, **_options: object) -> None:
        self._note_test(path, dir_fd, has_status=True)

    def _on_fstat(self, fd: int) -> None:
        code = next(iter_frames()).f_code
        if not (is_library(code.co_filename) and _TIME_FIELDS.isdisjoint(code.co_names)):  # most only want the size
            self._note_test(fd, has_status=True)

    def _on_conversion(self, filename: Any) -> None:
        package = get_package(find_direct_caller())
        if package != "swarm" and package not in sys.stdlib_module_names:
            self._note_named(os.path.expanduser(os.fsdecode(filename)), is_opened=False)

    def _on_system(self, command: Any) -> None:
        self._on_command(None, command)

    def _on_command(self, _process: object, args: Any, *_args: object, cwd: Any = None, **_options: object) -> None:
        if (caller := find_caller()) is not None and not probes_programs(caller):
            self.commands |= Commands.ANY
        directory = os.fsdecode(cwd or "")
        arguments = args if isinstance(args, list | tuple) else [args]
        for argument in map(os.fsdecode, arguments[: self.max_arguments]):
            for redirection, quoted in dict.fromkeys([("", argument), *SHELL_WORD.findall(argument)]):
                word = quoted.strip("'\"")
                if os.path.basename(word) in _TIME_PROGRAMS:
                    self.commands |= Commands.USING_TIMES
                self._note_word(os.path.join(directory, word), redirection)

    def _note_word(self, file: str, redirection: str) -> None:
        if redirection:
            if path := self._find_path(file):
                self._add_write(_REDIRECTIONS[redirection], path)
        elif file.lower().endswith(SCRIPT_SUFFIXES) and posix.access(file, os.F_OK):
            self.note(Operation.READ, file)  # the user may edit it while the command runs
        else:
            self._note_named(file, is_opened=True)
