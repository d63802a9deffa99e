"""The search for selectors that replace broken ones, and their application under ``--on-drop repair``.

A job is repaired when it has finished, because all its pages are then available as evidence.
``swarm.apps.crawler.extract.learning.repair`` learns and verifies the selectors in a parser process. A repair is
deterministic and is recorded at its end, so any root can make it, or repeat it after a crash.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any, Final

import attrs
import orjson
import structlog
from msgspec.structs import replace

from rendezvous.apps.crawler.ledger.field_stats import FieldReader, FieldRun, pack_counts
from rendezvous.apps.crawler.ledger.repairs import FinishRepair
from rendezvous.apps.crawler.ledger.run_reader import FinishedTask, RunReader
from rendezvous.apps.crawler.page_parser import PageParser
from rendezvous.apps.crawler.policy.repairs import (
    apply_repairs,
    find_broken_type,
    find_obstacle,
    is_due,
    list_undiagnosed,
)
from rendezvous.apps.crawler.quality.baselines import Baselines
from rendezvous.apps.crawler.quality.field_warnings import build_repair_command
from rendezvous.apps.crawler.quality.reextraction import Reextraction
from rendezvous.apps.crawler.quality.repair_pages import PagePair, StoredPages, can_have_rows
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.port import RootStore
from swarm.apps.crawler.extract import analyses
from swarm.apps.crawler.extract.learning.findings import MAX_ROWS
from swarm.content.steps import selectors_of
from swarm.errors import LedgerUnavailable
from swarm.model import JobId, Status
from swarm.wire import ACCESS_LOST, ROW_SELECTOR, FieldWarning, JobView, SelectorRepair

log = structlog.get_logger()

#: The longest that a caller waits. Clients time out after 30 s, and repeat their request.
WAIT_S: Final = 10.0
MAX_CONCURRENT_REPAIRS: Final = 4
#: A user is waiting for the repair, so its parser yields less than the one for spot checks.
NICENESS: Final = 5
_NOT_FOUND: Final = "no new selector was found"


@attrs.define
class _Diagnosis:
    """The outcome of the search for one job's selectors."""

    #: A message for each field with a warning.
    messages: dict[str, str] = attrs.field(factory=dict)
    #: The verified selectors, and those among them that can be applied to the stored pages.
    found: list[SelectorRepair] = attrs.field(factory=list)
    applicable: list[SelectorRepair] = attrs.field(factory=list)
    #: The fields for which a selector was verified, and those that the applicable selectors restore.
    solved: set[str] = attrs.field(factory=set)
    restored: set[str] = attrs.field(factory=set)


