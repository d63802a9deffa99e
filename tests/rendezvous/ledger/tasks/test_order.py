"""Grant order and timing: tiers, ageing, the swarm-wide rate limit and crawl delays."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from harness.ledger import ALICE, BOB, CID, FAST, NOOP, World, check_consistency, new_task
from rendezvous.ledger.models.admin_ops import RevokeLeases
from rendezvous.ledger.models.ops import LeaseRef, SetHostPace
from rendezvous.ledger.policy.order import AGEING_S
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import Refusal, RefusalCode, Status, TaskId


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    world = World(tmp_path / "ledger.sqlite")
    yield world
    check_consistency(world)
    world.close()


def refused(world: World, task: TaskId) -> Refusal:
    """Claim a task by ID and return the rejection, checking that the explain query agrees."""
    refusal = world.poll(ALICE, offers=(task,), explain=True, partial=True).refused[task]
    ((_, explained),) = world.reader.refusals(task, [(ALICE, NOOP)], now=world.now)
    assert explained == refusal
    return refusal


def tiers_of(world: World, leases: list[LeaseRef]) -> Counter[str]:
    return Counter(world.task(lease.task).tier for lease in leases)


# ── tiers and age ─────────────────────────────────────────────────────────────────────────────────────────────────


def test_busy_tiers_share_grants_70_to_30(world: World) -> None:
    world.submit(*(new_task(tier="bulk", priority=9) for _ in range(200)))
    world.submit(*(new_task(tier="interactive", priority=0) for _ in range(200)))
    assert tiers_of(world, world.claim(ALICE, 100)) == {"interactive": 70, "bulk": 30}
    one_by_one = [lease for _ in range(50) for lease in world.claim(BOB)]
    assert tiers_of(world, one_by_one) == {"interactive": 35, "bulk": 15}


def test_only_busy_tier_gets_all_grants(world: World) -> None:
    world.submit(*(new_task(tier="bulk") for _ in range(20)))
    assert len(world.claim(ALICE, 20)) == 20


def test_interactive_task_overtakes_bulk_backlog(world: World) -> None:
    world.submit(*(new_task(tier="bulk", priority=9) for _ in range(500)))
    for _ in range(20):
        world.claim(ALICE, 5)
        task = world.submit_one(tier="interactive", priority=0)
        assert [lease.task for lease in world.claim(BOB)] == [task]


def test_ageing_lets_low_priority_task_overtake_new_ones(world: World) -> None:
    old = world.submit_one(priority=0)
    world.advance(9 * AGEING_S - 60)
    urgent = world.submit_one(priority=9)
    world.advance(120)
    world.submit_one(priority=9)
    assert [lease.task for lease in world.claim(ALICE, 2)] == [urgent, old]


# ── swarm-wide rate limit ─────────────────────────────────────────────────────────────────────────────────────────


def test_swarm_rate_limit_applies_across_hosts(tmp_path: Path) -> None:
    world = World(tmp_path / "ledger.sqlite", attrs.evolve(FAST, swarm_rate_per_s=2.0, swarm_burst=3.0))
    tasks = world.submit(*(new_task(host=f"host{n}.test") for n in range(10)))
    assert len(world.claim(ALICE, 10)) == 3
    result = world.poll(BOB, want=5)
    assert result.granted == ()
    assert result.retry_after_s == pytest.approx(0.5)
    refusal = refused(world, tasks[9])
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.SWARM_PACED, pytest.approx(0.5))
    world.advance(1.0)
    assert len(world.claim(BOB, 10)) == 2
    world.close()


def test_requeued_tasks_consume_tokens(tmp_path: Path) -> None:
    settings = LedgerSettings(host_rate_per_s=0.1, host_burst=2.0, swarm_rate_per_s=1.0, swarm_burst=50.0)
    world = World(tmp_path / "ledger.sqlite", settings)
    world.submit(new_task(), new_task())
    for _ in range(2):
        (lease,) = world.claim(ALICE)
        world.release(ALICE, lease)
    assert world.claim(ALICE) == []
    world.advance(10.0)
    (lease,) = world.claim(ALICE)
    world.apply(RevokeLeases(tasks=(lease.task,), who="olga"))
    assert world.claim(BOB) == []
    check_consistency(world)
    world.close()


def test_changed_swarm_rate_limit_applies_on_restart(tmp_path: Path) -> None:
    world = World(tmp_path / "ledger.sqlite", attrs.evolve(FAST, swarm_rate_per_s=2.0, swarm_burst=3.0))
    *_, last = world.submit(*(new_task() for _ in range(50)))
    world.claim(ALICE, 1)
    world.close()
    world.settings = attrs.evolve(FAST, swarm_rate_per_s=1.0, swarm_burst=1.0)
    world.open()
    assert len(world.claim(ALICE, 10)) == 1
    world.close()
    world.settings = FAST
    world.open()
    assert world.reader.refusals(last, [(ALICE, NOOP)], now=world.now) == [(ALICE, None)]
    assert len(world.claim(ALICE, 10)) == 10
    world.close()


# ── crawl delays ──────────────────────────────────────────────────────────────────────────────────────────────────


def set_crawl_delay(world: World, delay_s: float = 2.0) -> None:
    world.apply(SetHostPace(host="site.test", rate_per_s=1 / delay_s, burst=1.0, one_at_a_time=True))


def test_crawl_delay_allows_one_grant_and_starts_when_it_finishes(world: World) -> None:
    tasks = world.submit(*(new_task(priority=9) for _ in range(3)))
    other = world.submit_one(host="other.test", priority=0)
    set_crawl_delay(world)
    (lease, other_lease) = world.claim(ALICE, 5)
    assert (lease.task, other_lease.task) == (tasks[0], other)
    world.advance(50.0)
    assert world.claim(BOB, 5) == []
    refusal = refused(world, tasks[1])
    assert refusal.code is RefusalCode.HOST_BUSY
    assert "2 s between requests" in refusal.message
    assert world.complete(ALICE, lease) is Status.COMPLETED
    assert world.claim(BOB) == []
    assert refused(world, tasks[1]).code is RefusalCode.HOST_PACED
    assert world.reader.openings(world.now)[0] == pytest.approx(world.now + 2.0)
    world.advance(1.9)
    assert world.claim(BOB) == []
    world.advance(0.2)
    assert [lease.task for lease in world.claim(BOB, 5)] == [tasks[1]]


@pytest.mark.parametrize("end", ["complete", "fail", "release", "cancel", "expire", "take_back"])
def test_crawl_delay_starts_however_the_grant_finishes(world: World, end: str) -> None:
    first, second = world.submit(new_task(), new_task())
    set_crawl_delay(world, 20.0)
    (lease,) = world.claim(ALICE)
    world.advance(10.0)
    if end == "complete":
        world.complete(ALICE, lease, cid=CID)
    elif end == "fail":
        world.fail(ALICE, lease, reason="http_4xx")
    elif end == "release":
        world.release(ALICE, lease)
    elif end == "cancel":
        world.cancel(first)
    elif end == "take_back":
        world.apply(RevokeLeases(tasks=(first,), who="olga"))
    else:
        world.advance(51.0)
    world.advance(19.0)
    assert world.claim(BOB) == []
    world.advance(2.0)
    assert [lease.task for lease in world.claim(BOB, 5)] in ([first], [second])


def test_new_crawl_delay_waits_for_active_grants(world: World) -> None:
    world.submit(*(new_task() for _ in range(6)))
    leases = world.claim(ALICE, 3)
    set_crawl_delay(world)
    world.advance(10.0)
    for lease in leases:
        assert world.claim(BOB) == []
        world.complete(ALICE, lease)
    world.advance(2.1)
    assert len(world.claim(BOB, 3)) == 1


def test_expired_task_does_not_keep_delayed_host_busy(world: World) -> None:
    _, second = world.submit(new_task(expires_in_s=5.0), new_task())
    set_crawl_delay(world)
    world.now += 6.0  # no sweep has run yet
    assert world.claim(ALICE) == []
    world.advance(2.1)
    assert [lease.task for lease in world.claim(ALICE)] == [second]


def test_removing_crawl_delay_reopens_host(world: World) -> None:
    world.submit(*(new_task() for _ in range(3)))
    set_crawl_delay(world)
    world.claim(ALICE)
    world.apply(SetHostPace(host="site.test", rate_per_s=0.0, burst=1.0))
    assert len(world.claim(BOB, 5)) == 2


def test_crawl_delay_survives_restart(world: World) -> None:
    world.submit(*(new_task() for _ in range(2)))
    set_crawl_delay(world)
    (lease,) = world.claim(ALICE)
    world.close()
    world.open()
    assert world.claim(BOB) == []
    world.complete(ALICE, lease)
    assert world.claim(BOB) == []
    world.advance(2.1)
    assert len(world.claim(BOB)) == 1
