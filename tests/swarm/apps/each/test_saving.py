"""The rules that keep a command's outputs from replacing the user's files."""

import contextlib
import os

import msgspec
import pytest

from harness.package_index import write_files
from swarm.apps.each.journal import Journal
from swarm.apps.each.running import Command, Source
from swarm.apps.each.saving import OutputRefused, save_outcome


@pytest.fixture
def journal(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    write_files(tmp_path, {"project/out/mine": "mine", "project/out/input": "input", "elsewhere/kept": "kept"})
    with contextlib.closing(Journal(tmp_path / "project")) as opened:
        yield opened


def read_files(directory):
    return {path: path.is_file() and (path.is_symlink(), path.read_bytes()) for path in directory.rglob("*")}


def add(journal, number, *, root=b"out"):
    source = Source(b"out/input", None, 0o644, (journal.directory / "out/input").stat().st_mtime_ns, is_shared=False)
    fields = {"version": "1", "script": b"", "variables": {}, "roots": (root,), "sources": (source,)}
    command = Command(number=number, argument=b"in%d" % number, slot=f"slot{number}", **fields)
    journal.add(command, is_done=False)
    return command


def save(journal, command, files, *, overwrites=False):
    outcome = (b"", b"", [(path, content, False) for path, content in files.items()])
    save_outcome(journal, command, "task", outcome, overwrites=overwrites)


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
    with pytest.raises(OutputRefused, match="needs --files outer"):
        save(journal, add(journal, 1), {b"outer/new": b"x"})


@pytest.mark.parametrize("outcome", [None, (b"", b""), ("", b"", []), (b"", b"", [("out/a", b"", False)])])
def test_a_result_of_another_form_is_refused(journal, outcome):
    with pytest.raises(OutputRefused, match="invalid result"):
        save_outcome(journal, add(journal, 1), "task", outcome, overwrites=False)


def test_the_second_command_with_an_output_is_refused_even_with_overwrite(journal):
    save(journal, add(journal, 1), {b"out/same": b"first"})

    with pytest.raises(OutputRefused, match="the command for in1 has written it too"):
        save(journal, add(journal, 2), {b"out/same": b"second"}, overwrites=True)

    assert (journal.directory / "out/same").read_text() == "first"


def test_an_existing_file_is_replaced_only_with_overwrite(journal):
    command = add(journal, 1)
    with pytest.raises(OutputRefused, match="needs --overwrite"):
        save(journal, command, {b"out/mine": b"new"})
    assert (journal.directory / "out/mine").read_text() == "mine"

    save(journal, command, {b"out/mine": b"new"}, overwrites=True)

    assert (journal.directory / "out/mine").read_text() == "new"


def test_an_old_job_does_not_replace_the_output_of_a_later_run(journal):
    old = add(journal, 1)
    save(journal, msgspec.structs.replace(old, planned_ns=1), {b"out/own": b"new"})

    with pytest.raises(OutputRefused, match="a later run"):
        save(journal, old, {b"out/own": b"old"})

    assert (journal.directory / "out/own").read_text() == "new"


def test_a_command_replaces_its_own_output_until_the_user_edits_that(journal):
    command = add(journal, 1)
    save(journal, command, {b"out/own": b"first"})
    save(journal, command, {b"out/own": b"second"})
    assert journal.has_finished(command)

    (journal.directory / "out/own").write_text("corrected by hand")

    assert not journal.has_finished(command)
    with pytest.raises(OutputRefused, match="needs --overwrite"):
        save(journal, command, {b"out/own": b"third"})


def test_the_named_directory_may_be_a_link(journal, tmp_path):
    (journal.directory / "large").symlink_to(tmp_path / "elsewhere")

    save(journal, add(journal, 1, root=b"large"), {b"large/new": b"x"})

    assert sorted(os.listdir(tmp_path / "elsewhere")) == ["kept", "new"]


def save_with_errors(journal, errors):
    write_files(journal.directory, dict.fromkeys(["art/café.png", "data", "README.md", "main.c", "in.mp4"], ""))
    command = msgspec.structs.replace(add(journal, 1), sources=(Source(b"in.mp4", None, 0o644, 0, is_shared=False),))
    save_outcome(journal, command, "task", (b"", errors.encode(), []), overwrites=False)


@pytest.mark.parametrize(
    ("errors", "path"),
    [
        ("cat: data: No such file or directory", "data"),
        ("ls: cannot access \u2018data\u2019: No such file or directory", "data"),
        ("[WARNING] Could not fetch resource art/café.png: replacing image with description", "art/café.png"),
        ("started\nWarning: can't open ./README.md.\nfinished", "README.md"),
        ("LaTeX Warning: File `art/café.png' not found on input line 3.", "art/café.png"),
        ("find: \u2018art/\u2019: No such file or directory", "art"),
        ("main.c:42: warning: cannot open README.md, so there is no help", "README.md"),
    ],
)
def test_a_complaint_about_a_file_that_only_the_user_has_is_a_failure(journal, errors, path):
    with pytest.raises(OutputRefused, match=f"add --read '?{path}"):
        save_with_errors(journal, errors)


def test_a_complaint_about_a_new_file_in_a_directory_that_only_the_user_has_is_a_failure(journal):
    with pytest.raises(OutputRefused, match="add --files art"):
        save_with_errors(journal, "tee: art/new: No such file or directory")


@pytest.mark.parametrize(
    "errors",
    [
        "see README.md\ncould not use the GPU",
        "could not find any data",
        "main.c:42: warning: could not use AVX2, falling back",
        "Could not find a GPU, using the CPU; see README.md",
        "cannot open ../optional.cfg, and cannot open none/optional.cfg",
        "cannot decode a frame of in.mp4",
        "cannot stat out/mine, or ./out",
        "cannot open other.txt, /etc/passwd or ./",
    ],
)
def test_other_error_output_is_no_failure(journal, errors):
    save_with_errors(journal, errors)

    assert journal.find_next(0).errors == errors.encode()
