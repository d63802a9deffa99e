"""Garbage collection of the root's blocks in Kubo.

A batch that contains garbage is replaced: its remaining blocks are pinned first, and then the old pin is removed.
Writers always create a new pin, and Kubo refuses to delete a pinned block. A sweep therefore needs no lock against
other roots, and can be interrupted at any point. Its state is in a temporary SQLite file, which bounds its memory.
"""

from __future__ import annotations

import asyncio
import re
import sqlite3
import time
from collections.abc import Container, Iterable
from contextlib import aclosing, closing
from typing import Final

import structlog

from rendezvous.store.kubo_batch import Batch, decode_batch, to_raw_cid
from rendezvous.store.kubo_client import KuboClient
from swarm.errors import ConfigurationError
from swarm.ipfs.cid import dag_pb_cid, is_raw
from swarm.model import Cid

log = structlog.get_logger()

#: Older releases gave each block a direct pin, named after the Unix time of the write.
DIRECT_PIN_NAME: Final = re.compile(r"task-swarm/([0-9]{1,15}(?:\.[0-9]{1,6})?)")
#: The start of every dag-pb CIDv1 with sha2-256.
DAG_PB_PREFIX: Final = "bafybei"
#: The time to spend on ``block/rm``. Each call delays writes, for a time that grows with the number of pinned blocks.
REMOVE_TIMEOUT_S: Final = 10.0
#: With more pinned blocks, a single ``block/rm`` would delay writes for over a second.
MAX_PINNED_FOR_REMOVE: Final = 200_000

SCHEMA: Final = """
    CREATE TABLE direct_pins (cid TEXT, put_at REAL);
    CREATE TABLE recursive_pins (cid TEXT);
    -- The time of each block's latest batch.
    CREATE TABLE latest (cid TEXT PRIMARY KEY, put_at REAL) WITHOUT ROWID;
    -- The size is NULL for a batch node, which is not counted.
    CREATE TABLE unpinned (cid TEXT PRIMARY KEY, size_bytes INTEGER) WITHOUT ROWID;
    CREATE INDEX unpinned_by_size ON unpinned (size_bytes);
"""


async def sweep_pins(
    client: KuboClient,
    live: Container[Cid],
    *,
    put_before: float,
    remove_timeout_s: float = REMOVE_TIMEOUT_S,
    network_id: str = "",
) -> tuple[int, int]:
    """Unpin the blocks that are neither live nor newer than ``put_before``, and return their count and total bytes.

    Those that cannot be deleted within ``remove_timeout_s`` are left to Kubo's garbage collector. The root never starts
    it, because it would also delete the unpinned blocks of other applications.

    Batches that belong to a swarm other than ``network_id`` are ignored.
    """
    try:
        with closing(sqlite3.connect("")) as database:
            database.executescript(SCHEMA)
            sweep = _Sweep(client, database, live, put_before, network_id)
            await sweep.index_pins()
            await sweep.sweep_direct_pins()
            await sweep.sweep_batches()
            return await sweep.remove_unpinned(remove_timeout_s)
    except sqlite3.OperationalError as exc:
        raise ConfigurationError(
            f"cannot write the temporary index of Kubo's pins: {exc}", hint="set TMPDIR to a disk with free space"
        ) from exc


