"""A fork server that starts the project's programs without repeating their slow imports.

One process per test run imports the root and the worker, then forks for each program. Each child has its own PID,
environment, files and exit code. All of them exit with the test run.
"""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import functools
import gc
import importlib
import json
import os
import pickle
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from harness.forked_parsers import fork_parsers
from harness.network.netns import Namespace
from harness.patience import TEST_TIMEOUT_S
from harness.pidfd import pidfd_send_signal
from harness.tied import tied
from harness.unsynced import skip_ledger_syncs
from swarm.system.platform.pidfd import open_pidfd

MAIN: Final = {"swarm": "swarm.cli.swarm", "swarm-worker": "swarm.cli.worker.program", "swarm-root": "rendezvous.cli"}
#: Modules that a running root or worker needs.
PRELOADED_MODULES: Final = (
    *MAIN.values(),
    *(
        "rendezvous.root",
        "rendezvous.peer.thread",
        "swarm.worker.start",
        "swarm.peer.node",
        "swarm.apps.crawler.worker.application",
        "swarm.apps.functions.worker.application",
    ),
    # The programs import these on demand.
    *("rendezvous.dashboard.app", "rendezvous.commands.operate", "rendezvous.peer.announce"),
    *("rendezvous.ledger.cluster.election", "rendezvous.ledger.db.tables", "rendezvous.apps.table"),
    *("rendezvous.apps.crawler.api.routes", "rendezvous.apps.crawler.deliveries"),
    "rendezvous.apps.functions.api.routes",
    *("rendezvous.apps.crawler.family", "rendezvous.apps.crawler.api.job_reports", "rendezvous.apps.crawler.logins"),
    *("swarm.apps.crawler.jobs.options", "swarm.apps.crawler.worker.login_watch"),
    *("swarm.client.local", "swarm.apps.crawler.executors.crawl"),
    *("swarm.apps.crawler.executors.exchange", "swarm.apps.crawler.extract.xpath"),
    *("anyio._backends._asyncio", "anyio._backends._trio", "eth_hash.backends.pycryptodome"),
    *("swarm.cli.commands", "swarm.cli.crawling.crawl", "swarm.cli.crawling.crawl_run", "swarm.cli.jobs.show"),
    *("swarm.cli.worker.display", "swarm.apps.functions.worker.executor", "rendezvous.chain.reconcile"),
    *("alembic.command", "eth_account", "httpcore", "psycopg", "redis", "uvloop"),
)
MESSAGE_BYTES: Final = 1024**2
_PR_SET_PDEATHSIG: Final = 1


class Process:
    """A forked program, with a subset of the ``subprocess.Popen`` interface. Its ``main`` receives ``keywords``."""

    def __init__(
        self,
        program: str,
        arguments: Sequence[str],
        *,
        out: int,
        err: int,
        env: Mapping[str, str],
        netns: str | None = None,
        keywords: Mapping[str, object] | None = None,
    ) -> None:
        request = {"program": program, "arguments": list(arguments), "env": dict(env), "netns": netns}
        request["keywords"] = pickle.dumps(keywords or {}).hex()
        self.pid: int = _call_server(request, out, err)
        self.returncode: int | None = None
        self._process = open_pidfd(self.pid)

    def poll(self) -> int | None:
        """Return the exit code, the negated signal number, or None if the process is still running."""
        if self.returncode is None and select.select([self._process], [], [], 0)[0]:
            self.returncode = _call_server({"ended": self.pid})
            os.close(self._process)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process to exit, or raise ``subprocess.TimeoutExpired``."""
        if self.returncode is None:
            select.select([self._process], [], [], timeout)
        code = self.poll()
        if code is None:
            raise subprocess.TimeoutExpired(str(self.pid), timeout or 0.0)
        return code

    def send_signal(self, number: int) -> None:
        """Send a signal if the process is still running."""
        if self.poll() is None:
            pidfd_send_signal(self._process, number)

    def kill(self) -> None:
        """Send SIGKILL."""
        self.send_signal(signal.SIGKILL)


def run(program: str, *arguments: str, env: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run a program to completion and capture its output.

    Args:
        program: The console script's name.
        arguments: The command-line arguments.
        env: Additional environment variables.
    """
    with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as err:
        process = Process(program, arguments, out=out.fileno(), err=err.fileno(), env={**os.environ, **(env or {})})
        try:
            code = process.wait(TEST_TIMEOUT_S)
        finally:
            process.kill()
        for file in (out, err):
            file.seek(0)
        return subprocess.CompletedProcess([program, *arguments], code, out.read(), err.read())


