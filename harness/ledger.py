"""A synchronous ledger harness with a manual clock, seeded randomness and shortcuts for common operations."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import uuid_utils
from sqlalchemy import text
from sqlalchemy.engine import Engine

from harness.empty_ledger import write_empty_ledger
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger.core import LedgerCore
from rendezvous.ledger.db.engine import open_engine, open_reading_engine
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import (
    Cancel,
    DoneItem,
    FailedItem,
    LeaseRef,
    LedgerEvent,
    Op,
    PollResult,
    PreparedTask,
    ProcessPoll,
    Replay,
    Submit,
    SubmitResult,
    Sweep,
)
from rendezvous.ledger.models.rows import decode_requirements
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.policy.rate_limit import FOREVER
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import TaskId
from swarm.wire import Requires, TaskView

NOOP = WorkerFacts(kinds=frozenset({"noop"}))
ALICE = WorkerRef("0x" + "a" * 40, "alice-instance")
BOB = WorkerRef("0x" + "b" * 40, "bob-instance")
CAROL = WorkerRef("0x" + "c" * 40, "carol-instance")
DAVE = WorkerRef("0x" + "d" * 40, "dave-instance")
FAST = LedgerSettings(host_rate_per_s=0, newcomer_budget=0)
START = 1_000_000.0
CID = "bafkrei" + "a" * 52
OTHER_CID = "bafkrei" + "b" * 52
#: For tests that turn a new ledger into an old one.
UNDO_AFTER_0050 = (
    *("DROP TABLE credits", "DROP TABLE hidden_names", "ALTER TABLE workers DROP COLUMN credit_name"),
    "DROP TABLE code_senders",
    "DROP TABLE job_bundles",
    *(f"ALTER TABLE jobs DROP COLUMN {name}" for name in ("is_drop_in", "seen_at", "interrupted_at", "awaited_bytes")),
    *("DROP TABLE holdings", "DROP TABLE core_usage", "ALTER TABLE tasks DROP COLUMN ran_s"),
    *(f"ALTER TABLE jobs ADD COLUMN {column} FLOAT" for column in ("task_s", "prepaid_s")),
    "ALTER TABLE requesters RENAME COLUMN max_cores TO front_s",
)
UNDO_AFTER_0049 = ("DROP TABLE storage_limits", "ALTER TABLE input_blocks DROP COLUMN size_bytes", *UNDO_AFTER_0050)
UNDO_AFTER_0047 = (
    *UNDO_AFTER_0049,
    "ALTER TABLE task_bodies DROP COLUMN report",
    "ALTER TABLE jobs DROP COLUMN max_running",
    "DROP INDEX lanes_of_host",
    "ALTER TABLE lanes DROP COLUMN job",
    "CREATE UNIQUE INDEX lanes_of_host ON lanes (host, demand)",
    *(f"ALTER TABLE jobs DROP COLUMN {column}" for column in ("turn_s", "task_s", "prepaid_s")),
    "DROP TABLE requesters",
    "DROP INDEX lanes_ready",
    "ALTER TABLE lanes DROP COLUMN turn_s",
    "CREATE INDEX lanes_ready ON lanes (demand)",
)


def new_task(**changes: Any) -> PreparedTask:
    """Build a task as the API server would prepare it."""
    task = str(uuid_utils.uuid7())
    host = changes.get("host", "site.test")
    values: dict[str, Any] = {
        "id": task,
        "kind": "noop",
        "urls": (f"https://{host}/{task}",),
        "host": host,
        "spec": {},
        "meta": {},
        "priority": 5,
        "tier": "bulk",
        "requires": Requires(),
        "reward_wei": 0,
        "max_attempts": 3,
        "max_run_s": 300.0,
        "not_before_s": 0.0,
        "expires_in_s": 604_800.0,
        "dedupe_key": task,
        "dedupe_ttl_s": 90_000.0,
    }
    return PreparedTask(**{**values, **changes})


class World:
    """A ledger with a manual clock.

    Args:
        location: a URL, or the path of a SQLite file.
        settings: the ledger's settings.
        engines: existing writer and reader engines for that location.
    """

    def __init__(
        self,
        location: Path | str,
        settings: LedgerSettings = FAST,
        *,
        engines: tuple[Engine, Engine] | None = None,
    ) -> None:
        self.location = str(location)
        self.settings = settings
        self.now = START
        self.events: list[LedgerEvent] = []
        self.engine, self.reading = engines or (open_engine(self.location), open_reading_engine(self.location))
        self.open()

    def open(self) -> None:
        """Open the ledger, or reopen it after a simulated crash."""
        if not self._exists():
            write_empty_ledger(self.path)
        self.core = LedgerCore(self.engine, hooks=LEDGER_HOOKS, rng=random.Random(7), settings=self.settings)
        self.reader = LedgerReader(self.reading, hooks=LEDGER_HOOKS, settings=self.settings)

    @property
    def path(self) -> Path:
        """The SQLite file."""
        return Path(self.location)

    def _exists(self) -> bool:
        return "://" in self.location or self.path.exists()  # a fixture creates PostgreSQL ledgers

    def close(self) -> None:
        self.core.close()
        self.engine.dispose()
        self.reading.dispose()

    def apply_group(self, *ops: Op) -> list[Any]:
        """Apply operations as one group and return their results."""
        group = self.core.apply(ops, now=self.now)
        self.events.extend(group.events)
        return group.results

    def apply(self, op: Op) -> Any:
        """Apply one operation and return its result, raising it if it is an exception."""
        (result,) = self.apply_group(op)
        if isinstance(result, Exception):
            raise result
        return result

    def submit(self, *tasks: PreparedTask, owner: str = "owner", **op: Any) -> list[TaskId]:
        """Submit tasks and return their IDs."""
        values = {"owner": owner, "job": str(uuid_utils.uuid7()), "job_named": False, "name": None, **op}
        result = self.apply(Submit(tasks=tasks, **values))
        assert isinstance(result, SubmitResult), result
        return [task for task, _ in result.tasks]

    def submit_one(self, **changes: Any) -> TaskId:
        """Submit one task."""
        return self.submit(new_task(**changes))[0]

    def poll(self, worker: WorkerRef, **fields: Any) -> PollResult:
        values = {"boot": f"boot-of-{worker.instance}", "facts": NOOP, **fields}
        result = self.apply(ProcessPoll(worker=worker, **values))
        assert isinstance(result, PollResult)
        return result

    def claim(self, worker: WorkerRef, want: int = 1, **fields: Any) -> list[LeaseRef]:
        """Request tasks and return the new leases."""
        result = self.poll(worker, want=want, **{"partial": True, **fields})
        return [LeaseRef(grant.task.id, grant.fence) for grant in result.granted]

    def complete(self, worker: WorkerRef, lease: LeaseRef, cid: str = CID, **item: Any) -> Any:
        """Report a result and return the new status or the rejection."""
        done = DoneItem(task=lease.task, fence=lease.fence, cid=cid, size_bytes=10, **item)
        return self.poll(worker, done=(done,), partial=True).ended[0].outcome

    def fail(self, worker: WorkerRef, lease: LeaseRef, reason: str = "timeout", **item: Any) -> Any:
        """Report a failure and return the new status or the rejection."""
        failed = FailedItem(task=lease.task, fence=lease.fence, reason=reason, **item)
        return self.poll(worker, failed=(failed,), partial=True).ended[0].outcome

    def release(self, worker: WorkerRef, lease: LeaseRef) -> Any:
        """Release a lease and return the new status or the rejection."""
        return self.poll(worker, released=(lease,), partial=True).ended[0].outcome

    def cancel(self, *tasks: TaskId, owner: str | None = "owner") -> list[Any]:
        """Cancel tasks and return the new status or the rejection for each."""
        return [ended.outcome for ended in self.apply(Cancel(owner=owner, who=owner or "operator", tasks=tasks))]

    def replay(self, *tasks: TaskId, owner: str | None = "owner") -> list[Any]:
        """Requeue dead letters and return the new status or the rejection for each."""
        return [ended.outcome for ended in self.apply(Replay(owner=owner, who=owner or "operator", tasks=tasks))]

    def sweep(self) -> float:
        due_s = self.apply(Sweep())
        assert isinstance(due_s, float)
        return due_s

    def advance(self, seconds: float) -> None:
        """Advance the clock and sweep until nothing is due."""
        self.now += seconds
        while self.sweep() == 0.0:
            pass

    def task(self, task: TaskId) -> TaskView:
        """Return the view of a task that must exist."""
        view = self.reader.task(task, now=self.now)
        assert view is not None
        return view

    def transitions(self, task: TaskId) -> list[str]:
        """Return the names of the transitions in a task's history."""
        return [event.move for event in self.reader.history(task)]

    def value(self, sql: str) -> Any:
        """Run a query and return a single value."""
        with self.reading.connect() as connection:
            return connection.execute(text(sql)).scalar()

    def rows(self, sql: str) -> Sequence[Any]:
        with self.reading.connect() as connection:
            return connection.execute(text(sql)).all()

    def row(self, task: TaskId) -> Any:
        """Return a task's raw database row."""
        with self.reading.connect() as connection:
            return connection.execute(text("SELECT * FROM tasks WHERE id = :id"), {"id": task}).one()


