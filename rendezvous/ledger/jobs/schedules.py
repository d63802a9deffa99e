"""Schedules: a run that is due becomes a job and moves its schedule on in one transaction, so that it starts once.

It makes no difference which root does it, how many try, or when one dies: who comes second finds that the run isn't due
any more.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Any, Final

import attrs
import msgspec
import orjson

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, Value
from rendezvous.ledger.models.ops import Submit, SubmitResult
from rendezvous.ledger.state.audit_log import note
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.request_options import decrypted, encrypted
from rendezvous.ledger.tasks.submit import jobs_by_id, stored_answers, submit
from rendezvous.policy.schedules import Step, Timing, due_after, next_step
from swarm.model import JobId, Refusal, RefusalCode
from swarm.protocol.schedules import AfterDowntime, Overlap
from swarm.wire import REQUEST, Submission, decode

__all__ = [
    "GOES",
    "AddSchedule",
    "ChangeSchedule",
    "DueRun",
    "NotStarted",
    "PutPart",
    "RemoveSchedule",
    "StartRun",
    "add",
    "change",
    "put_part",
    "remove",
    "start",
]

# ── what is asked ─────────────────────────────────────────────────────────────────────────────────────────────────


class AddSchedule(Operation[Refusal | None], frozen=True, kw_only=True):
    """A new schedule. Answer: None or ``Refusal``, where another of the owner's has the name.

    The same one again is no other.
    """

    id: str
    owner: str
    name: str
    timing: Timing
    charged: bool
    paused: bool
    #: ``swarm.wire.Submission`` as JSON.
    submission: str
    #: What its requests carry, by the digest that the ``spec`` of its tasks has; JSON.
    request: tuple[str, str] | None


class ChangeSchedule(Operation[Refusal | None], frozen=True, kw_only=True):
    """Change a schedule; what is None stays. Answer: None or ``Refusal``."""

    schedule: int
    timing: Timing | None = None
    paused: bool | None = None
    submission: str | None = None
    #: That of ``submission``.
    request: tuple[str, str] | None = None
    #: The operator who pauses it or lets it go on, and why: it is kept.
    who: str | None = None
    why: str = ""


class PutPart(Operation[None], frozen=True, kw_only=True):
    """Further tasks of each run. Answer: None."""

    schedule: int
    part: int
    submission: str


class RemoveSchedule(Operation[None], frozen=True, kw_only=True):
    """Delete a schedule; its jobs stay. Answer: None."""

    schedule: int


class NotStarted(Enum):
    """Why a run wasn't started, where that is no fault."""

    #: Another root has done it, or it was changed; what is still due is to be read again.
    NOT_DUE = auto()
    #: It waits for the last one, or was left out.
    POSTPONED = auto()
    #: The last run has ended by now: it can be started with its tasks.
    READY = auto()


class StartRun(Operation["JobId | NotStarted | Refusal"], frozen=True, kw_only=True):
    """Submit a run, or the next part of it, and move its schedule on. Answer: the job, or why there is none."""

    schedule: int
    #: Which run: it is started once.
    due_at: float | None
    part: int = 0
    has_more: bool = False
    #: Its tasks, without what their requests carry, which is kept here; a refusal where they can't be submitted. None
    #: where the last run went on when it was looked at.
    submit: Submit | Refusal | None
    #: Now, whenever it is due; ``submit`` has the key that makes it one run.
    by_hand: bool = False
    #: The operator who does that, and why: it is kept.
    who: str | None = None
    why: str = ""


class DueRun(Value, frozen=True, kw_only=True):
    """What a root must know to start a run."""

    schedule: int
    name: str
    owner: str
    due_at: float | None
    charged: bool
    overlap: str
    #: The last run hasn't ended.
    last_goes: bool
    part: int
    has_more: bool
    #: That of the run whose next part it is.
    job: JobId | None
    submission: str


# ── the tables ────────────────────────────────────────────────────────────────────────────────────────────────────

#: A run that waits for the last one is looked at again after this, seconds.
WAIT_S: Final = 5.0
#: What became of a run is kept for so long, seconds: 90 days.
RUNS_KEPT_S: Final = 7_776_000.0

