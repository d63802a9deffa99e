"""Selection of the root's store from its settings."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import structlog

from rendezvous.directory import RootDirectory
from rendezvous.ledger.db.engine import find_sqlite_file
from rendezvous.ledger.reader import LedgerReader
from rendezvous.settings import RootSettings
from rendezvous.store import open_store
from rendezvous.store.kubo_login import read_authorization
from rendezvous.store.port import Inline, RootStore, nothing_inline
from rendezvous.store.s3 import has_blocks, open_s3_store
from swarm.errors import ConfigurationError

log = structlog.get_logger()


@asynccontextmanager
async def open_configured_store(
    settings: RootSettings,
    directory: RootDirectory,
    reader: LedgerReader,
    *,
    inline: Inline = nothing_inline,
    is_root: bool = True,
) -> AsyncIterator[RootStore]:
    """Open the store, and warn if existing results are in a different one.

    Only a root may switch to another bucket. Commands that run beside a root pass ``is_root=False``.

    Raises:
        ConfigurationError: The settings conflict with each other or with the existing results.
        UnreachableError: The store or the ledger is unavailable.
    """
    bucket = await asyncio.to_thread(reader.bucket_url)
    if bucket not in (None, settings.store) and not (is_root and settings.store):
        raise ConfigurationError(f"this ledger's results are stored in {bucket}", hint=f"use --store {bucket}")
    if settings.store is not None:
        if settings.ipfs is not None or settings.max_disk is not None:
            raise ConfigurationError("--store cannot be combined with --ipfs or --max-disk", hint="remove one of them")
        async with open_s3_store(settings.store, directory.ledger_location(settings.ledger), inline=inline) as s3:
            yield s3
        return
    if settings.ipfs is not None and has_blocks(directory.blocks):
        log.warning("results_in_other_store", store=str(directory.blocks), hint="remove --ipfs to read them")
    elif settings.ipfs is None and directory.copies.exists():
        log.warning("results_in_other_store", store="Kubo", hint="add --ipfs to read them")
    async with open_store(
        directory.blocks,
        ipfs=settings.ipfs,
        max_bytes=settings.max_disk,
        inline=inline,
        network_id=directory.swarm.network_id,
        authorization=read_authorization(settings.ipfs_auth_file) if settings.ipfs_auth_file else None,
    ) as store:
        store.other_ledger = _find_other_ledger(directory, reader)
        yield store


def _find_other_ledger(directory: RootDirectory, reader: LedgerReader) -> Path | None:
    """Return the data directory's own ledger if it exists but is not the one in use."""
    own, in_use = (Path(find_sqlite_file(url) or "") for url in (directory.ledger_url, reader.location))
    return own if own.exists() and not (in_use.exists() and own.samefile(in_use)) else None
