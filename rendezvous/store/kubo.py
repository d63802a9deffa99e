"""A root store backed by a Kubo node, which may be shared with other roots and applications."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Callable, Collection, Container, Iterable
from contextlib import asynccontextmanager, suppress
from typing import Final

import aiohttp
import msgspec
import structlog

from rendezvous.http_client import open_session
from rendezvous.ledger.policy.privacy import StoreAccess
from rendezvous.store.kubo_access import check_access, watch_access
from rendezvous.store.kubo_batch import Batch
from rendezvous.store.kubo_client import KuboClient
from rendezvous.store.kubo_sweep import REMOVE_TIMEOUT_S, sweep_pins
from rendezvous.store.port import Content, Inline, RootStore, nothing_inline
from swarm.errors import ContentMismatch, IpfsUnreachable, StoreFull
from swarm.ipfs.blocks import Capacity
from swarm.ipfs.cid import is_raw, parse_cid, verify_block
from swarm.ipfs.kubo_rpc import import_batches, parse_rpc_address
from swarm.ipfs.pack_index import batched
from swarm.ipfs.pack_store import ABANDONED_AFTER_S, check_block
from swarm.ipfs.walk import MissingWalk
from swarm.model import Cid

log = structlog.get_logger()

#: Timeout per call. Kubo normally responds in milliseconds. A client gives up on a request after 30 s and blames the
#: root, whereas it waits five times as long for a store that the root has reported as unavailable.
KUBO_TIMEOUT_S: Final = 20.0
#: Timeout for the health check.
HEALTH_TIMEOUT_S: Final = 5.0
#: Blocks per pin. Kubo reads all of them within one request.
MAX_BATCH_BLOCKS: Final = 256
#: A poll waits while the leaves of a reported file are looked up, and the largest file has nearly 8,000.
PARALLEL_LOOKUPS: Final = 8


class _Disk(msgspec.Struct):
    """The ``diskinfo`` of ``diag/sys``, in bytes.

    On Linux, ``total_space`` is the space available to non-root users.
    """

    total_space: int
    free_space: int


class _Identity(msgspec.Struct):
    """The ``id`` response."""

    ID: str
    Addresses: list[str] | None = None


class _Repository(msgspec.Struct):
    """The ``repo/stat`` response, in bytes."""

    RepoSize: int


@asynccontextmanager
async def open_kubo_store(
    multiaddr: str,
    *,
    inline: Inline = nothing_inline,
    timeout_s: float = KUBO_TIMEOUT_S,
    clock: Callable[[], float] = time.time,
    network_id: str = "",
    authorization: str | None = None,
) -> AsyncIterator[KuboStore]:
    """Open a Kubo store, and close its connections on exit.

    Args:
        multiaddr: The RPC endpoint.
        inline: A callback that looks up manifests in the ledger.
        timeout_s: The timeout per call.
        clock: A source of Unix time.
        network_id: The swarm's ID. It protects the blocks from the garbage collection of other swarms.
        authorization: The ``Authorization`` header, if Kubo requires one.

    Raises:
        ConfigurationError: The multiaddr is invalid.
        IpfsUnreachable: Kubo did not respond.
    """
    url, socket_path = parse_rpc_address(multiaddr)
    async with open_session(aiohttp.ClientTimeout(total=timeout_s), socket_path=socket_path) as session:
        if authorization is not None:
            session.headers["Authorization"] = authorization
        store = KuboStore(session, url, address=multiaddr, inline=inline, clock=clock, network_id=network_id)
        try:
            await store.check()
        except IpfsUnreachable as exc:
            hint = exc.hint or "start Kubo with `ipfs daemon`, and set --ipfs to the RPC API address that it prints"
            raise type(exc)(multiaddr, f"cannot use Kubo: {exc.reason}", hint=hint) from exc
        yield store


class _AllExcept(Container[Cid]):
    def __init__(self, cid: Cid) -> None:
        self._cid = cid

    def __contains__(self, cid: object) -> bool:
        return cid != self._cid


class KuboStore(RootStore):
    """Blocks stored in Kubo. Create instances with ``open_kubo_store``.

    Each write is one request, which stores a batch of blocks under one pin. See ``kubo_batch`` and ``kubo_sweep``.
    """

    def __init__(
        self,
        session: aiohttp.ClientSession,
        url: str,
        *,
        address: str,
        inline: Inline,
        clock: Callable[[], float],
        network_id: str = "",
    ) -> None:
        super().__init__(inline=inline)
        self._client = KuboClient(session, url, address=address)
        self._clock = clock
        self._network_id = network_id

    async def check(self) -> None:
        """Raise ``IpfsUnreachable`` unless Kubo responds."""
        if "Version" not in await self._client.call("version"):
            raise IpfsUnreachable(self._client.address, "another kind of server is listening at this address")

    async def check_access(self, access: StoreAccess) -> None:
        """Record whether other IPFS peers can read this store, or raise ``IpfsUnreachable``."""
        await check_access(self._client, access)

    async def watch_access(self, access: StoreAccess) -> None:
        """Keep that record current until cancelled."""
        await watch_access(self._client, access)

    async def unreachable_reason(self) -> str | None:
        try:
            async with asyncio.timeout(HEALTH_TIMEOUT_S):
                await self.check()
        except IpfsUnreachable as exc:
            return str(exc)
        except TimeoutError:
            return f"{self._client.address}: no response within {HEALTH_TIMEOUT_S:g} s"
        return None

    async def _put(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        for cid, data in blocks:
            check_block(cid, data)
        for group in import_batches(blocks, max_blocks=MAX_BATCH_BLOCKS):
            sizes = {cid: len(data) for cid, data in group}
            await self._client.pin(Batch(sizes, self._clock(), self._network_id), group)

    async def _get(self, cids: Collection[Cid]) -> dict[Cid, bytes]:
        return {cid: block async for cid, block in self._read_verified(cids)}

    async def _read_verified(self, cids: Iterable[Cid]) -> AsyncIterator[tuple[Cid, bytes]]:
        async for cid, block in self._client.read_blocks([*dict.fromkeys(cids)]):
            try:
                verify_block(cid, block)
            except ContentMismatch:
                log.warning("block_rotted", cid=cid, size_bytes=len(block))
                await self._remove_corrupt(cid)
            else:
                yield cid, block

    async def _remove_corrupt(self, cid: Cid) -> None:
        """Delete a corrupt block, which Kubo might not overwrite. Its pins remain, and protect the replacement."""
        with suppress(TimeoutError):
            async with asyncio.timeout(REMOVE_TIMEOUT_S):
                # block/rm refuses a pinned CID, so name the same hash with a codec that we never pin (dag-cbor).
                await self._client.remove(f"f01711220{parse_cid(cid).digest.hex()}")

    async def _missing(self, contents: Collection[Content]) -> list[Cid]:
        walks = [MissingWalk(cid, size_bytes=size) for cid, size in contents]
        roots = [walk.wanted for walk in walks if walk.wanted is not None and not walk.needs_bytes]
        sizes = {cid: len(block) async for cid, block in self._read_verified(roots)}
        for walk in walks:
            if walk.wanted is not None and not walk.needs_bytes:
                walk.feed_size(sizes.get(walk.wanted))
            sizes |= await self._walk(walk)
        for group in batched(sizes.items(), MAX_BATCH_BLOCKS):
            await self._client.pin(Batch(dict(group), self._clock(), self._network_id))
        return [*dict.fromkeys(cid for walk in walks for cid in walk.missing)]

    async def _walk(self, walk: MissingWalk) -> dict[Cid, int]:
        """Finish a walk, and return the sizes of the blocks that it found."""
        sizes: dict[Cid, int | None] = {}
        while (cid := walk.wanted) is not None:
            if walk.needs_bytes:
                block = (await self._get([cid])).get(cid)
                sizes[cid] = None if block is None else len(block)
                walk.feed(block)
            else:
                if cid not in sizes:
                    leaves = [leaf for leaf in walk.ahead(PARALLEL_LOOKUPS) if is_raw(leaf)]
                    sizes.update(zip(leaves, await asyncio.gather(*map(self._client.read_size, leaves)), strict=True))
                walk.feed_size(sizes[cid])
        return {cid: size_bytes for cid, size_bytes in sizes.items() if size_bytes is not None}

    async def capacity(self) -> Capacity | None:
        """Return the capacity of the disk that holds Kubo's repository, if known."""
        try:
            disk = msgspec.convert((await self._client.call("diag/sys")).get("diskinfo"), _Disk)
            repository = msgspec.convert(await self._client.call("repo/stat", {"size-only": "true"}), _Repository)
            free_bytes = min(disk.free_space, disk.total_space)
            return Capacity(size_bytes=repository.RepoSize + free_bytes, free_bytes=free_bytes)
        except (IpfsUnreachable, StoreFull, msgspec.ValidationError):  # Kubo is down, or forbids these calls
            return None

    async def delete(self, cid: Cid) -> bool:
        """Delete a block, unless the operator has also pinned it. This reads every batch, so prefer ``sweep``."""
        existed = await self._client.read_size(cid) is not None
        await self.sweep(_AllExcept(cid), min_age_s=-math.inf)
        return existed

    async def identify(self) -> tuple[str, list[str]]:
        """Return Kubo's peer ID and libp2p addresses, or raise ``IpfsUnreachable``."""
        try:
            identity = msgspec.convert(await self._client.call("id"), _Identity)
        except msgspec.ValidationError as exc:
            raise IpfsUnreachable(self._client.address, f"invalid id response: {exc}") from exc
        return identity.ID, identity.Addresses or []

    async def peer_ids(self) -> tuple[str, ...]:
        """Return Kubo's peer ID. The store also works if the ``id`` call is forbidden."""
        try:
            peer_id, _ = await self.identify()
        except IpfsUnreachable as exc:
            log.warning("kubo_id_unknown", reason=str(exc))
            return ()
        return (peer_id,) if peer_id else ()

    async def sweep(self, live: Container[Cid], *, min_age_s: float = ABANDONED_AFTER_S) -> tuple[int, int]:
        return await sweep_pins(self._client, live, put_before=self._clock() - min_age_s, network_id=self._network_id)
