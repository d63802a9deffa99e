"""Operator rules (``/v1/rules``): pauses, quarantines, anti-affinity and version pins.

``KINDS`` defines the fields of each kind of rule and the functions that set and remove it. The ledger stores each rule
with its operator and reason. The endpoints in ``admin`` are shorthands for these.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from rendezvous.api.http.envelope import copy_as
from rendezvous.api.http.request import Call, Posted, Query
from rendezvous.api.operator.policy import decode_cursor, encode_cursor, position_after
from rendezvous.api.operator.workers import find_worker, id_of, sync_remote_workers, unknown_worker
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.models.admin_ops import (
    ApproveVersion,
    LiftQuarantine,
    Pause,
    Quarantine,
    Resume,
    SetAntiAffinity,
)
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.policy.faults import is_scope, widen_scope
from rendezvous.ledger.policy.pauses import Scope, check_paused, pauses_of
from rendezvous.ledger.policy.quarantine import QUARANTINE_S
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.state.shared_rate_limit import EVERYWHERE
from swarm.errors import MalformedInput
from swarm.model import Refusal, RefusalCode
from swarm.system.net.urls import host_of
from swarm.wire import DetailText, KindText, Page, Request, Response

#: The name that pins the worker program itself. Any other name is a task kind.
PROGRAM: Final = "worker"
#: One year, which is effectively permanent.
MAX_QUARANTINE_S: Final = 31_536_000.0

Why = Annotated[DetailText, Meta(min_length=1)]
HostText = Annotated[str, Meta(min_length=1, max_length=300, extra_json_schema={"format": "hostname"})]
JobText = Annotated[str, Meta(max_length=36)]
WorkerText = Annotated[str, Meta(max_length=120)]
VersionText = Annotated[str, Meta(min_length=1, max_length=64)]


class RuleCall(Request, frozen=True):
    """An operator rule. The other fields depend on ``kind``.

    - ``pause``: stop granting tasks for ``host``, for ``job`` or, if neither is given, for the whole swarm.
    - ``quarantine``: give ``worker`` no tasks for ``host`` for ``for_s`` seconds.
    - ``apart``: allow only one worker per network (/24 or /48) to hold tasks for ``host`` at a time.
    - ``version``: pin ``version`` of ``name``, which is ``worker`` for the worker program or a task kind for its
      executor. Workers that run other versions receive no tasks.
    """

    kind: str = ""
    why: DetailText = ""
    host: HostText | None = None
    job: JobText | None = None
    worker: WorkerText | None = None
    name: KindText | None = None
    version: VersionText | None = None
    for_s: Annotated[float, Meta(gt=0, le=MAX_QUARANTINE_S)] = QUARANTINE_S


class RuleView(Response, frozen=True):
    """An operator rule, with its author (``who``) and reason (``why``).

    ``since`` is a Unix timestamp and ``left_s`` is the time remaining. ``requeued`` is the number of tasks that this
    request requeued. ``warnings`` lists likely mistakes, such as pinning a version that no worker runs.
    """

    kind: str
    host: str | None = None
    job: str | None = None
    worker: str | None = None
    name: str | None = None
    version: str | None = None
    who: str | None = None
    why: str = ""
    since: float | None = None
    left_s: float | None = None
    requeued: int = 0
    warnings: tuple[str, ...] = ()


Change = Callable[[ApiServer, str, RuleCall], Awaitable[RuleView | Refusal]]


def host_named(text: str) -> str:
    """Normalize a host name or URL to the host that rate limits use.

    Raises:
        MalformedInput: the text is neither a host name nor a URL.
    """
    return host_of(text if "://" in text else f"http://{text}/")


def _is_automatic_scope(host: str) -> bool:
    """Return whether this stands for all hosts or for a function. Operators can only lift such quarantines."""
    return host == EVERYWHERE or is_scope(host)


# Pauses


def _scope(rule: RuleCall) -> tuple[Scope, str]:
    if rule.job is not None:
        return Scope.JOB, rule.job
    return (Scope.SWARM, "") if rule.host is None else (Scope.HOST, rule.host)


async def _pause(server: ApiServer, operator: str, rule: RuleCall) -> RuleView | Refusal:
    """Stop granting tasks; running tasks continue. A swarm-wide pause is pushed to all sessions."""
    scope = _scope(rule)
    refusal = await server.ledger.call(Pause(scope=scope[0], name=scope[1], who=operator, why=rule.why))
    if refusal is not None:
        return refusal
    paused = await server.ledger.read(lambda reader: reader.pauses())
    if scope[0] is Scope.SWARM:
        refusal = check_paused(pauses_of(paused))
        server.fleet.pause(refusal.message if refusal is not None else rule.why)
    for pause in paused:
        if (pause.scope, pause.name) == scope:
            return _pause_view(pause.scope, pause.name, pause.who, pause.why, pause.since)
    return Refusal(RefusalCode.WRONG_STATUS, "another operator lifted this pause at the same time")


async def _resume(server: ApiServer, operator: str, rule: RuleCall) -> RuleView | Refusal:
    """Lift a pause and wake idle workers."""
    scope = _scope(rule)
    refusal = await server.ledger.call(Resume(scope=scope[0], name=scope[1], who=operator, why=rule.why))
    if refusal is not None:
        return refusal
    if scope[0] is Scope.SWARM:
        server.fleet.pause(None)
    else:
        server.waker.wake_all()
    return _pause_view(*scope, operator, rule.why)


def _pause_view(scope: Scope, name: str, operator: str, reason: str, since: float | None = None) -> RuleView:
    target = {} if scope is Scope.SWARM else {scope.value: name}
    return RuleView(kind="pause", who=operator, why=reason, since=since, **target)  # type: ignore[arg-type]


# Quarantines


async def _quarantine(server: ApiServer, operator: str, rule: RuleCall) -> RuleView | Refusal:
    """Quarantine a worker on a host, which requeues its tasks there and notifies it."""
    ref, host = await _resolve_worker(server, rule.worker or ""), rule.host or ""
    if isinstance(ref, Refusal):
        return ref
    requeued = await server.ledger.call(Quarantine(worker=ref, host=host, for_s=rule.for_s, who=operator, why=rule.why))
    return copy_as(RuleView, rule, who=operator, worker=id_of(ref), left_s=rule.for_s, requeued=len(requeued))


async def _resolve_worker(server: ApiServer, worker_id: str) -> WorkerRef | Refusal:
    """Look up a worker by ID, falling back to the ledger if it has left the fleet."""
    worker = find_worker(server, worker_id)
    if worker is not None:
        return worker.ref
    address, _, instance = worker_id.partition(":")
    ref = WorkerRef(address, instance)
    stored = await server.ledger.read(lambda reader: reader.worker(ref))
    return ref if stored is not None else unknown_worker(worker_id)


async def _find_quarantined(server: ApiServer, worker_id: str, host: str) -> tuple[WorkerRef, list[str]] | Refusal:
    """Return a worker and its quarantines that ``host`` covers, even if it has been removed from the worker list."""
    address, _, instance = worker_id.partition(":")
    if not address.startswith("0x"):
        return Refusal(
            RefusalCode.NOT_FOUND,
            f"{worker_id[:120]} is not a worker's address; use the address that swarm-root policy lists",
        )
    now = server.ledger.now()
    quarantines = await server.ledger.read(lambda reader: reader.quarantines(now=now, of=(address, None)))
    matches: dict[WorkerRef, list[str]] = {}
    for quarantine in quarantines:
        if instance in ("", quarantine.worker.instance) and host in (quarantine.host, widen_scope(quarantine.host)):
            matches.setdefault(quarantine.worker, []).append(quarantine.host)
    if not matches:
        return Refusal(
            RefusalCode.NOT_FOUND,
            f"{worker_id[:120]} is not quarantined on {host}; list quarantines with swarm-root policy",
        )
    if len(matches) > 1:
        ids = ", ".join(sorted(map(id_of, matches)))
        return Refusal(
            RefusalCode.BAD_REQUEST, f"{address} has several workers quarantined on {host}; specify one of: {ids}"
        )
    return matches.popitem()


async def _lift_quarantine(server: ApiServer, operator: str, rule: RuleCall) -> RuleView | Refusal:
    found = await _find_quarantined(server, rule.worker or "", rule.host or "")
    if isinstance(found, Refusal):
        return found
    ref, hosts = found
    refusals = [
        await server.ledger.call(LiftQuarantine(worker=ref, host=host, who=operator, why=rule.why)) for host in hosts
    ]
    if refusals[0] is not None and None not in refusals:
        return refusals[0]
    server.waker.wake_all()
    return copy_as(RuleView, rule, who=operator, worker=id_of(ref))


# Anti-affinity and version pins


async def _set_anti_affinity(server: ApiServer, operator: str, rule: RuleCall, *, apart: bool) -> RuleView:
    await server.ledger.call(SetAntiAffinity(host=rule.host or "", apart=apart, who=operator, why=rule.why))
    return copy_as(RuleView, rule, who=operator)


async def _pin(server: ApiServer, operator: str, rule: RuleCall, *, approved: bool) -> RuleView:
    name, version = rule.name or "", rule.version or ""
    pin = ApproveVersion(name=name, version=version, approved=approved, who=operator, why=rule.why)
    versions = await server.ledger.call(pin)
    server.waker.wake_all()
    warnings = tuple(_pin_warnings(server, name, versions))
    if warnings and await sync_remote_workers(server):
        warnings = tuple(_pin_warnings(server, name, versions))
    return copy_as(RuleView, rule, who=operator, warnings=warnings)


def _pin_warnings(server: ApiServer, name: str, versions: tuple[str, ...]) -> Iterator[str]:
    """Warn about a mistyped name, which pins nothing, or a version that no worker runs, which blocks all tasks."""
    running = server.fleet.versions(name)
    if not versions or not running.isdisjoint(versions):
        return
    if running:
        yield (
            f"no live worker runs a pinned version of {name}, so none will get tasks; running versions: "
            f"{', '.join(sorted(running))}"
        )
    elif name != PROGRAM:
        kinds = ", ".join([PROGRAM, *sorted(server.fleet.kinds())])
        yield f"no live worker runs {name}; names that can be pinned: {kinds}"


# Endpoints

#: For each kind: required fields, optional fields, and the functions that set and remove the rule.
KINDS: Final[Mapping[str, tuple[tuple[str, ...], tuple[str, ...], Change, Change]]] = {
    "pause": ((), ("host", "job"), _pause, _resume),
    "quarantine": (("worker", "host"), ("for_s",), _quarantine, _lift_quarantine),
    "apart": (("host",), (), partial(_set_anti_affinity, apart=True), partial(_set_anti_affinity, apart=False)),
    "version": (("name", "version"), (), partial(_pin, approved=True), partial(_pin, approved=False)),
}


#: The query parameters that identify a rule to remove.
RULE_QUERIES: Final = (
    Query(name="kind", help="The kind of rule.", choices=tuple(KINDS), required=True),
    Query(name="host", help="The rule's host.", format="hostname"),
    Query(name="job", help="The ID of the paused job.", max_characters=36),
    Query(name="worker", help="The ID of the quarantined worker.", max_characters=120),
    Query(name="name", help="The pinned name: `worker` or a task kind.", max_characters=40),
    Query(name="version", help="The pinned version.", max_characters=64),
    Query(name="why", help="The reason, recorded in the audit log."),
)


async def _change(server: ApiServer, operator: str, rule: RuleCall, *, remove: bool) -> RuleView | Refusal:
    if rule.kind not in KINDS:
        return Refusal(RefusalCode.BAD_REQUEST, f"kind must be one of: {', '.join(KINDS)}")
    if not remove and not rule.why:
        return Refusal(RefusalCode.BAD_REQUEST, "a reason (why) is required; it is stored with the rule")
    required, optional, set_rule, remove_rule = KINDS[rule.kind]
    if any(getattr(rule, field) is None for field in required):
        return Refusal(RefusalCode.BAD_REQUEST, f"{rule.kind} rules require: {', '.join(required)}")
    for field in msgspec.structs.fields(rule):  # otherwise a pause that names a worker would pause the whole swarm
        if field.name not in ("kind", "why", *required, *optional) and getattr(rule, field.name) != field.default:
            return Refusal(RefusalCode.BAD_REQUEST, f"{rule.kind} rules do not accept {field.name}")
    if rule.host is not None and rule.job is not None:
        return Refusal(RefusalCode.BAD_REQUEST, "specify a host or a job, or neither for the whole swarm")
    host = rule.host
    if host is not None and not (remove and rule.kind == "quarantine" and _is_automatic_scope(host)):
        host = host_named(host)
    change = remove_rule if remove else set_rule
    return await change(server, operator, msgspec.structs.replace(rule, host=host))


#: Set a rule, replacing any existing one.
put: Final[Change] = partial(_change, remove=False)
#: Remove a rule.
end: Final[Change] = partial(_change, remove=True)


async def put_rule(server: ApiServer, call: Posted[RuleCall]) -> RuleView | Refusal:
    """Set an operator rule.

    The rule takes effect immediately and replaces any existing rule of the same kind for the same target.
    """
    return await put(server, call.identity.owner, call.body)


async def end_rule(server: ApiServer, call: Call) -> RuleView | Refusal:
    """Remove an operator rule."""
    params = {name: value for name, value in call.queries.items() if value is not None}
    try:
        rule = msgspec.convert(params, RuleCall)
    except msgspec.ValidationError as exc:
        raise MalformedInput(str(exc)) from exc
    return await end(server, call.identity.owner, rule)


async def rules(server: ApiServer, call: Call) -> Page:
    """List active pauses, quarantines, anti-affinity rules and version pins."""
    cursor, limit, now = call.queries["cursor"], call.queries["limit"], server.wall()
    position = decode_cursor(cursor)

    def read_page(reader: LedgerReader) -> Page:
        quarantines = reader.quarantines(now=now, after=position.quarantine, limit=limit + 1)
        items = [
            copy_as(RuleView, row, kind="quarantine", worker=id_of(row.worker), left_s=round(row.left_s, 1))
            for row in quarantines[:limit]
        ]
        other_rules = [] if cursor is not None else list(_unpaginated_rules(reader))
        next_cursor = encode_cursor(position_after(quarantines[limit - 1])) if len(quarantines) > limit else None
        return Page(items=(*other_rules, *items), next=next_cursor)

    return await server.ledger.read(read_page)


def _unpaginated_rules(reader: LedgerReader) -> Iterator[RuleView]:
    for pause in reader.pauses():
        yield _pause_view(pause.scope, pause.name, pause.who, pause.why, pause.since)
    for pinned in reader.approvals():
        yield copy_as(RuleView, pinned, kind="version", since=pinned.at)
    for host in reader.anti_affinity_hosts():
        yield RuleView(kind="apart", host=host)
