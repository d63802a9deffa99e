"""Invariants of a simulated swarm, checked against ledger events and site requests.

``InvariantChecker`` checks each event as it is committed, so that a violation is reported when it happens.
``check_ledger`` checks the whole ledger at the end.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import Final

import attrs

from harness.ledger import World, check_consistency
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LedgerEvent, Submit, SubmitResult
from rendezvous.ledger.policy.affinity import SESSION_IDLE_S
from swarm.content.calls import is_call
from swarm.model import TERMINAL, Actor, Cid, JobId, Status, TaskId, Transition
from swarm.protocol.poll import PollRequest, PollResponse
from swarm.wire import Requires
from swarm.wire.tasks import NO_HOST

__all__ = ["InvariantChecker", "InvariantError", "RateLimitModel", "check_ledger"]

#: The tolerance for floating-point errors in times and token counts.
ROUNDING: Final = 1e-6


class InvariantError(AssertionError):
    """An invariant was violated."""


@attrs.define(kw_only=True)
class RateLimitModel:
    """An independent model of a host's token bucket. ``delay_s`` is its crawl delay, if any."""

    rate_per_s: float
    burst: float
    delay_s: float | None = None
    tokens: float = attrs.field(init=False)
    at: float = 0.0
    held: dict[TaskId, int] = attrs.field(factory=dict)
    ended_at: float | None = None

    def __attrs_post_init__(self) -> None:
        self.tokens = self.burst

    def grant(self, task: TaskId, fence: int, at: float) -> str | None:
        """Record a grant. Return an error message if it violates the limit."""
        if self.delay_s is not None:
            if self.held:
                return f"{task} was granted while {next(iter(self.held))} was active on the same host"
            if self.ended_at is not None and at < self.ended_at + self.delay_s - ROUNDING:
                return f"{task} was granted after {at - self.ended_at:.3f} s; the crawl delay is {self.delay_s} s"
        self.held[task] = fence
        if self.rate_per_s <= 0:
            return None
        self._refill(at)
        self.tokens -= 1
        return f"{task} was granted with {self.tokens + 1:.3f} tokens left" if self.tokens < -ROUNDING else None

    def return_token(self) -> None:
        """Record that a grant has led to no request."""
        self.tokens = min(self.burst, self.tokens + 1)

    def _refill(self, at: float) -> None:
        if at > self.at:
            self.tokens = min(self.burst, self.tokens + (at - self.at) * self.rate_per_s)
            self.at = at

    def loosen(self, *, rate_per_s: float, burst: float) -> None:
        """Allow both the old and the new limit while it is unknown which one applies."""
        self.rate_per_s, self.burst = max(self.rate_per_s, rate_per_s), max(self.burst, burst)

    def set_limit(self, *, rate_per_s: float, burst: float, at: float) -> None:
        """Switch to a new limit."""
        self._refill(at)
        self.rate_per_s, self.burst, self.tokens = rate_per_s, burst, min(self.tokens, burst)

    def end(self, task: TaskId, at: float) -> None:
        """Record the end of a grant."""
        if self.held.pop(task, None) is not None:
            self.ended_at = at


@attrs.define(kw_only=True)
class _TaskState:
    status: Status
    fence: int = 0
    worker: WorkerRef | None = None
    #: The worker of each grant.
    assignees: list[WorkerRef] = attrs.field(factory=list)
    completions: int = 0
    requires: Requires = attrs.field(factory=Requires)
    #: The fences of leases that were withdrawn. The worker only finds out at its next poll.
    withdrawn: set[int] = attrs.field(factory=set)


