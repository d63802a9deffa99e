"""Without a login, calls run in the program's own processes, as they do under ``python``."""

import os
import signal
import sys
import textwrap

import psutil
import pytest

from harness.caller import SWARM
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until

pytestmark = pytest.mark.slow

METHODS = ["fork", "spawn", "forkserver"]


@pytest.fixture(autouse=True)
def _forked_launcher(caller):
    caller.forks = True


@pytest.mark.parametrize("method", METHODS)
def test_processes_are_those_of_the_standard_pools(caller, method):
    caller.compare_source(f"""
        import concurrent.futures, functools, multiprocessing, os, random
        MODE = "imported"
        def start(lock, counter):
            global COUNTER
            with lock:
                counter.value += 1
            COUNTER = counter
        def describe(_):
            return multiprocessing.current_process().name.partition("-")[0], MODE, os.getppid() != 1
        def draw(generator, _):
            return generator.randrange(1000)
        class Counting:
            count = 0
            def __call__(self, _):
                self.count += 1
                return self.count
        if __name__ == "__main__":
            MODE = "changed"
            context = multiprocessing.get_context("{method}")
            counter = context.Value("i")
            with context.Pool(2, start, (context.Lock(), counter)) as pool:
                print(set(pool.map(describe, range(8))), pool.map(Counting(), range(20)))
                print(pool.map(functools.partial(draw, random.Random(1)), range(20)))
                pool.close()
                pool.join()
            print(counter.value)
            with context.Pool(1, maxtasksperchild=1) as pool:
                print(len({{pool.apply(os.getpid) for _ in range(3)}}))
            with concurrent.futures.ProcessPoolExecutor(2, context) as executor, context.Manager() as manager:
                print(set(executor.map(describe, range(8))))
                queue = manager.Queue()
                executor.submit(queue.put, "through a manager").result()
                print(queue.get())
        """)
    assert not (caller.directory / ".local/share").exists()  # no local swarm has started


def test_short_and_large_calls_give_the_same_values(caller):
    caller.compare_source("""
        import concurrent.futures, joblib, math, multiprocessing, operator
        if __name__ == "__main__":
            with multiprocessing.Pool() as pool:
                print(pool.map(abs, range(-100_000, 0)) == list(range(100_000, 0, -1)))
                print(list(pool.imap(str, range(5000))) == list(map(str, range(5000))))
                print(sum(pool.starmap(operator.mul, [(n, n) for n in range(50_000)])))
                print(pool.map(len, [bytes([n]) * 3_000_000 for n in range(48)]), len(pool.apply(bytes, [10**7])))
            with concurrent.futures.ProcessPoolExecutor() as executor:
                print(sum(executor.map(pow, range(3000), [2] * 3000)))
                print(sum(executor.map(abs, range(9999), chunksize=70)))
            print(sum(joblib.Parallel(2)(joblib.delayed(math.sqrt)(n * n) for n in range(8000))))
        """)


def test_errors_are_those_of_the_standard_pools(caller):
    caller.compare_source("""
        import concurrent.futures, joblib, multiprocessing, threading
        def invert(number):
            return 1 / number
        def report(function, *args):
            try:
                function(*args)
            except BaseException as error:
                print(type(error).__name__, type(error.__cause__).__name__, "in invert" in str(error.__cause__))
        if __name__ == "__main__":
            with multiprocessing.Pool() as pool, concurrent.futures.ProcessPoolExecutor() as executor:
                report(pool.map, invert, range(-30_000, 30_000))
                report(pool.starmap, invert, [1])
                report(list, executor.map(invert, range(-9, 9), chunksize=4))
                report(pool.apply, open, ["main.py", "w+x"])
                report(executor.submit(exit, 3).result)
            report(joblib.Parallel(2), map(joblib.delayed(invert), range(-9, 9)))
            print(joblib.Parallel(2)(map(joblib.delayed(invert), [1, 2])))
        """)


