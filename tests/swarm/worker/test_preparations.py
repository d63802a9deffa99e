"""A worker reports its installations, and keeps them while a job needs them."""

import trio

from swarm.protocol.poll import PollRequest, PollResponse, Released
from swarm.wire.preparations import FILES, PACKAGES, PreparationView, summarize_preparations
from swarm.worker.preparations import GRACE_S, MAX_UNUSED_S, MIN_AGE_S, PreparationReporter, Preparations, Progress

REQUEST = PollRequest(boot="boot-one", n=1, free=1, released=(Released("task", 1),))


class Root:
    def __init__(self):
        self.ended_jobs = ()
        self.received = []

    async def poll(self, request):
        self.received.append(request)
        return PollResponse(n=request.n, ended_jobs=self.ended_jobs)


async def test_polls_carry_lasting_steps_and_mark_unstarted_calls(autojump_clock):
    root = Root()
    preparations = Preparations()
    preparations.unstarted["task"] = None
    reporter = PreparationReporter(root, preparations)
    with preparations.track(Progress(PACKAGES, {"job"})):
        await reporter.poll(REQUEST)
        await trio.sleep(MIN_AGE_S)
        await reporter.poll(REQUEST)
    assert root.received[0].preparations == ()
    assert root.received[1].released[0].is_unstarted
    assert [one.job for one in root.received[1].preparations] == ["job"]


async def test_a_build_lasts_until_shortly_after_its_job(autojump_clock):
    root = Root()
    preparations = Preparations()
    reporter = PreparationReporter(root, preparations)
    progress = Progress(PACKAGES, {"job"})
    await reporter.poll(REQUEST)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reporter.run, lambda: nursery.start_soon(reporter.poll, REQUEST))
        with progress.scope, preparations.track(progress):
            await trio.sleep(2 * MAX_UNUSED_S)
            root.ended_jobs = ("job",)
            await trio.sleep(2 * GRACE_S)
        nursery.cancel_scope.cancel()
    assert root.ended_jobs
    assert progress.scope.cancelled_caught
    assert root.received[-1].preparations == ()


def test_descriptions_have_the_earliest_step_and_no_control_characters():
    views = [PreparationView(worker=name, step=PACKAGES, packages=1, received_bytes=17_000_000) for name in "ab"]
    views.append(PreparationView(worker="c", step=FILES, received_bytes=1))
    assert summarize_preparations(views) == "installing 1 package on 2 machines (34 MB)"
    assert PreparationView(worker="d", step="\x1b[2J", error="\x1b[2J\nDone").describe().isprintable()
