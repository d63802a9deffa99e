"""The batching of uploads. Each result is reported as soon as its content has reached the root."""

from __future__ import annotations

import contextlib
import math
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

import structlog
import trio

from swarm.content.manifest import decode_manifest
from swarm.ipfs.frames import CompressedBlock
from swarm.model import Cid, JobId
from swarm.protocol.poll import Done, Failed
from swarm.system.process.logs import working_on
from swarm.worker.leasing.control import LeaseControl
from swarm.worker.outbox.ipfs_upload import BlockSender
from swarm.worker.outbox.journal import Journal
from swarm.worker.outbox.pending import FIRST_WAIT_S, PendingOutcomes
from swarm.worker.outbox.records import JournalRecord, Key
from swarm.worker.outbox.room import Room
from swarm.worker.outbox.storage import Storage, compress_file
from swarm.worker.p2p import PeerHandle
from swarm.worker.wake import Wake

log = structlog.get_logger()

#: Results below this size share a single upload loop, so that batching spreads the root's cost per request.
SMALL_RESULT_BYTES: Final = 1024 * 1024
#: The next batch waits at most this long for the root to acknowledge the previous one.
MAX_PAUSE_S: Final = 0.5
#: A batch is closed once it reaches this size. With the result that fills it, it still fits in one bundle.
BATCH_BYTES: Final = 3 * 1024 * 1024
#: A job's part of a batch reserves space from this size on.
MIN_RESERVED_BYTES: Final = 256 * 1024
#: The concurrency for large results, and for full batches of small ones.
MAX_CONCURRENT_UPLOADS: Final = 4
#: If a full batch takes longer, the link is the limit. Several batches that shared it could all time out.
_FAST_BATCH_S: Final = 2.0
#: How long one job's request for space may delay the small results of other jobs.
BATCH_RESERVATION_S: Final = 3.0
#: A task is reported as failed after the root has been unable to read this many uploads.
MAX_UNREADABLE_ATTEMPTS: Final = 3


