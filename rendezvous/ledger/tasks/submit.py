"""Task submission, with dedupe keys and idempotency.

A dedupe key belongs to one task at a time, until ``dedupe_ttl_s`` after that task completes. A failed or cancelled task
frees its key immediately. A submission that repeats an ``Idempotency-Key`` gets the stored response.
"""

from __future__ import annotations

import functools
import hashlib
from binascii import b2a_base64
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final

import attrs
import msgspec
import orjson

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import PreparedTask, Submit, SubmitResult
from rendezvous.ledger.models.rows import TaskRow, decode_requirements, encode_body, encode_requirements
from rendezvous.ledger.policy.claim_limits import read_max_per_worker
from rendezvous.ledger.policy.eligibility import Requirements
from rendezvous.ledger.policy.families import choose_rules
from rendezvous.ledger.policy.order import rank
from rendezvous.ledger.policy.resources import read_resources
from rendezvous.ledger.state.request_options import SAVE_REQUEST, build_request_row
from rendezvous.ledger.state.storage_limits import check_room, measure_task
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.batches import record_batch
from rendezvous.ledger.tasks.cancel import cancel_task
from rendezvous.ledger.tasks.generations import choose_generation
from rendezvous.ledger.tasks.privacy import check_privacy, needs_trust
from rendezvous.ledger.tasks.reservations import reserve_new_tasks
from swarm.content.calls import CODE_KIND, COMMAND_FUNCTION, name_function, read_away_s, read_bundle, read_replaced_task
from swarm.model import REPLACED, TERMINAL, Actor, JobId, Refusal, RefusalCode, Settle, Status, TaskId
from swarm.wire import LAST, Requires
from swarm.wire.workers import Resources

JOBS: Final = Sql("""
    SELECT n, jobs.id, owner, settle, is_trusted_only, max_running
    FROM json_each(:ids) AS j JOIN jobs ON jobs.id = j.value
""")
INSERT_JOB: Final = Sql("""
    INSERT INTO jobs (n, id, owner, name, created_at, settle, acceptance, is_open, is_trusted_only, max_running)
    VALUES (:n, :id, :owner, :name, :created_at, :settle, :acceptance, :is_open, :is_trusted_only, :max_running)
""")
RESTRICT_JOB: Final = Sql("UPDATE jobs SET is_trusted_only = 1 WHERE n = :n")
#: The counter of jobs that use spot checks.
SPOT_CHECKED: Final = "spot_checked"
#: The frontier maintains these counts from then on.
INSERT_CRAWL: Final = Sql("""
    INSERT INTO crawls (job, rules, reached, pages, left_out, asked_to)
    VALUES (:job, :rules, '[]', :pages, '{}', :asked_to)
""")
INSERT_FIELDS: Final = Sql("""
    INSERT INTO job_fields (job, run, counts, on_drop) VALUES (:job, :run, :counts, :on_drop)
""")
INSERT_REPAIRS: Final = Sql("INSERT INTO job_repairs (job, run, repairs) VALUES (:job, :run, :repairs)")
LOAD_RESPONSE: Final = Sql("SELECT body_digest, answer FROM idempotency WHERE owner = :owner AND key = :key")
SAVE_RESPONSE: Final = Sql("""
    INSERT INTO idempotency (owner, key, body_digest, answer, at) VALUES (:owner, :key, :body_digest, :answer, :at)
""")
#: The task that last took each key. Its status and finish time determine whether it still holds the key.
HOLDERS: Final = Sql("""
    SELECT digest, dedupes.seq, tasks.id, status, finished_at, dedupe_ttl_s
    FROM json_each(:digests) AS j JOIN dedupes ON dedupes.digest = j.value
    LEFT JOIN tasks ON tasks.seq = dedupes.seq LEFT JOIN task_bodies ON task_bodies.seq = dedupes.seq
    WHERE tasks.job NOT IN (SELECT n FROM deleted_jobs)
""")
TAKE_KEYS: Final = Sql("""
    INSERT INTO dedupes (digest, seq) VALUES (:digest, :seq) ON CONFLICT (digest) DO UPDATE SET seq = excluded.seq
""")
INSERT_TASKS: Final = Sql("""
    INSERT INTO tasks (seq, id, job, priority, reward_wei, max_attempts, max_run_s, created_at, expires_at, status,
        lane, fence, wake_at, attempts, funding_generation, events, last_event, rank)
    VALUES (:seq, :id, :job, :priority, :reward_wei, :max_attempts, :max_run_s, :created_at, :expires_at, :status,
        :lane, 0, :wake_at, 0, :funding_generation, 1, :last_event, :rank)
""")
INSERT_BODIES: Final = Sql("""
    INSERT INTO task_bodies (seq, body, dedupe, dedupe_ttl_s) VALUES (:seq, :body, :dedupe, :dedupe_ttl_s)
""")
INSERT_BUNDLES: Final = Sql("""
    INSERT INTO job_bundles (job, cid, first_seq) VALUES (:job, :cid, :first_seq) ON CONFLICT DO NOTHING
""")
SET_REASON: Final = Sql("UPDATE tasks SET reason = :reason WHERE seq = :seq")
#: Reads all parameters of ``INSERT_TASKS`` except the rank from a ``TaskRow``.
_first_columns: Final = attrgetter(*INSERT_TASKS.names[:-1])
_URL_SAFE: Final = bytes.maketrans(b"+/", b"-_")
#: Pending rows per statement, with values in parameter order.
_Rows = defaultdict[Sql, list[tuple[Any, ...]]]


