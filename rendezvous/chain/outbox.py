"""The outbox: what the ledger wants to be true on the chain is signed, sent, and followed until it is final.

A round reads the book and the chain, sees to each transaction by the state table of `escrow.md` §8, and signs what may
be signed. All that it does is written to the ledger before (a signature) or after (a finding) it is done, with the
sender's epoch, and guarded there by the state that it was made for. So a round may be cut anywhere, and done again: the
next one, be it of another process, goes on from the book.

Two things it never does: sign another payload at a used nonce, and take "nonce too low" or silence for a verdict.
"""

from __future__ import annotations

import math
from typing import Final

import attrs
import msgspec
import structlog

from rendezvous.chain.compose import Purse, batches, compose, is_met
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.failed_batches import Judge, is_empty_wallet, true_already
from rendezvous.chain.fees import Fees, first_fees, raised
from rendezvous.chain.keys import LocalSigner
from rendezvous.chain.view import ChainView, Receipt, Rules, Worry, WorryCode, look
from rendezvous.ledger.ledger import Ledger
from rendezvous.money import ops
from rendezvous.money.ops import Intent, SenderHeld, Transaction, TxState, Verdict
from rendezvous.money.reader import MoneyReader, read_money
from swarm.errors import RpcSaid, RpcUnreachable, SwarmError
from swarm.eth.json_rpc import is_execution_error, least_tip_wei
from swarm.model import Wei

log = structlog.get_logger()

#: What a plain transfer takes.
TRANSFER_GAS: Final = 21_000
#: A sender that has nothing to write sends a heartbeat this often, seconds: a third of a claim.
HEARTBEAT_S: Final = 20.0
#: Node's words for "I have it already, or had it": it is in the pool or mined, and the hash will tell.
_TAKEN: Final = ("known transaction", "already known", "nonce too low", "already imported", "replacement transaction")
_UNMINED: Final = frozenset({TxState.SIGNED, TxState.SENT, TxState.FOREIGN})


class SenderLost(SwarmError):
    """Another process signs with this key now; ``held`` says who."""

    def __init__(self, held: SenderHeld) -> None:
        super().__init__(f"another process signs with this key now: {held.holder}")
        self.held = held


@attrs.frozen(kw_only=True)
class Round:
    """What a round did and saw.

    Args:
        moved: whether anything was done, so that another round may find more.
        pending: whether anything is under way.
        worries: what keeps money from moving.
        refused: whether the node answered with an error where it was asked what became of something.
    """

    moved: bool
    pending: bool
    worries: tuple[Worry, ...]
    refused: bool = False


