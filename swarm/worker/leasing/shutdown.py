"""Graceful shutdown of a worker.

The first stop request lets running tasks finish within a grace period. The second releases them immediately. Closing
resources is left to the caller.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Final

import structlog
import trio

from swarm.formatting.counts import number_of
from swarm.wire.workers import DUPLICATE_IDENTITY
from swarm.worker.leasing.effects import Effect
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.wake import Wake

log = structlog.get_logger()

#: The time allowed for reporting released leases. If that fails, the root reclaims them at the next boot or when they
#: expire.
RELEASE_TIMEOUT_S: Final = 3.0
COUNTDOWN_INTERVAL_S: Final = 1.0


async def drain_on_stop(
    stops: trio.MemoryReceiveChannel[None],
    machine: StateMachine,
    apply: Callable[[Iterable[Effect]], None],
    *,
    wake: Wake,
    clock: Callable[[], float],
    grace_s: float,
    say: Callable[[str], None],
) -> None:
    """Wait for a stop request, drain, and return when the worker can exit.

    Args:
        stops: receives one item per stop request.
        machine: the state machine.
        apply: applies its effects.
        wake: notified on every state change.
        clock: the lease clock.
        grace_s: the time allowed for running tasks to finish.
        say: prints the countdown.
    """
    await stops.receive()
    if machine.find_stall(clock()) == DUPLICATE_IDENTITY:  # the root would accept no reports
        return
    log.info("drain_began", working=machine.working, grace_s=grace_s)
    apply(machine.drain(clock()))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_cancel_on_second_stop, stops, nursery.cancel_scope, say)
        nursery.start_soon(_count_down, machine, grace_s, say)
        with trio.move_on_after(grace_s):
            await _wait_until_settled(machine, wake)
        nursery.cancel_scope.cancel()
    if not machine.settled:
        apply(machine.release_all(clock()))
        with trio.move_on_after(RELEASE_TIMEOUT_S):
            await _wait_until_settled(machine, wake)
    log.info("drained", settled=machine.settled)


async def _wait_until_settled(machine: StateMachine, wake: Wake) -> None:
    while not machine.settled:
        await wake.wait()


async def _cancel_on_second_stop(
    stops: trio.MemoryReceiveChannel[None], draining: trio.CancelScope, say: Callable[[str], None]
) -> None:
    await stops.receive()
    say("Releasing all tasks now.")
    draining.cancel()


async def _count_down(machine: StateMachine, grace_s: float, say: Callable[[str], None]) -> None:
    for remaining_s in range(math.ceil(grace_s), 0, -1):
        if machine.working:
            tasks = number_of(machine.working, "task")
            say(f"Finishing {tasks}, {remaining_s} s left. Press Ctrl-C again to stop now.")
        await trio.sleep(COUNTDOWN_INTERVAL_S)
