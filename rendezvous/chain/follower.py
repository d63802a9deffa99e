"""The tracking of signed transactions until they are final (see ``TxState``).

A transaction's outcome is never inferred from "nonce too low" or from a missing response.
"""

from __future__ import annotations

from typing import Final

import attrs

from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.failed_batches import diagnose, diagnose_revert, took_effect
from rendezvous.chain.replacement import price_first
from rendezvous.chain.round import Round
from rendezvous.chain.sender_journal import SenderJournal
from rendezvous.chain.signer import TransactionSigner
from rendezvous.chain.view import ChainAlertCode, OutboxRules, Receipt
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.money import ops
from rendezvous.ledger.money.ops import NextStep, Transaction, TxState

_UNMINED: Final = frozenset({TxState.SIGNED, TxState.SENT, TxState.FOREIGN})


@attrs.define
class TransactionFollower:
    """The part of the outbox that compares its transactions with the chain, and records what has become of them."""

    _ledger: Ledger
    _journal: SenderJournal
    _chain: PayerOnChain
    _signer: TransactionSigner
    _rules: OutboxRules
    #: When each of the last round's ``suspect_nonces`` first appeared.
    _suspect_since: dict[int, float] = attrs.field(factory=dict)

    async def follow(self, current: Round, transaction: Transaction) -> bool:
        """Record a transaction's next state, or send it again. Return True if there was progress."""
        receipts = current.view.receipts
        # All attempts have the same nonce, so at most one has a receipt.
        mined = next((attempt.hash for attempt in transaction.attempts if attempt.hash in receipts), None)
        if mined is None:
            if any(attempt.hash in current.view.unanswered for attempt in transaction.attempts):
                current.has_unknown_outcome = current.has_unknown_outcome or current.view.nonce > transaction.nonce
                return False  # a failed lookup proves nothing
            follow = self._follow_unmined if transaction.state in _UNMINED else self._follow_vanished
            return await follow(current, transaction)
        receipt = receipts[mined]
        if current.view.hashes.get(receipt.number) != receipt.block_hash:
            return False  # inconsistent snapshot or reorg in progress; check again next round
        if (transaction.mined_hash, transaction.mined_tx) == (receipt.block_hash, mined):
            return await self._follow_mined(current, transaction, receipt)
        if transaction.state not in _UNMINED:
            await self._record_reorg(current, transaction)
        return await self._journal.write(
            ops.Mined(
                nonce=transaction.nonce,
                hash=mined,
                number=receipt.number,
                block_hash=receipt.block_hash,
                fee_wei=receipt.fee_wei,
            )
        )

    async def _record_reorg(self, current: Round, transaction: Transaction) -> bool:
        current.has_reorged = True
        return await self._journal.write(ops.Reorged(nonce=transaction.nonce))

    async def _follow_mined(self, current: Round, transaction: Transaction, receipt: Receipt) -> bool:
        depth, nonce = current.view.final - receipt.number, transaction.nonce
        if transaction.state is TxState.FINAL:
            watch_blocks = self._chain.finality.count_blocks(self._rules.watch_blocks, min_s=self._rules.watch_s)
            return depth >= watch_blocks and await self._journal.write(
                ops.Buried(nonce=nonce, number=receipt.number, block_hash=receipt.block_hash)
            )
        if depth >= 0 and receipt.ok:
            return await self._journal.write(ops.Finalized(nonce=nonce, ok=True))
        if depth >= 0:
            return await self._record_revert(current, transaction)
        if self._age_s(transaction) >= self._rules.alert_after_s + self._rules.final_after_s:
            current.add_condition(
                ChainAlertCode.NOT_FINAL,
                f"a transaction (nonce {nonce}) is in block {receipt.number}, which is not final yet",
                f"check that the chain is producing blocks (latest: {current.view.head}, final: {current.view.final})",
                urgent=True,
            )
        return False

    async def _record_revert(self, current: Round, transaction: Transaction) -> bool:
        """Record a final revert and the outcome of each intent."""
        (mined,) = (attempt for attempt in transaction.attempts if attempt.hash == transaction.mined_tx)
        outcomes = await diagnose_revert(
            self._chain, transaction.intents_of(mined), current.view, earlier_reverts=current.backlog.reverts
        )
        return await self._journal.write(ops.Finalized(nonce=transaction.nonce, ok=False, outcomes=tuple(outcomes)))

    def _age_s(self, transaction: Transaction) -> float:
        return self._ledger.now() - transaction.signed_at

    async def _follow_vanished(self, current: Round, transaction: Transaction) -> bool:
        """Handle a mined transaction that no longer has a receipt."""
        height = transaction.mined_number or 0
        canonical = current.view.hashes.get(height, transaction.mined_hash)  # the block lookup may have failed
        if canonical == transaction.mined_hash:
            return False  # the block is still canonical, so the node's receipts are lagging
        if canonical is not None:
            return await self._record_reorg(current, transaction)
        # The chain is shorter, or the node is lagging. Resending the same bytes is safe in both cases.
        is_known = any(attempt.hash in current.view.known for attempt in transaction.attempts)
        if transaction.state is TxState.MINED and current.view.nonce <= transaction.nonce and not is_known:
            await self._signer.resend(current, transaction)
        return False

    async def _follow_unmined(self, current: Round, transaction: Transaction) -> bool:
        view = current.view
        if view.nonce > transaction.nonce:
            return await self._follow_foreign(current, transaction)
        rejection = None
        if transaction.attempts[-1].hash not in view.known:
            rejection = await self._signer.resend(current, transaction)
        elif transaction.state is TxState.SIGNED:
            await self._journal.write(ops.Sent(nonce=transaction.nonce))
        if rejection is None and self._age_s(transaction) >= self._rules.alert_after_s:
            current.add_condition(
                ChainAlertCode.NOT_MINED,
                f"a transaction (nonce {transaction.nonce}) has not been mined for {self._age_s(transaction):.0f} s",
                "the root waits, and raises its fees only in line with the market; check the chain's status",
                urgent=True,
            )
        if transaction.nonce == view.nonce:  # later ones cannot be estimated, because they depend on this one
            current.is_next_rejected = rejection is not None
            if await self._signer.replace_if_due(current, transaction, rejection):
                return True
        return transaction.state is TxState.SIGNED

    # ── foreign nonces ────────────────────────────────────────────────────────────────────────────────────────────

    def is_confirmed(self, current: Round, nonce: int) -> bool:
        """Return True once a nonce anomaly has persisted long enough to rule out a lagging load-balanced node."""
        current.suspect_nonces.add(nonce)
        now = self._ledger.steady()
        return now - self._suspect_since.setdefault(nonce, now) >= self._rules.foreign_nonce_grace_s

    async def _follow_foreign(self, current: Round, transaction: Transaction) -> bool:
        """Handle a nonce that was used although none of our attempts has a receipt."""
        confirmed = self.is_confirmed(current, transaction.nonce)
        if transaction.state is not TxState.FOREIGN:
            return confirmed and await self._record_foreign(current, transaction, final=False)
        is_final = current.view.final_nonce > transaction.nonce
        return is_final and await self._record_foreign(current, transaction, final=True)

    async def _record_foreign(self, current: Round, transaction: Transaction, *, final: bool) -> bool:
        """Record that another program used the nonce. Once that is final, requeue the unsatisfied intents."""
        reason = foreign_reason(transaction.nonce)
        if not final:
            return await self._journal.write(ops.Foreign(nonce=transaction.nonce, reason=reason))
        if await took_effect(self._chain, transaction, current.view):
            return False  # an event has our hash, so the receipt is only delayed
        outcomes = await diagnose(self._chain, transaction.intents, current.view)
        resolutions = tuple(
            outcome if outcome.verdict is NextStep.DONE else ops.ItemOutcome(n=outcome.n, verdict=NextStep.AGAIN)
            for outcome in outcomes
        )
        return await self._journal.write(ops.Foreign(nonce=transaction.nonce, reason=reason, outcomes=resolutions))

    async def fill_gap(self, current: Round) -> bool:
        """Fill a foreign nonce that a deep reorg freed, because the gap blocks our later transactions."""
        nonce = current.view.nonce
        watched = {tx.nonce for tx in current.backlog.transactions}
        waiting = [tx.nonce for tx in current.backlog.transactions if tx.state in _UNMINED]
        if not waiting or nonce >= min(waiting) or nonce in watched or current.backlog.sender.stopped is not None:
            return False
        offer = price_first(current.view, self._rules)
        confirmed = self.is_confirmed(current, -1 - nonce)
        return confirmed and offer is not None and await self._signer.fill(current, nonce, offer)

    def forget_resolved(self, current: Round) -> None:
        """Forget the anomalies that a round has not seen again."""
        self._suspect_since = {nonce: self._suspect_since[nonce] for nonce in current.suspect_nonces}


def foreign_reason(nonce: int) -> str:
    """Return the reason to record when a foreign transaction stops the sender."""
    return f"nonce {nonce} was used by a transaction unknown to this ledger"
