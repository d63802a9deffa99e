"""Scheduling for workers whose owners restrict hosts and rewards."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from harness.ledger import ALICE, BOB, World, check_consistency, facts, new_task
from rendezvous.ledger.models.ops import PollResult
from rendezvous.ledger.policy.retry import PASSED_OVER_S
from rendezvous.ledger.tasks import scheduler
from swarm.model import Status
from swarm.wire.workers import TaskFilter


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


def filtered(**rules: Any) -> Any:
    return facts(filter=TaskFilter(**rules))


def hosts_of(result: PollResult) -> list[str]:
    return [grant.host for grant in result.granted]


@pytest.mark.parametrize("rules", [{"allow_hosts": ("a_b.test",)}, {"deny_hosts": ("other.test", "axb.test")}])
def test_accepted_hosts_are_found_behind_many_declined_ones(world: World, rules: dict[str, Any]) -> None:
    world.submit(*(new_task(host=f"h{number}.other.test") for number in range(30)), new_task(host="axb.test"))
    world.now += 1
    world.submit(new_task(host="a_b.test"), new_task(host="www.a_b.test:8080"))

    assert hosts_of(world.poll(ALICE, want=3, facts=filtered(**rules))) == ["a_b.test", "www.a_b.test:8080"]
    assert len(world.claim(BOB, 40)) == 31


def test_declined_host_is_not_granted_as_an_offer(world: World) -> None:
    task = world.submit_one()

    result = world.poll(ALICE, offers=(task,), explain=True, facts=filtered(deny_hosts=("site.test",)))

    assert result.refused[task].message == "site.test is excluded by --deny-host"
    assert world.transitions(task) == ["submitted"]


def test_underpaid_tasks_are_left_to_other_workers(world: World) -> None:
    tasks = world.submit(*(new_task() for _ in range(scheduler.MAX_PARKED + 1)))
    demanding = filtered(min_reward_wei="5")

    first, second = (world.poll(ALICE, want=1, facts=demanding) for _ in range(2))

    assert (first.granted, first.retry_after_s, first.at_limit) == ((), scheduler.PARKING_PAUSE_S, True)
    assert (second.granted, second.retry_after_s) == ((), None)
    assert [lease.task for lease in world.claim(BOB, 2)] == tasks[:2]


def test_each_minimum_reward_gets_the_tasks_that_meet_it(world: World) -> None:
    _, low, high = world.submit(*(new_task(reward_wei=reward) for reward in (4, 5, 9)))

    assert [lease.task for lease in world.claim(ALICE, 3, facts=filtered(min_reward_wei="9"))] == [high]
    assert [lease.task for lease in world.claim(BOB, 3, facts=filtered(min_reward_wei="5"))] == [low]


def test_worker_gets_no_tasks_of_a_job_that_it_has_left(world: World) -> None:
    left, other = world.submit_one(), world.submit_one()
    alice = filtered(left_jobs=(world.task(left).job,))

    assert [lease.task for lease in world.claim(ALICE, 2, facts=alice)] == [other]
    assert world.claim(ALICE, facts=alice) == []
    assert [lease.task for lease in world.claim(BOB)] == [left]


def test_task_with_a_declined_redirect_waits_for_another_worker(world: World) -> None:
    task = world.submit_one(max_attempts=1)

    assert world.fail(ALICE, world.claim(ALICE)[0], "worker_declined") is Status.PENDING
    assert world.claim(ALICE) == []
    world.advance(PASSED_OVER_S + 1)
    assert world.fail(ALICE, world.claim(ALICE)[0], "worker_declined") is Status.PENDING
    assert world.task(task).attempts == 0
    assert world.complete(BOB, world.claim(BOB)[0]) is Status.COMPLETED


@pytest.mark.parametrize("other", [filtered(deny_hosts=("site.test",)), facts(is_off_duty=True)])
def test_refused_address_does_not_wait_for_a_worker_that_would_not_try_it(world: World, other: Any) -> None:
    world.poll(BOB, facts=other)
    world.submit_one()

    assert world.fail(ALICE, world.claim(ALICE)[0], "address_refused") is Status.FAILED


def test_refused_address_goes_to_a_worker_that_allows_only_its_host(world: World) -> None:
    specialist = filtered(allow_hosts=("site.test",))
    world.poll(BOB, facts=specialist)
    world.submit_one()

    assert world.fail(ALICE, world.claim(ALICE)[0], "address_refused") is Status.PENDING
    result = world.poll(ALICE, want=1)
    assert (result.granted, result.at_limit) == ((), True)
    assert len(world.claim(BOB, facts=specialist)) == 1
