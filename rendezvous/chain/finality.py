"""Block finality, by confirmation depth or by the node's ``finalized`` tag.

Depth is probabilistic, whereas the tag is a guarantee. If the node has never reported a finalized block, depth is used
instead and a warning is logged once. If it stops reporting one, its last value is kept, so a node failure never makes a
block final.

A development chain mines only when it receives a transaction. Its blocks would never gain confirmations and are never
reorganised, so its latest block counts as final.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Protocol

import structlog

from rendezvous.chain.rpc import Call, Rpc
from swarm.errors import RpcError

log = structlog.get_logger()

#: Calls that identify a development chain: automining (Hardhat, Anvil), client name and chain ID.
_DEV_CHAIN_PROBES: Final[tuple[Call, ...]] = (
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
    """A tracker of the latest final block on one node."""

    def __init__(self, rules: FinalityRules) -> None:
        self._confirmations: Final = rules.finality_blocks
        self._use_tag: Final = rules.finalized_tag
        self._last_finalized: int | None = None
        self._tag_unavailable = False
        self._is_dev_chain = False

    async def detect_dev_chain(self, rpc: Rpc) -> None:
        """Detect whether this is a development chain, and log a warning if so."""
        *automine, client, chain_id = await rpc.batch(_DEV_CHAIN_PROBES)
        name = client if isinstance(client, str) else ""
        is_geth_dev = name.startswith("Geth/") and chain_id == hex(GETH_DEV)
        is_dev_chain = True in automine or "testrpc" in name.lower() or "ganache" in name.lower() or is_geth_dev
        if is_dev_chain and not self._is_dev_chain:
            log.warning(
                "newest_block_is_final",
                client=name,
                reason="this chain only mines when it receives a transaction, so blocks would never be confirmed",
            )
        self._is_dev_chain = is_dev_chain

    @property
    def is_dev_chain(self) -> bool:
        """True if the chain mines on demand."""
        return self._is_dev_chain

    @property
    def calls(self) -> list[Call]:
        """The calls whose results ``number`` needs."""
        return [("eth_getBlockByNumber", ["finalized", False])] if self._use_tag else []

    def number(self, head: int, results: list[Any]) -> int:
        """Return the number of the latest final block, which is negative if the chain is too short.

        Args:
            head: The latest block number.
            results: The result or ``RpcError`` for each of ``calls``.
        """
        if self._is_dev_chain:
            return head
        if not self._use_tag:
            return head - self._confirmations
        (result,) = results
        if isinstance(result, Mapping) and "number" in result:
            if self._tag_unavailable:
                self._tag_unavailable = False
                log.info("finalized_told", block=int(result["number"], 16))
            self._last_finalized = max(int(result["number"], 16), self._last_finalized or 0)
        if self._last_finalized is not None:
            return min(head, self._last_finalized)
        if not self._tag_unavailable:
            self._tag_unavailable = True
            reason = str(result) if isinstance(result, RpcError) else "the node has no finalized block"
            log.warning("finalized_unknown", counted_instead_blocks=self._confirmations, reason=reason)
        return head - self._confirmations

    async def fetch_heights(self, rpc: Rpc) -> tuple[int, int]:
        """Fetch the numbers of the latest block and of the latest final block, which is 0 if there is none."""
        head, *results = await rpc.batch([("eth_blockNumber", []), *self.calls])
        if isinstance(head, RpcError):
            raise head
        return int(head, 16), max(0, self.number(int(head, 16), results))
