"""This machine and workers share a program's calls, and what workers cannot serve runs here."""

import os
import random
import re
import shutil
import socket
import tempfile
import time
from pathlib import Path

import psutil
import pytest

from harness.caller import PROGRAMS, SWARM
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until
from tests.seeds import list_seeds

HERE = socket.gethostname()
SEEDS = list_seeds(int(os.environ.get("SWARM_PLACEMENT_SEEDS", "4")))
#: A kill can fall between a call's append and its record. The resumed run then repeats the append, and says so.
REPEATED_APPEND = re.compile("for duplicate lines: results/log|results/log may get duplicates")
MAX_INTERRUPTED_CALLS = 8
START = "import concurrent.futures, logging, multiprocessing, os, pathlib, select, socket, sys, time\n"
#: The head of a loop that runs until the test closes the program's input.
UNTIL_CLOSED = "while not select.select([sys.stdin], [], [], 0)[0]:"
#: It maps until a worker has helped.
UNTIL_HELPED = f"""{START}
def nap(number):
    time.sleep(0.2)
    return number, socket.gethostname()
def check(pool):
    numbers, hosts = zip(*pool.map(nap, range(24)))
    assert numbers == tuple(range(24))
    return set(hosts)
pool = multiprocessing.Pool(2)
while len(check(pool)) < 2:
    print("alone", flush=True)
print("helped", flush=True)
"""


@pytest.fixture(autouse=True)
def _project(caller):
    for program in PROGRAMS.glob("*.py"):
        shutil.copy(program, caller.directory)
    write_files(caller.directory, {"data/factor": "3"})


def run(caller, source, *options, **variables):
    done = caller.run_swarm(*options, "-c", START + source, **variables)
    assert done.returncode == 0, done.stderr
    return done.stdout, " ".join(done.stderr.split())


def take_results(caller):
    directory = caller.directory / "results"
    files = {path.name: sorted(path.read_text().splitlines()) for path in directory.glob("[!.]*")}
    shutil.rmtree(directory)
    return files


@pytest.mark.parametrize("seed", SEEDS)
def test_output_and_files_are_those_of_python_whatever_happens(caller, lab, seed):
    """Kill a worker that has calls, kill the program, and resume it."""
    generator = random.Random(seed)
    expected = caller.run("python", "both_lanes.py", str(seed), "0", SCALE="0")
    files = take_results(caller)
    doomed = lab.start_worker(f"doomed{seed}", "--accept-code-from", "alice")
    command = (SWARM, "python", "--with-local", "--read", "data", "--files", "results")
    first = caller.start(
        *command, "both_lanes.py", str(seed), str(generator.randrange(45, 90)), **caller.await_workers()
    )
    output = "".join(first.stdout.readline() for _ in range(generator.randrange(20, 45)))
    children = psutil.Process(first.pid).children()
    doomed.kill()
    first.wait(TEST_TIMEOUT_S)
    # They finish the calls that they have. Those of loky would then wait for five minutes, as under python.
    for child in psutil.wait_procs(children, timeout=4)[1]:
        child.kill()
    output += first.stdout.read()
    lines = [line for line in output.splitlines() if line.startswith(("produced", "consumed"))]
    assert len(lines) == len(set(lines))

    if seed % 2:  # a run is resumed where it ran
        command = tuple(word for word in command if word != "--with-local")
    done = caller.run(*command, "--resume", "both_lanes.py", str(seed), "0")
    assert sorted(done.stdout.splitlines()) == sorted(expected.stdout.splitlines()), done.stderr
    found = take_results(caller)
    if REPEATED_APPEND.search(" ".join(done.stderr.split())):
        assert len(found["log"]) <= len(files["log"]) + MAX_INTERRUPTED_CALLS
        found["log"] = sorted(set(found["log"]))
    assert found == files, done.stderr
    assert re.search(r"Reused the results of|Reusing \d", done.stderr)
    assert re.search("on workers: [1-9]", done.stderr)


