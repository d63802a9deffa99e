"""The operations that import jobs.

A job may arrive in many requests. It is created with a pause and a warning, and loses both once the ledger has as many
rows as the export declares. An import that stops early therefore leaves a job that neither runs nor counts as complete,
and repeating the import continues it.
"""

from __future__ import annotations

import functools
from collections.abc import Container, Iterable, Sequence
from itertools import groupby
from typing import Final

from msgspec.structs import asdict, replace

from rendezvous.ledger.admin import PUT_PAUSE, resume
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.admin_ops import Resume
from rendezvous.ledger.models.base import Operation, Value
from rendezvous.ledger.models.ops import PreparedTask, Submit, SubmitResult
from rendezvous.ledger.policy.pauses import THE_IMPORT, Scope
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.storage_limits import find_limit
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.generations import mark_reimported
from rendezvous.ledger.tasks.submit import Job, check_tasks, holders_of, insert_imported, jobs_by_id, submit
from rendezvous.ledger.transfer.format import (
    SIZE_QUERIES,
    FieldsRow,
    InputRow,
    JobRow,
    JobState,
    NameRow,
    Omission,
    PauseRow,
    Progress,
    Row,
    State,
    TrailRow,
    WarningRow,
    describe_import_pause,
    describe_omissions,
)
from swarm.content.calls import CODE_KIND, KIND_PREFIX
from swarm.model import CRAWL_KIND, TERMINAL, JobId, Refusal, RefusalCode, Status, TaskId
from swarm.wire import REQUEST_DIGEST_KEY, FieldWarning, encode
from swarm.wire.jobs import PARTLY_IMPORTED

_PARTIAL: Final = "only part of the job was imported (import the whole file)"
_EARLIER: Final = (
    "the job comes from an export of 0.5.0 or earlier, or a filtered file, which lacks its settings and finished tasks"
)

_compile: Final = functools.cache(Sql)


def _build_update(table: str, columns: Iterable[str], key: str) -> Sql:
    assignments = ", ".join(f"{name} = :{name}" for name in columns)
    return Sql(f"UPDATE {table} SET {assignments} WHERE {table}.{key} = :{key}")  # noqa: S608 -- constants


_SET_SETTINGS: Final = _build_update("jobs", JobRow.__struct_fields__, "n")
_SET_PROGRESS: Final = _build_update("tasks", Progress.__struct_fields__, "seq")
_SET_REPORT: Final = _build_update("task_bodies", ["report"], "seq")
_START_REVISITS: Final = Sql("UPDATE crawls SET asked_to = 0 WHERE job = :job")
_INSERT_BUDGET: Final = Sql("""
    INSERT INTO budgets (job, owner, budget_wei, spent_wei) VALUES (:job, :owner, :budget_wei, '0')
""")
_DELETE_BUDGET: Final = Sql("DELETE FROM budgets WHERE job = :job")
_DELETE_JOB: Final = Sql("DELETE FROM jobs WHERE n = :job")
_INSERT_REPAIRED: Final = Sql("""
    INSERT INTO repaired_results (original, job, result) VALUES (:original, :job, :result) ON CONFLICT DO NOTHING
""")
_FIND_TASKS: Final = Sql("""
    SELECT tasks.id, seq, job, status FROM json_each(:ids) AS j JOIN tasks ON tasks.id = j.value
    UNION ALL SELECT archive.id, seq, job, status FROM json_each(:ids) AS j JOIN archive ON archive.id = j.value
""")
_IS_BEING_DELETED: Final = Sql("SELECT n FROM deleted_jobs WHERE id = :id")
_IS_PARTIAL: Final = Sql("SELECT job FROM field_warnings WHERE job = :job AND field = :field AND ended IS NULL")


class ImportedTask(Value, frozen=True):
    """A task with its original ID."""

    task: PreparedTask
    status: Status
    state: State


class RestoredTasks(Value, frozen=True):
    """Whether each task was created, and whether the job accepts the rest of this export."""

    outcomes: dict[TaskId, bool | Refusal]
    is_importing: bool


class RestoreTasks(Operation[RestoredTasks | Refusal], frozen=True, kw_only=True):
    """An operation that adds a part of an exported job. The tasks' results must be in the store."""

    owner: str
    job: JobId
    state: JobState
    tasks: tuple[ImportedTask, ...]
    rows: tuple[Row, ...]


