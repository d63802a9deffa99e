"""Programs on added SSH hosts of another user, without --read or --files."""

import sys
import venv

import pytest

from swarm.content.file_uses import MAX_PATHS
from tests.conda_environment import add_package

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ssh_hosts"), pytest.mark.xdist_group("ssh_hosts")]


@pytest.mark.netns
@pytest.mark.parametrize(
    ("host", "trees"),
    [
        ("box", "3"),
        ("strict", "2"),
        pytest.param("box", "20", marks=pytest.mark.exhaustive),
        pytest.param("strict", "6", marks=pytest.mark.exhaustive),
    ],
)
def test_seeded_operations_on_paths_give_the_results_of_python(caller, host, trees):
    expected, _ = caller.run_plain("operations.py", trees)

    done = caller.run_swarm("--on", host, "--no-local", "operations.py", trees)

    assert done.stdout.splitlines() == expected.splitlines(), done.stderr
    assert "gap" not in done.stderr


STATEFUL = """
import importlib, logging, mmap, multiprocessing, os, pathlib, sqlite3, subprocess, tempfile
import edited

def start():
    global log, weights, database
    log = logging.FileHandler("out/log")
    weights = mmap.mmap(os.open("out/weights", os.O_RDONLY), 0, prot=mmap.PROT_READ)
    database = sqlite3.connect("out/table.db")

def work(number, scratch):
    log.emit(logging.makeLogRecord({"msg": number}))
    pathlib.Path(scratch, f"{number}.txt").write_text(pathlib.Path("../survey/name.txt").read_text())
    script = pathlib.Path(f"out/tool{number}.py")
    script.write_text("#!/bin/sh\\necho ran")
    script.chmod(0o755)
    plugin = importlib.import_module(pathlib.Path("../survey/name.txt").read_text())
    rows = database.execute("select count(*) from t").fetchall()
    return weights[:], rows, plugin.VALUE, edited.VALUE, pathlib.Path("edited.py").read_text()

os.mkdir("out")
pathlib.Path("out/weights").write_text("0")
own = sqlite3.connect("out/table.db", isolation_level=None)
own.execute("create table t (x)")
context = multiprocessing.get_context("fork")
for _ in range(2):
    with tempfile.TemporaryDirectory() as scratch, context.Pool(initializer=start) as pool:
        for number in range(3):
            with open("out/weights", "r+") as file:  # a process that is still starting could not map an empty file
                file.write(str(number))
            own.execute("insert into t values (1)")
            print(pool.apply(work, (number, scratch)), sorted(os.listdir(scratch)))
            pathlib.Path("edited.py").write_text(f"VALUE = 1{number}")
print(subprocess.check_output("out/tool1.py"))
"""


@pytest.mark.netns
def test_open_files_temporary_files_plugins_and_scripts_work_as_under_python(caller):
    files = {
        "stateful.py": STATEFUL,
        "plugin.py": "VALUE = 5",
        "edited.py": "VALUE = 0",
        "../survey/name.txt": "plugin",
    }
    expected = caller.run("python", "stateful.py", files=files)
    assert expected.returncode == 0, expected.stderr
    expected_files = caller.take_files()

    done = caller.run_swarm("--on", "box", "--no-local", "stateful.py", files=files)

    assert (done.returncode, done.stdout) == (0, expected.stdout), done.stderr
    assert caller.take_files() == expected_files
    assert "also fetching files in" in done.stderr


VERSIONS = """
import importlib.metadata, multiprocessing, os, sys
import greeting

def describe():
    return greeting.TEXT, importlib.metadata.version("greeting")

with multiprocessing.Pool() as pool:
    print(os.path.basename(sys.prefix), *pool.apply(describe))
"""


@pytest.mark.parametrize("name", [".venv", pytest.param("venv", marks=pytest.mark.exhaustive)])
def test_the_environment_may_be_inside_the_project(caller, name):
    venv.create(caller.directory / name, symlinks=True)
    caller.variables["PATH"] = f"{caller.directory}/{name}/bin:{caller.variables['PATH']}"
    packages = f"{name}/lib/python3.{sys.version_info.minor}/site-packages"
    files = {
        "versions.py": VERSIONS,
        f"{packages}/greeting.py": "TEXT = 'hello'",
        f"{packages}/greeting-1.2.dist-info/METADATA": "Name: greeting\nVersion: 1.2\n",
        f"{packages}/greeting-1.2.dist-info/RECORD": "greeting.py,,\n",
        f"{packages}/greeting-1.2.dist-info/direct_url.json": '{"url": "file:///greeting", "dir_info": {}}',
    }

    done = caller.run_swarm("--on", "box", "--no-local", "versions.py", files=files)

    assert done.stdout == f"{name} hello 1.2\n", done.stderr
    assert "1 call ran on box" in done.stderr
    assert "gap" not in done.stderr


