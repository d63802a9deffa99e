"""The private root of a program that uses ``swarm python --on``. It runs in the process of that program's hub.

This module connects to the places first, and imports the root while they answer.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import hashlib
import itertools
import os
import shutil
import signal
import socket
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarm.dropin.hosts.hub import Hub
from swarm.dropin.hosts.link import Socket
from swarm.dropin.hosts.start import Program
from swarm.errors import SwarmError
from swarm.process.fast_import import KECCAK_BACKEND, import_lean
from swarm.process.xdg import get_xdg_home

if TYPE_CHECKING:
    from rendezvous.private_root import HostsApi

__all__: list[str] = []

#: After this time, a hub whose program has ended is killed.
_STOP_TIMEOUT_S: Final = 20
#: An unused root is deleted after the time for which a journal is kept.
_KEPT_S: Final = 7 * 24 * 3600
_DISK_HINT: Final = "It needs a disk with free space and file locks. To choose one, set XDG_STATE_HOME."


def run(program: Program) -> None:
    """Run a hub until its program has ended."""
    asyncio.run(_run(program))


async def _run(program: Program) -> None:
    ended = asyncio.Event()
    loop = asyncio.get_running_loop()
    program.ended.add_done_callback(lambda _: loop.call_soon_threadsafe(ended.set))
    for number in (signal.SIGHUP, signal.SIGTERM):
        if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
            loop.add_signal_handler(number, ended.set)
    root = _Root(Path(program.directory))
    hub = Hub(program, root)
    connections = asyncio.create_task(hub.run())
    stop = asyncio.Event()
    with contextlib.ExitStack() as reservation:  # it ends with the program, so that its next run gets the same root
        serving = asyncio.create_task(root.serve(program.command, reservation, hub, stop))
        await ended.wait()
    signal.alarm(_STOP_TIMEOUT_S)
    connections.cancel()
    await asyncio.wait([connections])
    stop.set()
    await serving


class _Root:
    """The ``swarm.dropin.hosts.root.Root``. ``directory`` is the hub's own."""

    def __init__(self, directory: Path) -> None:
        self._socket: Final = str(directory / "workers")
        self._api: Final[asyncio.Future[HostsApi]] = asyncio.get_running_loop().create_future()

    async def serve(self, command: str, reservation: contextlib.ExitStack, hub: Hub, stop: asyncio.Event) -> None:
        try:
            data = reservation.enter_context(_reserve_directory(command))
            await asyncio.to_thread(_import_root)
            if not stop.is_set():
                from rendezvous.private_root import serve_hub

                await serve_hub(data, self._socket, hub, on_ready=self._api.set_result, stop=stop)
        except Exception as exc:  # noqa: BLE001 -- supervision boundary: the program can still use its own machine
            hub.messages.say(f"The root for --on has failed: {exc}", _DISK_HINT)
            if not self._api.done():
                self._api.set_exception(SwarmError("the root for --on has failed"))

    async def log_in(self) -> dict[str, str]:
        return (await self._get_api()).login

    async def invite(self) -> str:
        return await (await self._get_api()).invite()

    async def connect(self) -> Socket:
        return await asyncio.open_unix_connection(self._socket)

    def count_processes(self, label: str) -> int:
        return self._api.result().count_processes(label)

    def list_addresses(self, label: str) -> Sequence[str]:
        return self._api.result().list_addresses(label)

    async def remove_worker(self, label: str) -> int:
        return await (await self._get_api()).remove_worker(label)

    async def _get_api(self) -> HostsApi:
        return await asyncio.shield(self._api)


def _import_root() -> None:
    from rendezvous.http_client import import_aiohttp

    import_aiohttp()
    import_lean("structlog", KECCAK_BACKEND, "rendezvous.private_root")


@contextlib.contextmanager
def _reserve_directory(command: str) -> Iterator[Path]:
    """Yield a data directory that no running program has. A command gets its last one, which has its results."""
    parent = get_xdg_home("state") / "task-swarm" / "private-roots"
    parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    hint = parent / f"command-{hashlib.sha256(os.fsencode(command)).hexdigest()[:16]}"
    preferred = [hint.read_text()] if hint.exists() and hint.stat().st_size else []
    prefix = f"root-{socket.gethostname().partition('.')[0]}"  # login nodes may share a home, but not its locks
    for name in itertools.chain(preferred, (f"{prefix}-{number}" for number in itertools.count(1))):
        with _try_lock(parent / f"{name}.lock") as is_locked:
            if is_locked:
                hint.write_text(name)
                _remove_expired(parent)
                yield parent / name
                return


def _remove_expired(parent: Path) -> None:
    for path in [*parent.glob("command-*"), *parent.glob("root-*.lock")]:
        with contextlib.suppress(OSError):
            if time.time() - path.stat().st_mtime < _KEPT_S:
                continue
            with _try_lock(path) as is_locked:
                if is_locked and path.suffix:
                    shutil.rmtree(path.with_suffix(""), ignore_errors=True)
                elif is_locked:
                    path.unlink()


@contextlib.contextmanager
def _try_lock(path: Path) -> Iterator[bool]:
    with path.open("w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            yield False
        else:
            yield True
