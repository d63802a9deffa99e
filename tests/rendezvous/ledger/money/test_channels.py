"""Tests for payment channel accounting in the ledger."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
import sqlalchemy as sa
import uuid_utils

from harness.ledger import ALICE, BOB, World, check_consistency, new_task
from rendezvous.ledger.db import money_tables as m
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.models.ops import Submit
from rendezvous.ledger.money.channels import ChannelRow
from rendezvous.ledger.money.ops import (
    AdoptVoucher,
    ChannelSeen,
    ClaimSender,
    Intent,
    IntentKind,
    IntentState,
    SeeChannels,
)
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.settings import LedgerSettings
from swarm.eth.vouchers import EMPTY_TASKS_ROOT, chain_task_id, next_tasks_root
from swarm.ipfs.cid import parse_cid, raw_cid
from swarm.model import Refusal, Settle, Status, TaskId

PAYER = "0x" + "9" * 40
REWARD = 10**15


@pytest.fixture
def world(database: str) -> Iterator[World]:
    instance = World(database, LedgerSettings(host_rate_per_s=0, payer=PAYER))
    yield instance
    check_consistency(instance)
    instance.close()


def submit(world: World, count: int = 1, reward_wei: int = REWARD, **op: Any) -> list[TaskId]:
    return world.submit(*(new_task(reward_wei=reward_wei) for _ in range(count)), settle=Settle.CHANNEL, **op)


def do_task(world: World, who: Any = ALICE, content: bytes = b"result") -> TaskId:
    (lease,) = world.claim(who)
    assert world.complete(who, lease, cid=raw_cid(content)) is Status.COMPLETED
    return lease.task


def channel(world: World, who: Any = ALICE) -> ChannelRow:
    found = MoneyReader(world.reader).channel(PAYER, who.address)
    assert found is not None
    return found


def observe(world: World, *, locked: int, settled: int = 0, number: int = 1, who: Any = ALICE) -> int:
    seen = ChannelSeen(payee=who.address, locked_wei=locked, settled_wei=settled)
    result: int = world.apply(SeeChannels(payer=PAYER, number=number, seen=(seen,)))
    return result


def intents(world: World) -> list[Intent]:
    return MoneyReader(world.reader).intents(PAYER)


def set_funding_state(world: World, state: IntentState = IntentState.DONE) -> None:
    """Set the funding's state, as the outbox would."""
    with world.engine.begin() as connection:
        connection.execute(sa.update(m.intents).values(state=state.value))


def test_accepted_task_creates_voucher_and_funding_atomically(world: World) -> None:
    tasks = submit(world, 40)
    assert intents(world) == []  # no per-task funding
    task = do_task(world)
    assert task in tasks
    row = channel(world)
    root = next_tasks_root(
        EMPTY_TASKS_ROOT,
        chain_task=chain_task_id(task, 1),
        output=parse_cid(raw_cid(b"result")).digest,
        reward_wei=REWARD,
    )
    assert (row.accepted, row.owed_wei, row.tasks_root, row.covered) == (1, REWARD, root, 0)
    (fund,) = intents(world)
    assert (fund.kind, fund.payee, fund.amount_wei) == (IntentKind.FUND, ALICE.address, 40 * REWARD)
    assert world.task(task).accepted
    assert world.task(task).on_chain is None
    # Vouchers are never signed above the collateral.
    assert MoneyReader(world.reader).vouchers_since(PAYER, ALICE.address, since_wei=0) is None


def test_voucher_lists_covered_tasks_since_previous_voucher(world: World) -> None:
    submit(world, 5)
    completed = [do_task(world, content=bytes([number])) for number in range(3)]
    assert observe(world, locked=2 * REWARD) == 1
    page = MoneyReader(world.reader).vouchers_since(PAYER, ALICE.address, since_wei=0)
    assert page is not None
    assert [each.task for each in page.tasks] == completed[:2]
    assert (page.since_wei, page.cumulative_wei) == (0, 2 * REWARD)
    assert [world.task(task).on_chain is not None for task in completed] == [True, True, False]

    observe(world, locked=3 * REWARD, number=2)
    page = MoneyReader(world.reader).vouchers_since(PAYER, ALICE.address, since_wei=REWARD)
    assert page is not None
    assert [each.task for each in page.tasks] == completed[1:]  # a missed voucher leaves no gap
    assert page.tasks_root == channel(world).tasks_root
    assert MoneyReader(world.reader).vouchers_since(PAYER, ALICE.address, since_wei=3 * REWARD) is None


