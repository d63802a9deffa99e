"""The part of ``swarm.outputs.database`` that is PostgreSQL's.

New columns are text, so that no later value is of another type; who wants numbers makes the table, or the column,
beforehand: PostgreSQL reads the text as what the column is.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, TypeVar

import orjson
import psycopg
from psycopg.conninfo import conninfo_to_dict

from swarm.errors import ConfigurationError, SwarmError
from swarm.model import TaskId
from swarm.outputs.identifiers import hash_suffix, quote_identifier
from swarm.outputs.sql import Database, Rows
from swarm.outputs.target import Target

__all__ = ["Postgres"]

#: What PostgreSQL cuts a name to, in silence.
MAX_NAME_BYTES: Final = 63
CONNECT_TIMEOUT_S: Final = 10
#: How long a server that was there is waited for, seconds: a restart takes a few.
PATIENCE_S: Final = 60.0
_PAUSE_S: Final = 1.0

T = TypeVar("T")


class Postgres(Database):
    """A table on a server; see ``swarm.outputs.database.Database``."""

    _placeholder = "%s"

    def __init__(self, target: Target) -> None:
        *_, last = parts = target.table.split(".")
        self._name, self._table = target.name, ".".join(map(quote_identifier, parts))
        self._index = quote_identifier(_fitting(f"{last}__url"))
        try:
            self._where = {"connect_timeout": CONNECT_TIMEOUT_S, "application_name": "task-swarm"}
            self._where |= conninfo_to_dict(target.place)
        except psycopg.ProgrammingError:  # which repeats what was typed, the password too
            raise ConfigurationError(
                f"{self._name} isn't the URL of a database",
                hint="such as postgresql://USER@HOST/DATABASE, with the password in PGPASSWORD or ~/.pgpass",
            ) from None
        with self._told():
            self._connection = self._connect()

    def columns(self) -> list[str]:
        def make(connection: psycopg.Connection[Any]) -> list[str]:
            run = connection.execute
            run("SET LOCAL client_min_messages = warning")
            run(f"CREATE TABLE IF NOT EXISTS {self._table} (_url text, _task text, _cid text)".encode())
            # A hash: a URL may be longer than what a tree takes.
            run(f"CREATE INDEX IF NOT EXISTS {self._index} ON {self._table} USING hash (_url)".encode())
            found = "SELECT attname FROM pg_attribute WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped"
            return [name for (name,) in run(found, (self._table,))]

        return self._do(make)

    def column_for(self, name: str, taken: Sequence[str]) -> str:
        return _fitting(name)

    def add_columns(self, columns: Sequence[str]) -> None:
        added = ", ".join(f"ADD COLUMN IF NOT EXISTS {quote_identifier(column)} text" for column in columns)
        self._do(lambda connection: connection.execute(f"ALTER TABLE {self._table} {added}".encode()))

    def _select(self, query: str, parameter: str) -> list[Any]:
        return self._do(lambda connection: [value for (value,) in connection.execute(query.encode(), (parameter,))])

    def _replace(self, run: str, tasks: list[TaskId], urls: list[str], columns: Sequence[str], rows: Rows) -> None:
        delete = f"""
            DELETE FROM {self._table} WHERE _url = ANY(%s) AND (_run IS DISTINCT FROM %s OR _task = ANY(%s))
        """  # noqa: S608 -- quoted
        copy = f"COPY {self._table} ({', '.join(map(quote_identifier, columns))}) FROM STDIN"
        written = [[_text(value) for value in row] for row in rows]

        def write(connection: psycopg.Connection[Any]) -> None:
            connection.execute(delete.encode(), ([_text(url) for url in urls], run, tasks))
            with connection.cursor() as cursor, cursor.copy(copy.encode()) as lines:
                for row in written:
                    lines.write_row(row)

        self._do(write)

    def close(self) -> None:
        self._connection.close()

    def _do(self, work: Callable[[psycopg.Connection[Any]], T]) -> T:
        """Run it in a transaction; once more where the server went away, for what we do may be repeated."""
        give_up_at = time.monotonic() + PATIENCE_S
        with self._told():
            while True:
                try:
                    if self._connection.closed:
                        self._connection = self._connect()
                    with self._connection.transaction():
                        return work(self._connection)
                except psycopg.OperationalError:
                    if not self._connection.closed or time.monotonic() > give_up_at:
                        raise
                    time.sleep(_PAUSE_S)

    def _connect(self) -> psycopg.Connection[Any]:
        return psycopg.connect(**self._where, autocommit=True)  # type: ignore[arg-type]

    @contextlib.contextmanager
    def _told(self) -> Iterator[None]:
        try:
            yield
        except psycopg.Error as fault:
            said = str(fault).strip().splitlines() or [type(fault).__name__]
            hint = None
            if isinstance(fault, psycopg.DataError):
                hint = f"{said[-1]}\nmake the column text, and the same command goes on"
            raise SwarmError(f"{self._name} can't be written: {said[0]}", hint=hint) from fault


def _fitting(name: str) -> str:
    """A name that PostgreSQL keeps whole."""
    encoded = name.encode()
    if len(encoded) <= MAX_NAME_BYTES:
        return name
    ending = hash_suffix(name)
    return encoded[: MAX_NAME_BYTES - len(ending)].decode(errors="ignore") + ending


def _text(value: Any) -> str | None:
    """A value as text, without the one character that PostgreSQL has no room for."""
    if value is None:
        return None
    return (value if isinstance(value, str) else orjson.dumps(value).decode()).replace("\0", "�")
