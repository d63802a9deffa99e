"""The growth of a channel's collateral with its worker's pace."""

from __future__ import annotations

import pytest

from harness.ledger import ALICE, BOB, CID, World
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.policy.collateral import PACE_WINDOW_S
from tests.rendezvous.ledger.money.test_channels import PAYER, REWARD, channel, observe, submit, world
from tests.rendezvous.ledger.money.test_collateral_limits import finish_fundings, list_targets

__all__ = ["world"]

pytestmark = pytest.mark.slow


def earn(world: World, count: int, worker: WorkerRef = ALICE) -> None:
    while count:
        leases = world.claim(worker, want=count)
        assert leases
        done = tuple(DoneItem(task=lease.task, fence=lease.fence, cid=CID, size_bytes=10) for lease in leases)
        world.poll(worker, done=done, partial=True)
        count -= len(leases)


def fund(world: World, worker: WorkerRef = ALICE) -> None:
    """Make the worker's requested deposit final."""
    assert finish_fundings(world) == 1
    observe(world, locked=channel(world, worker).target_wei, who=worker)


def start_earning(world: World, worker: WorkerRef = ALICE) -> None:
    earn(world, 1, worker)
    fund(world, worker)


def test_fast_worker_is_topped_up_early_and_after_a_restart(world: World) -> None:
    submit(world, 1_500)
    start_earning(world)
    earn(world, 62)
    assert list_targets(world) == [257]
    world.close()
    world.open()
    earn(world, 1)
    assert list_targets(world) == [257, 64 + 20 * 64]


def test_only_recent_earnings_count(world: World) -> None:
    submit(world, 1_500)
    start_earning(world)
    earn(world, 9)
    world.advance(PACE_WINDOW_S + 1)
    earn(world, 54)
    assert list_targets(world) == [257, 64 + 20 * 54]


def test_slow_worker_gets_no_more_than_a_new_one(world: World) -> None:
    submit(world, 500)
    start_earning(world)
    for _ in range(20):
        world.advance(PACE_WINDOW_S + 1)
        earn(world, 10)
    assert list_targets(world) == [257, 194 + 256]


def test_partly_funded_channel_is_topped_up_only_when_it_is_low(world: World) -> None:
    submit(world, 1_000)
    earn(world, 1)
    finish_fundings(world)
    observe(world, locked=150 * REWARD)
    earn(world, 85)
    assert list_targets(world) == [257]
    earn(world, 1)
    assert list_targets(world) == [257, 1_000]


def test_pace_in_one_job_does_not_lock_more_than_the_next_job_can_pay(world: World) -> None:
    submit(world, 100)
    start_earning(world)
    earn(world, 99)
    submit(world, 10, owner="another")
    earn(world, 1)
    assert list_targets(world) == [100, 110]


def test_unequal_workers_shares_leave_no_tasks_to_wait_for_another_deposit(world: World) -> None:
    submit(world, 2_000)
    start_earning(world)
    start_earning(world, BOB)
    earn(world, 62, BOB)
    earn(world, 63)
    earn(world, 100)
    earn(world, 1, BOB)
    assert list_targets(world) == [257, 257, 1_001, 999]


def test_first_worker_leaves_the_rest_of_a_small_job_to_the_second(world: World) -> None:
    submit(world, 21)
    world.poll(BOB)
    earn(world, 1)
    assert list_targets(world) == [17]


def test_share_of_a_worker_that_has_left_is_not_funded_twice(world: World) -> None:
    submit(world, 1000, budget_wei=1000 * REWARD)
    start_earning(world)
    earn(world, 127)
    fund(world)
    assert list_targets(world) == [257, 951]
    world.advance(PACE_WINDOW_S + 1)
    start_earning(world, BOB)
    earn(world, 200, BOB)
    bob = channel(world, BOB)
    assert 200 * REWARD < bob.target_wei - bob.owed_wei <= 256 * REWARD


def test_top_up_that_a_reorganisation_undoes_covers_no_voucher(world: World) -> None:
    submit(world, 600)
    start_earning(world)
    earn(world, 199)
    fund(world)
    observe(world, locked=257 * REWARD, number=2)
    earn(world, 60)
    voucher = MoneyReader(world.reader).vouchers_since(PAYER, ALICE.address, since_wei=256 * REWARD)
    assert voucher.cumulative_wei == 257 * REWARD
    _first, _undone, requested_again = list_targets(world)
    assert 260 < requested_again <= 600


@pytest.mark.parametrize(
    ("idle_s", "is_funded", "target"),
    [(0, True, 1), (PACE_WINDOW_S + 1, False, 1), (PACE_WINDOW_S + 1, True, 257)],
    ids=["working", "waiting", "gone"],
)
def test_other_workers_collateral_counts_against_the_budget_until_it_stops_earning(
    world: World, idle_s: float, is_funded: bool, target: int
) -> None:
    submit(world, 700, budget_wei=700 * REWARD)
    start_earning(world)
    earn(world, 127)
    if is_funded:
        fund(world)
    assert list_targets(world) == [257, 700]
    world.advance(idle_s)
    earn(world, 1, BOB)
    assert channel(world, BOB).target_wei == target * REWARD
