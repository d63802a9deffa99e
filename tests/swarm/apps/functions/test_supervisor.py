"""What the supervisor records and stops. It changes its process for good, so each test starts one.

The process runs calls in place. Only its working directory counts as shared, and ``host`` stands for its own disk.
"""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import textwrap
from types import SimpleNamespace

import pytest

from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until
from swarm.apps.functions.identities import identify_machine
from swarm.apps.functions.in_place import IN_PLACE_VARIABLE
from swarm.content.environment import Kind

pytestmark = pytest.mark.slow

PROGRAM = """
import ctypes, json, msgspec, os, pathlib, signal, socket, sqlite3, subprocess, sys, tempfile, time
from swarm.content.environment import Clearance
from swarm.content.layout import Layout
from swarm.apps.functions.in_place import InPlace
from swarm.apps.functions.supervised import SupervisedObserver

calls, cleared, imports, machine = json.loads(sys.argv[1])
shell, libc, top = subprocess.getoutput, ctypes.CDLL(None), os.getcwd()
code = pathlib.Path(top).with_name("bundle") / "code"
files = InPlace(Layout(directory=top, home=top), code)
files.is_shared = lambda path: path.startswith(top)
observer = SupervisedObserver(code, None, files)
observer.install()
observer.start()
observer.begin_task(None if cleared is None else Clearance(frozenset(cleared), None, machine), is_divisible=True)
values = []
try:
    with observer.watch_imports():
        observer.guard_imports()
        exec(imports)
    for index, call in enumerate(calls):
        value = None
        observer.select_call(index)
        with observer.watch_call(None):
            exec(call)
        values.append(value)
except BaseException as error:
    values.append(f"{type(error).__name__}: {error}")
print(msgspec.json.encode([values, observer.report(has_failed=False)]).decode(), flush=True)
os._exit(0)
"""
STOPPED = "CallStopped: "


@pytest.fixture
def supervise(tmp_path):
    write_files(tmp_path, {"shared/old": "old", "host/old": "old", "host/tmp/old": "", "home/old": ""})
    variables = {"PATH": "/usr/bin:/bin", "HOME": str(tmp_path / "home"), "TMPDIR": str(tmp_path / "host/tmp")}
    variables[IN_PLACE_VARIABLE] = json.dumps([[], "/dev/null"])

    def supervise(*calls, cleared=(), imports="", machine="", exit_code=0):
        command = [
            sys.executable,
            "-c",
            PROGRAM,
            json.dumps([list(map(textwrap.dedent, calls)), cleared, imports, machine]),
        ]
        done = subprocess.run(
            command, cwd=tmp_path / "shared", env=variables, capture_output=True, timeout=TEST_TIMEOUT_S, check=False
        )
        assert done.returncode == exit_code, done.stderr.decode()
        if exit_code:
            return None
        values, report = json.loads(done.stdout)
        found = {
            (kind, name.replace(f"{tmp_path}/", "").rpartition(" ")[2])
            for kind, name in report.get("observations", ())
            if kind not in (Kind.CACHE, Kind.HOST_PATH, Kind.REMOVED, Kind.SYSTEM_PROGRAM)
        }
        return SimpleNamespace(values=values, found=found, **{"repeatable_from": 0, **report["supervision"]})

    return supervise


def test_what_compiled_code_and_commands_miss_or_leave_is_found(supervise, tmp_path):
    write_files(tmp_path, {"shared/outer.sh": ". ./inner.sh", "shared/inner.sh": "# $COMMENT\necho ${INNER:-1} $HOME"})
    (tmp_path / "shared/link").symlink_to("../host/target")
    calls = {
        "libc.fopen(b'../host/input', b'r')": [(Kind.PATH, "host/input")],
        "libc.fopen(b'link', b'r')": [(Kind.PATH, "host/target")],
        "libc.fopen(b'../host/out/1', b'w')": [(Kind.PATH, "host/out"), (Kind.DESTINATION, "host/out")],
        "shell('cd ../host; for one in ref/07*; do :; done')": [(Kind.PATH, "host/ref")],
        "shell('x=com; env -i ${x}puted')": [(Kind.PROGRAM, "computed"), (Kind.VARIABLE, "x=")],
        "shell('sh outer.sh')": [(Kind.VARIABLE, "INNER=")],
        "shell('cat ~/.settings')": [(Kind.PATH, "~/.settings")],
        "shell('cp old ../host/new')": [(Kind.HOST_OUTPUT, "host")],
        "shell('echo row >> $TMPDIR/rows')": [(Kind.HOST_OUTPUT, "host/tmp")],
        "sqlite3.connect('../home/.db').close()": [(Kind.HOST_OUTPUT, "home")],
        "os.mkdir('../host/empty')": [(Kind.DIRECTORY, "host/empty")],
        "socket.socket(socket.AF_UNIX).connect_ex('server')": [(Kind.LISTENER, "shared/server")],
    }
    task = supervise(*calls)
    assert task.found == {finding for findings in calls.values() for finding in findings}
    assert (task.values, task.repeatable_from) == ([None] * len(calls), 0)