class InvariantChecker:
    """A checker for committed events.

    Args:
        rate_limits: the rate limit of each host.
        swarm_limit: the swarm-wide rate limit, if any.
    """

    def __init__(self, rate_limits: dict[str, RateLimitModel], *, swarm_limit: RateLimitModel | None = None) -> None:
        self.rate_limits = rate_limits
        rate_limits[NO_HOST] = RateLimitModel(rate_per_s=0.0, burst=0.0)
        #: The ``max_running`` of each job that has one, and each job's active tasks.
        self.job_limits: Final[dict[JobId, int]] = {}
        self.running: Final[Counter[JobId]] = Counter()
        self._swarm_limit: Final = swarm_limit or RateLimitModel(rate_per_s=0.0, burst=0.0)
        self.tasks: Final[dict[TaskId, _TaskState]] = {}
        self.transitions: Final[Counter[str]] = Counter()
        self.resumed_leases = 0
        self.last_event = 0
        self._last_fence = 0
        #: The results reported for each lease.
        self._reported: Final[dict[tuple[TaskId, int], set[Cid]]] = {}
        self._unfinished: Final[dict[TaskId, None]] = {}
        #: Active pauses as (scope, name), and the end of each quarantine per (worker, host).
        self.paused: Final[set[tuple[str, str]]] = set()
        self.quarantined: Final[dict[tuple[WorkerRef, str], float]] = {}
        #: Pinned versions, hosts with anti-affinity, and each worker's versions and network.
        self.pinned: Final[dict[str, str]] = {}
        self.anti_affinity: Final[set[str]] = set()
        self.versions: Final[dict[WorkerRef, dict[str, str]]] = {}
        self.networks: Final[dict[WorkerRef, str]] = {}
        #: The last worker to use each profile and session. Sessions also have the time of that use.
        self._profiles: Final[dict[str, WorkerRef]] = {}
        self._sessions: Final[dict[tuple[str, str], tuple[WorkerRef, float]]] = {}

    @property
    def unfinished(self) -> list[TaskId]:
        return list(self._unfinished)

    @property
    def is_done(self) -> bool:
        return not self._unfinished

    def check_events(self, events: list[LedgerEvent]) -> None:
        """Check newly committed events."""
        for event in events:
            if event.id <= self.last_event:
                continue
            self.last_event = event.id
            self.transitions[event.move.value] += 1
            self._check_event(event)

    def _check_event(self, event: LedgerEvent) -> None:
        state = self.tasks.get(event.task)
        if state is None:
            state = self.tasks[event.task] = _TaskState(status=event.to, requires=event.requires)
        elif event.source is not state.status:
            raise InvariantError(f"{event.task} went {event.source} → {event.to}, but its status was {state.status}")
        if event.source is Status.ACTIVE and event.to is not Status.ACTIVE:
            self.rate_limits[event.host].end(event.task, event.at)
            self.running[event.job] -= 1
            if event.by is Actor.OPERATOR or event.move in (Transition.QUARANTINE, Transition.CANCEL):
                state.withdrawn.add(state.fence)
        if event.move is Transition.GRANT:
            self._check_grant(event, state)
        elif event.move is Transition.RENEW:
            self._check_renewal(event, state)
        state.status = event.to
        if event.to in TERMINAL:
            self._unfinished.pop(event.task, None)
        else:
            self._unfinished[event.task] = None
        if event.move is Transition.COMPLETE:
            state.completions += 1
            if state.completions > 1:
                raise InvariantError(f"{event.task} was completed twice")
            if event.worker != state.worker or event.fence != state.fence:
                raise InvariantError(
                    f"{event.task} was completed by {event.worker}, fence {event.fence}: not its assignee"
                )

    def _check_renewal(self, event: LedgerEvent, state: _TaskState) -> None:
        """Check that only the last assignee renews a lease, and resumes it only for a call."""
        if (event.worker, event.fence) != (state.worker, state.fence):
            raise InvariantError(f"{event.task} was renewed by {event.worker}, fence {event.fence}: not its assignee")
        if event.source is Status.ACTIVE:
            return
        if not is_call(event.kind, has_urls=event.host != NO_HOST) or state.fence in state.withdrawn:
            raise InvariantError(f"the lease of {event.task} was resumed after it had ended for good")
        self.resumed_leases += 1
        self.running[event.job] += 1

    def _check_grant(self, event: LedgerEvent, state: _TaskState) -> None:
        assert event.worker is not None
        assert event.fence is not None
        if event.fence <= self._last_fence:
            raise InvariantError(f"fence {event.fence} of {event.task} comes after {self._last_fence}")
        self._last_fence = event.fence
        state.fence, state.worker = event.fence, event.worker
        state.assignees.append(event.worker)
        self._check_contexts(event, state)
        self._check_worker(event)
        error = self.rate_limits[event.host].grant(event.task, event.fence, event.at)
        if error is not None:
            raise InvariantError(f"{event.host}: {error}")
        self.running[event.job] += 1
        if self.running[event.job] > self.job_limits.get(event.job, math.inf):
            raise InvariantError(f"{event.task} was granted although its job was at its limit")
        error = None if event.host == NO_HOST else self._swarm_limit.grant(event.task, event.fence, event.at)
        if error is not None:
            raise InvariantError(f"the whole swarm: {error}")
        for pause in (("swarm", ""), ("host", event.host), ("job", event.job)):
            if pause in self.paused:
                raise InvariantError(f"{event.task} was granted while {' '.join(pause)} was paused")
        if self.quarantined.get((event.worker, event.host), 0.0) > event.at:
            raise InvariantError(f"{event.task} was granted to {event.worker}, which is quarantined on {event.host}")

    def _check_contexts(self, event: LedgerEvent, state: _TaskState) -> None:
        """Check that a profile never changes workers, and that a session does so only after being idle."""
        assert event.worker is not None
        profile, session = state.requires.profile, state.requires.session
        if profile is not None and self._profiles.setdefault(profile, event.worker) != event.worker:
            raise InvariantError(f"{profile} went from {self._profiles[profile]} to {event.worker}")
        if session is not None:
            previous, at = self._sessions.get((event.owner, session), (event.worker, event.at))
            if previous != event.worker and event.at < at + SESSION_IDLE_S - ROUNDING:
                raise InvariantError(f"{session} went from {previous} to {event.worker} after {event.at - at:.0f} s")
            self._sessions[event.owner, session] = (event.worker, event.at)

    def _check_worker(self, event: LedgerEvent) -> None:
        """Check pinned versions and anti-affinity."""
        assert event.worker is not None
        pinned = self.pinned.get(event.kind)
        if pinned is not None and self.versions[event.worker].get(event.kind) != pinned:
            raise InvariantError(f"{event.task} was granted to {event.worker}, which doesn't run {event.kind} {pinned}")
        if event.host not in self.anti_affinity:
            return
        network = self.networks.get(event.worker)
        for other in self.rate_limits[event.host].held:
            holder = self.tasks[other].worker
            if holder != event.worker and holder is not None and self.networks.get(holder) == network:
                raise InvariantError(
                    f"{event.task} was granted to {event.worker} while {holder} in the same network holds {other}"
                )

    def check_submission(self, submission: Submit, result: SubmitResult) -> None:
        """Check that every task in a submission's response exists."""
        missing = [task for task, _ in result.tasks if task not in self.tasks]
        if missing or len(result.tasks) != len(submission.tasks):
            raise InvariantError(f"{len(missing)} of {len(submission.tasks)} submitted tasks are missing: {missing}")

    def check_outcomes(self, worker: WorkerRef, poll: PollRequest, response: PollResponse) -> None:
        """Check that each accepted completion came from the holder of the task's latest lease.

        The accepted result may also be reported under an older lease, because a worker reuses a cached result for a new
        lease.
        """
        for done in poll.done:
            self._reported.setdefault((done.task, done.fence), set()).add(done.cid)
        for outcome in response.outcomes:
            state = self.tasks.get(outcome.task)
            if outcome.status != Status.COMPLETED.value or state is None:
                continue
            if (state.worker, state.fence) == (worker, outcome.fence):
                continue
            accepted = self._reported.get((outcome.task, state.fence), set())
            if state.worker != worker or not accepted & self._reported.get((outcome.task, outcome.fence), set()):
                raise InvariantError(
                    f"{worker} completed {outcome.task} with fence {outcome.fence}, but {state.worker} "
                    f"holds it with fence {state.fence}"
                )

    def check_request(self, task: TaskId, fence: int, worker: WorkerRef) -> None:
        """Check that a worker does not send a request for a task that another worker has taken over."""
        state = self.tasks[task]
        if state.worker == worker:
            # No other worker has the task. The lease may have expired, or may be an older one if a delayed poll from
            # this worker's previous boot was granted the task again.
            return
        if fence in state.withdrawn:
            return
        raise InvariantError(
            f"{worker} fetched {task} with fence {fence} after {state.worker} was granted fence {state.fence}"
        )


def check_ledger(world: World, checker: InvariantChecker) -> None:
    """Check the ledger's counters, queues, histories and leases, and that no dedupe key completed twice."""
    check_consistency(world)
    with world.reading.connect() as connection:
        rows = connection.exec_driver_sql("SELECT id, status FROM tasks").all()
        duplicates = connection.exec_driver_sql(
            "SELECT b.dedupe, count(*) FROM tasks t JOIN task_bodies b ON b.seq = t.seq "
            "WHERE t.status = 'completed' GROUP BY b.dedupe HAVING count(*) > 1"
        ).all()
    stored: dict[TaskId, str] = dict(tuple(row) for row in rows)
    for task, state in checker.tasks.items():
        if stored.get(task) != state.status.value:
            raise InvariantError(f"{task} is {stored.get(task)} in the ledger, but its events say {state.status.value}")
    if duplicates:
        raise InvariantError(f"{len(duplicates)} dedupe keys were completed more than once")
