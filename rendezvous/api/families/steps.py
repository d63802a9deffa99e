"""The steps for batches of tasks, which may belong to different families."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from rendezvous.api.families.base import Family, Review, Services, StoredForm
from rendezvous.api.families.plugin import PluginFamily
from rendezvous.apps.functions.family import CallFamily
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Granted, LedgerEvent, Submit
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.policy.families import CALL, PAGE, PLUGIN, FamilyRules, choose_rules
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.received import NOTHING_RECEIVED, Received
from swarm.errors import LedgerUnavailable
from swarm.model import JobId, Refusal
from swarm.system.process.lazy import lazy_instance
from swarm.wire import NewTask, Submission
from swarm.wire.tasks import NO_HOST

_FAMILIES: Final[Mapping[FamilyRules, Family]] = {
    CALL: CallFamily(),
    PLUGIN: PluginFamily(),
    PAGE: lazy_instance("rendezvous.apps.crawler.family:PageFamily"),
}


def prepare_task(task: NewTask, job: JobId) -> StoredForm | Refusal:
    """See ``Family.prepare_task``."""
    return _FAMILIES[choose_rules(task.kind, task.urls)].prepare_task(task, job)


async def prepare_submission(
    op: Submit, submission: Submission, ledger: Ledger, review: Review | None
) -> Submit | Refusal:
    """See ``Family.prepare_submission``."""
    present = {choose_rules(task.kind, task.urls) for task in op.tasks}
    if op.crawl is not None or op.on_drop is not None:
        present.add(PAGE)
    for rules, family in _FAMILIES.items():
        if rules in present:
            prepared = await family.prepare_submission(op, submission, ledger, review)
            if isinstance(prepared, Refusal):
                return prepared
            op = prepared
    return op


async def prepare_grants(granted: Sequence[Granted], facts: WorkerFacts, services: Services) -> tuple[Granted, ...]:
    """Prepare the grants for one worker, and keep their order."""
    groups: dict[FamilyRules, list[Granted]] = defaultdict(list)
    for grant in granted:
        groups[choose_rules(grant.task.kind, grant.task.urls)].append(grant)
    versions = {grant.task.id: facts.versions.get(grant.task.kind) for grant in granted}
    prepared = {}
    for rules, group in groups.items():
        for grant in await _FAMILIES[rules].prepare_grants(group, versions, services):
            prepared[grant.task.id] = grant
    return tuple(prepared[grant.task.id] for grant in granted)


async def add_follow_ups(
    checked: Sequence[DoneItem | Refusal], worker: WorkerRef, services: Services, received: Received = NOTHING_RECEIVED
) -> list[DoneItem | Refusal]:
    """Attach the follow-up tasks of the results that have not been rejected, and keep their order."""
    groups: dict[FamilyRules, dict[int, DoneItem]] = defaultdict(dict)
    for index, item in enumerate(checked):
        if isinstance(item, DoneItem):
            groups[item.rules][index] = item
    results = list(checked)
    for rules, group in groups.items():
        followed = await _FAMILIES[rules].add_follow_ups([*group.values()], worker, received, services)
        for index, item in zip(group, followed, strict=True):
            results[index] = item
    return results


async def run_after_first_page(ledger: Ledger, service: Callable[[int | None], Awaitable[None]]) -> None:
    """Run a service of the crawler once the ledger has had a page. If that is new, pass the ID of its first event."""
    first_event: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def listen(events: Sequence[LedgerEvent]) -> None:
        pages = [event.id for event in events if event.host != NO_HOST]
        if pages and not first_event.done():
            first_event.set_result(pages[0])

    unsubscribe = ledger.subscribe(listen)
    try:
        start = None if await ledger.read(LedgerReader.has_hosts) else await first_event
    except LedgerUnavailable:  # the service waits for the ledger
        start = None
    finally:
        unsubscribe()
    await service(start)
