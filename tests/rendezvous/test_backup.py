"""A root's whole directory in a backup and back: on both databases, by the operator's commands."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from rendezvous import backup as module
from rendezvous.cli import run
from rendezvous.directory import RootDirectory, open_directory
from rendezvous.ledger import backup as ledger_backup
from rendezvous.ledger.db.engine import open_engine
from swarm.content.cid import raw_cid
from swarm.content.manifest import ContentRef, Manifest, UrlOutcome, encode_manifest
from swarm.storage.blocks import SMALL_BYTES, BlockStore
from tests.acceptance.harness import command
from tests.rendezvous.ledger.test_backup import located
from tests.rendezvous.ledger_harness import ALICE, World

SMALL, LARGE = b"small", os.urandom(SMALL_BYTES + 1)


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    world.close()


@pytest.fixture
def root(tmp_path: Path) -> Iterator[RootDirectory]:
    """A root that runs: its directory is locked."""
    with open_directory(tmp_path / "root") as directory:
        store(directory.path).put_many([(raw_cid(data), data) for data in (SMALL, LARGE)])
        yield directory


def store(directory: Path) -> BlockStore:
    return BlockStore(directory / "blocks", max_bytes=None)


def swarm_root(*arguments: str | Path, data: Path, ledger: str) -> int:
    return run([*map(str, arguments), "--data", str(data), "--ledger", ledger])


def elsewhere(world: World, tmp_path: Path) -> str:
    """An empty ledger of the same kind."""
    if "://" not in world.location:
        return f"sqlite:///{tmp_path / 'restored' / 'ledger.sqlite'}"
    with world.engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.exec_driver_sql("DROP DATABASE IF EXISTS restored WITH (FORCE)")
        connection.exec_driver_sql("CREATE DATABASE restored TEMPLATE template0 ENCODING 'UTF8'")
    return str(world.engine.url.set(database="restored").render_as_string(hide_password=False))


def test_a_swarm_is_brought_back_with_its_keys_ledger_and_blocks(
    world: World, root: RootDirectory, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    task = world.submit_one()
    world.claim(ALICE)
    place, ledger, new = tmp_path / "backup", located(world), elsewhere(world, tmp_path)
    assert swarm_root("backup", place, data=root.path, ledger=ledger) == 0
    said = capsys.readouterr()
    assert "new blocks: 2" in said.out
    assert [line.partition(" ")[0] for line in said.err.splitlines()] == ["copying"]  # a bar is for terminals
    store(root.path).delete(raw_cid(SMALL))
    store(root.path).put(raw_cid(b"later"), b"later")
    assert swarm_root("backup", place, data=root.path, ledger=ledger) == 0
    assert "new blocks: 1" in capsys.readouterr().out

    assert swarm_root("restore", place, data=tmp_path / "restored", ledger=new) == 0
    assert set(store(tmp_path / "restored").cids()) == {raw_cid(LARGE), raw_cid(b"later")}
    with open_directory(tmp_path / "restored") as restored:
        assert (restored.seed, restored.swarm) == (root.seed, root.swarm)
    copy = World(new if "://" in world.location else new.removeprefix("sqlite:///"))
    assert copy.task(task).status == "active"
    copy.close()


def test_what_the_root_has_lost_stays_in_its_backup(world: World, root: RootDirectory, tmp_path: Path) -> None:
    task, page = world.submit_one(), b"<h1>Tea</h1>"
    outcome = UrlOutcome(url="http://a.example/", body=ContentRef(cid=raw_cid(page), size_bytes=len(page)))
    result = encode_manifest(Manifest(task=task, worker=ALICE.address, kind="noop", outcomes=(outcome,)))
    (lease,) = world.claim(ALICE)
    assert world.complete(ALICE, lease, raw_cid(result)) == "completed"
    store(root.path).put_many([(raw_cid(data), data) for data in (page, result)])
    place, ledger = tmp_path / "backup", located(world)
    assert swarm_root("backup", place, data=root.path, ledger=ledger) == 0

    shutil.rmtree(root.path / "blocks")
    store(root.path).put(raw_cid(b"later"), b"later")
    assert swarm_root("backup", place, data=root.path, ledger=ledger) == 0
    assert set(store(place).cids()) == {raw_cid(data) for data in (page, result, b"later")}


def test_nothing_is_overwritten(
    world: World, root: RootDirectory, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    place, ledger = tmp_path / "backup", located(world)
    assert swarm_root("backup", place, data=root.path, ledger=ledger) == 0
    with open_directory(tmp_path / "other") as other:
        pass
    kept = {path.name: path.read_bytes() for path in other.path.iterdir() if path.is_file()}
    capsys.readouterr()

    assert swarm_root("restore", place, data=other.path, ledger=ledger) == 2
    assert "isn't empty" in capsys.readouterr().err
    assert swarm_root("backup", other.path, data=root.path, ledger=ledger) == 2
    assert "is a root's data directory" in capsys.readouterr().err
    assert swarm_root("backup", place, data=other.path, ledger=ledger) == 2
    assert "the backup of another swarm" in capsys.readouterr().err
    assert swarm_root("backup", tmp_path, data=root.path, ledger=ledger) == 2
    assert "name a new directory for the backup" in capsys.readouterr().err
    assert {path.name: path.read_bytes() for path in other.path.iterdir() if path.is_file()} == kept
    assert swarm_root("restore", place, data=tmp_path / "new", ledger=ledger) == 2
    assert "has tables already" in capsys.readouterr().err


def test_no_root_starts_on_half_a_restore_and_the_same_again_ends_it(
    world: World,
    root: RootDirectory,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    place, new, ledger = tmp_path / "backup", tmp_path / "restored", elsewhere(world, tmp_path)
    assert swarm_root("backup", place, data=root.path, ledger=located(world)) == 0
    with monkeypatch.context() as broken:
        broken.setattr(module.BlockStore, "put_many", _cut_off)
        engine = open_engine(ledger)
        with pytest.raises(KeyboardInterrupt):
            module.restore_all(place, new, engine)
        engine.dispose()
    capsys.readouterr()

    assert swarm_root("run", "--bind", "127.0.0.1:0", data=new, ledger=ledger) == 2
    assert "only half restored" in capsys.readouterr().err
    assert swarm_root("restore", place, data=new, ledger=ledger) == 0
    assert store(new).get(raw_cid(LARGE)) == LARGE


def test_a_restore_that_was_cut_off_while_it_changed_the_ledger_is_ended_by_the_same_again(
    world: World,
    root: RootDirectory,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    task = world.submit_one()
    place, new, ledger = tmp_path / "backup", tmp_path / "restored", elsewhere(world, tmp_path)
    assert swarm_root("backup", place, data=root.path, ledger=located(world)) == 0
    with monkeypatch.context() as broken:
        broken.setattr(ledger_backup, "migrate", _cut_off)
        engine = open_engine(ledger)
        with pytest.raises(KeyboardInterrupt):
            module.restore_all(place, new, engine)
        engine.dispose()

    assert swarm_root("restore", place, data=new, ledger=located(world)) == 2  # not the one that was begun
    assert "isn't empty" in capsys.readouterr().err
    assert swarm_root("restore", place, data=new, ledger=ledger) == 0
    copy = World(ledger if "://" in world.location else ledger.removeprefix("sqlite:///"))
    assert copy.task(task).status == "pending"
    copy.close()


def test_a_ledger_of_another_name_beside_the_keys_is_copied_as_a_ledger_alone(
    root: RootDirectory, tmp_path: Path
) -> None:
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


def test_a_backup_on_a_disk_that_can_only_be_read_is_restored(root: RootDirectory, tmp_path: Path) -> None:
    World(str(root.path / "ledger.sqlite")).close()
    place, new = tmp_path / "backup", tmp_path / "new"
    subprocess.run([*command("swarm-root"), "backup", place, "--data", root.path], check=True)
    mounted = 'mount --bind "$0" "$0" && mount -o remount,ro,bind "$0" && exec "$@"'
    restore = [*command("swarm-root"), "restore", place, "--data", new]
    done = subprocess.run(
        ["unshare", "--mount", "sh", "-c", mounted, place, *restore], capture_output=True, text=True, check=False
    )
    assert (done.returncode, store(new).get(raw_cid(SMALL))) == (0, SMALL), done.stderr


def _cut_off(*_: object, **__: object) -> None:
    raise KeyboardInterrupt
