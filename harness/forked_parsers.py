"""A fork server for parser processes, whose imports take longer than most tests that parse a page.

Each parser is still a new process with the usual limits, but it is not a child of its user. Programs in new
interpreters, and the tests in ``tests/swarm/apps/crawler/parsing``, start their parsers as usual.
"""

from __future__ import annotations

import contextlib
import gc
import os
import pkgutil
import select
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from harness.pidfd import pidfd_send_signal
from harness.tied import make_run_directory, tied
from swarm.system.platform.pidfd import open_pidfd
from swarm.system.process.connected import start_connected
from swarm.system.process.fast_import import import_lean

#: The variable with the path of the server's socket.
SERVER_VARIABLE: Final = "TEST_PARSER_SERVER"
_MESSAGE_BYTES: Final = 32
_CHUNK_BYTES: Final = 64 * 1024


class _Fork:
    """A forked parser, with a subset of the ``subprocess.Popen`` interface."""

    def __init__(self, address: str, stream: int) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
            server.connect(address)
            socket.send_fds(server, [b"fork"], [stream])
            pid, descriptors, _, _ = socket.recv_fds(server, _MESSAGE_BYTES, 1)
        self.pid = int(pid)
        self._process: int | None = descriptors[0]
        os.set_inheritable(self._process, False)

    def kill(self) -> None:
        if self._process is not None:
            with contextlib.suppress(ProcessLookupError):
                pidfd_send_signal(self._process, signal.SIGKILL)

    def wait(self, timeout: float) -> None:
        process, self._process = self._process, None
        if process is not None:
            poller = select.poll()
            poller.register(process, select.POLLIN)
            poller.poll(timeout * 1000)
            os.close(process)


def _start_parser(
    command: Sequence[str], environment: Mapping[str, str], *, niceness: int | None = None
) -> tuple[_Fork | subprocess.Popen[bytes], socket.socket]:
    address = os.environ.get(SERVER_VARIABLE)
    if not address:
        return start_connected(command, environment, niceness=niceness)
    own_end, parser_end = socket.socketpair()
    with parser_end:
        parser = _Fork(address, parser_end.fileno())
    if niceness is not None:
        with contextlib.suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, parser.pid, niceness)
    return parser, own_end


def _run_parser(command: Sequence[str], **options: Any) -> subprocess.CompletedProcess[bytes]:
    """Send all requests to a new parser and return its output, as ``subprocess.run`` does."""
    if not os.environ.get(SERVER_VARIABLE):
        return subprocess.run(command, **options)  # noqa: PLW1510 -- the options include check
    deadline = time.monotonic() + options["timeout"]
    parser, stream = _start_parser(command, options["env"])
    poller = select.poll()
    poller.register(stream, select.POLLIN)

    def send() -> None:
        stream.sendall(options["input"], socket.MSG_NOSIGNAL)
        stream.shutdown(socket.SHUT_WR)

    output = b""
    with stream, ThreadPoolExecutor(1) as sender, contextlib.suppress(ConnectionResetError):  # the parser has died
        sender.submit(send)
        try:
            while True:
                if not poller.poll(max(0, deadline - time.monotonic()) * 1000):
                    raise subprocess.TimeoutExpired(command, options["timeout"], output)
                if not (chunk := stream.recv(_CHUNK_BYTES)):
                    break
                output += chunk
        finally:
            parser.kill()
            parser.wait(0)
    return subprocess.CompletedProcess(command, 0, output)


def fork_parsers() -> None:
    """Make this process and its forks use the server while ``SERVER_VARIABLE`` is set."""
    from swarm.apps.crawler.parsing import parser_client  # the server must stay as small as a parser

    vars(parser_client).update(start_connected=_start_parser, run=_run_parser)


@contextlib.contextmanager
def running_parser_server() -> Iterator[str]:
    """Start the server, and yield the path of its socket."""
    from swarm.apps.crawler.parsing.parser_client import _build_environment

    directory = make_run_directory("parsers")
    address = str(directory / "socket")
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address)
        listener.listen()
        server = subprocess.Popen(
            tied([sys.executable, "-m", __name__]),
            stdin=listener.fileno(),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd=Path(__file__).parents[1],
            env=_build_environment(),
            start_new_session=True,
        )
    try:
        yield address
    finally:
        server.kill()
        server.wait()
        shutil.rmtree(directory)


def _serve(listener: socket.socket) -> None:
    """Fork for each connection. Only the forks return, with their streams in place."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel then reaps them
    while True:
        with listener.accept()[0] as connection:
            if os.fork() == 0:
                _, (stream,), _, _ = socket.recv_fds(connection, _MESSAGE_BYTES, 1)
                os.setsid()
                os.dup2(stream, 0)
                os.dup2(stream, 1)
                os.close(stream)
                socket.send_fds(connection, [str(os.getpid()).encode()], [open_pidfd(os.getpid())])
                return


def main() -> None:
    """Run the server or, in a fork, a parser."""
    from swarm.apps.crawler import extract
    from swarm.apps.crawler.parsing import parser_process

    import_lean(*(module.name for module in pkgutil.walk_packages(extract.__path__, f"{extract.__name__}.")))
    gc.freeze()
    with socket.socket(fileno=os.dup(0)) as listener:
        _serve(listener)
    parser_process.main()
    os._exit(0)  # destroying the modules would copy all of their pages


if __name__ == "__main__":
    main()
