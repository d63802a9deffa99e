"""The root's sentences about its workers."""

import io

import pytest

from rendezvous.commands.display import RECONNECT_S, RootDisplay
from rendezvous.fleet.registry import Fleet
from rendezvous.ledger.models.base import WorkerRef
from swarm.system.process.screen import Screen
from swarm.wire import Hello


class World:
    def __init__(self):
        self.now, self.stream = 100.0, io.StringIO()
        self.fleet = Fleet(clock=lambda: self.now)
        self.display = RootDisplay(Screen(self.stream), clock=lambda: self.now)

    def poll(self, name):
        worker = self.fleet.get_or_create(WorkerRef(address="0x" + "a" * 40, instance=name), "0x")
        self.fleet.record_hello(worker, Hello(version="1", kinds={}, slots=1, name=name))
        self.fleet.record_poll(worker, free=1, gossip=False, seen_at=0.0)
        return worker

    def news(self, *, after_s=0.0):
        self.now += after_s
        start = self.stream.tell()
        self.display.show_workers(self.fleet)
        return [line[6:].replace(" (0xaaaa…aaaa)", "") for line in self.stream.getvalue()[start:].splitlines()]


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setenv("TERM", "dumb")
    return World()


def test_a_silent_worker_is_reported_within_30_seconds(world):
    world.poll("a\x1b[2J\n")
    assert world.news() == [r"a\u001b[2J\n joined."]
    assert world.news(after_s=25) == []
    assert world.news(after_s=4.5) == [r"a\u001b[2J\n stopped responding."]


def test_a_worker_that_reconnects_is_not_reported(world):
    world.fleet.record_disconnect(world.poll("a"))
    world.news()
    assert world.news(after_s=RECONNECT_S - 1) == []
    world.poll("a")
    assert world.news(after_s=RECONNECT_S) == []


def test_many_workers_share_a_sentence(world):
    for number in range(1000):
        world.poll(f"w{number}")
    assert world.news() == ["w0, w1, w2 and 997 more joined."]
