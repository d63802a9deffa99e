"""What can be read of the ledger's money: what a sender has to do, what an audit compares, and what is owed to whom."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec, TypeVar

import attrs
import sqlalchemy as sa

from rendezvous.ledger.models.admin_ops import AllowanceView
from rendezvous.ledger.reader import LedgerReader
from rendezvous.money.channels import ADOPTED, ChannelRow, padded
from rendezvous.money.journal import SENDER_BY_ADDRESS, sender_of
from rendezvous.money.ops import Attempt, Book, Intent, IntentKind, IntentState, Sender, Transaction, TxState
from swarm.model import Address, Cid, TaskId, Wei
from swarm.wire import MAX_VOUCHER_TASKS

if TYPE_CHECKING:
    from rendezvous.ledger.ledger import Ledger

T = TypeVar("T")
P = ParamSpec("P")

#: How many intents are read at once: more than fit into the transactions that may be under way.
INTENTS_MOST: Final = 5_000
#: Transactions whose intents are read at once: each has 500 at most.
NONCES_MOST: Final = 10
#: Channels of one page.
CHANNELS_MOST: Final = 1_000

_CHANNELS: Final = """
    SELECT payer, payee, accepted, owed_wei, tasks_root, target_wei, fundings, locked_wei, settled_wei, exit_at,
        covered, paid, seen_number
    FROM channels WHERE payer = :payer AND payee > :after AND (:unseen = 0 OR seen_number IS NULL)
    ORDER BY payee LIMIT :most
