"""What a witness records. It changes its process for good, so each test forks one."""

import functools
import json
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from harness.tied import tied
from swarm.apps.programs.resuming.contents import Contents
from swarm.apps.programs.resuming.local_tasks import LocalTasks
from swarm.apps.programs.resuming.records import Identity, Opened, Started, Witnessed, read_records

#: For each directory that it reads, this runs ``main.py`` in a fork, and answers with the exit status and the output.
SERVER = """
import json, os, runpy, sys
import swarm.apps.programs.guest.witness

for line in sys.stdin:
    reader, writer = os.pipe()
    if os.fork() == 0:
        empty = os.open(os.devnull, os.O_RDONLY)
        for stream, descriptor in enumerate([empty, writer, writer]):
            os.dup2(descriptor, stream)
        for descriptor in (empty, reader, writer):
            os.close(descriptor)
        sys.path[0] = line.strip()
        os.chdir(sys.path[0])
        runpy.run_path("main.py", run_name="__main__")
        break
    os.close(writer)
    with open(reader) as pipe:
        output = pipe.read()
    print(json.dumps([os.wait()[1], output]), flush=True)
"""
PROGRAM = """
import bz2, functools, io, os, pathlib, pickle, shutil, subprocess, sys, tempfile, time, tokenize, traceback
from os import stat
from swarm.apps.programs.guest.witness import Witness
{before}
witness = Witness(os.path.abspath(b"journal"), time.time_ns(), {is_resumed})
"""
TASK = """
with witness.watch_task(("job", {number})), witness.watch_call(0, ()):
    {call}
"""
SLOW = "for number in range(200_000): os.access(f'missing{number % 1000}', os.F_OK)"


@pytest.fixture(scope="module")
def server():
    streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(tied([sys.executable, "-c", SERVER]), text=True, **streams) as process:
        yield process


@pytest.fixture
def record(server, tmp_path):
    def run(*calls, before="", is_resumed=True):
        (tmp_path / "folder").mkdir()
        for name in ("journal", "data", "helper.py", "folder/data"):
            (tmp_path / name).touch()
        tasks = (TASK.format(number=number, call=call) for number, call in enumerate(calls))
        (tmp_path / "main.py").write_text(PROGRAM.format(before=before, is_resumed=is_resumed) + "".join(tasks))
        print(tmp_path, file=server.stdin, flush=True)
        status, output = json.loads(server.stdout.readline())
        assert status == 0, output
        with (tmp_path / "journal").open("rb") as file:
            return list(read_records(file))

    return run


def load(records):
    return LocalTasks(records, 0, Contents(SimpleNamespace(records=records, add=id), is_resumed=True))


def list_read(task, directory):
    return [(one.kind, os.fsdecode(one.name).removeprefix(f"{directory}/")) for one in task.read]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "kind", "name"),
    [
        ("open('data')", "file", "data"),
        ("io.open(file=b'data', mode='rb')", "file", "data"),
        ("io.FileIO('data')", "file", "data"),
        ("os.open('data', os.O_RDONLY)", "file", "data"),
        ("pathlib.Path('data').read_text()", "file", "data"),
        ("bz2.open('data')", "file", "data"),
        ("tokenize.open('data')", "file", "data"),
        ("stat('data')", "status", "data"),
        ("os.lstat('data')", "status", "data"),
        ("os.fstat(os.open('data', 0))", "status", "data"),
        ("os.system('tar cf /dev/null data')", "status", "data"),
        ("import glob; glob.glob('missing')", "file", "missing"),
        ("os.system('test -f missing.txt')", "operand", "missing.txt"),
        ("import asyncio; asyncio.run(asyncio.create_subprocess_exec('true', 'a/.b/c'))", "operand", "a/.b/c"),
        ("pathlib.Path('data').resolve(strict=True)", "file", "data"),
        ("try: open('data', 'x')\n    except OSError: open('data')", "file", "data"),
        ("os.fsencode('missing.h5')", "file", "missing.h5"),
        ("os.path.expanduser('folder/data')", "file", "folder/data"),
        ("os.access('missing', os.F_OK)", "file", "missing"),
        ("os.path.exists('missing')", "file", "missing"),
        ("open('data'); os.chdir('folder'); open('data')", "file", "folder/data"),
        ("import helper", "file", "helper.py"),
        ("import sqlite3; sqlite3.connect('data')", "file", "data"),
        ("os.system('cat data')", "operand", "data"),
        ("subprocess.run(['cat', 'data'], cwd='folder')", "operand", "folder/data"),
        ("os.listdir('folder')", "directory", "folder"),
        ("list(os.walk('folder'))", "directory", "folder"),
        ("list(os.walk('folder')); list(os.scandir('folder'))", "status", "folder/data"),
        ("pickle.loads(b'cposix\\nlistdir\\n.')('folder')", "directory", "folder"),
        ("os.getenv('COLOUR')", "variable", "COLOUR"),
    ],
)
def test_reads_are_recorded(record, tmp_path, call, kind, name):
    assert (kind, name) in list_read(record(call)[-1], tmp_path)


