"""A root's side of inputs in memory, and a worker's side on disk."""

from __future__ import annotations

import random
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from unittest.mock import Mock

import msgspec
import trio

from swarm.content.manifest import ContentRef
from swarm.ipfs.cid import LEAF_BYTES, Link, build, is_raw, link_leaves, raw_cid
from swarm.model import Cid
from swarm.protocol.inputs import Permit, sign_permit
from swarm.protocol.signing import peer_id_from_seed
from swarm.wire import TaskBody
from swarm.worker.inputs.cache import InputCache
from swarm.worker.inputs.service import Inputs
from swarm.worker.metrics import Counters
from swarm.worker.traffic import Traffic

SWARM_SEED = bytes(32)
KEY_ID = peer_id_from_seed(SWARM_SEED)
ID = "01987f3e-7c1a-7d5e-9b2f-3c4d5e6f7a8b"
TASK = msgspec.convert({"id": ID, "job": ID, "kind": "noop", "urls": [], "max_run_s": 60}, TaskBody, strict=False)


def generate(leaves: int, seed: int = 0) -> bytes:
    """Return a file whose last leaf is short."""
    return random.Random(seed).randbytes((leaves - 1) * LEAF_BYTES + 100)


class Worker:
    """A worker's inputs, and the root that serves them.

    Attributes:
        results: The blocks of the worker's own results.
        sent: The leaves that the root has sent.
        before_leaf: Awaited before the root sends one.
    """

    def __init__(
        self,
        directory: Path,
        *,
        max_bytes: int = 100 * LEAF_BYTES,
        peer_id: str = "",
        peers=None,
        traffic: Traffic | None = None,
    ) -> None:
        self.sent: list[Cid] = []
        self.before_leaf: Callable[[], Awaitable[object]] = trio.lowlevel.checkpoint
        self.cache = InputCache(
            directory, max_bytes=max_bytes, result_bytes=lambda: 0, evict_results=trio.lowlevel.checkpoint
        )
        self._peer_id = peer_id
        self._blocks: dict[Cid, bytes] = {}
        self.results: dict[Cid, bytes] = {}
        self._inputs = Inputs(
            self,
            self.cache,
            lambda: peers,
            traffic,
            counters=Counters(trio.current_time),
            copies=Mock(),
            read_result=self._read_result,
        )

    def open(
        self, data: bytes, name: str = "model.bin", *, is_directory: bool = False
    ) -> AbstractAsyncContextManager[Path]:
        dag = build(data)
        self._blocks.update(dag.blocks)
        return self._inputs.open(TASK, ContentRef(dag.root, len(data)), name, is_directory=is_directory)

    def open_snapshot(self, leaves: list[bytes], sender: str = "alice") -> AbstractAsyncContextManager[Path]:
        root, nodes = link_leaves(Link(raw_cid(leaf), len(leaf)) for leaf in leaves)
        self._blocks.update([*nodes, *((raw_cid(leaf), leaf) for leaf in leaves)])
        task = msgspec.structs.replace(TASK, code_sender=sender)
        return self._inputs.open(task, ContentRef(root, sum(map(len, leaves))), "files", is_directory=True)

    async def _read_result(self, cid: Cid) -> bytes | None:
        return self.results.get(cid)

    async def use(self, data: bytes) -> Path:
        """Open an input, and check its content."""
        async with self.open(data) as path:
            assert await trio.Path(path).read_bytes() == data
            return path

    async def fetch_input_permit(self, task: str, cid: Cid) -> Permit:
        return sign_permit(SWARM_SEED, cid, self._peer_id, now=time.time())

    async def fetch_input_block(self, task: str, cid: Cid, block: Cid) -> bytes:
        if is_raw(block):
            await self.before_leaf()
            self.sent.append(block)
        return self._blocks[block]
