"""Operator actions under ``/v1/admin``.

The ledger applies each action in one transaction and records the operator and the reason in the audit log. Side
effects, such as closing sessions and clearing the key cache, happen here after the commit.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, TypeVar

import msgspec
from msgspec import Meta

from rendezvous.api.http.envelope import copy_as, outcome_of
from rendezvous.api.http.request import Call, Posted
from rendezvous.api.operator import rules
from rendezvous.api.operator.rules import Change, RuleCall, Why, end, put
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.models.admin_ops import Admit, FailByHand, OperationView, Revoke
from rendezvous.ledger.policy.pauses import Pause as Paused
from swarm.model import Refusal, RefusalCode
from swarm.protocol.poll import CLOSE_REVOKED, Outcome
from swarm.wire import Page, Request, Response, TaskIdText

T = TypeVar("T", bound=Response)

#: Each task occupies the ledger's writer for about 0.1 ms.
MAX_TASKS: Final = 1_000

OwnerText = Annotated[str, Meta(min_length=1, max_length=64)]


class FailCall(Request, frozen=True):
    """A request to fail tasks manually. With ``retry``, tasks that have attempts left are retried."""

    tasks: Annotated[tuple[TaskIdText, ...], Meta(min_length=1, max_length=MAX_TASKS)]
    why: Why
    retry: bool = False


class FailedTasks(Response, frozen=True):
    """The outcome for each task."""

    tasks: tuple[Outcome, ...]


class RevokeCall(Request, frozen=True):
    """A request to revoke all API keys of ``owner``: a requester name, an operator name or a worker address."""

    owner: OwnerText
    why: Why


class RevokedView(Response, frozen=True):
    """The numbers of keys revoked, sessions closed and tasks requeued."""

    owner: str
    keys: int
    sessions: int
    requeued: int


class AdmitCall(Request, frozen=True):
    """A request to allow a revoked worker address to enrol again."""

    owner: OwnerText
    why: Why


class Admitted(Response, frozen=True):
    """An address that may enrol again."""

    owner: str


class ApproveCall(RuleCall, frozen=True):
    """A request to pin ``version`` of ``name``, or to unpin it if ``approved`` is false."""

    approved: bool = True


class ApartCall(RuleCall, frozen=True):
    """A request to enable anti-affinity for ``host``, or to disable it if ``apart`` is false."""

    apart: bool = True


class Resumed(Response, frozen=True):
    """A pause that was lifted. ``scope`` is swarm, host or job."""

    scope: str
    name: str


class PauseView(Resumed, frozen=True):
    """An active pause. ``since`` is a Unix timestamp."""

    who: str
    why: str
    since: float


class Unquarantined(Response, frozen=True):
    """A quarantine that was lifted."""

    worker: str
    host: str


class QuarantineView(Unquarantined, frozen=True):
    """A worker's quarantine on a host.

    ``left_s`` is the time remaining. ``requeued`` is the number of tasks that this request requeued.
    """

    left_s: float
    who: str | None
    why: str
    requeued: int = 0


class Approved(Response, frozen=True):
    """The pinned versions of ``name``. If there are none, every version receives tasks."""

    name: str
    versions: tuple[str, ...]
    #: For example, that no live worker runs a pinned version.
    warnings: tuple[str, ...] = ()


class ApartView(Response, frozen=True):
    """A host's anti-affinity setting. If ``apart`` is true, only one worker per network may fetch from it at a time."""

    host: str
    apart: bool


class ActView(Response, frozen=True):
    """An audit log entry. ``at`` is a Unix timestamp."""

    id: int
    at: float
    who: str
    act: str
    subject: str
    why: str


def operation_view(operation: OperationView) -> ActView:
    """Convert an audit log entry to its wire format."""
    return copy_as(ActView, operation, id=operation.n)


def pause_view(rule: Paused) -> PauseView:
    """Convert a pause to its wire format."""
    return copy_as(PauseView, rule, scope=rule.scope.value)


async def fail_tasks(server: ApiServer, call: Posted[FailCall]) -> FailedTasks:
    """Fail tasks manually.

    The tasks become dead letters unless ``retry`` is set. Workers that hold them are notified immediately.
    """
    body = call.body
    results = await server.ledger.call(
        FailByHand(who=call.identity.owner, detail=body.why, tasks=tuple(dict.fromkeys(body.tasks)), retry=body.retry)
    )
    return FailedTasks(tasks=tuple(outcome_of(result) for result in results))


