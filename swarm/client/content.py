"""Batched downloads of results and stored pages, verified against their CIDs."""

from __future__ import annotations

import contextlib
import io
import sys
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from functools import cache, partial
from types import MappingProxyType
from typing import Final, TypeVar

import attrs

from swarm.client.connection import PAGE_SIZE, Connection
from swarm.client.results import MAX_CONTENT_BYTES, ManifestDecoder, Result, raise_if_outage, read_ref, result_of
from swarm.content.manifest import ContentRef, Manifest, UrlOutcome, decode_manifest
from swarm.content.steps import JOIN_KEY
from swarm.errors import ApiError, ContentMismatch, MalformedInput
from swarm.ipfs.car import CarReader
from swarm.ipfs.cid import LEAF_BYTES, is_raw, verify_block
from swarm.ipfs.walk import FileWalk
from swarm.model import DISCARDED, Cid, TaskId
from swarm.system.net.interruption import Interruption, ThreadGroup, get_thread_interruption
from swarm.wire import MAX_CONTENTS_PER_CALL, ResultView, encode

#: Results per prefetched batch, with their pages and without. Each batch costs two requests, however small it is.
BATCH_SIZE: Final = 25
ROWS_BATCH_SIZE: Final = 100
#: The root serves a batch in milliseconds, so concurrency mainly hides network latency.
CONCURRENT_REQUESTS: Final = 8
#: A batch of blocks, results or pages ends at this size, and no more than ``PREFETCH_BYTES`` of pages are read ahead.
BATCH_BYTES: Final = 8 * 1024 * 1024
PREFETCH_BYTES: Final = 4 * BATCH_BYTES
#: For full-sized blocks. Larger responses take more time to allocate than they save.
BLOCKS_PER_REQUEST: Final = 4
#: The memory that a decoded row takes, however short it is.
_ROW_OVERHEAD_BYTES: Final = 256
#: A smaller block costs little to hash, and may come from the ledger, which does not verify what it reads.
_MIN_TRUSTED_BYTES: Final = 64 * 1024
_NO_BLOCKS: Final[Mapping[Cid, bytes]] = MappingProxyType({})

T = TypeVar("T")
Item = TypeVar("Item")


@attrs.frozen(kw_only=True)
class Page:
    """A stored page.

    Attributes:
        result: The result of the task that fetched the page.
        outcome: The page's URL, HTTP status and headers.
        body: The response body, or the DOM of a rendered page. Empty if ``problem`` is set.
        problem: An error message if the body could not be read or verified.
        response: The body that the site sent for a rendered page. Loaded only for web archives.
    """

    result: Result
    outcome: UrlOutcome
    body: bytes
    problem: str | None = None
    response: bytes | None = None


