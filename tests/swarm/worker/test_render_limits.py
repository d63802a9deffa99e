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
    machine.handle_response(
        PollResponse(n=machine.next_poll(0).n, accepts_limits=True, accepts_rendering=is_supported), 0
    )

    poll = machine.next_poll(HEARTBEAT_S)

    assert (b'"render_slots":6' if is_supported else b'"labels":["eu"]') in encode(poll)
    assert (b"render" in encode(poll)) is is_supported
