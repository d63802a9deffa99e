"""Unchanged programs give the same output with ``swarm python``, and the drop-ins run what ``Pool`` refuses."""

import itertools
import re
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from harness import preloaded
from harness.caller import KEEP_START_METHOD, PROGRAMS, SWARM
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, until
from scripts.dev.installer import OTHER_PYTHON
from swarm.content.call_reports import decode_report
from swarm.content.call_text import format_call
from swarm.content.environment import OWN_PYTHON

pytestmark = pytest.mark.slow
since_3_14 = pytest.mark.skipif(sys.version_info < (3, 14), reason="it needs Python 3.14")


@pytest.fixture(autouse=True)
def _project(caller):
    for program in PROGRAMS.glob("*.py"):
        shutil.copy(program, caller.directory)


def test_calls_see_the_program_as_after_a_fork(caller, lab):
    caller.forks = False  # test the start of the broker too
    messages, functions = caller.compare("state.py", "--local", "-h")
    assert functions == {"state.Point.scale", "state.describe", "state.compare", "state.query", "builtins.abs"}
    assert all(name in messages for name in ("WEIGHTS", "TRUTH", "settings.Limits.offset", "MODE", "database"))
    assert "UNUSED" not in messages


def test_a_pool_that_shares_objects_stays_here_and_says_why(caller, lab):
    messages, functions = caller.compare("-m", "sharing")
    assert functions == {"sharing.add_squares"}
    remedy = "To let workers help, exchange data only through arguments and results."
    assert messages.splitlines() == [
        "sharing.count() runs on this machine, because its pool uses shared memory",
        "(COUNTER).",
        remedy,
        "sharing.announce() runs on this machine, because its pool uses a queue.",
        remedy,
        "sharing.append() runs on this machine, because its pool uses a manager.",
        remedy,
        "If a library has created the manager, workers cannot help.",
    ]


@pytest.mark.parametrize(
    ("name", "runs_on_workers"),
    [
        ("alarm", True),
        ("chunk_arguments", True),
        ("cleared_global", True),
        ("default_method", True),
        pytest.param("deferred_annotations", True, marks=since_3_14),
        ("definitions", True),
        ("edited_module", True),
        ("held_global", True),
        pytest.param("indirect_settings", True, marks=pytest.mark.exhaustive),
        pytest.param("joblib_forks", True, marks=pytest.mark.exhaustive),
        ("joblib_globals", True),
        ("library_settings", True),
        ("module_seed", True),
        pytest.param("optimized", True, marks=pytest.mark.exhaustive),
        ("script_classes", True),
        ("stuck_call", True),
        pytest.param("template_strings", True, marks=since_3_14),
        ("bytes_warning", False),
        ("kept_here", False),
        ("library_secret", False),
        ("opaque_setting", False),
        ("registered_dialect", False),
        ("spawn_loaded", False),
    ],
)
def test_a_part_of_the_differential_suite(caller, lab, tmp_path, name, runs_on_workers):
    compare_with_python(caller, tmp_path, name, runs_on_workers=runs_on_workers)


def compare_with_python(caller, tmp_path, name, *, runs_on_workers=True):
    directory = shutil.copytree(PROGRAMS / "same_result", tmp_path / name)
    (directory / "_pace.py").write_text("ITEMS = range(0, 40, 5)\ndef pause(): pass")
    program = directory / f"{name}.py"
    caller.variables[KEEP_START_METHOD] = "1"
    expected = caller.run_copy(program, None)
    found = caller.run_copy(program, [])
    assert expected.result.exit_code == 0, expected.messages
    assert (found.result, bool(found.worker_calls)) == (expected.result, runs_on_workers), found.messages
    assert "may differ" not in found.messages


def test_a_pool_of_one_process_stays_here_and_says_why(caller, lab):
    source = "import multiprocessing, socket; print(multiprocessing.Pool(1).apply(socket.gethostname))"
    messages, functions = caller.compare("-c", source)
    assert not functions
    assert "The pool runs on this machine, because it has one process" in messages