class FinishImport(Operation[None], frozen=True, kw_only=True):
    """An operation that lets a job continue if all of it has arrived."""

    job: JobId
    state: JobState


class SubmitEarlierExport(Operation[SubmitResult | Refusal], frozen=True, kw_only=True):
    """An operation that submits tasks that were exported without their job."""

    submission: Submit


class _StoredTask(Value, frozen=True):
    seq: int
    job: int
    status: str


def restore_tasks(tx: Transaction, op: RestoreTasks) -> RestoredTasks | Refusal:
    existing = jobs_by_id(tx, [op.job]).get(op.job)
    job = existing or _create_job(tx, op)
    if isinstance(job, Refusal):
        return job
    if job.owner != op.owner:
        return Refusal(RefusalCode.NOT_FOUND, f"job {op.job} belongs to another owner")
    is_importing = existing is None or _is_importing(tx, op.job, op.state)
    stored = _find_tasks(tx, [item.task.id for item in op.tasks])
    outcomes = {item.task.id: _check_task(item, stored.get(item.task.id), job, is_importing) for item in op.tasks}
    if not is_importing:
        return RestoredTasks(outcomes, is_importing=False)
    new = {item.task.id: item for item in op.tasks if outcomes[item.task.id] is True}
    accepted, refusals, holders = _select_tasks(tx, job, list(new.values()))
    outcomes |= refusals
    if existing is None:
        if not accepted:  # the checks needed the job's settings, but an empty job would look done
            tx.db.run(_DELETE_BUDGET, job=job.n)
            tx.db.run(_DELETE_JOB, job=job.n)
            return RestoredTasks(outcomes, is_importing=False)
        _start_import(tx, job, op.state)
    _add_tasks(tx, job, accepted, holders)
    _insert_rows(tx, job.n, [row for row in op.rows if not isinstance(row, InputRow)])
    return RestoredTasks(outcomes, is_importing=True)


def _is_importing(tx: Transaction, job: JobId, state: JobState) -> bool:
    """Check whether a job still has the pause with which this export created it."""
    pause = tx.rule_cache.rules.pauses.jobs.get(job)
    return pause is not None and (pause.who, pause.since) == (THE_IMPORT, state.changed_at)


def _find_tasks(tx: Transaction, ids: list[TaskId]) -> dict[TaskId, _StoredTask]:
    if not ids:
        return {}
    return {task: _StoredTask(*columns) for task, *columns in tx.db.rows(_FIND_TASKS, ids=ids)}


def _create_job(tx: Transaction, op: RestoreTasks) -> Job | Refusal:
    state = op.state
    if tx.db.rows(_IS_BEING_DELETED, id=op.job):
        return Refusal(RefusalCode.WRONG_STATUS, f"job {op.job} is still being deleted; try again later")
    if refusal := tx.rule_cache.refuse_revoked(op.owner) or _check_baseline(tx, op):
        return refusal
    acceptance = state.settings.acceptance
    submit(tx, [Submit(owner=op.owner, job=op.job, job_named=False, name=None, tasks=(), acceptance=acceptance)])
    number = jobs_by_id(tx, [op.job])[op.job].n
    tx.db.write(_SET_SETTINGS, [{**asdict(state.settings), "n": number}])
    if state.has_allowance or state.budget_wei is not None:
        payer = op.owner if state.has_allowance else None
        tx.db.write(_INSERT_BUDGET, [{"job": number, "owner": payer, "budget_wei": state.budget_wei}])
    return jobs_by_id(tx, [op.job])[op.job]


def _start_import(tx: Transaction, job: Job, state: JobState) -> None:
    if state.crawl is not None:  # until its unfinished tasks arrive, it would seem ready to revisit its baseline
        _insert_rows(tx, job.n, [replace(state.crawl, asked_to=None)])
    mark_reimported(tx, job.n, job.id)
    _warn(tx, job, _PARTIAL)
    _pause(tx, job, PauseRow(THE_IMPORT, _PARTIAL, state.changed_at))


def _check_baseline(tx: Transaction, op: RestoreTasks) -> Refusal | None:
    since = op.state.crawl.since if op.state.crawl else None
    if since is None:
        return None
    baseline = jobs_by_id(tx, [since]).get(since)
    if baseline is not None and baseline.owner != op.owner:
        return Refusal(RefusalCode.NOT_FOUND, f"the baseline {since} belongs to another owner")
    if op.state.baseline is not None and (baseline is None or _is_partial(tx, baseline)):
        return Refusal(RefusalCode.NOT_FOUND, f"import all lines of the baseline {since} first")
    return None


