"""PostgreSQL support: connection settings, the write lock and commit notifications.

Every write transaction holds one advisory lock, the equivalent of SQLite's ``BEGIN IMMEDIATE``. Only the wait for the
disk happens outside the lock (see ``commit_statements``). Guards, counters and rate limits therefore work across roots
with no extra code, and deadlocks are impossible. Fences and event IDs increase in commit order, so a reader that pages
by event ID misses nothing.

A root that freezes or silently loses its connection during a transaction blocks the others for at most
``IDLE_IN_TRANSACTION_S`` plus one heartbeat. Then either the server or another root (``end_silent_sessions``)
terminates its session.
"""

from __future__ import annotations

import contextlib
import os
import select
import socket
import threading
import weakref
from collections.abc import Iterable
from typing import Any, Final

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.engine import Engine
from sqlalchemy.exc import ArgumentError, DisconnectionError, NoSuchModuleError, SQLAlchemyError

from rendezvous.ledger.db.errors import name_of, unavailable
from rendezvous.ledger.db.hosts import follow_primary
from swarm.errors import ConfigurationError
from swarm.system.process.extras import install_hint

#: The NOTIFY channel that carries the last event ID of each committed group.
CHANNEL: Final = "swarm_ledger"
#: The first key of every advisory lock. The second is a hash of the schema name and the lock name.
LOCKS: Final = 0x5357_4152  # "SWAR"
WRITE_LOCK: Final = "writing"

CONNECT_TIMEOUT_S: Final = 5
#: The longest that a frozen root can hold the write lock.
IDLE_IN_TRANSACTION_S: Final = 5
#: Exceeds the idle timeout, so that a frozen root delays the other roots but doesn't make them fail.
LOCK_TIMEOUT_S: Final = 10
#: The time it takes to detect that the other end of a connection is gone.
TCP_TIMEOUT_S: Final = 10

#: Default libpq options. The URL can override them.
_CONNECT_OPTIONS: Final = {
    "connect_timeout": CONNECT_TIMEOUT_S,
    "keepalives_idle": TCP_TIMEOUT_S // 2,
    "keepalives_interval": 1,
    "keepalives_count": TCP_TIMEOUT_S // 2,
    "tcp_user_timeout": TCP_TIMEOUT_S * 1000,
    "application_name": "swarm-root",
}
_POOLER_PROBES: Final = 3
_SESSION: Final = (
    "SET timezone = 'UTC'",
    f"SET idle_in_transaction_session_timeout = '{IDLE_IN_TRANSACTION_S}s'",
    f"SET lock_timeout = '{LOCK_TIMEOUT_S}s'",
    "SET jit = off",  # with a million tasks, JIT spends a second compiling queries that run instantly
    # Commits must be durable, so override the only value that would break this.
    "SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'",
)
#: Lets the server detect a dead root just as quickly. Not every platform supports these settings.
_SERVER_KEEPALIVES: Final = (
    f"SET tcp_keepalives_idle = {TCP_TIMEOUT_S // 2}",
    "SET tcp_keepalives_interval = 1",
    f"SET tcp_keepalives_count = {TCP_TIMEOUT_S // 2}",
    f"SET tcp_user_timeout = '{TCP_TIMEOUT_S}s'",
)
#: The writer only reads a few rows by index. With stale statistics, the planner would instead scan every task that was
#: active since the last vacuum, which took 14 ms of a 50 ms group.
WRITING_SESSION: Final = (
    "SET enable_seqscan = off",
    "SET enable_bitmapscan = off",
    "SET enable_hashjoin = off",
    "SET enable_mergejoin = off",
    "SET plan_cache_mode = force_generic_plan",
    "SET client_min_messages = warning",  # only a warning reveals that the wait for the standby was cancelled
)
#: Begins a transaction and acquires the write lock. The counters are read in a separate statement, so that its snapshot
#: includes everything committed while waiting for the lock.
BEGIN_STATEMENTS: Final = (
    "BEGIN ISOLATION LEVEL READ COMMITTED",
    f"SELECT pg_advisory_xact_lock({LOCKS}, hashtext(current_schema() || '.{WRITE_LOCK}'))",
    "SET LOCAL synchronous_commit = off",
    "SELECT name, value FROM counters",
)


def is_postgres(url: sa.URL) -> bool:
    return url.get_backend_name() in ("postgresql", "postgres")


