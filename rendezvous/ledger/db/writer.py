"""The ledger's write connection, and the translation of plain SQL for SQLite and PostgreSQL.

On PostgreSQL, every round trip happens while other roots wait for the write lock. Writes are therefore sent without
waiting, and their errors are raised by the next read or by the commit.

Driver errors become ``LedgerUnavailable`` if they affect every operation, or ``StatementFailed`` if one operation's
values caused them.
"""

from __future__ import annotations

import contextlib
import functools
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

import orjson

from rendezvous.ledger.db.errors import StatementFailed, is_database_failure, is_guard, list_error_types, unavailable
from swarm.errors import SwarmError
from swarm.system.process.portable import sync_file

if TYPE_CHECKING:
    from rendezvous.ledger.db.engine import LedgerEngine

_PARAMETER: Final = re.compile(r"(?<![:\w]):([a-z_]+)\b")
_LIST: Final = re.compile(r"json_each\(:([a-z_]+)\) AS ([a-z]+)")
#: A query that looks up each value of a list in one table.
_LOOKUP: Final = re.compile(r"(AS j\s+CROSS JOIN) (\w+)\s+(WHERE [^()]* = j\.value)\s*$")
_IN_LIST: Final = re.compile(r"(?<!NOT )IN \(SELECT value FROM json_each\((:[a-z_]+)\)\)")
#: Single-row statements that can be rewritten to take a whole batch as a JSON array on PostgreSQL.
_INSERT: Final = re.compile(r"(INSERT INTO (\w+) \([^)]*\))\s+VALUES \((.*?)\)(\s+ON CONFLICT .*)?\s*", re.DOTALL)
_UPDATE: Final = re.compile(r"(UPDATE (\w+) SET .*)(WHERE \2\..*)", re.DOTALL)
#: The prefix of a parameter that holds a column's expected previous value.
_GUARD_PREFIX: Final = "was_"
#: Rows per INSERT on SQLite. Each step releases the GIL and then waits for the event loop to give it back.
_INSERT_SIZES: Final = (16, 4)
_CONFLICT: Final = "rows were changed concurrently by another writer"

Values = dict[str, Any]


