"""The output of running calls, on its way to a caller's terminal. Results repeat it, so it may be dropped."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import attrs
from cachetools import LRUCache, TTLCache

from swarm.content.transcripts import LiveOutput, Piece
from swarm.model import JobId, TaskId

MAX_JOBS: Final = 128
MAX_TAILS: Final = 2_000
MAX_JOB_BYTES: Final = 512 * 1024
#: A job's buffer is dropped if its caller has not read it for this long.
READER_TIMEOUT_S: Final = 60.0
_PIECE_OVERHEAD_BYTES: Final = 400


@attrs.define
class _Buffer:
    output: LiveOutput = attrs.field(factory=LiveOutput)
    size_bytes: int = 0


class LiveBuffers:
    """A bounded buffer for each job whose caller reads live output."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._buffers: Final[TTLCache[JobId, _Buffer]] = TTLCache(MAX_JOBS, READER_TIMEOUT_S, clock)
        #: The end of the output of other calls, by task and worker address.
        self.tails: Final[LRUCache[tuple[TaskId, str | None], str]] = LRUCache(MAX_TAILS)

    def add(self, job: JobId, task: TaskId, pieces: Sequence[Piece]) -> bool:
        """Keep output for a job's caller. Return False if there is no reader or no room."""
        buffer = self._buffers.get(job)
        size_bytes = sum(len(piece.data) + _PIECE_OVERHEAD_BYTES for piece in pieces)
        if buffer is None or buffer.size_bytes + size_bytes > MAX_JOB_BYTES:
            return False
        buffer.size_bytes += size_bytes
        if pieces:
            buffer.output.tasks.setdefault(task, []).extend(pieces)
        return True

    def take(self, job: JobId) -> LiveOutput:
        buffer = self._buffers.pop(job, _Buffer())
        if len(self._buffers) < MAX_JOBS:
            self._buffers[job] = _Buffer()
        return buffer.output
