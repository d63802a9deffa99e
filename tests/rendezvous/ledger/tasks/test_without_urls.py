"""Scheduling of tasks without URLs."""

from __future__ import annotations

from collections.abc import Iterator

import attrs
import pytest

from harness.ledger import ALICE, BOB, FAST, World, check_consistency, facts, new_task
from rendezvous.ledger.policy.retry import FORGIVEN_LOSSES
from rendezvous.ledger.state.hosts import apply_default_rate_limit
from swarm.protocol.poll import ClaimLimits
from swarm.wire.workers import TaskFilter

LIMITED = attrs.evolve(FAST, host_rate_per_s=0.001, host_burst=1.0, swarm_rate_per_s=0.001, swarm_burst=1.0)


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database, LIMITED)
    yield world
    check_consistency(world)
    world.close()


def submit(world: World, count: int, **changes: object) -> list[str]:
    return world.submit(*(new_task(urls=(), host="", **changes) for _ in range(count)))


def test_no_limit_for_hosts_applies(world: World) -> None:
    world.submit(new_task(), new_task())
    assert len(world.claim(BOB, 2)) == 1
    tasks = submit(world, 40)
    apply_default_rate_limit(world.engine, LIMITED)
    restricted = facts(limits=ClaimLimits(per_host=1), filter=TaskFilter(allow_hosts=("other.test",)))

    assert world.reader.refusals(tasks[0], [(ALICE, restricted)], now=world.now) == [(ALICE, None)]
    assert [lease.task for lease in world.claim(ALICE, 50, facts=restricted)] == tasks
    assert [site.host for site in world.reader.active_sites(10)] == ["site.test"]


def test_blocked_tasks_do_not_exclude_their_worker(world: World) -> None:
    submit(world, 20)
    for lease in world.claim(ALICE, 10):
        world.fail(ALICE, lease, "blocked", retry_after_s=60.0)

    assert len(world.claim(ALICE, 10)) == 10


def test_retry_waits_about_a_second(world: World) -> None:
    (task,) = submit(world, 1)
    world.fail(ALICE, *world.claim(ALICE))

    assert 1.0 <= world.task(task).not_before - world.now <= 1.25


@pytest.mark.parametrize("restarts", [True, False])
def test_killed_workers_cost_no_attempt_at_first(world: World, restarts: bool) -> None:
    tasks = submit(world, 30, max_attempts=1)

    def kill(boot: int) -> None:
        if not restarts:
            world.advance(600.0)
        world.poll(ALICE, boot=f"boot-{boot + 1}")

    for boot in range(FORGIVEN_LOSSES + 1):
        assert {world.task(task).attempts for task in tasks} == {0}
        assert len(world.claim(ALICE, 50, partial=False, boot=f"boot-{boot}")) == 30
        kill(boot)

    # A task that keeps killing its workers must still fail.
    world.claim(ALICE, 50, partial=False, boot=f"boot-{FORGIVEN_LOSSES + 1}")
    kill(FORGIVEN_LOSSES + 1)
    assert world.task(tasks[0]).reason == "worker_lost"
    assert world.task(tasks[0]).status == "failed"
