"""Gaps on a host that is not isolated. ``scripts/checks/gaps`` has real libraries, and a host of another user."""

import sys

import pytest

pytestmark = pytest.mark.slow

#: The variable looks secret, so the host does not get it.
HOST = "env -u SORT_KEY -C / SWARM_PROCESSES=1"
PROGRAM = """
import multiprocessing, os, sys, time

def log(command, number):
    time.sleep(0.1)
    os.system(command.format(number))

def probe(number):
    log("command -v absent-everywhere; echo {} >> probed", number)

def sort(number):
    log("echo {} $SORT_KEY >> sorted", number)

pools = sys.modules["swarm.apps.programs.counts"].POOLS
with multiprocessing.Pool(2) as pool:
"""
#: It runs a command that may not use ptrace, as in some containers.
CONFINE = """
import os, struct, sys
from swarm.apps.functions.supervisor.system_calls import FILTERED
from swarm.apps.functions.supervisor.tracing import install_filter
(ptrace,) = (call.number for call in FILTERED if call.name == "ptrace")
code = [(0x20, 0, 0, 0), (0x15, 0, 1, ptrace), (6, 0, 0, 0x50001), (6, 0, 0, 0x7FFF0000)]
install_filter(b"".join(struct.pack("HBBI", *one) for one in code))
os.execvp(sys.argv[1], sys.argv[1:])
"""


@pytest.fixture(autouse=True)
def _sort_key(caller, host_project):
    caller.variables["SORT_KEY"] = "name"


def test_a_stopped_call_has_its_effect_once_wherever_it_then_runs(caller):
    source = f"""{PROGRAM}
    for function, outcome in ((probe, pools.applied), (sort, pools.staying)):
        count = 0
        while not outcome:
            pool.map(function, range(count, count := count + 50))
        print(count)
"""
    done = caller.run_swarm("--on", HOST, "main.py", files={"main.py": source})

    for name, line, count in zip(("probed", "sorted"), ("{}", "{} name"), done.stdout.split(), strict=True):
        assert sorted((caller.directory / name).read_text().splitlines()) == sorted(map(line.format, range(int(count))))
    assert "SORT_KEY" in done.stderr
    assert "probe() runs on this machine" not in done.stderr


def test_a_call_that_cannot_move_fails_before_its_effect(caller):
    source = f"{PROGRAM}    pool.apply(probe, [0]), print(pool.apply(os.getenv, ['PWD'])), pool.map(sort, [1, 2])"

    done = caller.run_swarm("--on", HOST, "--no-local", "main.py", files={"main.py": source})

    assert (done.returncode, done.stdout) == (1, f"{caller.directory}\n")
    assert done.stderr.count("sort() needs --env SORT_KEY") == 1
    assert (caller.directory / "probed").read_text() == "0\n"
    assert not (caller.directory / "sorted").exists()


def test_a_gap_after_a_lasting_effect_fails_its_call(caller):
    source = """
        import multiprocessing, os, time
        from swarm.errors import GapError

        def sort(parent):
            if os.getppid() == parent:
                time.sleep(0.3)
                return "here"
            os.system("echo once >> effects")
            return os.popen("echo $SORT_KEY").read()

        with multiprocessing.Pool(2) as pool:
            try:
                while True:
                    assert set(pool.map(sort, [os.getpid()] * 4, 1)) == {"here"}
            except GapError:
                print("failed")
    """

    done = caller.run_swarm("--on", HOST, "main.py", files={"main.py": source})

    assert (done.returncode, done.stdout) == (0, "failed\n"), done.stderr
    assert done.stderr.count("sort() needs --env SORT_KEY") == 1


def test_a_host_that_forbids_the_supervisor_works_and_says_so_once(caller):
    files = {"main.py": f"{PROGRAM}    pool.map(probe, [1, 1])", "confine.py": CONFINE}

    done = caller.run_swarm(
        "--on", f"{HOST} {sys.executable} {caller.directory}/confine.py", "--no-local", "main.py", files=files
    )

    assert (caller.directory / "probed").read_text() == "1\n1\n", done.stderr
    assert done.stderr.count("A worker cannot see") == 1
