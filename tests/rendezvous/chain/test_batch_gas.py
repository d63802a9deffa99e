"""Batches on a chain with dear storage, and batches that revert although their dry runs succeed."""

from __future__ import annotations

import pytest

from harness.chain.evm import MAX_GAS
from harness.chain.fake_chain import CONTRACT
from harness.chain.pay_world import ALICE, REWARD, assert_reconciled
from rendezvous.ledger.money.ops import IntentKind
from tests.rendezvous.chain.test_gas import Root, root

__all__ = ["root"]

#: The further gas that geth 1.17.12 estimates for a refund to an empty balance.
AMSTERDAM_SLOT_GAS = 98_692


def list_batches(root: Root) -> list[tuple[int, bool]]:
    """Return the number of tasks in each mined funding, and whether it succeeded."""
    receipts = [item for block in root.chain.blocks for item in block.receipts.items()]
    # The selector and four words precede the IDs.
    return [(len(root.chain.known[tx].data) // 32 - 4, receipt["status"] == "0x1") for tx, receipt in receipts]


@pytest.mark.parametrize(
    ("tasks", "event_gas"), [(10, 2_000_000), pytest.param(200, 85_000, marks=pytest.mark.slow)], ids=["small", "large"]
)
async def test_batch_is_split_if_its_estimate_exceeds_the_transaction_cap(root: Root, tasks, event_gas) -> None:
    root.chain.event_gas = event_gas
    root.chain.block_gas = 200_000_000
    root.submit(tasks, 10 * REWARD)
    await root.run(4)
    assert list_batches(root) == [(tasks // 2, True)] * 2
    assert root.count_done(IntentKind.CREATE) == tasks


async def test_single_item_above_the_transaction_cap_gets_its_estimate(root: Root) -> None:
    root.chain.event_gas = MAX_GAS
    root.submit(1, 100 * REWARD)
    await root.run(2)
    assert list_batches(root) == [(1, True)]


async def test_gas_limit_leaves_room_for_a_new_storage_slot(root: Root) -> None:
    root.submit(1)
    await root.world.rounds()
    (version,) = root.versions
    call = {"from": version.sender, "to": CONTRACT, "data": "0x" + version.data.hex(), "value": hex(version.value)}
    assert version.gas >= int(await root.chain.call("eth_estimateGas", call), 16) + AMSTERDAM_SLOT_GAS


async def test_reverted_batch_is_delayed_and_halved(root: Root) -> None:
    root.chain.fails = lambda tx: tx.value > 4 * REWARD
    root.submit(7)
    await root.run(2, block_s=1)
    assert len(root.versions) == 1, "the next batch waits"
    assert root.world.conditions == ()

    await root.run(5)
    assert list_batches(root) == [(7, False), (3, True), (3, True), (1, True)]
    assert root.world.conditions == ()


@pytest.mark.slow
async def test_repeated_reverts_alert_and_slow_down_until_the_payment_succeeds(root: Root) -> None:
    root.submit(1)
    await root.run(2)
    assert root.work() == 1
    root.chain.fails = lambda _: True
    await root.run(6)
    (condition,) = root.world.conditions
    assert (condition.code, condition.urgent) == ("batch_reverts", True)
    assert condition.message.startswith("2 transactions have reverted")

    await root.run(30)
    assert len(root.versions) == 1 + 5
    root.configure()
    await root.world.rounds()
    assert root.world.condition_codes == {"batch_reverts"}, "the alert survives a restart"

    root.chain.fails = lambda _: False
    await root.run(4, block_s=300)
    assert root.world.conditions == ()
    assert root.chain.ether(ALICE.address) == REWARD
    await assert_reconciled(root.world)
