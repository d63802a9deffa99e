"""The program that runs on a host. It starts a worker, carries its connections, and ends it when the link ends.

It imports little beyond the standard library, so that the worker starts at once.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import os
import signal
import socket
import stat
import sys
import threading
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from swarm.apps.programs.hosts.link import MAX_PAYLOAD_BYTES, Kind, Link, LinkLost, Socket
from swarm.apps.programs.hosts.workspace import PORT_FILE, locate_cache, open_workspace
from swarm.system.downloads.cache import remove_expired
from swarm.system.platform.resources import keep_freed_memory

#: The URL that the root calls its own. Nothing has that name, so a worker's key can go only to its agent.
ROOT_URL: Final = "https://root.invalid"
_WORKER: Final = """import sys
from swarm.system.platform.processes import exit_with_parent
exit_with_parent({pid})
from swarm.cli.worker.program import run_as_child
sys.exit(run_as_child())"""
#: The worker has no use for anything that would outlive its root. A batch job's SIGKILL soon follows its SIGTERM.
_WORKER_OPTIONS: Final = (
    *("--accept-code", "--crawl=off", "--p2p=off", "--journal=off", "--keep-results=off", "--grace=0.1"),
    "--log-level=warning",
)
#: The worker's settings that the host's environment can change.
_LIMIT_VARIABLES: Final = ("SWARM_CORES", "SWARM_MAX_DISK", "SWARM_MAX_MEMORY", "SWARM_PROCESSES")
_RECORDS_INTERVAL_S: Final = 0.1


def main() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, ())  # a command on the hub's machine inherits its mask
    signal.signal(signal.SIGQUIT, lambda *_: None)  # unlike the hub's SIG_IGN, a handler is not passed on to calls
    greeting = os.environ.pop("SWARM_GREETING")
    pipes = (os.dup(0), os.dup(1))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)  # other output would break the link
    keep_freed_memory()
    with open_workspace() as workspace:
        os.write(pipes[1], f"{greeting}\n".encode())
        asyncio.new_event_loop().run_until_complete(_Agent(workspace).run(*pipes))
    os._exit(0)  # a thread may still be waiting for a download


class _Agent:
    def __init__(self, workspace: Path) -> None:
        self._workspace: Final = workspace
        self._messages: Final[asyncio.Queue[dict[str, Any]]] = asyncio.Queue()
        self._records_path: Final = workspace / "records"
        self._records: Final = self._records_path.open("w+b", buffering=0)
        self._worker: asyncio.subprocess.Process | None = None

    async def run(self, input_descriptor: int, output_descriptor: int) -> None:
        pipes = await _open_pipes(input_descriptor, output_descriptor)
        self._link = Link(pipes, self._messages.put_nowait, before_data=self._send_records)
        work = asyncio.create_task(self._run_worker())
        for number in (signal.SIGTERM, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(number, self._stop, work)
        tasks = [work, asyncio.create_task(self._link.run()), asyncio.create_task(self._follow_files())]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            with contextlib.suppress(LinkLost, asyncio.CancelledError):
                done.pop().result()
        finally:
            if self._worker is not None:
                with contextlib.suppress(ProcessLookupError):
                    self._worker.kill()  # its children end with it
                await self._worker.wait()

    def _stop(self, work: asyncio.Task[None]) -> None:
        """Keep the link until the worker has given back its tasks."""
        if self._worker is None:
            work.cancel()
        elif self._worker.returncode is None:
            self._worker.terminate()

    async def _run_worker(self) -> None:
        settings = await self._messages.get()
        url = self._listen(self._forward)
        variables = _list_worker_variables(index_url=self._start_index(url, settings["label"]))
        variables["TMPDIR"] = str(self._workspace / "tmp")
        os.mkdir(variables["TMPDIR"])
        options = [f"--agent={self._workspace}", f"--data={self._workspace / 'worker'}", *_WORKER_OPTIONS]
        options += settings["options"]
        if settings["python"] is not None:
            os.umask(settings["umask"])
            self._describe_program(settings)
        else:
            self._write_for_worker("variables.json", settings["variables"])
        if settings["sandbox"] is None:
            options.append("--sandbox=off")
        else:
            variables["PATH"] = os.pathsep.join([os.path.dirname(settings["sandbox"]), *os.get_exec_path()])
            if os.environ.get("SLURM_STEP_GPUS"):  # the user's own job has asked for them
                options.append("--grant=gpu")
        command = [sys.executable, "-S", "-P", "-c", _WORKER.format(pid=os.getpid()), "-", *options]
        self._worker = await asyncio.create_subprocess_exec(
            *command, stdin=asyncio.subprocess.PIPE, env=variables, cwd=self._workspace
        )
        async with asyncio.TaskGroup() as group:
            following = group.create_task(self._follow_messages(url))
            await asyncio.to_thread(remove_expired, locate_cache())
            await self._worker.wait()
            following.cancel()
        self._send_records()

    async def _follow_messages(self, url: str) -> None:
        assert self._worker is not None and self._worker.stdin is not None  # noqa: S101, PT018
        link = (await self._messages.get())["link"].replace(ROOT_URL, url)
        self._worker.stdin.write(f"{link}\n".encode())  # an argument would be visible to other users
        self._worker.stdin.close()
        while True:
            await self._introduce(await self._messages.get(), url)

    async def _introduce(self, message: Mapping[str, Any], url: str) -> None:
        """Install libp2p, and write a ``swarm.apps.functions.worker.introductions.Introductions``."""
        from swarm.apps.programs.hosts.index import install_archive

        try:
            packages = await asyncio.to_thread(install_archive, message["archive"], url)
        except OSError as exc:
            self._link.send_message(no_peer=str(exc))
            return
        fields = {"key": message["key"], "packages": str(packages), "addresses": message["addresses"]}
        self._write_for_worker("introductions.json", fields)

    def _describe_program(self, settings: Mapping[str, Any]) -> None:
        """Write a ``swarm.apps.functions.worker.in_place.Program``."""
        variables = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
        fields = {
            "python": settings["python"],
            "paths": settings["paths"],
            "variables": variables | settings["variables"],
        }
        self._write_for_worker("in-place.json", {**fields, "records": str(self._records_path)})

    def _write_for_worker(self, name: str, fields: Mapping[str, object]) -> None:
        (self._workspace / "new").write_text(json.dumps(fields))
        (self._workspace / "new").rename(self._workspace / name)

    def _start_index(self, hub_url: str, label: str) -> str:
        """Return the index's URL. It keeps its port if possible, because uv caches unpacked wheels by that URL."""
        serve = functools.partial(_serve_index, hub_url=hub_url, label=label)
        file = self._workspace / PORT_FILE
        with contextlib.suppress(OSError, ValueError):
            return self._listen(serve, int(file.read_text()))
        url = self._listen(serve)
        file.write_text(url.rpartition(":")[2])
        return url

    def _listen(self, serve: Callable[[socket.socket], object], port: int = 0) -> str:
        """Serve this user's connections to a port on loopback, and return its URL."""
        listener = socket.create_server(("127.0.0.1", port))
        listener.setblocking(False)

        def accept() -> None:
            with contextlib.suppress(OSError):
                connection, _ = listener.accept()
                if is_own_connection(connection):
                    serve(connection)
                else:
                    connection.close()

        asyncio.get_running_loop().add_reader(listener, accept)
        return f"http://127.0.0.1:{listener.getsockname()[1]}"

    def _forward(self, connection: socket.socket) -> None:
        # asyncio omits this for a socket of create_server. A second small write would then wait 40 ms for an ACK.
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        opening = asyncio.ensure_future(asyncio.open_connection(sock=connection, limit=MAX_PAYLOAD_BYTES))
        opening.add_done_callback(lambda _: self._link.forward(opening.result()))

    async def _follow_files(self) -> None:
        """Send the calls' records, and the reason why the worker has no peer."""
        reason = self._workspace / "no-peer"
        while True:
            await asyncio.sleep(_RECORDS_INTERVAL_S)
            self._send_records()
            with contextlib.suppress(FileNotFoundError):
                self._link.send_message(no_peer=reason.read_text()[:200])
                reason.unlink()

    def _send_records(self) -> None:
        """Send what calls have recorded. This precedes the worker's data, so a record arrives before its result."""
        while piece := self._records.read(MAX_PAYLOAD_BYTES):
            self._link.send(Kind.RECORDS, piece)


