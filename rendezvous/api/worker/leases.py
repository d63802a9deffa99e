"""The seed's single calls: claim, complete, fail, release. Each is a turn of one, behind the same guard.

They say nothing of a worker's other leases, so nothing is given back or sent again by them. A second worker gets 400
``invalid_assignee`` here as in a turn: there is no other way to a task.
"""

from __future__ import annotations

from typing import Annotated, Any, Final

from msgspec import Meta

from rendezvous.api.dispatch.links import follow_all
from rendezvous.api.dispatch.poll import grant_of
from rendezvous.api.dispatch.verify import verify_all
from rendezvous.api.http.envelope import like, outcome_of
from rendezvous.api.http.request import Posted
from rendezvous.api.operator.workers import calling
from rendezvous.api.requester.since import with_earlier
from rendezvous.api.resources import Door
from rendezvous.fleet import Worker
from rendezvous.ledger.models.base import WorkerFacts
from rendezvous.ledger.models.ops import FailedItem, LeaseRef, TakeTurn, TurnResult
from swarm.model import Refusal, RefusalCode
from swarm.protocol.poll import CompletionProof, Done, Grant, Outcome
from swarm.wire import MAX_INLINE_MANIFEST_BYTES, CidText, Fence, Hello, ReasonText, Request, Seconds, Sentence

#: The boot of leases that were claimed without naming one.
SINGLE_CALLS: Final = "single-calls"

BootText = Annotated[str, Meta(min_length=8, max_length=64)]


class Claim(Request, frozen=True):
    """Ask for one task. ``hello`` says what the worker runs, where no turn or enrolment has."""

    boot: BootText = SINGLE_CALLS
    hello: Hello | None = None


class Complete(Request, frozen=True):
    """Report the result of a task."""

    fence: Fence
    cid: CidText
    manifest: Annotated[bytes, Meta(max_length=MAX_INLINE_MANIFEST_BYTES)] | None = None
    ran_s: Seconds = 0.0
    proof: CompletionProof | None = None


class Fail(Request, frozen=True):
    """Report that a task failed."""

    fence: Fence
    reason: ReasonText
    detail: Sentence = ""
    retryable: bool | None = None
    retry_after_s: Seconds | None = None
    ran_s: Seconds = 0.0


class Release(Request, frozen=True):
    """Give a lease back, uncounted."""

    fence: Fence


async def claim(door: Door, call: Posted[Claim]) -> Grant | Refusal:
    """Claim one task."""
    worker = await calling(door, call)
    if isinstance(worker, Refusal):
        return worker
    asked = call.body
    if asked.hello is not None:
        door.fleet.introduce(worker, asked.hello)
    task_id = call.path("id")
    result = await _turn(door, worker, boot=asked.boot, facts=worker.facts, offers=(task_id,), explain=True)
    if result.granted:
        (granted,) = await with_earlier(result.granted, store=door.store, ledger=door.ledger)
        return grant_of(granted)
    return result.refused.get(task_id) or _no_task(task_id)


async def complete(door: Door, call: Posted[Complete]) -> Outcome | Refusal:
    """Report a task's result."""
    worker = await calling(door, call)
    if isinstance(worker, Refusal):
        return worker
    task_id = call.path("id")
    if len(task_id) != 36:
        return _no_task(task_id)
    checked = await verify_all(
        (like(Done, call.body, task=task_id),),
        worker=worker.ref,
        payout=call.who.payout or worker.payout,
        network_id=door.site.charter.network_id,
        store=door.store,
        ledger=door.ledger,
    )
    checked = await door.checks.look(checked, worker=worker.ref)
    (item,) = await follow_all(checked, worker=worker.ref, store=door.store, ledger=door.ledger)
    if isinstance(item, Refusal):
        return item
    return await _end(door, worker, done=(item,))


async def fail(door: Door, call: Posted[Fail]) -> Outcome | Refusal:
    """Report that a task failed."""
    worker = await calling(door, call)
    if isinstance(worker, Refusal):
        return worker
    item = like(FailedItem, call.body, task=call.path("id"))
    return await _end(door, worker, failed=(item,))


async def release(door: Door, call: Posted[Release]) -> Outcome | Refusal:
    """Give a lease back, uncounted."""
    worker = await calling(door, call)
    if isinstance(worker, Refusal):
        return worker
    lease = LeaseRef(call.path("id"), call.body.fence)
    return await _end(door, worker, released=(lease,))


async def _end(door: Door, worker: Worker, **said: Any) -> Outcome | Refusal:
    (ended,) = (await _turn(door, worker, boot="", facts=WorkerFacts(), **said)).ended
    return ended.outcome if isinstance(ended.outcome, Refusal) else outcome_of(ended)


async def _turn(door: Door, worker: Worker, **said: Any) -> TurnResult:
    result: TurnResult = await door.ledger.call(TakeTurn(worker=worker.ref, partial=True, **said))
    door.metrics.count("swarm_turns_total", way="call")
    for grant in result.granted:
        door.metrics.count("swarm_grants_total", via=grant.via.value)
    return result


def _no_task(task_id: str) -> Refusal:
    return Refusal(RefusalCode.NOT_FOUND, f"there is no task {task_id[:40]}")
