"""Plain SQL queries on both databases, and the replacement of closed connections."""

from __future__ import annotations

from collections.abc import Iterator

import psycopg
import pytest

from harness.ledger import World
from rendezvous.ledger.db.engine import open_reading_engine
from rendezvous.ledger.db.reading import ReadingDatabase
from swarm.errors import LedgerUnavailable


@pytest.fixture
def reading(database: str) -> Iterator[ReadingDatabase]:
    World(database).close()
    engine = open_reading_engine(database)
    yield ReadingDatabase(engine)
    engine.dispose()


def test_parameters_and_columns_are_named(reading: ReadingDatabase) -> None:
    row = reading.row(
        "SELECT CAST(:n AS BIGINT) + 1 AS next, '100 %' AS share, CAST(:who AS TEXT) AS who", n=6, who=None
    )
    assert (row.next, row.share, row.who) == (7, "100 %", None)
    assert reading.rows("SELECT status FROM status_counts WHERE tasks = :n", n=-1) == []
    assert reading.row("SELECT status FROM status_counts WHERE tasks = :n", n=-1) is None


@pytest.mark.parametrize(("value", "column_type"), [('it\'s "ü" \\, {}', "TEXT"), ("NULL", "TEXT"), (2**62, "BIGINT")])
def test_list_parameter_matches_its_members(reading: ReadingDatabase, value: str | int, column_type: str) -> None:
    sql = f"SELECT 1 WHERE CAST(:needle AS {column_type}) IN (SELECT value FROM json_each(:items))"  # noqa: S608 -- constant
    other = type(value)(1)
    assert len(reading.rows(sql, needle=value, items=[other, value, value])) == 1
    assert reading.rows(sql, needle=value, items=[other]) == []
    assert reading.rows(sql, needle=value, items=[]) == []


def test_reader_cannot_write(reading: ReadingDatabase) -> None:
    with pytest.raises(LedgerUnavailable):
        reading.rows("DELETE FROM tasks RETURNING id")


def test_terminated_session_is_replaced(postgres_database: str) -> None:
    engine = open_reading_engine(postgres_database)
    reading = ReadingDatabase(engine)
    first = reading.row("SELECT pg_backend_pid() AS pid").pid
    assert reading.row("SELECT pg_backend_pid() AS pid").pid == first
    with psycopg.connect(postgres_database, autocommit=True) as operator:
        operator.execute("SELECT pg_terminate_backend(%s, 10000)", [first])
    assert reading.row("SELECT pg_backend_pid() AS pid").pid != first
    engine.dispose()
