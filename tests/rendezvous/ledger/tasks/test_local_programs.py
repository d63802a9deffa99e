"""Scheduling in a local swarm that several programs share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest
import uuid_utils

from rendezvous.ledger.models.base import WorkerRef
from rendezvous.policy.programs import LocalProgram, LocalPrograms
from rendezvous.policy.rate_limit import HOST_BURST
from tests.rendezvous.ledger_harness import ALICE, BOB, FAST, World, check_consistency, new_task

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
    programs.connected = (stayer,)

    assert claim(world, BOB) == second
    stayer.jobs.update(leaver.jobs)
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