@pytest.mark.parametrize(
    ("method", "is_guarded"),
    [
        ("fork", False),
        ("spawn", True),
        ("forkserver", False),
        pytest.param("fork", True, marks=pytest.mark.exhaustive),
        pytest.param("spawn", False, marks=pytest.mark.exhaustive),
        pytest.param("forkserver", True, marks=pytest.mark.exhaustive),
    ],
)
def test_what_only_the_drop_ins_accept_still_runs(caller, method, is_guarded):
    guard = "if __name__ == '__main__':" if is_guarded else "if True:"
    done = caller.run_source(f"""
        import concurrent.futures, dataclasses, multiprocessing
        def start():
            global STARTED
            STARTED = 100
        def scale(number):
            return number * FACTOR + STARTED
        {guard}
            context = multiprocessing.get_context("{method}")
            pool = context.Pool(2, start)
            FACTOR = 3
            @dataclasses.dataclass
            class Point:
                x: int
            def make(step):
                return lambda number: Point(scale(number) + step + STARTED)
            print(pool.map(scale, [1]), pool.map(make(1), range(3000))[2] == Point(207), pool.apply(make, [0]) != 0)
            with concurrent.futures.ProcessPoolExecutor(2, context, lambda: start()) as executor:
                print(executor.submit(scale, 2).result())
        """)
    assert (done.stdout, done.stderr) == ("[103] True True\n106\n", "")


def test_joblib_still_accepts_locks_and_the_globals_of_an_initializer(caller):
    done = caller.run_source("""
        import joblib, sqlite3, threading
        LOCK = threading.Lock()
        DATABASE = sqlite3.connect(":memory:")
        def query(number):
            with LOCK:
                return DATABASE.execute("SELECT ?", [number]).fetchone()[0]
        def start():
            global STARTED
            STARTED = 5
        if __name__ == "__main__":
            print(joblib.Parallel(2)(map(joblib.delayed(query), range(3))))
            print(joblib.Parallel(2, initializer=start)([joblib.delayed(lambda: STARTED)()]))
        """)
    assert (done.stdout, done.stderr) == ("[0, 1, 2]\n[5]\n", "")


def test_a_failed_run_of_joblib_leaves_no_calls_for_the_next(caller):
    done = caller.run_source("""
        import contextlib, joblib
        with joblib.Parallel(2, batch_size=1, pre_dispatch=1) as parallel:
            with contextlib.suppress(ZeroDivisionError):
                parallel(joblib.delayed(divmod)(1, 0) for _ in range(20))
            print(parallel([joblib.delayed(abs)(-1)]))
        """)
    assert done.stdout == "[1]\n"


def test_the_forks_of_joblib_inherit_the_settings_of_libraries(caller):
    caller.compare_source("""
        import calendar, joblib
        calendar.setfirstweekday(6)
        def read():
            return calendar.firstweekday()
        print(joblib.Parallel(2, backend="multiprocessing")([joblib.delayed(read)()]))
    """)


def test_a_crash_fails_only_its_own_call_and_an_initializer_fails_all(caller):
    done = caller.run_source("""
        import concurrent.futures, multiprocessing, os
        from concurrent.futures.process import BrokenProcessPool
        def f(number):
            return os.kill(os.getpid(), 9) if number == 3 else number
        with concurrent.futures.ProcessPoolExecutor(2) as executor:
            errors = [executor.submit(f, number) for number in range(8)]
            print([isinstance(future.exception(), BrokenProcessPool) for future in errors], errors[3].exception())
        try:
            multiprocessing.Pool(2, int, ["a"]).apply(int)
        except BrokenProcessPool as error:
            print(error)
        """)
    assert done.stdout.splitlines() == [
        f"{[number == 3 for number in range(8)]} main.f() failed with crashed: its process was killed by signal 9",
        "a process of the pool has ended while it started, or in its initializer",
    ]


