"""The outcomes in the journal, from their writing until the root's response.

If the disk is full, outcomes are reported from memory. The worker then stops requesting tasks, and nothing is lost.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator
from typing import Final

import attrs
import trio

from swarm.content.manifest import decode_manifest
from swarm.errors import StoreFull
from swarm.model import Cid, Reason, TaskId
from swarm.protocol.poll import Done, Failed
from swarm.system.net.backoff import backoff
from swarm.wire.workers import Stall
from swarm.worker.leasing.control import LeaseControl, describe_full_disk
from swarm.worker.marks import MarkKeeper
from swarm.worker.outbox.journal import Journal
from swarm.worker.outbox.records import JournalRecord, Key, State
from swarm.worker.outbox.storage import Storage

#: The backoff for uploads, and for writes to a full disk. The maximum is low because a root allows only a minute for
#: outstanding results after an outage.
FIRST_WAIT_S: Final = 1.0
LAST_WAIT_S: Final = 15.0

HOLD_DISK: Final = "the disk is full"
HOLD_BACKLOG: Final = "too many results are waiting for the root"
UPLOAD_FAILED: Final = "upload_failed"


def retry_delays(rng: random.Random) -> Iterator[float]:
    """Return the jittered retry delays, in seconds."""
    return backoff(FIRST_WAIT_S, LAST_WAIT_S, jitter=rng)


@attrs.define(eq=False)
class PendingOutcomes:
    """The outcomes that the root has not acknowledged.

    Attributes:
        refused: the results that the root has no room for. Their jobs are paused, so they are not part of the backlog.
        recovered: the outcomes from a previous boot or era, which are reported even without a lease.
        resubmitted: the tasks whose results were accepted and then lost when the root was restored.
    """

    _journal: Journal
    _storage: Storage
    _control: LeaseControl
    _marks: MarkKeeper
    _rng: random.Random
    _max_backlog_bytes: int
    refused: dict[Key, JournalRecord] = attrs.field(factory=dict)
    recovered: set[Key] = attrs.field(factory=set)
    resubmitted: set[TaskId] = attrs.field(factory=set)
    #: Set while the journal cannot be written.
    _disk_full: trio.Event = attrs.field(factory=trio.Event)

    async def persist(self, record: JournalRecord) -> None:
        """Add a record to the journal. If the disk is full, keep it only in memory, and request no further tasks."""
        try:
            await self._journal.put(record)
        except StoreFull as exc:
            if not self._disk_full.is_set():
                self._disk_full.set()
                self._control.stall(HOLD_DISK, describe_full_disk(str(exc)))
        self.check_backlog()

    async def persist_and_report(self, failed: Failed) -> None:
        record = JournalRecord(
            task=failed.task, fence=failed.fence, state=State.READY, report=failed, ran_s=failed.ran_s
        )
        await self.persist(record)
        await self.report(record)

    async def fail(self, record: JournalRecord, detail: str) -> None:
        """Report a failure in place of a result that cannot be delivered."""
        await self.persist_and_report(
            Failed(
                task=record.task,
                fence=record.fence,
                reason=Reason.EXECUTOR_ERROR,
                detail=detail[:500],
                ran_s=record.ran_s,
            )
        )

    async def report(self, record: JournalRecord) -> None:
        """Report an outcome from the journal, or shelve it if its lease has ended."""
        self._storage.release(record.fence)
        if record.report is None:
            return
        if record.key in self.recovered:
            self._control.adopt(record.report)
        elif not self._control.report(record.report):
            await self.shelve(record)

    def settle(self, report: Done | Failed, *, taken: bool = False) -> None:
        """Remove an outcome that the root has accepted or permanently rejected."""
        key = (report.task, report.fence)
        self.recovered.discard(key)
        self.resubmitted.discard(report.task)
        if taken and self._storage.keeps_copies:
            self._journal.mark_accepted(*key, term=self._marks.get_era())
        else:
            self._journal.delete(*key)
        if not len(self._journal):  # deletions are committed with the next write, which may be far off
            with contextlib.suppress(StoreFull):
                self._journal.flush()
        self.check_backlog()

    async def shelve(self, record: JournalRecord | Done) -> None:
        """Retain the result of an ended lease, in case the task is granted again."""
        stored = self._journal.get(record.task, record.fence)
        self.recovered.discard((record.task, record.fence))
        if stored is None or stored.manifest is None:
            self._journal.delete(record.task, record.fence)
            return
        with contextlib.suppress(StoreFull):  # the journal still has it in memory
            await self._journal.keep(stored)

    async def wait_for_disk(self) -> None:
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
            self._control.resume(HOLD_DISK)

    def has_backlog(self) -> bool:
        refused_bytes = sum(record.size_bytes for record in self.refused.values())
        return self._journal.owed_bytes - refused_bytes > self._max_backlog_bytes

    def check_backlog(self) -> None:
        if self.has_backlog():
            hint = "check that the root is accepting results, or raise the worker's --max-disk"
            self._control.stall(HOLD_BACKLOG, Stall(code=UPLOAD_FAILED, message=HOLD_BACKLOG, hint=hint))
        else:
            self._control.resume(HOLD_BACKLOG)


def referenced_cids(journal: Journal) -> set[Cid]:
    """Return the root CIDs of all content that the journal refers to."""
    roots: set[Cid] = set()
    for state in State:
        for record in journal.records(state):
            if record.manifest is not None:
                roots |= {ref.cid for ref in decode_manifest(record.manifest).new_content_refs()}
    return roots