def test_a_tiny_program_opens_no_job(caller, lab):
    with caller.record_jobs() as jobs:
        assert run(caller, "print(multiprocessing.Pool().map(abs, [-1, -2]))", "--with-local") == ("[1, 2]\n", "")
    assert not jobs


@pytest.mark.parametrize(
    "pool",
    [
        "import multiprocess; pool = multiprocess.Pool(2)",
        "import joblib; pool = joblib.externals.loky.ProcessPoolExecutor(2)",
    ],
    ids=["multiprocess", "loky"],
)
def test_workers_help_other_pools_and_see_the_present_state_of_a_class(caller, lab, pool):
    source = f"""
class Model:
    scale = 1
    def run(self, number):
        time.sleep(0.2)
        return number * self.scale, socket.gethostname()
{pool}
while Model.scale < 3:
    values, hosts = zip(*pool.map(lambda number, model=Model(): model.run(number), range(24)))
    assert values == tuple(number * Model.scale for number in range(24)), values
    Model.scale += len(set(hosts)) > 1
print(Model.scale)
"""
    caller.create_environment("cloudpickle", "dill", "joblib", "multiprocess")
    assert run(caller, source, "--with-local", **caller.await_workers())[0] == "3\n"


def test_the_root_may_stop_before_or_during_a_run(caller, own_lab):
    source = f"{UNTIL_HELPED}{UNTIL_CLOSED} check(pool)\nprint(check(multiprocessing.Pool(2)))"
    during = caller.start(SWARM, "python", "--with-local", "-c", source, **caller.await_workers())
    until(lambda: during.stdout.readline() == "helped\n", "a worker to help")
    until(lambda: list(caller.client.tasks(status="active")), "a worker to have a call")
    own_lab.root.kill()
    output, messages = during.communicate(timeout=TEST_TIMEOUT_S)
    assert (during.returncode, output) == (0, f"{ ({HERE}) }\n"), messages
    source = "print(sum(multiprocessing.Pool(2).map(lambda n: time.sleep(0.2) or n, range(30))))"
    before = caller.run_swarm("-c", START + source, SWARM_WITH_LOCAL="1")
    assert (before.returncode, before.stdout) == (0, "435\n"), before.stderr


def test_a_worker_may_join_later_and_one_with_the_network_repeats_nothing(caller, lab):
    """Its calls send to a server, so a call that was taken back would show twice."""
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        source = f"""{UNTIL_HELPED}
def send(number):
    socket.socket(type=socket.SOCK_DGRAM).sendto(b"%d" % number, {server.getsockname()})
    time.sleep(0.1 if socket.gethostname() == {HERE!r} else 2)
pool.map(send, range(40))
"""
        process = caller.start(SWARM, "python", "--with-local", "-c", source, SWARM_KEY=lab.keys["carol"])
        assert process.stdout.readline() == "alone\n"
        assert "is online yet" in process.stderr.readline()
        worker = lab.start_worker("online", "--accept-code-from", "carol", "--grant", "network")
        _, messages = process.communicate(timeout=TEST_TIMEOUT_S)
        time.sleep(1)
        worker.process.stop()
        assert process.returncode == 0, messages
        server.setblocking(False)
        received = [int(server.recv(9)) for _ in range(40)]
        with pytest.raises(BlockingIOError):
            server.recv(9)
    assert sorted(received) == list(range(40))


def test_the_summary_counts_both_lanes(caller, lab):
    with caller.watch("--with-local", "-c", UNTIL_HELPED, **caller.await_workers()) as terminal:
        assert terminal.wait() == 0
    text = terminal.output.replace("\x1b8", "")
    here, elsewhere = re.search(r"(\d+) calls ran here, and (\d+) on 1 other machine.", text).groups()
    assert int(here) + int(elsewhere) == 24 * (1 + terminal.output.count("alone"))


