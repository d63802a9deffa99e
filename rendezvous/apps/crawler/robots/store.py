"""Batched access to the robots.txt rules in the ledger, which outlast the in-memory cache and are shared by all roots.

A root ignores rules that were fetched before it started. Restarting it, as each local crawl does, therefore picks up a
changed robots.txt. If the ledger is unavailable, files are fetched again.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from rendezvous.apps.crawler.ledger.robots import RobotsReader, SaveRobots, StoredRobots
from rendezvous.ledger.ledger import Ledger
from swarm.errors import ClosedError, LedgerUnavailable

#: Nothing waits for a write, so writes are collected for this long.
_SAVE_DELAY_S: Final = 0.25


class RobotsStore:
    """One root's view of the ``robots`` table."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._started_at = ledger.steady()
        self._wanted: list[str] = []
        self._unsaved: dict[str, StoredRobots] = {}
        self._next_read: asyncio.Task[dict[str, StoredRobots]] | None = None
        self._writer: asyncio.Task[None] | None = None

    async def load(self, origin: str) -> tuple[StoredRobots, float] | None:
        """Return an origin's rules and their age in seconds, if any. Concurrent calls share one query."""
        self._wanted.append(origin)
        if self._next_read is None:
            self._next_read = asyncio.create_task(self._read())
        stored = (await asyncio.shield(self._next_read)).get(origin)
        return None if stored is None else (stored, max(self._ledger.now() - stored.fetched_at, 0.0))

    def save(self, origin: str, rules: str, crawl_delay_s: float | None) -> None:
        """Queue rules that have just been fetched for writing."""
        self._unsaved[origin] = StoredRobots(origin, rules, crawl_delay_s, self._ledger.now())
        if self._writer is None or self._writer.done():
            self._writer = asyncio.create_task(self._write_until_empty())

    async def flush(self) -> None:
        """Write the queued rules."""
        rows, self._unsaved = tuple(self._unsaved.values()), {}
        with contextlib.suppress(LedgerUnavailable, ClosedError):
            await self._ledger.call(SaveRobots(rows=rows))

    async def _write_until_empty(self) -> None:
        while self._unsaved:
            await asyncio.sleep(_SAVE_DELAY_S)
            await self.flush()

    async def _read(self) -> dict[str, StoredRobots]:
        origins, self._wanted, self._next_read = self._wanted, [], None
        since = self._ledger.now() - (self._ledger.steady() - self._started_at)
        try:
            return await self._ledger.read(lambda reader: RobotsReader(reader).robots(origins, since=since), brief=True)
        except (LedgerUnavailable, ClosedError):
            return {}
