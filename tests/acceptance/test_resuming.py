"""``--resume`` repeats no finished call, and never returns a stale result."""

import ast
import contextlib
import json
import os
import random
import re
import shutil
import signal
import sqlite3
import sys

import pytest

from harness.caller import PROGRAMS, SWARM, read_files
from harness.package_index import write_files
from harness.scene import PROJECT, until

pytestmark = pytest.mark.slow

EDITED = """{report}
import dataclasses, json, multiprocessing, os, pathlib
import edited_module

@dataclasses.dataclass
class Item:
    value: int

GLOBAL = Item({global})
WORDS = set("abcdef")

def start(value):
    global STARTED
    STARTED = value

def compute(item):
    texts = [pathlib.Path("data", name).read_text() for name in ("input", "generated")]
    values = [{function}, GLOBAL.value, edited_module.read(), item.value, STARTED, os.environ["LEVEL"], *texts]
    print("called", len(WORDS), flush=True)
    return [int(value) for value in values], os.urandom(8).hex()

pathlib.Path("data/generated").write_text("{generated}")
with multiprocessing.Pool(None, start, [{initializer}]) as pool:
    results = pool.map(compute, [Item({argument})] * {calls})
pathlib.Path("data/report").write_text({report!r})
print(json.dumps(results))
"""
PARTS = ("function", "global", "module", "argument", "initializer", "variable", "input", "generated")


@pytest.fixture(autouse=True)
def _project(caller):
    shutil.copytree(PROGRAMS / "resuming", caller.directory, dirs_exist_ok=True)
    caller.forks = True


@pytest.mark.parametrize("mode", ["keep", "clean"])
def test_a_program_that_is_killed_five_times_gives_the_same_output_and_files(caller, lab, mode):
    output = caller.run("python", "two_stages.py", mode).stdout
    files = read_files(caller.directory, "data", "results")
    shutil.rmtree(caller.directory / "results")
    marks = set()
    options = ["--files", "results"]
    for point in ("a0", "a3", "middle", "b2", "end", ""):
        done = caller.run_swarm(*options, "two_stages.py", mode, DIE=point)
        assert done.returncode == (-signal.SIGKILL if point else 0), done.stderr
        new_marks = set(re.findall("mark .*", done.stderr))
        assert new_marks >= marks, (point, done.stderr)
        assert "duplicates" not in done.stderr
        marks = new_marks
        options.append("--resume")
    found = read_files(caller.directory, "data", "results")
    found = {name: data for name, data in found.items() if "/.swarm-" not in name}  # a kill may leave these
    assert (done.stdout, found) == (output, files)
    assert "Reused the results of 12 of 12 calls." in done.stderr


def test_only_an_edit_of_the_report_keeps_the_results(caller, lab):
    check_edits(caller, "--files", "data", "--env", "LEVEL", calls=1)


def test_only_an_edit_of_the_report_keeps_the_results_of_the_own_lane(caller):
    check_edits(caller, "--local", calls=3)


def check_edits(caller, *options, calls):
    """Run the program once, and resume it after an edit of each part."""
    rng = random.Random(70)
    values = dict.fromkeys(PARTS, 1) | {"report": "", "calls": calls}
    earlier = None
    for part in ["input", *PARTS[:4], "report", *PARTS[4:]]:
        values[part] += "# a line\n" if part == "report" else rng.randint(1, 4)
        files = {"main.py": EDITED.format_map(values), "edited_module.py": f"def read(): return {values['module']}"}
        write_files(caller.directory, files | ({"data/input": str(values[part])} if part == "input" else {}))
        variables = {"LEVEL": str(values["variable"]), "PYTHONDONTWRITEBYTECODE": "1"}
        done = caller.run_swarm("--resume", *options, "main.py", **variables)
        assert done.stdout.count("called 6\n") == calls, done.stderr
        results, marks = zip(*json.loads(done.stdout.splitlines()[-1]), strict=True)
        assert results == ([values[name] for name in PARTS],) * calls, part
        assert len(set(marks)) == calls
        assert (marks == earlier, "because" in done.stderr) == (part == "report", part != "report"), (part, done.stderr)
        earlier = marks


def test_calls_that_ran_on_workers_run_again_with_local(caller, lab):
    source = "import multiprocessing, os; print(multiprocessing.Pool().apply(os.urandom, [16]))"
    runs = [caller.run_swarm("--resume", *options, "-c", source) for options in ([], *[["--local"]] * 2)]
    assert runs[0].stdout != runs[1].stdout == runs[2].stdout != "", runs


