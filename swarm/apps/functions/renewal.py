"""The reuse of a sandbox by the successive pools of one program.

The sandbox's first process becomes its keeper. It only imports, and forks a process for each job. When the worker sends
``RENEW_SIGNAL``, the keeper kills all other processes, removes their files, and forks again. If anything is left of the
earlier job, the keeper exits instead, and the worker starts a new sandbox.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import marshal
import mmap
import os
import posix  # the observer has wrapped the functions of os
import signal
import stat
import sys
import time
from pathlib import Path
from typing import Final

from swarm.apps.functions.unshared import read_mounts
from swarm.apps.functions.view import View
from swarm.content.layout import CODE_LAYER, SNAPSHOT_LAYER, UPPER_LAYER
from swarm.system.platform.processes import (
    AUTOGROUP_INTERVAL_S,
    SIGNAL_BASE,
    is_fork_safe,
    lower_priority,
    set_session_niceness,
)

#: The worker sets this for a sandbox that needs a keeper.
RENEWABLE_VARIABLE: Final = "SWARM_RENEWABLE"
#: pandas loads PyArrow, whose allocator would start a thread. The forks of a standard pool lack that too.
KEEPER_VARIABLES: Final = {RENEWABLE_VARIABLE: "1", "JE_ARROW_MALLOC_CONF": "background_thread:false"}
#: It ends a process that has not become a keeper.
RENEW_SIGNAL: Final = signal.SIGUSR2
#: The packages that a keeper imports once a job has. Others may open connections, or seed generators of their own.
WARM_PACKAGES: Final = frozenset({"joblib", "numpy", "pandas", "scipy", "sklearn"})
#: The first process of a sandbox is bubblewrap's own.
_INIT_PID: Final = 1
_SCRATCH: Final = ("/tmp", "/dev/shm")  # noqa: S108 -- each sandbox has its own
_MAX_NOTE_BYTES: Final = 4_000_000


def fork_for_each_job(connection: int, view: View | None, niceness: int) -> None:
    """Become the keeper, and return in each job's process. A process that cannot be a keeper returns at once.

    Args:
        connection: The socket to the worker, which other forks lose.
        view: The sandbox's files, if they have the caller's layout.
        niceness: That of the session, which a keeper must set without the thread of ``lower_priority``.
    """
    if os.getppid() != _INIT_PID or not is_fork_safe():
        lower_priority(niceness)
        return
    imports = _Imports(view)
    files = _Files()
    spare = os.dup(connection)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # a call may signal its whole group
    gc.freeze()  # a collection in the fork would copy every page
    while pid := os.fork():
        _wait_for_renewal(pid, niceness)
        _kill_others(pid)
        if _has_ipc_objects() or not files.restore():
            os._exit(1)
        if imports.repeat():
            files = _Files()
            gc.freeze()
        if not is_fork_safe():
            os._exit(1)
        for descriptor in range(3):  # all processes share this flag, and some programs leave it changed
            os.set_blocking(descriptor, True)
    os.dup2(spare, connection, inheritable=False)
    os.close(spare)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    imports.start_job()


def _wait_for_renewal(pid: int, niceness: int) -> None:
    """Wait for the worker's signal. If the job's process ends first, exit as it has."""
    signals = {signal.SIGCHLD, RENEW_SIGNAL}
    while True:
        if set_session_niceness(niceness):
            received = signal.sigwaitinfo(signals)
        elif early := signal.sigtimedwait(signals, AUTOGROUP_INTERVAL_S):
            received = early
        else:
            continue
        if received.si_signo == RENEW_SIGNAL and not received.si_pid:  # the sender is outside of the sandbox
            return
        ended, status = os.waitpid(pid, os.WNOHANG)
        if ended:
            code = os.waitstatus_to_exitcode(status)
            os._exit(code if code >= 0 else SIGNAL_BASE - code)


def _kill_others(pid: int) -> None:
    """Kill the job's process and whatever it has started. The signal reaches only this sandbox's PID namespace."""
    os.kill(-1, signal.SIGKILL)
    os.waitpid(pid, 0)
    with contextlib.suppress(ProcessLookupError):  # none is left
        while True:
            os.kill(-1, signal.SIGKILL)
            time.sleep(0.001)


def _has_ipc_objects() -> bool:
    """Return whether System V's shared memory, queues or semaphores exist. Each table has one line of headings."""
    tables = (f"/proc/sysvipc/{name}" for name in ("msg", "sem", "shm"))
    return any(posix.access(table, os.R_OK) and Path(table).read_bytes().count(b"\n") > 1 for table in tables)