class ContentReader:
    """A reader of the root's content store that verifies every block.

    Attributes:
        has_own_root: The root is this user's process on this machine. It verifies the blocks of its store, so large
            ones are not hashed a second time.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.has_own_root = False

    def read(self, cid: Cid, max_bytes: int = MAX_CONTENT_BYTES, *, blocks: Mapping[Cid, bytes] | None = None) -> bytes:
        """Assemble a file, downloading any block that is not in ``blocks``."""
        if blocks and is_raw(cid) and cid in blocks and len(blocks[cid]) <= max_bytes:
            if not self._is_verified(blocks[cid]):
                verify_block(cid, blocks[cid])
            return blocks[cid]
        content = io.BytesIO()  # joining the blocks would take twice the memory
        content.writelines(data for _, _, data in self.walk(cid, max_bytes, blocks or {}))
        return content.getvalue()

    def walk(self, cid: Cid, max_bytes: int, blocks: Mapping[Cid, bytes]) -> Iterator[tuple[Cid, bytes, bytes]]:
        """Yield each of a file's blocks with its CID and the file data in it, downloading those not in ``blocks``."""
        walk = FileWalk(cid, max_bytes=max_bytes)
        ahead: dict[Cid, bytes] = {}
        while (block_cid := walk.wanted) is not None:
            if block_cid not in blocks and block_cid not in ahead:
                ahead = self.fetch_blocks(walk.ahead(BLOCKS_PER_REQUEST))
            block = blocks.get(block_cid, ahead.get(block_cid))
            if block is None:
                block = self._connection.send("GET", f"/v1/content/{block_cid}")
            yield block_cid, block, walk.feed(block, is_verified=self._is_verified(block))

    def _is_verified(self, block: bytes) -> bool:
        return self.has_own_root and len(block) >= _MIN_TRUSTED_BYTES

    def read_many(self, cids: Sequence[Cid]) -> Iterator[bytes]:
        for batch in _batches(cids, PAGE_SIZE):
            blocks = self.fetch_blocks(batch)
            yield from (self.read(cid, blocks=blocks) for cid in batch)

    def open_task(self, task: TaskId, blocks: Mapping[Cid, bytes]) -> Callable[[Cid, int], bytes]:
        """Return a function that reads one task's files, given a CID and a size limit."""
        return partial(self.read, blocks=blocks)

    def read_result(
        self,
        view: ResultView,
        blocks: Mapping[Cid, bytes],
        *,
        decode: ManifestDecoder = decode_manifest,
        raw: bool = False,
    ) -> Result:
        """Assemble a result, downloading any block that is not in ``blocks``."""
        return result_of(view, self.open_task(view.task, blocks), decode=decode, raw=raw)

    def fetch_results(
        self,
        cids: Sequence[Cid],
        select: Callable[[Manifest], Iterable[ContentRef]],
        received: Mapping[Cid, bytes] = _NO_BLOCKS,
        *,
        decode: ManifestDecoder = decode_manifest,
    ) -> dict[Cid, bytes]:
        """Download manifests in one request, and the first block of each selected file in another.

        Blocks in ``received`` are not downloaded again.
        """
        blocks = {**received, **self.fetch_blocks([cid for cid in cids if cid not in received])}
        files: list[Cid] = []
        for block in filter(None, map(blocks.get, dict.fromkeys(cids))):
            with contextlib.suppress(MalformedInput):  # reported when the result is read
                files += [ref.cid for ref in select(decode(block)) if ref.cid not in received]
        return blocks | self.fetch_blocks(files)

    def read_results(
        self,
        views: Sequence[ResultView],
        known: Container[TaskId] = (),
        *,
        received: Mapping[Cid, bytes] = _NO_BLOCKS,
        raw: bool = False,
    ) -> Iterator[Result]:
        """Download a batch now, except the content of ``known`` tasks, and assemble each result when it is needed.

        Results that need joining are always downloaded, because other tasks' rows depend on them.
        """
        known = {view.task for view in views if view.task in known and JOIN_KEY not in view.meta}
        wanted = {view.result: view.reason for view in views if view.task not in known and view.result is not None}
        cids = [cid for cid, reason in wanted.items() if reason not in DISCARDED]
        received = {**received, **self._fetch_discarded([cid for cid, reason in wanted.items() if reason in DISCARDED])}
        decode = cache(decode_manifest)
        blocks = self.fetch_results(cids, _list_records, received, decode=decode)
        read = partial(self.read_result, blocks=blocks, decode=decode, raw=raw)
        return (result_of(view, None) if view.task in known else read(view) for view in views)

    def _fetch_discarded(self, cids: Sequence[Cid]) -> dict[Cid, bytes]:
        """Download the manifests of discarded results, which are read only for their losses."""
        return self.fetch_blocks(cids)

    def read_pages(self, results: Iterable[Result], *, with_responses: bool = False) -> list[Page]:
        stored = [(result, result.manifest.outcomes) for result in results if result.manifest]
        blocks = self.fetch_blocks([outcome.body.cid for _, outcomes in stored for outcome in outcomes if outcome.body])
        pages = []
        for result, outcomes in stored:
            read = self.open_task(result.task, blocks)
            for outcome in outcomes:
                if outcome.body is None:
                    continue
                page = partial(Page, result=result, outcome=outcome)
                try:
                    body, response = read_ref(outcome.body, read), None
                    if with_responses and outcome.rendering is not None:
                        response = read_ref(outcome.rendering.response, read)
                    pages.append(page(body=body, response=response))
                except (ContentMismatch, MalformedInput, ApiError) as exc:
                    raise_if_outage(exc)
                    pages.append(page(body=b"", problem=str(exc)))
        return pages

    def fetch_blocks(self, cids: Sequence[Cid]) -> dict[Cid, bytes]:
        """Download unverified blocks, until there are ``BATCH_BYTES`` of them.

        Any that this request does not bring are missing. Reading them one by one then reports the cause.
        """
        blocks: dict[Cid, bytes] = {}
        while len(cids) > 1 and sum(map(len, blocks.values())) < BATCH_BYTES:
            try:
                body = encode({"cids": cids[:MAX_CONTENTS_PER_CALL]})
                blocks.update(CarReader().feed(self._connection.send("POST", "/v1/contents", body=body)))
            except (ApiError, MalformedInput) as exc:
                raise_if_outage(exc)
            # A response is limited in size, so request the rest for as long as that makes progress.
            missing = [cid for cid in cids if cid not in blocks]
            cids = missing if len(missing) < len(cids) else ()
        return blocks


