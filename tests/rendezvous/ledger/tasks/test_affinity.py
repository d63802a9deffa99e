"""Scheduling by profile, session and working hours, and outcome counts by version."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import attrs
import pytest
from sqlalchemy import insert, select

from harness.ledger import (
    ALICE,
    BOB,
    CID,
    FAST,
    UNDO_AFTER_0047,
    World,
    check_consistency,
    facts,
    new_task,
)
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.db.tables import contexts, egress
from rendezvous.ledger.models.admin_ops import Quarantine
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, FailedItem, ProcessPoll
from rendezvous.ledger.policy.affinity import MATURE_AFTER, MATURING_INTERVAL_S, SESSION_IDLE_S, ProfileState
from rendezvous.ledger.policy.hours import parse_hours
from swarm.model import Refusal, RefusalCode, Status, TaskId
from swarm.wire import Requires

OSAKA = Requires(profile="osaka")
BASKET = Requires(session="basket-7")
HAS_OSAKA = facts(labels=frozenset({"profile:osaka"}))


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    world = World(tmp_path / "ledger.sqlite")
    yield world
    check_consistency(world)
    world.close()


def code(world: World, worker: WorkerRef, task: TaskId, capabilities: Any = HAS_OSAKA) -> RefusalCode | None:
    """Claim a task by ID and return the rejection code, checking that the explain query agrees."""
    refusal: Refusal | None = world.poll(
        worker, offers=(task,), explain=True, room=0, partial=True, facts=capabilities
    ).refused.get(task)
    ((_, explained),) = world.reader.refusals(task, [(worker, capabilities)], now=world.now)
    assert explained == refusal
    return None if refusal is None else refusal.code


def complete_one(world: World, worker: WorkerRef) -> None:
    (lease,) = world.claim(worker, facts=HAS_OSAKA)
    assert world.complete(worker, lease, cid=CID) is Status.COMPLETED


def test_sessions_are_scoped_to_their_requester(world: World) -> None:
    (carols,) = world.submit(new_task(requires=BASKET), owner="carol")
    (daves,) = world.submit(new_task(requires=BASKET), owner="dave")
    (carols_next,) = world.submit(new_task(requires=BASKET), owner="carol")
    assert [lease.task for lease in world.claim(ALICE)] == [carols]
    assert code(world, BOB, carols_next) is RefusalCode.SESSION_ELSEWHERE
    assert [lease.task for lease in world.claim(BOB)] == [daves]
    assert [lease.task for lease in world.claim(ALICE)] == [carols_next]


@pytest.mark.slow
def test_migration_keeps_unscoped_session_on_its_worker(tmp_path: Path) -> None:
    path = tmp_path / "old.sqlite"
    world = World(path)
    _, stored = world.submit(*(new_task(requires=BASKET) for _ in range(2)), owner="carol")
    (lease,) = world.claim(ALICE)
    world.close()
    with contextlib.closing(sqlite3.connect(path)) as old, old:
        old.execute("""UPDATE demands SET key = replace(key, '"owner":"carol",', '')""")
        old.execute("UPDATE contexts SET name = 'basket-7'")
        old.execute("DELETE FROM counters WHERE name = 'origin'")
        tables = "invited archive crawls crawl_names crawl_patterns job_requests job_samples job_fields field_warnings"
        tables += " schedules schedule_parts schedule_runs refutations first_results job_cookies robots"
        tables += " deleted_jobs pack_bucket pack_blocks packs deliveries held_payments comparisons"
        tables += " trusted_invites recovery statements reservations recovered_payments recovered_channels audits"
        tables += " gas_charges spending_limits unaffordable segments"
        for newer_object in (
            *(f"TABLE {table}" for table in tables.split()),
            "INDEX tasks_failed",
            "INDEX tasks_failed_of_job",
            "INDEX lanes_by_head",
            "INDEX lanes_empty",
            "INDEX intents_without_task",
        ):
            old.execute(f"DROP {newer_object}")
        for column in (
            "workers DROP COLUMN signing_key",
            "workers DROP COLUMN found_right",
            "jobs DROP COLUMN acceptance",
            "jobs DROP COLUMN is_scheduled",
            "jobs DROP COLUMN is_open",
            "jobs DROP COLUMN is_trusted_only",
            "jobs DROP COLUMN has_unverified_login",
            "budgets DROP COLUMN extra_wei",
            "transactions DROP COLUMN fee_wei",
            "attempts DROP COLUMN plan",
            "allowances DROP COLUMN gas_wei",
            "lanes DROP COLUMN task_count",
            "lanes DROP COLUMN ready_count",
            "job_counts DROP COLUMN result_bytes",
            "job_counts DROP COLUMN changed_at",
        ):
            old.execute(f"ALTER TABLE {column}")
        for statement in UNDO_AFTER_0047:
            old.execute(statement)
        old.execute("CREATE INDEX hosts_delayed ON hosts (n) WHERE unfinished IS NOT NULL")
        old.execute("UPDATE alembic_version SET version_num = '0013'")
    engine = open_engine(str(path))
    assert migrate(engine).missing[0] == "0014"
    engine.dispose()

    world = World(path)
    (new,) = world.submit(new_task(requires=BASKET), owner="carol")
    (daves,) = world.submit(new_task(requires=BASKET), owner="dave")
    assert [code(world, BOB, task) for task in (stored, new)] == [RefusalCode.SESSION_ELSEWHERE] * 2
    assert [lease.task for lease in world.claim(BOB)] == [daves]
    assert world.complete(ALICE, lease) is Status.COMPLETED
    assert {lease.task for lease in world.claim(ALICE, 2)} == {stored, new}
    world.close()


def test_profile_is_bound_to_its_first_worker(world: World) -> None:
    first, second = world.submit(new_task(requires=OSAKA), new_task(requires=OSAKA))
    assert world.claim(BOB) == []
    assert code(world, BOB, first, facts()) is RefusalCode.PROFILE
    complete_one(world, ALICE)
    world.advance(MATURING_INTERVAL_S)
    assert code(world, BOB, second) is RefusalCode.PROFILE, "even though Bob advertises the profile"
    assert world.claim(BOB, facts=HAS_OSAKA) == []
    assert code(world, ALICE, second) is None
    (view,) = world.reader.profiles()
    assert (view.name, view.worker, view.state, view.accepted) == ("osaka", ALICE, ProfileState.MATURING, 1)


def test_concurrent_polls_do_not_share_a_profile(world: World) -> None:
    world.submit(*(new_task(requires=OSAKA) for _ in range(2)))
    polls = [
        ProcessPoll(worker=worker, boot="some-boot", facts=HAS_OSAKA, want=2, partial=True) for worker in (ALICE, BOB)
    ]
    alice, bob = world.apply_group(*polls)
    assert (len(alice.granted), len(bob.granted)) == (1, 0)


def test_profile_matures_after_accepted_tasks(world: World) -> None:
    tasks = world.submit(*(new_task(requires=OSAKA) for _ in range(MATURE_AFTER + 5)))
    for number in range(MATURE_AFTER):
        complete_one(world, ALICE)
        if number < MATURE_AFTER - 1:
            assert code(world, ALICE, tasks[-1]) is RefusalCode.PROFILE_MATURING
            world.advance(MATURING_INTERVAL_S)
    assert len(world.claim(ALICE, 5, facts=HAS_OSAKA)) == 5
    assert world.reader.profiles()[0].state is ProfileState.READY


def test_profile_is_retired_after_three_blocks(world: World) -> None:
    tasks = world.submit(*(new_task(requires=OSAKA, max_attempts=9) for _ in range(4)))
    for _ in range(3):
        (lease,) = world.claim(ALICE, facts=HAS_OSAKA)
        world.fail(ALICE, lease, "blocked")
        world.advance(max(MATURING_INTERVAL_S, 61.0))
    assert code(world, ALICE, tasks[3]) is RefusalCode.PROFILE_RETIRED
    assert code(world, BOB, tasks[3]) is RefusalCode.PROFILE_RETIRED
    assert world.reader.profiles()[0].state is ProfileState.RETIRED
    world.submit_one()
    assert len(world.claim(BOB, 5)) == 1


def test_requeued_profile_task_does_not_move_to_another_worker(world: World) -> None:
    task = world.submit_one(requires=OSAKA)
    world.claim(ALICE, facts=HAS_OSAKA)
    world.apply(Quarantine(worker=ALICE, host="site.test", for_s=100.0, who="olga", why="a test"))
    assert world.task(task).status == Status.PENDING
    assert world.claim(BOB, facts=HAS_OSAKA) == []


def test_session_stays_on_its_first_worker(world: World) -> None:
    tasks = world.submit(*(new_task(requires=BASKET) for _ in range(4)))
    other = world.submit_one(requires=Requires(session="basket-8"), priority=0)
    (lease,) = world.claim(ALICE)
    assert code(world, BOB, tasks[1], facts()) is RefusalCode.SESSION_ELSEWHERE
    assert [lease.task for lease in world.claim(BOB, 5)] == [other]
    world.complete(ALICE, lease, cid=CID)
    assert [lease.task for lease in world.claim(ALICE, 2)] == tasks[1:3]
    world.close()
    world.open()
    assert world.claim(BOB) == []
    world.advance(3_600.0)
    assert code(world, BOB, tasks[3], facts()) is None, "a session expires after an idle hour"


def test_sweep_deletes_expired_sessions_and_network_flags(world: World) -> None:
    world.submit(*(new_task(requires=Requires(session=f"basket-{number}")) for number in range(50)))
    for lease in world.claim(ALICE, 50):
        world.complete(ALICE, lease, cid=CID)
    world.advance(SESSION_IDLE_S - 60.0)
    world.submit(new_task(requires=OSAKA), new_task(requires=BASKET))
    assert len(world.claim(ALICE, 2, facts=HAS_OSAKA)) == 2
    with world.engine.begin() as connection:
        for prefix, until in (("192.0.2.0/24", world.now + 60.0), ("198.51.100.0/24", world.now + 600.0)):
            connection.execute(insert(egress).values(prefix=prefix, host=1, until=until, why="a test"))
    world.advance(120.0)
    world.sweep()
    with world.reading.connect() as connection:
        assert set(connection.execute(select(contexts.c.name)).scalars()) == {"osaka", "owner\nbasket-7"}
        assert connection.execute(select(egress.c.prefix)).scalars().all() == ["198.51.100.0/24"]


def test_region_gets_no_tasks_outside_working_hours(tmp_path: Path) -> None:
    # The clock starts at 1,000,000 s, which is 13:46 UTC on 12 January 1970.
    hours = dict([parse_hours("eu=+01:00,08:00-14:00"), parse_hours("us=-05:00,08:00-14:00")])
    world = World(tmp_path / "ledger.sqlite", attrs.evolve(FAST, region_hours=hours))
    task = world.submit_one()
    assert code(world, ALICE, task, facts(region="eu")) is RefusalCode.OUTSIDE_HOURS
    assert world.claim(ALICE, facts=facts(region="eu")) == []
    assert code(world, ALICE, task, facts(region="us")) is None
    assert code(world, ALICE, task, facts()) is None
    world.advance(18.5 * 3_600)
    assert len(world.claim(ALICE, facts=facts(region="eu"))) == 1
    world.close()


def test_outcomes_are_counted_by_version(world: World) -> None:
    world.submit(*(new_task() for _ in range(6)))
    old, new = facts(versions={"worker": "0.1", "noop": "1"}), facts(versions={"worker": "0.2", "noop": "1"})
    for capabilities, outcomes in ((old, ("done", "done", "failed")), (new, ("failed", "failed", "failed"))):
        for outcome in outcomes:
            (lease,) = world.claim(ALICE, facts=capabilities)
            if outcome == "done":
                item = DoneItem(task=lease.task, fence=lease.fence, cid=CID, size_bytes=1)
                world.poll(ALICE, facts=capabilities, partial=True, done=(item,))
            else:
                failed = FailedItem(task=lease.task, fence=lease.fence, reason="http_4xx")
                world.poll(ALICE, facts=capabilities, partial=True, failed=(failed,))
    world.sweep()
    world.sweep()
    rates = [(rate.kind, rate.worker, rate.version, rate.done, rate.failed) for rate in world.reader.versions()]
    assert rates == [("noop", "0.1", "1", 2, 1), ("noop", "0.2", "1", 0, 3)]
    assert world.reader.versions()[0].success_rate == pytest.approx(2 / 3)


def test_number_of_tracked_versions_is_capped(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rendezvous.ledger.sweep.MAX_VERSIONS", 3)
    honest = facts(versions={"worker": "0.1", "noop": "1"})
    world.submit(*(new_task() for _ in range(8)))

    def complete_as(capabilities: Any) -> None:
        (lease,) = world.claim(ALICE, facts=capabilities)
        item = DoneItem(task=lease.task, fence=lease.fence, cid=CID, size_bytes=1)
        world.poll(ALICE, facts=capabilities, partial=True, done=(item,))

    complete_as(honest)
    world.sweep()
    for number in range(6):
        complete_as(facts(versions={"worker": f"9.{number}", "noop": "1"}))
    complete_as(honest)
    world.sweep()
    assert [(rate.worker, rate.done) for rate in world.reader.versions()] == [("0.1", 2), ("9.0", 1), ("9.1", 1)]
