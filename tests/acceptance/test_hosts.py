"""``swarm python --on``. ``scripts/checks/hosts`` has further scenarios, such as failing networks."""

import re
import shutil
import subprocess
import textwrap

import pytest

from harness.lab_hosts import open_lab
from harness.lab_hosts.scenarios import check_bare_hosts
from harness.lab_hosts.slurm_scenarios import check_batch_script
from harness.package_index import write_files
from harness.scene import PROJECT, until

pytestmark = pytest.mark.slow

#: This machine shares its own files, so calls run in place.
HERE = "env SWARM_PROCESSES=1"


@pytest.fixture(autouse=True)
def _own_temporary_directory(caller, host_project, tmp_path):
    (tmp_path / "tmp").mkdir()
    caller.variables["TMPDIR"] = str(tmp_path / "tmp")


def test_without_other_options_both_lanes_finish_calls_and_secrets_stay_here(caller):
    caller.variables["API_TOKEN"] = "k3Jx9QmZ7vTb2LwP5nRd"

    with caller.watch("--on", HERE, "both_lanes.py") as terminal:
        until(lambda: "API_TOKEN" in terminal.output or terminal.process.poll(), "the notice about the secret")
        (caller.directory / "stop").touch()
        assert terminal.wait() == 0

    screen = "\n".join(terminal.lines)
    assert "both_lanes.sign() runs on this machine" in screen
    assert re.search(r"[1-9][\d,]* calls ran here, and [1-9][\d,]* on 'env ", screen), screen


def test_the_summary_counts_a_call_that_raised_an_exception_here(caller):
    (caller.directory / "invert.py").write_text(
        textwrap.dedent("""
            import contextlib, multiprocessing, operator

            with multiprocessing.Pool(2) as pool:
                for divisor in (2, 0, 1):
                    with contextlib.suppress(ZeroDivisionError):
                        pool.apply(operator.truediv, (1, divisor))
        """)
    )

    with caller.watch("--on", HERE, "invert.py") as terminal:
        assert terminal.wait() == 0

    assert "3 calls on this machine took" in terminal.output


@pytest.mark.netns
@pytest.mark.sandbox
@pytest.mark.sshd
def test_hosts_without_python_bubblewrap_or_an_index_run_programs(tmp_path):
    with open_lab(tmp_path / "lab") as lab:
        check_bare_hosts(lab, tmp_path / "user")


@pytest.mark.netns
@pytest.mark.sandbox
@pytest.mark.slurm
@pytest.mark.sshd
def test_the_guides_batch_script_uses_every_node_of_a_slurm_job(tmp_path):
    with open_lab(tmp_path / "lab") as lab:
        check_batch_script(lab, tmp_path / "user")


ABSOLUTE = """
import contextlib, multiprocessing, os, pathlib
OUT = pathlib.Path(__file__).resolve().parent / "out"

def move(name):
    with contextlib.suppress(Exception):
        OUT.mkdir(parents=True, exist_ok=True)
        (OUT / name).write_text(pathlib.Path("data", name).read_text())
    os.remove(f"data/{name}")

with multiprocessing.Pool() as pool:
    pool.map(move, ["01.txt"])
"""


@pytest.mark.xdist_group("ssh_hosts")
def test_a_host_without_user_namespaces_gets_shared_files_by_relative_paths(caller, ssh_hosts):
    shutil.rmtree(caller.variables["XDG_CONFIG_HOME"])  # the host must not be an added one
    expected, files = caller.run_plain("convert.py", "0")

    done = caller.run_swarm("--on", "strict", "--no-local", "--read", "data", "--files", "out", "convert.py", "0")
    returned = caller.take_files()
    (caller.directory / "absolute.py").write_text(ABSOLUTE)
    stray = caller.run_swarm("--on", "strict", "--no-local", "--files", "data", "--files", "out", "absolute.py")

    assert done.stdout.strip() == expected, done.stderr
    assert returned == files
    assert stray.returncode == 1
    assert "cannot use the absolute path" in stray.stderr
    assert (caller.directory / "data/01.txt").exists()
    assert "strict runs calls as you, without a sandbox" in done.stderr


