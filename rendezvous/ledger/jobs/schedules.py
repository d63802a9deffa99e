"""Ledger operations for schedules.

A due run becomes a job and advances its schedule in one transaction, so it starts exactly once, even if several roots
race or one crashes. The root that loses the race finds that the run is no longer due.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Any, Final

import attrs
import msgspec
import orjson

from rendezvous.ledger.cluster.timekeeper import confirmed_time
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.jobs import deliveries
from rendezvous.ledger.models.base import Operation, Value
from rendezvous.ledger.models.ops import Submit, SubmitResult
from rendezvous.ledger.policy.schedules import Step, Timing, due_after, next_step
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.request_options import decrypt, encrypt
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.submit import jobs_by_id, stored_responses, submit
from swarm.model import JobId, Refusal, RefusalCode
from swarm.protocol.schedules import AfterDowntime, Overlap
from swarm.wire import REQUEST_DIGEST_KEY, Submission, decode

# Operations


class AddSchedule(Operation[Refusal | None], frozen=True, kw_only=True):
    """An operation that creates a schedule.

    It is rejected if the owner has a different schedule with this name. Repeating an identical request succeeds.
    """

    id: str
    owner: str
    name: str
    timing: Timing
    #: Ignored, like ``Submit.charged``.
    charged: bool = False
    paused: bool
    #: ``swarm.wire.Submission`` as JSON.
    submission: str
    #: The request options, as (the digest in the tasks' ``spec``, JSON).
    request: tuple[str, str] | None
    #: ``swarm.protocol.deliveries.ScheduleOutput`` as JSON.
    output: str | None = None


class ChangeSchedule(Operation[Refusal | None], frozen=True, kw_only=True):
    """An operation that updates a schedule. Attributes that are None are left unchanged."""

    schedule: int
    timing: Timing | None = None
    paused: bool | None = None
    submission: str | None = None
    #: The request options of ``submission``.
    request: tuple[str, str] | None = None
    #: For the audit log: the operator who pauses or resumes the schedule, and the reason.
    who: str | None = None
    why: str = ""
    #: A new output as JSON, or an empty string to remove it.
    output: str | None = None


class PutPart(Operation[None], frozen=True, kw_only=True):
    """An operation that stores an additional batch of tasks to submit on each run."""

    schedule: int
    part: int
    submission: str


class RemoveSchedule(Operation[None], frozen=True, kw_only=True):
    """An operation that deletes a schedule. Its jobs are kept."""

    schedule: int


class NotStarted(Enum):
    """A reason, other than an error, why a run did not start."""

    #: Another root started the run, or the schedule changed. The caller should reload the due runs.
    NOT_DUE = auto()
    #: The run is waiting for the previous one, or was skipped.
    POSTPONED = auto()
    #: The previous run has now finished. The caller should retry with the tasks attached.
    READY = auto()


class StartRun(Operation["JobId | NotStarted | Refusal"], frozen=True, kw_only=True):
    """An operation that submits a run, or its next part, and advances the schedule. It returns the job's ID."""

    schedule: int
    #: Identifies the run, so that it starts only once.
    due_at: float | None
    part: int = 0
    has_more: bool = False
    #: The run's tasks, to which the ledger adds the stored request options. A ``Refusal`` if the tasks are invalid, or
    #: None if the previous run was still in progress when the caller checked.
    submit: Submit | Refusal | None
    #: Start now, regardless of the due time. The idempotency key in ``submit`` prevents a second run.
    by_hand: bool = False
    #: For the audit log: the operator who starts the run, and the reason.
    who: str | None = None
    why: str = ""


class DueRun(Value, frozen=True, kw_only=True):
    """The data that a root needs to start a run."""

    schedule: int
    name: str
    owner: str
    due_at: float | None
    #: Unused.
    charged: bool = False
    overlap: str
    #: The previous run has not finished.
    last_goes: bool
    part: int
    has_more: bool
    #: The run's job, if its first part has already been submitted.
    job: JobId | None
    submission: str


# Storage

