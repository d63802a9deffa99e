"""Reading of a job's results from the root's own ledger and store."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from functools import partial
from typing import Final

from rendezvous.api.http.envelope import copy_as
from rendezvous.ledger.ledger import Ledger
from rendezvous.store.manifests import load_manifests
from rendezvous.store.port import RootStore
from swarm.client.joins import Joiner
from swarm.client.results import MAX_CONTENT_BYTES, Result, result_of
from swarm.errors import ContentMismatch, MalformedInput
from swarm.model import TERMINAL, Cid, JobId, Status
from swarm.wire import ResultView

#: Results read per batch.
BATCH_SIZE: Final = 25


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
        page = await ledger.read(
            lambda reader, cursor=cursor: reader.tasks(None, job, status, cursor, BATCH_SIZE)  # type: ignore[misc]
        )
        views = [copy_as(ResultView, view, task=view.id) for view in page.items if view.status in TERMINAL]
        views = list(await ledger.read(lambda reader: reader.use_repaired_results(views)))  # noqa: B023 -- awaited at once
        contents = await _load_contents(store, [view.result for view in views if view.result is not None])
        yield await asyncio.to_thread(lambda: [result_of(view, partial(_get_content, contents)) for view in views])  # noqa: B023 -- awaited at once
        cursor = page.next
        if cursor is None:
            return


async def _load_contents(store: RootStore, results: Sequence[Cid]) -> dict[Cid, bytes]:
    """Load the results' manifests and the records that they reference."""
    contents, manifests = await load_manifests(store, results, recover=True)  # result_of reports invalid ones
    records = [one.records.cid for manifest in manifests.values() for one in manifest.outcomes if one.records]
    return contents | await load_files(store, records, MAX_CONTENT_BYTES)


async def load_files(store: RootStore, cids: Iterable[Cid], max_bytes: int) -> dict[Cid, bytes]:
    """Load stored files, leaving out those that are missing or damaged."""
    contents = {}
    for cid in cids:
        with contextlib.suppress(ContentMismatch, MalformedInput):
            if (content := await store.read(cid, max_bytes, recover=True)) is not None:
                contents[cid] = content
    return contents


def _get_content(contents: Mapping[Cid, bytes], cid: Cid, _max_bytes: int) -> bytes:
    if cid not in contents:
        raise ContentMismatch(cid, "the content is missing from the store")
    return contents[cid]
