"""The serving of cached inputs to the peers that have a permit for them."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from cachetools import LRUCache

from swarm.model import Cid
from swarm.protocol.inputs import Availability, Permit, is_valid_permit
from swarm.worker.inputs.blocks import BlockFile
from swarm.worker.metrics import Counters

#: More than a worker has connections. An evicted peer presents its permit again before its next request.
MAX_PEERS: Final = 1_024


class InputServer:
    """The ``InputSource`` of a worker's peer. Neither ``--psk`` nor ``--serve-to`` replaces a permit.

    Args:
        get_file: Returns a cached input, which may be incomplete.
        key_id: The swarm's key.
        wall: Returns Unix time.
    """

    def __init__(
        self,
        get_file: Callable[[Cid], BlockFile | None],
        *,
        key_id: str,
        counters: Counters,
        wall: Callable[[], float] = time.time,
    ) -> None:
        self._counters = counters
        self._get_file = get_file
        self._key_id = key_id
        self._wall = wall
        self._permits: LRUCache[str, dict[Cid, Permit]] = LRUCache(MAX_PEERS)

    def accept(self, peer_id: str, permit: Permit) -> Availability:
        file = self._get_file(permit.input)
        if file is None or not is_valid_permit(permit, peer_id, key_id=self._key_id, now=self._wall()):
            return Availability()
        self._permits[peer_id] = {**self._get_permits(peer_id), permit.input: permit}
        return Availability.describe(file.leaves, missing=file.missing, requested=file.requested)

    def has_permit(self, peer_id: str) -> bool:
        return bool(self._get_permits(peer_id))

    async def read(self, peer_id: str, cid: Cid) -> bytes | None:
        for file in map(self._get_file, self._get_permits(peer_id)):
            if file is not None and (block := await file.read(cid)) is not None:
                self._counters.bytes_shared += len(block)
                return block
        return None

    def _get_permits(self, peer_id: str) -> dict[Cid, Permit]:
        now = self._wall()
        return {cid: permit for cid, permit in self._permits.get(peer_id, {}).items() if now < permit.expires_at}
