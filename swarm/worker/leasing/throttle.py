"""The conditions that stop a worker from requesting tasks although it has free slots."""

from __future__ import annotations

import math
from typing import Final

import attrs

from swarm.wire.workers import Stall
from swarm.worker.leasing.handshake import Handshake
from swarm.worker.leasing.sequence import PollSequence

#: A timed hold is still reported for this long after it expires, because the next task usually renews it.
STALL_LINGER_S: Final = 5.0
#: A drain can last as long as a call, so the root must not keep other calls waiting for this worker.
DRAINING: Final = Stall(
    code="draining",
    message="it is shutting down",
    hint="it exits after its current tasks; start it again to take new ones",
    is_planned=True,
)
HOLD_VOUCHERS: Final = "the root granted a task that is paid with a voucher, which this worker declines"
#: The root may grant such tasks until it has the stall, so the worker pauses this long after each.
VOUCHERS_HOLD_S: Final = 10.0


@attrs.define
class Throttle:
    """The active reasons not to request tasks.

    Attributes:
        draining: the worker is shutting down.
        paused: the operator's reason for pausing the swarm.
        retry_at: the end of a delay that the root requested.
        voucher_stall: the reason to decline only the tasks that are paid with vouchers.
        unpaid_since: the time at which the worker stopped to wait for a voucher.
    """

    _handshake: Handshake
    _polls: PollSequence
    draining: bool = False
    paused: str | None = None
    retry_at: float | None = None
    voucher_stall: Stall | None = None
    unpaid_since: float | None = None
    #: Other local reasons, such as a full disk, with their expiry times.
    _holds: dict[str, float] = attrs.field(factory=dict)
    #: The explanations of the holds that the root should know about, with their start and expiry times.
    _stalls: dict[str, tuple[Stall, float, float]] = attrs.field(factory=dict)

    def hold(self, reason: str, *, until: float = math.inf) -> None:
        """Stop requesting tasks until the given time, or until ``resume`` is called with the same reason."""
        self._holds[reason] = until

    def stall(self, reason: str, stall: Stall, *, until: float = math.inf, since: float = -math.inf) -> bool:
        """Hold like ``hold``, and from ``since`` on tell the root why. Return False if it has been told already."""
        self.hold(reason, until=until)
        previous, *_ = self._stalls.get(reason, (None,))
        self._stalls[reason] = (stall, since, until)
        sent = self._handshake.sent_hello or self._handshake.hello
        is_new = stall != previous or (until < math.inf and stall != sent.stall)
        if is_new:
            self._polls.is_urgent = True
        return is_new

    def resume(self, reason: str) -> bool:
        """Lift a hold, and poll soon if it was the last one. Return False if there was no such hold."""
        if self._holds.pop(reason, None) is None:
            return False
        if self._stalls.pop(reason, None) is not None:
            self._polls.is_urgent = True
        self._polls.is_wanted = True
        return True

    def decline_vouchers(self, stall: Stall | None) -> None:
        """Take no tasks that are paid with vouchers, and report this stall to the root. None accepts them again."""
        if stall == self.voucher_stall:
            return
        self.voucher_stall = stall
        self._polls.is_urgent = True
        self._polls.is_wanted = True
        self.resume(HOLD_VOUCHERS)

    def find_stall(self, now: float) -> Stall | None:
        """Return the stall to report: a drain, or else the oldest problem, or else a planned stall."""
        if self.draining:
            return DRAINING
        current = (stall for stall, since, until in self._stalls.values() if since <= now < until + STALL_LINGER_S)
        return min(current, key=lambda stall: stall.is_planned, default=self.voucher_stall)

    def reason(self, now: float) -> str | None:
        """Return the reason not to request tasks, if there is one."""
        if not self.draining:
            if self.paused is not None:
                return f"paused: {self.paused}"
            if self.retry_at is not None and now < self.retry_at:
                return "asked to wait"
        return self.local_reason(now)

    def local_reason(self, now: float) -> str | None:
        """Return the reason to decline even the tasks that the root pushes, if there is one."""
        if self.draining:
            return "draining"
        return next((reason for reason, until in self._holds.items() if now < until), None)

    @property
    def expires_at(self) -> float | None:
        """The time at which the last hold or delay ends, or None if there are none."""
        return max((until for until in (*self._holds.values(), self.retry_at) if until is not None), default=None)

    def remove_expired(self, now: float) -> None:
        self._holds = {reason: until for reason, until in self._holds.items() if now < until}
        if self.retry_at is not None and self.retry_at <= now:
            self.retry_at = None