#: The interval between checks of a run that is waiting for the previous one.
WAIT_S: Final = 5.0
#: The run history is retained for 90 days.
RUN_RETENTION_S: Final = 7_776_000.0

#: True while a schedule's last run has unfinished tasks, unsubmitted parts, or pages of a previous crawl to revisit.
IS_RUNNING: Final = """
    (part IS NOT NULL OR EXISTS (
        SELECT 1 FROM job_counts WHERE job_counts.job = schedules.job AND tasks > 0
        AND status IN ('pending', 'waiting', 'active'))
    OR EXISTS (SELECT 1 FROM crawls WHERE crawls.job = schedules.job AND asked_to IS NOT NULL))
"""
BY_NUMBER: Final = Sql(f"""
    SELECT n, name, owner, cron, timezone, after_downtime, overlap, paused_at, due_at, wake_at, job, part, fault,
        request, output, {IS_RUNNING}
    FROM json_each(:ns) AS j JOIN schedules ON schedules.n = j.value
""")  # noqa: S608 -- interpolates only a constant
BY_NAME: Final = Sql("SELECT n FROM schedules WHERE owner = :owner AND name = :name")
INSERT: Final = Sql("""
    INSERT INTO schedules (n, id, owner, name, cron, timezone, after_downtime, overlap, created_at, paused_at,
        due_at, wake_at, request, output)
    VALUES (:n, :id, :owner, :name, :cron, :timezone, :after_downtime, :overlap, :created_at, :paused_at,
        :due_at, :wake_at, :request, :output)
""")
SET_TIMING: Final = Sql("""
    UPDATE schedules SET cron = :cron, timezone = :timezone, after_downtime = :after_downtime, overlap = :overlap,
        due_at = :due_at, wake_at = :wake_at, paused_at = :paused_at
    WHERE schedules.n = :n
""")
#: A partly submitted run gets no parts from the new submission.
RESET_SUBMISSION: Final = Sql("""
    UPDATE schedules SET request = :request, part = NULL, wake_at = schedules.due_at WHERE schedules.n = :n
""")
SET_OUTPUT: Final = Sql("UPDATE schedules SET output = :output WHERE n = :n")
MARK_SCHEDULED: Final = Sql("UPDATE jobs SET is_scheduled = 1 WHERE n IN (SELECT value FROM json_each(:jobs) AS j)")
ADVANCE: Final = Sql("""
    UPDATE schedules SET due_at = :due_at, wake_at = :wake_at, job = :job, part = :part, fault = :fault
    WHERE schedules.n = :n
""")
PUT_PART: Final = Sql("""
    INSERT INTO schedule_parts (schedule, part, submission) VALUES (:schedule, :part, :submission)
    ON CONFLICT (schedule, part) DO UPDATE SET submission = excluded.submission
""")
FIRST_PART: Final = Sql("SELECT submission FROM schedule_parts WHERE schedule = :n AND part = 0")
REMOVE_PARTS: Final = Sql("DELETE FROM schedule_parts WHERE schedule = :n")
REMOVE_RUNS: Final = Sql("DELETE FROM schedule_runs WHERE schedule = :n")
REMOVE: Final = Sql("DELETE FROM schedules WHERE n = :n")
PUT_RUN: Final = Sql("""
    INSERT INTO schedule_runs (schedule, due_at, at, job, reason, detail)
    VALUES (:schedule, :due_at, :at, :job, :reason, :detail)
""")
DELETE_OLD_RUNS: Final = Sql("""
    DELETE FROM schedule_runs WHERE due_at < :before AND schedule IN (SELECT value FROM json_each(:ns) AS j)
""")
#: The owners who still have an API key that may submit jobs.
AUTHORISED_OWNERS: Final = Sql("""
    SELECT DISTINCT owner FROM json_each(:names) AS j JOIN api_keys ON api_keys.owner = j.value
    WHERE revoked_at IS NULL AND role IN ('requester', 'operator')
""")


