"""A program's connections to its places, and the answers to its requests."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import functools
import json
import os
import socket
import textwrap
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, Protocol

from swarm.dropin.hosts.client import LISTENER, PROMPT_FILE
from swarm.dropin.hosts.commands import write_askpass
from swarm.dropin.hosts.connection import Connection, State
from swarm.dropin.hosts.downloads import download, ensure_cached, name_file
from swarm.dropin.hosts.link import Socket
from swarm.dropin.hosts.peers import Peers
from swarm.dropin.hosts.setup import Supplies
from swarm.dropin.hosts.shell import HostError
from swarm.dropin.hosts.start import Program
from swarm.errors import SwarmError
from swarm.formatting.counts import format_list, list_names
from swarm.formatting.terminal import escape_text

__all__: list[str] = []

_STDERR: Final = 2
_WIDTH: Final = 79
_MAX_LISTED_FILES: Final = 10
_MAX_REQUEST_BYTES: Final = 50_000_000
_ASKPASS: Final = "from swarm.dropin.hosts.askpass import main; main()"


class Root(Protocol):
    """The hub's private root. A worker is identified by a label that only it has. The coroutines wait for the start."""

    async def log_in(self) -> dict[str, str]:
        """Return the ``url`` and the ``key`` with which the program can send code."""

    async def invite(self) -> str:
        """Return a join link for one trusted worker."""

    async def connect(self) -> Socket:
        """Open a connection to the routes for workers."""

    def count_processes(self, label: str) -> int:
        """Return the number of a worker's processes, or 0 if it has not joined."""

    def list_addresses(self, label: str) -> Sequence[str]:
        """Return the multiaddrs of a worker's peer, if it has one."""

    async def remove_worker(self, label: str) -> int:
        """Take back a lost worker's tasks without counting an attempt, and return how many it has finished."""

    async def wait_for_work(self) -> None:
        """Wait until the program has an unfinished job."""


