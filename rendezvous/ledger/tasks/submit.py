"""New tasks: all submissions of a group at once. Submit → SubmitResult or Refusal.

A dedupe key belongs to one task at a time: until that task ends, and for ``dedupe_ttl_s`` after it completed. A failed
or cancelled task frees its key. An ``Idempotency-Key`` answers a repeated submission with the stored answer.
"""

from __future__ import annotations

import functools
import hashlib
from base64 import urlsafe_b64encode
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final

import attrs
import msgspec
import orjson

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import PreparedTask, Submit, SubmitResult
from rendezvous.ledger.models.rows import TaskRow, demand_key, encode_body
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.request_options import KEEP_REQUEST, kept_request
from rendezvous.policy.eligibility import Demand
from rendezvous.policy.order import rank
from swarm.model import JobId, Refusal, RefusalCode, Settle, Status, TaskId
from swarm.wire import LAST, Requires

__all__ = ["Job", "dedupe_digest", "holders_of", "jobs_by_id", "stored_answers", "submit", "take_key"]

JOBS: Final = Sql("SELECT n, jobs.id, owner, settle FROM json_each(:ids) AS j JOIN jobs ON jobs.id = j.value")
INSERT_JOB: Final = Sql("""
    INSERT INTO jobs (n, id, owner, name, created_at, settle, acceptance)
    VALUES (:n, :id, :owner, :name, :created_at, :settle, :acceptance)
""")
#: Kept number: of jobs some of whose results are looked at before they count.
SPOT_CHECKED: Final = "spot_checked"
#: The numbers of its tasks are kept here from then on (``crawl``).
INSERT_CRAWL: Final = Sql("""
    INSERT INTO crawls (job, rules, reached, charged, pages, left_out, asked_to)
    VALUES (:job, :rules, '[]', :charged, :pages, '{}', :asked_to)
""")
INSERT_FIELDS: Final = Sql("""
    INSERT INTO job_fields (job, run, counts, on_drop) VALUES (:job, :run, :counts, :on_drop)
""")
STORED_ANSWER: Final = Sql("SELECT body_digest, answer FROM idempotency WHERE owner = :owner AND key = :key")
STORE_ANSWER: Final = Sql("""
    INSERT INTO idempotency (owner, key, body_digest, answer, at) VALUES (:owner, :key, :body_digest, :answer, :at)
""")
#: Who has these keys. Whether a key still holds is its task's status and time to say.
HOLDERS: Final = Sql("""
    SELECT digest, dedupes.seq, tasks.id, status, finished_at, dedupe_ttl_s
    FROM json_each(:digests) AS j JOIN dedupes ON dedupes.digest = j.value
    LEFT JOIN tasks ON tasks.seq = dedupes.seq LEFT JOIN task_bodies ON task_bodies.seq = dedupes.seq
""")
TAKE_KEYS: Final = Sql("""
    INSERT INTO dedupes (digest, seq) VALUES (:digest, :seq) ON CONFLICT (digest) DO UPDATE SET seq = excluded.seq
""")
INSERT_TASKS: Final = Sql("""
    INSERT INTO tasks (seq, id, job, priority, reward_wei, max_attempts, max_run_s, created_at, expires_at, status,
        lane, fence, wake_at, attempts, funding_generation, events, last_event, rank)
    VALUES (:seq, :id, :job, :priority, :reward_wei, :max_attempts, :max_run_s, :created_at, :expires_at, :status,
        :lane, 0, :wake_at, 0, 1, 1, :last_event, :rank)
""")
INSERT_BODIES: Final = Sql("""
    INSERT INTO task_bodies (seq, body, dedupe, dedupe_ttl_s) VALUES (:seq, :body, :dedupe, :dedupe_ttl_s)
""")
#: What a new task's row has of a ``TaskRow``: all parameters but the last one.
_first_columns: Final = attrgetter(*INSERT_TASKS.names[:-1])
#: Rows to write, in the order of their statement's parameters.
_Rows = defaultdict[Sql, list[tuple[Any, ...]]]


@attrs.frozen
class Job:
    """A row of ``jobs``."""

    n: int
    id: JobId
    owner: str
    settle: str | None


class _New(msgspec.Struct, gc=False):
    """One task on its way in."""

    op: int
    task: PreparedTask
    job: Job
    digest: str
    seq: int


def jobs_by_id(tx: Transaction, ids: Iterable[JobId]) -> dict[JobId, Job]:
    """Those of these jobs that exist."""
    return {columns[1]: Job(*columns) for columns in tx.db.rows(JOBS, ids=list(dict.fromkeys(ids)))}


# ── dedupe keys ───────────────────────────────────────────────────────────────────────────────────────────────────


def dedupe_digest(owner: str, key: str) -> str:
    """What stands for (owner, key) in the ledger: 128 bits, which nobody finds a second key for."""
    digest = hashlib.blake2b(f"{owner}\0{key}".encode(), digest_size=16).digest()
    return urlsafe_b64encode(digest)[:22].decode()


def _digest_of(owner: str, task: PreparedTask) -> str:
    return task.kept_digest or dedupe_digest(owner, task.dedupe_key)


