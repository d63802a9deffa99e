"""The early notice for a program whose parallel work no pool does: threads, ``Process`` objects or a notebook.

It is given when the work starts, because a timer's thread would be visible to the program and to its forks.
"""

from __future__ import annotations

import contextlib
import multiprocessing.process
import re
import sys
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

from swarm.apps.functions.wrappers import get_package, iter_frames, watch_method
from swarm.apps.programs.counts import POOLS
from swarm.apps.programs.guest.layers import is_child
from swarm.apps.programs.notices import NOTICES
from swarm.apps.programs.pickles.own_modules import is_own
from swarm.apps.programs.placement import LAUNCH

#: A single thread or process is usually a helper, such as a logger.
_MIN_STARTED: Final = 2
#: These start threads and processes on behalf of their callers.
_INTERMEDIARIES: Final = frozenset({"concurrent", "multiprocess", "multiprocessing", "threading"})
#: Source code that matches this may create a pool later, or let a library do so.
_POOL_HINT: Final = rb"(?<!Thread)Pool|joblib|loky|pathos|p_tqdm|process_map|n_jobs|\bworkers *="
_REMEDY: Final = "Workers run only the calls of process pools, such as multiprocessing.Pool and ProcessPoolExecutor."
_KERNEL_NOTICE: Final = (
    "The notebook's pools run on this machine, because its kernel is another process.\n"
    "To use workers, import a drop-in there: from swarm import ProcessPoolExecutor"
)

#: ``is_explained`` says that the user has been told why workers get nothing.
STARTS: Final = SimpleNamespace(threads=0, processes=0, is_decided=False, is_explained=False)


def watch_starts() -> None:
    watch_method(threading.Thread, "start", _note_thread)
    watch_processes(multiprocessing.process)


def watch_processes(module: Any) -> None:
    watch_method(module.BaseProcess, "start", _note_process)


def watch_kernels(launcher: Any) -> None:
    """Watch the module ``jupyter_client.launcher``, with which Jupyter, nbconvert and papermill start kernels."""
    watch_method(launcher, "launch_kernel", lambda *_args, **_kwargs: _explain(_KERNEL_NOTICE))


def _note_thread(thread: threading.Thread) -> None:
    if STARTS.is_decided or POOLS.count or isinstance(thread, threading.Timer):
        return
    starter = _find_starter()
    is_for_pool = type(thread).__module__ == "concurrent.futures.process" or thread.name == "QueueFeederThread"
    if not is_for_pool and _is_program(starter):
        STARTS.threads += 1
        if STARTS.threads >= _MIN_STARTED:
            _decide("threads", starter)


def _note_process(process: Any) -> None:
    if STARTS.is_decided or POOLS.count:
        return
    package = str(getattr(getattr(process, "_target", None), "__module__", None)).partition(".")[0]
    starter = _find_starter()
    if package not in _INTERMEDIARIES and starter.partition(".")[0] not in ("joblib", "loky", "swarm"):
        STARTS.processes += 1
        if STARTS.processes >= _MIN_STARTED:
            _decide("Process objects", starter)


def _find_starter() -> str:
    """Return the name of the module that is starting a thread or a process."""
    frames = (frame for frame in iter_frames() if frame.f_globals is not globals())
    starter = next((frame for frame in frames if get_package(frame) not in _INTERMEDIARIES), None)
    return "" if starter is None else str(starter.f_globals.get("__name__"))


def _is_program(module: str) -> bool:
    """Return whether a module is the program's own, or in the package that an installed command or -m runs."""
    main = vars(sys.modules["__main__"])
    package = main.get("__package__") or getattr(main.get("main"), "__module__", None) or "__main__"
    return is_own(module) or module.partition(".")[0] == str(package).partition(".")[0]


def _decide(kind: str, starter: str) -> None:
    STARTS.is_decided = True
    names = [name for name in list(sys.modules) if name == starter or _is_program(name)]
    if not any(map(_may_use_pool, names)):
        _explain(f"The program's {kind} run on this machine. {_REMEDY}")


def _may_use_pool(module: str) -> bool:
    with contextlib.suppress(AttributeError, KeyError, OSError, TypeError):
        return re.search(_POOL_HINT, Path(vars(sys.modules[module])["__file__"]).read_bytes()) is not None
    return module == "__main__"  # its source is unknown


def _explain(notice: str) -> None:
    if not (LAUNCH.is_local or is_child()):
        STARTS.is_decided = True
        STARTS.is_explained = True
        NOTICES.add(notice)
