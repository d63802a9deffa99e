"""A worker names its idle jobs, but not in every poll."""

from types import SimpleNamespace

import trio

from swarm.apps.functions.worker.idle_jobs import MIN_INTERVAL_S, IdleJobReporter
from swarm.protocol.poll import PollRequest, PollResponse

REQUEST = PollRequest(boot="boot-one", n=1, free=1)


class Root:
    def __init__(self):
        self.received = []

    async def poll(self, request):
        self.received.append(request.idle_jobs)
        return PollResponse(n=request.n)


async def test_idle_jobs_are_named_at_intervals(autojump_clock):
    root = Root()
    reporter = IdleJobReporter(root, SimpleNamespace(list_idle_jobs=lambda: ["job"]))

    async def poll(times):
        root.received.clear()
        for _ in range(times):
            assert isinstance(await reporter.poll(REQUEST), PollResponse)
        await trio.sleep(MIN_INTERVAL_S)
        return root.received

    assert await poll(3) == [("job",), (), ()]
    assert await poll(1) == [("job",)]
