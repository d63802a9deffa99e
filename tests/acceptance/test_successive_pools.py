"""A program's pools take over the sandboxes of its earlier pools, and still start afresh."""

import json
import os
import shutil
import textwrap

import psutil
import pytest

from harness.caller import PROGRAMS, SWARM
from harness.package_index import list_files, write_files
from harness.scene import until
from swarm.apps.functions.child import NICENESS
from swarm.apps.functions.worker.process import MAX_PROCESSES

PREAMBLE = """
import json, multiprocessing, os, sys

def name_sandbox():
    return os.readlink("/proc/self/ns/pid") + open("/proc/1/stat").read().split()[21]

def run_alone(function, *args):
    with multiprocessing.Pool(1) as pool:
        return pool.apply(function, args)
"""


def run(caller, source, *options, **variables):
    """Run a program on workers, and return the JSON that it prints."""
    done = caller.run_swarm(
        "--no-local", "--accept-gaps", *options, "-c", PREAMBLE + textwrap.dedent(source), **variables
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_a_new_pool_sees_nothing_of_an_earlier_one_in_the_same_sandbox(caller, lab):
    for program in PROGRAMS.glob("*.py"):
        shutil.copy(program, caller.directory)
    done = caller.run_swarm("--no-local", "--accept-gaps", "successive.py")
    pools = list(map(json.loads, done.stdout.splitlines()))
    assert len({found.pop("sandbox") for found in pools}) == 1, done.stderr
    fresh = {"library": False, "directory": "caller", "threads": [], "sleeps": 0, "files": [], "signals": []}
    assert pools == [{"calls": [n], "level": n, "variables": [f"POOL_{n}"], **fresh} for n in (1, 2, 3)]


def test_open_pools_keep_their_own_processes(caller, lab):
    source = """
    CALLS = []
    def count():
        CALLS.append(None)
        return len(CALLS)
    with multiprocessing.Pool(1) as first, multiprocessing.Pool(1) as second:
        print([pool.apply(count) for pool in (first, second, first, second)])
    """
    assert run(caller, source) == [1, 1, 2, 2]


def test_runs_of_a_program_share_no_sandbox_and_leave_none(caller, lab):
    source = "print(json.dumps([run_alone(name_sandbox) for _ in range(2)]))"
    first, second = (run(caller, source, PYTHONHASHSEED="1") for _ in range(2))
    assert first[0] == first[1] != second[0] == second[1]
    worker = psutil.Process(lab.worker.process.pid)
    assert worker.children()
    until(lambda: not worker.children(), "the sandboxes to end")


def test_requesters_share_no_sandbox_even_with_the_same_key(caller, lab):
    source = """
    def run_as(key):
        os.environ["SWARM_KEY"] = key
        return run_alone(name_sandbox)
    print(json.dumps([run_as(key) for key in sys.stdin.read().split()]))
    """
    # Bob is last, because a sandbox waits only a few seconds for its next pool, and his may take longer to start.
    keys = [lab.keys[name] for name in ("alice", "alice", "bob")]
    process = caller.start(SWARM, "python", "--no-local", "--accept-gaps", "-c", PREAMBLE + textwrap.dedent(source))
    output, errors = process.communicate(" ".join(keys))
    alice, alice_again, bob = json.loads(output or pytest.fail(errors))
    assert alice == alice_again != bob
    jobs = [next(iter(lab.connect(name).jobs())) for name in ("alice", "bob")]
    tasks = [next(iter(lab.connect(job.owner).tasks(job=job.id))) for job in jobs]
    assert tasks[0].spec["code"] == tasks[1].spec["code"]


def test_a_sandbox_that_cannot_be_restored_is_replaced(caller, lab):
    """A daemon thread makes each change after its call, which would undo changes to shared files."""
    write_files(caller.directory, {"data/input.txt": "original"})
    pipe = lab.granted / os.urandom(8).hex()
    os.mkfifo(pipe)
    source = f"""
    import select, threading
    CHANGES = dict(
        written=lambda: open("data/input.txt", "w").write("changed"),
        removed=lambda: os.remove("data/input.txt"),
        mode=lambda: os.chmod("data", 0o700),
        temporary=lambda: os.rmdir(os.environ["TMPDIR"]),
        memory=lambda: __import__("ctypes").CDLL(None).shmget(7, 4096, 0o1600),
    )
    def change(name):
        with open("{pipe}", "rb"):
            CHANGES[name]()
    def soil(name):
        threading.Thread(target=change, args=[name], daemon=True).start()
        return name_sandbox()
    def read():
        return name_sandbox(), open("data/input.txt").read()
    def try_change(name):
        with multiprocessing.Pool(1) as pool:
            pool.apply(read)
            soiled = pool.apply(soil, [name])
            with open("{pipe}", "wb") as writer:
                closing = select.poll()
                closing.register(writer, select.POLLERR)
                closing.poll()
        return name, soiled, *run_alone(read)
    print(json.dumps(list(map(try_change, CHANGES))))
    """
    outcomes = run(caller, source, "--read", "data")
    assert len(outcomes) == 5
    for name, soiled, later, content in outcomes:
        assert soiled != later, name
        assert content == "original", name


def test_a_later_pool_has_the_limits_of_a_sandbox(caller, lab):
    source = """
    import resource
    def read_limits():
        session = open("/proc/self/autogroup").read().split()[-1:] if os.path.exists("/proc/self/autogroup") else []
        return os.nice(0), resource.getrlimit(resource.RLIMIT_NPROC)[1], session
    def wait_for_limits():
        while read_limits()[2] not in ([], ["10"]):  # Linux accepts only ten such changes a second
            pass
        return read_limits()[:2]
    print(json.dumps([run_alone(wait_for_limits) for _ in range(2)]))
    """
    assert run(caller, source) == [[NICENESS, MAX_PROCESSES]] * 2


def test_a_crash_in_a_later_pool_is_described(caller, lab):
    source = """
    def crash(number):
        return os.kill(os.getpid(), number) if number else os._exit(7)
    def describe(number):
        run_alone(abs, 1)
        try:
            run_alone(crash, number)
        except Exception as error:
            return str(error)
    print(json.dumps([describe(0), describe(15)]))
    """
    exited, killed = run(caller, source)
    assert "exited with code 7" in exited
    assert "was killed by SIGTERM" in killed


def test_known_packages_stay_imported_without_their_state(caller, lab):
    source = """
import os
IMPORTED_BY = os.getpid()
MODE = os.environ.get("MODE")
calls = []
"""
    site = caller.create_environment()
    for name in ("scipy", "other"):
        lab.index.add(name, "1.0", source)
        write_files(site, list_files(name, "1.0", source))
    source = """
    import other, scipy
    def inspect():
        scipy.calls.append(None)
        return [one.IMPORTED_BY != os.getpid() for one in (scipy, other)], len(scipy.calls), scipy.MODE
    found = []
    for os.environ["MODE"] in ("fast", "fast", "fast", "exact"):
        found.append(run_alone(inspect))
    print(json.dumps(found))
    """
    cold, warm = [False, False], [True, False]
    assert run(caller, source) == [[cold, 1, "fast"], [warm, 1, "fast"], [warm, 1, "fast"], [cold, 1, "exact"]]


def test_a_renewed_bundle_gives_an_open_pool_new_processes(caller, lab):
    source = """
    import gc
    CALLS = []
    def count():
        CALLS.append(None)
        return len(CALLS)
    with multiprocessing.Pool(1) as pool:
        counts = [pool.apply(count), pool.apply(count)]
        next(one for one in gc.get_objects() if type(one).__name__ == "Bundle").renew()
        print([*counts, pool.apply(count), pool.apply(count)])
    """
    assert run(caller, source) == [1, 2, 1, 2]


def test_a_pool_connects_again_after_one_that_was_stopped(caller, lab):
    source = """
    import time
    with multiprocessing.Pool(1) as pool:
        pool.apply(abs, [1])
        pool.apply_async(time.sleep, [600])
    print([run_alone(abs, -2), run_alone(abs, -3)])
    """
    with caller.record_jobs() as jobs:
        assert run(caller, source) == [2, 3]
    assert [caller.client.job(job).done for job in jobs] == [True] * 3
