"""Rows that the reader read as the values that callers get: tasks, exported tasks, events, workers."""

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
from rendezvous.ledger.models.rows import demand_of
from swarm.model import Actor, Move, Status
from swarm.wire import EventView, Requires, TaskView

__all__ = [
    "LEAST_EXPIRY_S",
    "exported",
    "ledger_event",
    "pack",
    "seen_worker",
    "task_view",
    "unpack",
    "who_acted",
]

#: Another root's events come by the thousand, and an enum's call costs as much as a column.
_MOVES: Final = {move.value: move for move in Move}
_STATUSES: Final = {status.value: status for status in Status}
_ACTORS: Final = {actor.value: actor for actor in Actor}
#: Many tasks have the same; reading one takes as long as the rest of a view.
_demand_of: Final = functools.lru_cache(maxsize=4_096)(demand_of)
#: An exported task expires no sooner after its import, seconds.
LEAST_EXPIRY_S: Final = 60.0


def task_view(row: Any, *, now: float | None) -> TaskView:
    """A task; without ``now`` (ledger seconds) nothing is said of what is left of a lease."""
    demand = _demand_of(row.key)
    body = orjson.loads(row.body)
    assigned = row.status in (Status.ACTIVE, Status.COMPLETED)
    active = row.status == Status.ACTIVE
    return TaskView(
        id=row.id,
        job=row.job_id,
        owner=row.owner,
        kind=demand.kind,
        urls=tuple(body["urls"]),
        host=row.host,
        status=row.status,
        priority=row.priority,
        tier=demand.tier,
        created_at=row.created_at,
        spec=body.get("spec", {}),
        meta=body.get("meta", {}),
        requires=demand.requires,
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
    )


def exported(row: Any, *, now: float) -> dict[str, Any]:
    """A task as one of a submission, with its ``job`` and ``owner``, and its key as it is kept."""
    demand = _demand_of(row.key)
    body = orjson.loads(row.body)
    task: dict[str, Any] = {
        "id": row.id,
        "job": row.job_id,
        "owner": row.owner,
        "kind": demand.kind,
        "urls": body["urls"],
        "spec": body.get("spec", {}),
        "meta": body.get("meta", {}),
        "priority": row.priority,
        "tier": demand.tier,
        "reward_wei": row.reward_wei,
        "max_attempts": row.max_attempts,
        "max_run_s": row.max_run_s,
        "kept_key": {"digest": row.dedupe, "ttl_s": row.dedupe_ttl_s},
    }
    # What is left of them: a task that expires in an hour and waited for half of it has half an hour left.
    task["expires_in_s"] = max(LEAST_EXPIRY_S, row.expires_at - now)
    if row.status == Status.WAITING and row.wake_at is not None and row.wake_at > now:
        task["not_before_s"] = row.wake_at - now
    if demand.requires != Requires():
        task["requires"] = demand.requires
    return task


def pack(row: Any, events: Sequence[EventView]) -> bytes:
    """What the archive keeps of a task: its row, as ``task_view`` reads it, and its history."""
    return zlib.compress(orjson.dumps({"task": row._asdict(), "events": msgspec.to_builtins(events)}))


def unpack(record: bytes) -> tuple[Any, list[EventView]]:
    """The same row and history again."""
    kept = orjson.loads(zlib.decompress(record))
    return SimpleNamespace(**kept["task"]), [EventView(**event) for event in kept["events"]]


def ledger_event(row: Any) -> LedgerEvent:
    """An event, the same as the transaction told that wrote it."""
    demand = _demand_of(row.key)
    by = _ACTORS[row.actor]
    worker = None if row.address is None else WorkerRef(row.address, row.instance)
    return LedgerEvent(
        id=row.id,
        task=row.task,
        seq=row.n,
        move=_MOVES[row.move],
        source=_STATUSES.get(row.source),
        to=_STATUSES[row.target],
        by=by,
        who=who_acted(row.who, by, owner=row.owner, worker=worker),
        worker=worker,
        fence=row.fence,
        reason=row.reason,
        detail=row.detail,
        at=row.at,
        submitted_at=row.created_at,
        job=row.job,
        owner=row.owner,
        kind=demand.kind,
        host=row.host,
        priority=row.priority,
        tier=demand.tier,
        reward_wei=int(row.reward_wei),
        requires=demand.requires,
    )


def who_acted(who: str | None, by: Actor, *, owner: str, worker: WorkerRef | None) -> str | None:
    """Whose name listeners get with an event: as logged, else that of the owner or worker who did it."""
    if who is not None:
        return who
    if by is Actor.REQUESTER:
        return owner
    return worker.address if worker is not None and (by is Actor.ASSIGNEE or by is Actor.WORKER) else None


def seen_worker(row: Any) -> SeenWorker:
    """A row of ``workers``."""
    return SeenWorker(
        worker=WorkerRef(row.address, row.instance),
        payout=row.payout,
        peer_id=row.peer_id,
        boot=row.boot,
        hello=row.hello,
        stats=row.stats,
        at=row.seen_at,
    )
