"""What a sandbox records about its calls' files. A recorder changes its process for good, so each test starts one."""

import os
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from harness.package_index import write_files
from swarm.content.file_uses import COMMAND_KEY, NO_INPUT_KEY, SCRIPT_KEY, TaskUses, Use, list_covering_keys
from swarm.functions.inotify import WATCHES_VARIABLE, share_watches

PROGRAM = """
import glob, importlib.metadata, io, os, msgspec, pathlib, sqlite3, sys
from swarm.content.layout import Layout
from swarm.functions.sandbox_recorder import SandboxRecorder
from swarm.functions.inputs import read_arguments
from swarm.functions.observer import Observer
from types import SimpleNamespace

top = os.getcwd()
layout = Layout(directory=top, home=top, shared=(f"{top}/data", f"{top}/single"))
recorder = SandboxRecorder(layout)
view = SimpleNamespace(layout=layout, recorder=recorder, prefix="", is_importing=False, has_directory=lambda _: False)
view.install_hooks = recorder.install
Observer(pathlib.Path(top, "bundle/code"), view).install()
recorder.begin_task()
for index, call in enumerate(sys.argv[1:]):
    if not call:
        continue
    recorder.begin_call(index)
    try:
        exec(call)
    except OSError:
        pass
    with recorder.pause():
        recorder.end_call(read_arguments(exec), (), lambda _: None)
    os.chdir(top)
sys.stdout.buffer.write(msgspec.json.encode(recorder.take_report()[1]))
"""


@pytest.fixture
def record(tmp_path):
    def run(*calls):
        write_files(tmp_path, dict.fromkeys(("data/a", "data/b", "data/sub/c", "single"), ""))
        command = [sys.executable, "-c", PROGRAM, *calls]
        variables = {**os.environ, "TMPDIR": str(tmp_path)}
        return msgspec.json.decode(subprocess.check_output(command, cwd=tmp_path, env=variables), type=TaskUses | None)

    return run


def depends(uses, index, use, path):
    return not set(uses.list_keys(index)).isdisjoint(list_covering_keys(use, bytes(path)))


@pytest.mark.slow
def test_each_way_to_use_a_file_is_recorded(record, tmp_path):
    calls = [
        ("open('data/a')", Use.READ, "data/a"),
        ("os.system('cat sing*')", Use.READ, "single"),
        ("os.system('cat data/sub/*')", Use.LISTED, "data/sub/new"),
        ("io.FileIO('data/unopened')", Use.READ, "data/unopened"),
        ("os.chdir('data'); io.FileIO('inner'); os.chdir('..')", Use.READ, "data/inner"),
        ("os.access('data/untested', os.F_OK)", Use.READ, "data/untested"),
        ("glob.glob('data/unmatched')", Use.READ, "data/unmatched"),
        ("glob.glob('data/unlisted/*')", Use.LISTED, "data/unlisted/new"),
        ("os.system('cat data/named 2> /dev/null')", Use.READ, "data/named"),
        ("os.fsencode('data/converted.h5')", Use.READ, "data/converted.h5"),
        ("sqlite3.connect('file:data/base?mode=rwc', uri=True)", Use.READ, "data/base"),
        ("pathlib.Path('data/b').exists()", Use.READ, "data/b"),
        ("os.path.getmtime('data/b')", Use.STATUS, "data/b"),
        ("os.fstat(os.open('data/a', 0)).st_mtime", Use.STATUS, "data/a"),
        ("list(os.scandir('data/sub'))", Use.STATUS, "data/sub/c"),
        ("os.makedirs('data/sub/new/deep'); open('data/sub/new/deep/d', 'w')", Use.WRITTEN, "data/sub/new"),
        ("os.system('cat data/sub/new/deep/*')", Use.READ, "data/sub/new/deep/d"),
        ("[open(f'data/{number}', 'w+') for number in range(600)]", Use.READ, "data/any"),
    ]
    uses = record("list(importlib.metadata.distributions(path=['data']))", *(call for call, _, _ in calls))
    assert not depends(uses, 0, Use.LISTED, tmp_path / "data/new")
    for index, (call, use, name) in enumerate(calls):
        found = [depends(uses, one, use, tmp_path / name) for one in (index, index + 1, len(calls))]
        assert found == [False, True, True], call


def test_only_a_listing_outside_python_reads_the_members(record, tmp_path):
    uses = record(
        "os.listdir('data/sub'); glob.glob('data/*/*')", "os.listdir('data/sub'); os.system('du data/sub >&2')"
    )
    assert [depends(uses, index, Use.READ, tmp_path / "data/sub/c") for index in (0, 1)] == [False, True]


@pytest.mark.parametrize("script", ["os.system('sh tool.sh')", "os.system('sh data/tool.*')"])
def test_commands_and_scripts_are_recorded(record, tmp_path, script):
    write_files(tmp_path, {"tool.sh": "", "data/tool.sh": ""})
    uses = record("import platform; platform.processor()", "os.system('true')", script, "pass")
    expected = {COMMAND_KEY: [1, 2, 3], SCRIPT_KEY: [2, 3], NO_INPUT_KEY: [1, 2]}
    assert {key: [index for index in range(4) if key in uses.list_keys(index)] for key in expected} == expected


@pytest.mark.slow
def test_some_programs_use_the_times_of_their_files(record, tmp_path):
    uses = record("os.system('cat data/a')", "os.system('tar cf /dev/null data/b')")
    assert [depends(uses, 1, Use.STATUS, tmp_path / name) for name in ("data/a", "data/b")] == [False, True]


@pytest.mark.slow
def test_a_busy_directory_is_watched_again_after_the_call(record, tmp_path):
    write_files(tmp_path, {f"data/many/{number}": "" for number in range(1100)})
    uses = record("[open(f'data/many/{number}').close() for number in range(1100)]", "os.system('ls data/m*y/ >&2')")
    assert depends(uses, 0, Use.READ, tmp_path / "data/many/1099")
    assert [depends(uses, index, Use.LISTED, tmp_path / "data/many/new") for index in (0, 1)] == [False, True]


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        "os.closerange(3, 100); kept = [open('single') for _ in range(9)]",
        "os.waitpid(os.fork() or os._exit(0), 0)",
        "size = int(open('/proc/sys/fs/inotify/max_queued_events').read())\n"
        "for name in ['data/a', 'data/b'] * size: os.close(os.open(name, 0))",
    ],
    ids=["closed", "fork", "overflow"],
)
def test_a_process_that_may_have_missed_something_reports_no_uses(record, call):
    assert record(call, "pass") is None


def test_a_worker_takes_at_most_half_of_its_owners_watches():
    limit = int(Path("/proc/sys/fs/inotify/max_user_watches").read_text())
    assert all(0 < share_watches(count) * count <= limit / 2 for count in (1, 96, 1000))


@pytest.mark.slow
def test_a_process_keeps_to_its_share_of_the_watches(record, monkeypatch):
    monkeypatch.setenv(WATCHES_VARIABLE, "4")
    assert record("os.mkdir('data/first')", "os.rmdir('data/first')", "os.mkdir('data/second')") is not None
    assert record("os.mkdir('data/third')") is None


def test_calls_after_one_that_could_not_be_loaded_have_no_record(record):
    uses = record("pass", "", "open('data/a')")
    assert [uses.list_keys(index) for index in range(3)] == [[], None, None]
