"""An owner's view and control of the code that a real worker runs."""

import json
import os
import re
import signal
import sys
from urllib.parse import urlsplit

import psutil
import pytest

from harness.lab_suite.code_lab import POOL, CodeLab
from harness.lab_suite.owners import (
    MB,
    generate_text,
    has_guest,
    is_alive,
    list_guests,
    measure_disk,
    start_importer,
)
from harness.package_index import IndexServer
from harness.scene import Scene, command, run, until
from swarm.protocol.identity import load_identity, lock_directory
from swarm.worker.status import STATUS_FILE
from tests.acceptance.proxy import Proxy

pytestmark = pytest.mark.xdist_group("owner")  # so that the root is started only once

#: Like a shell, this gives a command its own process group, without which Ctrl-Z may be ignored.
IN_GROUP = (sys.executable, "-c", "import os, sys; os.setpgid(0, 0); os.execv(sys.argv[1], sys.argv[1:])")


@pytest.fixture(scope="module")
def shared_lab(tmp_path_factory, needs_sandbox):
    with Scene(tmp_path_factory.mktemp("owner")) as scene:
        yield CodeLab(scene, owner=None)


@pytest.fixture
def lab(shared_lab):
    count = len(shared_lab.scene.running)
    yield shared_lab
    for process in shared_lab.scene.running[count:]:
        process.kill()
    for job in shared_lab.scene.swarm("ls").splitlines()[1:]:
        if "running" in job or "open" in job:
            shared_lab.scene.swarm("cancel", job.split()[0])


def control(worker, *arguments):
    done = run("swarm-worker", *arguments, "--data", str(worker.data))
    assert done.returncode == 0, done.stderr
    return done.stdout


def wait_for_status(worker, check, *options):
    """Return the first output of ``swarm-worker status`` that passes a check. Run it once for each saved status."""
    file = worker.data / STATUS_FILE
    seen = set()

    def read_if_new():
        saved = file.read_bytes() if file.exists() else None
        if saved is None or saved in seen:
            return None
        seen.add(saved)
        output = control(worker, "status", *options)
        return check(output) and output

    return until(read_if_new, "the status")


def test_owner_sees_suspends_and_ends_a_call(lab, tmp_path):
    worker = lab.start_worker("attic", "--cores", "1", "--grant", str(tmp_path), wait=False)
    worker.kill()
    worker.program = [*IN_GROUP, *command("swarm-worker")]
    worker.start()
    worker.wait_listed()
    program = lab.start_program(POOL, "alice", "guest.py", "wait_for", tmp_path / "gate")
    until(lambda: has_guest(worker, "sleep"), "the call to start")
    guests = list_guests(worker)
    assert {len(os.sched_getaffinity(guest.pid)) for guest in guests} == {1}
    row = r"of alice: .*\n  guest.wait_for\(\) · \d+ s · \d+% CPU · [\d.]+ MB of memory"
    status = wait_for_status(worker, re.compile(row).search)
    assert all(text in status for text in ("1 core", "of memory for functions", "code from any allowed requester"))

    worker.process.signal(signal.SIGTSTP)
    stopped = [psutil.Process(worker.process.pid), *guests]
    stops = {psutil.STATUS_STOPPED, psutil.STATUS_TRACING_STOP}  # a supervised process has the second
    until(lambda: {process.status() for process in stopped} <= stops, "the call to stop")
    worker.process.signal(signal.SIGCONT)
    until(lambda: stops.isdisjoint(process.status() for process in stopped), "the call to continue")

    control(worker, "pause", "--now")
    assert not any(map(is_alive, guests))
    (tmp_path / "gate").touch()
    control(worker, "resume")
    program.finish()  # the call has only one attempt

    assert has_guest(worker, "sleep")
    control(worker, "pause")
    until(lambda: not list_guests(worker), "the idle process to end")


def test_idle_processes_keep_no_evicted_inputs_and_end_when_code_is_denied(lab):
    worker = lab.start_worker("cellar", "--max-disk", "10MB")
    for _ in range(2):
        lab.start_program(POOL, "bob", "guest.py", "measure", 8 * MB).finish()
    assert measure_disk(worker.data) < 10 * MB
    assert list_guests(worker)
    lab.operate("code", "deny", "bob")
    until(lambda: not list_guests(worker), "the idle processes to end")


