"""Running totals of rewards, by job and by payee.

Summing a million payments takes seconds, and storing the sums would slow every write. A root therefore keeps them in
memory. Payment rows are numbered and never deleted, so each update reads only new rows and those that can still change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

import attrs

from rendezvous.ledger.db.reading import Reader, ReadingDatabase
from rendezvous.money.ops import IntentKind, IntentState
from swarm.model import Address, Wei

__all__: list[str] = []

#: The number of unsettled intents that are tracked individually. All intents after them are read again in each update.
MAX_UNSETTLED: Final = 20_000
#: Rows per query while catching up, which then takes a fraction of a second.
BATCH_SIZE: Final = 50_000

#: A recovery rewrites old rows. It then also changes one of these values.
_RECOVERY: Final = """
    SELECT 'recovery' AS name, n, read_to, is_read FROM recovery
    UNION ALL SELECT state, count(*), count(voucher), count(delivery) FROM recovered_payments GROUP BY state ORDER BY 1
"""
_LAST_INTENT: Final = "SELECT coalesce(max(n), 0) AS n FROM intents"
_UNREAD: Final = """
    (SELECT * FROM intents WHERE n IN (SELECT value FROM json_each(:known))
        UNION ALL SELECT * FROM intents WHERE n > :after AND n <= :up_to) AS reward
"""
_IS_FOR_TASK: Final = "kind IN ('create', 'complete', 'fail')"
_CAN_CHANGE: Final = "n > :last OR n IN (SELECT value FROM json_each(:unsettled)) AS can_change"
#: A finished intent can still be undone while its transaction is watched for reorgs.
_UNSETTLED: Final = f"""
    SELECT n FROM {_UNREAD}
    WHERE {_IS_FOR_TASK} AND (state NOT IN ('done', 'void') OR (sender, nonce) IN (
        SELECT sender, nonce FROM transactions WHERE state IN ('signed', 'sent', 'mined', 'foreign', 'final')))
    ORDER BY n LIMIT :limit
"""  # noqa: S608 -- only constants are interpolated
_JOB: Final = """
    coalesce(
        (SELECT job FROM tasks WHERE id = reward.task), (SELECT min(job) FROM archive WHERE id = reward.task),
        (SELECT min(jobs.n) FROM recovered_payments JOIN jobs ON jobs.id = job WHERE task = reward.task))
"""
_INTENTS: Final = f"""
    SELECT {_CAN_CHANGE}, sender, kind, state, payee, amount_wei, count(*) AS rewards FROM {_UNREAD}
    WHERE {_IS_FOR_TASK} AND state <> 'void' GROUP BY 1, 2, 3, 4, 5, 6
"""  # noqa: S608 -- only constants are interpolated
_COSTS: Final = f"""
    SELECT {_CAN_CHANGE}, {_JOB} AS job, amount_wei AS reward_wei, count(*) AS rewards FROM {_UNREAD}
    WHERE kind = 'complete' AND state <> 'void' GROUP BY 1, 2, 3
"""  # noqa: S608 -- only constants are interpolated
_CHANNELS: Final = "SELECT payer, payee, accepted, owed_wei, settled_wei, locked_wei FROM channels"
#: A voucher of generation 0 was adopted after a restore. Its rewards are among the recovered payments.
_VOUCHERS: Final = f"""
    SELECT {_JOB} AS job, reward_wei, count(*) AS rewards FROM vouchers AS reward
    WHERE payer = :payer AND payee = :payee AND n > :after AND n <= :last AND generation <> 0 GROUP BY 1, 2
