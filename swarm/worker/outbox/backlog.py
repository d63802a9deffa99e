"""Detection of a backlog, which a worker uploads in bundles even if the root stores results in Kubo.

An upload through the IPFS API is not compressed and takes its own request, and the root has to read the blocks back.
That would slow a busy swarm down.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

#: More results than this within ``WINDOW_S`` are a backlog. One site at the default rate limit stays below it.
MAX_RESULTS: Final = 10
WINDOW_S: Final = 2.0
#: A batch of this size is a backlog too. It is just under nginx's default body limit, and only bundles can be split.
BACKLOG_BYTES: Final = 1_000_000


class BacklogMeter:
    """The times of a worker's latest results."""

    def __init__(self) -> None:
        self._times: deque[float] = deque(maxlen=MAX_RESULTS + 1)

    def record_batch(self, sizes_bytes: Sequence[int], *, now: float) -> bool:
        """Record a batch of results, and return whether it is part of a backlog."""
        self._times.extend([now] * len(sizes_bytes))
        is_busy = len(self._times) > MAX_RESULTS and now - self._times[0] < WINDOW_S
        return is_busy or sum(sizes_bytes) >= BACKLOG_BYTES
