"""The ledger's rules for calls of task functions."""

from collections import Counter
from collections.abc import Iterator

import pytest

from rendezvous.ledger.models.base import WorkerFacts
from rendezvous.policy.retry import longest_hold_s
from swarm.protocol.poll import ClaimLimits
from swarm.wire.tasks import NO_HOST
from tests.rendezvous.ledger_harness import ALICE, World, check_consistency, new_task

KINDS = frozenset({"noop", "fn.one", "fn.two"})
FACTS = WorkerFacts(kinds=KINDS)
NO_URLS = {"urls": (), "host": NO_HOST}


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


@pytest.mark.parametrize(
    ("kind", "reason", "retryable", "status"),
    [
        ("fn.one", "executor_error", False, "failed"),
        ("fn.one", "executor_error", True, "waiting"),
        ("fn.one", "run_too_long", True, "waiting"),
        ("fn.one", "crashed", None, "waiting"),
        ("noop", "executor_error", False, "waiting"),
    ],
)
def test_worker_decides_whether_a_call_is_retried(world, kind, reason, retryable, status):
    task = world.submit_one(kind=kind, **NO_URLS)
    (lease,) = world.claim(ALICE, facts=FACTS)
    world.fail(ALICE, lease, reason, retryable=retryable)
    assert world.task(task).status == status


def test_lease_outlasts_the_timeout_but_not_the_longest_hold(world):
    world.submit_one(kind="fn.one", max_run_s=1.0, **NO_URLS)
    (lease,) = world.claim(ALICE, facts=FACTS)
    ends_at = world.now + longest_hold_s(1.0)
    while world.now + 50.0 < ends_at:
        world.now += 50.0
        (renewed,) = world.poll(ALICE, facts=FACTS, held=(lease,), renew=(lease,)).renewed
        assert renewed.lease_s == pytest.approx(min(60.0, ends_at - world.now))


def test_plugin_with_urls_is_not_a_function_whatever_its_kind(world):
    world.submit(*(new_task(kind="fn.one", max_run_s=1.0) for _ in range(2)))
    facts = WorkerFacts(kinds=KINDS, limits=ClaimLimits(per_host=100, call_slots=1))
    failed, slow = world.claim(ALICE, facts=facts, want=2)
    world.fail(ALICE, failed, "executor_error", retryable=False)
    assert world.task(failed.task).status == "waiting"
    world.now += 50.0
    (renewed,) = world.poll(ALICE, facts=facts, held=(slow,), renew=(slow,)).renewed
    assert renewed.lease_s == pytest.approx(10.0)


def test_calls_of_all_functions_share_a_limit(world):
    world.submit(*(new_task(kind=kind, **NO_URLS) for kind in sorted(KINDS) * 5))
    facts = WorkerFacts(kinds=KINDS, limits=ClaimLimits(per_host=100, call_slots=3))
    result = world.poll(ALICE, facts=facts, want=50)
    assert Counter(grant.task.kind[:2] for grant in result.granted) == {"fn": 3, "no": 5}
    assert result.at_limit
    assert not world.claim(ALICE, facts=facts)