@attrs.frozen
class Job:
    """A row of ``jobs``."""

    n: int
    id: JobId
    owner: str
    settle: str | None
    is_trusted_only: int | None = None
    max_running: int | None = None


class _NewTask(msgspec.Struct, gc=False):
    """A task that is being inserted. ``op`` is the index of its submission."""

    op: int
    task: PreparedTask
    job: Job
    digest: str
    seq: int
    #: Set if it is imported as finished.
    outcome: Status | None = None
    result_bytes: int | None = None

    @property
    def status(self) -> Status:
        if self.outcome is not None:
            return self.outcome
        return Status.WAITING if self.task.not_before_s > 0 else Status.PENDING


def jobs_by_id(tx: Transaction, ids: Iterable[JobId]) -> dict[JobId, Job]:
    """Load jobs by ID, omitting those that do not exist."""
    return {columns[1]: Job(*columns) for columns in tx.db.rows(JOBS, ids=list(dict.fromkeys(ids)))}


# Dedupe keys


def dedupe_digest(owner: str, key: str) -> str:
    """Return the stored form of an owner's dedupe key. At 128 bits, finding a second preimage is infeasible."""
    digest = hashlib.blake2b(f"{owner}\0{key}".encode(), digest_size=16).digest()
    return b2a_base64(digest)[:22].translate(_URL_SAFE).decode()


def _digest_of(owner: str, task: PreparedTask) -> str:
    return task.kept_digest or dedupe_digest(owner, task.dedupe_key)


def encode_context(requires: Requires) -> str:
    """Return the requirements that change what a site serves, as the end of a default key. It is empty without any."""
    context = (requires.profile, requires.session, requires.region)
    return orjson.dumps(context).decode() if any(context) else ""


def _match_former_keys(tx: Transaction, op: Submit) -> Submit:
    """Use the former key of each task that an earlier release has stored with the same context."""
    digests = {
        index: dedupe_digest(op.owner, task.former_key) for index, task in enumerate(op.tasks) if task.former_key
    }
    if not digests:
        return op
    holders = holders_of(tx, digests.values())
    rows = tx.tasks([seq for seq, _ in holders.values()])
    contexts = {row.seq: encode_context(row.requirements.requires) for row in rows}
    tasks = list(op.tasks)
    for index, digest in digests.items():
        if digest in holders and contexts[holders[digest][0]] == encode_context(tasks[index].requires):
            tasks[index] = msgspec.structs.replace(tasks[index], kept_digest=digest)
    return msgspec.structs.replace(op, tasks=tuple(tasks))


def holders_of(tx: Transaction, digests: Iterable[str]) -> dict[str, tuple[int, TaskId]]:
    """Return the number and ID of the task that currently holds each key. Free keys are omitted."""
    return _query_holders(tx, digests)()


def _query_holders(tx: Transaction, digests: Iterable[str]) -> Callable[[], dict[str, tuple[int, TaskId]]]:
    """Start the ``holders_of`` query, so that it shares a round trip with the next statement."""
    unique = list(dict.fromkeys(digests))
    if not unique:
        return dict
    fetch_rows = tx.db.send_query(HOLDERS, digests=unique)

    def holders() -> dict[str, tuple[int, TaskId]]:
        held: dict[str, tuple[int, TaskId]] = {}
        for digest, seq, task, status, finished_at, ttl_s in fetch_rows():
            has_expired = status == Status.COMPLETED and (finished_at or 0.0) + (ttl_s or 0.0) <= tx.now
            if status not in (None, Status.FAILED, Status.CANCELLED) and not has_expired:
                held[digest] = (seq, task)
        return held

    return holders