def holders_of(tx: Transaction, digests: Iterable[str]) -> dict[str, tuple[int, TaskId]]:
    """Which of these keys are taken, and by which tasks; a key that its task left free isn't."""
    return _ask_holders(tx, digests)()


def _ask_holders(tx: Transaction, digests: Iterable[str]) -> Callable[[], dict[str, tuple[int, TaskId]]]:
    """The same, in one exchange with what is asked next."""
    wanted = list(dict.fromkeys(digests))
    if not wanted:
        return dict
    found = tx.db.ask(HOLDERS, digests=wanted)

    def holders() -> dict[str, tuple[int, TaskId]]:
        held: dict[str, tuple[int, TaskId]] = {}
        for digest, seq, task, status, finished_at, ttl_s in found():
            outlived = status == Status.COMPLETED and (finished_at or 0.0) + (ttl_s or 0.0) <= tx.now
            if status not in (None, Status.FAILED, Status.CANCELLED) and not outlived:
                held[digest] = (seq, task)
        return held

    return holders


def take_key(tx: Transaction, digest: str, seq: int) -> None:
    """Give a key that nobody has to a task."""
    tx.db.write(TAKE_KEYS, [{"digest": digest, "seq": seq}])


# ── submissions ───────────────────────────────────────────────────────────────────────────────────────────────────


def submit(tx: Transaction, ops: Sequence[Submit]) -> list[SubmitResult | Refusal]:
    """Take the submissions of one group."""
    repeated: dict[int, int] = {}  # within the group
    first_of: dict[tuple[str, str], int] = {}
    for index, op in enumerate(ops):
        if op.idempotency_key is not None:
            first = first_of.setdefault((op.owner, op.idempotency_key), index)
            if first != index:
                repeated[index] = first
    answers = stored_answers(tx, {index: ops[index] for index in first_of.values()})
    fresh = [index for index in range(len(ops)) if index not in answers and index not in repeated]
    free = {index: ops[index] for index in fresh if not _pays(ops[index])}
    if free:
        answers |= _insert(tx, free)
    for index in fresh:
        if _pays(ops[index]):  # alone: whether there is room hangs on what was charged just before
            refusal = _refusal_to_pay(tx, ops[index])
            answers |= _insert(tx, {index: ops[index]}) if refusal is None else {index: refusal}
    for index, first in repeated.items():
        answers[index] = answers[first] if ops[first].body_digest == ops[index].body_digest else _mismatch()
    return [answers[index] for index in range(len(ops))]


def _pays(op: Submit) -> bool:
    return op.budget_wei is not None or any(task.reward_wei for task in op.tasks)


def _refusal_to_pay(tx: Transaction, op: Submit) -> Refusal | None:
    """Refuse a submission whose new tasks cost more than there is, before anything of it is written."""
    rewards = {_digest_of(op.owner, task): task.reward_wei for task in reversed(op.tasks)}
    held = holders_of(tx, rewards)
    job = jobs_by_id(tx, [op.job]).get(op.job)
    if job is not None and job.owner != op.owner:
        return None  # refused below, as not being there
    total_wei = sum(reward for digest, reward in rewards.items() if digest not in held)
    return tx.money.check(op.job, total_wei, op)


def _mismatch() -> Refusal:
    return Refusal(
        RefusalCode.IDEMPOTENCY_MISMATCH,
        "this Idempotency-Key was used for another request: repeat that one unchanged, or take a new key",
    )


def stored_answers(tx: Transaction, ops: Mapping[int, Submit]) -> dict[int, SubmitResult | Refusal]:
    """The answers that were given to these submissions before."""
    answers: dict[int, SubmitResult | Refusal] = {}
    batch = [{"owner": op.owner, "key": op.idempotency_key} for op in ops.values()]
    for (index, op), found in zip(ops.items(), tx.db.each(STORED_ANSWER, batch), strict=True):
        for digest, answer in found:
            if bytes(digest) != op.body_digest:
                answers[index] = _mismatch()
                continue
            stored = orjson.loads(answer)
            tasks = tuple((task, created) for task, created in stored["tasks"])
            answers[index] = SubmitResult(job=stored["job"], tasks=tasks)
    return answers


def _insert(tx: Transaction, ops: Mapping[int, Submit]) -> dict[int, SubmitResult | Refusal]:
    answers: dict[int, SubmitResult | Refusal] = {}
    digests = {index: [_digest_of(op.owner, task) for task in op.tasks] for index, op in ops.items()}
    asked = _ask_holders(tx, (digest for of_op in digests.values() for digest in of_op))
    keep_hosts = tx.hosts.ask(task.host for op in ops.values() for task in op.tasks)
    rows: _Rows = defaultdict(list)
    jobs = _jobs(tx, ops, answers, rows)
    keep_hosts()
    new = [
        _New(index, task, job, digest, tx.next("task"))
        for index, job in jobs.items()
        for task, digest in zip(ops[index].tasks, digests[index], strict=True)
    ]
    holders = _take_keys(new, asked(), rows)
    tx.db.write_together(rows)  # while a server does that, the rest is made
    rows.clear()
    _create(tx, [item for item in new if item.seq not in holders], rows)
    results: dict[int, list[tuple[TaskId, bool]]] = {index: [] for index in jobs}
    for item in new:
        holder = holders.get(item.seq)
        results[item.op].append((item.task.id, True) if holder is None else (holder, False))
    for index, job in jobs.items():
        op = ops[index]
        answers[index] = SubmitResult(job=job.id, tasks=tuple(results[index]))
        if op.idempotency_key is not None:
            answer = orjson.dumps({"job": job.id, "tasks": results[index]}).decode()
            rows[STORE_ANSWER].append((op.owner, op.idempotency_key, op.body_digest, answer, tx.now))
    tx.db.write_together(rows)
    return answers


