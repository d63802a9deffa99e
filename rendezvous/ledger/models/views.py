"""Conversion of database rows to task views, exports, archive records, events and worker status."""

from __future__ import annotations

import functools
import zlib
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any, Final

import msgspec
import orjson

from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LedgerEvent, SeenWorker
from rendezvous.ledger.models.rows import decode_requirements
from swarm.model import Actor, Status, Transition
from swarm.wire import EventView, Requires, ResultView, TaskView

#: Dictionary lookups are faster than enum calls, which matters when reading thousands of another root's events.
_TRANSITIONS: Final = {transition.value: transition for transition in Transition}
_STATUSES: Final = {status.value: status for status in Status}
_ACTORS: Final = {actor.value: actor for actor in Actor}
#: Many tasks share a key, and decoding it takes as long as building the rest of the view.
_cached_requirements: Final = functools.lru_cache(maxsize=4_096)(decode_requirements)
#: The minimum lifetime of an exported task after it is imported.
MIN_EXPIRY_S: Final = 60.0


def task_view(row: Any, *, now: float | None) -> TaskView:
    """Build a task view. The remaining lease time is included only if ``now`` (ledger time) is given."""
    requirements = _cached_requirements(row.key)
    body = orjson.loads(row.body)
    assigned = row.status in (Status.ACTIVE, Status.COMPLETED)
    active = row.status == Status.ACTIVE
    report, worker = _read_report(row)
    return TaskView(
        id=row.id,
        job=row.job_id,
        owner=row.owner,
        granted_at=getattr(row, "granted_at", None),  # older archive records lack it
        kind=requirements.kind,
        urls=tuple(body["urls"]),
        host=row.host,
        status=row.status,
        priority=row.priority,
        tier=requirements.tier,
        created_at=row.created_at,
        spec=body.get("spec", {}),
        meta=body.get("meta", {}),
        requires=requirements.requires,
        reward_wei=row.reward_wei,
        attempts=row.attempts,
        max_attempts=row.max_attempts,
        not_before=row.wake_at if row.status == Status.WAITING else None,
        expires_at=row.expires_at,
        assignee=row.address if assigned else None,
        instance=row.instance if assigned else None,
        fence=row.fence,
        via=row.via if assigned else None,
        lease_s=max(0.0, row.lease_until - now) if active and now is not None else None,
        reason=row.reason,
        detail=row.detail,
        result=row.result,
        result_bytes=row.result_bytes,
        finished_at=row.finished_at,
        on_chain=row.on_chain,
        accepted=row.accepted,
        paid=row.paid,
        refunded=row.refunded,
        position=row.seq,
        report=report,
        worker=worker,
    )


def result_view(row: Any) -> ResultView:
    body = orjson.loads(row.body)
    report, worker = _read_report(row)
    return ResultView(
        task=row.id,
        urls=tuple(body["urls"]),
        status=row.status,
        result=row.result,
        meta=body.get("meta", {}),
        reason=row.reason,
        detail=row.detail,
        finished_at=row.finished_at,
        position=row.seq,
        report=report,
        reporter=worker,
        kind=_cached_requirements(row.key).kind,
    )


def _read_report(row: Any) -> tuple[str | None, str | None]:
    """Return a failed task's report and the address of its worker. Older archive records lack the column."""
    report = getattr(row, "report", None)
    if report is None:
        return None, None
    return report, row.address


def export_task(row: Any, *, now: float) -> dict[str, Any]:
    """Return a task in submission format, plus its job, owner and stored dedupe key."""
    requirements = _cached_requirements(row.key)
    body = orjson.loads(row.body)
    task: dict[str, Any] = {
        "id": row.id,
        "job": row.job_id,
        "owner": row.owner,
        "kind": requirements.kind,
        "urls": body["urls"],
        "spec": body.get("spec", {}),
        "meta": body.get("meta", {}),
        "priority": row.priority,
        "tier": requirements.tier,
        "reward_wei": row.reward_wei,
        "max_attempts": row.max_attempts,
        "max_run_s": row.max_run_s,
        "kept_key": {"digest": row.dedupe, "ttl_s": row.dedupe_ttl_s},
    }
    # Export the remaining durations, not the original ones.
    task["expires_in_s"] = max(MIN_EXPIRY_S, row.expires_at - now)
    if row.status == Status.WAITING and row.wake_at is not None and row.wake_at > now:
        task["not_before_s"] = row.wake_at - now
    if requirements.requires != Requires():
        task["requires"] = requirements.requires
    return task


def pack(row: Any, events: Sequence[EventView]) -> bytes:
    """Compress a task's row (as read by ``task_view``) and its history into an archive record."""
    return zlib.compress(orjson.dumps({"task": row._asdict(), "events": msgspec.to_builtins(events)}))


def unpack(record: bytes) -> tuple[Any, list[EventView]]:
    """Return the row and the history stored in an archive record."""
    decoded = orjson.loads(zlib.decompress(record))
    return SimpleNamespace(**decoded["task"]), [EventView(**event) for event in decoded["events"]]


def ledger_event(row: Any) -> LedgerEvent:
    """Rebuild the event that the writing transaction delivered to its own listeners."""
    requirements = _cached_requirements(row.key)
    by = _ACTORS[row.actor]
    worker = None if row.address is None else WorkerRef(row.address, row.instance)
    return LedgerEvent(
        id=row.id,
        task=row.task,
        seq=row.n,
        move=_TRANSITIONS[row.move],
        source=_STATUSES.get(row.source),
        to=_STATUSES[row.target],
        by=by,
        who=actor_name(row.who, by, owner=row.owner, worker=worker),
        worker=worker,
        fence=row.fence,
        reason=row.reason,
        detail=row.detail,
        at=row.at,
        submitted_at=row.created_at,
        job=row.job,
        owner=row.owner,
        kind=requirements.kind,
        host=row.host,
        priority=row.priority,
        tier=requirements.tier,
        reward_wei=int(row.reward_wei),
        requires=requirements.requires,
    )


def actor_name(who: str | None, by: Actor, *, owner: str, worker: WorkerRef | None) -> str | None:
    """Return the name of an event's actor: the logged name if any, and otherwise the owner or the worker's address."""
    if who is not None:
        return who
    if by is Actor.REQUESTER:
        return owner
    return worker.address if worker is not None and (by is Actor.ASSIGNEE or by is Actor.WORKER) else None


def seen_worker(row: Any) -> SeenWorker:
    return SeenWorker(
        worker=WorkerRef(row.address, row.instance),
        payout=row.payout,
        peer_id=row.peer_id,
        boot=row.boot,
        hello=row.hello,
        stats=row.stats,
        at=row.seen_at,
    )
