"""The I/O loops that connect the state machine to the root.

``poll_loop`` sends one poll at a time. ``expire_leases`` runs separately, so that leases expire even while a poll
hangs. All decisions are made in ``state_machine``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, Protocol

import structlog
import trio

from swarm.errors import ApiError, ApiUnreachable
from swarm.model import FATAL_REFUSALS
from swarm.protocol.poll import (
    CancelPush,
    GrantPush,
    PausePush,
    PollRejected,
    PollRequest,
    PollResponse,
    Stats,
    WakeUpPush,
)
from swarm.wire import ErrorBody
from swarm.wire.workers import DUPLICATE_IDENTITY, SITE_FAILS, Stall
from swarm.worker.leasing.effects import Effect
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.wake import Wake

log = structlog.get_logger()

#: Leases are checked at least this often, because trio's clock stops during system suspend and the lease clock does
#: not.
EXPIRY_CHECK_INTERVAL_S: Final = 1.0
#: The delay before resending a poll that got no response.
RESEND_DELAY_S: Final = 0.5

Apply = Callable[[Iterable[Effect]], None]


class PollClient(Protocol):
    """The polling interface of ``swarm.worker.api.connection.Connection``."""

    @property
    def sessions(self) -> int:
        """The number of sessions that have been opened."""
        ...

    async def poll(self, request: PollRequest) -> PollResponse | PollRejected:
        """Send one poll. May raise ``ApiUnreachable`` or ``ApiError``."""
        ...


async def poll_loop(
    machine: StateMachine,
    api: PollClient,
    apply: Apply,
    *,
    wake: Wake,
    clock: Callable[[], float],
    stats: Callable[[], Stats],
    reconnected: Callable[[], None] | None = None,
) -> None:
    """Poll whenever a poll is due, until cancelled. ``reconnected`` is called for each new session.

    Raises:
        ApiError: the root has permanently rejected this worker.
    """
    sessions = api.sessions
    while True:
        if api.sessions != sessions:
            sessions = api.sessions
            machine.reconnected()
            if reconnected is not None:
                reconnected()
        request = machine.next_poll(clock(), stats=stats)
        if request is None:
            await wake.wait(machine.timer.wait_s(clock()))
            await wake.debounce()  # batch events that occur together into one poll
            continue
        try:
            response = await api.poll(request)
        except ApiUnreachable as exc:
            log.debug("turn_unanswered", n=request.n, reason=exc.reason)
            machine.polls.schedule_resend(clock(), wait_s=RESEND_DELAY_S)
            continue
        if isinstance(response, PollRejected):
            error = response.error
            if error.code in FATAL_REFUSALS:
                raise ApiError(error.code, error.message, retry_after_s=error.retry_after_s, details=error.details)
            _report_rejection(machine, request, error)
            apply(machine.handle_rejection(error, clock()))
        else:
            machine.throttle.resume(DUPLICATE_IDENTITY.code)
            machine.faults = _report_faults(machine.faults, response)
            boot = machine.handshake.boot
            apply(machine.handle_response(response, clock()))
            if machine.handshake.boot != boot:
                log.warning(
                    "boot_begun_again",
                    boot=machine.handshake.boot,
                    reason="the root has seen another boot of this worker",
                )


def _report_faults(known: tuple[Stall, ...], response: PollResponse) -> tuple[Stall, ...]:
    """Log the changes in the functions and sites that this worker is blamed for, and return them."""
    if not (response.faults or response.grants):  # the root may not have checked
        return known
    for fault in response.faults:
        if fault not in known:
            log.warning(
                "site_fails" if fault.code == SITE_FAILS else "function_fails", reason=fault.message, todo=fault.hint
            )
    if not response.faults and any(fault.code != SITE_FAILS for fault in known):
        log.info("functions_restored")
    return response.faults


def _report_rejection(machine: StateMachine, request: PollRequest, error: ErrorBody) -> None:
    stall = DUPLICATE_IDENTITY
    if error.code != stall.code:
        log.warning("turn_refused", n=request.n, code=error.code, reason=error.message)
    elif machine.throttle.stall(stall.code, stall):
        log.warning("worker_stalled", code=stall.code, reason=stall.message, todo=stall.hint)


async def expire_leases(machine: StateMachine, apply: Apply, *, leased: Wake, clock: Callable[[], float]) -> None:
    """Stop executions whose leases have expired, until cancelled."""
    while True:
        overdue = machine.overdue(clock())
        if overdue:
            apply(overdue)
        await leased.wait(
            min(machine.leases.overdue_in_s(clock()), EXPIRY_CHECK_INTERVAL_S) if machine.leases else float("inf")
        )


async def handle_pushes(
    pushes: trio.MemoryReceiveChannel[WakeUpPush | CancelPush | PausePush | GrantPush],
    machine: StateMachine,
    apply: Apply,
    *,
    wake: Wake,
    clock: Callable[[], float],
) -> None:
    """Pass messages pushed by the root to the state machine."""
    async for push in pushes:
        if isinstance(push, WakeUpPush):
            machine.timer.wake_up(push.tasks, clock())
        elif isinstance(push, CancelPush):
            apply(machine.cancel(push.tasks))
        elif isinstance(push, GrantPush):
            apply(machine.assigned(push, clock()))
        else:
            machine.pause(push.reason)
        wake.notify()
