"""The trial run of the scheduler that chooses offers."""

import pytest

from harness.ledger import ALICE, BOB, NOOP, World
from rendezvous.ledger.models.ops import ProcessPoll, SetHostPace
from rendezvous.ledger.tasks.offers import ChooseOffers, IdleWorker
from swarm.wire import Requires


@pytest.fixture
def world(database):
    world = World(database)
    yield world
    world.close()


def apply(world, op):
    return world.core.apply([op], now=world.now).results[0]


def choose(world, *refs, offered=()):
    workers = tuple(IdleWorker(ref=ref, facts=NOOP, limit=8, takes_only_offers=False) for ref in refs)
    chosen = apply(world, ChooseOffers(workers=workers, offered=offered))
    return {ref: [offer.id for offer in offers] for ref, offers in chosen.items()}


def test_offers_keep_the_tokens_that_their_claims_need(world):
    apply(world, SetHostPace(host="site.test", rate_per_s=1.0, burst=3.0))
    first, second, third, fourth, _ = (world.submit_one() for _ in range(5))
    assert choose(world, ALICE, BOB) == {ALICE: [first, third], BOB: [second]}
    assert choose(world, BOB, offered=(first, third)) == {BOB: [second]}

    greedy = apply(world, ProcessPoll(worker=BOB, boot="boot", facts=NOOP, want=8, withheld=(first, third)))
    assert [grant.task.id for grant in greedy.granted] == [second]
    assert [lease.task for lease in world.claim(ALICE, want=8)] == [first, third]
    assert choose(world, BOB) == {}

    world.advance(1.5)
    assert world.reader.shortest_refill_s(world.now) == 2.0
    assert choose(world, BOB) == {BOB: [fourth]}


def test_an_offer_does_not_bind_a_session_to_its_worker(world):
    task = world.submit_one(requires=Requires(session="cart"))

    assert choose(world, ALICE) == {ALICE: [task]}
    assert [lease.task for lease in world.claim(BOB)] == [task]