def write_input(path, value):
    """Write a file that is both a database and, in its last line, a text."""
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        database.execute(f"pragma user_version = {value}")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(database.serialize() + b"\n%d" % value)


def create_inputs(caller, name):
    directory = caller.directory / name
    for part in (*(f"items/{number}" for number in range(4)), "cached", "imported", "initial", "optional", "all/0"):
        write_input(directory / "data" / part, 1)
    for script in ("readers.py", "reading.py"):
        shutil.copy(caller.directory / script, directory)
    return directory


def run_readers(caller, directory, *arguments):
    """Resume the program. Return its values, the marks of its calls, and its messages."""
    command = (SWARM, "python", "--read", "data", "--files", "results", "--resume", *arguments)
    done = caller.run(*command, cwd=directory, PYTHONDONTWRITEBYTECODE="1")
    assert done.returncode == 0, done.stderr
    return *json.loads(done.stdout), " ".join(done.stderr.split())


def test_only_the_calls_that_have_read_a_changed_file_run_again(caller, lab):
    directory = create_inputs(caller, "exact")
    items = directory / "data/items"
    arguments = ("readers.py", "items")
    _, marks, _ = run_readers(caller, directory, *arguments)

    def resume():
        earlier = dict(marks)
        _, new_marks, messages = run_readers(caller, directory, *arguments)
        marks.update(new_marks)
        return {name for name in marks if marks[name] != earlier.get(name)}, messages

    write_input(items / "0", 2)
    write_input(items / "4", 1)
    repeated, messages = resume()
    assert repeated == {f"{way} {number}" for way in ("python", "library", "command") for number in (0, 4)}, messages
    assert "data/items/0 and data/items/4 have changed." in messages
    for path in items.iterdir():
        path.touch()
    repeated, messages = resume()
    assert repeated >= {f"command {number}" for number in range(5)}, messages
    write_input(directory / "data/unused", 1)
    repeated, messages = resume()
    assert not repeated, messages
    assert "Reusing 15 of 15 results; data/unused has changed." in messages


@pytest.mark.parametrize(
    ("lanes", "steps", "seed"),
    [
        ("workers", 4, 80),
        ("both", 2, 81),
        pytest.param("both", 3, 81, marks=pytest.mark.exhaustive),
    ],
)
def test_no_change_to_the_files_leaves_a_stale_result(caller, lab, lanes, steps, seed):
    rng = random.Random(seed)
    directory = create_inputs(caller, f"changes-{lanes}-{seed}")
    if lanes == "both":
        (directory / "unshared").touch()
    data = directory / "data"
    for step in range(steps):
        changes = {rng.choice(sorted(data.rglob("*"))): rng.choice(["edit", "edit", "touch"]) for _ in range(2)}
        changes[data / rng.choice(["optional", "all/1", "items/4", "items/2"])] = "toggle"
        for path, change in changes.items():
            if change == "touch":
                os.utime(path, (step, step))
            elif change == "toggle" and path.exists():
                path.unlink()
            elif not path.is_dir():
                write_input(path, rng.randint(0, 2))
        reference = shutil.copytree(directory, caller.directory / f"{directory.name}-{step}")
        expected, _ = json.loads(caller.run("python", "-B", "readers.py", cwd=reference).stdout)
        values, _, messages = run_readers(caller, directory, "readers.py")
        assert values == expected, (step, changes, messages)


def test_without_the_option_an_unfinished_run_is_only_mentioned(caller, lab):
    source = "import multiprocessing, os; print(multiprocessing.Pool().apply(os.urandom, [8])); 1 / 0"
    first, second = (caller.run_swarm("-c", source) for _ in range(2))
    assert first.stdout != second.stdout
    assert ("--resume" in first.stderr, "--resume" in second.stderr) == (False, True)


def test_a_call_runs_again_once_this_machine_has_what_it_has_missed(caller, lab):
    source = """
import multiprocessing, os
def read():
    return os.environ.get("GAIN"), os.path.exists("gain.ini")
print(*multiprocessing.Pool().apply(read))
"""
    write_files(caller.directory, {"misses.py": source})
    assert caller.run_swarm("misses.py").stdout == "None False\n"
    assert "must come before the script's name" in caller.run_swarm("misses.py", "--resume").stderr
    write_files(caller.directory, {"gain.ini": ""})
    assert caller.run_swarm("--resume", "misses.py", GAIN="4").stdout == "4 True\n"


