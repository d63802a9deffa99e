"""The root's reports on jobs, for the API and the dashboard. Each takes a pass over the results, so it is cached."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from typing import TYPE_CHECKING, Final

from rendezvous.api.cache import AsyncCache
from rendezvous.api.stored_results import load_files, read_results
from rendezvous.ledger.reader import LedgerReader
from swarm.crawler.reports.builder import MAX_JUDGED_TASKS, ReportBuilder
from swarm.crawler.reports.catalog import UNREADABLE
from swarm.crawler.reports.samples import MAX_SAMPLE_BYTES
from swarm.crawler.reports.status import report_status
from swarm.errors import SwarmError
from swarm.wire import encode

if TYPE_CHECKING:
    from rendezvous.crawler.quality.field_guard import FieldGuard
    from rendezvous.ledger.ledger import Ledger
    from rendezvous.store import RootStore
    from swarm.api.results import Result
    from swarm.crawler.reports.report import JobReport
    from swarm.wire import JobView

__all__: list[str] = []

#: A lost block may be recovered from a worker.
UNREADABLE_TTL_S: Final = 30.0


class JobReports:
    """Reports that are built in the background. Threads do the work in small batches, so the event loop stays free."""

    def __init__(self, ledger: Ledger, store: RootStore, fields: FieldGuard, cache: AsyncCache[JobReport]) -> None:
        self._ledger: Final = ledger
        self._store: Final = store
        self._fields: Final = fields
        self._cache: Final = cache
        #: Large jobs are read one at a time.
        self._large_job_lock: Final = asyncio.Lock()

    async def get(self, job: JobView, *, wait_s: float) -> JobReport:
        """Return a job's report. It has only the job's status while the job runs or its results are being read."""
        if job.done:
            # An outage is reported elsewhere, and leaves the results unchecked.
            with contextlib.suppress(TimeoutError, SwarmError):
                async with asyncio.timeout(wait_s):
                    key = encode(job)
                    return await self._cache.get(key, partial(self._build, job, key))
        return report_status(job)

    async def _build(self, job: JobView, key: bytes) -> JobReport:
        try:
            async with self._large_job_lock if job.total > MAX_JUDGED_TASKS else contextlib.nullcontext():
                report = await self._read(job)
        except SwarmError:
            self._cache.expire(key)
            raise
        if report.find(UNREADABLE.code):
            self._cache.expire(key, after_s=UNREADABLE_TTL_S)
        return report

    async def _read(self, job: JobView) -> JobReport:
        if not await self._fields.repair(job.id):
            raise SwarmError(f"job {job.id} is being repaired")
        builder = ReportBuilder(await self._read_job(job.id))
        async for batch in read_results(self._ledger, self._store, job.id):
            await asyncio.to_thread(_add_all, builder, batch)
        await self._read_job(job.id)  # results may be missing if it was deleted meanwhile
        first = await self._ledger.read(lambda reader: reader.tasks(None, job.id, limit=1))
        bodies = await load_files(self._store, builder.samples.list_bodies(), MAX_SAMPLE_BYTES)
        await asyncio.to_thread(builder.inspect, first.items[0].spec if first.items else {}, bodies)
        return await asyncio.to_thread(builder.build)

    async def _read_job(self, job: str) -> JobView:
        if (view := await self._ledger.read(partial(LedgerReader.job, job=job))) is None:
            raise SwarmError(f"job {job} was deleted")
        return view


def _add_all(builder: ReportBuilder, results: list[Result]) -> None:
    for result in results:
        builder.add(result)