def test_calls_that_wait_for_each_other_run_together(caller):
    caller.compare_source("""
        import multiprocessing
        BARRIER = multiprocessing.Barrier(5)
        def meet(waits):
            return BARRIER.wait(60) if waits else 0
        with multiprocessing.Pool(5) as pool:
            print(sum(pool.imap(meet, [False] * 2000 + [True] * 5)))
        """)


def test_waiting_futures_can_be_cancelled(caller):
    caller.compare_source("""
        import concurrent.futures, time
        with concurrent.futures.ProcessPoolExecutor(1) as executor:
            futures = [executor.submit(time.sleep, seconds) for seconds in [2] + [0.1] * 29]
            executor.shutdown(cancel_futures=True)
        print(futures[-1].cancelled(), sum(not future.cancelled() for future in futures) <= 3)
        """)


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGKILL])
def test_a_program_that_is_stopped_leaves_no_process(caller, ending):
    source = """
        import multiprocessing, signal, time
        signal.signal(signal.SIGINT, signal.default_int_handler)
        def nap(number):
            print(number, flush=True)
            time.sleep(0.1)
        with multiprocessing.Pool(2) as pool:
            pool.map(nap, range(10_000))
        """
    write_files(caller.directory, {"main.py": textwrap.dedent(source)})
    with caller.start(SWARM, "python", "main.py") as process:
        process.stdout.readline()
        children = psutil.Process(process.pid).children()
        if ending == signal.SIGINT:
            os.killpg(process.pid, ending)  # as a terminal does
        else:
            process.kill()
        assert process.wait(TEST_TIMEOUT_S) == -ending
        until(lambda: all(not one.is_running() or one.status() == "zombie" for one in children), "the processes to end")


RESUMED = """
import dataclasses, joblib, multiprocessing, os, pathlib
@dataclasses.dataclass
class Mark:
    text: str
def work(number):
    if number == 5 and pathlib.Path("input5").read_text() == "broken":
        raise ValueError
    print("called", number, flush=True)
    with open("log", "a") as log:
        print(number, file=log)
    return Mark(os.urandom(4).hex())
def report(marks):
    print("marks", *(mark.text for mark in marks if type(mark) is Mark))
if __name__ == "__main__":
    for numbers in (range(4), range(4, 6)):
        report({})
"""


@pytest.mark.parametrize(
    "mapping",
    [
        "multiprocessing.Pool(2).map(work, numbers)",
        "multiprocessing.get_context('spawn').Pool(2).imap(work, numbers)",
        "joblib.Parallel(2)(joblib.delayed(work)(number) for number in numbers if number != 4)",
    ],
    ids=["fork", "spawn", "loky"],
)
def test_a_run_without_the_option_can_be_resumed(caller, mapping):
    caller.forks = False  # test the launcher's imports too
    write_files(caller.directory, {"input5": "broken"})
    first = caller.run_source(RESUMED.format(mapping))
    assert "ValueError" in first.stderr
    write_files(caller.directory, {"input5": "repaired"})
    second = caller.run_source(RESUMED.format(mapping), "--resume")
    marks = [line for line in second.stdout.splitlines() if line.startswith("marks")]
    assert marks[0] in first.stdout.splitlines(), second.stderr
    assert len(marks[0].split()) == 5
    assert all(second.stdout.count(f"called {number}") == 1 for number in (0, 1, 2, 3, 5))
    assert [(caller.directory / "log").read_text().split().count(number) for number in "01235"] == [1] * 5


def test_resuming_notices_the_files_of_a_directory_that_was_replaced_and_then_changed(caller):
    source = """
        import ctypes, multiprocessing, os
        def read(_):
            return os.read(ctypes.CDLL(None).open(b"data/input", os.O_RDONLY), 3)
        print(multiprocessing.Pool(2).map(read, [0]))
        """
    write_files(caller.directory, {"data/input": "old", "data/other": "old", "new/input": "new", "new/other": "new"})
    assert caller.run_source(source, "--resume").stdout == "[b'old']\n"
    (caller.directory / "data").rename(caller.directory / ".old")
    (caller.directory / "new").rename(caller.directory / "data")
    (caller.directory / "data/other").unlink()
    assert caller.run_source(source, "--resume").stdout == "[b'new']\n"