def test_pools_inside_libraries_are_replaced(caller, lab):
    messages, functions = caller.compare("libraries.py")
    assert functions >= {"libraries.lambda", "libraries.scale"}, messages


@pytest.mark.parametrize(
    ("program", "options"),
    [
        ("state.py", ["--local"]),
        ("libraries.py", ["--local"]),
        ("groups.py", ["--local"]),
        # A named job runs on the local swarm instead of the own lane.
        pytest.param("state.py", ["--local", "--name", "job"], marks=pytest.mark.smoke),
        pytest.param("libraries.py", ["--local", "--name", "job"], marks=pytest.mark.exhaustive),
        pytest.param("groups.py", ["--local", "--name", "job"], marks=pytest.mark.exhaustive),
    ],
)
def test_this_machine_gives_the_same_output(caller, program, options):
    """The user has a login, whose root would refuse any connection."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        login = {"SWARM_URL": f"http://127.0.0.1:{closed.getsockname()[1]}", "SWARM_KEY": "unused"}
        messages, _ = caller.compare(program, options=options, **login)
    assert messages == ""


def test_the_program_keeps_its_own_modules_and_variables(caller, lab):
    write_files(caller.directory, {"own/uuid.py": "OWN = True"})
    source = "import attr, os, sys, uuid; print(attr.AGE, uuid.OWN, sys.path, os.getenv('PYTHONPATH'))"
    write_files(caller.directory, {"own/main.py": source})
    messages, _ = caller.compare("own/main.py")
    assert "used no pool" in messages


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        (["state.py"], "use: swarm python SCRIPT"),
        (["python", "--locl", "state.py"], "did you mean --local?"),
        (["python", "-I", "state.py"], "would keep the pools from being replaced"),
    ],
)
def test_a_mistaken_command_gets_advice(caller, arguments, advice):
    assert advice in caller.run(SWARM, *arguments).stderr


@pytest.mark.parametrize("arguments", [["missing.py"], ["-m", "missing"]])
def test_a_missing_program_gets_only_the_message_of_python(caller, arguments):
    done = caller.run_swarm(*arguments)
    assert done.returncode != 0
    assert len(done.stderr.splitlines()) == 1, done.stderr


def test_a_setup_error_is_a_few_lines_and_keeps_its_class(caller, lab):
    source = """
import multiprocessing
try:
    multiprocessing.Pool().map(abs, [1])
except Exception as error:
    print(type(error).__name__)
    raise
"""
    key = lab.operate("keys", "add", "requester", "dave")
    done = caller.run_swarm("-c", source, SWARM_KEY=key)
    assert (done.returncode, done.stdout) == (1, "ConfigurationError\n")
    assert done.stderr.splitlines() == [
        "error: the operator has not allowed you to send code",
        "  The program stopped at <string>, line 4.",
        "  ask the operator to run: swarm-root code allow dave",
        "  To run the calls on this machine instead, use: swarm python --local",
    ]


def test_a_worker_that_refuses_the_code_is_named_while_the_program_waits(caller, lab):
    def ask(*arguments, user="alice"):
        return preloaded.run("swarm", *arguments, env=caller.variables | {"SWARM_KEY": lab.keys[user]})

    until(lambda: caller.client.kind_support("fn.code").workers, "the worker")
    key = lab.keys["carol"]
    process = caller.start(SWARM, "python", "-c", "import multiprocessing as m; m.Pool().map(abs, [1])", SWARM_KEY=key)
    refusal = " is online, but accepts no code from carol"
    assert refusal in "".join(itertools.islice(process.stderr, 4))
    assert refusal in ask("why", "last", user="carol").stdout
    assert refusal in ask("workers", user="carol").stderr
    findings = ask("doctor", user="carol").stdout
    assert refusal in findings
    assert "retried" not in findings
    process.kill()

    job = caller.client.open_job()
    assert ask("why", job).stdout == "the job is open, but its program has submitted no task yet\n"
    assert ask("workers").stderr == ""
    caller.client.close_job(job)


GATED = """
import concurrent.futures, multiprocessing, os, sys, time
def wait(gate):
    while gate and not os.path.exists(gate):
        time.sleep(0.1)
