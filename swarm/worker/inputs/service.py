"""The implementation of ``Tools.open_input`` and ``Tools.open_directory``."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
import trio
from cachetools import TTLCache

from swarm.content.calls import Call
from swarm.content.manifest import ContentRef
from swarm.errors import PeerError
from swarm.executors.base import INPUT_UNAVAILABLE, TaskFailed
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import LEAF_BYTES, raw_cid
from swarm.model import Cid, JobId
from swarm.protocol.inputs import PERMIT_TTL_S
from swarm.wire import TaskBody
from swarm.wire.preparations import FILES
from swarm.worker.copies import JobCopies
from swarm.worker.inputs.blocks import BlockFile
from swarm.worker.inputs.cache import InputCache
from swarm.worker.inputs.download import Download
from swarm.worker.inputs.root import InputApi, RootSource
from swarm.worker.inputs.usage import get_usage
from swarm.worker.metrics import Counters
from swarm.worker.outbox.storage import Storage
from swarm.worker.preparations import Preparations, Progress
from swarm.worker.traffic import Traffic

if TYPE_CHECKING:
    from swarm.peer.node import Peer

INPUTS_DIRECTORY: Final = "inputs"
MAX_APPROVALS: Final = 1_000
#: It leaves connections for uploads, and the HTTP client's cost per request grows with the size of its pool.
MAX_REQUESTS: Final = 8


def open_cache(data: Path, max_bytes: int, blocks: BlockStore, storage: Storage) -> InputCache:
    """Open the cache in a worker's data directory. It shares the disk limit with results, and each evicts the other."""
    cache = InputCache(
        data / INPUTS_DIRECTORY, max_bytes=max_bytes, result_bytes=blocks.stored_bytes, evict_results=storage.evict
    )
    blocks.other_bytes = lambda: cache.total_bytes
    storage.evict_inputs = cache.evict
    return cache


class Inputs:
    """The inputs of a worker's tasks.

    Any requester can put a CID in a task, so even a cached input is used only if the root confirms that the task's job
    has it.

    Args:
        get_peers: Returns the worker's peer, or None while it has none.
        traffic: The owner's limits on downloads, if any.
        read_result: Returns a block of the worker's own results, if it has that.
    """

    def __init__(
        self,
        api: InputApi,
        cache: InputCache,
        get_peers: Callable[[], Peer | None],
        traffic: Traffic | None,
        *,
        counters: Counters,
        copies: JobCopies,
        preparations: Preparations | None = None,
        read_result: Callable[[Cid], Awaitable[bytes | None]] | None = None,
    ) -> None:
        self._read_result = read_result
        self._preparations = preparations or Preparations()
        self._copies = copies
        self._counters = counters
        self._get_peers = get_peers
        self._traffic = traffic
        self._api = api
        self._cache = cache
        self._requests = trio.Semaphore(MAX_REQUESTS)
        self._approved: TTLCache[tuple[JobId, Cid], None] = TTLCache(MAX_APPROVALS, PERMIT_TTL_S, trio.current_time)

    @contextlib.asynccontextmanager
    async def open(
        self, task: TaskBody, ref: ContentRef, name: str, *, is_directory: bool = False
    ) -> AsyncIterator[Path]:
        """Yield a read-only path to one of a task's inputs. See ``InputCache.open``."""
        with contextlib.suppress(msgspec.ValidationError):  # the root rejects a task that calls no function
            self._cache.check_size(sum(map(self._cache.measure, msgspec.convert(task.spec, Call).inputs)))
        if is_directory:
            self._cache.check_size(ref.size_bytes * 19 // 10)  # the unpacked files take about as much again
        source = RootSource(self._api, task.id, ref, self._requests)
        if ref.size_bytes > LEAF_BYTES or ref.cid in self._cache:  # otherwise, downloading its only block is the check
            await self._approve(task.job, source)
        sender = task.code_sender
        async with self._cache.open(source, name, self._download, is_directory=is_directory, sender=sender) as path:
            await self._approve(task.job, source)
            yield path

    async def read(self, task: TaskBody, ref: ContentRef) -> bytes:
        """Return an input that is one raw block. It may have come with the grant."""
        block = task.arguments.get(ref.cid)
        if block is None or raw_cid(block) != ref.cid:
            try:
                block = await RootSource(self._api, task.id, ref, self._requests).fetch_block(ref.cid)
            except PeerError as exc:
                raise TaskFailed(INPUT_UNAVAILABLE, f"the input {ref.cid} is invalid: {exc}", retryable=False) from exc
        if len(block) != ref.size_bytes:
            raise TaskFailed(INPUT_UNAVAILABLE, f"the input {ref.cid} does not have its declared size", retryable=False)
        self._counters.add_downloaded(len(block))
        get_usage().downloaded_bytes += len(block)
        if self._traffic is not None:
            await self._traffic.receive(len(block), prepaid_bytes=0.0)
        return block

    async def _approve(self, job: JobId, source: RootSource) -> None:
        if (job, source.ref.cid) not in self._approved:
            if not source.is_approved:
                await source.fetch_permit()
            self._approved[job, source.ref.cid] = None
            self._copies.add(job, [source.ref.cid])

    async def _download(self, file: BlockFile, source: RootSource) -> None:
        if len(file.leaves) > 1:
            for other in self._cache.list_files():
                await file.copy_from(other)
            await self._copy_results(file)
        if file.missing:
            job = get_usage().job
            with self._preparations.track(Progress(FILES, {job} if job else set())):
                await Download(file, source, self._get_peers, self._traffic, self._counters.add_downloaded).run()

    async def _copy_results(self, file: BlockFile) -> None:
        """Take the leaves that this worker has produced. The root has confirmed that the requester has them too."""
        for cid in list(file.missing):
            if self._read_result is not None and (block := await self._read_result(cid)) is not None:
                await file.write(cid, block)
