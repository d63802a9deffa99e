"""The reward per core-hour that a worker measures."""

import pytest
import trio

from swarm.apps.functions.presence import Presence
from swarm.apps.functions.worker.wage import RequesterTotals, is_underpaid
from swarm.wire.workers import Resources


@pytest.mark.parametrize(
    ("cores", "ran_s", "failed_s", "wage_wei", "is_left"),
    [(1, 90, 0, 40, False), (4, 90, 0, 10, True), (4, 45, 0, 20, False), (1, 90, 90, 20, True)],
)
async def test_wage_counts_cores_and_failed_calls(autojump_clock, *, cores, ran_s, failed_s, wage_wei, is_left):
    presence = Presence("job", "alice", is_paid=True, past_core_s=failed_s)
    with presence.run("f") as running, presence.run("f") as waiting:
        running.reward_wei = waiting.reward_wei = 1
        running.resources, running.reserved_at = Resources(cores=cores), trio.current_time()
        await trio.sleep(ran_s)

        assert (presence.wage_wei, is_underpaid(presence, 30)) == (wage_wei, is_left)


@pytest.mark.parametrize(
    ("requester", "first_wei", "second_wei", "is_left"),
    [("alice", 1, 1, True), ("bob", 1, 1, False), ("alice", 100, 1, False), ("alice", 1, 20, False)],
)
async def test_small_jobs_share_their_requesters_trial(requester, first_wei, second_wei, is_left):
    totals = RequesterTotals()
    totals.update([Presence("first", "alice", is_paid=True, past_core_s=50, earned_wei=first_wei)])
    second = Presence("second", requester, is_paid=True, past_core_s=15, earned_wei=second_wei)
    for _ in range(5):
        totals.update([second])

    assert is_underpaid(second, 3600, totals.measure_trial(requester, 3600)) == is_left
