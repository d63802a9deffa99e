"""Tests of the decisions on spot-checked function calls, and of their payment."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from harness.ledger import ALICE, BOB, CAROL, DAVE, World, check_consistency, facts, new_task
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import PollResult
from rendezvous.ledger.settings import LedgerSettings
from swarm.content.manifest import ContentRef
from swarm.ipfs.cid import raw_cid
from swarm.model import UNCONFIRMED, Reason, Refusal, Settle, Status
from tests.rendezvous.ledger.money.test_allowances import check_charges
from tests.rendezvous.ledger.money.test_paid_refetches import PAYER, REWARD, both_modes, rewards, spent

KIND = "fn.words.count"
FACTS = facts(kinds=frozenset({KIND, "fn.words.split"}))
RIGHT, WRONG = "right", "wrong"
NO_FUNDS = "the budget, allowance, wallet or gas limit does not cover another run"
PENDING, COMPLETED = Status.PENDING, Status.COMPLETED


class FunctionWorld(World):
    """A ledger whose workers have the functions."""

    def poll(self, worker: WorkerRef, **fields: Any) -> PollResult:
        return super().poll(worker, facts=FACTS, **fields)


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = FunctionWorld(database, LedgerSettings(payer=PAYER, trusted_workers=frozenset({DAVE.address})))
    yield world
    check_consistency(world)
    check_charges(world)
    world.close()


def start(world: World, *workers: WorkerRef, settle: Settle = Settle.CHANNEL, calls: int = 1, funds: int = 999) -> str:
    """Start workers and submit calls. Return the first call."""
    for worker in workers:
        world.poll(worker)
    tasks = [new_task(kind=KIND, urls=(), host="", reward_wei=REWARD) for _ in range(calls)]
    return world.submit(*tasks, settle=settle, acceptance="spot-check", budget_wei=funds * REWARD)[0]


def report(world: World, worker: WorkerRef, lease: Any, value: str = RIGHT, **fields: Any) -> Any:
    result = raw_cid(bytes(lease.fence))
    outcome = world.complete(worker, lease, result, call_record=ContentRef(result, 1), call_digest=value, **fields)
    return outcome.code if isinstance(outcome, Refusal) else outcome


def run(world: World, worker: WorkerRef, value: str = RIGHT, **fields: Any) -> Any:
    return report(world, worker, *world.claim(worker), value, **fields)


def raise_error(world: World, worker: WorkerRef) -> Any:
    return world.fail(worker, *world.claim(worker), reason="bad_spec", detail="ValueError")


def streaks(world: World) -> list[int]:
    return [streak or 0 for (streak,) in world.rows("SELECT found_right FROM workers ORDER BY n")]


@both_modes
def test_both_runs_are_paid_if_they_agree(world: World, settle: Settle) -> None:
    task = start(world, ALICE, BOB, settle=settle)
    assert run(world, ALICE) is PENDING
    assert world.claim(ALICE) == []
    assert run(world, BOB) is COMPLETED
    assert (rewards(world), spent(world), world.task(task).reason) == ({ALICE: 1, BOB: 1}, 2, None)


@both_modes
@pytest.mark.parametrize("values", [(WRONG, RIGHT), (RIGHT, WRONG)])
def test_outvoted_result_is_never_paid(world: World, settle: Settle, values: tuple[str, str]) -> None:
    start(world, ALICE, BOB, CAROL, settle=settle)
    assert [run(world, ALICE, values[0]), run(world, BOB, values[1]), run(world, CAROL)] == [
        PENDING,
        PENDING,
        COMPLETED,
    ]
    honest = ALICE if values[0] == RIGHT else BOB
    assert (rewards(world), spent(world)) == ({honest: 1, CAROL: 1}, 2)
    assert sorted(streaks(world)) == [-10, 1, 1]


@both_modes
def test_late_result_is_checked_and_paid_like_any_other(world: World, settle: Settle) -> None:
    task = start(world, ALICE, settle=settle)
    (lease,) = world.claim(ALICE)
    world.advance(3600.0)
    assert list(world.reader.spot_check_tasks(ALICE, [task])[1]) == [task]
    world.poll(BOB)
    assert report(world, ALICE, lease) is PENDING
    assert report(world, ALICE, lease, WRONG) == "lease_expired"
    assert run(world, BOB) is COMPLETED
    assert (rewards(world), spent(world)) == ({ALICE: 1, BOB: 1}, 2)


@both_modes
def test_malformed_result_is_not_paid(world: World, settle: Settle) -> None:
    start(world, ALICE, settle=settle)
    assert world.complete(ALICE, *world.claim(ALICE)).code == "result_refuted"
    assert rewards(world) == {}


def test_only_worker_is_paid_once_and_earns_no_trust(world: World) -> None:
    task = start(world, ALICE)
    assert run(world, ALICE) is COMPLETED
    assert (world.task(task).reason, rewards(world), streaks(world)) == (UNCONFIRMED, {ALICE: 1}, [0])


@both_modes
@pytest.mark.parametrize(
    ("workers", "funds", "cause"),
    [
        ((ALICE, BOB), 9, "no other worker was available"),
        ((ALICE, BOB, CAROL), 9, "the function may not be deterministic"),
        ((ALICE, BOB, CAROL), 2, NO_FUNDS),
    ],
)
def test_call_without_a_majority_fails(
    world: World, settle: Settle, workers: tuple[WorkerRef, ...], funds: int, cause: str
) -> None:
    task = start(world, *workers, settle=settle, funds=funds)
    outcomes = [run(world, worker, worker.address) for worker in workers[:funds]]
    assert outcomes[-1] == "result_refuted"
    view = world.task(task)
    assert (view.status, view.reason, view.result) == (Status.FAILED, Reason.DISPUTED, None)
    assert cause in (view.detail or "")
    assert (rewards(world), spent(world), set(streaks(world))) == ({}, 0, {0})


@both_modes
def test_retry_of_a_disputed_call_pays_only_the_new_runs(world: World, settle: Settle) -> None:
    task = start(world, ALICE, BOB, settle=settle)
    assert [run(world, ALICE), run(world, BOB, WRONG)] == [PENDING, "result_refuted"]
    world.replay(task)
    assert [run(world, BOB), run(world, ALICE)] == [PENDING, COMPLETED]
    assert (rewards(world), spent(world)) == ({ALICE: 1, BOB: 1}, 2)


def test_trusted_worker_does_not_settle_its_own_dispute(world: World) -> None:
    start(world, ALICE, BOB, DAVE)
    assert [run(world, ALICE), run(world, DAVE, WRONG)] == [PENDING] * 2
    assert world.claim(DAVE) == []
    assert run(world, BOB) is COMPLETED
    assert rewards(world) == {ALICE: 1, BOB: 1}


def test_call_is_accepted_unchecked_when_the_funds_are_spent(world: World) -> None:
    start(world, ALICE, BOB, CAROL, calls=2, funds=4)
    for worker, value in ((ALICE, WRONG), (BOB, RIGHT)):  # the dispute takes the funds that were left for checks
        run(world, worker, value)
    (lease,) = world.claim(ALICE)
    assert report(world, ALICE, lease) is COMPLETED
    view = world.task(lease.task)
    assert view.reason == UNCONFIRMED
    assert view.detail == f"the result was not checked: {NO_FUNDS}"
    assert spent(world) == 4


def test_exception_that_another_worker_confirms_fails_the_call_unpaid(world: World) -> None:
    task = start(world, ALICE, BOB, CAROL)
    assert (raise_error(world, ALICE), world.claim(ALICE)) == (PENDING, [])
    assert raise_error(world, BOB) is Status.FAILED
    assert (rewards(world), spent(world), world.task(task).attempts) == ({}, 0, 1)


@both_modes
def test_exception_is_outvoted_by_two_results(world: World, settle: Settle) -> None:
    start(world, ALICE, BOB, CAROL, settle=settle, calls=2)
    assert [run(world, ALICE), run(world, BOB), raise_error(world, ALICE)] == [PENDING, COMPLETED, PENDING]
    assert (run(world, BOB), world.claim(ALICE), run(world, CAROL)) == (PENDING, [], COMPLETED)
    assert (rewards(world), streaks(world)[0]) == ({ALICE: 1, BOB: 2, CAROL: 1}, 0)


def test_result_does_not_outvote_two_exceptions(world: World) -> None:
    start(world, ALICE, BOB, CAROL, DAVE)
    assert [raise_error(world, ALICE), run(world, BOB), raise_error(world, CAROL)] == [PENDING, PENDING, Status.FAILED]
    assert (rewards(world), spent(world)) == ({}, 0)


def test_exceptions_of_a_proven_worker_are_sampled(world: World) -> None:
    start(world, ALICE, BOB, calls=4)
    with world.engine.begin() as connection:
        connection.exec_driver_sql("UPDATE workers SET found_right = 1000")
    assert [raise_error(world, ALICE) for _ in range(4)] == [Status.FAILED] * 4


def test_third_worker_decides_between_a_result_and_an_exception(world: World) -> None:
    start(world, ALICE, BOB, CAROL)
    assert [run(world, ALICE), raise_error(world, BOB), run(world, CAROL)] == [PENDING, PENDING, COMPLETED]
    assert (rewards(world), spent(world)) == ({ALICE: 1, CAROL: 1}, 2)


@pytest.mark.parametrize("others", [(BOB,), (BOB, CAROL, DAVE)])
def test_exception_stands_unless_another_worker_confirms_the_result(world: World, others: tuple[WorkerRef]) -> None:
    start(world, ALICE, *others, calls=2)
    assert [run(world, ALICE), run(world, BOB), run(world, ALICE, WRONG)] == [PENDING, COMPLETED, PENDING]
    assert [raise_error(world, worker) for worker in others[:2]][-1] is Status.FAILED
    assert (rewards(world), streaks(world)[0]) == ({ALICE: 1, BOB: 1}, 0)


@pytest.mark.parametrize("worker", [ALICE, DAVE], ids=["untrusted", "trusted"])
@pytest.mark.parametrize(("value", "reason", "paid"), [(RIGHT, UNCONFIRMED, 1), (WRONG, Reason.DISPUTED, 0)])
def test_worker_that_is_left_alone_cannot_confirm_itself(
    world: World, worker: WorkerRef, value: str, reason: str, paid: int
) -> None:
    task = start(world, worker, BOB)
    run(world, worker)
    world.advance(60)  # Bob leaves
    run(world, worker, value)
    assert (world.task(task).reason, spent(world), streaks(world)) == (reason, paid, [0, 0])


def lose_lease_of_bob(world: World) -> None:
    world.claim(BOB)
    world.now = world.value("SELECT lease_until FROM tasks") + 1
    world.sweep()
    for worker in (BOB, CAROL):
        world.poll(worker)


def test_lost_lease_does_not_let_a_worker_confirm_itself(world: World) -> None:
    start(world, ALICE, BOB, CAROL)
    run(world, ALICE, WRONG)
    lose_lease_of_bob(world)
    assert world.claim(ALICE) == []
    assert [run(world, CAROL), run(world, BOB)] == [PENDING, COMPLETED]
    assert rewards(world) == {BOB: 1, CAROL: 1}


def test_trusted_worker_cannot_confirm_its_own_undisputed_result(world: World) -> None:
    start(world, DAVE, BOB, CAROL)
    run(world, DAVE)
    lose_lease_of_bob(world)
    assert (world.claim(DAVE), run(world, CAROL)) == ([], COMPLETED)
    assert rewards(world) == {DAVE: 1, CAROL: 1}


@both_modes
def test_cancelling_a_disputed_call_pays_neither_result(world: World, settle: Settle) -> None:
    task = start(world, ALICE, BOB, CAROL, settle=settle)
    assert [run(world, ALICE), run(world, BOB, WRONG)] == [PENDING, PENDING]
    world.cancel(task)
    assert (rewards(world), spent(world)) == ({}, 0)


def test_disputed_result_does_not_complete_a_cancelled_call(world: World) -> None:
    task = start(world, ALICE, BOB, CAROL)
    run(world, ALICE)
    (lease,) = world.claim(BOB)
    world.cancel(task)
    assert report(world, BOB, lease, WRONG) == "result_refuted"
    assert (world.task(task).status, rewards(world)) == (Status.CANCELLED, {ALICE: 1})


def test_claim_of_an_earlier_payment_does_not_settle_a_dispute(world: World) -> None:
    task = start(world, ALICE, BOB, CAROL)
    run(world, ALICE)
    run(world, BOB, WRONG, accepted=True)
    assert world.task(task).reason == Reason.DISPUTED


@pytest.mark.slow
def test_function_with_random_results_gets_nobody_excluded(world: World) -> None:
    workers = [ALICE, BOB, CAROL]
    start(world, *workers, calls=45)
    for number in range(45):
        for worker, value in zip(workers[number % 3 :] + workers, (WRONG, RIGHT, RIGHT), strict=False):
            run(world, worker, value)
    assert rewards(world) == dict.fromkeys(workers, 30)
    assert world.reader.quarantines(now=world.now) == []
