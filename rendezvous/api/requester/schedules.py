"""``/v1/schedules``: jobs that the root submits by itself; and what makes a job of one of their runs."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import msgspec
from uuid_utils import uuid7

from rendezvous.api.http.request import Call, Empty, Posted
from rendezvous.api.requester.since import Review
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

#: Fields that say when a schedule runs.
_TIMING: Final = ("cron", "timezone", "after_downtime", "overlap")


class Started(Answer, frozen=True):
    """A run that was started by hand."""

    job: str


async def schedules(door: Door, call: Call) -> Page | Refusal:
    """Your schedules, the oldest first."""
    asked = call.queries
    return await door.ledger.read(lambda reader: reader.schedules(call.who.sees, asked["cursor"], asked["limit"]))


async def schedule(door: Door, call: Call) -> ScheduleView | Refusal:
    """A schedule, by its name or id."""
    return await _view(door, call, call.path("id"))


async def runs(door: Door, call: Call) -> Page | Refusal:
    """The outcome of its runs, the latest first."""
    found = await _find(door, call)
    if isinstance(found, Refusal):
        return found
    asked = call.queries
    return await door.ledger.read(lambda reader: reader.runs(found[0], asked["cursor"], asked["limit"]))


async def add(door: Door, call: Posted[NewSchedule]) -> ScheduleView | Refusal:
    """Submit a job whenever a cron line says so."""
    new = call.body
    timing = Timing(**{name: getattr(new, name) for name in _TIMING})
    due_after(timing, door.wall())  # refused here where it can't be read
    ready = await _ready(door, call, new.submission)
    if isinstance(ready, Refusal):
        return ready
    refusal = await door.ledger.call(
        AddSchedule(
            id=str(uuid7()),
            owner=call.who.owner,
            name=new.name,
            timing=timing,
            charged=door.site.charter.ethereum is not None and call.who.role is Role.REQUESTER,
            paused=new.paused,
            submission=ready[0],
            request=ready[1],
        )
    )
    door.schedules_changed.set()
    return refusal or await _view(door, call, new.name)


async def change(door: Door, call: Posted[ScheduleChange]) -> ScheduleView | Refusal:
    """Change when it runs, or what it submits; pause it."""
    found = await _find(door, call)
    if isinstance(found, Refusal):
        return found
    number, view = found
    asked = call.body
    wanted = {name: getattr(asked, name) for name in _TIMING}
    timing = None
    if any(value is not None for value in wanted.values()):
        timing = Timing(**{name: getattr(view, name) if value is None else value for name, value in wanted.items()})
        due_after(timing, door.wall())
    change = ChangeSchedule(schedule=number, timing=timing, paused=asked.paused)
    if asked.submission is not None:
        ready = await _ready(door, call, asked.submission)
        if isinstance(ready, Refusal):
            return ready
        change = msgspec.structs.replace(change, submission=ready[0], request=ready[1])
    refusal = await door.ledger.call(change)
    door.schedules_changed.set()
    return refusal or await _view(door, call, view.id)


async def put_part(door: Door, call: Posted[SchedulePart]) -> Empty | Refusal:
    """Further tasks of each run."""
    found = await _find(door, call)
    if isinstance(found, Refusal):
        return found
    part = call.body
    ready = await _ready(door, call, part.submission)
    if isinstance(ready, Refusal):
        return ready
    await door.ledger.call(PutPart(schedule=found[0], part=part.number, submission=ready[0]))
    return Empty()


async def remove(door: Door, call: Call) -> Empty | Refusal:
    """Delete a schedule; its jobs stay."""
    found = await _find(door, call)
    if isinstance(found, Refusal):
        return found
    await door.ledger.call(RemoveSchedule(schedule=found[0]))
    door.schedules_changed.set()  # it may have been an alert
    return Empty()


async def run_now(door: Door, call: Call) -> Started | Refusal:
    """Start a run now."""
    key = idempotency_key(call)
    if isinstance(key, Refusal):
        return key
    found = await _find(door, call)
    if isinstance(found, Refusal):
        return found
    answer = await start_now(door, found[0], key=key)
    if answer is None:
        return _no_schedule(call)
    return answer if isinstance(answer, Refusal) else Started(job=answer)


async def start_now(
    door: Door, schedule: int, *, key: str | None = None, who: str | None = None, why: str = ""
) -> JobId | Refusal | None:
    """Start a run of a schedule (its number) now; None where it isn't there any more.

    Args:
        door: the resources.
        schedule: which.
        key: the same again is the same run.
        who: the operator who starts another's, which is kept.
        why: the reason.
    """
    key, paid = key or str(uuid7()), door.site.charter.ethereum is not None
    while run := await door.ledger.read(partial(LedgerReader.run_by_hand, schedule=schedule)):
        answer = await start_run(door.ledger, run, paid=paid, by_hand=key, who=who, why=why, review=door.fields.review)
        if not isinstance(answer, NotStarted):  # else it was changed, or removed, since it was read
            door.schedules_changed.set()
            return answer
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
    """Make a job of a run, or submit the next part of it.

    Args:
        ledger: where it is due.
        run: what ``LedgerReader.due_runs`` says of it.
        paid: whether there is a contract to pay rewards from.
        by_hand: makes it a run of now, whenever the schedule is due; the same key again is the same run.
        who: the operator who starts another's, which is kept.
        why: the reason.
        review: checks that the baseline of a crawl was a good run.

    Raises:
        LedgerUnavailable: it wasn't started, or nobody knows.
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


async def _ready(door: Door, call: Call, submission: Submission) -> tuple[str, tuple[str, str] | None] | Refusal:
    """A submission as it is kept, and what its requests carry; refused where each run of it would be."""
    if submission.job is not None:
        return Refusal(RefusalCode.BAD_REQUEST, "each run of a schedule is a job of its own: leave job out")
    marked = mark_request(submission, key=call.request.headers.get("Authorization", ""))
    if isinstance(marked, Refusal):
        return marked
    paid = door.site.charter.ethereum is not None
    refusal = await checked(marked[0], owner=call.who.owner, charged=False, paid=paid, ledger=door.ledger)
    if isinstance(refusal, Refusal):
        return refusal
    return encode(marked[0]).decode(), marked[1]


async def _find(door: Door, call: Call) -> tuple[int, ScheduleView] | Refusal:
    return await _look_up(door, call, call.path("id")) or _no_schedule(call)


async def _view(door: Door, call: Call, key: str) -> ScheduleView | Refusal:
    """A schedule with what it submits."""
    found = await _look_up(door, call, key)
    if found is None:
        return _no_schedule(call)
    submission = await door.ledger.read(lambda reader: reader.begins_with(found[0]))
    return msgspec.structs.replace(found[1], submission=submission)


async def _look_up(door: Door, call: Call, key: str) -> tuple[int, ScheduleView] | None:
    asked: dict[str, Any] = {"key": key, "caller": call.who.owner, "owner": call.who.sees}
    return await door.ledger.read(lambda reader: reader.schedule(**asked))


def _no_schedule(call: Call) -> Refusal:
    name = call.request.match_info.get("id", "of this name")
    return Refusal(RefusalCode.NOT_FOUND, f"there is no schedule {name[:64]} of yours")
