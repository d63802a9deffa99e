"""The start of setuid programs, such as ``sudo``, which would get no privileges under the filter.

The supervisor has no filter, so a fork of it runs the program. The call's process runs this file instead, which passes
on its streams, variables and directory, and exits as the program does. It imports only the standard library.
"""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import signal
import socket
import stat
import sys
import tempfile
import threading
from typing import Final, NoReturn

_CONNECT_TIMEOUT_S: Final = 60.0
_MAX_DESCRIPTORS: Final = 250
_SIGNAL_BASE: Final = 128
_MFD_CLOEXEC: Final = 1


def is_privileged(path: str) -> bool:
    """Return whether running a program would give this process another user, another group or a capability."""
    status = os.stat(path)
    if not stat.S_ISREG(status.st_mode):
        return False
    if status.st_mode & stat.S_ISUID and status.st_uid != os.geteuid():
        return True
    if status.st_mode & stat.S_ISGID and status.st_gid != os.getegid():
        return True
    with contextlib.suppress(OSError):
        return bool(os.getxattr(path, "security.capability"))
    return False


def start_helper(program: str) -> str:
    """Start a process that will run a program once, and return the path of a script that asks it to."""
    script = _create_memory_file()  # the temporary directory may forbid programs
    address = f"{tempfile.mkdtemp(dir='/tmp')}/socket"
    command = shlex.join([sys.executable, "-I", "-S", __file__, address])
    os.write(script, os.fsencode(f'#!/bin/sh\nexec {command} "$@"\n'))
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(address)
        listener.listen()
        if not (pid := os.fork()):
            _help(listener, program)
    os.close(script)
    return f"/proc/{pid}/fd/{script}"


def _create_memory_file() -> int:
    import ctypes  # conda-forge's builds of Python lack os.memfd_create

    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(b"privileged", _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "cannot create a file in memory")
    return descriptor


def _help(listener: socket.socket, program: str) -> NoReturn:
    try:
        listener.settimeout(_CONNECT_TIMEOUT_S)
        try:
            connection, _ = listener.accept()
        finally:
            os.unlink(listener.getsockname())
            os.rmdir(os.path.dirname(listener.getsockname()))
        descriptors = socket.recv_fds(connection, 1, _MAX_DESCRIPTORS)[1]
        arguments, variables, directory, numbers = json.loads(connection.makefile("rb").readline())
        os.chdir(directory)
        # The detour keeps one descriptor from replacing another that is still needed.
        spare = max(*descriptors, *numbers) + 1
        actions = [(os.POSIX_SPAWN_DUP2, one, spare + index) for index, one in enumerate(descriptors)]
        actions += [(os.POSIX_SPAWN_DUP2, spare + index, number) for index, number in enumerate(numbers)]
        pid = os.posix_spawn(
            program, [program, *arguments], variables, file_actions=actions, setsigdef=[signal.SIGPIPE]
        )
        threading.Thread(target=_terminate_on_close, args=(connection, pid), daemon=True).start()
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        connection.sendall(bytes([code if code >= 0 else _SIGNAL_BASE - code]))
    finally:
        os._exit(0)


def _terminate_on_close(connection: socket.socket, pid: int) -> None:
    connection.recv(1)
    with contextlib.suppress(OSError):
        os.kill(pid, signal.SIGTERM)


def _ask(address: str, *arguments: str) -> int:
    numbers = [int(name) for name in os.listdir("/proc/self/fd") if os.path.lexists(f"/proc/self/fd/{name}")]
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(address)
        socket.send_fds(connection, [b"."], numbers)
        connection.sendall(json.dumps([arguments, dict(os.environ), os.getcwd(), numbers]).encode() + b"\n")
        return connection.recv(1)[0]


if __name__ == "__main__":
    sys.exit(_ask(*sys.argv[1:]))
