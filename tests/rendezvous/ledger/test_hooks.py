"""Applications take part in the ledger's transactions through their hooks."""

import pytest

from harness.ledger import ALICE, FAST, World, new_task
from rendezvous.ledger.core import LedgerCore
from rendezvous.ledger.hooks import LedgerHooks, one_by_one
from rendezvous.ledger.ledger import open_ledger
from rendezvous.ledger.models.base import Operation
from swarm.errors import ConfigurationError, SwarmError
from swarm.model import CRAWL_KIND, Status, Transition
from swarm.wire import CrawlRules

SITE = "http://a.example/"


class Count(Operation[int], frozen=True):
    """An operation that no part of the core knows."""


class CountingHooks(LedgerHooks):
    def load_handlers(self):
        return {Count: one_by_one(lambda tx, _: tx.next("counted"))}


class FailingHooks(LedgerHooks):
    def before_commit(self, tx):
        if any(event.move is Transition.GRANT for event in tx.events):
            raise RuntimeError("the hook failed")


@pytest.fixture
def world(database):
    world = World(database)
    yield world
    world.close()


def reopen(world: World, *hooks: LedgerHooks) -> None:
    world.core.close()
    world.core = LedgerCore(world.engine, hooks=hooks, settings=world.settings)


def test_application_handles_its_own_operation(world):
    reopen(world, CountingHooks())
    assert world.apply_group(Count(), Count()) == [1, 2]


def test_operation_without_a_handler_fails_alone(world):
    reopen(world)
    with pytest.raises(SwarmError, match="no application of this root handles Count"):
        world.apply(Count())
    assert world.reader.task(world.submit_one()).status == Status.PENDING


def test_failing_hook_rolls_back_the_operation(world):
    reopen(world, FailingHooks())
    task = world.submit_one()
    with pytest.raises(RuntimeError, match="the hook failed"):
        world.poll(ALICE, want=1)
    assert world.reader.task(task).status == Status.PENDING


async def test_ledger_with_crawls_needs_the_crawler(world):
    world.submit(new_task(kind=CRAWL_KIND, urls=(SITE,)), crawl=CrawlRules(start=(SITE,)))
    with pytest.raises(ConfigurationError, match="without the crawler"):
        async with open_ledger(world.location, FAST, hooks=()):
            pass