@pytest.mark.parametrize(
    ("method", "before", "after"),
    [
        pytest.param("fork", "", "LIMITS[0] = 2", id="global"),
        pytest.param("fork", "", "arguments[0] = 2", id="initializer"),
        pytest.param("spawn", "LIMITS.insert(0, 2)", "", id="main block"),
    ],
)
def test_workers_never_get_a_value_that_the_own_lane_does_not_have(caller, lab, method, before, after):
    source = f"""{START}
LIMITS = [1]
def start(arguments):
    global FACTOR
    FACTOR = arguments[0]
def read(_):
    time.sleep(0.1)
    return LIMITS[0] * FACTOR
def main():
    arguments = [1]
    {before}
    pool = multiprocessing.get_context("{method}").Pool(2, start, [arguments])
    pool.apply(int)
    {after}
    values = set()
    pools = sys.modules["swarm.apps.programs.counts"].POOLS
    while not (pools.applied or pools.staying):
        values.update(pool.map(read, range(30)))
    print(values, bool(pools.applied))
if __name__ == "__main__":
    main()
"""
    write_files(caller.directory, {"changing.py": source})
    done = caller.run_swarm("--with-local", "changing.py")
    # A fork keeps the earlier value for workers. That of a new interpreter is unknown.
    assert done.stdout == f"{{1}} {method == 'fork'}\n", done.stderr
    assert ("new interpreters may have" in " ".join(done.stderr.split())) == (method == "spawn")


UNREPEATED = """
import joblib, multiprocessing, numpy
SEEN = []
def add(number):
    SEEN.append(number)
    return len(SEEN)
def read():
    return numpy.geterr()["divide"]
if __name__ == "__main__":
    numpy.seterr(divide="raise")
    with multiprocessing.get_context("spawn").Pool(2) as pool:
        print(pool.apply(read))
    print(joblib.Parallel(2, batch_size=1, initializer=int)(map(joblib.delayed(add), range(6))))
"""


def test_calls_stay_here_if_workers_would_have_state_that_the_standard_processes_lack(caller, lab):
    caller.create_environment("cloudpickle", "joblib", "numpy")
    write_files(caller.directory, {"unrepeated.py": UNREPEATED})
    done = caller.run_swarm("unrepeated.py")
    assert done.stdout == "warn\n[1, 1, 1, 1, 1, 1]\n", done.stderr
    assert "(numpy.seterr)" in done.stderr
    assert "(SEEN)" in done.stderr


#: The statements of a call, and the difference that the pool must name. Only this machine has the process group.
SAMPLES = {
    "value": ("return {'n': number, 'mode': os.getpgrp() == GROUP, 'noise': random.random()}", "the result['mode'] is"),
    "file": ("path.write_text(f'id\\n{os.getpgrp() == GROUP}')", ", line 2 is here: 'True' on a worker: 'False'"),
    "changed argument": ("seen.append(1); return [len(seen), os.getpgrp() == GROUP]", "the result[1] is"),
    "output": (
        "path.with_name(f'.{number}').write_text('x'); os.getpgrp() == GROUP and path.write_text('id')",
        "on a worker: not written",
    ),
    "harmless": ("path.exists() or path.touch() or (new := 1); return new, os.getpid(), HOST(), time.time()", None),
}


@pytest.mark.parametrize("sample", SAMPLES)
def test_results_of_workers_count_only_after_one_call_has_been_compared(caller, lab, sample):
    statements, difference = SAMPLES[sample]
    source = f"""
import functools, itertools, random
GROUP, HOST = os.getpgrp(), socket.gethostname
def f(seen, number):
    time.sleep(0.1)
    print(f"{{number}} {{HOST()}}\\n", end="", flush=True)
    logging.FileHandler("results/log").emit(logging.makeLogRecord(dict(msg="%s %s" % (number, HOST()))))
    path, new = pathlib.Path(f"results/{{number}}"), 0
    {statements}
os.mkdir("results")
pools = sys.modules["swarm.apps.programs.counts"].POOLS
with multiprocessing.Pool(2) as pool:
    for start in itertools.count(step=40):
        list(pool.imap(functools.partial(f, []), range(start, start + 40)))
        if pools.differing or (pools.applied and not pools.unchecked):
            break
"""
    output, messages = run(caller, source, "--with-local", "--files", "results", **caller.await_workers())
    lines = sorted(output.splitlines())
    assert lines == take_results(caller)["log"]
    numbers, hosts = zip(*map(str.split, lines), strict=True)
    assert sorted(map(int, numbers)) == list(range(len(numbers)))
    assert messages.count("gives different results on workers") == bool(difference), messages
    if difference is None:
        assert set(hosts) == {HERE, "sandbox"}
    else:
        assert set(hosts) == {HERE}
        assert difference in messages
        assert "No result from a worker has been used." in messages


def test_calls_that_coordinate_through_files_run_again_here(caller, lab):
    source = """
def add_row(number):
    time.sleep(0.05)
    with open("results/rows", "a") as file:
        file.write(f"{number}\\n" if file.tell() else f"header\\n{number}\\n")
def claim(_):
    time.sleep(0.05)
    for item in range(8):
        try:
            open(f"results/{item}", "x").close()
            return item
        except FileExistsError:
            pass
os.mkdir("results")
pool = multiprocessing.Pool(2)
pool.map(add_row, range(12))
print(sorted(item for item in pool.map(claim, range(12)) if item is not None))
"""
    output, messages = run(caller, source, "--files", "results")
    assert take_results(caller)["rows"] == sorted(["header", *map(str, range(12))])
    assert output == f"{list(range(8))}\n", messages
    assert messages.count("The others run again here.") == 2, messages


def test_calls_that_update_one_database_lose_no_update(caller, lab):
    source = """
import sqlite3
def add(_):
    database = sqlite3.connect("results/db", timeout=60)
    time.sleep(0.2)
    with database:
        database.execute("UPDATE counts SET n = n + 1")
os.mkdir("results")
sqlite3.connect("results/db").execute("CREATE TABLE counts AS SELECT 0 AS n")
multiprocessing.Pool(2).map(add, range(30))
print(*sqlite3.connect("results/db").execute("SELECT n FROM counts"))
"""
    output, _ = run(caller, source, "--with-local", "--files", "results", **caller.await_workers())
    assert output == "(30,)\n"


#: The statements of a call that a worker cannot serve, and what the pool must say.
GAPS = {
    "result": ("import random; return random.Random(1)", "--trust-results"),
    "file": ("return os.path.exists('state.py') or 'a default'", "add --read state.py"),
    "file in C": ("import posix; return posix.stat('data/factor').st_size", "--read data"),
    "command": ("return __import__('subprocess').getoutput('cat data/factor 2>/dev/null')", "--read data"),
    "database": ("import sqlite3; return bool(sqlite3.connect('file:data/factor?mode=ro', uri=True))", "--read data"),
    "temporary": ("import tempfile; return tempfile.mkdtemp()", "set TMPDIR"),
    "variable": ("return os.environ.get('LAB_MODE', 'a default')", "--env NAME"),
    "module": ("return __import__('importlib.util').util.find_spec('sett' + 'ings') is None", "modules that were not"),
    "output": ("return pathlib.Path('output').write_text('text')", "add --files output"),
    "read-only": ("return pathlib.Path('shared/new').write_text('text')", "--files instead of --read"),
    "hidden": ("return os.system('test -e shared/.hidden/file')", "--read shared/.hidden"),
    "output in C": ("import ctypes; return bool(ctypes.CDLL(None).fopen(b'data/new', b'w'))", "--files data"),
    "encoded": ("import posix; return posix.access(os.fsencode('data/factor'), 0)", "--read data"),
    "user": ("import pwd; return pwd.getpwuid(os.getuid()).pw_name", "looked up a user"),
    "directory": ("return pathlib.Path('shared/old').stat().st_mtime", "directory's mode or times"),
    "finalizer": ("from multiprocessing.util import Finalize; Finalize(None, int, exitpriority=0)", "finalizers"),
    "network": ("return socket.socket().connect_ex(('127.0.0.1', int(sys.argv[1])))", "--grant network"),
}
#: Each gap has a function of its own, and occurs only in its third call.
GAP_FUNCTIONS = """
def f{index}(number):
    print("called", number, flush=True)
    logging.FileHandler("results/log").emit(logging.makeLogRecord(dict(msg=number)))
    value = unserved{index}() if number == 2 else 0
    return value, socket.gethostname()
def unserved{index}():
    {statements}
"""
GAP_PROGRAM = f"""
os.makedirs("results", exist_ok=True)
with multiprocessing.Pool() as pool:
    for index, gap in enumerate({list(GAPS)}):
        values, hosts = zip(*[pool.apply(globals()[f"f{{index}}"], [number]) for number in range(4)])
        show = {{"result": lambda: values[2].random(), "temporary": lambda: os.rmdir(values[2])}}
        print(gap, show.get(gap, lambda: values)(), open("results/log").read().split(), flush=True)
        print(*hosts, end="\\0", file=sys.stderr, flush=True)
"""


