"""The local copy of a private root whose directory is on a network file system."""

import contextlib
import shutil
import sqlite3
import time

import pytest

from rendezvous.apps.programs.working_copy import WorkingCopy, remove_abandoned
from swarm.ipfs.blocks import INDEX_FILE
from swarm.system.process.locks import try_lock_path
from swarm.system.process.retention import RootAllowance, note_working_copy


def test_another_machine_continues_from_what_a_running_root_has_saved(tmp_path):
    first = WorkingCopy(tmp_path / "home", tmp_path / "login1")
    second = WorkingCopy(tmp_path / "home", tmp_path / "login2")
    first.restore()
    with contextlib.closing(sqlite3.connect(first.path / "ledger.sqlite", isolation_level=None)) as ledger:
        ledger.executescript("PRAGMA journal_mode=WAL; CREATE TABLE results (value); INSERT INTO results VALUES (1)")
        first.save()
        ledger.execute("INSERT INTO results VALUES (2)")
        (first.path / "new.pack").write_text("blocks")
        first.save()

        second.restore()

    assert sorted(path.name for path in second.path.iterdir()) == ["ledger.sqlite", "new.pack"]
    with contextlib.closing(sqlite3.connect(second.path / "ledger.sqlite")) as ledger:
        assert ledger.execute("SELECT value FROM results").fetchall() == [(1,), (2,)]
    with pytest.raises(OSError, match="another machine"):
        first.save()


def change_index(copy, script):
    with contextlib.closing(sqlite3.connect(copy.path / "blocks" / INDEX_FILE)) as index:
        index.executescript(script)


@pytest.fixture
def copy(tmp_path):
    copy = WorkingCopy(tmp_path / "home", tmp_path / "local")
    copy.restore()
    (copy.path / "blocks/packs").mkdir(parents=True)
    (copy.path / "blocks/packs/1.pack").write_text("blocks")
    (copy.path / "swarm.key").write_text("key")
    change_index(copy, "CREATE TABLE packs (id); INSERT INTO packs VALUES (1)")
    copy.save()
    return copy


def test_saved_files_survive_the_loss_of_the_copy(copy, tmp_path):
    saved = set((tmp_path / "home").rglob("*"))
    shutil.rmtree(copy.path)

    with pytest.raises(OSError, match="have been deleted"):
        copy.save()
    assert set((tmp_path / "home").rglob("*")) == saved


def test_only_packs_are_deleted_and_only_once_the_saved_index_omits_them(copy, tmp_path):
    (copy.path / "blocks/packs/1.pack").unlink()
    (copy.path / "swarm.key").unlink()

    copy.save()
    change_index(copy, "CREATE TABLE second (id)")
    copy.save()
    assert (tmp_path / "home/blocks/packs/1.pack").exists()
    change_index(copy, "DELETE FROM packs; CREATE TABLE third (id)")
    copy.save()
    assert not (tmp_path / "home/blocks/packs/1.pack").exists()
    assert (tmp_path / "home/swarm.key").exists()


def test_only_unlocked_copies_are_removed(tmp_path):
    for name in ("running", "killed"):
        (tmp_path / "copies" / name).mkdir(parents=True)

    with try_lock_path(tmp_path / "running", "w"):
        remove_abandoned(tmp_path / "copies", tmp_path)

    assert [path.name for path in (tmp_path / "copies").iterdir()] == ["running"]


def test_unsaved_data_counts_towards_the_limit(copy, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("SWARM_JOURNAL_MB", "1")
    (tmp_path / "hub").mkdir()
    note_working_copy(tmp_path / "hub", tmp_path / "home", copy.path)
    allowance = RootAllowance(str(tmp_path / "hub"))
    assert allowance.has_room()

    (copy.path / "blocks/packs/2.pack").write_bytes(bytes(2_000_000))

    deadline = time.monotonic() + 10
    while allowance.has_room():  # the last measurement stays valid for a moment
        assert time.monotonic() < deadline