first, second, third = ([None] * count + [f"{sys.argv[1]}/gate{count}"] for count in (2, 4, 6))
with multiprocessing.Pool() as pool:
    pool.map(wait, first)
    list(pool.imap(wait, second))
with concurrent.futures.ProcessPoolExecutor() as executor:
    list(executor.map(wait, third, chunksize=2))
"""


def test_the_last_row_has_only_known_totals_and_the_summary_counts_all_calls(caller, lab):
    with caller.watch("--no-local", "-c", GATED, lab.granted) as terminal:
        for count, row in ((2, "[0-2] of 3 calls"), (4, "[3-7] calls finished"), (6, "6 of 7 calls")):
            until(lambda row=row: re.search(f"{row} · ", terminal.output), row)
            (lab.granted / f"gate{count}").touch()
        assert terminal.wait() == 0
    assert set(re.findall(r" of (\d+) \w+ · ", terminal.output)) == {"3", "7"}
    assert re.search(r"15 calls on 1 machine took .+ in total; the program took ", terminal.output)


def test_screens_show_the_calls_and_results_of_the_program(caller, lab):
    source = """
import multiprocessing
class Share:
    def __init__(self, people, of=1):
        self.size = of / people
with multiprocessing.Pool() as pool:
    pool.map(Share, [1, 2], chunksize=2)
    pool.apply(Share, [0], {"of": 3j})
"""
    assert "ZeroDivisionError" in caller.run_swarm("-c", source).stderr
    job = next(iter(caller.client.jobs())).id
    chunk, failed = caller.client.tasks(job=job)
    assert [format_call(task.spec) for task in (chunk, failed)] == ["Share(1) and 1 more", "Share(0, of=<complex>)"]
    assert next(iter(caller.client.results(job))).records == ({"result": [{"size": 1.0}, {"size": 0.5}]},)
    assert "runner" not in failed.detail
    assert decode_report(caller.client.task(failed.id).report).error.frames == ('File "<string>", line 5, in __init__',)


def list_last_tasks(caller):
    return list(caller.client.tasks(job=next(iter(caller.client.jobs())).id))


def test_short_calls_are_grouped_and_keep_their_own_outcomes(caller, lab):
    caller.compare("groups.py", options=["--no-local", "--accept-gaps"])
    assert len(list_last_tasks(caller)) < 2000  # on a loaded machine, some groups are overdue


def test_a_crash_or_an_exception_fails_only_its_own_call(caller, lab):
    source = """
import concurrent.futures, os, signal
def f(n):
    return os.kill(os.getpid(), signal.SIGKILL) if n == 30 else 1 / (n - 50)
with concurrent.futures.ProcessPoolExecutor(1) as pool:
    futures = [pool.submit(f, n) for n in range(80)]
    print([(n, type(future.exception()).__name__) for n, future in enumerate(futures) if future.exception()])
    list(pool.map(f, [50, 50], chunksize=2))
"""
    done = caller.run_swarm("--no-local", "-c", source)
    assert done.stdout == "[(30, 'TaskError'), (50, 'ZeroDivisionError')]\n", done.stderr
    tasks = list_last_tasks(caller)
    assert [task.status for task in tasks if format_call(task.spec) == "f(50) and 1 more"][-1] == "failed"


def test_a_map_that_always_fails_takes_few_tasks(caller, lab):
    source = "import multiprocessing; multiprocessing.Pool().map(len, range(5000))"
    assert "TypeError" in caller.run_swarm("-c", source).stderr
    assert len(list_last_tasks(caller)) <= 20


def test_a_repeated_value_is_uploaded_once_and_again_if_it_changes(caller, lab):
    source = """
import concurrent.futures, functools
data = bytearray(2_000_000)
def read(values, index):
    values[index] += 1
    return values[index]
