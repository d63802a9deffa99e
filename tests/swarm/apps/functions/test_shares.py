"""The confinement of a job's calls to its cores."""

import pytest
import trio

from swarm.apps.functions.executor import JobCore
from swarm.apps.functions.presence import Presence
from swarm.executors.base import TaskDeferred


@pytest.mark.parametrize(("call_s", "expected"), [(0.5, ["ran"] * 3), (60.0, ["released", "ran", "ran"])])
async def test_call_beyond_the_share_waits_briefly(autojump_clock, call_s, expected):
    job = Presence("job", "alice")
    job.share.total_tokens = 2
    outcomes = []

    async def call():
        with job.run("lab.fit"):
            try:
                async with JobCore():
                    await trio.sleep(call_s)
                outcomes.append("ran")
            except TaskDeferred:
                outcomes.append("released")

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(call)
    assert outcomes == expected
