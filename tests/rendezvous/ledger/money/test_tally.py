"""Tests for job costs, earnings and payment steps. The chain simulations also compare them with the contract."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from harness.ledger import ALICE, BOB, World, new_task
from rendezvous.ledger.money import ops
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.money.steps import read_steps
from rendezvous.ledger.money.tally import Tally
from rendezvous.ledger.money.totals import list_earnings, read_costs
from rendezvous.ledger.settings import LedgerSettings
from swarm.ipfs.cid import raw_cid
from swarm.model import Settle
from swarm.wire.payments import EarningsView, JobCost
from tests.rendezvous.ledger.money.test_channels import PAYER, do_task, observe

#: More than an SQL integer holds.
REWARD = 10**19 + 1


@pytest.fixture
def world(database: str) -> Iterator[World]:
    instance = World(database, LedgerSettings(host_rate_per_s=0, payer=PAYER))
    yield instance
    instance.close()


@pytest.mark.parametrize("settle", list(Settle))
def test_cost_and_earnings_follow_accepted_results(world: World, settle: Settle) -> None:
    tasks = world.submit(*(new_task(reward_wei=REWARD) for _ in range(3)), settle=settle, budget_wei=5 * REWARD)
    job, tally = world.task(tasks[0]).job, Tally()
    for done in (1, 2):
        do_task(world)
        sums = tally.update(world.reader)
        assert read_costs(world.reader, [job], sums=sums)[job] == JobCost(
            cost_wei=str(done * REWARD),
            rewards=done,
            budget_wei=str(5 * REWARD),
            reserved_wei=str((3 - done) * REWARD),
            left_wei=str(2 * REWARD),
            on_chain=0,
            paid=0,
            refunded=0,
        )
        assert list_earnings([ALICE.address, BOB.address], sums=sums) == {
            ALICE.address: EarningsView(paid_wei="0", pending_wei=str(done * REWARD), rewards=done),
            BOB.address: EarningsView(paid_wei="0", pending_wei="0", rewards=0),
        }


def test_earnings_add_up_both_modes_and_only_paid_jobs_have_a_cost(world: World) -> None:
    jobs = []
    for settle, reward_wei in ((Settle.TASK, 7), (Settle.CHANNEL, REWARD), (Settle.TASK, 0)):
        world.submit(new_task(reward_wei=reward_wei), settle=settle)
        jobs.append(world.task(do_task(world)).job)
    observe(world, locked=0, settled=REWARD)
    sums = Tally().update(world.reader)

    assert list_earnings([ALICE.address], sums=sums) == {
        ALICE.address: EarningsView(paid_wei=str(REWARD), pending_wei="7", rewards=2)
    }
    assert read_costs(world.reader, jobs, sums=sums) == {
        jobs[0]: JobCost(cost_wei="7", rewards=1, on_chain=0, paid=0, refunded=0),
        jobs[1]: JobCost(cost_wei=str(REWARD), rewards=1, on_chain=1, paid=1, refunded=0),
    }


def test_each_job_counts_its_own_vouchers_as_a_channel_changes(world: World) -> None:
    jobs = []
    for count in (3, 2):
        tasks = world.submit(*(new_task(reward_wei=REWARD) for _ in range(count)), settle=Settle.CHANNEL)
        jobs.append(world.task(tasks[0]).job)
        for _ in tasks:
            do_task(world)
    tally = Tally(batch_size=2)

    def count_steps(*, locked: int, settled: int) -> list[tuple[int | None, int | None]]:
        observe(world, locked=locked * REWARD, settled=settled * REWARD)
        costs = read_costs(world.reader, jobs, sums=tally.update(world.reader))
        return [(costs[job].on_chain, costs[job].paid) for job in jobs]

    assert count_steps(locked=4, settled=0) == [(3, 0), (1, 0)]
    assert count_steps(locked=0, settled=1) == [(1, 1), (0, 0)]
    assert count_steps(locked=1, settled=4) == [(3, 3), (2, 1)]


def record(world: World, *entries: ops.Entry) -> None:
    assert all(world.apply(ops.WriteJournal(address=PAYER, epoch=1, entries=entries)))


def mine(nonce: int) -> tuple[ops.Entry, ...]:
    return ops.Mined(nonce=nonce, hash=f"0x{nonce}", number=1, block_hash="0x1"), ops.Finalized(nonce=nonce, ok=True)


def send(world: World, kind: ops.IntentKind, *, nonce: int) -> None:
    """Put the oldest queued intent of a kind into a final block."""
    n = next(each.n for each in MoneyReader(world.reader).intents(PAYER) if each.kind is kind and each.nonce is None)
    attempt = ops.Attempt(number=0, hash=f"0x{nonce}", raw=b"", max_fee_wei=1, tip_wei=1)
    fields = {"data": b"", "value_wei": 0, "draw_wei": 0, "gas": 1, "block": 1, "attempt": attempt}
    record(world, ops.Signed(nonce=nonce, items=(ops.Item(n=n, kind=kind),), **fields), *mine(nonce))


def test_running_totals_follow_a_payment_out_of_a_long_queue(world: World) -> None:
    sender = {"holder": "root", "chain_id": 1, "contract": PAYER, "anchor_number": 0, "anchor_hash": "0x0"}
    world.apply(ops.ClaimSender(address=PAYER, nonce=0, balance_wei=0, **sender))
    world.submit(*(new_task(reward_wei=REWARD) for _ in range(5)))
    tally = Tally(range_size=2, batch_size=2)

    def count_rewards() -> list[int]:
        sums = tally.update(world.reader)
        return [sums.get(name, PAYER) // REWARD for name in ("reserved_wei", "owed_wei", "spent_wei")]

    assert count_rewards() == [0, 0, 0]
    send(world, ops.IntentKind.CREATE, nonce=0)
    (lease,) = world.claim(ALICE)
    world.cancel(lease.task)
    assert count_rewards() == [1, 0, 0]
    world.complete(ALICE, lease, cid=raw_cid(b"late"))  # the queued refund becomes a payment
    assert count_rewards() == count_rewards() == [1, 1, 0]
    send(world, ops.IntentKind.COMPLETE, nonce=1)
    assert count_rewards() == [0, 0, 1]
    record(world, ops.Reorged(nonce=1))
    assert count_rewards() == [1, 1, 0]
    record(world, *mine(1), ops.Buried(nonce=1, number=1, block_hash="0x1"))
    assert count_rewards() == [0, 0, 1]


@pytest.mark.parametrize(("settle", "is_final"), [(Settle.TASK, False), (Settle.CHANNEL, True)])
def test_payment_steps_are_pending_until_the_chain_has_them(world: World, settle: Settle, is_final: bool) -> None:
    world.submit(new_task(reward_wei=REWARD), settle=settle)
    task = do_task(world)
    observe(world, locked=0, settled=REWARD)
    steps = read_steps(world.reader, world.task(task))
    assert [(step.step, step.amount_wei, step.payee, step.is_final) for step in steps] == [
        ("on_chain", str(REWARD), None, is_final),
        ("paid", str(REWARD), ALICE.address, is_final),
    ]