class Uploads:
    """The results that wait for their upload."""

    def __init__(
        self,
        *,
        journal: Journal,
        storage: Storage,
        control: LeaseControl,
        pending: PendingOutcomes,
        room: Room,
        sender: BlockSender,
        p2p: PeerHandle,
    ) -> None:
        self._journal: Final = journal
        self._storage: Final = storage
        self._control: Final = control
        self._pending: Final = pending
        self._room: Final = room
        self._sender: Final = sender
        self._p2p: Final = p2p
        # These channels are bounded indirectly, by the limit on the journal's backlog.
        self._put_small, self._small = trio.open_memory_channel[JournalRecord](math.inf)
        self._put_large, self._large = trio.open_memory_channel[JournalRecord](math.inf)
        self._unreadable: dict[Key, int] = {}
        #: Notified when too few slots are busy to wait for a larger batch.
        self._flush_requested = Wake()
        #: Notified when the root has responded to a report.
        self._settled = Wake()

    def add(self, record: JournalRecord) -> None:
        """Queue an upload. A large result keeps its slot, so that downloads cannot outrun uploads."""
        if record.size_bytes < SMALL_RESULT_BYTES:
            if self._control.finish(record.fence):
                self._flush_requested.notify()  # the poll that reports the batch also requests more tasks
            self._put_small.send_nowait(record)
        else:
            self._put_large.send_nowait(record)

    async def run(self) -> None:
        """Upload and report queued results until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._sender.prepare)
            nursery.start_soon(self._upload_small, nursery)
            nursery.start_soon(self._room.run, self._put_large)
            nursery.start_soon(self._pending.wait_for_disk)
            for _ in range(MAX_CONCURRENT_UPLOADS):
                nursery.start_soon(self._upload_large)

    async def _upload_large(self) -> None:
        async for record in self._large:
            await self._upload_if_admitted(record)

    async def _upload_if_admitted(self, *records: JournalRecord, timeout_s: float = math.inf) -> None:
        """Upload results once they have space. After the timeout, they go on waiting among the large results."""
        is_admitted = False
        with trio.move_on_after(timeout_s) as scope:
            is_admitted = await self._room.admit(*records)
        if is_admitted:
            await self._upload(records)
        else:
            queue = self._put_large if scope.cancelled_caught else self._room.waiting
            for record in records:
                queue.send_nowait(record)

    async def _upload_batch(self, records: Sequence[JournalRecord]) -> None:
        """Upload small results. Quick calls could fill the store before their job is paused, so they reserve space."""
        by_job: dict[JobId | None, list[JournalRecord]] = defaultdict(list)
        for record in records:
            by_job[record.job].append(record)
        others = by_job.pop(None, [])
        for group in by_job.values():
            if sum(record.size_bytes for record in group) >= MIN_RESERVED_BYTES:
                await self._upload_if_admitted(*group, timeout_s=BATCH_RESERVATION_S)
            else:
                others += group
        if others:
            await self._upload(others)

    async def _upload_small(self, nursery: trio.Nursery) -> None:
        """Upload batches. The next one fills until the root responds, so a busy root gets larger ones.

        A full batch gains nothing by waiting, so on a fast link, several of those are on their way at once.
        """
        turns = trio.Semaphore(MAX_CONCURRENT_UPLOADS)
        is_fast = False

        async def upload_full(records: Sequence[JournalRecord]) -> None:
            nonlocal is_fast
            started_at = trio.current_time()
            await self._upload_and_wait(records)
            is_fast = trio.current_time() - started_at < _FAST_BATCH_S
            turns.release()

        is_full = False
        async for first in self._small:
            if not is_full:
                await self._flush_requested.wait(self._control.batch_wait_s(first.ran_s))
            records, size_bytes = [first], first.size_bytes
            with contextlib.suppress(trio.WouldBlock):
                while size_bytes < BATCH_BYTES:
                    records.append(self._small.receive_nowait())
                    size_bytes += records[-1].size_bytes
            is_full = size_bytes >= BATCH_BYTES
            if not is_full:
                await self._upload_and_wait(records)
                continue
            await turns.acquire()
            if is_fast:
                nursery.start_soon(upload_full, records)
            else:
                await upload_full(records)

    async def _upload_and_wait(self, records: Sequence[JournalRecord]) -> None:
        """Upload a batch, and wait briefly for the root's response to its reports."""
        await self._upload_batch(records)
        with trio.move_on_after(MAX_PAUSE_S):
            while self._journal.get(*records[0].key) is not None and records[0].key not in self._pending.refused:
                await self._settled.wait()

    async def _upload(self, records: Sequence[JournalRecord]) -> None:
        is_readable = not any(record.key in self._unreadable for record in records)
        lost = await self._sender.send(records, via_session=is_readable)
        for record in records:
            with working_on(record.task, record.fence):
                if record.key in lost:
                    log.error("result_lost", reason=lost[record.key])
                    await self._pending.fail(record, lost[record.key])
                elif record.key in self._pending.refused:
                    self._room.waiting.send_nowait(record)
                else:
                    await self._pending.report(record)
        self._control.machine.claims.end_batch()
        if self._storage.keeps_copies:
            await self._save_copies([record for record in records if record.key not in lost])

    async def _save_copies(self, records: Sequence[JournalRecord]) -> None:
        """Store results, including their manifests. Roots can fetch them all, and other peers the public ones."""
        blocks: list[CompressedBlock] = []
        roots: list[Cid] = []
        for record in records:
            body = record.manifest or b""
            blocks += (*record.blocks, *compress_file(body))
            contents = record.blocks if record.is_self_contained else decode_manifest(body).new_content_refs()
            if record.is_public:
                roots += (*(content.cid for content in contents), blocks[-1].cid)  # the last CID is advertised first
        with trio.CancelScope(shield=True):  # the root may acknowledge the results, and the worker exit, meanwhile
            await self._storage.save_copies(blocks)
        await self._storage.publish(roots)
        self._p2p.provide(roots)

    def record_response(self, report: Done | Failed) -> None:
        """Let the next batch start, because the root has settled a report."""
        self._unreadable.pop((report.task, report.fence), None)
        self._settled.notify()

    async def unreadable(self, report: Done) -> None:
        """Upload and report a result again because the root could not read its content."""
        key = (report.task, report.fence)
        record = self._journal.get(*key)
        if record is None or record.manifest is None:
            log.error("result_lost", task_id=report.task, fence=report.fence, reason="missing from the journal")
            self._unreadable.pop(key, None)
            self._pending.recovered.discard(key)
            self._control.release(report.fence)
            return
        tries = self._unreadable[key] = self._unreadable.get(key, 0) + 1
        log.warning("result_unreadable", task_id=report.task, fence=report.fence, tries=tries)
        if tries >= MAX_UNREADABLE_ATTEMPTS:
            await self._pending.fail(record, "the root cannot read the result from IPFS")
            return
        await trio.sleep(FIRST_WAIT_S * tries)
        self.add(record)
