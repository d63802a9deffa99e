"""Unit tests for the outbox's next step, given a transaction state and a chain state."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import attrs
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.fees import Fees, first_fees, replacement_fees
from rendezvous.chain.finality import Finality
from rendezvous.chain.follower import TransactionFollower
from rendezvous.chain.outbox import Outbox
from rendezvous.chain.replacement import Offer
from rendezvous.chain.round import Round
from rendezvous.chain.signer import TransactionSigner
from rendezvous.chain.view import AlertCondition, ChainAlertCode, ChainView, OutboxRules, Receipt
from rendezvous.ledger.money.ops import (
    Attempt,
    Backlog,
    Buried,
    Finalized,
    Intent,
    IntentKind,
    IntentState,
    Mined,
    Reorged,
    Sender,
    Sent,
    Stopped,
    Transaction,
    TxState,
)
from rendezvous.ledger.money.recovery.report import KEY_SHARED

GWEI = 10**9
RULES = OutboxRules(
    finality_blocks=3, watch_blocks=5, stuck_blocks=4, linger_s=2.0, foreign_nonce_grace_s=10.0, max_in_flight=3
)
SENDER = Sender(
    address="0xRoot",
    chain_id=1,
    contract="0xEscrow",
    epoch=1,
    next_nonce=7,
    anchor_number=10,
    anchor_hash="anchor",
    since_number=10,
    since_balance_wei=0,
)
FIRST = Attempt(number=0, hash="h0", raw=b"raw0", max_fee_wei=3 * GWEI, tip_wei=GWEI)
SECOND = Attempt(number=1, hash="h1", raw=b"raw1", max_fee_wei=4 * GWEI, tip_wei=2 * GWEI)
TX = Transaction(
    nonce=7, state=TxState.SIGNED, data=b"", value_wei=0, draw_wei=0, gas=1, signed_at=100.0, signed_block=100,
    attempts=(FIRST,),
)  # fmt: skip
MINED = msgspec.structs.replace(TX, state=TxState.MINED, mined_number=101, mined_hash="b101", mined_tx="h0")
FINAL = msgspec.structs.replace(MINED, state=TxState.FINAL)


def view(**changes: Any) -> ChainView:
    values: dict[str, Any] = {
        "head": 100,
        "timestamp": 1,
        "base_fee_wei": GWEI,
        "tip_wei": GWEI,
        "nonce": 7,
        "final_nonce": 7,
        "wallet_wei": 10**18,
        "escrow_wei": 0,
        "receipts": {},
        "known": frozenset(),
        "hashes": {},
        "anchor_hash": "anchor",
    }
    return ChainView(**{"final": {**values, **changes}["head"] - RULES.finality_blocks, **values, **changes})


def backlog(*transactions: Transaction, queued: tuple[Intent, ...] = (), **sender: Any) -> Backlog:
    values = {"next_nonce": 8 if transactions else 7, **sender}
    return Backlog(sender=msgspec.structs.replace(SENDER, **values), transactions=transactions, queued=queued)


@attrs.frozen
class Send:
    nonce: int
    attempt: Attempt


@attrs.frozen
class Bump:
    transaction: Transaction
    fees: Fees


@attrs.frozen
class Fill:
    nonce: int


@attrs.frozen
class RecordRevert:
    transaction: Transaction


@attrs.frozen
class RecordForeign:
    transaction: Transaction
    final: bool


@attrs.frozen
class Sign:
    intents: tuple[Intent, ...]


@attrs.define
class Recording:
    """The steps of a round, which are recorded instead of being executed, and what the round found."""

    steps: tuple[Any, ...] = ()
    conditions: list[AlertCondition] = attrs.field(factory=list)
    suspect_since: dict[int, float] = attrs.field(factory=dict)

    def record(self, step: Any) -> bool:
        self.steps += (step,)
        return False

    async def write(self, *entries: Any) -> bool:
        return self.record(entries[0])


class RecordingSigner(TransactionSigner):
    async def _send(self, current: Round, nonce: int, attempt: Attempt) -> None:
        self._journal.record(Send(nonce, attempt))

    async def _plan_again(self, current: Round, transaction: Transaction, offer: Offer, *, is_unminable: bool) -> None:
        self._journal.record(Bump(transaction, Fees(max_fee_wei=offer.max_fee_wei, tip_wei=offer.tip_wei)))

    async def fill(self, current: Round, nonce: int, offer: Offer) -> bool:
        return self._journal.record(Fill(nonce))

    async def sign(self, current: Round, intents: tuple[Intent, ...], offer: Offer) -> bool:
        return self._journal.record(Sign(intents))


class RecordingFollower(TransactionFollower):
    async def _record_revert(self, current: Round, transaction: Transaction) -> bool:
        return self._journal.record(RecordRevert(transaction))

    async def _record_foreign(self, current: Round, transaction: Transaction, *, final: bool) -> bool:
        return self._journal.record(RecordForeign(transaction, final))


def plan(
    work: Backlog, chain_state: ChainView, *, suspect_since: dict[int, float] | None = None, now: float = 101.0
) -> Recording:
    clock: Any = SimpleNamespace(now=lambda: now, steady=lambda: now, address="0xRoot")
    chain = PayerOnChain(clock, "0xEscrow", "0xRoot", Finality(RULES))
    outbox = Outbox(clock, chain, clock, chain_id=1, epoch=1, rules=RULES)
    outbox.journal = recording = Recording()
    outbox.signer = RecordingSigner(clock, recording, chain, clock, 1, RULES)
    outbox._follower = RecordingFollower(clock, recording, chain, outbox.signer, RULES, dict(suspect_since or {}))
    current = Round(backlog=work, view=chain_state)
    asyncio.run(outbox._advance(current))
    recording.conditions = list(current.conditions)
    recording.suspect_since = outbox._follower._suspect_since
    return recording


def steps(work: Backlog, chain_state: ChainView, **options: Any) -> list[Any]:
    return list(plan(work, chain_state, **options).steps)


def intent(n: int, kind: IntentKind = IntentKind.CREATE, **changes: Any) -> Intent:
    values: dict[str, Any] = {
        "n": n,
        "kind": kind,
        "key": f"t{n}:1",
        "sender": "0xRoot",
        "amount_wei": 5,
        "state": IntentState.QUEUED,
        "created_at": 100.0,
        "task": f"t{n}",
        "generation": 1,
    }
    return Intent(**{**values, **changes})


def receipt(ok: bool = True, number: int = 101, block_hash: str = "b101") -> dict[str, Receipt]:
    return {"h0": Receipt(number=number, block_hash=block_hash, ok=ok)}


# ── one transaction ───────────────────────────────────────────────────────────────────────────────────────────────


def test_signed_transaction_is_sent() -> None:
    assert steps(backlog(TX), view()) == [Send(7, FIRST)]


def test_signed_transaction_in_mempool_is_marked_sent() -> None:
    assert steps(backlog(TX), view(known=frozenset({"h0"}))) == [Sent(nonce=7)]


def test_pending_transaction_needs_no_action() -> None:
    sent = msgspec.structs.replace(TX, state=TxState.SENT)
    assert steps(backlog(sent), view(known=frozenset({"h0"}))) == []


def test_dropped_transaction_is_resent() -> None:
    sent = msgspec.structs.replace(TX, state=TxState.SENT)
    assert steps(backlog(sent), view(head=103)) == [Send(7, FIRST)]


def test_resend_uses_latest_attempt() -> None:
    sent = msgspec.structs.replace(TX, state=TxState.SENT, attempts=(FIRST, SECOND))
    assert steps(backlog(sent), view()) == [Send(7, SECOND)]


def test_latest_attempt_is_resent_if_mempool_has_older_one() -> None:
    sent = msgspec.structs.replace(TX, state=TxState.SENT, attempts=(FIRST, SECOND))
    assert steps(backlog(sent), view(known=frozenset({"h0"}))) == [Send(7, SECOND)]
    assert steps(backlog(sent), view(known=frozenset({"h1"}))) == []


def test_receipt_for_older_attempt_is_accepted() -> None:
    sent = msgspec.structs.replace(TX, state=TxState.SENT, attempts=(FIRST, SECOND))
    chain_state = view(head=101, nonce=8, receipts=receipt(), hashes={101: "b101"})
    assert steps(backlog(sent), chain_state) == [Mined(nonce=7, hash="h0", number=101, block_hash="b101")]


def test_receipt_from_non_canonical_block_is_ignored() -> None:
    assert steps(backlog(TX), view(head=101, nonce=8, receipts=receipt(), hashes={101: "other"})) == []


def test_stuck_transaction_is_replaced() -> None:
    sent = msgspec.structs.replace(TX, state=TxState.SENT)
    (step,) = steps(backlog(sent), view(head=104, known=frozenset({"h0"})))
    assert isinstance(step, Bump)
    assert step.transaction.nonce == 7
    assert step.fees == Fees(max_fee_wei=3375 * 10**6, tip_wei=1125 * 10**6)
    assert steps(backlog(sent), view(head=103, known=frozenset({"h0"}))) == []


def test_only_lowest_nonce_is_replaced() -> None:
    first = msgspec.structs.replace(TX, state=TxState.SENT)
    second = msgspec.structs.replace(first, nonce=8, attempts=(SECOND,))
    result = steps(backlog(first, second, next_nonce=9), view(head=104, known=frozenset({"h0", "h1"})))
    assert [type(step) for step in result] == [Bump]


def test_mined_transaction_is_final_after_confirmations() -> None:
    chain_state = {"nonce": 8, "receipts": receipt(), "hashes": {101: "b101"}}
    assert steps(backlog(MINED), view(head=103, **chain_state)) == []
    assert steps(backlog(MINED), view(head=104, **chain_state)) == [Finalized(nonce=7, ok=True)]


def test_revert_is_recorded_after_confirmations() -> None:
    chain_state = {"nonce": 8, "receipts": receipt(ok=False), "hashes": {101: "b101"}}
    assert steps(backlog(MINED), view(head=103, **chain_state)) == []
    assert steps(backlog(MINED), view(head=104, **chain_state)) == [RecordRevert(MINED)]


@pytest.mark.parametrize("before", [MINED, FINAL])
def test_changed_block_hash_is_a_reorg(before: Transaction) -> None:
    assert steps(backlog(before), view(head=103, hashes={101: "other"})) == [Reorged(nonce=7)]


@pytest.mark.parametrize("before", [MINED, FINAL])
def test_remined_transaction_records_reorg_and_new_block(before: Transaction) -> None:
    chain_state = view(
        head=105, nonce=8, receipts=receipt(number=102, block_hash="b102"), hashes={101: "o", 102: "b102"}
    )
    assert steps(backlog(before), chain_state) == [
        Reorged(nonce=7),
        Mined(nonce=7, hash="h0", number=102, block_hash="b102"),
    ]


@pytest.mark.parametrize("before", [MINED, FINAL])
def test_missing_receipt_for_canonical_block_is_ignored(before: Transaction) -> None:
    assert steps(backlog(before), view(head=103, nonce=8, hashes={101: "b101"})) == []


def test_shorter_chain_triggers_resend_but_no_reorg() -> None:
    assert steps(backlog(MINED), view(head=99, nonce=7, hashes={101: None})) == [Send(7, FIRST)]
    assert steps(backlog(FINAL), view(head=99, nonce=7, hashes={101: None})) == []


def test_final_transaction_is_buried_after_watch_period() -> None:
    chain_state = {"nonce": 8, "receipts": receipt(), "hashes": {101: "b101"}}
    assert steps(backlog(FINAL), view(head=108, **chain_state)) == []
    assert steps(backlog(FINAL), view(head=109, **chain_state)) == [Buried(nonce=7, number=101, block_hash="b101")]


# ── foreign nonces and chain mismatches ───────────────────────────────────────────────────────────────────────────


def test_used_nonce_is_foreign_only_after_grace_period() -> None:
    sent = msgspec.structs.replace(TX, state=TxState.SENT)
    first = plan(backlog(sent, queued=(intent(1),)), view(nonce=8))
    assert (first.steps, first.suspect_since) == ((), {7: 101.0})  # nothing is signed meanwhile
    assert steps(backlog(sent), view(nonce=8), suspect_since={7: 101.0}, now=110.0) == []
    assert steps(backlog(sent), view(nonce=8), suspect_since={7: 101.0}, now=111.0) == [RecordForeign(sent, False)]


def test_receipt_clears_suspect_nonce() -> None:
    sent = msgspec.structs.replace(TX, state=TxState.SENT)
    chain_state = view(head=101, nonce=8, receipts=receipt(), hashes={101: "b101"})
    assert plan(backlog(sent), chain_state, suspect_since={7: 100.0}).suspect_since == {}


def test_foreign_nonce_releases_intents_only_when_final() -> None:
    foreign = msgspec.structs.replace(TX, state=TxState.FOREIGN)
    stopped = backlog(foreign, stopped="why")
    assert steps(stopped, view(nonce=8, final_nonce=7)) == []
    assert steps(stopped, view(nonce=8, final_nonce=8)) == [RecordForeign(foreign, True)]


def test_late_receipt_overrides_foreign_state() -> None:
    foreign = msgspec.structs.replace(TX, state=TxState.FOREIGN)
    chain_state = view(head=101, nonce=8, receipts=receipt(), hashes={101: "b101"})
    assert steps(backlog(foreign, stopped="why"), chain_state) == [
        Mined(nonce=7, hash="h0", number=101, block_hash="b101")
    ]


def test_nonce_ahead_of_the_ledger_stops_an_idle_sender() -> None:
    assert steps(backlog(), view(nonce=9)) == []
    (step,) = steps(backlog(), view(nonce=9), suspect_since={7: 50.0})
    assert isinstance(step, Stopped)


@pytest.mark.parametrize(("reason", "command"), [("nonce 7 was used", "recovery"), (KEY_SHARED, "wallet resume")])
def test_stopped_sender_signs_nothing_and_names_a_safe_command(reason: str, command: str) -> None:
    result = plan(backlog(queued=(intent(1),), stopped=reason), view())
    assert result.steps == ()
    (condition,) = result.conditions
    assert (condition.code, condition.urgent) == (ChainAlertCode.SENDER_STOPPED, True)
    assert condition.hint.endswith(f"swarm-root {command}")


@pytest.mark.parametrize("anchor", [None, "other"])
def test_anchor_mismatch_stops_all_actions(anchor: str | None) -> None:
    result = plan(backlog(TX, queued=(intent(1),)), view(anchor_hash=anchor))
    assert result.steps == ()
    assert [condition.code for condition in result.conditions] == [ChainAlertCode.CHAIN_LOST]


def test_missing_contract_stops_all_actions() -> None:
    result = plan(backlog(TX, queued=(intent(1),)), view(has_contract=False))
    assert result.steps == ()
    assert [condition.code for condition in result.conditions] == [ChainAlertCode.CHAIN_LOST]


# ── batches ───────────────────────────────────────────────────────────────────────────────────────────────────────


def batches(*queued: Intent, in_flight: tuple[Transaction, ...] = (), now: float = 101.0) -> list[list[int]]:
    chain_state = view(known=frozenset({"h0"}))
    result = steps(backlog(*in_flight, queued=queued), chain_state, now=now)
    return [[each.n for each in step.intents] for step in result if isinstance(step, Sign)]


def test_idle_sender_signs_immediately() -> None:
    assert batches(intent(1)) == [[1]]


def test_batch_lingers_while_another_is_in_flight() -> None:
    sent = msgspec.structs.replace(TX, state=TxState.SENT)
    assert batches(intent(1), in_flight=(sent,)) == []
    assert batches(intent(1), in_flight=(sent,), now=102.0) == [[1]]
    assert batches(*(intent(n) for n in range(501)), in_flight=(sent,)) == [list(range(500))]


def test_in_flight_limit_blocks_signing() -> None:
    sent = [msgspec.structs.replace(TX, state=TxState.SENT, nonce=7 + n) for n in range(3)]
    assert batches(intent(1), in_flight=tuple(sent), now=999.0) == []


def test_fundings_are_batched_by_reward() -> None:
    assert batches(intent(1), intent(2, amount_wei=6), intent(3)) == [[1, 3], [2]]


def test_payments_and_refunds_share_a_batch_of_at_most_two_hundred() -> None:
    kinds = (IntentKind.COMPLETE, IntentKind.FAIL)
    (batch,) = batches(*(intent(n, kinds[n % 2]) for n in range(300)))
    assert batch == list(range(200))


def test_unattributed_failure_halves_batch_size() -> None:
    once = [intent(n, delays=1) for n in range(300)]
    assert [len(batch) for batch in batches(*once)] == [250]
    alone = [intent(n, IntentKind.COMPLETE, delays=9) for n in range(3)]
    assert [len(batch) for batch in batches(*alone)] == [1]


def test_gas_price_above_cap_delays_signing() -> None:
    result = plan(backlog(queued=(intent(1),)), view(base_fee_wei=101 * GWEI))
    assert result.steps == ()
    assert [condition.code for condition in result.conditions] == [ChainAlertCode.CHAIN_DEAR]


# ── fees ──────────────────────────────────────────────────────────────────────────────────────────────────────────

wei = st.integers(1, 10**12)


@pytest.mark.slow
@given(last=wei, tip=wei, base=wei, suggested=wei, cap=wei)
def test_replacement_fees_meet_minimum_bump_and_cap(last: int, tip: int, base: int, suggested: int, cap: int) -> None:
    before = Fees(max_fee_wei=max(last, tip), tip_wei=tip)
    after = replacement_fees(before, base_fee_wei=base, tip_wei=suggested, cap_wei=cap)
    if after is not None:
        assert after.max_fee_wei * 10 >= before.max_fee_wei * 11
        assert after.tip_wei * 10 >= before.tip_wei * 11
        assert after.tip_wei <= after.max_fee_wei <= cap


@pytest.mark.slow
@given(base=wei, tip=wei, cap=wei)
def test_initial_fees_cover_base_fee_within_cap(base: int, tip: int, cap: int) -> None:
    fees = first_fees(base_fee_wei=base, tip_wei=tip, cap_wei=cap)
    assert (fees is None) == (base + tip > cap)
    if fees is not None:
        assert base + tip <= fees.max_fee_wei <= cap


# ── freed nonces ──────────────────────────────────────────────────────────────────────────────────────────────────


def test_nonce_gap_is_filled_after_grace_period() -> None:
    waiting = backlog(msgspec.structs.replace(TX, state=TxState.SENT))
    chain_state = view(nonce=6, known=frozenset({"h0"}))
    first = plan(waiting, chain_state)
    assert (first.steps, first.suspect_since) == ((), {-7: 101.0})
    (step,) = steps(waiting, chain_state, suspect_since={-7: 91.0})
    assert isinstance(step, Fill)
    assert step.nonce == 6


def test_tracked_nonce_is_not_a_gap() -> None:
    waiting = backlog(FINAL, msgspec.structs.replace(TX, state=TxState.SENT, nonce=8, attempts=(SECOND,)))
    chain_state = view(nonce=7, known=frozenset({"h1"}), hashes={101: None})
    assert steps(waiting, chain_state, suspect_since={-8: 0.0}) == []
