"""One transaction: tasks are read, moved by ``move``, and written by one guarded statement a move.

Operations read what they name, decide on it, and move tasks one after another, exactly as if each had run alone.
``write`` sends what was moved, so that statements that follow see it; ``finish`` sends the history and the kept
numbers. So a group of any size is the same few statements. Nothing that was read outlives the transaction.
"""

from __future__ import annotations

import functools
import random
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib import import_module
from operator import attrgetter
from typing import Any, Final, Protocol, cast

import orjson

from rendezvous.ledger.db.writer import Sql, Writer
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.ledger.models.rows import TaskRow, WorkerRow
from rendezvous.ledger.models.views import who_acted
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.hooks import Money, Moved
from rendezvous.ledger.state.hosts import Hosts
from rendezvous.ledger.state.live_workers import Fleet
from rendezvous.ledger.state.rules import Book
from rendezvous.ledger.state.shared_rate_limit import Tokens
from rendezvous.policy import leases
from swarm.errors import SwarmError
from swarm.model import MOVES, TERMINAL, Actor, Move, Status, TaskId
from swarm.wire import RequestOptions

__all__ = ["IllegalMove", "MoneyPackage", "Transaction", "load_money"]

#: How long leases of a kind run is cached for so long, whatever was sampled meanwhile, seconds.
LEASES_TTL_S: Final = 10.0
_STATUSES: Final = {status.value: status for status in Status}

TASKS_BY_SEQ, TASKS_BY_ID = (
    Sql(f"""
        SELECT tasks.seq, tasks.id, job, priority, reward_wei, max_attempts, max_run_s, tasks.created_at, expires_at,
            status, lane, worker, tasks.boot, fence, via, lease_until, granted_at, wake_at, attempts, lost,
            passed_until, reason, detail, result, result_bytes, finished_at, funding_generation, events, last_event,
            tasks.accepted, jobs.id, jobs.owner, jobs.settle, lanes.host, hosts.host, demands.key, workers.address,
            workers.instance
        FROM json_each(:{key}s) AS j JOIN tasks ON tasks.{key} = j.value
        JOIN jobs ON jobs.n = tasks.job
        JOIN lanes ON lanes.n = tasks.lane JOIN hosts ON hosts.n = lanes.host JOIN demands ON demands.n = lanes.demand
        LEFT JOIN workers ON workers.n = tasks.worker
    """)  # noqa: S608 -- our own words
    for key in ("seq", "id")
)

HELD: Final = Sql("""
    SELECT tasks.seq FROM json_each(:workers) AS j JOIN tasks ON tasks.worker = j.value AND tasks.status = 'active'
""")

# ── how a move is written ─────────────────────────────────────────────────────────────────────────────────────────
#
# Each is guarded by the task's last event: who decided on another one than there is has decided on what is past.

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
        passed_until = NULL, events = :events, last_event = :last_event
    WHERE tasks.seq = :seq AND tasks.last_event = :was_last_event
""")
#: Every other move: back into line, or to an end without a result.
PUT: Final = Sql("""
    UPDATE tasks SET status = :status, lane = :lane, lease_until = :lease_until, wake_at = :wake_at,
        attempts = :attempts, lost = :lost, passed_until = :passed_until, reason = :reason, detail = :detail,
        finished_at = :finished_at, funding_generation = :funding_generation, expires_at = :expires_at,
        events = :events, last_event = :last_event
    WHERE tasks.seq = :seq AND tasks.last_event = :was_last_event
""")
_WRITTEN_BY: Final[Mapping[Move, Sql]] = {Move.GRANT: GRANT, Move.RENEW: RENEW, Move.COMPLETE: COMPLETE}
#: A task's values for each of these, in the order of its parameters but the last one.
_VALUES_OF: Final = {statement: attrgetter(*statement.names[:-1]) for statement in (GRANT, RENEW, COMPLETE, PUT)}


@functools.cache
def _insert_events(move: Move, source: Status | None, target: Status, actor: Actor) -> Sql:
    """Append events of one kind.

    The words that are the same for all of them stand in the statement: measured, that halves what an event costs.
    """
    words = ", ".join("NULL" if word is None else f"'{word.value}'" for word in (move, source, target, actor))
    return Sql(
        f"""
        INSERT INTO events (id, seq, n, previous, worker, fence, at, who, reason, detail, move, source, target, actor)
        VALUES (:id, :seq, :n, :previous, :worker, :fence, :at, :who, :reason, :detail, {words})
        """  # noqa: S608 -- words of ours
    )


#: A lane's first ready task.
UPDATE_HEAD: Final = Sql("""
    UPDATE lanes SET (head_rank, head_seq) = (
        SELECT rank, seq FROM tasks WHERE lane = lanes.n AND status = 'pending' ORDER BY rank, seq LIMIT 1)
    WHERE lanes.n = :n
