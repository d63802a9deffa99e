"""Mark-and-sweep garbage collection of the root's store.

The mark phase records every block of the ledger's results and inputs in a temporary file, so memory use does not grow
with the store. The sweep deletes other blocks, such as those of deleted jobs and incomplete uploads. Recent blocks are
kept because their results may not have been recorded yet.
"""

from __future__ import annotations

import asyncio
import itertools
import sqlite3
import threading
import time
from collections.abc import AsyncIterator, Collection
from contextlib import ExitStack, closing
from typing import Final

import structlog

from rendezvous.directory import RootDirectory
from rendezvous.ledger.db.engine import open_reading_engine
from rendezvous.ledger.db.migrate import migration_state
from rendezvous.ledger.disk import find_disk
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.suspension import CONFIRM_COMMAND
from rendezvous.settings import RootSettings
from rendezvous.store.configured import open_configured_store
from rendezvous.store.directory import DirectoryStore
from rendezvous.store.port import RootStore
from rendezvous.store.s3 import has_blocks
from swarm.content.manifest import decode_manifest
from swarm.errors import ConfigurationError, ContentMismatch, MalformedInput
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import is_raw
from swarm.ipfs.pack_store import ABANDONED_AFTER_S
from swarm.ipfs.walk import MissingWalk
from swarm.model import Cid
from swarm.wire import MAX_MANIFEST_BYTES

log = structlog.get_logger()

#: Result CIDs to read from the ledger per batch.
RESULTS_PER_PAGE: Final = 1_000
LEDGER_LOST_MESSAGE: Final = "the ledger was missing or empty, but the store has earlier results"
LEDGER_LOST_HINT: Final = (
    "to get them back, stop the root, and put the ledger back or restore a backup\n"
    f"to give them up, run: {CONFIRM_COMMAND}"
)
_LOST_BLOCK_HINT: Final = "restore the block from a backup, or delete its job with swarm rm"


def has_lost_ledger(directory: RootDirectory, reader: LedgerReader) -> bool:
    """Return whether a directory has served another ledger and stored its results, while this ledger is unused.

    A bucket needs no such check, because it refuses any ledger but its own.
    """
    has_results = directory.copies.exists() or has_blocks(directory.blocks)
    return directory.has_ledger and has_results and reader.is_unused()


def _refuse_collection() -> ConfigurationError:
    return ConfigurationError(f"{LEDGER_LOST_MESSAGE}, so nothing was deleted", hint=LEDGER_LOST_HINT)


async def collect(settings: RootSettings, directory: RootDirectory, *, min_age_s: float) -> tuple[int, int]:
    """Delete unreferenced blocks, and return their count and total bytes. This is safe while the root runs."""
    location = directory.ledger_location(settings.ledger)
    with ExitStack() as stack:
        if disk := find_disk(location):
            stack.enter_context(disk.use_reserve())
        engine = open_reading_engine(location)
        stack.callback(engine.dispose)
        reader = LedgerReader(engine, hooks=())
        is_blank = directory.has_ledger and migration_state(engine).present is None
        if is_blank or has_lost_ledger(directory, reader):
            raise _refuse_collection()
        async with open_configured_store(settings, directory, reader, is_root=False) as store:
            return await collect_from(store, reader, min_age_s=min_age_s)


async def unneeded(cids: Collection[Cid], blocks: BlockStore, reader: LedgerReader) -> set[Cid]:
    """Return the blocks in ``cids`` that no result or input references.

    Raises:
        ConfigurationError: A manifest is unreadable, so nothing was deleted.
        LedgerUnavailable: The ledger is unreadable or has an older schema.
    """
    unreferenced = set(cids)
    async for live in _iter_live_blocks(reader, DirectoryStore(blocks)):
        unreferenced -= live
    return unreferenced


