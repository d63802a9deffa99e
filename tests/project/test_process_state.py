"""A baseline reports a test's own resources, whatever happens to earlier ones."""

from __future__ import annotations

import os
import socket
import subprocess
import threading

import pytest

from harness.tied import tied
from tests.process_state import Baseline


def test_a_leaked_socket_is_found_although_it_replaces_an_earlier_one() -> None:
    with socket.socket():
        baseline = Baseline()
    assert baseline.list_new_sockets() == set()
    with socket.socket() as leaked:
        assert baseline.list_new_sockets() == {f"socket:[{os.fstat(leaked.fileno()).st_ino}]"}


def test_only_sockets_dropped_after_the_baseline_cause_a_warning() -> None:
    cycle: list[object] = [socket.socket()]
    cycle.append(cycle)
    del cycle
    baseline = Baseline()
    assert baseline.list_new_sockets() == set()

    cycle = [socket.socket()]
    cycle.append(cycle)
    del cycle
    with pytest.warns(ResourceWarning):
        baseline.list_new_sockets()


def test_earlier_threads_and_processes_are_ignored() -> None:
    stop = threading.Event()
    earlier, later = (threading.Thread(target=stop.wait, name="waiter", daemon=True) for _ in range(2))
    earlier.start()
    with subprocess.Popen(tied(["cat"]), stdin=subprocess.PIPE):
        baseline = Baseline()
        later.start()
        with subprocess.Popen(tied(["cat"]), stdin=subprocess.PIPE) as child:
            assert (baseline.list_new_threads("waiter"), baseline.list_new_processes()) == ([later], [child.pid])
    stop.set()
    later.join()
    assert (baseline.list_new_threads("waiter"), baseline.list_new_processes()) == ([], [])
