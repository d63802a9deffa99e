"""Schedules in the ledger: each run that is due starts once, and moves its schedule on."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
import uuid_utils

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
from rendezvous.policy.schedules import Timing
from swarm.model import Refusal, RefusalCode, Role
from swarm.protocol.schedules import AfterDowntime, Overlap, RunView, ScheduleView
from swarm.wire import REQUEST_DIGEST_KEY, NewTask, RequestOptions, Submission, encode
from tests.rendezvous.ledger_harness import ALICE, World, check_consistency, new_task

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
    """A schedule that runs each hour; World's clock begins some minutes before one."""
    chosen = Timing(**{"cron": "0 * * * *", "timezone": "UTC", **timing})
    op = AddSchedule(
        id=str(uuid_utils.uuid7()),
        owner="owner",
        name=name,
        timing=chosen,
        charged=False,
        paused=False,
        submission=SUBMISSION,
        request=request,
    )
    return world.apply(op)  # type: ignore[no-any-return]


def start_of(run: DueRun, **changes: Any) -> StartRun:
    """What a root asks for a run."""
    job = run.job or str(uuid_utils.uuid7())
    submit = Submit(owner=run.owner, job=job, job_named=run.job is not None, name=run.name, tasks=(new_task(),))
    op = StartRun(schedule=run.schedule, due_at=run.due_at, part=run.part, has_more=run.has_more, submit=submit)
    return msgspec.structs.replace(op, **changes)


def look(world: World) -> list[Any]:
    """Start what is due, as a root does."""
    runs = world.reader.due_runs(world.now)
    return world.apply_group(*map(start_of, runs)) if runs else []


def view(world: World, name: str = "hourly") -> ScheduleView:
    found = world.reader.schedule(name, caller="owner", owner="owner")
    assert found is not None
    return found[1]


def runs_of(world: World) -> list[RunView]:
    found = world.reader.schedule("hourly", caller="owner", owner="owner")
    assert found is not None
    return list(world.reader.runs(found[0], None, 100).items)


def end_job(world: World) -> None:
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease)


def test_a_run_that_is_due_becomes_a_job_once_however_many_roots_see_it(world: World) -> None:
    add(world)
    assert look(world) == []
    due_at = world.reader.next_wake()
    assert due_at is not None
    world.now = due_at
    (seen,) = world.reader.due_runs(world.now)

    job, again, third = *world.apply_group(start_of(seen), start_of(seen)), world.apply(start_of(seen))

    assert again is third is NotStarted.NOT_DUE
    assert world.value("SELECT count(*) FROM jobs") == 1
    shown = view(world)
    assert shown.job is not None
    assert (shown.job.id, shown.next_at) == (job, due_at + HOUR_S)
    assert shown.last_run == RunView(due_at=due_at, at=due_at, job=shown.job)


def test_many_runs_that_are_due_together_start_together(world: World) -> None:
    for number in range(50):
        add(world, f"s{number}")
    world.now += HOUR_S

    jobs = look(world)

    assert len({job for job in jobs if isinstance(job, str)}) == 50
    assert world.value("SELECT count(*) FROM schedule_runs") == world.value("SELECT count(*) FROM tasks") == 50


def test_a_run_is_left_out_while_the_last_one_goes(world: World) -> None:
    add(world)
    world.now += HOUR_S
    look(world)
    world.now += HOUR_S
    assert look(world) == [NotStarted.POSTPONED]
    left_out = view(world).last_run
    assert left_out is not None
    assert left_out.reason == "overlap"
    end_job(world)
    world.now += HOUR_S
    assert isinstance(look(world)[0], str)
    assert [run.reason for run in runs_of(world)] == [None, "overlap", None]


def test_a_run_that_waits_starts_soon_after_the_last_one_has_ended(world: World) -> None:
    add(world, overlap=Overlap.WAIT)
    world.now += HOUR_S
    look(world)
    world.now += HOUR_S
    due_at = world.reader.next_wake()
    assert look(world) == [NotStarted.POSTPONED]
    assert look(world) == []  # for some seconds
    world.now += 3 * HOUR_S
    assert look(world) == [NotStarted.POSTPONED]
    end_job(world)
    world.now += 5.0
    assert isinstance(look(world)[0], str)
    assert [run.due_at for run in runs_of(world)] == [due_at, due_at and due_at - HOUR_S]
    assert (view(world).next_at or 0.0) > world.now


