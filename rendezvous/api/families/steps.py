"""The steps for batches of tasks, which may belong to different families."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence, Set
from typing import Final

from rendezvous.api.families.base import Family, RequestedChecks, StoredForm
from rendezvous.api.services import ApplicationServices
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Granted, Submit
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.policy.families import CALL, PAGE, PLUGIN, FamilyRules, choose_rules
from rendezvous.store.received import NOTHING_RECEIVED, Received
from swarm.model import JobId, Refusal
from swarm.wire import NewTask


class Families:
    """The dispatcher of each step to the family of each task. ``Family`` describes the steps."""

    def __init__(self, ledger: Ledger, applications: Iterable[ApplicationServices] = ()) -> None:
        self._ledger: Final = ledger
        self._applications: Final = tuple(applications)
        self._by_rules: Final[dict[FamilyRules, Family]] = {}

    def _get(self, rules: FamilyRules) -> Family:
        """Return a family. It is looked up on first use, so that a root with no pages does not load the crawler."""
        if rules not in self._by_rules:
            found = (services.find_family(rules) for services in self._applications)
            self._by_rules[rules] = next(filter(None, found), Family())
        return self._by_rules[rules]

    def _select(self, present: Set[FamilyRules]) -> list[Family]:
        return [self._get(rules) for rules in (CALL, PLUGIN, PAGE) if rules in present]

    def prepare_task(self, task: NewTask, job: JobId) -> StoredForm | Refusal:
        return self._get(choose_rules(task.kind, task.urls)).prepare_task(task, job)

    async def prepare_submission(self, op: Submit, *, is_dry_run: bool) -> Submit | Refusal:
        present = {choose_rules(task.kind, task.urls) for task in op.tasks}
        if op.crawl is not None or op.on_drop is not None:
            present.add(PAGE)
        for family in self._select(present):
            prepared = await family.prepare_submission(op, is_dry_run)
            if isinstance(prepared, Refusal):
                return prepared
            op = prepared
        return op

    async def prepare_grants(self, granted: Sequence[Granted], facts: WorkerFacts) -> tuple[Granted, ...]:
        """Prepare the grants for one worker, and keep their order."""
        versions = {grant.task.id: facts.versions.get(grant.task.kind) for grant in granted}
        prepared = {}
        for rules, group in _group_grants(granted).items():
            for grant in await self._get(rules).prepare_grants(group, versions):
                prepared[grant.task.id] = grant
        return tuple(prepared[grant.task.id] for grant in granted)

    def get_robots_rules(self, url: str) -> str | None:
        return self._get(PAGE).get_robots_rules(url) if url else None

    def expect_results(self, granted: Sequence[Granted], worker: WorkerRef) -> None:
        for rules, group in _group_grants(granted).items():
            self._get(rules).expect_results(group, worker)

    async def check_results(
        self, reported: Sequence[DoneItem | Refusal], *, worker: WorkerRef, boot: str
    ) -> Sequence[DoneItem | Refusal]:
        """Spot-check a sample of the results, and return all of them with any verdicts attached.

        Raises:
            SwarmError: The ledger or the store is unavailable.
        """
        verified = [item for item in reported if isinstance(item, DoneItem) and item.verified]
        requested = await read_requested_checks(self._ledger, verified, worker)
        present = {item.rules for item in verified}
        # A result's rules come from its manifest, which must not let a worker avoid a check.
        present.update(choose_rules(task.kind, task.urls) for task in requested.tasks.values())
        for family in self._select(present):
            reported = await family.check_results(reported, requested, worker, boot)
        return reported

    async def add_follow_ups(
        self, checked: Sequence[DoneItem | Refusal], worker: WorkerRef, received: Received = NOTHING_RECEIVED
    ) -> list[DoneItem | Refusal]:
        """Attach the follow-up tasks of the results that have not been rejected, and keep their order."""
        groups: dict[FamilyRules, dict[int, DoneItem]] = defaultdict(dict)
        for index, item in enumerate(checked):
            if isinstance(item, DoneItem):
                groups[item.rules][index] = item
        results = list(checked)
        for rules, group in groups.items():
            followed = await self._get(rules).add_follow_ups([*group.values()], worker, received)
            for index, item in zip(group, followed, strict=True):
                results[index] = item
        return results


async def read_requested_checks(ledger: Ledger, results: Sequence[DoneItem], worker: WorkerRef) -> RequestedChecks:
    if not results or not ledger.has_spot_checks:
        return RequestedChecks(passed=0, tasks={})
    tasks = [item.task for item in results]
    return RequestedChecks(*await ledger.read(lambda reader: reader.spot_check_tasks(worker, tasks), brief=True))


def _group_grants(granted: Sequence[Granted]) -> dict[FamilyRules, list[Granted]]:
    groups: dict[FamilyRules, list[Granted]] = defaultdict(list)
    for grant in granted:
        groups[choose_rules(grant.task.kind, grant.task.urls)].append(grant)
    return groups