def _check_task(item: ImportedTask, stored: _StoredTask | None, job: Job, is_importing: bool) -> bool | Refusal:
    """Return whether a task is new. Reject one that contradicts the ledger."""
    if stored is None and is_importing:
        return True
    if stored is not None and stored.job != job.n:
        return Refusal(RefusalCode.WRONG_STATUS, f"task {item.task.id} belongs to another job")
    if stored is None or (item.status is Status.COMPLETED and stored.status != Status.COMPLETED):
        message = f"this root has another state of job {job.id}; to replace it, use swarm cancel and swarm rm first"
        return Refusal(RefusalCode.WRONG_STATUS, message)
    return False


def _select_tasks(
    tx: Transaction, job: Job, items: list[ImportedTask]
) -> tuple[list[ImportedTask], dict[TaskId, Refusal], Container[str]]:
    """Return the tasks that a submission could add, the reasons for the others, and the dedupe keys that are held."""
    holders = holders_of(tx, [str(item.task.kept_digest) for item in items])
    refusals = {}
    for item in items:
        if item.status not in TERMINAL and (holder := holders.get(str(item.task.kept_digest))):
            refusals[item.task.id] = Refusal(RefusalCode.WRONG_STATUS, f"task {holder[1]} has the same dedupe key")
    items = [item for item in items if item.task.id not in refusals]
    if items and (refusal := _check_limits(tx, job, items)):
        return [], refusals | {item.task.id: refusal for item in items}, holders
    return items, refusals, holders


def _add_tasks(tx: Transaction, job: Job, items: list[ImportedTask], holders: Container[str]) -> None:
    if not items:
        return
    tasks = [(item.task, item.status, item.state.progress.result_bytes) for item in items]
    _restore_progress(tx, job, dict(zip(insert_imported(tx, job, tasks, holders), items, strict=True)))


def _check_limits(tx: Transaction, job: Job, items: Sequence[ImportedTask]) -> Refusal | None:
    if refusal := check_tasks(tx, job, tuple(item.task for item in items)):
        return refusal
    limit = find_limit(tx, job.owner)
    if limit is not None and (refusal := limit.check(sum(item.state.progress.result_bytes or 0 for item in items))):
        return refusal
    total_wei = sum(item.task.reward_wei for item in items if item.status not in TERMINAL)
    return tx.money.check(job.id, total_wei) if total_wei else None


def _restore_progress(tx: Transaction, job: Job, items: dict[int, ImportedTask]) -> None:
    rows = []
    for seq, item in items.items():
        progress = item.state.progress
        if item.status not in TERMINAL:  # this root funds it anew
            progress = Progress(tx.now, progress.attempts, progress.reason, progress.detail)
        rows.append({**asdict(progress), "seq": seq})
        if item.state.report is not None:
            tx.db.write(_SET_REPORT, [{"report": item.state.report, "seq": seq}])
        if item.state.repaired is not None and progress.result is not None:
            tx.db.write(_INSERT_REPAIRED, [{"original": progress.result, "job": job.n, "result": item.state.repaired}])
    tx.db.write(_SET_PROGRESS, rows)


def _insert_rows(tx: Transaction, job: int, rows: Sequence[Row]) -> None:
    """Insert rows that the job does not have yet. Skip those that refer to a missing task."""
    tasks = _find_tasks(tx, list({row.task for row in rows if isinstance(row, NameRow)}))
    seqs = {task: stored.seq for task, stored in tasks.items() if stored.job == job}
    for row_type, group in groupby(rows, type):
        records = [{**asdict(row), "job": job} for row in group]
        if row_type is NameRow:
            records = [{**record, "seq": seqs[record["task"]]} for record in records if record["task"] in seqs]
        elif row_type is FieldsRow:  # the review of a partial job may have added one
            _delete_rows(tx, job, FieldsRow)
        tx.db.write(_build_insert(row_type), records)


