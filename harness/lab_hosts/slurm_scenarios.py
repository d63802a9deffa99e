"""The scenarios of everyday work on a Slurm cluster."""

from __future__ import annotations

import os
import re
import signal
import sys
import time
from pathlib import Path

from harness.caller import Caller
from harness.lab_hosts.caller import (
    create_caller,
    list_shared,
    open_caller,
    wait_until_clean,
)
from harness.lab_hosts.cluster import Cluster
from harness.lab_hosts.lab import Lab
from harness.scene import PROJECT, until

_PATH = f"{Path(sys.executable).parent}:/usr/bin:/bin"


def check_many_jobs(lab: Lab, directory: Path) -> dict[str, float]:
    """24 jobs are submitted through a jump host, at a round trip of 200 ms."""
    caller = create_caller(directory, lab.variables)
    cluster = lab.add_cluster(nodes=1, cores=1, sees=list_shared(caller))
    lab.set_round_trip(0.2)
    started_at = time.monotonic()
    with caller.watch("--on", "24*ssh login srun -c1", "--no-local", "sleep.py", "1000", "1") as terminal:
        until(lambda: time.sleep(1) or len(cluster.list_jobs()) == 24, "all jobs")
        took_s = time.monotonic() - started_at
        assert not re.search(": (failed|lost)", terminal.output)
    wait_until_clean(lab)
    until(lambda: not cluster.list_jobs(), "no batch job")
    return {"s until all were submitted": took_s}


_LOGGED = """
import multiprocessing, os, time

def work(number):
    with open("starts", "a") as file:
        print(number, file=file)
    while not os.path.exists("go"):
        time.sleep(0.5)
    return number

with multiprocessing.Pool() as pool:
    print(pool.map(work, range(4), 1))
"""


def check_signals(lab: Lab, directory: Path) -> dict[str, float]:
    """On a login node, a program under nohup is suspended for 70 s, continues, and then loses its terminal."""
    caller = create_caller(directory, lab.variables)
    cluster = lab.add_cluster(sees=list_shared(caller))
    (caller.directory / "job.py").write_text(_LOGGED)
    (caller.directory / "key").write_text((lab.directory / "key").read_text())
    (caller.directory / "key").chmod(0o600)
    starts = caller.directory / "starts"
    log = caller.directory / "log"
    starts.touch()
    ssh = "ssh -i key -oStrictHostKeyChecking=no node2 env SWARM_PROCESSES=1"
    with caller.open_terminal("ssh", "login") as terminal:
        terminal.type(f"cd {caller.directory}; PATH={_PATH}\n")
        terminal.type(f"nohup swarm python --on 'srun -c1' --on '{ssh}' job.py >log 2>&1\n")
        until(lambda: len(starts.read_text().split()) == 2, "a call on each host")
        terminal.type("\x1a")
        until(lambda: "Stopped" in terminal.output, "the suspension")
        time.sleep(70)
        terminal.type("bg\n")
        time.sleep(3)
    time.sleep(5)
    (caller.directory / "go").touch()
    wait_until_clean(lab)
    assert "[0, 1, 2, 3]" in log.read_text(), log.read_text()
    assert sorted(starts.read_text().split()) == list("0123"), log.read_text()
    assert len(cluster.list_jobs(include_ended=True)) == 1

    with caller.open_terminal("ssh", "login") as terminal:
        terminal.type(f"cd {caller.directory}; PATH={_PATH}\n")
        terminal.type("nohup swarm python --on node1 sleep.py 4 8 >log 2>&1 & wait $!; echo status $?\n")
        until(lambda: re.search(r"status \d", terminal.output), "the end")
        assert "status 0" in terminal.output
        assert re.search(r"(?s)node1: failed: ssh has a question.*authenticity.*ssh-agent", log.read_text())

        terminal.type("swarm python --on 'srun --begin=now+1hour' sleep.py 1 1\n")
        until(cluster.list_jobs, "a queued job")
        program = next(pid for pid, line in cluster.login.list_processes() if line.endswith("sleep.py 1 1"))
        os.killpg(os.getpgid(program), signal.SIGKILL)
        until(lambda: not cluster.list_jobs(), "no batch job")
    wait_until_clean(lab)
    return {}


_NOTEBOOK = """
from swarm.multiprocessing import Pool
seen = []

def remember(number):
    seen.append(number)
    return len(seen)

with Pool(on="ssh login srun -c1 -J closed", with_local=False) as closed:
    closed.map(abs, [-1])
plain = Pool(on="ssh login srun -c1 -J plain", with_local=False)
stateful = Pool(on="ssh login srun -c1 -J stateful", with_local=False)
print("first", stateful.map(remember, [1]), plain.map(abs, [-1]))
input()
print("second", stateful.map(remember, [2]), plain.map(abs, [-2]))
"""


