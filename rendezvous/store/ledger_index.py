"""Connections to a bucket's index, which is in the ledger's database but bypasses the ledger's writer."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from contextlib import closing, nullcontext
from functools import partial
from pathlib import Path
from typing import Any, Final

from sqlalchemy import event
from sqlalchemy.engine import Engine
from sqlalchemy.exc import SQLAlchemyError

from rendezvous.ledger.db.engine import open_reading_engine
from rendezvous.ledger.db.errors import unavailable
from swarm.errors import ClosedError
from swarm.ipfs.index_file import BUSY_TIMEOUT_S, SqliteDatabase
from swarm.ipfs.pack_index import Database, Query
from swarm.system.files.sqlite_file import connect_durably

#: Deadlocks and foreign key violations, which a race with another root can cause.
_RETRIED_STATES: Final = frozenset({"40P01", "23503"})
CLOCK_SYNC_INTERVAL_S: Final = 10.0


def open_index_database(ledger: str) -> tuple[Database, Callable[[], float]]:
    """Return the database at a ledger's location, and a clock on which all of its roots agree."""
    engine = open_reading_engine(ledger)
    if engine.dialect.name == "sqlite":
        path = Path(engine.url.database or "")
        connect = partial(connect_durably, path, timeout=BUSY_TIMEOUT_S, check_same_thread=False)
        return SqliteDatabase(path, connect), time.time
    database = PostgresDatabase(engine)
    return database, database.now


class PostgresDatabase:
    """A ``Database`` on a reader's engine, whose connections use autocommit and take no advisory lock."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._is_closed = False
        self._clock_offset_s = 0.0
        self._clock_synced_at = -math.inf

        @event.listens_for(engine, "connect")
        def allow_writes(connection: Any, _record: Any) -> None:
            connection.execute("SET default_transaction_read_only = off")

    def now(self) -> float:
        """Estimate the database's Unix time."""
        if time.monotonic() - self._clock_synced_at > CLOCK_SYNC_INTERVAL_S:
            ((now,),) = self.read("SELECT extract(epoch FROM clock_timestamp())")
            self._clock_offset_s = float(now) - time.monotonic()
            self._clock_synced_at = time.monotonic()
        return time.monotonic() + self._clock_offset_s

    def read(self, sql: str, parameters: Sequence[object] = ()) -> list[Any]:
        return self._execute([(sql, parameters)], retries=0)

    def write(self, queries: Sequence[Query], *, durable: bool = True) -> list[Any]:
        # Every write is durable, because the root may outlive a crash of the database.
        return self._execute(queries, retries=2)

    def close(self) -> None:
        self._is_closed = True
        self._engine.dispose()

    def _execute(self, queries: Sequence[Query], *, retries: int) -> list[Any]:
        if self._is_closed:
            raise ClosedError("the block index is closed")
        try:
            with closing(self._engine.raw_connection()) as pooled:
                connection: Any = pooled.driver_connection
                with connection.pipeline() if len(queries) > 1 else nullcontext():  # a pipeline is one transaction
                    cursors = [connection.execute(sql.replace("?", "%s"), args, prepare=False) for sql, args in queries]
                return [row for cursor in cursors if cursor.description for row in cursor.fetchall()]
        except (SQLAlchemyError, self._engine.dialect.loaded_dbapi.Error) as exc:
            if retries and getattr(exc, "sqlstate", None) in _RETRIED_STATES:
                return self._execute(queries, retries=retries - 1)
            raise unavailable(self._engine, exc) from exc
