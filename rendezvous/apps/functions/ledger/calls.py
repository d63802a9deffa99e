"""Queries about function calls: their attempts, run times and errors.

Events have no index by job, to keep writes cheap, so attempts are read by following each task's chain of events.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence
from typing import Any, Final

import attrs
import orjson

from rendezvous.ledger.db.reading import ReaderExtension
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.rows import decode_requirements
from rendezvous.ledger.readers.hosts import MAX_COUNT
from rendezvous.ledger.tasks.unstarted import UNSTARTED
from swarm.content.call_text import format_call
from swarm.eth.amounts import compute_wage
from swarm.model import Cid, JobId, Status, TaskId, Transition
from swarm.wire import JobView

#: The number of a job's latest calls whose attempts are read.
RECENT_CALLS: Final = 1_000
#: The number of a job's latest calls that are searched for the slowest.
TIMED_CALLS: Final = 50_000
MAX_SLOWEST: Final = 5
#: The limit on the events read for one job. A long call has an event for each renewal of its lease.
MAX_EVENTS: Final = 30_000
#: Larger task bodies are read only for the calls that a summary names.
_MAX_BODY_CHARS: Final = 2_000
_FAILURES: Final = frozenset({Transition.RETRY, Transition.FAIL, Transition.EXPIRE_LEASE, Transition.FAIL_BY_HAND})


class Outcome(enum.StrEnum):
    """The state of an attempt."""

    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    #: It was cancelled, or returned to the queue without an error.
    STOPPED = "stopped"


_OUTCOMES: Final = {Status.ACTIVE: Outcome.RUNNING, Status.COMPLETED: Outcome.COMPLETED, Status.FAILED: Outcome.FAILED}


@attrs.frozen(kw_only=True)
class CallAttempt:
    """One attempt at a call, from its grant until its report, or until now. Times are Unix times."""

    task: TaskId
    #: The call as text, or None if its arguments are too large to be read for every attempt.
    call: str | None
    #: None if the call failed before any worker received it.
    worker: WorkerRef | None
    started_at: float
    ended_at: float
    outcome: Outcome
    reason: str = ""
    detail: str = ""
    #: The call ended with this failure.
    is_dead_letter: bool = False
    #: The time for which a completed call occupied a process, if its worker has reported that.
    ran_s: float | None = None

    @property
    def run_s(self) -> float:
        return self.ran_s or max(0.0, self.ended_at - self.started_at)


@attrs.frozen(kw_only=True)
class JobAttempts:
    """A bounded sample of the attempts at a job's calls."""

    #: The attempts at the latest ``RECENT_CALLS`` calls that have started, and at those that are running.
    recent: Sequence[CallAttempt]
    #: The last attempts of up to ``MAX_COUNT`` failed calls that are not among the recent ones.
    older_failures: Sequence[CallAttempt]
    slowest: Sequence[CallAttempt]
    #: The number of calls that have started, excluding archived ones.
    started: int
    archived: int
    #: The number of recent calls of which only the last attempt was read, because of ``MAX_EVENTS``.
    abridged: int
    wage_wei: int | None = None


