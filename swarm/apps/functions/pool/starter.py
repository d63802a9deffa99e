"""The start of a local pool's child processes, which belong to the program and share its terminal.

For each child, the local worker connects to a Unix socket, and sends environment variables as JSON with two
descriptors: the child's connection and its lifeline. When the worker ends its side of that socket, the starter kills
the child and replies with the exit code.
"""

from __future__ import annotations

import contextlib
import enum
import itertools
import json
import multiprocessing
import multiprocessing.connection
import multiprocessing.forkserver
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Mapping
from multiprocessing.context import BaseContext
from multiprocessing.process import BaseProcess
from typing import Any, Final, cast

from swarm.apps.functions import child
from swarm.apps.functions.interpreter import start_interpreter
from swarm.apps.functions.launchers import EXIT_TIMEOUT_S, GRACEFUL, KILL_TIMEOUT_S
from swarm.apps.functions.pool.log import POOL_LOG

_PARENT_CHECK_INTERVAL_S: Final = 1.0
_EXIT_CHECK_INTERVAL_S: Final = 0.1
_MAX_MESSAGE_BYTES: Final = 65536


class Ending(enum.Enum):
    """How a pool ends its children."""

    EXIT = b"e"
    #: Running calls get ``KeyboardInterrupt``, and time to handle it.
    INTERRUPT = b"i"
    KILL = b"k"


Child = subprocess.Popen[bytes] | BaseProcess
Initializer = Callable[[], object] | None


class Starter:
    """A server that starts children until it is closed.

    A fork inherits the locks that other threads hold. With the ``fork`` method, the server is therefore a fork itself,
    made once, and usually before the pool has threads. With any other method, it is a thread.

    Args:
        context: The ``multiprocessing`` context. Without one, each child is a new interpreter, as on other machines.
        initializer: Called in each child that ``context`` starts.
        size: The number of children that run at once.
        exit_timeout_s: The time that an idle child gets to finish its threads and exit handlers.
        variables: Further environment variables for new interpreters.

    Attributes:
        address: The path of the socket.
    """

    def __init__(
        self,
        context: BaseContext | None,
        initializer: Initializer,
        size: int,
        exit_timeout_s: float,
        variables: Mapping[str, str] | None = None,
    ) -> None:
        self._context = cast(Any, context)  # the stubs lack BaseContext.Process
        self._initializer = initializer
        self._exit_timeout_s = exit_timeout_s
        self._program_pid = os.getpid()
        self._argv = list(sys.argv)
        self._environment = {**os.environ, **(variables or {})}
        self._working_directory = os.getcwd()
        self._interrupt_handler = signal.getsignal(signal.SIGINT) or signal.SIG_DFL
        self._directory = tempfile.mkdtemp(prefix="swarm-pool-", dir="/tmp")  # TMPDIR may be too long for a socket
        self.address: Final = os.path.join(self._directory, "starter")
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(self.address)
        self._listener.listen(socket.SOMAXCONN)
        self._stop_sender, self._stop = socket.socketpair()
        self._server: threading.Thread | BaseProcess
        if self._context is not None and self._context.get_start_method() == "fork":
            self._server = self._context.Process(target=self._serve_in_fork, name="swarm-starter")
            for _ in range(size - 1):  # reserves the children's numbers, which start at the server's
                self._context.Process()
        else:
            self._server = threading.Thread(target=self._serve, name="pool_starter", daemon=True)
        self._server.start()

    def close(self, ending: Ending) -> None:
        """End the children, and wait for the server."""
        with self._listener, self._stop, self._stop_sender:
            self.signal_ending(ending)
            self._server.join()
        shutil.rmtree(self._directory, ignore_errors=True)

    def signal_ending(self, ending: Ending) -> None:
        """Tell the server how to end the children. This overrides an earlier ``EXIT``."""
        with contextlib.suppress(OSError):  # it is closed
            self._stop_sender.sendall(ending.value)

    def _read_ending(self) -> Ending | None:
        if self._program_pid not in (os.getpid(), os.getppid()):
            return Ending.KILL
        if not multiprocessing.connection.wait([self._stop], 0):
            return None
        sent = self._stop.recv(_MAX_MESSAGE_BYTES, socket.MSG_PEEK)  # the children watch this socket too
        return next((ending for ending in (Ending.KILL, Ending.INTERRUPT) if ending.value in sent), Ending.EXIT)

    def _let_exit(self, processes: Collection[Child]) -> None:
        deadline = time.monotonic() + self._exit_timeout_s
        for process in processes:
            while self._read_ending() in (None, Ending.EXIT) and _wait(process, _EXIT_CHECK_INTERVAL_S) is None:
                if time.monotonic() > deadline:
                    POOL_LOG.warning(
                        "A process of the pool did not exit within %g s, and is killed.\n"
                        "If a task function starts threads, join them before it returns.",
                        self._exit_timeout_s,
                    )
                    return

    def _serve_in_fork(self) -> None:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # the program decides what Ctrl-C does
        signal.set_wakeup_fd(-1)  # an event loop in the program would receive this process's signals
        self._serve()

    def _serve(self) -> None:
        children: dict[Any, Child] = {}
        try:
            while self._read_ending() is None:
                sockets = [self._stop, self._listener, *children]
                ready = multiprocessing.connection.wait(sockets, _PARENT_CHECK_INTERVAL_S)
                if self._stop in ready:
                    break
                for control in children.keys() & ready:
                    process = children.pop(control)
                    with contextlib.suppress(OSError):
                        if control.recv(1) == GRACEFUL:
                            self._let_exit([process])
                    _report_end(control, process)
                if self._listener in ready:
                    self._accept(children)
            self._let_exit(children.values())
            if self._read_ending() is Ending.INTERRUPT:
                _interrupt(children.values())
        finally:
            for control, process in children.items():
                _report_end(control, process)
            shutil.rmtree(self._directory, ignore_errors=True)

    def _accept(self, children: dict[Any, Child]) -> None:
        control, _ = self._listener.accept()
        variables, descriptors, _, _ = socket.recv_fds(control, _MAX_MESSAGE_BYTES, 2)
        try:
            children[control] = self._start_child(children.values(), json.loads(variables), *descriptors)
        except Exception:  # noqa: BLE001 -- supervision boundary: only this child fails
            POOL_LOG.exception("The pool cannot start a process.")
            control.close()
        finally:
            for descriptor in descriptors:
                os.close(descriptor)

    def _start_child(
        self, others: Collection[Child], variables: dict[str, str], connection: int, lifeline: int
    ) -> Child:
        if self._context is None:
            return start_interpreter(
                connection,
                lifeline,
                self._environment | variables,
                stop=self._stop.fileno(),
                flags=subprocess._args_from_interpreter_flags(),  # type: ignore[attr-defined]  # as in multiprocessing
                argv=self._argv,
                directory=self._working_directory,
            )
        with contextlib.ExitStack() as copies:
            ends = [
                copies.enter_context(multiprocessing.connection.Connection(os.dup(descriptor)))
                for descriptor in (connection, lifeline, self._stop.fileno())
            ]
            is_fork = isinstance(self._server, BaseProcess)
            inherited = (connection, lifeline) if is_fork else ()
            handler = self._interrupt_handler if is_fork else None
            process: BaseProcess = _replace_unusable(self._context).Process(
                target=_run_child, args=(ends, variables, self._initializer, inherited, handler)
            )
            if is_fork:
                _number_as_sibling(process, self._server, others)
            process.start()
            return process


