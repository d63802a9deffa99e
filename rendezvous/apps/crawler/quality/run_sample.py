"""Conversion of a finished job's tasks and results into input for ``rendezvous.apps.crawler.policy.runs``."""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import urlsplit

import attrs
import msgspec

from rendezvous.apps.crawler.ledger.run_reader import SAMPLE_PAGES, FinishedJob, FinishedTask, RunReader
from rendezvous.apps.crawler.policy.repairs import apply_repairs
from rendezvous.apps.crawler.policy.runs import LOGIN_REJECTED, Page, Run
from rendezvous.apps.crawler.quality.baselines import Baselines
from rendezvous.ledger.ledger import Ledger
from rendezvous.store.manifests import load_manifests
from rendezvous.store.port import RootStore
from swarm.apps.crawler.jobs.options import list_spec_keys
from swarm.apps.crawler.links.patterns import FEW_PAGES
from swarm.client.jobs.option_types import Affects
from swarm.content.login import (
    ANONYMOUS,
    LOGIN_FAILED,
    LOGIN_REQUIRED,
    MAX_SCANNED_BYTES,
    SESSION_LOST,
    SHOWS_LOGIN_FORM,
    has_login_form,
    has_return_url,
    is_moved,
)
from swarm.content.manifest import UrlOutcome
from swarm.content.previous import GONE_STATUS
from swarm.errors import ContentMismatch, MalformedInput
from swarm.model import DUPLICATE, GONE
from swarm.stored_text import read_any_status
from swarm.wire import REQUEST_DIGEST_KEY, SelectorRepair

#: The ``spec`` keys that decide which rows a page yields.
_EXTRACTION_KEYS: Final = list_spec_keys(Affects.ROWS, Affects.PAGES, Affects.RENDERING)
_STEP_KEYS: Final = list_spec_keys(Affects.STEPS)


async def load_run(
    job: FinishedJob,
    *,
    ledger: Ledger,
    store: RootStore,
    repairs: Iterable[SelectorRepair] = (),
    baselines: Baselines | None = None,
) -> Run | None:
    """Load a sample of a job's pages. Return None if their results have been deleted.

    Runs whose selectors differ only by ``repairs`` have the same ``extraction``. With ``baselines``, the rows of
    an older release are extracted again.
    """
    tasks = await ledger.read(lambda reader: RunReader(reader).sample_tasks(job.n))
    repaired = await ledger.read(lambda reader: reader.find_repaired_results(task.result for task in tasks))
    tasks = [attrs.evolve(task, result=repaired[task.result]) if task.result in repaired else task for task in tasks]
    results = {task.result for task in tasks if task.result}
    manifests = await load_manifests(store, results)
    if not tasks or len(manifests.blocks) < len(results):
        return None
    outcomes = {cid: manifest.outcomes[0] for cid, manifest in manifests.valid.items() if manifest.outcomes}
    for task in tasks:
        if baselines is not None and task.result in outcomes and not task.reason:
            manifest = manifests.valid[task.result]
            outcomes[task.result] = await baselines.read_outcome(manifest, apply_repairs(task.spec, repairs))
    spec = apply_repairs(tasks[0].spec, repairs)
    obstacles = _find_unexpected_login_forms(outcomes.values())
    if _sent_credentials(spec):
        duplicates = {task.result for task in tasks if task.reason == DUPLICATE}
        obstacles |= await _find_repeated_login_forms((outcomes[cid] for cid in outcomes if cid in duplicates), store)
    if _sent_credentials(spec) or job.rules is not None:
        obstacles |= _find_shared_redirects(outcomes.values())
    return Run(
        pages=[
            _describe_result(task, outcomes[task.result], obstacles.get(task.url, ""))
            if task.result in outcomes
            else _describe_failure(task)
            for task in tasks
        ],
        scale=max(1.0, (job.completed + job.failed) / SAMPLE_PAGES),
        extraction=[spec.get(name) for name in _EXTRACTION_KEYS],
        rules=job.rules and (msgspec.structs.replace(job.rules, since=None), [spec.get(name) for name in _STEP_KEYS]),
        has_credentials=_sent_credentials(spec),
    )


