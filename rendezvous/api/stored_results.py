"""Reading of a job's results from the root's own ledger and store."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import Final

from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.manifests import load_manifests
from rendezvous.store.port import RootStore
from swarm.client.joins import Joiner
from swarm.client.results import MAX_CONTENT_BYTES, Result, result_of
from swarm.content.manifest import Manifest
from swarm.errors import ContentMismatch, MalformedInput
from swarm.ipfs.cid import is_raw
from swarm.model import Cid, JobId, Status
from swarm.wire import ResultView

#: A batch of results ends at this number, or at this size of their records.
BATCH_SIZE: Final = 100
BATCH_BYTES: Final = 512 * 1024


async def read_results(ledger: Ledger, store: RootStore, job: JobId) -> AsyncGenerator[list[Result]]:
    """Yield all of a job's finished tasks in batches, with their rows joined."""
    joiner = Joiner()
    async for batch in read_batches(ledger, store, job, None, None):
        yield await asyncio.to_thread(joiner.add, batch)
    remaining = joiner.drain()
    while batch := await asyncio.to_thread(next, remaining, []):
        yield batch


async def read_batches(
    ledger: Ledger, store: RootStore, job: JobId, status: Status | None, cursor: str | None
) -> AsyncGenerator[list[Result]]:
    while True:
        read_page = partial(LedgerReader.finished_tasks, job=job, cursor=cursor, limit=BATCH_SIZE, status=status)
        page = await ledger.read(read_page)
        cids = [view.result for view in page.items if view.result is not None]
        blocks, manifests = await load_manifests(store, cids, recover=True)  # result_of reports invalid ones
        for views, records in _split_by_size(page.items, manifests):
            contents = blocks | await load_files(store, records, MAX_CONTENT_BYTES)
            yield await asyncio.to_thread(_assemble, views, contents)
        cursor = page.next
        if cursor is None:
            return


def _split_by_size(
    views: Iterable[ResultView], manifests: Mapping[Cid, Manifest]
) -> Iterator[tuple[list[ResultView], list[Cid]]]:
    """Yield groups of results, each with the CIDs of its records. A group ends once those reach ``BATCH_BYTES``."""
    group: list[ResultView] = []
    records: list[Cid] = []
    size_bytes = 0
    for view in views:
        if size_bytes >= BATCH_BYTES:
            yield group, records
            group, records, size_bytes = [], [], 0
        group.append(view)
        manifest = manifests.get(view.result or "")
        for outcome in manifest.outcomes if manifest else ():
            if outcome.records is not None:
                records.append(outcome.records.cid)
                size_bytes += outcome.records.size_bytes
    yield group, records


async def load_files(store: RootStore, cids: Collection[Cid], max_bytes: int) -> dict[Cid, bytes]:
    """Load stored files, leaving out those that are missing, damaged or too large."""
    single_blocks = {cid for cid in cids if is_raw(cid)}
    blocks = await store.get_many(single_blocks, recover=True) if single_blocks else {}
    contents = {cid: block for cid, block in blocks.items() if len(block) <= max_bytes}
    for cid in set(cids) - single_blocks:
        with contextlib.suppress(ContentMismatch, MalformedInput):
            if (content := await store.read(cid, max_bytes, recover=True)) is not None:
                contents[cid] = content
    return {cid: contents[cid] for cid in cids if cid in contents}


def _assemble(views: Iterable[ResultView], contents: Mapping[Cid, bytes]) -> list[Result]:
    return [result_of(view, partial(_get_content, contents)) for view in views]


def _get_content(contents: Mapping[Cid, bytes], cid: Cid, _max_bytes: int) -> bytes:
    if cid not in contents:
        raise ContentMismatch(cid, "the content is missing from the store")
    return contents[cid]
