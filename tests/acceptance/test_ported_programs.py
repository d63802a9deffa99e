"""Programs that were written for ``ProcessPoolExecutor`` give the same output with ``swarm.Pool``."""

import signal
import sys
import textwrap
import zipapp

import pytest

from swarm.apps.functions.launchers import EXIT_TIMEOUT_S

pytestmark = pytest.mark.slow

STANDARD = "from concurrent.futures import ProcessPoolExecutor as Pool\n"
SWARM = "from swarm import Pool\n"


def run(caller, *arguments, code=0):
    """Run this project's Python with a local swarm in ``data``, and return its output and messages."""
    done = caller.run(sys.executable, *arguments, XDG_DATA_HOME=f"{caller.directory}/data")
    assert done.returncode == code, done.stderr
    return done.stdout, done.stderr


def compare(caller, source, *arguments, flags=()):
    outputs = []
    for header in (STANDARD, SWARM):
        (caller.directory / "main.py").write_text(header + textwrap.dedent(source))
        outputs.append(run(caller, *flags, "main.py", *arguments))
    assert outputs[1] == outputs[0]
    return outputs[1][0]


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_children_start_as_multiprocessing_starts_them(caller, method):
    source = """
        import argparse, collections, dataclasses, math, multiprocessing, multiprocessing.util, os, sys, warnings

        parser = argparse.ArgumentParser()
        parser.add_argument("method")
        parser.add_argument("--scale", type=int, default=1)
        ARGS = parser.parse_args()
        SETTING = "imported"
        Point = collections.namedtuple("Point", "x y")

        @dataclasses.dataclass(frozen=True)
        class Box:
            corner: Point

        class Ruler:
            def __init__(self, unit):
                self.unit = unit

            def measure(self, length):
                return f"{length} {self.unit}"

        def start(shared):
            global counter
            counter = shared
            multiprocessing.util.Finalize(None, print, ["child exits"], {"flush": True}, exitpriority=1)

        def scale(box):
            with counter.get_lock():
                counter.value += 1
            print("scaling", box)
            return Point(*(ARGS.scale * side for side in box.corner)), SETTING, __debug__, sys.flags.utf8_mode

        if __name__ == "__main__":
            SETTING = "changed under the guard"
            context = multiprocessing.get_context(ARGS.method)
            count = context.Value("i", 0)
            with Pool(1, context, start, (count,)) as pool:
                results = list(pool.map(scale, [Box(Point(1, 2)), Box(Point(3, 4))]))
                results += [pool.submit(pow, 2, 70).result(), *pool.map(math.sqrt, [4]), *pool.map(str.upper, "a")]
                results += pool.map(Ruler("m").measure, [5])
            print(results, count.value)
    """
    output = compare(caller, source, method, "--scale", "10", flags=["-O", "-X", "utf8"])
    assert "Point(x=30, y=40)" in output
    assert output.index("scaling") < output.index("child exits") < output.index("Point(x=30")


def test_exceptions_and_cancellation_behave_alike(caller):
    source = """
        import json, logging, os, pickle, subprocess, time
        from concurrent.futures.process import BrokenProcessPool

        class BadOrder(ValueError):
            def __init__(self, number):
                super().__init__(number)
                self.message = f"order {number}"

            def __str__(self):
                return "bad " + self.message

        def fail(how):
            if how == "own":
                raise BadOrder(7)
            if how == "large":
                raise BadOrder("x" * 100_000)
            if how == "group":
                raise ExceptionGroup("both (a)", [KeyError("k"), BadOrder(1)])
            return {"file": lambda: open("/missing/input.csv"), "json": lambda: json.loads("{"),
                    "text": lambda: b"\\xff".decode(), "run": lambda: subprocess.check_call("false")}[how]()

        def wait_for(path):
            while not os.path.exists(path):
                time.sleep(0.01)
            os.remove(path)
            return "finished"

        if __name__ == "__main__":
            logging.basicConfig(level=logging.INFO)
            with Pool(max_workers=2) as pool:
                for how, kind, names in [
                    ("own", BadOrder, "args message"), ("large", BadOrder, "args message"),
                    ("file", FileNotFoundError, "args errno filename"),
                    ("json", json.JSONDecodeError, "pos msg"), ("text", UnicodeError, "reason start"),
                    ("run", subprocess.CalledProcessError, "returncode cmd"), ("group", ExceptionGroup, "exceptions"),
                ]:
                    try:
                        pool.submit(fail, how).result()
                    except kind as error:
                        print(type(error).__name__, error, [getattr(error, name) for name in names.split()])
                        print(pickle.loads(pickle.dumps(error)))
            with Pool(1) as pool:
                first = pool.submit(wait_for, "gate")
                while not first.running():
                    time.sleep(0.01)
                last = [pool.submit(abs, number) for number in range(9)][-1]
                print(first.cancel(), last.cancel())
                open("gate", "w").close()
                pool.shutdown(cancel_futures=True)
                print(first.result())
            with Pool(1) as pool:
                print(isinstance(pool.submit(os._exit, 3).exception(), BrokenProcessPool))
    """
    assert "BadOrder bad order 7 [(7,), 'order 7']" in compare(caller, source)


