"""The outbox pipeline: write each outcome to the journal, upload its content, and report it.

Pending uploads are batched, and retried with backoff while the IPFS API is down. If the disk is full, outcomes are
reported from memory. In both cases the worker stops requesting tasks, and nothing is lost. This step reaches the state
machine only through ``Hooks``.
"""

from __future__ import annotations

import contextlib
import math
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Final, Protocol

import attrs
import msgspec
import structlog
import trio

from swarm.content.manifest import Manifest, decode_manifest, encode_manifest
from swarm.errors import MalformedInput, StoreFull, SwarmError
from swarm.ipfs.cid import build
from swarm.ipfs.frames import CompressedBlock
from swarm.model import Cid, JobId, Reason, TaskId
from swarm.protocol.poll import CompletionProof, Done, Failed, Grant
from swarm.system.process.logs import working_on
from swarm.wire import MAX_INLINE_MANIFEST_BYTES
from swarm.worker.outbox.block_sender import (
    FIRST_WAIT_S,
    BlockSender,
    Key,
    PutBlocks,
    SendBundle,
    retry_delays,
)
from swarm.worker.outbox.records import JournalRecord, State
from swarm.worker.outbox.storage import Storage, compress_file
from swarm.worker.results import Deferred, Executed, Failure, Result
from swarm.worker.wake import Wake

_EMPTY_BLOCK: Final = compress_file(b"")[0]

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
#: The results that wait for room in the root's store take turns to ask for it, at this interval.
ROOM_INTERVAL_S: Final = 0.5

HOLD_DISK: Final = "the disk is full"
HOLD_BACKLOG: Final = "too many results are waiting for the root"


class JournalProtocol(Protocol):
    """The interface of ``swarm.worker.outbox.journal.Journal``, which documents the methods."""

    @property
    def owed_bytes(self) -> int: ...

    def __len__(self) -> int: ...

    def records(self, state: State) -> list[JournalRecord]: ...

    def get(self, task: TaskId, fence: int) -> JournalRecord | None: ...

    async def put(self, record: JournalRecord) -> None: ...

    async def keep(self, record: JournalRecord) -> None: ...

    def delete(self, task: TaskId, fence: int) -> None: ...

    def mark_accepted(self, task: TaskId, fence: int, *, term: int) -> None: ...

    def accepted_before(self, term: int) -> list[JournalRecord]: ...

    def flush(self) -> None: ...

    async def check_space(self) -> None: ...


#: Signs a completion, given the grant and the result's CID. May raise ``StoreFull``.
Prove = Callable[[Grant, Cid], Awaitable[CompletionProof | None]]


@attrs.frozen(kw_only=True)
class Hooks:
    """The callbacks from the upload step to the rest of the worker.

    Args:
        executed: signals that a result is being stored. Returns False if its lease has ended.
        uploading: frees the slot of a result that is in the journal.
        report: queues a report, or returns False if its lease has ended.
        adopt: queues a report from a previous boot.
        restore_lease: restores the lease of a result from a previous boot during its upload.
        defer: releases a deferred task and backs off.
        abandon: releases a task whose result cannot be delivered.
        keep_waiting: frees the slot of a result that waits for room. Returns False if its lease is ending.
        hold: stops the worker from requesting tasks, given a reason.
        resume: lifts that hold.
        succeeded: records a successful execution.
        batch_wait_s: returns how long a result should wait for others to join its batch, given its run time.
        uploaded: signals that a batch has been uploaded and its reports are queued.
        stalled: called after ``hold`` with the same reason, and an error that has the cause and the remedy.
    """

    executed: Callable[[int], bool]
    uploading: Callable[[int], None] = lambda _fence: None
    report: Callable[[Done | Failed], bool]
    adopt: Callable[[Done | Failed], None]
    restore_lease: Callable[[TaskId, int], None] = lambda _task, _fence: None
    defer: Callable[[Deferred], None]
    abandon: Callable[[int], None]
    hold: Callable[[str], None]
    resume: Callable[[str], None]
    succeeded: Callable[[Executed], None]
    batch_wait_s: Callable[[float], float] = lambda _ran_s: 0.0
    uploaded: Callable[[], None] = lambda: None
    stalled: Callable[[str, SwarmError], None] = lambda _reason, _error: None
    keep_waiting: Callable[[int], bool] = lambda _fence: False