@attrs.define
class _Schedule:
    n: int
    name: str
    owner: str
    cron: str
    timezone: str
    after_downtime: str
    overlap: str
    paused_at: float | None
    due_at: float | None
    wake_at: float | None
    job: int | None
    part: int | None
    fault: str | None
    request: str | None
    output: str | None
    #: The last run has not finished.
    is_running: bool

    @property
    def timing(self) -> Timing:
        return Timing(
            cron=self.cron,
            timezone=self.timezone,
            after_downtime=AfterDowntime(self.after_downtime),
            overlap=Overlap(self.overlap),
        )


# Managing schedules


def add(tx: Transaction, op: AddSchedule) -> Refusal | None:
    for (n,) in tx.db.rows(BY_NAME, owner=op.owner, name=op.name):
        (existing,) = _load_schedules(tx, [n]).values()
        is_same = (existing.timing, existing.output) == (op.timing, op.output)
        if is_same and tx.db.rows(FIRST_PART, n=n)[0][0] == op.submission:
            return None  # a retry after a lost response
        return Refusal(RefusalCode.WRONG_STATUS, f"schedule {op.name} already exists; edit it or choose another name")
    number, due_at = tx.next("schedule"), None if op.paused else due_after(op.timing, tx.now)
    row = _timing_columns(op.timing) | {"n": number, "id": op.id, "owner": op.owner, "name": op.name}
    row |= {"created_at": tx.now, "paused_at": tx.now if op.paused else None}
    row |= {"due_at": due_at, "wake_at": due_at, "request": _encrypt_request(tx, op.request), "output": op.output}
    tx.db.write(INSERT, [row])
    tx.db.write(PUT_PART, [{"schedule": number, "part": 0, "submission": op.submission}])
    return None


def change(tx: Transaction, op: ChangeSchedule) -> Refusal | None:
    """Update a schedule's timing, paused state, submission or output."""
    schedule = _load_schedules(tx, [op.schedule]).get(op.schedule)
    if schedule is None:
        return Refusal(RefusalCode.NOT_FOUND, "the schedule no longer exists")
    if op.submission is not None:
        tx.db.write(REMOVE_PARTS, [{"n": schedule.n}])
        tx.db.write(PUT_PART, [{"schedule": schedule.n, "part": 0, "submission": op.submission}])
        tx.db.write(RESET_SUBMISSION, [{"request": _encrypt_request(tx, op.request), "n": schedule.n}])
        if schedule.part is not None:
            tx.db.run(deliveries.MARK_TRUNCATED, job=schedule.job)
        schedule.part = None
    if op.output not in (None, schedule.output):
        tx.db.run(SET_OUTPUT, n=schedule.n, output=op.output or None)
        if op.output:
            deliveries.redirect_open_deliveries(tx, schedule.n)
        else:
            tx.db.run(deliveries.DELETE_OPEN, schedule=schedule.n)
    if op.timing is not None or op.paused is not None:
        timing, paused_at = op.timing or schedule.timing, schedule.paused_at
        if op.paused is not None:
            paused_at = (paused_at or tx.now) if op.paused else None
        due_at = None if paused_at is not None else due_after(timing, tx.now)
        wake_at = due_at if schedule.part is None else tx.now
        row = {"n": schedule.n, "due_at": due_at, "wake_at": wake_at, "paused_at": paused_at}
        tx.db.write(SET_TIMING, [_timing_columns(timing) | row])
    if op.who is not None:
        _audit(tx, schedule, "paused" if op.paused else "resumed", op)
    return None


def put_part(tx: Transaction, op: PutPart) -> None:
    tx.db.write(PUT_PART, [{"schedule": op.schedule, "part": op.part, "submission": op.submission}])


def remove(tx: Transaction, op: RemoveSchedule) -> None:
    for statement in (REMOVE_PARTS, REMOVE_RUNS, REMOVE):
        tx.db.write(statement, [{"n": op.schedule}])
    tx.db.run(deliveries.DELETE_OPEN, schedule=op.schedule)
    tx.db.run(deliveries.DELETE_ORPHANS, before=confirmed_time(tx) - RUN_RETENTION_S)


def _load_schedules(tx: Transaction, numbers: Sequence[int]) -> dict[int, _Schedule]:
    return {columns[0]: _Schedule(*columns) for columns in tx.db.rows(BY_NUMBER, ns=list(numbers))}


