"""The return of a dead letter to its queue."""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import set_report
from rendezvous.ledger.tasks.spot_checks import discard_held_results
from rendezvous.ledger.tasks.submit import holders_of, take_key
from swarm.model import REPLACED, Actor, Refusal, RefusalCode, Status, Transition

DEDUPE_KEY: Final = Sql("SELECT dedupe FROM task_bodies WHERE seq = :seq")


def replay_task(tx: Transaction, row: TaskRow, by: Actor, *, who: str | None = None) -> Refusal | None:
    """Requeue a dead letter with fresh attempts and a new funding generation, if the job's limits allow that."""
    if row.reason == REPLACED:
        message = "the task can't be replayed: its pool has sent the call again"
        return Refusal(RefusalCode.WRONG_STATUS, message, details={"status": row.status.value})
    tx.write()  # its failure, which may be in this transaction, refunds the previous generation
    refusal = tx.rule_cache.check_code_sender(row.requirements.kind, row.owner) or _reclaim_dedupe_key(tx, row)
    if refusal is None and row.reward_wei != "0":
        refusal = tx.money.check(row.job_id, int(row.reward_wei))
    if refusal is not None:
        return refusal
    lifetime_s = row.expires_at - row.created_at
    row.expires_at = max(row.expires_at, tx.now + lifetime_s)
    row.attempts, row.funding_generation = 0, row.funding_generation + 1
    row.lost = row.reason = row.detail = row.lease_until = row.wake_at = row.finished_at = None
    tx.hosts.place(row, passed_over=frozenset(), suspect=False, from_quarantine=False, parked=False, disputed=False)
    tx.hosts.place(row, collateral_wei=0)
    tx.hosts.place(row, reserved_for=None, prepaid=False)
    discard_held_results(tx, row)
    set_report(tx, row, None)
    tx.transition(row, Transition.REPLAY, Status.PENDING, by, who=who)
    return None


def _reclaim_dedupe_key(tx: Transaction, row: TaskRow) -> Refusal | None:
    """Reclaim a dead letter's dedupe key, unless another task has taken it."""
    ((digest,),) = tx.db.rows(DEDUPE_KEY, seq=row.seq)
    seq, task = holders_of(tx, [digest]).get(digest, (row.seq, row.id))
    if seq != row.seq:
        return Refusal(
            RefusalCode.WRONG_STATUS,
            f"the task can't be replayed: task {task} has its dedupe key",
            details={"status": row.status.value, "task": task},
        )
    take_key(tx, digest, row.seq)
    return None