def take_key(tx: Transaction, digest: str, seq: int) -> None:
    """Assign a free dedupe key to a task."""
    tx.db.write(TAKE_KEYS, [{"digest": digest, "seq": seq}])


# Submissions


def submit(tx: Transaction, ops: Sequence[Submit]) -> list[SubmitResult | Refusal]:
    """Process a batch of submissions, and return the result of each."""
    ops = [_match_former_keys(tx, op) for op in ops]
    firsts, repeated = _group_by_idempotency_key(ops)
    responses = stored_responses(tx, firsts)
    responses = _check_storage(tx, ops) | _check_code(tx, ops) | responses  # a repeated submission keeps its response
    fresh = [index for index in range(len(ops)) if index not in responses and index not in repeated]
    unpaid = {index: ops[index] for index in fresh if not _is_paid(ops[index])}
    if unpaid:
        responses |= _insert(tx, unpaid)
    for index in fresh:
        if _is_paid(ops[index]):  # one at a time, because the available funds depend on earlier charges
            refusal = _check_funds(tx, ops[index])
            responses |= _insert(tx, {index: ops[index]}) if refusal is None else {index: refusal}
    for index, first in repeated.items():
        responses[index] = (
            responses[first] if ops[first].body_digest == ops[index].body_digest else _idempotency_mismatch()
        )
    _record_batches(tx, ops, responses)
    return [responses[index] for index in range(len(ops))]


def _record_batches(tx: Transaction, ops: Sequence[Submit], responses: Mapping[int, SubmitResult | Refusal]) -> None:
    for index, op in enumerate(ops):
        if isinstance(response := responses[index], SubmitResult):
            record_batch(tx, response.job, op)


def _group_by_idempotency_key(ops: Sequence[Submit]) -> tuple[dict[int, Submit], dict[int, int]]:
    """Return the first submission with each key by index, and for each later one the index of the first."""
    repeated: dict[int, int] = {}
    first_by_key: dict[tuple[str, str], int] = {}
    for index, op in enumerate(ops):
        if op.idempotency_key is not None:
            first = first_by_key.setdefault((op.owner, op.idempotency_key), index)
            if first != index:
                repeated[index] = first
    return {index: ops[index] for index in first_by_key.values()}, repeated


def _check_storage(tx: Transaction, ops: Sequence[Submit]) -> dict[int, SubmitResult | Refusal]:
    """Reject the submissions for which there is no room."""
    return {index: refusal for index, op in enumerate(ops) if (refusal := check_room(tx, op))}


def _check_code(tx: Transaction, ops: Sequence[Submit]) -> dict[int, Refusal]:
    """Reject the submissions that bring code without the operator's permission, or in a task that is not a call."""
    refusals: dict[int, Refusal] = {}
    for index, op in enumerate(ops):
        tasks = [task for task in op.tasks if task.kind == CODE_KIND]
        if not tasks:
            continue
        if refusal := tx.rule_cache.check_code_sender(CODE_KIND, op.owner):
            refusals[index] = refusal
        elif any(task.urls for task in tasks):
            refusals[index] = Refusal(RefusalCode.BAD_REQUEST, f"a task of kind {CODE_KIND} cannot have URLs")
    return refusals


def _is_paid(op: Submit) -> bool:
    return op.budget_wei is not None or any(task.reward_wei for task in op.tasks)


def _check_funds(tx: Transaction, op: Submit) -> Refusal | None:
    """Reject a submission whose new tasks cost more than the available funds, before anything is written."""
    prepaid = tx.money.find_prepaid(task.id for task in op.tasks)
    if prepaid and len(prepaid) == len(op.tasks):
        return None  # already charged, even if that exceeded a limit
    rewards = {_digest_of(op.owner, task): task.reward_wei for task in reversed(op.tasks) if task.id not in prepaid}
    held = holders_of(tx, rewards)
    job = jobs_by_id(tx, [op.job]).get(op.job)
    if job is not None and job.owner != op.owner:
        return None  # rejected later as not found
    total_wei = sum(reward for digest, reward in rewards.items() if digest not in held)
    return tx.money.check(op.job, total_wei, op)


def _idempotency_mismatch() -> Refusal:
    return Refusal(
        RefusalCode.IDEMPOTENCY_MISMATCH,
        "this Idempotency-Key was used for a different request; resend that request unchanged, or use a new key",
    )


