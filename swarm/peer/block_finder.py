"""Search for blocks, first among connected peers and then among providers in the DHT.

Peers are queried for presence first, so that each block is transferred once. Recent sources are tried before other
peers, because a store tends to lose related blocks, most of which come from one worker. For the same reason, DHT
lookups pause after finding nothing. They take seconds per block.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import Final

import structlog
import trio
from cachetools import FIFOCache

from swarm.errors import UnreachableError
from swarm.model import Cid
from swarm.peer.bitswap import Bitswap

log = structlog.get_logger(__name__)

#: The number of recent sources to track, and of concurrent queries. A query costs 1 to 2 ms of CPU.
MAX_RECENT_SOURCES: Final = 16
MAX_CONCURRENT_QUERIES: Final = 16
MAX_CONCURRENT_LOOKUPS: Final = 8
#: The pause in DHT lookups after they found nothing. Connected peers are still queried.
LOOKUP_PAUSE_S: Final = 30.0
#: A live peer responds within milliseconds.
QUERY_TIMEOUT_S: Final = 5.0
#: If a peer does not send a block within this time, the next source is tried.
FETCH_TIMEOUT_S: Final = 10.0


class Finder:
    """A block search across peers.

    Args:
        bitswap: the Bitswap client.
        connected: returns the connected peers.
        providers: looks up a block's providers in the DHT.
    """

    def __init__(
        self,
        bitswap: Bitswap,
        *,
        connected: Callable[[], Iterable[str]],
        providers: Callable[[Cid], Awaitable[Iterable[str]]],
    ) -> None:
        self._bitswap = bitswap
        self._connected = connected
        self._providers = providers
        self._recent_sources: FIFOCache[str, None] = FIFOCache(MAX_RECENT_SOURCES)
        self._next_lookup_at = -math.inf

    async def find(self, cids: Collection[Cid], *, timeout_s: float) -> dict[Cid, bytes]:
        """Fetch as many of these blocks as possible, verifying each against its CID.

        Args:
            cids: the blocks to find. All results are held in memory.
            timeout_s: the total timeout, after which the blocks found so far are returned.
        """
        search = _Search(self._bitswap, cids)
        with trio.move_on_after(timeout_s):
            await search.query([peer for peer in self._connected() if peer in self._recent_sources])
            await search.query(self._connected())
            if search.missing and trio.current_time() >= self._next_lookup_at:
                found_before = len(search.found)
                try:
                    await self._look_up(search)
                finally:
                    if len(search.found) == found_before:
                        self._next_lookup_at = trio.current_time() + LOOKUP_PAUSE_S
        for peer in search.sources:
            self._recent_sources[peer] = None
        return search.found

    async def _look_up(self, search: _Search) -> None:
        limit = trio.CapacityLimiter(MAX_CONCURRENT_LOOKUPS)

        async def look_up(cid: Cid) -> None:
            async with limit:
                try:
                    providers = await self._providers(cid)
                except Exception as exc:  # noqa: BLE001 - supervision boundary: libp2p can raise anything
                    log.debug("providers_not_found", cid=cid, fault=repr(exc))
                    return
                await search.query(providers)

        async with trio.open_nursery() as nursery:
            for cid in search.missing:
                nursery.start_soon(look_up, cid)


class _Search:
    """The state of one search."""

    def __init__(self, bitswap: Bitswap, cids: Collection[Cid]) -> None:
        self.found: dict[Cid, bytes] = {}
        self.sources: set[str] = set()
        self._bitswap = bitswap
        self._cids = cids
        self._in_flight: set[Cid] = set()
        self._queried: set[str] = set()

    @property
    def missing(self) -> list[Cid]:
        """The blocks that are neither found nor in flight."""
        return [cid for cid in self._cids if cid not in self.found and cid not in self._in_flight]

    async def query(self, peers: Iterable[str]) -> None:
        """Concurrently query the peers that have not been queried yet, until no blocks are missing."""
        new = [peer for peer in peers if peer not in self._queried]
        self._queried.update(new)
        limit = trio.CapacityLimiter(MAX_CONCURRENT_QUERIES)
        #: Alternative sources for in-flight blocks, in case the first transfer fails.
        fallbacks: list[tuple[str, list[Cid]]] = []

        async def query(peer: str) -> None:
            async with limit:
                if missing := self.missing:
                    sent, available = await self._bitswap.has_blocks(peer, missing, timeout_s=QUERY_TIMEOUT_S)
                    self._add_blocks(peer, sent)
                    fallbacks.append((peer, [cid for cid in available if cid in self._in_flight]))
                    await fetch(peer, available)

        async def fetch(peer: str, available: Collection[Cid]) -> None:
            missing = set(self.missing).intersection(available)
            if not missing:
                return
            self._in_flight |= missing
            try:
                self._add_blocks(peer, await self._bitswap.fetch_blocks(peer, missing, timeout_s=FETCH_TIMEOUT_S))
            finally:
                self._in_flight -= missing

        async def ignore_unreachable(step: Callable[..., Awaitable[None]], *arguments: object) -> None:
            try:
                await step(*arguments)
            except UnreachableError as exc:  # the peer is offline or does not support Bitswap
                log.debug("peer_not_asked", reason=str(exc))

        async with trio.open_nursery() as nursery:
            for peer in new:
                nursery.start_soon(ignore_unreachable, query, peer)
        for peer, available in fallbacks:
            await ignore_unreachable(fetch, peer, available)

    def _add_blocks(self, peer: str, blocks: dict[Cid, bytes]) -> None:
        if blocks:
            self.sources.add(peer)
            self.found |= blocks