class CallReader(ReaderExtension):
    """The queries about function calls."""

    def job_attempts(self, job: JobView, *, now: float) -> JobAttempts:
        """Return a sample of a job's attempts. It assumes that calls start in roughly the order of submission."""
        sql = "SELECT count(*) AS tasks FROM archive WHERE job = (SELECT n FROM jobs WHERE id = :job)"
        archived = self._database.row(sql, job=job.id).tasks
        unstarted = job.counts.get(Status.PENDING, 0) + job.counts.get(Status.CANCELLED, 0)
        started = max(0, job.total - unstarted - archived)
        recent = self._list_recent(job.id, skip=max(0, started - RECENT_CALLS))
        sql = """
            SELECT seq FROM tasks WHERE job = (SELECT n FROM jobs WHERE id = :job) AND status = 'failed'
            ORDER BY reason, seq LIMIT :limit
        """
        failed = {row.seq for row in self._database.rows(sql, job=job.id, limit=MAX_COUNT)}
        rows = self._read_calls(recent)
        attempts, abridged = self._read_attempts([row for row in rows if row.granted_at is not None], now)
        older = self._read_calls(failed - {row.seq for row in rows if row.granted_at is not None})
        slowest = self._read_calls(self._list_slowest(job.id, skip=max(0, started - TIMED_CALLS), now=now))
        return JobAttempts(
            recent=attempts,
            older_failures=[_build_last_attempt(row, now) for row in older],
            slowest=sorted((_build_last_attempt(row, now) for row in slowest), key=lambda attempt: -attempt.run_s),
            started=started,
            archived=archived,
            abridged=abridged,
            wage_wei=_measure_wage(rows, attempts),
        )

    def list_bundles(self, job: JobId, *, limit: int) -> list[Cid]:
        """Return the CIDs of the code that a job's calls bring, the most recently introduced first."""
        sql = """
            SELECT cid FROM job_bundles WHERE job = (SELECT n FROM jobs WHERE id = :job)
            ORDER BY first_seq DESC LIMIT :limit
        """
        return [row.cid for row in self._database.rows(sql, job=job, limit=limit)]

    def failed_calls(self, reason: str) -> list[CallAttempt]:
        """Return the last attempts of the calls among ``MAX_COUNT`` tasks that failed for a reason."""
        sql = """
            SELECT failed.seq FROM (
                SELECT seq, lane FROM tasks WHERE status = 'failed' AND reason = :reason
                ORDER BY lane DESC, seq DESC LIMIT :limit) failed
            JOIN lanes ON lanes.n = failed.lane JOIN hosts ON hosts.n = lanes.host WHERE hosts.host = ''
        """
        seqs = {row.seq for row in self._database.rows(sql, reason=reason, limit=MAX_COUNT)}
        return [_build_last_attempt(row, 0.0) for row in self._read_calls(seqs) if row.status == Status.FAILED]

    def _list_recent(self, job: JobId, *, skip: int) -> set[int]:
        sql = """
            SELECT seq FROM (
                SELECT seq FROM tasks WHERE job = (SELECT n FROM jobs WHERE id = :job)
                ORDER BY seq LIMIT :limit OFFSET :skip) recent
            UNION ALL SELECT seq FROM (
                SELECT seq FROM tasks WHERE status = 'active' AND job + 0 = (SELECT n FROM jobs WHERE id = :job)
                LIMIT :limit) running
        """
        return {row.seq for row in self._database.rows(sql, job=job, skip=skip, limit=RECENT_CALLS)}

    def _list_slowest(self, job: JobId, *, skip: int, now: float) -> set[int]:
        sql = """
            SELECT tasks.seq FROM (
                SELECT seq FROM tasks WHERE job = (SELECT n FROM jobs WHERE id = :job)
                ORDER BY seq LIMIT :window OFFSET :skip) timed
            JOIN tasks ON tasks.seq = timed.seq
            WHERE granted_at IS NOT NULL AND status IN ('active', 'completed', 'failed')
                AND (status <> 'failed' OR reason <> 'expired')
            ORDER BY coalesce(ran_s, CASE WHEN status = 'active' THEN :now ELSE finished_at END - granted_at) DESC
            LIMIT :limit
        """
        rows = self._database.rows(sql, job=job, skip=skip, window=TIMED_CALLS, now=now, limit=MAX_SLOWEST)
        return {row.seq for row in rows}

    def _read_calls(self, seqs: set[int]) -> list[Any]:
        """Return the rows of those tasks that are calls."""
        sql = """
            SELECT tasks.seq, tasks.id, status, granted_at, finished_at, reason, detail, events, last_event, address,
                instance, demands.key, ran_s, reward_wei,
                (SELECT body FROM task_bodies WHERE seq = tasks.seq AND length(body) <= :max_chars) AS body
            FROM tasks JOIN lanes ON lanes.n = tasks.lane JOIN demands ON demands.n = lanes.demand
            LEFT JOIN workers ON workers.n = tasks.worker
            WHERE tasks.seq IN (SELECT value FROM json_each(:seqs)) ORDER BY tasks.seq
        """
        rows = self._database.rows(sql, seqs=sorted(seqs), max_chars=_MAX_BODY_CHARS) if seqs else []
        call_keys = {key for key in {row.key for row in rows} if decode_requirements(key).rules.uses_process}
        return [row for row in rows if row.key in call_keys]

    def _read_attempts(self, rows: Sequence[Any], now: float) -> tuple[list[CallAttempt], int]:
        """Return the calls' attempts, and the number of calls that were abridged."""
        attempts = []
        histories: dict[int, list[Any]] = {}
        followed = []
        events_left = MAX_EVENTS
        for row in sorted(rows, key=lambda row: row.events):
            events_left -= row.events
            if events_left >= 0:
                followed.append(row)
            elif row.status in _OUTCOMES:
                attempts.append(_build_last_attempt(row, now))
        sql = """
            WITH RECURSIVE chain(id, previous) AS (
                SELECT id, previous FROM events WHERE id IN (SELECT value FROM json_each(:events))
                UNION ALL
                SELECT earlier.id, earlier.previous FROM chain JOIN events earlier ON earlier.id = chain.previous
            )
            SELECT events.id, seq, move, target, reason, detail, at, address, instance
            FROM chain JOIN events ON events.id = chain.id JOIN workers ON workers.n = events.worker
            WHERE move <> 'renewed' OR source = 'pending' ORDER BY events.id
        """
        for event in self._database.rows(sql, events=[row.last_event for row in followed]) if followed else ():
            history = histories.setdefault(event.seq, [])
            if event.move == Transition.RENEW:  # an expired lease was resumed, so the attempt did not end
                del history[-1:]
            else:
                history.append(event)
        for row in followed:
            attempts += _pair_events(row, histories.get(row.seq, ()), now)
        return attempts, len(rows) - len(followed)


