"""The times stored in the ledger, and their adjustment when ledger time jumps.

A *timer* is a deadline, or the start of a wait. Timers move with the clock, so that every wait keeps its length. A
*date* records history. Dates move only when a forward jump is undone, because a clock that goes back may be the wrong
one. List each new time column here.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from rendezvous.ledger.db.writer import Sql, Writer
from rendezvous.ledger.policy.schedules import Timing, due_after

Columns = Mapping[str, Sequence[str]]

#: Timers that ended or started longer ago than this no longer matter. The longest such wait is a day's gas limit.
RECENT_S: Final = 86_400.0
#: After a smaller setback, schedules keep their due times, so that a run that has just started is not repeated.
MIN_RESCHEDULE_S: Final = 600.0

TIMERS: Final[Columns] = {
    "comparisons": ["at", "decided_at"],
    "contexts": ["used_at"],
    "deleted_jobs": ["created_at", "finished_at"],
    "deliveries": ["wake_at", "lease_until"],
    "egress": ["until"],
    "field_warnings": ["since"],
    "first_results": ["at"],
    "gas_charges": ["at"],
    "holdings": ["since"],
    "hosts": ["refilled_at", "held_until", "share_until", "slow_until"],
    "intents": ["not_before"],
    "invites": ["expires_at"],
    "job_cookies": ["saved_at"],
    "job_samples": ["at"],
    "jobs": ["turn_s"],
    "lanes": ["opens_at", "turn_s"],
    "records": ["held_until", "changed_at", "quarantined_until"],
    "recovered_payments": ["at"],
    "recovery": ["begun_at", "returned_at"],
    "refutations": ["at"],
    "requesters": ["turn_s"],
    "robots": ["fetched_at"],
    "senders": ["held_until"],
    "statements": ["at"],
    "trusted_invites": ["expires_at"],
    "workers": ["seen_at"],
}
#: The timers of unfinished tasks, apart from their deadline and rank.
TASK_TIMERS: Final[Columns] = {"tasks": ["created_at", "granted_at", "lease_until", "wake_at", "passed_until"]}
#: Dates that serve as timers while they are recent.
RECENT_TIMERS: Final[Columns] = {
    "attempts": ["at"],
    "intents": ["created_at", "done_at"],
    "transactions": ["signed_at", "sent_at", "final_at"],
}
DATES: Final[Columns] = {
    "acts": ["at"],
    "api_keys": ["created_at", "revoked_at"],
    "approvals": ["at"],
    "charges": ["at", "returned_at"],
    "events": ["at"],
    "idempotency": ["at"],
    "input_blocks": ["added_at"],
    "job_counts": ["changed_at"],
    "jobs": ["created_at", "seen_at", "interrupted_at"],
    "pauses": ["since"],
    "revocations": ["at"],
    "schedules": ["created_at", "paused_at"],
    "segments": ["active_at"],
    "senders": ["stopped_at"],
    "tasks": ["finished_at", "accepted", "on_chain", "paid", "refunded"],
    "vouchers": ["at"],
}
#: A schedule's runs are ordered by these, so they must never lie in the future.
RUN_DATES: Final[Columns] = {"deliveries": ["due_at"], "schedule_runs": ["due_at", "at"]}

#: Times that never move: they are signed, come from another clock, or only guard against replays.
FIXED: Final[Columns] = {
    "challenges": ["at"],
    "pack_blocks": ["used_at"],
    "receipts": ["accepted_at"],
    "recovery": ["backup_at"],
    "roots": ["seen_at"],
}

_UNFINISHED: Final = "status IN ('pending', 'waiting', 'active')"
#: A crawl's new tasks may inherit their deadline from a finished one.
_MOVE_DEADLINES: Final = Sql(f"""
    UPDATE tasks SET expires_at = expires_at + :by_s WHERE job IN (
        SELECT job FROM job_counts WHERE tasks > 0 AND {_UNFINISHED}
        UNION SELECT job FROM crawls WHERE asked_to IS NOT NULL)
