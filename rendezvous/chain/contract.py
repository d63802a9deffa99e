"""Queries for one payer's contract state and events.

Providers limit log queries to between ten and ten thousand blocks, each with its own error code and message. A rejected
query is therefore retried with half the range, down to a single block.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

from rendezvous.chain import escrow
from rendezvous.chain.escrow import ChainTask, ContractEvent, TaskState
from rendezvous.chain.finality import Finality
from rendezvous.chain.rpc import AdaptiveLimit, Call, Rpc, check_results
from swarm.errors import RpcError
from swarm.eth import calldata
from swarm.eth.json_rpc import is_execution_error
from swarm.eth.vouchers import NO_CHANNEL, Channel
from swarm.model import Address, Wei

T = TypeVar("T")

#: Maximum block range per ``eth_getLogs`` call.
MAX_LOG_BLOCKS: Final = 5_000
#: The per-transaction gas cap (EIP-7825). Since Amsterdam, gas for new storage may exceed it (EIP-8037).
MAX_GAS: Final = 16_777_216
#: The gas limit is the estimate times this margin, plus the reserve.
GAS_MARGIN_PERCENT: Final = 120
#: Enough for one new storage slot since Amsterdam. A refund needs one if a pending funding empties the escrow balance.
GAS_RESERVE: Final = 100_000
NO_TASK: Final = ChainTask(reward_wei=0, deadline=0, state=TaskState.NONE)


def add_gas_margin(estimate: int) -> int:
    """Return the gas that a call with this estimate may need by the time it is mined."""
    return estimate * GAS_MARGIN_PERCENT // 100 + GAS_RESERVE


def choose_gas_limit(estimate: int, *, block_gas: int) -> int:
    """Return the estimate plus as much of the margin as the chain allows.

    A node estimates more than ``MAX_GAS`` only if its chain accepts such a transaction.
    """
    max_gas = block_gas if estimate > MAX_GAS else min(block_gas, MAX_GAS)
    return max(estimate, min(add_gas_margin(estimate), max_gas))


class PayerOnChain:
    """One payer's state in the escrow contract. Blocks before the deployment yield empty values.

    Args:
        rpc: The node client.
        contract: The escrow contract's address.
        payer: The owner of the tasks and channels.
        finality: The finality tracker.
        max_blocks: The initial and maximum block range per log query.
    """

    def __init__(
        self, rpc: Rpc, contract: Address, payer: Address, finality: Finality, *, max_blocks: int = MAX_LOG_BLOCKS
    ) -> None:
        self.rpc: Final = rpc
        self.contract: Final = contract
        self.payer: Final = payer
        self.finality: Final = finality
        self._window: Final = AdaptiveLimit(max_blocks)

    @property
    def window_blocks(self) -> int:
        """The current block range per log query."""
        return self._window.size

    async def final(self) -> int:
        """Return the number of the latest final block, or 0 if there is none."""
        _, final = await self.finality.fetch_heights(self.rpc)
        return final

    async def estimate_gas(self, data: bytes, *, value_wei: Wei) -> int:
        """Estimate the gas that a call by the payer would use at the latest block."""
        return int(await self.rpc.call("eth_estimateGas", self._build_call(data, value_wei), "latest"), 16)

    async def dry_run(self, data: bytes, *, value_wei: Wei) -> RpcError | None:
        """Simulate a call by the payer, and return its error. The node's own errors are raised."""
        try:
            await self.rpc.call("eth_call", self._build_call(data, value_wei), "latest")
        except RpcError as exc:
            if not is_execution_error(exc):
                raise
            return exc
        return None

    def _build_call(self, data: bytes, value_wei: Wei) -> dict[str, str]:
        """Build the request for a call. With empty ``data`` it is a self-transfer."""
        to = self.contract if data else self.payer
        return {"from": self.payer, "to": to, "data": "0x" + data.hex(), "value": hex(value_wei)}

    async def balance_wei(self, block: int) -> Wei:
        """Return the payer's free escrow balance."""
        (balance_wei,) = await self._call_views([calldata.balance_call(self.payer)], block, escrow.decode_balance, 0)
        return balance_wei

    async def tasks(self, tasks: Iterable[bytes], block: int) -> list[ChainTask]:
        """Fetch tasks, preserving their order."""
        calls = [calldata.task_call(self.payer, task) for task in tasks]
        return await self._call_views(calls, block, escrow.decode_task, NO_TASK)

    async def channels(self, payees: Iterable[Address], block: int) -> dict[Address, Channel]:
        unique_payees = list(dict.fromkeys(payees))
        calls = [calldata.channel_call(self.payer, payee) for payee in unique_payees]
        return dict(
            zip(unique_payees, await self._call_views(calls, block, escrow.decode_channel, NO_CHANNEL), strict=True)
        )

    async def events(self, first: int, last: int, names: Iterable[str] = ()) -> list[ContractEvent]:
        """Fetch the events whose first indexed argument is the payer, optionally filtered by name."""
        topics = [escrow.topic_of(name) for name in names] or None
        logs = await self.logs(first, last, [topics, "0x" + self.payer[2:].lower().rjust(64, "0")])
        # Decoding 10,000 events takes seconds, which would block worker polls.
        events = await asyncio.to_thread(lambda: list(map(escrow.decode_event, logs)))
        return [event for event in events if event is not None]

    async def logs(self, first: int, last: int, topics: Sequence[Any] = ()) -> list[Mapping[str, Any]]:
        """Fetch the contract's logs for all accounts in an inclusive block range."""
        matches: list[Mapping[str, Any]] = []
        while first <= last:
            end = min(last, first + self._window.size - 1)
            log_filter = {
                "address": self.contract,
                "fromBlock": hex(first),
                "toBlock": hex(end),
                "topics": list(topics),
            }
            try:
                logs: list[Mapping[str, Any]] = await self.rpc.call("eth_getLogs", log_filter)
            except RpcError as exc:
                if not self._window.shrink(end - first + 1, exc):
                    raise
                continue
            self._window.record_success()
            # Some nodes return logs outside the requested range.
            matches += (log for log in logs if first <= int(log["blockNumber"], 16) <= end)
            first = end + 1
        return matches

    async def _call_views(
        self, payloads: Sequence[bytes], block: int, decode: Callable[[str], T], default: T
    ) -> list[T]:
        calls: list[Call] = [
            ("eth_call", [{"to": self.contract, "data": "0x" + data.hex()}, hex(block)]) for data in payloads
        ]
        results = check_results(await self.rpc.batch(calls))
        return [default if result == "0x" else decode(result) for result in results]
