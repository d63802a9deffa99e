"""The transaction outbox: signs and sends the ledger's intents, and tracks them until they are final.

Each round reads the backlog and the chain, advances every transaction (``follower``), and signs the next batch
(``signer``). Signatures are written to the ledger before they are sent, and observations after they are made. Every
write is guarded by the sender's epoch and the expected state, so any process can resume an interrupted round.

A transaction that the node rejects or does not mine is planned again for the same nonce (``replacement``, ``planner``).
"""

from __future__ import annotations

import contextlib
import math
from collections import Counter
from functools import partial
from typing import Final

import attrs
import msgspec

from rendezvous.chain.affordability import Affordability
from rendezvous.chain.compose import batches
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.follower import TransactionFollower, foreign_reason
from rendezvous.chain.keys import LocalSigner
from rendezvous.chain.prices import fetch_gas_price
from rendezvous.chain.replacement import price_first
from rendezvous.chain.round import Round
from rendezvous.chain.sender_journal import SenderJournal, log_entry
from rendezvous.chain.signer import TransactionSigner
from rendezvous.chain.view import ChainAlertCode, ChainView, OutboxRules, fetch_view
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.money import ops
from rendezvous.ledger.money.commitments import count_funded_ahead, read_commitments
from rendezvous.ledger.money.headroom import Need
from rendezvous.ledger.money.ops import Intent, IntentKind, TxState
from rendezvous.ledger.money.recovery.report import KEY_SHARED
from swarm.errors import RpcError, RpcUnreachable
from swarm.eth.gas import GasPrice

#: The longest wait for a batch of channel operations to fill. Workers stop until their channels are funded.
MAX_CHANNEL_LINGER_S: Final = 1.0
#: A sender that has signed this many transactions within ``linger_s`` is busy, even if all are final.
BUSY_TRANSACTIONS: Final = 6
#: The time for which a rollup's L1 fee and the cost of storage are assumed to stay the same.
SURCHARGES_LAST_S: Final = 3_600.0