def test_a_slow_build_blocks_no_other_job_and_ends_with_the_worker(lab):
    with IndexServer(lab.index) as server:
        worker = lab.start_worker("garage", "--processes", "1", **server.environment)
        start_importer(lab, POOL, "slow")
        until(lambda: server.is_waiting, "the download")
        build = list_guests(worker)
        start_importer(lab, POOL, "quick").finish()
        assert all(map(is_alive, build))
        assert "installing packages for use_slow.get_version()" in control(worker, "status")
        worker.kill()
        until(lambda: not any(map(is_alive, build)), "the build to end", within_s=20)  # uv itself waits 30 s


def test_packages_count_as_traffic(lab):
    with IndexServer(lab.index) as server:
        worker = lab.start_worker("shed", "--monthly-traffic", "3MB", **server.environment)
        start_importer(lab, POOL, "heavy", generate_text(6 * MB))
        until(lambda: "monthly traffic cap of 3 MB" in str(worker.process.events("worker_stalled")), "the cap")
        assert server.sent_bytes < 4 * MB
        wait_for_status(worker, lambda output: json.loads(output)["bytes_downloaded"] > 2 * MB, "--json")


TRANSFERS = """
import concurrent.futures, os, sys
def transfer(data, size_bytes, raises):
    with open(f"out/{os.urandom(8).hex()}", "wb") as file:
        file.write(os.urandom(size_bytes))
    return 1 / (not raises)
count, argument_bytes, file_bytes, raises = map(int, sys.argv[1:])
with concurrent.futures.ProcessPoolExecutor() as executor:
    calls = (executor.submit(transfer, os.urandom(argument_bytes), file_bytes, raises) for _ in range(count))
    print({str(call.exception()) for call in calls}, flush=True)
"""


@pytest.mark.parametrize(
    ("arguments", "min_share"),
    [
        ((300, 20_000, 0, 0), 0.8),
        ((40, 0, 150_000, 0), 0.8),
        pytest.param((3, 0, 5 * MB, 0), 0, marks=pytest.mark.exhaustive),
        pytest.param((3, 0, 3 * MB, 1), 0, marks=pytest.mark.exhaustive),
    ],
    ids=["arguments", "files", "large-files", "failures"],
)
def test_the_traffic_cap_holds_in_both_directions(lab, request, arguments, min_share):
    cap_bytes = 2 * MB
    (lab.project / "transfers.py").write_text(TRANSFERS)
    (lab.project / "out").mkdir(exist_ok=True)
    root = urlsplit(lab.root.url)
    with Proxy((root.hostname, root.port)) as proxy:
        options = ("--accept-code", "--p2p", "off", "--monthly-traffic", str(cap_bytes))
        name = request.node.callspec.id
        worker = lab.scene.worker(lab.root, *options, name=name, link=proxy.link(lab.root.join_link))
        lab.start_program("drop-in", "alice", "--files=out", "transfers.py", *arguments)
        until(lambda: any(map(worker.process.events, ("worker_stalled", "task_failed"))), "the cap")

        def matches_proxy(output):
            status = json.loads(output)
            if status["bytes_received"] is None:  # the worker has saved only its first status
                return False
            counted = [status["bytes_received"] + status["bytes_sent"], status["month_bytes"]]
            return not status["tasks_running"] and counted == pytest.approx([sum(proxy.sizes)] * 2, rel=0.05)

        wait_for_status(worker, matches_proxy, "--json")
        assert min_share < sum(proxy.sizes) / cap_bytes < 1.2


def test_a_worker_of_an_older_version_is_reported(lab, tmp_path):
    with lock_directory(tmp_path):
        load_identity(tmp_path)
        (tmp_path / STATUS_FILE).write_text('{"state": "idle"}')
        for argument in ("status", lab.root.join_link):
            assert "running worker is an older version" in run("swarm-worker", argument, "--data", str(tmp_path)).stderr
