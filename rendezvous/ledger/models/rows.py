"""Tasks, their workers and what they ask for, as Python values; none of them outlives its transaction."""

from __future__ import annotations

import functools
from typing import Any, Final

import attrs
import msgspec
import orjson

from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import PreparedTask
from rendezvous.policy.eligibility import Demand
from swarm.model import JobId, Settle, Status, TaskId
from swarm.wire import Requires, TaskBody

__all__ = ["Loss", "TaskRow", "WorkerRow", "demand_key", "demand_of", "encode_body", "task_body"]


@attrs.frozen
class Loss:
    """A worker was lost with the task in hand.

    Args:
        worker: its number.
        at: when, ledger seconds.
        restarted: it started anew; else its lease ran out.
        boot: which start of it had the lease; None where that wasn't noted.
    """

    worker: int
    at: float
    restarted: bool = False
    boot: str | None = None


class TaskRow(msgspec.Struct, gc=False):
    """A row of ``tasks``, and what its job, its lane and its worker are. Only ``Transaction.move`` sets its status."""

    seq: int
    id: TaskId
    job: int
    priority: int
    reward_wei: str
    max_attempts: int
    max_run_s: float
    created_at: float
    expires_at: float
    status: Status
    lane: int
    worker: int | None = None
    boot: str | None = None
    fence: int = 0
    via: str | None = None
    lease_until: float | None = None
    granted_at: float | None = None
    wake_at: float | None = None
    attempts: int = 0
    lost: str | None = None
    passed_until: float | None = None
    reason: str | None = None
    detail: str | None = None
    result: str | None = None
    result_bytes: int | None = None
    finished_at: float | None = None
    funding_generation: int = 1
    events: int = 0
    last_event: int = 0
    accepted: float | None = None
    job_id: JobId = ""
    owner: str = ""
    settle: str | None = None
    host: int = 0
    host_name: str = ""
    demand_key: str = ""
    address: str | None = None
    instance: str | None = None
    #: Said with its completion: nobody is paid for it.
    is_unpaid: bool = False

    @property
    def demand(self) -> Demand:
        """What it asks of a worker."""
        return demand_of(self.demand_key)

    @property
    def on_channels(self) -> bool:
        """Whether its job is paid for by vouchers."""
        return self.settle == Settle.CHANNEL

    @property
    def holder(self) -> WorkerRef | None:
        """The worker that has it, or had it last."""
        return None if self.address is None or self.instance is None else WorkerRef(self.address, self.instance)

    def losses(self) -> list[Loss]:
        """The workers that were lost with it, the first one first."""
        return [] if self.lost is None else [Loss(*said) for said in orjson.loads(self.lost)]

    def add_loss(self, loss: Loss) -> None:
        """Note another one."""
        said = [loss.worker, loss.at, loss.restarted, loss.boot]
        self.lost = orjson.dumps([*orjson.loads(self.lost or "[]"), said]).decode()


@attrs.define(eq=False)
class WorkerRow:
    """A worker as the ledger keeps it.

    Args:
        n: its number.
        ref: who it is.
        boots: of its full turns, the newest first; leases belong to the first.
        budget: how much it may hold at once; None is a newcomer's budget.
        accepted: not 0 or None once some of its work was accepted.
        prefix: the network that it came from last.
    """

    n: int
    ref: WorkerRef
    boots: list[str]
    budget: int | None = None
    accepted: int | None = None
    prefix: str | None = None


# ── demands as text ───────────────────────────────────────────────────────────────────────────────────────────────


def demand_key(demand: Demand) -> str:
    """The canonical JSON of a demand: equal demands have equal keys."""
    requires = msgspec.to_builtins(demand.requires)
    requires.pop("labels", None)
    if demand.requires.labels:
        requires["labels"] = sorted(set(demand.requires.labels))
    key: dict[str, Any] = {"kind": demand.kind, "tier": demand.tier}
    if requires:
        key["requires"] = requires
    if demand.owner is not None:
        key["owner"] = demand.owner
    if demand.passed_over:
        key["passed_over"] = sorted(demand.passed_over)
    if demand.suspect:
        key["suspect"] = True
    if demand.careful:
        key["careful"] = True
    if demand.parked:
        key["parked"] = True
    return orjson.dumps(key, option=orjson.OPT_SORT_KEYS).decode()


@functools.lru_cache(maxsize=10_000)  # a pure function, asked for each task
def demand_of(key: str) -> Demand:
    """The demand of a key."""
    values = orjson.loads(key)
    return Demand(
        tier=values["tier"],
        kind=values["kind"],
        requires=msgspec.convert(values.get("requires", {}), Requires),
        owner=values.get("owner"),
        passed_over=frozenset(values.get("passed_over", ())),
        suspect=values.get("suspect", False),
        careful=values.get("careful", False),
        parked=values.get("parked", False),
    )


# ── bodies ────────────────────────────────────────────────────────────────────────────────────────────────────────


class _Body(msgspec.Struct, frozen=True, omit_defaults=True):
    urls: tuple[str, ...]
    spec: dict[str, Any] = {}
    meta: dict[str, Any] = {}


_encoder: Final = msgspec.json.Encoder()
_decoder: Final = msgspec.json.Decoder(_Body)


def encode_body(task: PreparedTask) -> str:
    """What ``task_bodies`` keeps of a task."""
    return _encoder.encode(_Body(urls=task.urls, spec=task.spec, meta=task.meta)).decode()


def task_body(row: TaskRow, body: str, *, signed: bool) -> TaskBody:
    """What a worker must know to run a task; with its generation where the completion is to be ``signed``."""
    kept = _decoder.decode(body)
    return TaskBody(
        id=row.id,
        job=row.job_id,
        kind=row.demand.kind,
        urls=kept.urls,
        spec=kept.spec,
        meta=kept.meta,
        max_run_s=row.max_run_s,
        attempt=row.attempts + 1,
        generation=row.funding_generation if signed else None,
        voucher_wei=row.reward_wei if row.reward_wei != "0" and row.on_channels else None,
    )
