"""Archival of old tasks: one compressed record per task replaces its rows in five tables.

Readers return the same data from the record as from the rows. Tasks that involve payments are not archived, and neither
are failed tasks, which may be replayed. Unused host queues and requirements are deleted too.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import ArchiveTasks, ClearLanes
from rendezvous.ledger.state.transaction import Transaction

#: Excludes tasks with a pending payment.
ARCHIVABLE: Final = Sql("""
    SELECT seq FROM json_each(:ids) AS j JOIN tasks ON tasks.id = j.value JOIN jobs ON jobs.n = tasks.job
    WHERE status IN ('completed', 'failed', 'cancelled') AND finished_at < :before AND NOT EXISTS (
        SELECT 1 FROM intents WHERE intents.task = tasks.id AND intents.state IN ('queued', 'signed', 'parked'))
""")
INSERT_RECORD: Final = Sql("""
    INSERT INTO archive (seq, id, job, status, record) VALUES (:seq, :id, :job, :status, :record)
""")
#: Preserves the URL digests, which a later crawl uses to find this crawl's pages.
SAVE_URL_DIGESTS: Final = Sql("""
    INSERT INTO crawl_names (digest, job, seq)
    SELECT dedupe, tasks.job, tasks.seq FROM json_each(:seqs) AS j
    JOIN tasks ON tasks.seq = j.value JOIN task_bodies ON task_bodies.seq = j.value
    JOIN crawls ON crawls.job = tasks.job
    WHERE TRUE ON CONFLICT (digest) DO NOTHING
""")
DELETE_KEYS: Final = Sql("""
    DELETE FROM dedupes WHERE (digest, seq) IN (
        SELECT dedupe, seq FROM json_each(:seqs) AS j JOIN task_bodies ON task_bodies.seq = j.value)
""")
DELETE_EVENTS: Final = Sql("""
    WITH RECURSIVE history (id) AS (
        SELECT last_event FROM json_each(:seqs) AS j JOIN tasks ON tasks.seq = j.value
        UNION ALL SELECT previous FROM history JOIN events ON events.id = history.id WHERE previous IS NOT NULL
    ) DELETE FROM events WHERE id IN (SELECT id FROM history)
""")
DELETE_BODIES: Final = Sql("DELETE FROM task_bodies WHERE seq IN (SELECT value FROM json_each(:seqs) AS j)")
DELETE_TASKS: Final = Sql("DELETE FROM tasks WHERE seq IN (SELECT value FROM json_each(:seqs) AS j)")

#: A task may have entered a queue since it was found empty.
DELETE_EMPTY_QUEUES: Final = Sql("""
    DELETE FROM lanes WHERE task_count = 0 AND n IN (SELECT value FROM json_each(:lanes) AS j)
""")
DELETE_UNUSED_REQUIREMENTS: Final = Sql("DELETE FROM demands WHERE n NOT IN (SELECT demand FROM lanes)")


def archive_tasks(tx: Transaction, op: ArchiveTasks) -> int:
    """Replace the rows of finished tasks with their archive records, and return the number of tasks."""
    tx.write()
    rows = tx.select(ARCHIVABLE, ids=list(op.tasks), before=op.ended_before) if op.tasks else []
    if not rows:
        return 0
    records_by_id = dict(zip(op.tasks, op.records, strict=False))
    records = [
        {"seq": row.seq, "id": row.id, "job": row.job, "status": row.status.value, "record": records_by_id[row.id]}
        for row in rows
        if row.id in records_by_id
    ]
    tx.db.write(INSERT_RECORD, records)
    seqs = [row.seq for row in rows]
    for statement in (SAVE_URL_DIGESTS, DELETE_KEYS, DELETE_EVENTS, DELETE_BODIES, DELETE_TASKS):
        tx.db.run(statement, seqs=seqs)
    for row in rows:
        tx.adjust_queue(row.lane, tasks=-1)
    tx.clear_task_cache()
    return len(rows)


def delete_empty_queues(tx: Transaction, op: ClearLanes) -> None:
    """Delete empty host queues, and requirements that no queue uses."""
    tx.write()
    if op.lanes:
        tx.db.run(DELETE_EMPTY_QUEUES, lanes=list(op.lanes))
        tx.db.run(DELETE_UNUSED_REQUIREMENTS)
