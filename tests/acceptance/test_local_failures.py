"""A program learns at once that its local swarm has stopped, and why."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import until
from swarm.errors import SwarmError
from swarm.local import LocalSettings, open_local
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

        with pytest.raises(SwarmError, match="the local swarm stopped unexpectedly"):
            following.result(TEST_TIMEOUT_S)


@pytest.mark.parametrize("name", ["swarm-root", "swarm-worker", "swarm-local"])
def test_loss_of_any_process_is_reported_and_leaves_no_other(environment, name):
    def is_reported():
        try:
            client.check_running()
        except SwarmError as error:
            return "the local swarm stopped unexpectedly" in str(error)
        return False

    baseline = Baseline()
    with open_local(LocalSettings(workers=1, pool_processes=1, crawl=False), environment) as client:
        pids = set(baseline.list_new_processes())
        os.kill(find_process(baseline, name), signal.SIGKILL)
        until(is_reported, "the error")
    until(lambda: not pids & list_processes().keys(), "the processes to exit")
