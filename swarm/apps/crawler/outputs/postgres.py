"""The PostgreSQL output backend.

New columns have type ``text``, so that later values always fit. To store other types, create the table or column
beforehand; PostgreSQL then converts the text.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, TypeVar

import orjson
import psycopg
from psycopg.conninfo import conninfo_to_dict
from psycopg.errors import InsufficientPrivilege

from swarm.apps.crawler.outputs.identifiers import hash_suffix, quote_identifier
from swarm.apps.crawler.outputs.sql import Database, Rows
from swarm.apps.crawler.outputs.target import Target
from swarm.errors import ConfigurationError, SwarmError
from swarm.model import TaskId

#: PostgreSQL silently truncates longer identifiers.
MAX_NAME_BYTES: Final = 63
CONNECT_TIMEOUT_S: Final = 10
#: The time to keep reconnecting after a lost connection. A restart takes a few seconds.
RECONNECT_TIMEOUT_S: Final = 60.0
_RECONNECT_INTERVAL_S: Final = 1.0
_SYSTEM_COLUMNS: Final = frozenset({"tableoid", "xmin", "cmin", "xmax", "cmax", "ctid"})

T = TypeVar("T")


class Postgres(Database):
    """An output table on a PostgreSQL server."""

    _placeholder = "%s"

    def __init__(self, target: Target) -> None:
        *_, last = parts = target.table.split(".")
        self._name, self._table = target.name, ".".join(map(quote_identifier, parts))
        self._index = quote_identifier(_shorten_identifier(f"{last}__url"))
        self._task_index = quote_identifier(_shorten_identifier(f"{last}__task"))
        try:
            self._conninfo = {"connect_timeout": CONNECT_TIMEOUT_S, "application_name": "task-swarm"}
            self._conninfo |= conninfo_to_dict(target.location)
        except psycopg.ProgrammingError:  # its message would reveal the password
            raise ConfigurationError(
                f"{self._name} is not a valid database URL",
                hint="use postgresql://USER@HOST/DATABASE, with the password in PGPASSWORD or ~/.pgpass",
            ) from None
        with self._translate_errors():
            self._connection = self._connect()

    def columns(self) -> list[str]:
        def create(connection: psycopg.Connection[Any]) -> list[str]:
            run = connection.execute
            run("SET LOCAL client_min_messages = warning")
            # PostgreSQL checks privileges before IF NOT EXISTS, and the user may only be allowed to change rows.
            if run("SELECT to_regclass(%s)", (self._table,)).fetchone() == (None,):
                run(f"CREATE TABLE IF NOT EXISTS {self._table} (_url text, _task text, _cid text)".encode())
            with contextlib.suppress(InsufficientPrivilege), connection.transaction():
                # A URL can exceed the size limit of a B-tree index entry.
                run(f"CREATE INDEX IF NOT EXISTS {self._index} ON {self._table} USING hash (_url)".encode())
            sql = "SELECT attname FROM pg_attribute WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped"
            return [name for (name,) in run(sql, (self._table,))]

        return self._transact(create)

    def column_for(self, name: str, taken: Sequence[str]) -> str:
        return name + hash_suffix(name) if name in _SYSTEM_COLUMNS else _shorten_identifier(name)

    def add_columns(self, columns: Sequence[str]) -> None:
        added = ", ".join(f"ADD COLUMN IF NOT EXISTS {quote_identifier(column)} text" for column in columns)
        statement = f"ALTER TABLE {self._table} {added}"

        def alter(connection: psycopg.Connection[Any]) -> None:
            try:
                connection.execute(statement.encode())
            except InsufficientPrivilege as exc:
                raise SwarmError(
                    f"cannot write {self._name}: only the table's owner can add the columns {', '.join(columns)}",
                    hint=f"ask the owner to run: {statement}",
                ) from exc

        self._transact(alter)

    def _select(self, query: str, parameter: str, collect: Callable[[Iterable[Any]], T]) -> T:
        def read(connection: psycopg.Connection[Any]) -> T:
            rows: Any = connection.cursor().stream(query.encode(), (parameter,))
            with contextlib.closing(rows):  # an unfinished stream would block the rollback
                return collect(value for (value,) in rows)

        return self._transact(read)

    def _replace(
        self, run: str, tasks: list[TaskId], urls: list[str | None], columns: Sequence[str], rows: Rows
    ) -> None:
        delete = f"""
            DELETE FROM {self._table} WHERE _url = ANY(%s) AND (_run IS DISTINCT FROM %s OR _task = ANY(%s))
        """  # noqa: S608 -- quoted
        delete_tasks = f"DELETE FROM {self._table} WHERE _url IS NULL AND _task = ANY(%s)"  # noqa: S608 -- quoted
        copy = f"COPY {self._table} ({', '.join(map(quote_identifier, columns))}) FROM STDIN"
        text_rows = [[_text(value) for value in row] for row in rows]

        def write(connection: psycopg.Connection[Any]) -> None:
            connection.execute(delete.encode(), ([_text(url) for url in urls], run, tasks))
            if None in urls:
                with contextlib.suppress(InsufficientPrivilege), connection.transaction():
                    connection.execute("SET LOCAL client_min_messages = warning")
                    connection.execute(self._index_tasks().encode())
                connection.execute(delete_tasks.encode(), (tasks,))
            with connection.cursor() as cursor, cursor.copy(copy.encode()) as lines:
                for row in text_rows:
                    lines.write_row(row)

        self._transact(write)

    def close(self) -> None:
        self._connection.close()

    def _transact(self, work: Callable[[psycopg.Connection[Any]], T]) -> T:
        """Run an idempotent function in a transaction, retrying if the connection is lost."""
        deadline = time.monotonic() + RECONNECT_TIMEOUT_S
        with self._translate_errors():
            while True:
                try:
                    if self._connection.closed:
                        self._connection = self._connect()
                    with self._connection.transaction():
                        return work(self._connection)
                except psycopg.OperationalError:
                    if not self._connection.closed or time.monotonic() > deadline:
                        raise
                    time.sleep(_RECONNECT_INTERVAL_S)

    def _connect(self) -> psycopg.Connection[Any]:
        # Prepared statements belong to a session, which a pooler such as PgBouncer changes between transactions.
        return psycopg.connect(**self._conninfo, autocommit=True, prepare_threshold=None)  # type: ignore[arg-type]

    @contextlib.contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except psycopg.Error as exc:
            details = str(exc).strip().splitlines() or [type(exc).__name__]
            hint = None
            if isinstance(exc, psycopg.DataError):
                hint = f"{details[-1]}\nchange the column's type to text, then rerun this command to resume"
            raise SwarmError(f"cannot write {self._name}: {details[0]}", hint=hint) from exc


def _shorten_identifier(name: str) -> str:
    """Shorten a name to PostgreSQL's limit while keeping it unique."""
    encoded = name.encode()
    if len(encoded) <= MAX_NAME_BYTES:
        return name
    suffix = hash_suffix(name)
    return encoded[: MAX_NAME_BYTES - len(suffix)].decode(errors="ignore") + suffix


def _text(value: Any) -> str | None:
    """Convert a value to text, replacing NUL, which PostgreSQL cannot store."""
    if value is None:
        return None
    return (value if isinstance(value, str) else orjson.dumps(value).decode()).replace("\0", "�")
