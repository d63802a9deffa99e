"""Ledger queries."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import uuid_utils

from harness.ledger import ALICE, BOB, CID, World, new_task, query_plans
from rendezvous.ledger.models.admin_ops import Enrol, PutInvite, PutKey, Revoke, Revoked
from rendezvous.ledger.models.ops import LeaseRef, RemoveWorker, SaveWorkerStatus, SeenWorker, Sweep
from rendezvous.ledger.reader import LedgerReader
from swarm.errors import MalformedInput
from swarm.model import Refusal, RefusalCode, Role, Status
from swarm.wire import Requires


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    world.close()


def list_all_ids(reader: LedgerReader, **filters: object) -> list[str]:
    """Collect the task IDs from every page."""
    ids: list[str] = []
    cursor = None
    while True:
        page = reader.tasks(cursor=cursor, limit=3, **filters)  # type: ignore[arg-type]
        ids.extend(task.id for task in page.items)
        cursor = page.next
        if cursor is None:
            return ids


def test_pagination_returns_each_task_once_in_order(world: World) -> None:
    jobs = [str(uuid_utils.uuid7()) for _ in range(3)]
    tasks = {job: world.submit(*(new_task() for _ in range(7)), job=job) for job in jobs}
    late = world.submit(new_task(), job=jobs[0], job_named=True)
    foreign = world.submit(new_task(), owner="another")

    assert list_all_ids(world.reader, job=jobs[1]) == tasks[jobs[1]]
    assert list_all_ids(world.reader, owner="owner") == [*tasks[jobs[0]], *late, *tasks[jobs[1]], *tasks[jobs[2]]]
    assert list_all_ids(world.reader, owner="another") == foreign
    assert list_all_ids(world.reader) == [*list_all_ids(world.reader, owner="owner"), *foreign]
    assert list_all_ids(world.reader, owner="another", job=jobs[0]) == []


def test_tasks_can_be_filtered_by_status(world: World) -> None:
    tasks = world.submit(*(new_task() for _ in range(6)))
    world.cancel(*tasks[1:5])
    assert list_all_ids(world.reader, owner="owner", status=Status.CANCELLED) == tasks[1:5]
    assert list_all_ids(world.reader, owner="owner", status=Status.FAILED) == []


@pytest.mark.parametrize("cursor", ["", "x", "1", "1.2.3", "-1.2", "1.²", "9" * 30 + ".1"])
def test_invalid_cursor_is_rejected(world: World, cursor: str) -> None:
    with pytest.raises(MalformedInput):
        world.reader.tasks(cursor=cursor)


def test_jobs_are_listed_newest_first_with_counts(world: World) -> None:
    jobs = [str(uuid_utils.uuid7()) for _ in range(5)]
    for job in jobs:
        world.submit(new_task(), new_task(not_before_s=9.0), job=job, name=f"job {job[-4:]}")
    first = world.reader.jobs("owner", limit=3)
    rest = world.reader.jobs("owner", cursor=first.next, limit=3)
    assert [job.id for job in (*first.items, *rest.items)] == jobs[::-1]
    assert rest.next is None
    assert first.items[0].counts == {"pending": 1, "waiting": 1}
    assert (first.items[0].total, first.items[0].done) == (2, False)
    assert world.reader.jobs("another").items == ()


def test_tasks_and_jobs_are_hidden_from_other_owners(world: World) -> None:
    job = str(uuid_utils.uuid7())
    (task,) = world.submit(new_task(), job=job)
    assert world.reader.task(task, "another") is None
    assert world.reader.job(job, "another") is None
    assert world.reader.task(task, "owner") is not None


def test_events_can_be_resumed_and_filtered_by_owner(world: World) -> None:
    world.submit_one()
    world.submit(new_task(), owner="another")
    (lease,) = world.claim(ALICE)
    events = world.reader.events_after(0)
    assert [event.id for event in events] == [1, 2, 3]
    assert [event.id for event in world.reader.events_after(1)] == [2, 3]
    assert [event.id for event in world.reader.events_after(0, "owner")] == [1, 3]
    assert [event.id for event in world.reader.events_after(0, limit=2)] == [1, 2]
    assert (events[2].who, events[2].fence) == (ALICE.address, lease.fence)
    assert events[0].who == "owner"
    assert world.reader.last_event_id() == 3


def test_task_view_has_submitted_fields(world: World) -> None:
    requires = Requires(region="eu", labels=("b", "a"))
    task = world.submit_one(requires=requires, reward_wei=10**30, spec={"x": 1})
    view = world.task(task)
    assert view.requires == Requires(region="eu", labels=("a", "b"))
    assert (view.reward_wei, view.spec, view.host, view.assignee) == (str(10**30), {"x": 1}, "site.test", None)


def test_task_view_has_remaining_lease_time(world: World) -> None:
    task = world.submit_one()
    world.claim(ALICE)
    world.now += 20.0
    assert world.task(task).lease_s == 40.0
    assert world.reader.leases_of(ALICE) == [LeaseRef(task, 1)]
    assert world.reader.leases_of(BOB) == []


def test_ready_and_existing_tasks_are_found(world: World) -> None:
    world.submit_one(priority=8, requires=Requires(region="eu"))
    world.submit_one(not_before_s=10.0)
    world.submit_one()
    (lease,) = world.claim(ALICE)
    assert world.reader.ready_by_host(5) == [("site.test", 1)]
    assert world.reader.existing([lease.task, "unknown"]) == {lease.task}


def test_results_and_inline_manifests_are_found(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease, manifest=b"\0\xff")
    assert list(world.reader.result_cids()) == [CID]
    assert world.reader.manifest(CID) == b"\0\xff"
    assert world.reader.manifest("unknown") is None


# ── keys and workers ──────────────────────────────────────────────────────────────────────────────────────────────


def enrolment(**changes: object) -> Enrol:
    values = {
        "challenge": "challenge",
        "worker": ALICE,
        "payout": BOB.address,
        "peer_id": "12D3KooW",
        "key_digest": b"key",
        "invite_digest": None,
    }
    return Enrol(**{**values, **changes})  # type: ignore[arg-type]


def test_a_key_is_found_by_its_hash_and_a_new_one_replaces_it(world: World) -> None:
    assert world.apply(PutKey(digest=b"old", role=Role.REQUESTER, owner="carol")) is False
    assert world.apply(PutKey(digest=b"new", role=Role.REQUESTER, owner="carol")) is True
    assert world.apply(PutKey(digest=b"other role", role=Role.OPERATOR, owner="carol")) is False
    rows = {digest: world.reader.key(digest) for digest in (b"old", b"new", b"other role")}
    assert {digest: row.revoked for digest, row in rows.items() if row} == {
        b"old": True,
        b"new": False,
        b"other role": False,
    }
    assert world.reader.key(b"unknown") is None
    assert world.apply(Revoke(owner="carol", who="operator", why="left")) == Revoked(keys=2)
    assert world.apply(Revoke(owner="carol", who="operator", why="left")) == Revoked(keys=0)


def test_an_enrolment_binds_the_payout_address(world: World) -> None:
    assert world.apply(enrolment()) is None
    row = world.reader.key(b"key")
    assert row is not None
    assert (row.role, row.owner, row.instance, row.payout) == (Role.WORKER, ALICE.address, ALICE.instance, BOB.address)


def test_challenge_is_valid_once_per_address(world: World) -> None:
    world.apply(enrolment())
    repeated = world.apply(enrolment(key_digest=b"another"))
    assert isinstance(repeated, Refusal)
    assert repeated.code is RefusalCode.CHALLENGE_USED
    assert world.apply(enrolment(worker=BOB, key_digest=b"bob's")) is None


def test_invite_can_be_used_up_or_expire(world: World) -> None:
    world.apply(PutInvite(digest=b"invite", uses=1, expires_in_s=100.0))
    assert world.apply(enrolment(invite_digest=b"invite")) is None
    second = world.apply(enrolment(worker=BOB, key_digest=b"b", invite_digest=b"invite"))
    assert isinstance(second, Refusal)
    assert second.code is RefusalCode.INVITE_INVALID
    world.apply(PutInvite(digest=b"late", uses=5, expires_in_s=100.0))
    world.now += 100.0
    assert isinstance(world.apply(enrolment(challenge="2", key_digest=b"c", invite_digest=b"late")), Refusal)


def test_rejected_invite_does_not_revoke_existing_key(world: World) -> None:
    world.apply(enrolment())
    world.apply(enrolment(challenge="2", key_digest=b"second", invite_digest=b"no invite"))
    row = world.reader.key(b"key")
    assert row is not None
    assert not row.revoked


def test_workers_are_remembered_until_they_are_removed(world: World) -> None:
    seen = SeenWorker(
        worker=ALICE, payout=BOB.address, peer_id=None, boot="boot-boot", hello="{}", stats="{}", at=world.now
    )
    world.apply(SaveWorkerStatus(seen=(seen,)))
    assert world.reader.workers() == [seen]
    world.apply(RemoveWorker(worker=ALICE, who="operator"))
    assert world.reader.workers() == []


def test_sweep_deletes_old_challenges_invites_and_idempotency_keys(world: World) -> None:
    world.apply(enrolment())
    world.apply(PutInvite(digest=b"invite", uses=1, expires_in_s=100.0))
    world.submit(new_task(), idempotency_key="k", body_digest=b"d")
    world.now += 8 * 86_400.0
    world.apply(Sweep())
    assert world.value("SELECT count(*) FROM challenges") == 0
    assert world.value("SELECT count(*) FROM invites") == 0
    assert world.value("SELECT count(*) FROM idempotency") == 0


def test_oldest_ready_time_ignores_claimed_tasks(world: World) -> None:
    assert world.reader.oldest_ready_since() is None
    started_at = world.now
    world.submit_one(host="one.test")
    world.advance(10.0)
    world.submit_one(host="two.test")
    assert world.reader.oldest_ready_since() == started_at
    assert len(world.claim(ALICE, 2)) == 2
    assert world.reader.oldest_ready_since() is None
    world.advance(10.0)
    world.submit_one(host="one.test")
    assert world.reader.oldest_ready_since() == world.now


@pytest.mark.parametrize(
    "read",
    [
        lambda reader: reader.completable_leases(ALICE, [LeaseRef("task", 1)]),
        lambda reader: reader.manifest(CID),
        lambda reader: reader.inline_manifests(0, 100),
        lambda reader: reader.key(b"key"),
        lambda reader: reader.worker(ALICE),
        lambda reader: reader.worker_peer_id(ALICE),
        lambda reader: reader.leases_of(ALICE),
        lambda reader: reader.task("task"),
        lambda reader: reader.tasks("owner", status=Status.COMPLETED),
        lambda reader: reader.job("job"),
        lambda reader: reader.jobs("owner"),
        lambda reader: reader.events_after(5, "owner"),
        lambda reader: reader.ledger_events(5, 10, 100),
        lambda reader: reader.openings(5.0),
        lambda reader: reader.shortest_refill_s(5.0),
        lambda reader: reader.oldest_ready_since(),
        lambda reader: reader.failed_tasks("blocked", limit=9),
        lambda reader: reader.failed_for("job", "blocked", None, 9),
        lambda reader: reader.failed_tasks("blocked", host="site.test", limit=9),
    ],
)
def test_frequent_queries_use_indexes(read: Callable[[LedgerReader], Any], tmp_path: Path) -> None:
    world = World(tmp_path / "ledger.sqlite")
    world.submit_one()
    for plan in query_plans(world, read):
        assert "SCAN" not in plan.replace("SCAN CONSTANT ROW", ""), plan
    world.close()


def test_crawl_is_not_done_if_it_revisits_pages_while_it_is_read(tmp_path: Path) -> None:
    world = World(tmp_path / "ledger.sqlite")
    world.submit(new_task(), job="crawl")
    with world.reading.connect() as connection:
        reading = connection.connection.driver_connection
    with closing(sqlite3.connect(tmp_path / "ledger.sqlite", isolation_level=None)) as writer:
        writer.execute("UPDATE job_counts SET status = 'completed' WHERE tasks > 0")
        writer.execute(
            "INSERT INTO crawls (job, rules, reached, pages, left_out, asked_to) "
            "SELECT n, ?, '[]', 1, '{}', 0 FROM jobs",
            ['{"start": ["https://site.test/"]}'],
        )

        def revisit(statement: str) -> None:
            if "left_out" in statement:  # the counts have been read
                writer.execute("UPDATE job_counts SET status = 'pending' WHERE tasks > 0")
                writer.execute("UPDATE crawls SET asked_to = NULL")

        reading.set_trace_callback(revisit)
        view = world.reader.job("crawl")
    world.close()

    assert (view.counts, view.crawl.looks_back, view.done) == ({"completed": 1}, False, False)
