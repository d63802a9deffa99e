"""The caller's checks of the files that a mock worker returns."""

import contextlib
import functools
import hashlib
import io
import itertools
import math
import os
import re
import signal
import struct
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from harness.package_index import write_files
from swarm.apps.functions.privacy.listing import Listing
from swarm.apps.programs import reasons
from swarm.apps.programs.files.kept import KeptFiles
from swarm.apps.programs.files.rules import build_layout
from swarm.apps.programs.files.writing import Conflict, Transaction
from swarm.apps.programs.options import parse_options
from swarm.apps.programs.receiving import returned_files
from swarm.apps.programs.resuming.history import Exemptions, History
from swarm.apps.programs.resuming.records import OWN_PREFIX, Sent
from swarm.content.manifest import Relayed
from swarm.errors import ConfigurationError, GapError, SwarmError
from swarm.ipfs.file_archive import Action, Entry, find_entry, read_archive
from swarm.system.process.retention import KEPT_S


def pack(path, content=b"", action=Action.FILE, old=None, **fields):
    digest = None if old is None else hashlib.sha256(old).digest()
    return Entry(os.fsencode(path), action, len(content), call=1, old_digest=digest, **fields).encode() + content


def read_tree(top):
    return {str(path.relative_to(top)): path.read_bytes() for path in Path(top).rglob("*") if path.is_file()}


def receive(entries, files, read=()):
    layout = build_layout([str(path) for path in files], [str(path) for path in read])
    returned = returned_files.Returned(None, "task", Relayed(inline=b"".join(entries)), layout)
    journal = SimpleNamespace(records=[], add=lambda _: None)
    try:
        returned.apply(0, "f", returned_files.Author(History(journal, 0, 0), 0))
    except reasons.NeedsThisMachine as exc:
        raise GapError(exc.obstacle.details) from None


@pytest.fixture
def project(tmp_path, new_program):
    top = tmp_path / "project"
    files = {"data/a.txt": "old", "data/env/pyvenv.cfg": "", "data/tool.x": "#!/bin/sh\n", "private/b.txt": "mine"}
    write_files(top, files)
    (top / "data/out").symlink_to(top / "private")
    (top / "data/link.txt").symlink_to(top / "private/b.txt")
    os.mkfifo(top / "data/pipe")

    def list_kept():
        return sorted(content for name, content in read_tree(tmp_path / "state").items() if "summary" not in name)

    return SimpleNamespace(
        top=top,
        data=top / "data",
        receive=lambda *entries: receive(entries, [top / "data"]),
        list_kept=list_kept,
        before=read_tree(top),
    )


def test_replacing_a_file_under_another_spelling_is_not_blamed_on_another_call(project, monkeypatch):
    changes = Relayed(inline=pack(project.data / "a.txt", b"new"))
    returned = returned_files.Returned(None, "task", changes, build_layout([str(project.data)]))
    assert returned.find_obstacle(0).kind == reasons.CHANGED_FILE.kind
    list_names = os.listdir
    monkeypatch.setattr(os, "listdir", lambda path: [name.replace("a.txt", "A.txt") for name in list_names(path)])
    assert "another letter case" in returned.find_obstacle(0).cause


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
def test_a_dangerous_file_fails_its_call(project, name, action):
    with pytest.raises(GapError, match=re.escape(name)):
        project.receive(pack(project.data / name, b"bad", action), pack(project.data / "z/.zarray", b"{}"))
    assert read_tree(project.top) == project.before
    assert project.list_kept() == ([b"{}"] if action is Action.DELETE else [b"bad", b"{}"])


def test_a_link_does_not_replace_a_directory(project):
    (project.data / "sub").mkdir()
    with pytest.raises(GapError, match="it is a link"):
        project.receive(
            pack(project.data / "sub", action=Action.DELETE), pack(project.data / "sub", b"/", Action.UNSUPPORTED)
        )
    assert (project.data / "sub").is_dir()
    assert not (project.data / "sub").is_symlink()


def test_no_file_becomes_executable(project):
    project.receive(pack(project.data / "a.jpg", b"JFIF", mode=0o777))
    with pytest.raises(GapError, match="could be run"):
        project.receive(pack(project.data / "b.jpg", b"\x7fELF"))
    assert not (project.data / "a.jpg").stat().st_mode & 0o111
    assert not (project.data / "b.jpg").exists()