_server_lock = threading.Lock()


def _call_server(request: Mapping[str, Any], *files: int) -> int:
    with _server_lock:
        preloader, _ = _fork_server()
        socket.send_fds(preloader, [json.dumps(request).encode()], files)
        response = preloader.recv(MESSAGE_BYTES)
    assert response, "the fork server has exited"
    return int(response)


@functools.cache
def _fork_server() -> tuple[socket.socket, subprocess.Popen[bytes]]:
    """Start this test run's fork server, and return its socket and process."""
    client_end, server_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with server_end:
        process = subprocess.Popen(
            tied([sys.executable, "-m", "harness.preloaded", str(server_end.fileno())]),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=[server_end.fileno()],
            cwd=Path(__file__).parents[1],
            env={**os.environ, "PYTHONUNBUFFERED": "1"},
        )
    atexit.register(_stop_server, client_end, process)
    return client_end, process


def _stop_server(connection: socket.socket, process: subprocess.Popen[bytes]) -> None:
    connection.close()
    process.wait()


def _serve(connection: socket.socket) -> dict[str, Any] | None:
    """Serve requests until the test run ends. In each forked child, return the request to run."""
    while True:
        message, files, _, _ = socket.recv_fds(connection, MESSAGE_BYTES, 2)
        if not message:
            return None
        request: dict[str, Any] = json.loads(message)
        if "ended" in request:
            _, status = os.waitpid(request["ended"], 0)
            connection.send(str(os.waitstatus_to_exitcode(status)).encode())
            continue
        server_pid = os.getpid()
        pid = os.fork()
        if pid:
            connection.send(str(pid).encode())
            for file in files:
                os.close(file)
            continue
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != server_pid:
            os._exit(1)  # the parent died before the death signal was set
        connection.close()
        for file, stream in zip(files, (sys.stdout, sys.stderr), strict=True):
            os.dup2(file, stream.fileno())
            os.close(file)
        return request


def _exit_early(exit_codes: list[object]) -> None:
    """Exit once threads and the other exit handlers have finished.

    The interpreter would then destroy every preloaded module, which takes longer than most commands.
    """
    if exit_codes and isinstance(code := exit_codes[0] or 0, int):
        with contextlib.suppress(OSError, ValueError):  # the interpreter reports a broken stream
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(code)


def main() -> int | None:
    """Run the fork server or, in a forked child, the requested program."""
    gc.disable()
    for module in PRELOADED_MODULES:
        importlib.import_module(module)
    if "PYTEST_VERSION" in os.environ:  # benchmarks use this server too
        skip_ledger_syncs()
        fork_parsers()
    assert len(os.listdir("/proc/self/task")) == 1, "an import started a thread, which would not survive a fork"
    gc.freeze()  # keeps the collector from touching copy-on-write pages
    gc.enable()
    request = _serve(socket.socket(fileno=int(sys.argv[1])))
    if request is None:
        return 0
    os.environ.clear()
    os.environ.update(request["env"])
    sys.path[:0] = [path for path in os.environ.get("PYTHONPATH", "").split(os.pathsep) if path not in sys.path]
    sys.argv = [request["program"], *request["arguments"]]
    namespace = Namespace(request["netns"]).entered() if request["netns"] else contextlib.nullcontext()
    keywords = pickle.loads(bytes.fromhex(request["keywords"]))  # noqa: S301 -- sent by this test run
    with namespace:
        code: int | None = sys.modules[MAIN[request["program"]]].main(**keywords)
    return code


if __name__ == "__main__":
    _exit_codes: list[object] = []
    atexit.register(_exit_early, _exit_codes)  # handlers run in reverse order
    try:
        sys.exit(main())
    except SystemExit as exc:
        _exit_codes.append(exc.code)
        raise
