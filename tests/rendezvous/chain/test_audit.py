"""The audit: what it finds, and that it reads chain and ledger in pieces."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest
from sqlalchemy import text

from rendezvous.chain.audit import Auditor, check_satisfied_intent, differences_of
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.escrow import ChainTask, ContractEvent, TaskState
from rendezvous.chain.finality import Finality
from rendezvous.chain.view import OutboxRules
from rendezvous.ledger.reader import LedgerReader
from rendezvous.money.ops import Intent, IntentKind, IntentState
from swarm.errors import RpcError
from swarm.eth.vouchers import chain_task_id
from swarm.model import TaskId
from tests.rendezvous.chain.fake_chain import CHAIN_ID, CONTRACT, FakeChain, address_of, signer_of
from tests.rendezvous.chain.pay_world import ALICE, REWARD, PayWorld, WorldLedger
from tests.rendezvous.ledger_harness import new_task, query_plans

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
        ([FUNDED, PAID], [CREATED], "is settled in the ledger, not on the chain"),
        ([FUNDED], [], "was funded with"),
        ([msgspec.structs.replace(FUNDED, state=IntentState.SIGNED)], [], None),
        ([FUNDED, PAID], [CREATED, COMPLETED, COMPLETED], "was settled twice"),
        (
            [FUNDED, PAID],
            [CREATED, event("TaskCompleted", assignee=ROOT, paid=REWARD)],
            f"was paid to {ALICE.address}",
        ),
        ([FUNDED, msgspec.structs.replace(PAID, kind=IntentKind.FAIL)], [CREATED, COMPLETED], "the chain has paid it"),
        ([LOCKED], [event("ChannelFunded", worker=ALICE.address, amount=REWARD)], None),
        ([LOCKED], [], "was funded 1 times by the ledger, 0 times on the chain"),
    ],
)
def test_what_differs_between_intents_and_events_is_named(
    intents: list[Intent], events: list[ContractEvent], difference: str | None
) -> None:
    found = list(differences_of(intents, events))
    if difference is None:
        assert found == []
    else:
        assert len(found) == 1
        assert difference in found[0]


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
def test_what_was_found_true_already_must_be_so(intent: Intent, state: TaskState, reward: int, differs: bool) -> None:
    found = list(check_satisfied_intent(intent, ChainTask(reward_wei=reward, deadline=1, state=state)))
    assert bool(found) == differs


# ── walking ───────────────────────────────────────────────────────────────────────────────────────────────────────


class Counting:
    """A node that counts what it is asked, and answers no more logs than a cap."""

    def __init__(self, chain: FakeChain) -> None:
        self._chain = chain
        self.windows: list[tuple[int, int]] = []
        self.cap = 1_000

    async def call(self, method: str, *params: Any) -> Any:
        answer = await self._chain.call(method, *params)
        if method == "eth_getLogs":
            if len(answer) > self.cap:
                raise RpcError(-32005, "query returned more results than are allowed")
            self.windows.append((int(params[0]["fromBlock"], 16), int(params[0]["toBlock"], 16)))
        return answer

    async def batch(self, calls: Sequence[Any]) -> list[Any]:
        return await self._chain.batch(calls)


class Paid:
    """A ledger and a chain in memory on which some tasks were paid."""

    def __init__(self, directory: Path) -> None:
        self.chain = FakeChain(random.Random(1))
        self.chain.give(ROOT, 10**21)
        rules = OutboxRules(finality_blocks=1, watch_blocks=2, linger_s=0.0)
        self.world = PayWorld(
            directory / "l.sqlite", self.chain, signer_of("root"), CONTRACT, chain_id=CHAIN_ID, rules=rules
        )
        self.node = Counting(self.chain)

    def auditor(self, **limits: int) -> Auditor:
        chain = PayerOnChain(self.node, CONTRACT, ROOT, Finality(self.world.rules), **limits)
        return Auditor(WorldLedger(self.world), chain)

    async def pay(self, tasks: int) -> list[TaskId]:
        """Fund and pay tasks, until all is final."""
        made = self.world.submit(*(new_task(reward_wei=REWARD) for _ in range(tasks)))
        await self.settle()
        for _ in made:
            self.world.run_task()
        await self.settle()
        return made

    async def settle(self) -> None:
        for _ in range(4):
            await self.world.rounds()
            self.chain.mine()
        await self.world.rounds()

    def write(self, sql: str) -> None:
        """Change the ledger behind its back."""
        with self.world.engine.begin() as connection:
            connection.execute(text(sql))
        self.world.core._abandon()


async def test_a_difference_is_told_until_it_is_gone(tmp_path: Path) -> None:
    paid = Paid(tmp_path)
    first, _ = await paid.pay(2)
    auditor = paid.auditor(most_blocks=5)
    assert (await auditor.audit()).differences == []
    spoil = "UPDATE intents SET payee = '{}' WHERE task = '{}' AND kind = 'complete'"
    paid.write(spoil.format(address_of("stranger"), first))
    (difference,) = (await auditor.audit()).differences
    assert first in difference
    paid.write(spoil.format(ALICE.address, first))
    report = await auditor.audit()
    assert (report.differences, report.tasks, report.paid_wei, report.open_wei) == ([], 2, 2 * REWARD, 0)
    paid.world.close()


async def test_what_the_ledger_lost_or_made_up_is_found(tmp_path: Path) -> None:
    paid = Paid(tmp_path)
    await paid.pay(3)
    made_up = "UPDATE intents SET nonce = NULL, state = 'done', kind = 'fail' WHERE n = (SELECT max(n) FROM intents)"
    paid.write(made_up)  # found refunded already, says the ledger
    report = await paid.auditor().audit()
    assert len(report.differences) == 1
    assert "was found done already (fail" in report.differences[0]
    paid.write("DELETE FROM intents WHERE n = (SELECT max(n) FROM intents)")
    paid.write("UPDATE attempts SET hash = 'x' || substr(hash, 2) WHERE nonce = 0")  # a transaction of another ledger's
    report = await paid.auditor().audit()
    assert len([each for each in report.differences if "was funded with" in each]) == 3
    paid.write("UPDATE intents SET state = 'parked', nonce = NULL WHERE kind = 'create'")
    report = await paid.auditor().audit()
    assert len([each for each in report.differences if "the ledger says parked" in each]) == 3
    paid.world.close()


async def test_a_node_that_answers_few_logs_at_once_is_asked_for_fewer_blocks(tmp_path: Path) -> None:
    paid = Paid(tmp_path)
    for _ in range(2):
        await paid.pay(2)
    paid.node.cap = 4
    report = await paid.auditor().audit()
    assert (report.differences, report.tasks) == ([], 4)
    assert len(paid.node.windows) > 1
    paid.world.close()


# ── reading ───────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    ("read", "index"),
    [
        (lambda reader: reader.sent_transactions(ROOT), "sqlite_autoindex_"),
        (lambda reader: reader.carried_intents(ROOT, [1, 2, 3]), "intents_of_transaction"),
        (lambda reader: reader.unconfirmed_intents(ROOT, after=5), "INTEGER PRIMARY KEY (rowid>?)"),
        (lambda reader: reader.intents(ROOT, after=5), "INTEGER PRIMARY KEY (rowid>?)"),
        (lambda reader: reader.channel(ROOT, ALICE.address), "PRIMARY KEY (payer=? AND payee=?)"),
    ],
)
async def test_each_question_of_an_audit_is_answered_by_an_index(
    read: Callable[[LedgerReader], Any], index: str, tmp_path: Path
) -> None:
    paid = Paid(tmp_path)
    for plan in query_plans(paid.world, read):
        assert index in plan
        assert "SCAN" not in plan, plan
        assert "TEMP B-TREE" not in plan, plan
    paid.world.close()
