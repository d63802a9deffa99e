"""Backup, restore and schema checks through ``swarm-root migrate``, on both databases."""

from __future__ import annotations

import errno
import os
import stat
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import sqlalchemy as sa

from harness.ledger import ALICE, BOB, World, check_consistency, new_task
from rendezvous.cli import run
from rendezvous.directory import open_directory
from rendezvous.ledger.backup import COUNTER_GAP
from rendezvous.ledger.cluster.registry import register
from rendezvous.ledger.cluster.roles import RootInfo
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.money.ops import ClaimSender
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.money.recovery.report import ResumePaidWork
from rendezvous.ledger.policy.recovery import MAX_GRACE_S
from rendezvous.ledger.suspension import ConfirmAccess
from swarm.model import Settle, Status


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


@pytest.fixture
def data(tmp_path: Path) -> Path:
    with open_directory(tmp_path / "data"):
        pass
    return tmp_path / "data"


def located(world: World) -> str:
    return world.location if "://" in world.location else f"sqlite:///{world.location}"


def migrate(data: Path, ledger: str, *arguments: str) -> int:
    return run(["migrate", "--data", str(data), "--ledger", ledger, *arguments])


def test_restore_returns_ledger_to_backup_state(world: World, data: Path, tmp_path: Path) -> None:
    task = world.submit_one()
    (before,) = world.claim(ALICE)
    file = tmp_path / "backup"
    assert migrate(data, located(world), "backup", str(file)) == 0  # while the ledger is open
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    world.complete(ALICE, before)
    lost = world.submit_one()
    (after_backup,) = world.claim(BOB)
    world.close()
    assert migrate(data, located(world), "restore", str(file)) == 0
    world.open()
    world.events.clear()
    assert world.task(task).status == "active"
    assert world.reader.task(lost) is None
    assert world.complete(ALICE, before) is Status.COMPLETED  # the backup contains this lease
    world.submit_one()
    world.now += MAX_GRACE_S
    world.apply(ConfirmAccess(who="operator"))
    (after_restore,) = world.claim(BOB)
    assert after_restore.fence > after_backup.fence + COUNTER_GAP // 2  # fences issued after the backup are not reused
    assert world.events[0].id > COUNTER_GAP


def test_each_restore_starts_a_later_term(world: World, data: Path, tmp_path: Path) -> None:
    file, terms = tmp_path / "backup", [world.reader.term()]
    assert migrate(data, located(world), "backup", str(file)) == 0
    for _ in range(2):
        world.close()
        assert migrate(data, located(world), "restore", str(file)) == 0
        world.open()
        terms.append(world.reader.term())
        file.unlink()
        assert migrate(data, located(world), "backup", str(file)) == 0
    assert terms == sorted(set(terms))


def test_restored_root_without_key_attributes_debt_to_last_payer(world: World, data: Path, tmp_path: Path) -> None:
    first, last = "0x" + "1" * 40, "0x" + "9" * 40
    for address in (first, last):
        world.now += 60
        claim = ClaimSender(
            address=address,
            holder="root",
            chain_id=1,
            contract="0x" + "2" * 40,
            nonce=0,
            anchor_number=1,
            anchor_hash="0x" + "0" * 64,
            balance_wei=0,
        )
        world.apply(claim)
    assert migrate(data, located(world), "backup", str(tmp_path / "backup")) == 0
    world.close()
    assert migrate(data, located(world), "restore", str(tmp_path / "backup")) == 0
    world.open()
    world.submit(new_task(reward_wei=5), settle=Settle.CHANNEL)
    world.poll(ALICE)
    world.now += MAX_GRACE_S
    world.apply(ConfirmAccess(who="operator"))
    assert world.apply(ResumePaidWork(who="operator", max_wei=5)) is None
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease)
    owed = {payer: MoneyReader(world.reader).channel(payer, ALICE.address) for payer in (first, last)}
    assert {payer: channel.owed_wei for payer, channel in owed.items() if channel is not None} == {last: 5}


