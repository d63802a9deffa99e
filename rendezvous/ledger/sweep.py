"""Time-driven maintenance: waking and expiring tasks, reaping leases and deleting old rows.

A sweep handles a bounded batch of each kind of work and returns the time until the next sweep. The current time comes
from the transaction.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rendezvous.ledger.admin import unpark
from rendezvous.ledger.cluster.timekeeper import confirmed_time
from rendezvous.ledger.db.counters import TERM
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.hooks import LedgerHooks
from rendezvous.ledger.policy.affinity import SESSION_IDLE_S
from rendezvous.ledger.policy.faults import SCOPE_SEPARATOR
from rendezvous.ledger.policy.leases import MAX_SAMPLES, REARM_S, RESTORED_REARM_S
from rendezvous.ledger.policy.spot_checks import WINDOW_S
from rendezvous.ledger.state.job_queues import DAY_S, USAGE_DAYS
from rendezvous.ledger.state.request_options import delete_finished_secrets
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import expire, expire_lease, reconsider_passed_over
from rendezvous.ledger.tasks.renewals import restart_call_leases
from swarm.content.calls import KIND_PREFIX
from swarm.model import Actor, Status, Transition

#: The maximum interval between sweeps.
MAX_SWEEP_INTERVAL_S: Final = 60.0
#: The period after a restore during which workers may still be looking for the root.
RESTORED_S: Final = 3600.0
#: A used challenge must be remembered for longer than its 5-minute lifetime.
CHALLENGE_RETENTION_S: Final = 3600.0
#: The retention period of a worker's block and quarantine record after its last change.
RECORD_RETENTION_S: Final = 86_400.0
#: Caps the version combinations with stored outcomes, because workers can report arbitrary versions.
MAX_VERSIONS: Final = 1_000

EXPIRED_LEASES: Final = Sql("""
    SELECT seq FROM tasks WHERE status = 'active' AND lease_until <= :now ORDER BY lease_until LIMIT 1000
""")
EXPIRED_TASKS: Final = Sql("""
    SELECT seq FROM tasks WHERE status IN ('pending', 'waiting') AND expires_at <= :now ORDER BY expires_at LIMIT 1000
""")
DUE_WAITING: Final = Sql("""
    SELECT seq FROM tasks WHERE status = 'waiting' AND wake_at <= :now ORDER BY wake_at LIMIT 1000
""")
DUE_PASSED_OVER: Final = Sql("""
    SELECT seq FROM tasks WHERE passed_until IS NOT NULL AND passed_until <= :now ORDER BY passed_until LIMIT 1000
""")
NEXT_DUE: Final = Sql("""
    SELECT (SELECT min(wake_at) FROM tasks WHERE status = 'waiting'),
           (SELECT min(lease_until) FROM tasks WHERE status = 'active'),
           (SELECT min(expires_at) FROM tasks WHERE status IN ('pending', 'waiting')),
           (SELECT min(passed_until) FROM tasks WHERE passed_until IS NOT NULL)
""")
REARM: Final = Sql("UPDATE tasks SET lease_until = :until WHERE status = 'active' AND lease_until < :until")

PURGE_IDEMPOTENCY: Final = Sql("DELETE FROM idempotency WHERE at < :before")
PURGE_CHALLENGES: Final = Sql("DELETE FROM challenges WHERE at < :before")
PURGE_INVITES: Final = Sql("DELETE FROM invites WHERE expires_at < :before")
PURGE_RECORDS: Final = Sql("""
    DELETE FROM records WHERE changed_at < :before AND coalesce(quarantined_until, 0) < :now
""")
#: Fault scopes are stored as hosts. The range avoids a scan, and contains ``KIND_PREFIX`` in any collation.
_PURGE_SCOPES: Final = Sql("""
    DELETE FROM hosts WHERE host > 'fn' AND host < 'fo' AND host LIKE :scope
        AND NOT EXISTS (SELECT 1 FROM records WHERE records.host = hosts.n)
        AND NOT EXISTS (SELECT 1 FROM lanes WHERE lanes.host = hosts.n)
""")
_PURGE_CORE_USAGE: Final = Sql("DELETE FROM core_usage WHERE day <= :day")
PURGE_FLAGS: Final = Sql("DELETE FROM egress WHERE until < :before")
PURGE_FIRST_RESULTS: Final = Sql("DELETE FROM first_results WHERE at < :before")
PURGE_FAILED_SPOT_CHECKS: Final = Sql("DELETE FROM refutations WHERE at < :before")
PURGE_COMPARISONS: Final = Sql("DELETE FROM comparisons WHERE at < :before")
PURGE_SESSIONS: Final = Sql("DELETE FROM contexts WHERE kind = 'session' AND used_at < :before")

#: Decays old samples, so that lease durations adapt when a site slows down.
HALVE_DURATIONS: Final = Sql("""
    UPDATE durations SET samples = samples / 2
    WHERE kind IN (SELECT kind FROM durations GROUP BY kind HAVING sum(samples) > :max_samples)
