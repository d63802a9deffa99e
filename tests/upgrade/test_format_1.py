"""Data from the first release opens intact, even if its migration is killed."""

from __future__ import annotations

import base64
import json
import shlex
import sqlite3
import subprocess
from pathlib import Path

import pytest
from alembic.autogenerate import compare_metadata
from alembic.runtime.migration import MigrationContext
from sqlalchemy.engine import Engine

from harness.preloaded import run
from harness.scene import RootApi, Scene, noop, until
from harness.services.postgres import Postgres, find_binary
from rendezvous.ledger.backup import restore
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate, migration_state
from rendezvous.ledger.db.tables import metadata
from swarm.content.manifest import Manifest, encode_manifest
from swarm.errors import LedgerUnavailable
from swarm.ipfs.cid import raw_cid
from tests.upgrade.snapshot import Snapshot, check, skip_downtime

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
#: Log events that mark the stages of a migration.
STAGES = ("ledger_migration_started", "ledger_copied", "ledger_revision_applied")


def test_root_resumes_format_1_data(scene: Scene, stored: Path, snapshot: Snapshot) -> None:
    skip_downtime(str(stored / "ledger.sqlite"))
    root = scene.root("--host-rate", "0")
    check(snapshot, str(stored / "ledger.sqlite"))
    assert root.api.call("GET", "/v1/status").ok()["tasks"]["completed"] == snapshot.sections["counts"]["completed"]

    results = [json.loads(line) for line in scene.swarm("results", snapshot.job("done")).splitlines()]
    assert sorted(row["title"] for row in results) == sorted(
        snapshot.tasks[task]["urls"][0] for task in snapshot.tasks_of("done")
    )

    alice = RootApi(root.url, snapshot.sections["keys"]["alice"])
    scene.closing.callback(alice.close)
    assert alice.submit([noop()])["tasks"]

    for task in snapshot.tasks_of("leased"):
        _complete(scene, root.url, snapshot, task)
        assert root.api.task(task)["status"] == "completed"

    scene.worker(root, "--slots", "8", name="carol")
    root.api.wait_done(snapshot.job("pending"))
    assert root.api.job(snapshot.job("pending"))["counts"] == {"completed": len(snapshot.tasks_of("pending"))}
    assert root.api.job(snapshot.job("paused"))["counts"] == {"pending": len(snapshot.tasks_of("paused"))}
    assert root.api.job(snapshot.job("delayed"))["counts"] == {"waiting": len(snapshot.tasks_of("delayed"))}


def _complete(scene: Scene, root_url: str, snapshot: Snapshot, task: str) -> None:
    """Report a result as the worker that was given the task by the older release."""
    before = snapshot.tasks[task]
    number = [address for address, _, _ in snapshot.sections["workers"]].index(before["assignee"])
    worker = RootApi(root_url, snapshot.sections["keys"][f"worker {number}"])
    scene.closing.callback(worker.close)
    body = encode_manifest(Manifest(task=task, worker=before["assignee"], kind="noop"))
    report = {"fence": before["fence"], "cid": raw_cid(body), "manifest": base64.b64encode(body).decode()}
    worker.call("POST", f"/v1/tasks/{task}/complete", report).ok()


def test_migrated_schema_matches_new_schema(stored: Path, postgres_database: str) -> None:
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


@pytest.mark.parametrize("moment", STAGES)
def test_killed_sqlite_migration_completes_on_restart(
    scene: Scene, stored: Path, snapshot: Snapshot, moment: str
) -> None:
    ledger = stored / "ledger.sqlite"
    _kill_migration(scene, moment, "--data", str(stored))
    _migrate("--data", str(stored))
    check(snapshot, str(ledger))

    copy = stored / "ledger.sqlite.before-0014"
    assert sqlite3.connect(copy).execute("SELECT version_num FROM alembic_version").fetchone() == ("0013",)
    _migrate("--ledger", str(copy))
    check(snapshot, str(copy))
    assert not list(stored.glob(".*.part"))


@pytest.mark.parametrize("moment", ["ledger_migration_started", "ledger_revision_applied"])
def test_killed_postgresql_migration_completes_on_restart(scene: Scene, postgres: Postgres, moment: str) -> None:
    name = f"stored_{moment}"
    postgres.execute(f"CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8'")
    url = postgres.url(name)
    loading = [find_binary("pg_restore"), "--no-owner", "--dbname", url, HERE / "format_1.pgdump"]
    subprocess.run(loading, check=True)
    _kill_migration(scene, moment, "--ledger", url)
    _migrate("--ledger", url)
    check(Snapshot.read(HERE / "format_1.pgdump.snapshot.jsonl.gz"), url)
    postgres.drop(url)


def test_a_backup_of_the_first_release_is_restored_to_postgresql(postgres_database: str) -> None:
    engine = open_engine(postgres_database)
    restore(engine, HERE / "format_1.pgdump")
    engine.dispose()
    check(Snapshot.read(HERE / "format_1.pgdump.snapshot.jsonl.gz"), postgres_database)


def _downgrade(engine: Engine, database: str) -> None:
    """Restore a backup as the first release does, leaving newer tables in place."""
    restore(engine, HERE / "format_1.pgdump")
    back = [find_binary("pg_restore"), "--clean", "--if-exists", "--no-owner", "--dbname", database]
    subprocess.run([*back, HERE / "format_1.pgdump"], check=True)


@pytest.mark.parametrize("words", ["run --bind 127.0.0.1:0 --p2p off", "keys list"])
def test_only_upgrade_migrates_postgresql(words: str, stored: Path, postgres_database: str) -> None:
    engine = open_engine(postgres_database)
    _downgrade(engine, postgres_database)

    refused = run("swarm-root", *words.split(), "--data", str(stored), "--ledger", postgres_database)

    assert (refused.returncode, migration_state(engine).present) == (2, "0013")
    upgrade = shlex.split(refused.stderr.splitlines()[-1])
    run(*upgrade).check_returncode()
    assert not migration_state(engine).missing
    assert Path(upgrade[2], "ledger.before-0014").exists()
    engine.dispose()


def test_postgresql_upgrades_again_after_downgrade(postgres_database: str) -> None:
    engine = open_engine(postgres_database)
    _downgrade(engine, postgres_database)
    migrate(engine, keeps_copy=False)
    engine.dispose()
    check(Snapshot.read(HERE / "format_1.pgdump.snapshot.jsonl.gz"), postgres_database)


def test_migration_keeps_unrelated_postgresql_table(postgres_database: str) -> None:
    engine = open_engine(postgres_database)
    try:
        _downgrade(engine, postgres_database)
        with engine.begin() as connection:
            connection.exec_driver_sql("DROP TABLE schedules")
            connection.exec_driver_sql("CREATE TABLE schedules AS SELECT 'the night bus' AS line")
        with pytest.raises(LedgerUnavailable, match="already exists"):
            migrate(engine, keeps_copy=False)
        with engine.connect() as connection:
            assert connection.exec_driver_sql("SELECT line FROM schedules").scalar_one() == "the night bus"
    finally:
        engine.dispose()


def _kill_migration(scene: Scene, moment: str, *options: str) -> None:
    """Start a migration and kill it when it logs the given event."""
    migration = scene.start("migration", ["swarm-root", "migrate", *options])
    try:
        until(lambda: migration.events(moment), moment)
    finally:
        migration.kill()


def _migrate(*options: str) -> None:
    run("swarm-root", "migrate", *options).check_returncode()
