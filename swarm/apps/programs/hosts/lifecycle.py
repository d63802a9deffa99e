"""The state machine that starts, paces, retries and releases the workers of all places. The time is an argument."""

from __future__ import annotations

import enum
import math
from collections.abc import Sequence
from typing import Final

import attrs

#: A batch job or a step is released after this long without calls.
IDLE_S: Final = 60.0
#: By default, sshd drops connections once ten have not logged in. Any hosts may share a jump host.
MAX_LOGINS: Final = 6
#: A login that takes longer, apart from prompts, no longer delays the others. Its host is probably down.
LOGIN_S: Final = 10.0
#: A slot fails after this many unsuccessful attempts in a row. Its first worker succeeds by joining. After that, a
#: worker must finish a call.
MAX_ATTEMPTS: Final = 5
MAX_RETRY_S: Final = 60.0
#: A pool with unfinished tasks reports them about once a second, unless its program is suspended.
DEMAND_S: Final = 5.0
#: Between two reports, a call that has just finished seems to wait. That must not submit any batch jobs.
SUBMIT_DELAY_S: Final = 3.0


class Phase(enum.Enum):
    #: It has no command, and gets one when calls wait.
    STOPPED = enum.auto()
    LOGGING_IN = enum.auto()
    #: It is queued, or its host is being prepared.
    STARTING = enum.auto()
    WORKING = enum.auto()
    RELEASING = enum.auto()
    #: Only a new pool tries it again.
    FAILED = enum.auto()
    #: It is never tried again, because wrong passwords can lock an account.
    REFUSED = enum.auto()


class Failure(enum.Enum):
    #: For example, a dropped connection.
    TRANSIENT = enum.auto()
    #: It counts as transient only if the slot has worked before.
    OTHER = enum.auto()
    NEEDS_TERMINAL = enum.auto()
    WRONG_PASSWORD = enum.auto()
    #: An unexpected exception in the hub.
    INTERNAL = enum.auto()


@attrs.define(kw_only=True, eq=False)
class Slot:
    """The state of one worker of a place, and of those that replace it.

    Attributes:
        destination: The account to which its command logs in with SSH, if it does.
        is_batch_job: It is charged for while it is idle.
        is_step: It uses the program's own allocation, for which another hub's steps may be waiting.
        starts_without_calls: It starts at once, so that it is ready for the first call.
        failures: The number of attempts since one has succeeded. It sets the delay until ``retry_at``.
        strikes: The number of those that count towards ``MAX_ATTEMPTS``.
        active_at: The last time at which its login has made progress, or its worker was needed.
        running: The number of its worker's current tasks.
        finished: The number of its worker's finished tasks.
    """

    destination: str | None = None
    is_batch_job: bool = False
    is_step: bool = False
    phase: Phase = Phase.STOPPED
    starts_without_calls: bool = True
    has_worked: bool = False
    failures: int = 0
    strikes: int = 0
    retry_at: float = -math.inf
    active_at: float = -math.inf
    running: int = 0
    finished: int = 0

    @property
    def has_failed(self) -> bool:
        return self.phase in (Phase.FAILED, Phase.REFUSED)

    def note_login(self) -> None:
        self.phase = Phase.STARTING

    def note_joined(self, *, now: float) -> None:
        if not self.has_worked:
            self.strikes = 0
        self.phase = Phase.WORKING
        self.has_worked = True
        self.active_at = now

    def note_tasks(self, running: int, finished: int, *, now: float) -> None:
        if running or finished != self.finished:
            self.active_at = now
        self.running = running
        self.finished = finished


