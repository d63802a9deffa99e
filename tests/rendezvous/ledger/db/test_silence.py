"""Detection of and recovery from a PostgreSQL server that hangs, keeps dead sessions, is read-only or lacks a table."""

from __future__ import annotations

import asyncio
import contextlib
import sqlite3
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import psycopg
import pytest
from structlog.testing import capture_logs

from harness.api import running_api
from harness.ledger import ALICE, new_task
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until as poll_until
from harness.services.postgres import Postgres
from rendezvous.ledger import ledger as ledger_module
from rendezvous.ledger.cluster import election
from rendezvous.ledger.cluster.roles import LeaderRole
from rendezvous.ledger.db import postgres
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.errors import is_database_failure
from rendezvous.ledger.db.postgres import WRITE_LOCK, end_silent_sessions, lock_key
from rendezvous.ledger.db.writer import Sql, open_writer
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import Probe
from rendezvous.ledger.reader import LedgerReader
from swarm.errors import LedgerUnavailable
from swarm.model import Status
from tests.rendezvous.ledger.cluster.test_cluster import opened, poll, submission, until


@contextmanager
def abandoned_session(location: str, *statements: str, pipeline: bool = False) -> Iterator[psycopg.Connection[Any]]:
    """Run statements and leave the session idle, like a root that froze or lost its connection."""
    engine = open_engine(location)
    pooled = engine.raw_connection()
    session = pooled.driver_connection
    assert session is not None
    try:
        session.autocommit = True
        for statement in statements:
            session.execute(statement)
        if pipeline:
            with session.pipeline():
                session.execute("UPDATE counters SET value = value WHERE name = 'fence'")
        yield session
    finally:
        pooled.invalidate()
        engine.dispose()


@asynccontextmanager
async def closable_ledger(location: str) -> AsyncIterator[tuple[Ledger, Callable[[], Awaitable[None]]]]:
    """Yield a ledger with a connected writer and reader, and a function that closes it early."""
    async with contextlib.AsyncExitStack() as stack:
        ledger = await stack.enter_async_context(opened(location, "one"))
        await ledger.call(Probe())
        await ledger.read(lambda reader: reader.counts())
        yield ledger, stack.aclose


def slow_read(reader: LedgerReader) -> None:
    reader._database.rows("SELECT pg_sleep(:for_s)", for_s=TEST_TIMEOUT_S)


LONG_READS = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"


def logged(logs: Any, event: str) -> Callable[[], bool]:
    return lambda: any(line["event"] == event for line in logs)


def terminate_sessions(postgres: Postgres, name: str) -> None:
    """Terminate all sessions of a database."""
    others = f"datname = '{name}' AND pid <> pg_backend_pid()"
    sql = f"SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE {others}"  # noqa: S608 -- generated name
    postgres.execute(sql)


async def until_unavailable(ledger: Ledger, reason: str) -> None:
    """Call the ledger until it fails for this reason. The caller must set a timeout."""
    while True:
        try:
            await ledger.call(Probe())
        except LedgerUnavailable as exc:
            if reason in exc.reason:
                return


