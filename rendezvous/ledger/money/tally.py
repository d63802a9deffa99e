"""Running totals of rewards, by job and by payee.

Summing a million payments takes seconds, and storing the sums would slow every write. A root therefore keeps them in
memory. Payment rows are numbered and never deleted, so each update reads only new rows and those that can still change.

A reward is added as pending once, when it is first seen, and is moved to the paid amounts when its intent is done. A
queued intent therefore needs no attention until it leaves the queue, which counting index entries reveals.
In the rare cases that change the past, a recovery or the reorg of a final block, everything is read again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import chain
from typing import Any, Final

import attrs

from rendezvous.ledger.db.reading import Reader, ReadingDatabase
from rendezvous.ledger.money.ops import IntentKind
from rendezvous.ledger.money.steps import STEPS
from swarm.model import Address, Wei

#: Unsettled intents are tracked in ranges of this many numbers. A range is skipped while all of them are queued.
RANGE_SIZE: Final = 1_000
#: Rows per query while catching up, which then takes a fraction of a second.
BATCH_SIZE: Final = 50_000
#: The most new rows that ``try_update`` reads. They take less than 0.1 s.
MAX_BACKLOG: Final = 10_000

#: A recovery rewrites old rows. It then also changes one of these values.
_RECOVERY: Final = """
    SELECT 'recovery' AS name, n, read_to, is_read FROM recovery
    UNION ALL SELECT state, count(*), count(voucher), count(delivery) FROM recovered_payments GROUP BY state ORDER BY 1
"""
_LAST_INTENT: Final = "SELECT coalesce(max(n), 0) AS n FROM intents"
_QUEUED: Final = """
    SELECT j.value AS start, (
        SELECT count(*) FROM intents WHERE state = 'queued' AND sender IN (SELECT address FROM senders)
            AND n >= j.value AND n < j.value + CAST(:size AS BIGINT) AND n <= :last) AS intents
    FROM json_each(:starts) AS j
"""
_UNREAD: Final = """
    (SELECT * FROM intents WHERE n IN (SELECT value FROM json_each(:known))
        UNION ALL SELECT * FROM intents WHERE n > :after AND n <= :up_to) AS reward
"""
#: The final transactions that are still watched for reorgs, and the same columns of any finished ones.
_FINAL: Final = """
    SELECT sender, nonce, mined_tx, final_at FROM transactions
    WHERE state IN ('signed', 'sent', 'mined', 'foreign', 'final') AND state = 'final'
"""
_FINISHED: Final = """
    SELECT sender, nonce, mined_tx, final_at FROM transactions WHERE state IN ('final', 'buried')
        AND sender IN (SELECT address FROM senders) AND nonce IN (SELECT value FROM json_each(:nonces))
"""
#: An intent is settled only if its reorg would be noticed, so its transaction must be buried or listed in ``:final``.
_UNSETTLED: Final = f"""
    SELECT n, kind FROM {_UNREAD}
    WHERE state NOT IN ('done', 'void') OR (sender, nonce) IN (
        SELECT sender, nonce FROM transactions WHERE state IN ('signed', 'sent', 'mined', 'foreign', 'final')
            AND NOT mined_tx IN (SELECT value FROM json_each(:final)))
"""  # noqa: S608 -- only constants are interpolated
#: A late result turns a queued refund into a payment.
_PAID_INSTEAD: Final = "SELECT n FROM intents WHERE n IN (SELECT value FROM json_each(:refunds)) AND kind = 'complete'"
_JOB: Final = """
    coalesce(
        (SELECT job FROM tasks WHERE id = reward.task), (SELECT min(job) FROM archive WHERE id = reward.task),
        (SELECT min(jobs.n) FROM recovered_payments JOIN jobs ON jobs.id = job WHERE task = reward.task))