def _audit(tx: Transaction, schedule: _Schedule, action: str, op: ChangeSchedule | StartRun) -> None:
    """Record an operator's action on a schedule in the audit log."""
    log_action(tx, who=op.who or "", action=action, subject=f"schedule {schedule.owner}/{schedule.name}", why=op.why)


def _timing_columns(timing: Timing) -> dict[str, Any]:
    columns = attrs.asdict(timing)
    return columns | {"after_downtime": timing.after_downtime.value, "overlap": timing.overlap.value}


def _encrypt_request(tx: Transaction, request: tuple[str, str] | None) -> str | None:
    return None if request is None else encrypt(tx, orjson.dumps(request).decode())


# Starting runs


def start(tx: Transaction, ops: Sequence[StartRun]) -> list[JobId | NotStarted | Refusal]:
    """Start a batch of runs, and return the outcome of each."""
    schedules = _load_schedules(tx, list(dict.fromkeys(op.schedule for op in ops)))
    submissions = {index: op.submit for index, op in enumerate(ops) if isinstance(op.submit, Submit)}
    stored_results = stored_responses(
        tx, {index: op for index, op in submissions.items() if op.idempotency_key is not None}
    )
    results: dict[int, JobId | NotStarted | Refusal] = {}
    changed: dict[int, _Schedule] = {}
    runs: list[dict[str, Any]] = []
    scheduled_jobs: list[int] = []
    started: dict[int, tuple[_Schedule, StartRun]] = {}
    for index, op in enumerate(ops):
        schedule, stored_result = schedules.get(op.schedule), stored_results.get(index)
        if stored_result is not None:
            results[index] = stored_result.job if isinstance(stored_result, SubmitResult) else stored_result
            continue
        is_stale = schedule is None or _was_replaced(tx, schedule, op)
        result = NotStarted.NOT_DUE if schedule is None or is_stale else _advance(tx, schedule, op, runs)
        if result is not None:
            results[index] = result
        elif schedule is not None:
            schedule.part = op.part + 1 if op.has_more else None
            started[index] = schedule, op
        if schedule is not None and result in (None, NotStarted.POSTPONED):
            changed[schedule.n] = schedule
    jobs = _submit(tx, started)
    ids = [job for job in jobs.values() if isinstance(job, str)]
    numbers = jobs_by_id(tx, ids) if ids else {}
    for index, (schedule, op) in started.items():
        job = results[index] = jobs[index]
        refusal = job if isinstance(job, Refusal) else None
        schedule.fault = None if refusal is None else refusal.message
        if refusal is not None:
            schedule.part = None
            if op.part:
                tx.db.run(deliveries.MARK_TRUNCATED, job=schedule.job)
        if schedule.part is not None:
            schedule.wake_at = tx.now
        elif op.part:
            schedule.wake_at = schedule.due_at
        if isinstance(job, str):
            schedule.job = numbers[job].n
            if op.who is not None:
                _audit(tx, schedule, "ran", op)
        if op.part == 0:
            due_at = tx.now if op.by_hand or op.due_at is None else op.due_at
            runs.append(_history_row(tx, schedule, due_at, job=None if refusal else schedule.job, refusal=refusal))
            if not refusal and schedule.output is not None:
                deliveries.open_delivery(tx, schedule.n, runs[-1]["job"], due_at)
            if not (refusal or op.by_hand):
                scheduled_jobs.append(runs[-1]["job"])
    tx.db.write(PUT_RUN, runs)
    tx.db.write(ADVANCE, [attrs.asdict(schedule) for schedule in changed.values()])
    if runs:
        tx.db.run(MARK_SCHEDULED, jobs=scheduled_jobs)
        for statement in (DELETE_OLD_RUNS, deliveries.DELETE_OLD):
            tx.db.run(statement, before=confirmed_time(tx) - RUN_RETENTION_S, ns=list(changed))
    return [results[index] for index in range(len(ops))]


