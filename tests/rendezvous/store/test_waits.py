"""Work that outlasts a poll."""

from __future__ import annotations

import asyncio

import pytest

from rendezvous.store.waits import StoreWork
from swarm.errors import IpfsUnreachable


@pytest.mark.slow
async def test_slow_work_continues_and_is_not_repeated() -> None:
    work: StoreWork[str, int, int] = StoreWork()
    batches = []
    responded = asyncio.Event()

    async def double(numbers: list[int]) -> list[int]:
        batches.append(numbers)
        await responded.wait()
        return [2 * number for number in numbers]

    assert await work.collect({"a": 1, "b": 2}, double) == {}
    responded.set()
    assert await work.collect({"b": 2, "c": 3}, double) == {"b": 4, "c": 6}
    assert await work.collect({"a": 1}, double) == {"a": 2}
    assert batches == [[1, 2], [3]]


async def test_work_is_repeated_after_an_outage_and_other_errors_are_raised() -> None:
    work: StoreWork[str, int, int] = StoreWork()
    errors = [ValueError("a bug"), IpfsUnreachable("kubo", "is down")]

    async def fail(numbers: list[int]) -> list[int]:
        raise errors.pop()

    assert await work.collect({"a": 1}, fail) == {}
    with pytest.raises(ValueError, match="a bug"):
        await work.collect({"a": 1}, fail)