class Uploads:
    """The outcomes that are waiting to be uploaded, reported or acknowledged.

    Args:
        journal: persists the outcomes.
        storage: holds their blocks.
        open_uploader: creates an uploader. Each concurrent upload has its own.
        send_bundle, uses_kubo: see ``BlockSender``.
        max_owed_bytes: the backlog above which the worker stops requesting tasks.
        rng: the source of jitter.
        prove: signs completions, if given.
        provide: called with the root CIDs of each uploaded result, to advertise them to peers.
        term: returns the ledger's current term.
        awaits_pay: checks whether a voucher is still expected for a result.
        reserve_space: asks the root whether it has room for a result of a given size. None means unknown.
        track: records the root CIDs of a job's result that may stay on disk.
    """

    def __init__(
        self,
        journal: JournalProtocol,
        storage: Storage,
        hooks: Hooks,
        *,
        open_uploader: Callable[[], PutBlocks],
        max_owed_bytes: int,
        rng: random.Random,
        prove: Prove | None = None,
        provide: Callable[[Iterable[Cid]], None] = lambda _: None,
        term: Callable[[], int] = lambda: 0,
        awaits_pay: Callable[[Done], bool] = lambda _: False,
        send_bundle: SendBundle | None = None,
        reserve_space: Callable[[TaskId, int], Awaitable[bool | None]] | None = None,
        track: Callable[[JobId, Iterable[Cid]], None] = lambda _job, _cids: None,
        uses_kubo: Callable[[], bool] = lambda: False,
    ) -> None:
        self._reserve_space = reserve_space
        self._track = track
        self._term = term
        self._awaits_pay = awaits_pay
        self._prove = prove
        self._provide = provide
        self._journal = journal
        self._storage = storage
        self._hooks = hooks
        self._sender = BlockSender(
            storage,
            open_uploader=open_uploader,
            send_bundle=send_bundle,
            hold=hooks.hold,
            resume=hooks.resume,
            stalled=hooks.stalled,
            admit=self._admit,
            uses_kubo=uses_kubo,
            rng=rng,
        )
        self._max_backlog_bytes = max_owed_bytes
        self._rng = rng
        # These channels are bounded indirectly, by the limit on the journal's backlog.
        self._put_small, self._small = trio.open_memory_channel[JournalRecord](math.inf)
        self._put_large, self._large = trio.open_memory_channel[JournalRecord](math.inf)
        self._put_waiting, self._waiting = trio.open_memory_channel[JournalRecord](math.inf)
        #: The results that the root has no room for. Their jobs are paused, so they are not part of the backlog.
        self._refused: dict[Key, JournalRecord] = {}
        self._recovered: set[Key] = set()
        #: Set while the journal cannot be written.
        self._disk_full = trio.Event()
        self._unreadable: dict[Key, int] = {}
        #: Tasks whose results were accepted and then lost when the root was restored.
        self._resubmitted: set[TaskId] = set()
        #: Notified when too few slots are busy to wait for a larger batch.
        self._flush_requested = Wake()
        #: Notified when the root has responded to a report.
        self._settled = Wake()

    # New results

    async def take(self, result: Result) -> None:
        """Write a result to the journal, and report it as soon as any content has been uploaded."""
        if isinstance(result, Executed):
            await self._add_success(result)
        elif isinstance(result, Failure):
            await self._add_failure(result)
        else:
            self._storage.release(result.grant.fence)
            self._hooks.defer(result)

    async def _add_failure(self, result: Failure) -> None:
        self._storage.release(result.grant.fence)
        failed = Failed(
            task=result.grant.task.id,
            fence=result.grant.fence,
            reason=result.reason,
            detail=result.detail,
            retryable=result.retryable,
            retry_after_s=result.retry_after_s,
            ran_s=result.ran_s,
            report=result.report,
        )
        await self._persist_and_report(failed)

    async def _add_success(self, result: Executed) -> None:
        self._hooks.succeeded(result)
        self._hooks.executed(result.grant.fence)
        try:
            body = encode_manifest(result.manifest)
        except MalformedInput as exc:
            await self._add_failure(
                Failure(grant=result.grant, reason=Reason.TOO_LARGE, detail=str(exc), ran_s=result.ran_s)
            )
            return
        blocks = self._storage.take_buffered(result.grant.fence)
        with self._release_if_full(result.grant):
            await self._add_manifest(result.grant, result.manifest, body, blocks, ran_s=result.ran_s)

    @contextlib.contextmanager
    def _release_if_full(self, grant: Grant) -> Iterator[None]:
        """Release a task whose reward cannot be saved. After a restart, the worker would reject its voucher."""
        try:
            yield
        except StoreFull as exc:
            self._storage.release(grant.fence)
            self._hooks.defer(Deferred.for_full_disk(grant, exc))

    async def reuse(self, grant: Grant, kept: JournalRecord) -> None:
        """Reuse a retained result for a new grant of the same task."""
        with working_on(grant.task.id, grant.fence), self._release_if_full(grant):
            log.info("kept_result_used", kept_fence=kept.fence)
            body = kept.manifest or b""
            accepted = isinstance(kept.report, Done) and kept.report.accepted
            await self._add_manifest(
                grant, decode_manifest(body), body, kept.blocks, ran_s=kept.ran_s, accepted=accepted
            )
            if kept.fence != grant.fence:  # with the same fence, the new record has replaced it
                self._journal.delete(kept.task, kept.fence)

    async def _add_manifest(
        self,
        grant: Grant,
        manifest: Manifest,
        body: bytes,
        blocks: Iterable[CompressedBlock],
        *,
        ran_s: float,
        accepted: bool = False,
    ) -> None:
        done = msgspec.structs.replace(_build_report(grant.task.id, grant.fence, body, ran_s=ran_s), accepted=accepted)
        if self._prove is not None and manifest.is_payable and not accepted:  # otherwise no voucher is due
            proof = await self._prove(grant, done.cid)
            done = msgspec.structs.replace(done, proof=proof)
        refs, by_cid = manifest.new_content_refs(), {block.cid: block for block in blocks}
        by_cid[_EMPTY_BLOCK.cid] = _EMPTY_BLOCK  # a record's size cannot show that it lacks this one
        is_inline = not refs and done.manifest is not None
        record = JournalRecord(
            task=grant.task.id,
            fence=grant.fence,
            state=State.READY if is_inline else State.STORED,
            manifest=body,
            report=done,
            ran_s=ran_s,
            size_bytes=len(body) + sum(ref.size_bytes for ref in refs),
            blocks=tuple(by_cid[ref.cid] for ref in refs if ref.cid in by_cid),
            job=None if grant.task.urls else grant.task.job,
            is_public=not grant.task.is_private,
        )
        if self._storage.keeps_copies or not record.is_self_contained:
            self._track(grant.task.job, [done.cid, *(ref.cid for ref in refs)])
        await self._persist(record)
        if is_inline:
            await self._report(record)
        else:
            self._queue_upload(record)

    # Uploading

    def _queue_upload(self, record: JournalRecord) -> None:
        """Queue an upload. A large result keeps its slot, so that downloads cannot outrun uploads."""
        if record.size_bytes < SMALL_RESULT_BYTES:
            self._hooks.uploading(record.fence)
            self._put_small.send_nowait(record)
        else:
            self._put_large.send_nowait(record)

    async def run(self) -> None:
        """Upload and report queued results until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._sender.prepare)
            nursery.start_soon(self._upload_small, nursery)
            nursery.start_soon(self._wait_for_room)
            nursery.start_soon(self._wait_for_disk)
            for _ in range(MAX_CONCURRENT_UPLOADS):
                nursery.start_soon(self._upload_large)

    async def _upload_large(self) -> None:
        async for record in self._large:
            await self._upload_if_admitted(record)

    async def _upload_if_admitted(self, *records: JournalRecord, timeout_s: float = math.inf) -> None:
        """Upload results once they have space. After the timeout, they go on waiting among the large results."""
        is_admitted = False
        with trio.move_on_after(timeout_s) as scope:
            is_admitted = await self._admit(*records)
        if is_admitted:
            await self._upload(records)
        else:
            queue = self._put_large if scope.cancelled_caught else self._put_waiting
            for record in records:
                queue.send_nowait(record)

    async def _admit(self, *records: JournalRecord) -> bool:
        """Reserve space for results of one job. If the root has none, free their slots, but keep their leases."""
        if await self._reserve(*records) is not False:
            return True
        for record in records:
            log.warning("result_waits", task_id=record.task, fence=record.fence, why="the root's store has no room")
            self._refused[record.key] = record
            self._hooks.keep_waiting(record.fence)
        self._check_backlog()
        return False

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

    async def _reserve(self, *records: JournalRecord) -> bool | None:
        if self._reserve_space is None or any(self.is_resubmitted(record.task) for record in records):
            return True  # a resubmitted result may have earned a reward already
        manifests = [decode_manifest(record.manifest or b"") for record in records if not record.is_self_contained]
        size_bytes = await self._storage.measure([ref.cid for one in manifests for ref in one.new_content_refs()])
        return await self._reserve_space(records[-1].task, size_bytes + sum(record.frame_bytes for record in records))

    async def _wait_for_room(self) -> None:
        """Upload each refused result once the root has room, or release its task before its lease runs out."""
        async for record in self._waiting:
            if not self._hooks.keep_waiting(record.fence):
                await self._give_up(record)
            elif await self._reserve(record):
                self._refused.pop(record.key, None)
                self._put_large.send_nowait(record)  # a batch ahead of it could wait for this reservation
            else:
                self._put_waiting.send_nowait(record)
                for _, fence in list(self._refused):
                    if not self._hooks.keep_waiting(fence):  # it could expire before its turn
                        self._hooks.abandon(fence)
                await trio.sleep(ROOM_INTERVAL_S)

    async def _give_up(self, record: JournalRecord) -> None:
        log.warning("result_kept", task_id=record.task, fence=record.fence, why="its lease has ended")
        self._hooks.abandon(record.fence)
        self._storage.release(record.fence)
        await self.shelve(record)
        self._refused.pop(record.key, None)
        if self._has_backlog():  # keeping it would stall this worker
            self._journal.delete(*record.key)
        self._check_backlog()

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
                await self._flush_requested.wait(self._hooks.batch_wait_s(first.ran_s))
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
            while self._journal.get(*records[0].key) is not None and records[0].key not in self._refused:
                await self._settled.wait()

    async def _upload(self, records: Sequence[JournalRecord]) -> None:
        is_readable = not any(record.key in self._unreadable for record in records)
        lost = await self._sender.send(records, via_session=is_readable)
        for record in records:
            with working_on(record.task, record.fence):
                if record.key in lost:
                    log.error("result_lost", reason=lost[record.key])
                    await self._fail(record, lost[record.key])
                elif record.key in self._refused:
                    self._put_waiting.send_nowait(record)
                else:
                    await self._report(record)
        self._hooks.uploaded()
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
        self._provide(roots)

    def flush(self) -> None:
        """Upload the current batch now, because the poll that reports it also requests more tasks."""
        self._flush_requested.notify()

    def reconnected(self) -> None:
        """Restart in-flight uploads after a reconnect."""
        self._sender.restart_uploads()

    def close(self) -> None:
        """Close the connections to the IPFS API."""
        self._sender.close()

    # Reporting

    async def _fail(self, record: JournalRecord, detail: str) -> None:
        """Report a failure in place of a result that cannot be delivered."""
        await self._persist_and_report(
            Failed(
                task=record.task,
                fence=record.fence,
                reason=Reason.EXECUTOR_ERROR,
                detail=detail[:500],
                ran_s=record.ran_s,
            )
        )

    async def _persist_and_report(self, failed: Failed) -> None:
        record = JournalRecord(
            task=failed.task, fence=failed.fence, state=State.READY, report=failed, ran_s=failed.ran_s
        )
        await self._persist(record)
        await self._report(record)

    async def _report(self, record: JournalRecord) -> None:
        """Report an outcome from the journal, or shelve it if its lease has ended."""
        self._storage.release(record.fence)
        if record.report is None:
            return
        if record.key in self._recovered:
            self._hooks.adopt(record.report)
        elif not self._hooks.report(record.report):
            await self.shelve(record)

    async def _persist(self, record: JournalRecord) -> None:
        """Add a record to the journal. If the disk is full, keep it only in memory, and request no further tasks."""
        try:
            await self._journal.put(record)
        except StoreFull as exc:
            if not self._disk_full.is_set():
                self._disk_full.set()
                self._hooks.hold(HOLD_DISK)
                self._hooks.stalled(HOLD_DISK, exc)
        self._check_backlog()

    async def _wait_for_disk(self) -> None:
        """Request tasks again whenever a full disk has room for the journal."""
        while True:
            await self._disk_full.wait()
            for delay_s in retry_delays(self._rng):
                await self._storage.evict()
                with contextlib.suppress(StoreFull):
                    await self._journal.check_space()
                    break
                await trio.sleep(delay_s)
            self._disk_full = trio.Event()
            self._hooks.resume(HOLD_DISK)

    def _has_backlog(self) -> bool:
        refused_bytes = sum(record.size_bytes for record in self._refused.values())
        return self._journal.owed_bytes - refused_bytes > self._max_backlog_bytes

    def _check_backlog(self) -> None:
        if self._has_backlog():
            self._hooks.hold(HOLD_BACKLOG)
            hint = "check that the root is accepting results, or raise the worker's --max-disk"
            self._hooks.stalled(HOLD_BACKLOG, SwarmError(HOLD_BACKLOG, hint=hint))
        else:
            self._hooks.resume(HOLD_BACKLOG)

    # Responses and recovery

    def settled(self, report: Done | Failed, *, taken: bool = False) -> None:
        """Remove an outcome that the root has accepted or permanently rejected."""
        key = (report.task, report.fence)
        self._recovered.discard(key)
        self._unreadable.pop(key, None)
        self._resubmitted.discard(report.task)
        if taken and self._storage.keeps_copies:
            self._journal.mark_accepted(*key, term=self._term())
        else:
            self._journal.delete(*key)
        if not len(self._journal):  # deletions are committed with the next write, which may be far off
            with contextlib.suppress(StoreFull):
                self._journal.flush()
        self._settled.notify()
        self._check_backlog()

    async def shelve(self, record: JournalRecord | Done) -> None:
        """Retain the result of an ended lease, in case the task is granted again."""
        stored = self._journal.get(record.task, record.fence)
        self._recovered.discard((record.task, record.fence))
        if stored is None or stored.manifest is None:
            self._journal.delete(record.task, record.fence)
            return
        with contextlib.suppress(StoreFull):  # the journal still has it in memory
            await self._journal.keep(stored)

    async def unreadable(self, report: Done) -> None:
        """Upload and report a result again because the root could not read its content."""
        key = (report.task, report.fence)
        record = self._journal.get(*key)
        if record is None or record.manifest is None:
            log.error("result_lost", task_id=report.task, fence=report.fence, reason="missing from the journal")
            self._unreadable.pop(key, None)
            self._recovered.discard(key)
            self._hooks.abandon(report.fence)
            return
        tries = self._unreadable[key] = self._unreadable.get(key, 0) + 1
        log.warning("result_unreadable", task_id=report.task, fence=report.fence, tries=tries)
        if tries >= MAX_UNREADABLE_ATTEMPTS:
            await self._fail(record, "the root cannot read the result from IPFS")
            return
        await trio.sleep(FIRST_WAIT_S * tries)
        self._queue_upload(record)

    def recover(self) -> None:
        """Resume a previous boot's work: report the outcomes that are ready, and then upload the rest."""
        for record in self._journal.records(State.READY):
            if record.report is not None:
                self._recovered.add(record.key)
                self._hooks.adopt(self._with_payment_status(record.report))
        for record in self._journal.records(State.STORED):
            self._recovered.add(record.key)
            self._hooks.restore_lease(*record.key)
            # Older releases built the report only after the upload.
            report = record.report or _build_report(*record.key, record.manifest or b"", ran_s=record.ran_s)
            self._queue_upload(attrs.evolve(record, report=report))
        if len(self._journal):
            states = {state.value: len(self._journal.records(state)) for state in State}
            log.info("journal_recovered", **states)

    def reclaim(self) -> list[JournalRecord]:
        """Restore the leases of results accepted before the root was restored, and return them for resubmission."""
        records = [
            record for record in self._journal.accepted_before(self._term()) if record.key not in self._recovered
        ]
        for record in records:
            self._recovered.add(record.key)
            self._resubmitted.add(record.task)
            self._hooks.restore_lease(*record.key)
        return records

    def is_resubmitted(self, task: TaskId) -> bool:
        """Check whether a task's result is being resubmitted to a restored root."""
        return task in self._resubmitted

    async def resubmit(self, taken: Sequence[JournalRecord]) -> None:
        """Upload and report results again, marking those that have already been paid."""
        for record in taken:
            if record.report is not None:
                updated = attrs.evolve(record, report=self._with_payment_status(record.report))
                await self._persist(updated)
                self._queue_upload(updated)

    def _with_payment_status(self, report: Done | Failed) -> Done | Failed:
        """Mark a result as paid if no voucher is outstanding, because a restored root may not know."""
        if isinstance(report, Failed) or not self._term():  # never restored
            return report
        return msgspec.structs.replace(report, accepted=report.accepted or not self._awaits_pay(report))


def _build_report(task: TaskId, fence: int, body: bytes, *, ran_s: float) -> Done:
    inline = body if len(body) <= MAX_INLINE_MANIFEST_BYTES else None
    return Done(task=task, fence=fence, cid=build(body).root, manifest=inline, ran_s=ran_s)


def referenced_cids(journal: JournalProtocol) -> set[Cid]:
    """Return the root CIDs of all content that the journal refers to."""
    roots: set[Cid] = set()
    for state in State:
        for record in journal.records(state):
            if record.manifest is not None:
                roots |= {ref.cid for ref in decode_manifest(record.manifest).new_content_refs()}
    return roots