@pytest.mark.parametrize(
    "before",
    [
        "read = open",
        "from numpy import loadtxt as read",
        "from io import FileIO as read",
        "def read(path, opener=open): opener(path)",
        "read = functools.partial(open, mode='rb')",
        "OPENERS = {'': open}; read = lambda path: OPENERS[''](path)",
        "class Reader: opener = open\nread = lambda path: Reader().opener(path)",
    ],
)
def test_functions_that_the_program_already_holds_are_observed(record, tmp_path, before):
    assert ("file", "data") in list_read(record("read('data')", before=before)[-1], tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "written"),
    [
        ("open('new', 'w')", {"new": False}),
        ("open('data', 'r+')", {"data": False}),
        ("open('data', 'a')", {"data": True}),
        ("io.FileIO('data', 'a')", {"data": True}),
        ("os.open('data', os.O_WRONLY | os.O_APPEND)", {"data": True}),
        ("os.symlink('data', 'link'); open('link', 'w')", {"link": False, "data": False}),
        ("os.symlink('folder', 'link'); open('link/new', 'x')", {"link": False, "folder/new": False}),
        ("os.mkdir('new')", {"new": False}),
        ("os.remove('data')", {"data": False}),
        ("pathlib.Path('data').unlink()", {"data": False}),
        ("os.rename('data', 'new')", {"data": False, "new": False}),
        ("os.replace('data', 'new')", {"data": False, "new": False}),
        ("shutil.copyfile('data', 'new')", {"new": False}),
        ("import sqlite3; sqlite3.connect('new')", {"new": False}),
        ("os.truncate('data', 0)", {"data": False}),
        ("os.remove(path='data')", {"data": False}),
        ("os.system('touch new.txt')", {"new.txt": False}),
        ("os.system('echo > new')", {"new": False}),
        ("subprocess.run('echo >> new', shell=True)", {"new": True}),
    ],
)
def test_writes_are_recorded(record, tmp_path, call, written):
    *others, task = record(call)
    opened = [one for one in others if isinstance(one, Opened)]
    expected = {bytes(tmp_path / name): is_appended for name, is_appended in written.items()}
    assert {one.path: one.is_appended for one in opened} == expected
    assert task.written.keys() == expected.keys()


WRITERS = """
import ctypes, logging, numpy, threading
sys.dont_write_bytecode = False
libc = ctypes.CDLL(None)
def save(name):
    file = libc.creat(name.encode(), 0o600)
    libc.write(file, b"1", 1)
    libc.close(file)
def in_thread(function, *args):
    thread = threading.Thread(target=function, args=args)
    thread.start()
    thread.join()
logging.basicConfig(filename="log")
"""
KNOWN_WRITES = [
    "print(1); print(2, file=sys.stderr); import helper",
    "import joblib",
    "open('new', 'w').write('text'); open('lines', 'a').write('text' * 100); logging.error('text')",
    "numpy.save('a', numpy.ones(9))",
    "numpy.save('c', numpy.ones(9)); os.replace('c.npy', 'd.npy')",
    "from swarm.apps.programs import forks; forks.call_in_fork(int, forks.DIGEST_LIMITS); time.sleep(0.05)",
    "from swarm.apps.programs import forks; forks.call_in_fork(int, forks.DIGEST_LIMITS)",  # it ends before the reaping
]


