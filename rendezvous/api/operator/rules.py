"""``/v1/rules``: what operators ordered that holds until it ends: pauses, quarantines, hosts apart, pinned versions.

Each kind of rule is one row of ``KINDS``: what it has to name, what sets it, what ends it. The ledger keeps it, with
who did it and why. Older calls below ``/v1/admin`` are other names for these (``admin``).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from rendezvous.api.http.envelope import like
from rendezvous.api.http.request import Call, Posted, Query
from rendezvous.api.operator.policy import behind, cursor_of, place_of
from rendezvous.api.operator.workers import find_worker, id_of, note_workers_elsewhere, unknown_worker
from rendezvous.api.resources import Door
from rendezvous.ledger.models.admin_ops import ApproveVersion, KeepApart, LiftQuarantine, Pause, Quarantine, Resume
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.state.shared_rate_limit import EVERYWHERE
from rendezvous.policy.pauses import Scope, check_paused, pauses_of
from rendezvous.policy.quarantine import QUARANTINE_S
from swarm.errors import MalformedInput
from swarm.model import Refusal, RefusalCode
from swarm.urls.canonical import host_of
from swarm.wire import Answer, KindText, Page, Request, Sentence

#: What the worker program is pinned by; any other name is a kind of task.
PROGRAM: Final = "worker"
#: A quarantine of a year is one for good, seconds.
MAX_QUARANTINE_S: Final = 31_536_000.0

Why = Annotated[Sentence, Meta(min_length=1)]
HostText = Annotated[str, Meta(min_length=1, max_length=300, extra_json_schema={"format": "hostname"})]
JobText = Annotated[str, Meta(max_length=36)]
WorkerText = Annotated[str, Meta(max_length=120)]
VersionText = Annotated[str, Meta(min_length=1, max_length=64)]


class RuleCall(Request, frozen=True):
    """A rule to set.

    ``pause`` grants nothing of a ``host``, of a ``job``, or of the swarm where neither is named. ``quarantine`` keeps
    a ``worker`` off a ``host`` for ``for_s`` seconds. ``apart`` has no two workers of one network (/24, /48) hold
    tasks of a ``host`` at once. ``version`` pins a ``version`` of ``name``, which is ``worker`` for the worker program
    or a kind of task for its executor: workers with another one get no tasks.
    """

    kind: str = ""
    why: Sentence = ""
    host: HostText | None = None
    job: JobText | None = None
    worker: WorkerText | None = None
    name: KindText | None = None
    version: VersionText | None = None
    for_s: Annotated[float, Meta(gt=0, le=MAX_QUARANTINE_S)] = QUARANTINE_S


class RuleView(Answer, frozen=True):
    """A rule: what it is about, who set it and why, since when (Unix seconds), and for how long yet.

    ``requeued`` is how many tasks went back by this call; ``warnings`` tells what is odd, such as a version that nobody
    runs.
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


Change = Callable[[Door, str, RuleCall], Awaitable[RuleView | Refusal]]


def host_named(text: str) -> str:
    """A host as pacing knows it, from a host or a URL.

    Raises:
        MalformedInput: it is neither.
    """
    return host_of(text if "://" in text else f"http://{text}/")


# ── pauses ────────────────────────────────────────────────────────────────────────────────────────────────────────


def _scope(rule: RuleCall) -> tuple[Scope, str]:
    if rule.job is not None:
        return Scope.JOB, rule.job
    return (Scope.SWARM, "") if rule.host is None else (Scope.HOST, rule.host)


async def _pause(door: Door, who: str, rule: RuleCall) -> RuleView | Refusal:
    """Grant nothing any more; what is held goes on, and sessions are told at once."""
    scope = _scope(rule)
    refusal = await door.ledger.call(Pause(scope=scope[0], name=scope[1], who=who, why=rule.why))
    if refusal is not None:
        return refusal
    paused = await door.ledger.read(lambda reader: reader.pauses())
    if scope[0] is Scope.SWARM:
        refusal = check_paused(pauses_of(paused))
        door.fleet.pause(refusal.message if refusal is not None else rule.why)
    for one in paused:
        if (one.scope, one.name) == scope:
            return _pause_view(one.scope, one.name, one.who, one.why, one.since)
    return Refusal(RefusalCode.WRONG_STATUS, "another operator ended this pause at the same moment")


