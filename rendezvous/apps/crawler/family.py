"""Tasks with URLs, which the crawler's rules apply to."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from rendezvous.api.families.base import Review, Services, StoredForm
from rendezvous.apps.crawler.inherited_repairs import inherit_repairs
from rendezvous.apps.crawler.ledger import operations as crawl
from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of
from rendezvous.apps.crawler.ledger.frontier.queue import SINCE
from rendezvous.apps.crawler.links import check_start, follow_all
from rendezvous.apps.crawler.since import attach_baseline, resolve_baseline
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Granted, Submit
from rendezvous.store.received import Received
from swarm.errors import MalformedInput
from swarm.model import JobId, Refusal, RefusalCode, TaskId
from swarm.system.net.urls import canonical, canonical_with_fragment
from swarm.wire import NewTask, Submission


class PageFamily:
    """The steps for pages. See ``Family``."""

    def prepare_task(self, task: NewTask, job: JobId, /) -> StoredForm | Refusal:
        is_rendered = bool(task.spec.get("render"))
        try:
            if is_rendered and task.kind != crawl.KIND:
                urls = tuple(map(canonical_with_fragment, task.urls))
            else:
                urls = tuple(canonical(url, keep_route=is_rendered) for url in task.urls)
        except MalformedInput as exc:
            return Refusal(RefusalCode.BAD_URL, str(exc))
        hosts = sorted({url.split("/", 3)[2] for url in urls})  # a faster ``host_of`` for canonical URLs
        if len(hosts) > 1:
            return Refusal(
                RefusalCode.URLS_OF_MANY_HOSTS,
                f"a task's URLs must share one host, but these have {len(hosts)}: {', '.join(hosts[:5])}; "
                "submit one task per host",
            )
        if task.kind != crawl.KIND:
            return StoredForm(urls, hosts[0], task.spec)
        # With this internal key, a requester could use someone else's crawl as a baseline.
        spec = {name: value for name, value in task.spec.items() if name != SINCE}
        if len(urls) > 1:
            return StoredForm(urls, hosts[0], spec)
        return StoredForm(urls, hosts[0], spec, dedupe_key=key_of(job, urls[0]))  # as for discovered links

    async def prepare_submission(
        self, op: Submit, _submission: Submission, ledger: Ledger, review: Review | None, /
    ) -> Submit | Refusal:
        if op.crawl is not None and (refusal := check_start(op.crawl)) is not None:
            return refusal
        if op.crawl is not None and op.crawl.since is not None:
            resolved = await resolve_baseline(op.crawl, op.tasks, owner=op.owner, ledger=ledger, review=review)
            if isinstance(resolved, Refusal):
                return resolved
            op = replace(op, crawl=resolved[0], tasks=resolved[1])
        return await inherit_repairs(op, ledger=ledger, review=review)

    async def prepare_grants(
        self, granted: Sequence[Granted], versions: Mapping[TaskId, str | None], services: Services, /
    ) -> Sequence[Granted]:
        return await attach_baseline(
            granted, store=services.store, ledger=services.ledger, baselines=services.baselines, versions=versions
        )

    async def add_follow_ups(
        self, results: Sequence[DoneItem], worker: WorkerRef, received: Received, services: Services, /
    ) -> Sequence[DoneItem | Refusal]:
        return await follow_all(results, worker=worker, store=services.store, ledger=services.ledger, received=received)
