"""The caller's checks of the files that a mock worker returns."""

import hashlib
import os
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from swarm.content.file_archive import Action, Entry
from swarm.content.manifest import Relayed
from swarm.dropin import returned_files
from swarm.errors import SwarmError
from swarm.files.writing import KEPT_S, KeptFiles
from swarm.resuming.history import History
from tests.package_index import write_files


def pack(path, content=b"", action=Action.FILE, old=None, **fields):
    digest = None if old is None else hashlib.sha256(old).digest()
    return Entry(os.fsencode(path), action, len(content), call=1, old_digest=digest, **fields).encode() + content


def read_tree(top):
    return {str(path.relative_to(top)): path.read_bytes() for path in Path(top).rglob("*") if path.is_file()}


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(returned_files, "_kept", KeptFiles())
    monkeypatch.setattr(returned_files, "_refused", {})
    top = tmp_path / "project"
    files = {"data/a.txt": "old", "data/env/pyvenv.cfg": "", "data/tool.x": "#!/bin/sh\n", "private/b.txt": "mine"}
    write_files(top, files)
    (top / "data/out").symlink_to(top / "private")
    (top / "data/link.txt").symlink_to(top / "private/b.txt")
    os.mkfifo(top / "data/pipe")

    journal = SimpleNamespace(records=[], add=lambda _: None)

    def receive(*entries):
        returned = returned_files.Returned(None, "task", Relayed(inline=b"".join(entries)), [f"{top}/data"])
        returned.apply(0, "f", returned_files.Author(History(journal, 0, 0), 0))

    def list_kept():
        return sorted(read_tree(tmp_path / "state").values())

    return SimpleNamespace(top=top, data=top / "data", receive=receive, list_kept=list_kept, before=read_tree(top))


@pytest.mark.parametrize(
    "path", ["{top}/data/../private/c", "{top}/private/c", "{top}/data2", "data/c", "{top}/data//c", "{top}/data/\0"]
)
def test_a_path_outside_fails_the_call_and_changes_nothing(project, path):
    with pytest.raises(SwarmError, match=r"is invalid|is not shared"):
        project.receive(pack(project.data / "fine.txt", b"x"), pack(path.format(top=project.top), b"x"))
    assert read_tree(project.top) == project.before


@pytest.mark.parametrize(
    "name",
    [
        *("out/c.txt", "link.txt", "pipe", "numpy.py", "x/Y.PY", "m.cpython-311.so", "env/bin/x.txt", "tool.x"),
        *(".bashrc", ".git/config", "AGENTS.md", "run.sh", "Makefile", "new/pyvenv.cfg", "id_rsa", "a.dist-info/b"),
    ],
)
@pytest.mark.parametrize("action", [Action.FILE, Action.APPEND, Action.DELETE])
def test_a_dangerous_file_is_set_aside_and_named(project, name, action, caplog):
    project.receive(pack(project.data / name, b"bad", action), pack(project.data / "z/.zarray", b"{}"))
    assert read_tree(project.top) == project.before | {"data/z/.zarray": b"{}"}
    assert project.list_kept() == ([] if action is Action.DELETE else [b"bad"])
    assert name in caplog.text


def test_a_link_does_not_replace_a_directory(project):
    (project.data / "sub").mkdir()
    project.receive(
        pack(project.data / "sub", action=Action.DELETE), pack(project.data / "sub", b"/", Action.UNSUPPORTED)
    )
    assert (project.data / "sub").is_dir()
    assert not (project.data / "sub").is_symlink()


def test_no_file_becomes_executable(project):
    project.receive(pack(project.data / "a.jpg", b"JFIF", mode=0o777), pack(project.data / "b.jpg", b"\x7fELF"))
    assert not (project.data / "a.jpg").stat().st_mode & 0o111
    assert not (project.data / "b.jpg").exists()


def test_an_append_does_not_reach_another_name_of_its_file(project):
    os.link(project.top / "private/b.txt", project.data / "hard.txt")
    project.receive(pack(project.data / "hard.txt", b"!", Action.APPEND, b"mine", old_size_bytes=4))
    assert read_tree(project.top) == project.before | {"data/hard.txt": b"mine!"}


