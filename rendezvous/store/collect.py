"""Garbage collection of the root's store.

Results referenced by the ledger are kept, along with everything their manifests reference. Other content, such as that
of archived tasks or incomplete uploads, is deleted. Recent blocks are kept because their results may not have been
reported yet.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Collection, Mapping
from typing import Final

import structlog

from rendezvous.directory import RootDirectory
from rendezvous.ledger.db.engine import open_reading_engine
from rendezvous.ledger.reader import LedgerReader
from rendezvous.settings import RootSettings
from rendezvous.store import DirectoryStore, Inline, RootStore, open_store
from swarm.content.manifest import decode_manifest
from swarm.errors import ConfigurationError, MalformedInput
from swarm.model import Cid
from swarm.storage.blocks import ABANDONED_AFTER_S, BlockStore
from swarm.wire import MAX_MANIFEST_BYTES

__all__ = ["collect", "collect_from", "referenced_roots", "unneeded"]

log = structlog.get_logger()

#: Result CIDs to read from the ledger per batch.
RESULTS_PER_PAGE: Final = 1_000


async def collect(settings: RootSettings, directory: RootDirectory, *, min_age_s: float) -> tuple[int, int]:
    """Delete unreferenced blocks, and return their count and total bytes. This is safe while the root runs."""
    engine = open_reading_engine(settings.ledger or directory.ledger_url)
    try:
        reader = LedgerReader(engine)
        async with open_store(directory.blocks, ipfs=settings.ipfs, inline=_inline(reader)) as store:
            return await collect_from(store, reader, min_age_s=min_age_s)
    finally:
        engine.dispose()


async def unneeded(cids: Collection[Cid], blocks: BlockStore, reader: LedgerReader) -> set[Cid]:
    """Return the blocks in ``cids`` that no result references.

    Raises:
        ConfigurationError: See ``referenced_roots``.
        LedgerUnavailable: The ledger is unreadable or has an older schema.
    """
    roots = await referenced_roots(reader, DirectoryStore(blocks, inline=_inline(reader)))
    return set(cids) - blocks.reach(roots)


def _inline(reader: LedgerReader) -> Inline:
    async def inline(cids: Collection[Cid]) -> Mapping[Cid, bytes]:
        return reader.manifests(cids)

    return inline


async def collect_from(
    store: RootStore, reader: LedgerReader, *, min_age_s: float = ABANDONED_AFTER_S
) -> tuple[int, int]:
    """Delete a store's unreferenced blocks, and return their count and total bytes.

    Args:
        store: The store to collect.
        reader: The ledger reader. It is queried in a thread, one page at a time.
        min_age_s: Keep blocks that are younger than this.

    Raises:
        ConfigurationError: See ``referenced_roots``.
        LedgerUnavailable: The ledger is unreadable.
    """
    started = time.monotonic()
    roots = await referenced_roots(reader, store)
    # Blocks stored during the ledger scan may belong to results that the scan missed.
    return await store.collect(roots, min_age_s=min_age_s + time.monotonic() - started)


async def referenced_roots(reader: LedgerReader, store: RootStore) -> set[Cid]:
    """Return the root CIDs of all content that the ledger's results reference.

    Raises:
        ConfigurationError: A manifest is unreadable. Its references are unknown, so nothing can safely be deleted.
    """
    roots: set[Cid] = set()
    results = reader.result_cids()
    while page := await asyncio.to_thread(lambda: list(itertools.islice(results, RESULTS_PER_PAGE))):
        for cid in page:
            if cid not in roots:
                roots.add(cid)
                roots.update(await _manifest_references(cid, store))
    return roots


async def _manifest_references(cid: Cid, store: RootStore) -> list[Cid]:
    body = await store.read(cid, MAX_MANIFEST_BYTES, recover=True)
    try:
        manifest = decode_manifest(body) if body is not None else None
    except MalformedInput:
        manifest = None
    if manifest is None:
        raise ConfigurationError(
            f"cannot read the result {cid}, so nothing was deleted", hint="restore the block from a backup"
        )
    return [ref.cid for ref in manifest.content_refs()]
