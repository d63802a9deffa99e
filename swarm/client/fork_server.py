"""A process that imports the modules which a root and its workers share, and then forks them. It needs Linux.

It serves applications, which cannot be forked themselves. It is killed when the application dies, and the workers are
killed with it. Otherwise, it exits after the root, and passes the root's status on as a shell does.

Each worker has a control socket. The server sends the worker's address on it, receives signal numbers, and sends the
worker's return code when it has exited.
"""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import sys
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import ExitStack, suppress
from pathlib import Path

from swarm.errors import SwarmError
from swarm.model import Address
from swarm.protocol.identity import ETH_FILE, open_identity, read_address
from swarm.system.platform.processes import SIGNAL_BASE, exit_with_parent, set_process_name
from swarm.system.process.children import (
    Child,
    ChildProcesses,
    spawn_module,
    start_detached,
    start_program,
    wait_for_exit,
)
from swarm.system.process.fast_import import configure_process, import_lean


class ForkedWorker:
    """The application's handle on a worker. Closing ``server_ends`` closes the ``descriptors`` for the server."""

    def __init__(self, directory: Path, server: Future[Child], server_ends: ExitStack) -> None:
        self.directory = directory
        self._server = server
        self._control, control = socket.socketpair()
        self._control.setblocking(False)
        control.setblocking(True)  # regardless of socket.setdefaulttimeout()
        read_end, write_end = os.pipe()
        server_ends.callback(os.close, read_end)
        self.descriptors = (read_end, server_ends.enter_context(control).fileno())
        self.stdin = open(write_end, "wb")  # noqa: SIM115 -- closed by ChildProcesses.stop()
        self._lock = threading.RLock()
        self._code: int | None = None

    def read_address(self, timeout_s: float) -> Address | None:
        """Return the worker's address, unless the server has failed to read it."""
        self._control.settimeout(timeout_s)
        try:
            return self._receive().partition("\n")[0] or None
        except OSError:
            return None
        finally:
            self._control.setblocking(False)

    def poll(self) -> int | None:
        with self._lock:
            try:
                while self._code is None and self._receive():  # the address comes first if the start was interrupted
                    pass
            except BlockingIOError:
                if self._server.result().poll() is None:  # in a fork of the application, it is 0
                    return None
            except OSError:  # already closed
                pass
            self._control.close()
        return -signal.SIGKILL if self._code is None else self._code  # it is killed with the server

    def _receive(self) -> str:
        text = self._control.recv(1024).decode()
        if match := re.search(r"exit (-?\d+)", text):
            self._code = int(match[1])
        return text

    def send_signal(self, number: int) -> None:
        with self._lock, suppress(OSError):
            if self.poll() is None:
                self._control.send(bytes([number]), socket.MSG_NOSIGNAL)


def start_fork_server(
    log: Path,
    command: list[str],
    environment: dict[str, str],
    *,
    stdin: socket.socket,
    workers: Mapping[Path, list[str]],
    modules: Sequence[str],
) -> tuple[Child, list[ForkedWorker]]:
    """Start a root like ``start_detached``, and a worker for each data directory. Return the server and workers."""
    started: Future[Child] = Future()

    def run() -> None:
        try:
            plan = [(str(path), workers[path], *handle.descriptors) for path, handle in handles.items()]
            arguments = [__name__, json.dumps([os.getpid(), modules, str(log), command, plan])]
            descriptors = [number for handle in handles.values() for number in handle.descriptors]
            server = spawn_module(log, arguments, environment, stdin.fileno(), [server_end.fileno(), *descriptors])
        except Exception as exc:  # noqa: BLE001 -- the calling thread raises it
            started.set_exception(exc)
        else:
            started.set_result(server)
            lifeline.recv(1)  # outlive the server, which Linux kills when this thread exits
        finally:
            lifeline.close()

    lifeline, server_end = socket.socketpair()
    lifeline.setblocking(True)
    with server_end, ExitStack() as server_ends:
        handles = {path: ForkedWorker(path, started, server_ends) for path in workers}
        threading.Thread(target=run, name="local-swarm", daemon=True).start()
        server_ends.callback(wait, [started])  # after Ctrl-C, the thread still needs the descriptors
        return started.result(), list(handles.values())


def ensure_address(directory: Path) -> Address:
    """Return the address of a local worker, creating its keys on first use."""
    if (directory / ETH_FILE).exists():
        return read_address(directory)
    with open_identity(directory) as identity:
        return identity.address


def _forward_signals(worker: Child, control: socket.socket) -> None:
    while number := control.recv(1):
        worker.send_signal(number[0])


def _report_exit(worker: Child, control: socket.socket) -> None:
    with suppress(ChildProcessError):  # another thread has collected its exit status
        os.waitid(os.P_PID, worker.pid, os.WEXITED | os.WNOWAIT)
    with suppress(OSError):  # the application has closed its end
        control.sendall(f"exit {wait_for_exit(worker)}\n".encode())
        control.shutdown(socket.SHUT_RDWR)


def _serve() -> int:
    parent_pid, modules, root_log, root_command, plan = json.loads(sys.argv[1])
    exit_with_parent(parent_pid)
    set_process_name("swarm-local")
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # the application may ignore it
    configure_process()
    import_lean(*modules)
    with socket.socket(fileno=os.dup(0)) as listener, open(os.devnull, "rb") as null:
        os.dup2(null.fileno(), 0)
        root = start_detached(Path(root_log), root_command, dict(os.environ), stdin=listener)
    workers = []
    for directory, command, stdin, control in plan:
        address = ""
        with suppress(SwarmError, OSError):  # the application tries again, and reports the error
            address = ensure_address(Path(directory))
        os.write(control, f"{address}\n".encode())
        worker = start_program(Path(directory).with_suffix(".log"), command, dict(os.environ), stdin, os.getpid())
        os.close(stdin)
        workers.append((worker, socket.socket(fileno=control)))
    for arguments in workers:  # only now, because a process with threads cannot fork
        threading.Thread(target=_forward_signals, args=arguments).start()
        threading.Thread(target=_report_exit, args=arguments).start()
    root.wait()
    ChildProcesses([worker for worker, _ in workers]).stop()
    code = root.poll() or 0
    return code if code >= 0 else SIGNAL_BASE - code


if __name__ == "__main__":
    sys.exit(_serve())
