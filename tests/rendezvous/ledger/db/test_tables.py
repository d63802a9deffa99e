"""Durability settings and the naming of migrations."""

from __future__ import annotations

from pathlib import Path

import pytest
import sqlalchemy as sa
from alembic.script import ScriptDirectory

import rendezvous.ledger
from harness.unsynced import DURABLE_PRAGMAS
from rendezvous.ledger.db.engine import open_engine, open_plain_engine, open_reading_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.db.reading import ReadingDatabase
from rendezvous.ledger.db.schema import build_sqlite_script
from rendezvous.ledger.db.sqlite import SCHEMA_FILE
from rendezvous.ledger.db.tables import metadata
from swarm.errors import LedgerUnavailable


@pytest.fixture
def _durable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rendezvous.ledger.db.sqlite._WRITER_PRAGMAS", DURABLE_PRAGMAS)


@pytest.mark.usefixtures("_durable")
def test_a_ledger_is_durable_and_its_readers_cannot_write(tmp_path: Path) -> None:
    engine = open_engine(str(tmp_path / "ledger.sqlite"))
    migrate(engine)
    with engine.connect() as connection:
        assert connection.exec_driver_sql("PRAGMA synchronous").scalar() == 2  # FULL
        assert connection.exec_driver_sql("PRAGMA journal_mode").scalar() == "wal"
        assert connection.exec_driver_sql("PRAGMA wal_autocheckpoint").scalar() == 4000
    reading = open_reading_engine(str(tmp_path / "ledger.sqlite"))
    with reading.connect() as connection, pytest.raises(sa.exc.OperationalError, match="readonly"):
        connection.exec_driver_sql("DELETE FROM tasks")
    engine.dispose()
    reading.dispose()


def test_a_ledger_on_postgresql_is_durable_and_its_readers_cannot_write(postgres_database: str) -> None:
    engine = open_engine(postgres_database)
    with engine.begin() as connection:
        name = connection.exec_driver_sql("SELECT current_database()").scalar()
        connection.exec_driver_sql(f"ALTER DATABASE {name} SET synchronous_commit = off")
    engine.dispose()
    with engine.connect() as connection:
        assert connection.exec_driver_sql("SHOW synchronous_commit").scalar() == "on"
    reading = open_reading_engine(postgres_database)
    with reading.connect() as connection, pytest.raises(sa.exc.InternalError, match="read-only"):
        connection.exec_driver_sql("DELETE FROM tasks")
    engine.dispose()
    reading.dispose()


def test_revisions_match_file_names_and_form_a_chain() -> None:
    directory = ScriptDirectory(str(Path(rendezvous.ledger.__file__).parent / "db" / "migrations"))
    scripts = list(directory.walk_revisions())[::-1]

    names = [script.revision for script in scripts]
    assert names == sorted(names)
    assert all(Path(script.path).name.startswith(f"{script.revision}_") for script in scripts)
    assert [script.down_revision for script in scripts] == [None, *names[:-1]]


def test_sqlite_script_matches_the_table_definitions() -> None:
    assert SCHEMA_FILE.read_text() == build_sqlite_script(metadata), "run scripts/dev/sqlite_schema"


@pytest.mark.parametrize("name", ["ledger.sqlite", "my é.sqlite", "100%20.sqlite", "a:b?.sqlite"])
@pytest.mark.parametrize("prefix", ["", "sqlite:///"])
def test_both_kinds_of_engine_open_the_same_file(tmp_path: Path, prefix: str, name: str) -> None:
    location = f"{prefix}{tmp_path / name}"
    assert open_plain_engine(location).url.database == open_engine(location).url.database


@pytest.mark.usefixtures("_durable")
def test_plain_engine_is_durable_and_its_readers_cannot_write(tmp_path: Path) -> None:
    location = str(tmp_path / "ledger.sqlite")
    engine, reading = open_plain_engine(location), open_plain_engine(location, reading=True)
    assert migrate(engine).present is None
    assert migrate(engine).missing == ()

    pragmas = "SELECT * FROM pragma_synchronous, pragma_journal_mode, pragma_auto_vacuum"
    assert ReadingDatabase(engine).row(pragmas) == (2, "wal", 1)
    with pytest.raises(LedgerUnavailable, match="readonly"):
        ReadingDatabase(reading).rows("DELETE FROM tasks")
    engine.dispose()
    reading.dispose()
    assert [path.name for path in tmp_path.iterdir()] == ["ledger.sqlite"]