""")

VERSIONS: Final = Sql("SELECT kind, worker, version FROM version_counts")
ADD_TO_VERSION: Final = Sql("""
    INSERT INTO version_counts (kind, worker, version, done, failed) VALUES (:kind, :worker, :version, :done, :failed)
    ON CONFLICT (kind, worker, version) DO UPDATE SET
        done = version_counts.done + excluded.done, failed = version_counts.failed + excluded.failed
""")


def sweep(tx: Transaction, hooks: Sequence[LedgerHooks], *, reaps: bool = True) -> float:
    """Process one batch of the work that is due. Expired leases are reaped only if ``reaps`` is set.

    Returns:
        The seconds until the next sweep, or 0 if more work is already due.
    """
    for row in tx.select(EXPIRED_LEASES, now=tx.now) if reaps else ():
        if row.expires_at <= tx.now:
            expire(tx, row)
        else:
            expire_lease(tx, row)
    tx.write()
    for row in tx.select(EXPIRED_TASKS, now=tx.now):
        expire(tx, row)
    tx.write()
    for row in tx.select(DUE_WAITING, now=tx.now):
        row.wake_at = None
        tx.transition(row, Transition.WAKE, Status.PENDING, Actor.LEDGER)
    tx.write()
    for row in tx.select(DUE_PASSED_OVER, now=tx.now):
        reconsider_passed_over(tx, row)
        tx.hosts.place_now(row)
    has_more = unpark(tx)
    tx.write()
    delete_finished_secrets(tx)  # before the applications add tasks that the job counts don't include yet
    for application in hooks:
        has_more |= application.sweep(tx)
        tx.write()
    confirmed = confirmed_time(tx)
    for statement, retention_s in (
        (PURGE_IDEMPOTENCY, tx.settings.idempotency_keep_s),
        (PURGE_CHALLENGES, CHALLENGE_RETENTION_S),
        (PURGE_INVITES, 0.0),
        (PURGE_RECORDS, RECORD_RETENTION_S),
        (PURGE_FLAGS, 0.0),
        (PURGE_SESSIONS, SESSION_IDLE_S),
        (PURGE_FIRST_RESULTS, WINDOW_S),
        (PURGE_FAILED_SPOT_CHECKS, WINDOW_S),
        (PURGE_COMPARISONS, WINDOW_S),
    ):
        tx.db.write(statement, [{"before": confirmed - retention_s, "now": confirmed}])
    tx.db.write(_PURGE_SCOPES, [{"scope": f"{KIND_PREFIX}%{SCOPE_SEPARATOR}%"}])
    tx.db.write(_PURGE_CORE_USAGE, [{"day": int(confirmed // DAY_S) - USAGE_DAYS}])
    tx.db.write(HALVE_DURATIONS, [{"max_samples": MAX_SAMPLES}])
    tx.fleet.evict_silent(now=tx.now)
    _save_version_counts(tx)
    due: list[float] = [at for at in tx.db.rows(NEXT_DUE)[0] if at is not None]
    if not reaps:
        return MAX_SWEEP_INTERVAL_S
    return 0.0 if has_more else max(0.0, min([at - tx.now for at in due] + [MAX_SWEEP_INTERVAL_S]))


def _save_version_counts(tx: Transaction) -> None:
    """Add the task outcomes since the last sweep to ``version_counts``."""
    tally, tx.fleet.tally = tx.fleet.tally, {}
    if not tally:
        return
    known = set(map(tuple, tx.db.rows(VERSIONS)))
    fresh = sorted(tally.keys() - known)[: max(0, MAX_VERSIONS - len(known))]
    rows = [
        {"kind": kind, "worker": worker, "version": version, "done": done, "failed": failed}
        for (kind, worker, version), (done, failed) in sorted(tally.items())
        if (kind, worker, version) in known or (kind, worker, version) in fresh
    ]
    tx.db.write(ADD_TO_VERSION, rows)


def rearm(tx: Transaction) -> int:
    """Extend leases after a stall, during which workers could not renew them."""
    tx.write()
    restart_call_leases(tx)
    tx.clear_task_cache()
    was_restored = tx.now - tx.counter(TERM) < RESTORED_S
    tx.fleet.resumed_at = tx.now
    tx.fleet.reconnect_by = tx.now + (RESTORED_REARM_S if was_restored else REARM_S)
    return tx.db.run(REARM, until=tx.fleet.reconnect_by)
