"""The preparation of a child process for the modules of a bundle, and advice on what such code does not have."""

from __future__ import annotations

import errno
import functools
import json
import os
import posix
import shutil
import socket
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import Executor
from importlib import import_module
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NoReturn

import msgspec

import swarm
from swarm.apps.functions.in_place import IN_PLACE_VARIABLE, InPlace
from swarm.apps.functions.reporter import CallWatcher, Reporter
from swarm.apps.functions.view import View
from swarm.apps.functions.zones import TimeZone, apply_zone
from swarm.content.layout import PREFIX_VARIABLE, SOCKET_FILE, Layout, read_layout
from swarm.content.signed_pickles import KEY_VARIABLE
from swarm.errors import ConfigurationError

#: The directory of a bundle that is first on the function's ``sys.path``.
CODE_DIRECTORY: Final = "code"
#: The program's command line, which a bundle has only if its code reads that.
ARGUMENTS_FILE: Final = "arguments.json"
#: The time zone of a program that uses ``swarm.Pool``. A drop-in sends it with its other settings.
ZONE_FILE: Final = "zone.json"
NETWORK_REMEDY: Final = "Sent code has no network, unless the worker grants it. Download first, and pass the data."
_MAX_CAUSES: Final = 10
_STANDARD_MODULES: Final = {
    "swarm.apps.programs.executor": "concurrent.futures",
    "swarm.multiprocessing": "multiprocessing",
    "swarm.joblib": "swarm.apps.programs",
}

_views: Final[list[View]] = []
_in_place: Final[list[InPlace]] = []
_result_keys: Final = [""]
_watchers: Final = [CallWatcher()]


class _Pool(Executor):
    """A pool that a module can create, but not use."""

    def __init__(self, *_args: Any, **_kwargs: Any) -> None:
        pass

    def submit(self, *_args: Any, **_kwargs: Any) -> NoReturn:
        _refuse()

    put = submit


class _StandardPools:
    """An import hook that gives the standard pools in place of the drop-ins, so that they stay on this worker."""

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in _STANDARD_MODULES else None  # type: ignore[arg-type]

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(_STANDARD_MODULES[module.__name__])


def get_view() -> View | None:
    """Return the view of this process's files, if it has its caller's layout."""
    return _views[0] if _views else None


def get_in_place() -> InPlace | None:
    """Return this process's files, if they are the caller's own."""
    return _in_place[0] if _in_place else None


def get_result_key() -> str:
    """Return the key with which to sign pickled results. It is empty unless the caller trusts this host."""
    return _result_keys[0]


def get_watcher() -> CallWatcher:
    return _watchers[0]


def install_observer(directory: Path, *, is_drop_in: bool) -> Reporter:
    """Begin to observe the code of a bundle that this process has entered."""
    observer = _create_observer(directory / CODE_DIRECTORY, is_drop_in=is_drop_in)
    observer.install()
    _watchers[0] = observer
    return observer


@functools.cache
def can_supervise() -> bool:
    """Return whether this process can start a supervisor."""
    if sys.platform != "linux":
        return False
    try:
        from swarm.apps.functions.supervisor import client
    except ImportError:  # Python may have been built without ctypes
        return False
    return client.can_supervise()


def _create_observer(code: Path, *, is_drop_in: bool) -> Reporter:
    if not can_supervise():
        from swarm.apps.functions.observer import Observer

        return Observer(code, get_view(), get_in_place())
    if is_drop_in:
        from swarm.apps.functions.supervised import SupervisedObserver

        return SupervisedObserver(code, get_view(), get_in_place())
    from swarm.apps.functions.pool_observer import PoolObserver

    return PoolObserver(code)


def _create_view(directory: Path, layout: Layout, prefix: str) -> View:
    if (directory / SOCKET_FILE).exists() and can_supervise():
        from swarm.apps.functions.fetching.view import FetchingView

        return FetchingView(layout, prefix, get_result_key())
    return View(layout, prefix)


