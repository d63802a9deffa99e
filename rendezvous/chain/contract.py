"""The contract as a node has it: what it says of one payer on a block, and its events, whatever the node's limits.

Providers cap how many blocks and results they look through at once, from ten blocks to ten thousand, each with words
and a code of its own: whatever is refused is asked for in halves, down to single blocks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

from rendezvous.chain import escrow
from rendezvous.chain.escrow import ChainTask, ContractEvent, TaskState
from rendezvous.chain.finality import Finality
from rendezvous.chain.rpc import Call, Portion, Rpc, check_answers
from swarm.errors import RpcSaid
from swarm.eth import calldata
from swarm.eth.vouchers import NO_CHANNEL, Channel
from swarm.model import Address, Wei

T = TypeVar("T")

#: Blocks of one ``eth_getLogs`` at most.
LOG_BLOCKS: Final = 5_000
#: EIP-7825: no transaction may have more gas.
GAS_MOST: Final = 16_777_216
#: Gas limit = estimate x 1.2 + 80,000 (`escrow.md` §7).
GAS_MARGIN_PERCENT: Final = 120
GAS_RESERVE: Final = 80_000
NO_TASK: Final = ChainTask(reward_wei=0, deadline=0, state=TaskState.NONE)


class PayerOnChain:
    """What a chain has of one payer. On a block that is older than the contract that is nothing.

    Args:
        rpc: the node.
        contract: the escrow's address.
        payer: whose tasks and channels.
        finality: which blocks are final.
        most_blocks: how many blocks' events are asked for at once at first, and at most.
    """

    def __init__(
        self, rpc: Rpc, contract: Address, payer: Address, finality: Finality, *, most_blocks: int = LOG_BLOCKS
    ) -> None:
        self.rpc: Final = rpc
        self.contract: Final = contract
        self.payer: Final = payer
        self.finality: Final = finality
        self._portion: Final = Portion(most_blocks)

    @property
    def window_blocks(self) -> int:
        """How many blocks the node looks through at once, as far as is known."""
        return self._portion.size

    async def final(self) -> int:
        """The newest final block's number, at least 0."""
        return await self.finality.look(self.rpc)

    async def gas_of(self, data: bytes, *, value_wei: Wei) -> int:
        """The gas limit for a call of the payer's."""
        request = {"from": self.payer, "to": self.contract, "data": "0x" + data.hex(), "value": hex(value_wei)}
        estimate = int(await self.rpc.call("eth_estimateGas", request), 16)
        return min(GAS_MOST, estimate * GAS_MARGIN_PERCENT // 100 + GAS_RESERVE)

    async def balance_wei(self, block: int) -> Wei:
        """The payer's free balance."""
        (balance_wei,) = await self._ask([calldata.balance_call(self.payer)], block, escrow.decode_balance, 0)
        return balance_wei

    async def tasks(self, tasks: Iterable[bytes], block: int) -> list[ChainTask]:
        """These tasks, in their order."""
        asked = [calldata.task_call(self.payer, task) for task in tasks]
        return await self._ask(asked, block, escrow.decode_task, NO_TASK)

    async def channels(self, payees: Iterable[Address], block: int) -> dict[Address, Channel]:
        """The channels of these payees."""
        wanted = list(dict.fromkeys(payees))
        asked = [calldata.channel_call(self.payer, payee) for payee in wanted]
        return dict(zip(wanted, await self._ask(asked, block, escrow.decode_channel, NO_CHANNEL), strict=True))

    async def events(self, first: int, last: int, names: Iterable[str] = ()) -> list[ContractEvent]:
        """The events of these blocks that have the payer as their first indexed argument; all, or those named."""
        topics = [escrow.topic_of(name) for name in names] or None
        logs = await self.logs(first, last, [topics, "0x" + self.payer[2:].lower().rjust(64, "0")])
        # Ten thousand take seconds, and the door's turns don't wait for them.
        events = await asyncio.to_thread(lambda: list(map(escrow.decode_event, logs)))
        return [event for event in events if event is not None]

    async def logs(self, first: int, last: int, topics: Sequence[Any] = ()) -> list[Mapping[str, Any]]:
        """The contract's logs of these blocks, both included, whoever caused them."""
        found: list[Mapping[str, Any]] = []
        while first <= last:
            end = min(last, first + self._portion.size - 1)
            asked = {"address": self.contract, "fromBlock": hex(first), "toBlock": hex(end), "topics": list(topics)}
            try:
                logs: list[Mapping[str, Any]] = await self.rpc.call("eth_getLogs", asked)
            except RpcSaid as refusal:
                if not self._portion.shrinks(end - first + 1, refusal):
                    raise
                continue
            self._portion.note_taken()
            # A node may answer with more than was asked for (facts/chain.md, trap 4).
            found += (log for log in logs if first <= int(log["blockNumber"], 16) <= end)
            first = end + 1
        return found

    async def _ask(self, asked: Sequence[bytes], block: int, decode: Callable[[str], T], nothing: T) -> list[T]:
        calls: list[Call] = [
            ("eth_call", [{"to": self.contract, "data": "0x" + data.hex()}, hex(block)]) for data in asked
        ]
        answers = check_answers(await self.rpc.batch(calls))
        return [nothing if answer == "0x" else decode(answer) for answer in answers]
