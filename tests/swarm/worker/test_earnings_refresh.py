"""Tests for how often a worker asks for its earnings."""

from types import SimpleNamespace

import trio
import trio.testing

from swarm.worker.status_source import StatusSource


def test_earnings_are_refreshed_once_after_the_last_task():
    asked_at = []

    async def fetch():
        asked_at.append(trio.current_time())

    member = SimpleNamespace(settings=SimpleNamespace(ethereum=object()))
    connection = SimpleNamespace(connected=True, member=member, api=SimpleNamespace(fetch_earnings=fetch))
    counters = SimpleNamespace(tasks_done=0)
    resources = SimpleNamespace(connection=connection)
    unused = dict.fromkeys(["settings", "machine", "p2p", "root_peer", "cache", "cap", "storage", "credit"])
    source = StatusSource(resources=resources, counters=counters, clock=trio.current_time, **unused)

    async def work():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: source.follow_earnings(is_shown=False))
            for _ in range(4):
                await trio.sleep(2.4)
                counters.tasks_done += 1
            await trio.sleep(30)
            nursery.cancel_scope.cancel()

    trio.run(work, clock=trio.testing.MockClock(autojump_threshold=0))
    assert asked_at == [0, 16]
