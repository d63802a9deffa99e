"""What ended long ago takes less room: one compressed record a task, instead of rows in five tables.

Readers answer from the record as they did from the rows. Tasks that money hangs on stay as they are, and so do failed
ones, which may be tried again. Lanes and demands that nothing is in any more go, too.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import ClearLanes, Forget
from rendezvous.ledger.state.transaction import Transaction

__all__ = ["clear_lanes", "forget"]

#: Those that money is still to move for stay.
FORGETTABLE: Final = Sql("""
    SELECT seq FROM json_each(:ids) AS j JOIN tasks ON tasks.id = j.value
    WHERE status IN ('completed', 'failed', 'cancelled') AND finished_at < :before AND NOT EXISTS (
        SELECT 1 FROM intents WHERE intents.task = tasks.id AND intents.state IN ('queued', 'signed', 'parked'))
""")
KEEP_RECORD: Final = Sql("""
    INSERT INTO archive (seq, id, job, status, record) VALUES (:seq, :id, :job, :status, :record)
""")
#: By which a later crawl finds what this one had.
KEEP_ADDRESSES: Final = Sql("""
    INSERT INTO crawl_names (digest, job, seq)
    SELECT dedupe, tasks.job, tasks.seq FROM json_each(:seqs) AS j
    JOIN tasks ON tasks.seq = j.value JOIN task_bodies ON task_bodies.seq = j.value
    JOIN crawls ON crawls.job = tasks.job
    WHERE TRUE ON CONFLICT (digest) DO NOTHING
""")
FORGET_KEYS: Final = Sql("""
    DELETE FROM dedupes WHERE (digest, seq) IN (
        SELECT dedupe, seq FROM json_each(:seqs) AS j JOIN task_bodies ON task_bodies.seq = j.value)
""")
FORGET_EVENTS: Final = Sql("""
    WITH RECURSIVE history (id) AS (
        SELECT last_event FROM json_each(:seqs) AS j JOIN tasks ON tasks.seq = j.value
        UNION ALL SELECT previous FROM history JOIN events ON events.id = history.id WHERE previous IS NOT NULL
    ) DELETE FROM events WHERE id IN (SELECT id FROM history)
""")
FORGET_BODIES: Final = Sql("DELETE FROM task_bodies WHERE seq IN (SELECT value FROM json_each(:seqs) AS j)")
FORGET_TASKS: Final = Sql("DELETE FROM tasks WHERE seq IN (SELECT value FROM json_each(:seqs) AS j)")

#: Something may have come into a lane since it was found empty: then it is live there, or an event tells of it.
CLEAR_LANES: Final = Sql("""
    DELETE FROM lanes WHERE head_seq IS NULL AND n IN (SELECT value FROM json_each(:lanes) AS j)
    AND n NOT IN (SELECT lane FROM tasks WHERE status = 'active')
    AND n NOT IN (SELECT lane FROM tasks WHERE status = 'waiting')
    AND n NOT IN (SELECT lane FROM events JOIN tasks ON tasks.seq = events.seq WHERE events.id > :last_event)
""")
CLEAR_DEMANDS: Final = Sql("DELETE FROM demands WHERE n NOT IN (SELECT demand FROM lanes)")


def forget(tx: Transaction, op: Forget) -> int:
    """Take the rows of finished tasks out of the tables, and put their records into the archive."""
    tx.write()
    rows = tx.select(FORGETTABLE, ids=list(op.tasks), before=op.ended_before) if op.tasks else []
    if not rows:
        return 0
    record_of = dict(zip(op.tasks, op.records, strict=False))
    records = [
        {"seq": row.seq, "id": row.id, "job": row.job, "status": row.status.value, "record": record_of[row.id]}
        for row in rows
        if row.id in record_of
    ]
    tx.db.write(KEEP_RECORD, records)
    seqs = [row.seq for row in rows]
    for statement in (KEEP_ADDRESSES, FORGET_KEYS, FORGET_EVENTS, FORGET_BODIES, FORGET_TASKS):
        tx.db.run(statement, seqs=seqs)
    tx.forget()
    return len(rows)


def clear_lanes(tx: Transaction, op: ClearLanes) -> None:
    """Delete lanes that nothing is in, and demands without lanes."""
    tx.write()
    if op.lanes:
        tx.db.run(CLEAR_LANES, lanes=list(op.lanes), last_event=op.last_event)
        tx.db.run(CLEAR_DEMANDS)
