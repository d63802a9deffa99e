"""Tests of the limits and host preferences that workers send with their polls."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from harness.ledger import ALICE, BOB, World, check_consistency, new_task
from rendezvous.ledger.policy.eligibility import WorkerFacts
from swarm.model import RefusalCode
from swarm.protocol.poll import ClaimLimits
from swarm.wire import Requires


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


def limited(per_host: int = 100, **limits: Any) -> WorkerFacts:
    return WorkerFacts(kinds=frozenset({"noop", "render"}), limits=ClaimLimits(per_host=per_host, **limits))


def test_full_hosts_are_skipped_and_explained(world: World) -> None:
    tasks = world.submit(*(new_task(host=host) for host in "aaaaabbbbb"))
    facts = limited(3, hosts={"a": 1})
    result = world.poll(ALICE, facts=facts, want=50)
    assert Counter(grant.host for grant in result.granted) == {"a": 1, "b": 3}
    assert result.at_limit
    other = world.submit_one(host="c")
    assert [lease.task for lease in world.claim(ALICE, facts=facts)] == [other]
    refusals = dict(world.reader.refusals(tasks[-1], [(ALICE, facts), (BOB, facts)], now=world.now))
    assert [refusal and refusal.code for refusal in refusals.values()] == [RefusalCode.CONCURRENCY_LIMIT, None]


def test_plugin_tasks_have_their_own_limit(world: World) -> None:
    world.submit(*(new_task(kind=kind) for kind in ["render", "noop"] * 5))
    result = world.poll(ALICE, facts=limited(plugin_kinds=("render",), plugin_slots=2), want=50)
    assert Counter(grant.task.kind for grant in result.granted) == {"render": 2, "noop": 5}
    assert result.at_limit


def test_tasks_for_the_browser_have_their_own_limit_across_hosts(world: World) -> None:
    requires = Requires(labels=("render",))
    world.submit(*(new_task(host=host, requires=requires) for host in "aabbc"), new_task(host="d"), new_task(host="d"))
    facts = msgspec.structs.replace(limited(render_slots=3), labels=frozenset({"render"}))
    result = world.poll(ALICE, facts=facts, want=50)
    assert [grant.host for grant in result.granted] == ["a", "a", "b", "d", "d"]
    assert result.at_limit
    assert not world.claim(ALICE, facts=facts)


def test_connected_host_is_preferred_within_a_priority(world: World) -> None:
    world.submit(new_task(host="new"), new_task(host="connected"), new_task(host="urgent", priority=6))
    result = world.poll(ALICE, facts=limited(hosts={"connected": 9}), want=9)
    assert [grant.host for grant in result.granted] == ["urgent", "connected", "new"]
    assert not result.at_limit


def test_only_one_task_is_preferred_per_idle_connection(world: World) -> None:
    a, b, first, second, _ = world.submit(*(new_task(host=host) for host in "abccc"))
    facts = limited(hosts={"c": 9})
    assert [lease.task for lease in world.claim(ALICE, 2, facts=facts)] == [first, a]
    assert [lease.task for lease in world.claim(ALICE, 2, facts=facts)] == [b, second]


def test_large_claim_keeps_the_order_across_uneven_hosts(world: World) -> None:
    rng = random.Random(1)
    tasks = world.submit(*(new_task(host=f"host-{int(rng.paretovariate(0.5))}") for _ in range(300)))
    assert [lease.task for lease in world.claim(ALICE, 256)] == tasks[:256]