def _build_insert(row_type: type[Row]) -> Sql:
    names = ["seq" if name == "task" else name for name in row_type.__struct_fields__]
    if row_type is not TrailRow:
        names.append("job")
    columns = ", ".join(names)
    values = ", ".join(f":{name}" for name in names)
    return _compile(f"INSERT INTO {row_type.get_table()} ({columns}) VALUES ({values}) ON CONFLICT DO NOTHING")  # noqa: S608 -- constants


def _delete_rows(tx: Transaction, job: int, row_type: type[Row]) -> None:
    tx.db.run(_compile(f"DELETE FROM {row_type.get_table()} WHERE job = :job"), job=job)  # noqa: S608 -- constants


def finish_import(tx: Transaction, op: FinishImport) -> None:
    state = op.state
    job = jobs_by_id(tx, [op.job]).get(op.job)
    if job is None or not _is_importing(tx, op.job, state):
        return
    for table, sql in SIZE_QUERIES.items():
        if table in state.sizes and tx.db.rows(_compile(sql), job=job.n)[0][0] < state.sizes[table]:
            return
    _delete_rows(tx, job.n, WarningRow)
    _insert_rows(tx, job.n, [*state.warnings, *state.repairs])
    if state.crawl is not None and state.crawl.asked_to is not None:
        tx.db.run(_START_REVISITS, job=job.n)  # the cursor is a task number; starting again skips the known pages
    if Omission.UNSUBMITTED in state.omitted:
        _warn(tx, job, describe_omissions((Omission.UNSUBMITTED,)))
    if pause := _choose_pause(state, now=tx.now):
        _pause(tx, job, pause)
    else:
        resume(tx, Resume(scope=Scope.JOB, name=job.id, who=THE_IMPORT, why="the whole job was imported"))


def _choose_pause(state: JobState, *, now: float) -> PauseRow | None:
    if not state.omitted:
        return state.pause
    why = describe_import_pause(state)
    if state.pause is not None and state.pause.who != THE_IMPORT:
        why += f"; {state.pause.who} had paused it too: {state.pause.why or 'no reason given'}"
    return PauseRow(THE_IMPORT, why, now)


def submit_earlier_export(tx: Transaction, op: SubmitEarlierExport) -> SubmitResult | Refusal:
    """Submit the tasks, mark a new job as partial, and pause it if its tasks depend on settings."""
    submission = op.submission
    is_new = not jobs_by_id(tx, [submission.job])
    (result,) = submit(tx, [submission])
    if isinstance(result, Refusal):
        return result
    job = jobs_by_id(tx, [submission.job])[submission.job]
    if is_new:
        _warn(tx, job, _EARLIER)
    created = [task for task, (_, is_created) in zip(submission.tasks, result.tasks, strict=True) if is_created]
    risks = dict.fromkeys(risk for task in created for risk in _list_risks(task))
    if risks and _is_partial(tx, job):
        why = f"{_EARLIER}, so {' and '.join(risks)} (use an unfiltered export of an upgraded root)"
        _pause(tx, job, PauseRow(THE_IMPORT, why, tx.now))
    return result


def _list_risks(task: PreparedTask) -> list[str]:
    is_call = task.kind == CODE_KIND or task.kind.startswith(KIND_PREFIX)
    risks = {
        "it follows no links": task.kind == CRAWL_KIND,
        "it pays per task, without a budget or spot checks": task.reward_wei > 0,
        "tasks with headers, cookies, a body or a login fail": REQUEST_DIGEST_KEY in task.spec,
        "calls with uploaded code or inputs fail": is_call,
    }
    return [risk for risk, applies in risks.items() if applies]


def _is_partial(tx: Transaction, job: Job) -> bool:
    return bool(tx.db.rows(_IS_PARTIAL, job=job.n, field=PARTLY_IMPORTED))


def _warn(tx: Transaction, job: Job, message: str) -> None:
    warning = FieldWarning(field=PARTLY_IMPORTED, message=message, hint=f"swarm results {job.id} --accept")
    _insert_rows(tx, job.n, [WarningRow(PARTLY_IMPORTED, tx.now, encode(warning).decode())])


def _pause(tx: Transaction, job: Job, pause: PauseRow) -> None:
    tx.db.run(PUT_PAUSE, scope=Scope.JOB.value, name=job.id, who=pause.who, why=pause.why, now=pause.since)
    log_action(tx, who=THE_IMPORT, action="paused", subject=f"job {job.id}", why=pause.why)