""")

#: All instances of these addresses: hardly any has more than one.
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
    INSERT INTO job_counts (job, status, tasks) VALUES (:job, :status, :tasks)
    ON CONFLICT (job, status) DO UPDATE SET tasks = job_counts.tasks + excluded.tasks
""")
ADD_TO_DURATIONS: Final = Sql("""
    INSERT INTO durations (kind, bucket, samples) VALUES (:kind, :bucket, :samples)
    ON CONFLICT (kind, bucket) DO UPDATE SET samples = durations.samples + excluded.samples
""")
DURATIONS: Final = Sql("SELECT bucket, samples FROM durations WHERE kind = :kind")


class MoneyPackage(Protocol):
    """The module that is loaded."""

    #: What is done for each operation that isn't the ledger's own.
    OPERATIONS: Mapping[type, Callable[[Transaction, Any], Any]]
    #: Opened for a transaction, when it first comes to money.
    Hooks: Callable[[Transaction], Money]
    #: What can be read of money, with a ``LedgerReader``.
    MoneyReader: Callable[[Any], Any]


def load_money() -> MoneyPackage:
    """The package, loaded at the first call."""
    return cast(MoneyPackage, import_module("rendezvous.money.hooks"))


class IllegalMove(SwarmError):
    """A transition that ``swarm.model.MOVES`` doesn't know: a defect of the ledger itself."""


