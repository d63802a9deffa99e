"""The write transaction, which caches tasks, applies transitions and writes them in batches.

Operations read and change tasks one after another, exactly as if each ran alone. ``write`` flushes pending transitions
so that later statements see them, and ``finish`` writes the history and the counters. A group of any size therefore
needs only a few statements. No row is cached beyond the transaction.
"""

from __future__ import annotations

import functools
import random
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final

import orjson

from rendezvous.ledger.db.counters import STORAGE_LIMITS
from rendezvous.ledger.db.writer import Sql, Writer
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.ledger.models.rows import TaskRow, WorkerRow
from rendezvous.ledger.models.views import actor_name
from rendezvous.ledger.policy import leases
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.hosts import Hosts
from rendezvous.ledger.state.job_queues import DAY_S, JobQueues
from rendezvous.ledger.state.live_workers import LiveWorkers
from rendezvous.ledger.state.money import Money, PaidTransition
from rendezvous.ledger.state.rules import RuleCache
from rendezvous.ledger.state.shared_rate_limit import Tokens
from swarm.errors import SwarmError
from swarm.model import TERMINAL, TRANSITIONS, Actor, Status, TaskId, Transition
from swarm.wire import RequestOptions

#: The lease duration for a task kind is cached for this long, regardless of new samples.
LEASES_TTL_S: Final = 10.0
_STATUSES: Final = {status.value: status for status in Status}

TASKS_BY_SEQ, TASKS_BY_ID = (
    Sql(f"""
        SELECT tasks.seq, tasks.id, tasks.job, priority, reward_wei, max_attempts, max_run_s, tasks.created_at,
            expires_at, status, lane, worker, tasks.boot, fence, via, lease_until, granted_at, wake_at, attempts,
            lost, passed_until, reason, detail, result, result_bytes, finished_at, funding_generation, events,
            last_event, tasks.accepted, jobs.id, jobs.owner, jobs.settle, lanes.host, hosts.host, demands.key,
            workers.address, workers.instance, FALSE AS is_unpaid, lanes.job
        FROM json_each(:{key}s) AS j JOIN tasks ON tasks.{key} = j.value
        JOIN jobs ON jobs.n = tasks.job
        JOIN lanes ON lanes.n = tasks.lane JOIN hosts ON hosts.n = lanes.host JOIN demands ON demands.n = lanes.demand
        LEFT JOIN workers ON workers.n = tasks.worker
    """)  # noqa: S608 -- only constants are interpolated
    for key in ("seq", "id")
)

HELD: Final = Sql("""
    SELECT tasks.seq FROM json_each(:workers) AS j JOIN tasks ON tasks.worker = j.value AND tasks.status = 'active'
""")

# ── transition statements ─────────────────────────────────────────────────────────────────────────────────────────
#
# Each statement is guarded by the task's last event, so it fails if the task has changed since it was read.

GRANT: Final = Sql("""
    UPDATE tasks SET status = 'active', worker = :worker, boot = :boot, via = :via, fence = :fence,
        granted_at = :granted_at, lease_until = :lease_until, events = :events, last_event = :last_event
    WHERE tasks.seq = :seq AND tasks.last_event = :was_last_event
""")
RENEW: Final = Sql("""
    UPDATE tasks SET lease_until = :lease_until, events = :events, last_event = :last_event
    WHERE tasks.seq = :seq AND tasks.last_event = :was_last_event
""")
COMPLETE: Final = Sql("""
    UPDATE tasks SET status = 'completed', attempts = :attempts, result = :result, result_bytes = :result_bytes,
        accepted = :accepted, finished_at = :finished_at, reason = :reason, detail = :detail, lease_until = NULL,
        passed_until = NULL, ran_s = :ran_s, events = :events, last_event = :last_event
    WHERE tasks.seq = :seq AND tasks.last_event = :was_last_event
""")
#: All other transitions, which requeue a task, resume its lease or finish it without a result.
PUT: Final = Sql("""
    UPDATE tasks SET status = :status, lane = :lane, lease_until = :lease_until, wake_at = :wake_at,
        attempts = :attempts, lost = :lost, passed_until = :passed_until, reason = :reason, detail = :detail,
        finished_at = :finished_at, funding_generation = :funding_generation, expires_at = :expires_at,
        events = :events, last_event = :last_event
    WHERE tasks.seq = :seq AND tasks.last_event = :was_last_event
""")
_WRITTEN_BY: Final[Mapping[Transition, Sql]] = {
    Transition.GRANT: GRANT,
    Transition.RENEW: RENEW,
    Transition.COMPLETE: COMPLETE,
}
#: Extracts each statement's parameters from a task, except for the final guard.
_VALUES_OF: Final = {statement: attrgetter(*statement.names[:-1]) for statement in (GRANT, RENEW, COMPLETE, PUT)}


def _choose_statement(transition: Transition, source: Status) -> Sql:
    if transition is Transition.RENEW and source is Status.PENDING:
        return PUT
    return _WRITTEN_BY.get(transition, PUT)


def _moves_money(transition: Transition, target: Status) -> bool:
    if transition is Transition.SUBMIT:
        return target not in TERMINAL  # a task that is imported as finished was settled by its former root
    return target in TERMINAL or transition is Transition.REPLAY


@functools.cache
def _insert_events(transition: Transition, source: Status | None, target: Status, actor: Actor) -> Sql:
    """Build the statement that appends events of one type. Inlining the constant columns halves the cost per event."""
    literals = ", ".join(
        "NULL" if member is None else f"'{member.value}'" for member in (transition, source, target, actor)
    )
    return Sql(
        f"""
        INSERT INTO events (id, seq, n, previous, worker, fence, at, who, reason, detail, move, source, target, actor)
        VALUES (:id, :seq, :n, :previous, :worker, :fence, :at, :who, :reason, :detail, {literals})
        """  # noqa: S608 -- only constants are interpolated
    )


#: Recomputes a host queue's first ready task, and adds to its counters.
UPDATE_QUEUE: Final = Sql("""
    UPDATE lanes SET task_count = lanes.task_count + :task_count, ready_count = lanes.ready_count + :ready_count,
    (head_rank, head_seq) = (
        SELECT rank, seq FROM tasks WHERE lane = lanes.n AND status = 'pending' ORDER BY rank, seq LIMIT 1)
    WHERE lanes.n = :n
""")

#: Loads all instances of these addresses. Most addresses have only one.
WORKERS_OF: Final = Sql("""
    SELECT n, address, instance, boots, budget, accepted, prefix FROM json_each(:addresses) AS j
    JOIN workers ON address = j.value
""")
WORKER_BY_NUMBER: Final = Sql("""
    SELECT n, address, instance, boots, budget, accepted, prefix FROM workers WHERE n = :n
""")
INSERT_WORKER: Final = Sql("""
    INSERT INTO workers (n, address, instance, boots) VALUES (:n, :address, :instance, '[]')
""")

ADD_TO_COUNTER: Final = Sql("""
    INSERT INTO counters (name, value) VALUES (:name, :value)
    ON CONFLICT (name) DO UPDATE SET value = counters.value + excluded.value
""")
ADD_TO_STATUS: Final = Sql("""
    INSERT INTO status_counts (status, tasks) VALUES (:status, :tasks)
    ON CONFLICT (status) DO UPDATE SET tasks = status_counts.tasks + excluded.tasks
""")
ADD_TO_JOB: Final = Sql("""
    INSERT INTO job_counts (job, status, tasks, result_bytes, changed_at)
    VALUES (:job, :status, :tasks, :result_bytes, :changed_at)
    ON CONFLICT (job, status) DO UPDATE SET tasks = job_counts.tasks + excluded.tasks,
        result_bytes = job_counts.result_bytes + excluded.result_bytes, changed_at = excluded.changed_at
""")
#: Counts only what ``job_counts`` does, because that is what deleting the job subtracts.
ADD_TO_STORAGE: Final = Sql("""
    UPDATE storage_limits SET used_bytes = used_bytes + :size_bytes WHERE owner = (
        SELECT owner FROM jobs JOIN job_counts ON job = n
        WHERE n = :job AND status = :status AND result_bytes IS NOT NULL)
""")
ADD_TO_DURATIONS: Final = Sql("""
    INSERT INTO durations (kind, bucket, samples) VALUES (:kind, :bucket, :samples)
    ON CONFLICT (kind, bucket) DO UPDATE SET samples = durations.samples + excluded.samples
""")
_ADD_TO_CREDIT: Final = Sql("""
    INSERT INTO credits (worker, day, tasks, time_s) VALUES (:worker, :day, :tasks, :time_s)
    ON CONFLICT (worker, day) DO UPDATE SET tasks = credits.tasks + excluded.tasks,
        time_s = credits.time_s + excluded.time_s
""")
DURATIONS: Final = Sql("SELECT bucket, samples FROM durations WHERE kind = :kind")


class IllegalTransition(SwarmError):
    """A transition that is not in ``swarm.model.TRANSITIONS``. This indicates a bug in the ledger."""


class Transaction:
    """One write transaction.

    Args:
        open_money: creates ``money`` on first use. None for a query that does not use it.

    Attributes:
        db: the connection.
        now: the ledger time, in Unix seconds.
        fleet: the live workers.
        hosts: the rate limits and host queues.
        job_queues: the jobs that have their own queues.
        rule_cache: the operator rules and worker quarantines.
        outcomes: the task kind, worker versions and success of each reported execution.
        losers: the numbers of the workers whose leases expired in this transaction.
        requests: cached request options, by job and digest.
        cookie_jars: cached rows of ``job_cookies``, by primary key, or None for missing ones.
        events: the events to deliver to listeners, in order.
    """

    def __init__(
        self,
        db: Writer,
        counters: dict[str, int],
        fleet: LiveWorkers,
        *,
        settings: LedgerSettings,
        rng: random.Random,
        now: float,
        open_money: Callable[[Transaction], Money] | None,
        tokens: Tokens | None = None,
    ) -> None:
        self.db: Final = db
        self.fleet: Final = fleet
        self.settings: Final = settings
        self.rng: Final = rng
        self.now: Final = now
        self.hosts: Final[Hosts] = Hosts(self, tokens)
        self.job_queues: Final[JobQueues] = self.hosts.jobs
        self.rule_cache: Final[RuleCache] = RuleCache(self)
        self.events: Final[list[LedgerEvent]] = []
        self.losers: Final[set[int]] = set()
        self.requests: Final[dict[tuple[int, str], RequestOptions]] = {}
        self.cookie_jars: Final[dict[tuple[int, str, str], Any]] = {}
        self.outcomes: Final[list[tuple[str, Mapping[str, str], bool]]] = []
        self._tasks: Final[dict[int, TaskRow]] = {}
        self._tasks_by_id: Final[dict[TaskId, TaskRow]] = {}
        self._workers: Final[dict[int, WorkerRow]] = {}
        self._worker_of: Final[dict[WorkerRef, WorkerRow]] = {}
        #: Unwritten transitions: the task, its statement, and its last event when it was read.
        self._unwritten: dict[int, tuple[TaskRow, Sql, int]] = {}
        #: Transitions of tasks with a reward, and the payment hooks, which are loaded on first use.
        self._paid_transitions: list[PaidTransition] = []
        self._open_money: Final = open_money
        self._money: Money | None = None
        #: Unwritten ``events`` rows, grouped by their constant columns.
        self._history: Final[dict[tuple[Transition, Status | None, Status, Actor], list[tuple[Any, ...]]]] = {}
        #: Unwritten changes to the task count and the ready count of each host queue.
        self._queue_deltas: Final[dict[int, tuple[int, int]]] = {}
        self._counters: Final = counters
        self._counter_deltas: Final[defaultdict[str, int]] = defaultdict(int)
        self._status_deltas: Final[defaultdict[tuple[int, Status], int]] = defaultdict(int)
        self._result_bytes: Final[defaultdict[tuple[int, Status], int]] = defaultdict(int)
        self._duration_samples: Final[defaultdict[tuple[str, int], int]] = defaultdict(int)
        #: The durations of the tasks that each worker has completed.
        self._credits: Final[defaultdict[int, list[float]]] = defaultdict(list)

    # ── tasks and workers ─────────────────────────────────────────────────────────────────────────────────────────

    def tasks_by_id(self, ids: Iterable[TaskId]) -> dict[TaskId, TaskRow]:
        """Return tasks by ID, omitting unknown IDs."""
        return self.prefetch_tasks(ids)()

    def prefetch_tasks(self, ids: Iterable[TaskId]) -> Callable[[], dict[TaskId, TaskRow]]:
        """Send the query for ``tasks_by_id`` in the next round trip, and return a function that returns the tasks."""
        wanted = list(dict.fromkeys(ids))
        missing = [task for task in wanted if task not in self._tasks_by_id]
        fetch_rows = self.db.send_query(TASKS_BY_ID, ids=missing) if missing else list

        def fetch_tasks() -> dict[TaskId, TaskRow]:
            self._cache_tasks(fetch_rows())
            return {task: self._tasks_by_id[task] for task in wanted if task in self._tasks_by_id}

        return fetch_tasks

    def tasks(self, seqs: Sequence[int]) -> list[TaskRow]:
        """Return tasks by sequence number, in the given order, omitting archived ones."""
        missing = [seq for seq in seqs if seq not in self._tasks]
        if missing:
            self._cache_tasks(self.db.rows(TASKS_BY_SEQ, seqs=missing))
        return [self._tasks[seq] for seq in seqs if seq in self._tasks]

    def select(self, statement: Sql, **values: Any) -> list[TaskRow]:
        """Run a query that selects sequence numbers, and return those tasks."""
        return self.tasks([seq for (seq,) in self.db.rows(statement, **values)])

    def held(self, *workers: int) -> list[TaskRow]:
        """Return the active tasks of the workers with these numbers."""
        self.write()
        return self.select(HELD, workers=list(workers))

    def clear_task_cache(self) -> None:
        """Clear the task cache when a statement changes tasks directly. Pending transitions must be written first."""
        self._tasks.clear()
        self._tasks_by_id.clear()

    def _cache_tasks(self, raw_rows: Iterable[Any]) -> None:
        """Cache task rows. An existing entry takes precedence, since it may have been modified."""
        for columns in raw_rows:
            if columns[0] not in self._tasks:
                row = TaskRow(*columns)
                row.status = _STATUSES[row.status]
                self._tasks[row.seq] = self._tasks_by_id[row.id] = row

    def worker(self, ref: WorkerRef) -> WorkerRow:
        """Return a worker, creating its row if necessary."""
        return self.workers([ref])[0]

    def worker_by_number(self, number: int) -> WorkerRow:
        """Return a worker that must exist."""
        return self._workers.get(number) or self._cache_worker(self.db.rows(WORKER_BY_NUMBER, n=number)[0])

    def workers(self, refs: Sequence[WorkerRef]) -> list[WorkerRow]:
        """Return these workers, creating rows for unknown ones."""
        missing = [ref for ref in dict.fromkeys(refs) if ref not in self._worker_of]
        if missing:
            self._workers_of(dict.fromkeys([ref.address for ref in missing]))
            new = [
                {"n": self.next("worker"), "address": ref.address, "instance": ref.instance}
                for ref in missing
                if ref not in self._worker_of
            ]
            self.db.write(INSERT_WORKER, new)
            for row in new:
                self._cache_worker((row["n"], row["address"], row["instance"], "[]", None, None, None))
        return [self._worker_of[ref] for ref in refs]

    def workers_of(self, address: str) -> list[WorkerRow]:
        """Return all known instances of an address."""
        return self._workers_of([address])

    def _workers_of(self, addresses: Iterable[str]) -> list[WorkerRow]:
        return [self._cache_worker(columns) for columns in self.db.rows(WORKERS_OF, addresses=list(addresses))]

    def list_loaded_workers(self) -> Iterable[int]:
        return self._workers

    def _cache_worker(self, columns: Any) -> WorkerRow:
        number, address, instance, boots, *rest = columns
        worker = self._workers.get(number)
        if worker is None:
            worker = self._workers[number] = WorkerRow(number, WorkerRef(address, instance), orjson.loads(boots), *rest)
            self._worker_of[worker.ref] = worker
        return worker

    def add(self, row: TaskRow, *, size_bytes: int) -> None:
        """Count a new task and record its first event. The caller inserts its row."""
        self._adjust_count(row.job, row.status, 1)
        self._adjust_count(row.job, Status.PENDING, 0)  # that row has the size of all the job's tasks
        self._result_bytes[row.job, Status.PENDING] += size_bytes
        if row.result_bytes:  # it was imported with its result
            self._result_bytes[row.job, row.status] += row.result_bytes
        self.adjust_queue(row.lane, tasks=1, ready=row.status is Status.PENDING)
        self._append_event(row, Transition.SUBMIT, None, Actor.REQUESTER)

    # ── transitions ───────────────────────────────────────────────────────────────────────────────────────────────

    def transition(
        self,
        row: TaskRow,
        transition: Transition,
        to: Status,
        by: Actor,
        *,
        who: str | None = None,
        reason: str | None = None,
        detail: str | None = None,
    ) -> None:
        """Change a task's status and record the event. Every status change goes through this method.

        Args:
            row: the task, with any other changed fields already set.
            transition: the transition.
            to: the new status.
            by: the type of actor.
            who: the requester's or operator's name.
            reason: a reason code for the history.
            detail: a free-text explanation.

        Raises:
            IllegalTransition: the transition table doesn't allow this change.
        """
        source, rule = row.status, TRANSITIONS[transition]
        if source not in rule.sources or to not in rule.targets or by not in rule.actors:
            raise IllegalTransition(f"{transition} from {source} to {to} by {by} isn't in the transition table")
        pending = self._unwritten.get(row.seq)
        if pending is not None and pending[1] is not RENEW:  # any later statement also writes a renewal's columns
            self.write()
            pending = None
        statement = _choose_statement(transition, source)
        self._unwritten[row.seq] = (row, statement, row.last_event if pending is None else pending[2])
        row.status = to
        if source is not to:
            self._adjust_count(row.job, source, -1)
            self._adjust_count(row.job, to, 1)
            if source is Status.ACTIVE:
                self._end_grant(row, transition)
            elif to is Status.ACTIVE:
                self.hosts.started[row.host] += 1
            if source is Status.PENDING or to is Status.PENDING:
                self.adjust_queue(row.lane, ready=1 if to is Status.PENDING else -1)
            if to in TERMINAL:
                self._result_bytes[row.job, to] += row.result_bytes or 0
                row.finished_at = self.now
                row.passed_until = None
        self._append_event(row, transition, source, by, who=who, reason=reason, detail=detail)

    def _end_grant(self, row: TaskRow, transition: Transition) -> None:
        self.hosts.finished[row.host] += 1
        if row.queue_job:  # a released call has usually not started, and an expired one may be resumed
            self.job_queues.end_task(row, has_started=transition not in (Transition.RELEASE, Transition.EXPIRE_LEASE))
        if transition is not Transition.COMPLETE or not row.queue_job:
            row.ran_s = None

    def _append_event(
        self,
        row: TaskRow,
        transition: Transition,
        source: Status | None,
        by: Actor,
        *,
        who: str | None = None,
        reason: str | None = None,
        detail: str | None = None,
    ) -> None:
        number, previous, status = self.next("event"), row.last_event or None, row.status
        row.events += 1
        row.last_event = number
        held = source is Status.ACTIVE or status is Status.ACTIVE
        worker, fence, ref = (row.worker, row.fence, row.holder) if held else (None, None, None)
        event_row = (number, row.seq, row.events, previous, worker, fence, self.now, who, reason, detail)
        self._history.setdefault((transition, source, status, by), []).append(event_row)
        requirements = row.requirements
        self.events.append(
            LedgerEvent(
                id=number,
                task=row.id,
                seq=row.events,
                move=transition,
                source=source,
                to=status,
                by=by,
                who=actor_name(who, by, owner=row.owner, worker=ref),
                worker=ref,
                fence=fence,
                reason=reason,
                detail=detail,
                at=self.now,
                submitted_at=row.created_at,
                job=row.job_id,
                owner=row.owner,
                kind=requirements.kind,
                host=row.host_name,
                priority=row.priority,
                tier=requirements.tier,
                reward_wei=int(row.reward_wei),
                requires=requirements.requires,
            )
        )
        if row.reward_wei != "0" and _moves_money(transition, status):
            # The refund for a cancelled task waits in case a result is still in flight.
            lease_until = row.lease_until if transition is Transition.CANCEL else None
            self._paid_transitions.append(PaidTransition(row, transition, status, lease_until))

    def adjust_queue(self, queue: int, *, tasks: int = 0, ready: int = 0) -> None:
        """Add to a host queue's counters. The next flush writes them and recomputes the queue's head."""
        task_delta, ready_delta = self._queue_deltas.get(queue, (0, 0))
        self._queue_deltas[queue] = (task_delta + tasks, ready_delta + ready)

    @property
    def money(self) -> Money:
        """The payment hooks for this transaction."""
        if self._money is None:
            if self._open_money is None:
                raise SwarmError("this read-only transaction has no payment hooks")
            self._money = self._open_money(self)
        return self._money

    # ── counters ──────────────────────────────────────────────────────────────────────────────────────────────────

    def next(self, name: str, by: int = 1) -> int:
        """Allocate ``by`` consecutive numbers from a counter and return the first."""
        first = self._counters.get(name, 0) + 1
        self._counters[name] = first + by - 1
        self._counter_deltas[name] += by
        return first

    def counter(self, name: str) -> int:
        """Return the last number allocated from a counter, or 0."""
        return self._counters.get(name, 0)

    def set_counter(self, name: str, value: int) -> None:
        """Set a counter that serves as a flag."""
        self.next(name, by=value - self.counter(name))

    def _adjust_count(self, job: int, status: Status, by: int) -> None:
        self._status_deltas[job, status] += by

    def unfinished_delta(self, job: int) -> int:
        """Return the change in a job's number of unfinished tasks that is not yet in ``job_counts``."""
        return sum(
            delta
            for (counted_job, status), delta in self._status_deltas.items()
            if counted_job == job and status not in TERMINAL
        )

    def sample(self, kind: str, duration_s: float) -> None:
        """Record the duration of a task."""
        self._duration_samples[kind, leases.bucket_of(duration_s)] += 1

    def add_credit(self, worker: int, row: TaskRow) -> None:
        """Count a task that a worker is completing. Its own measurement counts only up to the length of its lease."""
        held_s = self.now - (row.granted_at or self.now)
        self._credits[worker].append(max(0.0, min(row.ran_s or held_s, held_s)))

    def lease_s(self, kind: str) -> float:
        """Return the current lease duration for a task kind."""
        until, duration_s = self.fleet.leases_s.get(kind, (0.0, 0.0))
        if not self.now < until <= self.now + LEASES_TTL_S:
            duration_s = leases.lease_s(dict(self.db.rows(DURATIONS, kind=kind)), first_s=self.settings.first_lease_s)
            self.fleet.leases_s[kind] = (self.now + LEASES_TTL_S, duration_s)
        return duration_s

    # ── writing ───────────────────────────────────────────────────────────────────────────────────────────────────

    def write(self) -> None:
        """Flush pending transitions and queue heads, so that later statements see them.

        Raises:
            StatementFailed: another root changed a task after it was read.
        """
        transitions, self._unwritten = self._unwritten, {}
        batches: dict[Sql, list[tuple[Any, ...]]] = {}
        for row, statement, expected_event in transitions.values():
            batches.setdefault(statement, []).append((*_VALUES_OF[statement](row), expected_event))
        for statement, batch in batches.items():
            self.db.write_rows(statement, batch)
        if self._paid_transitions or self._money is not None:
            paid, self._paid_transitions = self._paid_transitions, []
            self.money.after_transitions(paid)
        if self._queue_deltas:
            self.db.write_rows(UPDATE_QUEUE, [(*deltas, queue) for queue, deltas in sorted(self._queue_deltas.items())])
            self._queue_deltas.clear()
        self.job_queues.write()

    def finish(self) -> None:
        """Write the remaining transitions, the history and the counters. Call this just before committing."""
        self.write()
        self.job_queues.finish()
        for kind, rows in self._history.items():
            self.db.write_rows(_insert_events(*kind), rows)
        totals: defaultdict[str, int] = defaultdict(int)
        for (_, status), delta in self._status_deltas.items():
            totals[status._value_] += delta
        self.db.write_together(
            {
                ADD_TO_JOB: [
                    (job, status._value_, delta, self._result_bytes[job, status], self.now)
                    for (job, status), delta in self._status_deltas.items()
                    if delta or self._result_bytes[job, status]
                ],
                ADD_TO_STATUS: [(status, delta) for status, delta in totals.items() if delta],
                ADD_TO_DURATIONS: [
                    (kind, bucket, samples) for (kind, bucket), samples in self._duration_samples.items()
                ],
                _ADD_TO_CREDIT: [
                    (worker, int(self.now // DAY_S), len(times), sum(times)) for worker, times in self._credits.items()
                ],
                ADD_TO_COUNTER: [(name, delta) for name, delta in self._counter_deltas.items() if delta],
            }
        )
        if self.counter(STORAGE_LIMITS):
            for (job, status), size_bytes in self._result_bytes.items():
                if size_bytes:
                    self.db.run(ADD_TO_STORAGE, job=job, status=status.value, size_bytes=size_bytes)
