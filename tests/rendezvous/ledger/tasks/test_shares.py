"""The choice of the job that gets a core. ``tests/simulation/test_shares.py`` checks the shares over time."""

from msgspec.structs import replace

from swarm.protocol.poll import ClaimLimits
from swarm.wire.workers import Resources
from tests.rendezvous.ledger.tasks.test_calls import FACTS, submit_calls, world
from tests.rendezvous.ledger_harness import ALICE, BOB

__all__ = ["world"]


def offer(cores, slots, **finished):
    limits = ClaimLimits(per_host=1, call_slots=slots, finished_calls=finished)
    return replace(FACTS, resources=Resources(cores), limits=limits)


def claim(world, facts, worker=ALICE):
    grants = world.poll(worker, facts=facts, want=50, partial=True).granted
    return [(grant.task.job, grant.task.job_cores) for grant in grants]


def test_call_that_is_being_uploaded_holds_no_core(world):
    submit_calls(world, 1, job="large")
    assert claim(world, offer(1, 1)) == [("large", 1)]
    submit_calls(world, 1, job="next")
    assert claim(world, offer(1, 2)) == []
    assert claim(world, offer(1, 2, large=1)) == [("next", 1)]


def test_job_without_cores_is_found_behind_many_that_hold_some(world):
    for number in range(6):
        submit_calls(world, 2, job=f"old-{number}")
    assert len(set(claim(world, offer(6, 6)))) == 6
    world.now += 1
    submit_calls(world, 1, job="new")
    assert claim(world, offer(1, 1), BOB) == [("new", 1)]