def _list_records(manifest: Manifest) -> list[ContentRef]:
    return [outcome.records for outcome in manifest.outcomes if outcome.records]


def split_views(views: Iterable[ResultView], blocks: Mapping[Cid, bytes]) -> Iterator[list[ResultView]]:
    """Group finished tasks so that each group's records fill about one request, given their manifests."""

    def measure(view: ResultView) -> int:
        if view.result is None or view.result not in blocks:
            return 0
        try:
            return sum(ref.size_bytes for ref in _list_records(decode_manifest(blocks[view.result])))
        except MalformedInput:  # reported when the result is read
            return 0

    return _batches(views, sys.maxsize, measure, max_bytes=(BLOCKS_PER_REQUEST - 1) * LEAF_BYTES)


def measure_result(result: Result) -> int:
    """Return the size of a result with its files and rows. No file is read beyond its declared size."""
    if result.manifest is None:
        return 0
    file_bytes = sum(ref.size_bytes for ref in result.manifest.content_refs())
    row_count = len(result.records) + len(result.broken)
    return len(encode(result.manifest)) + file_bytes + row_count * _ROW_OVERHEAD_BYTES


def split_results(batches: Iterable[Iterable[Result]]) -> Iterator[list[Result]]:
    """Split the batches that exceed ``BATCH_BYTES``. Empty batches are kept."""
    for results in batches:
        parts = _batches(results, sys.maxsize, measure_result)
        yield next(parts, [])
        yield from parts


def prefetch(
    views: Iterable[Item],
    read: Callable[[Sequence[Item]], T],
    measure: Callable[[Item], int] = lambda _: 0,
    *,
    batch_size: int = BATCH_SIZE,
    closed: Interruption | None = None,
) -> Iterator[T]:
    """Yield ``read(batch)`` for each batch in order, while threads read the following batches.

    ``measure`` returns the number of bytes that an item takes once it has been read. The threads are stopped when the
    iterator is closed, when ``closed`` is set, or when the thread that started the iteration is stopped.
    """
    with (
        ThreadGroup() as threads,
        (closed or Interruption()).calling(threads.stop),
        get_thread_interruption().calling(threads.stop),
    ):
        pending: deque[tuple[Future[T], int]] = deque()
        for batch in _batches(views, batch_size, measure):
            pending.append((threads.submit(partial(read, batch), "prefetch"), sum(map(measure, batch))))
            while len(pending) >= CONCURRENT_REQUESTS or sum(size for _, size in pending) > PREFETCH_BYTES:
                yield pending.popleft()[0].result()
        while pending:
            yield pending.popleft()[0].result()


def _batches(
    items: Iterable[T], size: int, measure: Callable[[T], int] = lambda _: 0, *, max_bytes: int | None = None
) -> Iterator[list[T]]:
    """Yield lists that end at ``size`` items, or once they reach ``max_bytes`` (by default ``BATCH_BYTES``)."""
    batch, size_bytes = [], 0
    for item in items:
        batch.append(item)
        size_bytes += measure(item)
        if len(batch) == size or size_bytes >= (max_bytes or BATCH_BYTES):
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch
