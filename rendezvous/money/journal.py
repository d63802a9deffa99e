"""The pay desk's journal: what is to become true on the chain, who signs, what was signed, and what became of it.

Whoever signs holds the sender's epoch, and takes a nonce for a batch of queued intents in one transaction. Each record
begins with the sender's row, the epoch in its WHERE clause: a paused holder that wakes finds no row and writes nothing,
and nobody takes the key over before the record is committed. The chain itself isn't known here.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, assert_never

import msgspec

from rendezvous.ledger.db.errors import StatementFailed
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.money import ops
from rendezvous.money.allowances import give_back
from rendezvous.money.mark_paid import mark_task
from rendezvous.money.ops import IntentKind, IntentState, SenderHeld, TxState, Verdict
from swarm.model import TERMINAL, Actor, Address, Move, Reason, Status, TaskId

#: A claim on a sender outlives its holder by this much, seconds: six missed sweeps.
CLAIM_S: Final = 60.0
#: An intent that was named so often as impossible is parked.
TRIES_MOST: Final = 3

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
#: The nonce lock: taken by whoever holds the epoch, once, while nothing stopped it.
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
RESUME_SENDER: Final = Sql("""
    UPDATE senders SET stopped = NULL, stopped_at = NULL,
        next_nonce = CASE WHEN next_nonce < :nonce THEN :nonce ELSE next_nonce END
    WHERE address = :address AND stopped IS NOT NULL
""")

# ── transactions ──────────────────────────────────────────────────────────────────────────────────────────────────

INSERT_TRANSACTION: Final = Sql("""
    INSERT INTO transactions (sender, nonce, epoch, state, data, value_wei, draw_wei, gas, signed_at, signed_block)
    VALUES (:sender, :nonce, :epoch, 'signed', :data, :value_wei, :draw_wei, :gas, :now, :block) ON CONFLICT DO NOTHING