def test_running_calls_are_adopted_and_waiting_ones_are_cancelled(caller, lab):
    gate = lab.granted / os.urandom(8).hex()
    source = f"""
import os, swarm, time
def wait(number):
    while not os.path.exists("{gate}"):
        time.sleep(0.05)
    return number
print(list(swarm.ProcessPoolExecutor(resume=True, with_local=False).map(wait, range(8))))
"""

    def count(status, **query):
        return len(list(caller.client.tasks(status=status, **query)))

    first = caller.start(sys.executable, "-c", source, PYTHONPATH=str(PROJECT))
    until(lambda: count("active") >= 2 and count("pending"), "the first calls")
    job = next(iter(caller.client.jobs())).id
    first.kill()
    first.wait()
    second = caller.start(sys.executable, "-c", source, PYTHONPATH=str(PROJECT))
    until(lambda: count("cancelled", job=job), "the cancellation")
    until(lambda: count("pending"), "the new tasks")
    gate.touch()
    output, messages = second.communicate()
    assert output == f"{list(range(8))}\n", messages
    assert f"Reused the results of {count('completed', job=job)} of 8 calls." in messages


def test_results_are_reused_only_while_their_worker_is_trusted(caller, own_lab):
    source = "import multiprocessing, os; print(multiprocessing.Pool().map(os.urandom, [8] * 3))"
    lab = own_lab

    def start_trusted(name):
        link = re.search(r"http[^\s']+", lab.operate("invite", "--trusted", "--url", lab.root.url))[0]
        worker = lab.scene.worker(lab.root, "--p2p", "off", "--accept-code", "--processes", "1", name=name, link=link)
        until(lambda: worker.listing().get("kinds"), "the worker's first poll")
        return worker

    def run():
        done = caller.run_swarm("--resume", "--trust-results", "-c", source)
        assert done.returncode == 0, done.stderr
        return done

    former = start_trusted("former")
    first = run()
    former.process.stop()
    present = start_trusted("present")
    assert len(set(ast.literal_eval(first.stdout))) == 3
    assert run().stdout == first.stdout  # an offline worker is still trusted
    lab.operate("trust", "revoke", former.address)
    repeated = run()
    assert "is no longer trusted" in " ".join(repeated.stderr.split())
    assert set(ast.literal_eval(repeated.stdout)).isdisjoint(ast.literal_eval(first.stdout))
    assert run().stdout == repeated.stdout
    present.process.stop()


def test_a_fork_depends_on_its_caches_and_mapped_files_but_not_on_temporary_ones(caller):
    source = """
import functools, numpy, os, pathlib, subprocess, swarm, tempfile
@functools.cache
def read(path):
    return path.read_text()
read(pathlib.Path("cached"))
MAPPED = numpy.memmap("mapped", mode="r")
def combine(bound, kind):
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(f"cat 'in command' >{directory}/copy", shell=True, stdout=subprocess.DEVNULL)
        copy = pathlib.Path(directory, "copy").read_text() + os.popen(f"cat {bound}*").read()
    copy += str(sum([entry.stat().st_size for entry in os.scandir("listed")]) or "")
    return kind in {"a", "b", "c"} and (os.path.exists("new") or read(pathlib.Path("cached")) + chr(MAPPED[0]) + copy)
print(swarm.ProcessPoolExecutor(resume=True).submit(functools.partial(combine, "bound"), "a").result())
"""
    write_files(caller.directory, dict.fromkeys(("cached", "mapped", "in command", "bound"), "0") | {"listed/file": ""})
    edits = {"first": "0000", "other": "0000", "cached": "1000", "mapped": "1100", "in command": "1110"}
    edits |= {"bound": "1111", "listed/file": "11111", "new": "True"}
    for name, expected in edits.items():
        write_files(caller.directory, {name: "1"})
        done = caller.run(sys.executable, "-c", source, SWARM_REUSE_UNVERIFIED="1")
        assert (done.stdout, "Reused" in done.stderr) == (f"{expected}\n", name == "other"), done.stderr