def test_what_workers_cannot_serve_runs_here_once(caller, lab):
    functions = [GAP_FUNCTIONS.format(index=index, statements=code) for index, (code, _) in enumerate(GAPS.values())]
    source = "".join([START, *functions, GAP_PROGRAM])
    write_files(caller.directory, {"gap.py": source, "shared/old/file": "", "shared/.hidden/file": ""})
    with socket.create_server(("127.0.0.1", 0)) as server:
        arguments = ("gap.py", str(server.getsockname()[1]))
        expected = caller.run("python", *arguments, LAB_MODE="fast")
        for path in ("results/log", "output", "shared/new"):
            (caller.directory / path).unlink()
        done = caller.run_swarm("--files", "results", "--read", "shared", *arguments, LAB_MODE="fast")
    assert (done.returncode, done.stdout) == (0, expected.stdout), done.stderr
    *sections, rest = done.stderr.split("\0")
    assert not rest
    for (gap, (_, advice)), section in zip(GAPS.items(), sections, strict=True):
        assert section.endswith(f"sandbox sandbox {HERE} sandbox"), (gap, section)
        assert section.count("runs on this machine") == 1, (gap, section)
        assert advice in " ".join(section.split()), gap
    assert (caller.directory / "output").exists()
    assert (caller.directory / "shared/new").exists()


def test_a_hidden_output_arrives_although_no_path_is_shared(caller, lab):
    with caller.record_jobs() as jobs:
        _, messages = run(caller, "multiprocessing.Pool().apply(os.system, ['mkdir -p .state; echo 1 > .state/count'])")
    (task,) = caller.client.tasks(job=jobs[0])
    assert task.assignee == lab.worker.address
    assert "runs on this machine" in messages
    assert "--files .state" in messages
    assert (caller.directory / ".state/count").read_text() == "1\n"


#: What a call does, and whether it needs ``lab-tool``, which only the caller has. Neither machine has ``absent``.
COMMANDS = {
    "os.system('lab-tool > /dev/null 2>&1')": True,
    "subprocess.getoutput('sh tools/outer.sh')": True,
    "subprocess.getoutput('name=lab; command -v $name-tool')": True,
    "subprocess.getoutput('echo lab-tool | cat; command -v absent'), shutil.which('absent')": False,
}


def test_a_call_that_misses_a_program_behind_a_shell_runs_here(caller, lab):
    caller.create_environment()
    files = {"tools/outer.sh": "sh tools/inner.sh", "tools/inner.sh": "echo | xargs lab-tool"}
    write_files(caller.directory, files | {"venv/bin/lab-tool": "#!/bin/sh\necho result"})
    (caller.directory / "venv/bin/lab-tool").chmod(0o755)
    source = f"{START}import shutil, subprocess\npool = multiprocessing.Pool(2)\n"
    for number, command in enumerate(COMMANDS):
        source += f"def f{number}(): return ({command}), socket.gethostname()\n"
        source += f"value, host = pool.apply(f{number})\nprint(value == f{number}()[0], host)\n"
    output, messages = run(caller, source, "--read", "tools")
    assert output.splitlines() == [f"True {HERE if is_needed else 'sandbox'}" for is_needed in COMMANDS.values()]
    assert (messages.count("worker lacks: lab-tool"), messages.count("runs on this machine")) == (3, 3), messages


