"""What ended long ago takes less room; whoever asks for it hears the same as before."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from rendezvous.ledger.models.ops import ClearLanes, Forget
from rendezvous.ledger.reader import LedgerReader
from swarm.model import Refusal, RefusalCode, Status, TaskId
from tests.rendezvous.ledger_harness import ALICE, CID, World, new_task

DAY_S = 86_400.0


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    world.close()


def done(world: World, **task: Any) -> TaskId:
    """A task that was done just now."""
    (task_id,) = world.submit(new_task(**task), job=JOB)
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease, manifest=b"the manifest")
    return task_id


JOB = "019505f5-5c00-7000-8000-000000000000"


def archive(world: World) -> int:
    """What the open ledger does each day; how many tasks were moved."""
    before, moved, place = world.now - 30 * DAY_S, 0, 0
    while place is not None:
        records, place = world.reader.records_before(before, now=world.now, after=place, limit=2)
        moved += world.apply(Forget(tasks=tuple(records), ended_before=before, records=tuple(records.values())))
    last_event = world.reader.last_event_id()
    world.apply(ClearLanes(lanes=tuple(world.reader.empty_queues()), last_event=last_event))
    return moved


def told(reader: LedgerReader, tasks: list[TaskId]) -> list[Any]:
    """All that a requester can ask for."""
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


def test_a_requester_gets_the_same_of_archived_tasks_as_before(world: World) -> None:
    tasks = [done(world, meta={"row": row}, host=f"site{row}.test") for row in range(5)]
    tasks += world.submit(new_task(), job=JOB)
    world.cancel(tasks[-1])
    world.now += 31 * DAY_S
    tasks.append(done(world))
    tasks += world.submit(new_task(), job=JOB)
    before = told(world.reader, tasks)
    assert archive(world) == 6
    assert world.value("SELECT count(*) FROM tasks") == 2
    assert told(world.reader, tasks) == before
    assert world.reader.task(tasks[0], "another") is None
    assert archive(world) == 0


def test_what_may_be_asked_for_again_stays_where_it_is(world: World) -> None:
    failed, known = world.submit_one(), world.submit_one(dedupe_key="known", dedupe_ttl_s=60 * DAY_S)
    for lease in world.claim(ALICE, want=2):
        if lease.task == failed:
            world.fail(ALICE, lease, "tls")
        else:
            world.complete(ALICE, lease)
    world.now += 31 * DAY_S
    assert archive(world) == 0
    world.replay(failed)
    assert world.task(failed).status == "pending"
    assert world.submit(new_task(dedupe_key="known")) == [known]


def test_lanes_and_demands_go_with_their_last_task(world: World) -> None:
    done(world, host="old.test", kind="noop")
    world.submit_one(host="new.test", not_before_s=90 * DAY_S, expires_in_s=99 * DAY_S)
    world.now += 31 * DAY_S
    assert world.reader.empty_queues() == []
    archive(world)
    assert world.value("SELECT count(*) FROM lanes") == world.value("SELECT count(*) FROM demands") == 1


def test_a_lane_that_was_empty_a_moment_ago_stays_where_a_task_came_into_it(world: World) -> None:
    done(world)
    world.now += 31 * DAY_S
    archive(world)
    last_event = world.reader.last_event_id()
    task = done(world)
    world.apply(ClearLanes(lanes=(1, 2), last_event=last_event))
    assert world.task(task).status == "completed"


def test_tasks_without_a_record_are_gone(world: World) -> None:
    task = done(world)
    world.now += 1.0
    assert world.apply(Forget(tasks=(task,), ended_before=world.now)) == 1
    assert world.reader.task(task) is None
    (refused,) = world.cancel(task)
    assert isinstance(refused, Refusal)
    assert refused.code is RefusalCode.NOT_FOUND


def test_an_archived_task_has_ended_and_cant_be_changed(world: World) -> None:
    task = done(world)
    world.now += 31 * DAY_S
    assert archive(world) == 1

    (refused,) = world.cancel(task)
    assert isinstance(refused, Refusal)
    assert refused.code is RefusalCode.WRONG_STATUS
    (unknown,) = world.replay(task, owner="mallory")
    assert isinstance(unknown, Refusal)
    assert unknown.code is RefusalCode.NOT_FOUND
