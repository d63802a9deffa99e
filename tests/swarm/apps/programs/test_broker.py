"""How the broker ends the jobs that its program leaves open."""

import socket
import subprocess
import sys
import types

import pytest

from swarm.apps.programs.launcher.broker import Broker


@pytest.mark.parametrize(("has_finished", "endings"), [(True, ["close", "cancel"]), (False, ["cancel"])])
def test_only_a_killed_program_abandons_its_job(has_finished, endings):
    requests = []
    client = types.SimpleNamespace(
        close_job=lambda _: requests.append("close"), cancel_job=lambda _: requests.append("cancel")
    )
    broker = Broker(is_local=False, budget_wei=None)
    broker._record(client, "open_job", (), "job")
    if has_finished:
        broker.finish()
    with subprocess.Popen([sys.executable, "-S", "-c", ""]) as program, socket.socket() as listener:
        broker._accept = lambda _: None
        broker.run(listener, program.pid, [])
    assert requests == endings
