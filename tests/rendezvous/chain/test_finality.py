"""Tests for nonce gaps after reorgs, and for finality detection."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest
from structlog.testing import capture_logs

from harness.chain.failures import FlakyRpc
from harness.chain.pay_world import REWARD, PayWorld, assert_reconciled
from harness.services.hardhat import Chain
from rendezvous.chain.escrow import TaskState
from rendezvous.chain.finality import Finality
from rendezvous.chain.rpc import Call
from rendezvous.chain.view import ChainAlertCode, OutboxRules
from rendezvous.ledger.money.ops import ResumeSender
from swarm.errors import RpcError
from tests.rendezvous.chain.edges import nonce, send_foreign, transaction_states

# ── gaps ──────────────────────────────────────────────────────────────────────────────────────────────────────────


async def fork_from(chain: Chain, snapshot: str, blocks: int) -> None:
    """Revert to a snapshot, losing its later transactions, and mine different blocks."""
    assert await chain.rpc.call("evm_revert", snapshot)
    await chain.rpc.call("evm_increaseTime", 7)
    await chain.mine(blocks)


async def transaction_at(chain: Chain, at: int) -> dict[str, Any]:
    """Return the mined transaction that used this nonce."""
    for number in range(await chain.head(), 0, -1):
        block = await chain.rpc.call("eth_getBlockByNumber", hex(number), True)
        for each in block["transactions"]:
            if each["from"] == chain.signer.address.lower() and int(each["nonce"], 16) == at:
                return dict(each)
    raise AssertionError(f"nonce {at} wasn't used")


async def test_nonce_gap_after_reorg_is_filled(chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc) -> None:
    await world.claim_key()
    await chain.automine(False)
    snapshot = await chain.rpc.call("evm_snapshot")
    await send_foreign(chain)
    await chain.mine(1)
    await world.rounds()
    assert ChainAlertCode.SENDER_STOPPED in world.condition_codes
    assert world.apply(ResumeSender(address=chain.signer.address, next_nonce=1))
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    await chain.mine(1)
    await world.rounds()
    assert transaction_states(world) == ["mined"]

    await fork_from(chain, snapshot, 4)  # the foreign transaction is lost for good
    assert await nonce(chain) == 0
    await world.rounds()
    assert transaction_states(world) == ["sent", "sent"]  # the no-op, then our funding
    assert world.condition_codes <= {ChainAlertCode.NOT_MINED}
    await chain.mine(1)
    assert await nonce(chain) == 2
    no_op = await transaction_at(chain, 0)
    assert (no_op["to"], no_op["value"], no_op["input"]) == (chain.signer.address.lower(), "0x0", "0x")
    await world.run_until_final(times=1)
    assert world.view(task).on_chain is not None
    world.run_task()
    await world.run_until_final()
    assert world.view(task).paid is not None
    assert await nonce(chain) == 3
    await assert_reconciled(world)


async def test_abandoned_nonce_freed_by_reorg_is_filled_with_no_op(
    chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc
) -> None:
    await world.claim_key()
    await chain.automine(False)
    snapshot = await chain.rpc.call("evm_snapshot")
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    await send_foreign(chain, at=0)  # replaces ours
    await chain.mine(1)
    await world.rounds()
    await chain.mine(3)
    await world.rounds()
    assert transaction_states(world) == ["abandoned"]
    assert world.apply(ResumeSender(address=chain.signer.address, next_nonce=1))
    await world.rounds()
    await chain.mine(1)
    await world.rounds()
    assert transaction_states(world) == ["abandoned", "mined"]  # the same funding, under another nonce

    await fork_from(chain, snapshot, 7)
    await world.rounds()
    assert transaction_states(world) == ["sent", "sent"]
    await chain.mine(1)
    no_op = await transaction_at(chain, 0)
    assert (no_op["to"], no_op["value"], no_op["input"]) == (chain.signer.address.lower(), "0x0", "0x")
    await world.run_until_final(times=1)
    world.run_task()
    await world.run_until_final()
    assert world.view(task).paid is not None
    assert (await world.chain_task(task)).state is TaskState.PAID
    assert await nonce(chain) == 3
    await assert_reconciled(world)


# ── finality ──────────────────────────────────────────────────────────────────────────────────────────────────────

FINALIZED = OutboxRules(
    finality_blocks=3,
    finalized_tag=True,
    watch_blocks=8,
    watch_s=0.0,
    stuck_blocks=3,
    linger_s=0.0,
    foreign_nonce_grace_s=0.0,
)


def finalized_at(height: int | None) -> Any:
    """Return a tamper callback that reports this height as finalized, or an error for None."""

    def rewrite(method: str, params: Sequence[Any], result: Any) -> Any:
        if method != "eth_getBlockByNumber" or params[0] != "finalized":
            return result
        return RpcError(-39001, "unknown block") if height is None else {**result, "number": hex(height)}

    return rewrite


async def test_finalized_tag_determines_finality(chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc) -> None:
    world.rules = FINALIZED
    await world.claim_key()
    start_block = await chain.head()
    flaky_rpc.tamper = finalized_at(start_block)
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    await chain.mine(8)  # more than the confirmation depth
    await world.rounds()
    assert transaction_states(world) == ["mined"]
    assert world.view(task).on_chain is None
    flaky_rpc.tamper = finalized_at(start_block + 1)
    await world.rounds()
    assert transaction_states(world) == ["final"]
    assert world.view(task).on_chain is not None
    flaky_rpc.tamper = None  # a Hardhat node calls its newest block finalized
    world.run_task()
    await world.rounds()
    await world.rounds()
    assert world.view(task).paid is not None
    assert await nonce(chain) == 2
    await assert_reconciled(world)


async def test_missing_finalized_tag_falls_back_to_depth_and_warns_once(
    chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc
) -> None:
    world.rules = FINALIZED
    await world.claim_key()
    flaky_rpc.tamper = finalized_at(None)
    task = world.submit_one(reward_wei=REWARD)
    with capture_logs() as logs:
        await world.rounds()
        await chain.mine(2)
        await world.rounds()
        assert transaction_states(world) == ["mined"]
        await chain.mine(1)
        await world.rounds()
        assert transaction_states(world) == ["final"]
    (warning,) = [each for each in logs if each["event"] == "finalized_unknown"]
    assert warning["counted_instead_blocks"] == 3
    assert "unknown block" in warning["reason"]
    world.run_task()
    await world.run_until_final(blocks=4)
    assert world.view(task).paid is not None
    await assert_reconciled(world)


async def test_failing_finalized_query_does_not_fall_back_to_depth(
    chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc
) -> None:
    world.rules = FINALIZED
    await world.claim_key()
    flaky_rpc.tamper = finalized_at(await chain.head())
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    flaky_rpc.tamper = finalized_at(None)
    await chain.mine(8)
    await world.rounds()
    assert transaction_states(world) == ["mined"]
    flaky_rpc.tamper = None
    await world.rounds()
    assert world.view(task).on_chain is not None


# ── development chains ────────────────────────────────────────────────────────────────────────────────────────────


class StubNode:
    """A node with fixed results for some methods."""

    def __init__(self, **results: Any) -> None:
        self.results = results

    async def call(self, method: str, *params: Any) -> Any:
        raise NotImplementedError

    async def batch(self, calls: Sequence[Call]) -> list[Any]:
        unknown = RpcError(-32601, "the method does not exist/is not available")
        return [self.results.get(method, unknown) for method, _ in calls]


@pytest.mark.parametrize(
    ("node", "final"),
    [
        (StubNode(hardhat_getAutomine=True, web3_clientVersion="HardhatNetwork/3.18.0", eth_chainId="0x7a69"), 20),
        (StubNode(hardhat_getAutomine=False, web3_clientVersion="HardhatNetwork/3.18.0", eth_chainId="0x7a69"), 8),
        (StubNode(anvil_getAutomine=True, web3_clientVersion="anvil/v1.3.0", eth_chainId="0x7a69"), 20),
        (StubNode(web3_clientVersion="Ganache/v7.9.2/EthereumJS TestRPC/v7.9.2", eth_chainId="0x539"), 20),
        (StubNode(web3_clientVersion="Geth/v1.16.0-stable/linux-amd64/go1.24", eth_chainId="0x539"), 20),
        (StubNode(web3_clientVersion="Geth/v1.16.0-stable/linux-amd64/go1.24", eth_chainId="0x1"), 8),
        (StubNode(), 8),
    ],
    ids=["hardhat", "hardhat-interval", "anvil", "ganache", "geth-dev", "mainnet", "unknown"],
)
async def test_latest_block_is_final_only_on_dev_chains(node: StubNode, final: int) -> None:
    finality = Finality(OutboxRules(finality_blocks=12))
    with capture_logs() as logs:
        await finality.detect_dev_chain(node)
        await finality.detect_dev_chain(node)
    assert finality.number(20, []) == final
    assert [each["event"] for each in logs] == (["newest_block_is_final"] if final == 20 else [])