class Sql:
    """A statement written in SQLite's dialect and translated for PostgreSQL.

    Parameters are written ``:name``. A list parameter is read with ``json_each``: use ``json_each(:names) AS j`` to
    join on ``j.value``, or ``IN (SELECT value FROM json_each(:names))`` to test membership. If the joined table has
    another indexed condition, use ``CROSS JOIN``, or the database reads every row that meets it.

    On PostgreSQL, ``INSERT … VALUES`` and ``UPDATE table SET … WHERE table.…`` write a whole batch at once if their
    parameters are named after the table's columns. A parameter such as ``:was_name`` is a guard that holds the column's
    expected value. If any row no longer matches, the statement divides by zero to abort the transaction.

    ``postgres`` replaces the text of a query that no single form makes efficient on both databases.
    """

    def __init__(self, text: str, *, postgres: str | None = None) -> None:
        self.sqlite: Final = _PARAMETER.sub("?", text)
        #: The parameter names, in order of appearance.
        self.names: Final = tuple(_PARAMETER.findall(text))
        #: SQLite binds positional parameters twice as fast as named ones.
        self.bind: Final[Callable[[Values], Sequence[Any]]] = _positional_getter(self.names)
        self._postgres_text: Final = postgres or text
        self._text: Final = text.strip()

    @cached_property
    def postgres(self) -> str:
        return _to_postgres(self._postgres_text)

    @cached_property
    def batch(self) -> str | None:
        """The PostgreSQL statement that writes a whole batch, or None if rows must be sent individually."""
        per_row = _PARAMETER.sub(r"r.\1", self._text)
        if match := _INSERT.fullmatch(per_row):
            into, table, values, conflict = match.groups()
            rows = self._recordset(table)
            return rows and f"{into} SELECT {values} {rows} {conflict or ''}"
        if match := _UPDATE.fullmatch(per_row):
            change, table, where = match.groups()
            rows = self._recordset(table)
            if rows is None or not any(name.startswith(_GUARD_PREFIX) for name in self.names):
                return rows and f"{change} {rows} {where}"
            update = f"{change} {rows} {where} RETURNING 1"
            return f"WITH updated AS ({update}) SELECT 1 / (count(*) = %(expected)s)::int FROM updated"  # noqa: S608 -- only constants are interpolated
        return None

    def split(self, rows: Sequence[Sequence[Any]]) -> Iterator[tuple[str, Sequence[Sequence[Any]]]]:
        """Yield the SQLite statements and parameters that write these rows in order, in as few steps as possible."""
        for size, text in self._bulk_inserts.items():
            if end := len(rows) - len(rows) % size:
                yield text, [list(chain.from_iterable(rows[start : start + size])) for start in range(0, end, size)]
                rows = rows[end:]
        if rows:
            yield self.sqlite, rows

    @cached_property
    def _bulk_inserts(self) -> dict[int, str]:
        match = _INSERT.fullmatch(self.sqlite.strip())
        if match is None or match[3].count("?") != len(self.names):
            return {}
        into, _, values, conflict = match.groups("")
        return {size: f"{into} VALUES {', '.join([f'({values})'] * size)}{conflict}" for size in _INSERT_SIZES}

    def _recordset(self, table: str) -> str | None:
        """Return a FROM clause that expands a JSON array, or None if a parameter is not a column of the table."""
        from sqlalchemy import URL

        from rendezvous.ledger.db.tables import metadata

        columns = metadata.tables[table].columns
        if not all(name.removeprefix(_GUARD_PREFIX) in columns for name in self.names):
            return None
        dialect = URL.create("postgresql").get_dialect()()
        types = (columns[name.removeprefix(_GUARD_PREFIX)].type.compile(dialect) for name in self.names)
        definitions = ", ".join(f"{name} {kind}" for name, kind in dict(zip(self.names, types, strict=True)).items())
        return f"FROM json_to_recordset(%(records)s::json) AS r({definitions})"

    def bound(self, values: Values) -> Sequence[Any]:
        """Return the values as positional SQLite parameters, with lists encoded as JSON."""
        for name, value in values.items():
            if type(value) is list:
                values[name] = orjson.dumps(value).decode()
        return self.bind(values)


def _to_postgres(text: str) -> str:
    # With ANY, the server infers the array's type from the column, even for an empty list.
    text = _IN_LIST.sub(r"= ANY(\1)", text)
    # OFFSET fixes the order of the join, as CROSS JOIN does on SQLite.
    text = _LOOKUP.sub(r"\1 LATERAL (SELECT * FROM \2 \3 OFFSET 0) AS \2", text)
    text = _LIST.sub(r"unnest(:\1) AS \2(value)", text)
    return _PARAMETER.sub(r"%(\1)s", text.replace("%", "%%"))


def _positional_getter(names: Sequence[str]) -> Callable[[Values], Sequence[Any]]:
    if len(names) > 1:
        return itemgetter(*names)
    return lambda values: [values[name] for name in names]


_COMMIT: Final = Sql("COMMIT")


def open_writer(engine: LedgerEngine) -> Writer:
    """Create the writer for an engine. It connects on the first ``begin``."""
    return _SqliteWriter(engine) if engine.dialect.name == "sqlite" else _PostgresWriter(engine)


