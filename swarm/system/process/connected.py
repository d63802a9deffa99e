"""A child process whose standard input and output are a socket of its parent, which an event loop can wait for."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from typing import IO, Final

_CHUNK_BYTES: Final = 256 * 1024


def start_connected(
    command: Sequence[str], environment: Mapping[str, str], *, niceness: int | None = None
) -> tuple[subprocess.Popen[bytes], socket.socket]:
    """Start a program that Ctrl-C does not reach. Closing the socket closes its input."""
    own, other = socket.socketpair()
    with contextlib.ExitStack() as on_error, other:
        on_error.enter_context(own)
        if sys.platform == "win32":
            own.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # the pair is a TCP connection
            other.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                env=environment,
                creationflags=subprocess.CREATE_NO_WINDOW,
            )
            relay_pipes(process, socket.socket(fileno=other.detach()))
        else:
            process = subprocess.Popen(
                command,
                stdin=other.fileno(),
                stdout=other.fileno(),
                stderr=subprocess.DEVNULL,
                env=environment,
                start_new_session=True,
            )
            if niceness is not None:
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.setpriority(os.PRIO_PROCESS, process.pid, niceness)
        on_error.pop_all()
    return process, own


def relay_pipes(process: subprocess.Popen[bytes], sock: socket.socket) -> None:
    """Copy between a process's pipes and a socket in threads, because Windows cannot use a socket as a stream."""
    assert process.stdin is not None  # noqa: S101 -- it is a pipe
    output = threading.Thread(target=_copy_output, args=(process.stdout, sock), name="child-output", daemon=True)
    output.start()
    threading.Thread(target=_copy_input, args=(sock, process.stdin, output), name="child-input", daemon=True).start()


def _copy_input(sock: socket.socket, pipe: IO[bytes], output: threading.Thread) -> None:
    with sock:
        with contextlib.suppress(OSError), pipe:  # either end has closed
            while data := sock.recv(_CHUNK_BYTES):
                pipe.write(data)
                pipe.flush()
        output.join()


def _copy_output(pipe: IO[bytes], sock: socket.socket) -> None:
    with contextlib.suppress(OSError), pipe:  # either end has closed
        while data := os.read(pipe.fileno(), _CHUNK_BYTES):
            sock.sendall(data)
    with contextlib.suppress(OSError):
        sock.shutdown(socket.SHUT_WR)
