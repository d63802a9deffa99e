"""The observation of what sent code looks for on a worker, and what it leaves there.

Python's own functions are wrapped, so C libraries are not seen. Of subprocesses, only missing programs are.
"""

from __future__ import annotations

import collections
import contextlib
import errno
import glob
import importlib
import itertools
import os
import pkgutil
import posix  # the functions of os are wrapped
import re
import shutil
import stat
import subprocess
import sys
import tempfile
from collections.abc import Collection, Iterable, Iterator
from importlib.machinery import ExtensionFileLoader
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final

from swarm.content.environment import (
    HOME,
    MAX_NAME_CHARS,
    MAX_OBSERVATIONS,
    MAX_OBSERVED_BYTES,
    OWN_PYTHON,
    TEMPORARY,
    EnvironmentReport,
    Kind,
    stamp_variable,
)
from swarm.content.layout import find_root
from swarm.functions.file_events import find_database
from swarm.functions.in_place import InPlace
from swarm.functions.network import NetworkObserver, is_isolated
from swarm.functions.view import View
from swarm.functions.wrappers import (
    SHELL_WORD,
    Announcer,
    Wrapper,
    find_caller,
    get_package,
    iter_frames,
    probes_programs,
    replace_everywhere,
    watch_failures,
    watch_method,
)

__all__: list[str] = []

#: Where libraries look for their settings and for details of the machine.
_SYSTEM: Final = re.compile(r"/(\.|(bin|dev|etc|lib\d*|opt|proc|run|sbin|sys|usr|var)(/|$))")
#: A drop-in's result may have the value of ``PATH``, which must then not seem to name a temporary file.
_SHARED_MEMORY: Final = "/dev/shm"  # noqa: S108 -- each sandbox has its own
_IMPORT_SYSTEM: Final = ("_frozen_importlib", "_frozen_importlib_external", "importlib")
#: Beyond this, the missing files of a directory are reported as one pattern.
_MAX_PER_DIRECTORY: Final = 5
#: The number of a command's arguments, and of the words in each, that may name files.
_MAX_WORDS: Final = 30
#: The number of removed temporary files that a report names.
_MAX_REMOVED: Final = 100
#: The number of the paths in libraries' caches that a report names.
_MAX_CACHE_PATHS: Final = 10
#: The limit on what a process remembers.
_MAX_SEEN: Final = 10_000
#: A later call may lack the same, or use a default that was cached. The program's own imports are repeated too.
_REPEATED_KINDS: Final = frozenset(
    {Kind.DESTINATION, Kind.NETWORK, Kind.PATH, Kind.PATTERN, Kind.PROGRAM, Kind.READ_ONLY, Kind.VARIABLE}
    | {Kind.ACCOUNT, Kind.ATTRIBUTES, Kind.EXTENSION, Kind.FINALIZER, Kind.SPELLING, Kind.SYSTEM_PROGRAM}
)
#: Code that has one of these names may use the mode or the times of a directory whose status it gets.
_DIRECTORY_FIELDS: Final = frozenset(
    {"S_IMODE", "filemode", "getctime", "getmtime", "st_ctime", "st_ctime_ns", "st_mode", "st_mtime", "st_mtime_ns"}
)
_ACCESSORS: Final = frozenset({"chmod", "getctime", "getmtime", "lstat", "stat"})
_EMPTY_REPORT: Final = EnvironmentReport(OWN_PYTHON)

#: The variables that the caller has withheld, and whether every lookup of each matters. For one that no release has
#: sent, only a call's own does: libraries look for optional tokens, and modules read them on import for other uses.
WITHHELD_VARIABLES: Final[dict[str, bool]] = {}


