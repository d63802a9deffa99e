"""Tests for the point at which a worker reports a batch."""

import pytest

from swarm.protocol.poll import PollRequest
from swarm.wire import Hello
from swarm.worker.leasing.concurrency import Concurrency
from swarm.worker.leasing.lease_table import Lease, Stage
from swarm.worker.leasing.state_machine import StateMachine


@pytest.mark.parametrize(("working", "finished"), [(256, 0), (170, 86)])
def test_half_of_the_held_tasks_cover_the_next_poll(working, finished):
    concurrency = Concurrency(requests=16, processes=2)
    machine = StateMachine(
        boot="boot-0001", hello=Hello(version="1", kinds={}), instance="alice", now=0.0, concurrency=concurrency
    )
    for fence, stage in enumerate([Stage.RUNNING] * working + [Stage.REPORTING] * finished):
        machine.leases.add(
            Lease(task=str(fence), fence=fence, acknowledged_at=0, lease_s=60, granted_at=0, stage=stage)
        )
    request = PollRequest(boot="boot-0001", n=1, free=256, want=256)

    machine.claims.start_batch(request, working, 0.0)

    assert machine.claims.low_water == 128
