"""Block finality, by confirmation depth or by the node's ``finalized`` tag.

Depth is probabilistic, whereas the tag is a guarantee. If the node has never reported a finalized block, depth is used
instead and a warning is logged once. If it stops reporting one, its last value is kept, so a node failure never makes a
block final.

A depth also has a minimum in seconds. It is converted to blocks at the chain's measured pace, so 12 confirmations are
60 blocks on a chain that makes five a second.

A development chain mines only when it receives a transaction. Its blocks would never gain confirmations and are never
reorganised, so its latest block counts as final.
"""

from __future__ import annotations

import math
from collections import deque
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
#: The least time per confirmation. The root reads the state of the final block, and a full node keeps that of only 128
#: blocks. With blocks of 0.2 s, twice this value would leave no time for the queries.
CONFIRMATION_S: Final = 1.0
#: The blocks over which the pace is measured. Timestamps are whole seconds, so a few fast blocks would not do.
PACE_BLOCKS: Final = 100
#: The fastest of this many measurements counts, because a halt of the chain makes one of them slow.
PACE_SAMPLES: Final = 4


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
        self._blocks_per_s: Final[deque[float]] = deque(maxlen=PACE_SAMPLES)
        self._measured_number = 0

    async def measure_pace(self, rpc: Rpc, head: int) -> None:
        """Measure the pace of the blocks up to ``head``, unless the last measurement is recent."""
        blocks = min(PACE_BLOCKS, head - 1)  # the timestamp of a genesis block is arbitrary
        is_recent = abs(head - self._measured_number) < min(PACE_BLOCKS, self._measured_number)
        if self._is_dev_chain or blocks < 1 or is_recent:
            return
        first, last = await rpc.batch([("eth_getBlockByNumber", [hex(at), False]) for at in (head - blocks, head)])
        if isinstance(first, Mapping) and isinstance(last, Mapping):  # otherwise, the next call tries again
            elapsed_s = int(last["timestamp"], 16) - int(first["timestamp"], 16)
            self._blocks_per_s.append(blocks / max(1, elapsed_s))
            self._measured_number = head

    def count_blocks(self, blocks: int, *, min_s: float) -> int:
        """Return this number of blocks, or more if the chain makes them in less than ``min_s``."""
        return max(blocks, math.ceil(min_s * max(self._blocks_per_s, default=0.0)))

    @property
    def _depth(self) -> int:
        return self.count_blocks(self._confirmations, min_s=self._confirmations * CONFIRMATION_S)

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
            return head - self._depth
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
            log.warning("finalized_unknown", counted_instead_blocks=self._depth, reason=reason)
        return head - self._depth

    async def fetch_heights(self, rpc: Rpc) -> tuple[int, int]:
        """Fetch the numbers of the latest block and of the latest final block, which is 0 if there is none."""
        result, *results = await rpc.batch([("eth_blockNumber", []), *self.calls])
        if isinstance(result, RpcError):
            raise result
        head = int(result, 16)
        await self.measure_pace(rpc, head)
        return head, max(0, self.number(head, results))
