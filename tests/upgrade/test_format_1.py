"""What the first release stored opens, with everything in it: by what users run, and after a kill at any moment."""

from __future__ import annotations

import base64
import json
import sqlite3
import subprocess
from pathlib import Path

import pytest
from alembic.autogenerate import compare_metadata
from alembic.runtime.migration import MigrationContext
from sqlalchemy.engine import Engine

from rendezvous.ledger.backup import restore
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.db.tables import metadata
from swarm.content.cid import raw_cid
from swarm.content.manifest import Manifest, encode_manifest
from swarm.errors import LedgerUnavailable
from tests.acceptance.harness import Door, Scene, noop, until
from tests.postgres import Postgres, find_binary
from tests.preloaded import run
from tests.upgrade.told import Told, check

HERE = Path(__file__).parent
#: Each is logged at its own moment of a migration.
MOMENTS = ("ledger_migration_started", "ledger_copied", "ledger_revision_applied")


def test_a_root_goes_on_with_what_the_first_release_stored(scene: Scene, stored: Path, told: Told) -> None:
    root = scene.root("--host-rate", "0")
    check(told, str(stored / "ledger.sqlite"))
    assert root.door.call("GET", "/v1/status").ok()["tasks"]["completed"] == told.things["counts"]["completed"]

    results = [json.loads(line) for line in scene.swarm("results", told.job("done")).splitlines()]
    assert sorted(row["title"] for row in results) == sorted(
        told.tasks[task]["urls"][0] for task in told.tasks_of("done")
    )

    alice = Door(root.door_url, told.things["keys"]["alice"])
    scene.closing.callback(alice.close)
    assert alice.submit([noop()])["tasks"]

    for task in told.tasks_of("leased"):
        _complete(scene, root.door_url, told, task)
        assert root.door.task(task)["status"] == "completed"

    scene.worker(root, "--slots", "8", name="carol")
    root.door.wait_done(told.job("pending"))
    assert root.door.job(told.job("pending"))["counts"] == {"completed": len(told.tasks_of("pending"))}
    assert root.door.job(told.job("paused"))["counts"] == {"pending": len(told.tasks_of("paused"))}
    assert root.door.job(told.job("delayed"))["counts"] == {"waiting": len(told.tasks_of("delayed"))}


def _complete(scene: Scene, door: str, told: Told, task: str) -> None:
    """Report a result as the worker that was given the task by the older release."""
    before = told.tasks[task]
    number = [address for address, _, _ in told.things["workers"]].index(before["assignee"])
    worker = Door(door, told.things["keys"][f"worker {number}"])
    scene.closing.callback(worker.close)
    body = encode_manifest(Manifest(task=task, worker=before["assignee"], kind="noop"))
    report = {"fence": before["fence"], "cid": raw_cid(body), "manifest": base64.b64encode(body).decode()}
    worker.call("POST", f"/v1/tasks/{task}/complete", report).ok()


def test_older_tables_become_those_of_a_new_ledger(stored: Path, postgres_database: str) -> None:
    old, restored = open_engine(str(stored / "ledger.sqlite")), open_engine(postgres_database)
    migrate(old)
    restore(restored, HERE / "format_1.pgdump")
    for engine in (old, restored):
        with engine.connect() as connection:
            context = MigrationContext.configure(
                connection, opts={"compare_type": True, "compare_server_default": True, "version_table": "none"}
            )
            assert compare_metadata(context, metadata) == []
        engine.dispose()


@pytest.mark.parametrize("moment", MOMENTS)
def test_a_migration_that_is_killed_is_whole_after_the_next_start(
    scene: Scene, stored: Path, told: Told, moment: str
) -> None:
    ledger = stored / "ledger.sqlite"
    _kill_migration(scene, moment, "--data", str(stored))
    _migrate("--data", str(stored))
    check(told, str(ledger))

    copy = stored / "ledger.sqlite.before-0014"
    assert sqlite3.connect(copy).execute("SELECT version_num FROM alembic_version").fetchone() == ("0013",)
    _migrate("--ledger", str(copy))
    check(told, str(copy))
    assert not list(stored.glob(".*.part"))


@pytest.mark.parametrize("moment", ["ledger_migration_started", "ledger_revision_applied"])
def test_a_migration_on_postgresql_that_is_killed_is_whole_after_the_next_start(
    scene: Scene, postgres: Postgres, moment: str
) -> None:
    name = f"stored_{moment}"
    postgres.execute(f"CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8'")
    url = postgres.url(name)
    loading = [find_binary("pg_restore"), "--no-owner", "--dbname", url, HERE / "format_1.pgdump"]
    subprocess.run(loading, check=True)
    _kill_migration(scene, moment, "--ledger", url)
    _migrate("--ledger", url)
    check(Told.read(HERE / "format_1.pgdump.told.jsonl.gz"), url)
    postgres.drop(url)


def test_a_backup_of_the_first_release_is_restored_to_postgresql(postgres_database: str) -> None:
    engine = open_engine(postgres_database)
    restore(engine, HERE / "format_1.pgdump")
    engine.dispose()
    check(Told.read(HERE / "format_1.pgdump.told.jsonl.gz"), postgres_database)


def _go_back(engine: Engine, database: str) -> None:
    """Have the first release's tables, as that release puts them back: it knows no others, and leaves them."""
    restore(engine, HERE / "format_1.pgdump")
    back = [find_binary("pg_restore"), "--clean", "--if-exists", "--no-owner", "--dbname", database]
    subprocess.run([*back, HERE / "format_1.pgdump"], check=True)


def test_postgresql_is_upgraded_again_after_the_first_release_was_back(postgres_database: str) -> None:
    engine = open_engine(postgres_database)
    _go_back(engine, postgres_database)
    migrate(engine)
    engine.dispose()
    check(Told.read(HERE / "format_1.pgdump.told.jsonl.gz"), postgres_database)


def test_another_programs_table_on_postgresql_is_no_left_over(postgres_database: str) -> None:
    engine = open_engine(postgres_database)
    try:
        _go_back(engine, postgres_database)
        with engine.begin() as connection:
            connection.exec_driver_sql("DROP TABLE schedules")
            connection.exec_driver_sql("CREATE TABLE schedules AS SELECT 'the night bus' AS line")
        with pytest.raises(LedgerUnavailable, match="already exists"):
            migrate(engine)
        with engine.connect() as connection:
            assert connection.exec_driver_sql("SELECT line FROM schedules").scalar_one() == "the night bus"
    finally:
        engine.dispose()


def _kill_migration(scene: Scene, moment: str, *where: str) -> None:
    """Start one, and kill it as soon as it says that it is so far."""
    migration = scene.start("migration", ["swarm-root", "migrate", *where])
    try:
        until(lambda: migration.events(moment), moment)
    finally:
        migration.kill()


def _migrate(*where: str) -> None:
    """Start one, and let it end."""
    run("swarm-root", "migrate", *where).check_returncode()