def test_an_edited_file_that_only_a_c_library_reads_repeats_the_calls(caller):
    source = """
        import ctypes, mmap, multiprocessing, os
        def read(number):  # the kernel does not count the bytes of a mapping
            file = ctypes.CDLL(None).open(b"data/%d.xml" % number, os.O_RDONLY)
            return int(mmap.mmap(file, 0, prot=mmap.PROT_READ).read())
        print(multiprocessing.Pool(2).map(read, [1, 2]))
        """
    write_files(caller.directory, {"data/1.xml": "1", "data/2.xml": "2"})
    assert caller.run_source(source, "--resume").stdout == "[1, 2]\n"
    write_files(caller.directory, {"data/2.xml": "200"})
    assert caller.run_source(source, "--resume").stdout == "[1, 200]\n"
    assert "Reused the results of 2 of 2" in caller.run_source(source, "--resume").stderr


def test_calls_that_share_a_log_are_reused(caller):
    source = """
        import logging, multiprocessing, time
        logging.basicConfig(filename="messages")
        def work(number):
            logging.error(number), time.sleep(0.05), logging.error(number)
        multiprocessing.Pool(2).map(work, range(6), 1)
        """
    caller.run_source(source, "--resume")
    assert "Reused the results of 6 of 6" in caller.run_source(source, "--resume").stderr


def resume_without_advice(caller, source):
    messages = caller.run_source(source, "--resume").stderr
    assert messages == "Reused the results of 1 of 1 call.\n"


def test_resuming_notices_the_lost_files_that_compiled_code_has_made_without_a_write(caller):
    source = """
        import ctypes, multiprocessing
        def make(_):
            libc = ctypes.CDLL(None)
            libc.rename(b"old", b"moved"), libc.link(b"input", b"linked"), libc.symlink(b"input", b"pointer")
            return libc.close(libc.creat(b"empty", 0o644))
        print(multiprocessing.Pool(2).map(make, [0]))
        """
    write_files(caller.directory, {"old": "text", "input": "text"})
    assert caller.run_source(source, "--resume").stdout == "[0]\n"
    resume_without_advice(caller, source)
    for name in ("empty", "linked", "moved", "pointer"):
        (caller.directory / name).unlink()
    assert "because empty was missing" in caller.run_source(source, "--resume").stderr
    assert (caller.directory / "empty").exists()


UNNAMED = """
import ctypes, multiprocessing, os, pathlib, subprocess, time
def run(command):
    subprocess.run("sh", input=command.encode(), stdout=subprocess.DEVNULL, check=True)
def make():
    libc = ctypes.CDLL(None)
    time.sleep(0.05)  # the clock for files is coarse
    {}
    return os.urandom(8).hex()
with multiprocessing.Pool(2) as pool:
    pathlib.Path("before").write_text(os.urandom(8).hex())
    print(pool.apply(make))
    time.sleep(0.05)
    pathlib.Path("after").write_text(os.urandom(8).hex())
"""


def test_a_call_runs_again_if_its_command_may_have_written_outside_the_listed_directories(caller):
    write_files(caller.directory, {"project/main.py": UNNAMED.format("run('echo 1 > ../result')")})
    for _ in range(2):
        done = caller.run_swarm("--resume", "main.py", cwd="project")
        assert (caller.directory / "result").read_text() == "1\n", done.stderr
        (caller.directory / "result").unlink()


#: A statement of the call, and the file that it writes.
UNNAMED_OUTPUTS = {
    "compiled": ("libc.write(file := libc.creat(b'result', 0o644), b'1', 1); libc.close(file)", "result"),
    "pipeline": ("run('echo 1 | cat > result')", "result"),
    "background": ("run('(touch result &); until [ -e result ]; do :; done')", "result"),
    "command line": ("run('echo 1 > ../elsewhere/result')", "../elsewhere/result"),
}


