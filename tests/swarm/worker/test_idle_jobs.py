"""A worker names its idle jobs only to a root that understands them, and not in every poll."""

from types import SimpleNamespace

import trio

from swarm.model import RefusalCode
from swarm.protocol.poll import PollRejected, PollRequest, PollResponse
from swarm.wire import ErrorBody
from swarm.worker.idle_jobs import MIN_INTERVAL_S, IdleJobReporter

REQUEST = PollRequest(boot="boot-one", n=1, free=1)


class Root:
    def __init__(self):
        self.is_old = True
        self.received = []

    async def poll(self, request):
        self.received.append(request.idle_jobs)
        if self.is_old and request.idle_jobs:
            return PollRejected(n=request.n, error=ErrorBody(code=RefusalCode.BAD_REQUEST, message="unknown field"))
        return PollResponse(n=request.n, accepts_idle_jobs=not self.is_old)


async def test_idle_jobs_follow_an_upgrade_and_a_downgrade_of_the_root(autojump_clock):
    root = Root()
    reporter = IdleJobReporter(root, SimpleNamespace(list_idle_jobs=lambda: ["job"]))

    async def poll(times):
        root.received.clear()
        for _ in range(times):
            assert isinstance(await reporter.poll(REQUEST), PollResponse)
        await trio.sleep(MIN_INTERVAL_S)
        return root.received

    assert await poll(2) == [(), ()]
    root.is_old = False
    assert await poll(3) == [(), ("job",), ()]
    root.is_old = True
    assert await poll(1) == [("job",), ()]
    assert await poll(1) == [()]