TOOL = """
import multiprocessing, subprocess, sys
from swarm.errors import GapError

for command in sys.argv[1:]:
    with multiprocessing.Pool() as pool:
        try:
            print(pool.apply(subprocess.check_output, [["tiler", command]]))
        except GapError:
            print("gap")
"""


def test_a_conda_environment_may_be_inside_the_project(caller):
    outcomes = {"test -e share/own": "gap", "touch ../new": "gap", "test -d ..": "b'mercator'"}
    prefix = caller.directory / ".pixi/envs/default"
    tool = '#!/bin/sh\ncd "${0%/*}/.."; $1; cat share/grid'
    add_package(prefix, "tiler", {"bin/tiler": tool, "share/grid": "mercator"})
    caller.variables["PATH"] = f"{prefix}/bin:{caller.variables['PATH']}"
    files = {"tool.py": TOOL, ".pixi/envs/default/share/own": ""}

    done = caller.run_swarm("--on", "box", "--no-local", "tool.py", *outcomes, files=files)

    assert (done.returncode, done.stdout.splitlines()) == (0, list(outcomes.values())), done.stderr
    assert done.stderr.count("--accept-gaps") == 2, done.stderr


def test_resuming_compares_fetched_files_and_restores_outputs(caller):
    arguments = ("--on", "box", "--no-local", "convert.py", "0")
    caller.run_swarm(*arguments)
    (caller.directory / "data/02.txt").touch()
    (caller.directory / "data/03.txt").write_text("LINE 3\n" * 3)
    expected, files = caller.run_plain("convert.py", "0")

    done = caller.run_swarm("--resume", *arguments)

    assert done.stdout.strip() == expected, done.stderr
    assert caller.take_files() == files
    assert "data/03.txt has changed" in done.stderr
    assert "3 of 4" in done.stderr


REREADER = """
import multiprocessing, pathlib

def copy(number, _opaque):
    path = pathlib.Path(f"out/{number}")
    path.write_text(pathlib.Path("text").read_text() * number)
    return path.read_text()

with multiprocessing.Pool(2) as pool:
    print(*(pool.apply(copy, (number, bytearray())) for number in (1, 2, 3)))
"""


def test_resuming_ignores_the_outputs_that_earlier_calls_of_a_process_have_read_back(caller):
    arguments = ("--on", "box", "--no-local", "rereader.py")
    (caller.directory / "out").mkdir(exist_ok=True)
    caller.run_swarm(*arguments, files={"rereader.py": REREADER, "text": "a"})

    unchanged = caller.run_swarm("--resume", *arguments)
    edited = caller.run_swarm("--resume", *arguments, files={"text": "b"})

    assert (unchanged.stdout, edited.stdout) == ("a aa aaa\n", "b bb bbb\n")
    assert "3 of 3" in unchanged.stderr


READER = """
import multiprocessing, subprocess, sys

def read(path):
    return subprocess.run(["cat", path], capture_output=True).stdout

with multiprocessing.Pool() as pool:
    print(pool.apply(read, sys.argv[1:]))
"""


@pytest.mark.parametrize(
    ("options", "path"),
    [
        pytest.param(["--on", "box"], ".notes", marks=pytest.mark.exhaustive),
        (["--on", "other"], "notes"),
        (["--on", "box", "--read", "data"], "notes"),
    ],
)
def test_a_file_that_is_not_offered_stays_here_and_is_named(caller, options, path):
    done = caller.run_swarm(*options, "--no-local", "reader.py", path, files={"reader.py": READER, path: "private"})

    assert (done.returncode, done.stdout) == (1, ""), done.stderr
    assert path in done.stderr


def test_a_sandbox_without_a_network_has_the_public_certificates(caller):
    path = "/etc/ssl/certs/ca-certificates.crt"

    done = caller.run_swarm("--on", "box", "--no-local", "reader.py", path, files={"reader.py": READER})

    assert "BEGIN CERTIFICATE" in done.stdout, done.stderr