def _replace_unusable(context: Any) -> Any:
    """Return a context that works. A fork, such as a web server's, cannot use the fork server of its parent."""
    if context.get_start_method() == "forkserver":
        try:
            multiprocessing.forkserver.ensure_running()
        except ChildProcessError:
            return multiprocessing.get_context("spawn")
    return context


def _number_as_sibling(process: Any, server: Any, others: Collection[Any]) -> None:
    """Give a child the identity of a child of the program. Functions choose a GPU or a file by it."""
    *ancestors, first = server._identity
    used = {other._identity[-1] for other in others}
    process._identity = (*ancestors, next(number for number in itertools.count(first) if number not in used))
    process.name = f"{type(process).__name__}-{':'.join(map(str, process._identity))}"


def _run_child(
    ends: list[Any],
    variables: dict[str, str],
    initializer: Initializer,
    inherited: tuple[int, ...],
    interrupt_handler: Any,
) -> None:
    os.setsid()
    os.environ.update(variables)
    for descriptor in inherited:
        os.close(descriptor)
    if interrupt_handler is not None:
        signal.signal(signal.SIGINT, interrupt_handler)
    connection = socket.socket(fileno=os.dup(ends[0].fileno()))
    ends[0].close()
    with contextlib.suppress(KeyboardInterrupt, ConnectionError):  # the pool is closing
        child.serve(connection, ends[1].fileno(), ends[2].fileno(), initializer)


def _interrupt(processes: Collection[Child]) -> None:
    for process in processes:
        if _wait(process, 0) is None:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid or 0, signal.SIGINT)
    deadline = time.monotonic() + EXIT_TIMEOUT_S
    for process in processes:
        _wait(process, max(0.0, deadline - time.monotonic()))


def _wait(process: Child, timeout_s: float) -> int | None:
    if isinstance(process, BaseProcess):
        process.join(timeout_s)
        return process.exitcode
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(timeout_s)
    return process.returncode


def _report_end(control: socket.socket, process: Child) -> None:
    """Kill a child and its process group, and send its exit code."""
    if (isinstance(process, subprocess.Popen) and process.returncode is None) or _wait(process, 0) is None:
        with contextlib.suppress(ProcessLookupError, PermissionError):  # it has no group of its own yet
            os.killpg(process.pid or 0, signal.SIGKILL)
        process.kill()
    with control, contextlib.suppress(OSError):
        control.sendall(str(_wait(process, KILL_TIMEOUT_S)).encode())