""")  # noqa: S608 -- only constants are interpolated
_MOVE_RANKS: Final = Sql(f"UPDATE tasks SET rank = rank + :by_s WHERE {_UNFINISHED}")  # noqa: S608 -- only constants are interpolated
_MOVE_QUEUE_HEADS: Final = Sql("UPDATE lanes SET head_rank = head_rank + :by_s WHERE head_seq IS NOT NULL")
_EXTEND_GRACE: Final = Sql("UPDATE recovery SET returned_at = returned_at + :by_s")
#: No time has passed, so there is at most one run to catch up on.
_LIMIT_CATCH_UP: Final = Sql("""
    UPDATE schedules SET due_at = :now, wake_at = :now WHERE after_downtime = 'all' AND due_at < :now AND part IS NULL
""")
_FUTURE_SCHEDULES: Final = Sql("SELECT n, cron, timezone FROM schedules WHERE due_at > :now")
_RESCHEDULE: Final = Sql("UPDATE schedules SET due_at = :due_at, wake_at = :due_at WHERE schedules.n = :n")
_WAKE_SCHEDULES: Final = Sql(
    "UPDATE schedules SET wake_at = :now WHERE wake_at > :now AND (part IS NOT NULL OR due_at < :now)"
)


def skip_gap(db: Writer, gap_s: float) -> None:
    """Extend the waits that make sense only while a root is running."""
    db.run(_MOVE_DEADLINES, by_s=gap_s)
    db.run(_EXTEND_GRACE, by_s=gap_s)


def move_forward(db: Writer, by_s: float, *, now: float) -> None:
    """Adjust the ledger to a clock that was advanced to ``now``."""
    _move_tasks(db, by_s, after=now - by_s - RECENT_S)
    for columns in (TIMERS, RECENT_TIMERS):
        _move(db, columns, by_s, after=now - by_s - RECENT_S)
    db.run(_LIMIT_CATCH_UP, now=now)


def move_back(db: Writer, by_s: float, *, now: float, was_ahead: bool) -> None:
    """Adjust the ledger to a clock that was set back to ``now``. ``was_ahead`` means that this undoes a jump."""
    _move_tasks(db, -by_s, after=now)
    for columns in (TIMERS, RUN_DATES):
        _move(db, columns, -by_s, after=now)
    if was_ahead:
        for columns in (RECENT_TIMERS, DATES):
            _move(db, columns, -by_s, after=now)
        _move(db, TASK_TIMERS, -by_s, after=now, where=f"NOT {_UNFINISHED}")
    else:
        _move(db, RECENT_TIMERS, -by_s, after=max(now, now + by_s - RECENT_S))
    if by_s > MIN_RESCHEDULE_S:
        schedules = db.rows(_FUTURE_SCHEDULES, now=now)
        rows = [{"n": n, "due_at": due_after(Timing(cron=cron, timezone=zone), now)} for n, cron, zone in schedules]
        db.write(_RESCHEDULE, rows)
    db.run(_WAKE_SCHEDULES, now=now)


def _move_tasks(db: Writer, by_s: float, *, after: float) -> None:
    for statement in (_MOVE_DEADLINES, _MOVE_RANKS, _MOVE_QUEUE_HEADS):
        db.run(statement, by_s=by_s)
    _move(db, TASK_TIMERS, by_s, after=after, where=_UNFINISHED)


def _move(db: Writer, columns: Columns, by_s: float, *, after: float, where: str = "TRUE") -> None:
    """Move the times in these columns that are later than ``after``."""
    for table, names in columns.items():
        for name in names:
            text = f"UPDATE {table} SET {name} = {name} + :by_s WHERE {name} > :after AND {where}"  # noqa: S608 -- only constants are interpolated
            db.run(Sql(text), by_s=by_s, after=after)
