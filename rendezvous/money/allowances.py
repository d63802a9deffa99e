"""Who may spend how much: requesters' allowances, jobs' budgets, and what is charged for each funding of a task.

The debit is in the transaction that submits or replays, so that nothing is promised above a limit; a refusal says so
before anything is written. What was charged comes back once: when the task's refund is final on the chain, or when its
funding never got there; a reorganisation that takes the refund back takes this back too. An operator's job is charged
to nobody, but keeps to its budget.

Amounts are summed in Python: no SQL integer holds wei. There is one writer, so what is read is what is true.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import attrs
import msgspec

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.admin_ops import AllowanceView, SetAllowance
from swarm.eth.amounts import show_wei
from swarm.model import JobId, Refusal, RefusalCode, TaskId, Wei

if TYPE_CHECKING:
    from rendezvous.ledger.models.ops import Submit
    from rendezvous.ledger.models.rows import TaskRow
    from rendezvous.ledger.state.transaction import Transaction

ALLOWANCE: Final = Sql("SELECT granted_wei, spent_wei FROM allowances WHERE owner = :owner")
PUT_ALLOWANCE: Final = Sql("""
    INSERT INTO allowances (owner, granted_wei, spent_wei) VALUES (:owner, :granted_wei, :spent_wei)
    ON CONFLICT (owner) DO UPDATE SET granted_wei = excluded.granted_wei, spent_wei = excluded.spent_wei
""")
JOB: Final = Sql("SELECT n FROM jobs WHERE id = :id")
BUDGET: Final = Sql("SELECT owner, budget_wei, spent_wei FROM budgets WHERE job = :job")
INSERT_BUDGET: Final = Sql("""
    INSERT INTO budgets (job, owner, budget_wei, spent_wei)
    SELECT n, :owner, :budget_wei, '0' FROM jobs WHERE id = :id ON CONFLICT DO NOTHING
""")
UPDATE_BUDGET: Final = Sql("UPDATE budgets SET spent_wei = :spent_wei WHERE job = :job")
INSERT_CHARGE: Final = Sql("""
    INSERT INTO charges (task, generation, job, amount_wei, at) VALUES (:task, :generation, :job, :amount_wei, :now)
""")
CHARGE: Final = Sql("SELECT job, amount_wei FROM charges WHERE task = :task AND generation = :generation")
RETURN_CHARGE: Final = Sql("""
    UPDATE charges SET returned_at = :at WHERE task = :task AND generation = :generation AND returned_at IS NULL
""")
TAKE_CHARGE: Final = Sql("""
    UPDATE charges SET returned_at = NULL WHERE task = :task AND generation = :generation AND returned_at IS NOT NULL
""")


@attrs.frozen(kw_only=True)
class Payer:
    """What a job may spend.

    Args:
        owner: whose allowance it is charged to; None is nobody's.
        budget_wei: the job's cap; None is none.
        spent_wei: spent or promised of it.
    """

    owner: str | None
    budget_wei: Wei | None = None
    spent_wei: Wei = 0


def set_allowance(tx: Transaction, op: SetAllowance) -> AllowanceView | Refusal:
    """Set or change what a requester may spend; it can't be lowered below what is spent already."""
    view = _allowance(tx, op.owner)
    granted_wei = op.amount_wei + (view.granted_wei if op.relative else 0)
    if granted_wei < 0:
        return Refusal(
            RefusalCode.BAD_REQUEST, f"{op.owner} has an allowance of {show_wei(view.granted_wei)}: no more can go"
        )
    return _keep_allowance(tx, AllowanceView(owner=op.owner, granted_wei=granted_wei, spent_wei=view.spent_wei))


