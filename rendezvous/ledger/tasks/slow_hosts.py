"""Detection of slow hosts from workers' polls. ``policy.slow_hosts`` has the rule.

Each root observes the workers that poll it. A slow host is marked in its row, with an expiry time, so that all roots
and ``swarm why`` agree. This module runs no queries until some host is slow.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.rows import TaskRow, decode_requirements
from rendezvous.ledger.policy.eligibility import Requirements
from rendezvous.ledger.policy.slow_hosts import SLOW_FOR_S, SLOW_S, SOON_S, is_slow, next_share
from rendezvous.ledger.state.rules import SLOW
from rendezvous.ledger.state.transaction import Transaction
from swarm.wire.tasks import NO_HOST

#: The maximum number of hosts whose moving average is tracked.
MAX_TRACKED_HOSTS: Final = 10_000
#: The cache lifetime of ``other_work``, which every potential grant for a slow host calls.
OTHER_WORK_TTL_S: Final = 1.0

SET_SLOW: Final = Sql("UPDATE hosts SET slow_until = :until WHERE n = :host")
CLEAR_EXPIRED: Final = Sql("UPDATE hosts SET slow_until = NULL WHERE slow_until < :now")
#: The requirements that have work, now or soon, on a host that is not slow. A ledger can have very many queues, so the
#: scan for each set of requirements stops at the first match.
OTHER_WORK: Final = Sql("""
    WITH RECURSIVE ready (demand) AS (
        SELECT min(demand) FROM lanes WHERE head_seq IS NOT NULL AND opens_at IS NULL
        UNION ALL
        SELECT (SELECT min(demand) FROM lanes WHERE head_seq IS NOT NULL AND opens_at IS NULL AND demand > ready.demand)
        FROM ready WHERE demand IS NOT NULL
    )
    SELECT n, key FROM demands WHERE n IN (
        SELECT demand FROM ready WHERE (
            SELECT lanes.n FROM lanes JOIN hosts ON hosts.n = lanes.host
            WHERE lanes.demand = ready.demand AND head_seq IS NOT NULL AND opens_at IS NULL
            AND (slow_until IS NULL OR slow_until <= :now) LIMIT 1
        ) IS NOT NULL
        UNION
        SELECT demand FROM lanes JOIN hosts ON hosts.n = lanes.host
        WHERE opens_at < :soon AND head_seq IS NOT NULL AND (slow_until IS NULL OR slow_until <= :now)
    )
""")


def record_slow_leases(tx: Transaction, worker: WorkerRef, leases: Iterable[TaskRow]) -> None:
    """Count each of a worker's long-running leases once as a slow task, and mark hosts that have become slow."""
    cutoff = tx.now - SLOW_S
    old = [row for row in leases if row.host_name != NO_HOST and row.granted_at is not None and row.granted_at < cutoff]
    tracked = tx.fleet.old_leases
    if not old:
        tracked.pop(worker, None)
        return
    counted = tracked.get(worker, frozenset())
    tracked[worker] = frozenset(row.fence for row in old)
    for row in old:
        if row.fence not in counted:
            _update_average(tx, row.host, slow=True)
    for host in {row.host for row in old}:
        if is_slow(tx.fleet.slow_shares.get(host, 0.0)):
            _mark_slow(tx, host)


def record_duration(tx: Transaction, row: TaskRow, held_s: float) -> None:
    """Count a task that finished quickly, and unmark its host if that is no longer slow."""
    shares = tx.fleet.slow_shares
    if not shares or held_s > SLOW_S:
        return
    host = row.host
    was_slow = is_slow(shares.get(host, 0.0))
    _update_average(tx, host, slow=False)
    if was_slow and not is_slow(shares.get(host, 0.0)) and host in tx.rule_cache.slow:
        _set_slow_until(tx, host, None)


def _update_average(tx: Transaction, host: int, *, slow: bool) -> None:
    shares = tx.fleet.slow_shares
    if host not in shares:
        if not slow:
            return
        if len(shares) >= MAX_TRACKED_HOSTS:  # evict the oldest entry, which is the most likely to be stale
            del shares[next(iter(shares))]
    share = next_share(shares.get(host, 0.0), slow=slow)
    if share:
        shares[host] = share
    else:
        del shares[host]


def _mark_slow(tx: Transaction, host: int) -> None:
    """Mark a host as slow, unless its current mark is still far from expiring."""
    if tx.rule_cache.slow.get(host, 0.0) > tx.now + SLOW_FOR_S / 2:
        return
    tx.next(SLOW)
    _set_slow_until(tx, host, tx.now + SLOW_FOR_S)
    tx.db.write(CLEAR_EXPIRED, [{"now": tx.now}])


def _set_slow_until(tx: Transaction, host: int, until: float | None) -> None:
    tx.db.write(SET_SLOW, [{"until": until, "host": host}])
    tx.rule_cache.__dict__.pop("slow", None)
    tx.fleet.other_work = None


def other_work(tx: Transaction) -> Sequence[tuple[int, Requirements]]:
    """Return the requirements that have work, now or soon, on a host that is not slow."""
    cached = tx.fleet.other_work
    if cached is None or not cached[0] <= tx.now <= cached[0] + OTHER_WORK_TTL_S:
        rows = tx.db.rows(OTHER_WORK, now=tx.now, soon=tx.now + SOON_S)
        candidates = [(number, decode_requirements(key)) for number, key in rows]
        cached = tx.fleet.other_work = (tx.now, [item for item in candidates if not item[1].parked])
    return cached[1]
