"""Reviews of finished runs, which prevent a bad run from replacing a good one.

A run is reviewed in the background soon after it finishes, and on demand before its rows replace an output or it
becomes a baseline. Reviews are idempotent, so any root can do one. A run is reviewed again after its failures are
retried.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

import attrs
import structlog
from cachetools import LRUCache

from rendezvous.apps.crawler.ledger.field_stats import FieldReader, FieldRun, StoredWarning
from rendezvous.apps.crawler.ledger.repairs import RepairReader
from rendezvous.apps.crawler.ledger.reviews import SaveReview
from rendezvous.apps.crawler.ledger.run_reader import FinishedJob, RunReader
from rendezvous.apps.crawler.policy.field_counts import FieldCounts
from rendezvous.apps.crawler.policy.runs import Run, RunFault, check_access, check_rows
from rendezvous.apps.crawler.quality.baselines import Baselines
from rendezvous.apps.crawler.quality.field_warnings import build_warnings
from rendezvous.apps.crawler.quality.run_sample import load_run
from rendezvous.ledger.ledger import Ledger
from rendezvous.store.port import RootStore
from swarm.errors import SwarmError
from swarm.model import JobId
from swarm.wire import ACCESS_LOST, ROWS_LOST, RUN_WARNINGS, FieldWarning, decode, encode

log = structlog.get_logger()

MAX_CACHED_REVIEWS: Final = 1_000
EXAMPLE_URLS: Final = 3
#: Other commands may crawl a site between two runs of the same one.
MAX_SEARCHED_RUNS: Final = 10


class RunReviewer:
    """A service that applies ``rendezvous.apps.crawler.policy.runs`` to finished jobs and stores the verdicts."""

    def __init__(
        self,
        ledger: Ledger,
        store: RootStore,
        wait_for_counts: Callable[[JobId], Awaitable[None]],
        baselines: Baselines,
    ) -> None:
        self._baselines: Final = baselines
        self._ledger: Final = ledger
        self._store: Final = store
        self._wait_for_counts: Final = wait_for_counts
        #: The state of each job at its last review.
        self._reviewed: Final[LRUCache[JobId, FinishedJob]] = LRUCache(MAX_CACHED_REVIEWS)
        #: A verdict on unrepaired rows must not overwrite the one that follows their repair.
        self._locks: Final[WeakValueDictionary[JobId, asyncio.Lock]] = WeakValueDictionary()
        self._running: set[int] = set()
        self._last_job: int | None = None

    async def run(self, poll_s: float, review: Callable[[JobId], Awaitable[None]]) -> None:
        """Call ``review`` for jobs as they finish, until cancelled."""
        while True:
            try:
                await self._review_finished_jobs(review)
            except SwarmError as exc:  # the ledger or the store is unavailable; fall back to on-demand review
                log.debug("runs_not_reviewed", reason=str(exc))
            except Exception:
                # Supervision boundary: a bug here must not stop the root.
                log.exception("run_review_failed")
            await asyncio.sleep(poll_s)

    async def _review_finished_jobs(self, review: Callable[[JobId], Awaitable[None]]) -> None:
        last_job = await self._ledger.read(lambda reader: RunReader(reader).last_job_number())
        if self._last_job is None:
            self._running = await self._ledger.read(lambda reader: RunReader(reader).list_running_jobs())
        else:
            self._running.update(range(self._last_job + 1, last_job + 1))
        self._last_job = last_job
        if self._running:
            finished = await self._ledger.read(lambda reader: RunReader(reader).list_finished_runs(self._running))
            for number, job in finished.items():
                self._running.remove(number)
                if job is not None:
                    await review(job)

    async def review(self, job_id: JobId) -> None:
        """Wait for the field counts, then judge the job if it has finished and changed since its last review."""
        job = await self._find_job(job_id)
        if job is not None and job == self._reviewed.get(job_id):
            return
        await self._wait_for_counts(job_id)
        async with self._locks.setdefault(job_id, asyncio.Lock()):
            job = job and await self._find_job(job_id)  # the guard may have added warnings or tasks
            if job is None or not job.accepted.isdisjoint(RUN_WARNINGS):
                return
            fields = (await self._ledger.read(lambda reader: FieldReader(reader).field_runs([job.n]))).get(job.n)
            if fields is not None and (fields.is_crawl or fields.counts.pages or job.failed):
                await self._judge(job, fields)
        self._reviewed[job_id] = job

    async def _find_job(self, job: JobId) -> FinishedJob | None:
        return await self._ledger.read(lambda reader: RunReader(reader).find_finished_job(job))

    async def _find_previous_run(self, job: FinishedJob) -> FinishedJob | None:
        return await self._ledger.read(lambda reader: RunReader(reader).find_baseline(job))

    async def _find_field_baseline(self, run: FieldRun, field: str) -> FieldCounts:
        return await self._ledger.read(lambda reader: RunReader(reader).find_field_baseline(run, field))

    async def _judge(self, job: FinishedJob, fields: FieldRun) -> None:
        repairs = await self._ledger.read(lambda reader: RepairReader(reader).list_repairs(job.id))
        load = partial(load_run, ledger=self._ledger, store=self._store, repairs=repairs)
        run = await load(job)
        if run is None:
            return
        previous, baseline = await self._find_baseline(job, run, load)
        new_warnings: list[StoredWarning] = []
        name, verdict = ACCESS_LOST, check_access(run, baseline)
        if verdict is None and (verdict := await self._check_pagination(job)):
            name = ROWS_LOST
        names = fields.counts.selectors
        if verdict is None and not (names and job.accepted.issuperset(names)):
            if fields.is_crawl or _repeats_urls(run, baseline):
                new_warnings = await self._find_vanished_fields(fields)
            warnings = {
                **job.warnings,
                **{warning.field: decode(warning.warning, FieldWarning) for warning in new_warnings},
            }
            name, verdict = ROWS_LOST, check_rows(run, baseline)
            # An upgrade may explain fewer rows, but a run without any must not replace an output.
            if verdict is not None and previous is not None and any(page.rows for page in run.pages):
                verdict = check_rows(run, await load(previous, baselines=self._baselines) or baseline)
            if verdict is None and baseline.extraction in (None, run.extraction):  # new selectors may be narrower
                verdict = _check_fields(names, warnings)
        if verdict is not None:
            pages, hint = tuple(verdict.urls[-EXAMPLE_URLS:]), f"swarm results {job.id} --accept"
            warning = FieldWarning(field=name, message=f"bad run: {verdict.message}", hint=hint, pages=pages)
            if not new_warnings and warning == job.warnings.get(name):
                return
            new_warnings.append(StoredWarning(job=job.n, field=name, warning=encode(warning).decode()))
        if new_warnings or job.warnings.keys() & RUN_WARNINGS:
            await self._ledger.call(SaveReview(job=job.n, run=fields.run, warnings=tuple(new_warnings)))

    async def _find_baseline(
        self, job: FinishedJob, run: Run, load: Callable[[FinishedJob], Awaitable[Run | None]]
    ) -> tuple[FinishedJob | None, Run]:
        """Return the last good run with the same selectors if it is a recent one, and otherwise the last good run."""
        others: list[tuple[FinishedJob, Run]] = []
        while len(others) < MAX_SEARCHED_RUNS:
            previous = await self._find_previous_run(job)
            if previous is None:
                break
            baseline = await load(previous) or Run()
            if baseline.extraction == run.extraction:
                return previous, baseline
            others.append((previous, baseline))
            job = previous
        return others[0] if others else (None, Run())

    async def _check_pagination(self, job: FinishedJob) -> RunFault | None:
        """Reject a run whose pagination stopped at a failed page."""
        if not (job.failed and job.rules is not None and job.rules.has_steps):
            return None
        if (page := await self._ledger.read(lambda reader: RunReader(reader).find_failed_page(job.n))) is None:
            return None
        cause = f"{page.reason}: {page.detail}" if page.detail else page.reason
        return RunFault(f"the pagination is incomplete, because a page failed ({cause})", [page.url])

    async def _find_vanished_fields(self, fields: FieldRun) -> list[StoredWarning]:
        """Warn of fields that disappeared in a run too small for the field guard's statistics."""
        drops, baseline = [], None
        for name, count in fields.counts.fields.items():
            if name not in fields.warned and not count.examples:
                baseline = await self._find_field_baseline(fields, name)
                if fields.counts.find_total_drop(name, baseline):
                    await self._baselines.discard_outdated_series(baseline)
                if drop := fields.counts.find_total_drop(name, baseline):
                    drops.append((name, *drop))
        return list(build_warnings(attrs.evolve(fields, pauses=False), drops, baseline)) if drops else []


def _repeats_urls(run: Run, baseline: Run) -> bool:
    """Return whether two lists got rows from mostly the same URLs. Unrelated lists can share a name."""
    urls = {page.url for page in run.pages if page.rows}
    return sum(page.url in urls for page in baseline.pages) > len(urls) / 2


def _check_fields(names: Iterable[str], warnings: Mapping[str, FieldWarning]) -> RunFault | None:
    """Reject a run in which every field went missing, even if only part of the way through."""
    urls: list[str] = []
    for name in names:
        if name not in warnings or not warnings[name].is_missing:
            return None
        urls += warnings[name].pages
    return RunFault("every selector stopped matching", list(dict.fromkeys(urls))) if urls else None
