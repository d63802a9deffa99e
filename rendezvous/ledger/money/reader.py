"""Read-only queries for senders, intents, audits, channels and allowances."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import Any, Concatenate, Final, ParamSpec, Protocol, TypeVar

import attrs
import msgspec

from rendezvous.ledger.db.counters import RESTORED_FENCE
from rendezvous.ledger.db.reading import Reader, ReaderExtension
from rendezvous.ledger.models.admin_ops import AllowanceView
from rendezvous.ledger.money.allowances import allowance_of
from rendezvous.ledger.money.channels import ADOPTED, ChannelRow, padded
from rendezvous.ledger.money.gas import CAN_WAIT, OUTBOX_COLUMNS, read_gas_use
from rendezvous.ledger.money.journal import SENDER_BY_ADDRESS, sender_of
from rendezvous.ledger.money.ops import (
    Attempt,
    Backlog,
    Intent,
    IntentKind,
    IntentState,
    Plan,
    SaveAudit,
    Sender,
    Transaction,
    TxState,
)
from rendezvous.ledger.money.recovery.report import Report, build_report
from rendezvous.ledger.recovery import RecoveryState, load_state
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.read_only import read_only_transaction
from rendezvous.ledger.state.transaction import Transaction as LedgerTransaction
from swarm.eth.vouchers import EMPTY_TASKS_ROOT
from swarm.model import Address, Cid, TaskId, Wei
from swarm.wire import MAX_VOUCHER_TASKS

T = TypeVar("T")
P = ParamSpec("P")

#: Intents per query. This is more than all in-flight transactions can hold.
MAX_INTENTS: Final = 5_000
#: Transactions per intent query. Each holds at most 500 intents.
MAX_NONCES: Final = 10
#: Channels per page.
MAX_CHANNELS: Final = 1_000

_SIGNABLE: Final = f"""
    SELECT n, kind, key, sender, amount_wei, state, created_at, task, generation, payee, output, nonce, tries, delays,
        not_before, note, {OUTBOX_COLUMNS}
    FROM intents
    WHERE state = 'queued' AND sender = :sender AND n > :after AND (not_before IS NULL OR not_before <= :now)
        AND (slot <> 'settle' OR EXISTS (
            SELECT 1 FROM intents funding
            WHERE funding.slot = 'create' AND funding.key = intents.key AND funding.state = 'done'))
        AND NOT EXISTS (SELECT 1 FROM recovery WHERE is_read = 0)
"""  # noqa: S608 -- only constants are interpolated
_QUEUED: Final = f"{_SIGNABLE} ORDER BY n LIMIT :limit"
_URGENT: Final = f"{_SIGNABLE} AND NOT (kind = 'create' AND {CAN_WAIT}) ORDER BY n LIMIT :limit"
_OLDEST_DELAYED: Final = """
    SELECT created_at FROM intents WHERE state = 'queued' AND sender = :sender AND delays > 0 ORDER BY n LIMIT 1
"""
_REVERTS: Final = """
    SELECT count(*) AS reverts FROM transactions WHERE sender = :sender AND state = 'reverted' AND final_at >= :since
"""
_ALLOWANCES: Final = "SELECT owner, granted_wei, spent_wei, gas_wei FROM allowances"
_CHANNELS: Final = """
    SELECT payer, payee, accepted, owed_wei, tasks_root, target_wei, fundings, locked_wei, settled_wei, exit_at,
        covered, paid, seen_number
    FROM channels WHERE payer = :payer AND payee > :after AND (:unseen = 0 OR seen_number IS NULL)
    ORDER BY payee LIMIT :limit
"""


@attrs.frozen
class TransactionStatus:
    """A transaction's block and finality, as needed by the audit."""

    nonce: int
    final: bool
    mined_number: int | None


@attrs.frozen(kw_only=True)
class Sent:
    """A transaction summary for operators.

    Args:
        hash: The hash of the mined attempt, or else of the latest one.
        carries: The number of intents of each kind.
        amounts_wei: Their total amount. For a channel, that is the cumulative amount that it is brought to.
        payees: The accounts that are paid, or whose channels change.
    """

    nonce: int
    state: TxState
    signed_at: float
    final_at: float | None
    mined_number: int | None
    hash: str | None
    carries: dict[IntentKind, int]
    amounts_wei: dict[IntentKind, Wei] = attrs.Factory(dict)
    payees: tuple[Address, ...] = ()


