"""The signing and sending of transactions. Every attempt is written to the ledger before it is sent."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs

from rendezvous.chain.compose import Balances, is_met
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.failed_batches import already_satisfied, diagnose, fetch_channels, is_empty_wallet
from rendezvous.chain.gas_limits import GasBudget
from rendezvous.chain.keys import LocalSigner
from rendezvous.chain.planner import Draft, FailedCall, Planner, Shortage, describe_low_funds, halve
from rendezvous.chain.replacement import Offer, Rejection, is_repetition, price_replacement, read_rejection
from rendezvous.chain.round import Round
from rendezvous.chain.sender_journal import SenderJournal
from rendezvous.chain.view import ChainAlertCode, ChainView, OutboxRules
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.money import ops
from rendezvous.ledger.money.ops import Intent, NextStep, Transaction, TxState
from swarm.errors import RpcError, RpcUnreachable
from swarm.eth.json_rpc import is_rate_limited, least_tip_wei
from swarm.model import Wei

#: A rejected transaction is replaced at once this many times. Each further group waits one ``stuck_s`` longer.
PROMPT_REPLACEMENTS: Final = 4


@attrs.define
class TransactionSigner:
    """The part of the outbox that plans, signs, stores and sends attempts."""

    _ledger: Ledger
    _journal: SenderJournal
    _chain: PayerOnChain
    _key: LocalSigner
    _chain_id: int
    _rules: OutboxRules
    #: The minimum tip that the node has stated, until it accepts a lower one. Only estimates use it.
    required_tip_wei: Wei = 0

    async def sign(self, current: Round, intents: tuple[Intent, ...], offer: Offer) -> bool:
        """Sign and send intents with the next nonce, or record why that is not possible."""
        nonce = current.backlog.sender.next_nonce
        planner = await self._open_planner(current, intents, offer, nonce=nonce)
        satisfied = [intent for intent in intents if is_met(intent, planner.balances, planner.channels)]
        if satisfied:
            return await self._journal.write(ops.Deferred(outcomes=tuple(map(already_satisfied, satisfied))))
        draft = await planner.plan(intents)
        if isinstance(draft, FailedCall):
            return await self._defer(current, draft)
        if isinstance(draft, Shortage):
            current.report_shortage(draft)
            return False
        if not draft.call.intents:
            return False  # their requesters have no gas left
        entry = ops.Signed(
            nonce=nonce,
            data=draft.call.data,
            value_wei=draft.call.value_wei,
            draw_wei=draft.call.draw_wei,
            gas=draft.plan.gas,
            block=current.view.head,
            attempt=self._attempt(0, nonce, draft),
            items=tuple(ops.Item(n=intent.n, kind=intent.kind) for intent in draft.call.intents),
            reserves_wei=current.affordable.sum_unreserved(draft.call),
        )
        if await self._store_and_send(current, entry):
            return True
        current.offered = ()  # the ledger has changed, so the next poll plans the batch again
        return False

    async def fill(self, current: Round, nonce: int, offer: Offer) -> bool:
        """Consume a nonce with a no-op transaction."""
        planner = await self._open_planner(current, (), offer, nonce=nonce)
        draft = await planner.plan(())
        if isinstance(draft, Shortage):
            current.report_shortage(draft)
        if not isinstance(draft, Draft):
            return False
        attempt = self._attempt(0, nonce, draft)
        entry = ops.Filled(nonce=nonce, gas=draft.plan.gas, block=current.view.head, attempt=attempt)
        return await self._store_and_send(current, entry)

    async def replace_if_due(self, current: Round, transaction: Transaction, rejection: Rejection | None) -> bool:
        """Plan a stuck or rejected transaction again, and sign the result with the same nonce."""
        if not self._is_due_for_replacement(current.view, transaction, rejection):
            return False
        view = current.view
        offer = price_replacement(transaction, view, self._rules, rejection)
        if offer is None:
            current.report_high_price(self._rules, required_tip_wei=rejection.required_tip_wei if rejection else 0)
            return False
        is_unminable = rejection is not None or transaction.attempts[-1].max_fee_wei < view.base_fee_wei
        draft = await self._plan_again(current, transaction, offer, is_unminable=is_unminable)
        if isinstance(draft, Shortage) and is_unminable:
            current.report_shortage(draft)
        if not isinstance(draft, Draft):
            return False
        attempt = self._attempt(transaction.attempts[-1].number + 1, transaction.nonce, draft)
        for earlier in transaction.attempts:
            if earlier.hash == attempt.hash:  # the plan is an earlier one again
                await self._send(current, transaction.nonce, earlier)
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
        return await self._store_and_send(current, entry)

    def _has_waited(self, transaction: Transaction, *, periods: int = 1) -> bool:
        return self._ledger.now() - transaction.attempts[-1].signed_at >= periods * self._rules.stuck_s

    def _is_due_for_replacement(self, view: ChainView, transaction: Transaction, rejection: Rejection | None) -> bool:
        if rejection is not None and not rejection.is_outbid:
            return self._has_waited(transaction, periods=len(transaction.attempts) // PROMPT_REPLACEMENTS)
        return self._has_waited(transaction) and view.head - transaction.signed_block >= self._rules.stuck_blocks

    async def _plan_again(
        self, current: Round, transaction: Transaction, offer: Offer, *, is_unminable: bool
    ) -> Draft | Shortage | FailedCall | None:
        """Plan the next attempt from the items of the last one. Return None if it would be no different."""
        last = transaction.attempts[-1]
        intents = transaction.intents_of(last)
        planner = await self._open_planner(current, intents, offer, nonce=transaction.nonce)
        draft = await planner.plan(intents)
        if isinstance(draft, Draft) and is_repetition(transaction, draft.plan, draft.fees):
            if len(intents) <= 1 or not self._has_waited(transaction):
                return None
            draft = await planner.plan(halve(intents))  # the node's limit may be on the size or the total fee
        is_unaffordable = isinstance(draft, Shortage) and draft.condition.code is ChainAlertCode.WALLET_EMPTY
        if intents and (isinstance(draft, FailedCall) or (is_unaffordable and is_unminable)):
            return await planner.plan(())  # use up the nonce, so that later transactions can be mined
        return draft

    async def _open_planner(self, current: Round, intents: Sequence[Intent], offer: Offer, *, nonce: int) -> Planner:
        """Prepare to plan a nonce with the funds and the gas that other pending transactions leave."""
        view = current.view
        wallet_wei, escrow_wei = view.wallet_wei, view.escrow_wei
        replaced = [tx for tx in current.backlog.transactions if tx.nonce == nonce]
        for tx in current.backlog.transactions:
            if tx.nonce >= view.nonce and tx.nonce != nonce and tx.state is not TxState.FINAL:
                escrow_wei -= tx.draw_wei
                if tx.nonce < nonce:  # a later one can be planned again when its turn comes
                    wallet_wei -= tx.value_wei + tx.gas * tx.attempts[-1].max_fee_wei
        spare_wei = current.affordable.find_spare_wei(top_ups=len(intents))
        spare_wei += sum(tx.value_wei + tx.draw_wei for tx in replaced)
        return Planner(
            chain=self._chain,
            view=view,
            offer=offer,
            balances=Balances(wallet_wei=wallet_wei, escrow_wei=escrow_wei, spare_wei=spare_wei),
            channels=await fetch_channels(self._chain, intents, view),
            budget=GasBudget(self._rules, current.backlog, replaced_nonce=nonce),
        )

    async def _defer(self, current: Round, failure: FailedCall) -> bool:
        """Set aside the intents that make a call fail."""
        outcomes = await diagnose(self._chain, failure.intents, current.view)
        deferred = tuple(outcome for outcome in outcomes if outcome.verdict is not NextStep.AGAIN)
        if deferred:
            return await self._journal.write(ops.Deferred(outcomes=deferred))
        current.add_condition(
            ChainAlertCode.BATCH_FAILS,
            f"cannot sign a batch of {len(failure.intents)} intents: {failure.message}",
            "the batch is retried automatically; nothing is lost",
        )
        return False

    def _attempt(self, number: int, nonce: int, draft: Draft) -> ops.Attempt:
        """Sign an attempt. Without intents, it is a self-transfer that only consumes the nonce."""
        call, fees = draft.call, draft.fees
        signed = self._key.sign_transaction(
            {
                "type": 2,
                "chainId": self._chain_id,
                "nonce": nonce,
                "to": self._chain.contract if call.data else self._key.address,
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

    async def _store_and_send(self, current: Round, entry: ops.Signed | ops.Replaced | ops.Filled) -> bool:
        """Persist an attempt before sending it, so that the same bytes are resent after a crash."""
        if not await self._journal.write(entry):
            return False
        await self._send(current, entry.nonce, entry.attempt)
        return True

    async def resend(self, current: Round, transaction: Transaction) -> Rejection | None:
        return await self._send(current, transaction.nonce, transaction.attempts[-1])

    async def _send(self, current: Round, nonce: int, attempt: ops.Attempt) -> Rejection | None:
        """Broadcast a stored attempt. Only a receipt determines its outcome, whatever the node responds."""
        rejection = None
        try:
            await self._chain.rpc.call("eth_sendRawTransaction", "0x" + attempt.raw.hex())
            if attempt.tip_wei < self.required_tip_wei:
                self.required_tip_wei = 0
        except RpcUnreachable:
            await self._journal.write(ops.Sent(nonce=nonce))  # the node may have accepted it
            raise
        except RpcError as exc:
            rejection = read_rejection(exc, attempt)
            self.required_tip_wei = least_tip_wei(exc) or self.required_tip_wei
            if is_empty_wallet(exc.message):
                current.conditions += (describe_low_funds(self._key.address).condition,)
            elif is_rate_limited(exc) or (rejection is not None and not rejection.is_outbid):
                current.add_condition(
                    ChainAlertCode.CHAIN_REFUSES,
                    f"the node returned an error for a transaction (nonce {nonce}): {exc.message}",
                    "the transaction is planned and sent again; if this persists, check the node or use another --rpc",
                )
        await self._journal.write(ops.Sent(nonce=nonce))
        return rejection
