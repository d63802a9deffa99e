"""Programs give the same files with ``--files`` as on one machine."""

import os
import shutil
from pathlib import Path

import pytest

from harness.caller import PROGRAMS, SWARM, read_files
from harness.package_index import write_files

SHARED = ("--files", "data", "--files", "results")
POOL = "import multiprocessing, os, sqlite3, subprocess\npool = multiprocessing.Pool()\n"


@pytest.fixture(autouse=True)
def _project(caller):
    shutil.copytree(PROGRAMS / "files", caller.directory, dirs_exist_ok=True)
    shutil.copy(PROGRAMS / "state.py", caller.directory)
    caller.create_environment()
    reset(caller)


def reset(caller):
    for name in ("data", "results"):
        shutil.rmtree(caller.directory / name, ignore_errors=True)
    data = caller.directory / "data"
    write_files(data, {"a b.txt": "one", "größe.txt": "two", "\udcff.txt": "four", "inbox/deep/c": "mail"})
    write_files(data, {f"{number}/a/a": "old" for number in range(4)})
    (data / "empty").mkdir()
    (data / "a b.txt").chmod(0o444)
    for path in data.glob("*.txt"):
        os.utime(path, (1e9, 1e9))


def run_plainly(caller, *arguments):
    done = caller.run("python", *arguments, SERIAL="1")
    assert done.returncode == 0, done.stderr
    files = read_files(caller.directory, "data", "results")
    reset(caller)
    return done.stdout, files


def check_pipeline(caller, *options):
    expected = run_plainly(caller, "pipeline.py")
    done = caller.run_swarm(*SHARED, *options, "pipeline.py")
    assert (done.stdout, read_files(caller.directory, "data", "results")) == expected, done.stderr
    assert done.stderr.count("Sharing 9 files") == 1
    assert "such as" not in done.stderr
    return done.stderr


def test_a_pipeline_gives_the_same_files(caller, lab):
    kept = caller.directory / check_pipeline(caller).split()[-1].removeprefix("~/")
    assert Path(f"{kept}/replaced{caller.directory}/data/inbox/deep/c").read_text() == "mail"


def test_a_worker_without_an_overlay_copies_the_files(caller, lab, tmp_path):
    script = f'#!/bin/sh\ncase "$*" in *lowerdir*) exit 1;; esac\nexec {shutil.which("bwrap")} "$@"'
    write_files(tmp_path, {"bwrap": script})
    (tmp_path / "bwrap").chmod(0o755)
    options = ("--accept-code", "--label", "old", "--max-memory", "400MB")
    worker = lab.start_worker("old", *options, PATH=f"{tmp_path}:/usr/bin:/bin")
    try:
        check_pipeline(caller, "--label", "old")
        with (tmp_path / "large").open("wb") as file:
            file.truncate(101_000_000)
        program = ("--read", str(tmp_path / "large"), "-c", f"{POOL}print(pool.apply(abs, [-1]))")
        kept = caller.run_swarm(*program)  # the other worker's disk is too small
    finally:
        worker.process.stop()
    assert (kept.stdout, "because no worker has room" in kept.stderr) == ("1\n", True), kept.stderr
    assert [event["max_shared"] for event in worker.process.events("no_overlay")] == ["100 MB"]
    (declined,) = worker.process.events("shared_files_too_large")
    assert "take 101 MB, but this worker has no overlay" in declined["reason"]


@pytest.mark.parametrize("seeds", ["1 2", pytest.param("1 2 3", marks=pytest.mark.exhaustive)])
def test_random_operations_survive_a_killed_worker(caller, lab, seeds):
    """With two workers, the first calls that raise are also repeated."""
    arguments = ("operations.py", *seeds.split())
    expected = run_plainly(caller, *arguments)
    worker = lab.start_worker("doomed", "--accept-code")
    process = caller.start(SWARM, "python", *SHARED, *arguments)
    output = "".join(process.stdout.readline() for _ in range(15))  # until the middle of the second pool
    worker.kill()
    worker.start()
    output += process.stdout.read()
    worker.process.stop()
    assert (output, read_files(caller.directory, "data", "results")) == expected, process.stderr.read()


@pytest.mark.parametrize(
    ("call", "option"),
    [
        ("os.path.exists('data/a b.txt')", "--read data"),
        ("os.system('mkdir results; date >results/x')", "--files results"),
        ("open('venv/out.txt', 'w')", "--files venv"),
    ],
)
def test_without_the_option_the_error_names_it(caller, lab, call, option):
    done = caller.run_swarm("--no-local", "-c", f"{POOL}pool.apply(lambda: {call})")
    assert (done.returncode, f"needs {option}," in done.stderr) == (1, True), done.stderr
    assert not (caller.directory / "results").exists()


def test_an_import_may_create_files_without_the_option(caller, lab):
    messages, _ = caller.compare("-c", f"import stages\ndef f(): return stages.DEPTH\n{POOL}print(pool.apply(f))")
    assert "--files" not in messages


def test_a_call_that_cannot_move_fails_to_change_a_shared_database(caller, lab):
    source = """
def add(_):
    with sqlite3.connect("data/db") as database:
        database.execute("UPDATE counts SET n = n + 1")
sqlite3.connect("data/db").execute("CREATE TABLE counts AS SELECT 0 AS n").connection.close()
pool.map(add, range(2))
"""
    done = caller.run_swarm(*SHARED, "--no-local", "-c", POOL + source)
    assert done.returncode == 1
    assert "its arguments do not name:\n  data/db" in done.stderr