class Transaction:
    """One transaction of the writer.

    Attributes:
        db: runs statements.
        now: ledger time, seconds.
        fleet: the live workers.
        hosts: the hosts' buckets and the lanes.
        book: what is written down of rules and of workers.
        outcomes: how tasks came out: their kind, the worker's versions, whether they were done.
        losers: workers (their numbers) whose leases ran out in it.
        requests: what the requests of jobs carry, by job and digest, as far as it was read (``requests``).
        events: what listeners get of it, in order.
    """

    def __init__(
        self,
        db: Writer,
        counters: dict[str, int],
        fleet: Fleet,
        *,
        settings: LedgerSettings,
        rng: random.Random,
        now: float,
        tokens: Tokens | None = None,
    ) -> None:
        self.db: Final = db
        self.fleet: Final = fleet
        self.settings: Final = settings
        self.rng: Final = rng
        self.now: Final = now
        self.hosts: Final[Hosts] = Hosts(self, tokens)
        self.book: Final[Book] = Book(self)
        self.events: Final[list[LedgerEvent]] = []
        self.losers: Final[set[int]] = set()
        self.requests: Final[dict[tuple[int, str], RequestOptions]] = {}
        self.outcomes: Final[list[tuple[str, Mapping[str, str], bool]]] = []
        self._tasks: Final[dict[int, TaskRow]] = {}
        self._workers: Final[dict[int, WorkerRow]] = {}
        self._worker_of: Final[dict[WorkerRef, WorkerRow]] = {}
        #: Tasks that were moved and aren't written: how, and the event that they were read with.
        self._moved: dict[int, tuple[TaskRow, Sql, int]] = {}
        #: Moves of tasks that have a reward, and what such moves mean: loaded with the first that comes to money.
        self._paid_moves: list[Moved] = []
        self._money: Money | None = None
        #: Rows of ``events``, by what they have in common.
        self._history: Final[dict[tuple[Move, Status | None, Status, Actor], list[tuple[Any, ...]]]] = {}
        #: Lanes whose first ready task may be another one now.
        self._stale: Final[set[int]] = set()
        self._counters: Final = counters
        self._numbered: Final[defaultdict[str, int]] = defaultdict(int)
        self._counted: Final[defaultdict[tuple[int, Status], int]] = defaultdict(int)
        self._sampled: Final[defaultdict[tuple[str, int], int]] = defaultdict(int)

    # ── tasks and workers ─────────────────────────────────────────────────────────────────────────────────────────

    def tasks_by_id(self, ids: Iterable[TaskId]) -> dict[TaskId, TaskRow]:
        """The rows of those tasks that exist."""
        return self.ask_tasks(ids)()

    def ask_tasks(self, ids: Iterable[TaskId]) -> Callable[[], dict[TaskId, TaskRow]]:
        """The same, in one exchange with what is asked next."""
        wanted = list(dict.fromkeys(ids))
        if not wanted:
            return dict
        found = self.db.ask(TASKS_BY_ID, ids=wanted)
        return lambda: {row.id: row for row in self._keep(found())}

    def tasks(self, seqs: Sequence[int]) -> list[TaskRow]:
        """The rows of these tasks, in this order; all exist."""
        missing = [seq for seq in seqs if seq not in self._tasks]
        if missing:
            self._keep(self.db.rows(TASKS_BY_SEQ, seqs=missing))
        return [self._tasks[seq] for seq in seqs]

    def select(self, statement: Sql, **values: Any) -> list[TaskRow]:
        """The tasks whose numbers a statement selects."""
        return self.tasks([seq for (seq,) in self.db.rows(statement, **values)])

    def held(self, *workers: int) -> list[TaskRow]:
        """What these workers (their numbers) hold."""
        self.write()
        return self.select(HELD, workers=list(workers))

    def forget(self) -> None:
        """Read tasks anew from here on: a statement changed them, and what was moved is written."""
        self._tasks.clear()

    def _keep(self, found: Iterable[Any]) -> list[TaskRow]:
        """What was read: one that is here already wins, since it may have been moved."""
        rows = []
        for columns in found:
            row = self._tasks.get(columns[0])
            if row is None:
                row = self._tasks[columns[0]] = TaskRow(*columns)
                row.status = _STATUSES[row.status]
            rows.append(row)
        return rows

    def worker(self, ref: WorkerRef) -> WorkerRow:
        """A worker; one that isn't known yet gets a number."""
        return self.workers([ref])[0]

    def worker_by_number(self, number: int) -> WorkerRow:
        """A worker that is there."""
        return self._workers.get(number) or self._keep_worker(self.db.rows(WORKER_BY_NUMBER, n=number)[0])

    def workers(self, refs: Sequence[WorkerRef]) -> list[WorkerRow]:
        """These workers; those that aren't known yet get numbers."""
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
                self._keep_worker((row["n"], row["address"], row["instance"], "[]", None, None, None))
        return [self._worker_of[ref] for ref in refs]

    def workers_of(self, address: str) -> list[WorkerRow]:
        """All instances of an address that were ever seen."""
        return self._workers_of([address])

    def _workers_of(self, addresses: Iterable[str]) -> list[WorkerRow]:
        return [self._keep_worker(columns) for columns in self.db.rows(WORKERS_OF, addresses=list(addresses))]

    def _keep_worker(self, columns: Any) -> WorkerRow:
        number, address, instance, boots, *rest = columns
        known = self._workers.get(number)
        if known is None:
            known = self._workers[number] = WorkerRow(number, WorkerRef(address, instance), orjson.loads(boots), *rest)
            self._worker_of[known.ref] = known
        return known

    def add(self, row: TaskRow) -> None:
        """Begin the history of a new task, whose row is the caller's to insert."""
        self._count(row.job, row.status, 1)
        if row.status is Status.PENDING:
            self._stale.add(row.lane)
        self._record(row, Move.SUBMIT, None, Actor.REQUESTER)

    # ── moving ────────────────────────────────────────────────────────────────────────────────────────────────────

    def move(
        self,
        row: TaskRow,
        move: Move,
        to: Status,
        by: Actor,
        *,
        who: str | None = None,
        reason: str | None = None,
        detail: str | None = None,
    ) -> None:
        """Change a task's status and write its history. Every change of a status is this one.

        Args:
            row: the task; what else the move changes of it is set before.
            move: which transition of the task.
            to: the status it has then.
            by: who does it.
            who: the requester's or operator's name.
            reason: why, for the history.
            detail: an explanation, as text.

        Raises:
            IllegalMove: the transition table has no such step.
        """
        source, rule = row.status, MOVES[move]
        if source not in rule.sources or to not in rule.targets or by not in rule.actors:
            raise IllegalMove(f"{move} from {source} to {to} by {by} isn't in the transition table")
        earlier = self._moved.get(row.seq)
        if earlier is not None and earlier[1] is not RENEW:  # a renewal's columns are in all of them
            self.write()
            earlier = None
        self._moved[row.seq] = (row, _WRITTEN_BY.get(move, PUT), row.last_event if earlier is None else earlier[2])
        row.status = to
        if source is not to:
            self._count(row.job, source, -1)
            self._count(row.job, to, 1)
            if source is Status.ACTIVE:
                self.hosts.finished[row.host] += 1
            elif to is Status.ACTIVE:
                self.hosts.begun[row.host] += 1
            if source is Status.PENDING or to is Status.PENDING:
                self._stale.add(row.lane)
            if to in TERMINAL:
                row.finished_at = self.now
                row.passed_until = None
        self._record(row, move, source, by, who=who, reason=reason, detail=detail)

    def _record(
        self,
        row: TaskRow,
        move: Move,
        source: Status | None,
        by: Actor,
        *,
        who: str | None = None,
        reason: str | None = None,
        detail: str | None = None,
    ) -> None:
        """Append to a task's history."""
        number, previous, status = self.next("event"), row.last_event or None, row.status
        row.events += 1
        row.last_event = number
        held = source is Status.ACTIVE or status is Status.ACTIVE
        worker, fence, ref = (row.worker, row.fence, row.holder) if held else (None, None, None)
        written = (number, row.seq, row.events, previous, worker, fence, self.now, who, reason, detail)
        self._history.setdefault((move, source, status, by), []).append(written)
        demand = row.demand
        self.events.append(
            LedgerEvent(
                id=number,
                task=row.id,
                seq=row.events,
                move=move,
                source=source,
                to=status,
                by=by,
                who=who_acted(who, by, owner=row.owner, worker=ref),
                worker=ref,
                fence=fence,
                reason=reason,
                detail=detail,
                at=self.now,
                submitted_at=row.created_at,
                job=row.job_id,
                owner=row.owner,
                kind=demand.kind,
                host=row.host_name,
                priority=row.priority,
                tier=demand.tier,
                reward_wei=int(row.reward_wei),
                requires=demand.requires,
            )
        )
        if row.reward_wei != "0" and (status in TERMINAL or move in (Move.SUBMIT, Move.REPLAY)):
            # A refund waits for a result that may still be on its way to a task that was just cancelled.
            lease_until = row.lease_until if move is Move.CANCEL else None
            self._paid_moves.append(Moved(row, move, status, lease_until))

    def look_at_line(self, *lanes: int) -> None:
        """The first ready task of these lanes may be another one now."""
        self._stale.update(lanes)

    @property
    def money(self) -> Money:
        """What the transaction means in money."""
        if self._money is None:
            self._money = load_money().Hooks(self)
        return self._money

    # ── kept numbers ──────────────────────────────────────────────────────────────────────────────────────────────

    def next(self, name: str, by: int = 1) -> int:
        """Take the next number of a kept counter; with ``by`` the first of so many."""
        first = self._counters.get(name, 0) + 1
        self._counters[name] = first + by - 1
        self._numbered[name] += by
        return first

    def counter(self, name: str) -> int:
        """The last number that was taken of a kept counter; 0 where none was."""
        return self._counters.get(name, 0)

    def _count(self, job: int, status: Status, by: int) -> None:
        """Keep the number of tasks of a job in a status."""
        self._counted[job, status] += by

    def counted(self, job: int) -> int:
        """How many more tasks of a job haven't ended, than its kept numbers say yet."""
        return sum(by for (of, status), by in self._counted.items() if of == job and status not in TERMINAL)

    def sample(self, kind: str, duration_s: float) -> None:
        """Note how long a task of a kind took."""
        self._sampled[kind, leases.bucket_of(duration_s)] += 1

    def lease_s(self, kind: str) -> float:
        """How long a lease of this kind runs now."""
        until, known_s = self.fleet.leases_s.get(kind, (0.0, 0.0))
        if not self.now < until <= self.now + LEASES_TTL_S:
            known_s = leases.lease_s(dict(self.db.rows(DURATIONS, kind=kind)), first_s=self.settings.first_lease_s)
            self.fleet.leases_s[kind] = (self.now + LEASES_TTL_S, known_s)
        return known_s

    # ── writing ───────────────────────────────────────────────────────────────────────────────────────────────────

    def write(self) -> None:
        """Write the moved tasks and the lanes' heads, so that statements that follow see them.

        Raises:
            StatementFailed: a task isn't what it was read as; another root moved it.
        """
        moved, self._moved = self._moved, {}
        batches: dict[Sql, list[tuple[Any, ...]]] = {}
        for row, statement, was in moved.values():
            batches.setdefault(statement, []).append((*_VALUES_OF[statement](row), was))
        for statement, batch in batches.items():
            self.db.write_rows(statement, batch)
        if self._paid_moves or self._money is not None:
            paid, self._paid_moves = self._paid_moves, []
            self.money.after_moves(paid)
        if self._stale:
            self.db.write(UPDATE_HEAD, [{"n": lane} for lane in sorted(self._stale)])
            self._stale.clear()

    def finish(self) -> None:
        """Write everything that is left: tasks, history and kept numbers. Commit comes next."""
        self.write()
        for kind, rows in self._history.items():
            self.db.write_rows(_insert_events(*kind), rows)
        totals: defaultdict[str, int] = defaultdict(int)
        for (_, status), by in self._counted.items():
            totals[status._value_] += by
        self.db.write_together(
            {
                ADD_TO_JOB: [(job, status._value_, by) for (job, status), by in self._counted.items() if by],
                ADD_TO_STATUS: [(status, by) for status, by in totals.items() if by],
                ADD_TO_DURATIONS: [(kind, bucket, samples) for (kind, bucket), samples in self._sampled.items()],
                ADD_TO_COUNTER: [(name, by) for name, by in self._numbered.items() if by],
            }
        )
