"""Archiving of old finished tasks, which must not change query results."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from harness.ledger import ALICE, CID, World, new_task
from rendezvous.ledger.models.ops import ArchiveTasks, ClearLanes
from rendezvous.ledger.reader import LedgerReader
from swarm.model import Refusal, RefusalCode, Status, TaskId

DAY_S = 86_400.0


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    world.close()


def completed_task(world: World, **task: Any) -> TaskId:
    """Submit and complete a task."""
    (task_id,) = world.submit(new_task(**task), job=JOB)
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease, manifest=b"the manifest")
    return task_id


JOB = "019505f5-5c00-7000-8000-000000000000"


def archive(world: World) -> int:
    """Run one archiving pass and return the number of archived tasks."""
    before, archived, cursor = world.now - 30 * DAY_S, 0, 0
    while cursor is not None:
        records, cursor = world.reader.records_before(before, now=world.now, after=cursor, limit=2)
        archived += world.apply(
            ArchiveTasks(tasks=tuple(records), ended_before=before, records=tuple(records.values()))
        )
    world.apply(ClearLanes(lanes=tuple(world.reader.empty_queues())))
    return archived


def snapshot(reader: LedgerReader, tasks: list[TaskId]) -> list[Any]:
    """Return the results of every query available to a requester."""
    pages, cursor = [], None
    while not pages or cursor is not None:
        pages.append(reader.tasks("owner", JOB, None, cursor, 2))
        cursor = pages[-1].next
    return [
        *pages,
        *(reader.task(task, "owner") for task in tasks),
        *(reader.history(task) for task in tasks),
        reader.tasks("owner", JOB, Status.CANCELLED),
        reader.job(JOB),
        reader.jobs("owner"),
        reader.counts(),
        reader.manifest(CID),
        set(reader.result_cids()),
    ]


def test_archiving_does_not_change_query_results(world: World) -> None:
    tasks = [completed_task(world, meta={"row": row}, host=f"site{row}.test") for row in range(5)]
    tasks += world.submit(new_task(), job=JOB)
    world.cancel(tasks[-1])
    world.now += 31 * DAY_S
    tasks.append(completed_task(world))
    tasks += world.submit(new_task(), job=JOB)
    before = snapshot(world.reader, tasks)
    assert archive(world) == 6
    assert world.value("SELECT count(*) FROM tasks") == 2
    assert snapshot(world.reader, tasks) == before
    assert world.reader.task(tasks[0], "another") is None
    assert archive(world) == 0


def test_dead_letters_and_tasks_with_live_dedupe_keys_are_not_archived(world: World) -> None:
    failed, deduplicated = world.submit_one(), world.submit_one(dedupe_key="known", dedupe_ttl_s=60 * DAY_S)
    for lease in world.claim(ALICE, want=2):
        if lease.task == failed:
            world.fail(ALICE, lease, "tls")
        else:
            world.complete(ALICE, lease)
    world.now += 31 * DAY_S
    assert archive(world) == 0
    world.replay(failed)
    assert world.task(failed).status == "pending"
    assert world.submit(new_task(dedupe_key="known")) == [deduplicated]


def test_empty_host_queues_and_requirements_are_deleted(world: World) -> None:
    completed_task(world, host="old.test", kind="noop")
    world.submit_one(host="new.test", not_before_s=90 * DAY_S, expires_in_s=99 * DAY_S)
    world.now += 31 * DAY_S
    assert world.reader.empty_queues() == []
    archive(world)
    assert world.value("SELECT count(*) FROM lanes") == world.value("SELECT count(*) FROM demands") == 1


def test_reused_host_queue_is_not_deleted(world: World) -> None:
    completed_task(world)
    world.now += 31 * DAY_S
    archive(world)
    task = completed_task(world)
    world.apply(ClearLanes(lanes=(1, 2)))
    assert world.task(task).status == "completed"


def test_task_without_archive_record_is_deleted(world: World) -> None:
    task = completed_task(world)
    world.now += 1.0
    assert world.apply(ArchiveTasks(tasks=(task,), ended_before=world.now)) == 1
    assert world.reader.task(task) is None
    (refusal,) = world.cancel(task)
    assert isinstance(refusal, Refusal)
    assert refusal.code is RefusalCode.NOT_FOUND


def test_archived_task_cannot_be_changed(world: World) -> None:
    task = completed_task(world)
    world.now += 31 * DAY_S
    assert archive(world) == 1

    (refusal,) = world.cancel(task)
    assert isinstance(refusal, Refusal)
    assert refusal.code is RefusalCode.WRONG_STATUS
    (unknown,) = world.replay(task, owner="mallory")
    assert isinstance(unknown, Refusal)
    assert unknown.code is RefusalCode.NOT_FOUND