def is_own_connection(connection: socket.socket) -> bool:
    """Return whether the other end of a connection on loopback belongs to this user."""
    ends = (connection.getpeername(), connection.getsockname())
    wanted = [f"{int.from_bytes(socket.inet_aton(host), sys.byteorder):08X}:{port:04X}" for host, port in ends]
    with open("/proc/net/tcp", encoding="ascii") as table:
        rows = [line.split() for line in table if wanted[0] in line]
    # A closed socket has no inode, and seems to belong to root.
    return any(row[1:3] == wanted and int(row[7]) == os.geteuid() and row[9] != "0" for row in rows)


def _serve_index(connection: socket.socket, hub_url: str, label: str) -> None:
    from swarm.apps.programs.hosts.index import serve_connection  # most runs install nothing

    threading.Thread(target=serve_connection, args=(connection, hub_url, label), daemon=True).start()


def _list_worker_variables(index_url: str) -> dict[str, str]:
    """Return the host's variables, without those that would lead the worker or uv anywhere else."""
    variables = {}
    for name, value in os.environ.items():
        is_replaced = name.startswith(("SWARM_", "UV_", "PYTHON")) or name.lower().endswith("_proxy")
        if name in _LIMIT_VARIABLES or not is_replaced:
            variables[name] = value
    variables["PYTHONPATH"] = os.pathsep.join(sys.path)
    variables.update(UV_NO_CONFIG="1", UV_PYTHON_DOWNLOADS="never", UV_DEFAULT_INDEX=f"{index_url}/simple")
    variables["SWARM_PLAIN_HTTP"] = "on"  # the proxy to the root is this agent, which serves no other user
    variables["UV_HTTP_TIMEOUT"] = "1800"  # the index answers only when it has the whole wheel
    return variables


async def _open_pipes(input_descriptor: int, output_descriptor: int) -> Socket:
    status = os.fstat(input_descriptor)
    if stat.S_ISSOCK(status.st_mode) and os.path.samestat(status, os.fstat(output_descriptor)):
        return await asyncio.open_connection(sock=socket.socket(fileno=input_descriptor), limit=MAX_PAYLOAD_BYTES)
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(MAX_PAYLOAD_BYTES)
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), open(input_descriptor, "rb"))  # noqa: ASYNC230, SIM115
    transport, protocol = await loop.connect_write_pipe(
        lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader()),
        open(output_descriptor, "wb"),  # noqa: ASYNC230, SIM115
    )
    return reader, asyncio.StreamWriter(transport, protocol, None, loop)
