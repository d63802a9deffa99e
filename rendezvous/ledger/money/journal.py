"""The outbox's durable state: senders, intents, transactions and attempts.

The holder of the sender's epoch allocates a nonce for a batch of intents in one database transaction. Every write first
updates the sender's row with the epoch in its WHERE clause. A stale holder therefore matches no row and writes nothing,
and no other process can take over the key before the write commits. This module does not access the chain.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, assert_never

import msgspec

from rendezvous.ledger.db.errors import StatementFailed
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.money import gas, ops
from rendezvous.ledger.money.allowances import return_charge
from rendezvous.ledger.money.headroom import Headroom, release_funded
from rendezvous.ledger.money.mark_paid import mark_task
from rendezvous.ledger.money.ops import IntentKind, IntentState, NextStep, SenderHeld, TxState
from rendezvous.ledger.rollback import CheckNonce, check_nonce
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import TERMINAL, Actor, Address, Reason, Status, TaskId, Transition

#: A claim on a sender expires this long after its last write: six missed sweeps.
CLAIM_S: Final = 60.0
#: An intent is parked after causing this many batch failures.
MAX_TRIES: Final = 3

# ── senders ───────────────────────────────────────────────────────────────────────────────────────────────────────

#: In the order of ``Sender``'s fields.
SENDER_BY_ADDRESS: Final = """
    SELECT address, chain_id, contract, epoch, next_nonce, anchor_number, anchor_hash, since_number, since_balance_wei,
        stopped
    FROM senders WHERE address = :address
"""
SENDER: Final = Sql(SENDER_BY_ADDRESS)
HOLDER: Final = Sql("SELECT holder, held_until FROM senders WHERE address = :address")
INSERT_SENDER: Final = Sql("""
    INSERT INTO senders (address, chain_id, contract, epoch, holder, held_until, next_nonce, anchor_number, anchor_hash,
                         since_number, since_balance_wei)
    VALUES (:address, :chain_id, :contract, 1, :holder, :until, :nonce, :anchor_number, :anchor_hash, :anchor_number,
            :balance_wei)
""")
CLAIM_SENDER: Final = Sql("""
    UPDATE senders SET epoch = epoch + 1, holder = :holder, held_until = :until WHERE address = :address
""")
HOLD_SENDER: Final = Sql("UPDATE senders SET held_until = :until WHERE address = :sender AND epoch = :epoch")
#: Allocate a nonce exactly once. This requires the current epoch and a sender that is not stopped.
TAKE_NONCE: Final = Sql("""
    UPDATE senders SET next_nonce = next_nonce + 1
    WHERE address = :sender AND epoch = :epoch AND next_nonce = :nonce AND stopped IS NULL
""")
MOVE_ANCHOR: Final = Sql("""
    UPDATE senders SET anchor_number = :number, anchor_hash = :hash WHERE address = :sender AND anchor_number < :number
""")
STOP_SENDER: Final = Sql("""
    UPDATE senders SET stopped = :reason, stopped_at = :now WHERE address = :sender AND stopped IS NULL
""")
#: Make a restored root import the contract's events before it signs again, from the last block known to be accounted
#: for. A transaction that the original root signed can be mined long after the restore.
REREAD_CHAIN: Final = Sql("""
    UPDATE recovery SET is_read = 0, read_to = (
        SELECT max(number) FROM (
            SELECT read_to AS number FROM recovery UNION ALL SELECT min(anchor_number) FROM senders
            UNION ALL SELECT min(number) FROM audits
        ) AS known)
    WHERE is_read = 1 OR read_to IS NULL
""")
RESUME_SENDER: Final = Sql("""
    UPDATE senders SET stopped = NULL, stopped_at = NULL,
        next_nonce = CASE WHEN next_nonce < :nonce THEN :nonce ELSE next_nonce END
    WHERE address = :address AND stopped IS NOT NULL
""")
_SKIPS_NONCES: Final = Sql("""
    SELECT address FROM senders WHERE address = :address AND stopped IS NOT NULL AND next_nonce < :nonce
""")
_SAVE_AUDIT: Final = Sql("""
    INSERT INTO audits (sender, number, hash, totals) VALUES (:sender, :number, :hash, :totals)
    ON CONFLICT (sender) DO UPDATE SET number = excluded.number, hash = excluded.hash, totals = excluded.totals
