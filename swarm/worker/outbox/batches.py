"""Automatic batching of concurrent calls, as in a group commit.

The next batch fills while the current one is processed. A single caller never waits for others, and batches grow with
the load. The operation must be idempotent.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Generic, TypeVar

import attrs
import trio

from swarm.errors import SwarmError

T = TypeVar("T")


@attrs.define
class _Batch(Generic[T]):
    items: list[T] = attrs.field(factory=list)
    finished: trio.Event = attrs.field(factory=trio.Event)
    succeeded: bool = False
    error: SwarmError | None = None


class Batches(Generic[T]):
    """A collector that processes concurrently added items together.

    Args:
        do: processes a batch. Calls never overlap.
    """

    def __init__(self, do: Callable[[Sequence[T]], Awaitable[None]]) -> None:
        self._process = do
        self._next_batch = _Batch[T]()
        self._lock = trio.Lock()

    async def add(self, item: T) -> None:
        """Add an item and wait until its batch has been processed.

        Raises:
            SwarmError: processing the batch failed.
        """
        while True:
            batch = self._next_batch
            batch.items.append(item)
            if len(batch.items) == 1:
                await self._lead(batch)
            await batch.finished.wait()  # the leader waits too, so that all callers resume together
            if batch.error is not None:
                raise batch.error
            if batch.succeeded:
                return
            # The leader was cancelled, so the other callers form a new batch.

    async def _lead(self, batch: _Batch[T]) -> None:
        try:
            async with self._lock:
                self._next_batch = _Batch()
                try:
                    await self._process(batch.items)
                    batch.succeeded = True
                except SwarmError as exc:
                    batch.error = exc
        finally:
            if self._next_batch is batch:
                self._next_batch = _Batch()
            batch.finished.set()
