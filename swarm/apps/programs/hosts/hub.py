"""A program's connections to its places, and the answers to its requests."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from swarm.apps.functions.pool.disclosures import Disclosures
from swarm.apps.programs.hosts.client import LISTENER, State, Survey
from swarm.apps.programs.hosts.commands import build_commands
from swarm.apps.programs.hosts.connection import Connection, Root, Services
from swarm.apps.programs.hosts.lifecycle import Failure, Lifecycle, Phase, Slot
from swarm.apps.programs.hosts.messages import Messages
from swarm.apps.programs.hosts.peers import Peers
from swarm.apps.programs.hosts.shell import HostError, Prompts
from swarm.apps.programs.hosts.start import Program
from swarm.apps.programs.hosts.supplies import Supplies
from swarm.apps.programs.hosts.trust import find_added_host
from swarm.apps.programs.hosts.uplink import Upload
from swarm.errors import SwarmError
from swarm.system.downloads.errors import DownloadError, DownloadUnavailable

if TYPE_CHECKING:
    from swarm.apps.programs.hosts.file_server import FileServer

_TICK_S: Final = 0.25
#: Indexes and proxies reset connections if there are many at once.
_MAX_DOWNLOADS: Final = 4
_MAX_REQUEST_BYTES: Final = 50_000_000


class Hub:
    """The hub of one program."""

    def __init__(self, program: Program, root: Root) -> None:
        supplies = Supplies(program.python, program.read, program.files, program.script_directory)
        prompts = Prompts(Path(program.directory), supplies.installation, program.group)
        self.messages: Final = Messages(prompts.is_open)
        self.peers: Final = Peers(root.list_addresses, supplies.build, self.messages.say_once)
        self._services: Final = Services(
            root=root,
            supplies=supplies,
            peers=self.peers,
            messages=self.messages,
            prompts=prompts,
            grants=program.grants,
            inherited={name: value for name, value in os.environ.items() if name not in program.changed},
        )
        self._connections: Final[dict[Slot, Connection]] = {}
        for place in program.places:
            commands = build_commands(place, os.environ)
            added = find_added_host(place)
            for number, command in enumerate(commands, 1):
                title = place.text if len(commands) == 1 else f"{place.text} #{number}"
                upload = Upload([one.upload for one in self._connections.values()])
                connection = Connection(place, command, title, self._services, added, upload=upload)
                self._connections[connection.slot] = connection
        #: It exists once a pool has offered its files.
        self.files: FileServer | None = None
        self._lifecycle: Final = Lifecycle(list(self._connections))
        self._disclosures: Final = Disclosures(program.command, program.places)
        self._downloads: Final = asyncio.Semaphore(_MAX_DOWNLOADS)
        #: The package and the URL of each allowed wheel, by its hash.
        self._wheels: Final[dict[str, tuple[str, str]]] = {}

    async def run(self) -> None:
        """Serve the program until this is cancelled, and then end the commands."""
        listener = socket.socket(fileno=LISTENER)
        server = await asyncio.start_unix_server(self._serve, sock=listener, limit=_MAX_REQUEST_BYTES)
        with contextlib.closing(server):
            async with asyncio.TaskGroup() as group:
                group.create_task(self.peers.run())
                while True:
                    await self._advance(group)
                    await asyncio.sleep(_TICK_S)

    def list_wheels(self, package: str) -> dict[str, str]:
        """Return the names of a package's allowed wheels, by their hashes."""
        from swarm.system.downloads.files import name_file  # connecting must not wait for this import

        return {sha256: name_file(url) for sha256, (name, url) in self._wheels.items() if name == package}

    async def fetch_wheel(self, sha256: str) -> Path | None:
        """Return a wheel's file, or None if it is not allowed or its index refuses it.

        Raises:
            DownloadUnavailable: Its index keeps failing.
        """
        from swarm.system.downloads.files import ensure_wheel

        if sha256 not in self._wheels:
            return None
        try:
            async with self._services.supplies.locks[sha256], self._downloads:
                return await asyncio.to_thread(ensure_wheel, self._wheels[sha256][1], sha256)
        except (DownloadError, OSError) as exc:
            self.messages.say_once(f"The hosts lack a package, because {exc}", key="download")
            if isinstance(exc, DownloadUnavailable):
                raise
            return None

    def get_upload(self, label: str) -> Upload:
        """Return the transfers to the host of the worker with a label."""
        return next((one.upload for one in self._connections.values() if one.label == label), Upload())

    async def _advance(self, group: asyncio.TaskGroup) -> None:
        now = time.monotonic()
        tasks = await self._services.root.count_tasks()
        for slot, connection in self._connections.items():
            if slot.phase is Phase.WORKING and connection.label in tasks:
                connection.note_tasks(*tasks[connection.label], now=now)
        for slot in self._lifecycle.release_idle(now=now):
            self._connections[slot].release()
        for slot in self._lifecycle.start_due(now=now, is_prompting=self._services.prompts.is_open()):
            group.create_task(self._supervise(self._connections[slot]))

    async def _supervise(self, connection: Connection) -> None:
        try:
            await connection.run(self._lifecycle)
        except Exception as exc:  # noqa: BLE001 -- supervision boundary: the other places continue
            connection.report = connection.report._replace(state=State.FAILED, error=repr(exc))
            self.messages.say(f"{connection.name}: {State.FAILED}: {exc!r}")
            self._lifecycle.note_end(connection.slot, Failure.INTERNAL, has_reached_host=False, now=time.monotonic())

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, ValueError):  # the program was killed
            name, arguments = json.loads(await reader.readline())
            try:
                answer = {"value": await self._answer(name, arguments)}
            except SwarmError as exc:
                answer = {"error": str(exc)}
            writer.write(json.dumps(answer).encode() + b"\n")
            await writer.drain()

    async def _answer(self, name: str, arguments: dict[str, Any]) -> object:
        """Answer the method of ``swarm.apps.programs.hosts.client.Hub`` with this name."""
        if name == "log_in":
            self._lifecycle.open_pool(arguments["pool"])
            self._services.journal = arguments["journal"]
            return await self._services.root.log_in(arguments["journal"])
        if name == "check":
            return self._check()
        if name == "is_added":
            return arguments["worker"] in self._services.root.added_workers
        if name == "was_interrupted":
            return arguments["task"] in self._services.interrupted
        if name == "list_hosts":
            return [connection.report for connection in self._connections.values()]
        if name == "describe_losses":
            return self.messages.summarize_losses()
        if name == "note_demand":
            self._lifecycle.note_demand(**arguments, now=time.monotonic())
        elif name == "close_pool":
            self._lifecycle.close_pool(**arguments)
        elif name == "offer_files":
            self._open_files().set_offer(**arguments)
        elif name == "allow_wheels":
            for package, url, sha256 in arguments["wheels"]:
                self._wheels[sha256] = package, url
        return None

    def _open_files(self) -> FileServer:
        from swarm.apps.programs.hosts.file_server import FileServer  # connecting must not wait for this import

        if self.files is None:
            loop = asyncio.get_running_loop()
            self.files = FileServer(
                lambda text: loop.call_soon_threadsafe(self._disclose, text), umask=self._services.supplies.umask
            )
        return self.files

    def _disclose(self, message: str) -> None:
        if self._disclosures.record(message):
            self.messages.say_once(message)

    def _check(self) -> Survey:
        remaining = [one for one in self._connections.values() if not one.slot.has_failed]
        if not remaining:
            raise HostError("every place of --on has failed")
        known = [one for one in remaining if one.is_in_place is not None]
        # The workers of one place are probably alike, and some may stay queued.
        are_all_known = {one.place for one in known} == {one.place for one in remaining}
        return Survey(
            are_all_in_place=are_all_known and all(one.is_in_place for one in known),
            may_run_in_place=any(one.is_in_place is not False for one in remaining),
            has_added=any(one.added for one in remaining),
            are_all_added=all(one.added for one in self._connections.values()),  # a failed place may be tried again
        )
