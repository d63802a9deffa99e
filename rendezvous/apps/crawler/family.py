"""Tasks with URLs, which the crawler's rules apply to."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import attrs
from msgspec.structs import replace

from rendezvous.api.families.base import Family, RequestedChecks, StoredForm, prepare_urls
from rendezvous.apps.crawler.inherited_repairs import inherit_repairs
from rendezvous.apps.crawler.ledger import operations as crawl
from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of
from rendezvous.apps.crawler.ledger.frontier.queue import SINCE
from rendezvous.apps.crawler.links import check_start, follow_all
from rendezvous.apps.crawler.quality.baselines import Baselines
from rendezvous.apps.crawler.quality.field_guard import FieldGuard
from rendezvous.apps.crawler.robots.cache import RobotsCache
from rendezvous.apps.crawler.since import attach_baseline, resolve_baseline
from rendezvous.apps.crawler.spot_checks import SpotChecks
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Granted, Submit
from rendezvous.store.port import RootStore
from rendezvous.store.received import Received
from swarm.model import JobId, Refusal, TaskId
from swarm.system.net.urls import canonical, canonical_with_fragment, origin_of
from swarm.wire import NewTask

#: Longer robots.txt rules are fetched once by each worker instead of being attached to every grant.
MAX_GRANTED_RULES_CHARS: Final = 2_048


@attrs.frozen
class PageFamily(Family):
    """The steps for pages.

    Args:
        robots: Has the rules to send with grants. Without it, workers request them.
        baselines: Extracts the rows of an older release again, for incremental crawls.
        fields: Checks that the baseline of a crawl was a good run.
    """

    _ledger: Ledger
    _store: RootStore
    _checks: SpotChecks
    _robots: RobotsCache | None = None
    _baselines: Baselines | None = None
    _fields: FieldGuard | None = None

    def prepare_task(self, task: NewTask, job: JobId, /) -> StoredForm | Refusal:
        is_rendered = bool(task.spec.get("render"))
        if task.kind != crawl.KIND:
            return prepare_urls(task, canonical_with_fragment if is_rendered else canonical)
        form = prepare_urls(task, lambda url: canonical(url, keep_route=is_rendered))
        if isinstance(form, Refusal):
            return form
        # With this internal key, a requester could use someone else's crawl as a baseline.
        spec = {name: value for name, value in task.spec.items() if name != SINCE}
        dedupe_key = key_of(job, form.urls[0]) if len(form.urls) == 1 else None  # as for discovered links
        return StoredForm(form.urls, form.host, spec, dedupe_key)

    async def prepare_submission(self, op: Submit, is_dry_run: bool, /) -> Submit | Refusal:
        review = None if is_dry_run or self._fields is None else self._fields.review
        if op.crawl is not None and (refusal := check_start(op.crawl)) is not None:
            return refusal
        if op.crawl is not None and op.crawl.since is not None:
            resolved = await resolve_baseline(op.crawl, op.tasks, owner=op.owner, ledger=self._ledger, review=review)
            if isinstance(resolved, Refusal):
                return resolved
            op = replace(op, crawl=resolved[0], tasks=resolved[1])
        return await inherit_repairs(op, ledger=self._ledger, review=review)

    async def prepare_grants(
        self, granted: Sequence[Granted], versions: Mapping[TaskId, str | None], /
    ) -> Sequence[Granted]:
        return await attach_baseline(
            granted, store=self._store, ledger=self._ledger, baselines=self._baselines, versions=versions
        )

    def get_robots_rules(self, url: str, /) -> str | None:
        """Return a site's cached rules, unless they have a crawl delay.

        The task may have been granted before the delay took effect, so the worker must request the rules and be told
        whether to wait.
        """
        cached = None if self._robots is None else self._robots.get_cached(origin_of(url))
        if cached is None or cached.crawl_delay_s or len(cached.rules) > MAX_GRANTED_RULES_CHARS:
            return None
        return cached.rules

    def expect_results(self, granted: Sequence[Granted], worker: WorkerRef, /) -> None:
        self._checks.prepare(granted, worker=worker)

    async def check_results(
        self, reported: Sequence[DoneItem | Refusal], requested: RequestedChecks, worker: WorkerRef, boot: str, /
    ) -> Sequence[DoneItem | Refusal]:
        return await self._checks.check(reported, requested, worker=worker, boot=boot)

    async def add_follow_ups(
        self, results: Sequence[DoneItem], worker: WorkerRef, received: Received, /
    ) -> Sequence[DoneItem | Refusal]:
        return await follow_all(results, worker=worker, store=self._store, ledger=self._ledger, received=received)