def lock_key(name: str) -> str:
    """Return SQL for the two keys of an advisory lock. Ledgers in different schemas get different keys."""
    return f"{LOCKS}, hashtext(current_schema() || '.{name}')"


def open_postgres(url: sa.URL, *, reading: bool) -> Engine:
    """Create an engine for a PostgreSQL database, with read-only sessions if ``reading`` is set.

    Raises:
        ConfigurationError: psycopg isn't installed, or the URL specifies another driver or invalid options.
    """
    location = name_of(url)
    if url.drivername not in ("postgresql", "postgres", "postgresql+psycopg"):
        raise ConfigurationError(
            f"the ledger {location} specifies an unsupported driver", hint="use postgresql://HOST/NAME"
        )
    connect_args = {name: value for name, value in _CONNECT_OPTIONS.items() if name not in url.query}
    # Readers skip transactions and pre-pings, so that a read takes one round trip.
    pooling: dict[str, Any] = {"pool_pre_ping": True, "isolation_level": "READ COMMITTED"}
    if reading:
        pooling = {"pool_reset_on_return": None, "isolation_level": "AUTOCOMMIT"}
    try:
        engine = sa.create_engine(
            url.set(drivername="postgresql+psycopg"),
            connect_args=connect_args,
            **pooling,
        )
    except (NoSuchModuleError, ModuleNotFoundError) as exc:
        raise ConfigurationError(
            f"the ledger {location} needs a driver that isn't installed: {getattr(exc, 'name', None) or exc}",
            hint=install_hint("psycopg[binary]"),
        ) from exc
    except ArgumentError as exc:
        raise ConfigurationError(f"the ledger {location} has invalid options: {exc}") from exc
    follow_primary(engine)

    @event.listens_for(engine, "first_connect")
    def check_pool_mode(connection: Any, _record: Any) -> None:
        if _shares_sessions(connection):
            connection.close()
            raise ConfigurationError(
                f"the ledger {location} is behind a connection pooler in transaction mode",
                hint="set pool_mode = session in PgBouncer, or connect to PostgreSQL directly",
            )

    @event.listens_for(engine, "connect")
    def configure(connection: Any, _record: Any) -> None:
        autocommit, connection.autocommit = connection.autocommit, True
        for statement in _SESSION:
            connection.execute(statement)
        for statement in _SERVER_KEEPALIVES:
            with contextlib.suppress(engine.dialect.loaded_dbapi.Error):
                connection.execute(statement)
        if reading:
            connection.execute("SET default_transaction_read_only = on")
        connection.autocommit = autocommit

    if reading:

        @event.listens_for(engine, "checkout")
        def replace_disconnected(connection: Any, _record: Any, _borrowed: Any) -> None:
            if _is_disconnected(connection, engine.dialect.loaded_dbapi.Error):
                raise DisconnectionError  # the pool opens another one

    return engine


def _shares_sessions(connection: Any) -> bool:
    """Return True if a pooler gives one server session to several clients, which breaks locks and settings."""

    def get_pid(client: Any) -> int:
        with client.transaction():
            return int(client.execute("SELECT pg_backend_pid()", prepare=False).fetchone()[0])

    if get_pid(connection) == connection.info.backend_pid:  # a pooler reports its own ID
        return False
    with connection.connect(connection.info.dsn, password=connection.info.password) as other:
        pids = [(get_pid(connection), get_pid(other)) for _ in range(_POOLER_PROBES)]
    # A dedicated session keeps its process, which no other client sees.
    return len(set(pids)) > 1 or pids[0][0] == pids[0][1]


def _is_disconnected(connection: Any, driver_error: type[Exception]) -> bool:
    """Return True if an idle connection was closed. Pings the server only if it has sent unexpected data."""
    if connection.closed:
        return True
    poller = select.poll()
    poller.register(connection.fileno(), select.POLLIN)
    if not poller.poll(0):
        return False
    try:
        connection.execute("SELECT 1")
    except driver_error:
        return True
    return False


