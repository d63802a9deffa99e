"""A program learns at once that its local swarm has stopped, and why."""

import os
import select
import signal
import socket
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import until
from swarm.client.local import LocalSettings, _describe_program, data_directory, open_local
from swarm.errors import SwarmError
from swarm.protocol.membership import Membership
from tests.process_state import Baseline, list_processes

pytestmark = pytest.mark.slow


@pytest.fixture
def environment(tmp_path):
    return {**os.environ, "XDG_DATA_HOME": str(tmp_path)}


def find_process(baseline, name):
    (pid,) = (pid for pid in baseline.list_new_processes() if psutil.Process(pid).name() == name)
    return pid


def test_error_of_the_worker_is_reported_whatever_else_its_log_contains(environment, tmp_path):
    source = "import atexit\natexit.register(print, 'error: this is only output')\nraise ValueError('no settings')"
    (tmp_path / "broken.py").write_text(source)

    with pytest.raises(SwarmError, match=r"the local worker stopped: .*broken.*no settings"):
        open_local(LocalSettings(workers=1, tasks=("broken",), python_path=(str(tmp_path),)), environment)


def test_loss_of_the_root_ends_a_long_poll(environment):
    baseline = Baseline()
    with ThreadPoolExecutor(1) as thread, open_local(LocalSettings(), environment) as client:
        following = thread.submit(list, client.as_completed(client.open_job()))
        root = find_process(baseline, "swarm-root")
        os.kill(root, signal.SIGKILL)

        with pytest.raises(SwarmError, match="stopped unexpectedly: swarm-root was killed by SIGKILL"):
            following.result(TEST_TIMEOUT_S)


@pytest.mark.parametrize("name", ["swarm-root", "swarm-worker", "swarm-local"])
def test_loss_of_any_process_is_reported_and_leaves_no_other(environment, name):
    def find_error():
        try:
            client.check_running()
        except SwarmError as error:
            return str(error)
        return None

    baseline = Baseline()
    with open_local(LocalSettings(workers=1, pool_processes=1, crawl=False), environment) as client:
        pids = set(baseline.list_new_processes())
        os.kill(find_process(baseline, name), signal.SIGBUS)
        assert until(find_error, "the error") == f"the local swarm stopped unexpectedly: {name} was killed by SIGBUS"
    if name != "swarm-local":
        log = data_directory(environment) / ("root.log" if name == "swarm-root" else "worker-1.log")
        assert "Fatal Python error: Bus error" in log.read_text()
    until(lambda: not pids & list_processes().keys(), "the processes to exit")


def interrupt_next_request(monkeypatch, *, after_s):
    """Press Ctrl-C after the next request to the root's Unix socket has been sent."""
    sendall = socket.socket.sendall

    def send_and_interrupt(self, data):
        sendall(self, data)
        if self.family == socket.AF_UNIX:
            monkeypatch.undo()
            select.select([self], [], [], after_s)  # returns as soon as the answer has arrived
            raise KeyboardInterrupt

    monkeypatch.setattr(socket.socket, "sendall", send_and_interrupt)


def test_interrupted_request_affects_neither_later_requests_nor_leaving(environment, monkeypatch):
    with open_local(LocalSettings(workers=1, pool_processes=1, crawl=False), environment) as client:
        job = client.open_job()
        for wait_s in (0, TEST_TIMEOUT_S):  # before and after the answer
            other = Membership(data_directory(environment) / "root.sock", timeout_s=TEST_TIMEOUT_S)
            other.introduce(_describe_program(LocalSettings(), (), {}))

            interrupt_next_request(monkeypatch, after_s=wait_s)
            with pytest.raises(KeyboardInterrupt):
                other.is_running(job)
            assert not other.is_lost
            assert [other.is_running("another"), other.is_running(job)] == [False, True]

            interrupt_next_request(monkeypatch, after_s=wait_s)
            with pytest.raises(KeyboardInterrupt):
                other.is_running(job)
            is_last = other.close()
            assert not is_last
