"""Graceful shutdown of a worker.

The first stop request lets running tasks finish within a grace period. The second releases them immediately. After
Ctrl-C, calls get as long as they need unless ``--grace`` is set. SIGTERM and SIGHUP always have a limit, because a
supervisor kills a process that takes too long to stop. A call with a checkpoint gets only the grace period, and is then
suspended until the next start. Closing resources is left to the caller.
"""

from __future__ import annotations

import math
import signal
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import structlog
import trio

from swarm.system.process.portable import STOP_SIGNALS
from swarm.system.text.counts import number_of
from swarm.system.text.durations import age
from swarm.wire.workers import DUPLICATE_IDENTITY
from swarm.worker.leasing.effects import Effect
from swarm.worker.leasing.lease_table import Lease, Stage
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.settings import DEFAULT_GRACE_S
from swarm.worker.wake import Wake

log = structlog.get_logger()

#: The time allowed for reporting released leases. If that fails, the root reclaims them at the next boot or when they
#: expire.
RELEASE_TIMEOUT_S: Final = 3.0
COUNTDOWN_INTERVAL_S: Final = 1.0
_HOW_TO_STOP: Final = "Press Ctrl-C again to stop now."


async def drain_on_stop(
    stops: trio.MemoryReceiveChannel[signal.Signals | None],
    machine: StateMachine,
    apply: Callable[[Iterable[Effect]], None],
    *,
    wake: Wake,
    clock: Callable[[], float],
    grace_s: float | None,
    say: Callable[[str], None],
) -> None:
    """Wait for a stop request, drain, and return when the worker can exit.

    Args:
        stops: receives one item per stop request, which is its signal if it has one.
        machine: the state machine.
        apply: applies its effects.
        wake: notified on every state change.
        clock: the lease clock.
        grace_s: the time allowed for running tasks to finish, or None for the default.
        say: prints what the worker is waiting for.
    """
    request = await stops.receive()
    if machine.throttle.find_stall(clock()) == DUPLICATE_IDENTITY:  # the root would accept no reports
        return
    machine.is_terminated = request in STOP_SIGNALS
    waits_for_calls = grace_s is None and request == signal.SIGINT
    if grace_s is None:
        grace_s = DEFAULT_GRACE_S
    log.info("drain_began", working=machine.leases.working, grace_s=grace_s, waits_for_calls=waits_for_calls)
    apply(machine.drain(clock()))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_cancel_on_second_stop, stops, nursery.cancel_scope, say)
        nursery.start_soon(partial(_count_down, machine, clock, grace_s, say, counts_calls=not waits_for_calls))
        if waits_for_calls:
            nursery.start_soon(_report_calls, machine, clock, say)
        with trio.move_on_after(grace_s):
            while not machine.settled or machine.list_held_results(clock()):
                await wake.wait()
        if waits_for_calls:
            apply(machine.leases.release_all(clock(), keep_calls=True))
            while _list_calls(machine):
                await wake.wait()
        nursery.cancel_scope.cancel()
    machine.held_results.clear()
    if not machine.settled:
        apply(machine.leases.release_all(clock()))
        with trio.move_on_after(RELEASE_TIMEOUT_S):
            while not machine.settled:
                await wake.wait()
    if suspended := machine.leases.count_suspended():
        say(f"Suspended {number_of(suspended, 'call')} with a checkpoint. To resume, start this worker again.")
    log.info("drained", settled=machine.settled)


async def _cancel_on_second_stop(
    stops: trio.MemoryReceiveChannel[signal.Signals | None], draining: trio.CancelScope, say: Callable[[str], None]
) -> None:
    await stops.receive()
    say("Releasing all tasks now.")
    draining.cancel()


async def _count_down(
    machine: StateMachine, clock: Callable[[], float], grace_s: float, say: Callable[[str], None], *, counts_calls: bool
) -> None:
    for remaining_s in range(math.ceil(grace_s), 0, -1):
        leases = [lease for lease in machine.leases if counts_calls or not lease.is_call or lease.has_checkpoint]
        working = sum(lease.is_working and lease.stage is not Stage.SUSPENDED for lease in leases)
        if working:
            say(f"Finishing {number_of(working, 'task')}, {remaining_s} s left. {_HOW_TO_STOP}")
        elif remaining_s < grace_s and (held := machine.list_held_results(clock())):  # most have ended by then
            say(f"Waiting for the root to accept {number_of(len(held), 'page')}, {remaining_s} s left.")
        await trio.sleep(COUNTDOWN_INTERVAL_S)


def _list_calls(machine: StateMachine) -> list[Lease]:
    return [lease for lease in machine.leases if lease.is_call and not lease.has_checkpoint]


async def _report_calls(machine: StateMachine, clock: Callable[[], float], say: Callable[[str], None]) -> None:
    """Say which calls the worker is waiting for, whenever that changes."""
    previous = None
    while True:
        calls = _list_calls(machine)
        running = [lease for lease in calls if lease.stage is Stage.RUNNING]
        counts = (len(running), len(calls))
        if running and counts != previous:
            oldest = min(running, key=lambda lease: lease.granted_at)
            detail = f"{oldest.function}, running for {age(clock() - oldest.granted_at)}"
            if len(running) > 1:
                detail += f", and {len(running) - 1} more"
            say(f"Waiting for {number_of(len(running), 'call')} to finish: {detail}. {_HOW_TO_STOP}")
        elif calls and counts != previous:
            say(f"Waiting for the root to receive {number_of(len(calls), 'result')}. {_HOW_TO_STOP}")
        previous = counts
        await trio.sleep(COUNTDOWN_INTERVAL_S)
