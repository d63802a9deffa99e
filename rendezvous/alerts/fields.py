"""The field guard: notices that a field doesn't give any more what it gave, while the job runs.

It follows the ledger's history, as ``rendezvous.store.copies`` does: of what was completed since its last check it
reads the stored rows (all of slow jobs, some of quick ones), and keeps in the ledger what they gave and how far it has
read. So no turn waits for it, a restart forgets nothing, and of several roots one counts. Rules and statistics are
those of ``rendezvous.policy.fields``.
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

from rendezvous.alerts.board import Alerts
from rendezvous.alerts.field_warnings import build_warnings
from rendezvous.alerts.recheck import Rechecks
from rendezvous.alerts.runs import RunReviewer
from rendezvous.ledger.cluster.election import Office
from rendezvous.ledger.jobs.field_stats import DonePage, FieldRun, KeepFields, KeptFields, KeptWarning, packed
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.admin_ops import Pause
from rendezvous.ledger.reader import LedgerReader
from rendezvous.policy.field_counts import FieldCounts, Recheck, page_letter
from rendezvous.policy.fields import Drop, kind_of
from rendezvous.policy.pauses import Scope
from rendezvous.store import RootStore
from swarm.content.cid import is_raw
from swarm.content.manifest import Manifest, decode_manifest
from swarm.content.walk import MAX_CONTENT_BYTES, FileWalk
from swarm.errors import ContentMismatch, MalformedInput, SwarmError
from swarm.extract.required import missing_in
from swarm.model import Cid, JobId, Reason
from swarm.urls.scope import matches
from swarm.wire import FieldWarning

__all__ = ["DROPPED", "GUARD", "FieldGuard"]

log = structlog.get_logger()

DROPPED: Final = "field_dropped"
#: Who pauses a job for a field, as operators see it.
GUARD: Final = "field guard"
#: Between two checks, seconds.
POLL_S: Final = 2.0
#: … while pages are asked for once more: others are done meanwhile, perhaps in vain.
SOON_S: Final = 0.3
#: Completions that are looked through at a time, and pages of them whose rows are read: so many of a job, and in all.
WINDOW: Final = 2_000
PAGES_OF_JOB: Final = 100
PAGES: Final = 200
#: Of a page with many rows the first are read.
ROWS: Final = 200
ROWS_BYTES: Final = 128 * 1024
#: Jobs whose last good run is at hand.
JOBS_REMEMBERED: Final = 100
#: Whoever asks waits so long for what was completed by then, and for rechecks, seconds.
WITHIN_S: Final = 15.0


#: The rows of a page that failed: one without the fields that are missing.
_FAILED: Final[Sequence[dict[str, Any]]] = ({},)


@attrs.frozen
class ReadPage:
    """What was found on a page: its first rows; or why there are none, where a required field is missing."""

    url: str
    rows: Sequence[dict[str, Any]]
    detail: str


class FieldGuard:
    """Counts what fields give, and warns.

    Args:
        ledger: has the history, and keeps the counts.
        store: has the rows.
        alerts: where warnings are shown.
        rechecks: tells a new layout from pages of another sort.
    """

    def __init__(self, ledger: Ledger, store: RootStore, alerts: Alerts, rechecks: Rechecks) -> None:
        self._ledger: Final = ledger
        self._rechecks: Final = rechecks
        #: Jobs (their numbers) with pages that are asked for once more.
        self._rechecked: dict[int, JobId] = {}
        self._store: Final = store
        self._alerts: Final = alerts
        self._wanted: Final = asyncio.Event()
        #: How far was looked, where nothing was worth writing since.
        self._at = 0
        #: By job (its number).
        self._earlier: Final[dict[int, FieldCounts | None]] = {}
        self._reviewer: Final = RunReviewer(ledger, store, self.caught_up)

    async def run(self) -> None:
        """Check running jobs and review finished ones until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._reviewer.run(POLL_S))
            await self._watch()

    async def review(self, job: JobId) -> None:
        """Bring a job's warnings up to date, including the verdict on the run if it has finished."""
        await self._reviewer.review(job)

    async def _watch(self) -> None:
        skips: bool | None = None
        while True:
            try:
                if self._ledger.neighbours.holds(Office.REAPER):
                    if skips is None:  # not at years of history
                        skips = not await self._ledger.read(LedgerReader.checked_to)
                    if skips:
                        self._at = await self._ledger.read(LedgerReader.last_event_id)
                    skips = False
                    while await self._check():
                        pass
                await self._show()
            except SwarmError as fault:  # the ledger or the store is away: what was missed is looked at later
                log.debug("fields_not_checked", reason=str(fault))
            except Exception:
                # The supervision boundary of the guard: a defect here must not end the root, nor come again and again.
                log.exception("field_guard_failed")
                skips = True
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SOON_S if self._rechecked else POLL_S):
                    await self._wanted.wait()
            self._wanted.clear()

    async def caught_up(self, job: JobId) -> None:
        """Wait until all that a job has completed by now was looked at, by whichever root does it; not for ever."""
        checked_to = max(self._at, await self._ledger.read(LedgerReader.checked_to))
        last = await self._ledger.read(partial(LedgerReader.last_done, after=checked_to))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WITHIN_S):
                while (
                    max(self._at, await self._ledger.read(LedgerReader.checked_to)) < last
                    or job in self._rechecked.values()
                ):
                    self._wanted.set()
                    await asyncio.sleep(0.05)

    # ── a check ───────────────────────────────────────────────────────────────────────────────────────────────────

    async def _check(self) -> bool:
        """Check what was completed since the last time; whether there may be more."""
        checked_to = await self._ledger.read(LedgerReader.checked_to)
        after, last = max(checked_to, self._at), await self._ledger.read(LedgerReader.last_event_id)
        if last <= after:
            return False
        done = await self._ledger.read(partial(LedgerReader.done_after, after=after, up_to=last, most=WINDOW))
        is_all = len(done) < WINDOW
        through = last if is_all else done[-1][0]
        if done or self._rechecked:
            pages = await self._ledger.read(partial(LedgerReader.done_pages, tasks=_some_of(done))) if done else []
            jobs = {page.job for page in pages} | self._rechecked.keys()
            runs = await self._ledger.read(partial(LedgerReader.field_runs, jobs=jobs))
            before = {run.n: await self._before(run) for run in runs.values()}
            rows = await self._rows({page.result for page in pages if page.result is not None})
            kinds = await asyncio.to_thread(_count, pages, rows, runs)
            confirmed = {
                (run.n, recheck.field) for run in runs.values() for recheck in await self._end_rechecks(run, kinds)
            }
            sure: defaultdict[int, list[tuple[str, str, Drop]]] = defaultdict(list)
            for job, name, kind, drop in await asyncio.to_thread(_drops, kinds, runs, before):
                if (job, name) in confirmed or await self._is_sure(runs[job], name, kind, drop, before[job]):
                    sure[job].append((name, kind, drop))
            warnings = [one for job, drops in sure.items() for one in build_warnings(runs[job], drops, before[job])]
            kept = await asyncio.to_thread(_packed, runs.values())
            await self._pause(runs, warnings)  # first: a warning that was written down isn't found again after a kill
            await self._ledger.call(
                KeepFields(after=checked_to, through=through, fields=kept, warnings=tuple(warnings))
            )
            self._rechecked = {run.n: run.id for run in runs.values() if run.counts.rechecks}
        self._at = through
        return not is_all

    async def _before(self, run: FieldRun) -> FieldCounts | None:
        """What the last good run gave; it doesn't change while this one goes on."""
        if run.n not in self._earlier:
            if len(self._earlier) >= JOBS_REMEMBERED:
                self._earlier.clear()
            found = await self._ledger.read(partial(LedgerReader.fields_before, job=run.n, run=run.run))
            self._earlier[run.n] = None if found is None else found[1]
        return self._earlier[run.n]

    async def _is_sure(self, run: FieldRun, name: str, kind: str, drop: Drop, before: FieldCounts | None) -> bool:
        """Whether a drop is one, as far as can be known now; where pages can tell, they are asked for once more."""
        is_known = before is not None and before.knows(name, kind)
        if is_known or run.is_called_off or not self._rechecks.is_possible():
            return drop.is_sure
        if not run.counts.wants_recheck(name) or await self._rechecks.begin(run, name, kind, drop.letter):
            return False
        return drop.is_sure

    async def _end_rechecks(self, run: FieldRun, kinds: defaultdict[int, set[str]]) -> list[Recheck]:
        """The rechecks by which a field has dropped, of those that ended; their kinds of page are added."""
        ended = await self._rechecks.ended(run)
        rows = await self._rows({result for results in ended.values() for result in results})
        confirmed = []
        for recheck, results in ended.items():
            letters = [page_letter(page.rows, recheck.field) for result in results for page in rows.get(result, ())]
            run.counts.rechecks.remove(recheck)
            if letters and recheck.letter not in letters:
                confirmed.append(recheck)
                kinds[run.n].add(recheck.kind)
            else:
                run.counts.postpone_recheck(recheck.field)
        return confirmed

    async def _rows(self, results: Collection[Cid]) -> dict[Cid, list[ReadPage]]:
        """What was found on the pages of these manifests."""
        manifests = await self._store.get_many(results) if results else {}
        read = await asyncio.to_thread(_manifests, manifests)
        named = {
            outcome.records.cid
            for manifest in read.values()
            for outcome in manifest.outcomes
            if outcome.records is not None
        }
        blocks = await self._store.get_many(named) if named else {}
        heads = {cid: block if is_raw(cid) else await self._head(cid) for cid, block in blocks.items()}
        return await asyncio.to_thread(_read, read, heads)

    async def _head(self, cid: Cid) -> bytes:
        """The first bytes of a content of several blocks."""
        walk, parts = FileWalk(cid, max_bytes=MAX_CONTENT_BYTES, length_bytes=ROWS_BYTES), []
        with contextlib.suppress(ContentMismatch, MalformedInput):
            while (wanted := walk.wanted) is not None and (block := await self._store.get(wanted)) is not None:
                parts.append(walk.feed(block))
        return b"".join(parts)

    async def _pause(self, runs: dict[int, FieldRun], warnings: Iterable[KeptWarning]) -> None:
        for job in {warning.job for warning in warnings if runs[warning.job].pauses}:
            why = "; ".join(
                msgspec.json.decode(warning.warning, type=FieldWarning).message
                for warning in warnings
                if warning.job == job
            )
            await self._ledger.call(Pause(scope=Scope.JOB, name=runs[job].id, who=GUARD, why=why[:500]))

    async def _show(self) -> None:
        """Say what lasts."""
        now = self._ledger.now()
        lasting = await self._ledger.read(lambda reader: reader.lasting_warnings(now=now))
        subjects = {f"{warning.field} of {job}": warning for job, warning in lasting}
        self._alerts.keep(DROPPED, subjects)
        for subject, warning in subjects.items():
            self._alerts.begin(DROPPED, warning.message, hint=warning.repair, subject=subject, since=warning.since)


