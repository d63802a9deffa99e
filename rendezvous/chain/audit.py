"""The audit of the ledger against the chain.

Every completed intent must have an event, every event must have an intent, and the totals must match. The audit reads
the contract's events in windows, starting at the block where this ledger first used the key. It saves a checkpoint
while it finds no difference, so that it reads each block once. If a node needs very many queries for that, the
audit skips the blocks in which the payer was idle.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, ParamSpec, TypeVar

import attrs
import msgspec

from rendezvous.chain.compose import chain_task
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.escrow import ChainTask, ContractEvent, TaskState
from rendezvous.chain.idle_blocks import PayerState, count_step_windows, fetch_state, find_idle_end
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.money.ops import Intent, IntentKind, IntentState, SaveAudit
from rendezvous.ledger.money.reader import MAX_NONCES, MoneyReader, TransactionStatus, read_money
from swarm.errors import RpcError
from swarm.eth.json_rpc import is_rate_limited
from swarm.model import Address, Wei

P = ParamSpec("P")
T = TypeVar("T")

#: A checkpoint stays this far behind the final block, so that a deep reorg rarely makes the audit start over.
CHECKPOINT_DEPTH_BLOCKS: Final = 64
#: The most log queries that are repeated after an error.
WINDOWS_PER_CHECKPOINT: Final = 50
#: Up to this many log queries are cheap enough to read every block.
MAX_PLAIN_WINDOWS: Final = 250
#: The waits after consecutive rejections by a provider's rate limit. They also leave capacity for payments.
RATE_LIMIT_DELAYS_S: Final = (5.0, 10.0, 20.0, 40.0, 80.0)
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


@attrs.define
class _Progress:
    """The state of an audit at ``report.block``.

    Args:
        foreign: Tasks funded by a transaction that has no intent for them.
        checked_at: The start of the last audit that passed, in ledger time.
    """

    report: AuditReport
    foreign: set[bytes] = attrs.field(factory=set)
    checked_at: float = 0.0


class Auditor:
    """The auditor for one payer."""

    def __init__(
        self, ledger: Ledger, chain: PayerOnChain, *, sleep: Callable[[float], Awaitable[None]] = asyncio.sleep
    ) -> None:
        self._ledger: Final = ledger
        self._chain: Final = chain
        self._sleep: Final = sleep
        #: The log queries that come before the next search for idle blocks.
        self._windows_until_search = 0

    async def audit(self) -> AuditReport:
        """Compare the ledger's completed intents with the chain, starting at the last checkpoint."""
        sender = await read_money(self._ledger, MoneyReader.sender, self._chain.payer)
        if sender is None:
            return AuditReport()
        started_at, final = self._ledger.now(), max(sender.since_number, await self._retry(self._chain.final))
        progress = await self._load_checkpoint(final) or _Progress(
            AuditReport(block=sender.since_number, balance_wei=sender.since_balance_wei)
        )
        report = progress.report
        # Transactions are stored before they are sent, so this includes all of ours in final blocks.
        sent = await read_money(self._ledger, MoneyReader.sent_transactions, self._chain.payer)
        checkpoint, is_settled = await self._read_windows(progress, sent, final - CHECKPOINT_DEPTH_BLOCKS, saves=True)
        await self._read_windows(progress, sent, final, saves=False)
        report.differences += await self._check_unmined_intents(progress, final)
        balance_wei = await self._retry(self._chain.balance_wei, final)
        if balance_wei != report.balance_wei:
            report.differences.append(
                f"the escrow balance is {balance_wei} wei, but its events add up to {report.balance_wei}"
            )
        if is_settled and not report.differences:
            await self._save_checkpoint(attrs.evolve(checkpoint, foreign=set(), checked_at=started_at))
        return report

    async def _read_windows(
        self, progress: _Progress, sent: Mapping[str, TransactionStatus], last: int, *, saves: bool
    ) -> tuple[_Progress, bool]:
        """Compare the events up to block ``last``. Return a copy of the progress, and whether it can be saved."""
        report, windows = progress.report, 0
        final = sorted({(each.mined_number or 0, each.nonce) for each in sent.values() if each.final})
        while report.block < last:
            first = report.block + 1
            end, events = await self._retry(self._fetch_window, report.block, last)
            by_nonce: defaultdict[int, list[ContractEvent]] = defaultdict(list)
            for _, nonce in final[bisect_left(final, (first, 0)) : bisect_left(final, (end + 1, 0))]:
                by_nonce[nonce] = []
            for event in events:
                if event.transaction in sent:
                    by_nonce[sent[event.transaction].nonce].append(event)
                    saves = saves and sent[event.transaction].final  # otherwise its intents are compared later
                else:
                    progress.foreign |= unknown_tasks((), [event])
            progress.foreign |= await self._compare(by_nonce, report.differences)
            report.differences += await self._find_overpayments(events)
            report.count(events)
            report.block, windows = end, windows + 1
            saves = saves and not report.differences
            if saves and (windows % WINDOWS_PER_CHECKPOINT == 0 or end == last):
                await self._save_checkpoint(progress)
        return copy.deepcopy(progress), saves

    async def _fetch_window(self, start: int, last: int) -> tuple[int, list[ContractEvent]]:
        """Return the last block and the events of a range that follows block ``start``."""
        if self._windows_until_search <= 0 and last - start > MAX_PLAIN_WINDOWS * self._chain.window_blocks:
            channels = await read_money(self._ledger, MoneyReader.all_channels, self._chain.payer)
            payees = [channel.payee for channel in channels]
            self._windows_until_search = count_step_windows(payees)

            async def read_state(block: int) -> PayerState:
                return await self._retry(fetch_state, self._chain, payees, block)

            with contextlib.suppress(RpcError):  # without old states, the logs are read
                step_blocks = self._windows_until_search * self._chain.window_blocks
                idle_end = await find_idle_end(read_state, start, last, step_blocks=step_blocks)
                if idle_end > start:
                    return idle_end, []
        end = min(last, start + self._chain.window_blocks)
        events = await self._chain.events(start + 1, end)
        self._windows_until_search -= 1
        return end, events

    async def _retry(self, query: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run a query, and repeat it while the node's rate limit rejects it."""
        for delay_s in RATE_LIMIT_DELAYS_S:
            try:
                return await query(*args, **kwargs)
            except RpcError as exc:
                if not is_rate_limited(exc):
                    raise
            await self._sleep(delay_s)
        return await query(*args, **kwargs)

    async def _load_checkpoint(self, final: int) -> _Progress | None:
        """Return the saved progress, unless a reorg has replaced its block."""
        saved = await read_money(self._ledger, MoneyReader.audit_checkpoint, self._chain.payer)
        if saved is None or saved.number > final or saved.hash != await self._fetch_hash(saved.number):
            return None
        return msgspec.json.decode(saved.totals, type=_Progress)

    async def _save_checkpoint(self, progress: _Progress) -> None:
        number, totals = progress.report.block, msgspec.json.encode(progress).decode()
        if (block_hash := await self._fetch_hash(number)) is not None:
            await self._ledger.call(SaveAudit(sender=self._chain.payer, number=number, hash=block_hash, totals=totals))

    async def _fetch_hash(self, number: int) -> str | None:
        block = await self._retry(self._chain.rpc.call, "eth_getBlockByNumber", hex(number), False)
        return None if block is None else str(block["hash"])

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

    async def _check_unmined_intents(self, progress: _Progress, block: int) -> list[str]:
        """Check intents that have no mined transaction, such as those that a recovery has imported."""
        differences: list[str] = []
        foreign, after = progress.foreign, 0
        while page := await read_money(self._ledger, MoneyReader.unconfirmed_intents, self._chain.payer, after=after):
            done = [intent for intent in page if intent.state is IntentState.DONE]
            done = [intent for intent in done if (intent.done_at or 0.0) >= progress.checked_at]
            tasks = await self._retry(self._chain.tasks, [chain_task(intent) for intent in done], block)
            for intent, task in zip(done, tasks, strict=True):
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
        elif intent.is_for_task:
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
    if intent.task is None:
        return f"task {intent.key}"
    return f"task {intent.task} (funding {intent.generation})"