DEPENDENT = """
import multiprocessing, os, pathlib, py_compile

def step(number):
    pathlib.Path(f"out/{number}").touch()
    for directory in range(MAX_PATHS + 1):
        os.path.exists(f"out/missing{directory}/file")
    return os.path.exists(f"out/{number - 1}")

def locate(name):
    return pathlib.Path(name).resolve()

def show(name):
    print(locate(name))

os.mkdir("out")
with multiprocessing.Pool() as pool:
    pool.apply(show, ["data"])
    pool.map_async(step, range(2), 2).wait()
    pool.apply_async(locate, ["data"]).wait()
    pool.apply_async(py_compile.compile, ["words.py"]).wait()
"""


def test_an_earlier_calls_file_a_relocated_path_and_bytecode_do_not_go_unnoticed(caller):
    program = DEPENDENT.replace("MAX_PATHS", str(MAX_PATHS))

    done = caller.run_swarm("--on", "strict", "--no-local", "dependent.py", files={"dependent.py": program})

    notices = " ".join(done.stderr.split())
    assert "changed before its result arrived: out/0" in notices
    assert "returned an absolute path in a value" in notices
    assert "returned an absolute path in a printed line" in notices
    assert "wrote bytecode" in notices


LARGE = """
import multiprocessing, os

def read(change):
    with open("out/model", "rb") as file:
        start, links = file.read(3), os.fstat(file.fileno())[3]  # using st_nlink would be a gap
    if change:
        with open(change, "ab") as file:
            file.write(b"more")
    return start, links > 1, os.stat("out/model")[3] > 1

os.mkdir("out")
with open("out/model", "wb") as file:
    file.write(b"abc")
    file.truncate(100_000_000)
with multiprocessing.Pool(maxtasksperchild=1) as pool:
    print([pool.apply(read, [change]) for change in (None, "out/model")], os.path.getsize("out/model"))
"""


def test_processes_share_a_large_file_until_one_changes_it(caller):
    done = caller.run_swarm("--on", "box", "--no-local", "model.py", files={"model.py": LARGE})

    assert done.stdout == "[(b'abc', False, False), (b'abc', True, False)] 100000004\n", done.stderr


MIXED = """
import multiprocessing, os, pathlib, time

def rewrite(path):
    file = pathlib.Path(path)
    file.write_text(file.read_text() + "!" if file.exists() else "missing")
    time.sleep(0.2)
    return os.getppid()

os.mkdir("out")
count = remote = 0
with multiprocessing.get_context("fork").Pool() as pool:
    while remote < 10:
        paths = [f"out/{count + number}.py" for number in range(40)]
        count += len(paths)
        for path in paths:
            pathlib.Path(path).write_text("x")
        remote += sum(parent != os.getpid() for parent in pool.map(rewrite, paths, 1))
"""


def test_with_both_kinds_of_host_the_added_one_rewrites_source_files(caller):
    done = caller.run_swarm("--on", "box,other", "mixed.py", files={"mixed.py": MIXED}, **caller.await_workers())

    assert done.returncode == 0, done.stderr
    assert set(caller.take_files().values()) == {b"x!"}


COMPILED = """
import ctypes, multiprocessing, os, sys, time

def read(_):
    time.sleep(0.2)
    path = sys.argv[1] if sys.argv[1:] else "value.txt"
    return os.read(ctypes.CDLL(None).open(path.encode(), 0), 10), os.getppid()

values = set()
with multiprocessing.get_context("fork").Pool() as pool:
    while len({parent for _, parent in values}) < 2:
        values.update(pool.map(read, range(40), 1))
print({value for value, _ in values})
"""


@pytest.mark.parametrize(("path", "arguments", "edited"), [("value.txt", [], "new"), ("../value", ["../value"], "")])
def test_resuming_repeats_the_calls_of_both_lanes_if_only_compiled_code_has_read_an_edited_file(
    caller, path, arguments, edited
):
    caller.run_swarm(
        "--on", "box", "compiled.py", *arguments, files={"compiled.py": COMPILED, path: "old"}, **caller.await_workers()
    )

    done = caller.run_swarm("--on", "box", "--resume", "compiled.py", *arguments, files={path: edited})

    assert done.stdout == f"{{b'{edited}'}}\n", done.stderr


OMITTED = """
import contextlib, multiprocessing, os, pathlib

def read(path):
    with contextlib.suppress(OSError):
        return path.read_bytes()

home = pathlib.Path.home()
with multiprocessing.Pool() as pool:
    is_listed = sorted(pool.apply(os.listdir, [home])) == sorted(os.listdir(home))
    (result := pool.apply_async(read, [home / ".style"])).wait()
    print(is_listed, result.successful())
with multiprocessing.Pool() as pool:
    pool.apply_async(os.path.exists, ["out/.env"]).wait()
"""