"""
#: PostgreSQL hashes this form of a list, but rejects an empty one.
_IS_INCLUDED: Final = "n NOT IN (SELECT j.value FROM json_each(:excluded) AS j)"
_IS_REWARD: Final = f"kind = 'complete' AND state <> 'void' AND {_IS_INCLUDED}"
_COSTS: Final = f"""
    SELECT {_JOB} AS job, amount_wei AS reward_wei, count(*) AS rewards FROM {_UNREAD} WHERE {_IS_REWARD} GROUP BY 1, 2
"""  # noqa: S608 -- only constants are interpolated
_REWARDS: Final = f"""
    SELECT sender, payee, amount_wei, count(*) AS rewards FROM {_UNREAD} WHERE {_IS_REWARD} GROUP BY 1, 2, 3
"""  # noqa: S608 -- only constants are interpolated
_DONE: Final = f"""
    SELECT sender, kind, payee, amount_wei, {_JOB} AS job, count(*) AS intents FROM {_UNREAD}
    WHERE kind IN ('create', 'complete', 'fail') AND state = 'done' AND {_IS_INCLUDED} GROUP BY 1, 2, 3, 4, 5
"""  # noqa: S608 -- only constants are interpolated
_VOUCHER_COUNT: Final = "SELECT coalesce(sum(accepted), 0) AS n FROM channels"
_CHANNELS: Final = "SELECT payer, payee, accepted, covered, paid, owed_wei, settled_wei, locked_wei FROM channels"
#: A voucher of generation 0 was adopted after a restore. Its rewards are among the recovered payments.
_VOUCHERS: Final = f"""
    SELECT {_JOB} AS job, reward_wei, count(*) AS rewards FROM vouchers AS reward
    WHERE payer = :payer AND payee = :payee AND n > :after AND n <= :last AND generation <> 0 GROUP BY 1, 2
"""  # noqa: S608 -- only constants are interpolated
_RECOVERED_VOUCHERS: Final = """
    SELECT jobs.n AS job, payee, reward_wei, count(*) AS rewards
    FROM recovered_payments LEFT JOIN jobs ON jobs.id = job WHERE voucher IS NOT NULL GROUP BY 1, 2, 3
"""
_RECOVERED_IN_RANGE: Final = """
    SELECT jobs.n AS job, count(*) AS rewards FROM recovered_payments JOIN jobs ON jobs.id = job
    WHERE payee = :payee AND voucher > :after AND voucher <= :last GROUP BY 1
"""
_FEES: Final = """
    SELECT nonce, state, fee_wei FROM transactions
    WHERE sender = :payer AND nonce > :after AND mined_number IS NOT NULL ORDER BY nonce DESC
