"""Task and worker rows, valid only within one transaction, and the encoding of requirements and task bodies."""

from __future__ import annotations

import functools
from typing import Any, Final

import attrs
import msgspec
import orjson

from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import PreparedTask
from rendezvous.ledger.policy.eligibility import Requirements
from rendezvous.ledger.policy.resources import read_resources
from swarm.model import JobId, Settle, Status, TaskId
from swarm.wire import Requires, TaskBody


@attrs.frozen
class Loss:
    """A lease that was lost because its worker disappeared, or a task that its worker failed.

    Args:
        worker: the worker's number.
        at: the ledger time of the loss.
        restarted: True if the worker restarted, and False if the lease expired.
        boot: the boot ID that held the lease, if recorded.
        is_ignored: True if the loss does not count against the task (see ``retry.MAX_NEW_SUSPECTS``).
        is_failure: True if the worker reported a failure, or a page that is being compared.
        outcome: for a page, the failure's reason or its ``Look`` as JSON.
        result: the CID of a page's result.
    """

    worker: int
    at: float
    restarted: bool = False
    boot: str | None = None
    is_ignored: bool = False
    is_failure: bool = False
    outcome: str = ""
    result: str = ""


def decode_losses(text: str | None) -> list[Loss]:
    """Decode the ``lost`` column of a task."""
    return [] if text is None else [Loss(*entry) for entry in orjson.loads(text)]


class TaskRow(msgspec.Struct, gc=False):
    """A task joined with its job, host queue and worker. Only ``Transaction.transition`` may set its status."""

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
    #: The number of the task's job if that has the queue to itself, and otherwise 0.
    queue_job: int = 0
    #: The run time in the worker's report of the current attempt. It is stored only with a result.
    ran_s: float | None = None

    @property
    def requirements(self) -> Requirements:
        """The requirements that a worker must meet."""
        return decode_requirements(self.demand_key)

    @property
    def on_channels(self) -> bool:
        """True if the job pays with vouchers."""
        return self.settle == Settle.CHANNEL

    @property
    def offers_reward(self) -> bool:
        """True if a result would earn a reward."""
        return self.reward_wei != "0" and not self.requirements.prepaid

    @property
    def holder(self) -> WorkerRef | None:
        """The current or most recent lease holder."""
        return None if self.address is None or self.instance is None else WorkerRef(self.address, self.instance)

    def losses(self) -> list[Loss]:
        """Return the task's lost leases, oldest first."""
        return [loss for loss in decode_losses(self.lost) if not loss.is_failure]

    def failures(self) -> list[Loss]:
        """Return the latest failure of each worker that has failed this task, or whose page is being compared."""
        return [loss for loss in decode_losses(self.lost) if loss.is_failure]

    def add_loss(self, loss: Loss) -> None:
        losses = decode_losses(self.lost)
        if loss.is_failure:
            losses = [other for other in losses if not (other.is_failure and other.worker == loss.worker)]
        self.lost = orjson.dumps([attrs.astuple(entry) for entry in (*losses, loss)]).decode()

    def remove_failure(self, worker: int) -> None:
        kept = [attrs.astuple(one) for one in decode_losses(self.lost) if not (one.is_failure and one.worker == worker)]
        self.lost = orjson.dumps(kept).decode() if kept else None

    def remove_last_loss(self) -> None:
        entries = orjson.loads(self.lost or "[]")[:-1]
        self.lost = orjson.dumps(entries).decode() if entries else None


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


def encode_requirements(requirements: Requirements) -> str:
    """Encode requirements as canonical JSON, so that equal requirements have equal keys."""
    requires = msgspec.to_builtins(requirements.requires)
    requires.pop("labels", None)
    if requirements.requires.labels:
        requires["labels"] = sorted(set(requirements.requires.labels))
    key: dict[str, Any] = {"kind": requirements.kind, "tier": requirements.tier}
    if requires:
        key["requires"] = requires
    for name in ("owner", "reserved_for", "preferred", "job", "priority", "max_per_worker", "function", "away_s"):
        if (value := getattr(requirements, name)) is not None:
            key[name] = value
    if requirements.passed_over:
        key["passed_over"] = sorted(requirements.passed_over)
    if requirements.resources is not None:
        key["resources"] = msgspec.to_builtins(requirements.resources)
    if requirements.from_quarantine:
        key["careful"] = True
    for name in ("suspect", "parked", "disputed", "pays_vouchers", "prepaid", "confirms_errors"):
        if getattr(requirements, name):
            key[name] = True
    if requirements.declined_by:
        key["declined_by"] = sorted(requirements.declined_by)
    for name in ("pays_below_wei", "collateral_wei"):
        if amount_wei := getattr(requirements, name):
            key[name] = str(amount_wei)
    if not requirements.has_urls:
        key["has_urls"] = False
    return orjson.dumps(key, option=orjson.OPT_SORT_KEYS).decode()


@functools.lru_cache(maxsize=10_000)  # called for every task
def decode_requirements(key: str) -> Requirements:
    values = orjson.loads(key)
    return Requirements(
        tier=values["tier"],
        kind=values["kind"],
        requires=msgspec.convert(values.get("requires", {}), Requires),
        owner=values.get("owner"),
        passed_over=frozenset(values.get("passed_over", ())),
        resources=read_resources(values),
        max_per_worker=values.get("max_per_worker"),
        function=values.get("function"),
        confirms_errors=values.get("confirms_errors", False),
        away_s=values.get("away_s"),
        suspect=values.get("suspect", False),
        from_quarantine=values.get("careful", False),
        parked=values.get("parked", False),
        pays_vouchers=values.get("pays_vouchers", False),
        collateral_wei=int(values.get("collateral_wei", 0)),
        has_urls=values.get("has_urls", True),
        disputed=values.get("disputed", False),
        reserved_for=values.get("reserved_for"),
        preferred=values.get("preferred"),
        prepaid=values.get("prepaid", False),
        job=values.get("job"),
        declined_by=frozenset(values.get("declined_by", ())),
        pays_below_wei=int(values.get("pays_below_wei", 0)),
        priority=values.get("priority"),
    )


# ── task bodies ───────────────────────────────────────────────────────────────────────────────────────────────────


class _Body(msgspec.Struct, frozen=True, omit_defaults=True):
    urls: tuple[str, ...]
    spec: dict[str, Any] = {}
    meta: dict[str, Any] = {}
    trusts_rows: bool = False
    is_isolated: bool = False


_encoder: Final = msgspec.json.Encoder()
_decoder: Final = msgspec.json.Decoder(_Body)


def encode_body(task: PreparedTask) -> str:
    """Encode a task for the ``task_bodies`` table."""
    return _encoder.encode(_Body(task.urls, task.spec, task.meta, task.trusts_rows, task.is_isolated)).decode()


def task_body(row: TaskRow, body: str, *, signed: bool) -> TaskBody:
    """Build the task description sent to a worker. It includes the funding generation if ``signed`` is set."""
    decoded = _decoder.decode(body)
    return TaskBody(
        id=row.id,
        job=row.job_id,
        kind=row.requirements.kind,
        urls=decoded.urls,
        spec=decoded.spec,
        meta=decoded.meta,
        max_run_s=row.max_run_s,
        attempt=row.attempts + 1,
        is_replayed=row.funding_generation > 1,
        generation=row.funding_generation if signed else None,
        voucher_wei=row.reward_wei if row.offers_reward and row.on_channels else None,
        reward_wei=row.reward_wei if row.requirements.rules.uses_process else None,
        trusts_rows=decoded.trusts_rows,
        is_isolated=decoded.is_isolated,
    )
