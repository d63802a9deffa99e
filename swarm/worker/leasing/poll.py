"""The I/O loops that connect the state machine to the root.

``talk`` sends one poll at a time. ``watch`` runs separately, so that leases expire even while a poll hangs. All
decisions are made in ``state_machine``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, Protocol

import structlog
import trio

from swarm.errors import DoorRefused, DoorUnreachable
from swarm.model import TURNS_AWAY
from swarm.protocol.poll import CancelPush, GrantPush, Nudge, PausePush, Stats, Turn, TurnAnswer, TurnRefused
from swarm.worker.leasing.effects import Effect
from swarm.worker.leasing.state_machine import Turns
from swarm.worker.wake import Wake

log = structlog.get_logger()

#: Leases are checked at least this often, because trio's clock stops during system suspend and the lease clock does
#: not.
EXPIRY_CHECK_INTERVAL_S: Final = 1.0
#: The delay before resending a poll that got no response.
RESEND_DELAY_S: Final = 0.5

Apply = Callable[[Iterable[Effect]], None]


class SaysTurns(Protocol):
    """The polling interface of ``swarm.api.client.DoorClient``."""

    sessions: int

    async def turn(self, turn: Turn) -> TurnAnswer | TurnRefused:
        """Send one poll. May raise ``DoorUnreachable`` or ``DoorRefused``."""
        ...


async def talk(
    turns: Turns,
    door: SaysTurns,
    apply: Apply,
    *,
    wake: Wake,
    clock: Callable[[], float],
    stats: Callable[[], Stats],
    reconnected: Callable[[], None] = lambda: None,
) -> None:
    """Poll whenever a poll is due, until cancelled. ``reconnected`` is called for each new session.

    Raises:
        DoorRefused: the root has permanently rejected this worker.
    """
    sessions = door.sessions
    while True:
        if door.sessions != sessions:
            sessions = door.sessions
            turns.reconnected()
            reconnected()
        request = turns.take_turn(clock(), stats=stats)
        if request is None:
            await wake.wait(turns.wait_s(clock()))
            await wake.calm()  # batch events that occur together into one poll
            continue
        try:
            response = await door.turn(request)
        except DoorUnreachable as exc:
            log.debug("turn_unanswered", n=request.n, reason=exc.reason)
            turns.unanswered(clock(), wait_s=RESEND_DELAY_S)
            continue
        if isinstance(response, TurnRefused):
            error = response.error
            if error.code in TURNS_AWAY:
                raise DoorRefused(error.code, error.message, retry_after_s=error.retry_after_s, details=error.details)
            log.warning("turn_refused", n=request.n, code=error.code, reason=error.message)
            apply(turns.refused(error, clock()))
        else:
            boot = turns.boot
            apply(turns.answered(response, clock()))
            if turns.boot != boot:
                log.warning("boot_begun_again", boot=turns.boot, reason="the root has seen another boot of this worker")


async def watch(turns: Turns, apply: Apply, *, leased: Wake, clock: Callable[[], float]) -> None:
    """Stop executions whose leases have expired, until cancelled."""
    while True:
        overdue = turns.overdue(clock())
        if overdue:
            apply(overdue)
        await leased.wait(min(turns.overdue_in_s(clock()), EXPIRY_CHECK_INTERVAL_S) if turns.leases else float("inf"))


async def take_pushes(
    pushes: trio.MemoryReceiveChannel[Nudge | CancelPush | PausePush | GrantPush],
    turns: Turns,
    apply: Apply,
    *,
    wake: Wake,
    clock: Callable[[], float],
) -> None:
    """Pass messages pushed by the root to the state machine."""
    async for push in pushes:
        if isinstance(push, Nudge):
            turns.nudge(push.tasks, clock())
        elif isinstance(push, CancelPush):
            apply(turns.cancel(push.tasks))
        elif isinstance(push, GrantPush):
            apply(turns.assigned(push, clock()))
        else:
            turns.pause(push.reason)
        wake.poke()
