"""The duties of the first process in a container, which inherits every orphan (see pid_namespaces(7))."""

from __future__ import annotations

import os
import signal
import sys
from typing import Final, NoReturn

if sys.platform != "win32":
    _FORWARDED: Final = frozenset({signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGWINCH})
#: By shell convention, this plus the signal's number is the exit code of a process that was killed.
_EXIT_KILLED: Final = 128


def fork_if_init() -> None:
    """If this process is PID 1, continue in a child, while the parent reaps orphans and forwards signals.

    One process cannot do both, because it would collect the exit codes that ``subprocess`` waits for. Call this before
    any thread starts.
    """
    if os.getpid() != 1:
        return
    previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD, *_FORWARDED})
    child = os.fork()
    if child:
        _serve_as_init(child)
    os.setsid()  # otherwise Ctrl-C would arrive twice: from the terminal, and from the parent
    signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)


def _serve_as_init(child: int) -> NoReturn:
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == child:
            code = os.waitstatus_to_exitcode(status)
            os._exit(code if code >= 0 else _EXIT_KILLED - code)
        if pid == 0:
            number = signal.sigwait({signal.SIGCHLD, *_FORWARDED})
            if number != signal.SIGCHLD:
                os.kill(child, number)