"""


@attrs.frozen
class Walked:
    """A transaction as an audit sees it: where it is, and whether all that it carries is held to be true."""

    nonce: int
    final: bool
    mined_number: int | None


@attrs.frozen(kw_only=True)
class Sent:
    """A transaction as an operator looks it up.

    Args:
        hash: of the attempt that was mined, else of the last.
        carries: how many intents of each kind.
    """

    nonce: int
    state: TxState
    signed_at: float
    final_at: float | None
    mined_number: int | None
    hash: str | None
    carries: dict[IntentKind, int]


@attrs.frozen(kw_only=True)
class VoucherTask:
    """A task that a voucher pays for."""

    task: TaskId
    generation: int
    result: Cid
    reward_wei: Wei


@attrs.frozen(kw_only=True)
class VoucherPage:
    """What is to be signed for a payee, and every task since the voucher that it has.

    Args:
        since_wei: what that voucher was of; 0 where it has none, or one that this ledger doesn't know.
        cumulative_wei: what this one is of.
        tasks_root: the hash chain over all tasks up to it.
    """

    since_wei: Wei
    cumulative_wei: Wei
    tasks_root: bytes
    tasks: tuple[VoucherTask, ...]


class MoneyReader:
    """Reads of a ledger's money.

    Args:
        reader: what reads the rest of it.
    """

    def __init__(self, reader: LedgerReader) -> None:
        self._database: Final = reader._database

    # ── the pay desk ──────────────────────────────────────────────────────────────────────────────────────────────

    def sender(self, address: Address) -> Sender | None:
        """Who may sign with a key, and from which nonce on; None where it was never used."""
        row = self._database.row(SENDER_BY_ADDRESS, address=address)
        return None if row is None else sender_of(row)

    def book(self, sender: Address, *, now: float) -> Book | None:
        """All that a sender has to do now (ledger seconds); None where there is no such sender.

        A settling intent is shown once its funding is final. What is read in several steps may be of several moments:
        the writes that follow are guarded.
        """
        who = self.sender(sender)
        if who is None:
            return None
        sql = """
            SELECT n, kind, key, sender, amount_wei, state, created_at, task, generation, payee, output, nonce, tries,
                delays, not_before, note
            FROM intents
            WHERE state = 'queued' AND sender = :sender AND (not_before IS NULL OR not_before <= :now)
                AND (slot <> 'settle' OR EXISTS (
                    SELECT 1 FROM intents funding
                    WHERE funding.slot = 'create' AND funding.key = intents.key AND funding.state = 'done'))
            ORDER BY n LIMIT :most
        """
        queued = self._database.rows(sql, sender=sender, now=now, most=INTENTS_MOST)
        parked = self._database.row(
            "SELECT count(*) AS intents FROM intents WHERE state = 'parked' AND sender = :sender", sender=sender
        )
        return Book(
            sender=who,
            transactions=self._watched_transactions(sender),
            queued=tuple(map(_intent, queued)),
            parked=parked.intents,
        )

    def _watched_transactions(self, sender: Address) -> tuple[Transaction, ...]:
        """The transactions that aren't over, by nonce, each with what was signed for it and what it carries.

        What is final is only looked at: its bytes, some ten kilobytes each, and its intents stay in the database.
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
            SELECT attempts.nonce, number, hash, CASE WHEN state <> 'final' THEN raw END AS raw, max_fee_wei, tip_wei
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
                )
            )
        intents: defaultdict[int, list[Intent]] = defaultdict(list)
        sql = """
            SELECT n, kind, key, intents.sender, amount_wei, intents.state, created_at, task, generation, payee, output,
                intents.nonce, tries, delays, not_before, note
            FROM transactions
            JOIN intents ON intents.sender = transactions.sender AND intents.nonce = transactions.nonce
            WHERE transactions.sender = :sender AND transactions.state <> 'final'
                AND transactions.state IN ('signed', 'sent', 'mined', 'foreign', 'final')
            ORDER BY intents.nonce, n
        """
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
        """A page of a sender's transactions, newest first, before one of them (its nonce)."""
        sql = """
            SELECT nonce, state, signed_at, final_at, mined_number, coalesce(mined_tx, (
                SELECT hash FROM attempts WHERE attempts.sender = transactions.sender
                    AND attempts.nonce = transactions.nonce ORDER BY number DESC LIMIT 1)) AS hash
            FROM transactions WHERE sender = :sender AND nonce < :before ORDER BY nonce DESC LIMIT :most
        """
        found = self._database.rows(sql, sender=sender, before=before, most=limit)
        carried: defaultdict[int, dict[IntentKind, int]] = defaultdict(dict)
        sql = """
            SELECT nonce, kind, count(*) AS intents FROM intents
            WHERE sender = :sender AND nonce IN (SELECT value FROM json_each(:nonces))
            GROUP BY nonce, kind
        """
        for row in self._database.rows(sql, sender=sender, nonces=[row.nonce for row in found]):
            carried[row.nonce][IntentKind(row.kind)] = row.intents
        return [Sent(**{**row._asdict(), "state": TxState(row.state)}, carries=carried[row.nonce]) for row in found]

    # ── the audit ─────────────────────────────────────────────────────────────────────────────────────────────────

    def intents(self, sender: Address, *, after: int = 0) -> list[Intent]:
        """A page of a sender's intents, oldest first, after one of them (its ``n``)."""
        sql = """
            SELECT n, kind, key, sender, amount_wei, state, created_at, task, generation, payee, output, nonce, tries,
                delays, not_before, note
            FROM intents WHERE sender = :sender AND n > :after ORDER BY n LIMIT :most
        """
        found = self._database.rows(sql, sender=sender, after=after, most=INTENTS_MOST)
        return list(map(_intent, found))

    def sent_transactions(self, sender: Address) -> dict[str, Walked]:
        """All that was ever signed with a key, by the hash that it was stored with."""
        sql = """
            SELECT hash, attempts.nonce, state IN ('final', 'buried') AS final, mined_number
            FROM attempts
            JOIN transactions ON transactions.sender = attempts.sender AND transactions.nonce = attempts.nonce
            WHERE attempts.sender = :sender
        """
        found = self._database.rows(sql, sender=sender)
        return {row.hash: Walked(row.nonce, bool(row.final), row.mined_number) for row in found}

    def carried_intents(self, sender: Address, nonces: Sequence[int]) -> list[Intent]:
        """What a few transactions carry: ``NONCES_MOST`` of them at most."""
        sql = """
            SELECT n, kind, key, sender, amount_wei, state, created_at, task, generation, payee, output, nonce, tries,
                delays, not_before, note
            FROM intents WHERE sender = :sender AND nonce IN (SELECT value FROM json_each(:nonces))
        """
        found = self._database.rows(sql, sender=sender, nonces=list(nonces[:NONCES_MOST]))
        return list(map(_intent, found))

    def silent_intents(self, sender: Address, *, after: int) -> list[Intent]:
        """A page of the intents about tasks, after one of them, that no mined transaction of this ledger's carries."""
        sql = """
            SELECT n, kind, key, sender, amount_wei, state, created_at, task, generation, payee, output, nonce, tries,
                delays, not_before, note
            FROM intents
            WHERE n > :after AND sender = :sender AND (nonce IS NULL OR state = 'signed') AND task IS NOT NULL
            ORDER BY n LIMIT :most
        """
        return list(map(_intent, self._database.rows(sql, sender=sender, after=after, most=INTENTS_MOST)))

    # ── channels and their vouchers ───────────────────────────────────────────────────────────────────────────────

    def channel(self, payer: Address, payee: Address) -> ChannelRow | None:
        """How a channel stands; None where nothing was ever earned on it."""
        sql = """
            SELECT payer, payee, accepted, owed_wei, tasks_root, target_wei, fundings, locked_wei, settled_wei, exit_at,
                covered, paid, seen_number
            FROM channels WHERE payer = :payer AND payee = :payee
        """
        row = self._database.row(sql, payer=payer, payee=payee)
        return None if row is None else ChannelRow.of(row)

    def channels(self, payer: Address, *, after: Address = "", unseen: bool = False) -> list[ChannelRow]:
        """A page of a payer's channels, by payee, after one of them; all, or those never looked up on the chain."""
        found = self._database.rows(_CHANNELS, payer=payer, after=after, unseen=int(unseen), most=CHANNELS_MOST)
        return list(map(ChannelRow.of, found))

    def all_channels(self, payer: Address) -> list[ChannelRow]:
        """Every channel of a payer, by payee."""
        found: list[ChannelRow] = []
        while page := self.channels(payer, after=found[-1].payee if found else ""):
            found += page
        return found

    def has_channels(self, payer: Address) -> bool:
        """Whether anything was ever earned on a payer's channels."""
        return bool(self._database.rows("SELECT payee FROM channels WHERE payer = :payer LIMIT 1", payer=payer))

    def is_owed(self, payer: Address, payee: Address) -> bool:
        """Whether a payee ever earned anything, or will once a second worker has seen a page that it fetched."""
        sql = """
            SELECT n FROM workers JOIN first_results ON first_results.worker = workers.n
            WHERE coalesce(payout, address) = :payee AND result IS NOT NULL LIMIT 1
        """
        return self.channel(payer, payee) is not None or bool(self._database.rows(sql, payee=payee))

    def vouchers_since(self, payer: Address, payee: Address, *, since_wei: Wei) -> VoucherPage | None:
        """What is to be signed for a payee that has a voucher of ``since_wei``; None where it has all that is covered.

        It is never above what the chain's money covers.
        """
        channel = self.channel(payer, payee)
        if channel is None or not channel.covered or since_wei >= channel.owed_wei:
            return None
        since = self._database.row(
            "SELECT n FROM vouchers WHERE payer = :payer AND payee = :payee AND cumulative_wei = :since",
            payer=payer,
            payee=payee,
            since=padded(since_wei),
        )
        after = 0 if since is None else since.n
        if after >= channel.covered:
            return None
        sql = """
            SELECT task, generation, result, reward_wei, cumulative_wei, tasks_root FROM vouchers
            WHERE payer = :payer AND payee = :payee AND n > :after AND n <= :up_to ORDER BY n
        """
        found = self._database.rows(
            sql, payer=payer, payee=payee, after=after, up_to=min(channel.covered, after + MAX_VOUCHER_TASKS)
        )
        if any(row.generation == ADOPTED for row in found):
            return None  # the tasks between are lost with the ledger that knew them: only who has that voucher goes on
        return VoucherPage(
            since_wei=0 if since is None else since_wei,
            cumulative_wei=int(found[-1].cumulative_wei),
            tasks_root=found[-1].tasks_root,
            tasks=tuple(
                VoucherTask(task=row.task, generation=row.generation, result=row.result, reward_wei=int(row.reward_wei))
                for row in found
            ),
        )

    # ── allowances ────────────────────────────────────────────────────────────────────────────────────────────────

    def allowance(self, owner: str) -> AllowanceView:
        """What a requester may spend; nothing where the operator never said."""
        row = self._database.row("SELECT granted_wei, spent_wei FROM allowances WHERE owner = :owner", owner=owner)
        if row is None:
            return AllowanceView(owner=owner, granted_wei=0, spent_wei=0)
        return AllowanceView(owner=owner, **_columns(row))


