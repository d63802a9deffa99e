"""A worker names its idle jobs, but not in every poll."""

from types import SimpleNamespace

import trio

from swarm.apps.functions.worker.application import MIN_INTERVAL_S, IdleJobReporter
from swarm.protocol.poll import PollRequest

REQUEST = PollRequest(boot="boot-one", n=1, free=1)


async def test_idle_jobs_are_named_at_intervals(autojump_clock):
    reporter = IdleJobReporter()
    children = SimpleNamespace(list_idle_jobs=lambda: ["job"])

    async def poll(times):
        named = [reporter.extend_poll(REQUEST, children).idle_jobs for _ in range(times)]
        await trio.sleep(MIN_INTERVAL_S)
        return named

    assert await poll(3) == [("job",), (), ()]
    assert await poll(1) == [("job",)]