def check(tx: Transaction, job: JobId, total_wei: Wei, opened_by: Submit | None) -> Refusal | None:
    """Refuse rewards that the job's budget or the requester's allowance has no room for.

    Args:
        tx: the transaction.
        job: whose tasks are to have them.
        total_wei: what they come to.
        opened_by: the submission that says what the job may spend, where it never paid.
    """
    payer = next((_payer_of(tx, n) for (n,) in tx.db.rows(JOB, id=job)), None)
    if payer is None and opened_by is not None:
        payer = Payer(owner=opened_by.owner if opened_by.charged else None, budget_wei=opened_by.budget_wei)
    if payer is None:
        return None
    if payer.budget_wei is not None and payer.spent_wei + total_wei > payer.budget_wei:
        left_wei = max(0, payer.budget_wei - payer.spent_wei)
        return Refusal(
            RefusalCode.BUDGET_EXCEEDED,
            f"these rewards come to {show_wei(total_wei)}, and the job's budget has {show_wei(left_wei)} left: "
            "submit fewer tasks, lower the reward, or make another job",
            details={"job": job, "left_wei": str(left_wei), "asked_wei": str(total_wei)},
        )
    if payer.owner is None:
        return None
    view = _allowance(tx, payer.owner)
    if view.spent_wei + total_wei > view.granted_wei:
        left_wei = max(0, view.granted_wei - view.spent_wei)
        return Refusal(
            RefusalCode.ALLOWANCE_EXCEEDED,
            f"these rewards come to {show_wei(total_wei)}, and {payer.owner}'s allowance has {show_wei(left_wei)} "
            "left: submit fewer tasks, lower the reward, or ask the operator for more",
            details={"left_wei": str(left_wei), "asked_wei": str(total_wei)},
        )
    return None


def open_budget(tx: Transaction, op: Submit) -> None:
    """Note what a job may spend, when it first pays or is made with a budget."""
    if op.charged or op.budget_wei is not None:
        budget_wei = None if op.budget_wei is None else str(op.budget_wei)
        tx.db.run(INSERT_BUDGET, id=op.job, owner=op.owner if op.charged else None, budget_wei=budget_wei)


def charge(tx: Transaction, rows: Sequence[TaskRow]) -> None:
    """Charge the rewards of tasks that are to be funded; that there is room was checked."""
    by_job: defaultdict[int, list[TaskRow]] = defaultdict(list)
    for row in rows:
        by_job[row.job].append(row)
    for job, charged in by_job.items():
        if _spend(tx, job, sum(int(row.reward_wei) for row in charged)):
            charges = [
                {
                    "task": row.id,
                    "generation": row.funding_generation,
                    "job": job,
                    "amount_wei": row.reward_wei,
                    "now": tx.now,
                }
                for row in charged
            ]
            tx.db.write(INSERT_CHARGE, charges)


def give_back(tx: Transaction, task: TaskId, generation: int, *, at: float | None) -> None:
    """Give back what was charged for one generation of a task, once.

    Args:
        tx: the transaction.
        task: what was charged for.
        generation: which of its fundings.
        at: ledger seconds; None takes the charge again, since the refund was reorganised away.
    """
    if not tx.db.run(TAKE_CHARGE if at is None else RETURN_CHARGE, task=task, generation=generation, at=at):
        return
    ((job, amount),) = tx.db.rows(CHARGE, task=task, generation=generation)
    _spend(tx, job, int(amount) if at is None else -int(amount))


def _payer_of(tx: Transaction, job: int) -> Payer | None:
    for owner, budget_wei, spent_wei in tx.db.rows(BUDGET, job=job):
        return Payer(owner=owner, budget_wei=None if budget_wei is None else int(budget_wei), spent_wei=int(spent_wei))
    return None


def _spend(tx: Transaction, job: int, amount_wei: Wei) -> bool:
    """Count a job's money as spent, or as back where it is below zero; False where the job is charged to nobody."""
    payer = _payer_of(tx, job)
    if payer is None:
        return False
    tx.db.run(UPDATE_BUDGET, job=job, spent_wei=str(payer.spent_wei + amount_wei))
    if payer.owner is not None:
        view = _allowance(tx, payer.owner)
        _keep_allowance(tx, msgspec.structs.replace(view, spent_wei=view.spent_wei + amount_wei))
    return True


def _allowance(tx: Transaction, owner: str) -> AllowanceView:
    """What a requester may spend; nothing where the operator never said."""
    found = tx.db.rows(ALLOWANCE, owner=owner)
    granted, spent = found[0] if found else ("0", "0")
    return AllowanceView(owner=owner, granted_wei=int(granted), spent_wei=int(spent))


def _keep_allowance(tx: Transaction, view: AllowanceView) -> AllowanceView:
    tx.db.run(PUT_ALLOWANCE, owner=view.owner, granted_wei=str(view.granted_wei), spent_wei=str(view.spent_wei))
    return view
