"""Protective rules under ordinary input, with default settings."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.ledger import ALICE, BOB, NOOP, START, World, check_consistency, new_task
from rendezvous.ledger.policy.quarantine import MAX_BLOCKING_HOSTS
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import Status


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    world = World(tmp_path / "ledger.sqlite", LedgerSettings())
    yield world
    check_consistency(world)
    world.close()


@pytest.mark.slow
def test_short_rate_limits_slow_a_site_down_and_lose_no_page(world: World) -> None:
    tasks = world.submit(*(new_task() for _ in range(40)))
    requested_at: list[float] = []
    while world.now < START + 120:
        for lease in world.claim(ALICE):
            requested_at.append(world.now)
            if len(requested_at) % 10:
                world.complete(ALICE, lease)
            else:
                world.fail(ALICE, lease, "blocked", retry_after_s=2.0)
        world.advance(0.5)

    assert {world.task(task).status for task in tasks} == {Status.COMPLETED}
    assert requested_at[10] - requested_at[9] == 2.0
    assert requested_at[29] - requested_at[20] > requested_at[19] - requested_at[10] > 9


def test_a_rate_limit_slows_the_host_once_for_all_requests_in_flight(world: World) -> None:
    world.submit(*(new_task() for _ in range(3)))
    (first,), burst = world.claim(ALICE), world.claim(BOB, 2)
    world.fail(ALICE, first, "blocked", retry_after_s=2.0)
    assert world.value("SELECT share FROM hosts") == 0.75

    for lease in burst:
        world.fail(BOB, lease, "blocked", retry_after_s=2.0)
    assert world.value("SELECT share FROM hosts") == 0.75


def test_retries_of_one_challenged_page_cause_no_quarantine(world: World) -> None:
    task = world.submit_one()
    for _ in range(3):
        world.fail(ALICE, world.claim(ALICE)[0], "blocked")
        world.advance(61.0)

    assert world.task(task).status == Status.FAILED
    assert world.reader.quarantines(now=world.now) == []


def test_challenged_pages_among_good_ones_cause_no_quarantine(world: World) -> None:
    world.submit(*(new_task() for _ in range(8)))
    for _ in range(4):
        world.fail(ALICE, world.claim(ALICE)[0], "blocked")
        world.advance(61.0)
        world.complete(ALICE, world.claim(ALICE)[0])

    assert world.reader.quarantines(now=world.now) == []


def test_a_site_that_blocks_every_page_stops_with_the_url_and_the_wait(world: World) -> None:
    tasks = world.submit(*(new_task() for _ in range(5)))
    for number in range(3):
        world.advance(61.0)
        world.fail(ALICE, world.claim(ALICE)[0], "blocked", detail=f"https://site.test/{number} answered 403")

    ((_, refusal),) = world.reader.refusals(tasks[-1], [(ALICE, NOOP)], now=world.now)
    assert refusal is not None
    assert "https://site.test/2" in refusal.message
    assert "1800 s" in refusal.message
    assert Status.FAILED not in {world.task(task).status for task in tasks}


@pytest.mark.slow
@pytest.mark.parametrize(("other_hosts", "continues"), [(MAX_BLOCKING_HOSTS, True), (10, False)])
def test_a_worker_is_stopped_only_if_most_hosts_block_it(world: World, other_hosts: int, continues: bool) -> None:
    world.submit(*(new_task(host=f"site{number}.test") for number in range(MAX_BLOCKING_HOSTS + other_hosts)))
    for _ in range(MAX_BLOCKING_HOSTS):
        world.fail(ALICE, world.claim(ALICE)[0], "blocked")

    assert bool(world.claim(ALICE)) is continues


def test_untried_pages_come_before_retries(world: World) -> None:
    dead, live = world.submit(new_task(host="dead.test"), new_task(host="live.test", priority=4))
    world.fail(ALICE, world.claim(ALICE)[0], "timeout")
    world.advance(20.0)

    assert [lease.task for lease in world.claim(ALICE, 2)] == [live, dead]


def test_a_task_without_a_route_goes_to_another_worker_and_fails_if_none_has_one(world: World) -> None:
    world.poll(BOB)
    task = world.submit_one(max_attempts=1)

    assert world.fail(ALICE, world.claim(ALICE)[0], "no_route") is Status.PENDING
    assert world.claim(ALICE) == []
    assert world.fail(BOB, world.claim(BOB)[0], "no_route") is Status.FAILED
    assert world.task(task).reason == "no_route"


def test_a_refused_address_goes_to_each_other_worker_before_it_fails(world: World) -> None:
    world.poll(BOB)
    task = world.submit_one(max_attempts=1)

    assert world.fail(ALICE, world.claim(ALICE)[0], "address_refused") is Status.PENDING
    assert world.task(task).attempts == 0
    assert world.claim(ALICE) == []
    assert world.fail(BOB, world.claim(BOB)[0], "address_refused") is Status.FAILED
    assert BOB.address in (world.task(task).detail or "")
