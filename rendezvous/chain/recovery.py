"""The chain's part in a recovery: its nonce shows that the ledger went back, and its events show what was lost.

The original root's transactions are those that this ledger has not signed. They are read once all of them are final.
Progress is saved after each range of blocks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

import structlog

from rendezvous.alerts.board import Alerts
from rendezvous.chain.channels import ChannelFollower
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.escrow import ContractEvent
from rendezvous.chain.rpc import Rpc, check_results
from rendezvous.chain.view import ChainView
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.money.ops import Backlog, IntentKind, TxState
from rendezvous.ledger.money.reader import MoneyReader, read_money
from rendezvous.ledger.money.recovery.escrow import Funding
from rendezvous.ledger.money.recovery.events import ChainEvent, ImportEvents
from rendezvous.ledger.money.recovery.report import has_unexamined_stop
from rendezvous.ledger.recovery import RecoveryState
from rendezvous.ledger.rollback import CheckNonce
from swarm.errors import LedgerUnavailable, RpcError, RpcUnreachable
from swarm.ipfs.cid import Codec, format_cid
from swarm.model import Address
from swarm.system.net.backoff import backoff_delay

log = structlog.get_logger()

#: The time to wait for the original root's pending transactions. Any that is mined later is imported then.
MEMPOOL_WAIT_S: Final = 120.0
#: A key that a ledger first uses this long after its restore is assumed not to have been used before it.
NEW_KEY_AFTER_S: Final = 7 * 86_400.0
#: The interval between looks at the ledger for a nonce check that is due, and the longest while the node fails.
CHECK_INTERVAL_S: Final = 0.5
MAX_CHECK_INTERVAL_S: Final = 8.0
#: The alert for paid tasks that wait for the node, and the number of failed checks that raises it.
NONCE_UNCHECKED: Final = "nonce_unchecked"
ALERT_AFTER_FAILURES: Final = 5
#: Events per ledger write, so that other writes can run in between.
_EVENTS_PER_WRITE: Final = 250
#: The intent that causes each event, and the argument that has its amount.
_CAUSES: Final = {
    "TaskCreated": (IntentKind.CREATE, "reward"),
    "TaskCompleted": (IntentKind.COMPLETE, "paid"),
    "TaskFailed": (IntentKind.FAIL, "refunded"),
    "TaskRefunded": (IntentKind.FAIL, "refunded"),
    "Withdrawn": (IntentKind.WITHDRAW, "amount"),
    "ChannelFunded": (IntentKind.FUND, "amount"),
    "ChannelClosed": (IntentKind.CLOSE, "returned"),
}


class NonceChecker:
    """The service that compares the payer's nonce with the ledger after each new connection to the database.

    Any root with a node may do so, whether or not it is the one that signs.
    """

    def __init__(self, ledger: Ledger, rpc: Rpc, payer: Address) -> None:
        self._ledger: Final = ledger
        self._rpc: Final = rpc
        self._payer: Final = payer

    async def check(self, *, force: bool = False) -> bool:
        """Check the nonce if paid tasks wait for that, or the outbox has met an unknown one. Return whether it did.

        Raises:
            RpcUnreachable: The node did not respond.
            RpcError: The query failed.
        """
        sender = await read_money(self._ledger, MoneyReader.sender, self._payer)
        has_conflict = sender is not None and has_unexamined_stop(sender)
        if not (force or has_conflict):
            return False
        latest, pending = await self._rpc.batch(
            [("eth_getTransactionCount", [self._payer, block]) for block in ("latest", "pending")]
        )
        check_results([latest])
        nonce = max(int(count, 16) for count in (latest, pending) if isinstance(count, str))
        await self._ledger.call(CheckNonce(payer=self._payer, nonce=nonce, has_conflict=has_conflict))
        return True

    async def run(self, alerts: Alerts, *, on_checked: Callable[[], None]) -> None:
        """Do the checks that are due, until cancelled."""
        failures = 0
        while True:
            try:
                if await self.check(force=self._ledger.awaits_nonce_check):
                    on_checked()
                failures = 0
                alerts.end(NONCE_UNCHECKED)
            except LedgerUnavailable as exc:
                log.debug("nonce_not_checked", reason=str(exc))
            except (RpcUnreachable, RpcError, ValueError) as exc:
                failures += 1
                if failures >= ALERT_AFTER_FAILURES:
                    message = f"paid tasks wait until the node confirms that the ledger is up to date: {exc}"
                    alerts.begin(NONCE_UNCHECKED, message, hint="start the node, or use another --rpc")
            retries = min(failures, ALERT_AFTER_FAILURES)
            await asyncio.sleep(backoff_delay(CHECK_INTERVAL_S, MAX_CHECK_INTERVAL_S, retries=retries))


class EventImporter:
    """The importer of one payer's events."""

    def __init__(self, ledger: Ledger, chain: PayerOnChain) -> None:
        self._ledger: Final = ledger
        self._chain: Final = chain

    async def is_due(self) -> bool:
        """Return True if the ledger may lack events, in which case it signs nothing."""
        state = await read_money(self._ledger, MoneyReader.recovery_state)
        return state is not None and not state.is_read

    async def run(self, view: ChainView, backlog: Backlog) -> bool:
        """Import the events up to the final block of an outbox round. Return False if it is too early.

        Raises:
            RpcUnreachable: The node did not respond. Progress so far is kept.
            RpcError: A query failed.
        """
        state = await read_money(self._ledger, MoneyReader.recovery_state)
        if state is None or state.is_read or not _is_settled(view, backlog):
            return False
        pending_nonce = await self._read_pending_nonce(view)
        if pending_nonce and self._ledger.now() - state.begun_at < MEMPOOL_WAIT_S:
            return False
        payer, channels = self._chain.payer, ChannelFollower(self._ledger, self._chain)
        read_to = await self._find_start(state, backlog) if state.read_to is None else state.read_to
        own = await read_money(self._ledger, MoneyReader.sent_transactions, payer)
        fundings, known_up_to = await self._load_fundings()
        after = state.read_to
        write = partial(ImportEvents, payer=payer, known_up_to=known_up_to)
        while read_to < view.final:
            last = min(view.final, read_to + self._chain.window_blocks)
            events = await self._chain.events(read_to + 1, last, _CAUSES)
            found = [event for event in events if event.transaction not in own]
            await channels.refresh(_list_workers(found), view.final)
            for part, is_last in _split([_describe(each, fundings) for each in found]):
                read_to = last if is_last else read_to
                if not await self._ledger.call(write(events=part, after=after, read_to=read_to)):
                    return False
                after = read_to
        await channels.follow(final=max(0, view.final))
        finish = write(events=(), after=after, read_to=read_to, next_nonce=view.nonce, pending_nonce=pending_nonce)
        if not await self._ledger.call(finish):
            return False
        log.info("chain_imported", block=read_to, next_nonce=view.nonce)
        return True

    async def _read_pending_nonce(self, view: ChainView) -> int:
        """Return the payer's nonce including pending transactions, or 0 if the node reports none."""
        (pending,) = await self._chain.rpc.batch([("eth_getTransactionCount", [self._chain.payer, "pending"])])
        if isinstance(pending, str) and int(pending, 16) > view.nonce:
            return int(pending, 16)
        return 0

    async def _find_start(self, state: RecoveryState, backlog: Backlog) -> int:
        """Find the last block before a backup that predates the ledger's first use of the key."""
        low, high = 0, backlog.sender.since_number
        if self._ledger.now() - state.begun_at > NEW_KEY_AFTER_S:
            return high
        while low < high:
            middle = (low + high + 1) // 2
            block = await self._chain.rpc.call("eth_getBlockByNumber", hex(middle), False)
            low, high = (middle, high) if int(block["timestamp"], 16) < state.backup_at else (low, middle - 1)
        return low

    async def _load_fundings(self) -> tuple[dict[str, Funding], int]:
        """Return the ledger's fundings by hash, and the number of the last intent that was read."""
        fundings: dict[str, Funding] = {}
        after = 0
        while page := await read_money(self._ledger, MoneyReader.intents, self._chain.payer, after=after):
            named = {Funding(each.task, each.generation) for each in page if each.task and each.generation}
            fundings |= await asyncio.to_thread(_index, named)
            after = page[-1].n
        return fundings, after