def test_what_belongs_to_the_machine_or_to_the_call_is_no_finding(supervise):
    task = supervise(
        "shell('cat /etc/absent absent; ls -l /usr/share; date; sort old > /dev/null')",
        "with tempfile.TemporaryDirectory() as one: shell(f'cd {one}; cat absent; ls; echo > new')",
        "shell('cp old ../host/scratch; rm ../host/scratch')",
        "shell('test -e ~/.cache/tool/index || { mkdir -p ~/.cache/tool; echo > ~/.cache/tool/index; }')",
        "server = socket.create_server(('127.0.0.1', 0)); socket.create_connection(server.getsockname())",
        "os.path.realpath('../host/script.py'); __import__('linecache').getline(top + '/../host/script.py', 1)",
        "os.makedirs('.', exist_ok=True)",
        "pathlib.Path('../host/script.py').resolve()",
        "shell('mkdir ../host/job; cat ../host/job/absent ../host/job/*; rm -r ../host/job; ls ../host/job')",
    )
    assert (task.found, task.repeatable_from, task.values) == (set(), 0, [None] * 9)


@pytest.mark.parametrize(
    "effect",
    [
        "shell('echo new >> old')",
        "libc.unlink(b'old')",
        "while True:\n try: open('old', 'w'); break\n except BaseException: time.sleep(1)",
    ],
)
def test_a_call_with_a_finding_is_stopped_before_its_effect_until_that_is_cleared(supervise, tmp_path, effect):
    calls = ("open('first', 'w').close()", f"os.getenv('SCALE'), libc.access(b'../host/input', 0)\n{effect}")
    task = supervise(*calls)
    assert (task.values, task.repeatable_from, task.is_stopped) == ([None, STOPPED], 1, True)
    old = tmp_path / "shared/old"
    assert old.read_text() == "old"
    assert supervise(*calls, cleared=task.doubts).repeatable_from == 2
    assert not old.exists() or old.read_text() != "old"


def test_a_call_that_cannot_move_is_never_stopped(supervise):
    miss = "os.path.exists('../host/input')"
    assert supervise(f"{miss}; open('new', 'w')", cleared=None).values == [None]
    task = supervise("pass", f"open('new', 'w'); {miss}; open('new', 'w')")
    assert (task.values, task.repeatable_from, task.first_calls) == ([None, None], 2, [1])


def test_a_stop_leaves_nothing_unreported_that_a_repetition_could_find(supervise, tmp_path):
    call = "os.mkdir('../host/claim'); os.path.exists('../host/input'); open('new', 'w')"
    assert supervise(call, machine=identify_machine()).values == [STOPPED]
    assert not (tmp_path / "host/claim").exists()
    assert (Kind.HOST_OUTPUT, "host") in supervise(call).found


def test_a_disk_that_the_caller_may_see_is_cleared_once(supervise):
    calls = [f"shell('cd ../host; mkdir {n}; echo > {n}/file; cat {n}/*; rm -r {n}')" for n in range(2)]
    stopped = supervise(*calls, machine=identify_machine())
    task = supervise(*calls, machine=identify_machine(), cleared=stopped.doubts)
    assert (task.values, task.found, task.repeatable_from) == ([None, None], {(Kind.HOST_OUTPUT, "host")}, 2)


def test_an_import_may_read_a_database_if_calls_cannot_move(supervise):
    imports = "sqlite3.connect('base').execute('{}')"
    supervise(imports.format("CREATE TABLE rows (a)"))
    assert "would change base" in supervise(imports=imports.format("DROP TABLE rows"), cleared=None).values[0]
    assert supervise("pass", imports=imports.format("SELECT * FROM rows"), cleared=None).values == [None]


