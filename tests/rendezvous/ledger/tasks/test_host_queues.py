"""Host queues and rate limits. Blocked tasks must never delay other tasks."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from harness.ledger import ALICE, BOB, FAST, NOOP, World, check_consistency, facts, new_task
from rendezvous.ledger import admin, sweep
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.models.admin_ops import Quarantine
from rendezvous.ledger.models.ops import HoldHost, ProcessPoll, SetHostPace
from rendezvous.ledger.policy.eligibility import decide
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state import hosts, transaction
from rendezvous.ledger.tasks import claimants, host_queues, scheduler, slow_hosts
from swarm.model import RefusalCode, Status
from swarm.wire import Requires


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database, LedgerSettings())
    yield world
    check_consistency(world)
    world.close()


def test_host_allows_a_burst_then_one_request_per_second(world: World) -> None:
    world.submit(*(new_task() for _ in range(10)))
    assert len(world.claim(ALICE, want=10)) == 5
    assert world.claim(BOB, want=10) == []
    world.now += 1.0
    assert len(world.claim(BOB, want=10)) == 1
    world.now += 2.5
    assert len(world.claim(BOB, want=10)) == 2
    world.now += 0.5
    assert len(world.claim(BOB, want=10)) == 1


def test_polls_in_one_group_share_the_host_bucket(world: World) -> None:
    world.submit(*(new_task() for _ in range(10)))
    polls = [ProcessPoll(worker=worker, boot="boot-boot", facts=NOOP, want=4) for worker in (ALICE, BOB)]
    assert [len(result.granted) for result in world.apply_group(*polls)] == [4, 1]


def test_requeued_tasks_consume_tokens(world: World) -> None:
    world.submit(*(new_task() for _ in range(5)))
    for lease in world.claim(ALICE, want=5):
        world.release(ALICE, lease)
    assert world.claim(BOB, want=5) == []


def test_resent_grant_consumes_no_token(world: World) -> None:
    world.submit(*(new_task() for _ in range(5)))
    for _ in range(3):
        assert len(world.poll(ALICE, want=5).granted) == 5


def test_rate_limited_host_does_not_block_other_hosts(world: World) -> None:
    world.submit(*(new_task(host="busy.test", priority=9) for _ in range(20)))
    calm = world.submit_one(host="calm.test", priority=0)
    assert len(world.claim(ALICE, want=5)) == 5
    assert [lease.task for lease in world.claim(ALICE, want=5)] == [calm]


def test_rate_limited_offer_has_retry_after(world: World) -> None:
    tasks = world.submit(*(new_task() for _ in range(6)))
    world.claim(ALICE, want=5)
    refusal = world.poll(BOB, offers=(tasks[5],), explain=True).refused[tasks[5]]
    assert refusal.code is RefusalCode.HOST_PACED
    assert refusal.retry_after_s == pytest.approx(1.0)
    world.now += refusal.retry_after_s or 0.0
    assert len(world.claim(BOB, want=0, offers=(tasks[5],))) == 1


def test_held_host_grants_nothing_until_hold_expires(world: World) -> None:
    world.apply(HoldHost(host="site.test", for_s=30.0, why="its robots.txt can't be read"))
    task = world.submit_one()
    assert world.claim(ALICE) == []
    (entry,) = world.reader.refusals(task, [(ALICE, NOOP)], now=world.now)
    assert entry[1] is not None
    assert entry[1].code is RefusalCode.HOST_HELD
    world.now += 30.0
    assert [lease.task for lease in world.claim(ALICE)] == [task]


def test_a_hold_can_be_lifted(world: World) -> None:
    world.submit_one()
    world.apply(HoldHost(host="site.test", for_s=300.0, why="a mistake"))
    assert world.claim(ALICE) == []
    world.apply(HoldHost(host="site.test", for_s=0.0, why=""))
    assert len(world.claim(ALICE)) == 1


def test_host_rate_limit_can_be_lowered_and_removed(world: World) -> None:
    world.submit(*(new_task() for _ in range(30)))
    world.apply(SetHostPace(host="site.test", rate_per_s=0.1, burst=1.0))
    assert len(world.claim(ALICE, want=9)) == 1
    world.now += 9.0
    assert world.claim(ALICE, want=9) == []
    world.now += 1.0
    assert len(world.claim(ALICE, want=9)) == 1
    world.apply(SetHostPace(host="site.test", rate_per_s=0.0, burst=1.0))
    assert len(world.claim(ALICE, want=9)) == 9


def test_worker_gets_only_tasks_whose_requirements_it_meets(world: World) -> None:
    world.apply(SetHostPace(host="site.test", rate_per_s=0.0, burst=1.0))
    other_kind = world.submit_one(kind="fetch", priority=9)
    eu = world.submit_one(requires=Requires(region="eu"), priority=8)
    labelled = world.submit_one(requires=Requires(labels=("gpu",)), priority=7)
    plain = world.submit_one(priority=1)

    assert [lease.task for lease in world.claim(ALICE, want=9)] == [plain]
    refusals = dict(world.reader.refusals(eu, [(ALICE, NOOP), (BOB, facts(region="eu"))], now=world.now))
    assert refusals[ALICE].code is RefusalCode.REQUIRES_UNMET
    assert refusals[BOB] is None
    everything = facts(kinds=frozenset({"noop", "fetch"}), region="eu", labels=frozenset({"gpu"}))
    assert [lease.task for lease in world.claim(BOB, want=9, facts=everything)] == [other_kind, eu, labelled]


def test_ineligible_queue_is_checked_once_per_poll(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    barred = [f"barred{number}.test" for number in range(20)]
    for host in barred:
        world.apply(Quarantine(worker=ALICE, host=host, for_s=600.0, who="olga", why="a test"))
    world.submit(*(new_task(host=host, priority=9) for host in barred), *(new_task() for _ in range(5)))
    decisions = []

    def counting(*args: Any, **kwargs: Any) -> Any:
        decisions.append(args)
        return decide(*args, **kwargs)

    monkeypatch.setattr("rendezvous.ledger.tasks.claimants.decide", counting)
    assert len(world.claim(ALICE, want=5)) == 5
    assert len(decisions) <= 20 + 3 * 5
    polls = (ProcessPoll(worker=worker, boot="boot-boot", facts=NOOP, want=9, partial=True) for worker in (ALICE, BOB))
    alice_grants, bob_grants = (result.granted for result in world.apply_group(*polls))
    assert (alice_grants, [grant.host for grant in bob_grants]) == ((), barred[:9])


def test_cancelled_queue_head_is_skipped(world: World) -> None:
    first, second, third = world.submit(*(new_task() for _ in range(3)))
    world.cancel(first)
    assert [lease.task for lease in world.claim(ALICE)] == [second]
    world.advance(1.0)
    assert [lease.task for lease in world.claim(ALICE)] == [third]


# ── cost ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def median_claim_steps(world: World, *, claims: int = 20) -> int:
    """Return the median number of SQLite VM steps per claim, which is independent of machine load.

    Each claimed task is released again, so that the backlog stays the same.
    """
    counts = []
    world.claim(BOB, want=0)
    connection = world.core._connection._pooled.dbapi_connection
    for _ in range(claims):
        steps = [0]

        def count(steps: list[int] = steps) -> int:
            steps[0] += 1
            return 0

        connection.set_progress_handler(count, 1)
        leases = world.claim(ALICE)
        connection.set_progress_handler(None, 0)
        counts.append(steps[0])
        assert len(leases) == 1
        assert world.release(ALICE, leases[0]) is Status.PENDING
    return sorted(counts)[len(counts) // 2]


@pytest.mark.slow
@pytest.mark.parametrize("backlog", ["one host", "many hosts", "blocked hosts before", "a foreign kind before"])
def test_claim_cost_is_independent_of_backlog_size(tmp_path: Path, backlog: str) -> None:
    steps = []
    for pending in (200, 6_000):
        world = World(tmp_path / f"{pending}.sqlite", FAST)
        blocked = [f"blocked{n}.test" for n in range(50)] if backlog == "blocked hosts before" else []
        world.apply_group(*(HoldHost(host=host, for_s=1e6, why="a test") for host in blocked))
        for first in range(0, pending, 1000):
            world.submit(*(backlog_task(backlog, n, blocked) for n in range(first, min(first + 1000, pending))))
        world.submit(*(new_task(host=f"free{n}.test", priority=1) for n in range(5)))
        steps.append(median_claim_steps(world))
        world.close()
    assert steps[1] < 1.2 * steps[0], steps


def backlog_task(backlog: str, n: int, blocked: list[str]) -> Any:
    if backlog == "many hosts":
        return new_task(host=f"host{n}.test")
    if blocked:
        return new_task(host=blocked[n % len(blocked)], priority=9)
    if backlog == "a foreign kind before":
        return new_task(kind="fetch", priority=9)
    return new_task()


def test_hot_statements_use_indexes(tmp_path: Path) -> None:
    """Only the index of active tasks may be scanned in full."""
    engine = open_engine(str(tmp_path / "ledger.sqlite"))
    migrate(engine)
    hot = {
        transaction.TASKS_BY_ID: "sqlite_autoindex_tasks_1",
        transaction.TASKS_BY_SEQ: "INTEGER PRIMARY KEY",
        transaction.UPDATE_QUEUE: "tasks_ready",
        transaction.HELD: "tasks_held",
        host_queues.READY_QUEUES: "lanes_ready",
        host_queues.READY_TASKS: "tasks_ready",
        claimants.HELD_BY_QUEUE: "tasks_held",
        scheduler.READY_REQUIREMENTS: "lanes_ready",
        slow_hosts.OTHER_WORK: "lanes_ready",
        hosts.OPEN_QUEUES: "lanes_closed",
        hosts.CLOSE_QUEUES: "lanes_of_host",
        sweep.DUE_WAITING: "tasks_waiting",
        sweep.EXPIRED_LEASES: "tasks_held",
        sweep.EXPIRED_TASKS: "tasks_expiring",
        sweep.DUE_PASSED_OVER: "tasks_passed_over",
        admin.LIVE_OF_JOB: "tasks_of_job",
    }
    with engine.connect() as connection:
        cursor = connection.connection.cursor()
        for statement, index in hot.items():
            cursor.execute("EXPLAIN QUERY PLAN " + statement.sqlite, ["[]"] * len(statement.names))
            plan = "\n".join(row[3] for row in cursor.fetchall())
            assert index in plan, f"{statement.sqlite}: {plan}"
            scans = [line for line in plan.splitlines() if line.startswith("SCAN") and "VIRTUAL TABLE" not in line]
            # "ready" is a subquery, not a table.
            assert all("tasks_held" in line or line == "SCAN ready" for line in scans), f"{statement.sqlite}: {plan}"
    engine.dispose()
