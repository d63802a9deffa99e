"""What a sandbox records about its calls' files. A recorder changes its process for good, so each test starts one."""

import os
import subprocess
import sys

import msgspec
import pytest

from swarm.content.file_uses import TaskUses, Use, list_covering_keys
from swarm.functions.inputs import Inputs, read_arguments
from tests.package_index import write_files

PROGRAM = """
import glob, importlib.metadata, io, os, msgspec, pathlib, sqlite3, sys
from swarm.content.layout import Layout
from swarm.functions.file_recorder import FileRecorder
from swarm.functions.inputs import read_arguments
from swarm.functions.observer import Observer
from types import SimpleNamespace

top = os.getcwd()
layout = Layout(directory=top, home=top, shared=(f"{top}/data", f"{top}/single"))
recorder = FileRecorder(layout)
recorder.install()
view = SimpleNamespace(layout=layout, recorder=recorder, prefix="", is_importing=False, has_directory=lambda _: False)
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


def test_a_busy_directory_is_watched_again_after_the_call(record, tmp_path):
    write_files(tmp_path, {f"data/many/{number}": "" for number in range(1100)})
    uses = record("[open(f'data/many/{number}').close() for number in range(1100)]", "os.system('ls data/m*y/ >&2')")
    assert depends(uses, 0, Use.READ, tmp_path / "data/many/1099")
    assert [depends(uses, index, Use.LISTED, tmp_path / "data/many/new") for index in (0, 1)] == [False, True]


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


def test_calls_after_one_that_could_not_be_loaded_have_no_record(record):
    uses = record("pass", "", "open('data/a')")
    assert [uses.list_keys(index) for index in range(3)] == [[], None, None]


def load(_argument):
    pass


def list_counting(*calls):
    """Return the paths that count for the last of some calls, each of which is its argument and its paths."""
    inputs = Inputs()
    common = set()
    for argument, *paths in calls:
        counting, lasting = inputs.add_call(read_arguments(load, argument), {path: path for path in paths})
        common |= lasting
    return counting | common


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ((7, "data/img_007.png"), (8, "data/img_008.png")),
        (("data/cat.png", "data/cat.png"), ("data/big_dog.jpg", "data/big_dog.jpg")),
        (({"who": "ann"}, "data/ann/x.csv"), ({"who": "bob"}, "data/bob/y.csv")),
        ((("data", 1, 2), "data/1/2.csv"), (("data", 1, 3), "data/1/3.csv")),
    ],
)
def test_an_input_that_the_arguments_determine_counts_only_for_calls_that_name_it(first, second):
    assert list_counting(first, second) == {second[1]}
    assert list_counting(first, second, first[:1]) == {first[1]}
    assert list_counting(first, second, (list(range(9, 2000)),)) == {first[1], second[1]}


@pytest.mark.parametrize("cached", ["data/model.bin", "data/model_1.bin", "models/1.csv"])
def test_a_file_that_may_be_cached_counts_for_later_calls(cached):
    calls = [(f"data/{number}.csv", f"data/{number}.csv") for number in (1, 2, 3)]
    assert list_counting((*calls[0], cached), *calls[1:]) == {cached, "data/3.csv"}
