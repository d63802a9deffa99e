"""Recovery from a lost poll response."""

from __future__ import annotations

import threading

import pytest

from harness.exactly_once import assert_finished_once
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PLAIN_HTTP, Scene, noop, until
from tests.acceptance.proxy import Proxy, Verdict


@pytest.mark.slow
@pytest.mark.parametrize("root_dies", [False, True], ids=["root_stays_up", "root_restarts"])
def test_lost_grant_is_resent_without_counting_an_attempt(scene: Scene, root_dies: bool) -> None:
    root = scene.root("--host-rate", "0")
    lost = threading.Event()
    proceed = threading.Event()

    def lose_first_grant(message: bytes) -> Verdict:
        if b'"grants":[{' not in message or lost.is_set():
            return Verdict.FORWARD
        lost.set()
        proceed.wait(TEST_TIMEOUT_S)
        return Verdict.CUT

    with Proxy((root.host, root.port), on_message=lose_first_grant) as proxy:
        alice = scene.worker(root, name="alice", link=proxy.link(root.join_link), env=PLAIN_HTTP)
        task = root.api.submit([noop()])["tasks"][0]["id"]
        assert lost.wait(TEST_TIMEOUT_S), "no grant reached the proxy"
        granted = root.api.task(task)
        assert (granted["status"], granted["assignee"]) == ("active", alice.address)
        if root_dies:
            root.kill()
            root.start()
        proceed.set()
        until(lambda: root.api.task(task)["status"] == "completed", "alice to get the grant again")

    completed = root.api.task(task)
    assert (completed["attempts"], completed["fence"]) == (1, granted["fence"])
    assert_finished_once(root.api.history(task))
