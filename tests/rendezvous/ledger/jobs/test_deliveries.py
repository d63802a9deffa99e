"""Tests for the deliveries of scheduled runs in the ledger."""

from __future__ import annotations

from typing import Any

from harness.ledger import ALICE, World
from rendezvous.ledger.jobs.deliveries import (
    FIRST_RETRY_S,
    LEASE_S,
    ClaimDelivery,
    Delivery,
    FinishDelivery,
    Redeliver,
    RenewDelivery,
)
from rendezvous.ledger.jobs.schedules import ChangeSchedule, PutPart, RemoveSchedule
from swarm.model import Refusal, RefusalCode
from swarm.protocol.deliveries import DeliveryState, DeliveryView, ScheduleOutput
from swarm.protocol.schedules import Overlap
from swarm.wire import encode
from tests.rendezvous.ledger.jobs.test_schedules import (
    HOUR_S,
    SUBMISSION,
    add,
    finish_job,
    runs_of,
    start_due_runs,
    start_op,
    view,
    world,
)

__all__ = ["world"]


def set_output(world: World, location: str, schedule: int = 1) -> None:
    world.apply(ChangeSchedule(schedule=schedule, output=encode(ScheduleOutput(location)).decode()))


def start(world: World) -> Any:
    world.now += HOUR_S
    return start_due_runs(world)[0]


def run(world: World) -> Any:
    job = start(world)
    finish_job(world)
    return job


def claim(world: World, job: int, lease: str = "a") -> Delivery | None:
    return world.apply(ClaimDelivery(job=job, lease=lease))


def finish(world: World, job: int, state: DeliveryState = DeliveryState.DELIVERED, lease: str = "a") -> None:
    outcome = DeliveryView(state=state, location="", rows=1 if state is DeliveryState.DELIVERED else None)
    world.apply(FinishDelivery(job=job, lease=lease, outcome=outcome))


def ready(world: World) -> list[int]:
    return world.reader.list_ready_deliveries(now=world.now, limit=10)


def test_one_root_at_a_time_delivers_a_finished_run(world: World) -> None:
    add(world)
    set_output(world, "/out/{time}.csv")
    job = start(world)
    assert claim(world, 1) is None
    finish_job(world)
    first, second = world.apply_group(ClaimDelivery(job=1, lease="a"), ClaimDelivery(job=1, lease="b"))
    assert (first.job, second) == (job, None)

    world.now += LEASE_S - 1
    assert world.apply(RenewDelivery(job=1, lease="a"))
    world.now += LEASE_S - 1
    assert ready(world) == []
    world.now += 1  # the first root has died
    assert claim(world, 1, "b") == first
    assert not world.apply(RenewDelivery(job=1, lease="a"))
    finish(world, 1, DeliveryState.WITHHELD, "a")
    finish(world, 1, DeliveryState.DELIVERED, "b")
    world.now += LEASE_S
    assert (ready(world), view(world).last_run.delivery.state) == ([], DeliveryState.DELIVERED)


def test_runs_of_one_day_get_distinct_names_even_in_a_new_schedule(world: World) -> None:
    names = []
    for schedule in (1, 2):
        add(world)
        set_output(world, "/out/{date}.csv", schedule)
        for _ in range(2):
            run(world)
            (job,) = ready(world)
            names.append(claim(world, job).output.location)
            finish(world, job)
        world.apply(RemoveSchedule(schedule=schedule))
    day = names[0].removesuffix(".csv")
    assert names == [f"{day}.csv", f"{day}_2.csv", f"{day}_3.csv", f"{day}_4.csv"]


def test_failed_delivery_keeps_its_job_and_goes_before_later_runs(world: World) -> None:
    add(world)
    set_output(world, "/out/latest.csv")
    first, _, _ = run(world), run(world), run(world)
    for delay_s in (FIRST_RETRY_S, 2 * FIRST_RETRY_S):
        assert claim(world, 1)
        assert claim(world, 2) is None
        finish(world, 1, DeliveryState.FAILED)
        world.now += delay_s - 1
        assert ready(world) == []
        world.now += 1
        assert ready(world) == [1]
    assert view(world).backlog == "delivery of 1 earlier run is failing"
    assert [problem.job for problem in world.reader.list_delivery_problems()] == [first]
    refusal = world.reader.prepare_deletion(first, None, who="", why="", now=world.now)
    assert "has not been written" in refusal.message

    set_output(world, "/other/latest.csv")
    assert claim(world, 1).output.location == "/other/latest.csv"
    finish(world, 1)
    assert (ready(world), world.reader.list_delivery_problems()) == ([2, 3], [])
    assert not isinstance(world.reader.prepare_deletion(first, None, who="", why="", now=world.now), Refusal)
    world.apply(ChangeSchedule(schedule=1, output=""))
    assert (ready(world), view(world).output) == ([], None)


def test_run_that_finishes_after_a_later_one_is_superseded(world: World) -> None:
    add(world, overlap=Overlap.ALLOW)
    set_output(world, "/out/latest.csv")
    start(world)
    start(world)
    older, newer = world.claim(ALICE, 2)
    world.complete(ALICE, newer)
    assert not claim(world, 2).is_superseded
    finish(world, 2)
    world.complete(ALICE, older)
    assert claim(world, 1).is_superseded


def test_run_waits_for_its_parts_and_reports_a_rejected_one(world: World) -> None:
    add(world)
    set_output(world, "/out/latest.csv")
    world.apply(PutPart(schedule=1, part=1, submission=SUBMISSION))
    run(world)
    assert ready(world) == []
    (rest,) = world.reader.due_runs(world.now)
    world.apply(start_op(rest, submit=Refusal(RefusalCode.ALLOWANCE_EXCEEDED, "spent")))
    assert claim(world, 1).is_truncated


def test_earlier_run_can_be_delivered_on_request(world: World) -> None:
    add(world)
    job = run(world)
    assert runs_of(world)[0].job.is_scheduled
    assert "has no output" in world.apply(Redeliver(schedule=1, job=job, force=False)).message
    set_output(world, "/out/{date}.csv")
    assert "is not a run" in world.apply(Redeliver(schedule=1, job="other", force=False)).message
    world.apply(Redeliver(schedule=1, job=job, force=False))
    first = claim(world, 1)
    finish(world, 1)
    world.apply(Redeliver(schedule=1, job=None, force=True))
    again = claim(world, 1)
    assert (again.output, again.is_forced) == (first.output, True)
