"""A process's clock, priority, name and lifetime. It imports nothing of ours, so a launcher can run it by its path."""

from __future__ import annotations

import contextlib
import functools
import mmap
import os
import signal
import sys
import threading
import time
from pathlib import Path
from typing import Final

if sys.platform != "win32":
    import fcntl

_IS_LINUX: Final = sys.platform == "linux"
#: Linux accepts one unprivileged change to an autogroup per this interval, across the whole system.
AUTOGROUP_INTERVAL_S: Final = 0.1
#: A shell, and bubblewrap, add the number of a fatal signal to this.
SIGNAL_BASE: Final = 128
_PARENT_CHECK_INTERVAL_S: Final = 0.2
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NAME: Final = 15
_PF_FORKNOEXEC: Final = 0x40
_IMPORTED_NS: Final = time.time_ns()


def boottime() -> float:
    """Return the seconds since boot, unaffected by changes to the system time.

    Unlike ``time.monotonic``, this includes time spent suspended. A laptop that wakes up must not continue tasks that
    have since been reassigned.
    """
    if sys.platform == "win32":
        return time.monotonic()  # it keeps running during sleep
    # On macOS, CLOCK_MONOTONIC keeps running during sleep.
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


@functools.cache
def read_start_time_ns() -> int:
    """Return the Unix time at which this process started, or a little less. Elsewhere than on Linux, it is a guess."""
    try:
        ticks = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[19])
    except OSError:
        return _IMPORTED_NS
    return time.time_ns() - int((boottime() - ticks / os.sysconf("SC_CLK_TCK")) * 1e9)


def identify_boot() -> str:
    """Return a text that differs between running hosts and containers, whatever their names. It is empty on macOS."""
    try:
        return f"{Path('/proc/sys/kernel/random/boot_id').read_text().strip()} {os.readlink('/proc/self/ns/uts')}"
    except OSError:
        return ""


def supports_fork() -> bool:
    """Return whether a new interpreter can be forked. On macOS, the system libraries start threads."""
    return _IS_LINUX


def is_fork_safe() -> bool:
    """Return whether this process has no other thread, not even in a C library."""
    with contextlib.suppress(OSError):  # /proc is not mounted
        return supports_fork() and len(os.listdir("/proc/self/task")) == 1
    return False


def is_executable_memory_denied() -> bool:
    """Return whether this process and its children may not generate code, as with ``MemoryDenyWriteExecute``."""
    if not _IS_LINUX:  # macOS grants this per program
        return False
    try:
        mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE, mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC).close()
    except PermissionError:
        return True
    return False


def lower_priority(niceness: int, *, retries: bool = True) -> None:
    """Raise the niceness of this process, which must have its own session, and of its future descendants.

    Linux can share the CPU equally among sessions (see "The autogroup feature" in sched(7)). A process's niceness then
    counts only within its session, so the session gets it too. Linux may refuse that for a while. With
    ``retries``, a thread then tries again.
    """
    niceness = max(niceness, os.getpriority(os.PRIO_PROCESS, 0))
    os.setpriority(os.PRIO_PROCESS, 0, niceness)
    if _IS_LINUX and not set_session_niceness(niceness) and retries:
        threading.Thread(target=_retry_session_niceness, args=(niceness,), name="autogroup", daemon=True).start()


def set_session_niceness(niceness: int) -> bool:
    """Set the niceness of this process's session, and return False if that must be tried again."""
    try:
        with open("/proc/self/autogroup", "r+b", buffering=0) as file:
            if not file.read().endswith(b" nice %d\n" % niceness):
                os.write(file.fileno(), b"%d" % niceness)
    except OSError as exc:  # the kernel may lack the feature
        return not isinstance(exc, BlockingIOError)
    return True


def _retry_session_niceness(niceness: int) -> None:
    while not set_session_niceness(niceness):
        time.sleep(AUTOGROUP_INTERVAL_S)


def schedule_as_batch(pid: int) -> None:
    """Stop a process from preempting others when it wakes up, if the system allows it."""
    if hasattr(os, "SCHED_BATCH"):
        with contextlib.suppress(OSError):
            os.sched_setscheduler(pid, os.SCHED_BATCH, os.sched_param(0))


def set_process_name(name: str) -> None:
    """Set the name that ``top`` shows for this process, if the system allows it."""
    if _IS_LINUX:
        _prctl(_PR_SET_NAME, name.encode())


def exit_with_parent(parent_pid: int) -> None:
    """Kill this process when its parent exits, for any reason.

    On Linux, this happens as soon as the *thread* that started the process exits.
    """
    if _IS_LINUX:
        _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() == parent_pid:
            return
    threading.Thread(target=_watch_parent, args=(parent_pid,), name="parent-watch", daemon=True).start()


def kill_group_on_close(pipe: int) -> None:
    """Kill this process's group when the write end of a pipe closes, as it does when its owner exits for any reason."""
    os.set_inheritable(pipe, False)
    if _IS_LINUX:  # the kernel sends the signal, so this works even while a C extension holds the GIL
        with contextlib.suppress(OSError):  # a sandbox may not support it
            fcntl.fcntl(pipe, fcntl.F_SETOWN, -os.getpgrp())
            fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)
            with contextlib.suppress(BlockingIOError):
                _watch_pipe(pipe)  # it may have closed already
            return
    threading.Thread(target=_watch_pipe, args=(pipe,), name="parent-watch", daemon=True).start()


def _watch_pipe(pipe: int) -> None:
    os.read(pipe, 1)
    os.killpg(0, signal.SIGKILL)


def _watch_parent(parent_pid: int) -> None:
    while os.getppid() == parent_pid:
        time.sleep(_PARENT_CHECK_INTERVAL_S)
    os.kill(os.getpid(), signal.SIGKILL)


def _prctl(option: int, value: int | bytes) -> None:
    import ctypes

    ctypes.CDLL(None).prctl(option, value)


def is_forked() -> bool:
    """Return whether this process may be a fork that has not started another program."""
    try:
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return True
    return bool(int(fields[6]) & _PF_FORKNOEXEC)
