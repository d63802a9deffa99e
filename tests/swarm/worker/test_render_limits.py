"""What a rendering worker tells the root about its browser."""

import pytest

from swarm.protocol.poll import PollResponse
from swarm.wire import Hello, encode
from swarm.worker.leasing.concurrency import Concurrency
from swarm.worker.leasing.state_machine import HEARTBEAT_S, StateMachine


@pytest.mark.parametrize("is_supported", [True, False])
def test_browser_is_offered_only_to_a_root_that_supports_it(is_supported):
    hello = Hello(version="0.1.0", kinds={"fetch": "1"}, slots=64, labels=("eu", "render"))
    machine = StateMachine(
        boot="boot", hello=hello, instance="alice", now=0, concurrency=Concurrency(requests=64, tabs=3)
    )
    first = machine.next_poll(0)
    machine.handle_response(PollResponse(n=first.n, accepts_limits=True, accepts_rendering=is_supported), 0)
    second = machine.next_poll(0 if is_supported else HEARTBEAT_S)

    assert first.hello.labels == ("eu",)
    if is_supported:
        assert (second.hello.labels, second.limits.render_slots) == (("eu", "render"), 6)
    else:
        assert b"render" not in encode(second)