async def revoke(server: ApiServer, call: Posted[RevokeCall]) -> RevokedView | Refusal:
    """Revoke all API keys of an owner.

    The owner's worker sessions are closed and their tasks are requeued.
    """
    body = call.body
    if body.owner == call.identity.owner:
        return Refusal(RefusalCode.BAD_REQUEST, "you cannot revoke your own API key; use another operator's key")
    revoked = await server.ledger.call(Revoke(owner=body.owner, who=call.identity.owner, why=body.why))
    if not revoked.keys and not revoked.workers:
        hint = "list the owners with swarm-root keys list; a worker needs its full address, from swarm workers --json"
        return Refusal(RefusalCode.NOT_FOUND, f"{body.owner} has no API key; {hint}")
    server.keys.clear_cache()
    closed = 0
    for ref in revoked.workers:
        worker = server.fleet.get(ref)
        if worker is not None and worker.session is not None:
            worker.session.close(CLOSE_REVOKED, f"{RefusalCode.KEY_REVOKED.value}: {body.why}")
            closed += 1
        server.fleet.remove(ref)
    return RevokedView(owner=body.owner, keys=revoked.keys, sessions=closed, requeued=revoked.requeued)


async def admit(server: ApiServer, call: Posted[AdmitCall]) -> Admitted | Refusal:
    """Allow a revoked worker address to enrol again."""
    body = call.body
    if not await server.ledger.call(Admit(owner=body.owner, who=call.identity.owner, why=body.why)):
        return Refusal(RefusalCode.NOT_FOUND, f"{body.owner} is not revoked")
    return Admitted(owner=body.owner)


# Shorthands for /v1/rules

HostText, MAX_QUARANTINE_S, host_named = rules.HostText, rules.MAX_QUARANTINE_S, rules.host_named


async def _change_rule(
    server: ApiServer, call: Posted[RuleCall], change: Change, kind: str, response_type: type[T], **overrides: Any
) -> T | Refusal:
    """Set or remove a rule, and respond in the shorthand's format."""
    rule = await change(server, call.identity.owner, copy_as(RuleCall, call.body, kind=kind))
    if isinstance(rule, Refusal):
        return rule
    if kind == "pause":
        overrides = {
            "scope": "host" if rule.host else "job" if rule.job else "swarm",
            "name": rule.host or rule.job or "",
        }
    return copy_as(response_type, rule, **overrides)


async def pause(server: ApiServer, call: Posted[RuleCall]) -> PauseView | Refusal:
    """Pause a host, a job or the whole swarm.

    No new tasks are granted. Running tasks continue.
    """
    return await _change_rule(server, call, put, "pause", PauseView)


async def resume(server: ApiServer, call: Posted[RuleCall]) -> Resumed | Refusal:
    """Resume a paused host, job or swarm."""
    return await _change_rule(server, call, end, "pause", Resumed)


async def quarantine(server: ApiServer, call: Posted[RuleCall]) -> QuarantineView | Refusal:
    """Quarantine a worker on a host.

    The worker's running tasks for that host are requeued.
    """
    return await _change_rule(server, call, put, "quarantine", QuarantineView)


async def unquarantine(server: ApiServer, call: Posted[RuleCall]) -> Unquarantined | Refusal:
    """Lift a worker's quarantine on a host."""
    return await _change_rule(server, call, end, "quarantine", Unquarantined)


async def apart(server: ApiServer, call: Posted[ApartCall]) -> ApartView | Refusal:
    """Enable or disable anti-affinity for a host.

    With anti-affinity, only one worker per network may hold tasks for the host at a time.
    """
    apart = call.body.apart
    return await _change_rule(server, call, put if apart else end, "apart", ApartView, apart=apart)


async def approve(server: ApiServer, call: Posted[ApproveCall]) -> Approved | Refusal:
    """Pin or unpin a worker or executor version.

    Once a version is pinned, only workers that run a pinned version receive tasks.
    """
    response = await _change_rule(server, call, put if call.body.approved else end, "version", Approved, versions=())
    if isinstance(response, Refusal):
        return response
    pinned = await server.ledger.read(lambda reader: reader.approvals())
    versions = tuple(pin.version for pin in pinned if pin.name == response.name)
    return msgspec.structs.replace(response, versions=versions)


# Audit log


async def acts(server: ApiServer, call: Call) -> Page:
    """List the audit log of operator actions, newest first."""
    before, limit = call.queries["cursor"], call.queries["limit"]
    operations = await server.ledger.read(lambda reader: reader.operations(before=before, limit=limit + 1))
    return Page(
        items=tuple(map(operation_view, operations[:limit])),
        next=str(operations[limit - 1].n) if len(operations) > limit else None,
    )
