"""Reservations of tasks for the workers that kept their results across a restore, so that no page is fetched twice.

A reservation ends when its worker reports or leaves, or after ``RESERVED_S``. Tasks that were already paid have
reservations of their own, which only the operator can end (``rendezvous.ledger.money.recovery``).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import release_task
from swarm.model import TERMINAL, Actor, Status, TaskId

#: Workers keep a result for this long after its lease has ended.
RESERVED_S: Final = 3600.0
#: A worker that has been silent for this long no longer counts as having returned.
ABSENT_S: Final = 120.0
#: The counter that is above 0 while there may be reservations.
_RESERVATIONS: Final = "reservations"

#: With spot checks, several workers have results for one task. The latest comes last.
_OF_TASKS: Final = Sql("""
    SELECT task, worker FROM json_each(:ids) AS j JOIN reservations ON reservations.task = j.value ORDER BY fence
""")
_PUT: Final = Sql("""
    INSERT INTO reservations (task, worker, fence) VALUES (:task, :worker, :fence) ON CONFLICT DO NOTHING
""")
_LAPSED: Final = Sql("""
    SELECT task, worker FROM reservations WHERE worker IN (
        SELECT n FROM workers LEFT JOIN statements ON statements.worker = workers.n
        WHERE coalesce(at, 0) < :expired OR (at < :absent AND coalesce(seen_at, 0) < :absent))
    LIMIT 1000
""")
_DELETE: Final = Sql("DELETE FROM reservations WHERE task = :task AND worker = :worker")
_ANY: Final = Sql("SELECT task FROM reservations LIMIT 1")


def reserve(tx: Transaction, worker: int, fences: Mapping[TaskId, int]) -> None:
    """Reserve tasks for a worker, given the fences of its results."""
    if not fences:
        return
    tx.db.write(_PUT, [{"task": task, "worker": worker, "fence": fence} for task, fence in fences.items()])
    tx.set_counter(_RESERVATIONS, 1)
    for row in tx.tasks_by_id(fences).values():
        if row.status is Status.ACTIVE and row.fence < fences[row.id]:
            release_task(tx, row, Actor.LEDGER, detail="the lease ended after the backup")
    _place(tx, fences)


def reserve_new_tasks(tx: Transaction, tasks: Sequence[TaskId]) -> None:
    """Apply the reservations for tasks that a crawl has just discovered again."""
    if tx.counter(_RESERVATIONS) and tasks:
        _place(tx, [task for task, _ in tx.db.rows(_OF_TASKS, ids=list(tasks))])


def use_reservation(tx: Transaction, row: TaskRow) -> None:
    """End the reservation of a task whose worker has reported, so that another can confirm or retry it."""
    if row.requirements.reserved_for is not None:
        tx.db.write(_DELETE, [{"task": row.id, "worker": row.worker}])
        _place(tx, [row.id])


def end_lapsed_reservations(tx: Transaction) -> bool:
    """End one batch of lapsed reservations. Return True if there were any."""
    if not tx.counter(_RESERVATIONS):
        return False
    lapsed = tx.db.rows(_LAPSED, expired=tx.now - RESERVED_S, absent=tx.now - ABSENT_S)
    tx.db.write(_DELETE, [{"task": task, "worker": worker} for task, worker in lapsed])
    _place(tx, [task for task, _ in lapsed])
    tx.set_counter(_RESERVATIONS, len(tx.db.rows(_ANY)))
    return bool(lapsed)


def _place(tx: Transaction, tasks: Collection[TaskId]) -> None:
    """Move unfinished tasks to the queue of the worker with the latest result, or to the common one."""
    workers = dict(map(tuple, tx.db.rows(_OF_TASKS, ids=list(tasks)))) if tasks else {}
    for row in tx.tasks_by_id(tasks).values():
        if not row.requirements.prepaid and row.status not in TERMINAL:
            tx.hosts.place_now(row, reserved_for=workers.get(row.id))