def stored_responses(tx: Transaction, ops: Mapping[int, Submit]) -> dict[int, SubmitResult | Refusal]:
    """Return the stored responses for submissions whose idempotency keys were used before."""
    responses: dict[int, SubmitResult | Refusal] = {}
    batch = [{"owner": op.owner, "key": op.idempotency_key} for op in ops.values()]
    for (index, op), rows in zip(ops.items(), tx.db.each(LOAD_RESPONSE, batch), strict=True):
        for digest, response in rows:
            if bytes(digest) != op.body_digest:
                responses[index] = _idempotency_mismatch()
                continue
            stored = orjson.loads(response)
            tasks = tuple((task, created) for task, created in stored["tasks"])
            responses[index] = SubmitResult(job=stored["job"], tasks=tasks)
    return responses


def _insert(tx: Transaction, ops: Mapping[int, Submit]) -> dict[int, SubmitResult | Refusal]:
    responses: dict[int, SubmitResult | Refusal] = {}
    digests = {index: [_digest_of(op.owner, task) for task in op.tasks] for index, op in ops.items()}
    fetch_holders = _query_holders(tx, (digest for op_digests in digests.values() for digest in op_digests))
    cache_hosts = tx.hosts.prefetch(task.host for op in ops.values() for task in op.tasks)
    rows: _Rows = defaultdict(list)
    jobs = _resolve_jobs(tx, ops, responses, rows)
    cache_hosts()
    new_tasks = [
        _NewTask(index, task, job, digest, tx.next("task"))
        for index, job in jobs.items()
        for task, digest in zip(ops[index].tasks, digests[index], strict=True)
    ]
    holders = _take_keys(new_tasks, fetch_holders(), rows)
    tx.db.write_together(rows)  # a database server executes these while the remaining rows are built
    rows.clear()
    created = [item for item in new_tasks if item.seq not in holders]
    _mark_replaced(tx, created)
    _create_tasks(tx, created, rows)
    results: dict[int, list[tuple[TaskId, bool]]] = {index: [] for index in jobs}
    for item in new_tasks:
        holder = holders.get(item.seq)
        results[item.op].append((item.task.id, True) if holder is None else (holder, False))
    for index, job in jobs.items():
        op = ops[index]
        responses[index] = SubmitResult(job=job.id, tasks=tuple(results[index]))
        if op.idempotency_key is not None:
            response = orjson.dumps({"job": job.id, "tasks": results[index]}).decode()
            rows[SAVE_RESPONSE].append((op.owner, op.idempotency_key, op.body_digest, response, tx.now))
    tx.db.write_together(rows)
    reserve_new_tasks(tx, [item.task.id for item in new_tasks])
    return responses


def check_tasks(tx: Transaction, job: Job, tasks: tuple[PreparedTask, ...]) -> Refusal | None:
    """Reject tasks of a kind that the job's owner could not submit to it."""
    op = Submit(owner=job.owner, job=job.id, job_named=True, name=None, tasks=tasks)
    return _check_job(op, job) or _check_code(tx, [op]).get(0)


def insert_imported(
    tx: Transaction, job: Job, tasks: Sequence[tuple[PreparedTask, Status, int | None]], held_keys: Container[str]
) -> list[int]:
    """Insert tasks, each with its status and the size of its result, and return their numbers."""
    new_tasks = []
    for task, status, result_bytes in tasks:
        item = _NewTask(0, task, job, _digest_of(job.owner, task), tx.next("task"))
        if status in TERMINAL:
            item.outcome = status
            item.result_bytes = result_bytes
        new_tasks.append(item)
    # Among tasks with the same key, the last one that has not given it up takes it.
    claimants = sorted(new_tasks, key=lambda item: item.outcome not in (Status.FAILED, Status.CANCELLED))
    rows: _Rows = defaultdict(list)
    rows[TAKE_KEYS] = list({item.digest: item.seq for item in claimants if item.digest not in held_keys}.items())
    _create_tasks(tx, new_tasks, rows)
    tx.db.write_together(rows)
    return [item.seq for item in new_tasks]