async def collect_from(
    store: RootStore, reader: LedgerReader, *, min_age_s: float = ABANDONED_AFTER_S
) -> tuple[int, int]:
    """Delete a store's unreferenced blocks, and return their count and total bytes.

    Args:
        store: The store to collect.
        reader: The ledger reader. It is queried in a thread, one page at a time.
        min_age_s: Keep blocks that are younger than this.

    Raises:
        ConfigurationError: Not all references are known, so nothing was deleted.
        LedgerUnavailable: The ledger is unreadable.
    """
    if store.other_ledger is not None:
        raise ConfigurationError(
            f"the ledger {store.other_ledger} may refer to blocks in this store, so nothing was deleted",
            hint="if its results are no longer needed, move that file out of the data directory and restart the root",
        )
    log.info("collection_started", min_age_s=round(min_age_s, 1))
    started_at, started_wall = time.monotonic(), time.time()

    def age_limit_s() -> float:
        # Blocks stored during the scan may belong to results that it missed. Only the wall clock counts a suspend.
        return min_age_s + max(time.monotonic() - started_at, time.time() - started_wall)

    with closing(_LiveBlocks()) as live:
        async for blocks in _iter_live_blocks(reader, store):
            await asyncio.to_thread(live.add, blocks)
        count, size_bytes = await store.sweep(live, min_age_s=age_limit_s())
    await store.compact()
    log.info("store_collected", blocks=count, freed_bytes=size_bytes, took_s=round(time.monotonic() - started_at, 3))
    return count, size_bytes


async def _iter_roots(reader: LedgerReader, store: RootStore) -> AsyncIterator[set[Cid]]:
    """Yield batches of result CIDs together with the root CIDs of their content, and batches of inputs' blocks."""
    if await asyncio.to_thread(reader.is_new_start_unconfirmed):
        raise _refuse_collection()
    inputs = reader.iter_stored_inputs()
    while blocks := await asyncio.to_thread(lambda: set(itertools.islice(inputs, RESULTS_PER_PAGE))):
        yield blocks
    results = reader.result_cids()
    while page := await asyncio.to_thread(lambda: list(itertools.islice(results, RESULTS_PER_PAGE))):
        inline = await asyncio.to_thread(reader.manifests, page)
        roots, unreadable = set(page), set()
        for cid in page:
            body = inline.get(cid) or await store.read(cid, MAX_MANIFEST_BYTES, recover=True)
            try:
                roots.update(ref.cid for ref in decode_manifest(body or b"").content_refs())
            except MalformedInput:
                unreadable.add(cid)
        # A manifest is also missing if its job has just been deleted, so check that it is still referenced.
        if unreadable and (lost := await asyncio.to_thread(unreadable.intersection, reader.result_cids())):
            raise ConfigurationError(
                f"cannot read the result {min(lost)}, so nothing was deleted", hint=_LOST_BLOCK_HINT
            )
        yield roots


async def _iter_live_blocks(reader: LedgerReader, store: RootStore) -> AsyncIterator[set[Cid]]:
    """Yield batches of referenced blocks, including the parts of large files. A block may appear more than once."""
    async for roots in _iter_roots(reader, store):
        yield roots
        for root in itertools.filterfalse(is_raw, roots):
            walk = MissingWalk(root)
            try:
                while (cid := walk.wanted) is not None:
                    walk.feed(await store.get(cid, recover=True) if walk.needs_bytes else None)  # leaves are not read
            except (ContentMismatch, MalformedInput):  # the file is invalid; still keep the blocks reached so far
                log.warning("content_unreadable", cid=root)
            if lost := [cid for cid in walk.missing if not is_raw(cid)]:  # its children are unknown
                raise ConfigurationError(
                    f"cannot read the block {lost[0]} of a large file, so nothing was deleted", hint=_LOST_BLOCK_HINT
                )
            yield walk.seen


class _LiveBlocks:
    """A thread-safe set of CIDs in a temporary SQLite file, which disappears even if the process is killed.

    It stores hashes, which need a fifth of the space. A collision merely keeps an unreferenced block.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._connection = sqlite3.connect("", check_same_thread=False)
        self._connection.executescript("PRAGMA cache_size=-16384; CREATE TABLE live (hash INTEGER PRIMARY KEY)")

    def add(self, cids: Collection[Cid]) -> None:
        try:
            with self._lock:
                self._connection.executemany("INSERT OR IGNORE INTO live VALUES (?)", [(hash(cid),) for cid in cids])
        except sqlite3.OperationalError as exc:
            raise ConfigurationError(
                f"cannot write a temporary file, so nothing was deleted: {exc}",
                hint="set TMPDIR to a directory with free space",
            ) from exc

    def __contains__(self, cid: object) -> bool:
        with self._lock:
            return bool(self._connection.execute("SELECT 1 FROM live WHERE hash = ?", (hash(cid),)).fetchall())

    def close(self) -> None:
        with self._lock:
            self._connection.close()