class Lifecycle:
    """The slots of one program, and the demand of its pools."""

    def __init__(self, slots: Sequence[Slot]) -> None:
        self._slots: Final = slots
        #: The number of each pool's unfinished tasks, and the time of that report.
        self._demand: Final[dict[str, tuple[int, float]]] = {}
        self._stateful_pools: Final[set[str]] = set()
        self._open_pools: Final[set[str]] = set()
        self._closed_pools: Final[set[str]] = set()
        #: The last time at which no call was waiting.
        self._served_at = -math.inf
        self._has_had_pool = False

    def open_pool(self, pool: str) -> None:
        """Try the failed slots again. The program's first pool has had its attempts already."""
        for slot in self._slots:
            if slot.phase is Phase.FAILED and self._has_had_pool:
                slot.phase = Phase.STOPPED
                slot.strikes = 0
        self._has_had_pool = True
        self._open_pools.add(pool)

    def note_demand(self, pool: str, tasks: int, *, has_state: bool, now: float) -> None:
        """Record a pool's unfinished tasks, and whether later ones may need what its processes hold."""
        if pool in self._closed_pools:  # another thread has sent this report
            return
        self._demand[pool] = tasks, now
        if has_state:
            self._stateful_pools.add(pool)

    def close_pool(self, pool: str) -> None:
        self._open_pools.discard(pool)
        self._closed_pools.add(pool)
        self._demand.pop(pool, None)
        self._stateful_pools.discard(pool)

    def start_due(self, *, now: float, is_prompting: bool = False) -> list[Slot]:
        """Return the slots whose commands must now be started."""
        logins = [slot for slot in self._slots if slot.phase is Phase.LOGGING_IN and slot.destination]
        if is_prompting:
            for slot in logins:
                slot.active_at = now
        pending = [slot.destination for slot in logins if now - slot.active_at < LOGIN_S]
        if not self._has_waiting_calls(now):
            self._served_at = now
        started = []
        for slot in self._slots:
            if self._is_due(slot, now) and self._may_log_in(slot, pending):
                slot.phase = Phase.LOGGING_IN
                slot.active_at = now
                started.append(slot)
                if slot.destination:
                    pending.append(slot.destination)
        return started

    def release_idle(self, *, now: float) -> list[Slot]:
        """Return the slots whose commands must now be ended. A queued job costs nothing, so it keeps its turn."""
        has_waiting_calls = self._has_waiting_calls(now)
        released = []
        for slot in self._slots:
            is_releasable = slot.is_batch_job or (slot.is_step and not self._open_pools)
            if slot.phase is not Phase.WORKING or not is_releasable:
                continue
            may_hold_state = slot.finished and self._stateful_pools
            if has_waiting_calls:
                slot.active_at = now
            elif now - slot.active_at >= IDLE_S and not may_hold_state:
                slot.phase = Phase.RELEASING
                released.append(slot)
        return released

    def note_end(self, slot: Slot, failure: Failure, *, has_reached_host: bool, now: float) -> None:
        """Decide what follows a command that has ended."""
        if slot.finished or slot.phase is Phase.RELEASING:
            slot.failures = slot.strikes = 0
        else:
            slot.failures += 1
            slot.retry_at = now + min(MAX_RETRY_S, slot.failures**2)
            # A host that has worked may be unreachable for any time, as while a laptop is offline.
            if not slot.has_worked or (has_reached_host and self._count_tasks(now)):
                slot.strikes += 1
        slot.running = slot.finished = 0
        slot.phase = _choose_next_phase(slot, failure)
        if slot.has_worked or slot.has_failed:
            slot.starts_without_calls = False

        if slot.phase is Phase.REFUSED and slot.destination:
            for other in self._slots:
                if other.destination == slot.destination and other.phase in (Phase.STOPPED, Phase.FAILED):
                    other.phase = Phase.REFUSED

    def _is_due(self, slot: Slot, now: float) -> bool:
        if slot.phase is not Phase.STOPPED or now < slot.retry_at:
            return False
        delay_s = SUBMIT_DELAY_S if slot.is_batch_job else 0
        return slot.starts_without_calls or now - self._served_at > delay_s

    def _may_log_in(self, slot: Slot, pending: Sequence[str | None]) -> bool:
        if slot.destination is None:
            return True
        if len(pending) >= MAX_LOGINS:
            return False
        # The first connection goes alone. With ControlMaster, the others then share it, and need no password.
        phases = {other.phase for other in self._slots if other.destination == slot.destination}
        return slot.destination not in pending or not phases.isdisjoint({Phase.STARTING, Phase.WORKING})

    def _count_tasks(self, now: float) -> int:
        return sum(tasks for tasks, noted_at in self._demand.values() if now - noted_at < DEMAND_S)

    def _has_waiting_calls(self, now: float) -> bool:
        return self._count_tasks(now) > sum(slot.running for slot in self._slots)


def _choose_next_phase(slot: Slot, failure: Failure) -> Phase:
    if failure is Failure.WRONG_PASSWORD:
        return Phase.REFUSED
    if failure in (Failure.NEEDS_TERMINAL, Failure.INTERNAL) or slot.strikes >= MAX_ATTEMPTS:
        return Phase.FAILED
    if failure is Failure.OTHER and not slot.has_worked:
        return Phase.FAILED
    return Phase.STOPPED
