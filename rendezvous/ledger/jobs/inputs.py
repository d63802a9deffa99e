"""The blocks of jobs' inputs, which ``rendezvous.store.inputs`` stores.

A node is recorded only together with or after all of its children. A job that has an input's root block therefore has
the whole input, and its owner has proved that by uploading it. Knowing a CID is never enough.

The large output of a failed call is stored in the same way, with the task's ID in place of an input's CID.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

import msgspec

from rendezvous.errors import job_not_found
from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, Value, WorkerRef
from rendezvous.ledger.policy.privacy import PUBLIC_STORE
from rendezvous.ledger.state.storage_limits import add_usage, find_limit
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.submit import jobs_by_id
from swarm.content.calls import Call
from swarm.content.manifest import ContentRef
from swarm.ipfs.cid import MAX_BLOCK_BYTES
from swarm.model import Cid, JobId, Refusal, RefusalCode, TaskId

_RECORDED: Final = Sql("""
    SELECT cid FROM input_blocks WHERE job = :job AND input = :input AND cid IN (SELECT value FROM json_each(:cids))
""")
_RECORDED_INPUTS: Final = Sql("""
    SELECT cid FROM input_blocks WHERE job = :job AND input IN (SELECT value FROM json_each(:cids)) AND cid = input
""")
_ADD: Final = Sql("""
    INSERT INTO input_blocks (job, input, cid, stored, added_at, size_bytes)
    VALUES (:job, :input, :cid, :stored, :now, :size_bytes)
    ON CONFLICT (job, input, cid) DO UPDATE SET stored = excluded.stored, added_at = excluded.added_at
""")


class InputBlock(Value, frozen=True):
    """The name under which a block is stored, and its size."""

    stored: Cid
    size_bytes: int


class AddInputBlocks(Operation[Refusal | None], frozen=True, kw_only=True):
    """An operation that adds blocks to an input of a job."""

    job: JobId
    #: None if each block is an input of its own.
    input: Cid | None
    blocks: dict[Cid, InputBlock]
    #: The blocks that these link to.
    children: frozenset[Cid] = frozenset()


class StoredBlock(Value, frozen=True):
    """The owner of an input's block, and the name under which it is stored."""

    owner: str
    stored: Cid


class RelayingCall(Value, frozen=True):
    """A running call that relays its output, and the number of blocks that its attempts have uploaded."""

    job: JobId
    owner: str
    block_count: int


class _HeldTask(Value, frozen=True):
    job: int
    job_id: JobId
    owner: str
    call: Call | None


class _Body(msgspec.Struct):
    spec: Call


def add_input_blocks(tx: Transaction, op: AddInputBlocks) -> Refusal | None:
    job = jobs_by_id(tx, [op.job]).get(op.job)
    if job is None:
        return job_not_found(op.job)
    if job.is_trusted_only and tx.settings.store_access.is_public:
        return PUBLIC_STORE
    if missing := op.children - op.blocks.keys():
        missing -= _find_recorded(tx, job.n, op.input, missing)
    if missing:
        return Refusal(RefusalCode.BAD_REQUEST, f"upload the block {min(missing)} before the node that links to it")
    if (limit := find_limit(tx, job.owner)) is not None:
        new = op.blocks.keys() - _find_recorded(tx, job.n, op.input, op.blocks)
        added_bytes = sum(op.blocks[cid].size_bytes for cid in new)
        if new and (refusal := limit.check(added_bytes)):
            return refusal
        add_usage(tx, job.owner, added_bytes)
    rows = [
        {"job": job.n, "input": op.input or cid, "cid": cid, "now": tx.now, **msgspec.structs.asdict(block)}
        for cid, block in op.blocks.items()
    ]
    tx.db.write(_ADD, rows)
    return None


def _find_recorded(tx: Transaction, job: int, input_cid: Cid | None, cids: Collection[Cid]) -> set[Cid]:
    if input_cid is None:
        return {cid for (cid,) in tx.db.rows(_RECORDED_INPUTS, job=job, cids=list(cids))}
    return {cid for (cid,) in tx.db.rows(_RECORDED, job=job, input=input_cid, cids=list(cids))}