#: Whether the last run of a schedule goes on: it has tasks that haven't ended, or that aren't submitted yet, or has yet
#: to ask for the pages of an earlier crawl.
GOES: Final = """
    (part IS NOT NULL OR EXISTS (
        SELECT 1 FROM job_counts WHERE job_counts.job = schedules.job AND tasks > 0
        AND status IN ('pending', 'waiting', 'active'))
    OR EXISTS (SELECT 1 FROM crawls WHERE crawls.job = schedules.job AND asked_to IS NOT NULL))
"""
BY_NUMBER: Final = Sql(f"""
    SELECT n, name, owner, cron, timezone, after_downtime, overlap, paused_at, due_at, wake_at, job, part, fault,
        request, {GOES}
    FROM json_each(:ns) AS j JOIN schedules ON schedules.n = j.value
""")  # noqa: S608 -- our own words
BY_NAME: Final = Sql("SELECT n FROM schedules WHERE owner = :owner AND name = :name")
INSERT: Final = Sql("""
    INSERT INTO schedules (n, id, owner, name, cron, timezone, after_downtime, overlap, charged, created_at, paused_at,
        due_at, wake_at, request)
    VALUES (:n, :id, :owner, :name, :cron, :timezone, :after_downtime, :overlap, :charged, :created_at, :paused_at,
        :due_at, :wake_at, :request)
""")
SET_TIMING: Final = Sql("""
    UPDATE schedules SET cron = :cron, timezone = :timezone, after_downtime = :after_downtime, overlap = :overlap,
        due_at = :due_at, wake_at = :wake_at, paused_at = :paused_at
    WHERE schedules.n = :n
""")
#: A run that is being submitted stays what it is.
REPLACED: Final = Sql("""
    UPDATE schedules SET request = :request, part = NULL, wake_at = schedules.due_at WHERE schedules.n = :n
""")
MOVE_ON: Final = Sql("""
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
FORGET_RUNS: Final = Sql("""
    DELETE FROM schedule_runs WHERE due_at < :before AND schedule IN (SELECT value FROM json_each(:ns) AS j)
""")
#: Whose jobs are taken.
GOOD_KEYS: Final = Sql("""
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
    #: The last run.
    goes: bool

    @property
    def timing(self) -> Timing:
        """When it runs."""
        return Timing(
            cron=self.cron,
            timezone=self.timezone,
            after_downtime=AfterDowntime(self.after_downtime),
            overlap=Overlap(self.overlap),
        )


# ── by their owners ───────────────────────────────────────────────────────────────────────────────────────────────


def add(tx: Transaction, op: AddSchedule) -> Refusal | None:
    """Keep a new schedule."""
    for (n,) in tx.db.rows(BY_NAME, owner=op.owner, name=op.name):
        (known,) = _read(tx, [n]).values()
        if known.timing == op.timing and tx.db.rows(FIRST_PART, n=n)[0][0] == op.submission:
            return None  # the answer was lost
        return Refusal(
            RefusalCode.WRONG_STATUS, f"there is a schedule {op.name} already: change it, or take another name"
        )
    number, due_at = tx.next("schedule"), None if op.paused else due_after(op.timing, tx.now)
    row = _columns(op.timing) | {"n": number, "id": op.id, "owner": op.owner, "name": op.name}
    row |= {"charged": int(op.charged), "created_at": tx.now, "paused_at": tx.now if op.paused else None}
    tx.db.write(INSERT, [row | {"due_at": due_at, "wake_at": due_at, "request": _kept(tx, op.request)}])
    tx.db.write(PUT_PART, [{"schedule": number, "part": 0, "submission": op.submission}])
    return None


def change(tx: Transaction, op: ChangeSchedule) -> Refusal | None:
    """Change when it runs, or what it submits."""
    schedule = _read(tx, [op.schedule]).get(op.schedule)
    if schedule is None:
        return Refusal(RefusalCode.NOT_FOUND, "the schedule isn't there any more")
    if op.submission is not None:
        tx.db.write(REMOVE_PARTS, [{"n": schedule.n}])
        tx.db.write(PUT_PART, [{"schedule": schedule.n, "part": 0, "submission": op.submission}])
        tx.db.write(REPLACED, [{"request": _kept(tx, op.request), "n": schedule.n}])
        schedule.part = None
    if op.timing is not None or op.paused is not None:
        timing, paused_at = op.timing or schedule.timing, schedule.paused_at
        if op.paused is not None:
            paused_at = (paused_at or tx.now) if op.paused else None
        due_at = None if paused_at is not None else due_after(timing, tx.now)
        wake_at = due_at if schedule.part is None else tx.now
        row = {"n": schedule.n, "due_at": due_at, "wake_at": wake_at, "paused_at": paused_at}
        tx.db.write(SET_TIMING, [_columns(timing) | row])
    if op.who is not None:
        _note(tx, schedule, "paused" if op.paused else "resumed", op)
    return None


def put_part(tx: Transaction, op: PutPart) -> None:
    """Keep further tasks of each run."""
    tx.db.write(PUT_PART, [{"schedule": op.schedule, "part": op.part, "submission": op.submission}])


def remove(tx: Transaction, op: RemoveSchedule) -> None:
    """Delete a schedule."""
    for statement in (REMOVE_PARTS, REMOVE_RUNS, REMOVE):
        tx.db.write(statement, [{"n": op.schedule}])


def _read(tx: Transaction, numbers: Sequence[int]) -> dict[int, _Schedule]:
    """These schedules, by their numbers."""
    return {columns[0]: _Schedule(*columns) for columns in tx.db.rows(BY_NUMBER, ns=list(numbers))}


def _note(tx: Transaction, schedule: _Schedule, done: str, op: ChangeSchedule | StartRun) -> None:
    """Log what an operator did with somebody's schedule."""
    note(tx, who=op.who or "", done=done, subject=f"schedule {schedule.owner}/{schedule.name}", why=op.why)


def _columns(timing: Timing) -> dict[str, Any]:
    columns = attrs.asdict(timing)
    return columns | {"after_downtime": timing.after_downtime.value, "overlap": timing.overlap.value}


def _kept(tx: Transaction, request: tuple[str, str] | None) -> str | None:
    return None if request is None else encrypted(tx, orjson.dumps(request).decode())


# ── runs ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def start(tx: Transaction, ops: Sequence[StartRun]) -> list[JobId | NotStarted | Refusal]:
    """Start the runs of one group."""
    schedules = _read(tx, list(dict.fromkeys(op.schedule for op in ops)))
    named = {place: op.submit for place, op in enumerate(ops) if isinstance(op.submit, Submit)}
    known = stored_answers(tx, {place: op for place, op in named.items() if op.idempotency_key is not None})
    answers: dict[int, JobId | NotStarted | Refusal] = {}
    moved: dict[int, _Schedule] = {}
    runs: list[dict[str, Any]] = []
    begun: dict[int, tuple[_Schedule, StartRun]] = {}
    for place, op in enumerate(ops):
        schedule, before = schedules.get(op.schedule), known.get(place)
        if before is not None:
            answers[place] = before.job if isinstance(before, SubmitResult) else before
            continue
        is_gone = schedule is None or _was_replaced(tx, schedule, op)
        answer = NotStarted.NOT_DUE if schedule is None or is_gone else _begin(tx, schedule, op, runs)
        if answer is not None:
            answers[place] = answer
        elif schedule is not None:
            schedule.part = op.part + 1 if op.has_more else None
            begun[place] = schedule, op
        if schedule is not None and answer in (None, NotStarted.POSTPONED):
            moved[schedule.n] = schedule
    jobs = _submit(tx, begun)
    ids = [job for job in jobs.values() if isinstance(job, str)]
    numbers = jobs_by_id(tx, ids) if ids else {}
    for place, (schedule, op) in begun.items():
        job = answers[place] = jobs[place]
        refusal = job if isinstance(job, Refusal) else None
        schedule.fault = None if refusal is None else refusal.message
        if refusal is not None:
            schedule.part = None
        if schedule.part is not None:
            schedule.wake_at = tx.now
        elif op.part:
            schedule.wake_at = schedule.due_at
        if isinstance(job, str):
            schedule.job = numbers[job].n
            if op.who is not None:
                _note(tx, schedule, "ran", op)
        if op.part == 0:
            due_at = tx.now if op.by_hand or op.due_at is None else op.due_at
            runs.append(_run(tx, schedule, due_at, job=None if refusal else schedule.job, refusal=refusal))
    tx.db.write(PUT_RUN, runs)
    tx.db.write(MOVE_ON, [attrs.asdict(schedule) for schedule in moved.values()])
    if runs:
        tx.db.run(FORGET_RUNS, before=tx.now - RUNS_KEPT_S, ns=list(moved))
    return [answers[place] for place in range(len(ops))]


def _was_replaced(tx: Transaction, schedule: _Schedule, op: StartRun) -> bool:
    """Whether what its requests carry was changed since the run's tasks were read: they are read once more then."""
    if op.part or not isinstance(op.submit, Submit):
        return False
    digest, kept = op.submit.tasks[0].spec.get(REQUEST), _request_of(tx, schedule)
    if kept is not None or digest is None:
        return digest != (None if kept is None else kept[0])
    # It was there when they were read; or somebody wrote the word into a spec, and it will always be like that.
    now = decode(tx.db.rows(FIRST_PART, n=schedule.n)[0][0], Submission)
    return bool(now.tasks[0].spec.get(REQUEST) != digest)


def _request_of(tx: Transaction, schedule: _Schedule) -> tuple[str, str] | None:
    return None if schedule.request is None else tuple(orjson.loads(decrypted(tx, schedule.request)))


def _begin(
    tx: Transaction, schedule: _Schedule, op: StartRun, runs: list[dict[str, Any]]
) -> NotStarted | Refusal | None:
    """Why a run doesn't begin now; None where it does. Its schedule is moved on, and what was left out is noted."""
    if op.by_hand:
        if op.part or schedule.part is not None or (schedule.goes and schedule.overlap != Overlap.ALLOW):
            return Refusal(RefusalCode.WRONG_STATUS, f"the last run of {schedule.name} hasn't ended yet")
        schedule.goes = True
        return None
    if op.part:
        return None if schedule.part == op.part else NotStarted.NOT_DUE
    if schedule.due_at is None or schedule.due_at != op.due_at or (schedule.wake_at or 0.0) > tx.now:
        return NotStarted.NOT_DUE
    if schedule.part is not None:  # another run's, which come first
        return NotStarted.NOT_DUE
    waited = schedule.wake_at != schedule.due_at
    step, due_at = next_step(schedule.timing, schedule.due_at, waited=waited, last_goes=schedule.goes, now=tx.now)
    if step is Step.START and op.submit is None:
        return NotStarted.READY
    if step is Step.WAIT:
        schedule.wake_at = tx.now + WAIT_S
        return NotStarted.POSTPONED
    if step is not Step.START:
        runs.append(_run(tx, schedule, schedule.due_at, reason="missed" if step is Step.SKIP_MISSED else "overlap"))
    schedule.due_at = schedule.wake_at = due_at
    schedule.goes = schedule.goes or step is Step.START
    return None if step is Step.START else NotStarted.POSTPONED


def _submit(tx: Transaction, started: Mapping[int, tuple[_Schedule, StartRun]]) -> dict[int, JobId | Refusal]:
    """Make jobs of runs, or say why not."""
    if not started:
        return {}
    owners = {schedule.owner for schedule, _ in started.values()}
    good = {owner for (owner,) in tx.db.rows(GOOD_KEYS, names=sorted(owners))}
    answers: dict[int, JobId | Refusal] = {}
    ops: dict[int, Submit] = {}
    for place, (schedule, op) in started.items():
        if schedule.owner not in good:
            answers[place] = Refusal(RefusalCode.KEY_REVOKED, f"{schedule.owner} has no key any more")
        elif isinstance(op.submit, Submit):
            ops[place] = msgspec.structs.replace(op.submit, request=_request_of(tx, schedule))
        elif op.submit is not None:
            answers[place] = op.submit
    for place, answer in zip(ops, submit(tx, list(ops.values())), strict=True):
        answers[place] = answer.job if isinstance(answer, SubmitResult) else answer
    return answers


def _run(
    tx: Transaction,
    schedule: _Schedule,
    due_at: float,
    *,
    job: int | None = None,
    reason: str | None = None,
    refusal: Refusal | None = None,
) -> dict[str, Any]:
    """The row of a run."""
    told = (refusal.code.value, refusal.message) if refusal else (reason, None)
    row = {"schedule": schedule.n, "due_at": due_at, "at": tx.now, "job": job}
    return row | {"reason": told[0], "detail": told[1]}