def test_an_append_does_not_reach_another_name_of_its_file(project):
    os.link(project.top / "private/b.txt", project.data / "hard.txt")
    with pytest.raises(GapError, match="hard links"):
        project.receive(pack(project.data / "hard.txt", b"!", Action.APPEND, b"mine", old_size_bytes=4))
    assert read_tree(project.top) == project.before | {"data/hard.txt": b"mine"}


@pytest.mark.slow
def test_a_million_files_are_refused(project):
    entry = pack(project.data / "NUMBER!")
    with pytest.raises(SwarmError, match="more than 100,000 files"):
        project.receive(*(entry.replace(b"NUMBER!", b"%07d" % number) for number in range(1_000_000)))
    assert read_tree(project.top) == project.before


def test_a_conflict_keeps_every_version(project):
    project.receive(pack(project.data / "a.txt", b"first", old=b"old"))
    project.receive(pack(project.data / "a.txt", b"first", old=b"old", is_certain=True))
    for content, was_read in ((b"second", False), (b"first", True)):
        with pytest.raises(SwarmError, match=r"a\.txt"):
            project.receive(pack(project.data / "a.txt", content, old=b"old", was_read=was_read))
    assert (project.data / "a.txt").read_bytes() == b"first"
    assert project.list_kept() == [b"first", b"old", b"second"]


def test_a_resumed_run_notices_a_save_that_made_a_call_fail(project):
    records = []
    path = project.data / "a.txt"
    history = History(SimpleNamespace(records=[], add=records.append), 0, 0)
    history.observe([str(path)], Listing(build_layout([str(path)]), [str(path)]).stamps)
    position = history.position
    with contextlib.suppress(Conflict), history.record_changes(0, [find_entry(str(path))]):
        path.write_text("saved")
        raise Conflict(str(path))
    resumed = History(SimpleNamespace(records=records, add=records.append), 1, 0)
    assert resumed.find_change(
        position, None, Exemptions(False, lambda *_: False, lambda _: False, lambda _: False)
    ) == bytes(path)


@pytest.mark.parametrize(
    ("lines", "is_confirmed", "is_repeated", "is_named"),
    [
        pytest.param("other\ndone\n", True, False, False, id="behind another"),
        pytest.param("done\ndone\n", True, False, False, id="behind an equal one"),
        pytest.param("other\n", False, True, False, id="killed before"),
        pytest.param("other\ndone\n", False, True, True, id="killed before, with an equal one"),
        pytest.param("done\ndone\n", False, True, True, id="killed before, with equal ones"),
    ],
)
def test_the_own_lane_cannot_hide_a_missing_append(project, lines, is_confirmed, is_repeated, is_named):
    path = project.data / "a.txt"
    changes = list(read_archive(io.BytesIO(pack(path, b"done\n", Action.APPEND)), 1))
    records = [Sent((OWN_PREFIX, 0), [])]
    history = History(SimpleNamespace(records=[], add=records.append), 0, 0)
    with history.record_changes(0, changes), path.open("a") as file:
        file.write(lines)
    if not is_confirmed:
        records.pop()

    resumed = History(SimpleNamespace(records=records, add=records.append, ended_ns=math.inf), 1, math.inf)
    with resumed.record_changes(0, changes) as needed:
        assert (bool(needed), bytes(path) in resumed.unconfirmed) == (is_repeated, is_named)


def test_an_append_is_confirmed_before_the_other_changes_of_its_call_end(project):
    path = project.data / "a.txt"
    changes = list(read_archive(io.BytesIO(pack(path, b"done\n", Action.APPEND)), 1))
    records = [Sent((OWN_PREFIX, 0), [])]
    history = History(SimpleNamespace(records=[], add=records.append), 0, 0)
    (project.data / "staged").write_text("done\n")
    with history.record_changes(0, changes), Transaction(print, functools.partial(history.confirm_append, 0)) as one:
        one.append(str(project.data / "staged"), str(path))
    records.pop()

    resumed = History(SimpleNamespace(records=records, add=records.append), 1, 0)
    with resumed.record_changes(0, changes) as needed:
        assert (needed, resumed.unconfirmed) == ([], set())