class InputReader(Reader):
    """The input queries of the ledger reader."""

    def find_job_owner(self, job: JobId) -> str | None:
        row = self._database.row("SELECT owner FROM jobs WHERE id = :job", job=job)
        return None if row is None else row.owner

    def find_uploaded_blocks(
        self, owner: str, cids: Collection[Cid], *, lost: Collection[Cid] = ()
    ) -> dict[Cid, InputBlock]:
        """Return those of these blocks that one of an owner's jobs has, under a name that is not in ``lost``."""
        sql = """
            SELECT DISTINCT cid, stored, size_bytes FROM input_blocks JOIN jobs ON jobs.n = input_blocks.job
            WHERE cid IN (SELECT value FROM json_each(:cids)) AND owner = :owner
        """
        rows = self._database.rows(sql, owner=owner, cids=list(cids))
        return {row.cid: InputBlock(row.stored, row.size_bytes) for row in rows if row.stored not in lost}

    def find_misplaced_inputs(self, owner: str, job: JobId, cids: Collection[Cid]) -> list[Cid]:
        """Return those of these inputs that an owner has uploaded, but only to other jobs."""
        missing = set(cids) - self.find_small_inputs(job, cids, MAX_BLOCK_BYTES).keys()
        return sorted(self.find_uploaded_blocks(owner, missing)) if missing else []

    def find_small_inputs(self, job: JobId, cids: Collection[Cid], max_bytes: int) -> dict[Cid, StoredBlock]:
        """Return the root blocks of those of these inputs that a job has, unless they are larger than ``max_bytes``."""
        sql = """
            SELECT cid, owner, stored FROM jobs JOIN input_blocks ON input_blocks.job = jobs.n
            WHERE jobs.id = :job AND input IN (SELECT value FROM json_each(:cids)) AND cid = input
                AND size_bytes <= :max_bytes
        """
        rows = self._database.rows(sql, job=job, cids=list(cids), max_bytes=max_bytes)
        return {row.cid: StoredBlock(row.owner, row.stored) for row in rows}

    def find_input_block(
        self, worker: WorkerRef, task: TaskId, input_cid: Cid, cid: Cid, *, now: float
    ) -> StoredBlock | Refusal:
        """Look up a block for a worker, which must hold the lease on a task that needs the input."""
        held = self._find_held(worker, task, now)
        if isinstance(held, Refusal):
            return held
        parts = [] if held.call is None else _list_parts(held.call, input_cid)
        if not parts:
            return Refusal(RefusalCode.NOT_FOUND, f"{input_cid} is not an input of task {task}")
        sql = """
            SELECT cid, stored FROM input_blocks
            WHERE job = :job AND input IN (SELECT value FROM json_each(:parts)) AND cid IN (:input, :cid)
        """
        stored = dict(self._database.rows(sql, job=held.job, parts=parts, input=input_cid, cid=cid))
        if input_cid not in stored:
            return Refusal(RefusalCode.NOT_FOUND, f"the input {input_cid} was not uploaded to this task's job")
        if cid not in stored:
            return Refusal(RefusalCode.NOT_FOUND, f"{cid} is not a block of the input {input_cid}")
        return StoredBlock(held.owner, stored[cid])

    def find_relaying_call(
        self, worker: WorkerRef, task: TaskId, *, now: float, must_relay: bool
    ) -> RelayingCall | Refusal:
        """Look up a call for a worker, which must hold its lease."""
        held = self._find_held(worker, task, now)
        if isinstance(held, Refusal):
            return held
        if held.call is None or (must_relay and not held.call.relays_output):
            return Refusal(RefusalCode.NOT_FOUND, f"task {task} does not relay its output")
        sql = "SELECT cid FROM input_blocks WHERE job = :job AND input = :task"
        return RelayingCall(held.job_id, held.owner, len(self._database.rows(sql, job=held.job, task=task)))

    def find_output_block(self, task: TaskId, cid: Cid) -> StoredBlock | None:
        sql = """
            SELECT owner, stored FROM tasks
            JOIN jobs ON jobs.n = tasks.job
            JOIN input_blocks ON input_blocks.job = tasks.job
            WHERE tasks.id = :task AND input = :input AND input_blocks.cid = :cid
        """
        row = self._database.row(sql, task=task, input=task, cid=cid)
        return None if row is None else StoredBlock(row.owner, row.stored)

    def _find_held(self, worker: WorkerRef, task: TaskId, now: float) -> _HeldTask | Refusal:
        sql = """
            SELECT job, jobs.id AS job_id, owner, body FROM tasks
            JOIN jobs ON jobs.n = tasks.job
            JOIN task_bodies ON task_bodies.seq = tasks.seq
            JOIN workers ON workers.n = tasks.worker
            WHERE tasks.id = :task AND status = 'active' AND lease_until > :now
                AND address = :address AND instance = :instance
        """
        held = self._database.row(sql, task=task, address=worker.address, instance=worker.instance, now=now)
        if held is None:
            return Refusal(RefusalCode.INVALID_ASSIGNEE, f"this worker holds no lease on task {task}")
        return _HeldTask(held.job, held.job_id, held.owner, _read_call(held.body))

    def iter_stored_inputs(self) -> Iterator[Cid]:
        """Yield the CIDs of the encrypted blocks of all jobs that have not been deleted. Some may be repeated."""
        sql = """
            SELECT stored FROM input_blocks
            WHERE stored > :after AND stored != cid AND job NOT IN (SELECT n FROM deleted_jobs)
            ORDER BY stored LIMIT :limit
        """
        yield from (row.stored for row in self._database.scan(sql, after=""))


def _list_parts(call: Call, input_cid: Cid) -> list[Cid]:
    """Return the inputs that hold the blocks of the given one, or none if the call does not need it."""
    if isinstance(call.arguments, ContentRef) and call.arguments.cid == input_cid:
        return [input_cid, *(part.content.cid for part in call.parts)]
    return [ref.cid for ref in call.inputs if ref.cid == input_cid]


def _read_call(body: str) -> Call | None:
    try:
        return msgspec.json.decode(body, type=_Body).spec
    except msgspec.ValidationError:  # the task does not call a function
        return None
