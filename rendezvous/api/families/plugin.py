"""Tasks without URLs that a plugin runs. The root only stores them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from rendezvous.api.families.base import Review, Services, StoredForm
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Granted, Submit
from rendezvous.store.received import Received
from swarm.model import JobId, Refusal, RefusalCode, TaskId
from swarm.wire import REQUEST_DIGEST_KEY, NewTask, Submission
from swarm.wire.tasks import NO_HOST, URL_KINDS


class PluginFamily:
    """The steps for plugin tasks. See ``Family``."""

    def prepare_task(self, task: NewTask, _job: JobId, /) -> StoredForm | Refusal:
        if task.kind in URL_KINDS:
            return Refusal(RefusalCode.BAD_REQUEST, f"a task of kind {task.kind} needs at least one URL")
        if REQUEST_DIGEST_KEY in task.spec:
            return Refusal(RefusalCode.BAD_REQUEST, "request: HTTP options need a task with a URL")
        return StoredForm((), NO_HOST, task.spec)

    async def prepare_submission(
        self, op: Submit, _submission: Submission, _ledger: Ledger, _review: Review | None, /
    ) -> Submit | Refusal:
        return op

    async def prepare_grants(
        self, granted: Sequence[Granted], _versions: Mapping[TaskId, str | None], _services: Services, /
    ) -> Sequence[Granted]:
        return granted

    async def add_follow_ups(
        self, results: Sequence[DoneItem], _worker: WorkerRef, _received: Received, _services: Services, /
    ) -> Sequence[DoneItem | Refusal]:
        return results