@pytest.mark.parametrize(
    ("kind", "change"),
    [
        ("compiled", "overwritten"),
        ("pipeline", "overwritten"),
        ("background", "deleted"),
        ("command line", "deleted"),
        pytest.param("compiled", "deleted", marks=pytest.mark.exhaustive),
        pytest.param("pipeline", "deleted", marks=pytest.mark.exhaustive),
        pytest.param("background", "overwritten", marks=pytest.mark.exhaustive),
        pytest.param("command line", "overwritten", marks=pytest.mark.exhaustive),
    ],
)
def test_a_call_is_reused_until_its_unnamed_output_is_overwritten_or_deleted(caller, kind, change):
    effect, name = UNNAMED_OUTPUTS[kind]
    write_files(caller.directory, {"project/main.py": UNNAMED.format(effect), "elsewhere/other": ""})
    output = caller.directory / "project" / name
    caller.variables["SWARM_REUSE_UNVERIFIED"] = "1"

    def resume():
        return caller.run_swarm("--resume", "main.py", "--out=../elsewhere", cwd="project")

    first, second = resume(), resume()
    assert second.stdout == first.stdout, second.stderr
    if change == "deleted":
        output.unlink()
    else:
        output.write_text("other")
    third = resume()
    assert third.stdout not in ("", first.stdout), third.stderr
    assert output.exists()
    if change == "deleted":
        assert "result was missing" in " ".join(third.stderr.split())


def test_a_call_runs_again_if_its_command_wrote_to_a_file_that_the_program_opened(caller):
    source = """
        import multiprocessing, os, subprocess
        FILE = os.open("results", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        def save(word):
            subprocess.run(["echo", word], stdout=FILE)
        with multiprocessing.get_context("fork").Pool(2) as pool:
            pool.apply(save, ["result"])
        """
    for _ in range(2):
        done = caller.run_source(source, "--resume")
        assert (caller.directory / "results").read_text() == "result\n", done.stderr


def test_a_call_runs_again_if_the_program_deleted_its_output_while_another_call_was_running(caller):
    source = """
        import multiprocessing, os, pathlib, subprocess, time
        def make(seconds):
            time.sleep(seconds)
            subprocess.run("sh", input=b"echo result > part", stdout=subprocess.DEVNULL)
        with multiprocessing.Pool(2) as pool:
            pool.apply_async(make, [600])
            pool.apply(make, [0])
            print(pathlib.Path("part").read_text(), end="")
            os.remove("part")
        """
    for _ in range(2):
        done = caller.run_source(source, "--resume")
        assert done.stdout == "result\n", done.stderr


def test_a_deleted_output_is_noticed_although_the_listings_have_used_up_their_time(caller):
    source = """
        import multiprocessing, subprocess, sys
        def make():
            subprocess.run("sh", input=b"echo result > part", stdout=subprocess.DEVNULL)
        with multiprocessing.Pool(2) as pool:
            sys.modules["swarm.apps.programs.resuming.survey"]._FREE_FOR_OUTPUTS_S = -60  # as in a large directory
            pool.apply(make)
        """
    for _ in range(2):
        done = caller.run_source(source, "--resume")
        assert (done.returncode, (caller.directory / "part").exists()) == (0, True), done.stderr
        (caller.directory / "part").unlink()


def test_an_encoding_error_shows_only_the_values_of_a_chunk_that_shares_an_argument(caller):
    source = """
        import multiprocessing
        class Unpicklable:
            def __reduce__(self): raise TypeError
            def __repr__(self): return "value"
        def add(seen):
            seen.append(1)
            return Unpicklable()
        multiprocessing.Pool(2).map(add, [[]] * 2, 2)
        """
    assert "Error sending result: '[value, value]'" in caller.run_source(source, "--resume").stderr


