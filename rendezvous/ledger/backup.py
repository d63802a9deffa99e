"""Backup and restore of the whole ledger as a single file.

A backup is a consistent snapshot and can be taken while roots are running. It uses SQLite's online backup or
``pg_dump``. A restore is atomic and requires all roots to be stopped.

Workers still remember what happened after the backup. A restore therefore advances the fence and event counters,
so that old numbers are never reused. It also starts a new *term*: if two roots have the same key,
workers follow the one whose ledger has the later term. The next transaction begins the ``recovery``.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Final

from sqlalchemy.engine import Engine
from sqlalchemy.exc import SQLAlchemyError

from rendezvous.ledger.cluster.registry import live_roots
from rendezvous.ledger.db.counters import COUNTER_GAP, ERA, MAX_FENCES_PER_S, RESTORED_FENCE, TERM
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.errors import driver_message, name_of, unavailable
from rendezvous.ledger.db.hosts import build_connect_options
from rendezvous.ledger.db.migrate import copy_sqlite, migrate, migration_state
from rendezvous.ledger.db.postgres import WRITE_LOCK, lock_key
from rendezvous.ledger.db.tables import metadata
from swarm.errors import ConfigurationError, LedgerUnavailable
from swarm.system.files.atomic import atomic_file

_SQLITE_MAGIC: Final = b"SQLite format 3\0"
_POSTGRES_MAGIC: Final = b"PGDMP"
#: Expires the claim on the payer key, so that the next root need not wait for it. Subtracting preserves the order of
#: claims: a root without a key attributes its debts to the key that was held last.
_RELEASE_KEY: Final = "UPDATE senders SET held_until = held_until - 1000000000"


def _build_restore_sql(now: float) -> list[str]:
    """Return the statements that prepare a restored ledger of any format for its new term."""
    next_fence = "1 + (SELECT coalesce(max(value), 0) FROM counters WHERE name = 'fence')"
    return [
        f"""
        INSERT INTO counters (name, value) VALUES ('{RESTORED_FENCE}', {next_fence})
        ON CONFLICT (name) DO UPDATE SET value = excluded.value WHERE counters.value = 0
        """,  # noqa: S608 -- only constants are interpolated
        _raise_counter("event", by=COUNTER_GAP, at_least=COUNTER_GAP),
        _raise_counter("fence", by=COUNTER_GAP, at_least=int(now) * MAX_FENCES_PER_S),
        _raise_counter(TERM, by=1, at_least=int(now)),
        _raise_counter(ERA, by=1, at_least=int(now)),
        _RELEASE_KEY,
    ]


def _raise_counter(name: str, *, by: int, at_least: int) -> str:
    return f"""
        INSERT INTO counters (name, value) VALUES ('{name}', {at_least}) ON CONFLICT (name) DO UPDATE
        SET value = CASE WHEN excluded.value > counters.value + {by} THEN excluded.value ELSE counters.value + {by} END
    """  # noqa: S608 -- only constants are interpolated


def back_up(engine: Engine, file: Path) -> int:
    """Write a backup of the ledger to a new file and return its size in bytes. Roots may be running.

    Raises:
        LedgerUnavailable: the database can't be read.
        ConfigurationError: the file exists or can't be written, or the PostgreSQL client programs aren't installed.
    """
    if migration_state(engine).present is None:
        raise ConfigurationError(
            f"there is no ledger at {name_of(engine.url)}", hint="specify it with --ledger or --data"
        )
    if file.exists():
        raise ConfigurationError(f"{file} already exists", hint="choose a new file name; backups never overwrite files")
    if not file.parent.exists():
        raise ConfigurationError(
            f"{file} can't be written: there is no directory {file.parent}",
            hint=f"create it first: mkdir -p {file.parent}",
        )
    try:
        with atomic_file(file) as temporary:
            if engine.dialect.name == "sqlite":
                copy_sqlite(_sqlite_file(engine), temporary)
            else:
                _run(engine, "pg_dump", "--format=custom", "--no-owner", "--no-privileges", f"--file={temporary}")
    except OSError as exc:
        raise ConfigurationError(f"{file} can't be written: {exc.strerror}", hint="choose another path") from exc
    return file.stat().st_size


def restore(engine: Engine, file: Path, *, now: float | None = None, takes_over: bool = True) -> None:
    """Replace the ledger with a backup and migrate it to this version. No root may be using the ledger.

    ``now`` is the Unix time, which becomes the new term. Without ``takes_over``, the copy is left as it was backed
    up, and does not supersede the original.

    Raises:
        LedgerUnavailable: the database can't be written.
        ConfigurationError: the file is not a backup of this database type, a root is running, or a newer version wrote
            the backup.
    """
    dialect = engine.dialect.name
    statements = []
    if takes_over:
        statements = _build_restore_sql(time.time() if now is None else now)
    backup_dialect = _backup_dialect(file)
    if backup_dialect != dialect:
        raise ConfigurationError(
            f"{file} is {'not a ledger backup' if backup_dialect is None else f'a {backup_dialect} backup'}; "
            f"the ledger at {name_of(engine.url)} uses {dialect}",
            hint="restore into the same type of database that was backed up; nothing was changed",
        )
    try:
        if dialect == "sqlite":
            _restore_sqlite(engine, file, statements)
        else:
            _restore_postgres(engine, file, statements)
    except OSError as exc:  # for example, no disk space for the temporary copy
        raise ConfigurationError(
            f"{file} can't be restored: {exc.strerror or exc}", hint="the ledger is unchanged"
        ) from exc
    engine.dispose()
    migrate(engine, keeps_copy=False)


def _backup_dialect(file: Path) -> str | None:
    try:
        with file.open("rb") as backup:
            head = backup.read(len(_SQLITE_MAGIC))
    except OSError as exc:
        raise ConfigurationError(f"{file} can't be read: {exc.strerror}") from exc
    if head == _SQLITE_MAGIC:
        return "sqlite"
    return "postgresql" if head.startswith(_POSTGRES_MAGIC) else None


# ── SQLite ────────────────────────────────────────────────────────────────────────────────────────────────────────


def _sqlite_file(engine: Engine) -> Path:
    return Path(engine.url.database or "")


def _restore_sqlite(engine: Engine, file: Path, statements: list[str]) -> None:
    ledger = _sqlite_file(engine)
    parent, prefix = ledger.absolute().parent, f".{ledger.name}.restore-"
    for leftover in parent.glob(f"{prefix}*"):  # a killed restore leaves a full copy behind
        shutil.rmtree(leftover)
    with tempfile.TemporaryDirectory(dir=parent, prefix=prefix) as directory:
        prepared = Path(directory) / "ledger.sqlite"
        shutil.copyfile(file, prepared)
        prepared.chmod(0o600)
        copy = open_engine(str(prepared))
        try:
            if migration_state(copy).present is None:
                raise ConfigurationError(f"{file} is not a ledger backup", hint="nothing was changed")
            with copy.begin() as connection:
                integrity = connection.exec_driver_sql("PRAGMA integrity_check(1)").scalar()
                if integrity != "ok":
                    raise ConfigurationError(f"{file} is damaged: {integrity}", hint="nothing was changed")
                for statement in statements:
                    connection.exec_driver_sql(statement)
        except (SQLAlchemyError, LedgerUnavailable) as exc:
            reason = driver_message(exc) if isinstance(exc, SQLAlchemyError) else exc.reason
            raise ConfigurationError(f"{file} is damaged: {reason}", hint="nothing was changed") from exc
        finally:
            copy.dispose()
        os.close(os.open(ledger, os.O_WRONLY | os.O_CREAT, 0o600))
        copy_sqlite(prepared, ledger)


# ── PostgreSQL ────────────────────────────────────────────────────────────────────────────────────────────────────


def check_no_roots_running(engine: Engine) -> None:
    """Check that no root is using a PostgreSQL ledger. A SQLite ledger is protected by its directory lock instead.

    Raises:
        ConfigurationError: a root is running.
        LedgerUnavailable: the database can't be read.
    """
    if engine.dialect.name == "sqlite" or migration_state(engine).present is None:
        return
    try:
        with engine.connect() as connection:
            running = live_roots(connection)
    except SQLAlchemyError as exc:
        raise unavailable(engine, exc) from exc
    if running:
        raise ConfigurationError(
            f"the root at {running[0].url} is using the ledger at {name_of(engine.url)}",
            hint="stop all roots first; a killed root counts as stopped after 10 s",
        )


def _restore_postgres(engine: Engine, file: Path, statements: list[str]) -> None:
    check_no_roots_running(engine)
    tables = ", ".join(metadata.tables)
    before = f"SELECT pg_advisory_xact_lock({lock_key(WRITE_LOCK)}); DROP TABLE IF EXISTS {tables} CASCADE"
    no_roots = ("UPDATE last_writer SET holder = 0", "DELETE FROM roots")
    after = ("RESET search_path", *statements, *no_roots)
    with tempfile.TemporaryDirectory() as directory:
        script = Path(directory) / "ledger.sql"
        # Convert the whole dump first, so that a damaged file fails before any table is dropped.
        _dump_to_sql(file, script)
        # A single transaction makes the restore atomic.
        arguments = ["--no-psqlrc", "--quiet", "--output=/dev/null", "--set=ON_ERROR_STOP=1", "--single-transaction"]
        arguments += ["--command", before, "--file", str(script)]
        arguments += [part for statement in after for part in ("--command", statement)]
        _run(engine, "psql", *arguments)


def _dump_to_sql(file: Path, script: Path) -> None:
    process = subprocess.run(
        [_find_program("pg_restore"), "--no-owner", "--no-privileges", "--exit-on-error", f"--file={script}", file],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
    if process.returncode != 0:
        raise ConfigurationError(f"{file} can't be read: {_first_lines(process.stderr)}", hint="nothing was changed")


def _first_lines(text: str) -> str:
    return "; ".join([line.strip() for line in text.splitlines() if line.strip()][:3])


def _find_program(name: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise ConfigurationError(
            f"PostgreSQL's {name} isn't installed",
            hint="run apt-get install postgresql-client; the client must be at least as new as the server",
        )
    return path


def _run(engine: Engine, program: str, *arguments: str) -> None:
    """Run a PostgreSQL client program against the ledger's database.

    Raises:
        ConfigurationError: the program isn't installed.
        LedgerUnavailable: the program failed.
    """
    from psycopg.pq import Conninfo  # optional dependency

    # Options are passed as environment variables, because other users could read a password on the command line.
    variables = {option.keyword.decode(): option.envvar.decode() for option in Conninfo.get_defaults() if option.envvar}
    environment = {**os.environ, "PGAPPNAME": "swarm-root", "PGCONNECT_TIMEOUT": "10"}
    environment |= {
        variables[name]: value for name, value in build_connect_options(engine).items() if name in variables
    }
    process = subprocess.run(
        [_find_program(program), "--no-password", *arguments],
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        errors="replace",
        check=False,
    )
    if process.returncode != 0:
        raise LedgerUnavailable(
            name_of(engine.url), _first_lines(process.stderr) or f"{program} exited with status {process.returncode}"
        )
