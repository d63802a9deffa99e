"""The root's result storage: blocks in a local directory, a bucket or Kubo, and small results in the ledger.

It also verifies uploads and deletes unused content. It may import the ledger.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

from rendezvous.store.directory import DirectoryStore
from rendezvous.store.kubo import open_kubo_store
from rendezvous.store.port import Inline, RootStore, nothing_inline
from swarm.errors import ConfigurationError
from swarm.ipfs.blocks import BlockStore


@asynccontextmanager
async def open_store(
    directory: Path,
    *,
    ipfs: str | None = None,
    max_bytes: int | None = None,
    inline: Inline = nothing_inline,
    network_id: str = "",
    authorization: str | None = None,
) -> AsyncIterator[RootStore]:
    """Open the configured store, and close any connections on exit.

    Args:
        directory: The block directory, used if ``ipfs`` is None.
        ipfs: The multiaddr of a Kubo RPC endpoint.
        max_bytes: The size limit of the directory.
        inline: A callback that looks up manifests in the ledger.
        network_id: See ``open_kubo_store``.
        authorization: See ``open_kubo_store``.

    Raises:
        ConfigurationError: The settings conflict, or the directory is unusable.
        IpfsUnreachable: Kubo did not respond.
    """
    if ipfs is None:
        with closing(await asyncio.to_thread(BlockStore, directory, max_bytes=max_bytes)) as blocks:
            yield DirectoryStore(blocks, inline=inline)
        return
    if max_bytes is not None:
        raise ConfigurationError(
            "the disk limit applies to the data directory, but blocks are stored in Kubo",
            hint="remove --max-disk; Kubo is limited by the disk that holds its repository (IPFS_PATH)",
        )
    async with open_kubo_store(ipfs, inline=inline, network_id=network_id, authorization=authorization) as store:
        yield store
