"""What looks at results mean in the ledger: who is paid, who runs a task again, and who gets no more work."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LeaseRef, RemoveWorker, TakeTurn
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.money.ops import IntentKind
from rendezvous.policy.leases import FIRST_LEASE_S
from rendezvous.policy.spot_checks import BAN_S, WINDOW_S
from swarm.model import Refusal, RefusalCode, Settle, Status
from tests.rendezvous.ledger_harness import ALICE, BOB, CAROL, CID, NOOP, OTHER_CID, World, check_consistency, new_task

PAYER = "0x" + "9" * 40
REWARD = 10**15
VIEW = {"title": "a"}


@pytest.fixture
def world(database: str) -> Iterator[World]:
    made = World(database, LedgerSettings(host_rate_per_s=0, payer=PAYER))
    for worker in (ALICE, BOB, CAROL):
        made.apply(TakeTurn(worker=worker, boot="boot", facts=NOOP))
    yield made
    check_consistency(made)
    made.close()


def claim(world: World, worker: WorkerRef) -> LeaseRef:
    (lease,) = world.claim(worker, boot="boot")
    return lease


@pytest.mark.parametrize("settle", list(Settle))
def test_a_task_is_paid_once_to_who_first_saw_the_page_that_a_second_worker_saw(world: World, settle: Settle) -> None:
    (task,) = world.submit(new_task(reward_wei=REWARD), settle=settle, acceptance="spot-check")
    refused = world.complete(ALICE, claim(world, ALICE), refuted="title is another one")
    assert isinstance(refused, Refusal)
    assert refused.code is RefusalCode.RESULT_REFUTED
    first = claim(world, BOB)
    assert world.complete(BOB, first, is_right=True, waits=VIEW) is Status.PENDING
    _, asked = world.reader.spot_check_tasks(CAROL, [task])
    assert asked == {}  # nobody holds it
    last = claim(world, CAROL)
    _, asked = world.reader.spot_check_tasks(CAROL, [task])
    assert asked[task].previous == [(first.fence, BOB.address, VIEW)]
    assert world.complete(CAROL, last, OTHER_CID, is_right=True, agreed=(first.fence,)) is Status.PENDING
    view = world.task(task)
    assert (view.status, view.assignee, view.result) == (Status.COMPLETED, BOB.address, CID)
    assert world.complete(BOB, first) is Status.COMPLETED  # if its answer was lost

    if settle is Settle.CHANNEL:
        owed = {who: world.reader.channel(PAYER, who.address) for who in (ALICE, BOB, CAROL)}
        assert {who: row.owed_wei for who, row in owed.items() if row is not None} == {BOB: REWARD}
    else:
        (paid,) = [one for one in world.reader.intents(PAYER) if one.kind is not IntentKind.CREATE]
        assert (paid.kind, paid.payee, paid.output) == (IntentKind.COMPLETE, BOB.address, CID)
    right = {who: one.right for who, one in world.reader.spot_checks(now=world.now).items()}
    assert right == {ALICE: 0, BOB: 1, CAROL: 1}


def test_who_was_alone_with_a_page_isnt_paid_for_the_next_that_a_second_worker_confirms(world: World) -> None:
    world.submit(*(new_task(reward_wei=REWARD) for _ in range(2)), settle=Settle.CHANNEL, acceptance="spot-check")

    def fetch(worker: WorkerRef, **found: Any) -> int:
        lease = claim(world, worker)
        world.complete(worker, lease, is_right=True, **found)
        return lease.fence

    alone, first = fetch(ALICE, waits={"title": "b"}), fetch(BOB, waits=VIEW)
    fetch(CAROL, alone=(alone,), agreed=(first,))
    fetch(CAROL, agreed=(fetch(ALICE, waits=VIEW),))
    owed = {who: world.reader.channel(PAYER, who.address) for who in (ALICE, BOB, CAROL)}
    assert {who: row.owed_wei for who, row in owed.items() if row is not None} == {BOB: REWARD, CAROL: REWARD}


def test_who_was_taken_off_the_list_isnt_paid_at_an_address_that_it_didnt_give(world: World) -> None:
    world.submit(new_task(reward_wei=REWARD), settle=Settle.CHANNEL, acceptance="spot-check")
    first = claim(world, ALICE)
    world.complete(ALICE, first, is_right=True, waits=VIEW)
    assert world.reader.is_owed(PAYER, ALICE.address)
    world.apply(RemoveWorker(worker=ALICE, who="olga"))  # with it goes where it wants to be paid
    assert not world.reader.is_owed(PAYER, ALICE.address)
    assert world.complete(BOB, claim(world, BOB), is_right=True, agreed=(first.fence,)) is Status.COMPLETED
    assert world.reader.channel(PAYER, ALICE.address) is None
    channel = world.reader.channel(PAYER, BOB.address)
    assert channel is not None
    assert channel.owed_wei == REWARD


def test_an_invented_result_of_a_task_that_is_called_off_isnt_paid_however_often_it_is_said(world: World) -> None:
    (task,) = world.submit(new_task(reward_wei=REWARD), settle=Settle.CHANNEL, acceptance="spot-check")
    lease = claim(world, ALICE)
    world.cancel(task)
    _, asked = world.reader.spot_check_tasks(ALICE, [task])
    assert list(asked) == [task]
    for _ in range(2):  # its answer was lost
        refused = world.complete(ALICE, lease, refuted="no rows")
        assert isinstance(refused, Refusal)
        assert refused.code is RefusalCode.RESULT_REFUTED
    assert world.reader.spot_checks(now=world.now)[ALICE].refuted == 1
    assert world.reader.channel(PAYER, ALICE.address) is None
    assert world.complete(ALICE, lease, is_right=True) is Status.COMPLETED  # what was promised is paid
    owed = world.reader.channel(PAYER, ALICE.address)
    assert owed is not None
    assert owed.owed_wei == REWARD


def test_nothing_is_kept_of_first_results_once_their_task_is_done(world: World) -> None:
    world.submit(new_task(), acceptance="spot-check")
    first = claim(world, ALICE)
    world.complete(ALICE, first, is_right=True, waits=VIEW)
    assert list(world.reader.result_cids()) == [CID]  # it mustn't be deleted meanwhile
    world.complete(BOB, claim(world, BOB), is_right=True, agreed=(first.fence,))
    assert world.value("SELECT count(*) FROM first_results") == 0
    assert {who: one.right for who, one in world.reader.spot_checks(now=world.now).items()} == {ALICE: 1, BOB: 1}


def test_a_task_on_which_nobody_is_right_ends_as_a_dead_letter(world: World) -> None:
    task = world.submit_one(max_attempts=2)
    for worker in (ALICE, BOB):
        world.complete(worker, claim(world, worker), refuted="no rows")
    view = world.task(task)
    assert (view.status, view.reason, view.detail) == ("failed", "refuted", "no rows")


def test_who_may_have_misread_pages_is_looked_at_more_often_and_gets_as_much_work(world: World) -> None:
    world.submit(*(new_task() for _ in range(12)))
    for _ in range(5):
        world.complete(ALICE, claim(world, ALICE), is_right=True)
    for right in (2, 1, 0, 0):
        world.complete(ALICE, claim(world, ALICE), refuted="price is another one", may_be_misread=True)
        found = world.reader.spot_checks(now=world.now)[ALICE]
        assert (found.right, found.refuted) == (right, 0)
    assert world.complete(ALICE, claim(world, ALICE)) is Status.COMPLETED


def test_no_task_is_kept_for_a_worker_that_gets_no_more_work(world: World) -> None:
    world.submit(*(new_task() for _ in range(3)))
    for _ in range(3):
        world.complete(ALICE, claim(world, ALICE), refuted="no rows")
    lost = claim(world, BOB)
    world.advance(FIRST_LEASE_S + 1)
    world.apply(TakeTurn(worker=ALICE, boot="boot", facts=NOOP))
    refusals = dict(world.reader.refusals(lost.task, [(ALICE, NOOP), (BOB, NOOP)], now=world.now))
    assert refusals[BOB] is None
    assert len(world.claim(BOB, want=3, boot="boot")) == 3  # the one that it lost, too


def test_refuted_results_of_more_than_a_week_ago_are_forgiven(world: World) -> None:
    world.submit(*(new_task() for _ in range(4)))
    for _ in range(2):
        world.complete(ALICE, claim(world, ALICE), refuted="no rows")
    world.now += WINDOW_S + 1
    world.sweep()
    world.submit(*(new_task() for _ in range(4)))
    world.complete(ALICE, claim(world, ALICE), refuted="no rows")
    assert world.reader.quarantines(now=world.now) == []
    for _ in range(2):
        world.complete(ALICE, claim(world, ALICE), refuted="no rows")
    (quarantine,) = world.reader.quarantines(now=world.now)
    assert (quarantine.worker, quarantine.host, quarantine.left_s) == (ALICE, "*", BAN_S)
    assert world.apply(TakeTurn(worker=ALICE, boot="boot", facts=NOOP, want=1)).granted == ()
