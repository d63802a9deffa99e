"""Endpoints for recurring jobs (``/v1/schedules``), and the code that starts their runs."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import msgspec
from uuid_utils import uuid7

from rendezvous.api.families.steps import Families
from rendezvous.api.http.request import Call, Empty, Posted
from rendezvous.api.requester.submit import idempotency_key, mark_request, validate_submission
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.jobs.deliveries import Redeliver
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
from rendezvous.ledger.policy.schedules import Timing, due_after
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.tasks.privacy import check_privacy
from swarm.errors import MalformedInput
from swarm.model import JobId, Refusal, RefusalCode, Role
from swarm.protocol.deliveries import Redelivery, ScheduleOutput
from swarm.protocol.schedules import NewSchedule, Overlap, ScheduleChange, SchedulePart, ScheduleView
from swarm.system.text.shell import quote
from swarm.wire import Page, Response, Submission, decode, encode

#: The fields that determine when a schedule runs.
_TIMING: Final = ("cron", "timezone", "after_downtime", "overlap")


class Started(Response, frozen=True):
    """The job of a manually started run."""

    job: str


async def schedules(server: ApiServer, call: Call) -> Page | Refusal:
    """List your schedules, oldest first."""
    params = call.queries
    return await server.ledger.read(
        lambda reader: reader.schedules(call.identity.owner_filter, params["cursor"], params["limit"])
    )


async def schedule(server: ApiServer, call: Call) -> ScheduleView | Refusal:
    """Get a schedule by name or ID."""
    return await _view(server, call, call.path("id"))


async def runs(server: ApiServer, call: Call) -> Page | Refusal:
    """List a schedule's runs, newest first."""
    entry = await _find(server, call)
    if isinstance(entry, Refusal):
        return entry
    cursor, limit, is_operator = call.queries["cursor"], call.queries["limit"], call.identity.role is Role.OPERATOR
    return await server.ledger.read(lambda reader: reader.runs(entry[0], cursor, limit, errors=is_operator))


async def add(server: ApiServer, call: Posted[NewSchedule]) -> ScheduleView | Refusal:
    """Create a schedule that submits a job according to a cron expression."""
    body = call.body
    timing = Timing(**{name: getattr(body, name) for name in _TIMING})
    due_after(timing, server.wall())  # raises if the timing is invalid
    prepared = await _prepare_submission(server, call, body.submission)
    if isinstance(prepared, Refusal):
        return prepared
    refusal = await server.ledger.call(
        AddSchedule(
            id=str(uuid7()),
            owner=call.identity.owner,
            name=body.name,
            timing=timing,
            paused=body.paused,
            submission=prepared[0],
            request=prepared[1],
            output=await _prepare_output(server, body.output, owner=call.identity.owner),
        )
    )
    server.schedules_changed.set()
    return refusal or await _view(server, call, body.name)


async def change(server: ApiServer, call: Posted[ScheduleChange]) -> ScheduleView | Refusal:
    """Update, pause or resume a schedule."""
    entry = await _find(server, call)
    if isinstance(entry, Refusal):
        return entry
    number, view = entry
    body = call.body
    updates = {name: getattr(body, name) for name in _TIMING}
    timing = None
    if any(value is not None for value in updates.values()):
        timing = Timing(**{name: getattr(view, name) if value is None else value for name, value in updates.items()})
        due_after(timing, server.wall())
    if body.no_output and body.output is not None:
        return Refusal(RefusalCode.BAD_REQUEST, "set either output or no_output, not both")
    output = "" if body.no_output else await _prepare_output(server, body.output, owner=view.owner)
    change = ChangeSchedule(schedule=number, timing=timing, paused=body.paused, output=output)
    if body.submission is not None:
        prepared = await _prepare_submission(server, call, body.submission)
        if isinstance(prepared, Refusal):
            return prepared
        change = msgspec.structs.replace(change, submission=prepared[0], request=prepared[1])
    refusal = await server.ledger.call(change)
    server.schedules_changed.set()
    return refusal or await _view(server, call, view.id)


async def put_part(server: ApiServer, call: Posted[SchedulePart]) -> Empty | Refusal:
    """Add a batch of tasks to every run of a schedule.

    Use this if the tasks do not fit in one submission.
    """
    entry = await _find(server, call)
    if isinstance(entry, Refusal):
        return entry
    part = call.body
    prepared = await _prepare_submission(server, call, part.submission)
    if isinstance(prepared, Refusal):
        return prepared
    await server.ledger.call(PutPart(schedule=entry[0], part=part.number, submission=prepared[0]))
    return Empty()


async def remove(server: ApiServer, call: Call) -> Empty | Refusal:
    """Delete a schedule.

    The jobs that it created are kept, but those that have not been written to its output yet no longer will be.
    """
    entry = await _find(server, call)
    if isinstance(entry, Refusal):
        return entry
    await server.ledger.call(RemoveSchedule(schedule=entry[0]))
    server.schedules_changed.set()  # clears any alert about this schedule
    return Empty()


async def run_now(server: ApiServer, call: Call) -> Started | Refusal:
    """Run a schedule now."""
    key = idempotency_key(call)
    if isinstance(key, Refusal):
        return key
    entry = await _find(server, call)
    if isinstance(entry, Refusal):
        return entry
    result = await start_now(server, entry[0], key=key)
    if result is None:
        return _schedule_not_found(call)
    return result if isinstance(result, Refusal) else Started(job=result)


