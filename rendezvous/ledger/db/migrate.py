"""Making a ledger's tables, and bringing older ones up to this version, with Alembic; each in one transaction.

A SQLite ledger that has tables already is first copied to a file beside it: with that, the version that wrote it can go
on.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import attrs
import sqlalchemy as sa
import structlog
from sqlalchemy.engine import Engine
from sqlalchemy.exc import SQLAlchemyError

from rendezvous.ledger.db.errors import name_of, unavailable
from rendezvous.ledger.db.postgres import wait_for_turn
from swarm.errors import ConfigurationError, LedgerUnavailable

__all__ = ["Versions", "copy_sqlite", "look", "migrate", "written_whole"]

log = structlog.get_logger()

#: A long copy tells how far it is this often, seconds; between two looks at the clock it copies so many pages.
TELL_S: Final = 5.0
_PAGES: Final = 10_000


#: Each revision is a file here that begins with its name.
_MIGRATIONS: Final = Path(__file__).parent / "migrations"


def _check_encoding(connection: sa.Connection, where: str) -> None:
    if connection.dialect.name == "postgresql":
        encoding = connection.exec_driver_sql("SHOW server_encoding").scalar()
        if encoding != "UTF8":
            raise ConfigurationError(
                f"the ledger {where} is encoded as {encoding}; a ledger needs UTF8",
                hint="make its database with: createdb --encoding UTF8 --template template0 NAME",
            )


@attrs.frozen
class Versions:
    """Where a ledger's tables are.

    Args:
        present: their version; None where there are none yet.
        missing: the versions that are to come, in order, new tables at once in the last; none where the tables are this
            version's.
    """

    present: str | None
    missing: tuple[str, ...]


def _versions(connection: sa.Connection, where: str) -> Versions:
    present: str | None = None
    if sa.inspect(connection).has_table("alembic_version"):
        present = connection.exec_driver_sql("SELECT version_num FROM alembic_version").scalar()
    known = sorted(path.name.partition("_")[0] for path in (_MIGRATIONS / "versions").glob("[0-9]*.py"))
    if present is not None and present < known[0]:
        raise ConfigurationError(
            f"the ledger at {where} was written before the first release (its tables are at {present})",
            hint=f"start a version in between, whose tables are at {known[0]}; nothing was changed",
        )
    if present is not None and present not in known:
        raise ConfigurationError(
            f"the ledger at {where} was written by a newer version (its tables are at {present})",
            hint="run the version that wrote it, or a newer one; nothing was changed",
        )
    return Versions(present, tuple(known[-1:] if present is None else known[known.index(present) + 1 :]))


def look(engine: Engine) -> Versions:
    """Where a ledger's tables are; changes nothing.

    Raises:
        LedgerUnavailable: the database can't be opened.
        ConfigurationError: it was written by a newer version than this one.
    """
    try:
        with engine.connect() as connection:
            return _versions(connection, name_of(engine.url))
    except SQLAlchemyError as fault:
        raise unavailable(engine, fault) from fault


def migrate(engine: Engine, *, keeps_copy: bool = True) -> Versions:
    """Create the tables, or change those of an older version.

    Args:
        engine: the ledger.
        keeps_copy: whether a SQLite ledger that is changed is copied first, to ``NAME.before-REVISION`` beside it.

    Returns:
        Where they were.

    Raises:
        LedgerUnavailable: the database can't be opened or written.
        ConfigurationError: it was written by a newer version than this one.
    """
    where = name_of(engine.url)
    try:
        with engine.begin() as connection:
            wait_for_turn(connection)
            _check_encoding(connection, where)
            found = _versions(connection, where)
            if found.missing:
                if found.present is None:
                    _create(connection, version=found.missing[-1])
                else:
                    _upgrade(engine, connection, found, keeps_copy=keeps_copy)
            return found
    except SQLAlchemyError as fault:
        raise unavailable(engine, fault) from fault


def _create(connection: sa.Connection, *, version: str) -> None:
    from rendezvous.ledger.db import schema, tables

    schema.metadata.create_all(connection, checkfirst=False)
    connection.execute(tables.last_writer.insert(), {"n": 1, "holder": 0})
    connection.execute(schema.version.insert(), {"version_num": version})


def _upgrade(engine: Engine, connection: sa.Connection, found: Versions, *, keeps_copy: bool) -> None:
    from alembic import command  # a quarter of a second, which most starts of a root don't need
    from alembic.config import Config

    config = Config()
    config.set_main_option("script_location", str(_MIGRATIONS).replace("%", "%%"))
    attributes: dict[str, Any] = config.attributes
    attributes["connection"] = connection
    where, since = name_of(engine.url), time.monotonic()
    log.info("ledger_migration_started", ledger=where, tables=found.present, missing=found.missing)
    if keeps_copy and engine.dialect.name == "sqlite":
        _keep_copy(Path(engine.url.database or ""), before=found.missing[0])
    attributes["applied"] = lambda revision: log.info("ledger_revision_applied", revision=revision)
    command.upgrade(config, "head")
    log.info("ledger_migrated", ledger=where, took_s=round(time.monotonic() - since, 1))


def _keep_copy(ledger: Path, *, before: str) -> None:
    """Copy the file while the migration keeps all other writers out; a copy of an earlier try is replaced."""
    copy = ledger.with_name(f"{ledger.name}.before-{before}")
    told_at = time.monotonic()

    def tell(_status: int, left: int, total: int) -> None:
        nonlocal told_at
        if time.monotonic() - told_at > TELL_S:
            told_at = time.monotonic()
            log.info("ledger_copying", copy=str(copy), done=f"{1 - left / total:.0%}")

    try:
        with written_whole(copy) as unfinished:
            copy_sqlite(ledger, unfinished, tell=tell)
    except (OSError, LedgerUnavailable) as fault:
        why = fault.reason if isinstance(fault, LedgerUnavailable) else fault.strerror
        raise ConfigurationError(
            f"the ledger can't be copied to {copy} before its tables are changed: {why}",
            hint=f"make room for {ledger.stat().st_size} bytes there; nothing was changed",
        ) from fault
    log.info("ledger_copied", copy=str(copy), size_bytes=copy.stat().st_size)


@contextlib.contextmanager
def written_whole(file: Path) -> Iterator[Path]:
    """What to write in place of a file, which it becomes once it is on the disk; else it is deleted.

    Raises:
        OSError: it can't be written.
    """
    unfinished = file.with_name(f".{file.name}.part")
    try:
        unfinished.unlink(missing_ok=True)
        os.close(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
        yield unfinished
        with unfinished.open("rb") as written:
            os.fsync(written.fileno())
        os.replace(unfinished, file)
    finally:
        unfinished.unlink(missing_ok=True)


def copy_sqlite(source: Path, target: Path, *, tell: Callable[[int, int, int], object] | None = None) -> None:
    """The content of one file into another, in one transaction of each; whoever has them open may go on.

    Args:
        source: the ledger to read.
        target: the file to write.
        tell: called with a status, how many pages are left, and how many there are.

    Raises:
        LedgerUnavailable: one of them can't be read or written.
    """
    try:
        with (
            contextlib.closing(sqlite3.connect(f"{source.absolute().as_uri()}?mode=ro", uri=True)) as reading,
            contextlib.closing(sqlite3.connect(target)) as writing,
        ):
            reading.backup(writing, pages=_PAGES if tell else -1, progress=tell, sleep=0)
    except sqlite3.Error as fault:
        raise LedgerUnavailable(str(source), str(fault)) from fault