def _measure_wage(rows: Sequence[Any], attempts: Sequence[CallAttempt]) -> int | None:
    """Return the reward per core-hour of the paid calls that completed or failed."""
    times = {row.id: row.ran_s for row in rows if row.status == Status.COMPLETED}
    times |= {attempt.task: attempt.run_s for attempt in attempts if attempt.is_dead_letter and attempt.worker}
    calls = [row for row in rows if row.reward_wei != "0" and times.get(row.id)]
    earned_wei = sum(int(row.reward_wei) for row in calls if row.status == Status.COMPLETED)
    return compute_wage(earned_wei, sum(times[row.id] * decode_requirements(row.key).cores for row in calls))


def _pair_events(row: Any, events: Sequence[Any], now: float) -> Iterator[CallAttempt]:
    """Yield an attempt for each grant in a task's events, which are those that have a worker.

    A call that has only waited for an installation was not attempted.
    """
    call = _format_body(row.body)
    for grant, end in zip(events, [*events[1:], None], strict=False):
        if grant.move != Transition.GRANT or (end is not None and end.detail == UNSTARTED):
            continue
        worker = WorkerRef(grant.address, grant.instance)
        attempt = CallAttempt(
            task=row.id, call=call, worker=worker, started_at=grant.at, ended_at=now, outcome=Outcome.RUNNING
        )
        if end is None:
            yield attempt
            continue
        yield attrs.evolve(
            attempt,
            ended_at=end.at,
            outcome=_read_outcome(end),
            reason=end.reason or "",
            detail=end.detail or "",
            is_dead_letter=row.status == Status.FAILED and end.id == row.last_event,
            ran_s=row.ran_s if end.move == Transition.COMPLETE else None,
        )
    if row.status == Status.FAILED and not any(event.id == row.last_event for event in events):
        yield attrs.evolve(_build_last_attempt(row, now), worker=None)  # it failed while no worker held it


def _read_outcome(event: Any) -> Outcome:
    if event.move == Transition.COMPLETE:
        return Outcome.COMPLETED
    if event.move in _FAILURES or event.target == Status.FAILED or event.reason:
        return Outcome.FAILED
    return Outcome.STOPPED


def _build_last_attempt(row: Any, now: float) -> CallAttempt:
    ended_at = now if row.status == Status.ACTIVE else row.finished_at or now
    return CallAttempt(
        task=row.id,
        call=_format_body(row.body),
        worker=None if row.address is None else WorkerRef(row.address, row.instance),
        started_at=row.granted_at or ended_at,
        ended_at=ended_at,
        outcome=_OUTCOMES.get(row.status, Outcome.STOPPED),
        reason=row.reason or "",
        detail=row.detail or "",
        is_dead_letter=row.status == Status.FAILED,
        ran_s=row.ran_s,
    )


def _format_body(body: str | None) -> str | None:
    return None if body is None else format_call(orjson.loads(body).get("spec", {}))
