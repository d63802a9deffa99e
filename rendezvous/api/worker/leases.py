"""Single-task endpoints: claim, complete, fail and release.

Each runs as a partial poll, which leaves the worker's other leases alone. The checks are the same as for a full poll,
so a second worker gets 400 ``invalid_assignee`` here too.
"""

from __future__ import annotations

from typing import Annotated, Any, Final

from msgspec import Meta
from msgspec.structs import replace

from rendezvous.api.dispatch.poll import grant_of
from rendezvous.api.http.envelope import copy_as, outcome_of
from rendezvous.api.http.request import Posted
from rendezvous.api.operator.workers import get_calling_worker
from rendezvous.api.resources import ApiServer
from rendezvous.errors import task_not_found
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.models.ops import FailedItem, LeaseRef, PollResult, ProcessPoll
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.store.verify import verify_all
from swarm.model import Refusal
from swarm.protocol.poll import CompletionProof, Done, Grant, Outcome
from swarm.wire import MAX_INLINE_MANIFEST_BYTES, CidText, DetailText, Fence, Hello, ReasonText, Request, Seconds
from swarm.wire.base import ReportText

#: The default boot ID for claims.
SINGLE_CALLS: Final = "single-calls"

BootText = Annotated[str, Meta(min_length=8, max_length=64)]


class Claim(Request, frozen=True):
    """A claim for one task. Send ``hello`` if no poll or enrolment has declared the worker's capabilities."""

    boot: BootText = SINGLE_CALLS
    hello: Hello | None = None


class Complete(Request, frozen=True):
    """The result of a task. ``fence`` comes from the grant, and ``cid`` identifies the manifest."""

    fence: Fence
    cid: CidText
    manifest: Annotated[bytes, Meta(max_length=MAX_INLINE_MANIFEST_BYTES)] | None = None
    ran_s: Seconds = 0.0
    proof: CompletionProof | None = None


class Fail(Request, frozen=True):
    """A failed attempt at a task. ``fence`` comes from the grant."""

    fence: Fence
    reason: ReasonText
    detail: DetailText = ""
    retryable: bool | None = None
    retry_after_s: Seconds | None = None
    ran_s: Seconds = 0.0
    report: ReportText = ""


class Release(Request, frozen=True):
    """A lease to release. ``fence`` comes from the grant."""

    fence: Fence


async def claim(server: ApiServer, call: Posted[Claim]) -> Grant | Refusal:
    """Claim a task by its ID."""
    worker = await get_calling_worker(server, call)
    if isinstance(worker, Refusal):
        return worker
    body = call.body
    if body.hello is not None:
        server.fleet.record_hello(worker, body.hello)
    task_id = call.path("id")
    result = await _partial_poll(server, worker, boot=body.boot, facts=worker.facts, offers=(task_id,), explain=True)
    if result.granted:
        (granted,) = await server.families.prepare_grants(result.granted, worker.facts)
        return grant_of(replace(granted, task=replace(granted.task, arguments={})))  # only polls attach these
    return result.refused.get(task_id) or task_not_found(task_id)


async def complete(server: ApiServer, call: Posted[Complete]) -> Outcome | Refusal:
    """Report a task's result.

    Upload all content that the manifest references first.
    """
    worker = await get_calling_worker(server, call)
    if isinstance(worker, Refusal):
        return worker
    task_id = call.path("id")
    if len(task_id) != 36:
        return task_not_found(task_id)
    verified = await verify_all(
        (copy_as(Done, call.body, task=task_id),),
        worker=worker.ref,
        payout=call.identity.payout or worker.payout,
        network_id=server.publisher.charter.network_id,
        store=server.store,
        ledger=server.ledger,
    )
    checked = await server.families.check_results(verified, worker=worker.ref, boot=worker.boot)
    (item,) = await server.families.add_follow_ups(checked, worker.ref)
    if isinstance(item, Refusal):
        return item
    return await _report(server, worker, done=(item,))


async def fail(server: ApiServer, call: Posted[Fail]) -> Outcome | Refusal:
    """Report that a task failed."""
    worker = await get_calling_worker(server, call)
    if isinstance(worker, Refusal):
        return worker
    item = copy_as(FailedItem, call.body, task=call.path("id"))
    return await _report(server, worker, failed=(item,))


async def release(server: ApiServer, call: Posted[Release]) -> Outcome | Refusal:
    """Release a lease without counting it as an attempt."""
    worker = await get_calling_worker(server, call)
    if isinstance(worker, Refusal):
        return worker
    lease = LeaseRef(call.path("id"), call.body.fence)
    return await _report(server, worker, released=(lease,))


async def _report(server: ApiServer, worker: Worker, **fields: Any) -> Outcome | Refusal:
    (result,) = (await _partial_poll(server, worker, boot="", facts=WorkerFacts(), **fields)).ended
    return result.outcome if isinstance(result.outcome, Refusal) else outcome_of(result)


async def _partial_poll(server: ApiServer, worker: Worker, **fields: Any) -> PollResult:
    result: PollResult = await server.ledger.call(ProcessPoll(worker=worker.ref, partial=True, **fields))
    server.metrics.count("swarm_turns_total", way="call")
    for grant in result.granted:
        server.metrics.count("swarm_grants_total", via=grant.via.value)
    return result
