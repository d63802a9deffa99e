"""Tests for the audit's comparisons and its incremental reads."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest
from sqlalchemy import text

from harness.chain.fake_chain import CHAIN_ID, CONTRACT, FakeChain, address_of, signer_of
from harness.chain.pay_world import ALICE, REWARD, PayWorld, WorldLedger
from harness.ledger import new_task, query_plans
from rendezvous.chain.audit import (
    CHECKPOINT_DEPTH_BLOCKS,
    WINDOWS_PER_CHECKPOINT,
    Auditor,
    check_satisfied_intent,
    differences_of,
)
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.escrow import ChainTask, ContractEvent, TaskState
from rendezvous.chain.finality import Finality
from rendezvous.chain.view import OutboxRules
from rendezvous.ledger.money.ops import Intent, IntentKind, IntentState
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.reader import LedgerReader
from swarm.errors import RpcError
from swarm.eth.vouchers import chain_task_id
from swarm.model import TaskId

ROOT = address_of("root")

# ── comparing ─────────────────────────────────────────────────────────────────────────────────────────────────────

TASK = "01900000-0000-7000-8000-000000000001"
FUNDED = Intent(
    n=1, kind=IntentKind.CREATE, key=f"{TASK}:1", sender=ROOT, amount_wei=REWARD, state=IntentState.DONE,
    created_at=0.0, task=TASK, generation=1,
)  # fmt: skip
PAID = msgspec.structs.replace(FUNDED, n=2, kind=IntentKind.COMPLETE, payee=ALICE.address)
LOCKED = msgspec.structs.replace(FUNDED, n=3, kind=IntentKind.FUND, payee=ALICE.address, task=None)


def event(name: str, **args: Any) -> ContractEvent:
    return ContractEvent(name=name, args={"taskId": chain_task_id(TASK, 1), **args}, transaction="0x", block=1)


DEPOSITED = event("Deposited", amount=REWARD)
CREATED = event("TaskCreated", reward=REWARD)
COMPLETED = event("TaskCompleted", assignee=ALICE.address, paid=REWARD)


@pytest.mark.parametrize(
    ("intents", "events", "difference"),
    [
        ([FUNDED, PAID], [CREATED, COMPLETED], None),
        ([FUNDED, PAID], [CREATED], "is settled in the ledger, but not on the chain"),
        ([FUNDED], [], "wei in the ledger, but"),
        ([msgspec.structs.replace(FUNDED, state=IntentState.SIGNED)], [], None),
        ([FUNDED, PAID], [CREATED, COMPLETED, COMPLETED], "was settled twice"),
        (
            [FUNDED, PAID],
            [CREATED, event("TaskCompleted", assignee=ROOT, paid=REWARD)],
            f"was paid to {ALICE.address}",
        ),
        ([FUNDED, msgspec.structs.replace(PAID, kind=IntentKind.FAIL)], [CREATED, COMPLETED], "but paid on the chain"),
        ([LOCKED], [event("ChannelFunded", worker=ALICE.address, amount=REWARD)], None),
        ([LOCKED], [], "has 1 fundings in the ledger, but 0 on the chain"),
    ],
)
def test_intent_and_event_discrepancies_are_reported(
    intents: list[Intent], events: list[ContractEvent], difference: str | None
) -> None:
    differences = list(differences_of(intents, events))
    if difference is None:
        assert differences == []
    else:
        assert len(differences) == 1
        assert difference in differences[0]


@pytest.mark.parametrize(
    ("intent", "state", "reward", "differs"),
    [
        (FUNDED, TaskState.OPEN, REWARD, False),
        (FUNDED, TaskState.PAID, REWARD, False),
        (FUNDED, TaskState.NONE, 0, True),
        (FUNDED, TaskState.OPEN, REWARD + 1, True),
        (PAID, TaskState.PAID, REWARD, False),
        (PAID, TaskState.FAILED, REWARD, True),
    ],
)
def test_already_satisfied_intent_is_verified(intent: Intent, state: TaskState, reward: int, differs: bool) -> None:
    differences = list(check_satisfied_intent(intent, ChainTask(reward_wei=reward, deadline=1, state=state)))
    assert bool(differences) == differs


# ── full audits ───────────────────────────────────────────────────────────────────────────────────────────────────


class CappedLogNode:
    """A node that records log queries and rejects those with too many results."""

    def __init__(self, chain: FakeChain) -> None:
        self._chain = chain
        self.windows: list[tuple[int, int]] = []
        self.cap = 1_000

    async def call(self, method: str, *params: Any) -> Any:
        response = await self._chain.call(method, *params)
        if method == "eth_getLogs":
            if len(response) > self.cap:
                raise RpcError(-32005, "query returned more results than are allowed")
            self.windows.append((int(params[0]["fromBlock"], 16), int(params[0]["toBlock"], 16)))
        return response

    async def batch(self, calls: Sequence[Any]) -> list[Any]:
        return await self._chain.batch(calls)


class PaidSwarm:
    """A ledger with an in-memory chain."""

    def __init__(self, directory: Path) -> None:
        self.chain = FakeChain(random.Random(1))
        self.chain.give(ROOT, 10**21)
        rules = OutboxRules(finality_blocks=1, watch_blocks=2, watch_s=0.0, linger_s=0.0)
        self.world = PayWorld(
            directory / "l.sqlite", self.chain, signer_of("root"), CONTRACT, chain_id=CHAIN_ID, rules=rules
        )
        self.node = CappedLogNode(self.chain)

    def auditor(self, **limits: int) -> Auditor:
        chain = PayerOnChain(self.node, CONTRACT, ROOT, Finality(self.world.rules), **limits)
        return Auditor(WorldLedger(self.world), chain)

    async def pay(self, tasks: int) -> list[TaskId]:
        """Fund and pay tasks, and wait for finality."""
        task_ids = self.world.submit(*(new_task(reward_wei=REWARD) for _ in range(tasks)))
        await self.settle()
        for _ in task_ids:
            self.world.run_task()
        await self.settle()
        return task_ids

    async def settle(self) -> None:
        for _ in range(4):
            await self.world.rounds()
            self.chain.mine()
        await self.world.rounds()

    def write(self, sql: str) -> None:
        """Modify the database directly."""
        with self.world.engine.begin() as connection:
            connection.execute(text(sql))
        self.world.core._abandon()


async def test_discrepancy_is_reported_until_fixed(tmp_path: Path) -> None:
    paid = PaidSwarm(tmp_path)
    first, _ = await paid.pay(2)
    auditor = paid.auditor(max_blocks=5)
    assert (await auditor.audit()).differences == []
    set_payee = "UPDATE intents SET payee = '{}' WHERE task = '{}' AND kind = 'complete'"
    paid.write(set_payee.format(address_of("stranger"), first))
    (difference,) = (await auditor.audit()).differences
    assert first in difference
    paid.write(set_payee.format(ALICE.address, first))
    report = await auditor.audit()
    assert (report.differences, report.tasks, report.paid_wei, report.open_wei) == ([], 2, 2 * REWARD, 0)
    paid.world.close()


async def test_missing_and_false_ledger_records_are_detected(tmp_path: Path) -> None:
    paid = PaidSwarm(tmp_path)
    await paid.pay(3)
    fake_refund = (
        "UPDATE intents SET nonce = NULL, state = 'done', kind = 'fail' WHERE n = (SELECT max(n) FROM intents)"
    )
    paid.write(fake_refund)  # the ledger claims that the task was already refunded
    report = await paid.auditor().audit()
    assert len(report.differences) == 1
    assert "is marked as done (fail" in report.differences[0]
    paid.write("DELETE FROM intents WHERE n = (SELECT max(n) FROM intents)")
    paid.write("UPDATE attempts SET hash = 'x' || substr(hash, 2) WHERE nonce = 0")  # now looks foreign
    report = await paid.auditor().audit()
    assert len([each for each in report.differences if "wei in the ledger, but" in each]) == 3
    paid.write("UPDATE intents SET state = 'parked', nonce = NULL WHERE kind = 'create'")
    report = await paid.auditor().audit()
    assert len([each for each in report.differences if "but parked in the ledger" in each]) == 3
    paid.world.close()


@pytest.mark.slow
async def test_audit_shrinks_window_to_fit_log_limit(tmp_path: Path) -> None:
    paid = PaidSwarm(tmp_path)
    for _ in range(2):
        await paid.pay(2)
    paid.node.cap = 4
    report = await paid.auditor().audit()
    assert (report.differences, report.tasks) == ([], 4)
    assert len(paid.node.windows) > 1
    paid.world.close()


@pytest.mark.slow
async def test_audit_continues_from_its_checkpoint_after_an_error_and_after_a_restart(tmp_path: Path) -> None:
    paid = PaidSwarm(tmp_path)
    await paid.pay(1)
    for _ in range(3 * WINDOWS_PER_CHECKPOINT):
        paid.chain.mine()
    await paid.pay(3)
    for _ in range(CHECKPOINT_DEPTH_BLOCKS):
        paid.chain.mine()
    paid.node.cap = 2  # the block with three fundings cannot be read
    with pytest.raises(RpcError):
        await paid.auditor(max_blocks=1).audit()
    first_blocks = []
    for _ in range(2):
        paid.node.cap, paid.node.windows = 1_000, []
        report = await paid.auditor(max_blocks=1).audit()
        assert (report.differences, report.tasks, report.paid_wei) == ([], 4, 4 * REWARD)
        first_blocks.append(paid.node.windows[0][0])
    assert first_blocks == [3 * WINDOWS_PER_CHECKPOINT + 1, report.block - CHECKPOINT_DEPTH_BLOCKS + 1]
    paid.world.close()


# ── query plans ───────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    ("read", "index"),
    [
        (lambda reader: MoneyReader(reader).sent_transactions(ROOT), "sqlite_autoindex_"),
        (lambda reader: MoneyReader(reader).carried_intents(ROOT, [1, 2, 3]), "intents_of_transaction"),
        (lambda reader: MoneyReader(reader).unconfirmed_intents(ROOT, after=5), "INTEGER PRIMARY KEY (rowid>?)"),
        (lambda reader: MoneyReader(reader).intents(ROOT, after=5), "INTEGER PRIMARY KEY (rowid>?)"),
        (lambda reader: MoneyReader(reader).channel(ROOT, ALICE.address), "PRIMARY KEY (payer=? AND payee=?)"),
    ],
)
async def test_audit_queries_use_indexes(read: Callable[[LedgerReader], Any], index: str, tmp_path: Path) -> None:
    paid = PaidSwarm(tmp_path)
    for plan in query_plans(paid.world, read):
        assert index in plan
        assert "SCAN" not in plan, plan
        assert "TEMP B-TREE" not in plan, plan
    paid.world.close()