""")

# ── transactions ──────────────────────────────────────────────────────────────────────────────────────────────────

INSERT_TRANSACTION: Final = Sql("""
    INSERT INTO transactions (sender, nonce, epoch, state, data, value_wei, draw_wei, gas, signed_at, signed_block)
    VALUES (:sender, :nonce, :epoch, 'signed', :data, :value_wei, :draw_wei, :gas, :now, :block) ON CONFLICT DO NOTHING
""")
INSERT_ATTEMPT: Final = Sql("""
    INSERT INTO attempts (sender, nonce, number, hash, raw, max_fee_wei, tip_wei, at, plan)
    VALUES (:sender, :nonce, :number, :hash, :raw, :max_fee_wei, :tip_wei, :now, :plan) ON CONFLICT DO NOTHING
""")
_MINED_PLAN: Final = Sql("""
    SELECT plan, max_fee_wei, fee_wei FROM transactions JOIN attempts ON attempts.hash = transactions.mined_tx
    WHERE transactions.sender = :sender AND transactions.nonce = :nonce AND plan IS NOT NULL
""")
_REPLACE_CALL: Final = Sql("""
    UPDATE transactions SET data = :data, value_wei = :value_wei, draw_wei = :draw_wei, gas = :gas
    WHERE sender = :sender AND nonce = :nonce
""")
LAST_ATTEMPT: Final = Sql("SELECT max(number) FROM attempts WHERE sender = :sender AND nonce = :nonce")
MARK_SENT: Final = Sql("""
    UPDATE transactions SET state = 'sent', sent_at = :now
    WHERE sender = :sender AND nonce = :nonce AND state IN ('signed', 'sent')
""")
MARK_SIGNED_AGAIN: Final = Sql("""
    UPDATE transactions SET signed_block = :block
    WHERE sender = :sender AND nonce = :nonce AND state IN ('signed', 'sent')
""")
#: Reuse a reverted or abandoned transaction as a no-op. Its intents have already been detached.
REUSE_AS_NO_OP: Final = Sql("""
    UPDATE transactions SET state = 'signed', data = :data, value_wei = '0', draw_wei = '0', gas = :gas,
        signed_at = :now, signed_block = :block, mined_number = NULL, mined_hash = NULL, mined_tx = NULL,
        final_at = NULL
    WHERE sender = :sender AND nonce = :nonce AND state IN ('reverted', 'abandoned')
""")
MARK_MINED: Final = Sql("""
    UPDATE transactions SET state = 'mined', mined_number = :number, mined_hash = :block_hash, mined_tx = :hash,
        fee_wei = :fee_wei
    WHERE sender = :sender AND nonce = :nonce AND state IN ('signed', 'sent', 'foreign', 'mined')
""")
MARK_REORGED: Final = Sql("""
    UPDATE transactions SET state = 'sent', mined_number = NULL, mined_hash = NULL, mined_tx = NULL, final_at = NULL
    WHERE sender = :sender AND nonce = :nonce AND state IN ('mined', 'final')
""")
MARK_FOREIGN: Final = Sql("""
    UPDATE transactions SET state = 'foreign'
    WHERE sender = :sender AND nonce = :nonce AND state IN ('signed', 'sent', 'foreign')
""")
#: Record a final outcome: mined becomes final or reverted, and foreign becomes abandoned.
MARK_FINAL: Final = Sql("""
    UPDATE transactions SET state = :state, final_at = :now WHERE sender = :sender AND nonce = :nonce AND state = :was
""")
MARK_BURIED: Final = Sql("""
    UPDATE transactions SET state = 'buried' WHERE sender = :sender AND nonce = :nonce AND state = 'final'
""")

# ── intents ───────────────────────────────────────────────────────────────────────────────────────────────────────

INSERT_INTENT: Final = Sql("""
    INSERT INTO intents (n, slot, key, kind, sender, amount_wei, payee, output, state, tries, delays, not_before,
                         created_at)
    VALUES (:n, :slot, :key, :kind, :sender, :amount_wei, :payee, :output, 'queued', 0, 0, :not_before, :now)
    ON CONFLICT DO NOTHING
""")
#: A parked funding is retried only if its task completed anyway. Otherwise the task has failed and its charge was
#: returned, so the funding would never be settled.
RETRY_PARKED: Final = Sql("""
    UPDATE intents SET state = 'queued', tries = 0, delays = 0, not_before = NULL
    WHERE sender = :sender AND state = 'parked' AND (kind <> 'create' OR EXISTS (
        SELECT 1 FROM intents AS settling WHERE settling.slot = 'settle' AND settling.key = intents.key))