def test_a_call_that_writes_nothing_does_not_depend_on_the_files_that_change_meanwhile(caller):
    source = """
        import multiprocessing, os, pathlib, select
        READER, WRITER = os.pipe()
        with multiprocessing.Pool(2) as pool:
            result = pool.apply_async(select.select, [[READER], [], []])
            pathlib.Path("progress").write_text("started")
            os.write(WRITER, b".")
            result.get()
        """
    caller.run_source(source, "--resume")
    messages = caller.run_source(source, "--resume").stderr
    assert messages.endswith("Reused the results of 1 of 1 call.\n")


EFFECTS = {
    "created": 'libc.close(libc.creat(b"out/empty", 0o644))',
    "mapped": 'mmap.mmap(libc.open(b"out/table", os.O_RDWR), 0).write(b"new")',
    "moved": 'libc.rename(b"out/table", b"table"), libc.rename(b"out/other", b"out/table")',
    "deleted": 'libc.unlink(b"out/other")',
}


@pytest.mark.parametrize(
    ("effect", "ending"),
    [
        *((effect, "killed") for effect in EFFECTS),
        ("mapped", "ended"),
        *(pytest.param(effect, "ended", marks=pytest.mark.exhaustive) for effect in ("created", "moved", "deleted")),
    ],
)
def test_resuming_repeats_calls_that_may_have_changed_shared_files_without_a_write(caller, effect, ending):
    source = f"""
        import ctypes, mmap, multiprocessing, os, pathlib, shutil
        def make():
            libc = ctypes.CDLL(None)
            {EFFECTS[effect]}
        shutil.rmtree("out", ignore_errors=True)
        os.mkdir("out")
        pathlib.Path("out/table").write_text("old")
        pathlib.Path("out/other").write_text("other")
        with multiprocessing.Pool(2) as pool:
            pool.apply(make)
            print(sorted(os.listdir("out")), pathlib.Path("out/table").read_text(), flush=True)
            {"os._exit(0)" if ending == "killed" else ""}
        """
    first, second = (caller.run_source(source, "--files", "out", "--resume") for _ in range(2))
    assert first.stdout == second.stdout, second.stderr
    assert first.stdout not in ("", "['other', 'table'] old\n")


def test_resuming_ignores_what_a_command_writes_to_shared_paths_after_the_calls(caller):
    source = """
        import multiprocessing, os
        os.system("rm -rf out; mkdir out")
        with multiprocessing.Pool(2) as pool:
            pool.apply(abs, [1])
            os.system("echo done > out/report")
        """
    caller.run_source(source, "--files", "out", "--resume")
    assert caller.run_source(source, "--files", "out", "--resume").stderr.endswith(
        "Reused the results of 1 of 1 call.\n"
    )


def test_resuming_reuses_a_call_that_reads_the_shared_output_of_its_command(caller):
    source = """
        import multiprocessing, os, pathlib, subprocess
        def copy(name):
            subprocess.run(["sort", "-o", f"out/{name}", name], check=True)
            return pathlib.Path("out", name).read_text()
        os.makedirs("out", exist_ok=True)
        print(multiprocessing.Pool(2).map(copy, ["a.txt", "b.txt"], 1))
        """
    write_files(caller.directory, {"a.txt": "a", "b.txt": "b"})
    caller.variables["SWARM_REUSE_UNVERIFIED"] = "1"
    caller.run_source(source, "--files", "out", "--resume")
    assert caller.run_source(source, "--files", "out", "--resume").stderr.endswith(
        "Reused the results of 2 of 2 calls.\n"
    )
    (caller.directory / "out/b.txt").unlink()
    assert "Reusing 1 of 2 results" in caller.run_source(source, "--files", "out", "--resume").stderr
    assert (caller.directory / "out/b.txt").read_text() == "b\n"


