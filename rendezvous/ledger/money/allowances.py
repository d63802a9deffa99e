"""Spending limits: requester allowances, job budgets, and the charge for each task funding.

A reward is checked before anything is written, and charged in the transaction that submits or replays the task, so
commitments never exceed a limit. A charge is returned once, when the refund is final or the funding is abandoned. A
reorg that undoes the refund reinstates the charge. An operator's jobs have no allowance, but their budgets still apply.
Which limits apply depends only on the job and its owner, not on how a task reaches the ledger.

Amounts are summed in Python because wei overflow SQL integers. This is safe because the ledger has a single writer.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import attrs
import msgspec

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.admin_ops import AllowanceView, SetAllowance
from swarm.eth.amounts import show_wei
from swarm.model import JobId, Refusal, RefusalCode, Role, TaskId, Wei
from swarm.protocol.refetches import estimate_refetches

if TYPE_CHECKING:
    from rendezvous.ledger.models.ops import Submit
    from rendezvous.ledger.models.rows import TaskRow
    from rendezvous.ledger.state.transaction import Transaction

#: Stands for a job that was submitted after the backup. Job numbers start at 1.
_UNKNOWN_JOB: Final = 0
#: A rejection names the jobs with the largest reservations.
MAX_NAMED_JOBS: Final = 3

ALLOWANCE: Final = Sql("SELECT granted_wei, spent_wei, gas_wei FROM allowances WHERE owner = :owner")
_SET_GAS: Final = Sql("UPDATE allowances SET gas_wei = :gas_wei WHERE owner = :owner")
PUT_ALLOWANCE: Final = Sql("""
    INSERT INTO allowances (owner, granted_wei, spent_wei) VALUES (:owner, :granted_wei, :spent_wei)
    ON CONFLICT (owner) DO UPDATE SET granted_wei = excluded.granted_wei, spent_wei = excluded.spent_wei
""")
JOB: Final = Sql("SELECT n, acceptance FROM jobs WHERE id = :id")
LIVE_TASKS: Final = Sql("""
    SELECT coalesce(sum(tasks), 0) FROM job_counts WHERE job = :job AND status IN ('waiting', 'pending', 'active')
""")
_CRAWL: Final = Sql("SELECT job FROM crawls WHERE job = :job")
_RESERVED: Final = Sql("""
    SELECT jobs.id, tasks.reward_wei, count(*) FROM budgets CROSS JOIN jobs CROSS JOIN tasks
    WHERE budgets.owner = :owner AND jobs.n = budgets.job AND tasks.job = budgets.job AND tasks.reward_wei <> '0'
        AND tasks.status IN ('waiting', 'pending', 'active') AND EXISTS (
            SELECT 1 FROM job_counts AS counts
            WHERE counts.job = budgets.job AND counts.status IN ('waiting', 'pending', 'active') AND counts.tasks > 0)
    GROUP BY jobs.id, tasks.reward_wei ORDER BY jobs.id
""")
BUDGET: Final = Sql("SELECT owner, budget_wei, spent_wei, extra_wei FROM budgets WHERE job = :job")
_OWNER: Final = Sql("SELECT owner FROM jobs WHERE n = :job")
#: A valid key outranks a revoked one, and then a requester's key outranks an operator's.
_ROLE: Final = Sql("""
    SELECT role FROM api_keys WHERE owner = :owner AND role IN ('requester', 'operator')
    ORDER BY revoked_at IS NOT NULL, role DESC LIMIT 1
""")
_SET_PAYER: Final = Sql("""
    INSERT INTO budgets (job, owner, spent_wei) VALUES (:job, :owner, '0')
    ON CONFLICT (job) DO UPDATE SET owner = excluded.owner
""")
_EXTEND_BUDGET: Final = Sql("UPDATE budgets SET extra_wei = :extra_wei WHERE job = :job")
INSERT_BUDGET: Final = Sql("""
    INSERT INTO budgets (job, owner, budget_wei, spent_wei)
    SELECT n, :owner, :budget_wei, '0' FROM jobs WHERE id = :id ON CONFLICT DO NOTHING
