"""Tests that slow hosts leave half of each worker's slots for other hosts."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence

import pytest

from harness.ledger import ALICE, BOB, CAROL, World, check_consistency, facts, new_task
from harness.services.postgres import Postgres
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.writer import open_writer
from rendezvous.ledger.models.admin_ops import Pause, Resume
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import FailedItem, LeaseRef, SetHostPace
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.policy.slow_hosts import SLOW_FOR_S, SLOW_S
from rendezvous.ledger.tasks import slow_hosts
from swarm.model import Refusal, RefusalCode, TaskId

EIGHT_SLOTS = facts(slots=8)


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


def fill_slots(
    world: World, worker: WorkerRef, held: Sequence[LeaseRef] = (), worker_facts: WorkerFacts = EIGHT_SLOTS
) -> list[LeaseRef]:
    """Claim tasks for all free slots, and return all the leases that the worker then holds."""
    result = world.poll(
        worker, facts=worker_facts, held=tuple(held), renew=tuple(held), want=worker_facts.slots - len(held)
    )
    return [*held, *(LeaseRef(grant.task.id, grant.fence) for grant in result.granted)]


def hosts_of(world: World, leases: Sequence[LeaseRef]) -> Counter[str]:
    return Counter(world.task(lease.task).host for lease in leases)


def submit(world: World, host: str, tasks: int = 40) -> list[TaskId]:
    return world.submit(*(new_task(host=host) for _ in range(tasks)))


def make_slow(world: World, worker: WorkerRef = CAROL) -> list[LeaseRef]:
    """Have a worker hold eight tasks long enough to count as slow."""
    held = fill_slots(world, worker)
    world.advance(SLOW_S + 1)
    return fill_slots(world, worker, held)


def fail_all(world: World, worker: WorkerRef, leases: Sequence[LeaseRef]) -> None:
    """Report non-retryable failures for these leases."""
    failed = tuple(FailedItem(task=lease.task, fence=lease.fence, reason="tls") for lease in leases)
    world.poll(worker, facts=EIGHT_SLOTS, failed=failed)


def test_slow_host_gets_half_the_slots_if_other_work_exists(world: World) -> None:
    submit(world, "slow.test")
    make_slow(world)
    submit(world, "fast.test", 20)
    alice = fill_slots(world, ALICE)
    assert hosts_of(world, alice) == {"slow.test": 4, "fast.test": 4}
    fail_all(world, ALICE, [lease for lease in alice if world.task(lease.task).host == "fast.test"])
    alice = [lease for lease in alice if world.task(lease.task).host == "slow.test"]
    assert hosts_of(world, fill_slots(world, ALICE, alice)) == {"slow.test": 4, "fast.test": 4}


def test_slow_host_gets_all_slots_without_other_eligible_work(world: World) -> None:
    submit(world, "slow.test")
    make_slow(world)
    world.submit(*(new_task(host="fast.test", kind="another") for _ in range(5)))
    assert hosts_of(world, fill_slots(world, ALICE)) == {"slow.test": 8}


def test_slots_are_reserved_only_for_hosts_that_open_soon(world: World) -> None:
    submit(world, "slow.test")
    make_slow(world)
    world.apply(SetHostPace(host="fast.test", rate_per_s=0.5, burst=1.0))
    submit(world, "fast.test", 5)
    alice = fill_slots(world, ALICE)
    assert hosts_of(world, alice) == {"slow.test": 4, "fast.test": 1}
    world.apply(Pause(scope=Scope.HOST, name="fast.test", who="operator", why="its owner asked"))
    world.advance(slow_hosts.OTHER_WORK_TTL_S + 0.1)
    assert hosts_of(world, fill_slots(world, ALICE, alice)) == {"slow.test": 7, "fast.test": 1}
    world.apply(Resume(scope=Scope.HOST, name="fast.test", who="operator", why=""))


def test_slow_hosts_share_one_limit(world: World) -> None:
    hosts = [f"slow-{number}.test" for number in range(3)]
    for number, host in enumerate(hosts):
        submit(world, host, 8)
        make_slow(world, WorkerRef(CAROL.address, f"carol-{number}"))
    for host in hosts:
        submit(world, host, 3)
    submit(world, "fast.test", 20)
    assert hosts_of(world, fill_slots(world, ALICE)) == {"slow-0.test": 3, "slow-1.test": 1, "fast.test": 4}


def test_why_matches_host_slow_refusal(world: World) -> None:
    tasks = submit(world, "slow.test")
    make_slow(world)
    submit(world, "fast.test", 20)
    alice = fill_slots(world, ALICE)
    pending = next(task for task in reversed(tasks) if world.task(task).status == "pending")
    refusal = world.poll(ALICE, facts=EIGHT_SLOTS, offers=(pending,), explain=True, partial=True).refused[pending]
    assert isinstance(refusal, Refusal)
    assert refusal.code is RefusalCode.HOST_SLOW
    explanations: dict[WorkerRef, Refusal | None] = dict(
        world.reader.refusals(pending, [(ALICE, EIGHT_SLOTS), (BOB, EIGHT_SLOTS)], now=world.now)
    )
    assert explanations == {ALICE: refusal, BOB: None}
    assert len(alice) == 8


def test_one_stuck_task_does_not_make_host_slow(world: World) -> None:
    submit(world, "site.test", 80)
    stuck, *quick = fill_slots(world, ALICE)
    fail_all(world, ALICE, quick)
    for _ in range(5):
        world.advance(SLOW_S + 1)
        held = fill_slots(world, ALICE, [stuck])
        fail_all(world, ALICE, [lease for lease in held if lease != stuck])
    assert world.value("SELECT count(*) FROM hosts WHERE slow_until IS NOT NULL") == 0


def test_slow_mark_expires_after_last_slow_task(world: World) -> None:
    submit(world, "slow.test", 60)
    held = make_slow(world)
    submit(world, "fast.test", 60)
    for _ in range(8):
        world.advance(20.0)
        held = fill_slots(world, CAROL, held)
    assert hosts_of(world, fill_slots(world, ALICE)) == {"slow.test": 4, "fast.test": 4}
    fail_all(world, CAROL, held)
    world.advance(SLOW_FOR_S + 1)
    assert hosts_of(world, fill_slots(world, BOB))["slow.test"] > 4


def test_slow_mark_is_shared_between_roots(database: str) -> None:
    first = World(database)
    submit(first, "slow.test")
    make_slow(first)
    submit(first, "fast.test", 20)
    second = World(database)
    second.now = first.now
    assert hosts_of(second, fill_slots(second, ALICE)) == {"slow.test": 4, "fast.test": 4}
    second.close()
    first.close()


def test_slow_host_is_detected_when_tracking_table_is_full(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slow_hosts, "MAX_TRACKED_HOSTS", 3)
    for number in range(4):
        submit(world, f"once-{number}.test", 1)
        make_slow(world, WorkerRef(CAROL.address, f"carol-{number}"))
    submit(world, "slow.test")
    make_slow(world, BOB)
    assert world.value("SELECT count(*) FROM hosts WHERE slow_until IS NOT NULL") == 1


def test_other_work_query_does_not_scan_all_queues(postgres: Postgres) -> None:
    url = postgres.new_database()
    world = World(url)
    world.submit(*(new_task(host=f"host-{number}.test") for number in range(300)))
    engine = open_engine(url)
    writer = open_writer(engine)
    writer.begin()
    writer.rollback()
    with writer._pooled.driver_connection.cursor() as cursor:
        parameters = {"soon": world.now + 10.0, "now": world.now}
        cursor.execute(f"EXPLAIN ANALYZE {slow_hosts.OTHER_WORK.postgres}", parameters)
        plan = [line for (line,) in cursor.fetchall()]
    row_counts = [
        int(rows) * int(loops) for rows, loops in re.findall(r"actual time=\S+ rows=(\d+) loops=(\d+)", str(plan))
    ]
    assert max(row_counts) < 10, "\n".join(plan)
    writer.close()
    engine.dispose()
    world.close()
    postgres.drop(url)


def test_recovered_host_is_unmarked(world: World) -> None:
    marked = "SELECT count(*) FROM hosts WHERE slow_until IS NOT NULL"
    submit(world, "fast.test", 60)
    held = make_slow(world)  # a temporary slowdown
    assert world.value(marked) == 1
    fail_all(world, CAROL, held)
    fail_all(world, CAROL, fill_slots(world, CAROL))
    assert world.value(marked) == 0