def test_resuming_ignores_a_temporary_file_of_a_call_that_was_killed(caller):
    source = """
        import ctypes, multiprocessing, os, select, signal
        STARTED, CREATED = os.pipe(), os.pipe()
        def work():
            os.read(STARTED[0], 1)
            if not os.path.exists("is_resumed"):
                ctypes.CDLL(None).creat(b"out/part", 0o644)
            os.write(CREATED[1], b".")
            signal.pause()
        def wait():  # looking for the file would make it an input
            select.select([CREATED[0]], [], [])
        os.makedirs("out", exist_ok=True)
        pool = multiprocessing.Pool(2)
        pool.apply_async(work)
        result = pool.apply_async(wait)
        os.write(STARTED[1], b".")
        result.get()
        os.killpg(0, 9) if os.path.exists("out/part") else pool.terminate()
        """
    assert caller.run_source(source, "--files", "out", "--resume").returncode == -signal.SIGKILL
    (caller.directory / "out/part").unlink()
    (caller.directory / "is_resumed").touch()
    assert "Reused the results of 1 of 2 calls" in caller.run_source(source, "--files", "out", "--resume").stderr


def test_resuming_says_nothing_about_the_files_that_the_program_moves_or_leaves_empty(caller):
    source = """
        import multiprocessing, os, pathlib, shutil
        os.mkdir("new")
        with multiprocessing.Pool(2) as pool, open("new/part", "w") as file:
            pathlib.Path("lock").touch()
            print(pool.map(abs, [1], 1), file=file)
        os.unlink("lock")
        shutil.rmtree("out", ignore_errors=True)
        os.rename("new", "out")
        pathlib.Path("done").touch()
        """
    write_files(caller.directory, {"data/input": "text"})
    caller.run_source(source, "--resume")
    for _ in range(2):
        (caller.directory / "data").chmod(0o700)
        (caller.directory / "done").unlink()
        resume_without_advice(caller, source)


def test_calls_that_share_a_database_can_be_resumed_several_times(caller):
    source = """
        import contextlib, multiprocessing, sqlite3
        def run(statement, *values):
            with contextlib.closing(sqlite3.connect("rows.db")) as database, database:
                return database.execute(statement, values).fetchall()
        def save(key, value):
            run("insert into rows values (?, ?)", key, value)
        run("create table if not exists rows (key, value)")
        multiprocessing.Pool(2).starmap(save, {}.items(), 1)
        print(*(key + str(value) for key, value in run("select * from rows")))
        """
    steps = [{"a": 1}, {"a": 1, "b": 1}, {"a": 1, "b": 1, "c": 1}, {"a": 1, "b": 1, "c": 2}, {"a": 1, "b": 1, "c": 1}]
    runs = [caller.run_source(source.format(values), "--resume") for values in steps]
    assert runs[3].stdout == "a1 b1 c1 c2\n"
    # The call that has replaced it may have undone its effect.
    assert runs[4].stdout == "a1 b1 c1 c2 c1\n"
    assert "rows.db may get duplicates" in runs[4].stderr


def test_resuming_compares_the_globals_that_the_forks_had(caller):
    source = """
        import multiprocessing
        SETTINGS = {{"factor": {}}}
        def scale(number):
            return number * SETTINGS["factor"]
        pool = multiprocessing.Pool(2)
        SETTINGS["factor"] = 5
        print(pool.map(scale, [1, 2]))
        """
    runs = [caller.run_source(source.format(factor), "--resume") for factor in (1, 2, 2)]
    assert [(done.stdout, "Reused" in done.stderr) for done in runs] == [
        ("[1, 2]\n", False),
        ("[2, 4]\n", False),
        ("[2, 4]\n", True),
    ]


def test_late_lambdas_and_classes_work_among_short_calls(caller):
    done = caller.run_source("""
        import multiprocessing
        def apply(function):
            return function(-1)
        pool = multiprocessing.Pool(2)
        print(sum(pool.map(apply, [abs] * 100_000)), sum(pool.map(apply, [abs] * 20_000 + [lambda n: n])))
        class Late:
            def __call__(self, number):
                return 2
        print(sum(pool.map(apply, [abs] * 20_000 + [Late()])))
        """)
    assert (done.stdout, done.stderr) == ("100000 19999\n20002\n", "")


