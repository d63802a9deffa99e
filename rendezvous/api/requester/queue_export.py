"""The lines of an export: the ledger's tasks and rows, together with their content from the store."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from typing import Final

from msgspec.structs import replace

from rendezvous.api.resources import ApiServer
from rendezvous.ledger.jobs.inputs import StoredBlock
from rendezvous.ledger.transfer.format import BulkRow, InputRow
from rendezvous.ledger.transfer.snapshot import ExportedTask, read_jobs
from rendezvous.store.manifests import load_manifests
from rendezvous.store.port import RootStore
from swarm.content.manifest import Manifest
from swarm.ipfs.cid import links
from swarm.ipfs.frames import compress
from swarm.model import Cid
from swarm.wire import encode

#: The tasks or rows that are read together.
BATCH_SIZE: Final = 100
#: Content up to this size is read with its batch. Larger files are read block by block, which bounds the memory.
MAX_PREFETCHED_BYTES: Final = 128 * 1024
MAX_PREFETCHED_BLOCKS: Final = 3 * BATCH_SIZE  # a page has a body, rows and links
#: The blocks and rows of a line, unless it has a single larger block. Each line must fit in an import request.
MAX_ATTACHED_BYTES: Final = 2 * 1024 * 1024


class _LineWriter:
    """The blocks and rows of a task. If they do not fit on one line, the task is repeated."""

    def __init__(self, task: ExportedTask) -> None:
        self.task: Final = task
        self._blocks: dict[Cid, bytes] = {}
        self._rows: list[BulkRow] = []
        self._size_bytes = 0
        self._lost_blocks = 0
        self.is_main = False

    def add(self, blocks: Mapping[Cid, bytes | None], rows: Sequence[BulkRow] = ()) -> bytes:
        """Add items that must share a line. Return the previous line if it is full."""
        frames = {cid: compress(data) for cid, data in blocks.items() if data is not None}
        self._lost_blocks += len(blocks) - len(frames)
        self._lost_blocks += sum(isinstance(row, InputRow) and row.frame is None for row in rows)
        size_bytes = sum(len(cid) + len(frame) for cid, frame in frames.items()) + len(encode(rows))
        line = b""
        if self._size_bytes and self._size_bytes + size_bytes > MAX_ATTACHED_BYTES:
            line = self.flush(has_more=True)
        self._blocks |= frames
        self._rows += rows
        self._size_bytes += size_bytes
        return line

    def flush(self, *, has_more: bool = False, ends_export: bool = False) -> bytes:
        state = replace(
            self.task.state,
            blocks=self._blocks,
            rows=tuple(self._rows),
            is_main=self.is_main,
            has_more=has_more,
            ends_export=ends_export,
            lost_blocks=self._lost_blocks,
        )
        self._blocks = {}
        self._rows = []
        self.is_main = False
        self._size_bytes = self._lost_blocks = 0
        return encode({**self.task.fields, "state": state}) + b"\n"


async def export_lines(server: ApiServer) -> AsyncGenerator[bytes]:
    """Yield the lines of all unfinished jobs. Some items are empty."""
    writer = None
    with _open_batches(server) as read_batch:
        while batch := await read_batch():
            blocks, manifests = await _prefetch(server.store, batch)
            for item in batch:
                if isinstance(item, ExportedTask):
                    if writer is not None:
                        yield writer.flush()
                    writer = _LineWriter(item)
                    async for group in _read_result(server.store, item.state.manifests, blocks, manifests):
                        yield writer.add(group)
                    writer.is_main = True
                elif writer is not None:
                    yield writer.add({}, [await _attach_input(server, writer.task.fields["owner"], item)])
    if writer is not None:
        yield writer.flush(ends_export=True)


@contextlib.contextmanager
def _open_batches(server: ApiServer) -> Iterator[Callable[[], Awaitable[list[ExportedTask | BulkRow]]]]:
    """Read the ledger in one thread, which also ends the transaction if the export is cancelled during a query."""
    items = read_jobs(server.ledger.reader, now=server.ledger.now())
    thread = ThreadPoolExecutor(1, thread_name_prefix="export")
    try:
        yield lambda: asyncio.wrap_future(thread.submit(lambda: list(islice(items, BATCH_SIZE))))
    finally:
        thread.submit(items.close)
        thread.shutdown(wait=False)


async def _prefetch(
    store: RootStore, batch: Sequence[ExportedTask | BulkRow]
) -> tuple[dict[Cid, bytes], dict[Cid, Manifest]]:
    results = [cid for item in batch if isinstance(item, ExportedTask) for cid in item.state.manifests]
    blocks, manifests = await load_manifests(store, results, recover=True)
    refs = (ref for manifest in manifests.values() for ref in manifest.content_refs())
    small = (ref.cid for ref in refs if ref.size_bytes <= MAX_PREFETCHED_BYTES)
    if wanted := set(islice(small, MAX_PREFETCHED_BLOCKS)):
        blocks |= await store.get_many(wanted)
    return blocks, manifests


async def _read_result(
    store: RootStore, results: Sequence[Cid], blocks: Mapping[Cid, bytes], manifests: Mapping[Cid, Manifest]
) -> AsyncIterator[dict[Cid, bytes | None]]:
    """Yield each block of a task's content, and then its manifests together."""
    pending = [ref.cid for result in results if result in manifests for ref in manifests[result].content_refs()]
    seen = set()
    while pending:
        cid = pending.pop()
        if cid in seen:
            continue
        seen.add(cid)
        data = blocks[cid] if cid in blocks else await store.get(cid, recover=True)
        if data is not None:
            pending += [link.cid for link in links(cid, data)]
        yield {cid: data}
    if results:
        yield {cid: blocks.get(cid) for cid in results}


async def _attach_input(server: ApiServer, owner: str, row: BulkRow) -> BulkRow:
    if not isinstance(row, InputRow):
        return row
    data = await server.inputs.read(row.cid, StoredBlock(owner, row.stored))
    return row if data is None else replace(row, frame=compress(data))
