"""Job progress samples and the forecasts based on them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from itertools import pairwise

import pytest

from harness.ledger import ALICE, START, World, new_task
from rendezvous.ledger.cluster.roles import LeaderRole
from rendezvous.ledger.progress import SampleJobs
from rendezvous.ledger.sampler import sample_progress
from swarm.system.text.forecast import Forecast, Sample
from tests.rendezvous.ledger.cluster.test_cluster import opened, submission, until

JOB = "019505f5-5c00-7000-8000-000000000000"
STEP_S = 10.0


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    world.close()


def work(world: World, tasks: int) -> None:
    """Advance by one sampling step and complete this many tasks."""
    world.advance(STEP_S)
    for lease in world.claim(ALICE, tasks):
        world.complete(ALICE, lease)
    if tasks:
        world.apply(SampleJobs(jobs=(JOB, "019505f5-5c00-7000-8000-0000000000ff")))


def samples(world: World) -> list[Sample]:
    view = world.reader.job(JOB)
    assert view is not None
    return [sample._replace(at=sample.at - START) for sample in world.reader.samples(view, now=world.now)]


def test_forecast_survives_restart(world: World) -> None:
    world.submit(*(new_task() for _ in range(60)), job=JOB)
    for _ in range(6):
        work(world, 5)
    before = str(Forecast(samples(world)))
    world.core.close()
    world.open()

    assert before == str(Forecast(samples(world))) == "30 per minute, 46 s to 78 s left"


def test_idle_period_is_recorded(world: World) -> None:
    world.submit(*(new_task() for _ in range(20)), job=JOB)
    for tasks in (5, 0, 0, 0, 0, 5):
        work(world, tasks)
    world.advance(1.0)

    assert [sample[:3] for sample in samples(world)] == [
        (0, 0, 20),
        (10, 5, 20),
        (50, 5, 20),
        (60, 10, 20),
        (61, 10, 20),
    ]


def test_old_samples_are_thinned_out(world: World) -> None:
    world.submit(new_task(), job=JOB)
    for _ in range(400):
        world.now += STEP_S
        world.apply(SampleJobs(jobs=(JOB,)))

    times = [sample.at for sample in samples(world)]
    assert times[-50:-1] == [4_000 - STEP_S * step for step in reversed(range(49))], "recent samples are retained"
    assert len(times) < 200
    assert max(later - earlier for earlier, later in pairwise(times)) <= 4_000 / 16


async def test_one_root_samples_jobs_changed_by_either_root(postgres_database: str) -> None:
    async with opened(postgres_database, "one") as one, opened(postgres_database, "two") as two:
        samplers = [asyncio.create_task(sample_progress(ledger, every_s=0.05)) for ledger in (one, two)]
        await until(lambda: one.cluster.holds(LeaderRole.REAPER) != two.cluster.holds(LeaderRole.REAPER))
        for ledger in (one, two):
            await ledger.call(submission(new_task()))
        jobs = one.reader.jobs().items
        # One sample at creation, one stored sample, and the current state.
        await until(lambda: [len(two.reader.samples(job, now=two.now())) for job in jobs] == [3, 3])
        for task in samplers:
            task.cancel()