class _Sweep:
    def __init__(
        self, client: KuboClient, database: sqlite3.Connection, live: Container[Cid], put_before: float, network_id: str
    ) -> None:
        self._client = client
        self._database = database
        self._live = live
        self._put_before = put_before
        self._network_id = network_id
        self._blocks = self._size_bytes = 0

    async def index_pins(self) -> None:
        async with aclosing(self._client.list_pins("direct")) as pins:
            async for cid, name in pins:
                if (put_at := DIRECT_PIN_NAME.fullmatch(name)) and float(put_at[1]) <= self._put_before:
                    self._database.execute("INSERT INTO direct_pins VALUES (?, ?)", (cid, float(put_at[1])))
        async with aclosing(self._client.list_pins("recursive")) as pins:
            async for cid, name in pins:
                if not name and cid.startswith(DAG_PB_PREFIX):
                    self._database.execute("INSERT INTO recursive_pins VALUES (?)", (cid,))
        for (pin,) in self._database.execute("SELECT cid FROM recursive_pins"):
            if (batch := await self._read_batch(pin)) is not None:
                self._database.executemany(
                    "INSERT INTO latest VALUES (?, ?)"
                    " ON CONFLICT (cid) DO UPDATE SET put_at = max(put_at, excluded.put_at)",
                    [(cid, batch.put_at) for cid in batch.sizes],
                )

    async def sweep_direct_pins(self) -> None:
        for cid, put_at in self._database.execute("SELECT cid, put_at FROM direct_pins"):
            if not await self._filter_live([cid]):
                await self._client.unpin(cid, recursive=False)
                if not self._has_later_batch(cid, put_at):
                    self._add_garbage(cid, await self._client.read_size(cid) or 0)

    async def sweep_batches(self) -> None:
        for (pin,) in self._database.execute("SELECT cid FROM recursive_pins"):
            batch = await self._read_batch(pin)
            if batch is None or batch.put_at > self._put_before:
                continue
            # Only a block's latest batch keeps it. Otherwise every recrawl would leave another link to it.
            owned = {cid for cid in batch.sizes if not self._has_later_batch(cid, batch.put_at)}
            live = await self._filter_live(owned)
            if len(live) == len(batch.sizes):
                continue
            # Leave out lost blocks, for which Kubo would search the network until the request times out.
            if sizes := {cid: batch.sizes[cid] async for cid, _ in self._client.read_blocks(live)}:
                await self._client.pin(batch._replace(sizes=sizes))
            await self._client.unpin(pin, recursive=True)
            self._database.execute("INSERT OR IGNORE INTO unpinned VALUES (?, NULL)", (pin,))
            for cid in owned.difference(live):
                self._add_garbage(cid, batch.sizes[cid])

    async def remove_unpinned(self, timeout_s: float) -> tuple[int, int]:
        """Delete the largest blocks first. Return the totals, without the blocks found to have another pin."""
        (indexed,) = self._database.execute("SELECT count(*) FROM latest").fetchone()
        is_too_slow = indexed - self._blocks > MAX_PINNED_FOR_REMOVE
        deadline = time.monotonic() + timeout_s
        for cid, size_bytes in self._database.execute("SELECT * FROM unpinned ORDER BY size_bytes DESC"):
            if is_too_slow or time.monotonic() >= deadline:
                log.warning("kubo_gc_needed", todo="run 'ipfs repo gc' to delete the remaining unpinned blocks")
                break
            if size_bytes is None:
                await self._client.remove(cid)
            elif not await self._remove_block(cid):
                self._blocks -= 1
                self._size_bytes -= size_bytes
        return self._blocks, self._size_bytes

    async def _remove_block(self, cid: Cid) -> bool:
        # block/rm checks the pins of one CID. Batches pin the raw CID, while other applications pin the original.
        if not is_raw(cid) and await self._client.is_pinned(cid):
            return False
        return await self._client.remove(to_raw_cid(cid))

    async def _read_batch(self, pin: Cid) -> Batch | None:
        node = await self._client.read_block(pin)
        if node is None:  # a concurrent sweep removed it
            return None
        if dag_pb_cid(node) != pin:
            log.warning("content_unreadable", cid=pin)
            return None
        batch = decode_batch(node)
        return batch if batch is not None and batch.network_id in ("", self._network_id) else None

    async def _filter_live(self, cids: Iterable[Cid]) -> list[Cid]:
        return await asyncio.to_thread(lambda: [cid for cid in cids if cid in self._live])

    def _has_later_batch(self, cid: Cid, put_at: float) -> bool:
        rows = self._database.execute("SELECT 1 FROM latest WHERE cid = ? AND put_at > ?", (cid, put_at))
        return rows.fetchone() is not None

    def _add_garbage(self, cid: Cid, size_bytes: int) -> None:
        if self._database.execute("INSERT OR IGNORE INTO unpinned VALUES (?, ?)", (cid, size_bytes)).rowcount:
            self._blocks += 1
            self._size_bytes += size_bytes