def test_a_macs_spellings_and_its_link_for_tmp_work(caller, lab):
    """The program runs with a link at /tmp. Links that are not sent stand for the other spellings of its files."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        top = Path(directory)
        write_files(top, {"share/IMG.JPG": "1", "share/Zu\u0308rich.csv": "22", "outside": "333"})
        for link, target in {"SHARE": "share", "share/img.jpg": "outside", "share/Z\xfcrich.csv": "outside"}.items():
            (top / link).symlink_to(top / target)
        source = f"""{START}
def measure(name):
    path = pathlib.Path({directory!r}, "share", name)
    path.with_name("written").write_text("")
    return path.exists() and path.stat().st_size, socket.gethostname()
pool = multiprocessing.Pool(2)
for name in ("IMG.JPG", "Img.jpg", "img.jpg", "Z\\xfcrich.csv"):
    print(*pool.apply(measure, [name]))
    os.remove({directory!r} + "/share/written")
"""
        mac = ["bwrap", "--bind", "/tmp", "/private/tmp", "--symlink", "private/tmp", "/tmp"]
        for path in Path("/").iterdir():
            if path.name not in ("private", "tmp"):
                mac += ["--dev-bind-try", path, path]
        done = caller.run(*mac, "--die-with-parent", SWARM, "python", "--files", top / "share", "-c", source)
    assert done.stdout.splitlines() == ["1 sandbox", "False sandbox", f"3 {HERE}", f"3 {HERE}"], done.stderr
    assert "another letter case" in " ".join(done.stderr.split())


def test_workers_stop_getting_a_function_that_they_fail_three_times(caller, lab):
    source = """
import random, tempfile
def use_scratch():
    with tempfile.TemporaryDirectory() as directory, tempfile.NamedTemporaryFile() as file:
        return directory, file.name, socket.gethostname()
with multiprocessing.Pool() as pool:
    print(sum(pool.apply(random.Random, [n]).random() == random.Random(n).random() for n in range(10)))
    print(pool.apply(use_scratch)[2])
"""
    output, messages = run(caller, source)
    assert (output, "All further calls of random.Random() run on this machine." in messages) == ("10\nsandbox\n", True)
    tasks = caller.client.tasks(job=next(iter(caller.client.jobs())).id)
    assert [task.spec["function"] for task in tasks].count("random.Random") == 3


def test_a_package_that_workers_cannot_get_and_large_arguments_stay_here(caller, lab):
    site = caller.create_environment()
    metadata = "Name: unpublished\nVersion: 1.0\n"
    files = {"unpublished.py": "def count(data): return len(data)", "unpublished-1.0.dist-info/METADATA": metadata}
    files |= {
        "unpublished-1.0.dist-info/RECORD": "unpublished.py,,\n_unpublished.so,,",
        "unpublished-1.0.dist-info/INSTALLER": "pip",
    }
    write_files(
        site, files | {"_unpublished.so": "", "unpublished-1.0.dist-info/WHEEL": "Tag: cp311-cp311-linux_x86_64"}
    )
    os.truncate(site / "_unpublished.so", 101_000_000)  # more than the worker's --max-disk
    source = """
import unpublished
pool = multiprocessing.Pool(2)
results = [pool.apply_async(unpublished.count, [bytes(size)]) for size in (3_000_000, 4_000_000)]
pool.close()
print([result.get() for result in results])
"""
    output, messages = run(caller, source)
    assert (output, "runs on this machine, because no worker has room" in messages) == ("[3000000, 4000000]\n", True), (
        messages
    )


def test_no_local_and_labels_keep_calls_on_workers(caller, lab):
    source = "print(multiprocessing.Pool().apply(lambda: (os.path.exists('state.py'), socket.gethostname())))"
    for options in (["--no-local"], ["--with-local", "--label", "sandbox:files"]):
        assert run(caller, source, *options, "--accept-gaps")[0] == "(False, 'sandbox')\n"
