"""The background service that applies the retention period and frees the disk space of deleted jobs.

Its work list is in the ledger, so it resumes after a crash. Only the root with the reaper role does the work.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from functools import partial
from typing import Final

import msgspec
import structlog
from cachetools import TTLCache

from rendezvous.ledger.cluster.roles import LeaderRole, SingleRoot
from rendezvous.ledger.cluster.timekeeper import ReadConfirmedTime
from rendezvous.ledger.db.engine import checkpoint
from rendezvous.ledger.jobs.deletion import DeletedJob, FinishDeletion, PurgeJob
from rendezvous.ledger.jobs.open_jobs import POOL_TIMEOUT_S, CloseAbandonedJobs
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.reader import LedgerReader
from rendezvous.settings import RootSettings
from rendezvous.store.collect import collect_from
from rendezvous.store.port import RootStore
from rendezvous.store.space import AWAITED_S
from swarm.errors import SwarmError
from swarm.model import JobId, Refusal, TaskId
from swarm.wire.jobs import MAX_SILENCE_S

log = structlog.get_logger()

#: The interval between checks for deletions that were postponed, or requested through another root.
POLL_S: Final = 5.0
RETRY_S: Final = 60.0
#: Every retention pass that deletes a job causes a scan of all results.
RETENTION_INTERVAL_S: Final = 3600.0
#: The allowed error of a block's timestamp, for a single root and for several roots with their own clocks.
CLOCK_MARGIN_S: Final = 2.0
CLUSTER_CLOCK_MARGIN_S: Final = 60.0
MAX_REFUSALS: Final = 10_000


class Cleanup:
    """A service that deletes jobs and frees their disk space."""

    def __init__(self, ledger: Ledger, store: RootStore) -> None:
        self._ledger: Final = ledger
        self._store: Final = store
        self._margin_s: Final = CLOCK_MARGIN_S if isinstance(ledger.cluster, SingleRoot) else CLUSTER_CLOCK_MARGIN_S
        self._wakeup: Final = asyncio.Event()
        self._retention_due_at = -math.inf
        #: The reason that the last attempt to free disk space was postponed, if it was.
        self.postponed: str | None = None
        #: The last time at which each waiting result was refused for lack of space.
        self.refused_at: Final[TTLCache[TaskId, float]] = TTLCache(MAX_REFUSALS, AWAITED_S)

    async def delete(
        self, job: JobId, owner: str | None, *, who: str, why: str, before: float = math.inf
    ) -> Refusal | None:
        """Delete a job unless it is in use or has changed since ``before``."""
        now = self._ledger.now()
        op = await self._ledger.read(lambda reader: reader.prepare_deletion(job, owner, who=who, why=why, now=now))
        if not isinstance(op, Refusal):
            op = msgspec.structs.replace(op, changed_at=min(op.changed_at, before))
        refusal = op if isinstance(op, Refusal) else await self._ledger.call(op)
        if refusal is None:
            log.info("job_deleted", job=job, who=who, why=why)
            self.postponed = None
            self._wakeup.set()
        return refusal

    async def run(self, location: str, settings: RootSettings) -> None:
        """Expire jobs and free disk space until cancelled. ``location`` is the ledger's URL or path."""
        while True:
            self._wakeup.clear()
            delay_s = POLL_S
            try:
                if self._ledger.cluster.holds(LeaderRole.REAPER):
                    await self._expire_jobs(settings)
                    if jobs := await self._purge_rows():
                        await self._collect_content(jobs, location)
            except SwarmError as exc:
                log.warning("cleanup_postponed", reason=str(exc))
                self.postponed, delay_s = str(exc), RETRY_S
            except Exception:
                # Supervision boundary: a failed cleanup must not stop the root.
                log.exception("cleanup_failed")
                self.postponed, delay_s = "an internal error occurred; see the root's log", RETRY_S
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    await self._wakeup.wait()

    async def _expire_jobs(self, settings: RootSettings) -> None:
        if time.monotonic() < self._retention_due_at:
            return
        now = await self._ledger.call(ReadConfirmedTime())
        await self._ledger.call(CloseAbandonedJobs(is_drop_in=False, before=now - POOL_TIMEOUT_S))
        if settings.drop_in_timeout:
            before = now - max(settings.drop_in_timeout, MAX_SILENCE_S)
            await self._ledger.call(CloseAbandonedJobs(is_drop_in=True, before=before))
        if settings.drop_in_retention:
            await self._delete_idle(now - settings.drop_in_retention, drop_ins_only=True)
        if settings.retention:
            await self._delete_idle(now - settings.retention, drop_ins_only=False)
        periods_s = (settings.retention, settings.drop_in_retention, settings.drop_in_timeout, RETENTION_INTERVAL_S)
        self._retention_due_at = time.monotonic() + min(filter(None, periods_s))

    async def _delete_idle(self, before: float, *, drop_ins_only: bool) -> None:
        list_jobs = partial(LedgerReader.list_idle_jobs, before=before, drop_ins_only=drop_ins_only)
        after = 0
        while jobs := await self._ledger.read(partial(list_jobs, after=after)):
            for job in jobs.values():
                if refusal := await self.delete(job, None, who="the root", why="retention", before=before):
                    log.info("job_retained", job=job, reason=refusal.message)
            after = max(jobs)

    async def _purge_rows(self) -> list[DeletedJob]:
        """Remove the ledger rows of deleted jobs, and return those jobs."""
        jobs = await self._ledger.read(LedgerReader.list_deleted_jobs)
        for job in jobs:
            batches = 0
            while await self._ledger.call(PurgeJob(job=job.n)):
                batches += 1
            if batches:
                log.info("job_purged", job=job.id, batches=batches)
        return jobs

    async def _collect_content(self, jobs: list[DeletedJob], location: str) -> None:
        """Collect garbage, unless the blocks of all these jobs are still too recent to be deleted.

        A result's blocks get a fresh timestamp when they are uploaded or verified, which happens during its lease.
        Keeping every block that is newer than the oldest lease therefore protects the results that the scan misses.
        A result that waits for room is uploaded after its last refusal, so that time replaces the start of its lease.
        """
        if self._ledger.now() - max(job.finished_at for job in jobs) < self._margin_s:
            await asyncio.sleep(self._margin_s)
        now = self._ledger.now()
        held = await self._ledger.read(partial(LedgerReader.list_holders, tasks=list(self.refused_at)))
        waiting = {task: at for task, _ in held if (at := self.refused_at.get(task))}
        oldest_at = await self._ledger.read(lambda reader: reader.find_oldest_lease(now=now, ignore=waiting))
        cutoff = min([oldest_at, *waiting.values()]) - self._margin_s
        # A date in the future is from before the clock was corrected.
        collectable = tuple(job.n for job in jobs if not cutoff < job.finished_at <= now)
        if collectable:
            await collect_from(self._store, self._ledger.reader, min_age_s=self._ledger.now() - cutoff)
            await asyncio.to_thread(checkpoint, location)
            await self._ledger.call(FinishDeletion(jobs=collectable))
        self.postponed = None if len(collectable) == len(jobs) else "running tasks may still reuse the content"
