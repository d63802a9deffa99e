"""Queue statistics, export and import (``/v1/queue``)."""

from __future__ import annotations

import asyncio
import codecs
import contextlib
from collections.abc import AsyncIterable, Iterable
from functools import partial
from typing import Final

import msgspec
import structlog
from aiohttp import web

from rendezvous.api.http.envelope import error_response
from rendezvous.api.http.request import Call, Query
from rendezvous.api.resources import ApiServer
from rendezvous.errors import RETRY_AFTER_OUTAGE_S
from rendezvous.ledger.policy.pauses import pauses_of
from rendezvous.ledger.reader import LedgerReader
from swarm.errors import IpfsUnreachable, SwarmError
from swarm.model import JobId, Refusal, RefusalCode, Status
from swarm.wire import Response
from swarm.wire.jobs import PARTLY_IMPORTED
from swarm.wire.tasks import NO_HOST

log = structlog.get_logger()

#: Size of each chunk of an export.
CHUNK_BYTES: Final = 64 * 1024
CHUNK_TIMEOUT_S: Final = 20.0
#: Number of hosts in the statistics, longest queue first.
MAX_LISTED_HOSTS: Final = 20
#: Maximum lines per import request. The client splits larger files.
MAX_LINES: Final = 10_000
#: Maximum number of errors listed in an import response.
MAX_LISTED_ERRORS: Final = 20
DEFAULT_JOB: Final = Query(
    name="job", help="For a later part of a file, the `job` of the previous response.", format="uuid"
)


class HostQueue(Response, frozen=True):
    """The number of ready tasks for a host."""

    host: str
    ready: int


class QueueView(Response, frozen=True):
    """Queue statistics.

    ``pending`` tasks are ready, ``waiting`` tasks are delayed or backing off, and ``active`` tasks are running.
    ``oldest_ready_s`` is the time that the oldest ready task has been waiting.
    """

    pending: int
    waiting: int
    active: int
    oldest_ready_s: float | None = None
    hosts: tuple[HostQueue, ...] = ()


class ImportFault(Response, frozen=True):
    """A line that could not be imported."""

    line: int
    code: str
    message: str


class Imported(Response, frozen=True):
    """The result of an import. ``faults`` lists the first rejected lines."""

    created: int
    duplicates: int
    refused: int
    faults: tuple[ImportFault, ...] = ()
    #: The job of the tasks that name none.
    job: str | None = None
    #: For each job that the lines name, the reason that it is paused or incomplete. Empty if there is none.
    jobs: dict[str, str] = msgspec.field(default_factory=dict)


async def queue(server: ApiServer, call: Call) -> QueueView:
    """Get the queue's length, the age of its oldest task and its busiest hosts."""
    counts = await server.ledger.read(lambda reader: reader.counts())
    since = await server.ledger.read(lambda reader: reader.oldest_ready_since())
    hosts = await server.ledger.read(lambda reader: reader.ready_by_host(MAX_LISTED_HOSTS))
    return QueueView(
        pending=counts[Status.PENDING],
        waiting=counts[Status.WAITING],
        active=counts[Status.ACTIVE],
        oldest_ready_s=None if since is None else round(max(0.0, server.wall() - since), 1),
        hosts=tuple(HostQueue(host=host, ready=ready) for host, ready in hosts if host != NO_HOST),
    )


async def export_queue(server: ApiServer, call: Call) -> web.StreamResponse:
    """Export unfinished jobs as JSON Lines.

    Each line is a task with its ``id``, ``job``, ``owner`` and ``status``. Its ``state`` holds the job's settings and
    the task's result.
    """
    from rendezvous.api.requester.queue_export import export_lines

    response = web.StreamResponse(
        headers={"Content-Type": "application/jsonl", "Content-Disposition": 'attachment; filename="queue.jsonl"'}
    )
    if "gzip" in call.request.headers.get("Accept-Encoding", ""):
        response.enable_compression(web.ContentCoding.gzip)
    try:
        async with contextlib.aclosing(export_lines(server)) as lines:
            await _write_chunks(call.request, response, lines)
    except BaseException as exc:  # a cancellation, as when the root stops, must also abort the transfer
        if not response.prepared:
            if isinstance(exc, IpfsUnreachable):
                message = f"cannot read the store: {exc}; check the IPFS node or the bucket, and export again"
                return error_response(Refusal(RefusalCode.IPFS_UNAVAILABLE, message, RETRY_AFTER_OUTAGE_S))
            raise
        if call.request.transport is not None:  # it is too late for an error response, and the file must not look whole
            call.request.transport.abort()
        if not isinstance(exc, SwarmError):
            raise
        log.warning("export_failed", reason=str(exc))
    return response


async def _write_chunks(request: web.Request, response: web.StreamResponse, lines: AsyncIterable[bytes]) -> None:
    """Send the headers only with the first chunk, so that an earlier failure gets an error response."""
    chunk = bytearray()
    async for line in lines:
        chunk += line
        while len(chunk) >= CHUNK_BYTES:
            async with asyncio.timeout(CHUNK_TIMEOUT_S):  # disconnect a client that stops reading
                await response.prepare(request)
                await response.write(chunk[:CHUNK_BYTES])
            del chunk[:CHUNK_BYTES]
    async with asyncio.timeout(CHUNK_TIMEOUT_S):
        await response.prepare(request)
        await response.write_eof(bytes(chunk))


async def import_queue(server: ApiServer, call: Call) -> Imported | Refusal:
    """Import jobs from an export, or tasks from a queue.

    Invalid lines are reported and skipped. Send a large file in parts, in order: an exported job stays paused until all
    of its lines have arrived.
    """
    from rendezvous.api.requester.queue_import import import_lines, is_uuid

    stripped = (line.removeprefix(codecs.BOM_UTF8).strip() for line in call.raw.split(b"\n"))
    lines = {number: line for number, line in enumerate(stripped, 1) if line}
    if len(lines) > MAX_LINES:
        return Refusal(RefusalCode.BODY_TOO_LARGE, f"the import has {len(lines)} lines; the limit is {MAX_LINES}")
    default_job = call.queries.get("job")
    if default_job is not None and not is_uuid(default_job):
        return Refusal(RefusalCode.BAD_REQUEST, f"{default_job!r} is not a valid job ID")
    outcomes, jobs, default_job = await import_lines(server, lines, owner=call.identity.owner, default_job=default_job)
    server.waker.wake_all()
    errors = [
        ImportFault(line=number, code=outcome.code.value, message=outcome.message)
        for number, outcome in sorted(outcomes.items())
        if isinstance(outcome, Refusal)
    ]
    return Imported(
        created=sum(outcome is True for outcome in outcomes.values()),
        duplicates=sum(outcome is False for outcome in outcomes.values()),
        refused=len(errors),
        faults=tuple(errors[:MAX_LISTED_ERRORS]),
        job=default_job,
        jobs=await server.ledger.read(partial(_describe_jobs, jobs=jobs)),
    )


def _describe_jobs(reader: LedgerReader, jobs: Iterable[JobId]) -> dict[JobId, str]:
    pauses = pauses_of(reader.pauses()).jobs
    causes = dict.fromkeys(sorted(jobs), "")
    for job in causes:
        if pause := pauses.get(job):
            causes[job] = f"paused by {pause.who}: {pause.why or 'no reason given'}"
        elif view := reader.job(job):
            causes[job] = next((warning.message for warning in view.warnings if warning.field == PARTLY_IMPORTED), "")
    return causes