def test_one_process_runs_calls_in_order_and_exits_cleanly(caller):
    source = """
        def step(number, padding):
            print(number)

        def open_log():
            global log
            log = open("log", "a")

        def write(line):
            log.write(line)

        if __name__ == "__main__":
            with Pool(1) as pool:
                list(pool.map(step, range(1000), ["x" * 20_000 * (number % 100 == 7) for number in range(1000)]))
            open("log", "w").close()
            with Pool(1, initializer=open_log, max_tasks_per_child=2) as pool:
                for line in "abc":
                    pool.submit(write, line).result()
            print(open("log").read())
    """
    assert compare(caller, source).endswith("998\n999\nabc\n")


def test_processes_have_their_own_numbers_and_finish_their_threads(caller):
    source = f"""
        import multiprocessing, sys, threading

        def start(shared):
            global barrier
            barrier = shared

        def identify(_):
            barrier.wait()
            return multiprocessing.current_process()._identity, multiprocessing.current_process().name

        def print_later(delay_s):
            threading.Timer(delay_s, print, ["thread finished"]).start()

        if __name__ == "__main__":
            for method in ("fork", "spawn", "fork"):
                context = multiprocessing.get_context(method)
                with Pool(2, context, start, [context.Barrier(2)]) as pool:
                    print(sorted(pool.map(identify, range(2))), flush=True)
            with Pool(2) as pool:
                pool.submit(print_later, {EXIT_TIMEOUT_S + 1} if "swarm" in sys.modules else 0)
            print("closed")
    """
    assert compare(caller, source).endswith("((6,), 'ForkProcess-6')]\nthread finished\nclosed\n")


def test_interrupt_ends_the_wait_for_a_thread(caller):
    (caller.directory / "main.py").write_text(
        textwrap.dedent("""
        import os, signal, threading, swarm

        def linger(program):
            threading.main_thread().join()
            os.kill(program, signal.SIGINT)
            threading.Event().wait()

        def work(program):
            threading.Thread(target=linger, args=[program]).start()

        if __name__ == "__main__":
            with swarm.Pool(1) as pool:
                pool.submit(work, os.getpid())
        """)
    )
    run(caller, "main.py", code=-signal.SIGINT)


def test_interrupted_call_runs_its_finally_block(caller):
    (caller.directory / "main.py").write_text(
        textwrap.dedent("""
        import os, signal, time, swarm

        def work(program):
            try:
                os.kill(program, signal.SIGINT)
                time.sleep(1000)
            finally:
                print("cleaned up")

        if __name__ == "__main__":
            with swarm.Pool() as pool:
                pool.submit(work, os.getpid()).result()
        """)
    )
    assert run(caller, "main.py", code=-signal.SIGINT)[0] == "cleaned up\n"


TASK_PROGRAM = """
import os, subprocess, sys
import swarm

pool = swarm.Pool()

@swarm.task
def describe():
    return [sys.argv[1:], __debug__, os.environ.get("PYTHONPATH")]

def main():
    with pool:
        assert pool.submit(describe).result() == describe()
    print("same")

if __name__ == "__main__":
    main()
"""


