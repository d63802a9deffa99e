"""The start of a hub's process. It notices the end of its program at once, even while it is still importing."""

from __future__ import annotations

import contextlib
import json
import os
import select
import shutil
import signal
import sys
import threading
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Final, NamedTuple

from swarm.apps.programs.hosts.client import ESCAPED_PREFIX, LISTENER
from swarm.apps.programs.hosts.places import Place
from swarm.system.platform.pidfd import open_pidfd
from swarm.system.process.fast_import import configure_process, import_lean

_TERMINAL_SIGNALS: Final = (
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGTSTP,
    signal.SIGTTIN,
    signal.SIGTTOU,
)
#: It is loaded by name, because this package must not import the root's.
_MODULE: Final = "rendezvous.apps.programs.private"
_STDERR: Final = 2
_CHECK_INTERVAL_S: Final = 0.1


class Program(NamedTuple):
    """What a hub knows about its program.

    Attributes:
        directory: The hub's own directory, which is removed when the program ends.
        group: The program's process group, to which the hub does not belong.
        python: The program's interpreter.
        command: Its working directory and arguments.
        script_directory: The directory from which it imports its own modules.
        grants: The values of ``--grant``. ``read`` and ``files`` have those of the two other options.
        ended: It is set when the program has ended.
        changed: The variables that the program had set before it started the hub.
        script: Its working directory and script, without other arguments.
    """

    places: list[Place]
    directory: str
    group: int
    python: str
    command: str
    script_directory: str
    grants: list[str]
    read: list[str]
    files: list[str]
    ended: Future[None]
    changed: Sequence[str] = ()
    script: str = ""
    is_resumed: bool = False


def run_hub() -> None:
    # The commands inherit both settings. A shell may unblock signals, and ssh may handle ignored ones.
    signal.pthread_sigmask(signal.SIG_BLOCK, _TERMINAL_SIGNALS)
    for number in _TERMINAL_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    arguments = json.loads(sys.argv[1])
    for name in list(os.environ):
        if name.startswith(ESCAPED_PREFIX):
            os.environ[os.fsdecode(bytes.fromhex(name.removeprefix(ESCAPED_PREFIX)))] = os.environ.pop(name)
    os.set_inheritable(LISTENER, False)
    pid = arguments.pop("pid")
    arguments["places"] = [Place(*place) for place in arguments["places"]]
    program = Program(**arguments, ended=Future())
    threading.Thread(target=_watch_program, args=(pid, program), daemon=True).start()
    configure_process()
    try:
        import_lean(_MODULE)
        sys.modules[_MODULE].run(program)
    finally:
        shutil.rmtree(program.directory, ignore_errors=True)


def _watch_program(pid: int, program: Program) -> None:
    _wait_for_exit(pid)
    os.dup2(os.open(os.devnull, os.O_WRONLY), _STDERR)  # a reader of the program's stderr would wait for this process
    program.ended.set_result(None)


def _wait_for_exit(pid: int) -> None:
    with contextlib.suppress(OSError):  # only Linux 5.3 and later have such descriptors
        select.select([open_pidfd(pid)], [], [])
        return

    import time

    import psutil

    with contextlib.suppress(psutil.NoSuchProcess):
        process = psutil.Process(pid)
        while process.is_running() and process.status() != psutil.STATUS_ZOMBIE:
            time.sleep(_CHECK_INTERVAL_S)
