"""The steps of a task's life that its family decides."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Granted, Submit
from rendezvous.ledger.policy.families import FamilyRules, choose_rules
from rendezvous.ledger.readers.workers import CheckedTask
from rendezvous.store.received import Received
from swarm.errors import MalformedInput
from swarm.model import JobId, Refusal, RefusalCode, TaskId
from swarm.system.net.urls import canonical
from swarm.wire import REQUEST_DIGEST_KEY, NewTask
from swarm.wire.tasks import NO_HOST, URL_KINDS

#: The response to a result whose spot check may need a worker that has yet to reconnect.
AWAITS_WORKERS: Final = Refusal(
    RefusalCode.RATE_LIMITED, "the root is waiting for other workers to reconnect; report this result again", 1.0
)


class StoredForm(NamedTuple):
    """The parts of a task that its family prepares for the ledger. Without a key, equal tasks are duplicates."""

    urls: tuple[str, ...]
    host: str
    spec: dict[str, Any]
    dedupe_key: str | None = None


class RequestedChecks(NamedTuple):
    """The number of spot checks that a worker has passed, and its reported tasks with ``acceptance: spot-check``."""

    passed: int
    tasks: Mapping[TaskId, CheckedTask]

    def select(self, rules: FamilyRules) -> dict[TaskId, CheckedTask]:
        """Return the tasks of one family."""
        return {task_id: task for task_id, task in self.tasks.items() if choose_rules(task.kind, task.urls) is rules}


class Family:
    """The steps for one family of tasks, in the order in which they run. By default, the root only stores a task."""

    def prepare_task(self, task: NewTask, _job: JobId, /) -> StoredForm | Refusal:
        """Validate a submitted task."""
        if task.urls:
            return prepare_urls(task, canonical)
        if task.kind in URL_KINDS:
            return Refusal(RefusalCode.BAD_REQUEST, f"a task of kind {task.kind} needs at least one URL")
        if REQUEST_DIGEST_KEY in task.spec:
            return Refusal(RefusalCode.BAD_REQUEST, "request: HTTP options need a task with a URL")
        return StoredForm((), NO_HOST, task.spec)

    async def prepare_submission(self, op: Submit, _is_dry_run: bool, /) -> Submit | Refusal:
        """Validate a submission that has tasks of this family, and complete its operation. A dry run is not stored."""
        return op

    async def prepare_grants(
        self, granted: Sequence[Granted], _versions: Mapping[TaskId, str | None], /
    ) -> Sequence[Granted]:
        """Add what a worker needs to run these tasks, given the version of its executor for each."""
        return granted

    def get_robots_rules(self, _url: str, /) -> str | None:
        """Return the robots.txt rules to send with a grant."""
        return None

    def expect_results(self, _granted: Sequence[Granted], _worker: WorkerRef, /) -> None:
        """Prepare to check the results of the tasks that a poll has been granted."""

    async def check_results(
        self, reported: Sequence[DoneItem | Refusal], _requested: RequestedChecks, _worker: WorkerRef, _boot: str, /
    ) -> Sequence[DoneItem | Refusal]:
        """Spot-check this family's results, and return all of the reported ones with any verdicts attached."""
        return reported

    async def add_follow_ups(
        self, results: Sequence[DoneItem], _worker: WorkerRef, _received: Received, /
    ) -> Sequence[DoneItem | Refusal]:
        """Attach the tasks that each result leads to."""
        return results


def prepare_urls(task: NewTask, normalize: Callable[[str], str]) -> StoredForm | Refusal:
    """Normalize a task's URLs, which must share the host whose rate limit applies to the task."""
    try:
        urls = tuple(map(normalize, task.urls))
    except MalformedInput as exc:
        return Refusal(RefusalCode.BAD_URL, str(exc))
    hosts = sorted({url.split("/", 3)[2] for url in urls})  # a faster ``host_of`` for canonical URLs
    if len(hosts) > 1:
        return Refusal(
            RefusalCode.URLS_OF_MANY_HOSTS,
            f"a task's URLs must share one host, but these have {len(hosts)}: {', '.join(hosts[:5])}; "
            "submit one task per host",
        )
    return StoredForm(urls, hosts[0], task.spec)