""")
#: Filter intents to those that can be signed. A settlement requires a final funding.
SIGNABLE: Final = Sql("""
    SELECT n, kind FROM json_each(:ns) AS j CROSS JOIN intents
    WHERE intents.n = j.value AND sender = :sender AND state = 'queued' AND (slot <> 'settle' OR EXISTS (
        SELECT 1 FROM intents AS funding
        WHERE funding.slot = 'create' AND funding.key = intents.key AND funding.state = 'done'))
""")
INTENTS_OF: Final = Sql("""
    SELECT kind, state, task, generation, payee FROM intents WHERE sender = :sender AND nonce = :nonce ORDER BY n
""")
_ITEMS: Final = Sql("SELECT n FROM intents WHERE sender = :sender AND nonce = :nonce AND state = 'signed'")
INTENT: Final = Sql("""
    SELECT kind, state, key, task, generation, tries, payee FROM intents WHERE n = :n AND sender = :sender
""")
SIGN_INTENT: Final = Sql("""
    UPDATE intents SET state = 'signed', nonce = :nonce, not_before = NULL
    WHERE n = :n AND kind = :kind AND sender = :sender AND state = 'queued'
""")
FINISH_INTENTS: Final = Sql("""
    UPDATE intents SET state = 'done', done_at = :now, note = NULL
    WHERE sender = :sender AND nonce = :nonce AND state = 'signed'
""")
UNFINISH_INTENTS: Final = Sql("""
    UPDATE intents SET state = 'signed', done_at = NULL WHERE sender = :sender AND nonce = :nonce AND state = 'done'
""")
#: Record an intent's outcome and detach it from its transaction.
SET_INTENT_OUTCOME: Final = Sql("""
    UPDATE intents SET state = :state, nonce = NULL, tries = tries + :tries, delays = delays + :delays,
        not_before = :not_before, note = :note, done_at = :done_at
    WHERE n = :n AND sender = :sender AND state IN ('queued', 'signed')
""")
#: Cancel a queued refund, so that its unconfirmed funding can be cancelled too.
VOID_REFUND: Final = Sql("""
    UPDATE intents SET state = 'void', done_at = :now
    WHERE slot = 'settle' AND key = :key AND kind = 'fail' AND state = 'queued'