@pytest.mark.parametrize("form", ["no suffix", "dependency", "directory", "zipapp", "module", "profiler", "spawned"])
def test_task_function_runs_however_its_program_starts(caller, form):
    folder = caller.directory / "run 12:31" / "app"
    folder.mkdir(parents=True)
    for name in ("wordcount", "noise.py", "__main__.py"):
        (folder / name).write_text(TASK_PROGRAM)
    (caller.directory / "words.py").write_text(TASK_PROGRAM)
    zipapp.create_archive(folder, caller.directory / "app.pyz")
    spawn = "import multiprocessing as m; p = m.get_context('spawn').Process(target=main); p.start(); p.join()"
    (caller.directory / "spawned.py").write_text(TASK_PROGRAM.replace("    main()", "    " + spawn))
    command = {
        "no suffix": [folder / "wordcount"],
        "dependency": [folder / "noise.py"],
        "directory": [folder],
        "zipapp": ["app.pyz"],
        "module": ["-m", "words"],
        "profiler": ["-m", "cProfile", "-o", "profile", "words.py"],
        "spawned": ["spawned.py"],
    }[form]
    assert run(caller, "-O" if form == "module" else "-B", *command, "--scale", "10") == ("same\n", "")


def test_task_function_gets_a_new_interpreter_and_the_whole_traceback(caller):
    (caller.directory / "settings.py").write_text(
        "READY = False\ndef setup(value):\n    global READY\n    READY = value\n"
    )
    (caller.directory / "tasks.py").write_text(
        textwrap.dedent("""
        import os, sys, swarm, settings
        assert settings.READY

        @swarm.task
        def load():
            print(settings.READY, sys.argv[1:], __debug__, os.environ.get("PYTHONPATH") == sys.argv[1] or None)
            try:
                open(os.path.abspath("input.csv"))
            except OSError as error:
                raise RuntimeError("could not load the run") from error
        """)
    )
    (caller.directory / "main.py").write_text(
        textwrap.dedent("""
        import swarm, settings
        settings.setup("caller")
        import tasks
        print("runs once", flush=True)
        with swarm.Pool(initializer=settings.setup, initargs=["child"]) as pool:
            pool.submit(tasks.load).result()
        """)
    )
    output, errors = run(caller, "-O", "main.py", "--scale", code=1)
    assert output == "runs once\nchild ['--scale'] False None\n"
    assert f"FileNotFoundError: [Errno 2] No such file or directory: '{caller.directory}/input.csv'" in errors
    assert "direct cause" in errors
    assert "TaskError: tasks.load() raised RuntimeError: could not load the run" in errors
    assert 'raise RuntimeError("could not load the run") from error' in errors


def test_pools_share_a_worker_and_reconnect_after_a_fork(caller):
    (caller.directory / "main.py").write_text(
        textwrap.dedent("""
        import asyncio, os, pathlib, sys, swarm

        def save(text):
            pathlib.Path("out.txt").write_text(text)
            return swarm.File("out.txt")

        async def start_in_loop(pool):
            future = asyncio.get_running_loop().run_in_executor(pool, abs, -1)
            has_started = pathlib.Path("data/task-swarm/local/root/ledger.sqlite").exists()
            return has_started, await future

        def list_workers():
            return sorted(path.name for path in pathlib.Path("data/task-swarm/local").glob("worker-*.log"))

        if __name__ == "__main__":
            with swarm.Pool() as pool:
                print(asyncio.run(start_in_loop(pool)))
            started = os.stat("data/task-swarm/local/worker-1.log").st_mtime_ns
            with swarm.Pool() as pool:
                file = pool.submit(save, "text").result()
                print(list_workers(), started == os.stat("data/task-swarm/local/worker-1.log").st_mtime_ns, flush=True)
                if os.fork() == 0:
                    print(list(pool.map(abs, [-2], progress=True)))
                    sys.exit()
                print(os.wait()[1], pool.submit(abs, -3).result())
            print(file.save("copy.txt").read_text())
        """)
    )
    output, errors = run(caller, "-Wignore:This process", "main.py")  # Python warns of a fork beside threads
    assert output.splitlines() == ["(False, 1)", "['worker-1.log'] True", "[2]", "0 3", "text"]
    assert errors.startswith("abs ")
    assert " 1/1 " in errors
