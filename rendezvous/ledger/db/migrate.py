"""Schema creation and Alembic migrations, run in a single transaction.

An existing SQLite ledger is copied before it is migrated, so that the operator can return to the previous version.
A PostgreSQL ledger is migrated only by the commands that are meant for it.
"""

from __future__ import annotations

import contextlib
import shlex
import sqlite3
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import attrs
import structlog

from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.errors import list_error_types, list_location_options, name_of, unavailable
from rendezvous.ledger.db.sqlite import SCHEMA_FILE, SqliteEngine, enable_auto_vacuum
from swarm.errors import ConfigurationError, LedgerUnavailable
from swarm.system.files.atomic import atomic_file
from swarm.system.files.sqlite_file import connect_durably

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.engine import Engine

    from rendezvous.ledger.db.engine import LedgerEngine

log = structlog.get_logger()

#: The interval between progress messages during a long copy.
PROGRESS_INTERVAL_S: Final = 5.0
_PAGES_PER_STEP: Final = 10_000


#: The name of each migration file starts with its revision.
_MIGRATIONS: Final = Path(__file__).parent / "migrations"
_REVISION: Final = "SELECT version_num FROM alembic_version"


def _check_encoding(connection: sa.Connection, location: str) -> None:
    if connection.dialect.name == "postgresql":
        encoding = connection.exec_driver_sql("SHOW server_encoding").scalar()
        if encoding != "UTF8":
            raise ConfigurationError(
                f"the ledger {location} is encoded as {encoding}; a ledger needs UTF8",
                hint="create the database with: createdb --encoding UTF8 --template template0 NAME",
            )


@attrs.frozen
class Versions:
    """The migration state of a ledger.

    Args:
        present: the current revision, or None if there are no tables yet.
        missing: the pending revisions, in order. For a new ledger, this is only the latest revision.
    """

    present: str | None
    missing: tuple[str, ...]


def _versions(connection: sa.Connection, location: str) -> Versions:
    from sqlalchemy import inspect

    has_tables = inspect(connection).has_table("alembic_version")
    return _compare_revision(connection.exec_driver_sql(_REVISION).scalar() if has_tables else None, location)


def _compare_revision(present: str | None, location: str) -> Versions:
    known = sorted(path.name.partition("_")[0] for path in (_MIGRATIONS / "versions").glob("[0-9]*.py"))
    if present is not None and present < known[0]:
        raise ConfigurationError(
            f"the ledger at {location} was written before the first release (schema revision {present})",
            hint=f"first run an intermediate version with schema revision {known[0]}; nothing was changed",
        )
    if present is not None and present not in known:
        raise ConfigurationError(
            f"the ledger at {location} was written by a newer version (schema revision {present})",
            hint="run the version that wrote it, or a newer one; nothing was changed",
        )
    return Versions(present, tuple(known[-1:] if present is None else known[known.index(present) + 1 :]))


def migration_state(engine: Engine) -> Versions:
    """Return a ledger's migration state without changing it.

    Raises:
        LedgerUnavailable: the database can't be opened.
        ConfigurationError: its schema revision is not supported by this version.
    """
    try:
        with engine.connect() as connection:
            return _versions(connection, name_of(engine.url))
    except list_error_types(engine) as exc:
        raise unavailable(engine, exc) from exc


def migrate(engine: LedgerEngine, *, keeps_copy: bool = True, data: Path | None = None) -> Versions:
    """Create or upgrade the tables, and return the previous migration state.

    Args:
        engine: the ledger's database.
        keeps_copy: copy a SQLite ledger to ``NAME.before-REVISION`` before upgrading it, and refuse to upgrade a
            PostgreSQL ledger.
        data: the root's data directory, for the command that such a refusal names.

    Raises:
        LedgerUnavailable: the database can't be opened or written.
        ConfigurationError: its schema revision is not supported by this version, or it needs a backup first.
    """
    if not isinstance(engine, SqliteEngine):
        if keeps_copy and engine.dialect.name == "postgresql":
            _refuse_pending_migrations(engine, data)
        return _migrate(engine, keeps_copy=keeps_copy)
    versions = _create_if_empty(engine)
    if not (versions.present and versions.missing):
        return versions
    engine.dispose()
    upgrading = open_engine(engine.url.database, busy_timeout_ms=engine.busy_timeout_ms)
    try:
        return _migrate(upgrading, keeps_copy=keeps_copy)
    finally:
        upgrading.dispose()


def _refuse_pending_migrations(engine: Engine, data: Path | None) -> None:
    versions = migration_state(engine)
    if versions.present and versions.missing:
        backup = "swarm-backup" if data is None else f"{data.absolute()}-backup"
        command = shlex.join(["swarm-root", "upgrade", backup, *list_location_options(engine.url, data)])
        raise ConfigurationError(
            f"the ledger at {name_of(engine.url)} needs a migration, which cannot be undone without a backup",
            hint=f"nothing was changed; stop all roots, then back up and migrate it with:\n{command}",
        )