async def read_money(
    ledger: Ledger, query: Callable[Concatenate[MoneyReader, P], T], *args: P.args, **kwargs: P.kwargs
) -> T:
    """Run a query of ``MoneyReader``, with its arguments, in a reader thread of the ledger's."""
    return await ledger.read(lambda reader: query(MoneyReader(reader), *args, **kwargs))


def _columns(row: Any) -> dict[str, Any]:
    """What a row says by name, its wei as numbers: no SQL integer holds them."""
    return {name: int(value) if name.endswith("_wei") else value for name, value in row._asdict().items()}


def _intent(row: Any) -> Intent:
    return Intent(**{**_columns(row), "kind": IntentKind(row.kind), "state": IntentState(row.state)})


# ── by a connection that the caller has; ``select`` runs a statement on it ────────────────────────────────────────

_Select = Callable[[sa.Executable], Sequence[Any]]


def read_sender(select: _Select, address: Address) -> Sender | None:
    """See ``MoneyReader.sender``."""
    return next(map(sender_of, select(sa.text(SENDER_BY_ADDRESS).bindparams(address=address))), None)


def read_channels(select: _Select, payer: Address, *, after: Address = "", unseen: bool = False) -> list[ChannelRow]:
    """See ``MoneyReader.channels``."""
    values = {"payer": payer, "after": after, "unseen": int(unseen), "most": CHANNELS_MOST}
    return list(map(ChannelRow.of, select(sa.text(_CHANNELS).bindparams(**values))))
