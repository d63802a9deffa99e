"""``GET /v1/standing``: a worker's status on the root, and the reasons why it gets no tasks."""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.envelope import error_body
from rendezvous.api.http.request import Call
from rendezvous.api.operator.workers import WorkerView, view
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.reader import LedgerReader
from swarm.model import Refusal, RefusalCode
from swarm.wire import ErrorBody, Response

#: Number of tasks to check. Each costs as much as one ``why`` request.
MAX_CHECKED_TASKS: Final = 10


class Standing(Response, frozen=True):
    """A worker's status and its eligibility for the next tasks in the queue."""

    worker: WorkerView
    #: Number of tasks checked, or 0 if none is ready.
    next_tasks: int
    #: Number of those tasks that the worker is eligible for.
    may_have: int
    #: Reasons why it cannot take the others, one per error code.
    refusals: tuple[ErrorBody, ...] = ()
    #: The listen addresses of the worker's peer.
    addrs: tuple[str, ...] = ()
    #: True if several copies of the worker's data directory are in use.
    is_duplicated: bool = False


async def standing(server: ApiServer, call: Call) -> Standing | Refusal:
    """Get your worker's status and the reasons why it is not receiving tasks.

    This runs the scheduler's checks without granting anything, and does not mark the worker as live.
    """
    ref = call.identity.worker
    if ref is None:
        return Refusal(RefusalCode.FORBIDDEN, "this API key does not belong to a worker; enrol first")
    worker, now = await server.fleet.get_or_load(ref, call.identity.payout or ref.address), server.wall()

    def read(reader: LedgerReader) -> tuple[int, list[Refusal | None]]:
        tasks = reader.next_in_line(MAX_CHECKED_TASKS)
        candidates = [(worker.ref, worker.facts)]
        return len(reader.leases_of(ref)), [
            refusal for task in tasks for _, refusal in reader.refusals(task, candidates, now=now)
        ]

    active, verdicts = await server.ledger.read(read)
    refusals = {refusal.code: refusal for refusal in verdicts if refusal is not None}
    return Standing(
        worker=view(server, worker, active),
        next_tasks=len(verdicts),
        may_have=verdicts.count(None),
        refusals=tuple(map(error_body, refusals.values())),
        addrs=worker.hello.addrs if worker.hello is not None else (),
        is_duplicated=server.fleet.is_duplicated(worker),
    )
