"""``/v1/admin/…``: what the operator does by hand. Each call says why, and is kept with who made it.

The ledger does it in one transaction; what has to happen at once beside it (a session that ends, a key that opens
nothing any more) happens here, after the commit.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, TypeVar

import msgspec
from msgspec import Meta

from rendezvous.api.http.envelope import like, outcome_of
from rendezvous.api.http.request import Call, Posted
from rendezvous.api.operator import rules
from rendezvous.api.operator.rules import Change, RuleCall, Why, end, put
from rendezvous.api.resources import Door
from rendezvous.ledger.models.admin_ops import Admit, FailByHand, OperationView, Revoke
from rendezvous.policy.pauses import Pause as Paused
from swarm.model import Refusal, RefusalCode
from swarm.protocol.poll import CLOSE_REVOKED, Outcome
from swarm.wire import Answer, Page, Request, TaskIdText

T = TypeVar("T", bound=Answer)

#: A task takes about 0.1 ms of the writer.
MAX_TASKS: Final = 1_000

OwnerText = Annotated[str, Meta(min_length=1, max_length=64)]


class FailCall(Request, frozen=True):
    """Fail tasks by hand. With ``retry`` they wait for their next attempt, where they have one left."""

    tasks: Annotated[tuple[TaskIdText, ...], Meta(min_length=1, max_length=MAX_TASKS)]
    why: Why
    retry: bool = False


class FailedTasks(Answer, frozen=True):
    """What became of each task."""

    tasks: tuple[Outcome, ...]


class RevokeCall(Request, frozen=True):
    """Revoke all keys of an owner: a requester's or operator's name, or a worker's address."""

    owner: OwnerText
    why: Why


class RevokedView(Answer, frozen=True):
    """How many keys were revoked, how many sessions ended, and how many tasks went back."""

    owner: str
    keys: int
    sessions: int
    requeued: int


class AdmitCall(Request, frozen=True):
    """Let a revoked worker's address enrol again."""

    owner: OwnerText
    why: Why


class Admitted(Answer, frozen=True):
    """An address that may enrol again."""

    owner: str


class ApproveCall(RuleCall, frozen=True):
    """A pinned version of ``name``; with ``approved`` false it is taken off the pinned ones."""

    approved: bool = True


class ApartCall(RuleCall, frozen=True):
    """A host whose workers of one network are kept apart; ``apart`` false lets them together."""

    apart: bool = True


class Resumed(Answer, frozen=True):
    """What isn't paused any more: ``scope`` is swarm, host or job."""

    scope: str
    name: str


class PauseView(Resumed, frozen=True):
    """What is paused; ``since`` is Unix seconds."""

    who: str
    why: str
    since: float


class Unquarantined(Answer, frozen=True):
    """A worker that may have tasks of a host again."""

    worker: str
    host: str


class QuarantineView(Unquarantined, frozen=True):
    """A worker that is kept off a host, by whom, why and for how long yet; ``requeued`` went back by this call."""

    left_s: float
    who: str | None
    why: str
    requeued: int = 0


class Approved(Answer, frozen=True):
    """The pinned versions of a name; none means that every version is granted tasks."""

    name: str
    versions: tuple[str, ...]
    #: Such as that nobody runs it.
    warnings: tuple[str, ...] = ()


class ApartView(Answer, frozen=True):
    """A host, and whether workers of one network are kept apart there."""

    host: str
    apart: bool


class ActView(Answer, frozen=True):
    """What an operator did; ``at`` is Unix seconds."""

    id: int
    at: float
    who: str
    act: str
    subject: str
    why: str


def operation_view(operation: OperationView) -> ActView:
    """What an operator did, as it travels."""
    return like(ActView, operation, id=operation.n)


def pause_view(one: Paused) -> PauseView:
    """A pause as it travels."""
    return like(PauseView, one, scope=one.scope.value)


async def fail_tasks(door: Door, call: Posted[FailCall]) -> FailedTasks:
    """Fail tasks by hand: dead letters, or with retry waiting; who holds one is told at once."""
    said = call.body
    ended = await door.ledger.call(
        FailByHand(who=call.who.owner, detail=said.why, tasks=tuple(dict.fromkeys(said.tasks)), retry=said.retry)
    )
    return FailedTasks(tasks=tuple(outcome_of(one) for one in ended))


