"""What many tasks ask for is done for them together."""

from __future__ import annotations

from collections.abc import Sequence

import trio
import trio.testing

from swarm.errors import StoreFull
from swarm.worker.outbox.batches import Batches


class Store:
    """Takes its time, notes what came together, and is full when told so."""

    def __init__(self) -> None:
        self.taken: list[list[int]] = []
        self.is_full = False

    async def take(self, items: Sequence[int]) -> None:
        await trio.sleep(1)
        if self.is_full:
            raise StoreFull("here")
        self.taken.append(list(items))


async def test_who_comes_first_goes_alone_and_the_others_together(autojump_clock: trio.testing.MockClock) -> None:
    store = Store()
    batches = Batches(store.take)
    async with trio.open_nursery() as nursery:
        for item in range(5):
            nursery.start_soon(batches.add, item)
            await trio.testing.wait_all_tasks_blocked()
    assert store.taken == [[0], [1, 2, 3, 4]]
    assert trio.current_time() == 2


async def test_a_batch_outlives_the_one_that_was_about_to_deal_with_it(autojump_clock: trio.testing.MockClock) -> None:
    store = Store()
    batches = Batches(store.take)
    async with trio.open_nursery() as others, trio.open_nursery() as nursery:
        for item in (0, 1):
            nursery.start_soon(batches.add, item)
            await trio.testing.wait_all_tasks_blocked()
        others.start_soon(batches.add, 2)
        await trio.sleep(1.5)  # the first is done, and the second under way with the third
        nursery.cancel_scope.cancel()
    assert store.taken == [[0], [2]]


async def test_what_goes_wrong_is_told_to_all_of_the_batch_and_to_no_other(
    autojump_clock: trio.testing.MockClock,
) -> None:
    store = Store()
    batches = Batches(store.take)
    refused = []

    async def add(item: int) -> None:
        try:
            await batches.add(item)
        except StoreFull:
            refused.append(item)

    async with trio.open_nursery() as nursery:
        for item in range(3):
            nursery.start_soon(add, item)
            await trio.testing.wait_all_tasks_blocked()
        await trio.sleep(1.5)
        store.is_full = True
    store.is_full = False
    await batches.add(3)
    assert sorted(refused) == [1, 2]
    assert store.taken == [[0], [3]]
