"""Extraction of a finished job's rows from its stored pages, with repaired selectors."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

import attrs
from msgspec.structs import replace

from rendezvous.apps.crawler.ledger.crawl_reader import CrawlReader
from rendezvous.apps.crawler.ledger.repairs import SaveRepairedResults
from rendezvous.apps.crawler.ledger.run_reader import FinishedTask
from rendezvous.apps.crawler.page_parser import PageParser
from rendezvous.apps.crawler.policy.field_counts import FieldCounts
from rendezvous.apps.crawler.policy.repairs import apply_repairs, is_affected
from rendezvous.apps.crawler.quality.baselines import Baselines
from rendezvous.apps.crawler.quality.repair_pages import StoredPages, UnreadablePage, is_parsed_html, parse_rows
from rendezvous.ledger.ledger import Ledger
from rendezvous.store.port import RootStore
from swarm.content.manifest import Change, ContentRef, UrlOutcome, encode_manifest
from swarm.content.previous import PreviousPage
from swarm.content.steps import selectors_of
from swarm.ipfs import cid
from swarm.model import Cid
from swarm.wire import JobView, SelectorRepair

#: New blocks are stored whenever they add up to this size.
MAX_PENDING_BYTES: Final = 8 * 1024 * 1024


@attrs.define(kw_only=True)
class Reextraction:
    """One pass over a job's results. It starts from the originals, so it can be repeated after a crash.

    Attributes:
        rows: The number of rows that each repair has changed, by field.
        unreadable: The URLs of the pages that could not be extracted again.
        counts: The field statistics of the repaired job.
    """

    _ledger: Ledger
    _store: RootStore
    _pages: StoredPages
    _parser: PageParser
    _baselines: Baselines
    _job: JobView
    _repairs: Sequence[SelectorRepair]
    rows: Counter[str] = attrs.field(factory=Counter, init=False)
    unreadable: list[str] = attrs.field(factory=list, init=False)
    counts: FieldCounts = attrs.field(factory=FieldCounts, init=False)
    _blocks: dict[Cid, bytes] = attrs.field(factory=dict, init=False)

    async def run(self, job_number: int) -> None:
        """Store an amended manifest for each task with an affected page."""
        async for batch in self._pages.iter_tasks(job_number):
            tasks = {task.result: task for task in batch if task.result and self._concerns(task.spec)}
            manifests, amended = await self._pages.read_manifests(tasks), {}
            self.unreadable += [task.url for result, task in tasks.items() if result not in manifests]
            for result, manifest in manifests.items():
                outcomes = tuple([await self._repair_page(outcome, tasks[result]) for outcome in manifest.outcomes])
                if outcomes != manifest.outcomes:
                    amended[result] = self._add_file(encode_manifest(replace(manifest, outcomes=outcomes))).cid
                if sum(map(len, self._blocks.values())) > MAX_PENDING_BYTES:
                    await self._store_blocks()
                await asyncio.sleep(0)
            await self._store_blocks()
            await self._ledger.call(SaveRepairedResults(job=self._job.id, results=amended))

    def _concerns(self, spec: Mapping[str, Any]) -> bool:
        repaired = apply_repairs(spec, self._repairs)
        return any(repaired.get(key) != spec.get(key) for key in ("extract", "each"))

    async def _repair_page(self, outcome: UrlOutcome, task: FinishedTask) -> UrlOutcome:
        """Return a page's outcome with new rows, or unchanged if no repair affects it."""
        if not is_parsed_html(outcome, task.spec):
            return outcome
        try:
            rows = await self._pages.read_rows(outcome)
            # Pages with the old layout keep the values that they have.
            repairs = [repair for repair in self._repairs if is_affected(rows, repair)]
            spec = apply_repairs(task.spec, repairs)
            extracted = await self._pages.extract(outcome, spec, self._parser) if repairs else None
            if extracted and parse_rows(extracted[0]) != rows:
                outcome, rows = await self._amend(outcome, task, *extracted), parse_rows(extracted[0])
                self.rows.update({repair.field: len(rows) for repair in repairs if not is_affected(rows, repair)})
        except UnreadablePage:
            self.unreadable.append(outcome.url)
        else:
            self.counts.add(outcome.url, selectors_of(task.spec), rows)
        return outcome

    async def _amend(self, outcome: UrlOutcome, task: FinishedTask, records: bytes, count: int) -> UrlOutcome:
        reused = tuple(one for one in outcome.taken_over if outcome.records is None or one != outcome.records.cid)
        amended = replace(outcome, records=self._add_file(records), record_count=count, taken_over=reused, detail="")
        return amended if outcome.change is None else replace(amended, change=await self._compare(amended, task))

    async def _compare(self, outcome: UrlOutcome, task: FinishedTask) -> Change | None:
        """Compare repaired rows with those of the ``--since`` baseline."""
        since = self._job.crawl and self._job.crawl.rules.since
        pages = await self._ledger.read(lambda reader: CrawlReader(reader).pages_before(since or "", urls=[task.url]))
        manifests = await self._pages.read_manifests([page.result for page in pages.values()])
        for page in pages.values():
            manifest = manifests.get(page.result)
            if manifest is not None and manifest.outcomes and manifest.change != "gone":
                previous = await self._baselines.read_outcome(manifest, page.spec)
                return PreviousPage(outcome=previous).compared(outcome).change
        return "new"

    def _add_file(self, content: bytes) -> ContentRef:
        dag = cid.build(content)
        self._blocks |= dag.blocks
        return ContentRef(dag.root, len(content))

    async def _store_blocks(self) -> None:
        if self._blocks:
            await self._store.put_many(list(self._blocks.items()))
            self._blocks.clear()
