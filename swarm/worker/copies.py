"""The removal of deleted jobs' results and inputs from a worker.

Each job has a file that lists the root CIDs of its content. Content is dropped once no list has it.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

import structlog
import trio

from swarm.content.manifest import decode_manifest
from swarm.errors import SwarmError
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import parse_cid
from swarm.model import Cid, JobId
from swarm.worker.api.client import ApiClient
from swarm.worker.inputs.cache import InputCache
from swarm.worker.outbox.journal import Journal
from swarm.worker.outbox.records import State
from swarm.worker.outbox.storage import Storage

log = structlog.get_logger()

COPIES_DIRECTORY: Final = "copies"
CHECK_INTERVAL_S: Final = 30.0
#: The delay before the first check, and between pages. The local swarm's worker may not live for a whole interval.
CATCH_UP_S: Final = 1.0


class JobCopies:
    """The content that a worker has of each job."""

    def __init__(self, data: Path, blocks: BlockStore, storage: Storage, inputs: InputCache, journal: Journal) -> None:
        self._directory: Final = data / COPIES_DIRECTORY
        self._blocks: Final = blocks
        self._storage: Final = storage
        self._inputs: Final = inputs
        self._journal: Final = journal
        self._unsaved: Final[defaultdict[JobId, set[Cid]]] = defaultdict(set)

    def add(self, job: JobId, cids: Iterable[Cid]) -> None:
        self._unsaved[job].update(cids)

    async def run(self, api: ApiClient, era: Callable[[], int]) -> None:
        """Follow the root's deletions until cancelled."""
        cursor = evictions = cursor_era = 0
        delay_s = CATCH_UP_S
        while True:
            try:
                await trio.sleep(delay_s)
            finally:
                self._save()
            delay_s = CHECK_INTERVAL_S
            try:
                if evictions != self._storage.evictions:
                    evictions = self._storage.evictions
                    await trio.to_thread.run_sync(self._prune)
                if cursor_era != era():  # a restored ledger reuses the numbers
                    cursor_era = era()
                    cursor = 0
                page = await api.list_deleted_jobs(cursor)
                if paths := [path for path in map(self._locate, page.jobs) if path.exists()]:
                    await self._drop(paths)
                cursor = page.cursor
                if page.jobs:
                    delay_s = CATCH_UP_S
            except (SwarmError, OSError) as exc:
                log.debug("copies_not_checked", reason=str(exc))

    def _locate(self, job: JobId) -> Path:
        return self._directory / job.encode().hex()

    def _save(self) -> None:
        while self._unsaved:
            job, cids = self._unsaved.popitem()
            with contextlib.suppress(OSError):  # an unlisted copy is still evicted when its space is needed
                self._directory.mkdir(exist_ok=True)
                with self._locate(job).open("a") as file:
                    file.writelines(f"\n{cid}" for cid in cids)

    def _prune(self) -> None:
        """Remove evicted content from the lists."""
        for path in self._directory.glob("*"):
            cids = set(_read_lists([path]))
            kept = self._blocks.sizes(cids).keys() | {cid for cid in cids if cid in self._inputs}
            path.write_text("\n".join(kept))

    async def _drop(self, paths: list[Path]) -> None:
        self._save()
        others = set(self._directory.iterdir()).difference(paths)
        dropped = await trio.to_thread.run_sync(lambda: set(_read_lists(paths)).difference(_read_lists(others)))
        dropped.difference_update(*self._unsaved.values())
        await self._inputs.discard(dropped)
        for record in self._journal.records(State.KEPT):
            if any(ref.cid in dropped for ref in decode_manifest(record.manifest or b"").content_refs()):
                self._journal.delete(*record.key)
        await self._storage.evict(self._iter_other_blocks(dropped))
        for path in paths:
            path.unlink(missing_ok=True)
        log.info("job_copies_dropped", jobs=len(paths))

    def _iter_other_blocks(self, roots: set[Cid]) -> Iterator[Cid]:
        """Yield the blocks outside some files. The nodes among them protect any leaves that they share with those."""
        inside = self._blocks.reach(roots)
        yield from (cid for cid in self._blocks.cids() if cid not in inside)


def _read_lists(paths: Iterable[Path]) -> Iterator[Cid]:
    for path in paths:
        for cid in path.read_text(errors="replace").split():
            with contextlib.suppress(SwarmError):  # a write was interrupted
                parse_cid(cid)
                yield cid
