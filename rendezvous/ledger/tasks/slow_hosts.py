"""Which hosts keep their tasks for long, as the turns of workers show it (the rule is ``policy.slow_hosts``).

Each root learns from the workers that call at its own door. That a host is slow is written to its row, so that all
roots and ``why`` go by it; it ends by itself. A ledger in which no host was ever slow reads and writes nothing here.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.rows import TaskRow, demand_of
from rendezvous.ledger.state.rules import SLOW
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.policy.eligibility import Demand
from rendezvous.policy.slow_hosts import SLOW_FOR_S, SLOW_S, SOON_S, is_slow, next_share

__all__ = ["look_at_leases", "note_end", "other_work"]

#: So many hosts' shares are remembered at most.
HOSTS_MOST: Final = 10_000
#: What other work there is, is cached for so long, seconds: each grant that a slow host might get asks for it.
OTHER_WORK_TTL_S: Final = 1.0

SET_SLOW: Final = Sql("UPDATE hosts SET slow_until = :until WHERE n = :host")
FORGET_SLOW: Final = Sql("UPDATE hosts SET slow_until = NULL WHERE slow_until < :now")
#: The demands with work of hosts that aren't slow, now or soon. Ledgers keep every lane, so of each demand no more are
#: read than those of slow hosts that come first.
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


def look_at_leases(tx: Transaction, worker: WorkerRef, leases: Iterable[TaskRow]) -> None:
    """Note which of the leases that a worker has are old, each once; and that their hosts are slow, if they are."""
    before = tx.now - SLOW_S
    old = [row for row in leases if row.granted_at is not None and row.granted_at < before]
    known = tx.fleet.old_leases
    if not old:
        known.pop(worker, None)
        return
    seen = known.get(worker, frozenset())
    known[worker] = frozenset(row.fence for row in old)
    for row in old:
        if row.fence not in seen:
            _count(tx, row.host, slow=True)
    for host in {row.host for row in old}:
        if is_slow(tx.fleet.slow_shares.get(host, 0.0)):
            _mark(tx, host)


def note_end(tx: Transaction, row: TaskRow, held_s: float) -> None:
    """Note that a task came back before it was old; a host that answers again isn't slow any more."""
    shares = tx.fleet.slow_shares
    if not shares or held_s > SLOW_S:
        return
    host = row.host
    was_slow = is_slow(shares.get(host, 0.0))
    _count(tx, host, slow=False)
    if was_slow and not is_slow(shares.get(host, 0.0)) and host in tx.book.slow:
        _write(tx, host, None)


def _count(tx: Transaction, host: int, *, slow: bool) -> None:
    shares = tx.fleet.slow_shares
    if host not in shares:
        if not slow:
            return
        if len(shares) >= HOSTS_MOST:  # the first of them may not have been heard of since
            del shares[next(iter(shares))]
    share = next_share(shares.get(host, 0.0), slow=slow)
    if share:
        shares[host] = share
    else:
        del shares[host]


def _mark(tx: Transaction, host: int) -> None:
    """Write that a host is slow, unless that will hold for a while anyway."""
    if tx.book.slow.get(host, 0.0) > tx.now + SLOW_FOR_S / 2:
        return
    tx.next(SLOW)
    _write(tx, host, tx.now + SLOW_FOR_S)
    tx.db.write(FORGET_SLOW, [{"now": tx.now}])


def _write(tx: Transaction, host: int, until: float | None) -> None:
    tx.db.write(SET_SLOW, [{"until": until, "host": host}])
    tx.book.__dict__.pop("slow", None)
    tx.fleet.other_work = None


def other_work(tx: Transaction) -> Sequence[tuple[int, Demand]]:
    """The demands that have work of hosts that aren't slow, now or soon."""
    known = tx.fleet.other_work
    if known is None or not known[0] <= tx.now <= known[0] + OTHER_WORK_TTL_S:
        found = tx.db.rows(OTHER_WORK, now=tx.now, soon=tx.now + SOON_S)
        demands = [(number, demand_of(key)) for number, key in found]
        known = tx.fleet.other_work = (tx.now, [each for each in demands if not each[1].parked])
    return known[1]
