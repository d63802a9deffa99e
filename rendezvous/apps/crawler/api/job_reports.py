"""The root's reports on jobs, for the API and the dashboard. Each takes a pass over the results, so it is cached."""

from __future__ import annotations

import asyncio
import contextlib
import time
from functools import partial
from typing import Final

import structlog

from rendezvous.api.cache import AsyncCache
from rendezvous.api.stored_results import load_files, read_results
from rendezvous.apps.crawler.quality.field_guard import FieldGuard
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.port import RootStore
from swarm.apps.crawler.reports.builder import MAX_JUDGED_TASKS, ReportBuilder
from swarm.apps.crawler.reports.catalog import UNINSPECTED, UNREADABLE
from swarm.apps.crawler.reports.samples import read_hints
from swarm.apps.crawler.reports.siblings import MAX_SAMPLE_BYTES
from swarm.apps.crawler.reports.status import report_status
from swarm.client.jobs.report import JobReport
from swarm.client.results import Result
from swarm.errors import SwarmError
from swarm.wire import JobView, encode

#: Counted from the start of a report, which takes many minutes for a million results.
REPORT_TTL_S: Final = 3600.0
#: A lost block may be recovered from a worker.
UNREADABLE_TTL_S: Final = 60.0

log = structlog.get_logger()


class JobReports:
    """Reports that are built in the background. Threads do the work in small batches, so the event loop stays free."""

    def __init__(self, ledger: Ledger, store: RootStore, fields: FieldGuard) -> None:
        self._ledger: Final = ledger
        self._store: Final = store
        self._fields: Final = fields
        self._cache: Final = AsyncCache[JobReport](ttl_s=REPORT_TTL_S, clock=time.monotonic)
        #: Large jobs are read one at a time.
        self._large_job_lock: Final = asyncio.Lock()
        self._parser_lock: Final = asyncio.Lock()

    async def get(self, job: JobView, *, wait_s: float) -> JobReport:
        """Return a job's report. It has only the job's status while the job runs or its results are being read."""
        if not job.done:
            return report_status(job)
        # A retried task may fail for another reason, which leaves the job's status as it was.
        key = encode([job, await self._ledger.read(partial(LedgerReader.find_last_change, job=job.id))])
        try:
            async with asyncio.timeout(wait_s):
                return await self._cache.get(key, partial(self._build, job, key))
        except (TimeoutError, SwarmError):  # an outage is reported elsewhere
            return report_status(job)
        except OSError as exc:
            log.warning("report_failed", job=job.id, error=str(exc))
            return report_status(job)

    async def _build(self, job: JobView, key: bytes) -> JobReport:
        async with self._large_job_lock if job.total > MAX_JUDGED_TASKS else contextlib.nullcontext():
            report = await self._read(job)
        if report.find(UNREADABLE.code) or report.find(UNINSPECTED.code):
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
        async with self._parser_lock:
            files = await load_files(self._store, await asyncio.to_thread(builder.list_files), MAX_SAMPLE_BYTES)
            await asyncio.to_thread(builder.read_files, files)
            bodies = await load_files(self._store, builder.samples.urls, MAX_SAMPLE_BYTES)
            hints = await asyncio.to_thread(read_hints, bodies)
        task = next(iter(first.items), None)
        await asyncio.to_thread(builder.inspect, task.spec if task else {}, hints)
        return await asyncio.to_thread(builder.build)

    async def _read_job(self, job: str) -> JobView:
        if (view := await self._ledger.read(partial(LedgerReader.job, job=job))) is None:
            raise SwarmError(f"job {job} was deleted")
        return view


def _add_all(builder: ReportBuilder, results: list[Result]) -> None:
    for result in results:
        builder.add(result)