@pytest.mark.parametrize("path", ["data/records", "results/records"], ids=["existing", "new"])
def test_appending_calls_get_the_offsets_of_the_real_file(caller, lab, path):
    source = """
def add(path):
    with open(path, "ab") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        offset = file.seek(0, os.SEEK_END)
        file.write(b"12345678")
    return offset
open("data/records", "w").close()
os.mkdir("results")
pool = multiprocessing.Pool(2)
"""
    done = caller.run_swarm(
        *SHARED, "-c", f"import fcntl\n{POOL}{source}print(sorted(pool.map(add, [{path!r}] * 4, 1)))"
    )
    assert done.stdout == "[0, 8, 16, 24]\n", done.stderr


def test_many_changes_become_a_new_snapshot(caller, lab):
    source = """
pool.map(lambda first: [open(f"data/empty/{n}", "w").write(str(n)) for n in range(first, 600, 20)], range(20))
print(pool.apply(lambda: sum(int(open(entry).read()) for entry in os.scandir("data/empty"))))
"""
    done = caller.run_swarm(*SHARED, "-c", POOL + source)
    assert done.stdout == f"{sum(range(600))}\n", done.stderr


def test_the_files_of_the_worker_stay_hidden(caller, lab):
    granted = lab.granted
    write_files(granted, {"mine/.hidden": "", "mine/shown": ""})
    (granted / "exit").symlink_to(lab.home)
    (caller.directory / "linked").symlink_to(granted / "mine")
    names = ["linked/shown", "linked/.hidden", f"{granted}/model.txt", f"{granted}/exit/diary.txt", "state.py"]
    source = POOL + f"print(pool.map(os.path.exists, {names}))\npool.apply(os.mkdir, ['linked/new'])"
    done = caller.run_swarm("--no-local", "--accept-gaps", "--files", "linked", "-c", source)
    assert done.stdout == "[True, False, True, False, False]\n", done.stderr
    assert (granted / "mine/new").is_dir()


def test_a_dry_run_lists_code_and_files(caller, lab):
    write_files(caller.directory, {"data/.env": ""})
    with caller.record_jobs() as jobs:
        done = caller.run_swarm("--dry-run", "--read", "data", "--files", "results", "pipeline.py")
    assert "Calls may only read:\n  data\nCalls may read and write:\n  results\n" in done.stdout
    for text in ("stages.py", "data/größe.txt (3 bytes)", "results (does not exist yet)", "not sent:\n  data/.env"):
        assert text in done.stdout, done.stderr
    assert not jobs
    assert not (caller.directory / "results").exists()


def test_a_dry_run_lists_the_packages_for_linux(caller, lab, tmp_path):
    lock = "".join(
        f'[[packages]]\nname = "{name}"\nversion = "1.0"\nmarker = "sys_platform == \'{name}\'"\n'
        f'wheels = [{{ path = "{name}-1.0-py3-none-any.whl", hashes = {{ sha256 = "{"0" * 64}" }} }}]\n'
        for name in ("darwin", "linux")
    )
    write_files(tmp_path, {"main.py": "", "pylock.toml": f'requires-python = "<3"\n{lock}'})
    done = caller.run_swarm("--dry-run", str(tmp_path / "main.py"))
    assert "which workers install:\n  linux 1.0\npylock.toml is for Python <3" in done.stdout, done.stderr


def test_unusual_writes_arrive(caller, lab):
    source = """
import logging
def fail():
    file = open("data/unclosed", "w")
    file.write("rows")
    raise ValueError
def start():
    logging.getLogger("calls").addHandler(logging.FileHandler("data/log"))
def log(number):
    logging.getLogger("calls").error(number)
os.mkdir("data/.named")
pool = multiprocessing.Pool(initializer=start)
pool.apply_async(fail).wait()
pool.map(log, range(8), 1)
pool.apply(os.rename, ["data/inbox", "data/.named/moved"])
pool.apply(os.system, ["umask 077; date >data/private"])
"""
    done = caller.run_swarm("--no-local", "--files", "data", "--files", "data/.named", "-c", POOL + source)
    files = read_files(caller.directory, "data", "results")
    assert done.returncode == 0, done.stderr
    assert (files["data/unclosed"], files["data/.named/moved/deep/c"]) == (b"rows", b"mail")
    assert sorted(map(int, files["data/log"].split())) == list(range(8))
    assert (caller.directory / "data/private").stat().st_mode & 0o777 == 0o600


def test_a_source_stays_if_its_output_does_not_arrive(caller, lab):
    commands = {
        "archived": "mkdir -p archive; gzip <$0 >archive/a.gz; rm $0",
        "trashed": "mkdir .trash; mv $0 .trash",
        "tmp": "gzip <$0 >/tmp/a.gz; : >$0",
        "temporary": "mv $0 $TMPDIR",
        "read": "mv $0 data/moved",
        "hidden": "mkdir -p .cache/done; mv $0 .cache/done; date >results/status",
        "scratch": "cp $0 $TMPDIR/copy; rm $0 $TMPDIR/copy",
        "cache": "for d in ~/.cache/numba ~/.config/matplotlib __pycache__; do mkdir -p $d; date >$d/x; done; rm $0",
    }
    write_files(caller.directory / "results", {name: name for name in commands})
    source = f"""
for name, text in {commands}.items():
    with multiprocessing.Pool() as pool:
        result = pool.apply_async(subprocess.check_call, [["sh", "-c", text, "results/" + name]])
        result.wait()
        print(name, end=" ") if result.successful() else None
"""
    options = ("--no-local", "--accept-gaps", "--read", "data", "--files", "results")
    done = caller.run_swarm(*options, "-c", POOL + source)
    files = read_files(caller.directory, "data", "results")
    kept = {name for name in commands if files.get(f"results/{name}") == name.encode()}
    assert commands.keys() - kept == set(done.stdout.split()) == {"scratch", "cache"}, done.stderr
