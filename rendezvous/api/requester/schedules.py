"""Endpoints for recurring jobs (``/v1/schedules``), and the code that starts their runs."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import msgspec
from uuid_utils import uuid7

from rendezvous.api.dispatch.since import Review
from rendezvous.api.http.request import Call, Empty, Posted
from rendezvous.api.requester.submit import checked, idempotency_key, mark_request
from rendezvous.api.resources import Door
from rendezvous.ledger.jobs.schedules import (
    AddSchedule,
    ChangeSchedule,
    DueRun,
    NotStarted,
    PutPart,
    RemoveSchedule,
    StartRun,
)
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.reader import LedgerReader
from rendezvous.policy.schedules import Timing, due_after
from swarm.model import JobId, Refusal, RefusalCode, Role
from swarm.protocol.schedules import NewSchedule, Overlap, ScheduleChange, SchedulePart, ScheduleView
from swarm.wire import Answer, Page, Submission, decode, encode

#: The fields that determine when a schedule runs.
_TIMING: Final = ("cron", "timezone", "after_downtime", "overlap")


class Started(Answer, frozen=True):
    """The job of a manually started run."""

    job: str


async def schedules(door: Door, call: Call) -> Page | Refusal:
    """List your schedules, oldest first."""
    params = call.queries
    return await door.ledger.read(lambda reader: reader.schedules(call.who.sees, params["cursor"], params["limit"]))


async def schedule(door: Door, call: Call) -> ScheduleView | Refusal:
    """Get a schedule by name or ID."""
    return await _view(door, call, call.path("id"))


async def runs(door: Door, call: Call) -> Page | Refusal:
    """List a schedule's runs, newest first."""
    entry = await _find(door, call)
    if isinstance(entry, Refusal):
        return entry
    params = call.queries
    return await door.ledger.read(lambda reader: reader.runs(entry[0], params["cursor"], params["limit"]))


async def add(door: Door, call: Posted[NewSchedule]) -> ScheduleView | Refusal:
    """Create a schedule that submits a job according to a cron expression."""
    body = call.body
    timing = Timing(**{name: getattr(body, name) for name in _TIMING})
    due_after(timing, door.wall())  # raises if the timing is invalid
    prepared = await _prepare_submission(door, call, body.submission)
    if isinstance(prepared, Refusal):
        return prepared
    refusal = await door.ledger.call(
        AddSchedule(
            id=str(uuid7()),
            owner=call.who.owner,
            name=body.name,
            timing=timing,
            charged=door.site.charter.ethereum is not None and call.who.role is Role.REQUESTER,
            paused=body.paused,
            submission=prepared[0],
            request=prepared[1],
        )
    )
    door.schedules_changed.set()
    return refusal or await _view(door, call, body.name)


async def change(door: Door, call: Posted[ScheduleChange]) -> ScheduleView | Refusal:
    """Update, pause or resume a schedule."""
    entry = await _find(door, call)
    if isinstance(entry, Refusal):
        return entry
    number, view = entry
    body = call.body
    updates = {name: getattr(body, name) for name in _TIMING}
    timing = None
    if any(value is not None for value in updates.values()):
        timing = Timing(**{name: getattr(view, name) if value is None else value for name, value in updates.items()})
        due_after(timing, door.wall())
    change = ChangeSchedule(schedule=number, timing=timing, paused=body.paused)
    if body.submission is not None:
        prepared = await _prepare_submission(door, call, body.submission)
        if isinstance(prepared, Refusal):
            return prepared
        change = msgspec.structs.replace(change, submission=prepared[0], request=prepared[1])
    refusal = await door.ledger.call(change)
    door.schedules_changed.set()
    return refusal or await _view(door, call, view.id)


async def put_part(door: Door, call: Posted[SchedulePart]) -> Empty | Refusal:
    """Add a batch of tasks to every run of a schedule.

    Use this if the tasks do not fit in one submission.
    """
    entry = await _find(door, call)
    if isinstance(entry, Refusal):
        return entry
    part = call.body
    prepared = await _prepare_submission(door, call, part.submission)
    if isinstance(prepared, Refusal):
        return prepared
    await door.ledger.call(PutPart(schedule=entry[0], part=part.number, submission=prepared[0]))
    return Empty()


async def remove(door: Door, call: Call) -> Empty | Refusal:
    """Delete a schedule.

    The jobs that it created are kept.
    """
    entry = await _find(door, call)
    if isinstance(entry, Refusal):
        return entry
    await door.ledger.call(RemoveSchedule(schedule=entry[0]))
    door.schedules_changed.set()  # clears any alert about this schedule
    return Empty()