def test_hidden_files_in_the_home_are_listed_and_using_one_or_a_dotenv_file_is_a_gap(caller):
    caller.variables["HOME"] = str(caller.directory.parent / "home")
    files = {"omitted.py": OMITTED, "out/.env": "SCALE=3", "../home/.style": "wide"}

    done = caller.run_swarm("--on", "box", "--no-local", "omitted.py", files=files)

    notices = " ".join(done.stderr.split())
    assert done.stdout == "True False\n", done.stderr
    assert ".env: it may have credentials" in notices
    assert "/.style: it is hidden" in notices
    assert f"--files . --files {caller.variables['HOME']}/.style" in notices


TEMPORARY = """
import multiprocessing, os, pathlib, tempfile, time

def start():
    global scratch
    scratch = tempfile.NamedTemporaryFile()

def write(number):
    time.sleep(0.2)
    with tempfile.TemporaryDirectory(), tempfile.NamedTemporaryFile("w", delete=False) as file:
        file.write(str(number))
    return os.path.basename(file.name), os.getppid()

parents = set()
with multiprocessing.get_context("fork").Pool(initializer=start) as pool:
    while len(parents) < 2:
        for number, (name, parent) in enumerate(pool.map(write, range(40), 1)):
            path = pathlib.Path(tempfile.gettempdir(), name)
            assert (path.read_text(), path.stat().st_mode & 0o777) == (str(number), 0o600)
            path.unlink()
            parents.add(parent)
"""


def test_the_temporary_files_that_calls_leave_come_back(caller):
    done = caller.run_swarm("--on", "box", "parts.py", files={"parts.py": TEMPORARY}, **caller.await_workers())

    assert done.returncode == 0, done.stderr
    assert "temporary" not in done.stderr


LEFT = """
import multiprocessing, os, tempfile

def start():
    global scratch, directory, parts
    scratch = tempfile.NamedTemporaryFile(suffix=".scratch")
    directory = tempfile.TemporaryDirectory(suffix=".scratch")
    parts = tempfile.mkdtemp(prefix="parts-")

def write(**place):
    tempfile.mkstemp(dir=directory.name)
    tempfile.mkstemp(**place)

def write_visible():
    write(prefix="visible-")

def write_hidden():
    write(prefix=".hidden-")

def write_below():
    write(dir=parts)

for function in (write_visible, write_hidden, write_below):
    with multiprocessing.Pool(initializer=start) as pool:
        pool.apply(int)
        pool.apply(function)
"""


def test_a_temporary_file_that_stays_on_a_host_that_was_not_added_is_a_gap(caller):
    done = caller.run_swarm("--on", "other", "--no-local", "left.py", files={"left.py": LEFT})

    notices = " ".join(done.stderr.split())
    for name in ("visible-", ".hidden-", "parts-"):
        assert f"left a temporary file on its worker: $TMPDIR/{name}" in notices
    assert ".scratch" not in notices


HIDDEN = """
import glob, multiprocessing, os, tempfile, time

def write(prefix):
    time.sleep(0.1)
    os.close(tempfile.mkstemp(prefix=prefix)[0])

prefix = f".part-{os.urandom(8).hex()}"
with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.map(write, [prefix] * 20, chunksize=1)
print(len([os.remove(path) for path in glob.glob(f"{tempfile.gettempdir()}/{prefix}*")]))
"""


@pytest.mark.netns
def test_no_hidden_temporary_file_is_lost_on_an_added_host(caller):
    done = caller.run_swarm("--on", "box", "hidden.py", files={"hidden.py": HIDDEN}, **caller.await_workers())

    assert done.stdout == "20\n", done.stderr
    assert "hidden.write() runs on this machine" in " ".join(done.stderr.split())


CACHED = """
import multiprocessing, os, pathlib, shutil

def save():
    os.system("mkdir -p ~/.cache/tool && echo 1 > ~/.cache/tool/index")
    directory = pathlib.Path.home() / ".cache/survey"
    {create}
    shutil.copy(os.__file__, directory / "part")

with multiprocessing.Pool() as pool:
    pool.apply(save)
"""


@pytest.mark.netns
@pytest.mark.parametrize(
    ("host", "create"),
    [("box", "directory.mkdir()"), ("strict", "directory.mkdir(parents=True)"), ("other", "os.makedirs(directory)")],
)
def test_a_file_in_the_programs_own_cache_is_an_output(caller, host, create):
    done = caller.run_swarm("--on", host, "--no-local", "cached.py", files={"cached.py": CACHED.format(create=create)})

    assert "Traceback" not in done.stderr
    assert ".cache/survey/part" in done.stderr
    assert "tool" not in done.stderr