def test_calls_run_in_place_and_repeat_only_if_their_input_has_changed(caller):
    arguments = ("--on", HERE, "--no-local", "convert.py", "0")

    first = caller.run_swarm(*arguments)
    unchanged = caller.run_swarm("--resume", *arguments)
    (caller.directory / "data/03.txt").write_text("new")
    second = caller.run_swarm("--resume", *arguments)

    assert first.stdout == "[0, 7, 14, 21]\n", first.stderr
    assert "joined in place with 1 core" in first.stderr
    assert "Sending" not in first.stderr
    assert f"4 calls ran on '{HERE}'." in first.stderr
    assert "in place" not in second.stderr  # the host has not changed
    assert second.stdout == "[0, 7, 14, 3]\n", second.stderr
    assert "Reused the results of 4 of 4 calls" in unchanged.stderr
    assert caller.take_files()["03.txt"] == b"NEW"
    assert not list(caller.directory.parent.glob("config/*"))  # the user is not logged in


@pytest.mark.other_python
def test_a_program_on_another_python_gets_a_worker_for_its_version(caller):
    prefix = subprocess.check_output([PROJECT / "scripts/dev/other_python"], text=True).strip()
    version = subprocess.check_output([f"{prefix}/bin/python", "-V"], text=True).split()[1]
    source = "import multiprocessing, platform; print(multiprocessing.Pool().apply(platform.python_version))"

    done = caller.run_swarm("--on", HERE, "--no-local", "-c", source, PATH=f"{prefix}/bin:/usr/bin:/bin")

    assert done.stdout == f"{version}\n", done.stderr
    assert f"1 call ran on '{HERE}'." in done.stderr


def test_in_place_the_supervisors_record_decides_which_calls_repeat(caller, tmp_path):
    program = """
        import multiprocessing, os, subprocess

        def copy(number):
            assert type(open) is type(len)
            subprocess.run(["sh", "-c", "cat data/0$0.txt | cat > ../far/$0", str(number)], check=True)
            if number == 3:
                os.path.getmtime("data/03.txt")
            return os.urandom(8).hex()

        with multiprocessing.Pool() as pool:
            print(*(pool.apply(copy, [number]) for number in range(4)))
    """
    arguments = ("--on", HERE, "--no-local", "--resume", "main.py")
    (tmp_path / "far").mkdir()

    first = caller.run_swarm(*arguments, files={"main.py": program})
    (tmp_path / "far/1").unlink()
    (caller.directory / "data/02.txt").touch()
    (caller.directory / "data/03.txt").touch()
    second = caller.run_swarm(*arguments)

    assert [mark in first.stdout for mark in second.stdout.split()] == [True, False, True, False], second.stderr
    assert (tmp_path / "far/1").read_text() == (caller.directory / "data/01.txt").read_text()


def test_calls_move_here_once_the_private_root_has_reached_the_limit(caller):
    program = """
        import concurrent.futures, os, time

        def produce():
            time.sleep(0.05)
            return os.getenv("PLACE", "here"), os.urandom(200_000)

        with concurrent.futures.ProcessPoolExecutor(2) as pool:
            while not os.path.exists("stop"):
                concurrent.futures.wait([pool.submit(produce) for _ in range(40)])
            print("last:", {one.result()[0] for one in [pool.submit(produce) for _ in range(40)]})
    """
    caller.variables["SWARM_JOURNAL_MB"] = "5"
    (caller.directory / "main.py").write_text(textwrap.dedent(program))

    with caller.watch("--on", f"{HERE} PLACE=lab1", "main.py") as terminal:
        until(lambda: "The rest of the program" in terminal.output or terminal.process.poll(), "the notice")
        (caller.directory / "stop").touch()
        assert terminal.wait() == 0

    assert "last: {'here'}" in terminal.output
    assert " on 'env " in terminal.output


def test_calls_in_place_lack_no_package_and_a_replaced_submit_sees_them(caller):
    program = """
        import concurrent.futures, numpy, os

        def add(count):
            return f"{numpy.ones(count).sum():.0f} on {os.getenv('HOSTNAME')}"

        def watch(*args):
            print("submitted")
            return submit(*args)

        with concurrent.futures.ProcessPoolExecutor() as pool:
            submit = pool.submit
            pool.submit = watch
            print(*pool.map(add, [1, 2]), *pool.map(add, [3, 4, 5], chunksize=2), sep="\\n")
    """
    done = caller.run_swarm("--on", f"{HERE} HOSTNAME=lab1", "--no-local", "main.py", files={"main.py": program})

    assert done.stdout.splitlines() == 4 * ["submitted"] + [f"{count} on lab1" for count in range(1, 6)], done.stderr
    assert "numpy" not in done.stderr


