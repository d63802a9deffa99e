"""The files of a directory that ``swarm each`` sends to a worker."""

import pytest

from harness.code_swarm import is_stored
from harness.package_index import write_files
from tests.acceptance.test_each import each

LIST = "cd data && find -L . -type f | sort | xargs; : {}"


@pytest.fixture
def data(caller, lab):
    files = {"data/v1/a.csv": "", "data/.DS_Store": "", "private/diary.txt": "dear diary"}
    write_files(caller.directory / "project", files)
    return caller.directory / "project/data"


@pytest.mark.parametrize("inputs", [["data"], pytest.param(["1", "--read", "data"], marks=pytest.mark.exhaustive)])
def test_a_link_that_leads_out_is_refused_unless_it_is_named(caller, data, inputs):
    (data / "latest").symlink_to("v1")
    (data / "notes").symlink_to("../private")

    with caller.record_jobs() as jobs:
        refused = each(caller, LIST, *inputs)
    named = each(caller, LIST, *inputs, "--read", "data/notes")

    assert (refused.returncode in (2, 4), jobs) == (True, [])
    assert "data/notes: it links to" in refused.stderr
    assert (named.returncode, named.stdout) == (0, "./latest/a.csv ./notes/diary.txt ./v1/a.csv\n"), named.stderr


@pytest.mark.parametrize("inputs", [pytest.param(["data"], marks=pytest.mark.exhaustive), ["1", "--read", "data"]])
def test_a_hidden_file_is_a_gap_unless_it_is_named(caller, lab, data, inputs):
    (data / ".bash_history").write_text(history := f"typed in {data}")

    refused = each(caller, LIST, *inputs)
    accepted = each(caller, LIST, *inputs, "--accept-gaps")
    assert not is_stored(history, lab.worker.data)
    named = each(caller, LIST, *inputs, "--read", "data/.bash_history")

    assert (refused.returncode, ".bash_history; add --read" in refused.stderr) == (4, True)
    assert (accepted.stdout, named.stdout) == ("./v1/a.csv\n", "./.bash_history ./v1/a.csv\n"), named.stderr


def test_a_directory_is_not_moved_without_its_hidden_files(caller, data):
    (data / ".htaccess").touch()

    done = each(caller, "mv {} moved", "data", "--files", ".", "--overwrite")

    assert (done.returncode, "did not get data/." in done.stderr) == (4, True), done.stderr
    assert (data / "v1/a.csv").exists()


def test_a_checkouts_history_is_sent_only_if_it_is_named(caller, data):
    write_files(data, {".env": "", ".git/HEAD": "main"})
    line = "cat {}/v1/a.csv; test {#} = 2 || cat {}/.git/HEAD; echo {#}"

    refused = each(caller, line, "data", "data")
    named = each(caller, line, "data", "--read", "{}/.git")

    assert (refused.stdout, "whole history, add --read '{}/.git'" in refused.stderr) == ("2\n", True)
    assert (named.returncode, named.stdout) == (0, "main1\n"), named.stderr
