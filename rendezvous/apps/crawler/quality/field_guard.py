"""The field guard, which detects selectors that stop matching while a job is running.

The guard follows the ledger's event log. Each check reads the stored rows of newly completed tasks (a sample of them if
the job is fast), then saves the statistics and its position in the log. Polls therefore never wait for the guard, its
state survives a restart, and only one root in a cluster does the counting. ``apps.crawler.policy.fields`` has the
statistical rules.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from functools import partial
from typing import Any, Final

import attrs
import msgspec
import orjson
import structlog
from cachetools import LRUCache

from rendezvous.alerts.board import Alerts
from rendezvous.alerts.watch import DROPPED
from rendezvous.apps.crawler.ledger.field_stats import (
    DonePage,
    FieldReader,
    FieldRun,
    KeepFields,
    StoredFields,
    StoredWarning,
    pack_counts,
)
from rendezvous.apps.crawler.policy.field_counts import FieldCounts, Recheck, page_letter
from rendezvous.apps.crawler.policy.fields import Drop
from rendezvous.apps.crawler.quality.baselines import Baselines
from rendezvous.apps.crawler.quality.field_warnings import build_warnings
from rendezvous.apps.crawler.quality.recheck import Rechecks
from rendezvous.apps.crawler.quality.repairs import Repairer
from rendezvous.apps.crawler.quality.reviews import RunReviewer
from rendezvous.ledger.cluster.roles import LeaderRole
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.admin_ops import Pause
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.manifests import load_manifests
from rendezvous.store.port import RootStore
from swarm.apps.crawler.links.patterns import url_pattern
from swarm.apps.crawler.links.scope import matches
from swarm.content.manifest import Manifest
from swarm.content.steps import selectors_of
from swarm.errors import ContentMismatch, MalformedInput, SwarmError
from swarm.ipfs.cid import is_raw
from swarm.ipfs.walk import MAX_CONTENT_BYTES, FileWalk
from swarm.model import Cid, JobId, Reason
from swarm.stored_text import read_missing_fields
from swarm.wire import FieldWarning

log = structlog.get_logger()

#: The operator name that is recorded when the guard pauses a job.
GUARD: Final = "field guard"
#: The interval between checks.
POLL_S: Final = 2.0
#: The interval during a recheck. It is short because the job keeps fetching pages, possibly with a broken selector.
RECHECK_POLL_S: Final = 0.3
#: Limits per check: completion events scanned, pages read per job, and pages read in total.
MAX_EVENTS: Final = 2_000
MAX_PAGES_PER_JOB: Final = 100
MAX_PAGES: Final = 200
#: Only the first rows of a long page are read.
MAX_ROWS: Final = 200
MAX_ROWS_BYTES: Final = 128 * 1024
#: The number of jobs whose baseline (last good run) is cached.
MAX_CACHED_BASELINES: Final = 100
#: The longest that a caller waits for the guard to catch up and finish its rechecks.
CATCH_UP_TIMEOUT_S: Final = 15.0

#: The ``spec`` keys that warnings and their commands need.
_ASKED_KEYS: Final = ("extract", "each", "require", "detail", "detail_extract", "download", "unique")
#: A page that failed counts as a single row that lacks the missing fields.
_FAILED_ROWS: Final[Sequence[dict[str, Any]]] = ({},)


@attrs.frozen
class ExtractedPage:
    """The first rows of a page. If required fields are missing, ``detail`` names them."""

    url: str
    rows: Sequence[dict[str, Any]]
    detail: str


class FieldGuard:
    """A background service that collects field statistics and raises warnings.

    Args:
        ledger: provides the event log and stores the statistics.
        store: provides the extracted rows.
        alerts: receives the warnings.
        rechecks: distinguishes a layout change from a different category of page.
    """

    def __init__(self, ledger: Ledger, store: RootStore, alerts: Alerts, rechecks: Rechecks) -> None:
        self._ledger: Final = ledger
        self._rechecks: Final = rechecks
        #: Jobs with a recheck in progress, by job number.
        self._rechecking: dict[int, JobId] = {}
        self._store: Final = store
        self._alerts: Final = alerts
        self._wakeup: Final = asyncio.Event()
        #: The last event checked. It runs ahead of the saved position while there is nothing to save.
        self._position = 0
        #: The statistics that each job is compared with, by job number.
        self._baselines: Final[LRUCache[int, FieldCounts]] = LRUCache(MAX_CACHED_BASELINES)
        self._earlier_runs: Final = Baselines(ledger, store)
        self._reviewer: Final = RunReviewer(ledger, store, self.wait_until_checked, self._earlier_runs)
        self._repairer: Final = Repairer(ledger, store, self._reviewer.review, self._earlier_runs)

    async def run(self, first_event: int | None = None) -> None:
        """Check running jobs and review finished ones until cancelled, optionally from a known event onwards."""
        async with (
            contextlib.aclosing(self._earlier_runs),
            contextlib.aclosing(self._repairer),
            asyncio.TaskGroup() as group,
        ):
            group.create_task(self._reviewer.run(POLL_S, self.review))
            await self._watch(first_event)

    async def review(self, job: JobId) -> None:
        """Bring a job's warnings up to date, including the verdict on the run if it has finished."""
        await self.repair(job)

    async def repair(self, job: JobId) -> bool:
        """Review a job and wait for any repair that is due. Return False if that is still running."""
        await self._reviewer.review(job)
        view = await self._ledger.read(partial(LedgerReader.job, job=job))
        return view is None or await self._repairer.wait(view)

    async def _watch(self, first_event: int | None) -> None:
        skip_backlog: bool | None = None
        if first_event is not None:
            self._position, skip_backlog = first_event - 1, False
        while True:
            try:
                if self._ledger.cluster.holds(LeaderRole.REAPER):
                    if skip_backlog is None:  # on the very first run, do not scan years of history
                        skip_backlog = not await self._read_checked_event()
                    if skip_backlog:
                        self._position = await self._ledger.read(LedgerReader.last_event_id)
                    skip_backlog = False
                    while await self._check():
                        pass
                await self._update_alerts()
            except SwarmError as exc:  # the ledger or the store is unavailable; catch up later
                log.debug("fields_not_checked", reason=str(exc))
            except Exception:
                # Supervision boundary: a bug must not stop the root. Skip ahead so that it does not recur forever.
                log.exception("field_guard_failed")
                skip_backlog = True
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RECHECK_POLL_S if self._rechecking else POLL_S):
                    await self._wakeup.wait()
            self._wakeup.clear()

    async def wait_until_checked(self, job: JobId) -> None:
        """Wait, with a timeout, until some root has checked all the tasks that a job has completed so far."""
        if not await self._ledger.read(LedgerReader.has_pages, brief=True):  # the guard may not have started
            return
        checked_to = max(self._position, await self._read_checked_event())
        last = await self._ledger.read(lambda reader: FieldReader(reader).last_done(after=checked_to))
        delay_s = 0.005  # short at first, because every crawl command waits for this before it exits
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_TIMEOUT_S):
                while max(self._position, await self._read_checked_event()) < last or job in self._rechecking.values():
                    self._wakeup.set()
                    await asyncio.sleep(delay_s)
                    delay_s = min(1.2 * delay_s, 0.05)

    async def _read_checked_event(self) -> int:
        return await self._ledger.read(lambda reader: FieldReader(reader).last_checked_event())

    async def _check(self) -> bool:
        """Check the tasks completed since the last check. Return True if more may be waiting."""
        checked_to = await self._read_checked_event()
        after, last = max(checked_to, self._position), await self._ledger.read(LedgerReader.last_event_id)
        if last <= after:
            return False
        completions = await self._ledger.read(
            lambda reader: FieldReader(reader).done_after(after=after, up_to=last, limit=MAX_EVENTS)
        )
        is_caught_up = len(completions) < MAX_EVENTS
        through = last if is_caught_up else completions[-1][0]
        if completions or self._rechecking:
            pages = await self._sample_pages(completions) if completions else []
            jobs = {page.job for page in pages} | self._rechecking.keys()
            runs = await self._ledger.read(lambda reader: FieldReader(reader).field_runs(jobs))
            pages = [page for page in pages if page.job in runs]  # a job may have just been deleted
            rows = await self._load_pages({page.result for page in pages if page.result is not None})
            kinds = await asyncio.to_thread(_count_pages, pages, rows, runs)
            baselines = {run.n: await self._load_baseline(run) for run in runs.values()}
            confirmed = {
                (run.n, recheck.field) for run in runs.values() for recheck in await self._finish_rechecks(run, kinds)
            }
            confirmed_drops: defaultdict[int, list[tuple[str, str, Drop]]] = defaultdict(list)
            for job, name, kind, drop in await asyncio.to_thread(_find_drops, kinds, runs, baselines):
                if (job, name) in confirmed or await self._confirm_drop(runs[job], name, kind, drop, baselines[job]):
                    confirmed_drops[job].append((name, kind, drop))
            warnings = [
                warning
                for job, drops in confirmed_drops.items()
                for warning in build_warnings(runs[job], drops, baselines[job])
            ]
            packed_runs = await asyncio.to_thread(_pack_runs, runs.values())
            # Pause first. If the root crashed in between, a saved warning would not be detected again.
            await self._pause_jobs(runs, warnings)
            rechecking = {run.n: run.id for run in runs.values() if run.counts.rechecks}
            self._rechecking |= rechecking  # a waiting caller can read the new position before the call returns
            await self._ledger.call(
                KeepFields(after=checked_to, through=through, fields=packed_runs, warnings=tuple(warnings))
            )
            self._rechecking = rechecking
        self._position = through
        return not is_caught_up

    async def _sample_pages(self, completions: Sequence[tuple[int, int, int]]) -> list[DonePage]:
        """Select the pages to check. List pages are sampled separately, because their detail pages outnumber them."""
        tasks, sample = [task for _, task, _ in completions], _sample_tasks(completions)
        if len(sample) < len(tasks) and (
            lists := await self._ledger.read(lambda reader: FieldReader(reader).select_list_pages(tasks))
        ):
            chosen = {*sample, *_sample_tasks([one for one in completions if one[1] in lists])}
            sample = [task for task in tasks if task in chosen]
        return await self._ledger.read(lambda reader: FieldReader(reader).done_pages(sample))

    async def _load_baseline(self, run: FieldRun) -> FieldCounts:
        """Return the statistics of the earlier runs. They cannot change during this run, so they are cached."""
        if run.n not in self._baselines:
            baseline = await self._ledger.read(lambda reader: FieldReader(reader).read_baseline_counts(run))
            if baseline.had:
                await self._earlier_runs.discard_outdated_series(baseline)
            self._baselines[run.n] = baseline
        return self._baselines[run.n]

    async def _confirm_drop(self, run: FieldRun, name: str, kind: str, drop: Drop, baseline: FieldCounts) -> bool:
        """Return whether a drop is already certain. Start a recheck if that could settle it."""
        if baseline.has_series(name, kind) or run.is_cancelled or not self._rechecks.is_possible():
            return drop.is_sure
        if not run.counts.wants_recheck(name) or await self._rechecks.begin(run, name, kind, drop.letter):
            return False
        return drop.is_sure

    async def _finish_rechecks(self, run: FieldRun, kinds: defaultdict[int, set[str]]) -> list[Recheck]:
        """Return the finished rechecks that confirm a drop, and add their URL patterns to ``kinds``."""
        finished = await self._rechecks.list_finished(run)
        pages = await self._load_pages({result for results in finished.values() for result in results})
        confirmed = []
        for recheck, results in finished.items():
            letters = [page_letter(page.rows, recheck.field) for result in results for page in pages.get(result, ())]
            run.counts.rechecks.remove(recheck)
            if letters and recheck.letter not in letters:
                confirmed.append(recheck)
                kinds[run.n].add(recheck.kind)
            else:
                run.counts.postpone_recheck(recheck.field)
        return confirmed

    async def _load_pages(self, results: Collection[Cid]) -> dict[Cid, list[ExtractedPage]]:
        """Load the extracted rows for each of these manifests."""
        manifests = (await load_manifests(self._store, results)).valid
        record_cids = {
            outcome.records.cid
            for manifest in manifests.values()
            for outcome in manifest.outcomes
            if outcome.records is not None
        }
        blocks = await self._store.get_many(record_cids) if record_cids else {}
        heads = {cid: block if is_raw(cid) else await self._read_head(cid) for cid, block in blocks.items()}
        return await asyncio.to_thread(_parse_pages, manifests, heads)

    async def _read_head(self, cid: Cid) -> bytes:
        """Read the beginning of a file that spans several blocks."""
        walk, parts = FileWalk(cid, max_bytes=MAX_CONTENT_BYTES, length_bytes=MAX_ROWS_BYTES), []
        with contextlib.suppress(ContentMismatch, MalformedInput):
            while (next_cid := walk.wanted) is not None and (block := await self._store.get(next_cid)) is not None:
                parts.append(walk.feed(block))
        return b"".join(parts)

    async def _pause_jobs(self, runs: dict[int, FieldRun], warnings: Iterable[StoredWarning]) -> None:
        for job in {warning.job for warning in warnings if runs[warning.job].pauses}:
            reason = "; ".join(
                msgspec.json.decode(warning.warning, type=FieldWarning).message
                for warning in warnings
                if warning.job == job
            )
            await self._ledger.call(Pause(scope=Scope.JOB, name=runs[job].id, who=GUARD, why=reason[:500]))

    async def _update_alerts(self) -> None:
        now = self._ledger.now()
        active = await self._ledger.read(lambda reader: FieldReader(reader).active_warnings(now=now))
        subjects = {f"{warning.field} of {job}": warning for job, warning in active}
        self._alerts.end_all_except(DROPPED, subjects)
        for subject, warning in subjects.items():
            self._alerts.begin(DROPPED, warning.message, hint=warning.repair, subject=subject, since=warning.since)


