"""What an owner can do with a worker: pause it, refuse crawling, and run it as a service or as PID 1."""

import os
import signal
import stat
import sys

import msgspec
import psutil
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run
from harness.scene import command, until
from swarm.protocol.identity import is_locked
from swarm.protocol.signing import parse_join_link
from swarm.worker.status import read_status
from tests.rendezvous.apps.functions.test_function_calls import build_call
from tests.swarm.apps.functions.test_children import SAMPLES

pytestmark = pytest.mark.slow

OPTIONS = ("--tasks", SAMPLES, "--p2p", "off")
#: Stands in for ``systemctl --user``, and starts the unit's command.
SYSTEMCTL = f"""#!{sys.executable}
import os, pathlib, re, shlex, subprocess, sys, psutil
home = pathlib.Path(os.environ["XDG_CONFIG_HOME"])
if sys.argv[2] == "start":
    words = shlex.split(re.search("ExecStart=:(.*)", (home / "systemd/user" / sys.argv[3]).read_text())[1])
    log = (home / "log").open("a")
    (home / "pid").write_text(str(subprocess.Popen(words, stdout=log, stderr=log).pid))
elif sys.argv[2] == "disable":
    process = psutil.Process(int((home / "pid").read_text()))
    process.terminate()
    process.wait()
    (home / "pid").unlink()
"""
ORPHANS = """import subprocess, swarm
@swarm.task
def leave_orphans():
    subprocess.run("for i in 1 2 3 4 5; do sleep 0.01 & done", shell=True, capture_output=True)
"""


@pytest.fixture
def root(scene):
    return scene.root("--p2p", "off")


def submit(root, *calls):
    return root.api.submit(msgspec.to_builtins(calls))["job"]


def test_pause_lets_a_call_finish_and_lasts_until_resume(scene, root, tmp_path):
    def wait_until_paused():
        until(lambda: alice.listing().get("stall", {}).get("code") == "paused", "the root to list it as paused")

    gate = tmp_path / "gate"
    alice = scene.worker(root, *OPTIONS, "--name", "attic", name="alice")
    running = submit(root, build_call("wait_for", str(gate)))
    until(lambda: list(tmp_path.glob("gate.*")), "the call to start")

    assert run("swarm-worker", "pause", "--data", str(alice.data)).stdout.startswith("Paused. The worker finishes")
    assert read_status(alice.data)[0].state == "paused"
    wait_until_paused()
    waiting = submit(root, build_call("echo"))
    gate.touch()
    assert root.api.wait_done(running)["counts"] == {"completed": 1}
    assert "paused" in scene.swarm("workers").split()
    assert "paused" in root.api.read_page("/workers")

    assert alice.process.stop() == 0
    alice.options = OPTIONS
    alice.start()
    until(lambda: len(alice.process.events("session_opened")) == 2, "the worker to rejoin")
    wait_until_paused()
    assert [event["options"] for event in alice.process.events("options_missing")] == ["--name=attic"]
    assert root.api.job(waiting)["counts"] == {"pending": 1}

    assert run("swarm-worker", "resume", "--data", str(alice.data)).stdout == "Resumed.\n"
    assert root.api.wait_done(waiting)["counts"] == {"completed": 1}


def test_worker_that_refuses_crawling_offers_only_functions(scene, root, tmp_path):
    alice = scene.worker(root, *OPTIONS, "--crawl", "off", name="alice")
    page = root.api.submit([{"kind": "fetch", "urls": [root.url]}])

    assert root.api.wait_done(submit(root, build_call("echo")))["counts"] == {"completed": 1}
    assert root.api.job(page["job"])["counts"] == {"pending": 1}
    assert "no live worker runs fetch tasks" in str(page["warnings"])
    assert not alice.listing()["kinds"].keys() & {"crawl-page", "exchange", "fetch", "scrape"}

    idle = run("swarm-worker", root.join_link, "--crawl", "off", "--p2p", "off", "--data", str(tmp_path / "idle"))
    assert idle.returncode == 2
    assert "--crawl off leaves this worker nothing to run" in idle.stderr


@pytest.mark.netns
def test_worker_as_pid_1_reaps_orphans_and_stops_on_sigterm(scene, root, tmp_path):
    (tmp_path / "orphans.py").write_text(ORPHANS)
    options = ["--tasks", str(tmp_path / "orphans.py"), "--p2p", "off", "--data", str(tmp_path / "worker")]
    unshare = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
    container = scene.start("worker", [*unshare, *command("swarm-worker"), root.join_link, *options])

    assert root.api.wait_done(submit(root, build_call("orphans.leave_orphans")))["counts"] == {"completed": 1}
    (init,) = psutil.Process(container.pid).children()
    until(lambda: len(init.children()) == 1, "the orphans to be reaped")
    init.terminate()
    assert container.wait(TEST_TIMEOUT_S) == 0
    assert container.events("drain_began")


def test_service_is_installed_kept_after_a_failed_replacement_and_removed(scene, root, tmp_path):
    def run_command(name, *arguments):
        return run("swarm-worker", name, "--data", str(data), *arguments, env=environment)

    data = tmp_path / "worker"
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(SYSTEMCTL)
    systemctl.chmod(0o700)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "XDG_CONFIG_HOME": str(tmp_path)}
    try:
        installed = run_command("install-service", root.join_link, *OPTIONS, "--name", "attic")
        assert installed.returncode == 0, installed.stderr
        (unit,) = (tmp_path / "systemd/user").iterdir()
        content = unit.read_text()
        assert stat.S_IMODE(unit.stat().st_mode) == 0o600
        assert parse_join_link(root.join_link).invite not in content

        failed = run_command("install-service", "--tasks", "missing", "--p2p", "off")
        assert (failed.returncode, unit.read_text()) == (2, content)
        assert "No module named 'missing'" in failed.stderr
        assert root.api.wait_done(submit(root, build_call("echo")))["counts"] == {"completed": 1}
        assert [worker["name"] for worker in root.api.workers()] == ["attic"]

        assert run_command("remove-service").returncode == 0
        assert (unit.exists(), is_locked(data), (data / "eth.key").exists()) == (False, False, True)
    finally:
        if (tmp_path / "pid").exists():
            os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
