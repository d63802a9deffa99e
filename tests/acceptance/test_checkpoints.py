"""Calls that keep a checkpoint, with real processes."""

import contextlib
import json
import os
import shutil
import signal
import sys
import threading

import pytest

import swarm
from harness import checkpoint_functions
from harness.checkpoint_functions import LINE, fill, hang, hurry, outlast, overrun
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD
from harness.preloaded import run
from harness.scene import PROJECT, RootApi, command, until
from swarm.client import Client
from swarm.model import Settle
from swarm.worker.checkpoints import CHECKPOINTS_DIRECTORY, MAX_EARLY_DEATHS, RECORD_FILE
from tests.acceptance.calls import failure, result
from tests.acceptance.proxy import Proxy, Verdict
from tests.acceptance.test_paid_functions import count_rewards, paid

__all__ = ["paid"]

pytestmark = pytest.mark.slow

ROOT_OPTIONS = ("--p2p", "off", "--first-lease", "8")


def start_worker(scene, root, name, *options, **fields):
    options = ("--p2p", "off", "--tasks", checkpoint_functions.__name__, "--processes", "2", *options)
    return scene.worker(root, *options, name=name, env={"PYTHONPATH": str(PROJECT)}, **fields)


def open_pool(scene, root, **options):
    """Return a pool that does not wait for its calls when the test ends."""
    client = scene.closing.enter_context(Client(root.url, root.operator_key))
    pool = swarm.Pool(client=client, **options)
    scene.closing.callback(pool.shutdown, cancel_futures=True)
    return pool


def list_checkpoints(worker):
    return list((worker.data / CHECKPOINTS_DIRECTORY).glob("*"))


def wait_for_start(worker, task, number):
    """Wait until a call has started for the given time, and the root has renewed its lease. Return its files."""

    def find_files():
        for directory in list_checkpoints(worker):
            starts = directory / "files" / "starts"
            with contextlib.suppress(FileNotFoundError):  # that of an earlier call may still be there, or just go
                if task in (directory / "record.json").read_text() and starts.read_text() == LINE * number:
                    return starts.parent
        return None

    files = until(find_files, f"start {number} of the call", guard=[worker.process])
    until(lambda: "renewed" in list_moves(worker.root, task), "a renewal")
    return files


def wait_for_deletion(worker):
    until(lambda: not list_checkpoints(worker), "the checkpoint to be deleted", guard=[worker.process])


def list_moves(root, task):
    return [event["move"] for event in root.api.history(task)]


def edit_record(files, **changes):
    """Stand in for the time or the deaths that a test cannot wait for."""
    path = files.parent / RECORD_FILE
    record = json.loads(path.read_text())
    path.write_text(json.dumps(record | changes))
    return record


@pytest.mark.parametrize("settle", [Settle.TASK, pytest.param(Settle.CHANNEL, marks=pytest.mark.exhaustive)])
def test_call_survives_three_kills_and_is_paid_once(scene, paid, settle):
    root = scene.root(*paid.options, *ROOT_OPTIONS)
    alice = start_worker(scene, root, "alice")
    pool = open_pool(scene, root, reward=f"{REWARD}wei", settle=settle)
    ordinary = pool.submit(hang)
    until(lambda: "renewed" in list_moves(root, ordinary.id), "the ordinary call to run")
    call = pool.submit(outlast, 4)
    wait_for_start(alice, call.id, 1)
    alice.kill()
    bob = start_worker(scene, root, "bob")
    until(lambda: "lease_expired" in list_moves(root, ordinary.id), "the usual lease to pass")
    ordinary.cancel()

    for start in (2, 3):
        alice.start()
        wait_for_start(alice, call.id, start)
        alice.kill()
    root.kill()
    root.start()
    assert "is away, and keeps the call until 20" in " ".join(scene.swarm("why", call.id).split())
    for subject in (call.id, pool.job):
        assert "is away, and can resume from its checkpoint until 20" in " ".join(scene.swarm("show", subject).split())
    alice.start()

    assert result(call) == 4
    assert set(list_moves(root, call.id)) <= {"submitted", "granted", "renewed", "completed", "on_chain", "paid"}
    assert root.api.task(call.id)["attempts"] == 1
    wait_for_deletion(alice)
    pool.shutdown()
    assert count_rewards(root, paid, [alice, bob], pool.job, settle) == [1, 0]