@pytest.mark.slow
def test_only_a_call_with_a_command_or_an_unknown_write_runs_again(record):
    # Reading a library from the disk is a major fault, which looks like a new mapping. This puts them in the cache.
    subprocess.run([sys.executable, "-c", "import joblib, numpy"], check=True)
    unknown = ["save('unnamed')", "in_thread(save, '.hidden')", "os.system('true')"]
    unknown.append("save('hidden_by_size'); open('sparse', 'w').truncate(9)")
    calls = [*KNOWN_WRITES, *unknown, "logging.error('text'); print(1); save('unnamed')"]
    tasks = load([Started(0, {}), *record(*calls, before=WRITERS)])
    found = [call for number, call in enumerate(calls) if tasks.is_complete(("job", number))]
    assert found == KNOWN_WRITES


READERS = """
import ctypes, os, pathlib, sqlite3, zipfile
libc = ctypes.CDLL(None)
def load(name):
    file = libc.open(name.encode(), 0)
    libc.read(file, ctypes.create_string_buffer(100), 100)
    libc.close(file)
pathlib.Path("rows").write_text("row\\n" * 20_000)
pathlib.Path(".rate").write_text("2")
"""
KNOWN_READS = [
    "import decimal, numpy, helper; from lxml import etree",
    "open('rows').read(); open('rows').read(); os.cpu_count(); time.localtime()",
    "numpy.savez('a', *numpy.ones((50, 99))); dict(numpy.load('a.npz'))",
    "numpy.save('b', numpy.ones(9)); numpy.load('b.npy')",
    "kept = open('rows')",
    "kept.read()",
    "kept.close()",
    "load(os.path.expanduser('.rate'))",
]


@pytest.mark.slow
@pytest.mark.parametrize("read", ["load('.rate')", "import csv, mmap; load('.rate'); open('new', 'w').write('1')"])
def test_calls_run_again_once_their_process_has_read_an_unknown_file(record, read):
    finished = [one for one in record(*KNOWN_READS, read, "pass", before=READERS) if isinstance(one, Witnessed)]
    assert [one.has_untraced_reads for one in finished] == [False] * len(KNOWN_READS) + [True, True]


def test_a_call_with_a_command_is_reused_only_on_request(record, monkeypatch):
    records = [Started(0, {}), *record("subprocess.run(['cp', 'main.py', 'copy.txt'])")]
    tasks = load(records)
    last = ("job", 0)
    assert not tasks.is_complete(last)
    assert "SWARM_REUSE_UNVERIFIED=1" in tasks.explain_gap(last)
    monkeypatch.setenv("SWARM_REUSE_UNVERIFIED", "1")
    assert load(records).is_complete(last)


@pytest.mark.parametrize(
    "fields",
    [{"surplus_bytes": 1}, {"is_opaque": True}, {"found": {b"/result": (Identity(0), b"")}}, {"has_found_all": False}],
)
def test_a_call_that_had_unnamed_outputs_in_an_earlier_release_runs_again(fields):
    tasks = load([Started(0, {}), Witnessed(("job", 0), [], {}, {}), Witnessed(("job", 1), [], {}, {}, **fields)])
    assert [tasks.is_complete(("job", number)) for number in range(2)] == [True, False]