def _is_settled(view: ChainView, backlog: Backlog) -> bool:
    """Return True if all of the payer's mined transactions are final, and the outbox has dealt with its own."""
    if view.lost(backlog.sender) is not None or view.final_nonce != view.nonce:
        return False
    return not any(tx.nonce < view.nonce and tx.state is not TxState.FINAL for tx in backlog.transactions)


def _list_workers(events: Sequence[ContractEvent]) -> list[Address]:
    return sorted({event.args["worker"] for event in events if "worker" in event.args})


def _index(fundings: set[Funding]) -> dict[str, Funding]:
    return {funding.hash: funding for funding in fundings}


def _describe(event: ContractEvent, fundings: Mapping[str, Funding]) -> ChainEvent:
    kind, amount = _CAUSES[event.name]
    args = event.args
    if "taskId" not in args:
        return ChainEvent(kind=kind, amount_wei=args[amount], payee=args.get("worker") or args["to"])
    task, is_payment = "0x" + args["taskId"].hex(), kind is IntentKind.COMPLETE
    return ChainEvent(
        kind=kind,
        amount_wei=args[amount],
        hash=task,
        funding=fundings.get(task),
        payee=args["assignee"] if is_payment else None,
        result=format_cid(Codec.RAW, args["output"]) if is_payment else None,
    )


def _split(events: Sequence[ChainEvent]) -> list[tuple[tuple[ChainEvent, ...], bool]]:
    """Split a range's events into writes, and flag the last. It has the events that must not be imported twice."""
    of_tasks = tuple(event for event in events if event.hash)
    parts = [(of_tasks[n : n + _EVENTS_PER_WRITE], False) for n in range(0, len(of_tasks), _EVENTS_PER_WRITE)]
    return [*parts, (tuple(event for event in events if not event.hash), True)]
