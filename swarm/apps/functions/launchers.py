"""The two ways in which a worker gets a child process: it starts one, or asks a local pool to."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from swarm.apps.functions.interpreter import NO_DESCRIPTOR, OWN_INTERPRETER, Interpreter, Streams, start_interpreter
from swarm.content.transcripts import LOG_VARIABLE

#: A process that is stuck in a system call cannot be killed at once.
KILL_TIMEOUT_S: Final = 5.0
#: The time that a child gets to flush its files and run its exit handlers.
EXIT_TIMEOUT_S: Final = 5.0
#: Asks a pool to give a child time to exit.
GRACEFUL: Final = b"g"
_STDERR: Final = 2

#: Waits for the process to exit if its argument is true, kills its group, and returns its exit code if that is known.
Kill = Callable[[bool], int | None]


class Launched(NamedTuple):
    """A started child. Its ``pid`` leads a new session, and is known only if the worker has started it itself."""

    kill: Kill
    pid: int | None = None


#: Takes the child's ends of its connection, its lifeline and, if its output is captured, the pipes for that.
Launch = Callable[[int, int, Streams | None], Launched]


def launch_own(
    environment: Mapping[str, str],
    connection: int,
    lifeline: int,
    output: Streams | None,
    *,
    interpreter: Interpreter = OWN_INTERPRETER,
) -> Launched:
    """Start a child of this process."""
    output = output or Streams(_STDERR, _STDERR)
    if output.log != NO_DESCRIPTOR:
        environment = {**environment, LOG_VARIABLE: str(output.log)}
    process = start_interpreter(connection, lifeline, environment, output=output, interpreter=interpreter)

    def kill(is_graceful: bool) -> int | None:
        if is_graceful:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(EXIT_TIMEOUT_S)
        with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal a zombie
            os.killpg(process.pid, signal.SIGKILL)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(KILL_TIMEOUT_S)
        return process.returncode

    return Launched(kill, process.pid)


def launch_in_program(
    address: str, variables: Mapping[str, str], connection: int, lifeline: int, _output: Streams | None
) -> Launched:
    """Ask the pool that listens at an address for a child. ``apps.functions.pool.starter`` describes the exchange."""
    with contextlib.ExitStack() as cleanup:
        control = cleanup.enter_context(socket.socket(socket.AF_UNIX))
        control.settimeout(EXIT_TIMEOUT_S + KILL_TIMEOUT_S)
        control.connect(address)
        socket.send_fds(control, [json.dumps(variables).encode()], [connection, lifeline])
        cleanup.pop_all()

    def kill(is_graceful: bool) -> int | None:
        with control, contextlib.suppress(OSError, ValueError):  # the pool has closed
            if is_graceful:
                control.settimeout(None)  # the pool decides how long the child may take
                control.sendall(GRACEFUL)
            control.shutdown(socket.SHUT_WR)
            return int(control.recv(16))
        return None

    return Launched(kill)
