"""The funding generations of imported jobs.

An import keeps task IDs, as does a crawl that finds a page again, and an account can fund each generation only once.
A task therefore continues after the generations of the exporting root, which may have paid from the same account.
It also skips those of a deleted job with the same ID, whose payment records remain.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import PreparedTask
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import JobId

_WAS_DELETED: Final = Sql("SELECT n FROM acts WHERE act = 'deleted' AND subject = :subject LIMIT 1")
#: The key of an intent is ``TASK:GENERATION``. The range lets the query use its index.
_LAST_GENERATION: Final = Sql("""
    SELECT coalesce(max(generation), 0) FROM (
        SELECT generation FROM intents WHERE slot = 'create' AND key BETWEEN :low AND :high AND task = :task
        UNION ALL SELECT generation FROM charges WHERE task = :task
        UNION ALL SELECT generation FROM vouchers WHERE task = :task
        UNION ALL SELECT generation FROM receipts WHERE task = :task) AS used
""")


def mark_reimported(tx: Transaction, number: int, job: JobId) -> None:
    """Flag a new job if this ledger has had its ID before."""
    if tx.db.rows(_WAS_DELETED, subject=f"job {job}"):
        tx.set_counter(f"reimported {number}", 1)


def choose_generation(tx: Transaction, job: int, task: PreparedTask) -> int:
    """Return the first generation of a new task."""
    if not task.reward_wei or not tx.counter(f"reimported {job}"):
        return task.last_generation + 1
    ((last,),) = tx.db.rows(_LAST_GENERATION, task=task.id, low=f"{task.id}:0", high=f"{task.id}:a")
    return max(int(last), task.last_generation) + 1