def _resolve_jobs(
    tx: Transaction, ops: Mapping[int, Submit], responses: dict[int, SubmitResult | Refusal], rows: _Rows
) -> dict[int, Job]:
    """Find or create each submission's job. Reject submissions to another owner's job."""
    existing = jobs_by_id(tx, (op.job for op in ops.values()))
    jobs: dict[int, Job] = {}
    for index, op in ops.items():
        job = existing.get(op.job)
        is_trusted_only = job is not None and bool(job.is_trusted_only)
        refusal = _check_job(op, job)
        if refusal is None and not is_trusted_only:
            refusal = check_privacy(
                op, tx.settings.store_access, has_trusted_worker=lambda: bool(tx.rule_cache.trusted)
            )
        if refusal is not None:
            responses[index] = refusal
            continue
        must_restrict = not is_trusted_only and (op.trusted_only or needs_trust(op))
        if job is None:
            baseline = None if op.crawl is None or op.crawl.since == LAST else op.crawl.since
            if baseline is not None and not jobs_by_id(tx, [baseline]):
                message = f"the baseline {baseline} has just been deleted; submit the crawl again"
                responses[index] = Refusal(RefusalCode.NOT_FOUND, message)
                continue
            job = existing[op.job] = _create_job(tx, op, rows, is_trusted_only=must_restrict)
        elif must_restrict:  # its earlier tasks stay as they are, because they share no cookies with these
            job = existing[op.job] = attrs.evolve(job, is_trusted_only=1)
            tx.db.run(RESTRICT_JOB, n=job.n)
        if op.request is not None:
            rows[SAVE_REQUEST].append(build_request_row(tx, job.n, *op.request))
        jobs[index] = job
    return jobs


def _create_job(tx: Transaction, op: Submit, rows: _Rows, *, is_trusted_only: bool) -> Job:
    settle = op.settle.value if op.settle is Settle.CHANNEL else None
    job = Job(tx.next("job"), op.job, op.owner, settle, int(is_trusted_only), op.max_running)
    acceptance = None if op.acceptance in (None, "trust") else op.acceptance
    flags = (int(op.is_open), job.is_trusted_only, job.max_running)
    rows[INSERT_JOB].append((job.n, job.id, job.owner, op.name, tx.now, settle, acceptance, *flags))
    if acceptance is not None:
        tx.next(SPOT_CHECKED)
    if op.crawl is not None:
        rules = msgspec.json.encode(op.crawl).decode()
        revisit_cursor = None if op.crawl.since in (None, LAST) else 0
        rows[INSERT_CRAWL].append((job.n, rules, len(op.tasks), revisit_cursor))
    if op.on_drop is not None:
        rows[INSERT_FIELDS].append((job.n, "", b"", op.on_drop))
    if op.repairs is not None:
        rows[INSERT_REPAIRS].append((job.n, *op.repairs))
    return job


def _check_job(op: Submit, job: Job | None) -> Refusal | None:
    """Reject a submission that may not be added to the job that it names."""
    if job is None and not op.job_named:
        return None
    if job is None or job.owner != op.owner:
        return Refusal(RefusalCode.NOT_FOUND, f"job {op.job} not found")
    if op.trusted_only and not job.is_trusted_only:
        return Refusal(RefusalCode.BAD_REQUEST, "trusted_only can only be set when a job is created")
    if job.max_running is not None and not all(choose_rules(task.kind, task.urls).takes_turns for task in op.tasks):
        return Refusal(RefusalCode.BAD_REQUEST, "a job with max_running accepts only tasks without URLs")
    return None


def _take_keys(
    new_tasks: Sequence[_NewTask], holders: Mapping[str, tuple[int, TaskId]], rows: _Rows
) -> dict[int, TaskId]:
    """Assign the free dedupe keys to new tasks.

    Returns:
        A mapping from each duplicate task's number to the ID of the task that holds its key.
    """
    first: dict[str, _NewTask] = {}
    for item in new_tasks:
        first.setdefault(item.digest, item)
    held = {digest: task for digest, (_, task) in holders.items()}
    rows[TAKE_KEYS] = [(digest, item.seq) for digest, item in first.items() if digest not in held]
    return {
        item.seq: held.get(item.digest) or first[item.digest].task.id
        for item in new_tasks
        if item.digest in held or first[item.digest] is not item
    }


