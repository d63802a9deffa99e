"""Forks that run no calls. They keep the program's objects as they were, and run code that must not affect it."""

from __future__ import annotations

import _thread
import contextlib
import gc
import operator
import os
import pickle
import re
import signal
import socket
import sys
import threading
import warnings
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any, Final, NamedTuple, NoReturn, cast

from swarm.system.platform.files import COUNTERS_BYTES, count_read_bytes, count_written_bytes, read_fields
from swarm.system.platform.resources import make_expendable

#: A fork sends this byte whenever it has used ``_HEARTBEAT_S`` of CPU time. No pickle starts with it.
_HEARTBEAT: Final = bytes([signal.SIGPROF])
_HEARTBEAT_S: Final = 0.01
#: A fork that is silent for this long is probably waiting for a thread that only the program has.
_SILENCE_S: Final = 3.0
#: The program may have restored the default action of SIGPIPE.
_NO_SIGNAL: Final = getattr(socket, "MSG_NOSIGNAL", 0)
_FORK_FILTER: Final = ("ignore", re.compile("This process .* is multi-threaded"), DeprecationWarning, None, 0)

#: The keepers that have not been reaped yet.
_keeper_pids: Final[set[int]] = set()
#: Reaping a keeper adds its writes, such as its heartbeats, to the kernel's count for this process.
_reaped: Final = SimpleNamespace(read_bytes=0, written_bytes=0, lock=threading.Lock())
os.register_at_fork(after_in_child=lambda: vars(_reaped).update(read_bytes=0, written_bytes=0, lock=threading.Lock()))


class Limits(NamedTuple):
    """The time for one request, and the memory that a fork may add to what it has inherited."""

    time_s: int
    memory_bytes: int


#: A digest keeps no pickle, so only a copy of the value would need more memory.
DIGEST_LIMITS: Final = Limits(time_s=30, memory_bytes=10**9)
#: ``make_expendable`` applies the limit that suits the machine.
SENDING_LIMITS: Final = Limits(time_s=600, memory_bytes=sys.maxsize)


class ForkFailed(Exception):
    """A fork has crashed, hung or exceeded a limit."""


class Fork:
    """The connection to a fork, which exits when that is closed."""

    def __init__(self, link: socket.socket) -> None:
        link.settimeout(_SILENCE_S)
        self._link: Final = link
        self._lock: Final = threading.Lock()

    def call(self, limits: Limits | None, function: Callable[..., Any], *args: object) -> Any:
        """Return ``function(subject, *args)`` from the fork, or raise ``ForkFailed``."""
        try:
            with self._lock, self._link.makefile("rb") as file:
                self._link.sendall(b"." + pickle.dumps((limits, function, args)), _NO_SIGNAL)
                while file.peek(1)[:1] == _HEARTBEAT:
                    file.read(1)
                return pickle.load(file)  # noqa: S301 -- the program's own
        except (EOFError, OSError, pickle.UnpicklingError) as exc:
            self.close()
            raise ForkFailed from exc
        except BaseException:
            self.close()  # the next request would get this one's answer
            raise

    def branch(self) -> Fork:
        """Return a fork of the fork. If that cannot be created, its calls fail."""
        link, other_end = socket.socketpair()
        with self._lock, other_end, contextlib.suppress(OSError):
            self._link.send(b"", _NO_SIGNAL)  # send_fds() ignores that flag
            socket.send_fds(self._link, [b"."], [other_end.fileno()])
        return Fork(link)

    def close(self) -> None:
        self._link.close()

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        self._link.close()
        if not is_finalizing():  # this module's globals may be gone by then
            self.close()


class Keeper(Fork):
    """A fork of the program. Closing it also ends its branches.

    Args:
        subject: The first argument of the functions that it calls.
    """

    def __init__(self, subject: object) -> None:
        self._pid = 0
        link, other_end = socket.socketpair()
        super().__init__(link)
        with other_end, contextlib.suppress(OSError, RuntimeError):  # its calls then fail
            self._pid = _fork()
            if not self._pid:
                _serve(other_end, subject)
            _keeper_pids.add(self._pid)
            os.setpgid(self._pid, self._pid)

    def close(self) -> None:
        pid, self._pid = self._pid, 0
        with contextlib.suppress(OSError, RuntimeError):  # the program has reaped it, or Python is exiting
            if pid and os.waitpid(pid, os.WNOHANG) == (0, 0):
                counts = _read_counts(pid)
                os.killpg(pid, signal.SIGKILL)
                # Freeing its memory takes some milliseconds.
                _thread.start_new_thread(_reap, (pid, *counts))
            else:
                _keeper_pids.discard(pid)
        super().close()