with concurrent.futures.ProcessPoolExecutor() as pool:
    for data[7] in (1, 5):
        print([pool.submit(read, data, index).result() for index in (6, 7)], list(pool.map(read, [data] * 9, [7] * 9)))
    print(list(pool.map(functools.partial(read, data), [7] * 9)))
"""
    caller.compare("-c", source)
    files = [file for task in list_last_tasks(caller) for file in task.spec["files"]]
    assert len({file["cid"] for file in files if file["size_bytes"] > 1_000_000}) == 3


def test_chunks_that_only_read_an_array_are_divided_and_share_one_upload(caller, lab):
    source = """
import functools, multiprocessing, time
def read(values, index):
    time.sleep(0.2)
    return values[index]
with multiprocessing.Pool(2) as pool:
    print(pool.map(functools.partial(read, bytearray(range(200)) * 6000), range(16)))
"""
    messages, _ = caller.compare("-c", source)
    tasks = list_last_tasks(caller)
    assert "this machine" not in messages
    assert len(tasks) > 8
    assert len({file["cid"] for task in tasks for file in task.spec["files"] if file["size_bytes"] > 1_000_000}) == 1


def test_large_globals_are_copied_only_once_while_they_are_sent(caller, lab):
    source = """
import hashlib, multiprocessing, random, tracemalloc
FIRST, SECOND = random.randbytes(10_000_000), bytearray(10_000_000)
def digest():
    return hashlib.sha256(FIRST).digest(), hashlib.sha256(SECOND).digest()
with multiprocessing.Pool() as pool:
    pool.apply(abs, [1])
    tracemalloc.start()
    print(pool.apply(digest) == digest(), tracemalloc.get_traced_memory()[1])
"""
    done = caller.run_swarm("-c", source)
    assert done.stdout.startswith("True"), done.stderr
    assert int(done.stdout.split()[1]) < 2 * 20_000_000


def test_a_call_on_a_stuck_worker_is_copied_and_counts_once(caller, lab):
    source = """
import multiprocessing, os, signal, sys
def f(path):
    print("started", flush=True)
    return os.path.exists(path) or signal.pause()
with multiprocessing.Pool() as pool:
    print(pool.map(f, sys.argv[1:] * 8))
"""
    worker = lab.start_worker("stuck", "--accept-code", "--label", "stuck")
    # While a worker builds its environment, it may release its calls.
    caller.run_swarm("--label", "stuck", "-c", "import multiprocessing as m; m.Pool().apply(int)")
    until(lambda: caller.client.kind_support("fn.code").workers == 2, "the worker")
    done = caller.run_swarm("-c", source, lab.granted)
    worker.process.stop()
    assert done.stdout == "started\n" * 8 + f"{[True] * 8}\n", done.stderr
    statuses = [task.status for task in list_last_tasks(caller)]
    assert statuses.count("completed") == 8
    assert set(statuses) == {"completed", "cancelled"}


def test_an_exception_has_the_standard_cause(caller, lab):
    source = """
import concurrent.futures, multiprocessing
with concurrent.futures.ProcessPoolExecutor() as executor, multiprocessing.Pool() as pool:
    errors = [executor.submit(int, "a").exception()]
    pool.apply_async(int, "a", error_callback=errors.append).wait()
print([(type(error.__cause__), "ValueError" in error.__cause__.tb) for error in errors])
"""
    caller.compare("-c", source)


TEE = """
import concurrent.futures, os, sys
class Tee:
    def write(self, text):
        os.write(1, None if "fail" in text else text.encode())
def show(text):
    print(text)
sys.stdout = Tee()
with concurrent.futures.ProcessPoolExecutor(1) as executor:
    errors = [executor.submit(show, text).exception() for text in ("first", "fail", "last")]
sys.stdout = sys.__stdout__
print([type(error) for error in errors])
"""


def test_a_stream_needs_no_flush_and_its_error_fails_only_one_call(caller, lab):
    caller.compare("-c", TEE, options=["--no-local"])


def test_a_stream_needs_no_flush_on_the_own_lane(caller):
    caller.compare("-c", TEE, options=["--local"])


def test_a_callback_that_raises_leaves_its_result_ready_and_a_call_is_refused_at_exit(caller, lab):
    source = """
