"""The expiry and the size of the journals of programs."""

import os
import subprocess
import sys
import time

import pytest

from swarm.apps.programs.resuming.journal import Journal
from swarm.apps.programs.resuming.records import Sent, Started, Witnessed, read_records
from swarm.errors import ConfigurationError

DAY_S = 86_400
HOLD_LOCK = "import fcntl, sys; file = open(sys.argv[1], 'a'); fcntl.lockf(file, fcntl.LOCK_EX); print(); input()"
PRINT = """
import os, sys
from swarm.apps.programs.guest.witness import Witness
witness = Witness(os.fsencode(sys.argv[1]), 0)
with witness.watch_task(("job", 0)), witness.watch_call(0, ()):
    for _ in range(1000):
        print(1, 2, 3)
    print("end", flush=True)
    print("error", file=sys.stderr)
"""


@pytest.fixture(autouse=True)
def state_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))


def set_age(path, age_s):
    os.utime(path, (time.time() - age_s,) * 2)


def record_run(script, *, age_s=0, size_bytes=None, is_finished=True):
    journal = Journal("/project", [script], is_resumed=False)
    journal.add(Started(1, {}))
    journal.mark(is_finished=is_finished)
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


def test_only_finished_runs_make_way_and_the_oldest_go_first(monkeypatch):
    paths = [record_run(f"{days}.py", age_s=days * DAY_S, size_bytes=10**6, is_finished=days < 3) for days in range(4)]
    monkeypatch.setenv("SWARM_JOURNAL_MB", "5")
    record_run("new.py")
    assert [path.exists() for path in paths] == [True, False, False, True]


def test_at_the_limit_nothing_is_recorded_but_an_unfinished_run_resumes(monkeypatch, tmp_path, caplog):
    path = record_run("killed.py", size_bytes=600_000, is_finished=False)
    (tmp_path / "task-swarm/private-roots").mkdir()
    (tmp_path / "task-swarm/private-roots/results").write_bytes(bytes(600_000))
    monkeypatch.setenv("SWARM_JOURNAL_MB", "1")
    assert not Journal("/project", ["new.py"], is_resumed=False).is_recording
    assert "SWARM_JOURNAL_MB" in caplog.text
    assert list(tmp_path.rglob("*.journal")) == [path]
    assert Journal("/project", ["killed.py"], is_resumed=True).records == [Started(1, {})]


def test_a_run_stops_recording_at_the_limit(monkeypatch):
    monkeypatch.setenv("SWARM_JOURNAL_MB", "1")
    journal = Journal("/project", ["long.py"], is_resumed=False)
    for number in range(300):
        journal.add_task(Sent(("job", number), [(bytes(10_000), 0, 0)]))
    assert 1_000_000 < journal.path.stat().st_size < 1_050_000


def test_turning_recording_off_neither_writes_nor_deletes(monkeypatch, tmp_path, caplog):
    path = record_run("earlier.py")
    monkeypatch.setenv("SWARM_JOURNAL_MB", "0")
    for is_resumed in (False, True):
        assert not Journal("/project", ["new.py"], is_resumed=is_resumed).is_recording
    assert (list(tmp_path.rglob("*.journal")), caplog.text) == ([path], "")
    monkeypatch.setenv("SWARM_JOURNAL_MB", "off")
    with pytest.raises(ConfigurationError, match="whole number of megabytes"):
        record_run("new.py")


@pytest.mark.slow
def test_a_resumed_run_that_loses_its_records_keeps_the_earlier_ones():
    path = record_run("killed.py", is_finished=False)
    journal = Journal("/project", ["killed.py"], is_resumed=True)
    journal.add(Started(2, {}))
    journal.discard()
    subprocess.run([sys.executable, "-c", PRINT, path], check=True, capture_output=True)
    assert Journal("/project", ["killed.py"], is_resumed=True).records == [Started(1, {})]


@pytest.mark.slow
def test_consecutive_writes_are_recorded_as_one(tmp_path):
    path = tmp_path / "journal"
    path.touch()
    subprocess.run([sys.executable, "-c", PRINT, path], check=True, capture_output=True)
    with path.open("rb") as file:
        (record,) = read_records(file)
    assert isinstance(record, Witnessed)
    assert record.output == {0: [("stdout.buffer", b"1 2 3\n" * 1000 + b"end\n"), ("stderr.buffer", b"error\n")]}