def test_missed_runs_are_made_up_for_as_the_schedule_says(world: World) -> None:
    for each in AfterDowntime:
        add(world, each.value, after_downtime=each, overlap=Overlap.ALLOW)
    world.now += 3 * HOUR_S
    while look(world):
        pass
    jobs = [job.name for job in world.reader.jobs("owner").items]
    assert {name: jobs.count(name) for name in AfterDowntime} == {"once": 1, "skip": 0, "all": 3}
    skipped = view(world, "skip").last_run
    assert skipped is not None
    assert skipped.reason == "missed"


def test_a_run_that_was_seen_going_is_made_with_tasks_once_it_has_ended(world: World) -> None:
    add(world)
    world.now += HOUR_S
    look(world)
    world.now += HOUR_S
    (seen,) = world.reader.due_runs(world.now)
    assert seen.last_goes
    end_job(world)
    assert world.apply(start_of(seen, submit=None)) is NotStarted.READY
    assert isinstance(look(world)[0], str)


def test_a_run_of_many_parts_is_one_job_with_all_of_them(world: World) -> None:
    add(world, overlap=Overlap.ALLOW)
    (number,) = (world.value("SELECT n FROM schedules"),)
    for part in (1, 2):
        world.apply(PutPart(schedule=number, part=part, submission=SUBMISSION))
    world.now += HOUR_S
    first = look(world)
    (seen,) = world.reader.due_runs(world.now)
    assert world.apply_group(start_of(seen), start_of(seen)) == [*first, NotStarted.NOT_DUE]
    assert look(world) == first
    assert look(world) == []
    (job,) = world.reader.jobs("owner").items
    assert (job.id, job.total) == (first[0], 3)
    world.now += HOUR_S
    assert look(world) != first


def test_a_paused_schedule_rests_and_goes_on_with_its_next_run(world: World) -> None:
    add(world)
    number = world.value("SELECT n FROM schedules")
    world.apply(ChangeSchedule(schedule=number, paused=True))
    world.now += 5 * HOUR_S
    assert look(world) == []
    assert (view(world).next_at, view(world).paused_at) == (None, world.now - 5 * HOUR_S)
    world.apply(ChangeSchedule(schedule=number, paused=False))
    assert look(world) == []
    assert 0 < (view(world).next_at or 0.0) - world.now <= HOUR_S


def test_a_run_by_hand_comes_besides_the_others_and_once_for_a_key(world: World) -> None:
    add(world)
    next_at = view(world).next_at
    by_hand = world.reader.manual_run(world.value("SELECT n FROM schedules"))
    assert by_hand is not None
    asked = start_of(by_hand, by_hand=True)
    assert isinstance(asked.submit, Submit)
    asked = msgspec.structs.replace(asked, submit=msgspec.structs.replace(asked.submit, idempotency_key="k"))
    job = world.apply(asked)
    assert world.apply(asked) == job
    refused = world.apply(start_of(by_hand, by_hand=True))
    assert (refused.code, view(world).next_at) == (RefusalCode.WRONG_STATUS, next_at)
    assert "hasn't ended" in refused.message


@pytest.mark.parametrize("how", ["by hand first", "due first", "one by one"])
def test_a_run_that_comes_while_another_is_submitted_takes_no_part_of_it(world: World, how: str) -> None:
    add(world, overlap=Overlap.ALLOW)
    number = world.value("SELECT n FROM schedules")
    world.apply(PutPart(schedule=number, part=1, submission=SUBMISSION))
    world.now += HOUR_S
    (due,), by_hand = world.reader.due_runs(world.now), world.reader.manual_run(number)
    assert by_hand is not None
    both = [start_of(by_hand, by_hand=True), start_of(due)]
    if how == "due first":
        assert world.apply_group(*reversed(both))[1].code == RefusalCode.WRONG_STATUS
        world.apply(start_of(due))
    elif how == "one by one":
        assert [world.apply(op) for op in both][1] is NotStarted.NOT_DUE
        third = world.reader.manual_run(number)
        assert third is not None
        assert world.apply(start_of(third, by_hand=True)).code == RefusalCode.WRONG_STATUS
    else:
        assert world.apply_group(*both)[1] is NotStarted.NOT_DUE
    while look(world):
        pass
    assert {job.total for job in world.reader.jobs("owner").items} == {2}


