"""The observer of calls that the kernel cannot supervise.

Python's own functions are wrapped, so C libraries are not seen. Of subprocesses, only missing programs are. More rules
would not change that, so add none: extend ``swarm.apps.functions.supervisor`` instead.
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
from collections.abc import Collection, Iterator
from pathlib import Path
from types import FrameType
from typing import Any, Final

from swarm.apps.functions.file_events import find_database
from swarm.apps.functions.in_place import ImportGuard, InPlace
from swarm.apps.functions.network import NetworkObserver, is_isolated
from swarm.apps.functions.programs import ProgramSearches, list_missing_imports
from swarm.apps.functions.reporter import MAX_PER_DIRECTORY, Reporter, encode_observation, find_inquirer
from swarm.apps.functions.view import View
from swarm.apps.functions.wrappers import (
    SHELL_WORD,
    Announcer,
    Wrapper,
    find_caller,
    get_package,
    iter_frames,
    probes_programs,
    watch_method,
)
from swarm.content.environment import (
    HOME,
    TEMPORARY,
    Kind,
)
from swarm.content.layout import find_root

#: Where libraries look for their settings and for details of the machine.
_SYSTEM: Final = re.compile(r"/(\.|(bin|dev|etc|lib\d*|opt|proc|run|sbin|sys|usr|var)(/|$))")
#: A drop-in's result may have the value of ``PATH``, which must then not seem to name a temporary file.
_SHARED_MEMORY: Final = "/dev/shm"  # noqa: S108 -- each sandbox has its own
#: The paths of ``pool.put``, in which a model's loader looks for optional files. The caller has no such paths.
_INPUTS: Final = "../inputs/"
#: The number of a command's arguments, and of the words in each, that may name files.
_MAX_WORDS: Final = 30
#: The number of removed temporary files that a report names.
_MAX_REMOVED: Final = 100
#: The number of the paths in libraries' caches that a report names.
_MAX_CACHE_PATHS: Final = 10
#: Code that has one of these names may use the mode or the times of a directory whose status it gets.
_DIRECTORY_FIELDS: Final = frozenset(
    {"S_IMODE", "filemode", "getctime", "getmtime", "st_ctime", "st_ctime_ns", "st_mode", "st_mtime", "st_mtime_ns"}
)


class Observer(Reporter):
    """The observer that wraps Python's functions."""

    def __init__(self, code: Path, view: View | None = None, in_place: InPlace | None = None) -> None:
        super().__init__(code, view, in_place)
        self._guard: Final = None if in_place is None else ImportGuard(in_place)
        self._network: Final = NetworkObserver()
        private = _SHARED_MEMORY if view and not view.prefix else self._private
        self._programs: Final = ProgramSearches(f"{private}/.programs")
        #: The last paths that ``tempfile`` has created since the previous report.
        self._temporary: Final[collections.deque[str]] = collections.deque(maxlen=_MAX_REMOVED)
        #: The last paths that libraries have missed in their caches since the previous successful call.
        self._cache_paths: Final[collections.deque[str]] = collections.deque(maxlen=_MAX_CACHE_PATHS)

    def install(self) -> None:
        if self._view is not None:
            self._view.install_hooks()
        super().install()
        globber = getattr(glob, "_StringGlobber", object)
        for name in ("lstat", "scandir"):  # Python 3.13 keeps the originals there
            if getattr(globber, name, None) is getattr(posix, name):
                setattr(globber, name, staticmethod(getattr(os, name)))

    @contextlib.contextmanager
    def watch_imports(self) -> Iterator[None]:
        try:
            yield
        finally:
            if self._guard is not None:
                self._guard.is_active = False

    def guard_imports(self) -> None:
        if self._guard is not None:
            self._guard.activate()

    def _watch_functions(self) -> list[Wrapper]:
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
        ]
        if is_isolated():
            wrappers += self._network.install()
        if self._view is not None or self._in_place is not None:
            wrappers += self._wrap_for_drop_ins()
        self._watch_globs()
        watch_method(subprocess.Popen, "__init__", self._note_command)
        return wrappers

    def _watch_globs(self) -> None:
        watch_method(Path, "glob", lambda path, pattern, **_: self._note_glob(None, pattern, root_dir=path))
        watch_method(Path, "rglob", lambda path, pattern, **_: self._note_glob(None, f"**/{pattern}", root_dir=path))

    def _wrap_for_drop_ins(self) -> list[Wrapper]:
        wrappers: list[Wrapper] = [Announcer(one, self._note_directory) for one in (os.chmod, os.utime)]
        wrappers.append(Announcer(os.fsencode, self._note_encoded))
        creators = (tempfile.mkdtemp, tempfile._mkstemp_inner)  # type: ignore[attr-defined]
        wrappers += [Wrapper(one, self._note_error, self._note_created) for one in creators]
        with contextlib.suppress(ImportError):  # Python may have been built without it
            wrappers.append(Announcer(importlib.import_module("_sqlite3").connect, self._note_database))
        return wrappers

    def _collect(self, *, has_failed: bool) -> list[tuple[str, str]]:
        for name in self._network.list_failures():
            self._add(Kind.NETWORK, name)
        for name in self._programs.list_missed():
            self._add(Kind.PROGRAM, name)
        return self._take_removed() + self._take_cache_paths(has_failed=has_failed)

    def _doubt(self, kind: Kind, name: str) -> None:
        """Do nothing, because this observer cannot stop a call."""

    def _take_removed(self) -> list[tuple[str, str]]:
        paths = [self._temporary.popleft() for _ in range(len(self._temporary))]
        # Unlike os.path.lexists(), a listing is not taken for a search that has failed.
        with contextlib.suppress(OSError):
            left = "/".join(self._list_directory(tempfile.tempdir)) if paths else ""  # a name may have been extended
            names = (name for directory, name in map(os.path.split, paths) if directory == tempfile.tempdir)
            return [encode_observation(Kind.REMOVED, name) for name in names if name not in left]
        return []

    def _take_cache_paths(self, *, has_failed: bool) -> list[tuple[str, str]]:
        """Return the missed paths in caches, apart from those that their libraries have then created."""
        paths = [path for path in list(self._cache_paths) if not posix.access(path, os.F_OK)]
        if not has_failed:
            self._cache_paths.clear()
        return [encode_observation(Kind.CACHE, self._shorten(path)) for path in paths]

    def _needs_program(self, frame: FrameType | None) -> bool:
        """Return whether some code's search for a program counts. Libraries probe for optional ones on import."""
        if frame is None or self._is_own(frame):
            return frame is not None
        return not probes_programs(frame)

    def _name_path(self, path: Any, *, is_missing: bool = False) -> str | None:
        """Return the name under which a search for a path is reported, or None if it is a library's own business."""
        frame = None if isinstance(path, int) or self._is_shared(os.fsdecode(path)) else find_caller()
        if frame is None or self._is_in_checkpoint(os.fsdecode(path)):
            return None
        name = self._shorten(os.path.abspath(os.fsdecode(path)))
        if self._is_own(frame):
            return name
        is_internal = get_package(frame) in ("importlib", "importlib_metadata", "inspect", "linecache", "swarm")
        is_system = _SYSTEM.match(name) and not (self._view and find_root(name, [self._view.layout.directory]))
        if is_missing and self._view and not is_internal and _is_in_conda_environment(os.fsdecode(path)):
            return name  # the caller may have added a file that no package has, such as a model
        if is_internal or is_system or name.startswith((f"{HOME}/.", TEMPORARY, _INPUTS, sys.prefix, sys.base_prefix)):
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
        if error.errno != errno.EROFS or self._counts[Kind.READ_ONLY] >= MAX_PER_DIRECTORY:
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
        if self._counts[pattern] > MAX_PER_DIRECTORY and "/" in name:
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
            from swarm.apps.functions.spellings import has_other_spelling

            name = self._view.layout.resolve(os.fsdecode(path))
            if self._is_shared(name) and has_other_spelling(name):
                self._add(Kind.SPELLING, name)

    def _note_access(self, is_allowed: bool, path: Any, *_args: Any, **_kwargs: Any) -> None:
        if not is_allowed:
            os.path.exists(path)

    def _note_open(self, _file: object, file: Any = None, mode: str = "r", *_args: Any, **_kwargs: Any) -> None:
        if "r" in mode or isinstance(file, int) or len(self._written) >= MAX_PER_DIRECTORY:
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
        for name in list_missing_imports(command, directory):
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

    def _note_status(self, status: os.stat_result, path: Any, **_kwargs: Any) -> None:
        if stat.S_ISDIR(status.st_mode) and not _DIRECTORY_FIELDS.isdisjoint(find_inquirer().f_code.co_names):
            self._note_directory(path)

    def _note_directory(self, path: Any, *_args: Any, **_kwargs: Any) -> None:
        if self._view is not None and self._is_own(find_inquirer()) and self._view.has_directory(path):
            self._note_attributes(path)


def _is_in_conda_environment(path: str) -> bool:
    """Return whether a path belongs to the caller's own interpreter, apart from its caches and conda's records."""
    if not path.startswith(f"{sys.prefix}/") or sys.prefix != sys.base_prefix:
        return False
    return "/__pycache__" not in path and "/conda-meta" not in path
