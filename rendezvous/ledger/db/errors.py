"""Classification and formatting of database errors."""

from __future__ import annotations

import sqlite3
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from rendezvous.ledger.db.sqlite import SqliteEngine, SqliteUrl
from swarm.errors import LedgerUnavailable, SwarmError

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.engine import Engine

#: The SQLSTATE classes that a statement's values can cause: invalid data, constraint violations and exceeded limits.
#: Any other error (missing table, permissions, read-only, disk full, lost session) affects every operation.
_VALUE_ERROR_CLASSES: Final = frozenset({"22", "23", "54"})
#: Guarded updates abort by dividing by zero. No other write statement can raise this error.
_DIVISION_BY_ZERO: Final = "22012"


class StatementFailed(SwarmError):
    """The database rejected a statement's values. The transaction must be rolled back."""


def name_of(url: sa.URL | SqliteUrl) -> str:
    """Format a database URL for display, without its password or driver name."""
    if isinstance(url, SqliteUrl):
        return str(url)
    from rendezvous.ledger.db.hosts import format_url

    url = url.difference_update_query(("password", "sslpassword"))
    return format_url(url.set(drivername=url.get_backend_name()))


def list_location_options(url: sa.URL | None, data: Path | None) -> list[str]:
    """Return the options of a suggested ``swarm-root`` command. A URL with a password becomes a placeholder."""
    options = [] if data is None else ["--data", str(data)]
    if url is not None:
        has_password = url.password is not None or "password" in url.query
        options += ["--ledger", "YOUR_LEDGER_URL" if has_password else name_of(url)]
    return options


def driver_message(exc: Exception) -> str:
    """Return the driver's error message as a single line."""
    message = str(getattr(exc, "orig", None) or exc)
    return "; ".join(line.strip() for line in message.splitlines() if line.strip()) or type(exc).__name__


def list_error_types(engine: Engine | SqliteEngine) -> tuple[type[Exception], ...]:
    """Return the base classes of the errors that an engine and its raw connections raise."""
    if isinstance(engine, SqliteEngine):
        return (sqlite3.Error,)
    from sqlalchemy.exc import SQLAlchemyError

    return SQLAlchemyError, engine.dialect.loaded_dbapi.Error


def is_database_failure(exc: Exception, driver: Any) -> bool:
    """Return True if an error affects the whole database, and False if one statement's values caused it.

    Args:
        exc: an exception from SQLAlchemy or the driver.
        driver: the DB-API module.
    """
    state = getattr(exc, "sqlstate", None)
    if state:
        return state[:2] not in _VALUE_ERROR_CLASSES
    if isinstance(exc, driver.Error):
        # SQLite raises a plain DatabaseError for a corrupt or non-SQLite file.
        return isinstance(exc, (driver.OperationalError, driver.InterfaceError)) or type(exc) is driver.DatabaseError
    from sqlalchemy.exc import SQLAlchemyError

    return isinstance(exc, SQLAlchemyError)


def is_guard(exc: Exception) -> bool:
    """Return True if a guarded update failed because a row had changed (see ``writer.Sql``)."""
    return getattr(exc, "sqlstate", None) == _DIVISION_BY_ZERO


def unavailable(engine: Engine | SqliteEngine, exc: Exception) -> LedgerUnavailable:
    """Wrap a database error for the ledger's callers."""
    return LedgerUnavailable(name_of(engine.url), driver_message(exc))
