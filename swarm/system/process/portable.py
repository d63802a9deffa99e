"""The operations on files, sockets and processes that a worker needs, and that differ between Unix and Windows."""

from __future__ import annotations

import contextlib
import errno
import os
import select
import signal
import socket
import stat
import sys
import time
from collections.abc import Callable, Iterator
from typing import IO, Any, Final

IS_WINDOWS: Final = sys.platform == "win32"

if sys.platform == "win32":
    from swarm.system.process import windows

    #: A flag of ``os.open`` for files in a private directory. Without it, Windows would convert line endings.
    OPEN_EXACTLY: Final = os.O_BINARY
    OPEN_WITHOUT_WAITING: Final = 0
    CONNECTION_IN_PROGRESS: Final = errno.WSAEWOULDBLOCK
    #: The signal for a terminal that has closed. Windows sends it at Ctrl-Break, too.
    HANGUP_SIGNAL: Final = signal.SIGBREAK
else:
    import fcntl

    OPEN_EXACTLY: Final = os.O_NOFOLLOW
    OPEN_WITHOUT_WAITING: Final = os.O_NONBLOCK
    CONNECTION_IN_PROGRESS: Final = errno.EINPROGRESS
    HANGUP_SIGNAL: Final = signal.SIGHUP

#: A batch scheduler or a shutdown sends these to every process, in any order.
STOP_SIGNALS: Final = (signal.SIGTERM, HANGUP_SIGNAL)
_PRIVATE_DIRECTORY: Final = 0o700
#: The errors of a file system without ``F_FULLFSYNC``, such as a network share.
_UNSUPPORTED_ERRNOS: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)
#: The pauses between attempts to change a file that is open, for example in a virus scanner.
_SHARING_DELAYS_S: Final = (0.001, 0.01, 0.05, 0.1, 0.3, 0.5, 1.0)


# Files