class Outbox:
    """The exclusive sender for one key, chain and contract. ``epoch`` is that of this process's claim on the key."""

    #: The backlog that the last round began with.
    backlog: ops.Backlog

    def __init__(
        self, ledger: Ledger, chain: PayerOnChain, key: LocalSigner, *, chain_id: int, epoch: int, rules: OutboxRules
    ) -> None:
        self._ledger: Final = ledger
        self._chain: Final = chain
        self._rules: Final = rules
        self.journal: Final = SenderJournal(ledger, key.address, epoch)
        self.signer: Final = TransactionSigner(ledger, self.journal, chain, key, chain_id, rules)
        self._follower: Final = TransactionFollower(ledger, self.journal, chain, self.signer, rules)
        #: The chain state observed in the last round.
        self.seen: ChainView | None = None
        self._affordability: Affordability | None = None
        self._funded_ahead: Counter[Need] = Counter()
        self._hold_messages: dict[str, str] = {}
        #: The last measured price, of which only the L1 fee and the storage scale are used.
        self._surcharges = GasPrice(base_fee_wei=0)
        self._surcharges_at = -math.inf

    async def round(self) -> Round:
        """Run one round.

        Raises:
            RpcUnreachable: The node did not respond. Progress so far is kept.
            RpcError: A required query failed. No decision is based on the error.
            SenderLost: Another process took over the key.
        """
        backlog = await self.journal.read_backlog()
        try:
            self.seen = view = await fetch_view(self._chain, backlog, previous=self.seen)
        except (RpcUnreachable, RpcError):
            await self.update_limits(backlog)  # tasks keep running at the last known price
            raise
        if view.lost(backlog.sender) is None:
            await self._measure_surcharges(view)
        if any(intent.kind in (IntentKind.CREATE, IntentKind.FUND) for intent in backlog.queued):
            self._funded_ahead = await self._ledger.read(count_funded_ahead)
        self.backlog = backlog = await self.update_limits(backlog)
        current = Round(backlog=backlog, view=view, affordability=self._affordability, offered=self.signable(backlog))
        await self.journal.heartbeat()
        await self._advance(current)
        return current

    async def _advance(self, current: Round) -> None:
        """Do all work that is due."""
        backlog, view = current.backlog, current.view
        mismatch = view.lost(backlog.sender)
        if mismatch is not None:
            current.conditions = (mismatch,)
            self._follower.forget_resolved(current)
            return
        for transaction in backlog.transactions:
            current.progressed |= await self._follower.follow(current, transaction)
        current.progressed |= await self._follower.fill_gap(current)
        if not current.has_reorged:  # after a reorg, the backlog may rely on fundings that were undone
            current.progressed |= await self._sign_next(current)
        if backlog.holds:
            current.report_holds()
        self._follower.forget_resolved(current)
        if view.unanswered:
            error = next(iter(view.unanswered.values()))
            current.add_condition(
                ChainAlertCode.CHAIN_REFUSES,
                f"the node failed to report the status of {len(view.unanswered)} transactions: {error}",
                "nothing is resent or abandoned while the query is retried; if this persists, use another --rpc",
            )
        if backlog.reverts > 1:
            current.add_condition(
                ChainAlertCode.BATCH_REVERTS,
                f"{backlog.reverts} transactions have reverted and spent gas, and dry runs do not explain them all",
                "smaller batches are sent at growing intervals; if this persists, use another --rpc for gas estimates",
                urgent=True,
            )
        if backlog.parked:
            current.add_condition(
                ChainAlertCode.PARKED,
                f"{backlog.parked} intents failed too often and are parked",
                "see the log for the causes, fix them, then run: swarm-root wallet retry",
                urgent=True,
            )

    async def _sign_next(self, current: Round) -> bool:
        """Sign the first viable batch. An unaffordable batch does not block the others."""
        sender, view, rules = current.backlog.sender, current.view, self._rules
        if sender.stopped is not None:
            hint = "signing resumes together with paid work; see swarm-root recovery"
            if sender.stopped == KEY_SHARED:
                hint = "make sure that nothing else signs with this key, then run: swarm-root wallet resume"
            reason = "a recovery is in progress" if sender.stopped == ops.RESTORED else sender.stopped
            message = f"signing is stopped for {sender.address}: {reason}"
            current.add_condition(ChainAlertCode.SENDER_STOPPED, message, hint, urgent=True)
            return False
        if view.nonce > sender.next_nonce and self._follower.is_confirmed(current, sender.next_nonce):
            return await self.journal.write(ops.Stopped(reason=foreign_reason(sender.next_nonce)))
        if current.suspect_nonces or current.has_unknown_outcome or current.is_next_rejected:
            return False
        ready, offer = self.signable(current.backlog), price_first(view, rules)
        if offer is not None:
            for batch in ready:
                if await self.signer.sign(current, batch, offer):
                    return True
        elif ready:
            current.report_high_price(self._rules)
        return False

    def signable(self, backlog: ops.Backlog) -> list[tuple[Intent, ...]]:
        """Return the batches that can be signed now, as far as the ledger can tell."""
        in_flight = sum(tx.state is not TxState.FINAL for tx in backlog.transactions)
        if backlog.sender.stopped is not None or in_flight >= self._rules.max_in_flight:
            return []
        queued = backlog.queued if self._affordability is None else self._affordability.select(backlog.queued)
        now, linger_s = self._ledger.now(), self._rules.linger_s
        is_busy = in_flight > 0
        if not self._chain.finality.is_dev_chain:  # on a fast chain, transactions are in flight only briefly
            is_busy = is_busy or sum(now - tx.signed_at < linger_s for tx in backlog.transactions) >= BUSY_TRANSACTIONS
        return batches(
            queued,
            by=now - min(linger_s, MAX_CHANNEL_LINGER_S) if in_flight else math.inf,
            tasks_by=now - linger_s if is_busy else math.inf,
        )

    async def update_limits(self, backlog: ops.Backlog) -> ops.Backlog:
        """Tell the scheduler what the root can afford at the last known price. Return the backlog with its holds.

        While the node has another chain, its balances mean nothing, so the scheduler keeps the earlier limits.
        """
        view, sender = self.seen, backlog.sender
        if view is None or view.lost(sender) is not None:
            return backlog
        commitments = await self._ledger.read(partial(read_commitments, sender=sender.address, now=self._ledger.now()))
        self._affordability = affordability = Affordability(
            backlog,
            commitments,
            view=view,
            price=self._estimate_price(view),
            rules=self._rules,
            funded_ahead=self._funded_ahead,
        )
        if (update := affordability.build_update()) is not None:
            await self.journal.write(update)
        holds = affordability.list_holds(backlog.queued)
        messages = {name: hold.message for name, hold in holds.items()}
        if messages != self._hold_messages:
            self._hold_messages = messages
            log_entry(ops.Held(holds=holds))
        return msgspec.structs.replace(backlog, holds=holds)

    def _estimate_price(self, view: ChainView) -> GasPrice:
        """Return the price that a new transaction would pay. It would wait for a price below the operator's cap."""
        tip_wei = min(max(view.tip_wei, self.signer.required_tip_wei), self._rules.max_fee_wei)
        base_fee_wei = min(view.base_fee_wei, self._rules.max_fee_wei - tip_wei)
        return attrs.evolve(self._surcharges, base_fee_wei=base_fee_wei, tip_wei=tip_wei)

    async def _measure_surcharges(self, view: ChainView) -> None:
        if view.wallet_wei and self._ledger.steady() - self._surcharges_at >= SURCHARGES_LAST_S:
            with contextlib.suppress(RpcError):  # the next round tries again
                self._surcharges = await fetch_gas_price(self._chain)
                self._surcharges_at = self._ledger.steady()
