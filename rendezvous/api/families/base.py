"""The steps of a task's life that its family decides."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeAlias

import attrs

from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Granted, Submit
from rendezvous.store.inputs import InputStore
from rendezvous.store.port import RootStore
from rendezvous.store.received import Received
from swarm.model import JobId, Refusal, TaskId
from swarm.wire import NewTask, Submission

if TYPE_CHECKING:
    from rendezvous.apps.crawler import since
    from rendezvous.apps.crawler.quality import baselines

#: Services of the crawler, which other modules only pass on.
Baselines: TypeAlias = "baselines.Baselines"
Review: TypeAlias = "since.Review"


@attrs.frozen
class Services:
    """The parts of the root that the steps use.

    Args:
        baselines: Extracts the rows of an older release again, for incremental crawls.
        inputs: Has the arguments to send with grants. Without it, workers download them.
    """

    ledger: Ledger
    store: RootStore
    baselines: Baselines | None = None
    inputs: InputStore | None = None


class StoredForm(NamedTuple):
    """The parts of a task that its family prepares for the ledger. Without a key, equal tasks are duplicates."""

    urls: tuple[str, ...]
    host: str
    spec: dict[str, Any]
    dedupe_key: str | None = None


class Family(Protocol):
    """The steps for one family of tasks, in the order in which they run."""

    def prepare_task(self, task: NewTask, job: JobId, /) -> StoredForm | Refusal:
        """Validate a submitted task."""

    async def prepare_submission(
        self, op: Submit, submission: Submission, ledger: Ledger, review: Review | None, /
    ) -> Submit | Refusal:
        """Validate a submission that has tasks of this family, and complete its operation."""

    async def prepare_grants(
        self, granted: Sequence[Granted], versions: Mapping[TaskId, str | None], services: Services, /
    ) -> Sequence[Granted]:
        """Add what a worker needs to run these tasks, given the version of its executor for each."""

    async def add_follow_ups(
        self, results: Sequence[DoneItem], worker: WorkerRef, received: Received, services: Services, /
    ) -> Sequence[DoneItem | Refusal]:
        """Attach the tasks that each result leads to."""