async def _resume(door: Door, who: str, rule: RuleCall) -> RuleView | Refusal:
    """End a pause; idle workers are told at once."""
    scope = _scope(rule)
    refusal = await door.ledger.call(Resume(scope=scope[0], name=scope[1], who=who, why=rule.why))
    if refusal is not None:
        return refusal
    if scope[0] is Scope.SWARM:
        door.fleet.pause(None)
    else:
        door.waker.wake_all()
    return _pause_view(*scope, who, rule.why)


def _pause_view(scope: Scope, name: str, who: str, why: str, since: float | None = None) -> RuleView:
    named = {} if scope is Scope.SWARM else {scope.value: name}
    return RuleView(kind="pause", who=who, why=why, since=since, **named)  # type: ignore[arg-type]


# ── quarantines ───────────────────────────────────────────────────────────────────────────────────────────────────


async def _quarantine(door: Door, who: str, rule: RuleCall) -> RuleView | Refusal:
    """Keep a worker off a host; what it holds of it goes back, and it is told at once."""
    ref, host = await _worker(door, rule.worker or ""), rule.host or ""
    if isinstance(ref, Refusal):
        return ref
    requeued = await door.ledger.call(Quarantine(worker=ref, host=host, for_s=rule.for_s, who=who, why=rule.why))
    return like(RuleView, rule, who=who, worker=id_of(ref), left_s=rule.for_s, requeued=len(requeued))


async def _worker(door: Door, wanted: str) -> WorkerRef | Refusal:
    """A worker by its id, also one that the fleet has forgotten."""
    found = find_worker(door, wanted)
    if found is not None:
        return found.ref
    address, _, instance = wanted.partition(":")
    ref = WorkerRef(address, instance)
    known = await door.ledger.read(lambda reader: reader.worker(ref))
    return ref if known is not None else unknown_worker(wanted)


async def _kept_off(door: Door, wanted: str, host: str) -> WorkerRef | Refusal:
    """A worker that is kept off a host, by its id; it may be one that was taken off the list since."""
    address, _, instance = wanted.partition(":")
    now = door.ledger.now()
    kept = await door.ledger.read(lambda reader: reader.quarantines(now=now, of=(address, host)))
    found = [one.worker for one in kept if instance in ("", one.worker.instance)]
    if not found:
        return Refusal(
            RefusalCode.NOT_FOUND, f"{wanted[:120]} isn't in quarantine on {host}: swarm-root policy lists who is"
        )
    if len(found) > 1:
        ids = ", ".join(sorted(map(id_of, found)))
        return Refusal(RefusalCode.BAD_REQUEST, f"several workers of {address} are kept off {host}, name one: {ids}")
    return found[0]


async def _lift(door: Door, who: str, rule: RuleCall) -> RuleView | Refusal:
    """Let a worker have tasks of a host again."""
    host = rule.host or ""
    ref = await _kept_off(door, rule.worker or "", host)
    if isinstance(ref, Refusal):
        return ref
    refusal = await door.ledger.call(LiftQuarantine(worker=ref, host=host, who=who, why=rule.why))
    if refusal is not None:
        return refusal
    door.waker.wake_all()
    return like(RuleView, rule, who=who, worker=id_of(ref))


# ── hosts apart, versions ─────────────────────────────────────────────────────────────────────────────────────────


async def _keep_apart(door: Door, who: str, rule: RuleCall, *, apart: bool) -> RuleView:
    await door.ledger.call(KeepApart(host=rule.host or "", apart=apart, who=who, why=rule.why))
    return like(RuleView, rule, who=who)


async def _pin(door: Door, who: str, rule: RuleCall, *, approved: bool) -> RuleView:
    name, version = rule.name or "", rule.version or ""
    pin = ApproveVersion(name=name, version=version, approved=approved, who=who, why=rule.why)
    versions = await door.ledger.call(pin)
    door.waker.wake_all()
    warnings = tuple(_nobody_runs(door, name, versions))
    if warnings and await note_workers_elsewhere(door):
        warnings = tuple(_nobody_runs(door, name, versions))
    return like(RuleView, rule, who=who, warnings=warnings)


def _nobody_runs(door: Door, name: str, versions: tuple[str, ...]) -> Iterator[str]:
    """What is odd about pinned versions: a name that is mistyped pins nothing, a version that nobody has stops all."""
    running = door.fleet.versions(name)
    if not versions or not running.isdisjoint(versions):
        return
    if running:
        yield f"no live worker has such a version of {name}, so none gets tasks; there are {', '.join(sorted(running))}"
    elif name != PROGRAM:
        kinds = ", ".join([PROGRAM, *sorted(door.fleet.kinds())])
        yield f"no live worker runs {name}: what can be pinned now is {kinds}"


