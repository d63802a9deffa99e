"""Read-only queries in plain SQL, for both SQLite and PostgreSQL.

Queries use the syntax of ``writer.Sql``. Keep their text constant, because both drivers cache prepared statements by
text. Pass a variable number of values as one list: ``id IN (SELECT value FROM json_each(:ids))``.

Queries go directly to the driver. On SQLite, a read takes 31 µs (14 µs in the driver), against 171 µs through
SQLAlchemy's ``Connection``.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections import namedtuple
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from rendezvous.ledger.db.errors import list_error_types, name_of, unavailable
from rendezvous.ledger.db.writer import Sql
from swarm.errors import MalformedInput

if TYPE_CHECKING:
    from rendezvous.ledger.db.engine import LedgerEngine

#: The maximum number of rows per page.
MAX_PAGE_SIZE: Final = 1_000
#: Runs a query with keyword parameters, and yields its rows as named tuples.
Select = Callable[..., Iterator[Any]]

_compile: Final = functools.cache(Sql)


@functools.cache
def _row_factory(columns: tuple[str, ...]) -> Callable[[Iterable[Any]], Any]:
    row: Any = namedtuple("Row", columns, rename=True)  # type: ignore[misc]
    return row._make


class ReadingDatabase:
    """A thread-safe query runner. Each call borrows a pooled connection and runs in its own transaction.

    Every query raises ``LedgerUnavailable`` if the database is unreachable or rejects the statement.
    """

    def __init__(self, engine: LedgerEngine) -> None:
        self._engine: Final = engine
        self._errors: Final = list_error_types(engine)
        self.is_postgres: Final = engine.dialect.name == "postgresql"
        #: The row constructor for each query.
        self._row_factory: Final[dict[str, Callable[[Iterable[Any]], Any]]] = {}

    @property
    def location(self) -> str:
        """The database's URL, formatted for display."""
        return name_of(self._engine.url)

    def rows(self, sql: str, **values: object) -> list[Any]:
        """Run a query and return its rows as named tuples."""
        cursor, rows = self._run(_compile(sql), values)
        make_row = self._row_factory.get(sql)
        if make_row is None:
            make_row = self._row_factory[sql] = _row_factory(tuple(column[0] for column in cursor.description))
        return list(map(make_row, rows))

    def select(self, statement: Sql, **values: Any) -> Sequence[Any]:
        """Run one of the writer's queries and return its rows as plain tuples."""
        return self._run(statement, values, typed_strings=self.is_postgres)[1]

    def _run(self, statement: Sql, values: Any, *, typed_strings: bool = False) -> tuple[Any, Sequence[Any]]:
        try:
            with contextlib.closing(self._engine.raw_connection()) as connection:
                cursor: Any = connection.cursor()
                if typed_strings:
                    from psycopg.types.string import StrDumper  # optional dependency

                    # By default strings are sent untyped, and the server can't infer the type of unnest()'s argument.
                    cursor.adapters.register_dumper(str, StrDumper)
                if self.is_postgres:
                    cursor.execute(statement.postgres, values)
                else:
                    cursor.execute(statement.sqlite, statement.bound(values))
                return cursor, cursor.fetchall()
        except self._errors as exc:
            raise unavailable(self._engine, exc) from exc

    def row(self, sql: str, **values: object) -> Any:
        """Run a query and return its first row, or None."""
        rows = self.rows(sql, **values)
        return rows[0] if rows else None

    def scan(self, sql: str, *, after: int | str, **values: object) -> Iterator[Any]:
        """Yield all rows of a query that takes ``:after`` and ``:limit``, and is ordered by its first column."""
        while rows := self.rows(sql, after=after, limit=MAX_PAGE_SIZE, **values):
            yield from rows
            after = rows[-1][0]

    @contextlib.contextmanager
    def open_snapshot(self) -> Iterator[Select]:
        """Open a transaction whose queries all see the same state, and stream their rows in bounded memory."""
        numbers = itertools.count()

        def select(sql: str, **values: Any) -> Iterator[Any]:
            statement = _compile(sql)
            if self.is_postgres:
                cursor = stack.enter_context(connection.cursor(f"snapshot_{next(numbers)}"))
                cursor.execute(statement.postgres, values)
            else:
                cursor = stack.enter_context(contextlib.closing(connection.cursor()))
                cursor.execute(statement.sqlite, statement.bound(values))
            make_row = _row_factory(tuple(column[0] for column in cursor.description))
            while rows := cursor.fetchmany(MAX_PAGE_SIZE):
                yield from map(make_row, rows)

        try:
            with contextlib.ExitStack() as stack:
                pooled = stack.enter_context(contextlib.closing(self._engine.raw_connection()))
                connection: Any = pooled.driver_connection
                stack.callback(connection.rollback)
                if self.is_postgres:
                    connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
                    connection.execute("SET LOCAL idle_in_transaction_session_timeout = 0")  # it blocks no writer
                else:
                    connection.execute("BEGIN")
                yield select
        except self._errors as exc:
            raise unavailable(self._engine, exc) from exc


class Reader:
    """The base class of the ledger's readers."""

    def __init__(self, engine: LedgerEngine) -> None:
        self._database: Final = ReadingDatabase(engine)

    @property
    def location(self) -> str:
        """The database's URL, formatted for display."""
        return self._database.location


class ReaderExtension:
    """The base class of queries that the ledger's reader lacks, such as an application's. They share its database."""

    def __init__(self, reader: Reader) -> None:
        self._database: Final = reader._database


def parse_cursor(cursor: str, count: int) -> list[int]:
    """Parse a pagination cursor that consists of ``count`` dot-separated integers.

    Raises:
        MalformedInput: the cursor is invalid.
    """
    parts = cursor.split(".")
    if len(parts) != count or not all(part.isascii() and part.isdigit() and len(part) <= 18 for part in parts):
        raise MalformedInput(f"{cursor!r} isn't a valid cursor for this list")
    return [int(part) for part in parts]
