"""The local copy of a private root whose directory is on a network file system."""

import contextlib
import sqlite3

import pytest

from rendezvous.working_copy import WorkingCopy


def test_another_machine_continues_from_what_a_running_root_has_saved(tmp_path):
    first = WorkingCopy(tmp_path / "home", tmp_path / "login1")
    second = WorkingCopy(tmp_path / "home", tmp_path / "login2")
    first.restore()
    with contextlib.closing(sqlite3.connect(first.path / "ledger.sqlite", isolation_level=None)) as ledger:
        ledger.executescript("PRAGMA journal_mode=WAL; CREATE TABLE results (value); INSERT INTO results VALUES (1)")
        (first.path / "old.pack").write_text("blocks")
        first.save()
        ledger.execute("INSERT INTO results VALUES (2)")
        (first.path / "old.pack").rename(first.path / "new.pack")
        first.save()

        second.restore()

    assert sorted(path.name for path in second.path.iterdir()) == ["ledger.sqlite", "new.pack"]
    with contextlib.closing(sqlite3.connect(second.path / "ledger.sqlite")) as ledger:
        assert ledger.execute("SELECT value FROM results").fetchall() == [(1,), (2,)]
    with pytest.raises(OSError, match="another machine"):
        first.save()
