"""What a hub needs from its private root. ``rendezvous.private`` provides it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from swarm.dropin.hosts.link import Socket

__all__: list[str] = []


class Root(Protocol):
    """The hub's private root. A worker is identified by a label that only it has. The coroutines wait for the start."""

    async def log_in(self, journal: str | None) -> dict[str, str]:
        """Return the ``url`` and the ``key`` with which the program can send code, given its journal."""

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