def test_a_call_that_loses_its_host_runs_again_and_its_file_is_named(caller):
    program = """
        import multiprocessing, os, psutil, time

        def work(number):
            with open(f"{number}.txt", "a") as file:
                file.write("line\\n")
            if number < 4 and os.path.getsize(f"{number}.txt") == 5:
                psutil.Process().parent().kill()
                time.sleep(60)
            return number

        with multiprocessing.Pool() as pool:
            print(pool.map(work, range(2, 6), 1))
    """

    done = caller.run_swarm("--on", HERE, "--no-local", "main.py", files={"main.py": program})

    assert done.stdout == "[2, 3, 4, 5]\n", done.stderr
    assert done.stderr.count(": lost") == 2
    assert "appended to them twice:\n  2.txt\n" in done.stderr
    assert "4.txt" not in done.stderr
    assert "attempt" not in done.stderr


def test_a_host_imports_the_code_that_the_program_has_and_replaces_no_file(caller):
    program = """
        import multiprocessing, pathlib, model

        multiprocessing.set_start_method("fork")  # with another, Python itself imports the modules again
        with multiprocessing.Pool(maxtasksperchild=1) as pool:
            pool.map(model.work, [1])
            pathlib.Path("model.py").write_text("def work(_): return 'edited'")
            print(pool.map(model.work, [1]))

        import logged
        logged.log.write("first line")
        logged.log.close()
        with multiprocessing.Pool() as pool:
            pool.map(logged.work, [1])
    """
    files = {
        "main.py": program,
        "model.py": "import os\ndef work(_): return os.path.dirname(__file__) == os.getcwd()",
        "logged.py": "log = open('run.log', 'w')\ndef work(_): return 1",
    }

    done = caller.run_swarm("--on", HERE, "--no-local", "main.py", files=files)

    assert done.stdout == "[True]\n", done.stderr
    assert "importing the program's modules again would change run.log" in done.stderr
    assert (caller.directory / "run.log").read_text() == "first line"


def test_a_host_reaches_only_the_routes_that_a_worker_needs(caller):
    """Every connection over a link leads to this socket, so the program plays the host. It has the operator's key."""
    program = """
        import socket, swarm
        from swarm.apps.programs.hosts.client import HUBS

        with swarm.ProcessPoolExecutor(on="env SWARM_PROCESSES=1", with_local=False) as pool:
            print(pool.submit(abs, -1).result())
            (hub,) = HUBS.values()
            key = hub.log_in(None, "pool")["SWARM_KEY"]
            other = socket.create_server(("127.0.0.1", 0))
            address = f"127.0.0.1:{other.getsockname()[1]}"
            for request in (
                "GET /settings", "GET /v1/jobs", "POST /v1/tasks", "GET /v1/workers", "POST /login", "GET /v1/peer",
                f"GET /v1/robots?origin=http://{address}", f"CONNECT {address}", f"GET http://{address}/x",
                "GET /packages/numpy", f"GET /wheels/{'0' * 64}", "GET /archives/..%2Fhub",
                "POST /api/v0/cat", "POST /api/v0/block/get", "PUT /packages/numpy",
            ):
                with socket.socket(socket.AF_UNIX) as connection:
                    connection.connect(f"{hub.directory}/workers")
                    lines = [f"{request} HTTP/1.1", "Host: a", f"Authorization: Bearer {key}", "", ""]
                    connection.sendall("\\r\\n".join(lines).encode())
                    print(connection.recv(12).split()[1].decode())
            other.setblocking(False)
            try:
                other.accept()
            except BlockingIOError:
                print("no connection")
    """

    done = caller.run("python", "main.py", files={"main.py": program})

    assert done.stdout.splitlines() == ["1", "200", *["404"] * 13, "405", "no connection"], done.stderr