""")
UPDATE_BUDGET: Final = Sql("UPDATE budgets SET spent_wei = :spent_wei WHERE job = :job")
INSERT_CHARGE: Final = Sql("""
    INSERT INTO charges (task, generation, job, amount_wei, at) VALUES (:task, :generation, :job, :amount_wei, :now)
""")
_IS_CHARGED: Final = Sql("SELECT job, returned_at IS NULL FROM charges WHERE task = :task AND generation = :generation")
CHARGE: Final = Sql("SELECT job, amount_wei FROM charges WHERE task = :task AND generation = :generation")
RETURN_CHARGE: Final = Sql("""
    UPDATE charges SET returned_at = :at WHERE task = :task AND generation = :generation AND returned_at IS NULL
""")
TAKE_CHARGE: Final = Sql("""
    UPDATE charges SET returned_at = NULL WHERE task = :task AND generation = :generation AND returned_at IS NOT NULL
""")


@attrs.frozen(kw_only=True)
class Payer:
    """A job's spending limits.

    Args:
        owner: The requester whose allowance is charged, if any.
        budget_wei: The job's budget, or None for no limit.
        spent_wei: The amount spent or committed.
    """

    owner: str | None
    budget_wei: Wei | None = None
    spent_wei: Wei = 0


def set_allowance(tx: Transaction, op: SetAllowance) -> AllowanceView | Refusal:
    """Set or adjust a requester's allowance. It cannot become negative."""
    view = load_allowance(tx, op.owner)
    granted_wei = op.amount_wei + (view.granted_wei if op.relative else 0)
    if granted_wei < 0:
        return Refusal(
            RefusalCode.BAD_REQUEST, f"cannot reduce {op.owner}'s allowance of {show_wei(view.granted_wei)} below zero"
        )
    _save_allowance(tx, msgspec.structs.replace(view, granted_wei=granted_wei))
    if op.gas_wei is not None:
        tx.db.run(_SET_GAS, owner=op.owner, gas_wei=str(op.gas_wei))
    return load_allowance(tx, op.owner)


