"""Tests for schedules in the ledger."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
import uuid_utils

from harness.ledger import ALICE, World, check_consistency, new_task
from rendezvous.ledger.jobs.schedules import (
    AddSchedule,
    ChangeSchedule,
    DueRun,
    NotStarted,
    PutPart,
    RemoveSchedule,
    StartRun,
)
from rendezvous.ledger.models.admin_ops import PutKey, Revoke
from rendezvous.ledger.models.ops import LeaseRef, Submit
from rendezvous.ledger.policy.schedules import Timing
from rendezvous.ledger.state.request_options import SECRET_RETENTION_S
from swarm.model import Refusal, RefusalCode, Role
from swarm.protocol.schedules import AfterDowntime, Overlap, RunView, ScheduleView
from swarm.wire import REQUEST_DIGEST_KEY, NewTask, RequestOptions, Submission, encode

HOUR_S = 3600.0
SUBMISSION = encode(Submission(tasks=(NewTask(kind="noop", urls=("https://site.test/",)),))).decode()


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    world.apply(PutKey(digest=b"key", role=Role.REQUESTER, owner="owner"))
    yield world
    check_consistency(world)
    world.close()


def add(world: World, name: str = "hourly", *, request: tuple[str, str] | None = None, **timing: Any) -> Refusal | None:
    """Add an hourly schedule. The test clock starts a few minutes before the hour."""
    chosen = Timing(**{"cron": "0 * * * *", "timezone": "UTC", **timing})
    op = AddSchedule(
        id=str(uuid_utils.uuid7()),
        owner="owner",
        name=name,
        timing=chosen,
        paused=False,
        submission=SUBMISSION,
        request=request,
    )
    return world.apply(op)  # type: ignore[no-any-return]


def start_op(run: DueRun, **changes: Any) -> StartRun:
    """Build the operation that a root sends to start a run."""
    job = run.job or str(uuid_utils.uuid7())
    submit = Submit(owner=run.owner, job=job, job_named=run.job is not None, name=run.name, tasks=(new_task(),))
    op = StartRun(schedule=run.schedule, due_at=run.due_at, part=run.part, has_more=run.has_more, submit=submit)
    return msgspec.structs.replace(op, **changes)


def start_due_runs(world: World) -> list[Any]:
    runs = world.reader.due_runs(world.now)
    return world.apply_group(*map(start_op, runs)) if runs else []


def view(world: World, name: str = "hourly") -> ScheduleView:
    entry = world.reader.schedule(name, caller="owner", owner="owner")
    assert entry is not None
    return entry[1]


def runs_of(world: World) -> list[RunView]:
    entry = world.reader.schedule("hourly", caller="owner", owner="owner")
    assert entry is not None
    return list(world.reader.runs(entry[0], None, 100).items)


def finish_job(world: World) -> None:
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease)


def test_due_run_starts_once_with_competing_roots(world: World) -> None:
    add(world)
    assert start_due_runs(world) == []
    due_at = world.reader.next_wake()
    assert due_at is not None
    world.now = due_at
    (run,) = world.reader.due_runs(world.now)

    job, second, third = *world.apply_group(start_op(run), start_op(run)), world.apply(start_op(run))

    assert second is third is NotStarted.NOT_DUE
    assert world.value("SELECT count(*) FROM jobs") == 1
    schedule = view(world)
    assert schedule.job is not None
    assert (schedule.job.id, schedule.next_at) == (job, due_at + HOUR_S)
    assert schedule.last_run == RunView(due_at=due_at, at=due_at, job=schedule.job)


def test_simultaneous_runs_start_in_one_batch(world: World) -> None:
    for number in range(50):
        add(world, f"s{number}")
    world.now += HOUR_S

    jobs = start_due_runs(world)

    assert len({job for job in jobs if isinstance(job, str)}) == 50
    assert world.value("SELECT count(*) FROM schedule_runs") == world.value("SELECT count(*) FROM tasks") == 50


def test_overlapping_run_is_skipped(world: World) -> None:
    add(world)
    world.now += HOUR_S
    start_due_runs(world)
    world.now += HOUR_S
    assert start_due_runs(world) == [NotStarted.POSTPONED]
    skipped = view(world).last_run
    assert skipped is not None
    assert skipped.reason == "overlap"
    finish_job(world)
    world.now += HOUR_S
    assert isinstance(start_due_runs(world)[0], str)
    assert [run.reason for run in runs_of(world)] == [None, "overlap", None]


def test_waiting_run_starts_after_previous_finishes(world: World) -> None:
    add(world, overlap=Overlap.WAIT)
    world.now += HOUR_S
    start_due_runs(world)
    world.now += HOUR_S
    due_at = world.reader.next_wake()
    assert start_due_runs(world) == [NotStarted.POSTPONED]
    assert start_due_runs(world) == []  # not checked again for a few seconds
    world.now += 3 * HOUR_S
    assert start_due_runs(world) == [NotStarted.POSTPONED]
    finish_job(world)
    world.now += 5.0
    assert isinstance(start_due_runs(world)[0], str)
    assert [run.due_at for run in runs_of(world)] == [due_at, due_at and due_at - HOUR_S]
    assert (view(world).next_at or 0.0) > world.now


def test_missed_runs_follow_downtime_policy(world: World) -> None:
    for policy in AfterDowntime:
        add(world, policy.value, after_downtime=policy, overlap=Overlap.ALLOW)
    world.now += 3 * HOUR_S
    while start_due_runs(world):
        pass
    jobs = [job.name for job in world.reader.jobs("owner").items]
    assert {name: jobs.count(name) for name in AfterDowntime} == {"once": 1, "skip": 0, "all": 3}
    skipped = view(world, "skip").last_run
    assert skipped is not None
    assert skipped.reason == "missed"


def test_run_is_ready_if_previous_finished_after_check(world: World) -> None:
    add(world)
    world.now += HOUR_S
    start_due_runs(world)
    world.now += HOUR_S
    (run,) = world.reader.due_runs(world.now)
    assert run.last_goes
    finish_job(world)
    assert world.apply(start_op(run, submit=None)) is NotStarted.READY
    assert isinstance(start_due_runs(world)[0], str)


def test_multipart_run_becomes_one_job(world: World) -> None:
    add(world, overlap=Overlap.ALLOW)
    (number,) = (world.value("SELECT n FROM schedules"),)
    for part in (1, 2):
        world.apply(PutPart(schedule=number, part=part, submission=SUBMISSION))
    world.now += HOUR_S
    first = start_due_runs(world)
    (run,) = world.reader.due_runs(world.now)
    assert world.apply_group(start_op(run), start_op(run)) == [*first, NotStarted.NOT_DUE]
    assert start_due_runs(world) == first
    assert start_due_runs(world) == []
    (job,) = world.reader.jobs("owner").items
    assert (job.id, job.total) == (first[0], 3)
    world.now += HOUR_S
    assert start_due_runs(world) != first


def test_resumed_schedule_does_not_catch_up(world: World) -> None:
    add(world)
    number = world.value("SELECT n FROM schedules")
    world.apply(ChangeSchedule(schedule=number, paused=True))
    world.now += 5 * HOUR_S
    assert start_due_runs(world) == []
    assert (view(world).next_at, view(world).paused_at) == (None, world.now - 5 * HOUR_S)
    world.apply(ChangeSchedule(schedule=number, paused=False))
    assert start_due_runs(world) == []
    assert 0 < (view(world).next_at or 0.0) - world.now <= HOUR_S


def test_manual_run_is_idempotent_and_keeps_next_due_time(world: World) -> None:
    add(world)
    next_at = view(world).next_at
    manual = world.reader.manual_run(world.value("SELECT n FROM schedules"))
    assert manual is not None
    op = start_op(manual, by_hand=True)
    assert isinstance(op.submit, Submit)
    op = msgspec.structs.replace(op, submit=msgspec.structs.replace(op.submit, idempotency_key="k"))
    job = world.apply(op)
    assert world.apply(op) == job
    refusal = world.apply(start_op(manual, by_hand=True))
    assert (refusal.code, view(world).next_at) == (RefusalCode.WRONG_STATUS, next_at)
    assert "has not finished" in refusal.message


@pytest.mark.parametrize("how", ["manual first", "due first", "one by one"])
def test_concurrent_runs_do_not_mix_parts(world: World, how: str) -> None:
    add(world, overlap=Overlap.ALLOW)
    number = world.value("SELECT n FROM schedules")
    world.apply(PutPart(schedule=number, part=1, submission=SUBMISSION))
    world.now += HOUR_S
    (due,), manual = world.reader.due_runs(world.now), world.reader.manual_run(number)
    assert manual is not None
    both = [start_op(manual, by_hand=True), start_op(due)]
    if how == "due first":
        assert world.apply_group(*reversed(both))[1].code == RefusalCode.WRONG_STATUS
        world.apply(start_op(due))
    elif how == "one by one":
        assert [world.apply(op) for op in both][1] is NotStarted.NOT_DUE
        third = world.reader.manual_run(number)
        assert third is not None
        assert world.apply(start_op(third, by_hand=True)).code == RefusalCode.WRONG_STATUS
    else:
        assert world.apply_group(*both)[1] is NotStarted.NOT_DUE
    while start_due_runs(world):
        pass
    assert {job.total for job in world.reader.jobs("owner").items} == {2}


def test_start_failure_is_reported_until_a_run_succeeds(world: World) -> None:
    add(world)
    world.apply(Revoke(owner="owner", who="operator", why="gone"))
    world.now += HOUR_S
    (refusal,) = start_due_runs(world)
    assert refusal.code == RefusalCode.KEY_REVOKED
    assert world.reader.failing_schedules() == [("owner", "hourly", "owner no longer has a valid API key")]
    for paused, failing in ((True, 0), (False, 1)):  # a paused schedule is not reported as failing
        world.apply(ChangeSchedule(schedule=world.value("SELECT n FROM schedules"), paused=paused))
        assert len(world.reader.failing_schedules()) == failing
    last = view(world).last_run
    assert last is not None
    assert (last.reason, last.detail, last.job) == ("key_revoked", "owner no longer has a valid API key", None)

    world.apply(PutKey(digest=b"other", role=Role.REQUESTER, owner="owner"))
    world.now += HOUR_S
    assert isinstance(start_due_runs(world)[0], str)
    assert world.reader.failing_schedules() == []


def test_request_options_are_encrypted_and_reused_across_runs(world: World) -> None:
    options = RequestOptions(headers={"Authorization": "s3cret"})
    add(world, request=("aa", encode(options).decode()), overlap=Overlap.ALLOW)
    assert "s3cret" not in world.value("SELECT request FROM schedules")
    for _ in range(2):
        world.now += HOUR_S
        (run,) = world.reader.due_runs(world.now)
        submit = Submit(
            owner="owner",
            job=str(uuid_utils.uuid7()),
            job_named=False,
            name=None,
            tasks=(new_task(spec={REQUEST_DIGEST_KEY: "aa"}),),
            trust_all_workers=True,
        )
        world.apply(start_op(run, submit=submit))
        (grant,) = world.poll(ALICE, want=1, partial=True).granted
        assert grant.task.request == options
        world.complete(ALICE, LeaseRef(grant.task.id, grant.fence))
        world.advance(SECRET_RETENTION_S)
        assert world.value("SELECT count(*) FROM job_requests") == 0


def test_run_is_reloaded_if_request_options_changed(world: World) -> None:
    options = encode(RequestOptions(headers={"Authorization": "old"})).decode()
    add(world, request=("aa", options), overlap=Overlap.ALLOW)
    number = world.value("SELECT n FROM schedules")
    world.now += HOUR_S
    (run,), manual = world.reader.due_runs(world.now), world.reader.manual_run(number)
    assert manual is not None
    world.apply(ChangeSchedule(schedule=number, submission=SUBMISSION, request=("bb", options.replace("old", "new"))))

    def submit(digest: str) -> Submit:
        tasks = (new_task(spec={REQUEST_DIGEST_KEY: digest}),)
        return Submit(
            owner="owner", job=str(uuid_utils.uuid7()), job_named=False, name=None, tasks=tasks, trust_all_workers=True
        )

    assert world.apply(start_op(run, submit=submit("aa"))) is NotStarted.NOT_DUE
    assert world.apply(start_op(manual, submit=submit("aa"), by_hand=True)) is NotStarted.NOT_DUE
    (second,) = world.reader.due_runs(world.now)
    assert isinstance(world.apply(start_op(second, submit=submit("bb"))), str)
    (grant,) = world.poll(ALICE, want=1, partial=True).granted
    assert grant.task.request == RequestOptions(headers={"Authorization": "new"})


def test_name_is_unique_until_schedule_is_removed(world: World) -> None:
    add(world)
    assert add(world) is None  # an identical retry succeeds
    refusal = add(world, cron="5 * * * *")
    assert refusal is not None
    assert "schedule hourly already exists" in refusal.message
    world.now += HOUR_S
    start_due_runs(world)
    world.apply(RemoveSchedule(schedule=world.value("SELECT n FROM schedules")))
    assert world.reader.schedule("hourly", caller="owner", owner=None) is None
    assert world.value("SELECT (SELECT count(*) FROM schedule_parts) + (SELECT count(*) FROM schedule_runs)") == 0
    assert world.value("SELECT count(*) FROM jobs") == 1
    assert add(world, cron="5 * * * *") is None
