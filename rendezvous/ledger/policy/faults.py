"""The states that tell a broken worker from a function that fails everywhere.

A worker has a state in each *scope*: one function of one requester, so that no requester can affect another's calls.
Failing is fast, so a broken worker would take most of the queue. It is therefore limited to occasional *probes* while a
better worker is online, even a busy one.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

import attrs

from rendezvous.ledger.policy.quarantine import QUARANTINE_S, HostRecord
from swarm.content.calls import KIND_PREFIX
from swarm.model import Refusal, RefusalCode

#: The number of consecutive failures that make a streak.
MAX_FAILURES: Final = 5
#: The same after a false suspicion, so that a job with many bad inputs keeps its workers.
MAX_FAILURES_IF_CLEARED: Final = 20
#: The bounds of the interval between probes. Between them, it is the time for which the worker has been failing.
MIN_PROBE_INTERVAL_S: Final = 2.0
MAX_PROBE_INTERVAL_S: Final = 60.0
#: The time for which calls wait for a worker that is occupied with other functions, and has never completed theirs.
MAX_UNPROVEN_WAIT_S: Final = 600.0
#: Neither a host nor a kind contains this.
SCOPE_SEPARATOR: Final = "/"


class State(Enum):
    HEALTHY = auto()
    CLEARED = auto()  #: It was suspected, and then returned a result.
    SUSPECTED = auto()  #: It may only have had bad arguments.
    RETESTED = auto()  #: It may have shared an outage that has ended, so blame needs a new failure.
    BLAMED = auto()  #: It is quarantined, and becomes suspected when that expires.


class Event(Enum):
    STREAK = auto()
    RESULT = auto()
    FAILED_ALONE = auto()  #: Another worker has completed a call of its streak, and no other has failed recently.
    FAILED_WITH_OTHERS = auto()  #: The same, but others have failed too.


#: Any other event leaves the state unchanged.
TRANSITIONS: Final = {
    (State.HEALTHY, Event.STREAK): State.SUSPECTED,
    (State.CLEARED, Event.STREAK): State.SUSPECTED,
    (State.SUSPECTED, Event.RESULT): State.CLEARED,
    (State.SUSPECTED, Event.FAILED_ALONE): State.BLAMED,
    (State.SUSPECTED, Event.FAILED_WITH_OTHERS): State.RETESTED,
    (State.RETESTED, Event.RESULT): State.CLEARED,
    (State.RETESTED, Event.FAILED_ALONE): State.BLAMED,
    (State.RETESTED, Event.FAILED_WITH_OTHERS): State.BLAMED,
    (State.BLAMED, Event.RESULT): State.HEALTHY,
}


@attrs.define(kw_only=True)
class FaultRecord:
    """A worker's state in one scope. It is stored in the columns of a ``HostRecord``."""

    state: State = State.HEALTHY
    #: The times of its consecutive failures. A retest dates them to its start.
    failures: tuple[float, ...] = ()
    error: str | None = None
    probe_at: float = 0.0
    blamed_until: float | None = None
    #: Completes a sentence that starts with the worker's name.
    blame: str | None = None
    #: The operator who ordered the quarantine, if any.
    blamed_by: str | None = None

    @classmethod
    def decode(cls, stored: HostRecord, *, now: float) -> FaultRecord:
        record = cls(failures=stored.reports, error=stored.held_why, probe_at=stored.held_until or 0.0)
        if stored.is_quarantined(now):
            record.state = State.BLAMED
            record.blamed_until = stored.quarantined_until
            record.blame = stored.quarantined_why
            record.blamed_by = stored.quarantined_by
        elif stored.held_until is not None:
            record.state = State.RETESTED if stored.careful else State.SUSPECTED
        elif stored.quarantines:
            record.state = State.CLEARED
        return record

    def encode(self) -> HostRecord:
        return HostRecord(
            reports=self.failures,
            held_why=self.error,
            held_until=self.probe_at if self.is_probed else None,
            careful=self.state is State.RETESTED,
            quarantined_until=self.blamed_until if self.is_blamed else None,
            quarantined_by=self.blamed_by,
            quarantined_why=self.blame,
            quarantines=int(self.state in (State.CLEARED, State.BLAMED)),
        )

    @property
    def is_probed(self) -> bool:
        return self.state not in (State.HEALTHY, State.CLEARED)

    @property
    def is_blamed(self) -> bool:
        return self.state is State.BLAMED

    def apply(self, event: Event) -> None:
        self.state = TRANSITIONS.get((self.state, event), self.state)

    def add_failure(self, error: str, *, granted_at: float, is_probe: bool, is_proven: bool, now: float) -> None:
        """Count a failure. The first probe is due at once, and one that fails delays the next."""
        self.error = error
        if self.state is State.RETESTED and granted_at < self.failures[0]:  # the call began during the outage
            self.failures = (now,) * len(self.failures)
        self.failures = (*self.failures[:MAX_FAILURES_IF_CLEARED], now)
        if is_probe:
            self.probe_at = now + min(max(now - self.failures[0], MIN_PROBE_INTERVAL_S), MAX_PROBE_INTERVAL_S)
        limit = MAX_FAILURES_IF_CLEARED if self.state is State.CLEARED and is_proven else MAX_FAILURES
        if len(self.failures) >= limit:
            self.apply(Event.STREAK)

    def is_in_streak(self, failed_at: float, *, is_flaky: bool) -> bool:
        """Return whether a failure is evidence. If healthy workers fail too, the streak must be twice as long."""
        if not self.failures or self.blamed_by is not None:  # an operator's quarantine keeps its own end and reason
            return False
        if is_flaky and not self.is_blamed and len(self.failures) < 2 * MAX_FAILURES:
            return False
        if self.state is State.RETESTED:
            return failed_at > self.failures[0]
        return self.is_probed and failed_at >= self.failures[0]

    def contradict(self, function: str, *, have_others_failed: bool, now: float) -> None:
        """Record that another worker has completed a call of this one's streak."""
        self.apply(Event.FAILED_WITH_OTHERS if have_others_failed else Event.FAILED_ALONE)
        if self.is_blamed:
            self.blamed_until = now + QUARANTINE_S
            self.blame = self.blame or f"fails calls of {function}() that other workers complete: {self.error}"
        else:
            self.failures = (now,) * len(self.failures)

    def refuse(self, *, now: float) -> Refusal:
        retry_after_s = max(self.probe_at - now, MIN_PROBE_INTERVAL_S)
        if self.is_blamed:
            return Refusal(RefusalCode.QUARANTINED, f"this worker {self.blame}", retry_after_s=retry_after_s)
        message = f"this worker keeps failing this function, so others are preferred: {self.error}"
        return Refusal(RefusalCode.PASSED_OVER, message, retry_after_s=retry_after_s)


def widen_scope(host: str) -> str:
    """Return a scope as ``KIND/REQUESTER``, without its function and job. Other hosts are unchanged."""
    if not is_scope(host):
        return host
    name, _, owner = host.partition(SCOPE_SEPARATOR)
    return name.partition(":")[0] + SCOPE_SEPARATOR + owner


def is_scope(host: str) -> bool:
    return host.startswith(KIND_PREFIX) and SCOPE_SEPARATOR in host
