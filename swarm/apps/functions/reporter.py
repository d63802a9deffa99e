"""The report on what sent code has looked for on a worker, and what it has left there.

This module has the observations that no system call shows, such as modules and variables. ``supervised`` and
``pool_observer`` add the kernel's record of files, programs and connections. Where there is none, ``observer`` adds
what Python's functions show.
"""

from __future__ import annotations

import abc
import collections
import contextlib
import glob
import os
import posix
import re
import sys
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import AbstractContextManager
from importlib.machinery import ExtensionFileLoader
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final

import msgspec

from swarm.apps.functions.file_events import Operation
from swarm.apps.functions.file_recorder import FileRecorder
from swarm.apps.functions.in_place import InPlace
from swarm.apps.functions.view import View
from swarm.apps.functions.wrappers import (
    Announcer,
    Wrapper,
    find_caller,
    get_package,
    iter_frames,
    replace_everywhere,
    watch_failures,
    watch_method,
)
from swarm.content.environment import (
    CHECKPOINT_VARIABLE,
    DOUBTFUL_VARIABLE,
    HOME,
    MAX_NAME_CHARS,
    MAX_OBSERVATIONS,
    MAX_OBSERVED_BYTES,
    OWN_PYTHON,
    TEMPORARY,
    Clearance,
    EnvironmentReport,
    Kind,
    stamp_variable,
)
from swarm.content.layout import find_root
from swarm.content.locales import mark_missing_locales

_IMPORT_SYSTEM: Final = ("_frozen_importlib", "_frozen_importlib_external", "importlib")
#: Beyond this, the missing files of a directory are reported as one pattern.
MAX_PER_DIRECTORY: Final = 5
#: The limit on what a process remembers.
_MAX_SEEN: Final = 10_000
#: A later call may lack the same, or use a default that was cached. The program's own imports are repeated too.
_REPEATED_KINDS: Final = frozenset(
    {Kind.DESTINATION, Kind.NETWORK, Kind.PATH, Kind.PATTERN, Kind.PROGRAM, Kind.READ_ONLY, Kind.VARIABLE}
    | {Kind.ACCOUNT, Kind.ATTRIBUTES, Kind.EXTENSION, Kind.FINALIZER, Kind.SPELLING, Kind.SYSTEM_PROGRAM}
    | {Kind.HOST_OUTPUT, Kind.HOST_PATH, Kind.LISTENER, Kind.UNOBSERVED}
    | {Kind.REFUSED, Kind.UNFETCHED}
)
_ACCESSORS: Final = frozenset({"chmod", "getatime", "getctime", "getmtime", "lstat", "stat"})
_EMPTY_REPORT: Final = EnvironmentReport(OWN_PYTHON)

#: The variables that the caller has withheld, and whether every lookup of each matters. For one that no release has
#: sent, only a call's own does: libraries look for optional tokens, and modules read them on import for other uses.
WITHHELD_VARIABLES: Final[dict[str, bool]] = {}


class CallWatcher:
    """What the runner of a drop-in tells its observer. Only a supervised process needs to know most of it."""

    @property
    def is_stopped(self) -> bool:
        """True once a call has been stopped before a lasting effect. The process must then be replaced."""
        return False

    def start(self) -> None:
        """Prepare for a task. That must precede every other use, and the installation of a witness."""

    def set_listener(self, listener: Callable[[Operation, str], object]) -> bool:
        """Give the supervisor a ``Listener`` that can be pickled. Return False if there is no supervisor."""
        return False

    def begin_task(self, clearance: Clearance | None, *, is_divisible: bool) -> None:
        """Begin a group of calls. Unless it is divisible, they can only be repeated together."""

    def select_call(self, index: int) -> None:
        """Attribute what follows to one of the task's calls."""

    def watch_loading(self) -> AbstractContextManager[None]:
        """Return a context in which a call's arguments are unpickled."""
        return contextlib.nullcontext()

    def watch_imports(self) -> AbstractContextManager[None]:
        """Return a context in which the program's modules and globals are loaded."""
        return contextlib.nullcontext()

    def guard_imports(self) -> None:
        """Keep the rest of that context from changing the user's data. A fork would not import again."""

    def watch_call(self, recorder: FileRecorder | None) -> AbstractContextManager[None]:
        """Return a context for a call, given the recorder of its shared files."""
        return contextlib.nullcontext()