""")
#: Refresh a channel after a funding or a payout, without waiting for the node to index its event.
INVALIDATE_CHANNEL: Final = Sql("UPDATE channels SET seen_number = NULL WHERE payer = :sender AND payee = :payee")


# ── intent operations ─────────────────────────────────────────────────────────────────────────────────────────────


def add_intent(tx: Transaction, op: ops.AddIntent, *, not_before: float | None = None) -> bool:
    """Queue an intent that has no task, optionally delayed until ``not_before`` (ledger time)."""
    written = tx.db.run(
        INSERT_INTENT,
        n=tx.next("intent"),
        slot=op.kind.slot,
        key=op.key,
        kind=op.kind.value,
        sender=op.sender,
        amount_wei=str(op.amount_wei),
        payee=op.payee,
        output=op.output,
        not_before=not_before,
        now=tx.now,
    )
    return written == 1


def retry_parked(tx: Transaction, op: ops.RetryParked) -> int:
    """Requeue parked intents and return their count."""
    return tx.db.run(RETRY_PARKED, sender=op.address)


# ── sender claims ─────────────────────────────────────────────────────────────────────────────────────────────────


def hold_unfunded(tx: Transaction, op: ops.HoldUnfunded) -> None:
    claim = None if op.unless_claimed is None else _current_claim(tx, op.unless_claimed)
    if claim is None or claim.for_s <= 0:
        Headroom(tx).hold_unfunded(op.hold)


def claim_sender(tx: Transaction, op: ops.ClaimSender) -> ops.Sender | SenderHeld:
    """Assign the key to this holder, unless another holder has an unexpired claim."""
    claim, until = _current_claim(tx, op.address), tx.now + CLAIM_S
    if claim is None:
        tx.db.run(
            INSERT_SENDER,
            address=op.address,
            chain_id=op.chain_id,
            contract=op.contract,
            holder=op.holder,
            until=until,
            nonce=op.nonce,
            anchor_number=op.anchor_number,
            anchor_hash=op.anchor_hash,
            balance_wei=str(op.balance_wei),
        )
        if op.may_have_paid:
            check_nonce(tx, CheckNonce(payer=op.address, nonce=op.nonce, has_conflict=True))
    elif claim.holder not in (None, op.holder) and claim.for_s > 0 and not op.takes_over:
        return claim
    else:
        tx.db.run(CLAIM_SENDER, holder=op.holder, until=until, address=op.address)
    (row,) = tx.db.rows(SENDER, address=op.address)
    return sender_of(row)


def sender_of(row: Sequence[Any]) -> ops.Sender:
    """Convert a ``SENDER_BY_ADDRESS`` row."""
    values = dict(zip(ops.Sender.__struct_fields__, row, strict=True))
    values["since_balance_wei"] = int(values["since_balance_wei"])
    return ops.Sender(**values)


def _current_claim(tx: Transaction, address: Address) -> SenderHeld | None:
    """Return the claim on a key, or None if the key has never been used."""
    for holder, until in tx.db.rows(HOLDER, address=address):
        return SenderHeld(holder=holder, for_s=max(0.0, until - tx.now))
    return None


def resume_sender(tx: Transaction, op: ops.ResumeSender) -> bool:
    """Let a stopped sender sign again. A restored root first imports the events of any nonces that this skips."""
    if tx.db.rows(_SKIPS_NONCES, nonce=op.next_nonce, address=op.address):
        tx.db.run(REREAD_CHAIN)
    return tx.db.run(RESUME_SENDER, nonce=op.next_nonce, address=op.address) == 1


def save_audit(tx: Transaction, op: ops.SaveAudit) -> None:
    tx.db.run(_SAVE_AUDIT, **msgspec.structs.asdict(op))


# ── journal entries ───────────────────────────────────────────────────────────────────────────────────────────────


def record(tx: Transaction, op: ops.WriteJournal) -> tuple[bool, ...] | SenderHeld:
    """Write a sender's entries if its epoch is still current."""
    if not tx.db.run(HOLD_SENDER, until=tx.now + CLAIM_S, sender=op.address, epoch=op.epoch):
        return _current_claim(tx, op.address) or SenderHeld(holder=None, for_s=0.0)
    writer = _EntryWriter(tx, op.address, op.epoch)
    return tuple(writer.write(entry) for entry in op.entries)