class Writer(ABC):
    """The connection that writes to the ledger. Not thread-safe.

    It connects on the first ``begin``, and reconnects after an error or ``close``.

    Attributes:
        session_id: the backend PID of the latest connection, or None on SQLite. Any thread may read it.
        has_server: True if queries cost a round trip, which makes prefetching cheaper than querying again.
        defers_sync: on SQLite, a commit then survives a power failure only after ``sync``. Any thread may set it.
    """

    has_server = False
    defers_sync = False

    def __init__(self, engine: LedgerEngine) -> None:
        self.session_id: int | None = None
        self._engine: Final = engine
        self._pooled: Any = None
        self._cursor: Any = None
        self._driver: Final[Any] = engine.dialect.loaded_dbapi
        self._errors: Final[tuple[type[Exception], ...]] = (
            *list_error_types(engine),
            OverflowError,
            UnicodeEncodeError,
        )

    def begin(self) -> dict[str, int]:
        """Acquire the write lock, begin a transaction and return the contents of the ``counters`` table.

        Raises:
            LedgerUnavailable: the database can't be opened, or the lock timed out.
        """
        self.connect()
        with self._translate_errors():
            return self._begin()

    def connect(self) -> None:
        """Open the connection if necessary, so that queries can run before ``begin``."""
        if self._cursor is None:
            with self._translate_errors():
                self._pooled = self._engine.raw_connection()
                self._configure(self._pooled.driver_connection)
                self._cursor = self._pooled.cursor()

    @abstractmethod
    def rows(self, statement: Sql, **values: Any) -> list[Any]:
        """Run a query and return its rows."""

    @abstractmethod
    def send_query(self, statement: Sql, **values: Any) -> Callable[[], list[Any]]:
        """Send a query and return a function that waits for its rows.

        On PostgreSQL, all queries sent before the first wait share one round trip.
        """

    @abstractmethod
    def each(self, statement: Sql, batch: Sequence[Values]) -> list[list[Any]]:
        """Run a query once per set of values, in one round trip, and return the rows of each run."""

    @abstractmethod
    def run(self, statement: Sql, **values: Any) -> int:
        """Run a statement and return the number of affected rows."""

    @abstractmethod
    def write(self, statement: Sql, batch: Sequence[Values]) -> None:
        """Run a statement once per set of values. On PostgreSQL, this doesn't wait for the result."""

    def write_rows(self, statement: Sql, rows: Sequence[Sequence[Any]]) -> None:
        """Write a batch of positional values, which is faster than ``write``. Each set must affect a row.

        Raises:
            StatementFailed: a row was changed concurrently. On PostgreSQL, the statement's guard detects this, and a
                later call raises the error.
        """
        self.write(statement, _as_dicts(statement, rows))

    @abstractmethod
    def write_together(self, batches: Mapping[Sql, Sequence[Sequence[Any]]]) -> None:
        """Run independent statements with positional values. On PostgreSQL, they are combined into one."""

    @abstractmethod
    def commit(self, last_event: int | None) -> None:
        """Commit, and notify other roots of ``last_event``, the last event written by the transaction."""

    def sync(self) -> None:  # noqa: B027 -- only SQLite defers it
        """Make all commits so far durable."""

    @abstractmethod
    def rollback(self) -> None:
        """Roll back a healthy transaction. After an error, use ``close`` instead."""

    def close(self) -> None:
        """Close the connection, rolling back any open transaction. The next ``begin`` reconnects."""
        pooled, self._pooled, self._cursor = self._pooled, None, None
        if pooled is not None:
            with contextlib.suppress(*self._errors):
                pooled.rollback()
            with contextlib.suppress(*self._errors):
                if self._engine.url.database in (None, "", ":memory:"):
                    pooled.close()
                else:
                    pooled.invalidate()

    @abstractmethod
    def _configure(self, connection: Any) -> None:
        """Set up a new connection."""

    @abstractmethod
    def _begin(self) -> dict[str, int]:
        """Begin a transaction and return the counters."""

    @contextlib.contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except self._errors as exc:
            raise self._translate_error(exc) from exc

    def _translate_error(self, exc: Exception) -> SwarmError:
        if is_database_failure(exc, self._driver):
            return unavailable(self._engine, exc)
        return StatementFailed(_CONFLICT if is_guard(exc) else f"{type(exc).__name__}: {exc}")