def enter_bundle(directory: Path) -> None:
    """Make this process look like the program that has sent a bundle."""
    os.chdir(directory / CODE_DIRECTORY)
    sys.path.insert(0, str(directory / CODE_DIRECTORY))
    _result_keys[0] = os.environ.pop(KEY_VARIABLE, "")
    layout = read_layout(directory)
    if layout is not None and IN_PLACE_VARIABLE in os.environ:
        _in_place.append(InPlace(layout, directory / CODE_DIRECTORY))
    elif layout is not None:
        prefix = os.environ.pop(PREFIX_VARIABLE, "")
        _views.append(_create_view(directory, layout, prefix and os.path.realpath(prefix)))
        sys.path[:0] = _views[0].layout.code
        os.rename = posix.rename = _move_across_layers(os.rename)
        os.replace = posix.replace = _move_across_layers(os.replace)
    if layout is not None:  # they would name the directories of the worker's login, and shells examine both
        os.environ["PWD"] = os.getcwd()
        os.environ.pop("OLDPWD", None)
    file = directory / ARGUMENTS_FILE
    sys.argv = json.loads(file.read_bytes()) if file.is_file() else [""]
    if (directory / ZONE_FILE).is_file():
        apply_zone(msgspec.json.decode((directory / ZONE_FILE).read_bytes(), type=TimeZone))
    # A script imports these for its main block. The sandbox does not have the packages that they need.
    vars(swarm).update(Pool=_Pool, crawl=_refuse, acrawl=_refuse)
    sys.meta_path.insert(0, _StandardPools())


def _move_across_layers(rename: Callable[..., None]) -> Any:
    """Make a function copy a directory of a lower layer, which an overlay refuses to rename."""

    @functools.wraps(rename, assigned=("__name__", "__qualname__", "__doc__"))
    def move(src: Any, dst: Any, **descriptors: int | None) -> None:
        try:
            rename(src, dst, **descriptors)
        except OSError as exc:
            if exc.errno != errno.EXDEV or descriptors or not os.path.isdir(src):
                raise
            if os.path.lexists(dst):
                os.rmdir(dst)
            shutil.copytree(src, dst, symlinks=True)
            shutil.rmtree(src)

    move.__module__ = "os"
    return move


def add_remedy(error: BaseException) -> None:
    """Add a note to an exception if it, or one of its causes, is typical of code that expects its own machine."""
    if not _in_place and (remedy := next(filter(None, map(_find_remedy, _iter_causes(error))), None)):
        error.add_note(remedy)


def is_missing_from_lock(error: BaseException) -> bool:
    """Return whether an exception comes from a package that every worker lacks, so that a retry is useless."""
    names = (str(cause.name) for cause in _iter_causes(error) if isinstance(cause, ModuleNotFoundError))
    return any(name.partition(".")[0] not in sys.stdlib_module_names for name in names)


def _iter_causes(error: BaseException | None) -> Iterator[BaseException]:
    for _ in range(_MAX_CAUSES):
        if error is None:
            return
        yield error
        error = error.__cause__ or error.__context__


def _find_remedy(error: BaseException) -> str | None:
    if isinstance(error, OSError) and error.errno == errno.EROFS:
        return "Sent code can write only temporary files. Return the content, or with swarm.Pool, a swarm.File(path)."
    if isinstance(error, OSError) and error.errno == errno.ENOSPC:
        return "A call's files are kept in its worker's memory until it ends. Write less in each call."
    if isinstance(error, socket.gaierror) or (isinstance(error, OSError) and error.errno == errno.ENETUNREACH):
        return NETWORK_REMEDY
    return None


def names_temporary_file(record: bytes) -> bool:
    """Return whether a result has the path of a file that only this process can see."""
    directory = os.fsencode(tempfile.gettempdir())
    if directory not in record or not os.path.isdir(directory):
        return False
    return any(os.path.join(directory, name) in record for name in os.listdir(directory))


def _refuse(*_args: Any, **_kwargs: Any) -> NoReturn:
    raise ConfigurationError(
        "code that was sent to a worker cannot use the swarm itself",
        hint='move the use of the pool under: if __name__ == "__main__":',
    )
