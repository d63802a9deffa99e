"""A transaction over a reading connection, with which queries can apply the writer's own rules."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any, Final, cast

from rendezvous.ledger.db.reading import ReadingDatabase
from rendezvous.ledger.db.writer import Sql, Writer
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.live_workers import LiveWorkers
from rendezvous.ledger.state.money import Money
from rendezvous.ledger.state.transaction import Transaction

COUNTERS: Final = Sql("SELECT name, value FROM counters")


class _ReadOnlyWriter:
    """A stand-in for ``Writer`` that runs queries and discards writes."""

    has_server = False

    def __init__(self, database: ReadingDatabase) -> None:
        self.rows: Final = database.select

    def send_query(self, statement: Sql, **values: Any) -> Callable[[], Sequence[Any]]:
        rows = self.rows(statement, **values)
        return lambda: rows

    def each(self, statement: Sql, batch: Sequence[dict[str, Any]]) -> list[Sequence[Any]]:
        return [self.rows(statement, **values) for values in batch]

    def write(self, statement: Sql, batch: Sequence[dict[str, Any]]) -> None:
        pass


def read_only_transaction(
    database: ReadingDatabase,
    *,
    settings: LedgerSettings,
    now: float,
    open_money: Callable[[Transaction], Money] | None = None,
) -> Transaction:
    """Return a transaction that sees the current ledger, has no live workers, and changes nothing."""
    counters = dict(map(tuple, database.select(COUNTERS)))
    db, rng = cast(Writer, _ReadOnlyWriter(database)), random.Random()  # noqa: S311 -- only used for jitter
    return Transaction(
        db, counters, LiveWorkers(settings.tier_shares), settings=settings, rng=rng, now=now, open_money=open_money
    )