def lock_file(file: IO[Any] | int, *, is_shared: bool = False, waits: bool = False) -> bool:
    """Lock an open file until it is closed, and return whether that has succeeded.

    Raises:
        OSError: The file system has no locks.
    """
    descriptor = file if isinstance(file, int) else file.fileno()
    if sys.platform == "win32":
        return windows.lock(descriptor, is_shared=is_shared, waits=waits)
    operation = fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX
    try:
        fcntl.flock(descriptor, operation if waits else operation | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def unlock_file(file: IO[Any]) -> None:
    """Release a lock. Closing the file is not enough if the process has forked."""
    if sys.platform == "win32":
        windows.unlock(file.fileno())
    else:
        fcntl.flock(file, fcntl.LOCK_UN)


def read_range(path: os.PathLike[str] | str, start: int, size_bytes: int) -> bytes:
    """Return a part of a file, which is shorter if the file ends."""
    if sys.platform == "win32":
        with open(path, "rb") as file:
            file.seek(start)
            return file.read(size_bytes)
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.pread(descriptor, size_bytes, start)
    finally:
        os.close(descriptor)


def sync_file(descriptor: int) -> None:
    """Make a file's contents survive a power failure. On macOS, ``fsync`` leaves them in the drive's cache."""
    if sys.platform != "win32" and hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as exc:
            if exc.errno not in _UNSUPPORTED_ERRNOS:
                raise
        else:
            return
    os.fsync(descriptor)


def sync_directory(directory: os.PathLike[str]) -> None:
    """Make a directory's entries survive a power failure. Windows cannot open one, and relies on NTFS's journal."""
    if sys.platform == "win32":
        return
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def replace_file(source: os.PathLike[str] | str, target: os.PathLike[str] | str) -> None:
    _retry_while_open(lambda: os.replace(source, target))


def delete_file(path: os.PathLike[str] | str) -> None:
    """Delete a file if it exists."""
    with contextlib.suppress(FileNotFoundError):
        _retry_while_open(lambda: os.unlink(path))


def _retry_while_open(change: Callable[[], None]) -> None:
    """Replace or delete a file. Windows refuses while any process has it open."""
    if sys.platform == "win32":
        for delay_s in _SHARING_DELAYS_S:
            with contextlib.suppress(PermissionError):
                return change()
            time.sleep(delay_s)
    return change()


def make_directory_private(directory: os.PathLike[str]) -> None:
    if sys.platform == "win32":
        windows.restrict_to_user(directory)
    elif stat.S_IMODE(os.stat(directory).st_mode) != _PRIVATE_DIRECTORY:
        os.chmod(directory, _PRIVATE_DIRECTORY)


def make_new_file_private(path: str) -> None:
    """Deny other users access to a file that was created with mode 0600. Windows ignores that mode."""
    if sys.platform == "win32":
        windows.restrict_to_user(path)


def advise_if_exposed(path: os.PathLike[str], descriptor: int) -> str | None:
    """Return a command that makes an open file private, if other users have access to it."""
    if sys.platform == "win32":
        if windows.is_restricted_to_user(path):
            return None
        user = os.environ.get("USERNAME", "USER")
        return f'icacls "{path}" /reset\nicacls "{path}" /inheritance:r /grant:r "{user}:F"'
    return f"chmod 600 {path}" if os.fstat(descriptor).st_mode & 0o077 else None


# Sockets


def ignore_closed_connections(sock: socket.socket) -> None:
    """Let a socket bind a port that has connections in TIME_WAIT. Windows does so by default."""
    if sys.platform != "win32":
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def list_port_sharing_options() -> tuple[int, ...]:
    """Return the socket options that let a socket bind the port of a listener."""
    if sys.platform == "win32":
        return (socket.SO_REUSEADDR,)
    return socket.SO_REUSEADDR, socket.SO_REUSEPORT


def is_readable(sock: socket.socket) -> bool:
    if sys.platform == "win32":
        return bool(select.select([sock], [], [], 0)[0])
    poll = select.poll()  # select() fails for a descriptor above 1023
    poll.register(sock, select.POLLIN)
    return bool(poll.poll(0))


def describe_errno(number: int) -> str:
    """Return the message of an error number. On Windows, the C library does not know those of sockets."""
    if sys.platform == "win32":
        return windows.describe_errno(number)
    return os.strerror(number)


# Processes


def call_after_fork(function: Callable[[], object]) -> None:
    """Call a function in every future fork of this process."""
    if sys.platform != "win32":
        os.register_at_fork(after_in_child=function)


def can_redraw(terminal: int) -> bool:
    """Return whether a line may be erased. A background job must not, as it would overwrite the shell's prompt."""
    if sys.platform == "win32":
        return windows.enable_escape_sequences(terminal)
    return os.tcgetpgrp(terminal) == os.getpgrp()


@contextlib.contextmanager
def exit_after(timeout_s: int) -> Iterator[None]:
    """End this process if a block takes too long, even within a C library."""
    if sys.platform == "win32":
        import faulthandler

        faulthandler.dump_traceback_later(timeout_s, exit=True)
        try:
            yield
        finally:
            faulthandler.cancel_dump_traceback_later()
    else:
        signal.alarm(timeout_s)
        try:
            yield
        finally:
            signal.alarm(0)


def confine_process(max_memory_bytes: int) -> None:
    """Limit this process's memory. On Unix, also keep it from writing files."""
    if sys.platform == "win32":
        with contextlib.suppress(OSError):  # its parent's job may forbid it
            windows.enter_job(max_process_bytes=max_memory_bytes)
        return
    import resource

    for limit, value in ((resource.RLIMIT_AS, max_memory_bytes), (resource.RLIMIT_FSIZE, 0), (resource.RLIMIT_CORE, 0)):
        with contextlib.suppress(ValueError, OSError):  # a lower limit is already set
            resource.setrlimit(limit, (value, value))
