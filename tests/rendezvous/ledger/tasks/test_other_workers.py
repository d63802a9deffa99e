"""A task waits only for a worker that could get it."""

import pytest

from harness.ledger import ALICE, BOB, World, check_consistency, facts, new_task
from rendezvous.ledger.models.admin_ops import ApproveVersion
from rendezvous.ledger.models.ops import Sweep
from swarm.model import Status

APPROVED = facts(versions={"worker": "2"})
UNABLE = {"stalled": facts(versions={"worker": "2"}, is_stalled=True), "unapproved": facts(versions={"worker": "1"})}


@pytest.fixture
def world(database):
    world = World(database)
    world.apply(ApproveVersion(name="worker", version="2", who="olga"))
    world.submit(new_task())
    yield world
    check_consistency(world)
    world.close()


@pytest.mark.parametrize("bob", [*UNABLE, "able"])
def test_page_returns_to_the_worker_that_lost_it_unless_another_can_work(world, bob):
    world.claim(ALICE, facts=APPROVED)
    world.now += 200
    world.apply(Sweep())
    world.poll(BOB, facts=UNABLE.get(bob, APPROVED))

    assert bool(world.claim(ALICE, facts=APPROVED)) == (bob != "able")


@pytest.mark.parametrize("bob", [*UNABLE, "able"])
def test_refused_address_is_handed_over_only_to_a_worker_that_can_work(world, bob):
    (lease,) = world.claim(ALICE, facts=APPROVED)
    world.poll(BOB, facts=UNABLE.get(bob, APPROVED))

    assert world.fail(ALICE, lease, "address_refused") is (Status.PENDING if bob == "able" else Status.FAILED)