import atexit, concurrent.futures, multiprocessing
print(multiprocessing.Pool().apply_async(abs, [-1], callback=len).get())
atexit.register(concurrent.futures.ProcessPoolExecutor().submit, int)
"""
    done = caller.run_swarm("-c", source)
    assert (done.stdout, "A callback of the pool failed" in done.stderr) == ("1\n", True)
    assert "cannot schedule new futures after interpreter shutdown" in done.stderr


def test_a_secret_leaves_only_if_it_is_named(caller, lab):
    source = "import multiprocessing, os\nKEY = os.environ['LAB_TOKEN']\n"
    source += "def f(): return KEY == os.environ['LAB_TOKEN']\nprint(multiprocessing.Pool().apply(f))"
    for options, output in (([], "True\n"), (["--no-local"], "")):
        refused = caller.run_swarm(*options, "-c", source)
        assert "the global KEY has the value of the secret variable LAB_TOKEN" in refused.stderr
        assert (refused.stdout, list_last_tasks(caller)) == (output, [])
    caller.compare("-c", source, options=["--env", "LAB_TOKEN"])


def test_options_reach_the_job_and_an_unset_variable_is_named(caller, lab):
    source = "import multiprocessing; print(multiprocessing.Pool().apply(abs, [-1]))"
    options = ["--name", "named", "--label", f"python:{OWN_PYTHON}", "--env", "MISSPELLED"]
    messages, _ = caller.compare("-c", source, options=options)
    assert messages == "These environment variables are not set: MISSPELLED\n"
    assert "named" in {job.name for job in caller.client.jobs()}


@pytest.mark.parametrize(("utf8_mode", "count"), [("0", 1), ("1", 0)])
def test_another_default_encoding_keeps_calls_here(caller, lab, utf8_mode, count):
    """A second pool does not repeat the notice."""
    source = f"import multiprocessing; print([multiprocessing.Pool().apply(abs, [-1]) for _ in range({1 + count})])"
    messages, _ = caller.compare("-c", source, LC_ALL="C", PYTHONUTF8=utf8_mode)
    assert messages.count("(ascii)") == count


def test_another_default_encoding_does_not_fail_calls_that_cannot_move(caller, lab):
    source = "import multiprocessing; print(multiprocessing.Pool().apply(abs, [-1]))"
    _, functions = caller.compare("-c", source, options=["--no-local"], LC_ALL="C", PYTHONUTF8="0")
    assert functions == {"builtins.abs"}


def test_the_globals_of_an_ignored_module_stay_here(caller, lab):
    source = "import multiprocessing, private\ndef f(): return len(private.PIN)\nprint(multiprocessing.Pool().apply(f))"
    write_files(
        caller.directory / "ignoring", {"main.py": source, "private.py": "PIN = '1234'", ".gitignore": "private.py"}
    )
    messages, functions = caller.compare("ignoring/main.py")
    assert "this machine, because its pool uses a module that is not sent (private)" in " ".join(messages.split())
    assert "PIN" not in messages
    assert functions == set()


def test_results_are_unpickled_only_from_trusted_workers(caller, lab):
    source = "import multiprocessing, random; print(multiprocessing.Pool().apply(random.Random, [1]).random())"
    refused = caller.run_swarm("--no-local", "-c", source)
    assert (refused.returncode, "--trust-results" in refused.stderr) == (1, True)
    assert "swarm-root invite --trusted" in caller.run_swarm("--trust-results", "-c", source).stderr


@pytest.mark.other_python
@pytest.mark.parametrize(
    "programs",
    [
        pytest.param(["frozen_dicts", "lazy_imports", "sentinels"], id="new features"),
        pytest.param(["deferred_annotations", "template_strings"], id="older features", marks=pytest.mark.exhaustive),
    ],
)
def test_calls_need_the_same_version_of_python(caller, lab, tmp_path, programs):
    prefix = Path(subprocess.check_output([PROJECT / "scripts/dev/other_python"], text=True).strip())
    for wheel in prefix.glob("wheels/*.whl"):
        lab.index.add_wheel(wheel)
    path = f"{prefix}/bin:/usr/bin:/bin"
    assert "The workers have Python 3." in caller.run_swarm("state.py", PATH=path).stderr

    worker = lab.start_worker("hopeful", "--accept-code", "--max-disk", "10MB", UV_PYTHON_DOWNLOADS="automatic")
    until(lambda: caller.client.kind_support("fn.code", labels=[f"python:{OTHER_PYTHON}"]).workers, "the worker")
    messages, functions = caller.compare("-c", "import multiprocessing as m; print(m.Pool().map(abs, [-1]))", PATH=path)
    assert (f"no worker can get Python {OTHER_PYTHON}" in messages, functions) == (True, set()), messages
    worker.process.stop()

    worker = lab.start_worker("modern", "--accept-code", PATH=path)
    until(lambda: caller.client.kind_support("fn.code", labels=[f"python:{OTHER_PYTHON}"]).workers, "the worker")
    messages, functions = caller.compare("state.py", PATH=path)
    assert "state.describe" in functions, messages

    caller.activate(prefix)
    for name in programs:
        compare_with_python(caller, tmp_path, name)
    done = caller.run_swarm("newest_pool.py")
    assert done.stdout == "(3, 15) True frozendict({'size': 2}) (2, 1e+16) 1/2\n", done.stderr
    worker.process.stop()


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGKILL])
def test_a_program_that_is_stopped_leaves_no_calls(caller, lab, ending):
    source = "import concurrent.futures, signal\nsignal.signal(2, signal.default_int_handler)\n"
    source += "concurrent.futures.ProcessPoolExecutor().submit(signal.pause).result()"
    process = caller.start(SWARM, "python", "-c", source)
    (task,) = until(lambda: list(caller.client.tasks(status="active")), "the call to start")
    process.send_signal(ending)
    assert process.wait(TEST_TIMEOUT_S) == -ending
    until(lambda: caller.client.task(task.id).status == "cancelled", "the call to be cancelled")


def test_finished_and_killed_programs_leave_no_processes_on_the_worker(caller, lab):
    worker = psutil.Process(lab.worker.process.pid)

    def has_sandboxes():
        try:
            return any(child.name() == "bwrap" for child in worker.children(recursive=True))
        except psutil.NoSuchProcess:
            return has_sandboxes()

    source = "import multiprocessing\nwith multiprocessing.Pool() as pool:\n"
    source += "    print(pool.apply(abs, [-1]), flush=True); input()"
    killed = caller.start(SWARM, "python", "-c", source)
    assert killed.stdout.readline() == "1\n"
    assert caller.run_swarm("-c", source).stdout == "1\n"
    assert has_sandboxes()
    killed.kill()
    until(lambda: not has_sandboxes(), "the sandboxes to end")


def test_the_drop_ins_can_be_imported(caller, lab):
    source = """
import joblib, swarm, swarm.joblib
from swarm import multiprocessing
def make(step):
    return lambda number: number + step
def nest():
    with swarm.ProcessPoolExecutor(1) as executor, multiprocessing.Pool(1) as pool:
        return executor.submit(abs, -1).result(), pool.map(abs, [-2])
with swarm.ProcessPoolExecutor(2, name="imported") as executor, multiprocessing.Pool() as pool:
    print(list(executor.map(make(1), [1, 2])), pool.apply(nest))
with joblib.parallel_config("swarm", with_local=False, accept_gaps=True):  # the index lacks NumPy
    print(joblib.Parallel(n_jobs=2)(joblib.delayed(__import__("socket").gethostname)() for _ in range(2)))
"""
    done = caller.run(sys.executable, "-c", source)
    assert done.stdout == "[2, 3] (1, [2])\n['sandbox', 'sandbox']\n", done.stderr
    assert "imported" in {job.name for job in caller.client.jobs()}