def _sample_tasks(completions: Sequence[tuple[int, int, int]]) -> list[int]:
    """Select the tasks to check, sampling evenly from jobs that completed too many."""
    by_job: defaultdict[int, list[int]] = defaultdict(list)
    for _, task, job in completions:
        by_job[job].append(task)
    limit = max(1, min(MAX_PAGES_PER_JOB, MAX_PAGES // len(by_job)))
    sample = []
    for tasks in list(by_job.values())[-MAX_PAGES:]:
        count = min(limit, len(tasks))
        sample += [tasks[index * len(tasks) // count] for index in range(count)]
    return sample


# The functions below run in a thread, off the event loop.


def _parse_pages(manifests: dict[Cid, Manifest], heads: dict[Cid, bytes]) -> dict[Cid, list[ExtractedPage]]:
    return {
        cid: [
            ExtractedPage(outcome.url, _FAILED_ROWS, outcome.detail)
            if outcome.reason == Reason.SELECTOR_MISSING
            else ExtractedPage(
                outcome.url,
                []
                if outcome.records is None or outcome.change == "gone"
                else _parse_rows(heads.get(outcome.records.cid, b"")),
                outcome.detail,
            )
            for outcome in manifest.outcomes
            # A page that is "gone" but has a body still exists and has lost its fields. Its records are the old ones.
            if (outcome.record_count is not None and (outcome.change != "gone" or outcome.body is not None))
            or outcome.reason == Reason.SELECTOR_MISSING
        ]
        for cid, manifest in manifests.items()
    }


def _parse_rows(head: bytes) -> list[dict[str, Any]]:
    """Parse the first rows of a page, ignoring a truncated last line."""
    rows = []
    for line in head[:MAX_ROWS_BYTES].split(b"\n", MAX_ROWS)[:MAX_ROWS]:
        with contextlib.suppress(orjson.JSONDecodeError):
            row = orjson.loads(line)
            if isinstance(row, dict):
                rows.append(row)
    return rows


def _count_pages(
    pages: Sequence[DonePage], results: dict[Cid, list[ExtractedPage]], runs: dict[int, FieldRun]
) -> defaultdict[int, set[str]]:
    """Add the pages to their jobs' statistics, and return the URL patterns seen per job."""
    kinds: defaultdict[int, set[str]] = defaultdict(set)
    for page in pages:
        run = runs[page.job]
        if "detail" in page.spec or "detail" not in run.counts.asked:  # a list page has its detail pages' selectors too
            run.counts.asked = {name: page.spec[name] for name in _ASKED_KEYS if page.spec.get(name)}
        extracted = (
            [ExtractedPage(page.url, _FAILED_ROWS, page.detail)]
            if page.result is None
            else results.get(page.result, ())
        )
        globs = tuple(page.spec.get("extract_from", ()))
        for result in extracted:
            if globs and not result.rows and not matches(result.url, globs):  # crawled only for its links
                continue
            required = page.spec.get("require", ())
            names: Iterable[str] = read_missing_fields(result.detail, required)  # the other fields are unknown
            if not names:
                names = selectors_of(page.spec) if result.rows or not required else required
            run.counts.add(result.url, names, result.rows, task=page.task, dropped=run.warned)
            kinds[page.job].add(url_pattern(result.url))
    return kinds


def _find_drops(
    kinds: dict[int, set[str]], runs: dict[int, FieldRun], baselines: dict[int, FieldCounts]
) -> list[tuple[int, str, str, Drop]]:
    """Return (job, field, URL pattern, drop) for each suspected drop, using the pattern with the most evidence."""
    drops: dict[tuple[int, str], tuple[int, str, str, Drop]] = {}
    for job, patterns in kinds.items():
        for name, pattern, drop in runs[job].counts.drops(baselines[job], sorted(patterns)):
            best = drops.get((job, name))
            if name not in runs[job].warned and (best is None or best[3].pages < drop.pages):
                drops[job, name] = job, name, pattern, drop
    return list(drops.values())


def _pack_runs(runs: Iterable[FieldRun]) -> tuple[StoredFields, ...]:
    return tuple(StoredFields(job=run.n, run=run.run, counts=pack_counts(run.counts)) for run in runs)