class Observer:
    """The observer of this process. It is also the last entry of ``sys.meta_path``.

    Args:
        code: The directory with the program's own modules.
        view: The process's files, if they have the caller's layout.
        in_place: The same, if they are the caller's own.
    """

    def __init__(self, code: Path, view: View | None = None, in_place: InPlace | None = None) -> None:
        from swarm.functions.programs import (  # every pool imports this module, even without workers
            ProgramSearches,
            list_missing_imports,
        )

        #: The withheld variables that this process has looked for.
        self._missed: Final[set[str]] = set()
        self._copiers: Final[set[str]] = set()
        self._view: Final = view
        self._in_place: Final = in_place
        files = view or in_place
        self._own_files: Final = frozenset(() if files is None else files.layout.list_code_files())
        self._code: Final = f"{code}/"
        self._bundle: Final = f"{code.parent}/"
        self._home: Final = os.path.expanduser("~")
        #: A directory that only this process uses.
        private = f"{code.parent}/home" if in_place or (view and view.prefix) else self._home
        self._scratch: Final = os.path.dirname(os.environ["TMPDIR"] if view else private)
        self._seen: Final[set[tuple[Kind, str]]] = set()
        self._new: list[tuple[Kind, str]] = []
        #: The observations that every report repeats, oldest first, in their reported form.
        self._repeated: Final[dict[tuple[Kind, str], tuple[str, str]]] = {}
        self._network: Final = NetworkObserver()
        self._list_missing_imports: Final = list_missing_imports
        self._programs: Final = ProgramSearches(f"{_SHARED_MEMORY if view and not view.prefix else private}/.programs")
        self._modules: Final[collections.deque[tuple[Kind, str]]] = collections.deque(maxlen=MAX_OBSERVATIONS // 5)
        self._counts: Final[collections.Counter[str]] = collections.Counter()
        self._written: set[str] = set()
        #: The last paths that ``tempfile`` has created since the previous report.
        self._temporary: Final[collections.deque[str]] = collections.deque(maxlen=_MAX_REMOVED)
        #: The last paths that libraries have missed in their caches since the previous successful call.
        self._cache_paths: Final[collections.deque[str]] = collections.deque(maxlen=_MAX_CACHE_PATHS)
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

    def install(self) -> None:
        sys.meta_path.append(self)
        self._programs.install()
        plain = (os.open, os.chdir, os.remove, os.rename, os.replace, os.rmdir, os.unlink)
        wrappers = [Wrapper(one, self._note_error) for one in plain]
        wrappers += [Wrapper(one, self._note_error, self._note_status) for one in (os.stat, os.lstat)]
        wrappers += [Wrapper(one, self._note_error, self._note_listing) for one in (os.listdir, os.scandir)]
        wrappers += [Wrapper(one, self._note_unmade) for one in (os.mkdir, os.makedirs)]
        wrappers += [
            Wrapper(open, self._note_open_error, self._note_open),
            Wrapper(os.access, self._note_error, self._note_access),
            Wrapper(Announcer(os.system, self._note_shell), self._note_error, self._note_system),
            Announcer(os.posix_spawnp, self._note_spawn),
            Announcer(os.execvp, self._note_spawn),
            Announcer(os.execvpe, self._note_spawn),
            Wrapper(glob.iglob, self._note_error, self._note_glob),
            Wrapper(pkgutil.iter_modules, self._note_error, self._note_module_listing),
            Wrapper(shutil.which, self._note_error, self._note_which),
            Wrapper(tempfile.gettempdir, self._note_error, self._note_temporary),
        ]
        if is_isolated():
            wrappers += self._network.install()
        if self._view is not None or self._in_place is not None:
            wrappers += self._install_for_drop_ins()
        replace_everywhere(wrappers)
        if "lstat" in vars(globber := getattr(glob, "_StringGlobber", object)):  # Python 3.13 keeps the original there
            globber.lstat = staticmethod(os.lstat)  # type: ignore[union-attr]
        watch_method(Path, "glob", lambda path, pattern, **_: self._note_glob(None, pattern, root_dir=path))
        watch_method(Path, "rglob", lambda path, pattern, **_: self._note_glob(None, f"**/{pattern}", root_dir=path))
        watch_method(subprocess.Popen, "__init__", self._note_command)
        watch_method(type(os.environ), "__getitem__", self._note_variable)
        watch_method(type(os.environ), "__iter__", self._note_all_variables)

    def _install_for_drop_ins(self) -> list[Wrapper]:
        """Watch for what only matters if calls must behave as on the caller, and return the further wrappers."""
        import grp
        import multiprocessing.util
        import pwd

        watch_method(multiprocessing.util.Finalize, "__init__", self._note_finalizer)
        if self._view is not None:
            watch_failures(ExtensionFileLoader, "create_module", lambda _, spec: self._add(Kind.EXTENSION, spec.name))
        lookups = (pwd.getpwnam, pwd.getpwuid, grp.getgrgid, grp.getgrnam)
        wrappers: list[Wrapper] = [Announcer(one, self._note_account) for one in lookups]
        extended = (os.getxattr, os.listxattr, os.removexattr, os.setxattr)
        wrappers += [Announcer(one, self._note_attributes) for one in extended]
        wrappers += [Announcer(one, self._note_directory) for one in (os.chmod, os.utime)]
        wrappers.append(Announcer(os.fsencode, self._note_encoded))
        creators = (tempfile.mkdtemp, tempfile._mkstemp_inner)  # type: ignore[attr-defined]
        wrappers += [Wrapper(one, self._note_error, self._note_created) for one in creators]
        with contextlib.suppress(ImportError):  # Python may have been built without it
            wrappers.append(Announcer(importlib.import_module("_sqlite3").connect, self._note_database))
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
        for name in self._network.list_failures():
            self._add(Kind.NETWORK, name)
        for name in self._programs.list_missed():
            self._add(Kind.PROGRAM, name)
        read_files, uses = ((), None) if has_failed or self._view is None else self._view.recorder.take_report()
        observations = self._list_withheld_reads()
        optional = self._take_removed() + self._take_cache_paths(has_failed=has_failed)
        candidates = self._new
        if has_failed:
            candidates = [*reversed(self._modules), *candidates]
        elif not any((candidates, read_files, uses, observations, optional, self._repeated)):
            return _EMPTY_REPORT
        else:
            self._new = []
        new = {one: _encode_observation(*one) for one in candidates if not _is_provided(*one)}
        is_partial = _fill_report(observations, new.values())
        if self._view is not None:
            self._repeat(observations, new)
        observations = _add_if_room(observations, optional)
        return EnvironmentReport(OWN_PYTHON, tuple(observations), is_partial, read_files, uses=uses)

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> None:
        if name.partition(".")[0] not in sys.stdlib_module_names:
            self._add_package(Kind.MODULE, name)
            if self._view is not None and self._is_own(_find_importer()):
                self._remember(Kind.MODULE, name)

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
        observations = [_encode_observation(Kind.WITHHELD, name) for name in sorted(self._missed)]
        return observations + [_encode_observation(Kind.ALL_VARIABLES, name) for name in sorted(self._copiers)]

    def _take_removed(self) -> list[tuple[str, str]]:
        paths = [self._temporary.popleft() for _ in range(len(self._temporary))]
        # Unlike os.path.lexists(), a listing is not taken for a search that has failed.
        with contextlib.suppress(OSError):
            left = "/".join(self._list_directory(tempfile.tempdir)) if paths else ""  # a name may have been extended
            names = (name for directory, name in map(os.path.split, paths) if directory == tempfile.tempdir)
            return [_encode_observation(Kind.REMOVED, name) for name in names if name not in left]
        return []

    def _take_cache_paths(self, *, has_failed: bool) -> list[tuple[str, str]]:
        """Return the missed paths in caches, apart from those that their libraries have then created."""
        paths = [path for path in list(self._cache_paths) if not posix.access(path, os.F_OK)]
        if not has_failed:
            self._cache_paths.clear()
        return [_encode_observation(Kind.CACHE, self._shorten(path)) for path in paths]

    def _repeat(self, observations: list[tuple[str, str]], new: Collection[tuple[Kind, str]]) -> None:
        """Add the earlier observations that still hold to a report, latest first, and remember its new ones."""
        size_bytes = len(ascii(observations))
        for (kind, name), encoded in reversed(list(self._repeated.items())):
            if (kind, name) in new or _is_provided(kind, name) or _encode_observation(kind, name) != encoded:
                continue
            size_bytes += _measure_observation(encoded)
            if size_bytes > MAX_OBSERVED_BYTES or len(observations) >= MAX_OBSERVATIONS:
                break
            observations.append(encoded)
        for kind, name in new:
            if kind in _REPEATED_KINDS:
                self._remember(kind, name)

    def _remember(self, kind: Kind, name: str) -> None:
        self._repeated[kind, name] = _encode_observation(kind, name)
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

    def _is_own(self, frame: FrameType | None) -> bool:
        if frame is None:
            return False
        file = frame.f_code.co_filename
        return file.startswith(self._code) or file in self._own_files or get_package(frame) == "__main__"

    def _needs_program(self, frame: FrameType | None) -> bool:
        """Return whether some code's search for a program counts. Libraries probe for optional ones on import."""
        if frame is None or self._is_own(frame):
            return frame is not None
        return not probes_programs(frame)

    def _is_shared(self, path: str) -> bool:
        """Return whether the caller has shared a path. It has then named the files that stay behind."""
        if self._in_place is not None:
            return self._in_place.is_shared(path)
        return self._view is not None and bool(find_root(self._view.layout.resolve(path), self._view.layout.shared))

    def _shorten(self, path: str) -> str:
        """Return the form of an absolute path in a report."""
        for directory, name in ((tempfile.tempdir or os.environ.get("TMPDIR"), TEMPORARY), (self._home, HOME)):
            if directory and f"{path}/".startswith(f"{directory}/"):
                return name + path.removeprefix(directory)
        if self._view is not None:
            path = path.removeprefix(self._view.prefix)
        return os.path.relpath(path, self._code) if f"{path}/".startswith(self._bundle) else path

    def _name_path(self, path: Any, *, is_missing: bool = False) -> str | None:
        """Return the name under which a search for a path is reported, or None if it is a library's own business."""
        frame = None if isinstance(path, int) or self._is_shared(os.fsdecode(path)) else find_caller()
        if frame is None:
            return None
        name = self._shorten(os.path.abspath(os.fsdecode(path)))
        if self._is_own(frame):
            return name
        is_internal = get_package(frame) in ("importlib", "importlib_metadata", "inspect", "linecache", "swarm")
        is_system = _SYSTEM.match(name) and not (self._view and find_root(name, [self._view.layout.directory]))
        if is_missing and self._view and not is_internal and _is_in_conda_environment(os.fsdecode(path)):
            return name  # the caller may have added a file that no package has, such as a model
        if is_internal or is_system or name.startswith((f"{HOME}/.", TEMPORARY, sys.prefix, sys.base_prefix)):
            return None
        return name

    def _note_error(self, error: OSError, *_args: Any, **_kwargs: Any) -> None:
        self._note_failure(error.filename)
        if error.errno == errno.ENOENT:
            self._note_missing(error.filename)
        else:
            self._note_read_only(error)

    def _note_failure(self, path: Any) -> None:
        if self._view is not None and path is not None:
            self._view.recorder.note_failure(path)

    def _note_unmade(self, error: OSError, *_args: Any, **_kwargs: Any) -> None:
        self._note_failure(error.filename)
        self._note_read_only(error)

    def _note_open_error(self, error: OSError, file: Any, mode: str = "r", *_args: Any, **_kwargs: Any) -> None:
        if error.errno == errno.ENOENT and "r" not in mode:
            self._note_failure(os.path.dirname(file))
            self._note_missing(os.path.dirname(file))
            if self._view is not None and (name := self._name_path(os.path.dirname(file))):
                self._add(Kind.DESTINATION, name)
        else:
            self._note_error(error)

    def _note_read_only(self, error: OSError, *_args: Any, **_kwargs: Any) -> None:
        if error.errno != errno.EROFS or self._counts[Kind.READ_ONLY] >= _MAX_PER_DIRECTORY:
            return
        name = self._name_path(error.filename)
        if name is not None and "__pycache__" not in name:  # Numba tries that before its own cache
            self._counts[Kind.READ_ONLY] += 1
            self._add(Kind.READ_ONLY, name)

    def _note_missing(self, path: Any) -> None:
        if self._programs.note_missing(os.fsdecode(path)):
            self._note_which(None, os.path.basename(path))
            return
        self._note_spelling(path)
        name = self._name_path(path, is_missing=True) if path else None
        if name is None and path:
            self._note_cache_path(os.path.abspath(os.fsdecode(path)))
        if name is None or (Kind.PATH, name) in self._seen:
            return
        pattern = os.path.join(glob.escape(os.path.dirname(name)), f"*{os.path.splitext(name)[1]}")
        self._counts[pattern] += 1
        if self._counts[pattern] > _MAX_PER_DIRECTORY and "/" in name:
            self._add(Kind.PATTERN, pattern)
        else:
            self._add(Kind.PATH, name)

    def _note_cache_path(self, path: str) -> None:
        """Note a library's search in a cache, unless it only happens because that library is being imported."""
        if self._view is None or not self._shorten(path).startswith((f"{HOME}/.", f"{TEMPORARY}/")):
            return
        if path in self._cache_paths or self._is_shared(path) or find_caller() is None:
            return
        frames = (one for one in iter_frames() if self._is_own(one) or one.f_code.co_name == "_find_and_load")
        if (frame := next(frames, None)) is None or self._is_own(frame):
            self._cache_paths.append(path)

    def _note_spelling(self, path: Any) -> None:
        if self._view is not None and self._view.layout.ignores_spelling and self._view.is_program_running:
            from swarm.functions.spellings import has_other_spelling

            name = self._view.layout.resolve(os.fsdecode(path))
            if self._is_shared(name) and has_other_spelling(name):
                self._add(Kind.SPELLING, name)

    def _note_access(self, is_allowed: bool, path: Any, *_args: Any, **_kwargs: Any) -> None:
        if not is_allowed:
            os.path.exists(path)

    def _note_open(self, _file: object, file: Any = None, mode: str = "r", *_args: Any, **_kwargs: Any) -> None:
        if "r" in mode or isinstance(file, int) or len(self._written) >= _MAX_PER_DIRECTORY:
            return
        path = file if isinstance(file, str) else os.fsdecode(file)
        if not self._is_in_call() or self._is_shared(path):
            return
        temporary = f"{tempfile.tempdir}/"
        if self._in_place is not None:  # the program may expect other files in /tmp to be shared
            temporary += tempfile.gettempprefix()
        if not path.startswith((temporary, "/dev/", "/proc/")) and self._is_own(find_caller()):
            self._written.add(os.path.abspath(path))

    def _note_listing(self, _entries: object, path: Any = None) -> None:
        """Note a directory that exists here, but may have more files on the caller. Libraries list ``sys.path``."""
        if not isinstance(path, int) and self._is_own(find_caller()):
            self._note_glob(None, "*", root_dir=path)

    def _note_module_listing(self, _modules: object, path: Any = None, *_args: Any, **_kwargs: Any) -> None:
        if isinstance(path, Collection):  # an iterator must not be consumed
            for directory, pattern in itertools.product(path, ("*.py", "*/__init__.py")):
                self._note_glob(None, pattern, root_dir=directory)

    def _note_temporary(self, _directory: str) -> None:
        self._names_temporary_files |= self._is_own(find_caller())

    def _note_created(self, created: Any, *_args: Any, **_kwargs: Any) -> None:
        self._temporary.append(os.fsdecode(created[1] if isinstance(created, tuple) else created))

    def _note_glob(self, _paths: object, pathname: Any, *, root_dir: Any = None, **_kwargs: Any) -> None:
        pattern = os.path.join(glob.escape(os.fsdecode(root_dir or "")), os.fsdecode(pathname))
        name = self._name_path(pattern, is_missing=True)
        if name is None:
            return
        directory = os.path.dirname(re.split(r"[*?[]", name)[0])
        is_shared = os.path.isabs(name) and not name.startswith(self._scratch) and os.path.isdir(directory)
        if is_shared and self._view is not None:
            is_shared = bool(os.statvfs(directory).f_flag & os.ST_RDONLY or name.startswith("/proc/"))
            is_shared = is_shared and not _is_in_conda_environment(pattern)
        if not is_shared and not name.startswith(f"{TEMPORARY}/{tempfile.gettempprefix()}"):
            self._add(Kind.PATTERN, name)

    def _note_which(self, found: object, cmd: Any, *_args: Any, **_kwargs: Any) -> None:
        if found is None and self._needs_program(find_caller()):
            self._add(Kind.PROGRAM, os.fsdecode(cmd))

    def _note_command(self, _process: object, args: Any, *_args: Any, shell: bool = False, **kwargs: Any) -> None:
        self._note_copier("subprocess")
        arguments = list(args) if isinstance(args, list | tuple) else [args]
        directory = os.fsdecode(kwargs.get("cwd") or "")
        self._watch_programs(arguments, directory, kwargs.get("env"))
        if not shell:
            shutil.which(kwargs.get("executable") or arguments[0])
            del arguments[0]
        self._note_named_files(arguments, directory)

    def _note_system(self, _status: int, command: Any) -> None:
        self._note_copier("subprocess")
        self._note_named_files([command], "")

    def _note_shell(self, command: Any) -> None:
        self._watch_programs([command], "", None)

    def _note_spawn(self, file: Any, args: Any, env: Any = None, **_kwargs: Any) -> None:
        self._watch_programs([file, *args], "", env)

    def _watch_programs(self, arguments: list[Any], directory: str, variables: Any) -> None:
        if not self._needs_program(find_caller()):
            self._programs.ignore()
            return
        path = (os.environ if variables is None else variables).get("PATH", os.defpath)
        command = " ".join(map(os.fsdecode, arguments))
        for name in self._programs.watch(command, directory, os.fsdecode(path)):
            self._add(Kind.PROGRAM, name)
        if self._view is None:
            return
        for name in self._programs.list_system_programs(command):
            self._add(Kind.SYSTEM_PROGRAM, name)
        for name in self._list_missing_imports(command, directory):
            self._add(Kind.MODULE, name)
            self._remember(Kind.MODULE, name)

    def _note_named_files(self, arguments: list[Any], directory: str) -> None:
        """Note the missing files that a command names. Its own attempts to open them cannot be seen."""
        if self._view is None or not self._is_in_call():
            return
        for argument in map(os.fsdecode, arguments[:_MAX_WORDS]):
            for _, word in (("", argument), *SHELL_WORD.findall(argument)[:_MAX_WORDS]):
                name = word.strip("'\"")
                if not name.startswith("-") and ("." in name or "/" in name):
                    os.path.exists(os.path.join(directory, name))  # the wrapper of os.stat notes it

    def _note_database(self, database: Any, *_args: Any, **_kwargs: Any) -> None:
        """Note a database that SQLite will create empty or fail to open, although the caller may have it."""
        if self._is_in_call() and (path := find_database(database)):
            os.path.exists(path)

    def _note_encoded(self, filename: Any) -> None:
        """Note a missing file that a library is about to pass to C, as h5py does."""
        package = get_package(sys._getframe(2))
        is_library = package != "swarm" and package not in sys.stdlib_module_names
        if is_library and self._is_in_call() and not self._is_shared(os.fsdecode(filename)):
            os.path.exists(filename)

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

    def _note_status(self, status: os.stat_result, path: Any, **_kwargs: Any) -> None:
        if stat.S_ISDIR(status.st_mode) and not _DIRECTORY_FIELDS.isdisjoint(_find_inquirer().f_code.co_names):
            self._note_directory(path)

    def _note_directory(self, path: Any, *_args: Any, **_kwargs: Any) -> None:
        if self._view is not None and self._is_own(_find_inquirer()) and self._view.has_directory(path):
            self._note_attributes(path)

    def _note_attributes(self, path: Any, *_args: Any, **_kwargs: Any) -> None:
        """Note a use of what does not travel with a shared path. A copy by ``shutil`` does well without it."""
        name = os.path.abspath(os.fsdecode(path))
        if self._in_place is None and self._is_in_call() and self._is_own(_find_inquirer()) and self._is_shared(name):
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
        frame = None if (Kind.VARIABLE, key) in self._seen else find_caller()
        if frame is not None and self._is_own(frame) and (frame.f_code, frame.f_lasti) != self._iteration:
            self._add(Kind.VARIABLE, name)

    def _note_all_variables(self, _variables: object) -> None:
        """Note the names and prefixes that some code may select from all variables. A copy cannot be observed."""
        frame = find_caller()
        if frame is not None and self._is_own(frame):
            self._iteration = (frame.f_code, frame.f_lasti)
            for name in _list_capitalized(frame.f_code):
                self._add(Kind.VARIABLE, name)
        if frame is not None and get_package(frame) != "swarm":
            self._note_copier(get_package(frame))

    def _note_copier(self, package: str) -> None:
        if WITHHELD_VARIABLES and (self._is_in_call() or any(WITHHELD_VARIABLES.values())):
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
            paths = self._view.report_unshared()
        if self._written:
            paths += filter(os.path.isfile, self._written - self._known)
            self._written = set()
        if paths and self._in_place is None:
            paths = [path for path in paths if not self._shorten(path).startswith(TEMPORARY)]
        if self._names_temporary_files and tempfile.tempdir and self._in_place is None:
            paths += self._find_new(tempfile.tempdir, (".", tempfile.gettempprefix()))
        return sorted(paths)

    def _find_new(self, directory: str, ignored_prefix: str | tuple[str, ...]) -> list[str]:
        """Return one file from each of a directory's first new entries."""
        if self._counts.get(directory, 0) >= _MAX_PER_DIRECTORY:
            return []
        try:
            names = self._list_directory(directory)
        except OSError:
            return []
        tops = {f"{directory}/{name}" for name in names if not name.startswith(ignored_prefix)}
        if tops <= self._known:
            return []
        paths = []
        for top in sorted(tops - self._known)[:_MAX_PER_DIRECTORY]:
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


def _find_inquirer() -> FrameType:
    """Return the frame that has asked for a path's attributes, also through ``pathlib`` or ``os.path``."""
    for frame in iter_frames():
        if frame.f_code.co_name not in _ACCESSORS or get_package(frame) not in ("genericpath", "pathlib"):
            return frame
    return sys._getframe()


def _find_importer() -> FrameType | None:
    return next((frame for frame in iter_frames() if get_package(frame) not in _IMPORT_SYSTEM), None)


def _encode_observation(kind: Kind, name: str) -> tuple[str, str]:
    text = name
    if kind in (Kind.VARIABLE, Kind.WITHHELD) and not name.endswith("*"):
        text = stamp_variable(name, os.environ.get(name))
    return kind, text[:MAX_NAME_CHARS].encode(errors="replace").decode()


def _list_capitalized(code: CodeType) -> Iterator[str]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _list_capitalized(constant)
        elif isinstance(constant, str) and re.fullmatch(r"[A-Z][A-Z0-9_]{2,}", constant):
            yield f"{constant}*" if "startswith" in code.co_names or constant.endswith("_") else constant


def _walk(top: str) -> Iterator[str]:
    if os.path.isfile(top):
        yield top
    for directory, _, names in os.walk(top):
        yield from (f"{directory}/{name}" for name in sorted(names))


def _is_in_conda_environment(path: str) -> bool:
    """Return whether a path belongs to the caller's own interpreter, apart from its caches and conda's records."""
    if not path.startswith(f"{sys.prefix}/") or sys.prefix != sys.base_prefix:
        return False
    return "/__pycache__" not in path and "/conda-meta" not in path
