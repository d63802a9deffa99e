"""Routing of disputed pages and calls to the workers that the operator trusts."""

from __future__ import annotations

from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.rows import WorkerRow
from rendezvous.ledger.policy.eligibility import Requirements
from rendezvous.ledger.policy.quarantine import check_record
from rendezvous.ledger.policy.retry import PASSED_OVER_S
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.other_workers import iter_other_workers
from swarm.model import Refusal, RefusalCode


def check_spot_check_rules(
    tx: Transaction, requirements: Requirements, worker: WorkerRow, *, host: int | None
) -> Refusal | None:
    """Reject a worker that is quarantined from the task's function, or that should not settle its dispute."""
    if worker.ref in tx.rule_cache.list_quarantined_from_function(requirements):
        kind = requirements.kind
        return check_record(tx.rule_cache.records(worker.n)[tx.hosts.named(kind).n], kind, now=tx.now)
    return check_dispute(tx, requirements, worker.ref, host=host) if requirements.disputed else None


def check_dispute(
    tx: Transaction, requirements: Requirements, worker: WorkerRef, *, host: int | None
) -> Refusal | None:
    """Reject an untrusted worker for a disputed task, if a live trusted worker could run it instead."""
    trusted = tx.rule_cache.trusted
    if worker.address in trusted:
        return None
    others = iter_other_workers(tx, requirements, host, tried=requirements.passed_over)
    if not any(ref.address in trusted for ref in others):
        return None
    return Refusal(
        RefusalCode.PASSED_OVER,
        f"two workers reported different results; a trusted worker is preferred for up to {PASSED_OVER_S / 60:.0f} min",
        retry_after_s=PASSED_OVER_S,
    )
