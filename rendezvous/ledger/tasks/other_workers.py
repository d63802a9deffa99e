"""The workers that a task may wait for."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.policy.egress import check_egress
from rendezvous.ledger.policy.eligibility import Requirements
from rendezvous.ledger.policy.hours import check_hours
from rendezvous.ledger.policy.versions import check_approved
from rendezvous.ledger.state.live_workers import declines
from rendezvous.ledger.state.transaction import Transaction

#: Workers usually reconnect within this time of their root's start.
RECONNECT_S: Final = 10.0


def awaits_workers(tx: Transaction, row: TaskRow) -> bool:
    """Return whether the root has just restarted during a task's job, and only one of its workers is back."""
    is_recent = max(row.created_at, tx.now - RECONNECT_S) < tx.fleet.resumed_at
    return is_recent and tx.fleet.size == 1 and tx.counter("worker") > 1


def iter_other_workers(
    tx: Transaction,
    requirements: Requirements,
    host: int | None,
    *,
    tried: Iterable[int],
    among: Iterable[WorkerRef] | None = None,
) -> Iterator[WorkerRef]:
    """Yield the live workers that could run a task on a host, now or after their current work.

    Without a host, a worker must accept every host. Those in ``tried``, and those that have declined the task, are left
    out.
    """
    rules = tx.rule_cache.rules
    name = tx.hosts.host(host).host if host is not None and requirements.has_urls else None
    excluded = {tx.worker_by_number(number).ref for number in {*tried, *requirements.declined_by}}
    excluded |= tx.rule_cache.list_excluded(requirements)
    if name is not None:
        excluded |= tx.rule_cache.list_barred_from(name)
    for ref, facts in tx.fleet.iter_eligible(requirements, now=tx.now, among=among):
        if ref in excluded or facts.is_stalled or (requirements.has_urls and declines(facts, name)):
            continue
        flag = tx.rule_cache.flags(facts.prefix).get(host or 0)
        if not (
            check_approved(requirements.kind, facts.versions, rules.approved)
            or check_hours(facts.region, rules.hours, now=tx.now)
            or check_egress(flag, name or "", facts.prefix, now=tx.now)
        ):
            yield ref
