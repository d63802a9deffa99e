"""Tests for the payment of pages that are compared between workers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import pytest

from harness.ledger import ALICE, BOB, CAROL, World, check_consistency, new_task
from harness.simulation.filters import look_at
from rendezvous.apps.crawler.policy.comparison import LAST_TASKS
from rendezvous.ledger.models.ops import UNFOLLOWED, Sweep
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.settings import LedgerSettings
from swarm.content.manifest import Look
from swarm.model import RefusalCode, Settle, Status
from swarm.stored_text import read_unverified_pages
from tests.rendezvous.ledger.money.test_allowances import check_charges
from tests.rendezvous.ledger.money.test_paid_refetches import PAYER, PAYMENTS, REWARD

pytestmark = pytest.mark.parametrize("settle", list(Settle))

PORTAL = look_at("https://site.test/", "Sign in")
PRODUCT = look_at("https://site.test/", "Jug", price="3.50")


@pytest.fixture
def world(database: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    monkeypatch.setattr("harness.ledger.NOOP", WorkerFacts(kinds=frozenset({"scrape"})))
    world = World(database, LedgerSettings(host_rate_per_s=0, payer=PAYER))
    for worker in (ALICE, BOB):
        world.poll(worker)
    yield world
    check_consistency(world)
    check_charges(world)
    world.close()


def submit(world: World, settle: Settle, pages: int, *, rewards: int) -> list[str]:
    tasks = [new_task(kind="scrape", reward_wei=REWARD) for _ in range(pages)]
    return world.submit(*tasks, settle=settle, budget_wei=rewards * REWARD)


def submit_large(world: World, settle: Settle, pages: int) -> None:
    """Submit the rest of a job that is too large for all of its failures to be checked."""
    task, *_ = submit(world, settle, pages, rewards=pages)
    others = [new_task(kind="scrape") for _ in range(LAST_TASKS)]
    world.cancel(*world.submit(*others, job=world.task(task).job, job_named=True))


def fetch_rest(world: World) -> None:
    while leases := world.claim(BOB):
        assert world.complete(BOB, leases[0]) is Status.COMPLETED


def count_rewards(world: World) -> Counter[str]:
    return Counter(payee for (payee,) in world.rows(PAYMENTS))


def test_first_fetch_is_paid_and_its_check_is_not(world: World, settle: Settle) -> None:
    (task,) = submit(world, settle, 1, rewards=1)

    for worker in (ALICE, BOB):
        (lease,) = world.claim(worker)
        assert world.complete(worker, lease, look=PRODUCT).code is RefusalCode.RESULT_HELD
        assert not world.claim(worker)
    assert "being compared" in world.task(task).detail
    assert world.complete(ALICE, *world.claim(ALICE), look=PRODUCT) is Status.COMPLETED

    assert count_rewards(world) == {ALICE.address: 1}
    assert world.task(task).detail is None


def test_refuted_fetch_is_not_paid(world: World, settle: Settle) -> None:
    submit(world, settle, 1, rewards=1)

    world.complete(ALICE, *world.claim(ALICE), look=PORTAL)
    world.complete(BOB, *world.claim(BOB), look=PRODUCT)
    assert not world.claim(ALICE)
    assert world.complete(BOB, *world.claim(BOB), look=PRODUCT) is Status.COMPLETED

    assert count_rewards(world) == {BOB.address: 1}


@pytest.mark.parametrize("reason", ["http_4xx", "robots", "bad_spec", "blocked"])
def test_page_is_not_lost_to_the_failure_of_its_check(world: World, settle: Settle, reason: str) -> None:
    submit(world, settle, 1, rewards=1)

    world.complete(ALICE, *world.claim(ALICE), look=PRODUCT)
    world.fail(BOB, *world.claim(BOB), reason)
    assert world.complete(ALICE, *world.claim(ALICE), look=PRODUCT) is Status.COMPLETED

    assert count_rewards(world) == {ALICE.address: 1}


def test_refuted_failures_are_replayed_and_paid_once(world: World, settle: Settle) -> None:
    submit_large(world, settle, 6)
    statuses = [world.fail(ALICE, lease, "http_4xx") for lease in world.claim(ALICE, 6)]
    assert set(statuses) == {Status.PENDING, Status.FAILED}

    fetch_rest(world)

    assert count_rewards(world) == {BOB.address: 6}


def test_failures_from_before_a_restart_are_repaired(world: World, settle: Settle) -> None:
    submit_large(world, settle, 9)
    for lease in world.claim(ALICE, 3):
        world.fail(ALICE, lease, "http_4xx")
    world.close()
    world.open()
    world.poll(BOB)
    world.fail(ALICE, *world.claim(ALICE), "http_4xx")

    fetch_rest(world)

    assert count_rewards(world) == {BOB.address: 9}


@pytest.mark.parametrize("failure", [{"reason": "opted_out"}, {"reason": "blocked", "retry_after_s": 30.0}])
def test_sites_refusal_is_not_checked_because_of_an_earlier_failure(world: World, settle: Settle, failure) -> None:
    task, *_ = submit(world, settle, 3, rewards=3)
    world.fail(ALICE, *world.claim(ALICE), "http_5xx")
    others = world.claim(CAROL, 2)
    world.now += 20
    world.apply(Sweep())
    status = world.fail(BOB, *world.claim(BOB), **failure)

    for lease in others:
        world.complete(CAROL, lease)

    assert world.task(task).status == status


def test_one_wrong_404_does_not_fail_a_page_that_is_gone(world: World, settle: Settle) -> None:
    gone = {"is_gone": True, "look": Look(excerpt="Not found")}
    kept, removed = submit(world, settle, 2, rewards=2)
    for lease in world.claim(ALICE, 2):
        world.complete(ALICE, lease, **gone)

    for worker in [BOB, ALICE] * 4:
        for lease in world.claim(worker):
            world.complete(worker, lease, **(gone if lease.task == removed else {}))

    assert [world.task(task).status for task in (kept, removed)] == [Status.COMPLETED] * 2
    assert [world.task(task).reason for task in (kept, removed)] == [None, "gone"]


@pytest.mark.parametrize("outcome", ["", ',"1f3a/"'])
def test_fetch_that_an_earlier_release_stored_is_no_rival(world: World, settle: Settle, outcome: str) -> None:
    (task,) = submit(world, settle, 1, rewards=1)
    with world.engine.begin() as connection:
        connection.exec_driver_sql(f"UPDATE tasks SET lost = '[[1,0.0,false,null,false,true{outcome}]]'")  # noqa: S608

    fetch_rest(world)

    assert (world.task(task).status, world.task(task).detail) == (Status.COMPLETED, None)


def test_wrong_refutation_makes_a_gap_but_loses_no_row(world: World, settle: Settle) -> None:
    stale, other = submit(world, settle, 2, rewards=2)
    for lease in world.claim(ALICE, 2):
        world.complete(ALICE, lease, look=PRODUCT)

    for worker in [BOB, ALICE] * 4:
        for lease in world.claim(worker):
            world.complete(worker, lease, look=None if (lease.task, worker) == (stale, BOB) else PRODUCT)

    assert [world.task(task).status for task in (stale, other)] == [Status.COMPLETED] * 2
    assert [count for count, _ in read_unverified_pages(world.task(other).detail)] == [1]


def test_start_page_whose_links_were_withheld_is_not_completed_by_a_spot_check(world: World, settle: Settle) -> None:
    submit(world, settle, 1, rewards=1)

    outcome = world.complete(ALICE, *world.claim(ALICE), look=PRODUCT, same_as=UNFOLLOWED, agreed=(1,))

    assert outcome.code is RefusalCode.RESULT_HELD
    assert world.claim(ALICE)


def test_replay_does_not_exceed_the_budget(world: World, settle: Settle) -> None:
    submit_large(world, settle, 9)
    leases = world.claim(ALICE, 9)
    failed = next(lease.task for lease in leases if world.fail(ALICE, lease, "http_4xx") is Status.FAILED)
    world.submit(new_task(kind="scrape", reward_wei=REWARD), job=world.task(failed).job, job_named=True)

    fetch_rest(world)

    assert world.task(failed).status == Status.FAILED
    assert count_rewards(world) == {BOB.address: 4}