def check_consistency(world: World) -> None:
    """Assert the invariants of the ledger's counters, host queues, histories and leases."""
    with world.reading.connect() as connection:

        def rows(sql: str) -> Sequence[Any]:
            return connection.execute(text(sql)).all()

        actual = Counter(map(tuple, rows("SELECT job, status FROM tasks UNION ALL SELECT job, status FROM archive")))
        by_job = {(job, status): tasks for job, status, tasks, *_ in rows("SELECT * FROM job_counts") if tasks}
        assert by_job == actual
        by_status = {status: tasks for status, tasks in rows("SELECT status, tasks FROM status_counts") if tasks}
        assert by_status == Counter(status for _, status in actual.elements())
        heads = {
            lane: (rank, seq)
            for lane, rank, seq in rows(
                "SELECT lane, rank, seq FROM tasks WHERE status = 'pending' ORDER BY rank DESC, seq DESC"
            )
        }
        assert {
            lane: (rank, seq)
            for lane, rank, seq in rows("SELECT n, head_rank, head_seq FROM lanes WHERE head_seq IS NOT NULL")
        } == heads
        assert rows("SELECT n, task_count, ready_count FROM lanes WHERE task_count <> 0 ORDER BY n") == rows(
            "SELECT lane, count(*), count(*) FILTER (WHERE status = 'pending') FROM tasks GROUP BY lane ORDER BY lane"
        )
        for job, limit, opens_at in rows("SELECT job, max_running, opens_at FROM lanes JOIN jobs ON jobs.n = job"):
            assert limit is None or actual[job, "active"] <= limit
            assert (actual[job, "active"] == limit) == ((opens_at or 0) > FOREVER / 2)
        assert not rows("SELECT job FROM lanes JOIN jobs ON jobs.n = job WHERE lanes.turn_s <> jobs.turn_s")
        leased: Counter[tuple[int, int]] = Counter()
        for worker, job, key in rows(
            "SELECT worker, lanes.job, demands.key FROM tasks JOIN lanes ON lanes.n = lane "
            "JOIN demands ON demands.n = demand WHERE status = 'active' AND lanes.job <> 0"
        ):
            leased[worker, job] += decode_requirements(key).cores
        holdings = rows("SELECT worker, job, sum(leased) FROM holdings WHERE cores <= leased GROUP BY worker, job")
        assert {(worker, job): cores for worker, job, cores in holdings} == leased
        histories: dict[int, list[Any]] = {}
        for event in rows("SELECT * FROM events ORDER BY id"):
            histories.setdefault(event.seq, []).append(event)
        for task in rows("SELECT seq, status, fence, events, last_event, worker, lease_until FROM tasks"):
            history = histories[task.seq]
            assert [event.n for event in history] == list(range(1, task.events + 1))
            assert [event.previous for event in history] == [None, *(event.id for event in history[:-1])]
            assert history[-1].id == task.last_event
            assert history[-1].target == task.status
            assert [event.source for event in history[1:]] == [event.target for event in history[:-1]]
            fences = [event.fence for event in history if event.move == "granted"]
            assert fences == sorted(set(fences))
            assert task.fence == (fences[-1] if fences else 0)
            if task.status == "active":
                assert task.worker is not None
                assert task.lease_until is not None
        events = sorted((event for history in histories.values() for event in history), key=lambda event: event.id)
        fences = [event.fence for event in events if event.move == "granted"]
        assert fences == sorted(set(fences)), "fences must increase strictly across all grants"
        counters = dict(tuple(row) for row in rows("SELECT name, value FROM counters"))
        assert counters.get("fence", 0) >= max(fences, default=0)
        assert counters.get("event", 0) >= max((event.id for event in events), default=0)
        assert not rows("SELECT seq FROM tasks EXCEPT SELECT seq FROM task_bodies")
        delayed = rows(
            "SELECT hosts.host, unfinished, count(tasks.seq) FROM hosts "
            "LEFT JOIN lanes ON lanes.host = hosts.n "
            "LEFT JOIN tasks ON tasks.lane = lanes.n AND tasks.status = 'active' "
            "WHERE unfinished IS NOT NULL GROUP BY hosts.host, unfinished"
        )
        for host, unfinished, active in delayed:
            assert unfinished == active, f"wrong number of active grants for {host}, which has a crawl delay"


def query_plans(world: World, read: Callable[[LedgerReader], Any]) -> list[str]:
    """Return SQLite's query plan for each statement that ``read`` runs, omitting scans of list parameters."""
    statements: list[str] = []
    with world.reading.connect() as connection:
        file: Any = connection.connection.driver_connection
    file.set_trace_callback(statements.append)
    read(world.reader)
    file.set_trace_callback(None)
    plans = []
    for statement in statements:
        steps = [step for *_, step in file.execute(f"EXPLAIN QUERY PLAN {statement}")]
        plans.append("\n".join(step for step in steps if not step.startswith("SCAN json_each")))
    assert plans
    return plans


def facts(**changes: Any) -> WorkerFacts:
    """Return the default worker capabilities with the given changes."""
    return msgspec.structs.replace(NOOP, **changes)