""")
INSERT_ATTEMPT: Final = Sql("""
    INSERT INTO attempts (sender, nonce, number, hash, raw, max_fee_wei, tip_wei, at)
    VALUES (:sender, :nonce, :number, :hash, :raw, :max_fee_wei, :tip_wei, :now) ON CONFLICT DO NOTHING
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
#: One whose intents went elsewhere is empty: its nonce can be taken for nothing.
EMPTY: Final = Sql("""
    UPDATE transactions SET state = 'signed', data = :data, value_wei = '0', draw_wei = '0', gas = :gas,
        signed_at = :now, signed_block = :block, mined_number = NULL, mined_hash = NULL, mined_tx = NULL,
        final_at = NULL
    WHERE sender = :sender AND nonce = :nonce AND state IN ('reverted', 'abandoned')
""")
MARK_MINED: Final = Sql("""
    UPDATE transactions SET state = 'mined', mined_number = :number, mined_hash = :block_hash, mined_tx = :hash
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
#: What became of it is final: a mined one was good or reverted, a foreign one is abandoned.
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
#: A funding that was given up goes on only where its task was completed all the same: another's has failed by it and
#: was given back, so nobody would ever settle what it puts on the chain.
RETRY_PARKED: Final = Sql("""
    UPDATE intents SET state = 'queued', tries = 0, delays = 0, not_before = NULL
    WHERE sender = :sender AND state = 'parked' AND (kind <> 'create' OR EXISTS (
        SELECT 1 FROM intents AS settling WHERE settling.slot = 'settle' AND settling.key = intents.key))
""")
#: What may be signed of these: a settling intent only while its funding is final.
SIGNABLE: Final = Sql("""
    SELECT n, kind FROM json_each(:ns) AS j JOIN intents ON intents.n = j.value
    WHERE sender = :sender AND state = 'queued' AND (slot <> 'settle' OR EXISTS (
        SELECT 1 FROM intents AS funding
        WHERE funding.slot = 'create' AND funding.key = intents.key AND funding.state = 'done'))
""")
INTENTS_OF: Final = Sql("""
    SELECT kind, state, task, generation, payee FROM intents WHERE sender = :sender AND nonce = :nonce ORDER BY n
""")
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
#: The verdict on one intent; it leaves its transaction, unless it is done by it.
JUDGE_INTENT: Final = Sql("""
    UPDATE intents SET state = :state, nonce = NULL, tries = tries + :tries, delays = delays + :delays,
        not_before = :not_before, note = :note, done_at = :done_at
    WHERE n = :n AND sender = :sender AND state IN ('queued', 'signed')
""")
#: A refund that waits for its funding to be final is called off together with it.
VOID_REFUND: Final = Sql("""
    UPDATE intents SET state = 'void', done_at = :now
    WHERE slot = 'settle' AND key = :key AND kind = 'fail' AND state = 'queued'
""")
#: A channel is looked at again once a funding of it is done: what was earned meanwhile may want another one.
UNSEE_CHANNEL: Final = Sql("UPDATE channels SET seen_number = NULL WHERE payer = :sender AND payee = :payee")


# ── what is wanted ────────────────────────────────────────────────────────────────────────────────────────────────


def add_intent(tx: Transaction, op: ops.AddIntent, *, not_before: float | None = None) -> bool:
    """Ask for something that is about no task, not before a time (ledger seconds) where one is given."""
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
    """Put parked intents back into the queue."""
    return tx.db.run(RETRY_PARKED, sender=op.address)


# ── who signs ─────────────────────────────────────────────────────────────────────────────────────────────────────


def claim_sender(tx: Transaction, op: ops.ClaimSender) -> ops.Sender | SenderHeld:
    """Give the key to this holder, unless another's claim still runs."""
    held, until = _held(tx, op.address), tx.now + CLAIM_S
    if held is None:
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
    elif held.holder not in (None, op.holder) and held.for_s > 0 and not op.takes_over:
        return held
    else:
        tx.db.run(CLAIM_SENDER, holder=op.holder, until=until, address=op.address)
    (row,) = tx.db.rows(SENDER, address=op.address)
    return sender_of(row)


def sender_of(row: Sequence[Any]) -> ops.Sender:
    """A row as ``SENDER_BY_ADDRESS`` reads it."""
    values = dict(zip(ops.Sender.__struct_fields__, row, strict=True))
    return ops.Sender(**values | {"since_balance_wei": int(values["since_balance_wei"])})


def _held(tx: Transaction, address: Address) -> SenderHeld | None:
    """Who holds a key; None where it was never used."""
    for holder, until in tx.db.rows(HOLDER, address=address):
        return SenderHeld(holder=holder, for_s=max(0.0, until - tx.now))
    return None


def resume_sender(tx: Transaction, op: ops.ResumeSender) -> bool:
    """Let a stopped sender sign again."""
    return tx.db.run(RESUME_SENDER, nonce=op.next_nonce, address=op.address) == 1


# ── what the sender writes ────────────────────────────────────────────────────────────────────────────────────────


def record(tx: Transaction, op: ops.Record) -> tuple[bool, ...] | SenderHeld:
    """Write what the sender of this epoch does and sees, unless it isn't the sender any more."""
    if not tx.db.run(HOLD_SENDER, until=tx.now + CLAIM_S, sender=op.address, epoch=op.epoch):
        return _held(tx, op.address) or SenderHeld(holder=None, for_s=0.0)
    books = _Books(tx, op.address, op.epoch)
    return tuple(books.write(entry) for entry in op.entries)


class _Books:
    """The entries of one record, one after another."""

    def __init__(self, tx: Transaction, address: Address, epoch: int) -> None:
        self._tx: Final = tx
        self._sender: Final = address
        self._epoch: Final = epoch

    def write(self, entry: ops.Entry) -> bool:
        """Write one entry; False where the state isn't what it was made for."""
        match entry:
            case ops.Signed():
                return self._sign(entry)
            case ops.Replaced():
                again = self._mark(MARK_SIGNED_AGAIN, entry.nonce, block=entry.block)
                return again and self._keep(entry.nonce, entry.attempt)
            case ops.Filled():
                return self._fill(entry)
            case ops.Sent():
                return self._mark(MARK_SENT, entry.nonce)
            case ops.Mined():
                where = {"number": entry.number, "block_hash": entry.block_hash, "hash": entry.hash}
                return self._mark(MARK_MINED, entry.nonce, **where)
            case ops.Reorged():
                return self._mark(MARK_REORGED, entry.nonce) and self._take_back(entry.nonce)
            case ops.Finalized(ok=True):
                return self._end(entry.nonce, TxState.MINED, TxState.FINAL) and self._finish(entry.nonce)
            case ops.Finalized():
                return self._end(entry.nonce, TxState.MINED, TxState.REVERTED) and self._judge(entry.outcomes)
            case ops.Deferred():
                return self._judge(entry.outcomes)
            case ops.Foreign():
                return self._mark(MARK_FOREIGN, entry.nonce) and self._give_up(entry)
            case ops.Stopped():
                return self._run(STOP_SENDER, reason=entry.reason) == 1
            case ops.Buried():
                buried = self._mark(MARK_BURIED, entry.nonce)
                if buried:
                    self._run(MOVE_ANCHOR, number=entry.number, hash=entry.block_hash)
                return buried
            case _:
                assert_never(entry)

    def _run(self, statement: Sql, **values: Any) -> int:
        """Run a statement of this sender's; how many rows it touched."""
        return self._tx.db.run(statement, sender=self._sender, epoch=self._epoch, now=self._tx.now, **values)

    def _mark(self, statement: Sql, nonce: int, **values: Any) -> bool:
        return self._run(statement, nonce=nonce, **values) == 1

    def _end(self, nonce: int, was: TxState, state: TxState) -> bool:
        return self._mark(MARK_FINAL, nonce, was=was.value, state=state.value)

    # ── signing ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _sign(self, entry: ops.Signed) -> bool:
        wanted = {item.n: item.kind.value for item in entry.items}
        ready = self._tx.db.rows(SIGNABLE, ns=list(wanted), sender=self._sender) if wanted else []
        if dict(map(tuple, ready)) != wanted:
            return False  # since the book was read one was called off, or its funding was taken back
        if not self._mark(TAKE_NONCE, entry.nonce):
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
        signed = sum(self._run(SIGN_INTENT, nonce=entry.nonce, n=n, kind=kind) for n, kind in wanted.items())
        if not inserted or signed != len(wanted):
            raise StatementFailed(f"nonce {entry.nonce} has a transaction already, or an intent was signed meanwhile")
        return self._keep(entry.nonce, entry.attempt)

    def _keep(self, nonce: int, attempt: ops.Attempt) -> bool:
        fees = {"max_fee_wei": str(attempt.max_fee_wei), "tip_wei": str(attempt.tip_wei)}
        sent = {"number": attempt.number, "hash": attempt.hash, "raw": attempt.raw, **fees}
        if not self._mark(INSERT_ATTEMPT, nonce, **sent):
            raise StatementFailed(f"attempt {attempt.number} of nonce {nonce} is there already")
        return True

    def _fill(self, entry: ops.Filled) -> bool:
        nothing = {"data": b"", "gas": entry.gas, "block": entry.block}
        if not self._mark(EMPTY, entry.nonce, **nothing) and not self._mark(
            INSERT_TRANSACTION, entry.nonce, value_wei="0", draw_wei="0", **nothing
        ):
            return False
        ((last,),) = self._tx.db.rows(LAST_ATTEMPT, sender=self._sender, nonce=entry.nonce)
        return self._keep(entry.nonce, msgspec.structs.replace(entry.attempt, number=0 if last is None else last + 1))

    # ── what became of it ─────────────────────────────────────────────────────────────────────────────────────────

    def _finish(self, nonce: int) -> bool:
        """All that a transaction carried is true."""
        intents = self._tx.db.rows(INTENTS_OF, sender=self._sender, nonce=nonce)
        self._run(FINISH_INTENTS, nonce=nonce)
        for kind, _state, task, generation, payee in intents:
            self._come_true(kind, task, generation, payee)
        return True

    def _take_back(self, nonce: int) -> bool:
        """What rested on a block that is none any more isn't true yet."""
        intents = self._tx.db.rows(INTENTS_OF, sender=self._sender, nonce=nonce)
        self._run(UNFINISH_INTENTS, nonce=nonce)
        for kind, state, task, generation, _payee in intents:
            if state == IntentState.DONE:
                self._flag(kind, task, generation, None)
        return True

    def _give_up(self, entry: ops.Foreign) -> bool:
        """Sign no more; once it is final that another used the nonce, its intents go elsewhere."""
        self._run(STOP_SENDER, reason=entry.reason)
        if entry.outcomes is not None:
            self._end(entry.nonce, TxState.FOREIGN, TxState.ABANDONED)
            self._judge(entry.outcomes)
        return True

    def _come_true(self, kind: str, task: TaskId | None, generation: int | None, payee: Address | None) -> None:
        self._flag(kind, task, generation, self._tx.now)
        if kind == IntentKind.FUND:
            self._run(UNSEE_CHANNEL, payee=payee)

    def _flag(self, kind: str, task: TaskId | None, generation: int | None, at: float | None) -> None:
        mark_task(self._tx, kind, task, generation, at=at)
        if kind == IntentKind.FAIL:
            give_back(self._tx, task or "", generation or 0, at=at)

    def _judge(self, outcomes: tuple[ops.ItemOutcome, ...]) -> bool:
        for outcome in outcomes:
            self._judge_one(outcome)
        return True

    def _judge_one(self, outcome: ops.ItemOutcome) -> None:
        found = self._tx.db.rows(INTENT, n=outcome.n, sender=self._sender)
        if not found or found[0][1] not in (IntentState.QUEUED, IntentState.SIGNED):
            return
        kind, _state, key, task, generation, tries, payee = found[0]
        state = IntentState.QUEUED
        if outcome.verdict is Verdict.DONE:
            state = IntentState.DONE
        elif kind == IntentKind.CREATE and self._run(VOID_REFUND, key=key):
            state = IntentState.VOID  # its task ended without a result: it needs no funding any more
        elif outcome.verdict is Verdict.NAMED and tries + 1 >= TRIES_MOST:
            state = IntentState.PARKED
        ended = state in (IntentState.DONE, IntentState.VOID)
        self._run(
            JUDGE_INTENT,
            n=outcome.n,
            state=state.value,
            tries=int(outcome.verdict is Verdict.NAMED),
            delays=int(outcome.verdict is Verdict.DELAYED),
            not_before=self._tx.now + outcome.retry_after_s if outcome.retry_after_s and not ended else None,
            note=outcome.note,
            done_at=self._tx.now if ended else None,
        )
        if state is IntentState.DONE:
            self._come_true(kind, task, generation, payee)
        elif state is IntentState.VOID:
            give_back(self._tx, task or "", generation or 0, at=self._tx.now)
        elif state is IntentState.PARKED and kind == IntentKind.CREATE:
            self._funding_failed(task, generation, outcome.note)

    def _funding_failed(self, task: TaskId, generation: int, detail: str | None) -> None:
        """Grant it to nobody any more; one that was completed already stays, and is owed."""
        row = self._tx.tasks_by_id([task]).get(task)
        if row is None or row.status in TERMINAL or row.funding_generation != generation:
            return
        row.reason, row.detail = Reason.FUNDING_FAILED.value, detail
        row.lease_until = row.wake_at = None
        self._tx.move(row, Move.UNFUND, Status.FAILED, Actor.LEDGER, reason=Reason.FUNDING_FAILED, detail=detail)