async def revoke(door: Door, call: Posted[RevokeCall]) -> RevokedView | Refusal:
    """Revoke all keys of an owner; its workers' sessions end, and what they hold goes back."""
    said = call.body
    if said.owner == call.who.owner:
        return Refusal(RefusalCode.BAD_REQUEST, "this would revoke the key that asks; ask with another operator's key")
    revoked = await door.ledger.call(Revoke(owner=said.owner, who=call.who.owner, why=said.why))
    if not revoked.keys and not revoked.workers:
        return Refusal(
            RefusalCode.NOT_FOUND, f"nobody called {said.owner} has a key; swarm-root keys list shows who has"
        )
    door.keys.forget()
    ended = 0
    for ref in revoked.workers:
        worker = door.fleet.get(ref)
        if worker is not None and worker.session is not None:
            worker.session.close(CLOSE_REVOKED, f"{RefusalCode.KEY_REVOKED.value}: {said.why}")
            ended += 1
        door.fleet.remove(ref)
    return RevokedView(owner=said.owner, keys=revoked.keys, sessions=ended, requeued=revoked.requeued)


async def admit(door: Door, call: Posted[AdmitCall]) -> Admitted | Refusal:
    """Let a revoked worker's address enrol again."""
    said = call.body
    if not await door.ledger.call(Admit(owner=said.owner, who=call.who.owner, why=said.why)):
        return Refusal(RefusalCode.NOT_FOUND, f"{said.owner} isn't revoked")
    return Admitted(owner=said.owner)


# ── other names for the calls of ``rules`` ───────────────────────────────────────────────────────────────────────

PauseCall = ResumeCall = QuarantineCall = UnquarantineCall = RuleCall
HostText, MAX_QUARANTINE_S, host_named = rules.HostText, rules.MAX_QUARANTINE_S, rules.host_named


async def _by_old_name(
    door: Door, call: Posted[RuleCall], change: Change, kind: str, answer: type[T], **more: Any
) -> T | Refusal:
    """Set or end the rule that an older call means, and answer as that did."""
    rule = await change(door, call.who.owner, like(RuleCall, call.body, kind=kind))
    if isinstance(rule, Refusal):
        return rule
    if kind == "pause":
        more = {"scope": "host" if rule.host else "job" if rule.job else "swarm", "name": rule.host or rule.job or ""}
    return like(answer, rule, **more)


async def pause(door: Door, call: Posted[RuleCall]) -> PauseView | Refusal:
    """Grant nothing any more of a host, a job, or the swarm."""
    return await _by_old_name(door, call, put, "pause", PauseView)


async def resume(door: Door, call: Posted[RuleCall]) -> Resumed | Refusal:
    """End a pause."""
    return await _by_old_name(door, call, end, "pause", Resumed)


async def quarantine(door: Door, call: Posted[RuleCall]) -> QuarantineView | Refusal:
    """Keep a worker off a host; its leases there go back."""
    return await _by_old_name(door, call, put, "quarantine", QuarantineView)


async def unquarantine(door: Door, call: Posted[RuleCall]) -> Unquarantined | Refusal:
    """Let a worker have tasks of a host again."""
    return await _by_old_name(door, call, end, "quarantine", Unquarantined)


async def apart(door: Door, call: Posted[ApartCall]) -> ApartView | Refusal:
    """Keep workers of one network apart on a host."""
    apart = call.body.apart
    return await _by_old_name(door, call, put if apart else end, "apart", ApartView, apart=apart)


async def approve(door: Door, call: Posted[ApproveCall]) -> Approved | Refusal:
    """Pin a version: only pinned ones are granted tasks."""
    answer = await _by_old_name(door, call, put if call.body.approved else end, "version", Approved, versions=())
    if isinstance(answer, Refusal):
        return answer
    pinned = await door.ledger.read(lambda reader: reader.approvals())
    versions = tuple(one.version for one in pinned if one.name == answer.name)
    return msgspec.structs.replace(answer, versions=versions)


# ── what was done ─────────────────────────────────────────────────────────────────────────────────────────────────


async def acts(door: Door, call: Call) -> Page:
    """What operators did, the newest first: who, what, why, when."""
    before, limit = call.queries["cursor"], call.queries["limit"]
    found = await door.ledger.read(lambda reader: reader.operations(before=before, limit=limit + 1))
    return Page(
        items=tuple(map(operation_view, found[:limit])),
        next=str(found[limit - 1].n) if len(found) > limit else None,
    )
