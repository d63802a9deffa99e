"""The transaction outbox: signs and sends the ledger's intents, and tracks them until they are final.

Each round reads the backlog and the chain, advances every transaction (see ``TxState``), and signs the next batch.
Signatures are written to the ledger before they are sent, and observations after they are made. Every write is guarded
by the sender's epoch and the expected state, so a round can be interrupted anywhere and resumed by any process.

A transaction that the node rejects or does not mine is planned again for the same nonce (``replacement``,
``planner``). The outbox never infers a transaction's outcome from "nonce too low" or from a missing response.
"""

from __future__ import annotations

import contextlib
import math
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Final

import attrs
import msgspec
import structlog

from rendezvous.chain.affordability import Affordability
from rendezvous.chain.compose import Balances, batches, is_met
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.failed_batches import BatchDiagnoser, already_satisfied, is_empty_wallet
from rendezvous.chain.gas_limits import GasBudget
from rendezvous.chain.keys import LocalSigner
from rendezvous.chain.planner import Draft, FailedCall, Planner, Shortage, describe_low_funds, halve
from rendezvous.chain.prices import fetch_gas_price
from rendezvous.chain.replacement import Offer, Rejection, is_repetition, price_first, price_replacement, read_rejection
from rendezvous.chain.view import AlertCondition, ChainAlertCode, ChainView, OutboxRules, Receipt, fetch_view
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.money import ops
from rendezvous.ledger.money.commitments import count_funded_ahead, read_commitments
from rendezvous.ledger.money.headroom import Need
from rendezvous.ledger.money.ops import Intent, IntentKind, SenderHeld, Transaction, TxState, Verdict
from rendezvous.ledger.money.reader import MoneyReader, read_money
from rendezvous.ledger.money.recovery.report import KEY_SHARED
from swarm.errors import RpcError, RpcUnreachable, SwarmError
from swarm.eth.amounts import show_wei
from swarm.eth.gas import GasPrice
from swarm.eth.json_rpc import is_rate_limited, least_tip_wei
from swarm.model import Wei

log = structlog.get_logger()

#: Heartbeat interval for an idle sender: a third of the claim's lifetime.
HEARTBEAT_S: Final = 20.0
#: The longest wait for a batch of channel operations to fill. Workers stop until their channels are funded.
MAX_CHANNEL_LINGER_S: Final = 1.0
#: A sender that has signed this many transactions within ``linger_s`` is busy, even if all are final.
BUSY_TRANSACTIONS: Final = 6
#: A rejected transaction is replaced at once this many times. Each further group waits one ``stuck_s`` longer.
PROMPT_REPLACEMENTS: Final = 4
#: The time for which a rollup's L1 fee and the cost of storage are assumed to stay the same.
SURCHARGES_LAST_S: Final = 3_600.0
_UNMINED: Final = frozenset({TxState.SIGNED, TxState.SENT, TxState.FOREIGN})


class SenderLost(SwarmError):
    """Another process has taken over the signing key. ``held`` identifies it."""

    def __init__(self, held: SenderHeld) -> None:
        super().__init__(f"another process has taken over this signing key: {held.holder}")
        self.held = held


@attrs.frozen(kw_only=True)
class Round:
    """The result of an outbox round.

    Args:
        progressed: The round made progress, so another round may find more work.
        pending: Intents or transactions are outstanding.
        conditions: Conditions that block payments.
        refused: The node returned an error for a transaction lookup.
    """

    progressed: bool
    pending: bool
    conditions: tuple[AlertCondition, ...]
    refused: bool = False


