"""The gas price on Ethereum and on rollups."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest
from eth_abi.abi import decode, encode

from harness.chain.failures import FlakyRpc
from harness.services.hardhat import Chain
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.finality import Finality
from rendezvous.chain.prices import ARBITRUM_ORACLE, OP_ORACLE, fetch_gas_price
from rendezvous.chain.view import OutboxRules
from swarm.errors import RpcError
from swarm.eth.gas import GasPrice

GWEI = 10**9


def query(chain: Chain, rpc) -> PayerOnChain:
    return PayerOnChain(rpc, chain.contract, chain.signer.address, Finality(OutboxRules()))


async def test_price_includes_the_suggested_or_required_tip(chain: Chain) -> None:
    base_fee_wei = int((await chain.rpc.call("eth_getBlockByNumber", "latest", False))["baseFeePerGas"], 16)
    assert await fetch_gas_price(query(chain, chain.rpc)) == GasPrice(base_fee_wei=base_fee_wei, tip_wei=GWEI)
    assert (await fetch_gas_price(query(chain, chain.rpc), least_tip_wei=25 * GWEI)).tip_wei == 25 * GWEI


@pytest.mark.parametrize("oracle", [OP_ORACLE, ARBITRUM_ORACLE])
async def test_rollup_fee_is_split_into_a_fixed_part_and_one_per_byte(chain: Chain, oracle: str) -> None:
    def answer(method: str, params: Sequence[Any], result: Any) -> Any:
        if method != "eth_call" or params[0]["to"] != oracle:
            return result
        data = bytes.fromhex(params[0]["data"][2:])
        if data[:4].hex() == "49948e0e":
            (sample,) = decode(["bytes"], data[4:])
            return "0x" + encode(["uint256"], [(68 + len(sample)) * 600]).hex()
        assert data[:4].hex() == "77d488a2"
        sample = decode(["address", "bool", "bytes"], data[4:])[2]
        return "0x" + encode(["uint64", "uint256", "uint256"], [(68 + len(sample)) * 30, 20, 7]).hex()

    rpc = FlakyRpc(chain.rpc)
    rpc.tamper = answer
    price = await fetch_gas_price(query(chain, rpc))
    assert (price.l1_fee_wei, price.l1_byte_fee_wei) == ((68 + 64) * 600, 600)


@pytest.mark.parametrize("failing", ["eth_maxPriorityFeePerGas", "eth_call", "eth_estimateGas"])
async def test_failed_query_is_not_taken_for_a_price_of_zero(chain: Chain, failing: str) -> None:
    rpc = FlakyRpc(chain.rpc)
    rpc.tamper = lambda method, _, result: RpcError(429, "too many requests") if method == failing else result
    with pytest.raises(RpcError):
        await fetch_gas_price(query(chain, rpc))


async def test_storage_scale_ignores_the_gas_that_every_transaction_needs(chain: Chain) -> None:
    rpc = FlakyRpc(chain.rpc)
    rpc.tamper = lambda method, _, result: hex(3 * int(result, 16) + 10**6) if method == "eth_estimateGas" else result
    assert (await fetch_gas_price(query(chain, rpc))).storage_scale == 3.0


async def test_storage_scale_is_assumed_only_if_the_sample_cannot_run(chain: Chain) -> None:
    message = "insufficient funds for transfer"
    rpc = FlakyRpc(chain.rpc)
    rpc.tamper = lambda method, _, result: RpcError(-32000, message) if method == "eth_estimateGas" else result
    assert (await fetch_gas_price(query(chain, rpc))).storage_scale == 1.0
    message = "request timed out"
    with pytest.raises(RpcError):
        await fetch_gas_price(query(chain, rpc))
