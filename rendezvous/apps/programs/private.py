"""The private root of a program that uses ``swarm python --on``. It runs in the process of that program's hub.

This module connects to the places first. It imports the root once a pool logs in or a host starts its worker, so a
short program never loads it.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from rendezvous.apps.programs.working_copy import open_working_copy
from swarm.apps.programs.hosts.hub import Hub
from swarm.apps.programs.hosts.link import MAX_PAYLOAD_BYTES, Socket
from swarm.apps.programs.hosts.start import Program
from swarm.apps.programs.private_directories import delete_unneeded, derive_result_key, note_journal, reserve_directory
from swarm.errors import SwarmError
from swarm.system.process.fast_import import KECCAK_BACKEND, import_lean
from swarm.system.process.retention import note_working_copy

if TYPE_CHECKING:
    from rendezvous.apps.programs.private_root import HostsApi

#: After this time, a hub whose program has ended is killed.
_STOP_TIMEOUT_S: Final = 20
_DISK_HINT: Final = "It needs a disk with free space. To choose one, set XDG_STATE_HOME."


def run(program: Program) -> None:
    """Run a hub until its program has ended."""
    asyncio.run(_run(program))


async def _run(program: Program) -> None:
    ended = asyncio.Event()
    loop = asyncio.get_running_loop()
    program.ended.add_done_callback(lambda _: loop.call_soon_threadsafe(ended.set))
    loop.add_signal_handler(signal.SIGTERM, ended.set)
    root = _Root(Path(program.directory))
    hub = Hub(program, root)
    connections = asyncio.create_task(hub.run())
    stop = asyncio.Event()
    with contextlib.ExitStack() as reservation:  # it ends with the program, so that its next run gets the same root
        serving = asyncio.create_task(root.serve(program, reservation, hub, ended=ended, stop=stop))
        await ended.wait()
    signal.alarm(_STOP_TIMEOUT_S)
    connections.cancel()
    await asyncio.wait([connections])
    stop.set()
    root.is_needed.set()
    await serving
    delete_unneeded()


class _Root:
    """The ``swarm.apps.programs.hosts.connection.Root``. ``directory`` is the hub's own."""

    def __init__(self, directory: Path) -> None:
        self.result_key = secrets.token_hex()
        self.added_label = f"added:{secrets.token_hex(8)}"  # the ledger remembers the labels of earlier runs' workers
        self.added_workers: set[str] = set()
        self.is_needed: Final = asyncio.Event()
        self._directory: Final = directory
        self._data = directory / "root"
        self._socket: Final = str(directory / "workers")
        self._added_socket: Final = str(directory / "added")
        self._api: Final[asyncio.Future[HostsApi]] = asyncio.get_running_loop().create_future()

    async def serve(
        self,
        program: Program,
        reservation: contextlib.ExitStack,
        hub: Hub,
        *,
        ended: asyncio.Event,
        stop: asyncio.Event,
    ) -> None:
        try:
            with contextlib.suppress(OSError):  # the root then lasts only as long as the hub's directory
                directory = reserve_directory(program.command, program.script, is_resumed=program.is_resumed)
                self._data = reservation.enter_context(directory) or self._data
                self.result_key = derive_result_key(self._data, program.command)
            await self.is_needed.wait()
            if not ended.is_set():
                await asyncio.to_thread(_import_root)
            if not ended.is_set():
                from rendezvous.apps.programs.private_root import AddedHosts, serve_hub

                async with open_working_copy(self._data, hub.messages.say_once, ended) as data:
                    if data != self._data:
                        note_working_copy(self._directory, self._data, data)
                    added = AddedHosts(self._added_socket, self.added_label, self.added_workers)
                    await serve_hub(data, self._socket, hub, added, on_ready=self._api.set_result, stop=stop)
        except Exception as exc:  # noqa: BLE001 -- supervision boundary: the program can still use its own machine
            hub.messages.say(f"The root for --on has failed: {exc}", _DISK_HINT)
            if not self._api.done():
                self._api.set_exception(SwarmError("the root for --on has failed"))

    async def log_in(self, journal: str | None) -> dict[str, str]:
        api = await self._get_api()
        if journal is not None:
            note_journal(self._data, Path(journal))
        return {**api.login, "result_key": self.result_key, "added_label": self.added_label}

    async def invite(self) -> str:
        return await (await self._get_api()).invite()

    async def connect(self, *, is_added: bool) -> Socket:
        return await asyncio.open_unix_connection(
            self._added_socket if is_added else self._socket, limit=MAX_PAYLOAD_BYTES
        )

    def count_processes(self, label: str) -> int:
        return self._api.result().count_processes(label)

    def get_address(self, label: str) -> str:
        return self._api.result().get_address(label)

    def is_preparing(self, label: str) -> bool:
        return self._api.result().is_preparing(label)

    async def count_tasks(self) -> dict[str, tuple[int, int]]:
        if not self._api.done() or self._api.exception():
            return {}
        return await self._api.result().count_tasks()

    def list_addresses(self, label: str) -> Sequence[str]:
        return self._api.result().list_addresses(label)

    async def list_tasks(self, label: str) -> list[str]:
        return await (await self._get_api()).list_tasks(label)

    async def remove_worker(self, label: str) -> int:
        return await (await self._get_api()).remove_worker(label)

    async def _get_api(self) -> HostsApi:
        self.is_needed.set()
        return await asyncio.shield(self._api)


def _import_root() -> None:
    import_lean("aiohttp", "structlog", KECCAK_BACKEND, "rendezvous.apps.programs.private_root")