def call_in_fork(function: Callable[[], Any], limits: Limits) -> Any:
    """Return a function's result from a new fork of this process, or raise ``ForkFailed``."""
    with contextlib.closing(Keeper(function)) as fork:
        return fork.call(limits, operator.call)


def is_keeper(pid: int) -> bool:
    return pid in _keeper_pids


def count_without_keepers() -> float:
    """Return ``count_written_bytes()`` without the writes of keepers, which are no call's outputs."""
    with _reaped.lock:
        return float(count_written_bytes() - _reaped.written_bytes)


def count_read_without_keepers() -> float:
    with _reaped.lock:
        return float(count_read_bytes() - _reaped.read_bytes)


@contextlib.contextmanager
def ignore_fork_warning() -> Iterator[None]:
    """Allow a fork beside the drop-ins' threads. From Python 3.15, ``-W error`` makes its warning an exception.

    ``catch_warnings`` would undo the changes of other threads, and would never end in a process of a pool.
    """
    cast(list[object], warnings.filters).insert(0, _FORK_FILTER)
    try:
        yield
    finally:
        _remove_fork_filter()


def _remove_fork_filter() -> None:
    with contextlib.suppress(ValueError):
        cast(list[object], warnings.filters).remove(_FORK_FILTER)


os.register_at_fork(after_in_child=_remove_fork_filter)


def _fork() -> int:
    """Fork, and discount what Python 3.12 and later read to count this process's threads."""
    before_bytes = count_read_without_keepers()
    with ignore_fork_warning():
        pid = os.fork()
    if pid and (read_bytes := count_read_without_keepers() - before_bytes) > 0:  # it is NaN if the system does not tell
        _reaped.read_bytes += read_bytes + COUNTERS_BYTES
    return pid


def _read_counts(pid: int) -> tuple[int, int]:
    """Return the bytes that a process has read and written."""
    try:
        fields = read_fields(f"/proc/{pid}/io")
        _reaped.read_bytes += len(b" ".join(fields)) + 1  # no call has read this file
        return int(fields[1]), int(fields[3])
    except (OSError, ValueError, IndexError):  # only Linux tells
        return 0, 0


def _reap(pid: int, read_bytes: int, written_bytes: int) -> None:
    with contextlib.suppress(ChildProcessError):
        if sys.platform == "linux":
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)  # a count need not wait for this
        with _reaped.lock:
            os.waitpid(pid, 0)
            _reaped.read_bytes += read_bytes
            _reaped.written_bytes += written_bytes
    _keeper_pids.discard(pid)


def _serve(link: socket.socket, subject: object) -> NoReturn:
    try:
        _detach(link)
        while True:
            _, descriptors, _, _ = socket.recv_fds(link, 1, 1)
            if not descriptors:
                _answer(link, subject)
            elif os.fork():
                os.close(descriptors[0])
            else:
                _serve(socket.socket(fileno=descriptors[0]), subject)
    finally:
        os._exit(0)


def _detach(link: socket.socket) -> None:
    """Keep this process from running the program's finalisers and handlers, and from using its files and pipes."""
    gc.freeze()
    for number in signal.Signals:
        if callable(signal.getsignal(number)):  # a batch system may ask every process to save a checkpoint
            signal.signal(number, signal.SIG_IGN)
    for number in (signal.SIGALRM, signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    signal.signal(signal.SIGPROF, lambda *_: None)
    null = os.open(os.devnull, os.O_WRONLY)  # reading must fail, instead of finding an empty file
    for descriptor in set(map(int, os.listdir("/dev/fd"))) - {link.fileno()}:
        os.dup2(null, descriptor)
    link.settimeout(0)  # the next call requires that
    signal.set_wakeup_fd(link.fileno())
    link.settimeout(None)


def _answer(link: socket.socket, subject: object) -> None:
    with link.makefile("rwb") as file:
        signal.setitimer(signal.ITIMER_PROF, _HEARTBEAT_S, _HEARTBEAT_S)
        limits, function, args = pickle.load(file)  # noqa: S301 -- the program's own
        if limits is not None:
            make_expendable(limits.memory_bytes)
            signal.alarm(limits.time_s)
        answer = function(subject, *args)
        signal.alarm(0)
        signal.setitimer(signal.ITIMER_PROF, 0)
        pickle.dump(answer, file)
