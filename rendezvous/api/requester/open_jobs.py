"""Endpoints for requesters that add tasks to a job as its results arrive."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from typing import Final

from msgspec.structs import replace
from uuid_utils import uuid7

from rendezvous.api.http.request import Call, Empty, Posted, Query
from rendezvous.api.requester.content import read_small_results
from rendezvous.api.requester.submit import idempotency_key
from rendezvous.api.requester.tasks import LIMIT, find_job
from rendezvous.api.resources import ApiServer
from rendezvous.api.stalls import find_job_stalls
from rendezvous.errors import job_not_found
from rendezvous.ledger.jobs.open_jobs import CloseJob, RecordHeartbeat
from rendezvous.ledger.models.ops import Submit
from rendezvous.ledger.reader import LedgerReader
from swarm.model import TERMINAL, JobId, Refusal, RefusalCode, Settle
from swarm.wire import MAX_INT, JobView
from swarm.wire.jobs import Completions, Heartbeat
from swarm.wire.tasks import PREFER_BLOCKS, NewJob

CURSOR: Final = Query(name="cursor", help="The `cursor` value of the previous response.", at_most=MAX_INT)
QUERIES: Final = (
    CURSOR,
    # Clients and reverse proxies time out after 30 s or more.
    Query(name="wait_s", help="Seconds to wait for a result if there is none yet.", default=0, at_most=20),
    LIMIT,
)
PREFER: Final = Query(
    name="Prefer",
    help=f"With `{PREFER_BLOCKS}`, the response includes small manifests and records, which saves their download.",
    format="visible-ascii",
)
#: Scanning this many events is faster than switching to a reader thread.
_BRIEF_EVENTS: Final = 1_000


async def open_job(server: ApiServer, call: Posted[NewJob]) -> JobView | Refusal:
    """Create an open job.

    The job starts empty and is not done until you close or cancel it. Add tasks with `POST /v1/tasks`.
    """
    key, job = idempotency_key(call), call.body
    if isinstance(key, Refusal):
        return key
    result = await server.ledger.call(
        Submit(
            owner=call.identity.owner,
            job=str(uuid7()),
            job_named=False,
            name=job.name,
            tasks=(),
            budget_wei=int(job.budget_wei) if server.publisher.is_paid and job.budget_wei is not None else None,
            settle=job.settle or Settle.TASK,
            acceptance=job.acceptance,
            is_open=True,
            max_running=job.max_running,
            trusted_only=job.trusted_only,
            idempotency_key=key,
            body_digest=hashlib.sha256(call.raw).digest(),
        )
    )
    return result if isinstance(result, Refusal) else await find_job(server, call, result.job)


async def close_job(server: ApiServer, call: Call) -> JobView | Refusal:
    """Close an open job.

    It is done as soon as its remaining tasks have finished. Closing a job again has no effect.
    """
    await server.ledger.call(CloseJob(job=call.path("id"), owner=call.identity.owner_filter))
    return await find_job(server, call, call.path("id"))


async def heartbeat(server: ApiServer, call: Posted[Heartbeat]) -> Empty | Refusal:
    """Report that a program still uses its job.

    Once a job has had a heartbeat, the root closes it if they stop.
    """
    op = RecordHeartbeat(job=call.path("id"), owner=call.identity.owner, is_drop_in=call.body.is_drop_in)
    return Empty() if await server.ledger.call(op) else job_not_found(op.job)


async def completions(server: ApiServer, call: Call) -> Completions | Refusal:
    """List a job's finished tasks in the order in which they finished.

    With `wait_s`, the response is delayed until there is a result. A failed task appears again if it is retried.
    The response includes the job's status, so this is the only request that is needed to follow a job.
    """
    preference = call.request.headers.get(PREFER.name, "")
    if len(preference) > PREFER.max_characters:
        return Refusal(RefusalCode.BAD_REQUEST, f"Prefer must be at most {PREFER.max_characters} characters long")
    page = await _poll_completions(server, call)
    if isinstance(page, Refusal):
        return page
    if page.job is not None:
        page = replace(page, job=replace(page.job, stalls=await find_job_stalls(server, page.job)))
    if preference == PREFER_BLOCKS:
        page = replace(page, blocks=await read_small_results(server, call.identity.owner_filter, page.items))
    return page


async def _poll_completions(server: ApiServer, call: Call) -> Completions | Refusal:
    wait_s = call.queries["wait_s"]
    with server.stream.reading(call.identity.digest) as is_admitted:
        page = await _read_completions(server, call, call.queries["cursor"], is_final=not wait_s)
        if isinstance(page, Refusal) or page.items or page.has_more or page.done or not wait_s:
            return page
        if not is_admitted:
            return Refusal(RefusalCode.RATE_LIMITED, "too many requests are waiting for events", 1.0)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await _wait_for_completion(server, call.path("id"), page.cursor)
        return await _read_completions(server, call, page.cursor, is_final=True)


async def _wait_for_completion(server: ApiServer, job: JobId, cursor: int) -> None:
    """Wait until one of a job's tasks may have finished after the cursor, without querying the ledger."""
    while server.stream.covers(cursor) and not server.is_stopping():
        if not (events := server.stream.after(cursor)):
            await server.stream.more().wait()
        elif any(event.job == job and event.event.to in TERMINAL for event in events):
            return
        else:
            cursor = events[-1].id


async def _read_completions(
    server: ApiServer, call: Call, cursor: int | None, *, is_final: bool
) -> Completions | Refusal:
    """Read a page of completions. ``is_final`` means that it is the response even if it is empty."""
    job, owner = call.path("id"), call.identity.owner_filter

    def read(reader: LedgerReader) -> Completions | Refusal:
        view = None  # read first, so that the last result cannot be missed
        if not reader.is_job_open(job, owner):  # one query, where the job's view takes six
            view = reader.job(job, owner)
            if view is None:
                return job_not_found(job)
        newest = reader.last_event_id()
        start = reader.first_completion_cursor(job, newest=newest) if cursor is None else cursor
        if start is None:
            message = f"job {job} has archived tasks, whose order is no longer known; list its results instead"
            return Refusal(RefusalCode.WRONG_STATUS, message)
        page = reader.completions(job, start, newest=newest, limit=call.queries["limit"])
        if view is None and is_final and not page.items:
            return replace(page, job=reader.job(job, owner))
        return replace(page, done=view is not None and view.done and not page.has_more, job=view)

    is_brief = cursor is not None and server.stream.last_id - cursor < _BRIEF_EVENTS
    return await server.ledger.read(read, brief=is_brief)