class Repairer:
    """A service that repairs jobs on demand.

    Args:
        ledger: Stores the warnings and repairs.
        store: Holds the pages and rows.
        judge: Brings a job's warnings and its verdict up to date.
        baselines: Extracts the rows of an older ``--since`` baseline again.
    """

    def __init__(
        self, ledger: Ledger, store: RootStore, judge: Callable[[JobId], Awaitable[None]], baselines: Baselines
    ) -> None:
        self._baselines: Final = baselines
        self._ledger: Final = ledger
        self._store: Final = store
        self._pages: Final = StoredPages(ledger, store)
        self._judge: Final = judge
        self._slots: Final = asyncio.Semaphore(MAX_CONCURRENT_REPAIRS)
        self._running: Final[dict[JobId, asyncio.Task[None]]] = {}

    async def wait(self, job: JobView) -> bool:
        """Start a job's repair if one is due. Return False if it is still running after ``WAIT_S``."""
        if job.id not in self._running:
            if not is_due(job):
                return True
            self._running[job.id] = asyncio.create_task(self._run(job.id))
        done, _ = await asyncio.wait([self._running[job.id]], timeout=WAIT_S)
        for task in done:
            task.result()
        return bool(done)

    async def aclose(self) -> None:
        """Abandon the running repairs. They start again after a restart."""
        for task in self._running.values():
            task.cancel()
        await asyncio.gather(*self._running.values(), return_exceptions=True)

    async def _run(self, job_id: JobId) -> None:
        try:
            await self._judge(job_id)
            job = await self._ledger.read(partial(LedgerReader.job, job=job_id))
            if job is not None and is_due(job):
                await self._ledger.call(await self._attempt(job))
                await self._judge(job_id)
        finally:
            del self._running[job_id]

    async def _attempt(self, job: JobView) -> FinishRepair:
        unchanged = FinishRepair(job=job.id, checked=job.counts.get(Status.COMPLETED, 0), repairs=job.repairs)
        if not (list_undiagnosed(job) or any(repair.job == job.id for repair in job.repairs)):
            return unchanged
        try:
            async with self._slots, aclosing(PageParser(niceness=NICENESS)) as parser:
                return await self._repair(job, unchanged, parser)
        except LedgerUnavailable:
            raise
        except Exception:
            # Supervision boundary: the job's rows must stay readable even if the store is full or there is a bug.
            log.exception("repair_failed", job=job.id)
            message = "the repair failed, and may have covered only some rows; the root's log has the error"
            return replace(unchanged, warnings=tuple(replace(one, diagnosis=message) for one in list_undiagnosed(job)))

    async def _repair(self, job: JobView, outcome: FinishRepair, parser: PageParser) -> FinishRepair:
        number = await self._ledger.read(lambda reader: RunReader(reader).find_job_number(job.id)) or 0
        run = (await self._ledger.read(lambda reader: FieldReader(reader).field_runs([number]))).get(number)
        if run is None:  # the job was deleted
            return outcome
        warnings = list_undiagnosed(job)
        diagnosis = await self._diagnose(job, run, warnings, parser)
        if diagnosis.found:
            hint = build_repair_command([warning.field for warning in warnings], run, diagnosis.found, diagnosis.solved)
            has_selector = diagnosis.solved.issuperset(warning.field for warning in warnings)
            warnings = [replace(warning, hint=hint, has_selector=has_selector) for warning in warnings]
        repairs = [*job.repairs, *(diagnosis.applicable if job.done and job.awaits_repair else ())]
        if own := [repair for repair in repairs if repair.job == job.id]:
            rows = Reextraction(
                ledger=self._ledger,
                store=self._store,
                pages=self._pages,
                parser=parser,
                baselines=self._baselines,
                job=job,
                repairs=own,
            )
            await rows.run(run.n)
            run.counts.fields |= rows.counts.fields
            repairs = [replace(one, rows=rows.rows[one.field]) if one in own else one for one in repairs]
            repaired = frozenset(() if rows.unreadable else diagnosis.restored)
            for name in diagnosis.restored - repaired:
                diagnosis.messages[name] = (
                    f"the repair is incomplete: {len(rows.unreadable)} of the stored pages could not be read, "
                    f"such as {rows.unreadable[0]}"
                )
            outcome = replace(outcome, repairs=tuple(repairs), repaired=repaired, counts=pack_counts(run.counts))
            log.info("selectors_repaired", job=job.id, rows=dict(rows.rows), unreadable=len(rows.unreadable))
        return replace(outcome, warnings=tuple(replace(w, diagnosis=diagnosis.messages[w.field]) for w in warnings))

    async def _diagnose(
        self, job: JobView, run: FieldRun, warnings: Sequence[FieldWarning], parser: PageParser
    ) -> _Diagnosis:
        """Search for a new selector for each field with a warning."""
        names = [warning.field for warning in warnings]
        earlier = await self._ledger.read(lambda reader: RunReader(reader).find_intact_run(run.n, run.run, names))
        is_locked_out = any(warning.field == ACCESS_LOST for warning in job.warnings)
        reason = "the earlier run has no stored rows for these HTML pages"
        if is_locked_out:
            reason = "the site did not serve its pages"
        elif earlier is None:
            reason = "there is no earlier run to learn from"
        elif any(run.fails_without(name) for name in names):
            reason = "pages that fail because of --require are not stored"
        diagnosis = _Diagnosis(dict.fromkeys(names, f"{_NOT_FOUND}, because {reason}"))
        if earlier is None or is_locked_out or any(run.fails_without(name) for name in names):
            return diagnosis
        groups: defaultdict[bytes, list[FinishedTask]] = defaultdict(list)  # list and detail pages differ
        sample = await self._ledger.read(lambda reader: RunReader(reader).sample_tasks(run.n))
        for task in filter(can_have_rows, sample):
            groups[orjson.dumps([task.spec["extract"], task.spec.get("each")])].append(task)
        for tasks in sorted(groups.values(), key=len, reverse=True):
            spec = apply_repairs(tasks[0].spec, [repair for repair in job.repairs if repair.job == job.id])
            if fields := [name for name in names if name in selectors_of(spec)]:
                names = [name for name in names if name not in fields]
                if pairs := await self._pages.pair_with_run(tasks, earlier):
                    await self._learn(job, spec, fields, pairs, parser=parser, diagnosis=diagnosis)
        return diagnosis

    async def _learn(
        self,
        job: JobView,
        spec: Mapping[str, Any],
        fields: Sequence[str],
        pairs: Sequence[PagePair],
        *,
        parser: PageParser,
        diagnosis: _Diagnosis,
    ) -> None:
        """Add the outcome for fields that share a spec to a diagnosis."""
        sample = await self._pages.read_sample(pairs, fields)
        sources = [source for _, source in sample] + await self._pages.read_originals([pair for pair, _ in sample])
        findings = await parser.run(
            analyses.find_repairs,
            sources,
            earlier=[pair.earlier_rows[:MAX_ROWS] for pair, _ in sample],
            selectors=selectors_of(spec),
            each=spec.get("each"),
            fields=fields,
        )
        if findings is None:
            diagnosis.messages |= dict.fromkeys(fields, f"{_NOT_FOUND}, because the search failed or timed out")
            return
        rows = [(pair.earlier_rows, pair.rows) for pair in pairs]
        found = {
            name: SelectorRepair(
                field=name,
                old=spec["each"] if name == ROW_SELECTOR else selectors_of(spec)[name],
                new=finding.selector,
                job=job.id,
                evidence=finding.evidence,
                broken_type=find_broken_type(name, rows),
            )
            for name, finding in findings.items()
            if finding.selector is not None
        }
        earlier_spec = apply_repairs(pairs[0].earlier_spec, job.repairs)
        obstacle = find_obstacle(found.values(), spec, earlier_spec, rows)
        diagnosis.found += found.values()
        diagnosis.applicable += () if obstacle else found.values()
        for name in fields:
            cause = name if name in findings else ROW_SELECTOR  # a field's own selector may work in the new rows
            if cause not in found:
                diagnosis.messages[name] = f"{_NOT_FOUND}: {findings[cause].evidence}"
                continue
            message = (
                f"{'--each' if cause == ROW_SELECTOR else f'{name}:'} '{found[cause].new}' {found[cause].evidence}"
            )
            is_withheld = obstacle and job.awaits_repair
            diagnosis.messages[name] = f"{message}; not applied, because {obstacle}" if is_withheld else message
            diagnosis.solved.add(name)
            diagnosis.restored.update(() if obstacle else [name])
