"""Incremental crawls: choosing the baseline, and sending workers what it stored for each page."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from rendezvous.apps.crawler.ledger.crawl_reader import CrawlReader, PreviousPageRow
from rendezvous.apps.crawler.ledger.frontier.queue import SINCE
from rendezvous.apps.crawler.ledger.operations import KIND
from rendezvous.apps.crawler.quality.baselines import Baselines
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import Granted, PreparedTask
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.port import RootStore
from rendezvous.store.verify import read_manifests
from swarm.apps.crawler.extract.versions import VERSIONS
from swarm.apps.crawler.jobs.options import list_spec_keys
from swarm.client.jobs.option_types import Affects
from swarm.content.manifest import Manifest
from swarm.content.previous import PreviousPage
from swarm.content.steps import TEMPLATES
from swarm.model import JobId, Refusal, RefusalCode, TaskId
from swarm.wire import LAST, REQUEST_DIGEST_KEY, CrawlRules

#: The time for extracting the baseline's pages again, per batch of grants, whose leases are already running.
MAX_EXTRACTION_S: Final = 10.0
#: The keys of a ``spec`` that decide which rows a page yields. Only the API can set ``ok_status``.
_EXTRACTION_KEYS: Final = (*list_spec_keys(Affects.ROWS, Affects.PAGES), "ok_status")
#: Tasks that were stored before 0.8.0 may have this key in their ``spec``, which workers reject.
_MODIFIED: Final = "modified"

#: Brings the verdict on a job up to date.
Review = Callable[[JobId], Awaitable[None]]


async def resolve_baseline(
    rules: CrawlRules, tasks: Sequence[PreparedTask], *, owner: str, ledger: Ledger, review: Review | None = None
) -> tuple[CrawlRules, tuple[PreparedTask, ...]] | Refusal:
    """Return the rules and first tasks of a new crawl with ``since`` resolved to the baseline's job."""

    def find_baseline(reader: LedgerReader) -> JobId | None:
        return CrawlReader(reader).crawl_before(rules, owner=owner)

    job, reviewed = await ledger.read(find_baseline), None
    while review is not None and job is not None and job != reviewed:  # it may have finished a moment ago
        await review(job)
        job, reviewed = await ledger.read(find_baseline), job
    if job is None and rules.since != LAST:
        return Refusal(RefusalCode.NOT_FOUND, f"crawl {rules.since} not found, so it cannot be used as a baseline")
    since = job or LAST
    pages = await ledger.read(lambda reader: CrawlReader(reader).pages_before(job, urls=rules.start)) if job else {}
    earlier = next((page.spec for page in pages.values()), {})
    compared = tuple(
        msgspec.structs.replace(task, spec={**_inherit_templates(task.spec, earlier), SINCE: since})
        if task.kind == KIND
        else task
        for task in tasks
    )
    return msgspec.structs.replace(rules, since=since), compared


def _inherit_templates(spec: Mapping[str, Any], earlier: Mapping[str, Any]) -> Mapping[str, Any]:
    """Use the baseline's model, or none if it had none, so that rows change with their pages and not the sample."""
    if earlier.get("each") != spec.get("each"):
        return spec
    if TEMPLATES in earlier:
        return {**spec, TEMPLATES: earlier[TEMPLATES]}
    return {name: value for name, value in spec.items() if name != TEMPLATES}


async def attach_baseline(
    granted: Sequence[Granted],
    *,
    store: RootStore,
    ledger: Ledger,
    baselines: Baselines | None = None,
    versions: Mapping[TaskId, str | None] | None = None,
) -> tuple[Granted, ...]:
    """Attach the baseline's version of the page to each grant of an incremental crawl.

    Args:
        granted: the grants.
        store: holds the baseline's results.
        ledger: finds them.
        baselines: extracts the rows of an older release again, for workers that run this one.
        versions: the version of the executor that will run each task.

    Raises:
        SwarmError: the ledger or the store is unavailable.
    """
    incremental = [grant for grant in granted if grant.task.kind == KIND and SINCE in grant.task.spec]
    if not incremental:
        return tuple(granted)
    urls = defaultdict(list)
    for grant in incremental:
        urls[str(grant.task.spec[SINCE])].append(grant.task.urls[0])
    pages = await ledger.read(lambda reader: {job: CrawlReader(reader).pages_before(job, urls[job]) for job in urls})
    # A crawl can be retried after its baseline was deleted. Its pages are then not compared, instead of being "new".
    deleted = [
        job
        for job, by_url in pages.items()
        if job != LAST and not by_url and not await ledger.read(partial(LedgerReader.has_job, job=job), brief=True)
    ]
    stored = await store.get_many([page.result for by_url in pages.values() for page in by_url.values()])
    manifests = await read_manifests(stored, store)

    updated = {}
    deadline = time.monotonic() + MAX_EXTRACTION_S
    for grant in incremental:
        task = grant.task
        page = pages[str(task.spec[SINCE])].get(task.urls[0])
        parsed = None if page is None else manifests.get(page.result)
        previous, version = PreviousPage(), (versions or {}).get(task.id)
        if page is not None and parsed is not None:
            previous = _build_earlier(page, *parsed, task.spec)
            if previous.outcome is not None and version and parsed[0].versions.get(KIND, version) != version:
                # Another version finds other rows and links, so its results are compared but never reused.
                previous = msgspec.structs.replace(previous, is_asked_alike=False)
                if baselines and version == VERSIONS[KIND] and previous.is_alike and time.monotonic() < deadline:
                    outcome = await baselines.read_outcome(parsed[0], page.spec)
                    previous = msgspec.structs.replace(previous, outcome=outcome)
        spec = {name: value for name, value in task.spec.items() if name not in {SINCE, _MODIFIED}}
        earlier = None if task.spec[SINCE] in deleted else msgspec.to_builtins(previous)
        task = msgspec.structs.replace(task, spec=spec, earlier=earlier)
        updated[task.id] = msgspec.structs.replace(grant, task=task)
    return tuple(updated.get(grant.task.id, grant) for grant in granted)


def _build_earlier(page: PreviousPageRow, manifest: Manifest, is_stored: bool, spec: Mapping[str, Any]) -> PreviousPage:
    if not manifest.outcomes:
        return PreviousPage()
    outcome = msgspec.structs.replace(manifest.outcomes[0], is_assumed=False)
    if outcome.change == "gone":  # the page existed but had lost its rows
        outcome = msgspec.structs.replace(outcome, records=None, record_count=0)
    # Scripts can change a page although its response and validators stay the same.
    is_rendered = "render" in spec or "render" in page.spec
    is_asked_alike = all(page.spec.get(key) == spec.get(key) for key in (REQUEST_DIGEST_KEY, TEMPLATES))
    return PreviousPage(
        outcome=outcome,
        is_alike=all(page.spec.get(key) == spec.get(key) for key in _EXTRACTION_KEYS),
        is_asked_alike=is_asked_alike and not is_rendered,
        is_here=is_stored,
        is_duplicate=page.original is not None,
    )