"""  # noqa: S608 -- only constants are interpolated
_RECOVERED_VOUCHERS: Final = """
    SELECT jobs.n AS job, payee, reward_wei, count(*) AS rewards
    FROM recovered_payments LEFT JOIN jobs ON jobs.id = job WHERE voucher IS NOT NULL GROUP BY 1, 2, 3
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

    A job number has ``cost_wei`` and ``job_rewards``. A payee has ``paid_wei``, ``pending_wei`` and ``payee_rewards``.
    A payer has the fields of ``totals.Totals``.
    """

    _settled: Counter[_Key]
    _unsettled: Counter[_Key]

    def get(self, quantity: str, subject: int | Address) -> int:
        return self._settled[quantity, subject] + self._unsettled[quantity, subject]


@attrs.define
class Tally:
    """The sums of the rows that can no longer change, and how far they have been read. It is not thread-safe."""

    _max_unsettled: int = MAX_UNSETTLED
    _batch_size: int = BATCH_SIZE
    _recovery: list[Any] | None = None
    _settled: Counter[_Key] = attrs.Factory(Counter)
    _last_intent: int = 0
    _unsettled_intents: list[int] = attrs.Factory(list)
    _last_vouchers: Counter[tuple[Address, Address]] = attrs.Factory(Counter)
    _last_nonces: dict[Address, int] = attrs.Factory(dict)

    def update(self, reader: Reader) -> Sums:
        """Read the ledger's changes. The result is valid until the next update."""
        while self.catch_up(reader):
            pass
        database = reader._database
        unsettled: Counter[_Key] = Counter()
        self._add_intents(database, unsettled, up_to=max(self._last_intent, database.row(_LAST_INTENT).n))
        self._add_channels(database, unsettled)
        self._add_fees(database, unsettled)
        return Sums(settled=self._settled, unsettled=unsettled)

    def catch_up(self, reader: Reader) -> bool:
        """Read a batch of intents if there are many new ones, and return whether that made progress."""
        database = reader._database
        recovery, last = database.rows(_RECOVERY), database.row(_LAST_INTENT).n
        if recovery != self._recovery or last < self._last_intent:
            self._restart(database, recovery)
        if last > (start := self._last_intent) + self._batch_size:
            self._add_intents(database, Counter(), up_to=start + self._batch_size)
        return self._last_intent > start

    def _restart(self, database: ReadingDatabase, recovery: list[Any]) -> None:
        settled: Counter[_Key] = Counter()
        for row in database.rows(_RECOVERED_VOUCHERS):
            _add(settled, _list_voucher(row, row.payee))
        self._recovery, self._settled = recovery, settled
        self._last_intent, self._unsettled_intents = 0, []
        self._last_vouchers, self._last_nonces = Counter(), {}

    def _add_intents(self, database: ReadingDatabase, unsettled: Counter[_Key], *, up_to: int) -> None:
        unread = {"known": self._unsettled_intents, "after": self._last_intent, "up_to": up_to}
        numbers = [row.n for row in database.rows(_UNSETTLED, limit=self._max_unsettled, **unread)]
        last = up_to if len(numbers) < self._max_unsettled else max(self._last_intent, numbers[-1])
        intents, costs = (database.rows(sql, last=last, unsettled=numbers, **unread) for sql in (_INTENTS, _COSTS))
        for rows, list_amounts in ((intents, _list_intent), (costs, _list_cost)):
            for row in rows:
                _add(unsettled if row.can_change else self._settled, list_amounts(row))
        self._last_intent, self._unsettled_intents = last, numbers

    def _add_channels(self, database: ReadingDatabase, unsettled: Counter[_Key]) -> None:
        for payer, payee, last, owed_wei, settled_wei, locked_wei in database.rows(_CHANNELS):
            for after in range(self._last_vouchers[payer, payee], last, self._batch_size):
                up_to = min(last, after + self._batch_size)
                for row in database.rows(_VOUCHERS, payer=payer, payee=payee, after=after, last=up_to):
                    _add(self._settled, _list_voucher(row, payee))
                self._last_vouchers[payer, payee] = up_to
            paid_wei = int(settled_wei)
            _add(unsettled, _list_payment(payer, payee, paid_wei, max(0, int(owed_wei) - paid_wei)))
            unsettled["reserved_wei", payer] += int(locked_wei)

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


def _list_intent(row: Any) -> Iterator[tuple[_Key, int]]:
    total_wei, is_done = int(row.amount_wei) * row.rewards, row.state == IntentState.DONE
    if is_done:
        yield ("reserved_wei", row.sender), total_wei if row.kind == IntentKind.CREATE else -total_wei
    if row.kind == IntentKind.COMPLETE:
        yield ("payee_rewards", row.payee), row.rewards
        yield from _list_payment(row.sender, row.payee, total_wei if is_done else 0, 0 if is_done else total_wei)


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
