"""Plain SQL on SQLite or PostgreSQL: the one connection that writes.

A statement is written once for both. ``Sql`` translates three things: how a parameter is written (``:name``), how a
list becomes rows (``json_each(:names) AS j``, whose column is ``j.value``), and how a server takes many rows at once.

With a server every exchange costs, and is made while other roots wait for their turn. So what is written isn't waited
for: it goes out by itself, and its faults come with the next read or with the commit.

Faults of the driver come out as ``LedgerUnavailable`` (the database can't be reached or written: every operation's) or
``StatementFailed`` (one operation's values: its sender's).
"""

from __future__ import annotations

import contextlib
import functools
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from operator import itemgetter
from typing import Any, Final

import orjson
from sqlalchemy.dialects import postgresql
from sqlalchemy.engine import Engine
from sqlalchemy.exc import SQLAlchemyError

from rendezvous.ledger.db.errors import StatementFailed, is_everybodys, is_guard, unavailable
from rendezvous.ledger.db.postgres import OPENING, WRITING_SESSION, closing
from rendezvous.ledger.db.tables import metadata
from swarm.errors import SwarmError

__all__ = ["Sql", "Writer", "open_writer"]

_PARAMETER: Final = re.compile(r"(?<![:\w]):([a-z_]+)\b")
_LIST: Final = re.compile(r"json_each\(:([a-z_]+)\) AS ([a-z]+)")
_IN_LIST: Final = re.compile(r"(?<!NOT )IN \(SELECT value FROM json_each\((:[a-z_]+)\)\)")
#: What writes one row of values; a server takes many of them as a JSON array.
_INSERT: Final = re.compile(r"(INSERT INTO (\w+) \([^)]*\))\s+VALUES \((.*?)\)(\s+ON CONFLICT .*)?\s*", re.DOTALL)
_UPDATE: Final = re.compile(r"(UPDATE (\w+) SET .*)(WHERE \2\..*)", re.DOTALL)
#: Of a parameter that has the value that a column had.
_WAS: Final = "was_"
_POSTGRES: Final = postgresql.dialect()  # type: ignore[no-untyped-call]
_MOVED: Final = "rows were moved by another writer meanwhile"

Values = dict[str, Any]


class Sql:
    """One statement for both databases.

    Args:
        text: as SQLite reads it, with parameters like ``:name``.

    On a server ``INSERT … VALUES`` and ``UPDATE table SET … WHERE table.…`` write a whole batch at once, where their
    parameters have the names of the table's columns. One like ``:was_name`` is what the column must still be: where one
    row's isn't any more, the statement fails (it divides by zero), and with it the transaction.
    """

    def __init__(self, text: str) -> None:
        self.sqlite: Final = _PARAMETER.sub("?", text)
        #: The parameters, in their order.
        self.names: Final = tuple(_PARAMETER.findall(text))
        #: SQLite takes values by their places in half the time that it takes to look them up by name.
        self.bind: Final[Callable[[Values], Sequence[Any]]] = _in_order(self.names)
        self.postgres: Final = _to_postgres(text)
        self._text: Final = text.strip()

    @cached_property
    def batch(self) -> str | None:
        """Writes many rows on a server; None where each is sent by itself."""
        of_row = _PARAMETER.sub(r"r.\1", self._text)
        if found := _INSERT.fullmatch(of_row):
            into, table, values, conflict = found.groups()
            rows = self._rows_of(table)
            return rows and f"{into} SELECT {values} {rows} {conflict or ''}"
        if found := _UPDATE.fullmatch(of_row):
            change, table, where = found.groups()
            rows = self._rows_of(table)
            if rows is None or not any(name.startswith(_WAS) for name in self.names):
                return rows and f"{change} {rows} {where}"
            moved = f"{change} {rows} {where} RETURNING 1"
            return f"WITH moved AS ({moved}) SELECT 1 / (count(*) = %(expected)s)::int FROM moved"  # noqa: S608 -- our own words
        return None

    def _rows_of(self, table: str) -> str | None:
        """What makes rows of a JSON array; None where a parameter is no column of the table."""
        columns = metadata.tables[table].columns
        if not all(name.removeprefix(_WAS) in columns for name in self.names):
            return None
        kinds = (columns[name.removeprefix(_WAS)].type.compile(_POSTGRES) for name in self.names)
        named = ", ".join(f"{name} {kind}" for name, kind in dict(zip(self.names, kinds, strict=True)).items())
        return f"FROM json_to_recordset(%(records)s::json) AS r({named})"

    def bound(self, values: Values) -> Sequence[Any]:
        """The values as SQLite takes them: in their order, lists as JSON."""
        for name, value in values.items():
            if type(value) is list:
                values[name] = orjson.dumps(value).decode()
        return self.bind(values)


