"""Tests of exception group unwrapping."""

from __future__ import annotations

import trio

from swarm.system.process.exception_groups import leaf_exceptions, single_exception


async def raise_in_nursery(*errors: BaseException) -> BaseExceptionGroup[BaseException]:
    """Raise errors in nested nurseries, next to a task that gets cancelled, and return the group."""

    async def fail(error: BaseException) -> None:
        raise error

    try:
        async with trio.open_nursery() as outer, trio.open_nursery() as nursery:
            outer.start_soon(trio.sleep_forever)
            for error in errors:
                nursery.start_soon(fail, error)
    except BaseExceptionGroup as group:
        return group
    raise AssertionError


async def test_single_exception_ignores_nesting_and_cancellations() -> None:
    error = OSError("no route")
    group = await raise_in_nursery(error)
    assert single_exception(group) is error
    assert single_exception(BaseExceptionGroup("around", [group])) is error


async def test_distinct_errors_have_no_single_exception() -> None:
    group = await raise_in_nursery(OSError("no route"), ValueError("no number"))
    assert single_exception(group) is None
    assert {type(error) for error in leaf_exceptions(group)} == {OSError, ValueError}


async def test_identical_errors_count_as_one() -> None:
    group = await raise_in_nursery(OSError("no route"), OSError("no route"))
    assert isinstance(single_exception(group), OSError)
