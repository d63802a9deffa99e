"""The expiry and the size of the journals of programs."""

import os
import subprocess
import sys
import time

import pytest

from swarm.dropin.resuming.journal import Journal
from swarm.dropin.resuming.records import Started, Witnessed, read_records

DAY_S = 86_400
HOLD_LOCK = "import fcntl, sys; file = open(sys.argv[1], 'a'); fcntl.lockf(file, fcntl.LOCK_EX); print(); input()"
PRINT = """
import os, sys
from swarm.dropin.guest.witness import Witness
witness = Witness(os.fsencode(sys.argv[1]), 0)
with witness.watch_task(("job", 0)), witness.watch_call(0, ()):
    for _ in range(1000):
        print(1, 2, 3)
    print("error", file=sys.stderr)
    print("end")
"""


@pytest.fixture(autouse=True)
def state_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))


def set_age(path, age_s):
    os.utime(path, (time.time() - age_s,) * 2)


def record_run(script, *, age_s=0, size_bytes=None):
    journal = Journal("/project", [script], is_resumed=False)
    journal.add(Started(1, {}))
    if size_bytes is not None:
        os.truncate(journal.path, size_bytes)
    journal.path.open().close()  # this releases the lock, as the end of a program does
    set_age(journal.path, age_s)
    return journal.path


def test_a_run_that_took_over_a_week_can_be_resumed():
    path = record_run("long.py")
    set_age(path.parent, 8 * DAY_S)
    record_run("other.py")
    assert Journal("/project", ["long.py"], is_resumed=True).records == [Started(1, {})]


def test_a_journal_expires_a_week_after_its_last_write_unless_it_is_locked():
    path = record_run("quiet.py", age_s=8 * DAY_S)
    set_age(path.parent, 8 * DAY_S)
    command = [sys.executable, "-uc", HOLD_LOCK, path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        program.stdout.readline()
        record_run("other.py")
        assert path.exists()
        program.communicate(b"\n")
    assert Journal("/project", ["quiet.py"], is_resumed=True).records == []
    assert not path.exists()


def test_only_superseded_journals_are_deleted_for_their_size():
    runs = [("a.py", 4, 60), ("a.py", 1, 200), ("b.py", 3, 60), ("b.py", 2, 200), ("c.py", 6, 200)]
    paths = [record_run(script, age_s=days * DAY_S, size_bytes=size * 10**6) for script, days, size in runs]
    assert [path.exists() for path in paths] == [False, True, True, True, True]


def test_consecutive_writes_are_recorded_as_one(tmp_path):
    path = tmp_path / "journal"
    path.touch()
    subprocess.run([sys.executable, "-c", PRINT, path], check=True, capture_output=True)
    with path.open("rb") as file:
        (record,) = read_records(file)
    assert isinstance(record, Witnessed)
    assert record.output == {0: [("stdout", b"1 2 3\n" * 1000), ("stderr", b"error\n"), ("stdout", b"end\n")]}