class _Imports:
    """The modules of ``WARM_PACKAGES`` that a job has imported before its initializer and its first call.

    The program has imported those too, so the processes of a standard pool would inherit them.
    """

    def __init__(self, view: View | None) -> None:
        self._view: Final = view
        #: A job's process writes to this memory, and the keeper reads it.
        self._note: Final = mmap.mmap(-1, _MAX_NOTE_BYTES)

    def start_job(self) -> None:
        if random := sys.modules.get("numpy.random"):  # each job would otherwise draw the same numbers
            random.seed()
        if self._view is not None:
            self._view.on_first_import = self._record

    def repeat(self) -> bool:
        """Import the modules in the keeper, with the program's variables. Return whether any was new."""
        if self._view is None or not self._note[0]:
            return False
        names, variables = marshal.loads(self._note)  # noqa: S302 -- the sandbox has written it
        self._note[0] = 0
        if not (names := [name for name in names if name not in sys.modules]):
            return False
        os.environb.update(variables)
        with self._view.discard_changes():
            for name in names:
                importlib.import_module(name)
        return True

    def _record(self) -> None:
        names = [
            name
            for name, module in list(sys.modules.items())
            if name.partition(".")[0] in WARM_PACKAGES and _is_installed(module, name)
        ]
        note = marshal.dumps((names, posix.environ))  # the observer watches os.environ, whose data this is
        if names and len(note) <= _MAX_NOTE_BYTES and is_fork_safe():
            self._note[: len(note)] = note


def _is_installed(module: object, name: str) -> bool:
    """Return whether a module comes from the environment, and has that name."""
    spec = getattr(module, "__spec__", None)
    return spec is not None and spec.name == name and str(spec.origin).startswith(f"{sys.prefix}/")


class _Files:
    """The sandbox's writable files, as they are before a job."""

    def __init__(self) -> None:
        self._upper: Final = UPPER_LAYER if posix.access(UPPER_LAYER, os.F_OK) else ""
        self._mount_points: Final = set(read_mounts())
        self._stamps: Final = self._list_stamps()

    def restore(self) -> bool:
        """Remove the new files, and return whether the others are unchanged."""
        stamps = self._list_stamps()
        if not self._stamps.items() <= stamps.items():
            return False
        for path in sorted(stamps.keys() - self._stamps.keys(), reverse=True):
            mode = stamps[path][0]
            lower_mode = _read_mode(CODE_LAYER + path) or _read_mode(SNAPSHOT_LAYER + path)
            if not lower_mode:
                (posix.rmdir if stat.S_ISDIR(mode) else posix.unlink)(path)
            elif mode != lower_mode or not stat.S_ISDIR(mode) or self._is_opaque(path):
                return False
        return True

    def _is_opaque(self, directory: str) -> bool:
        return "user.overlay.opaque" in os.listxattr(self._upper + directory)

    def _list_stamps(self) -> dict[str, tuple[int, ...]]:
        """Return a value that changes with each path. The bytecode of the program's modules may stay."""
        stamps: dict[str, tuple[int, ...]] = {}
        pending = [(self._upper, ""), *(("", path) for path in _SCRATCH if path in self._mount_points)]
        while pending:
            layer, path = pending.pop()
            status = posix.lstat(layer + path or "/")
            stamps[path] = (status.st_mode, status.st_ino)
            if not stat.S_ISDIR(status.st_mode):
                stamps[path] += (status.st_size, status.st_mtime_ns, status.st_ctime_ns)
                continue
            for name in posix.listdir(layer + path or "/"):
                is_bytecode = name == "__pycache__" and _read_mode(CODE_LAYER + path)
                if not is_bytecode and f"{path}/{name}" not in self._mount_points:
                    pending.append((layer, f"{path}/{name}"))
        return stamps


def _read_mode(path: str) -> int:
    """Return a file's type and permissions, or 0 if it does not exist."""
    try:
        return posix.lstat(path).st_mode
    except (FileNotFoundError, NotADirectoryError):
        return 0