def _was_replaced(tx: Transaction, schedule: _Schedule, op: StartRun) -> bool:
    """Return whether the request options changed after the run's tasks were read, so that they must be reread."""
    if op.part or not isinstance(op.submit, Submit):
        return False
    digest, stored = op.submit.tasks[0].spec.get(REQUEST_DIGEST_KEY), _decrypt_request(tx, schedule)
    if stored is not None or digest is None:
        return digest != (None if stored is None else stored[0])
    # Either the options were just removed, or a user wrote this key into the spec and it will never match.
    current = decode(tx.db.rows(FIRST_PART, n=schedule.n)[0][0], Submission)
    return bool(current.tasks[0].spec.get(REQUEST_DIGEST_KEY) != digest)


def _decrypt_request(tx: Transaction, schedule: _Schedule) -> tuple[str, str] | None:
    return None if schedule.request is None else tuple(orjson.loads(decrypt(tx, schedule.request)))


def _advance(
    tx: Transaction, schedule: _Schedule, op: StartRun, runs: list[dict[str, Any]]
) -> NotStarted | Refusal | None:
    """Advance a schedule and record a skipped run. Return None if the run should start, or the reason why not."""
    if op.by_hand:
        if op.part or schedule.part is not None or (schedule.is_running and schedule.overlap != Overlap.ALLOW):
            return Refusal(RefusalCode.WRONG_STATUS, f"the previous run of {schedule.name} has not finished yet")
        schedule.is_running = True
        return None
    if op.part:
        return None if schedule.part == op.part else NotStarted.NOT_DUE
    if schedule.due_at is None or schedule.due_at != op.due_at or (schedule.wake_at or 0.0) > tx.now:
        return NotStarted.NOT_DUE
    if schedule.part is not None:  # the remaining parts of another run go first
        return NotStarted.NOT_DUE
    waited = schedule.wake_at != schedule.due_at
    step, due_at = next_step(
        schedule.timing, schedule.due_at, waited=waited, is_running=schedule.is_running, now=tx.now
    )
    if step is Step.START and op.submit is None:
        return NotStarted.READY
    if step is Step.WAIT:
        schedule.wake_at = tx.now + WAIT_S
        return NotStarted.POSTPONED
    if step is not Step.START:
        runs.append(
            _history_row(tx, schedule, schedule.due_at, reason="missed" if step is Step.SKIP_MISSED else "overlap")
        )
    schedule.due_at = schedule.wake_at = due_at
    schedule.is_running = schedule.is_running or step is Step.START
    return None if step is Step.START else NotStarted.POSTPONED


def _submit(tx: Transaction, started: Mapping[int, tuple[_Schedule, StartRun]]) -> dict[int, JobId | Refusal]:
    """Submit each run's tasks, and return its job ID or rejection."""
    if not started:
        return {}
    owners = {schedule.owner for schedule, _ in started.values()}
    authorised = {owner for (owner,) in tx.db.rows(AUTHORISED_OWNERS, names=sorted(owners))}
    results: dict[int, JobId | Refusal] = {}
    ops: dict[int, Submit] = {}
    for index, (schedule, op) in started.items():
        if schedule.owner not in authorised:
            results[index] = Refusal(RefusalCode.KEY_REVOKED, f"{schedule.owner} no longer has a valid API key")
        elif isinstance(op.submit, Submit):
            ops[index] = msgspec.structs.replace(op.submit, request=_decrypt_request(tx, schedule), may_wait=True)
        elif op.submit is not None:
            results[index] = op.submit
    for index, result in zip(ops, submit(tx, list(ops.values())), strict=True):
        results[index] = result.job if isinstance(result, SubmitResult) else result
    return results


def _history_row(
    tx: Transaction,
    schedule: _Schedule,
    due_at: float,
    *,
    job: int | None = None,
    reason: str | None = None,
    refusal: Refusal | None = None,
) -> dict[str, Any]:
    reason, detail = (refusal.code.value, refusal.message) if refusal else (reason, None)
    return {"schedule": schedule.n, "due_at": due_at, "at": tx.now, "job": job, "reason": reason, "detail": detail}