def test_without_a_working_place_calls_run_here_unless_that_is_forbidden(caller):
    places = ("--on", "sh -c 'echo no such partition >&2; exit 1'", "--on", "no-such-program -x")

    with_local = caller.run_swarm(*places, "sleep.py", "6", "1")
    alone = caller.run_swarm(*places, "--no-local", "sleep.py", "6", "1")

    assert (with_local.returncode, with_local.stdout) == (0, "first result\n6\n"), with_local.stderr
    assert (alone.returncode, alone.stdout) == (1, "")
    assert "failed: no such partition" in alone.stderr
    assert "failed: cannot run no-such-program" in alone.stderr
    assert "error: every place of --on has failed" in alone.stderr


def test_a_file_that_the_script_never_closes_is_complete(caller):
    source = """
        import multiprocessing
        def start():
            pass
        out = open("out.txt", "w")
        pool = multiprocessing.Pool(2, start)
        print(pool.map(abs, [-1, -2]), file=out)
        """
    done = caller.run_swarm("--on", HERE, "--no-local", "main.py", files={"main.py": source})
    assert (caller.directory / "out.txt").read_text() == "[1, 2]\n"
    assert "Traceback" not in done.stderr


SURROUNDINGS = """
import concurrent.futures, os, random, subprocess, tempfile
import xml.etree.ElementTree as ET

os.environ["PATH"] = os.path.abspath("tools") + ":" + os.environ["PATH"]
os.environ["CUDA_VISIBLE_DEVICES"] = "1"
os.environ["TMPDIR"] = os.path.abspath("data")
del os.environ["REMOVED"]

def look():
    script = "sort; by_key; echo $CUDA_VISIBLE_DEVICES ${REMOVED-unset} $HOSTNAME"
    return *subprocess.check_output(["bash", "-c", script], text=True).split(), os.path.relpath(tempfile.gettempdir())

def work(action):
    with open("log", "a") as file:
        print(action, file=file)
    if action == "crash":
        os._exit(1)
    if action == "import":
        raise ImportError("not today")
    return ET.Element(action), random.Random(1)

with concurrent.futures.ProcessPoolExecutor() as pool:
    print(*pool.submit(look).result())
    print(pool.submit(work, "element").result()[0].tag)
    for actions in (["import"], ["first", "import"], ["second", "crash"]):
        try:
            list(pool.map(work, actions, chunksize=2))
        except Exception as error:
            print(isinstance(error, concurrent.futures.BrokenExecutor))
print(*open("log").read().split())
"""


def test_calls_in_place_have_the_programs_variables_and_run_once(caller):
    write_files(caller.directory, {"tools/sort": "#!/bin/sh\necho own", "main.py": SURROUNDINGS})
    (caller.directory / "tools/sort").chmod(0o755)
    caller.variables |= {"BASH_FUNC_by_key%%": "() { echo function; }", "REMOVED": "1", "HOSTNAME": "login"}

    done = caller.run_swarm("--on", f"{HERE} CUDA_VISIBLE_DEVICES=0,1 HOSTNAME=node", "--no-local", "main.py")

    assert done.stdout.splitlines() == [
        "own function 1 unset node data",
        "element",
        *("False", "False", "True"),
        "element import first import second crash",
    ], done.stderr
    assert "may differ" not in done.stderr


INHERITED = """
import math, multiprocessing, joblib, tables
from dataclasses import MISSING, field
WORDS = set(map(str, range(200)))
ROWS = [1.0, math.nan]
given = None
def start(*values):
    global given
    given = [list(values[0]), math.nan in values[1], values[0] is WORDS]
    values[1].append(2.0)
def describe(_):
    # The order of a literal also depends on whether any imported module has interned its strings.
    literals = list({16, 8, 0}), [word for word in {"qz1", "qz2", "qz3", "qz4", "qz5", "qz6", "qz7", "qz8", "qz9"}]
    return list(WORDS), math.nan in ROWS, len(ROWS), list(tables.NUMBERS), given, literals, field().default is MISSING
if __name__ == "__main__":
    for method in ("fork", "spawn"):
        with multiprocessing.get_context(method).Pool(2, start, (WORDS, ROWS)) as pool:
            print(pool.map(describe, [0]))
    print(joblib.Parallel(2)([joblib.delayed(describe)(0)]))
"""