class Outbox:
    """The exclusive sender for one key, chain and contract.

    Args:
        ledger: The ledger that holds the outbox's state.
        chain: Contract queries for the signer's account.
        signer: The signing key.
        chain_id: The chain ID to sign for.
        epoch: The epoch of this process's claim on the sender, included in every write.
        rules: The operator's settings.
    """

    # Per-round state.
    _backlog: ops.Backlog
    _view: ChainView
    _conditions: list[AlertCondition]
    _suspect_nonces: set[int]
    _has_unknown_outcome: bool
    _is_next_rejected: bool
    _has_reorged: bool

    def __init__(
        self, ledger: Ledger, chain: PayerOnChain, signer: LocalSigner, *, chain_id: int, epoch: int, rules: OutboxRules
    ) -> None:
        self._ledger: Final = ledger
        self._chain: Final = chain
        self._signer: Final = signer
        self._chain_id: Final = chain_id
        self._epoch: Final = epoch
        self._rules: Final = rules
        self._diagnoser: Final = BatchDiagnoser(chain)
        self._heartbeat_at = ledger.steady()
        #: When each nonce first appeared to be used by another program. A freed nonce n has the key -1 - n.
        self._suspect_since: dict[int, float] = {}
        #: The minimum tip that the node has stated, until it accepts a lower one. Only estimates use it.
        self.required_tip_wei: Wei = 0
        #: The chain state observed in the last round.
        self.seen: ChainView | None = None
        #: The batches that were signable when the last round began.
        self.offered: list[tuple[Intent, ...]] = []
        self._affordability: Affordability | None = None
        self._funded_ahead: Counter[Need] = Counter()
        self._hold_messages: dict[str, str] = {}
        #: The last measured price, of which only the L1 fee and the storage scale are used.
        self._surcharges = GasPrice(base_fee_wei=0)
        self._surcharges_at = -math.inf

    @property
    def backlog(self) -> ops.Backlog:
        """The backlog that the last round began with."""
        return self._backlog

    async def round(self) -> Round:
        """Run one round.

        Raises:
            RpcUnreachable: The node did not respond. Progress so far is kept.
            RpcError: A required query failed. No decision is based on the error.
            SenderLost: Another process took over the key.
        """
        backlog = await self.read_backlog()
        try:
            self.seen = view = await fetch_view(self._chain, backlog, previous=self.seen)
        except (RpcUnreachable, RpcError):
            await self.update_limits(backlog)  # tasks keep running at the last known price
            raise
        if view.lost(backlog.sender) is None:
            await self._measure_surcharges(view)
        if any(intent.kind in (IntentKind.CREATE, IntentKind.FUND) for intent in backlog.queued):
            self._funded_ahead = await self._ledger.read(count_funded_ahead)
        backlog = await self.update_limits(backlog)
        self.offered = self.signable(backlog)
        await self.heartbeat()
        progressed = await self._advance(backlog, view)
        return Round(
            progressed=progressed,
            pending=bool(backlog.queued or backlog.holds)
            or any(tx.state is not TxState.FINAL for tx in backlog.transactions),
            conditions=tuple(self._conditions),
            refused=bool(view.unanswered),
        )

    async def read_backlog(self) -> ops.Backlog:
        """Read the outstanding work from the ledger, or raise ``SenderLost``."""
        backlog = await read_money(self._ledger, MoneyReader.backlog, self._signer.address, now=self._ledger.now())
        if backlog is None or backlog.sender.epoch != self._epoch:
            raise SenderLost(SenderHeld(holder=None, for_s=0.0))
        return backlog

    async def heartbeat(self) -> None:
        """Renew the claim on the key if no recent write has done so."""
        if self._ledger.steady() - self._heartbeat_at >= HEARTBEAT_S:
            await self._write()

    def signable(self, backlog: ops.Backlog) -> list[tuple[Intent, ...]]:
        """Return the batches that can be signed now, as far as the ledger can tell."""
        in_flight = sum(tx.state is not TxState.FINAL for tx in backlog.transactions)
        if backlog.sender.stopped is not None or in_flight >= self._rules.max_in_flight:
            return []
        queued = backlog.queued if self._affordability is None else self._affordability.select(backlog.queued)
        now, linger_s = self._ledger.now(), self._rules.linger_s
        is_busy = in_flight > 0
        if not self._chain.finality.is_dev_chain:  # on a fast chain, transactions are in flight only briefly
            is_busy = is_busy or sum(self._age_s(tx) < linger_s for tx in backlog.transactions) >= BUSY_TRANSACTIONS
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
            await self._write(update)
        holds = affordability.list_holds(backlog.queued)
        messages = {name: hold.message for name, hold in holds.items()}
        if messages != self._hold_messages:
            self._hold_messages = messages
            _log(ops.Held(holds=holds))
        return msgspec.structs.replace(backlog, holds=holds)

    @property
    def _affordable(self) -> Affordability:
        assert self._affordability is not None  # noqa: S101 -- each round sets it
        return self._affordability

    def _estimate_price(self, view: ChainView) -> GasPrice:
        """Return the price that a new transaction would pay. It would wait for a price below the operator's cap."""
        tip_wei = min(max(view.tip_wei, self.required_tip_wei), self._rules.max_fee_wei)
        base_fee_wei = min(view.base_fee_wei, self._rules.max_fee_wei - tip_wei)
        return attrs.evolve(self._surcharges, base_fee_wei=base_fee_wei, tip_wei=tip_wei)

    async def _measure_surcharges(self, view: ChainView) -> None:
        if view.wallet_wei and self._ledger.steady() - self._surcharges_at >= SURCHARGES_LAST_S:
            with contextlib.suppress(RpcError):  # the next round tries again
                self._surcharges = await fetch_gas_price(self._chain)
                self._surcharges_at = self._ledger.steady()

    async def _advance(self, backlog: ops.Backlog, view: ChainView) -> bool:
        """Do all work that is due. Return True if there was progress."""
        self._backlog, self._view, self._conditions, self._suspect_nonces = backlog, view, [], set()
        self._has_unknown_outcome = self._is_next_rejected = self._has_reorged = False
        mismatch = view.lost(backlog.sender)
        if mismatch is not None:
            self._conditions, self._suspect_since = [mismatch], {}
            return False
        progressed = False
        for transaction in backlog.transactions:
            progressed = await self._follow(transaction) or progressed
        progressed = await self._fill_gap() or progressed
        if not self._has_reorged:  # after a reorg, the backlog may rely on fundings that were undone
            progressed = await self._sign_next() or progressed
        if backlog.holds:
            self._report_holds()
        self._suspect_since = {nonce: self._suspect_since[nonce] for nonce in self._suspect_nonces}
        if view.unanswered:
            error = next(iter(view.unanswered.values()))
            self._add_condition(
                ChainAlertCode.CHAIN_REFUSES,
                f"the node failed to report the status of {len(view.unanswered)} transactions: {error}",
                "nothing is resent or abandoned while the query is retried; if this persists, use another --rpc",
            )
        if backlog.parked:
            self._add_condition(
                ChainAlertCode.PARKED,
                f"{backlog.parked} intents failed too often and are parked",
                "see the log for the causes, fix them, then run: swarm-root wallet retry",
                at_once=True,
            )
        return progressed

    def _add_condition(self, code: ChainAlertCode, message: str, hint: str, *, at_once: bool = False) -> None:
        self._conditions.append(AlertCondition(code, message, hint, urgent=at_once))

    # ── transactions ──────────────────────────────────────────────────────────────────────────────────────────────

    async def _follow(self, transaction: Transaction) -> bool:
        receipts = self._view.receipts
        # All attempts have the same nonce, so at most one has a receipt.
        mined = next((attempt.hash for attempt in transaction.attempts if attempt.hash in receipts), None)
        if mined is None:
            if any(attempt.hash in self._view.unanswered for attempt in transaction.attempts):
                self._has_unknown_outcome = self._has_unknown_outcome or self._view.nonce > transaction.nonce
                return False  # a failed lookup proves nothing
            follow = self._follow_unmined if transaction.state in _UNMINED else self._follow_vanished
            return await follow(transaction)
        receipt = receipts[mined]
        if self._view.hashes.get(receipt.number) != receipt.block_hash:
            return False  # inconsistent snapshot or reorg in progress; check again next round
        if (transaction.mined_hash, transaction.mined_tx) == (receipt.block_hash, mined):
            return await self._follow_mined(transaction, receipt)
        if transaction.state not in _UNMINED:
            await self._record_reorg(transaction)
        return await self._write(
            ops.Mined(
                nonce=transaction.nonce,
                hash=mined,
                number=receipt.number,
                block_hash=receipt.block_hash,
                fee_wei=receipt.fee_wei,
            )
        )

    async def _record_reorg(self, transaction: Transaction) -> bool:
        self._has_reorged = True
        return await self._write(ops.Reorged(nonce=transaction.nonce))

    async def _follow_mined(self, transaction: Transaction, receipt: Receipt) -> bool:
        depth, nonce = self._view.final - receipt.number, transaction.nonce
        if transaction.state is TxState.FINAL:
            return depth >= self._rules.watch_blocks and await self._write(
                ops.Buried(nonce=nonce, number=receipt.number, block_hash=receipt.block_hash)
            )
        if depth >= 0:
            return await (
                self._write(ops.Finalized(nonce=nonce, ok=True)) if receipt.ok else self._record_revert(transaction)
            )
        if self._age_s(transaction) >= self._rules.alert_after_s + self._rules.final_after_s:
            self._add_condition(
                ChainAlertCode.NOT_FINAL,
                f"a transaction (nonce {nonce}) is in block {receipt.number}, which is not final yet",
                f"check that the chain is producing blocks (latest: {self._view.head}, final: {self._view.final})",
                at_once=True,
            )
        return False

    def _age_s(self, transaction: Transaction) -> float:
        return self._ledger.now() - transaction.signed_at

    async def _follow_vanished(self, transaction: Transaction) -> bool:
        """Handle a mined transaction that no longer has a receipt."""
        height = transaction.mined_number or 0
        canonical = self._view.hashes.get(height, transaction.mined_hash)  # the block lookup may have failed
        if canonical == transaction.mined_hash:
            return False  # the block is still canonical, so the node's receipts are lagging
        if canonical is not None:
            return await self._record_reorg(transaction)
        # The chain is shorter, or the node is lagging. Resending the same bytes is safe in both cases.
        is_gone = self._view.nonce <= transaction.nonce and not self._is_known(transaction)
        if transaction.state is TxState.MINED and is_gone:
            await self._resend(transaction)
        return False

    async def _follow_unmined(self, transaction: Transaction) -> bool:
        view = self._view
        if view.nonce > transaction.nonce:
            return await self._follow_foreign(transaction)
        rejection = None
        if transaction.attempts[-1].hash not in view.known:
            rejection = await self._resend(transaction)
        elif transaction.state is TxState.SIGNED:
            await self._write(ops.Sent(nonce=transaction.nonce))
        if rejection is None and self._age_s(transaction) >= self._rules.alert_after_s:
            self._add_condition(
                ChainAlertCode.NOT_MINED,
                f"a transaction (nonce {transaction.nonce}) has not been mined for {self._age_s(transaction):.0f} s",
                "the root waits, and raises its fees only in line with the market; check the chain's status",
                at_once=True,
            )
        if transaction.nonce == view.nonce:  # later ones cannot be estimated, because they depend on this one
            self._is_next_rejected = rejection is not None
            if self._is_due_for_replacement(transaction, rejection) and await self._replace(transaction, rejection):
                return True
        return transaction.state is TxState.SIGNED

    def _is_known(self, transaction: Transaction) -> bool:
        return any(attempt.hash in self._view.known for attempt in transaction.attempts)

    # ── replacements ──────────────────────────────────────────────────────────────────────────────────────────────

    def _has_waited(self, transaction: Transaction, *, periods: int = 1) -> bool:
        return self._ledger.now() - transaction.attempts[-1].signed_at >= periods * self._rules.stuck_s

    def _is_due_for_replacement(self, transaction: Transaction, rejection: Rejection | None) -> bool:
        if rejection is not None and not rejection.is_outbid:
            return self._has_waited(transaction, periods=len(transaction.attempts) // PROMPT_REPLACEMENTS)
        return self._has_waited(transaction) and self._view.head - transaction.signed_block >= self._rules.stuck_blocks

    async def _replace(self, transaction: Transaction, rejection: Rejection | None) -> bool:
        """Plan a transaction again from the current fees, gas and balance, and sign the result with the same nonce."""
        view = self._view
        offer = price_replacement(transaction, view, self._rules, rejection)
        if offer is None:
            self._report_high_price(required_tip_wei=rejection.required_tip_wei if rejection else 0)
            return False
        is_unminable = rejection is not None or transaction.attempts[-1].max_fee_wei < view.base_fee_wei
        draft = await self._plan_again(transaction, offer, is_unminable=is_unminable)
        if isinstance(draft, Shortage) and is_unminable:
            self._report_shortage(draft)
        if not isinstance(draft, Draft):
            return False
        attempt = self._attempt(transaction.attempts[-1].number + 1, transaction.nonce, draft)
        for earlier in transaction.attempts:
            if earlier.hash == attempt.hash:  # the plan is an earlier one again
                await self._send(transaction.nonce, earlier)
                return False
        entry = ops.Replaced(
            nonce=transaction.nonce,
            block=view.head,
            attempt=attempt,
            data=draft.call.data,
            value_wei=draft.call.value_wei,
            draw_wei=draft.call.draw_wei,
            gas=draft.plan.gas,
        )
        return await self._store_and_send(entry)

    async def _plan_again(
        self, transaction: Transaction, offer: Offer, *, is_unminable: bool
    ) -> Draft | Shortage | FailedCall | None:
        """Plan the next attempt from the items of the last one. Return None if it would be no different."""
        last = transaction.attempts[-1]
        intents = transaction.intents_of(last)
        planner = await self._open_planner(intents, offer, nonce=transaction.nonce)
        draft = await planner.plan(intents)
        if isinstance(draft, Draft) and is_repetition(transaction, draft.plan, draft.fees):
            if len(intents) <= 1 or not self._has_waited(transaction):
                return None
            draft = await planner.plan(halve(intents))  # the node's limit may be on the size or the total fee
        is_unaffordable = isinstance(draft, Shortage) and draft.condition.code is ChainAlertCode.WALLET_EMPTY
        if intents and (isinstance(draft, FailedCall) or (is_unaffordable and is_unminable)):
            return await planner.plan(())  # use up the nonce, so that later transactions can be mined
        return draft

    # ── foreign nonces ────────────────────────────────────────────────────────────────────────────────────────────

    def _is_confirmed(self, nonce: int) -> bool:
        """Return True once a nonce anomaly has persisted long enough to rule out a lagging load-balanced node."""
        self._suspect_nonces.add(nonce)
        now = self._ledger.steady()
        return now - self._suspect_since.setdefault(nonce, now) >= self._rules.foreign_nonce_grace_s

    async def _follow_foreign(self, transaction: Transaction) -> bool:
        """Handle a nonce that was used although none of our attempts has a receipt."""
        confirmed = self._is_confirmed(transaction.nonce)
        if transaction.state is not TxState.FOREIGN:
            return confirmed and await self._record_foreign(transaction, final=False)
        return self._view.final_nonce > transaction.nonce and await self._record_foreign(transaction, final=True)

    async def _fill_gap(self) -> bool:
        """Fill a foreign nonce that a deep reorg freed, because the gap blocks our later transactions."""
        nonce = self._view.nonce
        watched = {tx.nonce for tx in self._backlog.transactions}
        waiting = [tx.nonce for tx in self._backlog.transactions if tx.state in _UNMINED]
        if not waiting or nonce >= min(waiting) or nonce in watched or self._backlog.sender.stopped is not None:
            return False
        offer = price_first(self._view, self._rules)
        return self._is_confirmed(-1 - nonce) and offer is not None and await self._fill(nonce, offer)

    # ── signing ───────────────────────────────────────────────────────────────────────────────────────────────────

    async def _sign_next(self) -> bool:
        """Sign the first viable batch. An unaffordable batch does not block the others."""
        sender, view, rules = self._backlog.sender, self._view, self._rules
        if sender.stopped is not None:
            hint = "signing resumes together with paid work; see swarm-root recovery"
            if sender.stopped == KEY_SHARED:
                hint = "make sure that nothing else signs with this key, then run: swarm-root wallet resume"
            reason = "a recovery is in progress" if sender.stopped == ops.RESTORED else sender.stopped
            message = f"signing is stopped for {sender.address}: {reason}"
            self._add_condition(ChainAlertCode.SENDER_STOPPED, message, hint, at_once=True)
            return False
        if view.nonce > sender.next_nonce and self._is_confirmed(sender.next_nonce):
            return await self._write(ops.Stopped(reason=foreign_reason(sender.next_nonce)))
        if self._suspect_nonces or self._has_unknown_outcome or self._is_next_rejected:
            return False
        ready, offer = self.signable(self._backlog), price_first(view, rules)
        if offer is not None:
            for batch in ready:
                if await self._sign(batch, offer):
                    return True
        elif ready:
            self._report_high_price()
        return False

    async def _sign(self, intents: tuple[Intent, ...], offer: Offer) -> bool:
        """Sign and send intents with the next nonce, or record why that is not possible."""
        nonce = self._backlog.sender.next_nonce
        planner = await self._open_planner(intents, offer, nonce=nonce)
        satisfied = [intent for intent in intents if is_met(intent, planner.balances, planner.channels)]
        if satisfied:
            return await self._write(ops.Deferred(outcomes=tuple(map(already_satisfied, satisfied))))
        draft = await planner.plan(intents)
        if isinstance(draft, FailedCall):
            return await self._defer(draft)
        if isinstance(draft, Shortage):
            return self._report_shortage(draft)
        if not draft.call.intents:
            return False  # their requesters have no gas left
        entry = ops.Signed(
            nonce=nonce,
            data=draft.call.data,
            value_wei=draft.call.value_wei,
            draw_wei=draft.call.draw_wei,
            gas=draft.plan.gas,
            block=self._view.head,
            attempt=self._attempt(0, nonce, draft),
            items=tuple(ops.Item(n=intent.n, kind=intent.kind) for intent in draft.call.intents),
            reserves_wei=self._affordable.sum_unreserved(draft.call),
        )
        if await self._store_and_send(entry):
            return True
        self.offered = []  # the ledger has changed, so the next poll plans the batch again
        return False

    async def _open_planner(self, intents: Sequence[Intent], offer: Offer, *, nonce: int) -> Planner:
        """Prepare to plan a nonce with the funds and the gas that other pending transactions leave."""
        view = self._view
        wallet_wei, escrow_wei = view.wallet_wei, view.escrow_wei
        replaced = [tx for tx in self._backlog.transactions if tx.nonce == nonce]
        for tx in self._backlog.transactions:
            if tx.nonce >= view.nonce and tx.nonce != nonce and tx.state is not TxState.FINAL:
                escrow_wei -= tx.draw_wei
                if tx.nonce < nonce:  # a later one can be planned again when its turn comes
                    wallet_wei -= tx.value_wei + tx.gas * tx.attempts[-1].max_fee_wei
        spare_wei = self._affordable.find_spare_wei(top_ups=len(intents))
        spare_wei += sum(tx.value_wei + tx.draw_wei for tx in replaced)
        return Planner(
            chain=self._chain,
            view=view,
            offer=offer,
            balances=Balances(wallet_wei=wallet_wei, escrow_wei=escrow_wei, spare_wei=spare_wei),
            channels=await self._diagnoser.channels(intents, view),
            budget=GasBudget(self._rules, self._backlog, replaced_nonce=nonce),
        )

    async def _defer(self, failure: FailedCall) -> bool:
        """Set aside the intents that make a call fail."""
        outcomes = await self._diagnoser.diagnose(failure.intents, self._view)
        deferred = tuple(outcome for outcome in outcomes if outcome.verdict is not Verdict.AGAIN)
        if deferred:
            return await self._write(ops.Deferred(outcomes=deferred))
        self._add_condition(
            ChainAlertCode.BATCH_FAILS,
            f"cannot sign a batch of {len(failure.intents)} intents: {failure.message}",
            "the batch is retried automatically; nothing is lost",
        )
        return False

    async def _fill(self, nonce: int, offer: Offer) -> bool:
        """Consume a nonce with a no-op transaction."""
        planner = await self._open_planner((), offer, nonce=nonce)
        draft = await planner.plan(())
        if isinstance(draft, Shortage):
            self._report_shortage(draft)
        if not isinstance(draft, Draft):
            return False
        attempt = self._attempt(0, nonce, draft)
        return await self._store_and_send(
            ops.Filled(nonce=nonce, gas=draft.plan.gas, block=self._view.head, attempt=attempt)
        )

    def _attempt(self, number: int, nonce: int, draft: Draft) -> ops.Attempt:
        """Sign an attempt. Without intents, it is a self-transfer that only consumes the nonce."""
        call, fees = draft.call, draft.fees
        signed = self._signer.sign_transaction(
            {
                "type": 2,
                "chainId": self._chain_id,
                "nonce": nonce,
                "to": self._chain.contract if call.data else self._signer.address,
                "data": "0x" + call.data.hex(),
                "value": call.value_wei,
                "gas": draft.plan.gas,
                "maxFeePerGas": fees.max_fee_wei,
                "maxPriorityFeePerGas": fees.tip_wei,
            }
        )
        return ops.Attempt(
            number=number,
            hash=signed.hash,
            raw=signed.raw,
            max_fee_wei=fees.max_fee_wei,
            tip_wei=fees.tip_wei,
            plan=draft.plan,
        )

    def _report_shortage(self, shortage: Shortage) -> bool:
        """Report a lack of ether or gas and return False (no progress)."""
        is_idle = all(tx.state is TxState.FINAL for tx in self._backlog.transactions)
        self._conditions.append(attrs.evolve(shortage.condition, urgent=is_idle))  # else a reservation may be the cause
        return False

    def _report_holds(self) -> None:
        """Report the operator's limits that tasks wait for. Reservations may be the cause until all are settled."""
        is_idle = all(tx.state is TxState.FINAL for tx in self._backlog.transactions)
        reported = {condition.code for condition in self._conditions}
        for condition in self._affordable.list_conditions(self._backlog.holds):
            if condition.code not in reported:
                reported.add(condition.code)
                self._conditions.append(
                    attrs.evolve(condition, urgent=is_idle and not self._affordable.has_commitments)
                )

    def _report_high_price(self, *, required_tip_wei: Wei = 0) -> None:
        """Report the gas price if it exceeds the operator's cap."""
        price_wei = self._view.base_fee_wei + max(self._view.tip_wei, required_tip_wei)
        if price_wei > self._rules.max_fee_wei:
            self._add_condition(
                ChainAlertCode.CHAIN_DEAR,
                f"the gas price is {show_wei(price_wei)}, more than --max-fee {show_wei(self._rules.max_fee_wei)}",
                "funding and payments are waiting for lower gas prices; raise --max-fee to resume now",
            )

    # ── sending ───────────────────────────────────────────────────────────────────────────────────────────────────

    async def _store_and_send(self, entry: ops.Signed | ops.Replaced | ops.Filled) -> bool:
        """Persist an attempt before sending it, so that the same bytes are resent after a crash."""
        if not await self._write(entry):
            return False
        await self._send(entry.nonce, entry.attempt)
        return True

    async def _resend(self, transaction: Transaction) -> Rejection | None:
        return await self._send(transaction.nonce, transaction.attempts[-1])

    async def _send(self, nonce: int, attempt: ops.Attempt) -> Rejection | None:
        """Broadcast a stored attempt. Only a receipt determines its outcome, whatever the node responds."""
        rejection = None
        try:
            await self._chain.rpc.call("eth_sendRawTransaction", "0x" + attempt.raw.hex())
            if attempt.tip_wei < self.required_tip_wei:
                self.required_tip_wei = 0
        except RpcUnreachable:
            await self._write(ops.Sent(nonce=nonce))  # the node may have accepted it
            raise
        except RpcError as exc:
            rejection = read_rejection(exc, attempt)
            self.required_tip_wei = least_tip_wei(exc) or self.required_tip_wei
            if is_empty_wallet(exc.message):
                self._conditions.append(describe_low_funds(self._signer.address).condition)
            elif is_rate_limited(exc) or (rejection is not None and not rejection.is_outbid):
                self._add_condition(
                    ChainAlertCode.CHAIN_REFUSES,
                    f"the node returned an error for a transaction (nonce {nonce}): {exc.message}",
                    "the transaction is planned and sent again; if this persists, check the node or use another --rpc",
                )
        await self._write(ops.Sent(nonce=nonce))
        return rejection

    # ── ledger writes ─────────────────────────────────────────────────────────────────────────────────────────────

    async def _record_revert(self, transaction: Transaction) -> bool:
        """Record a final revert and the outcome of each intent."""
        (mined,) = (attempt for attempt in transaction.attempts if attempt.hash == transaction.mined_tx)
        outcomes = await self._diagnoser.diagnose(transaction.intents_of(mined), self._view)
        return await self._write(ops.Finalized(nonce=transaction.nonce, ok=False, outcomes=tuple(outcomes)))

    async def _record_foreign(self, transaction: Transaction, *, final: bool) -> bool:
        """Record that another program used the nonce. Once that is final, requeue the unsatisfied intents."""
        reason = foreign_reason(transaction.nonce)
        if not final:
            return await self._write(ops.Foreign(nonce=transaction.nonce, reason=reason))
        if await self._diagnoser.took_effect(transaction, self._view):
            return False  # an event has our hash, so the receipt is only delayed
        outcomes = await self._diagnoser.diagnose(transaction.intents, self._view)
        resolutions = tuple(
            outcome if outcome.verdict is Verdict.DONE else ops.ItemOutcome(n=outcome.n, verdict=Verdict.AGAIN)
            for outcome in outcomes
        )
        return await self._write(ops.Foreign(nonce=transaction.nonce, reason=reason, outcomes=resolutions))

    async def _write(self, *entries: ops.Entry) -> bool:
        """Write entries under this sender's epoch. With no entries, this is a heartbeat."""
        self._heartbeat_at = self._ledger.steady()
        result = await self._ledger.call(
            ops.WriteJournal(address=self._signer.address, epoch=self._epoch, entries=entries)
        )
        if isinstance(result, SenderHeld):
            raise SenderLost(result)
        for entry, written in zip(entries, result, strict=True):
            if written and not isinstance(entry, ops.LimitsSet):
                _log(entry)
        return any(result)


def foreign_reason(nonce: int) -> str:
    """Return the reason to record when a foreign transaction stops the sender."""
    return f"nonce {nonce} was used by a transaction unknown to this ledger"


def _log(entry: ops.Entry) -> None:
    """Log an entry, and the reason for each intent that failed."""
    fields = {name: value for name, value in msgspec.structs.asdict(entry).items() if isinstance(value, int | str)}
    if isinstance(entry, ops.Signed | ops.Replaced | ops.Filled):
        attempt = entry.attempt
        fields |= {"hash": attempt.hash, "max_fee_wei": attempt.max_fee_wei, "tip_wei": attempt.tip_wei}
        fields["items"] = len(attempt.plan.items) if attempt.plan else 0
    if isinstance(entry, ops.Held):
        fields["reasons"] = "; ".join(hold.message for hold in entry.holds.values())
    log.info(f"chain_{type(entry).__name__.lower()}", **fields)
    for outcome in getattr(entry, "outcomes", None) or ():
        if outcome.note is not None:
            log.warning("intent_failed", intent=outcome.n, verdict=outcome.verdict.value, reason=outcome.note)
