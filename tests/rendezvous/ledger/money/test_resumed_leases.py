"""The spending limits apply to a paid call whose expired lease is resumed."""

import pytest

from harness.ledger import ALICE, BOB, CID, new_task
from rendezvous.ledger.models.admin_ops import Pause
from rendezvous.ledger.money.headroom import ALL_LIMITS, COLLATERAL, FUNDS, GAS, WALLET, decode_limits
from rendezvous.ledger.money.ops import ClaimSender, Hold, Limit, LimitsSet, TaskCosts, WriteJournal
from rendezvous.ledger.policy.leases import MAX_CALL_LEASE_S
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.transfer.format import Omission
from rendezvous.ledger.transfer.snapshot import read_jobs
from swarm.content.manifest import ContentRef
from swarm.model import RefusalCode, Settle, Status
from swarm.wire.tasks import MAX_CALL_RUN_S
from tests.rendezvous.ledger.money.test_checked_calls import KIND, world
from tests.rendezvous.ledger.money.test_paid_refetches import PAYER, REWARD, both_modes

__all__ = ["world"]

NO_FEES = TaskCosts(funding_wei=0, settlement_wei=0, top_up_wei=0, estimate_wei=0, margin_wei=0)


def leave(world, left_wei, name=FUNDS):
    """Update the limits as the sender does, so that only this much is left for further tasks."""
    stored = decode_limits(world.reader._database.select(ALL_LIMITS))
    limits = {}
    for each, amount_wei in {FUNDS: 0, WALLET: 0, GAS: 0, name: left_wei}.items():
        reserved_wei = stored[each].reserved_wei if each in stored else 0
        limits[each] = Limit(total_wei=reserved_wei + amount_wei, hold=Hold(message="no funds", hint="add some"))
    entry = LimitsSet(limits=limits, costs=NO_FEES)
    assert world.apply(WriteJournal(address=PAYER, epoch=1, entries=(entry,))) == (True,)


def start_call(world, settle, limit=FUNDS):
    """Submit two calls, and grant one with the last of the root's funds."""
    calls = [new_task(kind=KIND, urls=(), host="", reward_wei=REWARD, max_run_s=MAX_CALL_RUN_S) for _ in range(2)]
    tasks = world.submit(*calls, settle=settle)
    chain = {"chain_id": 1, "contract": PAYER, "nonce": 0, "anchor_number": 0, "anchor_hash": "0x", "balance_wei": 0}
    world.apply(ClaimSender(address=PAYER, holder="root", **chain))
    leave(world, REWARD, limit)
    (lease,) = world.claim(ALICE)
    return lease, tasks[1]


def renew(world, lease):
    return bool(world.poll(ALICE, held=(lease,), renew=(lease,)).renewed)


def complete(world, lease):
    return world.complete(ALICE, lease, call_record=ContentRef(CID, 10))


@both_modes
def test_lease_is_not_resumed_after_its_funds_went_to_another_call(world, settle):
    lease, other = start_call(world, settle)
    world.advance(MAX_CALL_LEASE_S)
    leave(world, REWARD)
    assert world.claim(BOB, want=0, offers=(other,))
    assert not renew(world, lease)
    assert complete(world, lease).code is RefusalCode.LEASE_EXPIRED
    assert world.task(lease.task).status == "pending"
    leave(world, REWARD)
    assert complete(world, lease) is Status.COMPLETED


@pytest.mark.parametrize("resume", [renew, complete])
@pytest.mark.parametrize(
    ("settle", "limit"), [(Settle.TASK, FUNDS), (Settle.CHANNEL, FUNDS), (Settle.CHANNEL, COLLATERAL + ALICE.address)]
)
def test_resumed_lease_reserves_its_reward(world, settle, limit, resume):
    lease, other = start_call(world, settle, limit)
    world.advance(MAX_CALL_LEASE_S)
    leave(world, REWARD, limit)
    assert resume(world, lease) in (True, Status.COMPLETED)
    assert not world.claim(ALICE, want=0, offers=(other,))


@both_modes
def test_call_that_was_not_requeued_keeps_its_funds(world, settle):
    lease, _ = start_call(world, settle)
    world.now += MAX_CALL_LEASE_S
    assert complete(world, lease) is Status.COMPLETED


@both_modes
def test_export_names_a_call_whose_lease_can_be_resumed(world, settle):
    lease, _ = start_call(world, settle)
    world.apply(Pause(scope=Scope.SWARM, name="", who="olga", why="moving"))
    world.advance(MAX_CALL_LEASE_S)
    assert list_omissions(world) == {Omission.LATE_RESULTS}
    leave(world, REWARD)
    assert complete(world, lease) is Status.COMPLETED
    assert not list_omissions(world)


def list_omissions(world):
    return {omission for task in read_jobs(world.reader, now=world.now) for omission in task.state.job.omitted}


def test_cancelled_call_does_not_wait_for_a_worker_that_is_away(world):
    world.submit(new_task(kind=KIND, urls=(), host="", reward_wei=REWARD, spec={"away_s": 86_400}))
    (lease,) = world.claim(ALICE)
    assert renew(world, lease)
    world.cancel(lease.task)
    assert world.value("SELECT lease_until FROM tasks") == world.now + 60  # the refund waits until then
