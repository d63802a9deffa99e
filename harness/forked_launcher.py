"""A fork server for ``swarm python``, whose broker and hub spend most of a short run on imports.

The program itself still replaces the launcher with a new interpreter, and hosts start their workers as usual.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import gc
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, NoReturn

from swarm.apps.programs.hosts.client import LISTENER
from swarm.system.platform.processes import exit_with_parent
from swarm.system.process.fast_import import KECCAK_BACKEND, import_lean

_BROKER_MODULES: Final = (
    *(
        "swarm.cli.swarm",
        "swarm.cli.jobs.python_options",
        "swarm.apps.programs.launcher.launch",
        "swarm.apps.programs.options",
    ),
    *(
        "swarm.apps.programs.files.rules",
        "swarm.apps.programs.resuming.journal",
        "swarm.apps.programs.launcher.runtime",
    ),
    *("swarm.apps.programs.launcher.broker", "swarm.cli.commands", "swarm.client.inputs", "httpx", "httpcore"),
)
_HUB_MODULES: Final = (
    *("swarm.apps.programs.hosts.start", "rendezvous.apps.programs.private", "rendezvous.apps.programs.private_root"),
    *("rendezvous.ledger.db.tables", "swarm.apps.programs.hosts.setup", "anyio._backends._asyncio", KECCAK_BACKEND),
)
_MESSAGE_BYTES: Final = 1024**2
_MAX_DESCRIPTOR: Final = 1024


def run_forked(
    command: Sequence[str], *, cwd: Path, env: Mapping[str, str], typed: str, timeout_s: float
) -> subprocess.CompletedProcess[str]:
    """Run a ``swarm`` command in a new session, and capture its output. Only one can run at a time."""
    server = _start_server(has_hub="--on" in command)
    (stdin, keyboard), (output, stdout), (messages, stderr) = os.pipe(), os.pipe(), os.pipe()
    os.write(keyboard, typed.encode())
    socket.send_fds(server, [json.dumps([command, str(cwd), env]).encode() + b"\n"], [stdin, stdout, stderr])
    for descriptor in (keyboard, stdin, stdout, stderr):
        os.close(descriptor)
    with server.makefile() as replies, ThreadPoolExecutor(3) as threads:
        pid = int(replies.readline())
        parts = [threads.submit(replies.readline), threads.submit(_read, output), threads.submit(_read, messages)]
        try:
            exit_code, *streams = (part.result(timeout_s) for part in parts)
        except BaseException as exc:
            kill_group(pid)
            exc.add_note(parts[-1].result())
            raise
    return subprocess.CompletedProcess(command, int(exit_code), *streams)


def kill_group(group: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(group, signal.SIGKILL)


def _read(descriptor: int) -> str:
    with open(descriptor) as pipe:
        return pipe.read()


@functools.cache
def _start_server(*, has_hub: bool) -> socket.socket:
    """Return the socket of a new server. One without the hub's modules is cheaper to fork."""
    own_end, server_end = socket.socketpair()
    with server_end:
        process = subprocess.Popen(
            [sys.executable, "-m", __name__, *_BROKER_MODULES, *(_HUB_MODULES if has_hub else ())],
            stdin=server_end,
            stdout=subprocess.DEVNULL,
            cwd=Path(__file__).parents[1],
            env={},
        )
    atexit.register(process.wait)
    atexit.register(own_end.close)
    return own_end


def _serve(connection: socket.socket) -> None:
    """Answer each request with a PID, and then with an exit code."""
    while True:
        request, descriptors, _, _ = socket.recv_fds(connection, _MESSAGE_BYTES, 3)
        if not request:
            return
        while not request.endswith(b"\n"):
            request += connection.recv(_MESSAGE_BYTES)
        server_pid = os.getpid()
        pid = os.fork()
        if pid == 0:
            exit_with_parent(server_pid)
            connection.close()
            _launch(descriptors, *json.loads(request))
        for descriptor in descriptors:
            os.close(descriptor)
        connection.sendall(b"%d\n" % pid)
        connection.sendall(b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))


def _launch(descriptors: Sequence[int], command: list[str], directory: str, variables: Mapping[str, str]) -> NoReturn:
    os.setsid()
    for number, descriptor in enumerate(descriptors):
        os.dup2(descriptor, number)
        os.close(descriptor)
    os.chdir(directory)
    os.environ.update(variables)
    sys.argv = command
    sys.path[0] = os.path.dirname(command[0])
    os.posix_spawn = functools.partial(_fork_hub, os.posix_spawn)
    sys.exit(sys.modules["swarm.cli.swarm"].main())


def _fork_hub(spawn: Any, path: str, argv: Sequence[str], variables: Mapping[str, str], **options: Any) -> int:
    """Replace the ``posix_spawn`` of ``Hub.start``."""
    start = sys.modules.get("swarm.apps.programs.hosts.start")
    if start is None or not any(word.endswith("run_hub()") for word in argv):
        return spawn(path, argv, variables, **options)
    if pid := os.fork():
        return pid
    try:
        os.setpgid(0, 0)
        if os.fork() == 0:
            ((_, source, target),) = options["file_actions"]
            os.dup2(source, target)
            for descriptor in (0, 1):
                os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
            os.closerange(LISTENER + 1, _MAX_DESCRIPTOR)
            os.environ.clear()
            os.environ.update(variables)
            sys.argv = ["-c", argv[-1]]
            start.run_hub()
    except Exception:  # noqa: BLE001 -- this process must not return to the launcher
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(0)


if __name__ == "__main__":
    exit_with_parent(os.getppid())
    import_lean(*sys.argv[1:])
    assert threading.active_count() == 1, "an import started a thread, which would not survive a fork"
    gc.freeze()
    _serve(socket.socket(fileno=os.dup(0)))
