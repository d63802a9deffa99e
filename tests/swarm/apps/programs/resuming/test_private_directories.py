"""Private roots share the limit of the journals, and keep the results of unfinished runs."""

import os

import pytest

from swarm.apps.programs.private_directories import delete_unneeded, note_journal, reserve_directory
from swarm.apps.programs.resuming.journal import Journal
from swarm.apps.programs.resuming.records import Started
from swarm.apps.programs.resuming.scripts import identify_script


@pytest.fixture
def journal(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("SWARM_JOURNAL_MB", "1")
    return Journal("/project", ["main.py"], is_resumed=False)


def fill_root(journal, size_bytes):
    with reserve_directory("main.py") as directory:
        directory.mkdir()
        (directory / "results").write_bytes(bytes(size_bytes))
        note_journal(directory, journal.path)
        delete_unneeded()
        assert directory.exists()
    return directory


@pytest.mark.parametrize("has_list", [True, False])
def test_a_root_beyond_the_limit_stays_until_its_run_has_finished(journal, has_list):
    directory = fill_root(journal, 2_000_000)
    if not has_list:
        directory.with_suffix(".runs").unlink()
    journal.mark(is_finished=False)
    with reserve_directory("other.py") as other, reserve_directory("main.py") as same:
        assert (other, same) == (None, directory)
    delete_unneeded()
    assert directory.exists()
    journal.mark(is_finished=True)
    delete_unneeded()
    assert not directory.exists()


def test_the_root_of_an_unfinished_run_loses_only_its_inputs(journal):
    directory = fill_root(journal, 1000)
    journal.mark(is_finished=False)
    (directory / "inputs").mkdir()
    delete_unneeded()
    (directory / "inputs/pack").write_bytes(bytes(2_000_000))
    delete_unneeded()
    assert os.listdir(directory) == ["results"]


def test_a_small_root_stays_until_it_expires(journal):
    directory = fill_root(journal, 1000)
    delete_unneeded()
    assert directory.exists()
    os.utime(directory.with_suffix(".lock"), (0, 0))
    delete_unneeded()
    assert not directory.exists()


@pytest.mark.parametrize("is_finished", [True, False])
def test_an_unneeded_root_makes_way_for_a_run_without_hosts(journal, is_finished):
    directory = fill_root(journal, 2_000_000)
    journal.mark(is_finished=is_finished)
    assert Journal("/project", ["other.py"], is_resumed=False).is_recording == is_finished
    assert directory.exists() != is_finished


def reserve(*arguments, is_resumed=False):
    return reserve_directory(" ".join(arguments), identify_script("/project", arguments), is_resumed=is_resumed)


@pytest.mark.parametrize(("command", "is_resumed"), [("other.py", False), ("other.py", True), ("main.py 2", False)])
def test_another_program_leaves_the_root_of_an_unfinished_run_free(journal, command, is_resumed):
    directory = fill_root(journal, 1000)
    journal.mark(is_finished=False)
    with reserve(*command.split(), is_resumed=is_resumed) as other, reserve("main.py") as same:
        assert other not in (None, directory)
        assert same == directory


@pytest.mark.parametrize("is_renamed", [False, True])
def test_a_run_with_new_arguments_gets_the_root_of_the_journal_that_it_resumes(journal, is_renamed):
    fill_root(journal, 1000)
    journal.mark(is_finished=False)
    latest = Journal("/project", ["main.py", "2"], is_resumed=False)
    with reserve("main.py", "2") as directory:
        directory.mkdir()
        note_journal(directory, latest.path)
    latest.add(Started(0, {}))
    latest.mark(is_finished=False)
    for path in journal.path.parent.glob(f"{journal.path.stem}.*"):
        os.utime(path, (path.stat().st_mtime - 60,) * 2)
    if is_renamed:  # the program and its hub start side by side
        assert Journal("/project", ["main.py", "3"], is_resumed=True).records
    with reserve("main.py", "3", is_resumed=True) as resumed:
        assert resumed == directory