class _SqliteWriter(Writer):
    """The SQLite writer, which runs each statement immediately."""

    def _configure(self, connection: Any) -> None:
        """Do nothing: the engine has already disabled implicit transactions."""

    def _begin(self) -> dict[str, int]:
        if self.defers_sync:  # it may have been set since the connection was opened
            self._cursor.execute("PRAGMA synchronous=NORMAL")
        self._cursor.execute("BEGIN IMMEDIATE")
        return dict(self._cursor.execute("SELECT name, value FROM counters").fetchall())

    def rows(self, statement: Sql, **values: Any) -> list[Any]:
        return self._execute(statement, statement.bound(values)).fetchall()  # type: ignore[no-any-return]

    def send_query(self, statement: Sql, **values: Any) -> Callable[[], list[Any]]:
        rows = self.rows(statement, **values)
        return lambda: rows

    def each(self, statement: Sql, batch: Sequence[Values]) -> list[list[Any]]:
        return [self._execute(statement, statement.bind(values)).fetchall() for values in batch]

    def run(self, statement: Sql, **values: Any) -> int:
        return int(self._execute(statement, statement.bound(values)).rowcount)

    def _execute(self, statement: Sql, row: Sequence[Any]) -> Any:
        try:
            return self._cursor.execute(statement.sqlite, row)
        except self._errors as exc:
            raise self._translate_error(exc) from exc

    def write(self, statement: Sql, batch: Sequence[Values]) -> None:
        if batch:
            self._write(statement, [statement.bind(values) for values in batch])

    def write_rows(self, statement: Sql, rows: Sequence[Sequence[Any]]) -> None:
        if rows and self._write(statement, rows) != len(rows):
            raise StatementFailed(_CONFLICT)

    def write_together(self, batches: Mapping[Sql, Sequence[Sequence[Any]]]) -> None:
        for statement, rows in batches.items():
            if rows:
                self._write(statement, rows)

    def _write(self, statement: Sql, rows: Sequence[Sequence[Any]]) -> int:
        """Run a statement for each row of values and return the number of affected rows."""
        if len(rows) == 1:
            return int(self._execute(statement, rows[0]).rowcount)
        try:
            return sum(self._cursor.executemany(*part).rowcount for part in statement.split(rows))
        except self._errors as exc:
            raise self._translate_error(exc) from exc

    def commit(self, last_event: int | None) -> None:
        del last_event  # there are no other roots to notify
        self._execute(_COMMIT, ())

    def sync(self) -> None:
        # The pragma cannot change within a transaction. SQLite has no lock on this file, so closing it releases none.
        try:
            with open(f"{self._engine.url.database}-wal", "rb") as log:
                sync_file(log.fileno())
        except OSError as exc:
            raise unavailable(self._engine, exc) from exc

    def rollback(self) -> None:
        with self._translate_errors():
            self._cursor.execute("ROLLBACK")


