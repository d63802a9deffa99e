"""The restriction of jobs with credentials to trusted workers. Every submission passes through it."""

from __future__ import annotations

import msgspec

from rendezvous.ledger.models.ops import Submit
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.policy.privacy import check_private_job, has_secrets
from swarm.model import Refusal
from swarm.wire import RequestOptions


def needs_trust(op: Submit) -> bool:
    """Check whether a submission brings credentials that the requester does not entrust to every worker."""
    if op.trust_all_workers:
        return False
    requests = {op.request, *(task.request for task in op.tasks)}
    return any(has_secrets(msgspec.json.decode(options, type=RequestOptions)) for _, options in filter(None, requests))


def check_privacy(tx: Transaction, op: Submit) -> Refusal | None:
    """Reject a submission that would make a job private, unless this swarm can keep it so."""
    store = tx.settings.store_access
    if not op.trusted_only and needs_trust(op):
        return check_private_job(store, needs_worker=not (op.may_wait or tx.rule_cache.trusted))
    if op.trusted_only or (not op.job_named and any(task.requires.trusted for task in op.tasks)):
        return check_private_job(store, needs_worker=False)
    return None
