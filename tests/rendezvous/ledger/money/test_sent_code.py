"""Spot checks and payments of calls that bring their code."""

import pytest

from harness.ledger import ALICE, BOB, CAROL, DAVE, World, check_consistency
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import REPLACED, UNCONFIRMED, RefusalCode, Settle, Status
from tests.rendezvous.apps.functions.ledger.test_code_senders import ALLOW, DENY, accept_from, new_call
from tests.rendezvous.ledger.money.test_allowances import check_charges
from tests.rendezvous.ledger.money.test_checked_calls import WRONG, report, run
from tests.rendezvous.ledger.money.test_paid_refetches import PAYER, REWARD, both_modes, rewards, spent


class CodeWorld(World):
    """A ledger in which only the trusted worker refuses the requester's code."""

    def poll(self, worker, **fields):
        return super().poll(worker, facts=accept_from("other" if worker == DAVE else "owner"), **fields)


@pytest.fixture
def world(database):
    world = CodeWorld(database, LedgerSettings(payer=PAYER, trusted_workers=frozenset({DAVE.address})))
    world.apply(ALLOW)
    yield world
    check_consistency(world)
    check_charges(world)
    world.close()


def start(world, *workers, settle=Settle.CHANNEL):
    for worker in workers:
        world.poll(worker)
    call = new_call(reward_wei=REWARD)
    return world.submit(call, settle=settle, acceptance="spot-check", budget_wei=9 * REWARD)[0]


def test_spot_check_does_not_wait_for_a_worker_that_refuses_the_sender(world):
    task = start(world, ALICE, DAVE)
    assert run(world, ALICE) is Status.COMPLETED
    assert (world.task(task).reason, rewards(world)) == (UNCONFIRMED, {ALICE: 1})


def test_dispute_does_not_wait_for_a_trusted_worker_that_refuses_the_sender(world):
    start(world, ALICE, BOB, CAROL, DAVE)
    assert [run(world, ALICE, WRONG), run(world, BOB)] == [Status.PENDING] * 2
    assert run(world, CAROL) is Status.COMPLETED
    assert rewards(world) == {BOB: 1, CAROL: 1}


@both_modes
@pytest.mark.parametrize("is_swept", [False, True])
def test_denied_call_pays_none_of_its_runs(world, settle, is_swept):
    task = start(world, ALICE, BOB, settle=settle)
    assert run(world, ALICE) is Status.PENDING
    (lease,) = world.claim(BOB)
    world.apply(DENY)
    if is_swept:
        world.sweep()
    assert report(world, BOB, lease) is RefusalCode.WRONG_STATUS
    assert (world.task(task).reason, rewards(world), spent(world)) == ("code_denied", {}, 0)


@both_modes
def test_cancelled_call_is_not_paid_after_a_denial(world, settle):
    task = start(world, ALICE, settle=settle)
    (lease,) = world.claim(ALICE)
    world.cancel(task)
    world.apply(DENY)
    assert report(world, ALICE, lease) is RefusalCode.WRONG_STATUS
    assert rewards(world) == {}


def test_a_result_in_flight_is_paid_but_stays_replaced(world):
    options = {"job": "pool", "settle": Settle.CHANNEL, "budget_wei": 9 * REWARD}
    (task,) = world.submit(new_call(reward_wei=REWARD), **options)
    (lease,) = world.claim(ALICE)
    replacement = new_call(reward_wei=REWARD, spec={"function": "words.count", "replaces": task})
    world.submit(replacement, job_named=True, **options)

    assert report(world, ALICE, lease) is Status.COMPLETED
    assert (world.task(task).reason, rewards(world)) == (REPLACED, {ALICE: 1})