def check(tx: Transaction, job: JobId, total_wei: Wei, opened_by: Submit | None) -> Refusal | None:
    """Reject rewards totalling ``total_wei`` if they exceed the job's budget or the requester's allowance.

    ``opened_by`` is the submission that supplies the limits if the job has no budget row yet. In a job with spot
    checks, a submission must also leave enough for the expected verification fetches.
    """
    number, acceptance = next(iter(tx.db.rows(JOB, id=job)), (None, opened_by and opened_by.acceptance))
    payer = None if number is None else _payer_of(tx, number)
    if payer is None and opened_by is not None:
        payer = Payer(owner=_find_requester(tx, opened_by.owner), budget_wei=opened_by.budget_wei)
    if payer is None:
        return None
    reserve_wei = 0
    if acceptance == "spot-check" and opened_by is not None and total_wei:
        reward_wei = max(task.reward_wei for task in opened_by.tasks)
        live = 0 if number is None else count_live_tasks(tx, number)
        reserve_wei = reward_wei * estimate_refetches(live + total_wei // reward_wei)
    asked_wei = total_wei + reserve_wei
    if payer.budget_wei is not None and payer.spent_wei + asked_wei > payer.budget_wei:
        left_wei = max(0, payer.budget_wei - payer.spent_wei)
        return Refusal(
            RefusalCode.BUDGET_EXCEEDED,
            f"{_describe_cost(total_wei, reserve_wei)}, but the job's budget has {show_wei(left_wei)} left: "
            "submit fewer tasks, lower the reward, or create another job",
            details={"job": job, "left_wei": str(left_wei), "asked_wei": str(asked_wei)},
        )
    if payer.owner is None:
        return None
    view = load_allowance(tx, payer.owner)
    if view.spent_wei + asked_wei > view.granted_wei:
        left_wei = max(0, view.granted_wei - view.spent_wei)
        reserved = _describe_reserved(tx, payer.owner, number, opened_by)
        return Refusal(
            RefusalCode.ALLOWANCE_EXCEEDED,
            f"{_describe_cost(total_wei, reserve_wei)}, but {payer.owner}'s allowance has {show_wei(left_wei)} "
            f"left: submit fewer tasks, lower the reward, or ask the operator for more{reserved}",
            details={"left_wei": str(left_wei), "asked_wei": str(asked_wei)},
        )
    return None


def _describe_cost(total_wei: Wei, reserve_wei: Wei) -> str:
    reserve = f" and spot checks may need another {show_wei(reserve_wei)}" if reserve_wei else ""
    return f"the rewards total {show_wei(total_wei)}{reserve}"


def _describe_reserved(tx: Transaction, owner: str, number: int | None, submission: Submit | None) -> str:
    """Name the rewards of a requester's unfinished tasks, which a caller that was killed leaves behind."""
    if submission is None or (number is not None and tx.db.rows(_CRAWL, job=number)):
        return ""  # spot checks and a crawl's links are rejected too often for this query
    by_job: Counter[JobId] = Counter()
    for job, reward_wei, tasks in tx.db.rows(_RESERVED, owner=owner):
        by_job[job] += int(reward_wei) * tasks
    if not by_job:
        return ""
    jobs = [f"job {job} ({show_wei(amount_wei)})" for job, amount_wei in by_job.most_common(MAX_NAMED_JOBS)]
    if len(by_job) > MAX_NAMED_JOBS:
        jobs.append(f"{len(by_job) - MAX_NAMED_JOBS} more")
    return (
        f"; {show_wei(by_job.total())} is reserved for the unfinished tasks of {', '.join(jobs)}; "
        "to free it, run: swarm cancel JOB"
    )


def count_live_tasks(tx: Transaction, job: int) -> int:
    """Return the number of a job's unfinished tasks."""
    ((live,),) = tx.db.rows(LIVE_TASKS, job=job)
    return int(live) + tx.unfinished_delta(job)


def open_budget(tx: Transaction, op: Submit) -> None:
    """Record the budget of a new job."""
    if op.budget_wei is not None:
        tx.db.run(INSERT_BUDGET, id=op.job, owner=_find_requester(tx, op.owner), budget_wei=str(op.budget_wei))


def charge(tx: Transaction, rows: Sequence[TaskRow]) -> None:
    """Charge the rewards of tasks that are about to be funded. The caller has checked the limits."""
    by_job: defaultdict[int, list[TaskRow]] = defaultdict(list)
    for row in rows:
        by_job[row.job].append(row)
    for job, job_rows in by_job.items():
        if _spend(tx, job, sum(int(row.reward_wei) for row in job_rows)):
            charges = [
                {
                    "task": row.id,
                    "generation": row.funding_generation,
                    "job": job,
                    "amount_wei": row.reward_wei,
                    "now": tx.now,
                }
                for row in job_rows
            ]
            tx.db.write(INSERT_CHARGE, charges)


def return_charge(tx: Transaction, task: TaskId, generation: int, *, at: float | None) -> None:
    """Return the charge for one funding generation of a task. This is idempotent.

    ``at`` is the ledger time of the refund. Pass None to reinstate the charge, for example after a reorg.
    """
    if not tx.db.run(TAKE_CHARGE if at is None else RETURN_CHARGE, task=task, generation=generation, at=at):
        return
    ((job, amount),) = tx.db.rows(CHARGE, task=task, generation=generation)
    _spend(tx, job, int(amount) if at is None else -int(amount))


def find_excess(tx: Transaction, task: TaskId, generation: int, *, job: JobId, owner: str, amount_wei: Wei) -> Wei:
    """Return the part of a charge that ``force_charge`` would add beyond the budget or the allowance."""
    if any(is_charged for _, is_charged in tx.db.rows(_IS_CHARGED, task=task, generation=generation)):
        return 0
    payer = next((_payer_of(tx, number) for number, _ in tx.db.rows(JOB, id=job)), Payer(owner=owner or None))
    left_wei = [amount_wei]
    if payer is not None and payer.budget_wei is not None:
        left_wei.append(payer.budget_wei - payer.spent_wei)
    if payer is not None and payer.owner is not None:
        view = load_allowance(tx, payer.owner)
        left_wei.append(view.granted_wei - view.spent_wei)
    return amount_wei - max(0, min(left_wei))


def force_charge(tx: Transaction, task: TaskId, generation: int, *, job: JobId, owner: str, amount_wei: Wei) -> None:
    """Charge a funding generation regardless of limits. This is idempotent.

    If the ledger does not have the job, only the allowance of ``owner`` is charged, and never returned.
    """
    if tx.db.rows(_IS_CHARGED, task=task, generation=generation):
        return_charge(tx, task, generation, at=None)
        return
    number = next((number for number, _ in tx.db.rows(JOB, id=job)), _UNKNOWN_JOB)
    if number == _UNKNOWN_JOB and owner:
        _spend_allowance(tx, owner, amount_wei)
    elif not _spend(tx, number, amount_wei):
        return
    tx.db.run(INSERT_CHARGE, task=task, generation=generation, job=number, amount_wei=str(amount_wei), now=tx.now)


def extend_budget(tx: Transaction, job: JobId, amount_wei: Wei) -> None:
    """Let a job spend an amount beyond its budget."""
    for number, _ in tx.db.rows(JOB, id=job):
        for *_, extra_wei in tx.db.rows(BUDGET, job=number):
            tx.db.run(_EXTEND_BUDGET, job=number, extra_wei=str(int(extra_wei or 0) + amount_wei))


def _find_requester(tx: Transaction, owner: str) -> str | None:
    """Return the owner if an allowance limits them. An owner without a key is limited once they have an allowance."""
    for (role,) in tx.db.rows(_ROLE, owner=owner):
        return owner if role == Role.REQUESTER else None
    return owner if tx.db.rows(ALLOWANCE, owner=owner) else None


def _payer_of(tx: Transaction, job: int) -> Payer | None:
    """Return a job's limits, if any. What the job spent before its owner became a requester is charged now."""
    payer = _load_payer(tx, job)
    if payer is not None and payer.owner is not None:
        return payer
    requester = next((_find_requester(tx, owner) for (owner,) in tx.db.rows(_OWNER, job=job)), None)
    if requester is None:
        return payer
    tx.db.run(_SET_PAYER, job=job, owner=requester)
    if payer is not None:
        _spend_allowance(tx, requester, payer.spent_wei)
    return _load_payer(tx, job)


def _load_payer(tx: Transaction, job: int) -> Payer | None:
    for owner, budget_wei, spent_wei, extra_wei in tx.db.rows(BUDGET, job=job):
        limit_wei = None if budget_wei is None else int(budget_wei) + int(extra_wei or 0)
        return Payer(owner=owner, budget_wei=limit_wei, spent_wei=int(spent_wei))
    return None


def _spend(tx: Transaction, job: int, amount_wei: Wei) -> bool:
    """Add a positive or negative amount to a job's spending. Return False if the job has no limits."""
    payer = _payer_of(tx, job)
    if payer is None:
        return False
    tx.db.run(UPDATE_BUDGET, job=job, spent_wei=str(payer.spent_wei + amount_wei))
    if payer.owner is not None:
        _spend_allowance(tx, payer.owner, amount_wei)
    return True


def _spend_allowance(tx: Transaction, owner: str, amount_wei: Wei) -> None:
    view = load_allowance(tx, owner)
    _save_allowance(tx, msgspec.structs.replace(view, spent_wei=view.spent_wei + amount_wei))


def load_allowance(tx: Transaction, owner: str) -> AllowanceView:
    """Return a requester's allowance, which is zero by default."""
    rows = tx.db.rows(ALLOWANCE, owner=owner)
    return allowance_of(owner, *rows[0]) if rows else AllowanceView(owner=owner, granted_wei=0, spent_wei=0)


def allowance_of(owner: str, granted_wei: str, spent_wei: str, gas_wei: str | None) -> AllowanceView:
    """Convert a row of ``allowances``."""
    view = AllowanceView(owner=owner, granted_wei=int(granted_wei), spent_wei=int(spent_wei))
    return view if gas_wei is None else msgspec.structs.replace(view, gas_wei=int(gas_wei))


def _save_allowance(tx: Transaction, view: AllowanceView) -> None:
    tx.db.run(PUT_ALLOWANCE, owner=view.owner, granted_wei=str(view.granted_wei), spent_wei=str(view.spent_wei))