def test_an_input_that_the_program_has_overwritten_has_changed(caller, lab):
    source = """
import logging, multiprocessing, pathlib
def read(name):
    logging.FileHandler("log").emit(logging.makeLogRecord(dict(msg=pathlib.Path(name).read_text())))
    return pathlib.Path(name).read_text()
pool = multiprocessing.Pool()
pool.apply(abs, [1])
pathlib.Path("report").write_text("new")
print(pool.apply(read, ["report"]), pool.apply(read, ["n"]))
pathlib.Path("{}").write_text("100")
"""
    write_files(caller.directory / "whole", {"n": "1", "report": "old"})

    def run(script, written):
        write_files(caller.directory / "whole", {"main.py": source.format(written)})
        return caller.run(SWARM, "python", "--files", ".", "--resume", script, cwd="whole")

    run("main.py", "other")
    done = run("./main.py", "n")
    assert "replaced" not in done.stderr  # the records show that no call had read the earlier report
    assert done.stderr.endswith("Reused the results of 3 of 3 calls.\n"), done.stderr
    done = run("main.py", "n")
    assert done.stdout == "new 100\n", done.stderr
    assert "Reusing 2 of 3 results; n has changed." in done.stderr
    assert "duplicates: log" in done.stderr


def test_a_command_depends_on_its_script_as_it_started_but_not_on_its_log(caller):
    source = """
import os, swarm
def run(command):
    os.system(command)
pool = swarm.ProcessPoolExecutor(2, resume=True)
for command in ("echo a >> commands.log", "echo b >>commands.log", "sh edited.sh"):
    pool.submit(run, command).result()
"""
    write_files(caller.directory, {"edited.sh": "echo 'echo new' > $0; exit"})
    for _ in range(2):
        done = caller.run(sys.executable, "-c", source, SWARM_REUSE_UNVERIFIED="1")
    assert (done.stdout, (caller.directory / "commands.log").read_text()) == ("new\n", "a\nb\n"), done.stderr


def test_a_repeated_append_is_named_after_a_new_call_has_appended(caller):
    source = """
import os, swarm
def append(name):
    with open("appended.log", "a") as log:
        log.write(open(name).read())
pool = swarm.ProcessPoolExecutor(2, resume=True)
for name in filter(os.path.exists, ["new.txt", "old.txt"]):
    pool.submit(append, name).result()
"""
    for files in ({"old.txt": "a"}, {"new.txt": "b", "old.txt": "c"}):
        write_files(caller.directory / "appends", files)
        done = caller.run(sys.executable, "-c", source, cwd="appends")
    assert (caller.directory / "appends/appended.log").read_text() == "abc"
    assert "appended.log may get duplicates" in done.stderr


REPLACES_ITS_INPUT = """
import importlib.metadata, multiprocessing, os, pathlib, sqlite3, sys
import settings
def read(way):
    if way == "imported":
        return settings.read()
    if way == "missing":
        return int(os.path.exists("data/missing"))
    if way == "database":
        return sqlite3.connect("data/database").execute("pragma user_version").fetchone()[0]
    if way == "listed":
        return len(list(pathlib.Path("data").glob("list*")))
    if way == "report":
        list(importlib.metadata.distributions(path=["data"]))
        return int(pathlib.Path("data/report").resolve().name != "report")
    with open(f"data/{way}", "a+") as file:
        file.seek(0)
        text = file.read()
    if way == "updated":
        pathlib.Path("data/updated").write_text("other")
    return text
if __name__ == "__main__":
    if "undelivered" in sys.argv:  # as if the program had died before its result arrived
        importlib.import_module("swarm.apps.programs.recorder").Recorder.record_delivered = lambda *_: None
    for way in sys.argv[1:]:
        with multiprocessing.Pool() as pool:  # a process's earlier reads may count for its later calls
            print(pool.apply(read, [way]))
    database = sqlite3.connect(":memory:")
    database.execute("pragma user_version = 1")
    for way in sys.argv[1:]:
        pathlib.Path("data", way).write_bytes(database.serialize() if way == "database" else b"1")
"""


@pytest.mark.parametrize("ways", ["imported", "undelivered", "missing listed database appended updated report"])
def test_every_way_to_read_a_file_makes_it_an_input(caller, lab, ways):
    """The report is not an input, so only its call is reused."""
    ways = ways.split()
    inputs = {f"data/{name}": "0" for name in ("imported", "appended", "updated", "undelivered")}
    inputs["settings.py"] = "def read(text=open('data/imported').read()):\n    return text\n"
    write_files(caller.directory / "ways", {**inputs, "data/database": "", "main.py": REPLACES_ITS_INPUT})
    first, second = (caller.run_swarm("--files", "data", "--resume", "main.py", *ways, cwd="ways") for _ in range(2))
    assert first.stdout.split() == ["0"] * len(ways), first.stderr
    assert second.stdout.split() == ["0" if way == "report" else "1" for way in ways], second.stderr
    reused = re.findall(r"Reused the results? of (\d+)", second.stderr)
    assert reused == (["1"] if "report" in ways else []), second.stderr