JOBS = """
import ctypes, multiprocessing, resource, threading
from swarm.apps.programs.forks import Keeper
os.mkfifo("gate")
JOB = "sh -c 'echo $$ > gate'"
def finish():
    pid = int(pathlib.Path("gate").read_text())
    try:
        while pathlib.Path(f"/proc/{pid}/stat").read_text().split()[2] != "Z":
            time.sleep(0.01)
    except OSError:
        pass
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "calls",
    [
        ["os.system(f'{JOB} &')", "finish()"],
        ["vars(resource).pop('prlimit', None); os.system(f'{JOB} &')", "finish()"],
        ["subprocess.run(f'setsid env -i {JOB} &', shell=True)", "finish()"],
        ["ctypes.CDLL(None).system(f'{JOB} &'.encode()); time.sleep(0.6)", "finish()"],
        ["multiprocessing.get_context('fork').Process(target=time.sleep, args=(60,), daemon=True).start()"],
    ],
)
def test_calls_beside_a_background_job_are_not_reused(record, calls):
    tasks = load([Started(0, {}), *record(*calls, before=JOBS)])
    for number in range(len(calls)):
        assert not tasks.is_complete(("job", number))
        assert "left running in the background" in tasks.explain_gap(("job", number))


@pytest.mark.slow
def test_a_background_job_that_has_ended_does_not_count_for_later_calls(record):
    calls = ["os.system(f'{JOB} &')", "finish()", "pass", "time.sleep(0.6)"]
    tasks = load([Started(0, {}), *record(*calls, before=JOBS)])
    assert [tasks.is_complete(("job", number)) for number in range(4)] == [False, False, True, True]


@pytest.mark.slow
def test_threads_and_awaited_processes_are_not_background_jobs(record):
    calls = [
        "threading.Thread(target=time.sleep, args=(60,), daemon=True).start()",
        "os.system('sleep 0.01 & sleep 0.01 & wait')",
        "with subprocess.Popen('cat; true', shell=True, stdin=subprocess.PIPE): os.system('sleep 0.05')",
        "kept = subprocess.Popen('true'); os.waitid(os.P_PID, kept.pid, os.WEXITED | os.WNOWAIT)",
        "multiprocessing.get_context('spawn').Lock()",
        "keeper = Keeper(None)",
        "keeper.close()",
    ]
    finished = [one for one in record(*calls, before=JOBS) if isinstance(one, Witnessed)]
    assert [one.has_background_job for one in finished] == [False] * len(calls)


def test_each_task_checks_a_file_again(record):
    read = "open('data'); open('data')"
    records = record(read, read, "pathlib.Path('data').write_text('new')", read)
    assert [len(one.read) for one in records if isinstance(one, Witnessed)] == [1, 0, 0, 1]


def test_a_call_depends_only_on_its_own_inputs_and_on_what_may_be_cached(record, tmp_path):
    calls = """
    pass
with witness.watch_task(("job", 1)):
    for index, name in enumerate(["data", "helper.py", "data"]):
        with witness.watch_call(index, (len, name)):
            open(name), open("folder/data")
"""
    tasks = load(record(calls))
    for name, expected in {"data": [True, False, True], "folder/data": [True, True, True]}.items():
        (tmp_path / name).write_text("new")
        assert find_changes(tasks, 1, 3) == expected


def find_changes(tasks, task, count):
    tasks.begin_submission(starts_map=True)
    return [bool(tasks.find_change(("job", task), index, lambda _: False)) for index in range(count)]


def test_a_call_that_empties_its_arguments_has_still_named_its_input(record, tmp_path):
    calls = """
    pass
with witness.watch_task(("job", 1)):
    for index, names in enumerate([["1"], ["2"], ["1", "3"]]):
        with witness.watch_call(index, (len, names)):
            os.path.exists(f"{names[-1]}.csv")
            del names[:-1]
"""
    tasks = load(record(calls))
    (tmp_path / "1.csv").touch()
    assert find_changes(tasks, 1, 3) == [True, False, True]


@pytest.mark.parametrize("is_resumed", [False, True])
def test_a_touch_counts_only_for_a_call_that_has_used_the_times(record, tmp_path, is_resumed):
    tasks = load(record("open('data')", "os.system('cat data')", "os.path.getmtime('data')", is_resumed=is_resumed))
    os.utime(tmp_path / "data", (1, 1))
    assert [find_changes(tasks, task, 1) for task in range(3)] == [[False], [False], [True]]
    (tmp_path / "data").chmod(0o700)
    assert find_changes(tasks, 0, 1) == [True]


def test_arguments_are_resolved_again_in_a_new_working_directory(record, tmp_path):
    call = """
    pass
with witness.watch_task(("job", 1)), witness.watch_call(0, (len, "data")):
    os.chdir("folder")