def _find_unexpected_login_forms(outcomes: Iterable[UrlOutcome]) -> dict[str, str]:
    """Return the obstacle for each page with a login form, unless such pages yield rows too."""
    flagged = [outcome for outcome in outcomes if outcome.detail == SHOWS_LOGIN_FORM]
    if any(outcome.record_count != 0 and outcome.change != "gone" for outcome in flagged):
        return {}
    return {outcome.url: SHOWS_LOGIN_FORM for outcome in flagged}


def _find_shared_redirects(outcomes: Iterable[UrlOutcome]) -> dict[str, str]:
    """Return the obstacle for each URL that redirects to the same page as many others."""
    sources = defaultdict(list)
    for outcome in outcomes:
        if is_moved(outcome.answers):  # shops redirect discontinued products to their home page
            continue
        target = outcome.final_url or outcome.url
        with contextlib.suppress(ValueError):  # a worker may send a malformed URL
            if urlsplit(target).path.rstrip("/") != urlsplit(outcome.url).path.rstrip("/"):
                sources[target.partition("?")[0] if has_return_url(target, outcome.url) else target].append(outcome.url)
    return {
        url: f"redirects to {page[:300]}" for page, urls in sources.items() if len(urls) > FEW_PAGES for url in urls
    }


async def _find_repeated_login_forms(duplicates: Iterable[UrlOutcome], store: RootStore) -> dict[str, str]:
    """Return the obstacle for each of many paths that serve the same page with a login form, whatever its wording."""
    groups = defaultdict(list)
    for outcome in duplicates:
        groups[outcome.records or outcome.body].append(outcome)
    group = max(groups.values(), key=len, default=[])
    if len({outcome.url.partition("?")[0] for outcome in group}) > FEW_PAGES and group[0].body is not None:
        with contextlib.suppress(ContentMismatch, MalformedInput):
            if has_login_form(await store.read(group[0].body.cid, MAX_SCANNED_BYTES) or b""):
                return {outcome.url: SHOWS_LOGIN_FORM for outcome in group}
    return {}


def _describe_result(task: FinishedTask, outcome: UrlOutcome, obstacle: str) -> Page:
    rows = 1 if outcome.record_count is None else outcome.record_count  # without selectors, the page is the row
    return Page(
        url=task.url,
        depth=_read_depth(task),
        rows=0 if task.reason or obstacle or outcome.change == "gone" else rows,
        obstacle=obstacle,
        needs_login=obstacle == SHOWS_LOGIN_FORM,
        is_removed=outcome.status in GONE_STATUS or (task.reason == GONE and not obstacle),
        is_duplicate=task.reason == DUPLICATE,
    )


def _describe_failure(task: FinishedTask) -> Page:
    if task.reason == LOGIN_FAILED:  # any status in the message is the login form's, not the page's
        return Page(url=task.url, depth=_read_depth(task), obstacle=LOGIN_REJECTED, is_failed=True)
    status = read_any_status(task.detail)  # a failed task has no manifest
    obstacle = ""
    if task.reason in (LOGIN_REQUIRED, SESSION_LOST):
        obstacle = task.detail
    elif status in (401, 403) and _sent_credentials(task.spec):
        obstacle = f"returns HTTP {status}"
    return Page(
        url=task.url,
        depth=_read_depth(task),
        obstacle=obstacle,
        needs_login=task.reason in (LOGIN_REQUIRED, SESSION_LOST) or status == 401,
        is_removed=status in GONE_STATUS,
        is_failed=True,
    )


def _read_depth(task: FinishedTask) -> int:
    depth = task.spec.get("depth")
    return depth if isinstance(depth, int) else 0


def _sent_credentials(spec: Mapping[str, object]) -> bool:
    return REQUEST_DIGEST_KEY in spec and not str(spec[REQUEST_DIGEST_KEY]).endswith(ANONYMOUS)
