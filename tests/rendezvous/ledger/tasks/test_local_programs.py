"""Scheduling in a local swarm that several programs share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest
import uuid_utils

from harness.ledger import ALICE, BOB, FAST, World, check_consistency, new_task
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import SetHostPace
from rendezvous.ledger.policy.programs import LocalProgram, LocalPrograms
from rendezvous.ledger.policy.rate_limit import HOST_BURST

TASKS = 20


@pytest.fixture
def programs() -> LocalPrograms:
    return LocalPrograms(are_separated=True)


@pytest.fixture
def world(tmp_path: Path, programs: LocalPrograms) -> Iterator[World]:
    world = World(tmp_path / "ledger.sqlite", attrs.evolve(FAST, programs=programs))
    yield world
    check_consistency(world)
    world.close()


def join(world: World, programs: LocalPrograms, worker: WorkerRef, *, host: str, rate_per_s: float = 0) -> set[str]:
    """Add a program with one job, and return the job's tasks."""
    job = str(uuid_utils.uuid7())
    programs.connected += (LocalProgram(workers=(worker.address,), rate_per_s=rate_per_s, jobs={job}),)
    return set(world.submit(*(new_task(host=host) for _ in range(TASKS)), job=job))


def claim(world: World, worker: WorkerRef, want: int = 100) -> set[str]:
    return {lease.task for lease in world.claim(worker, want)}


def test_worker_gets_only_the_tasks_of_its_program(world: World, programs: LocalPrograms) -> None:
    first = join(world, programs, ALICE, host="a.test")
    second = join(world, programs, BOB, host="a.test")

    assert not world.poll(BOB, offers=tuple(first)).granted
    assert claim(world, BOB) == second
    assert claim(world, ALICE) == first


def test_job_waits_after_its_program_has_left_until_another_claims_it(world: World, programs: LocalPrograms) -> None:
    first = join(world, programs, ALICE, host="a.test")
    second = join(world, programs, BOB, host="b.test")
    leaver, stayer = programs.connected
    (job,) = leaver.jobs
    assert not programs.claim(stayer, job)
    programs.connected = (stayer,)

    assert claim(world, BOB) == second
    assert not programs.is_running(job)
    assert programs.claim(stayer, job)
    assert claim(world, BOB) == first


@pytest.mark.parametrize(("host", "granted"), [("a.test", HOST_BURST - 1), ("b.test", TASKS)])
def test_programs_share_the_lower_rate_limit_of_a_common_host(
    world: World, programs: LocalPrograms, host: str, granted: int
) -> None:
    join(world, programs, ALICE, host="a.test", rate_per_s=1)
    join(world, programs, BOB, host=host)

    assert len(claim(world, ALICE, 1)) == 1
    assert len(claim(world, BOB)) == granted
    programs.connected = programs.connected[1:]
    world.now += 1
    assert len(claim(world, BOB)) == TASKS - granted


def test_lowest_of_a_crawl_delay_and_the_rate_limits_applies(world: World, programs: LocalPrograms) -> None:
    def measure_interval(worker: WorkerRef) -> float:
        """Finish a task, and return the time until the next one is granted."""
        world.now += 10
        world.complete(worker, *world.claim(worker, 1))
        started = world.now
        while not (leases := world.claim(worker, 1)):
            world.now += 0.25
        world.complete(worker, *leases)
        return world.now - started

    crawl_delay = SetHostPace(host="a.test", rate_per_s=2.0, burst=1.0, one_at_a_time=True)
    join(world, programs, BOB, host="a.test", rate_per_s=10)
    world.apply(crawl_delay)
    assert measure_interval(BOB) == 0.5

    join(world, programs, ALICE, host="a.test", rate_per_s=0.2)
    assert measure_interval(ALICE) == 5
    world.apply(crawl_delay)
    assert measure_interval(BOB) == measure_interval(ALICE) == 5

    programs.connected = programs.connected[:1]
    assert measure_interval(BOB) == 0.5