def _jobs(
    tx: Transaction, ops: Mapping[int, Submit], answers: dict[int, SubmitResult | Refusal], rows: _Rows
) -> dict[int, Job]:
    """Each submission's job: found, or made. A submission to a job that isn't its owner's is refused."""
    known = jobs_by_id(tx, (op.job for op in ops.values()))
    jobs: dict[int, Job] = {}
    for index, op in ops.items():
        job = known.get(op.job)
        if (job is None and op.job_named) or (job is not None and job.owner != op.owner):
            answers[index] = Refusal(RefusalCode.NOT_FOUND, f"there is no job {op.job}")
            continue
        if job is None:
            settle = op.settle.value if op.settle is Settle.CHANNEL else None
            job = known[op.job] = Job(tx.next("job"), op.job, op.owner, settle)
            acceptance = None if op.acceptance in (None, "trust") else op.acceptance
            rows[INSERT_JOB].append((job.n, job.id, job.owner, op.name, tx.now, settle, acceptance))
            if acceptance is not None:
                tx.next(SPOT_CHECKED)
            if op.crawl is not None:
                rules = msgspec.json.encode(op.crawl).decode()
                asked_to = None if op.crawl.since in (None, LAST) else 0
                rows[INSERT_CRAWL].append((job.n, rules, int(op.charged), len(op.tasks), asked_to))
            if op.on_drop is not None:
                rows[INSERT_FIELDS].append((job.n, "", b"", op.on_drop))
        if op.request is not None:
            rows[KEEP_REQUEST].append(kept_request(tx, job.n, *op.request))
        jobs[index] = job
    return jobs


def _take_keys(new: Sequence[_New], holders: Mapping[str, tuple[int, TaskId]], rows: _Rows) -> dict[int, TaskId]:
    """Take the dedupe keys of new tasks that nobody holds.

    Returns:
        For each task (its seq) that doesn't get its key, the id of the one that has it.
    """
    first: dict[str, _New] = {}
    for item in new:
        first.setdefault(item.digest, item)
    held = {digest: task for digest, (_, task) in holders.items()}
    rows[TAKE_KEYS] = [(digest, item.seq) for digest, item in first.items() if digest not in held]
    return {
        item.seq: held.get(item.digest) or first[item.digest].task.id
        for item in new
        if item.digest in held or first[item.digest] is not item
    }


def _create(tx: Transaction, new: Sequence[_New], rows: _Rows) -> None:
    """Create the tasks that got their keys, with the first event of each."""
    if not new:
        return
    hosts = tx.hosts.numbers(item.task.host for item in new)
    key_of = functools.cache(_key_of)  # most tasks of a submission share theirs, and making one costs 5 µs
    keys = [
        key_of(
            item.task.tier,
            item.task.kind,
            msgspec.json.encode(item.task.requires),
            None if item.task.requires.session is None else item.job.owner,
        )
        for item in new
    ]
    lanes = tx.hosts.lanes((key, hosts[item.task.host]) for key, item in zip(keys, new, strict=True))
    for item, key in zip(new, keys, strict=True):
        task, job = item.task, item.job
        host = hosts[task.host]
        row = TaskRow(
            seq=item.seq,
            id=task.id,
            job=job.n,
            priority=task.priority,
            reward_wei=str(task.reward_wei),
            max_attempts=task.max_attempts,
            max_run_s=task.max_run_s,
            created_at=tx.now,
            expires_at=tx.now + task.expires_in_s,
            status=Status.WAITING if task.not_before_s > 0 else Status.PENDING,
            lane=lanes[key, host],
            wake_at=tx.now + task.not_before_s if task.not_before_s > 0 else None,
            job_id=job.id,
            owner=job.owner,
            settle=job.settle,
            host=host,
            host_name=task.host,
            demand_key=key,
        )
        tx.add(row)
        rows[INSERT_TASKS].append((*_first_columns(row), rank(task.priority, tx.now)))
        rows[INSERT_BODIES].append((row.seq, encode_body(task), item.digest, task.dedupe_ttl_s))


def _key_of(tier: str, kind: str, requires: bytes, owner: str | None) -> str:
    asked = msgspec.json.decode(requires, type=Requires)
    return demand_key(Demand(tier=tier, kind=kind, requires=asked, owner=owner))
