"""The ``recovered_payments`` table: one row for each fetch that earned a reward after the backup."""

from __future__ import annotations

import enum
from typing import Final

import msgspec

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.money.recovery.escrow import Funding
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import Address, Cid, JobId, TaskId

_COLUMNS: Final = """
    task, result, generation, job, owner, payee, reward_wei, on_channels, is_held, fence, confirms, worker, state,
    voucher, delivery
"""
_OF_TASK: Final = Sql(f"""
    SELECT {_COLUMNS} FROM recovered_payments WHERE task = :task ORDER BY is_held, fence DESC, generation DESC
""")  # noqa: S608 -- only constants are interpolated
_PUT: Final = Sql(f"""
    INSERT INTO recovered_payments ({_COLUMNS}, n, at)
    VALUES (:task, :result, :generation, :job, :owner, :payee, :reward_wei, :on_channels, :is_held, :fence, :confirms,
            :worker, :state, :voucher, :delivery, :n, :at)
    ON CONFLICT (task, result) DO UPDATE SET generation = excluded.generation, is_held = excluded.is_held,
        fence = excluded.fence, confirms = excluded.confirms, worker = excluded.worker, state = excluded.state,
        voucher = excluded.voucher, delivery = excluded.delivery
""")  # noqa: S608 -- only constants are interpolated
_DELETE: Final = Sql("DELETE FROM recovered_payments WHERE task = :task AND result = :result AND state <> 'recorded'")
_MISSING: Final = Sql("""
    SELECT task FROM recovered_payments WHERE delivery = 'due' AND job = :job
        AND NOT EXISTS (SELECT 1 FROM tasks WHERE tasks.id = recovered_payments.task)
""")
_LAST_WORKER_OF: Final = Sql("""
    SELECT n FROM workers WHERE coalesce(payout, address) = :payee ORDER BY coalesce(seen_at, 0) DESC LIMIT 1
""")


class State(enum.StrEnum):
    """The progress of a recovered payment."""

    #: Not examined yet.
    NEW = "new"
    #: No other fetch is known to have confirmed the result, so nothing is owed.
    HELD = "held"
    #: It exceeds a limit, and waits for the operator.
    OWED = "owed"
    #: The operator has agreed to exceed the limit.
    APPROVED = "approved"
    #: The ledger has its voucher or intent, and has charged it.
    RECORDED = "recorded"


class Delivery(enum.StrEnum):
    """The fate of a result that has been paid for."""

    #: The task is, or will be, reserved for the worker to deliver it.
    DUE = "due"
    #: The operator has agreed to pay for another fetch, once a crawl finds the task again.
    WAIVED = "waived"


class Payment(msgspec.Struct, gc=False):
    """A row. The first fields are those of an ``Iou``.

    Args:
        owner: The requester whose allowance is charged if the job is unknown. Empty if there is none.
        worker: The number of the worker that has the result, or 0 if it has never enrolled in this ledger.
        voucher: The number of the adopted voucher that includes the reward.
        delivery: A ``Delivery``, or None if the result is not needed.
    """

    task: TaskId
    result: Cid
    generation: int
    job: str
    owner: str
    payee: Address
    reward_wei: str
    on_channels: int
    is_held: int = 0
    fence: int = 0
    confirms: str = ""
    worker: int = 0
    state: str = State.NEW.value
    voucher: int | None = None
    delivery: str | None = None

    @property
    def funding(self) -> Funding:
        return Funding(self.task, self.generation)

    @property
    def is_recorded(self) -> bool:
        return self.state == State.RECORDED


def list_payments(tx: Transaction, task: TaskId) -> list[Payment]:
    """Return a task's payments, starting with that for the fetch that completed it."""
    return [Payment(*row) for row in tx.db.rows(_OF_TASK, task=task)]


def list_missing(tx: Transaction, job: JobId) -> set[TaskId]:
    """Return a job's paid tasks that the ledger does not have."""
    return {task for (task,) in tx.db.rows(_MISSING, job=job)}


def load_payment(tx: Transaction, task: TaskId, result: Cid) -> Payment | None:
    return next((payment for payment in list_payments(tx, task) if payment.result == result), None)


def build_payment(tx: Transaction, funding: Funding, *, payee: Address, result: Cid, reward_wei: str) -> Payment:
    """Describe a payment for which there is no IOU. Its payee's most recent worker is assumed to have the result."""
    row = tx.tasks_by_id([funding.task]).get(funding.task)
    worker = next((n for (n,) in tx.db.rows(_LAST_WORKER_OF, payee=payee)), 0)
    job = "" if row is None else row.job_id
    return Payment(funding.task, result, funding.generation, job, "", payee, reward_wei, on_channels=0, worker=worker)


def save_payment(tx: Transaction, payment: Payment) -> None:
    flags = {"on_channels": int(payment.on_channels), "is_held": int(payment.is_held)}
    tx.db.run(_PUT, n=tx.next("recovered_payment"), at=tx.now, **msgspec.structs.asdict(payment) | flags)


def discard_payment(tx: Transaction, task: TaskId, result: Cid) -> None:
    """Delete a payment that has not been recorded, because the ledger pays its result in the usual way."""
    tx.db.run(_DELETE, task=task, result=result)
