"""What time does to tasks: they wake, leases run out, tasks expire, passed-over workers are asked again.

A sweep handles a bounded batch of each and says when the next one is due; nothing here looks at a clock itself.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.admin import unpark
from rendezvous.ledger.db.tables import TERM
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.jobs.crawl import look_back
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import expire, lose, reconsider_passed_over
from rendezvous.ledger.tasks.request_options import forget_requests
from rendezvous.policy.affinity import SESSION_KEPT_S
from rendezvous.policy.leases import REARM_S, RESTORED_REARM_S, SAMPLES_KEPT
from rendezvous.policy.spot_checks import WINDOW_S
from swarm.model import Actor, Move, Status

__all__ = ["rearm", "sweep"]

#: A sweep comes at least so often, whatever is due, seconds.
LONGEST_PAUSE_S: Final = 60.0
#: So long after a restore workers may still look for the root, seconds.
RESTORED_S: Final = 3600.0
#: Challenges live for 5 min (DESIGN §4); a used one is remembered for longer than that.
CHALLENGE_KEEP_S: Final = 3600.0
#: What was held against a worker is remembered for so long after it ended, seconds.
RECORD_KEEP_S: Final = 86_400.0
#: Of so many combinations of versions outcomes are kept: they are what workers say of themselves, and may be anything.
VERSIONS_MOST: Final = 1_000

RIPE_LEASES: Final = Sql("""
    SELECT seq FROM tasks WHERE status = 'active' AND lease_until <= :now ORDER BY lease_until LIMIT 1000
""")
RIPE_EXPIRING: Final = Sql("""
    SELECT seq FROM tasks WHERE status IN ('pending', 'waiting') AND expires_at <= :now ORDER BY expires_at LIMIT 1000
""")
RIPE_WAITING: Final = Sql("""
    SELECT seq FROM tasks WHERE status = 'waiting' AND wake_at <= :now ORDER BY wake_at LIMIT 1000
""")
RIPE_PASSED_OVER: Final = Sql("""
    SELECT seq FROM tasks WHERE passed_until IS NOT NULL AND passed_until <= :now ORDER BY passed_until LIMIT 1000
""")
NEXT_DUE: Final = Sql("""
    SELECT (SELECT min(wake_at) FROM tasks WHERE status = 'waiting'),
           (SELECT min(lease_until) FROM tasks WHERE status = 'active'),
           (SELECT min(expires_at) FROM tasks WHERE status IN ('pending', 'waiting')),
           (SELECT min(passed_until) FROM tasks WHERE passed_until IS NOT NULL)
""")
REARM: Final = Sql("UPDATE tasks SET lease_until = :least WHERE status = 'active' AND lease_until < :least")

FORGET_ANSWERS: Final = Sql("DELETE FROM idempotency WHERE at < :before")
FORGET_CHALLENGES: Final = Sql("DELETE FROM challenges WHERE at < :before")
FORGET_INVITES: Final = Sql("DELETE FROM invites WHERE expires_at < :before")
FORGET_RECORDS: Final = Sql("""
    DELETE FROM records WHERE changed_at < :before AND coalesce(quarantined_until, 0) < :now
""")
FORGET_FLAGS: Final = Sql("DELETE FROM egress WHERE until < :before")
FORGET_FIRST_RESULTS: Final = Sql("DELETE FROM first_results WHERE at < :before")
FORGET_REFUTATIONS: Final = Sql("DELETE FROM refutations WHERE at < :before")
FORGET_SESSIONS: Final = Sql("DELETE FROM contexts WHERE kind = 'session' AND used_at < :before")

#: So that leases follow a site that becomes slower.
HALVE_DURATIONS: Final = Sql("""
    UPDATE durations SET samples = samples / 2
    WHERE kind IN (SELECT kind FROM durations GROUP BY kind HAVING sum(samples) > :most)
""")

VERSIONS: Final = Sql("SELECT kind, worker, version FROM version_counts")
ADD_TO_VERSION: Final = Sql("""
    INSERT INTO version_counts (kind, worker, version, done, failed) VALUES (:kind, :worker, :version, :done, :failed)
    ON CONFLICT (kind, worker, version) DO UPDATE SET
        done = version_counts.done + excluded.done, failed = version_counts.failed + excluded.failed
""")


def sweep(tx: Transaction, *, reaps: bool = True) -> float:
    """Do what is due.

    Args:
        tx: the ledger.
        reaps: whether leases that ran out end.

    Returns:
        When to sweep again, seconds from now: 0 where a batch was full and more is due.
    """
    for row in tx.select(RIPE_LEASES, now=tx.now) if reaps else ():
        if row.expires_at <= tx.now:
            expire(tx, row)
        else:
            lose(tx, row)
    tx.write()
    for row in tx.select(RIPE_EXPIRING, now=tx.now):
        expire(tx, row)
    tx.write()
    for row in tx.select(RIPE_WAITING, now=tx.now):
        row.wake_at = None
        tx.move(row, Move.WAKE, Status.PENDING, Actor.LEDGER)
    tx.write()
    for row in tx.select(RIPE_PASSED_OVER, now=tx.now):
        reconsider_passed_over(tx, row)
        tx.hosts.place_now(row)
    more = unpark(tx)
    tx.write()
    forget_requests(tx)  # before a crawl gets tasks that no kept number counts yet
    more = look_back(tx) or more
    for statement, keep_s in (
        (FORGET_ANSWERS, tx.settings.idempotency_keep_s),
        (FORGET_CHALLENGES, CHALLENGE_KEEP_S),
        (FORGET_INVITES, 0.0),
        (FORGET_RECORDS, RECORD_KEEP_S),
        (FORGET_FLAGS, 0.0),
        (FORGET_SESSIONS, SESSION_KEPT_S),
        (FORGET_FIRST_RESULTS, WINDOW_S),
        (FORGET_REFUTATIONS, WINDOW_S),
    ):
        tx.db.write(statement, [{"before": tx.now - keep_s, "now": tx.now}])
    tx.db.write(HALVE_DURATIONS, [{"most": SAMPLES_KEPT}])
    tx.fleet.forget_silent(now=tx.now)
    _keep_tally(tx)
    due: list[float] = [at for at in tx.db.rows(NEXT_DUE)[0] if at is not None]
    if not reaps:
        return LONGEST_PAUSE_S
    return 0.0 if more else max(0.0, min([at - tx.now for at in due] + [LONGEST_PAUSE_S]))


def _keep_tally(tx: Transaction) -> None:
    """Add what came out of tasks since the last sweep to what is kept by version."""
    tally, tx.fleet.tally = tx.fleet.tally, {}
    if not tally:
        return
    known = set(map(tuple, tx.db.rows(VERSIONS)))
    fresh = sorted(tally.keys() - known)[: max(0, VERSIONS_MOST - len(known))]
    rows = [
        {"kind": kind, "worker": worker, "version": version, "done": done, "failed": failed}
        for (kind, worker, version), (done, failed) in sorted(tally.items())
        if (kind, worker, version) in known or (kind, worker, version) in fresh
    ]
    tx.db.write(ADD_TO_VERSION, rows)


def rearm(tx: Transaction) -> int:
    """Let every lease run for another while: nobody could renew them during a stall."""
    tx.write()
    tx.forget()
    was_restored = tx.now - tx.counter(TERM) < RESTORED_S
    return tx.db.run(REARM, least=tx.now + (REARM_S if not was_restored else RESTORED_REARM_S))