def test_redemption_marks_tasks_paid(world: World) -> None:
    submit(world, 3)
    completed = [do_task(world, content=bytes([number])) for number in range(3)]
    observe(world, locked=3 * REWARD)
    observe(world, locked=REWARD, settled=2 * REWARD, number=2)
    assert [world.task(task).paid is not None for task in completed] == [True, True, False]
    # An older block is ignored.
    assert observe(world, locked=3 * REWARD, number=1) == 0
    assert [world.task(task).paid is not None for task in completed] == [True, True, False]
    # A reorg deeper than finality clears the marks.
    observe(world, locked=3 * REWARD, number=3)
    assert [world.task(task).paid for task in completed] == [None] * 3


def test_channel_has_one_open_funding_with_highest_target(world: World) -> None:
    submit(world, 10)
    do_task(world)
    submit(world, 30)
    for number in range(1, 16):
        do_task(world, content=bytes([number]))
    (fund,) = intents(world)
    assert fund.amount_wei == 40 * REWARD  # raised from 10 while queued
    set_funding_state(world, IntentState.SIGNED)
    submit(world, 10)
    for number in range(16, 45):
        do_task(world, content=bytes([number]))
    assert len(intents(world)) == 1  # no new funding until the signed one is done
    set_funding_state(world)
    observe(world, locked=fund.amount_wei)
    first, second = intents(world)
    assert first.amount_wei == fund.amount_wei
    assert channel(world).owed_wei == 45 * REWARD
    assert second.amount_wei == 50 * REWARD  # also covers upcoming tasks
    assert second.state is IntentState.QUEUED


def test_collateral_is_limited_by_remaining_tasks(world: World) -> None:
    submit(world, 3)
    do_task(world)
    (fund,) = intents(world)
    assert fund.amount_wei == 3 * REWARD


def test_released_channel_is_funded_only_after_new_work(world: World) -> None:
    submit(world, 10)
    do_task(world)
    set_funding_state(world)
    observe(world, locked=10 * REWARD)
    observe(world, locked=0, settled=REWARD, number=2)
    assert len(intents(world)) == 1
    do_task(world, content=b"more")
    assert [intent.state for intent in intents(world)] == [IntentState.DONE, IntentState.QUEUED]


def test_each_worker_has_own_channel(world: World) -> None:
    submit(world, 4)
    do_task(world, ALICE)
    do_task(world, BOB)
    assert channel(world, ALICE).owed_wei == channel(world, BOB).owed_wei == REWARD
    assert {intent.payee for intent in intents(world)} == {ALICE.address, BOB.address}


def test_failed_and_cancelled_tasks_return_charge_without_voucher(world: World) -> None:
    world.apply(SetAllowance(owner="owner", amount_wei=10 * REWARD))
    failed, cancelled = submit(world, 2)
    assert MoneyReader(world.reader).allowance("owner").spent_wei == 2 * REWARD
    (lease,) = world.claim(ALICE)
    assert world.fail(ALICE, lease, reason="http_4xx") is Status.FAILED
    world.cancel(cancelled if lease.task == failed else failed)
    assert MoneyReader(world.reader).allowance("owner").spent_wei == 0
    assert MoneyReader(world.reader).channel(PAYER, ALICE.address) is None
    assert intents(world) == []


def test_replayed_task_is_paid_once_in_its_next_generation(world: World) -> None:
    (task,) = submit(world)
    (lease,) = world.claim(ALICE)
    world.fail(ALICE, lease, reason="http_4xx")
    assert world.replay(task) == [Status.PENDING]
    do_task(world)
    row = channel(world)
    page_root = next_tasks_root(
        EMPTY_TASKS_ROOT,
        chain_task=chain_task_id(task, 2),
        output=parse_cid(raw_cid(b"result")).digest,
        reward_wei=REWARD,
    )
    assert (row.accepted, row.tasks_root) == (1, page_root)


def test_late_result_for_cancelled_task_is_owed_and_charged(world: World) -> None:
    world.apply(SetAllowance(owner="owner", amount_wei=10 * REWARD))
    (task,) = submit(world)
    (lease,) = world.claim(ALICE)
    assert world.cancel(task) == [Status.CANCELLED]
    assert MoneyReader(world.reader).allowance("owner").spent_wei == 0
    assert world.complete(ALICE, lease, cid=raw_cid(b"late")) is Status.COMPLETED
    assert channel(world).owed_wei == REWARD
    assert MoneyReader(world.reader).allowance("owner").spent_wei == REWARD