@attrs.frozen(kw_only=True)
class VoucherTask:
    """A task that a voucher pays for."""

    task: TaskId
    generation: int
    result: Cid
    reward_wei: Wei


@attrs.frozen(kw_only=True)
class VoucherPage:
    """The next voucher to sign for a payee, with the tasks added since its current voucher.

    Args:
        since_wei: The amount before ``tasks``. It exceeds the current voucher's if a restore lost the tasks between.
        cumulative_wei: The new voucher's amount.
        tasks_root: The hash chain over all tasks that the new voucher pays for.
        since_root: The hash chain at ``since_wei``.
    """

    since_wei: Wei
    cumulative_wei: Wei
    tasks_root: bytes
    tasks: tuple[VoucherTask, ...]
    since_root: bytes = EMPTY_TASKS_ROOT


class MoneyReader(ReaderExtension):
    """Payment queries that run on a ``LedgerReader``'s database."""

    # ── outbox ────────────────────────────────────────────────────────────────────────────────────────────────────

    def sender(self, address: Address) -> Sender | None:
        """Return a key's sender row, or None if the key has never been used."""
        row = self._database.row(SENDER_BY_ADDRESS, address=address)
        return None if row is None else sender_of(row)

    def list_senders(self) -> list[Sender]:
        """Return the sender row of every key that this ledger has used."""
        rows = self._database.rows("SELECT address FROM senders")
        return [sender for row in rows if (sender := self.sender(row.address)) is not None]

    def backlog(self, sender: Address, *, now: float) -> Backlog | None:
        """Return a sender's outstanding work at ledger time ``now``, or None if the sender is unknown.

        A settlement is included only once its funding is final, and no intent while a restored ledger lags behind the
        chain. The queries do not share a snapshot, which is safe because subsequent writes are guarded.
        """
        sender_row = self.sender(sender)
        if sender_row is None:
            return None
        queued = self._database.rows(_QUEUED, sender=sender, now=now, after=0, limit=MAX_INTENTS)
        if len(queued) == MAX_INTENTS:  # fundings that can wait must not hide the other intents
            after = queued[-1].n
            queued = [*queued, *self._database.rows(_URGENT, sender=sender, now=now, after=after, limit=MAX_INTENTS)]
        parked = self._database.row(
            "SELECT count(*) AS intents FROM intents WHERE state = 'parked' AND sender = :sender", sender=sender
        )
        transactions = self._watched_transactions(sender)
        return Backlog(
            sender=sender_row,
            transactions=transactions,
            queued=tuple(map(_intent, queued)),
            parked=parked.intents,
            reverts=self._count_reverts(sender, transactions),
            gas_use=read_gas_use(self._database, sender, now=now),
            allowances={row.owner: allowance_of(*row) for row in self._database.rows(_ALLOWANCES)},
        )

    def _count_reverts(self, sender: Address, transactions: Sequence[Transaction]) -> int:
        """Return ``Backlog.reverts``. Reverted transactions have no index, so they are read only after a failure."""
        created = [row.created_at for row in self._database.rows(_OLDEST_DELAYED, sender=sender)]
        created += [intent.created_at for tx in transactions for intent in tx.intents if intent.delays]
        if not created:
            return 0
        return int(self._database.row(_REVERTS, sender=sender, since=min(created)).reverts)

    def _watched_transactions(self, sender: Address) -> tuple[Transaction, ...]:
        """Return the tracked transactions in nonce order, with their attempts and intents.

        Final transactions are only watched, so their payloads (tens of kilobytes each) and intents are not loaded.
        """
        sql = """
            SELECT nonce, state, CASE WHEN state <> 'final' THEN data END AS data, value_wei, draw_wei, gas, signed_at,
                signed_block, sent_at, mined_number, mined_hash, mined_tx
            FROM transactions
            WHERE sender = :sender AND state IN ('signed', 'sent', 'mined', 'foreign', 'final')
            ORDER BY nonce
        """
        transactions = self._database.rows(sql, sender=sender)
        if not transactions:
            return ()
        attempts: defaultdict[int, list[Attempt]] = defaultdict(list)
        sql = """
            SELECT attempts.nonce, number, hash, CASE WHEN state <> 'final' THEN raw END AS raw, max_fee_wei, tip_wei,
                CASE WHEN state <> 'final' THEN plan END AS plan, at
            FROM transactions
            JOIN attempts ON attempts.sender = transactions.sender AND attempts.nonce = transactions.nonce
            WHERE transactions.sender = :sender AND state IN ('signed', 'sent', 'mined', 'foreign', 'final')
            ORDER BY attempts.nonce, number
        """
        for row in self._database.rows(sql, sender=sender):
            attempts[row.nonce].append(
                Attempt(
                    number=row.number,
                    hash=row.hash,
                    raw=row.raw or b"",
                    max_fee_wei=int(row.max_fee_wei),
                    tip_wei=int(row.tip_wei),
                    plan=None if row.plan is None else msgspec.json.decode(row.plan, type=Plan),
                    signed_at=row.at,
                )
            )
        intents: defaultdict[int, list[Intent]] = defaultdict(list)
        sql = f"""
            SELECT n, kind, key, intents.sender, amount_wei, intents.state, created_at, task, generation, payee, output,
                intents.nonce, tries, delays, not_before, note, {OUTBOX_COLUMNS}
            FROM transactions
            JOIN intents ON intents.sender = transactions.sender AND intents.nonce = transactions.nonce
            WHERE transactions.sender = :sender AND transactions.state <> 'final'
                AND transactions.state IN ('signed', 'sent', 'mined', 'foreign', 'final')
            ORDER BY intents.nonce, n
        """  # noqa: S608 -- only constants are interpolated
        for row in self._database.rows(sql, sender=sender):
            intents[row.nonce].append(_intent(row))
        return tuple(
            Transaction(
                **{**_columns(row), "state": TxState(row.state), "data": row.data or b""},
                attempts=tuple(attempts[row.nonce]),
                intents=tuple(intents[row.nonce]),
            )
            for row in transactions
        )

    def sent(self, sender: Address, *, before: int, limit: int) -> list[Sent]:
        """Return a page of transactions with nonces below ``before``, newest first."""
        sql = """
            SELECT nonce, state, signed_at, final_at, mined_number, coalesce(mined_tx, (
                SELECT hash FROM attempts WHERE attempts.sender = transactions.sender
                    AND attempts.nonce = transactions.nonce ORDER BY number DESC LIMIT 1)) AS hash
            FROM transactions WHERE sender = :sender AND nonce < :before ORDER BY nonce DESC LIMIT :limit
        """
        rows = self._database.rows(sql, sender=sender, before=before, limit=limit)
        counts: defaultdict[int, Counter[IntentKind]] = defaultdict(Counter)
        amounts: defaultdict[int, Counter[IntentKind]] = defaultdict(Counter)
        payees: defaultdict[int, set[Address]] = defaultdict(set)
        sql = """
            SELECT nonce, kind, payee, amount_wei, count(*) AS intents FROM intents
            WHERE sender = :sender AND nonce IN (SELECT value FROM json_each(:nonces))
            GROUP BY nonce, kind, payee, amount_wei
        """
        for row in self._database.rows(sql, sender=sender, nonces=[row.nonce for row in rows]):
            kind = IntentKind(row.kind)
            counts[row.nonce][kind] += row.intents
            amounts[row.nonce][kind] += int(row.amount_wei) * row.intents
            if row.payee is not None and kind is not IntentKind.FAIL:  # a refund names the worker, but pays the payer
                payees[row.nonce].add(row.payee)
        return [
            Sent(
                **{**row._asdict(), "state": TxState(row.state)},
                carries=dict(counts[row.nonce]),
                amounts_wei=dict(amounts[row.nonce]),
                payees=tuple(sorted(payees[row.nonce])),
            )
            for row in rows
        ]

    # ── audit ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def intents(self, sender: Address, *, after: int = 0) -> list[Intent]:
        """Return a page of intents with numbers above ``after``, oldest first."""
        sql = """
            SELECT n, kind, key, sender, amount_wei, state, created_at, task, generation, payee, output, nonce, tries,
                delays, not_before, note
            FROM intents WHERE sender = :sender AND n > :after ORDER BY n LIMIT :limit
        """
        rows = self._database.rows(sql, sender=sender, after=after, limit=MAX_INTENTS)
        return list(map(_intent, rows))

    def sent_transactions(self, sender: Address) -> dict[str, TransactionStatus]:
        """Return the transaction of every attempt signed with a key, by attempt hash."""
        sql = """
            SELECT hash, attempts.nonce, state IN ('final', 'buried') AS final, mined_number
            FROM attempts
            JOIN transactions ON transactions.sender = attempts.sender AND transactions.nonce = attempts.nonce
            WHERE attempts.sender = :sender
        """
        rows = self._database.rows(sql, sender=sender)
        return {row.hash: TransactionStatus(row.nonce, bool(row.final), row.mined_number) for row in rows}

    def carried_intents(self, sender: Address, nonces: Sequence[int]) -> list[Intent]:
        """Return the intents of up to ``MAX_NONCES`` transactions."""
        sql = """
            SELECT n, kind, key, sender, amount_wei, state, created_at, task, generation, payee, output, nonce, tries,
                delays, not_before, note
            FROM intents WHERE sender = :sender AND nonce IN (SELECT value FROM json_each(:nonces))
        """
        rows = self._database.rows(sql, sender=sender, nonces=list(nonces[:MAX_NONCES]))
        return list(map(_intent, rows))

    def unconfirmed_intents(self, sender: Address, *, after: int) -> list[Intent]:
        """Return a page of task intents that have no transaction, or whose transaction is not final."""
        sql = """
            SELECT n, kind, key, sender, amount_wei, state, created_at, task, generation, payee, output, nonce, tries,
                delays, not_before, note, done_at
            FROM intents
            WHERE n > :after AND sender = :sender AND (nonce IS NULL OR state = 'signed')
                AND kind IN ('create', 'complete', 'fail')
            ORDER BY n LIMIT :limit
        """
        return list(map(_intent, self._database.rows(sql, sender=sender, after=after, limit=MAX_INTENTS)))

    def audit_checkpoint(self, sender: Address) -> SaveAudit | None:
        """Return the last checkpoint of a sender's audit."""
        row = self._database.row(
            "SELECT sender, number, hash, totals FROM audits WHERE sender = :sender", sender=sender
        )
        return None if row is None else SaveAudit(**row._asdict())

    # ── channels and their vouchers ───────────────────────────────────────────────────────────────────────────────

    def channel(self, payer: Address, payee: Address) -> ChannelRow | None:
        """Return a channel, or None if nothing has been earned on it."""
        sql = """
            SELECT payer, payee, accepted, owed_wei, tasks_root, target_wei, fundings, locked_wei, settled_wei, exit_at,
                covered, paid, seen_number
            FROM channels WHERE payer = :payer AND payee = :payee
        """
        row = self._database.row(sql, payer=payer, payee=payee)
        return None if row is None else ChannelRow.of(row)

    def channels(self, payer: Address, *, after: Address = "", unseen: bool = False) -> list[ChannelRow]:
        """Return a page of channels, ordered by payee.

        With ``unseen``, only those awaiting a refresh from the chain.
        """
        rows = self._database.rows(_CHANNELS, payer=payer, after=after, unseen=int(unseen), limit=MAX_CHANNELS)
        return list(map(ChannelRow.of, rows))

    def all_channels(self, payer: Address) -> list[ChannelRow]:
        """Return all of a payer's channels, ordered by payee."""
        rows: list[ChannelRow] = []
        while page := self.channels(payer, after=rows[-1].payee if rows else ""):
            rows += page
        return rows

    def count_tasks(self, payer: Address) -> dict[Address, int]:
        """Count each payee's rewarded tasks. An adopted voucher stands for the tasks that are known to be in it."""
        sql = """
            SELECT payee, accepted
                - (SELECT count(*) FROM vouchers WHERE generation = :adopted
                    AND vouchers.payer = channels.payer AND vouchers.payee = channels.payee)
                + (SELECT count(*) FROM recovered_payments AS paid
                    WHERE paid.payee = channels.payee AND voucher IS NOT NULL) AS tasks
            FROM channels WHERE payer = :payer
        """
        return {row.payee: row.tasks for row in self._database.rows(sql, payer=payer, adopted=ADOPTED)}

    def count_uncovered(self, payer: Address) -> dict[Address, int]:
        """Count each payee's accepted tasks that final collateral does not cover, omitting payees with none."""
        sql = """
            SELECT payee, accepted - covered AS tasks FROM channels WHERE payer = :payer AND covered < accepted
            ORDER BY payee
        """
        return dict(self._database.rows(sql, payer=payer))

    def has_paid_tasks_without_sender(self, *, before: float) -> bool:
        """Return True if the ledger has never used a key, although it had paid tasks before a given time."""
        sql = """
            SELECT 1 FROM tasks
            WHERE NOT EXISTS (SELECT 1 FROM senders) AND reward_wei <> '0' AND created_at < :before LIMIT 1
        """
        return bool(self._database.rows(sql, before=before))

    def count_channels(self, payer: Address) -> int:
        (row,) = self._database.rows("SELECT count(*) AS channels FROM channels WHERE payer = :payer", payer=payer)
        return int(row.channels)

    def is_owed(self, payer: Address, payee: Address) -> bool:
        """Return True if a payee has earnings, or a reward that awaits confirmation or recovery."""
        sql = """
            SELECT task FROM held_payments WHERE payee = :payee
            UNION ALL SELECT task FROM recovered_payments WHERE payee = :payee LIMIT 1
        """
        return self.channel(payer, payee) is not None or bool(self._database.rows(sql, payee=payee))

    def vouchers_since(self, payer: Address, payee: Address, *, since_wei: Wei) -> VoucherPage | None:
        """Return the next voucher for a payee that holds one for ``since_wei``, or None if it is up to date.

        The amount never exceeds what on-chain funds cover.
        """
        channel = self.channel(payer, payee)
        if channel is None or not channel.covered or since_wei >= channel.owed_wei:
            return None
        sql = """
            SELECT task, generation, result, reward_wei, cumulative_wei, tasks_root FROM vouchers
            WHERE payer = :payer AND payee = :payee AND cumulative_wei >= :since AND cumulative_wei <= :covered
            ORDER BY cumulative_wei LIMIT :limit
        """
        amounts = {"since": padded(since_wei), "covered": padded(channel.held_wei)}
        rows = self._database.rows(sql, payer=payer, payee=payee, limit=MAX_VOUCHER_TASKS + 1, **amounts)
        # The tasks behind an adopted voucher are unknown, so a page starts after such vouchers, or ends before one.
        start = (0, EMPTY_TASKS_ROOT)
        while rows and (rows[0].generation == ADOPTED or start[0] < since_wei):
            start = (int(rows[0].cumulative_wei), bytes(rows.pop(0).tasks_root))
        rows = list(takewhile(lambda row: row.generation != ADOPTED, rows[:MAX_VOUCHER_TASKS]))
        cumulative_wei, tasks_root = (int(rows[-1].cumulative_wei), rows[-1].tasks_root) if rows else start
        if cumulative_wei <= since_wei:
            return None
        return VoucherPage(
            since_wei=start[0],
            since_root=start[1],
            cumulative_wei=cumulative_wei,
            tasks_root=tasks_root,
            tasks=tuple(
                VoucherTask(task=row.task, generation=row.generation, result=row.result, reward_wei=int(row.reward_wei))
                for row in rows
            ),
        )

    # ── recovery ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _begin_reading(self, now: float) -> LedgerTransaction:
        return read_only_transaction(self._database, settings=LedgerSettings(), now=now)

    def recovery_state(self) -> RecoveryState | None:
        """Return the state of the latest recovery, or None if the ledger was never restored."""
        return load_state(self._begin_reading(0.0))

    def recovery_report(self, *, now: float) -> Report | None:
        """Describe the latest recovery at ledger time ``now``, if there was one."""
        return build_report(self._begin_reading(now))

    def is_restore_pending(self) -> bool:
        """Return True if the ledger was restored, and no transaction has begun the recovery yet."""
        return self._begin_reading(0.0).counter(RESTORED_FENCE) > 0

    # ── allowances ────────────────────────────────────────────────────────────────────────────────────────────────

    def allowance(self, owner: str) -> AllowanceView:
        """Return a requester's allowance, which is zero by default."""
        row = self._database.row(f"{_ALLOWANCES} WHERE owner = :owner", owner=owner)
        if row is None:
            return AllowanceView(owner=owner, granted_wei=0, spent_wei=0)
        return allowance_of(*row)


class _Ledger(Protocol):
    """The part of ``Ledger`` that runs queries. The ledger loads this module, so it cannot be imported here."""

    async def read(self, query: Callable[[Reader], T]) -> T: ...


async def read_money(
    ledger: _Ledger, query: Callable[Concatenate[MoneyReader, P], T], *args: P.args, **kwargs: P.kwargs
) -> T:
    """Run a ``MoneyReader`` method in one of the ledger's reader threads."""
    return await ledger.read(lambda reader: query(MoneyReader(reader), *args, **kwargs))


def _columns(row: Any) -> dict[str, Any]:
    """Convert a row to a dict, parsing the wei columns, which are stored as text."""
    return {name: int(value) if name.endswith("_wei") else value for name, value in row._asdict().items()}


def _intent(row: Any) -> Intent:
    return Intent(**{**_columns(row), "kind": IntentKind(row.kind), "state": IntentState(row.state)})


# ── queries on the caller's own connection, run through ``select`` ────────────────────────────────────────────────
