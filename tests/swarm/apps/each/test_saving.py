"""The rules that keep a command's outputs from replacing the user's files."""

import contextlib
import os
import stat
import subprocess
import sys
import time

import msgspec
import pytest

from harness.package_index import write_files
from harness.scene import PROJECT
from swarm.apps.each.formats import DELETED, Command, Miss, Outcome, Output, Source, Trace
from swarm.apps.each.gaps import Judge
from swarm.apps.each.journal import Journal
from swarm.apps.each.saving import OutputRefused, save_outcome
from swarm.content.serialization.files import ReceivedFile
from swarm.errors import ApiError

FILE = stat.S_IFREG | 0o644


@pytest.fixture
def journal(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    write_files(tmp_path, {"project/out/mine": "mine", "project/out/input": "input", "elsewhere/kept": "kept"})
    with contextlib.closing(Journal(tmp_path / "project")) as opened:
        yield opened


def read_files(directory):
    return {path: path.is_file() and (path.is_symlink(), path.read_bytes()) for path in directory.rglob("*")}


def add(journal, number, *, root=b"out", owns_input=False):
    source = Source(b"out/input", None, 0o644, 0, is_shared=False)
    fields = {"version": "1", "script": b"", "variables": {}, "roots": (root,), "planned_ns": time.time_ns()}
    command = Command(number=number, argument=b"in%d" % number, slot=f"slot{number}", sources=(source,), **fields)
    journal.add(command, is_done=False)
    return command if owns_input else msgspec.structs.replace(command, sources=())


def save_entries(journal, command, entries, *, overwrites=False, trace=None):
    value = (msgspec.msgpack.encode(Outcome(entries=entries, trace=trace or Trace())), [])
    save_outcome(journal, Judge(journal), command, "task", value, overwrites=overwrites)


def save(journal, command, files, *, overwrites=False):
    save_entries(
        journal, command, [Output(path, FILE, content) for path, content in files.items()], overwrites=overwrites
    )


@pytest.mark.parametrize("root", [b"out", b"."])
@pytest.mark.parametrize(
    "path",
    [
        *(b"../elsewhere/new", b"out/../../new", b"/new", b"", b"out/a\0", b"out", b"out/" + b"x" * 300),
        *(b"out/.bashrc", b"out/.git/hooks/pre-commit", b"out/credentials"),
        *(b"out/linked/new", b"out/link", b"out/dangling", b"out/input", b"out/mine/below", b"out/good/below"),
    ],
)
def test_a_broken_worker_changes_nothing_even_with_overwrite(journal, tmp_path, root, path):
    for name, target in {"linked": "", "link": "kept", "dangling": "new"}.items():
        (journal.directory / "out" / name).symlink_to(tmp_path / "elsewhere" / target)
    before = read_files(journal.directory), read_files(tmp_path / "elsewhere")

    with pytest.raises(OutputRefused):
        save(journal, add(journal, 1, root=root), {b"out/good": b"x", path: b"x"}, overwrites=True)

    assert (read_files(journal.directory), read_files(tmp_path / "elsewhere")) == before


def test_a_stored_command_cannot_name_a_hidden_directory_or_a_file_beside_the_journal(journal):
    command = add(journal, 1, root=b".git/hooks")
    with pytest.raises(OutputRefused, match="cannot save"):
        save(journal, command, {b".git/hooks/pre-commit": b"x"})
    with pytest.raises(msgspec.ValidationError, match="slot"):
        msgspec.msgpack.decode(msgspec.msgpack.encode(msgspec.structs.replace(command, slot="../x")), type=Command)


def test_an_output_cannot_leave_the_named_directory(journal):
    with pytest.raises(OutputRefused, match="add --files outer"):
        save(journal, add(journal, 1), {b"outer/new": b"x"})


@pytest.mark.parametrize("outcome", [None, (b"", b""), ("", b"", []), (b"", b"", [("out/a", b"", False)])])
def test_a_result_of_another_form_is_refused(journal, outcome):
    with pytest.raises(OutputRefused, match="invalid result"):
        save_outcome(journal, Judge(journal), add(journal, 1), "task", outcome, overwrites=False)


def test_the_second_command_with_an_output_is_refused_even_with_overwrite(journal):
    save(journal, add(journal, 1), {b"out/same": b"first"})

    with pytest.raises(OutputRefused, match="the command for in1 has written it too"):
        save(journal, add(journal, 2), {b"out/same": b"second"}, overwrites=True)

    assert (journal.directory / "out/same").read_text() == "first"


def test_an_existing_file_is_replaced_only_with_overwrite(journal):
    command = add(journal, 1)
    with pytest.raises(OutputRefused, match="add --overwrite"):
        save(journal, command, {b"out/mine": b"new"})
    assert (journal.directory / "out/mine").read_text() == "mine"

    save(journal, command, {b"out/mine": b"new"}, overwrites=True)

    assert (journal.directory / "out/mine").read_text() == "new"


def test_an_old_job_does_not_replace_the_output_of_a_later_run(journal):
    old = add(journal, 1)
    save(journal, msgspec.structs.replace(old, planned_ns=old.planned_ns + 1), {b"out/own": b"new"})

    with pytest.raises(OutputRefused, match="a later run"):
        save(journal, old, {b"out/own": b"old"})

    assert (journal.directory / "out/own").read_text() == "new"


def test_a_command_replaces_its_own_output_until_the_user_edits_that(journal):
    command = add(journal, 1)
    save(journal, command, {b"out/own": b"first"})
    save(journal, command, {b"out/own": b"second"})
    assert journal.find_finished(command) is not None

    (journal.directory / "out/own").write_text("corrected by hand")

    assert journal.find_finished(command) is None
    with pytest.raises(OutputRefused, match="add --overwrite"):
        save(journal, command, {b"out/own": b"third"})


def test_the_named_directory_may_be_a_link(journal, tmp_path):
    (journal.directory / "large").symlink_to(tmp_path / "elsewhere")

    save(journal, add(journal, 1, root=b"large"), {b"large/new": b"x"})

    assert sorted(os.listdir(tmp_path / "elsewhere")) == ["kept", "new"]


def test_a_result_of_0_8_0_is_saved_with_its_executable_bit(journal):
    value = (b"text", b"", [(b"out/run", b"x", True)])

    save_outcome(journal, Judge(journal), add(journal, 1), "task", value, overwrites=False)

    assert os.access(journal.directory / "out/run", os.X_OK)
    assert journal.open_output(journal.find_next(0)).read() == b"text"


@pytest.mark.parametrize(
    "target", [b"x" * 6000, b"/etc/passwd", b"../../elsewhere/kept", b"../notes", b".hidden", b"a/../b", b""]
)
def test_a_link_leads_only_to_the_commands_own_files(journal, target):
    with pytest.raises(OutputRefused):
        save_entries(journal, add(journal, 1), [Output(b"out/link", stat.S_IFLNK, target)])


def test_an_output_has_no_special_bits_and_a_replaced_file_stays_private(journal):
    (journal.directory / "out/mine").chmod(0o600)
    entries = [Output(b"out/run", stat.S_IFREG | 0o6755), Output(b"out/mine", stat.S_IFREG | 0o644)]

    save_entries(journal, add(journal, 1), entries, overwrites=True)

    assert [(journal.directory / name).stat().st_mode & 0o7777 for name in ("out/run", "out/mine")] == [0o755, 0o600]


def test_a_command_deletes_only_its_own_input_and_only_with_overwrite(journal):
    command = add(journal, 1, owns_input=True)
    for path, overwrites in ((b"out/mine", True), (b"out/input", False)):
        with pytest.raises(OutputRefused, match="cannot delete"):
            save_entries(journal, command, [Output(path, DELETED)], overwrites=overwrites)

    save_entries(journal, command, [Output(b"out/input", DELETED)], overwrites=True)

    assert os.listdir(journal.directory / "out") == ["mine"]


def test_an_input_that_the_user_has_edited_meanwhile_is_kept(journal):
    command = add(journal, 1, owns_input=True)
    os.utime(journal.directory / "out/input", ns=(0, command.planned_ns + 1))

    with pytest.raises(OutputRefused, match="has changed since"):
        save(journal, command, {b"out/input": b"new"}, overwrites=True)


def test_commands_may_build_the_same_index(journal):
    trace = Trace([(Miss.PATH, b"out/index")])

    for number in (1, 2):
        save_entries(journal, add(journal, number), [Output(b"out/index", FILE, b"x")], trace=trace)

    assert journal.count() == (2, 2, 0)


def test_a_lost_output_is_refused_and_leaves_nothing(journal):
    def stream():
        raise ApiError("not_found", "block was not found", status=404)

    outcome = Outcome(entries=[Output(b"out/new/small", FILE, b"x"), Output(b"out/new/large", FILE, 0)])
    value = (msgspec.msgpack.encode(outcome), [ReceivedFile("large", 1, stream)])
    before = read_files(journal.directory)

    with pytest.raises(OutputRefused, match="has lost"):
        save_outcome(journal, Judge(journal), add(journal, 1), "task", value, overwrites=False)

    assert read_files(journal.directory) == before


@pytest.mark.parametrize(("moment", "expected"), [("record_success", []), ("finish_parts", ["a", "b"])])
def test_the_next_run_completes_or_removes_what_a_killed_one_was_saving(journal, moment, expected):
    program = f"""if True:
        import os, pathlib
        from tests.swarm.apps.each.test_saving import Journal, add, save
        journal = Journal(pathlib.Path({str(journal.directory)!r}))
        journal.{moment} = lambda *_: os._exit(9)
        save(journal, add(journal, 1), {{b"out/a": b"a", b"out/b": b"b"}})
    """
    assert subprocess.run([sys.executable, "-c", program], cwd=PROJECT, check=False).returncode == 9

    Journal(journal.directory).close()

    assert sorted(os.listdir(journal.directory / "out")) == [*expected, "input", "mine"]