def check_idle_jobs(lab: Lab, directory: Path) -> dict[str, float]:
    """A notebook pauses with a closed pool, an open one, and one whose process has state."""
    caller = create_caller(directory, lab.variables)
    cluster = lab.add_cluster(sees=list_shared(caller))
    (caller.directory / "notebook.py").write_text(_NOTEBOOK)
    with caller.open_terminal(sys.executable, "notebook.py") as terminal:
        until(lambda: "first [1] [1]" in terminal.output or terminal.process.poll(), "the first results")
        assert terminal.process.poll() is None
        started_at = time.monotonic()
        until(lambda: terminal.output.count("released") == 2, "two releases")
        idle_s = time.monotonic() - started_at
        time.sleep(10)
        assert cluster.login.run("squeue", "--noheader", "--format=%j").stdout == "stateful\n"
        terminal.type("\n")
        assert terminal.wait() == 0
        assert "second [2] [2]" in terminal.output
        assert len(cluster.list_jobs(include_ended=True)) == 4
    until(lambda: not cluster.list_jobs(), "no batch job")
    return {"s until the release": idle_s}


def check_shells_and_gpus(lab: Lab, directory: Path) -> dict[str, float]:
    """A laptop submits a job with a GPU, and one that stays queued, through each kind of login shell."""
    caller = open_caller(lab, directory)
    cluster = lab.add_cluster(nodes=1, gpus=2, has_python=True, has_bubblewrap=True)
    accounts = cluster.login.path("/etc/passwd")
    original = accounts.read_text()
    places = ("--on", "ssh login srun -c1 --gres=gpu:1", "--on", "ssh login srun --begin=now+1hour")
    for shell in ("/usr/bin/fish", "/usr/bin/tcsh"):
        accounts.write_text(original.replace("/bin/bash", shell))
        text = "\n".join(caller.read_screen(*places, "--no-local", "analysis.py"))
        assert ": GPUs 0 of 2" in text, text
        assert ": queued" in text, text
        assert "without a sandbox" not in text, text
        until(lambda: not cluster.list_jobs(), "no batch job")
    return {}


_COUNTING = """
import multiprocessing, sys
count = multiprocessing.Value("i")

def work(_):
    print("started", file=sys.stderr)
    with count.get_lock():
        count.value += 1

with multiprocessing.Pool(2) as pool:
    pool.map(work, range(4))
print(count.value)
"""


def check_staying(lab: Lab, directory: Path) -> dict[str, float]:
    """A pool with shared memory must stay on the login node, and the command that it suggests works."""
    caller = create_caller(directory)
    cluster = lab.add_cluster(sees=list_shared(caller))
    (caller.directory / "count.py").write_text(_COUNTING)
    options = {"variables": {"PATH": _PATH}, "cwd": caller.directory}
    done = cluster.login.run("swarm", "python", "--on", "srun -c2", "count.py", **options)
    assert done.stdout == "4\n", done.stderr
    suggested = re.search(r"login node.*\n +(srun .*)", done.stderr.partition("started")[0])
    assert suggested, done.stderr
    assert cluster.login.run("sh", "-c", suggested[1], **options).stdout == "4\n"
    return {}


def check_batch_script(lab: Lab, directory: Path) -> dict[str, float]:
    """The guide's batch script uses both of its nodes, and only its own GPUs."""
    caller = create_caller(directory)
    cluster = lab.add_cluster(gpus=2, sees=list_shared(caller))
    script = re.search(r"(?s)```bash\n(#!.*?)```", (PROJECT / "docs/hosts.md").read_text())[1]
    _check_both_nodes(cluster, caller, script, "--gres=gpu:1", cores=2, gpus="0")
    wait_until_clean(lab)
    return {}


def check_allocations(lab: Lab, directory: Path) -> dict[str, float]:
    """Batch scripts ask for their resources in other ways."""
    caller = create_caller(directory)
    cluster = lab.add_cluster(gpus=2, sees=list_shared(caller))
    for options, place, cores, gpus in (
        ("-N2 --ntasks-per-node=1 -c2", "2*srun -c2", 2, "None"),
        ("-N2 --ntasks-per-node=1 -c2 --gpus-per-node=1", "srun -c1", 1, "0"),
        ("-n4 --gpus-per-task=1 --mem-per-cpu=1G", "srun", 2, "0,1"),
        ("-N2 --ntasks-per-node=2 --gpus=4 --export=NONE", "srun", 2, "0,1"),
    ):
        script = f"#!/bin/sh\nHOSTS=2 PATH={_PATH} swarm python --on '{place}' analysis.py\n"
        _check_both_nodes(cluster, caller, script, options, cores=cores, gpus=gpus)
    return {}


def _check_both_nodes(cluster: Cluster, caller: Caller, script: str, options: str, *, cores: int, gpus: str) -> None:
    cluster.login.run("rm", "-rf", ".local/state/task-swarm/notices")  # or an unchanged host would not be announced
    (caller.directory / "job.sh").write_text(script)
    argv = ("sbatch", "--output=log", "--time=2", *options.split(), "job.sh")
    done = cluster.login.run(*argv, variables={"PATH": _PATH, "HOSTS": "2"}, cwd=caller.directory)
    assert done.returncode == 0, done.stderr
    until(lambda: time.sleep(0.5) or not cluster.list_jobs(), "the job's end")
    log = (caller.directory / "log").read_text()
    assert f"node1: GPUs {gpus} of 2\nnode2: GPUs {gpus} of 2\n" in log, f"{options}\n{log}"
    assert log.count(f"joined in place with {cores} core") == 2, f"{options}\n{log}"
    assert cluster.list_jobs(include_ended=True)[-1][1] == "COMPLETED"