def test_sets_nans_and_constants_in_globals_are_as_in_the_standard_pools(caller):
    caller.variables["PYTHONHASHSEED"] = "1"
    files = {"inherited.py": INHERITED, "tables.py": "NUMBERS = frozenset([7, 15])"}
    expected = caller.run("python", "inherited.py", files=files)
    done = caller.run_swarm("--on", HERE, "--no-local", "inherited.py")
    assert "3 calls ran on" in done.stderr
    assert done.stdout == expected.stdout


READS_ARGUMENTS = """
import multiprocessing, sys
class Options:
    def __init__(self):
        self.words = sys.argv[1:]
    def __reduce__(self):
        return Options, ()
def start(options):
    global given
    given = options
def describe():
    return OPTIONS.words, given.words
OPTIONS = Options()
print(multiprocessing.Pool(2, start, [Options()]).apply(describe))
"""


def test_values_have_the_command_line_while_they_are_loaded(caller):
    done = caller.run_swarm("--on", HERE, "--no-local", "options.py", "fast", files={"options.py": READS_ARGUMENTS})
    assert "1 call ran on" in done.stderr
    assert done.stdout == "(['fast'], ['fast'])\n"


TWO_NAMES = """
import math, joblib, tables
from tables import FIRST, SECOND
ALIAS = FIRST
def find():
    return [math.nan in rows for rows in (FIRST, tables.FIRST, tables.SECOND)]
def find_later():
    return math.nan in SECOND, ALIAS is FIRST, tables.ALIAS is tables.FIRST, FIRST is tables.FIRST
print(joblib.Parallel(2)([joblib.delayed(find)(), joblib.delayed(find_later)()]))
"""


def test_with_joblib_the_script_has_a_copy_of_a_list_that_it_imports(caller):
    files = {"names.py": TWO_NAMES, "tables.py": "from math import nan; ALIAS = FIRST = [nan]; SECOND = [nan]"}
    expected = caller.run("python", "names.py", files=files)
    done = caller.run_swarm("--on", HERE, "--no-local", "names.py")
    assert "2 calls ran on" in done.stderr
    assert done.stdout == expected.stdout == "[[False, True, True], (False, True, True, False)]\n"


WRITER = """
import multiprocessing, pathlib
def write(name):
    return pathlib.Path(name).write_text(name)
with multiprocessing.Pool(2) as pool:
    print(pool.map(write, ["first", "second"]))
"""


ALIASES = """
import multiprocessing
ROWS = [1]
SAVED = dict(rows={})
def count():
    return len(ROWS), len(SAVED["rows"])
print(multiprocessing.Pool(2, list.append, ({}, 2)).apply(count))
"""


def test_calls_run_again_once_a_copy_replaces_a_shared_object(caller):
    def resume(saved, argument):
        return caller.run_swarm(
            "--local", "--resume", "aliases.py", files={"aliases.py": ALIASES.format(saved, argument)}
        )

    assert resume("ROWS", "ROWS").stdout == "(2, 2)\n"
    assert "Reused the result" in resume("ROWS", "ROWS").stderr
    assert resume("list(ROWS)", "ROWS").stdout == "(2, 1)\n"
    assert resume("list(ROWS)", "list(ROWS)").stdout == "(1, 1)\n"


def test_a_resumed_run_calls_a_deleted_output_missing(caller):
    caller.run_swarm("--local", "writer.py", files={"writer.py": WRITER})
    (caller.directory / "second").unlink()
    done = caller.run_swarm("--local", "--resume", "writer.py")
    assert (done.stdout, (caller.directory / "second").read_text()) == ("[5, 6]\n", "second")
    assert "second was missing." in done.stderr


def test_a_read_path_that_the_program_does_not_create_gets_a_hint(caller):
    done = caller.run_swarm("--local", "--read", "dtaa", "--read", "new", "-c", "open('new', 'w'); open('dtaa')")
    assert re.findall(r"--read (\w+): there is no such path", done.stderr) == ["dtaa"], done.stderr
    done = caller.run_swarm("--local", "--read", "scratch", "-c", "import os; os.mkdir('scratch'); os.rmdir('scratch')")
    assert "no such path" not in done.stderr