class _EntryWriter:
    """A writer of journal entries for one sender and epoch."""

    def __init__(self, tx: Transaction, address: Address, epoch: int) -> None:
        self._tx: Final = tx
        self._sender: Final = address
        self._epoch: Final = epoch

    def write(self, entry: ops.Entry) -> bool:
        """Write one entry. Return False if the current state is not the expected one."""
        match entry:
            case ops.Signed():
                return self._sign(entry)
            case ops.Replaced():
                return self._replace(entry)
            case ops.Filled():
                return self._fill(entry)
            case ops.Sent():
                return self._mark(MARK_SENT, entry.nonce)
            case ops.Mined():
                location = {"number": entry.number, "block_hash": entry.block_hash, "hash": entry.hash}
                fee_wei = None if entry.fee_wei is None else str(entry.fee_wei)
                return self._mark(MARK_MINED, entry.nonce, fee_wei=fee_wei, **location)
            case ops.Reorged():
                return self._mark(MARK_REORGED, entry.nonce) and self._undo_intents(entry.nonce)
            case ops.Finalized():
                return self._record_final(entry)
            case ops.Deferred():
                return self._apply_outcomes(entry.outcomes)
            case ops.Foreign():
                return self._mark(MARK_FOREIGN, entry.nonce) and self._handle_foreign(entry)
            case ops.Stopped():
                return self._stop(entry.reason)
            case ops.Buried():
                return self._bury(entry)
            case ops.LimitsSet():
                Headroom(self._tx).set_limits(entry)
                return True
            case ops.Held():
                return True
            case _:
                assert_never(entry)

    def _run(self, statement: Sql, **values: Any) -> int:
        """Run a statement for this sender and return the number of affected rows."""
        return self._tx.db.run(statement, sender=self._sender, epoch=self._epoch, now=self._tx.now, **values)

    def _mark(self, statement: Sql, nonce: int, **values: Any) -> bool:
        return self._run(statement, nonce=nonce, **values) == 1

    def _finalize(self, nonce: int, was: TxState, state: TxState) -> bool:
        return self._mark(MARK_FINAL, nonce, was=was.value, state=state.value)

    # ── signing ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _sign(self, entry: ops.Signed) -> bool:
        expected = {item.n: item.kind.value for item in entry.items}
        ready = self._tx.db.rows(SIGNABLE, ns=list(expected), sender=self._sender) if expected else []
        if dict(map(tuple, ready)) != expected:
            return False  # an intent was cancelled, or its funding undone, after the backlog was read
        if not Headroom(self._tx).try_reserve(entry.reserves_wei) or not self._mark(TAKE_NONCE, entry.nonce):
            return False
        inserted = self._mark(
            INSERT_TRANSACTION,
            entry.nonce,
            data=entry.data,
            value_wei=str(entry.value_wei),
            draw_wei=str(entry.draw_wei),
            gas=entry.gas,
            block=entry.block,
        )
        signed = sum(self._run(SIGN_INTENT, nonce=entry.nonce, n=n, kind=kind) for n, kind in expected.items())
        if not inserted or signed != len(expected):
            raise StatementFailed(f"nonce {entry.nonce} is already in use, or an intent was signed concurrently")
        release_funded(self._tx, self._sender, entry.nonce)
        return self._save_attempt(entry.nonce, entry.attempt)

    def _replace(self, entry: ops.Replaced) -> bool:
        if not self._mark(MARK_SIGNED_AGAIN, entry.nonce, block=entry.block):
            return False
        if entry.data is not None:
            amounts = {"value_wei": str(entry.value_wei), "draw_wei": str(entry.draw_wei)}
            self._mark(_REPLACE_CALL, entry.nonce, data=entry.data, gas=entry.gas, **amounts)
        return self._save_attempt(entry.nonce, entry.attempt)

    def _save_attempt(self, nonce: int, attempt: ops.Attempt) -> bool:
        fees = {"max_fee_wei": str(attempt.max_fee_wei), "tip_wei": str(attempt.tip_wei)}
        plan = None if attempt.plan is None else msgspec.json.encode(attempt.plan).decode()
        values = {"number": attempt.number, "hash": attempt.hash, "raw": attempt.raw, "plan": plan, **fees}
        if not self._mark(INSERT_ATTEMPT, nonce, **values):
            raise StatementFailed(f"attempt {attempt.number} of nonce {nonce} already exists")
        return True

    def _fill(self, entry: ops.Filled) -> bool:
        no_op = {"data": b"", "gas": entry.gas, "block": entry.block}
        if not self._mark(REUSE_AS_NO_OP, entry.nonce, **no_op) and not self._mark(
            INSERT_TRANSACTION, entry.nonce, value_wei="0", draw_wei="0", **no_op
        ):
            return False
        ((last,),) = self._tx.db.rows(LAST_ATTEMPT, sender=self._sender, nonce=entry.nonce)
        return self._save_attempt(
            entry.nonce, msgspec.structs.replace(entry.attempt, number=0 if last is None else last + 1)
        )

    # ── outcomes ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _record_final(self, entry: ops.Finalized) -> bool:
        nonce = entry.nonce
        if not self._finalize(nonce, TxState.MINED, TxState.FINAL if entry.ok else TxState.REVERTED):
            return False
        for stored_plan, max_fee_wei, fee_wei in self._tx.db.rows(_MINED_PLAN, sender=self._sender, nonce=nonce):
            plan = msgspec.json.decode(stored_plan, type=ops.Plan)
            cost_wei = plan.gas * int(max_fee_wei) if fee_wei is None else int(fee_wei)
            gas.record_gas(self._tx, self._sender, nonce, fee_wei=cost_wei, plan=plan)
            self._requeue_left_out(nonce, plan)
        return self._complete_intents(nonce) if entry.ok else self._apply_outcomes(entry.outcomes)

    def _bury(self, entry: ops.Buried) -> bool:
        buried = self._mark(MARK_BURIED, entry.nonce)
        if buried:
            self._run(MOVE_ANCHOR, number=entry.number, hash=entry.block_hash)
        return buried

    def _requeue_left_out(self, nonce: int, mined: ops.Plan) -> None:
        signed = {n for (n,) in self._tx.db.rows(_ITEMS, sender=self._sender, nonce=nonce)}
        for n in sorted(signed.difference(mined.items)):
            self._apply_outcome(ops.ItemOutcome(n=n, verdict=NextStep.AGAIN))

    def _complete_intents(self, nonce: int) -> bool:
        """Mark all intents of a final transaction as done."""
        intents = self._tx.db.rows(INTENTS_OF, sender=self._sender, nonce=nonce)
        self._run(FINISH_INTENTS, nonce=nonce)
        for kind, _state, task, generation, payee in intents:
            self._on_intent_done(kind, task, generation, payee)
        return True

    def _undo_intents(self, nonce: int) -> bool:
        """Return a transaction's intents to the signed state after a reorg."""
        intents = self._tx.db.rows(INTENTS_OF, sender=self._sender, nonce=nonce)
        self._run(UNFINISH_INTENTS, nonce=nonce)
        gas.delete_gas(self._tx, self._sender, nonce)
        for kind, state, task, generation, _payee in intents:
            if state == IntentState.DONE:
                self._update_task(kind, task, generation, None)
        return True

    def _stop(self, reason: str) -> bool:
        self._tx.db.run(REREAD_CHAIN)
        return self._run(STOP_SENDER, reason=reason) == 1

    def _handle_foreign(self, entry: ops.Foreign) -> bool:
        """Stop the sender. Once the foreign transaction is final, abandon ours and release its intents."""
        self._stop(entry.reason)
        if entry.outcomes is not None:
            self._finalize(entry.nonce, TxState.FOREIGN, TxState.ABANDONED)
            self._apply_outcomes(entry.outcomes)
        return True

    def _on_intent_done(self, kind: str, task: TaskId | None, generation: int | None, payee: Address | None) -> None:
        self._update_task(kind, task, generation, self._tx.now)
        if kind in (IntentKind.FUND, IntentKind.PAYOUT):
            self._run(INVALIDATE_CHANNEL, payee=payee)

    def _update_task(self, kind: str, task: TaskId | None, generation: int | None, at: float | None) -> None:
        mark_task(self._tx, kind, task, generation, at=at)
        if kind == IntentKind.FAIL:
            return_charge(self._tx, task or "", generation or 0, at=at)

    def _apply_outcomes(self, outcomes: tuple[ops.ItemOutcome, ...]) -> bool:
        for outcome in outcomes:
            self._apply_outcome(outcome)
        return True

    def _apply_outcome(self, outcome: ops.ItemOutcome) -> None:
        rows = self._tx.db.rows(INTENT, n=outcome.n, sender=self._sender)
        if not rows or rows[0][1] not in (IntentState.QUEUED, IntentState.SIGNED):
            return
        kind, _state, key, task, generation, tries, payee = rows[0]
        state = IntentState.QUEUED
        if outcome.verdict is NextStep.DONE:
            state = IntentState.DONE
        elif kind == IntentKind.CREATE and self._run(VOID_REFUND, key=key):
            state = IntentState.VOID  # the task finished without a result and no longer needs funding
        elif outcome.verdict is NextStep.NAMED and tries + 1 >= MAX_TRIES:
            state = IntentState.PARKED
        finished = state in (IntentState.DONE, IntentState.VOID)
        self._run(
            SET_INTENT_OUTCOME,
            n=outcome.n,
            state=state.value,
            tries=int(outcome.verdict is NextStep.NAMED),
            delays=outcome.halvings,
            not_before=self._tx.now + outcome.retry_after_s if outcome.retry_after_s and not finished else None,
            note=outcome.note,
            done_at=self._tx.now if finished else None,
        )
        if state is IntentState.DONE:
            self._on_intent_done(kind, task, generation, payee)
        elif state is IntentState.VOID:
            return_charge(self._tx, task or "", generation or 0, at=self._tx.now)
        elif state is IntentState.PARKED and kind == IntentKind.CREATE:
            self._funding_failed(task, generation, outcome.note)

    def _funding_failed(self, task: TaskId, generation: int, detail: str | None) -> None:
        """Fail a task that could not be funded. A completed task is left unchanged, and its reward is still owed."""
        row = self._tx.tasks_by_id([task]).get(task)
        if row is None or row.status in TERMINAL or row.funding_generation != generation:
            return
        row.reason, row.detail = Reason.FUNDING_FAILED.value, detail
        row.lease_until = row.wake_at = None
        self._tx.transition(
            row, Transition.UNFUND, Status.FAILED, Actor.LEDGER, reason=Reason.FUNDING_FAILED, detail=detail
        )