def _create_tasks(tx: Transaction, new_tasks: Sequence[_NewTask], rows: _Rows) -> None:
    """Insert the tasks, each with its first event."""
    if not new_tasks:
        return
    _record_bundles(new_tasks, rows)
    hosts = tx.hosts.numbers(item.task.host for item in new_tasks)
    key_of = functools.cache(_requirements_key)  # building a key costs 5 µs, and most tasks in a submission share one
    keys = [
        key_of(
            item.task.tier,
            item.task.kind,
            msgspec.json.encode(item.task.requires),
            item.job.owner,
            bool(item.job.is_trusted_only),
            priority=item.task.priority,
            has_urls=bool(item.task.urls),
            resources=read_resources(item.task.spec),
            job=item.job.id,
            max_per_worker=read_max_per_worker(item.task.spec),
            function=name_function(item.task.kind, item.task.spec),
            confirms_errors=item.task.spec.get("confirms_errors") is True,
            away_s=read_away_s(item.task.spec),
        )
        for item in new_tasks
    ]
    queue_jobs = [
        item.job.n if decode_requirements(key).rules.takes_turns else 0
        for item, key in zip(new_tasks, keys, strict=True)
    ]
    wanted: defaultdict[int, list[tuple[str, int]]] = defaultdict(list)
    for item, key, queue_job in zip(new_tasks, keys, queue_jobs, strict=True):
        wanted[queue_job].append((key, hosts[item.task.host]))
    queues = {queue_job: tx.hosts.queues(pairs, job=queue_job) for queue_job, pairs in wanted.items()}
    for item, key, queue_job in zip(new_tasks, keys, queue_jobs, strict=True):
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
            status=item.status,
            result_bytes=item.result_bytes,
            funding_generation=choose_generation(tx, job.n, task),
            lane=queues[queue_job][key, host],
            wake_at=tx.now + task.not_before_s if task.not_before_s > 0 else None,
            job_id=job.id,
            owner=job.owner,
            settle=job.settle,
            host=host,
            host_name=task.host,
            demand_key=key,
            queue_job=queue_job,
        )
        body = encode_body(task)
        tx.add(row, size_bytes=measure_task(body))
        rows[INSERT_TASKS].append((*_first_columns(row), rank(task.priority, tx.now)))
        rows[INSERT_BODIES].append((row.seq, body, item.digest, task.dedupe_ttl_s))
        if task.request is not None:
            rows[SAVE_REQUEST].append(build_request_row(tx, job.n, *task.request))


def _mark_replaced(tx: Transaction, new_tasks: Sequence[_NewTask]) -> None:
    """Cancel and mark the tasks that these repeat, so that they neither run again nor add a second result."""
    for item in new_tasks:
        if replaced := read_replaced_task(item.task.kind, item.task.spec):
            row = tx.tasks_by_id([replaced]).get(replaced)
            if row is None or row.job != item.job.n:
                continue
            if row.status not in TERMINAL:  # someone has retried it since the pool saw it fail
                cancel_task(tx, row, Actor.REQUESTER)
            row.reason = REPLACED
            tx.db.run(SET_REASON, seq=row.seq, reason=row.reason)


def _record_bundles(new_tasks: Sequence[_NewTask], rows: _Rows) -> None:
    """Record the versions of the code that the tasks bring, so that no reader has to search a job's specs."""
    first_seqs: dict[tuple[int, str], int] = {}
    for item in new_tasks:
        if cid := read_bundle(item.task.kind, item.task.spec):
            first_seqs.setdefault((item.job.n, cid), item.seq)
    for (job, cid), seq in first_seqs.items():
        rows[INSERT_BUNDLES].append((job, cid, seq))


def _requirements_key(
    tier: str,
    kind: str,
    requires: bytes,
    owner: str,
    is_trusted_only: bool,
    *,
    priority: int,
    has_urls: bool,
    resources: Resources | None,
    job: JobId,
    max_per_worker: int | None,
    function: str,
    confirms_errors: bool,
    away_s: float | None,
) -> str:
    decoded = msgspec.json.decode(requires, type=Requires)
    if is_trusted_only:
        decoded = msgspec.structs.replace(decoded, trusted=True)
    rules = choose_rules(kind, has_urls)
    requirements = Requirements(
        tier=tier,
        kind=kind,
        requires=decoded,
        owner=owner if rules.takes_turns or decoded.session is not None else None,
        has_urls=has_urls,
        priority=priority if rules.takes_turns else None,
        resources=resources if rules.uses_process else None,
        function=function if kind == CODE_KIND else None,
        away_s=away_s if rules.survives_outages else None,
    )
    if rules.depends_on_machine and confirms_errors:
        requirements = attrs.evolve(requirements, job=job, confirms_errors=True)
    if requirements.function == COMMAND_FUNCTION:  # see fault_scope
        requirements = attrs.evolve(requirements, job=job)
    if rules.uses_process and max_per_worker is not None:
        requirements = attrs.evolve(requirements, job=job, max_per_worker=max_per_worker)
    return encode_requirements(requirements)