class OpenConnections:
    """A registry of an engine's new connections, used to abort calls that are blocked on them.

    libpq waits for a frozen server for as long as the TCP connection stays open. The only way to interrupt it is to
    shut down the socket from another thread.
    """

    def __init__(self, engine: Engine) -> None:
        self._lock: Final = threading.Lock()
        self._open: Final[weakref.WeakSet[Any]] = weakref.WeakSet()
        self._driver: Final[Any] = engine.dialect.loaded_dbapi
        event.listen(engine, "connect", self._add, insert=True)  # first, because the other listener can block

    def _add(self, connection: Any, _record: Any) -> None:
        with self._lock:
            self._open.add(connection)

    def abort(self) -> int:
        """Shut down all open connections, failing any calls in progress, and return their number. Thread-safe."""
        with self._lock:
            connections = list(self._open)
        count = 0
        for connection in connections:
            # The connection may just have closed, and its descriptor may even be reused before dup(). That is
            # acceptable because the root is shutting down.
            with contextlib.suppress(OSError, self._driver.Error):
                with socket.socket(fileno=os.dup(connection.fileno())) as sock:
                    sock.shutdown(socket.SHUT_RDWR)
                count += 1
        return count


def acquire_write_lock(connection: sa.Connection) -> None:
    """Hold the ledger's write lock until this transaction ends. On SQLite, BEGIN has already acquired it."""
    if connection.dialect.name == "postgresql":
        connection.exec_driver_sql(f"SELECT pg_advisory_xact_lock({lock_key(WRITE_LOCK)})")


def end_silent_sessions(connection: sa.Connection, roles: Iterable[str], *, silent_s: float) -> int:
    """Terminate idle sessions of other roots that hold the write lock or a leader role, and return their number.

    The server's own timeouts are not enough. They don't run after a Flush message, which ``pipeline.py`` sends to
    request rows, and a proxy may keep a dead connection open.

    Args:
        connection: a connection to the ledger's database. Sessions of other database users are left alone.
        roles: the lock names of the leader roles.
        silent_s: the idle time after which the holder of a role is considered dead.
    """
    # After a Flush message, a session that waits for its root still counts as active.
    holds_write_lock = f"a.wait_event = 'ClientRead' AND a.query NOT LIKE 'COPY %%' AND {_lock(WRITE_LOCK)}"
    holds_role = f"a.state = 'idle' AND ({' OR '.join(map(_lock, roles))})"
    count = connection.exec_driver_sql(
        "SELECT count(pg_terminate_backend(a.pid)) FROM pg_locks locks JOIN pg_stat_activity a USING (pid) "  # noqa: S608 -- only constants are interpolated
        f"WHERE locks.locktype = 'advisory' AND locks.granted AND locks.classid = {LOCKS} AND locks.objsubid = 2 "
        "AND a.datname = current_database() AND a.usename = current_user AND a.pid <> pg_backend_pid() "
        f"AND (({holds_write_lock} AND {_idle_for(IDLE_IN_TRANSACTION_S)}) OR ({holds_role} AND {_idle_for(silent_s)}))"
    ).scalar()
    return int(count or 0)


def _lock(name: str) -> str:
    """Return an SQL condition that matches this lock in ``pg_locks``."""
    return f"locks.objid = hashtext(current_schema() || '.{name}')::oid"


def _idle_for(seconds: float) -> str:
    """Return an SQL condition that matches sessions in ``pg_stat_activity`` that have been idle for this long."""
    return f"a.state_change < clock_timestamp() - interval '{seconds:g} seconds'"


def database_time(engine: Engine) -> float:
    """Return the database's current time in Unix seconds.

    Raises:
        LedgerUnavailable: the database doesn't respond.
    """
    try:
        with engine.connect() as connection:
            return float(connection.exec_driver_sql("SELECT extract(epoch FROM clock_timestamp())").scalar_one())
    except SQLAlchemyError as exc:
        raise unavailable(engine, exc) from exc


def commit_statements(last_event: int | None, *, wrote: bool) -> list[str]:
    """Return the statements that commit a group, wait for the disk and the standby, and notify the other roots.

    The first commit is asynchronous and releases the write lock, so another root can start at once. A second,
    synchronous commit follows. Because the WAL is written in order, this also flushes all earlier commits. Results and
    notifications are therefore sent only for durable data, and another root's later commit can't become durable first.
    Only a query between the two commits can see data that a crash would undo.

    ``NOTIFY`` holds a lock on the whole server until its transaction ends. It therefore has a third transaction, which
    writes no data and so waits for nothing.
    """
    statements = ["COMMIT"]
    if wrote:
        statements += ["BEGIN", "SELECT pg_logical_emit_message(true, 'swarm', '')", "COMMIT"]
    if last_event is not None:
        statements.append(f"NOTIFY {CHANNEL}, '{int(last_event)}'")
    return statements