def _create_if_empty(engine: SqliteEngine) -> Versions:
    try:
        with contextlib.closing(engine.raw_connection()) as connection:
            execute = connection.driver_connection.execute
            execute("BEGIN IMMEDIATE")
            has_tables = execute("SELECT 1 FROM sqlite_master WHERE name = 'alembic_version'").fetchone()
            row = execute(_REVISION).fetchone() if has_tables else None
            versions = _compare_revision(row[0] if row else None, name_of(engine.url))
            if versions.present is None:
                _create(execute, versions)
            execute("COMMIT")
    except sqlite3.Error as exc:
        raise unavailable(engine, exc) from exc
    return versions


def _migrate(engine: Engine, *, keeps_copy: bool) -> Versions:
    from rendezvous.ledger.db.postgres import acquire_write_lock

    location, is_sqlite = name_of(engine.url), engine.dialect.name == "sqlite"
    try:
        with engine.begin() as connection:
            acquire_write_lock(connection)
            _check_encoding(connection, location)
            versions = _versions(connection, location)
            if versions.present is None:
                _create(connection.exec_driver_sql, versions, postgres=None if is_sqlite else connection)
            elif versions.missing:
                _upgrade(engine, connection, versions, keeps_copy=keeps_copy)
    except list_error_types(engine) as exc:
        raise unavailable(engine, exc) from exc
    if versions.present and versions.missing and is_sqlite:
        try:
            enable_auto_vacuum(engine.url.database or "")
        except sqlite3.Error as exc:  # the ledger still works, and reuses free space instead of returning it
            log.warning("ledger_not_vacuumed", ledger=location, reason=str(exc))
    return versions


def _create(execute: Callable[[str], object], versions: Versions, *, postgres: sa.Connection | None = None) -> None:
    if postgres is None:
        for statement in SCHEMA_FILE.read_text().split(";\n")[:-1]:  # executescript() would commit first
            execute(statement)
    else:
        from rendezvous.ledger.db.tables import metadata

        metadata.create_all(postgres, checkfirst=False)
    execute("INSERT INTO last_writer (n, holder) VALUES (1, 0)")
    execute(f"INSERT INTO alembic_version (version_num) VALUES ('{versions.missing[-1]}')")  # noqa: S608 -- a constant


def _upgrade(engine: Engine, connection: sa.Connection, versions: Versions, *, keeps_copy: bool) -> None:
    from alembic import command  # takes 0.25 s to import, and most starts don't need it
    from alembic.config import Config

    config = Config()
    config.set_main_option("script_location", str(_MIGRATIONS).replace("%", "%%"))
    attributes: dict[str, Any] = config.attributes
    attributes["connection"] = connection
    location, started_at = name_of(engine.url), time.monotonic()
    log.info("ledger_migration_started", ledger=location, tables=versions.present, missing=versions.missing)
    if keeps_copy and engine.dialect.name == "sqlite":
        _save_copy(Path(engine.url.database or ""), before=versions.missing[0])
    attributes["applied"] = lambda revision: log.info("ledger_revision_applied", revision=revision)
    command.upgrade(config, "head")
    log.info("ledger_migrated", ledger=location, took_s=round(time.monotonic() - started_at, 1))


def _save_copy(ledger: Path, *, before: str) -> None:
    """Copy the ledger file while the migration holds the write lock, replacing any copy from a previous attempt."""
    copy = ledger.with_name(f"{ledger.name}.before-{before}")
    logged_at = time.monotonic()

    def log_progress(_status: int, remaining: int, total: int) -> None:
        nonlocal logged_at
        if time.monotonic() - logged_at > PROGRESS_INTERVAL_S:
            logged_at = time.monotonic()
            log.info("ledger_copying", copy=str(copy), done=f"{1 - remaining / total:.0%}")

    try:
        with atomic_file(copy) as temporary:
            copy_sqlite(ledger, temporary, progress=log_progress)
    except (OSError, LedgerUnavailable) as exc:
        reason = exc.reason if isinstance(exc, LedgerUnavailable) else exc.strerror
        raise ConfigurationError(
            f"the ledger can't be copied to {copy} before the migration: {reason}",
            hint=f"free up {ledger.stat().st_size} bytes in that directory; nothing was changed",
        ) from exc
    log.info("ledger_copied", copy=str(copy), size_bytes=copy.stat().st_size)


def copy_sqlite(source: Path, target: Path, *, progress: Callable[[int, int, int], object] | None = None) -> None:
    """Copy a SQLite database atomically. Other connections to either file may stay open.

    Args:
        source: the ledger to read.
        target: the file to write.
        progress: a progress callback that takes a status, the remaining pages and the total pages.

    Raises:
        LedgerUnavailable: the source can't be read or the target can't be written.
    """
    try:
        with (
            contextlib.closing(sqlite3.connect(f"{source.absolute().as_uri()}?mode=ro", uri=True)) as source_db,
            contextlib.closing(connect_durably(target)) as target_db,
        ):
            source_db.backup(target_db, pages=_PAGES_PER_STEP if progress else -1, progress=progress, sleep=0)
    except sqlite3.Error as exc:
        raise LedgerUnavailable(str(source), str(exc)) from exc