def _to_postgres(text: str) -> str:
    # With ANY, the server infers the array's type from the column, even for an empty list.
    text = _IN_LIST.sub(r"= ANY(\1)", text)
    text = _LIST.sub(r"unnest(:\1) AS \2(value)", text)
    return _PARAMETER.sub(r"%(\1)s", text.replace("%", "%%"))


def _in_order(names: Sequence[str]) -> Callable[[Values], Sequence[Any]]:
    """What puts the values of these names into a row."""
    if len(names) > 1:
        return itemgetter(*names)
    return lambda values: [values[name] for name in names]


_COMMIT: Final = Sql("COMMIT")


def open_writer(engine: Engine) -> Writer:
    """The writing connection of an engine; nothing is opened before the first ``begin``."""
    return _File(engine) if engine.dialect.name == "sqlite" else _Server(engine)


class Writer(ABC):
    """The one connection that writes. Not for several threads.

    *Resource handling*: the connection is opened at the first ``begin`` and after any fault, and closed by ``close``.

    Attributes:
        session_id: what the server calls the newest connection's session; None where there is no server. For any
            thread.
        has_server: whether what is asked together is one exchange: then asking for more is cheaper than asking again.
    """

    has_server = False

    def __init__(self, engine: Engine) -> None:
        self.session_id: int | None = None
        self._engine: Final = engine
        self._pooled: Any = None
        self._cursor: Any = None
        self._driver: Final[Any] = engine.dialect.loaded_dbapi
        self._faults: Final = (SQLAlchemyError, self._driver.Error, OverflowError, UnicodeEncodeError)

    def begin(self) -> dict[str, int]:
        """Open a transaction, once no other writer has one.

        Returns:
            The kept numbers (``counters``).

        Raises:
            LedgerUnavailable: the database can't be opened or is held by another.
        """
        with self._translating():
            if self._cursor is None:
                self._pooled = self._engine.raw_connection()
                self._configure(self._pooled.driver_connection)
                self._cursor = self._pooled.cursor()
            return self._begin()

    @abstractmethod
    def rows(self, statement: Sql, **values: Any) -> list[Any]:
        """Run a statement once; its rows."""

    @abstractmethod
    def ask(self, statement: Sql, **values: Any) -> Callable[[], list[Any]]:
        """Run a statement once, and get its rows by calling the answer.

        On a server all that is asked before the first answer is had is one exchange.
        """

    @abstractmethod
    def each(self, statement: Sql, batch: Sequence[Values]) -> list[list[Any]]:
        """Run a statement for each set of values, in one exchange; the rows of each."""

    @abstractmethod
    def run(self, statement: Sql, **values: Any) -> int:
        """Run a statement once; how many rows it touched."""

    @abstractmethod
    def write(self, statement: Sql, batch: Sequence[Values]) -> None:
        """Run a statement for each set of values; on a server, without waiting for it."""

    def write_rows(self, statement: Sql, rows: Sequence[Sequence[Any]]) -> None:
        """The same for values in the order of the statement's parameters, which is faster; each must touch a row.

        Raises:
            StatementFailed: (now, or by a later call) one of them touched none: it was moved meanwhile. On a server the
                statement itself sees to that.
        """
        self.write(statement, _named(statement, rows))

    @abstractmethod
    def write_together(self, batches: Mapping[Sql, Sequence[Sequence[Any]]]) -> None:
        """Run statements that know nothing of each other, for values in the order of their parameters.

        On a server they are one.
        """

    @abstractmethod
    def commit(self, last_event: int | None) -> None:
        """Commit; when it returns the group is durable.

        Args:
            last_event: the last event that the transaction wrote, for other roots.
        """

    @abstractmethod
    def rollback(self) -> None:
        """Undo the transaction, in which nothing went wrong."""

    def close(self) -> None:
        """Close the connection; an open transaction is rolled back by it. The next ``begin`` opens another."""
        pooled, self._pooled, self._cursor = self._pooled, None, None
        if pooled is not None:
            with contextlib.suppress(SQLAlchemyError, self._driver.Error):
                pooled.rollback()
            with contextlib.suppress(SQLAlchemyError, self._driver.Error):
                if self._engine.url.database in (None, "", ":memory:"):
                    pooled.close()
                else:
                    pooled.invalidate()

    @abstractmethod
    def _configure(self, connection: Any) -> None:
        """Take a connection of the engine's."""

    @abstractmethod
    def _begin(self) -> dict[str, int]:
        """Open the transaction."""

    @contextlib.contextmanager
    def _translating(self) -> Iterator[None]:
        try:
            yield
        except self._faults as fault:
            raise self._translated(fault) from fault

    def _translated(self, fault: Exception) -> SwarmError:
        if is_everybodys(fault, self._driver):
            return unavailable(self._engine, fault)
        return StatementFailed(_MOVED if is_guard(fault) else f"{type(fault).__name__}: {fault}")


