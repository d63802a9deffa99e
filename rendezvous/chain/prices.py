"""The current price of the root's transactions, for quotes and spending limits.

A rollup also charges for posting each transaction to Ethereum. The OP Stack adds a separate fee, and Arbitrum adds gas
to the transaction. Each has a contract at a fixed address that computes the amount. Other chains have no code there.
"""

from __future__ import annotations

import hashlib
from typing import Final

from rendezvous.chain import escrow
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.escrow import NO_ADDRESS
from rendezvous.chain.rpc import Call, Rpc, check_results
from swarm.errors import RpcError
from swarm.eth.abi import WORD_BYTES
from swarm.eth.calldata import selector
from swarm.eth.gas import CREATE_GAS, GasPrice
from swarm.eth.json_rpc import is_execution_error, is_rate_limited, is_unknown_method
from swarm.model import Wei

#: The OP Stack's ``GasPriceOracle`` and Arbitrum's ``NodeInterface``.
OP_ORACLE: Final = "0x420000000000000000000000000000000000000F"
ARBITRUM_ORACLE: Final = "0x00000000000000000000000000000000000000C8"
#: Rollups charge by compressed size, so the samples are incompressible, like task IDs and digests. The small one
#: stands for the fields that every transaction has.
SMALL_SAMPLE_BYTES: Final = 64
LARGE_SAMPLE_BYTES: Final = 2_048
#: The size of the batch that measures the storage scale, and the latest deadline that the contract can store.
SAMPLE_TASKS: Final = 11
SAMPLE_DEADLINE: Final = 2**40 - 1


async def fetch_gas_price(chain: PayerOnChain, *, least_tip_wei: Wei = 0) -> GasPrice:
    """Fetch the price that a transaction would pay now.

    Args:
        chain: Contract queries for the payer.
        least_tip_wei: The minimum tip that the node's mempool has reported.

    Raises:
        RpcUnreachable: The node did not respond.
        RpcError: A query failed, so part of the price is unknown.
    """
    rpc = chain.rpc
    block, tip = await rpc.batch([("eth_getBlockByNumber", ["latest", False]), ("eth_maxPriorityFeePerGas", [])])
    if isinstance(tip, RpcError) and is_unknown_method(tip):
        tip = "0x0"
    check_results([block, tip])
    l1_fee_wei = await _fetch_l1_fee(rpc, SMALL_SAMPLE_BYTES)
    extra_wei = 0
    if l1_fee_wei:
        extra_wei = max(0, await _fetch_l1_fee(rpc, LARGE_SAMPLE_BYTES) - l1_fee_wei)
    return GasPrice(
        base_fee_wei=int((block or {}).get("baseFeePerGas") or "0x0", 16),
        tip_wei=max(least_tip_wei, int(tip, 16)),
        l1_fee_wei=l1_fee_wei,
        l1_byte_fee_wei=extra_wei // (LARGE_SAMPLE_BYTES - SMALL_SAMPLE_BYTES),
        storage_scale=await _fetch_storage_scale(chain),
    )


async def _fetch_storage_scale(chain: PayerOnChain) -> float:
    """Estimate two fundings of 1 wei per task. Their difference excludes the gas that every transaction needs."""
    tasks = [hashlib.sha256(bytes([number])).digest() for number in range(SAMPLE_TASKS)]
    try:
        small, large = [
            await chain.estimate_gas(escrow.call("createBatch", batch, 1, SAMPLE_DEADLINE), value_wei=len(batch))
            for batch in (tasks[:1], tasks)
        ]
    except RpcError as exc:
        if not is_execution_error(exc):
            raise
        return 1.0  # for example, the wallet is empty
    return max(1.0, round((large - small) / (SAMPLE_TASKS - 1) / CREATE_GAS, 1))


async def _fetch_l1_fee(rpc: Rpc, size_bytes: int) -> Wei:
    """Fetch a rollup's fee for posting a transaction of this size. Return 0 on other chains."""
    sample = hashlib.shake_128().digest(size_bytes)
    calls = [
        _build_call(OP_ORACLE, "getL1Fee", ["bytes"], [sample]),
        _build_call(
            ARBITRUM_ORACLE, "gasEstimateL1Component", ["address", "bool", "bytes"], [NO_ADDRESS, False, sample]
        ),
    ]
    match [_decode_words(result) for result in await rpc.batch(calls)]:
        case [[fee_wei], _]:
            return fee_wei
        case [_, [gas, base_fee_wei, _]]:
            return gas * base_fee_wei
    return 0


def _build_call(address: str, name: str, types: list[str], values: list[object]) -> Call:
    from eth_abi.abi import encode

    data = selector(f"{name}({','.join(types)})") + encode(types, values)
    return "eth_call", [{"to": address, "data": "0x" + data.hex()}, "latest"]


def _decode_words(result: str | RpcError) -> list[int]:
    if isinstance(result, RpcError):
        if is_rate_limited(result):
            raise result
        return []  # some nodes reject a call to an address without code
    data = bytes.fromhex(result.removeprefix("0x"))
    return [int.from_bytes(data[start : start + WORD_BYTES]) for start in range(0, len(data), WORD_BYTES)]
