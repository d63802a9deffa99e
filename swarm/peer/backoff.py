"""Exponential backoff for each peer that could not be reached."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

import attrs
import trio
from cachetools import FIFOCache

from swarm.system.net.backoff import backoff_delay

#: The most unreachable peers to track. The oldest failure is evicted first.
MAX_TRACKED_PEERS: Final = 4096


@attrs.frozen
class _Failures:
    count: int = 0
    not_before: float = 0.0


class PeerBackoff:
    """The consecutive failures of each peer, and when to try it again.

    Args:
        initial_s: the delay after the first failure.
        max_s: the longest delay.
        rng: the source of jitter.
    """

    def __init__(self, initial_s: float, max_s: float, *, rng: Callable[[], float] = random.random) -> None:
        self._initial_s = initial_s
        self._max_s = max_s
        self._rng = rng
        self._failures: FIFOCache[str, _Failures] = FIFOCache(MAX_TRACKED_PEERS)

    def count_failures(self, peer_id: str) -> int:
        return self._failures.get(peer_id, _Failures()).count

    def is_waiting(self, peer_id: str) -> bool:
        failures = self._failures.get(peer_id)
        return failures is not None and failures.not_before > trio.current_time()

    def record_success(self, peer_id: str) -> None:
        self._failures.pop(peer_id, None)

    def record_failure(self, peer_id: str) -> None:
        count = self.count_failures(peer_id)
        delay_s = backoff_delay(self._initial_s, self._max_s, retries=count) * (0.75 + self._rng() / 2)
        self._failures[peer_id] = _Failures(count + 1, trio.current_time() + delay_s)
