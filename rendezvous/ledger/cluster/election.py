"""Cluster membership and leader election for roots that share a PostgreSQL ledger.

A dedicated thread and connection listen for other roots' commits. Every ``HEARTBEAT_INTERVAL_S``, they also send a
heartbeat and try to acquire each leader role. A role is a session-level advisory lock, so it is released as soon as the
session ends, for whatever reason. Other roots terminate sessions that go silent, for example because a root froze or
its connection broke.

A root that loses its session loses its roles immediately, and the ledger's guards reject any work it had started. A
SQLite ledger has only one root and uses ``SingleRoot``.
"""

from __future__ import annotations

import select
import socket
import threading
import time
from collections.abc import Callable
from typing import Any, Final

import attrs
import sqlalchemy as sa
import structlog
from sqlalchemy.engine import Engine
from sqlalchemy.exc import SQLAlchemyError

from rendezvous.ledger.cluster.registry import (
    SILENT_S,
    live_roots,
    register,
    send_heartbeat,
    unregister,
)
from rendezvous.ledger.cluster.roles import HEARTBEAT_INTERVAL_S, LeaderRole, RootInfo
from rendezvous.ledger.db.errors import driver_message, name_of
from rendezvous.ledger.db.postgres import CHANNEL, end_silent_sessions, lock_key

log = structlog.get_logger()

#: The delay before reconnecting to the database.
RECONNECT_DELAY_S: Final = 0.5
#: Startup waits for the first election so that a lone root sweeps at once, but gives up if the database is down.
START_TIMEOUT_S: Final = 5.0
#: The time allowed for the thread to stop. It may be in the middle of connecting.
STOP_TIMEOUT_S: Final = 10.0


class Cluster:
    """The cluster of roots on a PostgreSQL ledger.

    ``start`` starts the listener thread. ``stop`` ends it and releases its connection and roles.

    Args:
        engine: the ledger's database.
        on_commit: called on the listener thread with the last committed event ID and the ID of the committing session,
            or with None if notifications may have been missed.
    """

    exclusive = True

    def __init__(self, engine: Engine, *, on_commit: Callable[[tuple[int, int] | None], None]) -> None:
        self._engine: Final = engine
        self._driver: Any = engine.dialect.loaded_dbapi
        self._on_commit: Final = on_commit
        self._thread: Final = threading.Thread(target=self._run, name="ledger-neighbours", daemon=True)
        self._wake_sender, self._wake_receiver = socket.socketpair()
        self._first_election: Final = threading.Event()
        self._stopping = False
        self._disconnected = False
        self._roles: frozenset[LeaderRole] = frozenset()
        self._roots: tuple[RootInfo, ...] = ()
        self._card: RootInfo | None = None

    def holds(self, role: LeaderRole) -> bool:
        return role in self._roles

    def roots(self) -> tuple[RootInfo, ...]:
        """Return the live roots, or the last known ones while the database is unavailable."""
        return self._roots

    def join(self, card: RootInfo) -> None:
        """Register this root. Blocks for one transaction.

        Raises:
            ConfigurationError: this root may not share the ledger.
            LedgerUnavailable: the database can't be written.
        """
        register(self._engine, card)
        with self._engine.connect() as connection:
            self._roots = live_roots(connection)
        self._card = card
        self._wake_sender.send(b"\0")

    def set_url(self, url: str) -> None:
        """Register a new URL for this root with the next heartbeat."""
        if self._card is not None:
            self._card = attrs.evolve(self._card, url=url)

    def start(self) -> None:
        """Start the listener thread and wait for the first election."""
        self._thread.start()
        self._first_election.wait(START_TIMEOUT_S)

    def stop(self) -> bool:
        """Release all roles and leave the cluster. Return False if that takes longer than ``STOP_TIMEOUT_S``."""
        self._stopping = True
        self._wake_sender.send(b"\0")
        self._thread.join(STOP_TIMEOUT_S)
        if self._thread.is_alive():
            return False
        self._wake_sender.close()
        self._wake_receiver.close()
        return True

    # ── listener thread ───────────────────────────────────────────────────────────────────────────────────────────

    def _run(self) -> None:
        while not self._stopping:
            try:
                with self._engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
                    try:
                        self._listen(connection)
                        if self._card is not None:
                            unregister(connection, self._card.id)
                    finally:
                        self._roles = frozenset()
                        connection.invalidate()  # the session holds the locks, so it must not return to the pool
            except (SQLAlchemyError, self._driver.Error, OSError) as exc:
                if not self._disconnected:
                    log.warning("ledger_neighbours_lost", ledger=name_of(self._engine.url), reason=driver_message(exc))
                self._disconnected = True
                self._wait_readable(RECONNECT_DELAY_S)
            except Exception:
                # Supervision boundary: if this thread died, the root would never sweep or pay again.
                log.exception("ledger_neighbours_failed")
                self._disconnected = True
                self._wait_readable(RECONNECT_DELAY_S)

    def _listen(self, connection: sa.Connection) -> None:
        driver: Any = connection.connection.driver_connection
        connection.exec_driver_sql(f"LISTEN {CHANNEL}")
        while not self._stopping:
            if self._card is not None:
                send_heartbeat(connection, self._card)  # first, so that no role is taken on a read-only database
            if terminated := end_silent_sessions(connection, LeaderRole, silent_s=SILENT_S):
                log.warning("silent_sessions_ended", sessions=terminated)
            self._roles = frozenset(role for role in LeaderRole if self._try_acquire(connection, role))
            self._first_election.set()
            self._roots = live_roots(connection)
            if self._disconnected:
                self._disconnected = False
                log.info("ledger_neighbours_back", roots=len(self._roots))
                self._on_commit(None)
            self._forward_notifications(driver)

    def _try_acquire(self, connection: sa.Connection, role: LeaderRole) -> bool:
        if role in self._roles:
            return True
        acquired = connection.exec_driver_sql(f"SELECT pg_try_advisory_lock({lock_key(role)})").scalar()
        if acquired:
            log.info("office_taken", office=role.value)
        return bool(acquired)

    def _forward_notifications(self, driver: Any) -> None:
        """Forward commit notifications until the next heartbeat is due."""
        beat_at = time.monotonic() + HEARTBEAT_INTERVAL_S
        while True:
            # Drain before waiting: notifications that arrived during a statement are already buffered.
            for notification in driver.notifies(timeout=0):
                self._on_commit((int(notification.payload), notification.pid))
            remaining_s = beat_at - time.monotonic()
            if remaining_s <= 0 or not self._wait_readable(remaining_s, driver.fileno()):
                return

    def _wait_readable(self, seconds: float, *sources: int) -> bool:
        """Wait for input, a wake-up or the timeout. Return True if one of ``sources`` is readable."""
        wake_fd = self._wake_receiver.fileno()
        poller = select.poll()  # select() fails on descriptors above 1023, and each worker session uses one
        for source in (wake_fd, *sources):
            poller.register(source, select.POLLIN)
        ready = {source for source, _ in poller.poll(seconds * 1000)}
        if wake_fd in ready:
            self._wake_receiver.recv(64)
        return any(source in ready for source in sources)