def _some_of(done: Sequence[tuple[int, int, int]]) -> list[int]:
    """The tasks to look at: all of a job, or some of many, evenly."""
    by_job: defaultdict[int, list[int]] = defaultdict(list)
    for _, task, job in done:
        by_job[job].append(task)
    most = max(1, min(PAGES_OF_JOB, PAGES // len(by_job)))
    some = []
    for tasks in list(by_job.values())[-PAGES:]:
        count = min(most, len(tasks))
        some += [tasks[at * len(tasks) // count] for at in range(count)]
    return some


# ── beside the loop ───────────────────────────────────────────────────────────────────────────────────────────────


def _manifests(blocks: dict[Cid, bytes]) -> dict[Cid, Manifest]:
    read = {}
    for cid, body in blocks.items():
        with contextlib.suppress(MalformedInput):
            read[cid] = decode_manifest(body)
    return read


def _read(manifests: dict[Cid, Manifest], heads: dict[Cid, bytes]) -> dict[Cid, list[ReadPage]]:
    return {
        cid: [
            ReadPage(outcome.url, _FAILED, outcome.detail)
            if outcome.reason == Reason.SELECTOR_MISSING
            else ReadPage(
                outcome.url,
                []
                if outcome.records is None or outcome.change == "gone"
                else _first_rows(heads.get(outcome.records.cid, b"")),
                outcome.detail,
            )
            for outcome in manifest.outcomes
            # A page that is "gone" but has a body still exists and has lost its fields. Its records are the old ones.
            if (outcome.record_count is not None and (outcome.change != "gone" or outcome.body is not None))
            or outcome.reason == Reason.SELECTOR_MISSING
        ]
        for cid, manifest in manifests.items()
    }


def _first_rows(head: bytes) -> list[dict[str, Any]]:
    """The first rows of a page; a last one that was cut isn't one."""
    rows = []
    for line in head[:ROWS_BYTES].split(b"\n", ROWS)[:ROWS]:
        with contextlib.suppress(orjson.JSONDecodeError):
            row = orjson.loads(line)
            if isinstance(row, dict):
                rows.append(row)
    return rows


def _count(
    pages: Sequence[DonePage], read: dict[Cid, list[ReadPage]], runs: dict[int, FieldRun]
) -> defaultdict[int, set[str]]:
    """Take pages in; the kinds of them, by job."""
    kinds: defaultdict[int, set[str]] = defaultdict(set)
    for page in pages:
        run = runs[page.job]
        run.counts.asked = {name: page.spec[name] for name in ("extract", "each", "require") if page.spec.get(name)}
        found = [ReadPage(page.url, _FAILED, page.detail)] if page.result is None else read.get(page.result, ())
        globs = tuple(page.spec.get("extract_from", ()))
        for one in found:
            if globs and not one.rows and not matches(one.url, globs):  # crawled only for its links
                continue
            required = page.spec.get("require", ())
            names = missing_in(one.detail, required)  # nobody knows what else was on the page
            if not names:
                names = page.spec["extract"] if one.rows or not required else required
            run.counts.add(one.url, names, one.rows, task=page.task, dropped=run.warned)
            kinds[page.job].add(kind_of(one.url))
    return kinds


def _drops(
    kinds: dict[int, set[str]], runs: dict[int, FieldRun], before: dict[int, FieldCounts | None]
) -> list[tuple[int, str, str, Drop]]:
    """The fields that may have dropped, each with its job and the kind of page that says so most clearly."""
    found: dict[tuple[int, str], tuple[int, str, str, Drop]] = {}
    for job, of_job in kinds.items():
        for name, kind, drop in runs[job].counts.drops(before[job], sorted(of_job)):
            known = found.get((job, name))
            if name not in runs[job].warned and (known is None or known[3].pages < drop.pages):
                found[job, name] = job, name, kind, drop
    return list(found.values())


def _packed(runs: Iterable[FieldRun]) -> tuple[KeptFields, ...]:
    return tuple(KeptFields(job=run.n, run=run.run, counts=packed(run.counts)) for run in runs)