"""

#: A quantity, and the job number or address that it belongs to.
_Key = tuple[str, int | Address | None]


@attrs.frozen(kw_only=True)
class Sums:
    """The totals at the time of an update, by quantity and subject.

    A job number has ``cost_wei``, ``job_rewards``, and the counts ``on_chain``, ``paid`` and ``refunded``. A payee has
    ``paid_wei``, ``pending_wei`` and ``payee_rewards``. A payer has the fields of ``totals.Totals``.
    """

    _amounts: Counter[_Key]

    def get(self, quantity: str, subject: int | Address) -> int:
        return self._amounts[quantity, subject]


@attrs.define
class Tally:
    """The sums of the rows that can no longer change, and how far they have been read. It is not thread-safe."""

    _range_size: int = RANGE_SIZE
    _batch_size: int = BATCH_SIZE
    _recovery: list[Any] | None = None
    _settled: Counter[_Key] = attrs.Factory(Counter)
    _last_intent: int = 0
    #: The numbers of the unsettled intents, by the start of their range.
    _ranges: dict[int, list[int]] = attrs.Factory(dict)
    #: Those of them that are refunds.
    _refunds: set[int] = attrs.Factory(set)
    _final: set[Any] = attrs.Factory(set)
    _last_vouchers: Counter[tuple[Address, Address]] = attrs.Factory(Counter)
    _last_nonces: dict[Address, int] = attrs.Factory(dict)
    #: The last voucher that is counted as ``on_chain`` or ``paid``, by step, payer and payee.
    _last_in_step: Counter[tuple[str, Address, Address]] = attrs.Factory(Counter)

    def update(self, reader: Reader) -> Sums:
        """Read the ledger's changes, and return the totals."""
        while self.catch_up(reader):
            pass
        return self._read_changes(reader._database)

    def try_update(self, reader: Reader) -> Sums | None:
        """Like ``update``, but return None if there are too many rows to read quickly."""
        database = reader._database
        intents = self._check_history(database) - self._last_intent
        vouchers = database.row(_VOUCHER_COUNT).n - self._last_vouchers.total()
        return None if intents + vouchers > MAX_BACKLOG else self._read_changes(database)

    def catch_up(self, reader: Reader) -> bool:
        """Read a batch of intents if there are many new ones, and return whether that made progress."""
        last = self._check_history(reader._database)
        if last > (start := self._last_intent) + self._batch_size:
            self._add_intents(reader._database, up_to=start + self._batch_size, starts=[])
        return self._last_intent > start

    def _check_history(self, database: ReadingDatabase) -> int:
        """Start again if counted rows have changed. Return the number of the last intent."""
        recovery, last = database.rows(_RECOVERY), int(database.row(_LAST_INTENT).n)
        final = set(database.rows(_FINAL))
        is_reorged = not self._final.issubset(database.rows(_FINISHED, nonces=[row.nonce for row in self._final]))
        if is_reorged or recovery != self._recovery or last < self._last_intent:
            self._restart(database, recovery)
        self._final = final
        return last

    def _read_changes(self, database: ReadingDatabase) -> Sums:
        unsettled: Counter[_Key] = Counter()
        last = max(self._last_intent, database.row(_LAST_INTENT).n)
        self._add_intents(database, up_to=last, starts=self._find_changed_ranges(database))
        self._add_channels(database, unsettled)
        self._add_fees(database, unsettled)
        amounts = self._settled.copy()
        amounts.update(unsettled)
        return Sums(amounts=amounts)

    def _restart(self, database: ReadingDatabase, recovery: list[Any]) -> None:
        settled: Counter[_Key] = Counter()
        for row in database.rows(_RECOVERED_VOUCHERS):
            _add(settled, _list_voucher(row, row.payee))
        self._recovery, self._settled = recovery, settled
        self._last_intent, self._ranges, self._refunds = 0, {}, set()
        self._last_vouchers, self._last_nonces = Counter(), {}
        self._last_in_step = Counter()

    def _find_changed_ranges(self, database: ReadingDatabase) -> list[int]:
        """Return the starts of the ranges that have an unsettled intent outside the queue."""
        if not self._ranges:  # PostgreSQL cannot infer the type of an empty list
            return []
        rows = database.rows(_QUEUED, starts=list(self._ranges), size=self._range_size, last=self._last_intent)
        return [start for start, queued in rows if queued != len(self._ranges[start])]

    def _add_intents(self, database: ReadingDatabase, *, up_to: int, starts: list[int]) -> None:
        """Read the new intents, and the unsettled ones of some ranges.

        The queries do not share a snapshot, so the first one decides which intents are settled and which are refunds.
        """
        known = list(chain.from_iterable(self._ranges[start] for start in starts))
        new = {"after": self._last_intent, "up_to": up_to}
        kinds = dict(database.rows(_UNSETTLED, known=known, final=[row.mined_tx for row in self._final], **new))
        refunds = {n for n, kind in kinds.items() if kind == IntentKind.FAIL}
        paid_instead = [row.n for row in database.rows(_PAID_INSTEAD, refunds=sorted(self._refunds))]
        accepted = {"known": paid_instead, "excluded": [0, *refunds - self._refunds], **new}
        costs, rewards = database.rows(_COSTS, **accepted), database.rows(_REWARDS, **accepted)
        done = database.rows(_DONE, known=known, excluded=[0, *kinds], **new)

        for rows, list_amounts in ((costs, _list_cost), (rewards, _list_reward), (done, _list_done)):
            for row in rows:
                _add(self._settled, list_amounts(row))
        for start in starts:
            del self._ranges[start]
        for n in kinds:
            self._ranges.setdefault(n - n % self._range_size, []).append(n)
        self._refunds = self._refunds.difference(known).union(refunds).difference(paid_instead)
        self._last_intent = up_to

    def _add_channels(self, database: ReadingDatabase, unsettled: Counter[_Key]) -> None:
        for payer, payee, last, covered, paid, owed_wei, settled_wei, locked_wei in database.rows(_CHANNELS):
            for after in range(self._last_vouchers[payer, payee], last, self._batch_size):
                up_to = min(last, after + self._batch_size)
                for row in database.rows(_VOUCHERS, payer=payer, payee=payee, after=after, last=up_to):
                    _add(self._settled, _list_voucher(row, payee))
                self._last_vouchers[payer, payee] = up_to
            self._count_step(database, "on_chain", payer, payee, last=covered)
            self._count_step(database, "paid", payer, payee, last=paid)
            paid_wei = int(settled_wei)
            _add(unsettled, _list_payment(payer, payee, paid_wei, max(0, int(owed_wei) - paid_wei)))
            unsettled["reserved_wei", payer] += int(locked_wei)

    def _count_step(self, database: ReadingDatabase, step: str, payer: Address, payee: Address, *, last: int) -> None:
        """Count a channel's vouchers up to ``last`` for their jobs. That number falls if collateral is withdrawn."""
        while (counted := self._last_in_step[step, payer, payee]) != last:
            sign = 1 if last > counted else -1
            reached = counted + sign * min(abs(last - counted), self._batch_size)
            span = {"payee": payee, "after": min(counted, reached), "last": max(counted, reached)}
            for row in chain(database.rows(_VOUCHERS, payer=payer, **span), database.rows(_RECOVERED_IN_RANGE, **span)):
                self._settled[step, row.job] += sign * row.rewards
            self._last_in_step[step, payer, payee] = reached

    def _add_fees(self, database: ReadingDatabase, unsettled: Counter[_Key]) -> None:
        for (payer,) in database.rows("SELECT address FROM senders"):
            sums = unsettled
            for row in database.rows(_FEES, payer=payer, after=self._last_nonces.get(payer, -1)):
                if row.state == "buried" and sums is unsettled:  # all earlier transactions are at least as deep
                    sums, self._last_nonces[payer] = self._settled, row.nonce
                sums["unknown_fees" if row.fee_wei is None else "transactions", payer] += 1
                sums["gas_wei", payer] += int(row.fee_wei or 0)


