"""Limits on the bytes that a requester stores: the tasks, inputs and results of its jobs that have not been deleted.

Setting a limit adds up the requester's jobs once. Tasks, uploads, results and deletions then adjust that total, so a
check reads one row. While no requester has a limit, they run no statement for it.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.counters import STORAGE_LIMITS
from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.disk import compute_headroom
from rendezvous.ledger.models.base import Operation, Value
from rendezvous.ledger.models.ops import Submit
from rendezvous.ledger.models.rows import encode_body
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import JobId, Refusal, RefusalCode
from swarm.system.text.sizes import format_bytes

#: About what a task's rows, indexes and history take in the ledger, apart from its body.
TASK_OVERHEAD_BYTES: Final = 500

_MEASURE: Final = """
    SELECT CAST(coalesce(sum(size_bytes), 0) AS BIGINT) AS size_bytes FROM (
        SELECT result_bytes AS size_bytes FROM jobs JOIN job_counts ON job = n WHERE {jobs}
        UNION ALL SELECT size_bytes FROM jobs JOIN input_blocks ON job = n WHERE {jobs}) AS sizes
"""
_MEASURE_OWNER: Final = _MEASURE.format(jobs="owner = :owner")
_FIND: Final = "SELECT used_bytes, limit_bytes FROM storage_limits WHERE owner = :owner"

MEASURE_OWNER: Final = Sql(_MEASURE_OWNER)
MEASURE_JOB: Final = Sql(_MEASURE.format(jobs="n = :job"))
_MEASURE_JOB_BY_ID: Final = Sql(_MEASURE.format(jobs="id = :job"))
FIND: Final = Sql(_FIND)
INSERT: Final = Sql("""
    INSERT INTO storage_limits (owner, used_bytes, limit_bytes) VALUES (:owner, :used_bytes, :limit_bytes)
""")
DELETE: Final = Sql("DELETE FROM storage_limits WHERE owner = :owner")
ADD: Final = Sql("UPDATE storage_limits SET used_bytes = used_bytes + :size_bytes WHERE owner = :owner")


class StorageLimit(Value, frozen=True):
    """A requester's usage and limit."""

    used_bytes: int
    limit_bytes: int

    def check(self, added_bytes: int = 0) -> Refusal | None:
        """Reject a request if the limit has been reached, or if ``added_bytes`` would exceed it."""
        if self.used_bytes < self.limit_bytes and self.used_bytes + added_bytes <= self.limit_bytes:
            return None
        problem = "your storage limit has been reached"
        if self.used_bytes < self.limit_bytes:
            problem = "this upload would exceed your storage limit"
        return Refusal(
            RefusalCode.STORAGE_LIMIT_EXCEEDED,
            f"{problem}: your jobs store {format_bytes(self.used_bytes)} of {format_bytes(self.limit_bytes)}; "
            "delete finished jobs with swarm rm JOB, or ask the operator to raise the limit",
        )


class SetStorageLimit(Operation[None], frozen=True, kw_only=True):
    """An operation that sets a requester's limit, or removes it if ``limit_bytes`` is None."""

    owner: str
    limit_bytes: int | None


def set_storage_limit(tx: Transaction, op: SetStorageLimit) -> None:
    limits = tx.counter(STORAGE_LIMITS) - tx.db.run(DELETE, owner=op.owner)
    if op.limit_bytes is not None:
        ((used_bytes,),) = tx.db.rows(MEASURE_OWNER, owner=op.owner)
        tx.db.run(INSERT, owner=op.owner, used_bytes=used_bytes, limit_bytes=op.limit_bytes)
        limits += 1
    tx.set_counter(STORAGE_LIMITS, limits)


def find_limit(tx: Transaction, owner: str) -> StorageLimit | None:
    if not tx.counter(STORAGE_LIMITS):
        return None
    rows = tx.db.rows(FIND, owner=owner)
    return StorageLimit(*rows[0]) if rows else None


def measure_task(body: str) -> int:
    return len(body.encode()) + TASK_OVERHEAD_BYTES


def check_room(tx: Transaction, op: Submit) -> Refusal | None:
    """Reject new tasks if their owner has reached its limit, or if the ledger's disk is nearly full.

    A job that stores less than the space that it leaves may use the disk's headroom.
    """
    if not op.tasks or op.is_follow_up:
        return None
    limit, disk = find_limit(tx, op.owner), tx.settings.disk
    if limit is not None and (refusal := limit.check()):
        return refusal
    if disk is None or (capacity := disk.measure()).free_bytes >= compute_headroom(capacity):
        return None
    size_bytes = sum(measure_task(encode_body(task)) for task in op.tasks)
    ((job_bytes,),) = tx.db.rows(_MEASURE_JOB_BY_ID, job=op.job)
    wanted_bytes = min(2 * size_bytes + job_bytes, compute_headroom(capacity))
    if capacity.free_bytes >= wanted_bytes:
        return None
    return Refusal(
        RefusalCode.STORAGE_LIMIT_EXCEEDED,
        f"{disk.describe_shortage(wanted_bytes)}, so it accepts no further tasks of this job; "
        "free that space; if finished jobs take that much, delete them with swarm rm JOB",
    )


def add_usage(tx: Transaction, owner: str, size_bytes: int) -> None:
    tx.db.run(ADD, owner=owner, size_bytes=size_bytes)


def release_job(tx: Transaction, owner: str, job: int) -> None:
    """Subtract a job from its owner's usage, before its rows are deleted."""
    if find_limit(tx, owner) is not None:
        ((size_bytes,),) = tx.db.rows(MEASURE_JOB, job=job)
        add_usage(tx, owner, -size_bytes)


class StorageReader(Reader):
    """The storage queries of the ledger reader."""

    def find_storage_limit(self, owner: str) -> StorageLimit | None:
        row = self._database.row(_FIND, owner=owner)
        return None if row is None else StorageLimit(row.used_bytes, row.limit_bytes)

    def measure_storage(self, owner: str) -> int:
        """Add up the bytes that a requester stores. This reads all of its jobs."""
        return int(self._database.row(_MEASURE_OWNER, owner=owner).size_bytes)

    def measure_job(self, job: JobId) -> int:
        return int(self._database.row(_MEASURE.format(jobs="id = :job"), job=job).size_bytes)