class _PostgresWriter(Writer):
    """The PostgreSQL writer, which pipelines statements and waits only when it needs a result."""

    has_server = True

    def __init__(self, engine: LedgerEngine) -> None:
        super().__init__(engine)
        self._pipeline: Any = None
        self._wrote = False
        #: The counters at the start of this transaction, and of the last one that was committed.
        self._counters: dict[str, int] = {}
        self._durable_counters: dict[str, int] = {}

    def _configure(self, connection: Any) -> None:
        from rendezvous.ledger.db.pipeline import Pipeline  # needs psycopg, which is optional
        from rendezvous.ledger.db.postgres import WRITING_SESSION

        connection.autocommit = True  # transactions are started explicitly
        for sql in WRITING_SESSION:
            connection.execute(sql)
        self._pipeline = Pipeline(connection)
        self.session_id = int(connection.info.backend_pid)

    def _begin(self) -> dict[str, int]:
        from rendezvous.ledger.db.postgres import BEGIN_STATEMENTS

        self._wrote = False
        if self._pipeline.is_active:
            self._pipeline.sync()  # end the implicit transaction of earlier queries
        *_, counters = [self._pipeline.send(sql) for sql in BEGIN_STATEMENTS]
        self._pipeline.sync()
        self._counters = dict(counters.rows())
        return dict(self._counters)

    def rows(self, statement: Sql, **values: Any) -> list[Any]:
        return self.send_query(statement, **values)()

    def send_query(self, statement: Sql, **values: Any) -> Callable[[], list[Any]]:
        with self._translate_errors():
            reply = self._pipeline.send(statement.postgres, values)
        return lambda: self._rows(reply)

    def each(self, statement: Sql, batch: Sequence[Values]) -> list[list[Any]]:
        with self._translate_errors():
            replies = [self._pipeline.send(statement.postgres, values) for values in batch]
        return [self._rows(reply) for reply in replies]

    def _rows(self, reply: Any) -> list[Any]:
        with self._translate_errors():
            return reply.rows()  # type: ignore[no-any-return]

    def run(self, statement: Sql, **values: Any) -> int:
        self._wrote = True
        with self._translate_errors():
            return int(self._pipeline.send(statement.postgres, values).row_count())

    def write(self, statement: Sql, batch: Sequence[Values]) -> None:
        if not batch:
            return
        self._wrote = True
        with self._translate_errors():
            if statement.batch is not None:
                self._pipeline.send(statement.batch, {"records": _as_json(batch), "expected": len(batch)})
                return
            for values in batch:
                self._pipeline.send(statement.postgres, values)

    def write_together(self, batches: Mapping[Sql, Sequence[Sequence[Any]]]) -> None:
        non_empty = {statement: _as_dicts(statement, rows) for statement, rows in batches.items() if rows}
        if not non_empty:
            return
        self._wrote = True
        with self._translate_errors():
            values = {f"records_{number}": _as_json(batch) for number, batch in enumerate(non_empty.values())}
            self._pipeline.send(_combine_batches(tuple(non_empty)), values)

    def commit(self, last_event: int | None) -> None:
        from rendezvous.ledger.db.postgres import commit_statements

        # A repeated request writes nothing if it finds its first attempt, which may still be waiting for the standby.
        must_wait = self._wrote or self._counters != self._durable_counters
        with self._translate_errors():
            committed, *_ = [
                self._pipeline.send(sql, once=True) for sql in commit_statements(last_event, wrote=must_wait)
            ]
            try:
                self._pipeline.finish()
            except self._errors as exc:
                if committed.result is None:
                    raise
                # The COMMIT succeeded and a later statement failed, so the operations must not be retried.
                raise unavailable(self._engine, exc) from exc
        self._durable_counters = self._counters

    def rollback(self) -> None:
        with self._translate_errors():
            self._pipeline.send("ROLLBACK")
            self._pipeline.finish()

    def close(self) -> None:
        """Discard the connection along with any pending statements."""
        self._durable_counters = {}  # a failed commit may be visible, although the standby lacks it
        pooled, self._pooled, self._cursor, self._pipeline = self._pooled, None, None, None
        if pooled is not None:
            with contextlib.suppress(*self._errors):
                pooled.invalidate()


@functools.cache
def _combine_batches(statements: tuple[Sql, ...]) -> str:
    """Combine batch statements into a single statement, with one CTE for each."""
    parts = [
        f"_{number} AS ({(statement.batch or '').replace('%(records)s', f'%(records_{number})s')})"
        for number, statement in enumerate(statements)
    ]
    return f"WITH {', '.join(parts)} SELECT"


def _as_dicts(statement: Sql, rows: Sequence[Sequence[Any]]) -> Sequence[Values]:
    return [dict(zip(statement.names, row, strict=True)) for row in rows]


def _as_json(batch: Sequence[Values]) -> str:
    try:
        return orjson.dumps(batch, default=_bytes_as_text).decode()
    except orjson.JSONEncodeError as exc:  # an integer over 64 bits, or a lone surrogate
        raise StatementFailed(f"{type(exc).__name__}: {exc}") from exc


def _bytes_as_text(value: object) -> str:
    """Encode bytes in PostgreSQL's ``bytea`` hex format."""
    if isinstance(value, bytes):
        return f"\\x{value.hex()}"
    raise TypeError(f"can't store a value of type {type(value).__name__}")