def test_backup_to_missing_directory_suggests_mkdir(
    world: World, data: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert migrate(data, located(world), "backup", str(tmp_path / "backups" / "ledger-1")) == 2

    assert f"create it first: mkdir -p {tmp_path / 'backups'}" in capsys.readouterr().err


@pytest.mark.slow
def test_migrate_reports_schema_state_and_creates_tables(
    database: str, data: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    world = World(database)
    ledger = located(world)
    world.close()
    assert migrate(data, ledger, "--check") == 0
    assert "is up to date" in capsys.readouterr().out
    engine = open_engine(database)
    with engine.begin() as connection:
        last = connection.exec_driver_sql("SELECT version_num FROM alembic_version").scalar_one()
        connection.exec_driver_sql("DROP TABLE roots")
        connection.exec_driver_sql("DROP TABLE founding")
        connection.exec_driver_sql("UPDATE alembic_version SET version_num = '9999'")
    assert migrate(data, ledger, "--check") == 2
    assert "newer version" in capsys.readouterr().err
    with engine.begin() as connection:
        connection.exec_driver_sql("UPDATE alembic_version SET version_num = '0012'")
    assert migrate(data, ledger, "--check") == 2
    assert "before the first release" in capsys.readouterr().err
    with engine.begin() as connection:
        _drop_all(connection)
    assert migrate(data, ledger, "--check") == 1
    assert f"has no tables yet; pending migrations: {last}\n" in capsys.readouterr().out
    assert migrate(data, ledger, "--check") == 1  # the first check changed nothing
    assert migrate(data, ledger) == 0
    assert f"{last}\n" in capsys.readouterr().out
    assert migrate(data, ledger, "--check") == 0
    engine.dispose()


def _drop_all(connection: sa.Connection) -> None:
    metadata = sa.MetaData()
    metadata.reflect(connection)
    metadata.drop_all(connection)


def test_restoring_invalid_file_changes_nothing(
    world: World, data: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    task = world.submit_one()
    (tmp_path / "nonsense").write_bytes(b"nonsense")
    (tmp_path / "other").write_bytes(b"PGDMP" if "://" not in world.location else b"SQLite format 3\0")
    assert migrate(data, located(world), "restore", str(tmp_path / "nonsense")) == 2
    assert "not a ledger backup" in capsys.readouterr().err
    assert migrate(data, located(world), "restore", str(tmp_path / "other")) == 2
    other_dialect = "sqlite" if "://" in world.location else "postgresql"
    assert f"is a {other_dialect} backup" in capsys.readouterr().err
    (tmp_path / "other").write_bytes(b"SQLite format 3\0" if "://" not in world.location else b"PGDMP")
    assert migrate(data, located(world), "restore", str(tmp_path / "other")) != 0
    assert "nothing was changed" in capsys.readouterr().err
    assert world.task(task).status == "pending"


def test_restoring_truncated_backup_changes_nothing(
    world: World, data: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    task = world.submit_one()
    file = tmp_path / "backup"
    assert migrate(data, located(world), "backup", str(file)) == 0
    file.write_bytes(file.read_bytes()[: file.stat().st_size * 2 // 3])
    assert migrate(data, located(world), "restore", str(file)) == 2
    assert "nothing was changed" in capsys.readouterr().err
    assert world.task(task).status == "pending"


def test_backup_does_not_overwrite_a_file_or_create_a_ledger(
    world: World, data: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    existing = tmp_path / "there"
    existing.write_text("mine")
    assert migrate(data, located(world), "backup", str(existing)) == 2
    assert "already exists" in capsys.readouterr().err
    assert existing.read_text() == "mine"
    missing = tmp_path / "missing.sqlite"
    assert migrate(data, f"sqlite:///{missing}", "backup", str(tmp_path / "new")) == 2
    assert not missing.exists()
    assert migrate(data, located(world), "backup", str(tmp_path / "nowhere" / "new")) == 2
    assert "can't be written" in capsys.readouterr().err


def test_restore_is_rejected_while_a_root_runs(
    world: World, data: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "backup"
    assert migrate(data, located(world), "backup", str(file)) == 0
    if "://" in world.location:
        register(world.engine, RootInfo(id="one", key_id="key", network_id="network", url="http://one.test"))
        assert migrate(data, located(world), "restore", str(file)) == 2
        assert "the root at http://one.test is using" in capsys.readouterr().err
    else:
        with open_directory(data):
            assert migrate(data, located(world), "restore", str(file)) == 6
        assert "is used by another process" in capsys.readouterr().err


def test_unreachable_server_error_has_address_but_no_password(data: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert migrate(data, "postgresql://root:secret@127.0.0.1:1/swarm", "--check") == 3
    stderr = capsys.readouterr().err
    assert "127.0.0.1:1" in stderr
    assert "refused" in stderr
    assert "secret" not in stderr


def test_postgresql_backup_requires_pg_dump(
    postgres_database: str,
    data: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert migrate(data, postgres_database, "backup", str(tmp_path / "file")) == 2
    stderr = capsys.readouterr().err
    assert "pg_dump isn't installed" in stderr
    assert "postgresql-client" in stderr
    assert not (tmp_path / "file").exists()


def test_restore_on_full_disk_changes_nothing(
    world: World, data: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    task = world.submit_one()
    file = tmp_path / "backup"
    assert migrate(data, located(world), "backup", str(file)) == 0
    world.close()

    def full(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(tempfile, "TemporaryDirectory", full)
    assert migrate(data, located(world), "restore", str(file)) == 2
    assert "No space left on device" in capsys.readouterr().err
    world.open()
    assert world.task(task).status == "pending"


def test_restore_removes_leftovers_of_killed_restore(data: Path, tmp_path: Path) -> None:
    world = World(str(data / "ledger.sqlite"))
    assert migrate(data, located(world), "backup", str(tmp_path / "backup")) == 0
    world.close()
    leftover = data / ".ledger.sqlite.restore-abc"
    leftover.mkdir()
    (leftover / "ledger.sqlite").write_bytes(b"half of it")
    assert migrate(data, located(world), "restore", str(tmp_path / "backup")) == 0
    assert list(data.glob(".ledger.sqlite.restore-*")) == []