async def deliver(server: ApiServer, call: Posted[Redelivery]) -> Empty | Refusal:
    """Write a run to the schedule's output again.

    The run is written in the background. Its progress is shown in the list of runs.
    """
    entry = await _find(server, call)
    if isinstance(entry, Refusal):
        return entry
    return await server.ledger.call(Redeliver(schedule=entry[0], job=call.body.job, force=call.body.force)) or Empty()


async def start_now(
    server: ApiServer, schedule: int, *, key: str | None = None, who: str | None = None, why: str = ""
) -> JobId | Refusal | None:
    """Start a run now. Return its job ID, or None if the schedule no longer exists.

    Args:
        server: the API server.
        schedule: the schedule's number in the ledger.
        key: an idempotency key.
        who: the operator to record in the audit log, if the schedule belongs to someone else.
        why: the reason to record.
    """
    key, paid = key or str(uuid7()), server.publisher.is_paid
    while run := await server.ledger.read(partial(LedgerReader.manual_run, schedule=schedule)):
        result = await start_run(server.ledger, server.families, run, paid=paid, by_hand=key, who=who, why=why)
        if not isinstance(result, NotStarted):  # otherwise it was changed or deleted after the read
            server.schedules_changed.set()
            return result
    return None


async def start_run(
    ledger: Ledger,
    families: Families,
    run: DueRun,
    *,
    paid: bool,
    by_hand: str | None = None,
    who: str | None = None,
    why: str = "",
) -> JobId | NotStarted | Refusal:
    """Create the job for a run, or submit its next part.

    Args:
        ledger: the ledger that holds the schedule.
        families: validates the run's tasks.
        run: a run from ``LedgerReader.due_runs``.
        paid: whether the swarm has an escrow contract.
        by_hand: the idempotency key of a manual run, which starts even if the schedule is not due.
        who: the operator to record in the audit log, if the schedule belongs to someone else.
        why: the reason to record.

    Raises:
        LedgerUnavailable: the run may or may not have started.
    """
    op = StartRun(schedule=run.schedule, due_at=run.due_at, part=run.part, has_more=run.has_more, submit=None)
    if by_hand is None and run.part == 0 and run.last_goes and run.overlap != Overlap.ALLOW:
        return await ledger.call(op)
    submission = decode(run.submission, Submission)
    submission = msgspec.structs.replace(submission, job=run.job, name=submission.name or run.name)
    submit = await validate_submission(submission, owner=run.owner, paid=paid, families=families)
    if isinstance(submit, Refusal) and submit.code is RefusalCode.NO_SPENDING_LIMIT:  # stored before 0.8.0
        change = f"swarm schedule change {quote(run.name)} crawl … --budget AMOUNT"
        submit = Refusal(submit.code, f"a paid crawl needs a budget or a page limit; repeat its options in: {change}")
    if by_hand is not None and not isinstance(submit, Refusal):
        submit = msgspec.structs.replace(submit, idempotency_key=by_hand, body_digest=run.name.encode())
    return await ledger.call(msgspec.structs.replace(op, submit=submit, by_hand=by_hand is not None, who=who, why=why))


async def _prepare_submission(
    server: ApiServer, call: Call, submission: Submission
) -> tuple[str, tuple[str, str] | None] | Refusal:
    """Validate a submission as a run would, and return its stored form and its request options."""
    if submission.job is not None:
        return Refusal(RefusalCode.BAD_REQUEST, "job must be omitted, because each run of a schedule creates a new job")
    marked = mark_request(submission, key=call.request.headers.get("Authorization", ""))
    if isinstance(marked, Refusal):
        return marked
    op = await validate_submission(
        marked[0], owner=call.identity.owner, paid=server.publisher.is_paid, families=server.families, is_dry_run=True
    )
    if isinstance(op, Refusal):
        return op
    # A private job is rejected now, instead of letting each of its runs fail or wait.
    trusted = await server.ledger.read(LedgerReader.trusted_addresses)
    op = msgspec.structs.replace(op, request=marked[1])
    refusal = check_privacy(op, server.ledger.store_access, has_trusted_worker=lambda: bool(trusted))
    return refusal or (encode(marked[0]).decode(), marked[1])


async def _prepare_output(server: ApiServer, output: ScheduleOutput | None, *, owner: str) -> str | None:
    """Validate an output and return its stored form."""
    if output is None:
        return None
    for services in server.apps:
        if await services.accept_output(output, owner):
            return encode(output).decode()
    raise MalformedInput("this root cannot write the runs of schedules to an output")


async def _find(server: ApiServer, call: Call) -> tuple[int, ScheduleView] | Refusal:
    return await _look_up(server, call, call.path("id")) or _schedule_not_found(call)


async def _view(server: ApiServer, call: Call, key: str) -> ScheduleView | Refusal:
    """Return a schedule together with its submission."""
    entry = await _look_up(server, call, key)
    if entry is None:
        return _schedule_not_found(call)
    submission = await server.ledger.read(lambda reader: reader.first_submission(entry[0]))
    return msgspec.structs.replace(entry[1], submission=submission)


async def _look_up(server: ApiServer, call: Call, key: str) -> tuple[int, ScheduleView] | None:
    params: dict[str, Any] = {"key": key, "caller": call.identity.owner, "owner": call.identity.owner_filter}
    return await server.ledger.read(lambda reader: reader.schedule(**params))


def _schedule_not_found(call: Call) -> Refusal:
    name = call.request.match_info.get("id", "with this name")
    return Refusal(RefusalCode.NOT_FOUND, f"schedule {name[:64]} not found")
