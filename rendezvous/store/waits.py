"""Limits on how long polls and status requests wait for a remote store.

Work that takes longer continues in the background, and a later request collects its outcome. Cancelling it instead
would keep a store that is merely slow from ever finishing it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Mapping, Sequence
from typing import Any, Final, Generic, TypeVar

from cachetools import TTLCache

from rendezvous.store.port import RootStore
from swarm.errors import IpfsUnreachable
from swarm.ipfs.blocks import Capacity

_Key = TypeVar("_Key", bound=Hashable)
_Item = TypeVar("_Item")
_Outcome = TypeVar("_Outcome")

#: A poll may wait for its results and then for its grants, and must be answered well within the shortest lease.
MAX_WAIT_S: Final = 2.0
#: An outcome is kept for longer than a worker waits between two reports of a result.
_KEPT_S: Final = 300.0
_MAX_KEPT: Final = 50_000

#: The event loop keeps only weak references to tasks.
_running: Final[set[asyncio.Task[Any]]] = set()


def start_in_background(work: Coroutine[Any, Any, _Outcome]) -> asyncio.Task[_Outcome]:
    """Start work that may outlive its request. An exception is raised only to those who ask for the task's result."""
    task = asyncio.create_task(work)
    _running.add(task)
    task.add_done_callback(_forget)
    return task


def _forget(task: asyncio.Task[Any]) -> None:
    _running.discard(task)
    if not task.cancelled():
        task.exception()


def limit_wait(store: RootStore) -> asyncio.Timeout:
    return asyncio.timeout(None if store.is_local else MAX_WAIT_S)


async def read_capacity(store: RootStore) -> Capacity | None:
    """Return the store's capacity for display, or None if the store does not report it promptly."""
    with contextlib.suppress(TimeoutError):
        async with limit_wait(store):
            return await store.capacity()
    return None


class StoreWork(Generic[_Key, _Item, _Outcome]):
    """Batches of items that need the store, and the outcomes that were not ready in time."""

    def __init__(self) -> None:
        #: The batch of each unfinished item, and its position there.
        self._late: Final[TTLCache[_Key, tuple[asyncio.Task[Sequence[_Outcome]], int]]] = TTLCache(_MAX_KEPT, _KEPT_S)

    async def collect(
        self, items: Mapping[_Key, _Item], process: Callable[[list[_Item]], Awaitable[Sequence[_Outcome]]]
    ) -> dict[_Key, _Outcome]:
        """Process the items that are not in progress yet, and return the outcomes that are ready in time, by key.

        An item has no outcome if the store is slow or unreachable. Pass it again later.
        """
        if not items:
            return {}
        places = {key: place for key in items if (place := self._late.pop(key, None))}
        if new := [key for key in items if key not in places]:

            async def process_new() -> Sequence[_Outcome]:
                return await process([items[key] for key in new])

            batch = start_in_background(process_new())
            places |= {key: (batch, index) for index, key in enumerate(new)}
        await asyncio.wait({batch for batch, _ in places.values()}, timeout=MAX_WAIT_S)
        outcomes = {}
        for key, (batch, index) in places.items():
            if not batch.done():
                self._late[key] = (batch, index)
            elif not isinstance(batch.exception(), IpfsUnreachable):
                outcomes[key] = batch.result()[index]
        return outcomes