def test_late_result_for_cancelled_task_is_refused_once_its_reward_is_spent(world: World) -> None:
    world.apply(SetAllowance(owner="owner", amount_wei=REWARD))
    (task,) = submit(world)
    (lease,) = world.claim(ALICE)
    world.cancel(task)
    submit(world)
    assert world.complete(ALICE, lease, cid=raw_cid(b"late")) is not Status.COMPLETED
    assert MoneyReader(world.reader).allowance("owner").spent_wei == REWARD


def test_duplicate_result_is_owed_once(world: World) -> None:
    submit(world)
    (lease,) = world.claim(ALICE)
    for _ in range(2):
        assert world.complete(ALICE, lease, cid=raw_cid(b"same")) is Status.COMPLETED
    assert channel(world).owed_wei == REWARD


def test_job_keeps_its_settlement_mode(world: World) -> None:
    job = str(uuid_utils.uuid7())
    world.submit(new_task(reward_wei=REWARD), job=job, settle=Settle.CHANNEL)
    result = world.apply(
        Submit(owner="owner", job=job, job_named=True, name=None, tasks=(new_task(reward_wei=REWARD),))
    )
    assert not isinstance(result, Refusal)
    assert intents(world) == []  # the new task inherits channel settlement
    view = world.reader.job(job)
    assert view is not None
    assert view.settle == Settle.CHANNEL


def test_escrowed_task_never_gets_voucher(world: World) -> None:
    (task,) = submit(world)
    with world.engine.begin() as connection:  # no operation can produce this state
        values = {"n": 1, "slot": "create", "key": f"{task}:1", "kind": "create", "sender": PAYER, "amount_wei": "1"}
        rest = {"state": "done", "tries": 0, "delays": 0, "created_at": 0.0}
        connection.execute(sa.insert(m.intents).values(**values, **rest))
    (lease,) = world.claim(ALICE)
    with pytest.raises(Exception, match="would be paid twice"):
        world.complete(ALICE, lease, cid=raw_cid(b"result"))
    assert world.task(task).status == Status.ACTIVE
    assert MoneyReader(world.reader).channel(PAYER, ALICE.address) is None


def test_adopted_voucher_becomes_new_baseline(world: World) -> None:
    submit(world, 4)
    do_task(world)
    adopted = AdoptVoucher(payer=PAYER, payee=ALICE.address, cumulative_wei=5 * REWARD, tasks_root=b"\x05" * 32)
    assert world.apply(adopted) is True
    assert world.apply(adopted) is False
    row = channel(world)
    assert (row.owed_wei, row.tasks_root) == (5 * REWARD, b"\x05" * 32)
    task = do_task(world, content=b"more")
    observe(world, locked=20 * REWARD)
    page = MoneyReader(world.reader).vouchers_since(PAYER, ALICE.address, since_wei=5 * REWARD)
    assert page is not None
    assert ([each.task for each in page.tasks], page.since_wei) == ([task], 5 * REWARD)
    # Another worker with this payee skips the adopted voucher, whose tasks are unknown.
    assert MoneyReader(world.reader).vouchers_since(PAYER, ALICE.address, since_wei=REWARD) == page
    assert page.since_root == b"\x05" * 32


def test_result_accepted_before_restore_is_not_paid_twice(world: World) -> None:
    submit(world, 2)
    (lease,) = world.claim(ALICE)
    adopted = AdoptVoucher(payer=PAYER, payee=ALICE.address, cumulative_wei=REWARD, tasks_root=b"\x05" * 32)
    world.apply(adopted)
    assert world.complete(ALICE, lease, cid=raw_cid(b"result"), accepted=True) is Status.COMPLETED
    assert channel(world).owed_wei == REWARD
    do_task(world, content=b"more")
    assert channel(world).owed_wei == 2 * REWARD


def test_debt_accrues_while_root_has_no_key(world: World) -> None:
    claim = ClaimSender(
        address=PAYER, holder="root", chain_id=1, contract="0x" + "8" * 40, nonce=0,
        anchor_number=0, anchor_hash="0x", balance_wei=0,
    )  # fmt: skip
    world.apply(claim)
    submit(world, 2)
    world.core.close()
    world.settings = LedgerSettings(host_rate_per_s=0)
    world.open()

    do_task(world)

    assert channel(world).owed_wei == REWARD
    assert [intent.kind for intent in intents(world)] == [IntentKind.FUND]


def test_crash_after_the_acceptance_loses_neither_debt_nor_funding(world: World) -> None:
    submit(world, 2)
    do_task(world)
    world.close()
    world.open()
    assert channel(world).owed_wei == REWARD
    (fund,) = intents(world)
    assert fund.state is IntentState.QUEUED
    vouchers = world.value("SELECT count(*) FROM vouchers")
    assert vouchers == 1