class _File(Writer):
    """Writes to SQLite, where a statement is a call."""

    def _configure(self, connection: Any) -> None:
        """Nothing: the engine's connections say BEGIN and COMMIT themselves."""

    def _begin(self) -> dict[str, int]:
        self._cursor.execute("BEGIN IMMEDIATE")
        return dict(self._cursor.execute("SELECT name, value FROM counters").fetchall())

    def rows(self, statement: Sql, **values: Any) -> list[Any]:
        """Run a statement once; its rows."""
        return self._execute(statement, statement.bound(values)).fetchall()  # type: ignore[no-any-return]

    def ask(self, statement: Sql, **values: Any) -> Callable[[], list[Any]]:
        """Run a statement once; its rows."""
        found = self.rows(statement, **values)
        return lambda: found

    def each(self, statement: Sql, batch: Sequence[Values]) -> list[list[Any]]:
        """Run a statement for each set of values; the rows of each."""
        return [self._execute(statement, statement.bind(values)).fetchall() for values in batch]

    def run(self, statement: Sql, **values: Any) -> int:
        """Run a statement once; how many rows it touched."""
        return int(self._execute(statement, statement.bound(values)).rowcount)

    def _execute(self, statement: Sql, row: Sequence[Any]) -> Any:
        try:
            return self._cursor.execute(statement.sqlite, row)
        except self._faults as fault:
            raise self._translated(fault) from fault

    def write(self, statement: Sql, batch: Sequence[Values]) -> None:
        """Run a statement for each set of values."""
        if batch:
            self._write(statement, [statement.bind(values) for values in batch])

    def write_rows(self, statement: Sql, rows: Sequence[Sequence[Any]]) -> None:
        """Run a statement for each row of values."""
        if rows and self._write(statement, rows) != len(rows):
            raise StatementFailed(_MOVED)

    def write_together(self, batches: Mapping[Sql, Sequence[Sequence[Any]]]) -> None:
        """Run the statements one after another."""
        for statement, rows in batches.items():
            if rows:
                self._write(statement, rows)

    def _write(self, statement: Sql, rows: Sequence[Sequence[Any]]) -> int:
        """How many rows were touched."""
        if len(rows) == 1:
            return int(self._execute(statement, rows[0]).rowcount)
        try:
            self._cursor.executemany(statement.sqlite, rows)
        except self._faults as fault:
            raise self._translated(fault) from fault
        return int(self._cursor.rowcount)

    def commit(self, last_event: int | None) -> None:
        """Commit; nobody else listens to this file."""
        del last_event
        self._execute(_COMMIT, ())

    def rollback(self) -> None:
        """Undo the transaction."""
        with self._translating():
            self._cursor.execute("ROLLBACK")