def test_another_worker_starts_the_call_of_one_that_stays_away(scene):
    root = scene.root(*ROOT_OPTIONS)
    alice = start_worker(scene, root, "alice")
    call = open_pool(scene, root).submit(hurry, 2)
    wait_for_start(alice, call.id, 1)
    alice.kill()
    bob = start_worker(scene, root, "bob")
    files = wait_for_start(bob, call.id, 1)

    alice.start()
    wait_for_deletion(alice)
    assert not alice.process.events("call_resumed")
    (files / "finish").touch()
    assert result(call) == 1
    assert root.api.task(call.id)["assignee"] == bob.address


def test_stopped_or_paused_worker_keeps_its_call(scene):
    root = scene.root("--p2p", "off")
    alice = start_worker(scene, root, "alice", "--grace", "0")
    call = open_pool(scene, root).submit(outlast, 4)
    wait_for_start(alice, call.id, 1)
    assert alice.process.stop() == 0
    alice.options = alice.options[:-2]  # without --grace, Ctrl-C waits for other calls to finish
    alice.start()
    wait_for_start(alice, call.id, 2)
    alice.process.signal(signal.SIGINT)
    assert alice.process.wait(TEST_TIMEOUT_S) == 0
    alice.start()
    wait_for_start(alice, call.id, 3)

    suspensions = len(alice.process.events("call_suspended"))
    assert run("swarm-worker", "pause", "--now", "--data", str(alice.data)).returncode == 0
    until(lambda: len(alice.process.events("call_suspended")) > suspensions, "the pause")
    assert run("swarm-worker", "resume", "--data", str(alice.data)).returncode == 0
    assert result(call) == 4
    assert set(list_moves(root, call.id)) == {"submitted", "granted", "renewed", "completed"}


def test_result_of_a_worker_without_a_network_is_delivered_after_its_restart(scene):
    root = scene.root(*ROOT_OPTIONS)
    direct = RootApi(root.url, root.operator_key)
    scene.closing.callback(direct.close)
    offline = threading.Event()

    def cut_if_offline(_):
        return Verdict.CUT if offline.is_set() else Verdict.FORWARD

    with Proxy(("127.0.0.1", root.port), on_upstream=cut_if_offline) as proxy:
        root.kill()
        root.start("--public-url", proxy.link(root.url))  # otherwise the worker would go around the proxy
        alice = start_worker(scene, root, "alice", "--grace", "0", link=proxy.link(root.join_link))
        call = open_pool(scene, root).submit(outlast, 2)
        files = wait_for_start(alice, call.id, 1)
        offline.set()
        (files / "finish").touch()
        until(lambda: b'"result"' in (alice.data / "journal.db-wal").read_bytes(), "the result in the journal")
        assert alice.process.stop() == 0
        assert direct.task(call.id)["status"] == "active"
        offline.clear()
        alice.start()
        assert result(call) == 1
        wait_for_deletion(alice)


def test_checkpoint_is_deleted_however_its_call_ends(scene):
    root = scene.root("--p2p", "off")
    alice = start_worker(scene, root, "alice", "--max-disk", "20MB", "--grace", "0", "--processes", "4")
    pool = open_pool(scene, root)
    error = failure(pool.submit(fill, 25_000_000))
    assert (error.reason, "--max-disk of 20" in str(error)) == ("too_large", True)
    wait_for_deletion(alice)

    call = pool.submit(outlast, 2)
    wait_for_start(alice, call.id, 1)
    scene.swarm("cancel", call.id)
    wait_for_deletion(alice)

    call = pool.submit(outlast, 2)
    wait_for_start(alice, call.id, 1)
    alice.kill()
    scene.swarm("cancel", call.id)
    alice.start()
    wait_for_deletion(alice)
    assert not alice.process.events("call_resumed")


def test_limits_count_across_restarts(scene):
    root = scene.root("--p2p", "off")
    alice = start_worker(scene, root, "alice", "--grace", "0")
    pool = open_pool(scene, root)
    for changes, reason in [({"ran_s": 1000}, "run_too_long"), ({"early_deaths": MAX_EARLY_DEATHS}, "crashed")]:
        call = pool.submit(overrun)
        files = wait_for_start(alice, call.id, 1)
        assert alice.process.stop() == 0
        record = edit_record(files, **changes)
        assert record["ran_s"] > 0
        assert record["early_deaths"] == 0
        alice.start()
        assert failure(call).reason == reason
        wait_for_deletion(alice)