class Reporter(CallWatcher, abc.ABC):
    """The observer of this process. It is also the last entry of ``sys.meta_path``.

    Args:
        code: The directory with the program's own modules.
        view: The process's files, if they have the caller's layout.
        in_place: The same, if they are the caller's own.
    """

    _is_supervised = False

    def __init__(self, code: Path, view: View | None = None, in_place: InPlace | None = None) -> None:
        #: The withheld variables that this process has looked for.
        self._missed: Final[set[str]] = set()
        self._copiers: Final[set[str]] = set()
        #: The inherited variables that the caller has kept. Even a library's lookup of one is reported.
        self._doubtful: Final = msgspec.json.decode(os.environ.pop(DOUBTFUL_VARIABLE, "[]"), type=frozenset[str])
        self._view: Final = view
        self._in_place: Final = in_place
        files = view or in_place
        self._own_files: Final = frozenset(() if files is None else files.layout.list_code_files())
        self._code: Final = f"{code}/"
        self._bundle: Final = f"{code.parent}/"
        self._checkpoint: Final = os.environ.get(CHECKPOINT_VARIABLE)
        self._home: Final = os.path.expanduser("~")
        #: A directory that only this process uses.
        self._private: Final = f"{code.parent}/home" if in_place or (view and view.prefix) else self._home
        self._scratch: Final = os.path.dirname(os.environ["TMPDIR"] if view else self._private)
        self._seen: Final[set[tuple[Kind, str]]] = set()
        self._new: list[tuple[Kind, str]] = []
        #: The observations that every report repeats, oldest first, in their reported form.
        self._repeated: Final[dict[tuple[Kind, str], tuple[str, str]]] = {}
        self._modules: Final[collections.deque[tuple[Kind, str]]] = collections.deque(maxlen=MAX_OBSERVATIONS // 5)
        self._counts: Final[collections.Counter[str]] = collections.Counter()
        self._written: set[str] = set()
        #: The instruction that last went through all variables. If it copies them, it has not asked for any.
        self._iteration: tuple[CodeType, int] | None = None
        #: The program names temporary files itself, so its other processes may expect to find them.
        self._names_temporary_files = False
        #: The paths in the scratch space that need no further report.
        self._known: Final = {self._home, *glob.glob(f"{glob.escape(self._scratch)}/*")}
        self._list_directory: Final = os.listdir

    @property
    def lacks_variable(self) -> bool:
        """True if this process has looked for a withheld variable. It may have cached a default instead."""
        return not all(name in os.environ for name in list(self._missed))

    def watch_function(self) -> AbstractContextManager[None]:
        """Return a context in which a task's function is imported or called. A drop-in's runner has its own."""
        return contextlib.nullcontext()

    def install(self) -> None:
        sys.meta_path.append(self)
        wrappers = [Wrapper(tempfile.gettempdir, lambda _: None, self._note_temporary)]
        if self._view is not None or self._in_place is not None:
            wrappers += self._install_for_drop_ins()
        replace_everywhere(wrappers + self._watch_functions())
        watch_method(type(os.environ), "__getitem__", self._note_variable)
        watch_method(type(os.environ), "__iter__", self._note_all_variables)

    @abc.abstractmethod
    def _watch_functions(self) -> list[Wrapper]:
        """Install the subclass's hooks, and return its wrappers."""

    @abc.abstractmethod
    def _collect(self, *, has_failed: bool) -> list[tuple[str, str]]:
        """Add the subclass's observations, and return the optional ones, which a full report omits."""

    def _install_for_drop_ins(self) -> list[Wrapper]:
        """Watch for what only matters if calls must behave as on the caller, and return the further wrappers."""
        import grp
        import multiprocessing.util
        import pwd

        mark_missing_locales()
        watch_method(multiprocessing.util.Finalize, "__init__", self._note_finalizer)
        if self._view is not None:
            watch_failures(ExtensionFileLoader, "create_module", lambda _, spec: self._add(Kind.EXTENSION, spec.name))
        lookups = (pwd.getpwnam, pwd.getpwuid, grp.getgrgid, grp.getgrnam)
        wrappers: list[Wrapper] = [Announcer(one, self._note_account) for one in lookups]
        extended = (os.getxattr, os.listxattr, os.removexattr, os.setxattr)
        wrappers += [Announcer(one, self._note_attributes) for one in extended]
        return wrappers

    def report(self, *, has_failed: bool, returned: Collection[bytes] = ()) -> EnvironmentReport:
        """Return what has happened since the last successful call. The caller never sees an attempt that is retried.

        Args:
            has_failed: The call has failed, perhaps for a module that a library looked for during an earlier one.
            returned: The files that the call returns.
        """
        self._known.update(map(os.fsdecode, returned))
        for path in self._find_written():
            self._add(Kind.WRITTEN, self._shorten(path))
        optional = self._collect(has_failed=has_failed)
        read_files, uses = ((), None) if has_failed or self._view is None else self._view.recorder.take_report()
        observations = self._list_withheld_reads()
        candidates = self._new
        if has_failed:
            candidates = [*reversed(self._modules), *candidates]
        elif not any((candidates, read_files, uses, observations, optional, self._repeated)):
            return _EMPTY_REPORT
        else:
            self._new = []
        new = {one: encode_observation(*one) for one in candidates if not _is_provided(*one)}
        is_partial = _fill_report(observations, new.values())
        self._repeat(observations, new)
        observations = _add_if_room(observations, optional)
        return EnvironmentReport(OWN_PYTHON, tuple(observations), is_partial, read_files, uses=uses)

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> None:
        if name.partition(".")[0] not in sys.stdlib_module_names:
            self._add_package(Kind.MODULE, name)
            if self._view is not None and self._is_own(_find_importer()):
                self._remember(Kind.MODULE, name)
                self._doubt(Kind.MODULE, name)

    def find_distributions(self, context: Any) -> tuple[()]:
        """Note a search of ``importlib.metadata``. One for a name gets here only if it has found nothing."""
        if context.name:
            self._add_package(Kind.METADATA, context.name)
        for frame in iter_frames():
            if frame.f_code.co_name == "entry_points" and (group := frame.f_locals.get("params", {}).get("group")):
                self._add_package(Kind.PLUGINS, group)
        return ()

    def _list_withheld_reads(self) -> list[tuple[str, str]]:
        """Return the observations that may void a result. They are in every report, and no limit drops them."""
        observations = [encode_observation(Kind.WITHHELD, name) for name in sorted(self._missed)]
        return observations + [encode_observation(Kind.ALL_VARIABLES, name) for name in sorted(self._copiers)]

    def _repeat(self, observations: list[tuple[str, str]], new: Collection[tuple[Kind, str]]) -> None:
        """Add the earlier observations that still hold to a report, latest first, and remember its new ones."""
        size_bytes = len(ascii(observations))
        for (kind, name), encoded in reversed(list(self._repeated.items())):
            if (kind, name) in new or _is_provided(kind, name) or encode_observation(kind, name) != encoded:
                continue
            size_bytes += _measure_observation(encoded)
            if size_bytes > MAX_OBSERVED_BYTES or len(observations) >= MAX_OBSERVATIONS:
                break
            observations.append(encoded)
        for kind, name in new:
            # swarm.Pool judges each report alone, and an observation is new only once.
            if kind in _REPEATED_KINDS or (self._view is None and self._in_place is None):
                self._remember(kind, name)

    def _remember(self, kind: Kind, name: str) -> None:
        self._repeated[kind, name] = encode_observation(kind, name)
        if len(self._repeated) > MAX_OBSERVATIONS:
            del self._repeated[next(iter(self._repeated))]

    def _add_package(self, kind: Kind, name: str) -> None:
        self._add(kind, name)
        if (kind, name) not in self._modules:
            self._modules.append((kind, name))

    def _add(self, kind: Kind, name: str) -> None:
        if (kind, name) in self._seen or len(self._new) > MAX_OBSERVATIONS:
            return
        if len(self._seen) == _MAX_SEEN:
            self._seen.clear()
            self._counts.clear()
        self._seen.add((kind, name))
        self._new.append((kind, name))

    @abc.abstractmethod
    def _doubt(self, kind: Kind, name: str) -> None:
        """Note that the program's own code has looked for something that the caller may have."""

    def _is_own(self, frame: FrameType | None) -> bool:
        if frame is None:
            return False
        file = frame.f_code.co_filename
        return file.startswith(self._code) or file in self._own_files or get_package(frame) == "__main__"

    def _is_shared(self, path: str) -> bool:
        """Return whether the caller has shared a path. It has then named the files that stay behind."""
        if self._in_place is not None:
            return self._in_place.is_shared(path)
        return self._view is not None and bool(self._view.recorder.is_shared(self._view.layout.resolve(path)))

    def _is_in_checkpoint(self, path: str) -> bool:
        """Return whether a path belongs to the call's checkpoint, which the caller neither has nor expects."""
        return self._checkpoint is not None and find_root(os.path.abspath(path), [self._checkpoint]) is not None

    def _shorten(self, path: str) -> str:
        """Return the form of an absolute path in a report."""
        for directory, name in ((tempfile.tempdir or os.environ.get("TMPDIR"), TEMPORARY), (self._home, HOME)):
            if directory and f"{path}/".startswith(f"{directory}/"):
                return name + path.removeprefix(directory)
        if self._view is not None:
            path = path.removeprefix(self._view.prefix)
        return os.path.relpath(path, self._code) if f"{path}/".startswith(self._bundle) else path

    def _note_temporary(self, _directory: str) -> None:
        self._names_temporary_files |= self._is_own(find_caller())

    def _note_account(self, _key: object) -> None:
        """Note a lookup in the user or group database, which a sandbox lacks. ``tarfile`` does well without it."""
        frame = next(iter_frames())
        if (
            self._in_place is None
            and self._is_in_call()
            and get_package(frame) != "tarfile"
            and self._is_own(find_caller())
        ):
            self._add(Kind.ACCOUNT, f"in {frame.f_code.co_name}()")

    def _note_attributes(self, path: Any, *_args: Any, **_kwargs: Any) -> None:
        """Note a use of what does not travel with a shared path. A copy by ``shutil`` does well without it."""
        name = os.path.abspath(os.fsdecode(path))
        if self._in_place is None and self._is_in_call() and self._is_own(find_inquirer()) and self._is_shared(name):
            self._add(Kind.ATTRIBUTES, self._shorten(name))

    def _note_finalizer(
        self, _self: object, _obj: object, callback: Any, *args: Any, exitpriority: int | None = None, **_kwargs: Any
    ) -> None:
        """Note a function that a standard pool's process would call when it exits."""
        is_for_exit = exitpriority is not None or args[2:] not in ((), (None,))
        if is_for_exit and self._is_in_call() and self._is_own(find_caller()):
            self._add(Kind.FINALIZER, f"{getattr(callback, '__name__', type(callback).__name__)}()")

    def _note_variable(self, variables: Any, key: str) -> None:
        name = os.fsdecode(key)
        is_withheld = name in WITHHELD_VARIABLES and os.fsencode(name) not in variables._data
        if is_withheld and (WITHHELD_VARIABLES[name] or (self._is_in_call() and self._is_own(find_caller()))):
            self._missed.add(name)
            self._doubt(Kind.WITHHELD, name)
        frame = None if (Kind.VARIABLE, key) in self._seen or name == CHECKPOINT_VARIABLE else find_caller()
        if frame is None:
            return
        if self._lacks_doubtful(name) or (self._is_own(frame) and (frame.f_code, frame.f_lasti) != self._iteration):
            self._add(Kind.VARIABLE, name)
            self._doubt(Kind.VARIABLE, name)

    def _lacks_doubtful(self, name: str) -> bool:
        """Return False if ``--env`` or a scheduler has supplied the variable after all."""
        return name in self._doubtful and os.fsencode(name) not in posix.environ  # os.environ is watched

    def _note_all_variables(self, _variables: object) -> None:
        """Note the names and prefixes that some code may select from all variables. A copy cannot be observed."""
        frame = find_caller()
        if frame is not None and self._is_own(frame):
            self._iteration = (frame.f_code, frame.f_lasti)
            for name in _list_capitalized(frame.f_code):
                self._add(Kind.VARIABLE, name)
                self._doubt(Kind.VARIABLE, name)
        if frame is not None and get_package(frame) != "swarm":
            self._note_copier(get_package(frame))

    def _note_copier(self, package: str) -> None:
        lacks_withheld = WITHHELD_VARIABLES and (self._is_in_call() or any(WITHHELD_VARIABLES.values()))
        if lacks_withheld or any(map(self._lacks_doubtful, self._doubtful)):
            self._copiers.add(package)

    def _is_in_call(self) -> bool:
        return self._view is None or not self._view.is_importing

    def _find_written(self) -> list[str]:
        """Return a few of the files that were meant to stay. Libraries keep their caches in hidden ones."""
        if self._in_place is not None:
            paths = []
        elif self._view is None:
            paths = self._find_new(self._scratch, ".") + self._find_new(self._home, ".")
        else:
            paths = self._view.report_unshared(with_hidden=self._is_supervised)
        if self._written:
            written = (path for path in self._written - self._known if not self._is_in_checkpoint(path))
            paths += filter(os.path.isfile, written)
            self._written = set()
        if paths and self._in_place is None:
            paths = [path for path in paths if not self._shorten(path).startswith(TEMPORARY)]
        if self._names_temporary_files and tempfile.tempdir and self._in_place is None:
            paths += self._find_new(tempfile.tempdir, (".", tempfile.gettempprefix()))
        return sorted(paths)

    def _find_new(self, directory: str, ignored_prefix: str | tuple[str, ...]) -> list[str]:
        """Return one file from each of a directory's first new entries."""
        if self._counts.get(directory, 0) >= MAX_PER_DIRECTORY:
            return []
        try:
            names = self._list_directory(directory)
        except OSError:
            return []
        tops = {f"{directory}/{name}" for name in names if not name.startswith(ignored_prefix)}
        if tops <= self._known:
            return []
        paths = []
        for top in sorted(tops - self._known)[:MAX_PER_DIRECTORY]:
            if path := next((file for file in _walk(top) if file not in self._known), None):
                self._counts[directory] += 1
                self._known.add(path)
                paths.append(path)
        return paths


def _fill_report(observations: list[tuple[str, str]], new: Iterable[tuple[str, str]]) -> bool:
    """Add observations to a report, and return whether it has reached a limit."""
    size_bytes = len(ascii(observations))
    for observation in new:
        observations.append(observation)
        size_bytes += _measure_observation(observation)
        if size_bytes > MAX_OBSERVED_BYTES or len(observations) == MAX_OBSERVATIONS:
            return True
    return False


def _add_if_room(observations: list[tuple[str, str]], optional: list[tuple[str, str]]) -> list[tuple[str, str]]:
    extended = list(observations)
    return observations if not optional or _fill_report(extended, optional) else extended


def _measure_observation(observation: tuple[str, str]) -> int:
    kind, text = observation
    return len(ascii(text)) + len(kind) + len('["",],')


def _is_provided(kind: Kind, name: str) -> bool:
    """Return whether a later finder has provided a module, or a compiled one has loaded on a later attempt."""
    if kind is Kind.EXTENSION:
        return isinstance(getattr(sys.modules.get(name), "__loader__", None), ExtensionFileLoader)
    return kind is Kind.MODULE and sys.modules.get(name) is not None


def find_inquirer() -> FrameType:
    """Return the frame that has asked for a path's attributes, also through ``pathlib`` or ``os.path``."""
    for frame in iter_frames():
        if frame.f_code.co_name not in _ACCESSORS or get_package(frame) not in ("genericpath", "pathlib"):
            return frame
    return sys._getframe()


def _find_importer() -> FrameType | None:
    return next((frame for frame in iter_frames() if get_package(frame) not in _IMPORT_SYSTEM), None)


def encode_observation(kind: Kind, name: str) -> tuple[str, str]:
    text = name
    if kind in (Kind.VARIABLE, Kind.WITHHELD) and not name.endswith("*"):
        text = stamp_variable(name, os.environ.get(name))
    return kind, text[:MAX_NAME_CHARS].encode(errors="replace").decode()


def _list_capitalized(code: CodeType) -> Iterator[str]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _list_capitalized(constant)
        elif isinstance(constant, str) and re.fullmatch(r"[A-Z][A-Z0-9_]{2,}", constant):
            may_be_prefix = "startswith" in code.co_names and constant.encode() not in posix.environ
            yield f"{constant}*" if may_be_prefix or constant.endswith("_") else constant


def _walk(top: str) -> Iterator[str]:
    if os.path.isfile(top):
        yield top
    for directory, _, names in os.walk(top):
        yield from (f"{directory}/{name}" for name in sorted(names))