class Outbox:
    """One key on one chain and contract; its only user.

    Args:
        ledger: where all of it is written.
        chain: the payer's, whose key it is.
        signer: the key.
        chain_id: what signatures are for.
        epoch: of the claim on the sender; every write has it.
        rules: the operator's.
    """

    # What a round works by, and what it has found so far.
    _book: ops.Book
    _view: ChainView
    _worries: list[Worry]
    _doubted: set[int]
    _is_unsure: bool
    _has_bumped: bool
    _has_reorged: bool

    def __init__(
        self, ledger: Ledger, chain: PayerOnChain, signer: LocalSigner, *, chain_id: int, epoch: int, rules: Rules
    ) -> None:
        self._ledger: Final = ledger
        self._chain: Final = chain
        self._signer: Final = signer
        self._chain_id: Final = chain_id
        self._epoch: Final = epoch
        self._rules: Final = rules
        self._judge: Final = Judge(chain)
        self._heartbeat_at = ledger.now()
        #: Nonces that another seems to have used (and, negative, freed), by when that was first seen.
        self._doubts: dict[int, float] = {}
        #: What the node's pool asks for, as far as it said so.
        self._least_tip_wei: Wei = 0
        #: What the last round saw.
        self.seen: ChainView | None = None

    async def round(self) -> Round:
        """See to everything once.

        Raises:
            RpcUnreachable: the node didn't answer; what was done stays done.
            RpcSaid: it doesn't say what has to be known; nothing is done because of that.
            SenderLost: another process took the key over.
        """
        book = await read_money(self._ledger, MoneyReader.book, self._signer.address, now=self._ledger.now())
        if book is None or book.sender.epoch != self._epoch:
            raise SenderLost(SenderHeld(holder=None, for_s=0.0))
        self.seen = view = await look(self._chain, book, least_tip_wei=self._least_tip_wei)
        if self._ledger.now() - self._heartbeat_at >= HEARTBEAT_S:
            await self._write()
        moved = await self._see_to(book, view)
        return Round(
            moved=moved,
            pending=bool(book.queued) or any(each.state is not TxState.FINAL for each in book.transactions),
            worries=tuple(self._worries),
            refused=bool(view.unanswered),
        )

    async def _see_to(self, book: ops.Book, view: ChainView) -> bool:
        """Do all that is to be done now; whether that was anything."""
        self._book, self._view, self._worries, self._doubted = book, view, [], set()
        self._is_unsure = self._has_bumped = self._has_reorged = False
        lost = view.lost(book.sender)
        if lost is not None:
            self._worries, self._doubts = [lost], {}
            return False
        moved = False
        for transaction in book.transactions:
            moved = await self._follow(transaction) or moved
        moved = await self._fill_gap() or moved
        if not self._has_reorged:  # else the book speaks of fundings that aren't there any more
            moved = await self._sign_next() or moved
        self._doubts = {nonce: self._doubts[nonce] for nonce in self._doubted}
        if view.unanswered:
            said = next(iter(view.unanswered.values()))
            self._worry(
                WorryCode.CHAIN_REFUSES,
                f"the node doesn't say what became of {len(view.unanswered)} transactions: {said}",
                "nothing is sent or given up because of it; it is asked again; if this lasts, use another --rpc",
            )
        if book.parked:
            self._worry(
                WorryCode.PARKED,
                f"{book.parked} intents failed too often and are parked",
                "the log has each with its reason; when that is gone, try them again: swarm-root wallet retry",
                at_once=True,
            )
        return moved

    def _worry(self, code: WorryCode, message: str, hint: str, *, at_once: bool = False) -> None:
        self._worries.append(Worry(code, message, hint, at_once=at_once))

    # ── transactions ──────────────────────────────────────────────────────────────────────────────────────────────

    async def _follow(self, transaction: Transaction) -> bool:
        receipts = self._view.receipts
        # All attempts have the same nonce, so at most one has a receipt.
        mined = next((each.hash for each in transaction.attempts if each.hash in receipts), None)
        if mined is None:
            if any(attempt.hash in self._view.unanswered for attempt in transaction.attempts):
                self._is_unsure = self._is_unsure or self._view.nonce > transaction.nonce
                return False  # silence is no verdict, nor is an error
            follow = self._follow_unmined if transaction.state in _UNMINED else self._follow_vanished
            return await follow(transaction)
        receipt = receipts[mined]
        if self._view.hashes.get(receipt.number) != receipt.block_hash:
            return False  # the view is torn, or a reorg is under way: look again
        if (transaction.mined_hash, transaction.mined_tx) == (receipt.block_hash, mined):
            return await self._follow_mined(transaction, receipt)
        if transaction.state not in _UNMINED:
            await self._take_back(transaction)
        return await self._write(
            ops.Mined(nonce=transaction.nonce, hash=mined, number=receipt.number, block_hash=receipt.block_hash)
        )

    async def _take_back(self, transaction: Transaction) -> bool:
        self._has_reorged = True
        return await self._write(ops.Reorged(nonce=transaction.nonce))

    async def _follow_mined(self, transaction: Transaction, receipt: Receipt) -> bool:
        deep, nonce = self._view.final - receipt.number, transaction.nonce
        if transaction.state is TxState.FINAL:
            return deep >= self._rules.watch_blocks and await self._write(
                ops.Buried(nonce=nonce, number=receipt.number, block_hash=receipt.block_hash)
            )
        if deep >= 0:
            return await (self._write(ops.Finalized(nonce=nonce, ok=True)) if receipt.ok else self._revert(transaction))
        if self._age_s(transaction) >= self._rules.alert_after_s + self._rules.final_after_s:
            self._worry(
                WorryCode.NOT_FINAL,
                f"a transaction (nonce {nonce}) is in block {receipt.number}, which isn't final yet",
                f"block {self._view.final} is final, {self._view.head} is the newest: does the chain still grow?",
                at_once=True,
            )
        return False

    def _age_s(self, transaction: Transaction) -> float:
        return self._ledger.now() - transaction.signed_at

    async def _follow_vanished(self, transaction: Transaction) -> bool:
        """It was mined, and no attempt has a receipt now."""
        height = transaction.mined_number or 0
        canonical = self._view.hashes.get(height, transaction.mined_hash)  # the node may not say which block is there
        if canonical == transaction.mined_hash:
            return False  # its block stands: the node lags with the receipt
        if canonical is not None:
            return await self._take_back(transaction)
        # A shorter chain, or a node that lags: the same bytes again do no harm, and no verdict is given.
        is_gone = self._view.nonce <= transaction.nonce and not self._is_known(transaction)
        return transaction.state is TxState.MINED and is_gone and await self._resend(transaction)

    async def _follow_unmined(self, transaction: Transaction) -> bool:
        view, last = self._view, transaction.attempts[-1]
        if view.nonce > transaction.nonce:
            return await self._doubt(transaction)
        if last.tip_wei < view.least_tip_wei and last.hash not in view.known:
            return await self._raise(transaction)  # the pool said that it doesn't take so low a tip
        if not self._is_known(transaction):
            return await self._resend(transaction)
        moved = transaction.state is TxState.SIGNED and await self._write(ops.Sent(nonce=transaction.nonce))
        if last.hash not in view.known:
            await self._resend(transaction)  # the pool has an older, cheaper attempt: a reorganisation brought it back
        waited = view.head - transaction.signed_block
        if self._age_s(transaction) >= self._rules.alert_after_s:
            self._worry(
                WorryCode.NOT_MINED,
                f"a transaction (nonce {transaction.nonce}) wasn't included within {waited} blocks",
                "its fees are raised up to --max-fee: raise that if the chain is dear; if it has no new blocks, see to "
                "it",
                at_once=True,
            )
        if transaction.nonce == view.nonce and waited >= self._rules.stuck_blocks and not self._has_bumped:
            self._has_bumped = True
            moved = await self._raise(transaction) or moved
        return moved

    def _is_known(self, transaction: Transaction) -> bool:
        return any(attempt.hash in self._view.known for attempt in transaction.attempts)

    async def _raise(self, transaction: Transaction) -> bool:
        """Offer more for the same nonce, as far as the operator allows it."""
        view, last, cap_wei = self._view, transaction.attempts[-1], self._rules.max_fee_wei
        before = Fees(max_fee_wei=last.max_fee_wei, tip_wei=last.tip_wei)
        fees = raised(before, base_fee_wei=view.base_fee_wei, tip_wei=view.tip_wei, cap_wei=cap_wei)
        if fees is not None:
            return await self._bump(transaction, fees)
        if view.least_tip_wei > last.tip_wei:
            self._worry(
                WorryCode.CHAIN_DEAR,
                f"the node takes no transaction whose tip is below {view.least_tip_wei} wei",
                f"--max-fee allows {cap_wei} wei for a unit of gas: raise it to go on",
            )
        return False

    # ── nonces that others use ────────────────────────────────────────────────────────────────────────────────────

    def _is_confirmed(self, nonce: int) -> bool:
        """Whether what a nonce looks like has been so for long enough: nodes behind one address may lag."""
        self._doubted.add(nonce)
        now = self._ledger.now()
        return now - self._doubts.setdefault(nonce, now) >= self._rules.doubt_s

    async def _doubt(self, transaction: Transaction) -> bool:
        """The nonce was used, and no attempt of ours has a receipt."""
        confirmed = self._is_confirmed(transaction.nonce)
        if transaction.state is not TxState.FOREIGN:
            return confirmed and await self._give_up(transaction, final=False)
        return self._view.final_nonce > transaction.nonce and await self._give_up(transaction, final=True)

    async def _fill_gap(self) -> bool:
        """Take a nonce that others had used and a deep reorganisation freed: ours behind it wait for it."""
        nonce = self._view.nonce
        watched = {each.nonce for each in self._book.transactions}
        waiting = [each.nonce for each in self._book.transactions if each.state in _UNMINED]
        if not waiting or nonce >= min(waiting) or nonce in watched or self._book.sender.stopped is not None:
            return False
        fees = self._first_fees()
        return self._is_confirmed(-1 - nonce) and fees is not None and await self._fill(nonce, fees)

    # ── signing ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _first_fees(self) -> Fees | None:
        view = self._view
        return first_fees(base_fee_wei=view.base_fee_wei, tip_wei=view.tip_wei, cap_wei=self._rules.max_fee_wei)

    async def _sign_next(self) -> bool:
        """Sign the first batch that can be; one that can't (the wallet is too empty for it) keeps no other back."""
        sender, view, rules = self._book.sender, self._view, self._rules
        if sender.stopped is not None:
            self._worry(
                WorryCode.SENDER_STOPPED,
                f"nothing is signed with the key of {sender.address}: {sender.stopped}",
                "make sure that nothing else signs with this key, then run: swarm-root wallet resume",
                at_once=True,
            )
            return False
        if view.nonce > sender.next_nonce and self._is_confirmed(sender.next_nonce):
            return await self._write(ops.Stopped(reason=foreign_reason(sender.next_nonce)))
        under_way = sum(each.state is not TxState.FINAL for each in self._book.transactions)
        if self._doubted or self._is_unsure or under_way >= rules.in_flight_most:
            return False
        ready = batches(self._book.queued, by=self._ledger.now() - rules.linger_s if under_way else math.inf)
        fees = self._first_fees()
        if fees is not None:
            for batch in ready:
                if await self._sign(batch, fees):
                    return True
        elif ready:
            self._worry(
                WorryCode.CHAIN_DEAR,
                f"a unit of gas costs {view.base_fee_wei + view.tip_wei} wei, more than --max-fee {rules.max_fee_wei}",
                "funding and paying wait for a cheaper hour; raise --max-fee to go on now",
            )
        return False

    async def _sign(self, intents: tuple[Intent, ...], fees: Fees) -> bool:
        """Put intents into a transaction of the next nonce, or find out why that can't be."""
        view = self._view
        unseen = [each for each in self._book.transactions if each.state in (TxState.SIGNED, TxState.SENT)]
        unseen = [each for each in unseen if not any(attempt.hash in view.receipts for attempt in each.attempts)]
        gas_wei = sum(each.gas * max(attempt.max_fee_wei for attempt in each.attempts) for each in unseen)
        purse = Purse(
            wallet_wei=view.wallet_wei - gas_wei - sum(each.value_wei for each in unseen),
            escrow_wei=view.escrow_wei - sum(each.draw_wei for each in unseen),
        )
        channels = await self._judge.channels(intents, view)
        met = [each for each in intents if is_met(each, purse, channels)]
        if met:
            await self._write(ops.Deferred(outcomes=tuple(map(true_already, met))))
        left = [each for each in intents if each not in met]
        if not left:
            return True
        call = compose(left, purse, sender=self._signer.address, timestamp=view.timestamp, channels=channels)
        if not call.intents:
            return self._wallet_empty(f"{len(intents)} intents can't be paid for")
        try:
            gas = await self._chain.gas_of(call.data, value_wei=call.value_wei)
        except RpcSaid as fault:
            if not is_execution_error(fault):
                raise
            if is_empty_wallet(fault.message):
                return self._wallet_empty(f"{len(intents)} intents can't be paid for")
            outcomes = await self._judge.cure(call.intents, view)
            bad = tuple(each for each in outcomes if each.verdict is not Verdict.AGAIN)
            if bad:
                return await self._write(ops.Deferred(outcomes=bad))
            self._worry(
                WorryCode.BATCH_FAILS,
                f"a batch of {len(call.intents)} can't be signed: {fault.message}",
                "it is tried again at each sweep; nothing is lost",
            )
            return False
        if purse.wallet_wei < call.value_wei + gas * fees.max_fee_wei:
            return self._wallet_empty(f"a batch of {len(call.intents)} can't be paid for")
        nonce = self._book.sender.next_nonce
        entry = ops.Signed(
            nonce=nonce,
            data=call.data,
            value_wei=call.value_wei,
            draw_wei=call.draw_wei,
            gas=gas,
            block=view.head,
            attempt=self._attempt(0, nonce, call.data, value_wei=call.value_wei, gas=gas, fees=fees),
            items=tuple(ops.Item(n=intent.n, kind=intent.kind) for intent in call.intents),
        )
        return await self._store_and_send(entry)

    def _attempt(self, number: int, nonce: int, data: bytes, *, value_wei: Wei, gas: int, fees: Fees) -> ops.Attempt:
        """Sign; without data it only takes its nonce."""
        signed = self._signer.sign_transaction(
            {
                "type": 2,
                "chainId": self._chain_id,
                "nonce": nonce,
                "to": self._chain.contract if data else self._signer.address,
                "data": "0x" + data.hex(),
                "value": value_wei,
                "gas": gas,
                "maxFeePerGas": fees.max_fee_wei,
                "maxPriorityFeePerGas": fees.tip_wei,
            }
        )
        return ops.Attempt(
            number=number, hash=signed.hash, raw=signed.raw, max_fee_wei=fees.max_fee_wei, tip_wei=fees.tip_wei
        )

    # ── sending ───────────────────────────────────────────────────────────────────────────────────────────────────

    async def _bump(self, transaction: Transaction, fees: Fees) -> bool:
        """Make another attempt of the same nonce, with these fees."""
        number, nonce, gas = transaction.attempts[-1].number + 1, transaction.nonce, transaction.gas
        attempt = self._attempt(number, nonce, transaction.data, value_wei=transaction.value_wei, gas=gas, fees=fees)
        return await self._store_and_send(ops.Replaced(nonce=nonce, block=self._view.head, attempt=attempt))

    async def _fill(self, nonce: int, fees: Fees) -> bool:
        """Take a nonce with a transaction that does nothing."""
        attempt = self._attempt(0, nonce, b"", value_wei=0, gas=TRANSFER_GAS, fees=fees)
        entry = ops.Filled(nonce=nonce, gas=TRANSFER_GAS, block=self._view.head, attempt=attempt)
        return await self._store_and_send(entry)

    async def _store_and_send(self, entry: ops.Signed | ops.Replaced | ops.Filled) -> bool:
        """Nothing is sent before it is durable: whoever comes after a crash sends the same bytes."""
        return await self._write(entry) and await self._send(entry.nonce, entry.attempt)

    async def _resend(self, transaction: Transaction) -> bool:
        """Send stored bytes, maybe again. That moves nothing: the next look is for the next sweep, not for now."""
        sent = await self._send(transaction.nonce, transaction.attempts[-1])
        return sent and transaction.state is TxState.SIGNED

    async def _send(self, nonce: int, attempt: ops.Attempt) -> bool:
        """Give stored bytes to the node. Whatever it says, only a receipt is a verdict."""
        try:
            await self._chain.rpc.call("eth_sendRawTransaction", "0x" + attempt.raw.hex())
        except RpcUnreachable:
            await self._write(ops.Sent(nonce=nonce))  # maybe it was taken
            raise
        except RpcSaid as fault:
            words = fault.message.lower()
            if is_empty_wallet(words):
                return self._wallet_empty(f"a signed transaction (nonce {nonce}) can't be paid for")
            wanted_wei = least_tip_wei(fault) or (1 if "underpriced" in words and not attempt.tip_wei else 0)
            self._least_tip_wei = max(self._least_tip_wei, wanted_wei)  # the next attempt offers that
            if not wanted_wei and not any(each in words for each in _TAKEN):
                # A node that mines at once answers a reverted transaction with its error: the receipt will say.
                self._worry(
                    WorryCode.CHAIN_REFUSES,
                    f"the node answered to a transaction (nonce {nonce}): {fault.message}",
                    "it is sent again and again; if this lasts, look at the node, or use another --rpc",
                )
        return await self._write(ops.Sent(nonce=nonce))

    def _wallet_empty(self, what: str) -> bool:
        """Say so; it moves nothing."""
        address = self._signer.address
        hint = f"send ether to {address}; it goes on by itself then"
        self._worry(WorryCode.WALLET_EMPTY, f"the wallet {address} is too empty: {what}", hint)
        return False

    # ── what is written ───────────────────────────────────────────────────────────────────────────────────────────

    async def _revert(self, transaction: Transaction) -> bool:
        """It failed for good: find out whose fault it was."""
        outcomes = await self._judge.cure(transaction.intents, self._view)
        return await self._write(ops.Finalized(nonce=transaction.nonce, ok=False, outcomes=tuple(outcomes)))

    async def _give_up(self, transaction: Transaction, *, final: bool) -> bool:
        """Its nonce was used by another; once that is final its intents get another, unless it took effect."""
        reason = foreign_reason(transaction.nonce)
        if not final:
            return await self._write(ops.Foreign(nonce=transaction.nonce, reason=reason))
        if await self._judge.took_effect(transaction, self._view):
            return False  # an event has our hash: the receipt is on its way
        outcomes = await self._judge.cure(transaction.intents, self._view)
        again = tuple(
            each if each.verdict is Verdict.DONE else ops.ItemOutcome(n=each.n, verdict=Verdict.AGAIN)
            for each in outcomes
        )
        return await self._write(ops.Foreign(nonce=transaction.nonce, reason=reason, outcomes=again))

    async def _write(self, *entries: ops.Entry) -> bool:
        """Write with the epoch; without entries it only says that this sender is alive."""
        self._heartbeat_at = self._ledger.now()
        answer = await self._ledger.call(ops.Record(address=self._signer.address, epoch=self._epoch, entries=entries))
        if isinstance(answer, SenderHeld):
            raise SenderLost(answer)
        for entry, written in zip(entries, answer, strict=True):
            if written:
                _log(entry)
        return any(answer)


def foreign_reason(nonce: int) -> str:
    """Why a sender stops."""
    return f"its nonce {nonce} was used by a transaction that this ledger doesn't know: another program has the key"


def _log(entry: ops.Entry) -> None:
    """Log what was written, and each intent that it didn't make true, with the reason."""
    facts = {name: value for name, value in msgspec.structs.asdict(entry).items() if isinstance(value, int | str)}
    if isinstance(entry, ops.Signed | ops.Replaced | ops.Filled):
        facts |= {"hash": entry.attempt.hash, "max_fee_wei": entry.attempt.max_fee_wei}
    if isinstance(entry, ops.Signed):
        facts["items"] = len(entry.items)
    log.info(f"chain_{type(entry).__name__.lower()}", **facts)
    for outcome in getattr(entry, "outcomes", None) or ():
        if outcome.note is not None:
            log.warning("intent_failed", intent=outcome.n, verdict=outcome.verdict.value, reason=outcome.note)