def _add(sums: Counter[_Key], amounts: Iterator[tuple[_Key, int]]) -> None:
    for key, amount in amounts:
        sums[key] += amount


def _list_done(row: Any) -> Iterator[tuple[_Key, int]]:
    total_wei = int(row.amount_wei) * row.intents
    yield (STEPS[row.kind], row.job), row.intents
    yield ("reserved_wei", row.sender), total_wei if row.kind == IntentKind.CREATE else -total_wei
    if row.kind == IntentKind.COMPLETE:
        yield from _list_payment(row.sender, row.payee, total_wei, -total_wei)


def _list_reward(row: Any) -> Iterator[tuple[_Key, int]]:
    yield ("payee_rewards", row.payee), row.rewards
    yield from _list_payment(row.sender, row.payee, 0, int(row.amount_wei) * row.rewards)


def _list_cost(row: Any) -> Iterator[tuple[_Key, int]]:
    yield ("cost_wei", row.job), int(row.reward_wei) * row.rewards
    yield ("job_rewards", row.job), row.rewards


def _list_voucher(row: Any, payee: Address) -> Iterator[tuple[_Key, int]]:
    yield from _list_cost(row)
    yield ("payee_rewards", payee), row.rewards


def _list_payment(payer: Address, payee: Address, paid_wei: Wei, pending_wei: Wei) -> Iterator[tuple[_Key, int]]:
    yield ("paid_wei", payee), paid_wei
    yield ("pending_wei", payee), pending_wei
    yield ("spent_wei", payer), paid_wei
    yield ("owed_wei", payer), pending_wei
