"""The restriction of jobs with credentials to trusted workers. Every submission passes through it."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from rendezvous.ledger.models.ops import Submit
from rendezvous.ledger.policy.privacy import StoreAccess, check_private_job
from swarm.content.credentials import find_credential
from swarm.model import Refusal
from swarm.wire import RequestOptions


def needs_trust(op: Submit) -> bool:
    """Check whether a submission brings credentials that the requester does not entrust to every worker."""
    return name_credential(op) is not None


def check_privacy(op: Submit, store: StoreAccess, *, has_trusted_worker: Callable[[], bool]) -> Refusal | None:
    """Reject a submission that would make a job private, unless this swarm can keep it so."""
    if not op.trusted_only and (credential := name_credential(op)):
        is_served = op.may_wait or has_trusted_worker()
        return check_private_job(store, unserved_credential=None if is_served else credential)
    if op.trusted_only or (not op.job_named and any(task.requires.trusted for task in op.tasks)):
        return check_private_job(store)
    return None


def name_credential(op: Submit) -> str | None:
    """Describe a credential that needs a trusted worker, without its value."""
    if op.trust_all_workers:
        return None
    requests = dict.fromkeys((op.request, *(task.request for task in op.tasks)))
    for _, options in filter(None, requests):
        if credential := find_credential(msgspec.json.decode(options, type=RequestOptions)):
            return credential
    return next((f"a URL's {task.url_key} parameter" for task in op.tasks if task.url_key), None)
