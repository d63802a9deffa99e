"""Operations, timers and empty ledgers for the ledger benchmarks."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from typing import Any

import sqlalchemy as sa
import uuid_utils

from rendezvous.ledger.core import LedgerCore
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Granted, PreparedTask, ProcessPoll, Submit
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.settings import LedgerSettings
from swarm.wire import Requires

NOTHING = Requires()
NOOP = WorkerFacts(kinds=frozenset({"noop", "fn.one"}))
#: Rate limits and claim budgets would hide the ledger's own cost.
UNLIMITED = LedgerSettings(host_rate_per_s=0, newcomer_budget=0)
CID = "bafkreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy"


def new_task(host: str = "site.test", priority: int = 5) -> PreparedTask:
    task = str(uuid_utils.uuid7())
    return PreparedTask(
        id=task,
        kind="noop",
        urls=(f"https://{host}/{task}",),
        host=host,
        spec={},
        meta={},
        priority=priority,
        tier="bulk",
        requires=NOTHING,
        reward_wei=0,
        max_attempts=3,
        max_run_s=300.0,
        not_before_s=0.0,
        expires_in_s=604_800.0,
        dedupe_key=task,
        dedupe_ttl_s=90_000.0,
    )


def submission(*tasks: PreparedTask) -> Submit:
    return Submit(owner="owner", job=str(uuid_utils.uuid7()), job_named=False, name=None, tasks=tasks)


def poll(worker: WorkerRef, **fields: Any) -> ProcessPoll:
    return ProcessPoll(worker=worker, boot="boot-boot", facts=NOOP, partial=True, **fields)


def completing_poll(worker: WorkerRef, granted: tuple[Granted, ...]) -> ProcessPoll:
    done = tuple(DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=100) for grant in granted)
    return poll(worker, done=done)


def worker(number: int) -> WorkerRef:
    return WorkerRef(f"0x{number:040d}", "instance")


class Timings:
    """Wall and CPU time of named steps."""

    def __init__(self) -> None:
        self.steps: dict[str, tuple[float, float]] = {}

    @contextlib.contextmanager
    def measure(self, step: str) -> Iterator[None]:
        started_at = time.perf_counter(), time.process_time()
        yield
        wall, cpu = self.steps.get(step, (0.0, 0.0))
        self.steps[step] = (wall + time.perf_counter() - started_at[0], cpu + time.process_time() - started_at[1])

    def wall_s(self) -> float:
        return sum(wall for wall, _ in self.steps.values())

    def cpu_s(self) -> float:
        return sum(cpu for _, cpu in self.steps.values())

    def line(self, tasks: int) -> str:
        each = "  ".join(f"{step} {tasks / wall:7.0f}/s" for step, (wall, _) in self.steps.items())
        return f"{tasks / self.wall_s():7.0f} tasks/s   {each}   {self.cpu_s() / tasks * 1e6:6.1f} µs CPU per task"


def measure_core(core: LedgerCore, *, callers: int, size: int, rounds: int) -> Timings:
    """Run task life cycles through the core, with one transaction per step for all callers."""
    spent = Timings()

    def apply(step: str, ops: list[Any]) -> list[Any]:
        with spent.measure(step):
            return core.apply(ops, now=time.time()).results

    for _ in range(rounds):
        submitted = [submission(*(new_task() for _ in range(size))) for _ in range(callers)]
        apply("submit", submitted)
        granted = apply("grant", [poll(worker(caller), want=size) for caller in range(callers)])
        ops = [completing_poll(worker(caller), result.granted) for caller, result in enumerate(granted)]
        ended = apply("complete", ops)
        assert sum(len(result.ended) for result in ended) == callers * size
    return spent


def in_schema(location: str, schema: str) -> str:
    """Return a PostgreSQL URL that selects a schema."""
    return f"{location}{'&' if '?' in location else '?'}options=-csearch_path%3D{schema}"


def new_schema(location: str, schema: str) -> str:
    """Recreate a schema with an empty ledger and return its URL."""
    engine = sa.create_engine(sa.make_url(location).set(drivername="postgresql+psycopg"))
    with engine.begin() as connection:
        connection.exec_driver_sql(f'DROP SCHEMA IF EXISTS "{schema}" CASCADE')
        connection.exec_driver_sql(f'CREATE SCHEMA "{schema}"')
    engine.dispose()
    return migrated(in_schema(location, schema))


def migrated(location: str) -> str:
    """Create the ledger's tables and return its location."""
    engine = open_engine(location)
    migrate(engine)
    engine.dispose()
    return location