class _Server(Writer):
    """Writes to PostgreSQL: what is sent is waited for where rows are asked for."""

    has_server = True

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine)
        self._pipeline: Any = None
        self._wrote = False

    def _configure(self, connection: Any) -> None:
        from rendezvous.ledger.db.pipeline import Pipeline  # who keeps a file needs no driver

        connection.autocommit = True  # we say BEGIN and COMMIT ourselves
        for words in WRITING_SESSION:
            connection.execute(words)
        self._pipeline = Pipeline(connection)
        self.session_id = int(connection.info.backend_pid)

    def _begin(self) -> dict[str, int]:
        self._wrote = False
        *_, counters = [self._pipeline.send(words) for words in OPENING]
        self._pipeline.sync()
        return dict(counters.rows())

    def rows(self, statement: Sql, **values: Any) -> list[Any]:
        """Run a statement once; its rows."""
        return self.ask(statement, **values)()

    def ask(self, statement: Sql, **values: Any) -> Callable[[], list[Any]]:
        """Send a statement; its rows are waited for when the answer is called."""
        with self._translating():
            reply = self._pipeline.send(statement.postgres, values)
        return lambda: self._rows(reply)

    def each(self, statement: Sql, batch: Sequence[Values]) -> list[list[Any]]:
        """Run a statement for each set of values; the rows of each."""
        with self._translating():
            replies = [self._pipeline.send(statement.postgres, values) for values in batch]
        return [self._rows(reply) for reply in replies]

    def _rows(self, reply: Any) -> list[Any]:
        with self._translating():
            return reply.rows()  # type: ignore[no-any-return]

    def run(self, statement: Sql, **values: Any) -> int:
        """Run a statement once; how many rows it touched."""
        self._wrote = True
        with self._translating():
            return int(self._pipeline.send(statement.postgres, values).touched())

    def write(self, statement: Sql, batch: Sequence[Values]) -> None:
        """Send a statement for each set of values."""
        if not batch:
            return
        self._wrote = True
        with self._translating():
            if statement.batch is not None:
                self._pipeline.send(statement.batch, {"records": _as_json(batch), "expected": len(batch)})
                return
            for values in batch:
                self._pipeline.send(statement.postgres, values)

    def write_together(self, batches: Mapping[Sql, Sequence[Sequence[Any]]]) -> None:
        """Send the statements as one."""
        given = {statement: _named(statement, rows) for statement, rows in batches.items() if rows}
        if not given:
            return
        self._wrote = True
        with self._translating():
            values = {f"records_{number}": _as_json(batch) for number, batch in enumerate(given.values())}
            self._pipeline.send(_together(tuple(given)), values)

    def commit(self, last_event: int | None) -> None:
        """Commit, once all that was sent is done."""
        with self._translating():
            committed, *_ = [self._pipeline.send(words, once=True) for words in closing(last_event, wrote=self._wrote)]
            try:
                self._pipeline.finish()
            except self._faults as fault:
                if committed.result is None:
                    raise
                # What came behind the COMMIT failed: it was done, and must not be done again one by one.
                raise unavailable(self._engine, fault) from fault

    def rollback(self) -> None:
        """Undo the transaction."""
        with self._translating():
            self._pipeline.send("ROLLBACK")
            self._pipeline.finish()

    def close(self) -> None:
        """Close the connection, whatever was sent on it."""
        pooled, self._pooled, self._cursor, self._pipeline = self._pooled, None, None, None
        if pooled is not None:
            with contextlib.suppress(SQLAlchemyError, self._driver.Error):
                pooled.invalidate()


@functools.cache
def _together(statements: tuple[Sql, ...]) -> str:
    """What runs the batches of all of these statements."""
    parts = [
        f"_{number} AS ({(statement.batch or '').replace('%(records)s', f'%(records_{number})s')})"
        for number, statement in enumerate(statements)
    ]
    return f"WITH {', '.join(parts)} SELECT"


def _named(statement: Sql, rows: Sequence[Sequence[Any]]) -> Sequence[Values]:
    return [dict(zip(statement.names, row, strict=True)) for row in rows]


def _as_json(batch: Sequence[Values]) -> str:
    try:
        return orjson.dumps(batch, default=_bytes_as_text).decode()
    except orjson.JSONEncodeError as fault:  # an integer over 64 bits, half a character
        raise StatementFailed(f"{type(fault).__name__}: {fault}") from fault


def _bytes_as_text(value: object) -> str:
    """As PostgreSQL reads a ``bytea``."""
    if isinstance(value, bytes):
        return f"\\x{value.hex()}"
    raise TypeError(f"a {type(value).__name__} is no value of a table")
