"""Under ``swarm python``, other libraries' pools keep their rules, and work that no pool does is named early."""

import sys
from pathlib import Path

import pytest

from harness.caller import Caller
from harness.package_index import write_files

pytestmark = pytest.mark.slow

BIN = Path(sys.executable).parent
#: With a root that never answers, the own lane runs all calls.
LOGIN = {"SWARM_URL": "http://127.0.0.1:9", "SWARM_KEY": "none"}
NO_POOL = "used no pool"
NEEDS_DILL = pytest.mark.skipif(sys.version_info >= (3, 15), reason="dill cannot pickle its functions yet")
MULTIPROCESS = """
    import multiprocess, time

    class Model:
        scale = 1

    OFFSET = 0
    with multiprocess.Pool(2) as pool:
        OFFSET = 100
        for Model.scale in (2, 3):
            print(pool.map(lambda model: model.scale + OFFSET, [Model()] * 3))
        print(pool.apply(lambda n: lambda: n, [4])(), sum(pool.imap(lambda n: n, range(500))))
        try:
            pool.apply_async(time.sleep, [60]).get(0)
        except multiprocess.TimeoutError:
            print(isinstance(pool, multiprocess.pool.Pool))
    print(type(pool).__module__)
"""
LOKY = """
    import os, sys, time
    from joblib.externals import loky

    executor = loky.get_reusable_executor(2, env={"UNIT": "m"})
    for SCALE in (2, 3):
        print(*executor.map(lambda n: n * SCALE, [1, 2]), executor.submit(lambda: os.environ["UNIT"] * SCALE).result())
    print(type(executor.submit(os._exit, 1).exception()).__name__)
    executor = loky.get_reusable_executor(2, env={"UNIT": "m"})
    last = [executor.submit(time.sleep, 0.02) for _ in range(20)][-1]
    executor.shutdown(wait=False)
    print(last.result())
    print(type(last).__module__.partition(".")[0])
"""


@pytest.fixture
def run(tmp_path, shared_cache):
    def run(source, *options):
        done = caller.run_source(source, *options)
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines(), " ".join(done.stderr.split())

    with Caller(tmp_path, {"HOME": str(tmp_path), "PATH": str(BIN), "XDG_CACHE_HOME": shared_cache, **LOGIN}) as caller:
        caller.forks = True
        yield run


@pytest.mark.parametrize(
    ("source", "library"),
    [pytest.param(MULTIPROCESS, "multiprocess", marks=NEEDS_DILL, id="dill"), pytest.param(LOKY, "joblib", id="loky")],
)
def test_a_pool_is_replaced_and_keeps_its_rules(run, source, library):
    (*expected, module), messages = run(source, "--local")
    assert module.startswith(library)
    assert NO_POOL not in messages
    (*found, module), messages = run(source, "--with-local")
    assert (found, module.startswith("swarm")) == (expected, True)
    assert "because" not in messages


def test_workers_are_sought_for_calls_that_outlast_the_script(run):
    source = """
        import concurrent.futures, os, time

        def wait_for_message():
            while not os.path.getsize("messages"):
                time.sleep(0.05)

        os.dup2(os.open("messages", os.O_WRONLY | os.O_CREAT), 2)
        executor = concurrent.futures.ProcessPoolExecutor(2)
        for _ in range(12):
            future = executor.submit(wait_for_message)
        future.add_done_callback(lambda _: print(open("messages").read()))
    """
    output, _ = run(source, "--with-local")
    assert output[0] == "Calls run on this machine until the root answers:"


def test_a_pool_with_other_rules_stays_and_says_why(run):
    source = """
        import dill, multiprocess
        from joblib.externals import loky

        dill.settings["recurse"] = True
        multiprocess.Pool(1).terminate()
        loky.ProcessPoolExecutor(1, initializer=print)
    """
    _, messages = run(source, "--with-local")
    assert "dill's setting recurse" in messages
    assert "it has an initializer" in messages


@pytest.mark.parametrize(
    ("start", "kind"),
    [
        ("multiprocessing.Process(target=int).start()", "Process objects"),
        ("concurrent.futures.ThreadPoolExecutor().submit(int)", "threads"),
    ],
)
def test_threads_and_processes_are_named_once_when_they_start(run, start, kind):
    source = f"""
        import concurrent.futures, multiprocessing, sys
        if __name__ == "__main__":
            for _ in range(3):
                {start}
            print("started", file=sys.stderr)
    """
    _, messages = run(source)
    assert messages.startswith(f"The program's {kind} run on this machine.")
    assert (messages.count("this machine"), messages.endswith("started")) == (1, True)


@pytest.mark.parametrize(
    "source",
    [
        "for _ in 'ab': threading.Thread().start()\nmultiprocessing.Pool(1).terminate()",
        "threading.Thread().start(); tqdm.tqdm().close(); multiprocessing.Manager(); multiprocessing.Manager()",
    ],
)
def test_helpers_of_a_program_or_of_a_library_are_not_named(run, source):
    _, messages = run(
        f"import multiprocessing, threading, tqdm\nmultiprocessing.set_start_method('fork')\n{source}", "--with-local"
    )
    assert "The program's" not in messages


def test_the_start_of_a_kernel_is_named(run, tmp_path):
    write_files(tmp_path / "jupyter_client", {"__init__.py": "", "launcher.py": "def launch_kernel(cmd): print(cmd)"})
    output, messages = run("from jupyter_client.launcher import launch_kernel; launch_kernel('a')")
    assert output == ["a"]
    assert "its kernel is another process" in messages
    assert NO_POOL not in messages
