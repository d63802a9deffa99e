"""What the root keeps: results as blocks, in its own directory or in a Kubo, and the manifests in the ledger."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from rendezvous.store.directory import DirectoryStore
from rendezvous.store.kubo import KuboStore, open_kubo_store
from rendezvous.store.port import Content, Inline, RootStore, nothing_inline
from swarm.errors import ConfigurationError
from swarm.storage.blocks import BlockStore

__all__ = ["Content", "DirectoryStore", "Inline", "KuboStore", "RootStore", "open_kubo_store", "open_store"]


@asynccontextmanager
async def open_store(
    directory: Path, *, ipfs: str | None = None, max_bytes: int | None = None, inline: Inline = nothing_inline
) -> AsyncIterator[RootStore]:
    """The store that the operator chose.

    *Resource handling*: with Kubo it holds connections until the context is left.

    Args:
        directory: where blocks lie, without Kubo.
        ipfs: the multiaddr of a Kubo RPC; None: the directory.
        max_bytes: the cap of the directory.
        inline: finds a manifest in the ledger.

    Raises:
        ConfigurationError: the settings don't go together, or the directory can't be used.
        IpfsUnreachable: no Kubo answers there.
    """
    if ipfs is None:
        yield DirectoryStore(BlockStore(directory, max_bytes=max_bytes), inline=inline)
        return
    if max_bytes is not None:
        raise ConfigurationError(
            "a cap of the disk is for the data directory, but Kubo keeps the blocks",
            hint="leave --max-disk out: what limits a Kubo is the disk of its repository (IPFS_PATH)",
        )
    async with open_kubo_store(ipfs, inline=inline) as store:
        yield store
