"""What a rendering worker tells the root about its browser."""

from swarm.wire import Hello
from swarm.worker.leasing.concurrency import Concurrency
from swarm.worker.leasing.state_machine import StateMachine


def test_first_poll_offers_the_browser():
    hello = Hello(version="0.1.0", kinds={"fetch": "1"}, slots=64, labels=("eu", "render"))
    machine = StateMachine(
        boot="boot", hello=hello, instance="alice", now=0, concurrency=Concurrency(requests=64, tabs=3)
    )
    first = machine.next_poll(0)

    assert (first.hello.labels, first.limits.render_slots) == (("eu", "render"), 6)
