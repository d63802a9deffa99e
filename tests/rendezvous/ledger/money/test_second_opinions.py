"""Tests for the payment of pages that move away from a filtered or broken worker."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import pytest

from harness.ledger import ALICE, BOB, World, check_consistency, new_task
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.settings import LedgerSettings
from swarm.content.manifest import Look
from swarm.model import RefusalCode, Settle, Status
from tests.rendezvous.ledger.money.test_allowances import check_charges
from tests.rendezvous.ledger.money.test_paid_refetches import PAYER, PAYMENTS, REWARD

pytestmark = pytest.mark.parametrize("settle", list(Settle))

PORTAL = Look("portal", "sign in")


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


def fetch_rest(world: World) -> None:
    while leases := world.claim(BOB):
        assert world.complete(BOB, leases[0], look=Look("file")) is Status.COMPLETED


def count_rewards(world: World) -> Counter[str]:
    return Counter(payee for (payee,) in world.rows(PAYMENTS))


def test_portal_page_waits_for_a_sibling_and_then_moves_unpaid(world: World, settle: Settle) -> None:
    submit(world, settle, 3, rewards=3)
    (lease,) = world.claim(ALICE)

    assert world.complete(ALICE, lease, look=PORTAL).code is RefusalCode.RESULT_HELD
    fetch_rest(world)
    assert world.complete(ALICE, lease, look=PORTAL).code is RefusalCode.RESULT_DOUBTED
    assert not world.claim(ALICE)
    fetch_rest(world)

    assert count_rewards(world) == {BOB.address: 3}


def test_result_without_a_look_does_not_prove_its_worker(world: World, settle: Settle) -> None:
    submit(world, settle, 3, rewards=3)
    first, second = world.claim(ALICE, 2)
    (third,) = world.claim(BOB)
    assert world.complete(BOB, third) is Status.COMPLETED
    assert world.complete(ALICE, first, look=PORTAL).code is RefusalCode.RESULT_HELD
    assert world.complete(ALICE, second, look=PORTAL).code is RefusalCode.RESULT_DOUBTED
    (opinion,) = world.claim(BOB)

    world.complete(BOB, opinion, look=Look("filter", "blocked"))

    assert not world.rows("SELECT 1 FROM tasks WHERE status = 'completed' AND lost IS NOT NULL AND detail IS NULL")


def test_refuted_failures_are_replayed_and_paid_once(world: World, settle: Settle) -> None:
    submit(world, settle, 4, rewards=4)
    for lease in world.claim(ALICE, 3):
        assert world.fail(ALICE, lease, "http_4xx") is Status.FAILED

    fetch_rest(world)

    assert count_rewards(world) == {BOB.address: 4}


def test_replay_does_not_exceed_the_budget(world: World, settle: Settle) -> None:
    failed, _ = submit(world, settle, 2, rewards=2)
    (lease,) = world.claim(ALICE)
    world.fail(ALICE, lease, "http_4xx")
    world.submit(new_task(kind="scrape", reward_wei=REWARD), job=world.task(failed).job, job_named=True)

    fetch_rest(world)

    assert world.task(failed).status == Status.FAILED
    assert count_rewards(world) == {BOB.address: 2}
