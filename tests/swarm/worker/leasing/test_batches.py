"""Tests for the point at which a worker reports a batch."""

import pytest

from swarm.protocol.poll import PollRequest
from swarm.worker.leasing.claims import ClaimPlanner
from swarm.worker.leasing.concurrency import Concurrency
from swarm.worker.leasing.demand import Demand


@pytest.mark.parametrize(("working", "finished"), [(256, 0), (170, 86)])
def test_half_of_the_held_tasks_cover_the_next_poll(working, finished):
    concurrency = Concurrency(requests=16, processes=2)
    planner = ClaimPlanner(concurrency, Demand(concurrency))
    request = PollRequest(boot="boot-0001", n=1, free=256, want=256)

    planner.start_batch(request, working, 0.0, working=working, live_workers=1, finished=finished)

    assert planner.low_water == 128