def test_a_file_that_stays_open_is_an_effect_of_later_calls(supervise):
    assert supervise("log = open('log', 'a')", "pass", "log.close()", "pass").repeatable_from == 3


def test_a_local_server_gets_no_connection_until_the_caller_has_cleared_it(supervise):
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        call = f"value = socket.socket().connect_ex({server.getsockname()})"
        task = supervise(call)
        assert (task.values, task.found) == ([STOPPED], {(Kind.LISTENER, f"localhost:{server.getsockname()[1]}")})
        with pytest.raises(BlockingIOError):
            server.accept()
        assert supervise(call, cleared=task.doubts).values == [0]


@pytest.mark.parametrize(
    ("imports", "action"),
    [
        ("sqlite3.connect('old')", "change old"),
        ("libc.truncate(b'old', 0)", "change old"),
        ("print('started', file=open('old', 'a'))", "change old"),
        ("os.system('rm old')", "change old"),
        ("log = open('old', 'a'); os.makedirs('out', exist_ok=True); shell('cat old')", None),
    ],
)
def test_a_repeated_import_changes_no_data(supervise, tmp_path, imports, action):
    refusal = action and f"ConfigurationError: importing the program's modules again would {action}"
    assert supervise("pass", imports=imports).values == [refusal]
    assert (tmp_path / "shared/old").read_text() == "old"


def test_signals_interrupt_no_observed_system_call(supervise):
    call = """
        count = []
        signal.signal(signal.SIGALRM, lambda *_: count.append(1))
        signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)
        value = 0
        while len(count) < 300:
            value += not os.path.exists("old")
        signal.setitimer(signal.ITIMER_REAL, 0)
    """
    jobs = "value = shell('sleep 60 & kill -STOP $!; kill -CONT $!; kill $!; wait $! 2> /dev/null; echo $?')"
    task = supervise(call, jobs)
    assert (task.values, task.found) == ([0, "143"], set())


def test_a_call_ends_with_its_supervisor(supervise, tmp_path):
    call = """
        os.kill(int(open("/proc/self/status").read().partition("TracerPid:")[2].split()[0]), signal.SIGKILL)
        shell("echo new > old")
    """
    supervise(call, exit_code=-signal.SIGKILL)
    assert (tmp_path / "shared/old").read_text() == "old"


def test_a_daemon_outlives_its_calls_process(supervise, tmp_path):
    supervise("os.system('setsid sh -c \"until test -e go; do sleep 0.1; done; cp old copy\" > /dev/null 2>&1 &')")
    (tmp_path / "shared/go").touch()
    until((tmp_path / "shared/copy").exists, "the daemon to copy a file")


def test_a_program_keeps_its_privileges(supervise, tmp_path):
    groups = {65534} if os.geteuid() == 0 else set(os.getgroups()) - {os.getegid()}
    if not groups or os.statvfs(tmp_path).f_flag & os.ST_NOSUID:
        pytest.skip("this user cannot create a setgid program")
    program = shutil.copy(shutil.which("env"), tmp_path / "shared")
    os.chown(program, -1, min(groups))
    os.chmod(program, 0o2750)  # noqa: S103 -- setgid needs the group's permission
    call = "value = shell('./env id -g; echo text | ./env cat - old; A=1 ./env printenv A; ./env false || echo no')"
    task = supervise(call, cleared=None)
    assert task.values == [f"{min(groups)}\ntext\nold1\nno"]
    assert (Kind.UNOBSERVED, "privileges") in task.found


def test_a_process_that_is_already_traced_gets_the_fallback(supervise):
    test = "from swarm.apps.functions.supervisor.client import can_supervise; print(can_supervise())"
    assert subprocess.check_output([sys.executable, "-c", test]) == b"True\n"
    assert supervise(f"value = subprocess.check_output([sys.executable, '-Bc', {test!r}], text=True)").values == [
        "False\n"
    ]


def test_a_failed_call_reports_its_own_miss_before_those_of_earlier_calls(supervise):
    call = """
        libc.fopen(b'../host/{}', b'r')
        report = observer.report(has_failed=True)
        value = [os.path.basename(name) for kind, name in report.observations if kind == 'path']
    """
    assert supervise(*map(call.format, "abc")).values == [["a"], ["b", "a"], ["c", "a", "b"]]