"""
    tasks = load(record(call))
    (tmp_path / "folder/data").write_text("new")
    assert find_changes(tasks, 1, 1) == [True]


@pytest.mark.parametrize("call", ["open('data', 'a+')", "open(os.path.expanduser('data'), 'a')"])
def test_a_file_to_which_calls_append_is_not_their_input(record, call):
    assert record(call)[-1].read == []


@pytest.mark.parametrize(
    ("call", "counts"),
    [
        ("os.fsencode('folder')", True),
        ("os.path.expanduser('folder/*')", True),
        ("os.system('cat folder/*')", True),
        ("os.fsencode('folder'); open('folder/data')", False),
        ("os.system('cd folder; touch output')", False),
        ("os.system('cd .')", False),
        ("os.mkdir('folder/build'); subprocess.run(['ls', os.path.abspath('folder')], cwd='folder/build')", True),
        ("subprocess.run(['ls', '-l'], cwd='folder')", True),
        ("subprocess.run(['cat', 'data'], cwd='folder')", False),
    ],
)
def test_a_directory_or_a_pattern_that_a_call_only_names_counts_as_a_whole(record, tmp_path, call, counts):
    tasks = load(record(call))
    assert find_changes(tasks, 0, 1) == [False]
    (tmp_path / "folder/new").touch()
    assert find_changes(tasks, 0, 1) == [counts]


def test_another_file_with_the_same_size_and_times_is_a_change():
    assert [Identity(1, 2, 3, inode=4).has_stamp(Identity(1, 2, 3, inode=one)) for one in (0, 4, 5)] == [
        True,
        True,
        False,
    ]


def test_a_local_task_depends_on_the_outputs_that_it_may_have_read(record, tmp_path):
    tasks = load([Started(0, {}), *record("open('new', 'w')", "pass")])
    covers = functools.partial(tasks.covers, ("job", 1), bytes(tmp_path / "new"), 1)
    assert covers(has_existed=True)
    (tmp_path / "new").write_text("other")
    assert [covers(has_existed=False), covers(has_existed=True)] == [True, False]


def test_a_temporary_directory_is_not_an_input(record):
    task = record("top = tempfile.mkdtemp(dir='.'); open(f'{top}/part', 'x'); os.listdir(top)")[-1]
    assert task.read == []
    assert any(path.endswith(b"/part") for path in task.written)


def test_calls_do_not_notice_the_wrappers(record):
    record(
        "assert os.stat in os.supports_fd and os.open in os.supports_dir_fd",
        "assert all(pickle.loads(pickle.dumps(one)) is one for one in (open, os.open, os.listdir, os.write, len))",
        "import cloudpickle; assert pickle.loads(cloudpickle.dumps(os.fsencode)) is os.fsencode",
        "assert isinstance(open, type(len)) and repr(os.stat) == '<built-in function stat>'",
        "assert pickle.loads(pickle.dumps(open.__wrapped__)) is open",
        "assert isinstance(open('data', 'rb', 0), io.FileIO) and not hasattr(io, 'missing')",
        "try: open('missing')\n    except OSError as exc: assert len(traceback.extract_tb(exc.__traceback__)) == 1",
    )


def test_a_call_may_close_the_journal(record, tmp_path):
    records = record("pass", "os.closerange(3, 100); file = open('data', 'r+')", "file.close()")
    assert (tmp_path / "data").read_bytes() == b""
    assert records[-1].task == ("job", 2)


@pytest.mark.slow
def test_recording_stops_when_it_takes_too_long(record, tmp_path):
    later = "open('log', 'a'); open('new', 'w'); print(1); assert type(os.stat) is type(stat) is type(len)"
    records = record("pass", SLOW, later, is_resumed=False)
    tasks = load(records)
    assert [tasks.is_complete(("job", number)) for number in range(3)] == [True, False, False]
    assert "use --resume from the first run" in tasks.explain_gap(("job", 2))
    assert [one for one in records if isinstance(one, Opened)] == [Opened(("job", 2), bytes(tmp_path / "log"), True)]


def test_waiting_does_not_use_up_the_time_for_recording(record):
    before = "class Slow:\n    def __fspath__(self): time.sleep(0.15); return 'data'"
    assert load(record("os.stat(Slow())", before=before, is_resumed=False)).is_complete(("job", 0))


@pytest.mark.slow
def test_a_resumed_run_records_everything(record):
    assert load(record(SLOW.replace("200_000", "30_000"))).is_complete(("job", 0))