@pytest.mark.parametrize(("content", "is_written"), [("first second", False), ("other content", True), ("", True)])
def test_a_reused_call_does_not_undo_the_appends_to_a_file_that_it_has_started(project, content, is_written):
    path = project.data / "rows"
    changes = list(read_archive(io.BytesIO(pack(path, b"first", was_read=True, is_certain=True)), 1))
    records = []
    with History(SimpleNamespace(records=[], add=records.append), 0, 0).record_changes(0, changes):
        path.write_text("first")
    path.write_text(content)

    with History(SimpleNamespace(records=records, add=records.append), 1, 0).record_changes(0, changes) as needed:
        assert bool(needed) == is_written


def test_versions_are_deleted_after_a_week(project):
    old, recent = KeptFiles().directory, KeptFiles().directory
    os.utime(old, (0, os.path.getmtime(old) - KEPT_S - 1))
    project.receive(pack(project.data / "a.txt", action=Action.DELETE, old=b"old"))
    assert (os.path.exists(old), os.path.exists(recent), project.list_kept()) == (False, True, [b"old"])


APPLY = """
import resource, sys
from swarm.ipfs.file_archive import read_archive
from swarm.apps.programs.files.changes import Changes
from swarm.apps.programs.files.kept import KeptFiles
from swarm.apps.programs.files.rules import build_layout
import os
changes = Changes(list(read_archive(open(sys.argv[1], "rb"), 100)), build_layout([sys.argv[2]]), KeptFiles(), {})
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
    with pytest.raises(SwarmError, match="has also changed its file"):
        project.receive(pack(project.data / "0.txt", b"x"), pack(project.data / "a.txt/below", b"y"))
    assert (read_tree(project.top), project.list_kept()) == (project.before, [b"x", b"y"])


def summarize(caplog):
    caplog.clear()
    returned_files._program.summary.show()
    return caplog.text


@pytest.mark.parametrize("target", [".trash/a.txt", "a.sh", ".cache/a.txt"])
@pytest.mark.parametrize("action", [Action.DELETE, Action.FILE], ids=["deleted", "emptied"])
def test_a_source_stays_if_an_output_is_refused(project, target, action):
    with pytest.raises(GapError, match=target):
        project.receive(pack(project.data / "a.txt", b"", action, b"old"), pack(project.data / target, b"old"))
    assert read_tree(project.top) == project.before


def test_a_cache_in_a_shared_path_is_not_an_output(project):
    project.receive(pack(project.data / "a.txt", b"", Action.DELETE, b"old"), pack(project.data / ".cache/x", b"x"))
    assert not (project.data / "a.txt").exists()


def test_a_call_with_a_lost_output_deletes_nothing(project):
    with pytest.raises(GapError, match="one of its outputs may not arrive"):
        project.receive(pack(project.data / "a.txt", b"", Action.DELETE, b"old", has_unshared=True))
    assert read_tree(project.top) == project.before


def test_a_directory_with_a_file_that_its_call_has_not_seen_is_a_conflict(project):
    write_files(project.data, {"sub/seen": "a", "sub/new": "b"})
    with pytest.raises(GapError, match="has also changed its file"):
        project.receive(
            pack(project.data / "sub", action=Action.DELETE), pack(project.data / "sub/seen", b"", Action.DELETE, b"a")
        )
    assert read_tree(project.data / "sub") == {"seen": b"a", "new": b"b"}


def test_calls_may_replace_their_own_notebook_until_the_user_edits_it(project):
    notebook = project.data / "report.ipynb"
    project.receive(pack(notebook, b"1"))
    project.receive(pack(notebook, b"2", old=b"1"))
    assert notebook.read_bytes() == b"2"
    notebook.write_bytes(b"edited")
    with pytest.raises(GapError, match="may not change this file"):
        project.receive(pack(notebook, b"3", old=b"edited"))
    assert notebook.read_bytes() == b"edited"


def test_the_innermost_named_path_decides_what_calls_may_change(project):
    (project.top / "alias").symlink_to(project.data / "inputs")
    entries = [pack(project.top / name, b"x") for name in ("data/c", "new/results/c")]
    entries.append(pack(project.top / "new", action=Action.DIRECTORY))
    paths = [project.data, project.top / "new/results"], [project.top, project.top / "alias"]
    receive(entries, *paths)
    for name in ("c", "data/inputs/c"):
        with pytest.raises(GapError, match="instead of --read"):
            receive([pack(project.top / name, b"x")], *paths)
    assert read_tree(project.top) == project.before | {"data/c": b"x", "new/results/c": b"x"}


def test_a_path_cannot_be_shared_in_both_ways(project):
    with pytest.raises(ConfigurationError, match="both --read and --files"):
        parse_options(files=project.top / "private", read=project.data / "out")


@pytest.mark.git
def test_the_summary_names_replaced_files_that_git_tracks(project, caplog):
    write_files(project.data, {"compose.yaml": "mine"})
    for arguments in (["init", "-q"], ["add", "data/compose.yaml"]):
        subprocess.run(["git", *arguments], cwd=project.top, check=True)
    project.receive(
        pack(project.data / "compose.yaml", b"x", old=b"mine"), pack(project.data / "a.txt", b"x", old=b"old")
    )
    summary = summarize(caplog)
    assert "compose.yaml" in summary.partition("Git tracks")[2]
    assert "a.txt" not in summary


@pytest.mark.parametrize("target", ["private/b.txt", "moved/b.txt"])
def test_a_file_keeps_its_group_acl_and_attributes(project, target):
    source = project.top / "private/b.txt"
    group = 12345 if os.geteuid() == 0 else max([os.getgid(), *os.getgroups()])
    rules = [(1, 6, -1), (2, 6, 54321), (4, 0, -1), (16, 6, -1), (32, 0, -1)]  # only the owner and one colleague
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *rule) for rule in rules)
    attributes = {"system.posix_acl_access": acl, "user.origin": b"lab"}
    os.chown(source, -1, group)
    source.parent.chmod(0o700)
    for name, value in attributes.items():
        os.setxattr(source, name, value)
    path = project.top / target
    entries = [pack(path, b"new", old=b"mine", mode=0o660)]
    if path != source:
        entries = [pack(path.parent, action=Action.DIRECTORY), pack(path, b"mine", mode=0o660)]
        entries += [pack(source.parent, action=Action.DELETE), pack(source, b"", Action.DELETE, b"mine")]
    receive(entries, [project.top])
    assert {name: os.getxattr(path, name) for name in attributes} == attributes
    assert (path.stat().st_gid, path.parent.stat().st_mode & 0o777) == (group, 0o700)


def test_a_failure_at_the_last_step_undoes_the_others(project, tmp_path):
    (tmp_path / "state").write_text("a file, so that no copy can be kept")
    write_files(project.data, {"log.txt": "start", "from.txt": "moved"})
    before = read_tree(project.top)
    with pytest.raises(SwarmError, match="were not saved"):
        project.receive(
            pack(project.data / "a.txt", b"new", old=b"old"),
            pack(project.data / "from.txt", action=Action.DELETE, old=b"moved"),
            pack(project.data / "log.txt", b"more", Action.APPEND, is_certain=True),
            pack(project.data / "new/to.txt", b"moved"),
        )
    assert read_tree(project.top) == before
    assert not (project.data / "new").exists()


def test_only_the_first_and_latest_versions_of_calls_are_kept(project):
    versions = [b"old", b"1", b"2", b"3", b"4", b"5"]
    for old, new in itertools.pairwise(versions):
        project.receive(pack(project.data / "a.txt", new, old=old))
    (project.data / "a.txt").write_bytes(b"6")
    project.receive(pack(project.data / "a.txt", b"7", old=b"6"))
    assert project.list_kept() == [b"1", b"4", b"6", b"old"]


def test_the_limit_removes_only_what_calls_wrote(project):
    source = str(project.data / "a.txt")
    for _ in range(3):
        kept = KeptFiles(max_bytes=7)
        for name in "abc":
            kept.keep_replaced(f"/{name}", source)
            kept.keep_intermediate(f"/{name}", source)
    names = list(read_tree(Path(kept.directory).parent))
    assert [sum(section in name for name in names) for section in ("/replaced/", "/intermediate/")] == [9, 4]


def test_the_limit_spares_the_files_of_a_running_program(project):
    running = KeptFiles(max_bytes=1)
    running.set_aside("/result", [b"the only copy"])
    assert KeptFiles(max_bytes=1).directory
    assert project.list_kept() == [b"the only copy"]


def test_a_failed_copy_leaves_no_truncated_version(project):
    def fill_disk():
        yield b"start"
        raise OSError("No space left on device")

    with pytest.raises(OSError, match="No space"):
        KeptFiles().set_aside("/a", fill_disk())
    assert project.list_kept() == []
