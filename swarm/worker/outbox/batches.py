"""Do for many tasks at once what each of them asks for.

While one batch is under way the next one gathers: who comes alone waits for nobody, and the busier it is the more go
together. What is done has to be harmless when it is done twice.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Generic, TypeVar

import attrs
import trio

from swarm.errors import SwarmError

__all__ = ["Batches"]

T = TypeVar("T")


@attrs.define
class _Batch(Generic[T]):
    items: list[T] = attrs.field(factory=list)
    over: trio.Event = attrs.field(factory=trio.Event)
    is_done: bool = False
    fault: SwarmError | None = None


class Batches(Generic[T]):
    """Gathers items, and deals with them together.

    Args:
        do: deals with a batch; one at a time.
    """

    def __init__(self, do: Callable[[Sequence[T]], Awaitable[None]]) -> None:
        self._do = do
        self._gathering = _Batch[T]()
        self._turn = trio.Lock()

    async def add(self, item: T) -> None:
        """Have an item dealt with; returns when it was, for all of its batch at the same moment.

        Raises:
            SwarmError: what went wrong with its batch.
        """
        while True:
            batch = self._gathering
            batch.items.append(item)
            if len(batch.items) == 1:
                await self._lead(batch)
            await batch.over.wait()  # who led it, too: what follows is done at the same moment
            if batch.fault is not None:
                raise batch.fault
            if batch.is_done:
                return
            # The one who led it was cancelled; the others gather anew.

    async def _lead(self, batch: _Batch[T]) -> None:
        try:
            async with self._turn:
                self._gathering = _Batch()
                try:
                    await self._do(batch.items)
                    batch.is_done = True
                except SwarmError as fault:
                    batch.fault = fault
        finally:
            if self._gathering is batch:
                self._gathering = _Batch()
            batch.over.set()
