"""Child processes that run this package's programs and exit with their parent.

The ``swarm`` command forks them, which saves importing the same modules three times. Inside another application, where
forking is not safe, they are started in a new interpreter or by ``fork_server``.

When the parent dies, its children are killed. Both programs are crash-safe, and a graceful stop would keep their
directories locked while the user reruns the command. Only ``start_detached`` starts a program that outlives its parent.
"""

from __future__ import annotations

import contextlib
import gc
import os
import pkgutil
import signal
import socket
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO, Final, NoReturn, Protocol

from swarm.system.platform.processes import exit_with_parent, is_fork_safe, set_process_name
from swarm.system.process.fast_import import is_own_process

#: Longer than a worker's shutdown grace period.
STOP_TIMEOUT_S: Final = 15.0
_ENTRY_POINTS: Final = {"swarm-root": "rendezvous.cli:main", "swarm-worker": "swarm.cli.worker.program:run_as_child"}
_WAIT_INTERVAL_S: Final = 0.005
#: The parent's PID for a program that outlives it.
_DETACHED: Final = 0


class _Fork:
    """A forked program, with a subset of the ``subprocess.Popen`` interface."""

    def __init__(self, log: Path, command: list[str], environment: dict[str, str], stdin: int, parent_pid: int) -> None:
        self.stdin: IO[bytes] | None = None
        self.returncode: int | None = None
        self._lock = threading.Lock()
        sys.stdout.flush()
        gc.freeze()  # the child must not finalise the parent's garbage
        with log.open("wb") as file:
            self.pid = os.fork()
            if self.pid == 0:
                _run_forked(command, environment, parent_pid, stdin=stdin, output=file.fileno())

    def poll(self) -> int | None:
        with self._lock:
            if self.returncode is None:
                pid, status = os.waitpid(self.pid, os.WNOHANG)
                self.returncode = os.waitstatus_to_exitcode(status) if pid else None
        return self.returncode

    def wait(self) -> None:
        if self.returncode is None:
            self.returncode = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)


Child = subprocess.Popen[bytes] | _Fork


class Stoppable(Protocol):
    """A running program, which need not be a child of this process."""

    @property
    def stdin(self) -> IO[bytes] | None: ...
    def poll(self) -> int | None: ...
    def send_signal(self, number: int, /) -> None: ...


class ChildProcesses:
    """A group of programs that are stopped in reverse order.

    Linux signals a child when the *thread* that started it exits, which prevents orphans if the command is killed.
    New programs are therefore started from a dedicated thread that lives until ``stop``.
    """

    def __init__(self, running: Sequence[Stoppable] = ()) -> None:
        self._processes = list(running)
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="local-swarm")

    def list_exit_codes(self) -> list[int | None]:
        """Return the processes' return codes in the order of their start, with None for those that are running."""
        return [process.poll() for process in self._processes]

    def start(self, log: Path, command: list[str], environment: dict[str, str], *, pipe_stdin: bool = False) -> Child:
        """Start a program with its output redirected to ``log``.

        It gets its own process group, so that Ctrl-C reaches only the parent.
        """
        process: Child
        if can_fork():
            read_end, write_end = os.pipe()
            process = _Fork(log, command, environment, read_end, os.getpid())
            process.stdin = open(write_end, "wb")  # noqa: SIM115 -- closed by stop()
            os.close(read_end)
        else:
            stdin = subprocess.PIPE if pipe_stdin else subprocess.DEVNULL
            process = self._thread.submit(_spawn, log, command, environment, stdin, os.getpid()).result()
        self._processes.append(process)
        return process

    def stop(self) -> None:
        """Stop the processes. Kill a process on timeout or on another Ctrl-C."""
        while self._processes:
            process = self._processes.pop()
            process.send_signal(signal.SIGTERM)
            with contextlib.suppress(KeyboardInterrupt):
                wait_for_exit(process)
            process.send_signal(signal.SIGKILL)
            wait_for_exit(process)
            if process.stdin is not None:
                process.stdin.close()
        self._thread.shutdown()


def start_detached(log: Path, command: list[str], environment: dict[str, str], *, stdin: socket.socket) -> Child:
    """Start a program that decides for itself when to exit. Call its ``wait`` method to collect its exit status."""
    return start_program(log, command, environment, stdin.fileno(), _DETACHED)


def start_program(log: Path, command: list[str], environment: dict[str, str], stdin: int, parent_pid: int) -> Child:
    """Fork a program if that is safe, or else start it in a new interpreter."""
    start = _Fork if can_fork() else _spawn
    return start(log, command, environment, stdin, parent_pid)


def can_fork() -> bool:
    """Return whether this is one of our own programs, and forking it is safe."""
    return is_own_process() and is_fork_safe()


def wait_for_exit(process: Stoppable, timeout_s: float = STOP_TIMEOUT_S) -> int | None:
    """Return a process's return code, or None if it is still running after the timeout."""
    deadline = time.monotonic() + timeout_s
    while process.poll() is None and time.monotonic() < deadline:
        time.sleep(_WAIT_INTERVAL_S)
    return process.poll()


def _spawn(
    log: Path, command: list[str], environment: dict[str, str], stdin: int, parent_pid: int
) -> subprocess.Popen[bytes]:
    # The console scripts are not always next to the interpreter, for example after ``pip install --user``.
    return spawn_module(log, [__name__, str(parent_pid), *command], environment, stdin)


def spawn_module(
    log: Path, arguments: list[str], environment: dict[str, str], stdin: int, descriptors: Sequence[int] = ()
) -> subprocess.Popen[bytes]:
    """Run ``python -m`` in its own process group."""
    with log.open("wb") as file:
        return subprocess.Popen(
            [sys.executable, "-P", "-m", *arguments],
            stdin=stdin,
            stdout=file,
            stderr=file,
            env=environment,
            pass_fds=descriptors,
            process_group=0,
        )


def _run_forked(
    command: list[str], environment: dict[str, str], parent_pid: int, *, stdin: int, output: int
) -> NoReturn:
    """Run a program in a forked child. It never returns, because the stack belongs to the parent's command."""
    code = 1
    try:
        os.setpgid(0, 0)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        for target, source in enumerate((stdin, output, output)):
            os.dup2(source, target)
        _release_descriptors()
        sys.stdin = os.fdopen(0)
        sys.stdout = sys.stderr = os.fdopen(1, "w", buffering=1, errors="backslashreplace")
        os.environ.clear()
        os.environ.update(environment)
        code = _run_program(command, parent_pid)
    except SystemExit as exc:
        if exc.code is None or isinstance(exc.code, int):
            code = exc.code or 0
        else:
            sys.stderr.write(f"{exc.code}\n")
    except BaseException:  # noqa: BLE001 -- report it as the interpreter would
        traceback.print_exc()
    finally:
        os._exit(code)


def _release_descriptors() -> None:
    """Release the parent's files, locks and pipes. Their numbers stay in use, as its objects may still close them."""
    inherited = [int(name) for name in os.listdir("/dev/fd")]
    null = os.open(os.devnull, os.O_RDWR)  # it takes the number that the listing had
    for descriptor in inherited:
        if descriptor > 2 and descriptor != null:
            os.dup2(null, descriptor, inheritable=False)


def _run_program(command: list[str], parent_pid: int) -> int:
    if parent_pid != _DETACHED:
        exit_with_parent(parent_pid)
    set_process_name(command[0])
    sys.argv = command
    return pkgutil.resolve_name(_ENTRY_POINTS[command[0]])() or 0


if __name__ == "__main__":
    sys.exit(_run_program(sys.argv[2:], int(sys.argv[1])))
