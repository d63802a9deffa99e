"""The exchange of large inputs between hosts, so that this machine's uplink carries about one copy.

Hosts start without libp2p. When several of them begin to download a large input, they get it, and the hub tells each
the addresses of the others. The hub itself never connects to those addresses.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import os
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from swarm.apps.programs.hosts.link import Link
from swarm.apps.programs.hosts.shell import HostError

if TYPE_CHECKING:
    from swarm.apps.programs.hosts.archives import Archive

#: Sending an input this often takes about as long as sending libp2p. A block has up to 1 MiB.
_MIN_BLOCKS: Final = 32
#: Downloads pause for at most this long while the hosts start their peers.
_MAX_PAUSE_S: Final = 60.0
_CHECK_INTERVAL_S: Final = 0.2
#: The time that the hosts get to dial each other.
_DIALLING_S: Final = 1.5
#: More addresses might not fit in one frame.
_MAX_ADDRESSES: Final = 100


class Member(NamedTuple):
    """A host that downloads its inputs, and the archive with libp2p for it."""

    link: Link
    archive: Archive


class Peers:
    """The hosts that may exchange inputs.

    Args:
        list_addresses: Returns the multiaddrs of the worker with a label, once it has a peer.
        build: Returns an archive's file.
        say: Tells the user something once.

    Attributes:
        members: The hosts, by the labels of their workers.
    """

    def __init__(
        self,
        list_addresses: Callable[[str], Sequence[str]],
        build: Callable[[Archive], Awaitable[Path]],
        say: Callable[[str], None],
    ) -> None:
        self.members: Final[dict[str, Member]] = {}
        self._list_addresses: Final = list_addresses
        self._build: Final = build
        self._say: Final = say
        self._key: Final = os.urandom(32).hex()
        self._blocks: Final[collections.Counter[str]] = collections.Counter()
        self._wanted: Final = asyncio.Event()
        self._ready: Final = asyncio.Event()

    async def admit_block(self, cid: str) -> None:
        """Wait until the root should send a block of an input."""
        self._blocks[cid] += 1
        if self._blocks[cid] > _MIN_BLOCKS and len(self.members) > 1:
            self._wanted.set()
            await self._ready.wait()

    async def fetch_archive(self, name: str) -> Path | None:
        archive = next((one.archive for one in self.members.values() if one.archive.name == name), None)
        try:
            return None if archive is None else await self._build(archive)
        except HostError as exc:
            self._say(f"Each host downloads its inputs from this machine, because {exc}")
            self._ready.set()
            return None

    def note_failure(self, label: str, reason: str) -> None:
        self.members.pop(label, None)
        self._say(f"A host downloads its inputs from this machine, because it cannot use libp2p: {reason}")

    async def run(self) -> None:
        await self._wanted.wait()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._introduce())
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_MAX_PAUSE_S):
                    while not all(map(self._list_addresses, self.members)):  # noqa: ASYNC110 -- it has no event
                        await asyncio.sleep(_CHECK_INTERVAL_S)
                    await asyncio.sleep(_DIALLING_S)
            self._ready.set()

    async def _introduce(self) -> None:
        """Give each host the addresses of those that have joined before it, so that a pair has one connection."""
        sent: dict[str, list[str]] = {}
        while True:
            addresses: list[str] = []
            for label, member in self.members.items():
                if sent.get(label) != addresses:
                    sent[label] = addresses
                    member.link.send_message(key=self._key, archive=member.archive.name, addresses=addresses)
                addresses = [*addresses, *self._list_addresses(label)][-_MAX_ADDRESSES:]
            await asyncio.sleep(_CHECK_INTERVAL_S)