class Hub:
    """The hub of one program.

    Attributes:
        variables: The environment of the places' commands.
        journal: The path of the program's journal, once it is known.
    """

    def __init__(self, program: Program, root: Root) -> None:
        self.root: Final = root
        self.grants: Final = program.grants
        self.supplies: Final = Supplies(program.python)
        self.peers: Final = Peers(root.list_addresses, self.supplies.build, self.say_once)
        self.umask: Final = os.umask(0o077)
        os.umask(self.umask)
        self.journal: str | None = None
        self._prompt: Final = Path(program.directory, PROMPT_FILE)
        self.variables: Final = {**os.environ, **self._prepare_prompts()}
        self._connections: Final[list[Connection]] = []
        for place in program.places:
            for number in range(1, place.workers + 1):
                title = place.text if place.workers == 1 else f"{place.text} #{number}"
                self._connections.append(Connection(place, title, self))
        #: The name of each allowed wheel's file, by its package and its hash.
        self._wheels: Final[dict[str, dict[str, str]]] = collections.defaultdict(dict)
        self._urls: Final[dict[str, str]] = {}
        self._lost_hosts: Final[list[str]] = []
        self._left_files: Final[set[str]] = set()
        self._said: Final[set[str]] = set()

    async def run(self) -> None:
        """Serve the program until this is cancelled, and then end the commands."""
        listener = socket.socket(fileno=LISTENER)
        server = await asyncio.start_unix_server(self._serve, sock=listener, limit=_MAX_REQUEST_BYTES)
        with contextlib.closing(server):
            async with asyncio.TaskGroup() as group:
                for connection in self._connections:
                    group.create_task(self._supervise(connection))
                await self.peers.run()

    def list_wheels(self, package: str) -> dict[str, str]:
        """Return the names of a package's allowed wheels, by their hashes."""
        return self._wheels.get(package, {})

    async def fetch_wheel(self, sha256: str) -> Path | None:
        """Return a wheel's file, or None if it is not allowed or cannot be downloaded."""
        if sha256 not in self._urls:
            return None
        write = functools.partial(download, self._urls[sha256], sha256)
        try:
            async with self.supplies.locks[sha256]:
                return await asyncio.to_thread(ensure_cached, f"wheel-{sha256}", write)
        except (HostError, OSError) as exc:
            self.say_once(f"The hosts lack a package, because {exc}")
            return None

    def add_loss(self, host: str, files: Sequence[str]) -> None:
        """Note that a host was lost while calls ran there in place."""
        self._lost_hosts.append(host)
        self._left_files.update(files)
        self._write(_describe_losses([host], files))

    def has_prompted(self) -> bool:
        return self._prompt.exists() and self._prompt.stat().st_size > 0

    def say(self, message: str, hint: str | None = None) -> None:
        first, *others = [*message.splitlines(), *(hint or "").splitlines()]
        wrap = functools.partial(textwrap.fill, width=_WIDTH, break_long_words=False, break_on_hyphens=False)
        lines = [wrap(first, subsequent_indent="  ")]
        lines += [wrap(line, initial_indent="  ", subsequent_indent="  ") for line in others]
        self._write("\n".join(lines))

    def say_once(self, message: str) -> None:
        if message not in self._said:
            self._said.add(message)
            self._write(textwrap.fill(message, _WIDTH, break_long_words=False, break_on_hyphens=False))

    def _write(self, text: str) -> None:
        with contextlib.suppress(OSError):
            os.write(_STDERR, f"{escape_text(text)}\n".encode(errors="replace"))

    def _prepare_prompts(self) -> dict[str, str]:
        """Return the variables that make ``ssh`` ask through ``askpass``, if there is a terminal."""
        try:
            os.close(os.open("/dev/tty", os.O_RDWR))
        except OSError:
            return {}
        if os.environ.get("SSH_ASKPASS_REQUIRE"):  # the user has chosen how to answer
            return {}
        self._prompt.touch()
        program = str(self._prompt.with_name("askpass"))
        write_askpass(program, [*self.supplies.installation.build_command(_ASKPASS), str(self._prompt)])
        return {"SSH_ASKPASS": program, "SSH_ASKPASS_REQUIRE": "force"} if os.access(program, os.X_OK) else {}

    async def _supervise(self, connection: Connection) -> None:
        try:
            await connection.run()
        except Exception as exc:  # noqa: BLE001 -- supervision boundary: the other places continue
            self.say(f"{connection.name}: {State.FAILED}: {exc!r}")
        connection.state = State.FAILED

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
        """Answer the method of ``swarm.dropin.hosts.client.Hub`` with this name."""
        if name == "log_in":
            self.journal = arguments["journal"]
            return await self.root.log_in()
        if name == "check":
            return self._check()
        if name == "allow_wheels":
            for package, url, sha256 in arguments["wheels"]:
                self._wheels[package][sha256] = name_file(url)
                self._urls[sha256] = url
            return None
        return _describe_losses(self._lost_hosts, sorted(self._left_files)) if self._lost_hosts else ""

    def _check(self) -> bool:
        remaining = [one for one in self._connections if one.state is not State.FAILED]
        if not remaining:
            raise HostError("every place of --on has failed")
        known = [one for one in remaining if one.is_in_place is not None]
        # The workers of one place are probably alike, and some may stay queued.
        are_all_known = {one.place for one in known} == {one.place for one in remaining}
        return are_all_known and all(one.is_in_place for one in known)


def _describe_losses(hosts: Sequence[str], files: Sequence[str]) -> str:
    names = list_names(sorted(set(hosts)))
    text = textwrap.fill(f"Calls that had started on {names} were interrupted, and run again.", _WIDTH)
    if not files:
        return text
    heading = "They may have left these files incomplete, or appended to them twice:"
    return f"{text}\n{format_list(heading, files, _MAX_LISTED_FILES)}"