def test_a_million_files_are_refused(project):
    entry = pack(project.data / "NUMBER!")
    with pytest.raises(SwarmError, match="more than 100,000 files"):
        project.receive(*(entry.replace(b"NUMBER!", b"%07d" % number) for number in range(1_000_000)))
    assert read_tree(project.top) == project.before


def test_a_conflict_keeps_every_version(project):
    project.receive(pack(project.data / "a.txt", b"first", old=b"old"))
    project.receive(pack(project.data / "a.txt", b"first", old=b"old"))
    for content, was_read in ((b"second", False), (b"first", True)):
        with pytest.raises(SwarmError, match=r"a\.txt"):
            project.receive(pack(project.data / "a.txt", content, old=b"old", was_read=was_read))
    assert (project.data / "a.txt").read_bytes() == b"first"
    assert project.list_kept() == [b"first", b"old", b"second"]


def test_versions_are_deleted_after_a_week(project):
    old, recent = KeptFiles().directory, KeptFiles().directory
    os.utime(old, (0, os.path.getmtime(old) - KEPT_S - 1))
    project.receive(pack(project.data / "a.txt", action=Action.DELETE, old=b"old"))
    assert (os.path.exists(old), os.path.exists(recent), project.list_kept()) == (False, True, [b"old"])


APPLY = """
import resource, sys
from swarm.content.file_archive import read_archive
from swarm.files.changes import Changes
from swarm.files.writing import KeptFiles
import os
changes = Changes(list(read_archive(open(sys.argv[1], "rb"), 100)), [sys.argv[2]], KeptFiles())
resource.setrlimit(resource.RLIMIT_FSIZE, (int(sys.argv[3]),) * 2)
steps = iter(range(int(sys.argv[4]), -1, -1))
sys.addaudithook(lambda event, _: event.startswith(("os.re", "sub")) and not next(steps) and os.kill(os.getpid(), 9))
changes.apply(changes.allowed)
"""
LARGE = bytes(100_000)


def apply_in_process(project, *, max_bytes=10**9, steps=1000):
    write_files(project.data, {"log.txt": "start", "from.txt": "moved"})
    entries = [
        pack(project.data / "a.txt", LARGE, old=b"old"),
        pack(project.data / "from.txt", action=Action.DELETE, old=b"moved"),
        pack(project.data / "log.txt", LARGE, Action.APPEND, b"start", old_size_bytes=5),
        pack(project.data / "to.txt", b"moved"),
    ]
    (project.top / "archive").write_bytes(b"".join(entries))
    command = [sys.executable, "-c", APPLY, project.top / "archive", project.data, str(max_bytes), str(steps)]
    return subprocess.run(command, capture_output=True, check=False), read_tree(project.data)


@pytest.mark.parametrize("steps", range(4))
def test_a_killed_caller_leaves_whole_files(project, steps):
    done, files = apply_in_process(project, steps=steps)
    assert done.returncode == -signal.SIGKILL
    assert files["a.txt"] in (b"old", LARGE)
    assert files["log.txt"] in (b"start", b"start" + LARGE)
    assert b"moved" in (files.get("from.txt"), files.get("to.txt"))


@pytest.mark.parametrize("max_bytes", [1000, len(LARGE)])
def test_a_lack_of_space_changes_nothing(project, max_bytes):
    done, files = apply_in_process(project, max_bytes=max_bytes)
    assert b"OSError" in done.stderr
    assert (files["a.txt"], files["log.txt"], files["from.txt"]) == (b"old", b"start", b"moved")
    assert not [name for name in files if name.startswith(".")]


def test_deep_paths_count_with_their_directories(project):
    with pytest.raises(SwarmError, match="more than 100,000 directories"):
        project.receive(*(pack(f"{project.data}/{number}{'/a' * 80}") for number in range(2000)))


def test_a_file_in_the_way_is_a_conflict(project):
    with pytest.raises(SwarmError, match="so has another call"):
        project.receive(pack(project.data / "0.txt", b"x"), pack(project.data / "a.txt/below", b"y"))
    assert (read_tree(project.top), project.list_kept()) == (project.before, [b"x", b"y"])
