"""``swarm hosts``, and what only added hosts get."""

import json
import re

import pytest

from harness.caller import SWARM
from harness.lab_hosts import open_lab
from harness.lab_hosts.caller import add_host

#: Loading a result prints a line. Without pickle, a worker cannot return it.
PROGRAM = """
import concurrent.futures, os, subprocess

del os.environ["REMOVED"]

class Loud:
    def __reduce__(self):
        return print, ("unpickled",)

def look():
    names = ["SCALE", "REMOVED", "API_TOKEN", "SWARM_RESULT_KEY"]
    return subprocess.run(["printenv", *names], capture_output=True, text=True).stdout.split()

with concurrent.futures.ProcessPoolExecutor() as pool:
    print(pool.submit(look).result())
    print(type(pool.submit(Loud).exception()).__name__)
"""


@pytest.mark.netns
@pytest.mark.sandbox
@pytest.mark.sshd
def test_a_host_gets_variables_and_returns_pickles_until_it_is_removed(caller, host_project, tmp_path):
    with open_lab(tmp_path / "lab") as lab:
        host = lab.add_host("lab1", has_python=True, has_bubblewrap=True, cores=1)
        caller.variables["PATH"] = f"{SWARM.parent}:{lab.variables['PATH']}"
        caller.variables |= {"SCALE": "2", "REMOVED": "1", "API_TOKEN": "k3Jx9QmZ7vTb2LwP"}
        arguments = ("--resume", "--on", "user@lab1", "--no-local", "main.py")

        add_host(caller, "lab1")
        first = caller.run_swarm(*arguments, files={"main.py": PROGRAM})
        assert first.stdout.split() == ["['2']", "unpickled", "NoneType"], first.stderr

        caller.variables["SCALE"] = "3"
        changed = caller.run_swarm(*arguments)
        assert changed.stdout.split() == ["['3']", "unpickled", "NoneType"], changed.stderr
        assert "the variable SCALE has changed" in changed.stderr

        unchanged = caller.run_swarm(*arguments)
        assert unchanged.stdout == changed.stdout
        assert "Reused the results of 2 of 2 calls" in unchanged.stderr

        listing = caller.run(SWARM, "hosts", "list").stdout
        assert re.search(r"lab1 +1 +sandbox +[\d.]+ MB in /home/user/.cache/task-swarm/hosts", listing), listing
        assert "/var/tmp/task-swarm-workers-" in listing

        removal = caller.run(SWARM, "hosts", "remove", "lab1")
        assert (removal.returncode, removal.stderr) == (0, "")
        assert not host.run("find", "/home/user", "/tmp", "/var/tmp", "-type", "f").stdout

        removed = caller.run_swarm("--accept-gaps", *arguments)
        assert removed.stdout.split() == ["[]", "UnsupportedValue"], removed.stderr
        assert "their host is no longer trusted" in removed.stderr


@pytest.mark.slow
def test_only_the_added_host_of_a_run_has_the_label_of_added_hosts(caller, host_project, tmp_path):
    program = """
        import json, swarm, time
        from swarm.client import Client
        from swarm.apps.programs.hosts.client import HUBS

        places = ["env SWARM_PROCESSES=1", "env SWARM_PROCESSES=2"]
        with swarm.ProcessPoolExecutor(on=places, with_local=False) as pool:
            pool.submit(abs, -1).result()
            (hub,) = HUBS.values()
            login = hub.log_in(None, "pool")
            with Client(login["SWARM_URL"], login["SWARM_KEY"]) as client:
                while sorted((every := client.kind_support("fn.code")).cores) != [1, 2]:
                    time.sleep(0.1)
                added = client.kind_support("fn.code", labels=[hub.added_label])
            answers = [(one in added.instances, hub.is_added(one.partition("/")[0])) for one in every.instances]
            print(json.dumps([added.cores, sorted(answers)]))
    """
    caller.variables["TMPDIR"] = str(tmp_path)
    add_host(caller, "env SWARM_PROCESSES=1")

    done = caller.run("python", "main.py", files={"main.py": program})

    assert json.loads(done.stdout or "0") == [[1], [[False, False], [True, True]]], done.stderr
