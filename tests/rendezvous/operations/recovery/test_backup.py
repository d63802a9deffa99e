"""Tests of ``swarm-root backup`` and ``restore`` on SQLite and PostgreSQL."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from harness.api import running_api
from harness.ledger import ALICE, World
from harness.scene import command
from rendezvous.cli import run
from rendezvous.directory import RootDirectory, find_directory, open_directory
from rendezvous.ledger import backup as ledger_backup
from rendezvous.ledger.db.engine import open_engine
from rendezvous.operations.recovery import backup as module
from swarm.content.manifest import ContentRef, Manifest, UrlOutcome, encode_manifest
from swarm.errors import ConfigurationError
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import raw_cid
from swarm.protocol.identity import LOCK_FILE
from tests.packs import write_legacy_blocks
from tests.rendezvous.ledger.test_backup import located

SMALL, LARGE = b"small", os.urandom(300_000)


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    world.close()


@pytest.fixture
def root(tmp_path: Path) -> Iterator[RootDirectory]:
    """Lock a data directory, as a running root would."""
    with open_directory(tmp_path / "root") as directory:
        store(directory.path).put_many([(raw_cid(data), data) for data in (SMALL, LARGE)])
        yield directory


def store(directory: Path) -> BlockStore:
    return BlockStore(directory / "blocks", max_bytes=None)


def swarm_root(*arguments: str | Path, data: Path, ledger: str) -> int:
    return run([*map(str, arguments), "--data", str(data), "--ledger", ledger])


def empty_ledger_url(world: World, tmp_path: Path) -> str:
    """Return the URL of an empty database of the same type."""
    if "://" not in world.location:
        return f"sqlite:///{tmp_path / 'restored' / 'ledger.sqlite'}"
    with world.engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.exec_driver_sql("DROP DATABASE IF EXISTS restored WITH (FORCE)")
        connection.exec_driver_sql("CREATE DATABASE restored TEMPLATE template0 ENCODING 'UTF8'")
    return str(world.engine.url.set(database="restored").render_as_string(hide_password=False))


def test_restore_recovers_keys_ledger_and_blocks(
    world: World, root: RootDirectory, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    task = world.submit_one()
    world.claim(ALICE)
    backup_dir, ledger, new = tmp_path / "backup", located(world), empty_ledger_url(world, tmp_path)
    assert swarm_root("backup", backup_dir, data=root.path, ledger=ledger) == 0
    captured = capsys.readouterr()
    assert "new blocks: 2" in captured.out
    assert [line.partition(" ")[0] for line in captured.err.splitlines()] == ["copying"]  # no progress bar
    store(root.path).delete(raw_cid(SMALL))
    store(root.path).put(raw_cid(b"later"), b"later")
    assert swarm_root("backup", backup_dir, data=root.path, ledger=ledger) == 0
    assert "new blocks: 1" in capsys.readouterr().out

    assert swarm_root("restore", backup_dir, data=tmp_path / "restored", ledger=new) == 0
    assert set(store(tmp_path / "restored").cids()) == {raw_cid(LARGE), raw_cid(b"later")}
    with open_directory(tmp_path / "restored") as restored:
        assert (restored.seed, replace(restored.swarm, ledger=None)) == (root.seed, root.swarm)
    copy = World(new if "://" in world.location else new.removeprefix("sqlite:///"))
    assert copy.task(task).status == "active"
    copy.close()


def test_backup_keeps_referenced_blocks_that_root_lost(world: World, root: RootDirectory, tmp_path: Path) -> None:
    task, page = world.submit_one(), b"<h1>Tea</h1>"
    outcome = UrlOutcome(url="http://a.example/", body=ContentRef(cid=raw_cid(page), size_bytes=len(page)))
    result = encode_manifest(Manifest(task=task, worker=ALICE.address, kind="noop", outcomes=(outcome,)))
    (lease,) = world.claim(ALICE)
    assert world.complete(ALICE, lease, raw_cid(result)) == "completed"
    store(root.path).put_many([(raw_cid(data), data) for data in (page, result)])
    backup_dir, ledger = tmp_path / "backup", located(world)
    assert swarm_root("backup", backup_dir, data=root.path, ledger=ledger) == 0

    shutil.rmtree(root.path / "blocks")
    store(root.path).put(raw_cid(b"later"), b"later")
    assert swarm_root("backup", backup_dir, data=root.path, ledger=ledger) == 0
    assert set(store(backup_dir).cids()) == {raw_cid(data) for data in (page, result, b"later")}


def test_backup_and_restore_say_that_kubo_is_not_included(
    world: World, root: RootDirectory, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    root.copies.write_text("{}")
    assert swarm_root("backup", tmp_path / "backup", data=root.path, ledger=located(world)) == 0
    assert "Kubo" in capsys.readouterr().err
    new = empty_ledger_url(world, tmp_path)
    assert swarm_root("restore", tmp_path / "backup", data=tmp_path / "restored", ledger=new) == 0
    assert "Kubo" in capsys.readouterr().err


def test_replaced_root_cannot_overwrite_the_backup_of_its_successor(
    world: World, root: RootDirectory, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    backup_dir, ledger, new = tmp_path / "backup", located(world), empty_ledger_url(world, tmp_path)
    assert swarm_root("backup", backup_dir, data=root.path, ledger=ledger) == 0
    assert swarm_root("restore", backup_dir, data=tmp_path / "restored", ledger=new) == 0
    assert swarm_root("backup", backup_dir, data=tmp_path / "restored", ledger=new) == 0
    saved = (backup_dir / "ledger.backup").read_bytes()

    assert swarm_root("backup", backup_dir, data=root.path, ledger=ledger) == 2

    assert "is newer than the root" in capsys.readouterr().err
    assert (backup_dir / "ledger.backup").read_bytes() == saved


def test_backup_does_not_upgrade_its_source(world: World, root: RootDirectory, tmp_path: Path) -> None:
    shutil.rmtree(root.blocks)
    blocks = write_legacy_blocks(root.blocks)
    before = set(root.blocks.rglob("*"))
    assert swarm_root("backup", tmp_path / "backup", data=root.path, ledger=located(world)) == 0
    assert set(root.blocks.rglob("*")) == before
    assert store(tmp_path / "backup").get_many(blocks) == blocks


def test_backup_copies_both_layouts_and_upgrades_neither(world: World, root: RootDirectory, tmp_path: Path) -> None:
    blocks = write_legacy_blocks(root.blocks) | {raw_cid(SMALL): SMALL}
    before = set(root.blocks.glob("??/*"))
    assert swarm_root("backup", tmp_path / "backup", data=root.path, ledger=located(world)) == 0
    assert set(root.blocks.glob("??/*")) == before
    assert store(tmp_path / "backup").get_many(blocks) == blocks


def test_nothing_is_overwritten(
    world: World, root: RootDirectory, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    backup_dir, ledger = tmp_path / "backup", located(world)
    assert swarm_root("backup", backup_dir, data=root.path, ledger=ledger) == 0
    with open_directory(tmp_path / "other") as other:
        pass
    original = {path.name: path.read_bytes() for path in other.path.iterdir() if path.is_file()}
    capsys.readouterr()

    assert swarm_root("restore", backup_dir, data=other.path, ledger=ledger) == 2
    assert "is not empty" in capsys.readouterr().err
    assert swarm_root("backup", other.path, data=root.path, ledger=ledger) == 2
    assert "is a root's data directory" in capsys.readouterr().err
    assert swarm_root("backup", backup_dir, data=other.path, ledger=ledger) == 2
    assert "another swarm's backup" in capsys.readouterr().err
    assert swarm_root("backup", tmp_path, data=root.path, ledger=ledger) == 2
    assert "choose a new directory for the backup" in capsys.readouterr().err
    assert {path.name: path.read_bytes() for path in other.path.iterdir() if path.is_file()} == original
    assert swarm_root("restore", backup_dir, data=tmp_path / "new", ledger=ledger) == 2
    assert "already has tables" in capsys.readouterr().err


def test_refused_restore_does_not_block_the_corrected_command(
    world: World, root: RootDirectory, tmp_path: Path, postgres_database: str, capsys: pytest.CaptureFixture[str]
) -> None:
    backup_dir, damaged, new = tmp_path / "backup", tmp_path / "damaged", tmp_path / "restored"
    ledger = empty_ledger_url(world, tmp_path)
    other_type = f"sqlite:///{new}/ledger.sqlite"
    if "://" not in world.location:
        with closing(World(postgres_database)) as postgres:
            other_type = empty_ledger_url(postgres, tmp_path)
    assert swarm_root("backup", backup_dir, data=root.path, ledger=located(world)) == 0
    shutil.copytree(backup_dir, damaged)
    os.truncate(damaged / "ledger.backup", 100)

    for source, target, reason in (
        (backup_dir, other_type, "the same type of database"),
        (damaged, ledger, "nothing was changed"),
        (backup_dir, located(world), "already has tables"),
        (backup_dir, f"sqlite:///{tmp_path}/missing/ledger.sqlite", "unable to open"),
    ):
        assert swarm_root("restore", source, data=new, ledger=target) != 0
        assert reason in capsys.readouterr().err
        assert [path.name for path in new.iterdir()] == [LOCK_FILE]
    assert swarm_root("restore", backup_dir, data=new, ledger=ledger) == 0
    assert "if the swarm pays workers, paid work waits" in capsys.readouterr().out


def start_and_stop_root(tmp_path: Path, ledger: str | None) -> None:
    async def start() -> None:
        async with running_api(tmp_path, ledger=ledger):
            pass

    asyncio.run(start())


def test_unused_sqlite_ledger_is_refused_until_the_root_switches_to_it(
    database: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data, backup_dir = tmp_path / "root", str(tmp_path / "backup")
    with open_directory(data) as directory:
        World(str(data / "ledger.sqlite")).close()
    start_and_stop_root(tmp_path, database)

    for arguments in (["backup", backup_dir], ["upgrade", backup_dir], ["migrate"], ["trust", "list"], ["gc"]):
        assert run([*arguments, "--data", str(data)]) == 2
        assert f"this root's ledger is not in {data}; it last used" in capsys.readouterr().err
    with pytest.raises(ConfigurationError, match="it last used"):
        start_and_stop_root(tmp_path, None)

    start_and_stop_root(tmp_path, directory.ledger_url)
    assert run(["backup", backup_dir, "--data", str(data)]) == 0


@pytest.mark.parametrize("url", ["root:secret@127.0.0.1/swarm", "127.0.0.1/swarm?password=secret&sslpassword=secret"])
def test_recorded_ledger_has_no_password(root: RootDirectory, url: str) -> None:
    root.save_ledger(f"postgresql://{url}")
    saved = (root.path / "swarm.json").read_text()
    assert "127.0.0.1/swarm" in saved
    assert "secret" not in saved


def test_restore_records_the_new_ledger(world: World, root: RootDirectory, tmp_path: Path) -> None:
    root.save_ledger(located(world))
    backup_dir, new = tmp_path / "backup", tmp_path / "restored"
    assert swarm_root("backup", backup_dir, data=root.path, ledger=located(world)) == 0
    assert swarm_root("restore", backup_dir, data=new, ledger=empty_ledger_url(world, tmp_path)) == 0
    recorded = find_directory(new).swarm.ledger
    assert "/restored" in recorded if "://" in world.location else recorded is None


def test_interrupted_restore_blocks_start_and_can_be_resumed(
    world: World,
    root: RootDirectory,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    backup_dir, new, ledger = tmp_path / "backup", tmp_path / "restored", empty_ledger_url(world, tmp_path)
    assert swarm_root("backup", backup_dir, data=root.path, ledger=located(world)) == 0
    with monkeypatch.context() as patch:
        patch.setattr(module.BlockStore, "put_compressed", _interrupt)
        engine = open_engine(ledger)
        with pytest.raises(KeyboardInterrupt):
            module.restore_all(backup_dir, new, engine)
        engine.dispose()
    capsys.readouterr()

    assert swarm_root("run", "--bind", "127.0.0.1:0", data=new, ledger=ledger) == 2
    assert "an incomplete restore" in capsys.readouterr().err
    assert swarm_root("restore", backup_dir, data=new, ledger=ledger) == 0
    assert store(new).get(raw_cid(LARGE)) == LARGE


def test_restore_interrupted_during_migration_can_be_resumed(
    world: World,
    root: RootDirectory,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    task = world.submit_one()
    backup_dir, new, ledger = tmp_path / "backup", tmp_path / "restored", empty_ledger_url(world, tmp_path)
    assert swarm_root("backup", backup_dir, data=root.path, ledger=located(world)) == 0
    with monkeypatch.context() as patch:
        patch.setattr(ledger_backup, "migrate", _interrupt)
        engine = open_engine(ledger)
        with pytest.raises(KeyboardInterrupt):
            module.restore_all(backup_dir, new, engine)
        engine.dispose()

    assert swarm_root("restore", backup_dir, data=new, ledger=located(world)) == 2  # a different ledger
    assert "is not empty" in capsys.readouterr().err
    assert swarm_root("restore", backup_dir, data=new, ledger=ledger) == 0
    copy = World(ledger if "://" in world.location else ledger.removeprefix("sqlite:///"))
    assert copy.task(task).status == "pending"
    copy.close()


def test_custom_ledger_file_is_not_copied_twice(root: RootDirectory, tmp_path: Path) -> None:
    world = World(str(root.path / "mine.sqlite"))
    task = world.submit_one()
    assert swarm_root("backup", tmp_path / "backup", data=root.path, ledger=f"sqlite:///{root.path}/mine.sqlite") == 0
    world.close()
    assert not [*(tmp_path / "backup").glob("mine*")]

    new = tmp_path / "new"
    assert swarm_root("restore", tmp_path / "backup", data=new, ledger=f"sqlite:///{new}/mine.sqlite") == 0
    copy = World(str(new / "mine.sqlite"))
    assert copy.task(task).status == "pending"
    copy.close()


@pytest.mark.netns
def test_restore_works_from_read_only_disk(root: RootDirectory, tmp_path: Path) -> None:
    World(str(root.path / "ledger.sqlite")).close()
    backup_dir, new = tmp_path / "backup", tmp_path / "new"
    subprocess.run([*command("swarm-root"), "backup", backup_dir, "--data", root.path], check=True)
    mounted = 'mount --bind "$0" "$0" && mount -o remount,ro,bind "$0" && exec "$@"'
    restore = [*command("swarm-root"), "restore", backup_dir, "--data", new]
    done = subprocess.run(
        ["unshare", "--mount", "sh", "-c", mounted, backup_dir, *restore], capture_output=True, text=True, check=False
    )
    assert (done.returncode, store(new).get(raw_cid(SMALL))) == (0, SMALL), done.stderr


def _interrupt(*_: object, **__: object) -> None:
    raise KeyboardInterrupt
