"""Read-only audit of the ledger against the chain.

Every completed intent must have an event, every event must have an intent, and the totals must match. The audit reads
the contract's events in windows, starting at the block where this ledger first used the key.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import attrs

from rendezvous.chain.compose import chain_task
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.escrow import ChainTask, ContractEvent, TaskState
from rendezvous.ledger.ledger import Ledger
from rendezvous.money.ops import Intent, IntentKind, IntentState
from rendezvous.money.reader import MAX_NONCES, MoneyReader, read_money
from swarm.model import Address, Wei

#: Events that settle a task.
_SETTLEMENT_EVENTS: Final = {"TaskCompleted", "TaskFailed", "TaskRefunded"}
_EXPECTED_STATES: Final = {
    IntentKind.CREATE: {TaskState.OPEN, TaskState.PAID, TaskState.FAILED, TaskState.REFUNDED},
    IntentKind.COMPLETE: {TaskState.PAID},
    IntentKind.FAIL: {TaskState.FAILED, TaskState.REFUNDED},
}


@attrs.define(kw_only=True)
class AuditReport:
    """The result of an audit.

    Args:
        block: The final block at which the audit stopped.
        balance_wei: The requester's free escrow balance, computed from events.
        tasks: The number of this ledger's tasks on the chain.
        open_wei: Rewards held for open tasks.
        paid_wei: Rewards paid to workers.
        differences: One message per discrepancy.
    """

    block: int = 0
    balance_wei: Wei = 0
    tasks: int = 0
    open_wei: Wei = 0
    paid_wei: Wei = 0
    differences: list[str] = attrs.field(factory=list)

    def count(self, events: Iterable[ContractEvent]) -> None:
        """Add events to the totals."""
        for event in events:
            args = event.args
            match event.name:
                case "TaskCreated":
                    self.tasks += 1
                    self.open_wei += args["reward"]
                    self.balance_wei -= args["reward"]
                case "TaskCompleted":
                    self.open_wei -= args["paid"]
                    self.paid_wei += args["paid"]
                case "TaskFailed" | "TaskRefunded":
                    self.open_wei -= args["refunded"]
                    self.balance_wei += args["refunded"]
                case "Deposited" | "PushFailed":
                    self.balance_wei += args["amount"]
                case "Withdrawn" | "ChannelFunded":
                    self.balance_wei -= args["amount"]
                case "ChannelClosed":
                    self.balance_wei += args["returned"]


class Auditor:
    """The auditor for one payer."""

    def __init__(self, ledger: Ledger, chain: PayerOnChain) -> None:
        self._ledger: Final = ledger
        self._chain: Final = chain

    async def audit(self) -> AuditReport:
        """Compare the ledger's completed intents with the chain."""
        sender = await read_money(self._ledger, MoneyReader.sender, self._chain.payer)
        if sender is None:
            return AuditReport()
        final = max(sender.since_number, await self._chain.final())
        report = AuditReport(block=final, balance_wei=sender.since_balance_wei)
        # Transactions are stored before they are sent, so this includes all of ours in final blocks.
        sent = await read_money(self._ledger, MoneyReader.sent_transactions, self._chain.payer)
        foreign: set[bytes] = set()
        first = sender.since_number + 1
        while first <= final:
            last = min(final, first + self._chain.window_blocks - 1)
            events = await self._chain.events(first, last)
            by_nonce: defaultdict[int, list[ContractEvent]] = defaultdict(list)
            for transaction in sent.values():
                if transaction.final and first <= (transaction.mined_number or 0) <= last:
                    by_nonce[transaction.nonce] = []
            for event in events:
                if event.transaction in sent:
                    by_nonce[sent[event.transaction].nonce].append(event)
                else:
                    foreign |= unknown_tasks((), [event])
            foreign |= await self._compare(by_nonce, report.differences)
            report.differences += await self._find_overpayments(events)
            report.count(events)
            first = last + 1
        report.differences += await self._check_unmined_intents(foreign, final)
        balance_wei = await self._chain.balance_wei(final)
        if balance_wei != report.balance_wei:
            report.differences.append(
                f"the escrow balance is {balance_wei} wei, but its events add up to {report.balance_wei}"
            )
        return report

    async def _compare(self, by_nonce: dict[int, list[ContractEvent]], differences: list[str]) -> set[bytes]:
        """Compare transactions with their events. Return the tasks they funded without a matching intent."""
        unknown: set[bytes] = set()
        nonces = sorted(by_nonce)
        for start in range(0, len(nonces), MAX_NONCES):
            batch = nonces[start : start + MAX_NONCES]
            events = [event for nonce in batch for event in by_nonce[nonce]]
            intents = await read_money(self._ledger, MoneyReader.carried_intents, self._chain.payer, batch)
            differences += differences_of(intents, events)
            unknown |= unknown_tasks(intents, events)
        return unknown

    async def _find_overpayments(self, events: Iterable[ContractEvent]) -> list[str]:
        """Report channels that paid more than the ledger owes. The ledger is read after the events."""
        differences = []
        for payee, paid_wei in {
            e.args["worker"]: e.args["settled"] for e in events if e.name == "ChannelSettled"
        }.items():
            channel = await read_money(self._ledger, MoneyReader.channel, self._chain.payer, payee)
            owed_wei = 0 if channel is None else channel.owed_wei
            if paid_wei > owed_wei:
                differences.append(
                    f"the channel of {payee} has paid {paid_wei} wei in total, but the ledger owes {owed_wei}"
                )
        return differences

    async def _check_unmined_intents(self, foreign: set[bytes], block: int) -> list[str]:
        """Check intents that have no mined transaction, such as those found already satisfied or abandoned.

        Args:
            foreign: Tasks funded by a transaction that has no intent for them.
            block: The block to query.
        """
        differences: list[str] = []
        after = 0
        while page := await read_money(self._ledger, MoneyReader.unconfirmed_intents, self._chain.payer, after=after):
            done = [intent for intent in page if intent.state is IntentState.DONE]
            for intent, task in zip(done, await self._chain.tasks(map(chain_task, done), block), strict=True):
                differences += check_satisfied_intent(intent, task)
            for intent in page if foreign else ():
                if intent.kind is IntentKind.CREATE and (task_id := chain_task(intent)) in foreign:
                    foreign.remove(task_id)
                    if intent.state is not IntentState.DONE:
                        differences.append(
                            f"task {intent.task} is funded on the chain, but {intent.state.value} in the ledger"
                        )
            after = page[-1].n
        return differences + [f"task 0x{task.hex()} was funded, but not by this ledger" for task in sorted(foreign)]