def test_worker_gives_up_a_checkpoint_that_it_cannot_use(scene, tmp_path):
    root = scene.root("--p2p", "off")
    alice = start_worker(scene, root, "alice")
    call = open_pool(scene, root).submit(outlast, 2)
    files = wait_for_start(alice, call.id, 1)
    alice.kill()
    edit_record(files, version="an earlier version")
    alice.start()
    until(lambda: not files.exists(), "the checkpoint to be deleted")
    files = wait_for_start(alice, call.id, 1)

    shutil.copytree(files.parent, tmp_path / "copy")
    (files / "finish").touch()
    assert result(call) == 1
    wait_for_deletion(alice)
    alice.kill()
    (tmp_path / "copy").rename(files.parent)  # as if the kill had preceded the deletion
    alice.start()
    wait_for_deletion(alice)
    assert not alice.process.events("call_resumed")


SENDER = """
import sys
import swarm
from long import outlast, search, search_with_checkpoint

def search_all(pool):
    for function in (search, search_with_checkpoint, search):
        print(pool.submit(function, sys.argv[1]).result(), flush=True)

if __name__ == "__main__":
    with swarm.Pool() as strict:  # the use of a checkpoint is no gap
        print(strict.submit(outlast, 1).result(), flush=True)
    with swarm.Pool(accept_gaps=True) as pool, swarm.Pool(accept_gaps=True) as other:
        call = pool.submit(outlast, 3)
        print(call.id, flush=True)
        open(sys.argv[2]).read()
        search_all(pool)
        search_all(other)
        print(call.result())
        search_all(pool)
"""


@pytest.mark.sandbox
def test_sent_code_resumes_and_no_other_call_sees_its_checkpoint(scene, tmp_path):
    root = scene.root("--p2p", "off")
    assert run("swarm-root", "code", "allow", "operator", "--data", str(root.data)).returncode == 0
    alice = scene.worker(root, "--p2p", "off", "--accept-code", "--processes", "2", name="alice")
    project = tmp_path / "project"
    project.mkdir()
    shutil.copy(checkpoint_functions.__file__, project / "long.py")
    (project / "program.py").write_text(SENDER)
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    program = scene.start("program", [sys.executable, str(project / "program.py"), str(alice.data), str(gate)])

    def read_lines(count):
        lines = program.out.read_text().splitlines()
        return lines if len(lines) >= count else None

    task = until(lambda: read_lines(2), "the call", guard=[program])[1]
    wait_for_start(alice, task, 1)
    alice.kill()
    alice.start()
    files = wait_for_start(alice, task, 2)
    gate.write_text("")
    until(lambda: read_lines(8), "the searches", guard=[program])
    (files / "finish").touch()
    assert program.wait(TEST_TIMEOUT_S) == 0, program.tail()
    searches = ["[]", "['/swarm/checkpoint']", "[]"]
    assert read_lines(0) == ["1", task, *searches, *searches, "2", *searches]
    wait_for_deletion(alice)


def test_local_calls_get_empty_checkpoints():
    with swarm.Pool(max_workers=1) as pool:
        assert list(pool.map(outlast, [1, 1], timeout=TEST_TIMEOUT_S)) == [1, 1]


@pytest.mark.sandbox
def test_command_resumes_with_its_state_files_and_output(scene, tmp_path):
    root = scene.root("--p2p", "off")
    assert run("swarm-root", "code", "allow", "operator", "--data", str(root.data)).returncode == 0
    alice = scene.worker(root, "--p2p", "off", "--accept-code", "--processes", "1", name="alice")
    project = tmp_path / "project"
    write_files(project, {"tea/kind": "green\n", "unit": "cups\n"})
    swarm_each = ["env", f"--chdir={project}", f"XDG_CACHE_HOME={tmp_path}/cache", *command("swarm"), "each"]
    first_run = "echo early; seq 5000 > {}/log; touch $SWARM_CHECKPOINT/started; sleep 1000"
    script = f"if [ ! -e $SWARM_CHECKPOINT/started ]; then {first_run}; fi; cat unit {{}}/kind | tee -a {{}}/log"
    options = ["--checkpoint", "--away", "12h", "--files", ".", "--read", "unit"]
    each = scene.start("each", [*swarm_each, *options, script, "tea"])
    until(lambda: list(alice.data.glob("checkpoints/*/files/state/started")), "the command", guard=[each])
    alice.kill()
    alice.start()
    assert each.wait(TEST_TIMEOUT_S) == 0, each.tail()
    assert each.out.read_text() == "early\ncups\ngreen\n"
    assert (project / "tea/log").read_text().split() == [*map(str, range(1, 5001)), "cups", "green"]
    wait_for_deletion(alice)
