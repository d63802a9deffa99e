"""Which block is final: one of enough depth, or the one that the node says is (`finalized`, where the chain has it).

Depth is a bet; a chain with finality makes a promise. A node that never told a finalized block has none to tell, and
depth is counted instead, which is said once. One that told one and then doesn't answer is taken at its last word:
a fault of the node makes nothing final.

A developer's chain makes a block only when a transaction comes. Nothing would ever get deep there, and nothing is taken
back: its newest block is final.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Protocol

import structlog

from rendezvous.chain.rpc import Call, Rpc
from swarm.errors import RpcSaid

log = structlog.get_logger()

#: What tells a developer's chain: whether it mines each transaction at once (Hardhat, Anvil), and who is asked.
_KIND: Final[tuple[Call, ...]] = (
    ("hardhat_getAutomine", []),
    ("anvil_getAutomine", []),
    ("web3_clientVersion", []),
    ("eth_chainId", []),
)
#: The chain id of ``geth --dev``.
GETH_DEV: Final = 1337


class FinalityRules(Protocol):
    """The operator settings that determine finality."""

    @property
    def finality_blocks(self) -> int:
        """The number of confirmations required."""

    @property
    def finalized_tag(self) -> bool:
        """True to use the node's ``finalized`` block instead, if it has one."""


class Finality:
    """What is final on one node's chain.

    Args:
        rules: the operator's.
    """

    def __init__(self, rules: FinalityRules) -> None:
        self._blocks: Final = rules.finality_blocks
        self._asks: Final = rules.finalized_tag
        self._told: int | None = None
        self._lacks = False
        self._waits_for_transactions = False

    async def learn(self, rpc: Rpc) -> None:
        """Find out whether the chain makes blocks by itself; said where it doesn't."""
        *mines_at_once, client, chain_id = await rpc.batch(_KIND)
        name = client if isinstance(client, str) else ""
        is_geth_dev = name.startswith("Geth/") and chain_id == hex(GETH_DEV)
        found = True in mines_at_once or "testrpc" in name.lower() or "ganache" in name.lower() or is_geth_dev
        if found and not self._waits_for_transactions:
            log.warning(
                "newest_block_is_final",
                client=name,
                reason="this chain makes a block only when a transaction comes, so none would get blocks on top of it",
            )
        self._waits_for_transactions = found

    @property
    def calls(self) -> list[Call]:
        """What is to be asked of the node beside its newest block."""
        return [("eth_getBlockByNumber", ["finalized", False])] if self._asks else []

    def number(self, head: int, answers: list[Any]) -> int:
        """The newest final block's number; below zero where the chain is too young.

        Args:
            head: the newest block's number.
            answers: to ``calls``, each the node's result or an ``RpcSaid``.
        """
        if self._waits_for_transactions:
            return head
        if not self._asks:
            return head - self._blocks
        (answer,) = answers
        if isinstance(answer, Mapping) and "number" in answer:
            if self._lacks:
                self._lacks = False
                log.info("finalized_told", block=int(answer["number"], 16))
            self._told = max(int(answer["number"], 16), self._told or 0)
        if self._told is not None:
            return min(head, self._told)
        if not self._lacks:
            self._lacks = True
            reason = str(answer) if isinstance(answer, RpcSaid) else "it has no such block"
            log.warning("finalized_unknown", counted_instead_blocks=self._blocks, reason=reason)
        return head - self._blocks

    async def look(self, rpc: Rpc) -> int:
        """The newest final block's number, at least 0."""
        head, *answers = await rpc.batch([("eth_blockNumber", []), *self.calls])
        if isinstance(head, RpcSaid):
            raise head
        return max(0, self.number(int(head, 16), answers))