def test_what_cannot_be_started_is_told_until_a_run_starts(world: World) -> None:
    add(world)
    world.apply(Revoke(owner="owner", who="operator", why="gone"))
    world.now += HOUR_S
    (refused,) = look(world)
    assert refused.code == RefusalCode.KEY_REVOKED
    assert world.reader.failing_schedules() == [("owner", "hourly", "owner has no key any more")]
    for paused, failing in ((True, 0), (False, 1)):  # nobody has to mend what was paused
        world.apply(ChangeSchedule(schedule=world.value("SELECT n FROM schedules"), paused=paused))
        assert len(world.reader.failing_schedules()) == failing
    last = view(world).last_run
    assert last is not None
    assert (last.reason, last.detail, last.job) == ("key_revoked", "owner has no key any more", None)

    world.apply(PutKey(digest=b"other", role=Role.REQUESTER, owner="owner"))
    world.now += HOUR_S
    assert isinstance(look(world)[0], str)
    assert world.reader.failing_schedules() == []


def test_what_requests_carry_outlasts_each_run_and_is_kept_encrypted(world: World) -> None:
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
        )
        world.apply(start_of(run, submit=submit))
        (grant,) = world.poll(ALICE, want=1, partial=True).granted
        assert grant.task.request == options
        world.complete(ALICE, LeaseRef(grant.task.id, grant.fence))
        world.sweep()
        assert world.value("SELECT count(*) FROM job_requests") == 0


def test_a_run_whose_headers_were_changed_since_it_was_read_is_read_again(world: World) -> None:
    options = encode(RequestOptions(headers={"Authorization": "old"})).decode()
    add(world, request=("aa", options), overlap=Overlap.ALLOW)
    number = world.value("SELECT n FROM schedules")
    world.now += HOUR_S
    (run,), by_hand = world.reader.due_runs(world.now), world.reader.manual_run(number)
    assert by_hand is not None
    world.apply(ChangeSchedule(schedule=number, submission=SUBMISSION, request=("bb", options.replace("old", "new"))))

    def submit(digest: str) -> Submit:
        tasks = (new_task(spec={REQUEST_DIGEST_KEY: digest}),)
        return Submit(owner="owner", job=str(uuid_utils.uuid7()), job_named=False, name=None, tasks=tasks)

    assert world.apply(start_of(run, submit=submit("aa"))) is NotStarted.NOT_DUE
    assert world.apply(start_of(by_hand, submit=submit("aa"), by_hand=True)) is NotStarted.NOT_DUE
    (again,) = world.reader.due_runs(world.now)
    assert isinstance(world.apply(start_of(again, submit=submit("bb"))), str)
    (grant,) = world.poll(ALICE, want=1, partial=True).granted
    assert grant.task.request == RequestOptions(headers={"Authorization": "new"})


def test_a_name_is_taken_once_and_free_again_when_its_schedule_is_removed(world: World) -> None:
    add(world)
    assert add(world) is None  # the same: its answer was lost
    refused = add(world, cron="5 * * * *")
    assert refused is not None
    assert "there is a schedule hourly" in refused.message
    world.now += HOUR_S
    look(world)
    world.apply(RemoveSchedule(schedule=world.value("SELECT n FROM schedules")))
    assert world.reader.schedule("hourly", caller="owner", owner=None) is None
    assert world.value("SELECT (SELECT count(*) FROM schedule_parts) + (SELECT count(*) FROM schedule_runs)") == 0
    assert world.value("SELECT count(*) FROM jobs") == 1
    assert add(world, cron="5 * * * *") is None