# ── the resource ──────────────────────────────────────────────────────────────────────────────────────────────────

#: By kind: what a rule has to name, what else it may say, what sets it, what ends it.
KINDS: Final[Mapping[str, tuple[tuple[str, ...], tuple[str, ...], Change, Change]]] = {
    "pause": ((), ("host", "job"), _pause, _resume),
    "quarantine": (("worker", "host"), ("for_s",), _quarantine, _lift),
    "apart": (("host",), (), partial(_keep_apart, apart=True), partial(_keep_apart, apart=False)),
    "version": (("name", "version"), (), partial(_pin, approved=True), partial(_pin, approved=False)),
}


#: How a rule is named that is to end.
NAMED: Final = (
    Query(name="kind", help="Of the rule.", choices=tuple(KINDS), required=True),
    Query(name="host", help="As it was set.", format="hostname"),
    Query(name="job", help="As it was set.", max_characters=36),
    Query(name="worker", help="As it was set.", max_characters=120),
    Query(name="name", help="As it was set.", max_characters=40),
    Query(name="version", help="As it was set.", max_characters=64),
    Query(name="why", help="The reason, kept with who did it."),
)


async def _change(place: int, door: Door, who: str, rule: RuleCall) -> RuleView | Refusal:
    if rule.kind not in KINDS:
        return Refusal(RefusalCode.BAD_REQUEST, f"the kind of a rule is one of: {', '.join(KINDS)}")
    if place == 0 and not rule.why:
        return Refusal(RefusalCode.BAD_REQUEST, "say why: it is kept with the rule")
    needs, may_say, *changes = KINDS[rule.kind]
    if any(getattr(rule, field) is None for field in needs):
        return Refusal(RefusalCode.BAD_REQUEST, f"a rule of the kind {rule.kind} has to name: {', '.join(needs)}")
    for field in msgspec.structs.fields(rule):  # a pause that names a worker is none of the whole swarm
        if field.name not in ("kind", "why", *needs, *may_say) and getattr(rule, field.name) != field.default:
            return Refusal(RefusalCode.BAD_REQUEST, f"a rule of the kind {rule.kind} has no {field.name}")
    if rule.host is not None and rule.job is not None:
        return Refusal(RefusalCode.BAD_REQUEST, "name a host or a job, or neither for the whole swarm")
    is_barred = (place, rule.kind, rule.host) == (1, "quarantine", EVERYWHERE)  # as spot checks keep a worker off
    host = rule.host if rule.host is None or is_barred else host_named(rule.host)
    return await changes[place](door, who, msgspec.structs.replace(rule, host=host))


#: Set a rule for an operator, in place of one that is there; and end one.
put: Final[Change] = partial(_change, 0)
end: Final[Change] = partial(_change, 1)


async def put_rule(door: Door, call: Posted[RuleCall]) -> RuleView | Refusal:
    """Set a rule; workers that it concerns are told at once."""
    return await put(door, call.who.owner, call.body)


async def end_rule(door: Door, call: Call) -> RuleView | Refusal:
    """End a rule; idle workers are told at once."""
    said = {name: value for name, value in call.queries.items() if value is not None}
    try:
        rule = msgspec.convert(said, RuleCall)
    except msgspec.ValidationError as fault:
        raise MalformedInput(str(fault)) from fault
    return await end(door, call.who.owner, rule)


async def rules(door: Door, call: Call) -> Page:
    """The rules that hold: pauses, quarantines, hosts apart, versions."""
    cursor, limit, now = call.queries["cursor"], call.queries["limit"], door.wall()
    place = place_of(cursor)

    def look(reader: LedgerReader) -> Page:
        found = reader.quarantines(now=now, after=place.quarantine, limit=limit + 1)
        items = [
            like(RuleView, one, kind="quarantine", worker=id_of(one.worker), left_s=round(one.left_s, 1))
            for one in found[:limit]
        ]
        first = [] if cursor is not None else list(_few(reader))
        onward = cursor_of(behind(found[limit - 1])) if len(found) > limit else None
        return Page(items=(*first, *items), next=onward)

    return await door.ledger.read(look)


def _few(reader: LedgerReader) -> Iterator[RuleView]:
    for one in reader.pauses():
        yield _pause_view(one.scope, one.name, one.who, one.why, one.since)
    for pinned in reader.approvals():
        yield like(RuleView, pinned, kind="version", since=pinned.at)
    for host in reader.hosts_apart():
        yield RuleView(kind="apart", host=host)
