"""Earlier work does not count against a requester or job."""

import pytest
import uuid_utils

from harness.ledger import ALICE, BOB, CID, new_task
from swarm.content.manifest import ContentRef
from swarm.wire.tasks import MAX_CALL_RUN_S
from tests.rendezvous.ledger.tasks.test_calls import FACTS, NO_URLS, world

__all__ = ["world"]

JOB = str(uuid_utils.uuid7())
both_levels = pytest.mark.parametrize("rival", ["bob", "alice"], ids=["requesters", "jobs"])


def submit(world, owner, count=1, kind="fn.one", **fields):
    calls = [new_task(kind=kind, max_run_s=MAX_CALL_RUN_S, **NO_URLS) for _ in range(count)]
    return world.submit(*calls, owner=owner, **fields)


def submit_long_call(world):
    return submit(world, "alice", job=JOB, is_open=True)[0]


def run_for(world, lease, seconds):
    for _ in range(seconds // 20):
        world.advance(20)
        assert world.poll(ALICE, facts=FACTS, held=(lease,), renew=(lease,)).renewed


def complete(world, worker, lease, ran_s):
    world.complete(worker, lease, call_record=ContentRef(CID, 10), ran_s=ran_s)


def count_calls_before(world, task):
    """Run one-second calls until this task is granted."""
    count = 0
    while (lease := world.claim(BOB, facts=FACTS)[0]).task != task:
        world.now += 1
        complete(world, BOB, lease, 1.0)
        count += 1
    return count


@both_levels
@pytest.mark.parametrize("has_stuck_job", [False, True])
def test_finished_call_leaves_no_debt(world, rival, has_stuck_job):
    if has_stuck_job:
        submit(world, rival, kind="fn.missing")
    submit_long_call(world)
    (lease,) = world.claim(ALICE, facts=FACTS)
    run_for(world, lease, 600)
    complete(world, ALICE, lease, 600.0)
    world.advance(3 * 86_400)
    world.poll(BOB, facts=FACTS)
    submit(world, rival, 30)
    assert count_calls_before(world, submit_long_call(world)) <= 3


@both_levels
@pytest.mark.parametrize("has_backlog", [False, True])
def test_running_call_counts_only_until_it_ends(world, rival, has_backlog):
    submit_long_call(world)
    (lease,) = world.claim(ALICE, facts=FACTS)
    queued = submit_long_call(world) if has_backlog else None
    run_for(world, lease, 600)
    submit(world, rival, 40)
    run_for(world, lease, 20)
    complete(world, ALICE, lease, 620.0)
    world.poll(BOB, facts=FACTS)
    assert count_calls_before(world, queued or submit_long_call(world)) <= 3