async def test_abandoned_write_lock_is_released(postgres_database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(postgres, "IDLE_IN_TRANSACTION_S", 0.5)  # the server's own 5 s timeout would not fire
    monkeypatch.setattr(election, "HEARTBEAT_INTERVAL_S", 0.1)
    take_write_lock = f"BEGIN; SELECT pg_advisory_xact_lock({lock_key(WRITE_LOCK)})"
    async with opened(postgres_database) as ledger:
        with abandoned_session(postgres_database, take_write_lock, pipeline=True), capture_logs() as logs:
            async with asyncio.timeout(TEST_TIMEOUT_S):
                await ledger.call(submission(new_task()))
            await until(logged(logs, "silent_sessions_ended"))


def test_write_lock_is_taken_from_a_root_that_stops_between_two_queries(
    postgres_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(postgres, "IDLE_IN_TRANSACTION_S", 0)
    engine = open_engine(postgres_database)
    with contextlib.closing(open_writer(engine)) as writer:
        writer.begin()
        writer.rows(Sql("SELECT 1"))
        with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as other:
            poll_until(lambda: end_silent_sessions(other, LeaderRole, silent_s=60.0), "the session to end")
    engine.dispose()


async def test_leader_role_of_silent_root_is_taken_over(
    postgres_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(election, "HEARTBEAT_INTERVAL_S", 0.1)
    monkeypatch.setattr(election, "SILENT_S", 1.0)
    held = [f"SELECT pg_advisory_lock({lock_key(role)})" for role in LeaderRole]
    with abandoned_session(postgres_database, *held):
        async with opened(postgres_database) as ledger:
            await until(lambda: all(ledger.cluster.holds(role) for role in LeaderRole))


def test_recently_active_sessions_are_not_terminated(postgres_database: str) -> None:
    take_write_lock = f"BEGIN; SELECT pg_advisory_xact_lock({lock_key(WRITE_LOCK)})"
    take_role = f"SELECT pg_advisory_lock({lock_key(LeaderRole.REAPER)})"
    engine = open_engine(postgres_database)
    with (
        abandoned_session(postgres_database, take_write_lock) as one,
        abandoned_session(postgres_database, take_role) as two,
    ):
        with engine.connect() as connection:
            assert end_silent_sessions(connection, LeaderRole, silent_s=60.0) == 0
        assert one.execute("SELECT 1").fetchone() == two.execute("SELECT 1").fetchone() == (1,)
    engine.dispose()


async def test_slow_start_suggests_a_missing_standby(postgres_database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ledger_module, "SILENT_S", 0.2)
    async with contextlib.AsyncExitStack() as stack:
        with capture_logs() as logs, psycopg.connect(postgres_database) as other:
            other.execute(f"SELECT pg_advisory_xact_lock({lock_key(WRITE_LOCK)})".encode())
            opening = asyncio.create_task(stack.enter_async_context(opened(postgres_database)))
            await until(logged(logs, "ledger_slow_to_open"))
        monkeypatch.undo()
        await opening
    assert "standby" in logs[0]["todo"]


async def test_unresponsive_database_is_logged_and_calls_fail_until_it_recovers(
    postgres_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ledger_module, "SILENT_S", 0.5)
    holds, released = threading.Event(), threading.Event()

    def hold() -> None:
        with psycopg.connect(postgres_database) as other:
            other.execute(f"SELECT pg_advisory_xact_lock({lock_key(WRITE_LOCK)})".encode())
            holds.set()
            while not released.wait(0.05):
                other.execute("SELECT 1")  # stay active, so that the session is not terminated

    async with opened(postgres_database) as ledger:
        with capture_logs() as logs:
            holding = asyncio.create_task(asyncio.to_thread(hold))
            try:
                assert await asyncio.to_thread(holds.wait, TEST_TIMEOUT_S)
                logs.clear()  # a slow machine may already have logged a timeout
                waiting = asyncio.create_task(ledger.call(submission(new_task())))
                await until(logged(logs, "ledger_unavailable"))
                await until(lambda: ledger._blocked_s() > 0.5)
                (entry,) = [line for line in logs if line["event"] == "ledger_unavailable"]
                assert entry["reason"].startswith("no response for ")  # from the sweep or an earlier call
                with pytest.raises(LedgerUnavailable, match="no response for"):
                    await ledger.call(Probe())
                with pytest.raises(LedgerUnavailable, match="no response for"):
                    await ledger.read(lambda reader: reader.counts())
            finally:
                released.set()
            await waiting
            await until(logged(logs, "ledger_available"))
            await holding
        assert (await ledger.read(lambda reader: reader.counts()))[Status.PENDING] == 1


@pytest.mark.parametrize(
    ("module", "limit"), [(ledger_module, "SILENT_S"), (election, "STOP_TIMEOUT_S")], ids=["writer", "cluster"]
)
async def test_closing_on_frozen_server_fails_waiting_calls(
    postgres: Postgres, postgres_database: str, monkeypatch: pytest.MonkeyPatch, module: Any, limit: str
) -> None:
    monkeypatch.setattr(ledger_module, "SILENT_S", TEST_TIMEOUT_S)
    monkeypatch.setattr(election, "STOP_TIMEOUT_S", TEST_TIMEOUT_S)
    monkeypatch.setattr(module, limit, 0.5)
    with capture_logs() as logs:
        async with closable_ledger(postgres_database) as (ledger, close):
            reading = asyncio.create_task(ledger.read(slow_read))
            await until(lambda: bool(postgres.execute(LONG_READS)))
            with postgres.frozen(postgres_database):
                calling = asyncio.create_task(ledger.call(submission(new_task())))
                async with asyncio.timeout(TEST_TIMEOUT_S):
                    await close()
                    for waiting in (calling, reading):
                        with pytest.raises(LedgerUnavailable):
                            await waiting
    assert [line["event"] for line in logs].count("ledger_hung_up") == 1


async def test_calls_to_frozen_server_fail_during_shutdown(
    postgres: Postgres, postgres_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ledger_module, "SILENT_S", 0.5)
    async with closable_ledger(postgres_database) as (ledger, close):
        with postgres.frozen(postgres_database):
            ledger.begin_shutdown()
            async with asyncio.timeout(TEST_TIMEOUT_S):
                for _ in range(2):
                    with pytest.raises(LedgerUnavailable):
                        await ledger.call(submission(new_task()))
                await close()


async def test_api_server_with_unsaved_workers_closes_on_frozen_database(
    tmp_path: Path, postgres: Postgres, postgres_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ledger_module, "SILENT_S", 0.5)
    with capture_logs() as logs:
        async with contextlib.AsyncExitStack() as stack:
            stage = await stack.enter_async_context(running_api(tmp_path, ledger=postgres_database))
            alice = await stage.worker("alice")
            await alice.poll(want=1)
            with postgres.frozen(postgres_database):
                for worker in stage.server.fleet.all():
                    worker.unsaved = True
                async with asyncio.timeout(TEST_TIMEOUT_S):
                    await stack.aclose()
    assert logged(logs, "workers_not_saved")()


async def test_close_waits_for_pending_calls_if_server_responds_in_time(
    postgres: Postgres, postgres_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ledger_module, "SILENT_S", TEST_TIMEOUT_S)
    monkeypatch.setattr(election, "STOP_TIMEOUT_S", TEST_TIMEOUT_S)
    checks = 0

    def silent_s(ledger: Ledger) -> float:
        nonlocal checks
        checks += 1
        return original(ledger)

    original = Ledger._blocked_s
    monkeypatch.setattr(Ledger, "_blocked_s", silent_s)
    with capture_logs() as logs:
        async with closable_ledger(postgres_database) as (ledger, close):
            with postgres.frozen(postgres_database):
                waiting = asyncio.create_task(ledger.call(submission(new_task())))
                closing = asyncio.create_task(close())
                await until(lambda: checks > 2)
                assert not waiting.done()
                assert not closing.done()
            async with asyncio.timeout(TEST_TIMEOUT_S):
                await closing
                await waiting
    assert not logged(logs, "ledger_hung_up")()
    async with opened(postgres_database) as ledger:
        assert (await ledger.read(lambda reader: reader.counts()))[Status.PENDING] == 1


async def test_read_only_server_allows_reads_but_no_writes_or_leader_roles(
    postgres: Postgres, postgres_database: str
) -> None:
    name = postgres_database.rsplit("/", 1)[1]
    async with opened(postgres_database, "one") as ledger:
        await ledger.call(submission(new_task()))
        postgres.execute(f"ALTER DATABASE {name} SET default_transaction_read_only = on")
        with capture_logs() as logs:
            terminate_sessions(postgres, name)
            await until_unavailable(ledger, "read-only")
            assert (await ledger.read(lambda reader: reader.counts()))[Status.PENDING] == 1
            await until(logged(logs, "ledger_unavailable"))
            await until(lambda: not ledger.cluster.holds(LeaderRole.REAPER))
            assert not logged(logs, "office_taken")()
            postgres.execute(f"ALTER DATABASE {name} RESET default_transaction_read_only")
            await until(logged(logs, "ledger_available"))
            await until(lambda: ledger.cluster.holds(LeaderRole.REAPER))
        assert len((await ledger.call(poll(ALICE, want=1))).granted) == 1


async def test_terminated_sessions_fail_at_most_one_call(postgres: Postgres, postgres_database: str) -> None:
    name = postgres_database.rsplit("/", 1)[1]
    async with opened(postgres_database, "one") as one, opened(postgres_database, "two") as two:
        for _ in range(3):
            terminate_sessions(postgres, name)
            for ledger in (one, two):
                op = submission(new_task())
                with contextlib.suppress(LedgerUnavailable):
                    await ledger.call(op)
                await ledger.call(op)
            await until(lambda: one.cluster.holds(LeaderRole.REAPER) or two.cluster.holds(LeaderRole.REAPER))
        assert sum((await one.read(lambda reader: reader.counts())).values()) == 6


async def test_missing_table_makes_the_ledger_unavailable(postgres: Postgres, postgres_database: str) -> None:
    name = postgres_database.rsplit("/", 1)[1]
    async with opened(postgres_database) as ledger:
        postgres.execute("ALTER TABLE tasks RENAME TO elsewhere", name)
        with pytest.raises(LedgerUnavailable, match='"tasks" does not exist'):
            await ledger.call(submission(new_task()))
        postgres.execute("ALTER TABLE elsewhere RENAME TO tasks", name)
        await ledger.call(submission(new_task()))


def test_server_detects_dead_root_within_ten_seconds(postgres_database: str) -> None:
    with abandoned_session(postgres_database) as session:
        timeout = session.execute("SHOW tcp_user_timeout").fetchone()
        assert timeout == ("10000",)


@pytest.mark.parametrize(
    ("exc", "expected"),
    [
        (psycopg.errors.UndefinedTable(), True),
        (psycopg.errors.InsufficientPrivilege(), True),
        (psycopg.errors.ReadOnlySqlTransaction(), True),
        (psycopg.errors.DiskFull(), True),
        (psycopg.errors.TooManyConnections(), True),
        (psycopg.errors.QueryCanceled(), True),
        (psycopg.errors.DataCorrupted(), True),
        (psycopg.OperationalError("the connection is closed"), True),
        (psycopg.errors.UniqueViolation(), False),
        (psycopg.errors.NumericValueOutOfRange(), False),
        (psycopg.errors.UntranslatableCharacter(), False),
        (psycopg.errors.ProgramLimitExceeded(), False),
        (psycopg.DataError("a text with NUL"), False),
    ],
    ids=lambda value: type(value).__name__,
)
def test_postgresql_errors_are_classified(exc: Exception, expected: bool) -> None:
    assert is_database_failure(exc, psycopg) is expected


@pytest.mark.parametrize(
    ("exc", "expected"),
    [
        (sqlite3.OperationalError("database or disk is full"), True),
        (sqlite3.DatabaseError("database disk image is malformed"), True),
        (sqlite3.IntegrityError("UNIQUE constraint failed"), False),
        (sqlite3.ProgrammingError("type is not supported"), False),
    ],
    ids=lambda value: type(value).__name__,
)
def test_sqlite_errors_are_classified(exc: Exception, expected: bool) -> None:
    assert is_database_failure(exc, sqlite3) is expected
