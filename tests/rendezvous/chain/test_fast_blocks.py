"""Finality and the watch for reorgs, with the default rules, on chains with different block times."""

from __future__ import annotations

import pytest

from harness.chain.pay_world import ALICE, REWARD
from rendezvous.chain.view import OutboxRules
from tests.rendezvous.chain.test_gas import Root, root

__all__ = ["root"]


async def run(root: Root, duration_s: int, *, blocks_per_s: int) -> None:
    """Run the outbox, and then mine for this long. Timestamps are whole seconds."""
    await root.world.rounds()
    for block in range(duration_s * blocks_per_s):
        root.chain.mine(seconds=int(block % blocks_per_s == 0))
    root.world.advance(duration_s)
    await root.world.rounds()


@pytest.mark.parametrize("blocks_per_s", [1, 5])
async def test_transaction_is_final_after_twelve_seconds(root: Root, blocks_per_s: int) -> None:
    root.world.rules = OutboxRules()
    await run(root, 30, blocks_per_s=blocks_per_s)
    (task,) = root.submit(1)
    await run(root, 12, blocks_per_s=blocks_per_s)
    assert root.world.view(task).on_chain is None
    await run(root, 1, blocks_per_s=blocks_per_s)
    assert root.world.view(task).on_chain is not None
    view = root.world.sender.seen
    assert view.head - view.final == 12 * blocks_per_s, "a full node keeps the state of only 128 blocks"


async def test_finality_follows_a_fork_that_shortens_blocks(root: Root) -> None:
    root.world.rules = OutboxRules()
    await run(root, 120, blocks_per_s=1)
    await run(root, 30, blocks_per_s=5)
    view = root.world.sender.seen
    assert view.head - view.final == 60


@pytest.mark.parametrize("lost_s", [20, 120])
async def test_payment_that_a_reorg_discards_is_made_again(root: Root, lost_s: int) -> None:
    root.world.rules = OutboxRules()
    await run(root, 30, blocks_per_s=5)
    (task,) = root.submit(1)
    await run(root, 30, blocks_per_s=5)
    assert root.work() == 1
    await run(root, lost_s, blocks_per_s=5)
    assert root.world.view(task).paid is not None

    root.chain.reorg(5 * lost_s, drop_rate=1.0)
    assert root.chain.ether(ALICE.address) == 0
    await run(root, 1, blocks_per_s=5)
    assert root.world.view(task).paid is None
    await run(root, 15, blocks_per_s=5)
    assert root.chain.ether(ALICE.address) == REWARD
    assert root.world.view(task).paid is not None
    assert root.world.conditions == ()
