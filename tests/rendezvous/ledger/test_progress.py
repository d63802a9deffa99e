"""How far jobs were at times: their rate and their end, the same after a restart."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from itertools import pairwise

import pytest

from rendezvous.ledger.cluster.election import LeaderRole
from rendezvous.ledger.progress import SampleJobs
from rendezvous.sampler import sample_progress
from swarm.forecast import Forecast, Sample
from tests.rendezvous.ledger.test_cluster import opened, submission, until
from tests.rendezvous.ledger_harness import ALICE, START, World, new_task

JOB = "019505f5-5c00-7000-8000-000000000000"
STEP_S = 10.0


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    world.close()


def work(world: World, tasks: int) -> None:
    """Ten seconds in which so many tasks end."""
    world.advance(STEP_S)
    for lease in world.claim(ALICE, tasks):
        world.complete(ALICE, lease)
    if tasks:
        world.apply(SampleJobs(jobs=(JOB, "019505f5-5c00-7000-8000-0000000000ff")))


def samples(world: World) -> list[Sample]:
    view = world.reader.job(JOB)
    assert view is not None
    return [sample._replace(at=sample.at - START) for sample in world.reader.samples(view, now=world.now)]


def test_a_job_has_its_rate_and_its_end_after_a_restart(world: World) -> None:
    world.submit(*(new_task() for _ in range(60)), job=JOB)
    for _ in range(6):
        work(world, 5)
    before = str(Forecast(samples(world)))
    world.core.close()
    world.open()

    assert before == str(Forecast(samples(world))) == "30 a minute, 46 s to 78 s left"


def test_a_job_that_stood_still_is_known_to_have_done_so(world: World) -> None:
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


def test_of_a_long_job_few_looks_are_kept(world: World) -> None:
    world.submit(new_task(), job=JOB)
    for _ in range(400):
        world.now += STEP_S
        world.apply(SampleJobs(jobs=(JOB,)))

    found = [sample.at for sample in samples(world)]
    assert found[-50:-1] == [4_000 - STEP_S * step for step in reversed(range(49))], "the latest are all there"
    assert len(found) < 200
    assert max(later - earlier for earlier, later in pairwise(found)) <= 4_000 / 16


async def test_one_of_two_roots_looks_at_the_jobs_that_either_of_them_changes(postgres_database: str) -> None:
    async with opened(postgres_database, "one") as one, opened(postgres_database, "two") as two:
        following = [asyncio.create_task(sample_progress(ledger, every_s=0.05)) for ledger in (one, two)]
        await until(lambda: one.cluster.holds(LeaderRole.REAPER) != two.cluster.holds(LeaderRole.REAPER))
        for ledger in (one, two):
            await ledger.call(submission(new_task()))
        jobs = one.reader.jobs().items
        # As it was made, as it was looked at, and as it is now.
        await until(lambda: [len(two.reader.samples(job, now=two.now())) for job in jobs] == [3, 3])
        for task in following:
            task.cancel()