async def run_now(door: Door, call: Call) -> Started | Refusal:
    """Run a schedule now."""
    key = idempotency_key(call)
    if isinstance(key, Refusal):
        return key
    entry = await _find(door, call)
    if isinstance(entry, Refusal):
        return entry
    result = await start_now(door, entry[0], key=key)
    if result is None:
        return _schedule_not_found(call)
    return result if isinstance(result, Refusal) else Started(job=result)


async def start_now(
    door: Door, schedule: int, *, key: str | None = None, who: str | None = None, why: str = ""
) -> JobId | Refusal | None:
    """Start a run now. Return its job ID, or None if the schedule no longer exists.

    Args:
        door: the API server.
        schedule: the schedule's number in the ledger.
        key: an idempotency key.
        who: the operator to record in the audit log, if the schedule belongs to someone else.
        why: the reason to record.
    """
    key, paid = key or str(uuid7()), door.site.charter.ethereum is not None
    while run := await door.ledger.read(partial(LedgerReader.run_by_hand, schedule=schedule)):
        result = await start_run(door.ledger, run, paid=paid, by_hand=key, who=who, why=why, review=door.fields.review)
        if not isinstance(result, NotStarted):  # otherwise it was changed or deleted after the read
            door.schedules_changed.set()
            return result
    return None


async def start_run(
    ledger: Ledger,
    run: DueRun,
    *,
    paid: bool,
    by_hand: str | None = None,
    who: str | None = None,
    why: str = "",
    review: Review | None = None,
) -> JobId | NotStarted | Refusal:
    """Create the job for a run, or submit its next part.

    Args:
        ledger: the ledger that holds the schedule.
        run: a run from ``LedgerReader.due_runs``.
        paid: whether the swarm has an escrow contract.
        by_hand: the idempotency key of a manual run, which starts even if the schedule is not due.
        who: the operator to record in the audit log, if the schedule belongs to someone else.
        why: the reason to record.
        review: checks that the baseline of a crawl was a good run.

    Raises:
        LedgerUnavailable: the run may or may not have started.
    """
    op = StartRun(schedule=run.schedule, due_at=run.due_at, part=run.part, has_more=run.has_more, submit=None)
    if by_hand is None and run.part == 0 and run.last_goes and run.overlap != Overlap.ALLOW:
        return await ledger.call(op)
    submission = decode(run.submission, Submission)
    submission = msgspec.structs.replace(submission, job=run.job, name=submission.name or run.name)
    submit = await checked(submission, owner=run.owner, charged=run.charged, paid=paid, ledger=ledger, review=review)
    if by_hand is not None and not isinstance(submit, Refusal):
        submit = msgspec.structs.replace(submit, idempotency_key=by_hand, body_digest=run.name.encode())
    return await ledger.call(msgspec.structs.replace(op, submit=submit, by_hand=by_hand is not None, who=who, why=why))


async def _prepare_submission(
    door: Door, call: Call, submission: Submission
) -> tuple[str, tuple[str, str] | None] | Refusal:
    """Validate a submission as a run would, and return its stored form and its request options."""
    if submission.job is not None:
        return Refusal(RefusalCode.BAD_REQUEST, "job must be omitted, because each run of a schedule creates a new job")
    marked = mark_request(submission, key=call.request.headers.get("Authorization", ""))
    if isinstance(marked, Refusal):
        return marked
    paid = door.site.charter.ethereum is not None
    refusal = await checked(marked[0], owner=call.who.owner, charged=False, paid=paid, ledger=door.ledger)
    if isinstance(refusal, Refusal):
        return refusal
    return encode(marked[0]).decode(), marked[1]


async def _find(door: Door, call: Call) -> tuple[int, ScheduleView] | Refusal:
    return await _look_up(door, call, call.path("id")) or _schedule_not_found(call)


async def _view(door: Door, call: Call, key: str) -> ScheduleView | Refusal:
    """Return a schedule together with its submission."""
    entry = await _look_up(door, call, key)
    if entry is None:
        return _schedule_not_found(call)
    submission = await door.ledger.read(lambda reader: reader.begins_with(entry[0]))
    return msgspec.structs.replace(entry[1], submission=submission)


async def _look_up(door: Door, call: Call, key: str) -> tuple[int, ScheduleView] | None:
    params: dict[str, Any] = {"key": key, "caller": call.who.owner, "owner": call.who.sees}
    return await door.ledger.read(lambda reader: reader.schedule(**params))


def _schedule_not_found(call: Call) -> Refusal:
    name = call.request.match_info.get("id", "with this name")
    return Refusal(RefusalCode.NOT_FOUND, f"schedule {name[:64]} not found")
