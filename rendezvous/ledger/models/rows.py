"""Task and worker rows, valid only within one transaction, and the encoding of requirements and task bodies."""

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
    """A lease that was lost because its worker disappeared.

    Args:
        worker: the worker's number.
        at: the ledger time of the loss.
        restarted: True if the worker restarted, and False if the lease expired.
        boot: the boot ID that held the lease, if recorded.
    """

    worker: int
    at: float
    restarted: bool = False
    boot: str | None = None


class TaskRow(msgspec.Struct, gc=False):
    """A row of ``tasks``, joined with its job, host queue and worker. Only ``Transaction.move`` may set its status."""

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
    #: Set on completion if the result earns no reward. Not stored.
    is_unpaid: bool = False

    @property
    def demand(self) -> Demand:
        """The requirements that a worker must meet."""
        return demand_of(self.demand_key)

    @property
    def on_channels(self) -> bool:
        """True if the job pays with vouchers."""
        return self.settle == Settle.CHANNEL

    @property
    def holder(self) -> WorkerRef | None:
        """The current or most recent lease holder."""
        return None if self.address is None or self.instance is None else WorkerRef(self.address, self.instance)

    def losses(self) -> list[Loss]:
        """Return the task's lost leases, oldest first."""
        return [] if self.lost is None else [Loss(*entry) for entry in orjson.loads(self.lost)]

    def add_loss(self, loss: Loss) -> None:
        entry = [loss.worker, loss.at, loss.restarted, loss.boot]
        self.lost = orjson.dumps([*orjson.loads(self.lost or "[]"), entry]).decode()


@attrs.define(eq=False)
class WorkerRow:
    """A row of ``workers``.

    Args:
        n: the worker's number.
        ref: its identity.
        boots: the boot IDs from its full polls, newest first. Leases belong to the newest.
        budget: the number of tasks it may hold at once. None means the newcomer budget.
        accepted: truthy once any of its results has been accepted.
        prefix: the network from which it last connected.
    """

    n: int
    ref: WorkerRef
    boots: list[str]
    budget: int | None = None
    accepted: int | None = None
    prefix: str | None = None


# ── requirement keys ──────────────────────────────────────────────────────────────────────────────────────────────


def demand_key(demand: Demand) -> str:
    """Encode requirements as canonical JSON, so that equal requirements have equal keys."""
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


@functools.lru_cache(maxsize=10_000)  # called for every task
def demand_of(key: str) -> Demand:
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


# ── task bodies ───────────────────────────────────────────────────────────────────────────────────────────────────


class _Body(msgspec.Struct, frozen=True, omit_defaults=True):
    urls: tuple[str, ...]
    spec: dict[str, Any] = {}
    meta: dict[str, Any] = {}


_encoder: Final = msgspec.json.Encoder()
_decoder: Final = msgspec.json.Decoder(_Body)


def encode_body(task: PreparedTask) -> str:
    """Encode a task for the ``task_bodies`` table."""
    return _encoder.encode(_Body(urls=task.urls, spec=task.spec, meta=task.meta)).decode()


def task_body(row: TaskRow, body: str, *, signed: bool) -> TaskBody:
    """Build the task description sent to a worker. It includes the funding generation if ``signed`` is set."""
    decoded = _decoder.decode(body)
    return TaskBody(
        id=row.id,
        job=row.job_id,
        kind=row.demand.kind,
        urls=decoded.urls,
        spec=decoded.spec,
        meta=decoded.meta,
        max_run_s=row.max_run_s,
        attempt=row.attempts + 1,
        generation=row.funding_generation if signed else None,
        voucher_wei=row.reward_wei if row.reward_wei != "0" and row.on_channels else None,
    )