def test_a_thread_may_use_a_pool_after_the_main_thread_has_returned(caller):
    caller.compare_source("""
        import multiprocessing, threading, time
        pool = multiprocessing.Pool(2)
        threading.Thread(target=lambda: print(pool.map(time.sleep, [0.2] * 4))).start()
        """)


def test_a_pickling_error_within_a_call_does_not_repeat_it(caller):
    caller.compare_source("""
        import joblib, pickle, threading
        def fail():
            print("called", flush=True)
            raise pickle.PicklingError("Could not pickle the task to send it to the workers.")
        try:
            joblib.Parallel(2)([joblib.delayed(fail)()])
        except pickle.PicklingError as error:
            print(error)
        # Even under python, loky warns of a leak if the program exits while this thread removes a semaphore.
        for thread in threading.enumerate():
            if thread.name == "QueueFeederThread":
                thread.join(10)
        """)


def test_a_program_may_terminate_the_processes_of_its_pools(caller):
    caller.compare_source("""
        import concurrent.futures, multiprocessing, time
        with concurrent.futures.ProcessPoolExecutor(2) as executor:
            futures = [executor.submit(time.sleep, 600) for _ in range(9)]
            concurrent.futures.wait(futures, 0.5)
            for process in list(executor._processes.values()):
                process.terminate()
        print({isinstance(future.exception(), concurrent.futures.BrokenExecutor) for future in futures})
        pool = multiprocessing.Pool(2)
        print([process.is_alive() for process in pool._pool])
        """)


def test_a_tiny_program_loads_nothing_that_only_workers_need(caller):
    done = caller.run_source("""
        import multiprocessing, sys
        multiprocessing.Pool().map(abs, range(10))
        slow = ("swarm.apps.functions.code", "swarm.wire", "swarm.apps.functions.pool.dispatcher")
        print([name for name in sys.modules if name.startswith(slow)])
        """)
    assert done.stdout == "[]\n", done.stderr


def test_large_arrays_are_mapped_as_by_loky(caller):
    caller.activate(sys.prefix)
    caller.compare_source("""
        import joblib, numpy, os
        def describe(array):
            return type(array).__name__, array.flags.writeable, float(array.sum()), os.environ["OMP_NUM_THREADS"]
        print(joblib.Parallel(2)(joblib.delayed(describe)(numpy.ones(size)) for size in (10, 10**6, 3 * 10**7)))
        """)


@pytest.mark.parametrize(
    "table", ["bytes(5_000_000) + bytes([last])", "[Row(0) for _ in range(5000)] + [Row(last)]"], ids=["bytes", "rows"]
)
def test_the_last_item_of_a_large_global_decides_whether_calls_are_reused(caller, table):
    source = f"""
        import multiprocessing, pathlib
        class Row:
            def __init__(self, value):
                self.value = value
            def __int__(self):
                return self.value
        def add(number):
            return number + int(TABLE[-1])
        last = int(pathlib.Path(".last").read_text())
        TABLE = {table}
        with multiprocessing.Pool(2) as pool:
            print(pool.map(add, [10, 20]))
    """
    for last, notice in ((1, "no recorded run"), (1, "2 of 2 calls"), (2, "TABLE is not the same")):
        (caller.directory / ".last").write_text(str(last))
        done = caller.run_source(source, "--resume")
        assert done.stdout == f"{[10 + last, 20 + last]}\n"
        assert notice in " ".join(done.stderr.split())


def test_calls_that_are_reused_in_another_order_are_not_said_to_run_again(caller):
    source = """
        import math, multiprocessing
        def double(number):
            return 2 * number
        for functions in ([double, {}], [math.ceil]):
            with multiprocessing.Pool(2) as pool:
                print(sorted(pool.apply(function, [1.5]) for function in functions))
    """
    caller.run_source(source.format("math.floor, math.ceil"), "--resume")
    done = caller.run_source(source.format("math.ceil, math.floor"), "--resume")
    assert done.stdout == "[1, 2, 3.0]\n[2]\n"
    assert "4 of 4 calls" in done.stderr
    assert "run again" not in done.stderr
