"""The entrance of the outbox, where a result is signed and written to the journal."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from typing import Final

import attrs
import msgspec
import structlog

from swarm.content.manifest import Manifest, decode_manifest, encode_manifest
from swarm.errors import MalformedInput, StoreFull
from swarm.ipfs.cid import build
from swarm.ipfs.frames import CompressedBlock
from swarm.model import Reason, TaskId
from swarm.protocol.poll import Done, Failed, Grant
from swarm.system.process.logs import working_on
from swarm.wire import MAX_INLINE_MANIFEST_BYTES
from swarm.worker.copies import JobCopies
from swarm.worker.leasing.control import LeaseControl
from swarm.worker.metrics import Counters
from swarm.worker.outbox.journal import Journal
from swarm.worker.outbox.pending import PendingOutcomes
from swarm.worker.outbox.records import JournalRecord, State
from swarm.worker.outbox.storage import Storage, compress_file
from swarm.worker.outbox.upload import Uploads
from swarm.worker.payee import Payee
from swarm.worker.results import Deferred, Executed, Failure, Result

log = structlog.get_logger()

_EMPTY_BLOCK: Final = compress_file(b"")[0]


@attrs.frozen
class Intake:
    """The step that turns each result into a journal record, and passes that on for its upload or its report."""

    _journal: Journal
    _storage: Storage
    _control: LeaseControl
    _pending: PendingOutcomes
    _uploads: Uploads
    _payee: Payee
    _copies: JobCopies
    _counters: Counters

    async def take(self, result: Result) -> None:
        """Write a result to the journal, and report it as soon as any content has been uploaded."""
        if isinstance(result, Executed):
            await self._add_success(result)
        elif isinstance(result, Failure):
            await self._add_failure(result)
        else:
            self._storage.release(result.grant.fence)
            self._control.defer(result)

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
        await self._pending.persist_and_report(failed)

    async def _add_success(self, result: Executed) -> None:
        self._counters.add_result(result.manifest)
        self._control.machine.leases.executed(result.grant.fence)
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
            self._control.defer(Deferred.for_full_disk(grant, exc))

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
        done = msgspec.structs.replace(build_report(grant.task.id, grant.fence, body, ran_s=ran_s), accepted=accepted)
        if manifest.is_payable and not accepted:  # otherwise no voucher is due
            proof = await self._payee.sign(grant, done.cid)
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
            self._copies.add(grant.task.job, [done.cid, *(ref.cid for ref in refs)])
        await self._pending.persist(record)
        if is_inline:
            await self._pending.report(record)
        else:
            self._uploads.add(record)


def build_report(task: TaskId, fence: int, body: bytes, *, ran_s: float) -> Done:
    inline = body if len(body) <= MAX_INLINE_MANIFEST_BYTES else None
    return Done(task=task, fence=fence, cid=build(body).root, manifest=inline, ran_s=ran_s)