# ── comparison ────────────────────────────────────────────────────────────────────────────────────────────────────


def unknown_tasks(intents: Iterable[Intent], events: Iterable[ContractEvent]) -> set[bytes]:
    """Return the tasks that ``events`` funded and that have no funding intent in ``intents``."""
    known = {chain_task(intent) for intent in intents if intent.kind is IntentKind.CREATE}
    return {event.args["taskId"] for event in events if event.name == "TaskCreated"} - known


def differences_of(intents: Sequence[Intent], events: Sequence[ContractEvent]) -> Iterator[str]:
    """Yield one message per discrepancy between the intents and the events of a set of transactions.

    Both sequences must be complete, because every completed intent must have an event.
    """
    created = {event.args["taskId"]: event.args["reward"] for event in events if event.name == "TaskCreated"}
    settled: dict[bytes, ContractEvent] = {}
    for event in events:
        if event.name in _SETTLEMENT_EVENTS:
            if event.args["taskId"] in settled:
                yield f"task 0x{event.args['taskId'].hex()} was settled twice"
            settled[event.args["taskId"]] = event
    funded = Counter(event.args["worker"] for event in events if event.name == "ChannelFunded")
    expected_fundings: Counter[Address | None] = Counter()
    for intent in intents:
        if intent.state is not IntentState.DONE:
            continue
        if intent.kind is IntentKind.CREATE:
            actual_wei, expected_wei = created.get(chain_task(intent)), intent.amount_wei
            if actual_wei != expected_wei:
                yield f"{_describe(intent)} has {expected_wei} wei in the ledger, but {actual_wei} on the chain"
        elif intent.task is not None:
            yield from _settling_difference(intent, settled.get(chain_task(intent)))
        elif intent.kind is IntentKind.FUND:
            expected_fundings[intent.payee] += 1
    for payee, count in expected_fundings.items():
        if funded[payee] < count:
            yield f"the channel of {payee} has {count} fundings in the ledger, but {funded[payee]} on the chain"


def _settling_difference(intent: Intent, event: ContractEvent | None) -> Iterator[str]:
    if event is None:
        yield f"{_describe(intent)} is settled in the ledger, but not on the chain"
    elif intent.kind is IntentKind.COMPLETE:
        actual = (event.args.get("assignee"), event.args.get("paid"))
        if event.name != "TaskCompleted" or actual != (intent.payee, intent.amount_wei):
            yield f"{_describe(intent)} was paid to {intent.payee}, but the chain has {event.name} {actual}"
    elif event.name == "TaskCompleted":
        yield f"{_describe(intent)} is refunded in the ledger, but paid on the chain"


def check_satisfied_intent(intent: Intent, task: ChainTask) -> Iterator[str]:
    """Yield a message if the chain contradicts an intent that the ledger recorded as already satisfied."""
    if task.state not in _EXPECTED_STATES[intent.kind] or task.reward_wei != intent.amount_wei:
        yield (
            f"{_describe(intent)} is marked as done ({intent.kind.value}, {intent.amount_wei} wei), but the chain has "
            f"{task.state.name.lower()}, {task.reward_wei} wei"
        )


def _describe(intent: Intent) -> str:
    return f"task {intent.task} (funding {intent.generation})"
