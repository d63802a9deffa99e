"""Queue statistics, export and import (``/v1/queue``).

Exports are JSON Lines in the format of ``swarm.queue``: one task per line, with its ``id``, ``job``, ``owner`` and the
one-way digest of its dedupe key. An import preserves the owner, job and dedupe key, so importing or submitting a task
again creates no duplicate. Imported tasks get new IDs and count towards their owners' allowances.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterable
from functools import partial
from typing import Annotated, Final
from uuid import UUID

import attrs
import msgspec
from aiohttp import web
from msgspec import Meta
from uuid_utils import uuid7

from rendezvous.api.http.request import Call
from rendezvous.api.requester.submit import check_reward, check_task_dedupe_ttl, prepare
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.models.ops import PreparedTask, Submit, SubmitResult
from rendezvous.ledger.reader import LedgerReader
from swarm.errors import MalformedInput
from swarm.model import JobId, Refusal, RefusalCode, Status, TaskId
from swarm.wire import MAX_TASKS_PER_SUBMISSION, Response, Seconds, TaskIdText, check_storable, decode, encode
from swarm.wire.tasks import NO_HOST

#: Size of each chunk of an export.
CHUNK_BYTES: Final = 64 * 1024
CHUNK_TIMEOUT_S: Final = 20.0
#: Number of hosts in the statistics, longest queue first.
MAX_LISTED_HOSTS: Final = 20
#: Maximum lines per import request. The client splits larger files.
MAX_LINES: Final = 10_000
#: Maximum number of errors listed in an import response.
MAX_LISTED_ERRORS: Final = 20
#: Yield to the event loop after this many lines.
LINES_PER_SLICE: Final = 100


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


class _StoredKey(msgspec.Struct, frozen=True):
    """The digest of a dedupe key, and its lifetime after the task finishes."""

    digest: Annotated[str, Meta(pattern=r"\A[A-Za-z0-9_-]{22}\Z")]
    ttl_s: Seconds


class _ExportMetadata(msgspec.Struct, frozen=True):
    """The fields that an export adds to a task."""

    id: str | None = None
    job: TaskIdText | None = None
    owner: Annotated[str, Meta(min_length=1, max_length=64)] | None = None
    kept_key: _StoredKey | None = None


@attrs.frozen(kw_only=True)
class _Line:
    number: int
    task: PreparedTask
    owner: str
    job: JobId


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
    """Export pending tasks as JSON Lines.

    Each line is a task with its ``id``, ``job`` and ``owner``.
    """
    response = web.StreamResponse(
        headers={"Content-Type": "application/jsonl", "Content-Disposition": 'attachment; filename="queue.jsonl"'}
    )
    if "gzip" in call.request.headers.get("Accept-Encoding", ""):
        response.enable_compression(web.ContentCoding.gzip)
    await response.prepare(call.request)
    after: int | None = 0
    while after is not None:
        rows, after = await server.ledger.read(partial(LedgerReader.export_pending, after=after, now=server.wall()))
        for chunk in _chunks(encode(row) + b"\n" for row in rows):
            async with asyncio.timeout(CHUNK_TIMEOUT_S):  # disconnect a client that stops reading
                await response.write(chunk)
    await response.write_eof()
    return response


def _chunks(lines: Iterable[bytes]) -> Iterable[bytes]:
    chunk = bytearray()
    for line in lines:
        chunk += line
        if len(chunk) >= CHUNK_BYTES:
            yield bytes(chunk)
            chunk.clear()
    yield bytes(chunk)


async def import_queue(server: ApiServer, call: Call) -> Imported | Refusal:
    """Import tasks from a queue export.

    Tasks keep their owner and job. Invalid lines are reported and do not affect the others.
    """
    lines = [(number, line) for number, line in enumerate(call.raw.split(b"\n"), 1) if line.strip()]
    if len(lines) > MAX_LINES:
        return Refusal(RefusalCode.BODY_TOO_LARGE, f"the import has {len(lines)} lines; the limit is {MAX_LINES}")
    default_job, paid = str(uuid7()), server.publisher.is_paid
    parsed: list[_Line] = []
    errors: list[ImportFault] = []
    original_ids: dict[int, TaskId] = {}
    for count, (number, raw) in enumerate(lines, 1):
        line = _parse_line(number, raw, owner=call.identity.owner, default_job=default_job, paid=paid)
        if isinstance(line, Refusal):
            errors.append(ImportFault(line=number, code=line.code.value, message=line.message))
        else:
            parsed.append(line[0])
            if line[1] is not None:
                original_ids[number] = line[1]
        if count % LINES_PER_SLICE == 0:
            await asyncio.sleep(0)
    existing = await server.ledger.read(lambda reader: reader.existing(original_ids.values()))
    new_lines = [line for line in parsed if original_ids.get(line.number) not in existing]
    created, duplicates = 0, len(parsed) - len(new_lines)
    for batch in _batches(new_lines):
        result = await server.ledger.call(_build_submission(batch))
        if isinstance(result, SubmitResult):
            new = sum(was_created for _, was_created in result.tasks)
            created, duplicates = created + new, duplicates + len(batch) - new
        else:
            errors += [ImportFault(line=line.number, code=result.code.value, message=result.message) for line in batch]
    return Imported(
        created=created, duplicates=duplicates, refused=len(errors), faults=tuple(errors[:MAX_LISTED_ERRORS])
    )


def _parse_line(
    number: int, raw: bytes, *, owner: str, default_job: JobId, paid: bool
) -> tuple[_Line, TaskId | None] | Refusal:
    """Validate an exported line, and return it with the task's original ID."""
    from swarm.queue.messages import parse_message

    try:
        message = parse_message(raw)
        metadata = decode(raw, _ExportMetadata) if raw.lstrip().startswith(b"{") else _ExportMetadata()
    except MalformedInput as exc:
        return Refusal(RefusalCode.BAD_REQUEST, str(exc))
    unstorable = check_storable(metadata)
    if unstorable is not None:
        return Refusal(RefusalCode.UNSTORABLE_TEXT, unstorable)
    error = _check_metadata(metadata)
    if error is not None:
        return Refusal(RefusalCode.BAD_REQUEST, error)
    job = metadata.job or default_job
    task = prepare(message.task, job=job)
    if isinstance(task, Refusal):
        return task
    if metadata.kept_key is not None:
        stored_key = metadata.kept_key
        too_short = check_task_dedupe_ttl(stored_key.ttl_s, message.task)
        if too_short is not None:
            return too_short
        task = msgspec.structs.replace(task, kept_digest=stored_key.digest, dedupe_ttl_s=stored_key.ttl_s)
    unpayable = check_reward(task, paid=paid)
    if unpayable is not None:
        return unpayable
    return _Line(number=number, task=task, owner=metadata.owner or owner, job=job), metadata.id


def _check_metadata(metadata: _ExportMetadata) -> str | None:
    """Return an error message if the owner name or the job ID is invalid."""
    if metadata.owner is not None and not metadata.owner.isprintable():
        return "the owner name contains unprintable characters"
    try:
        if metadata.job is not None and str(UUID(metadata.job)) != metadata.job:
            raise ValueError
    except ValueError:
        return f"{metadata.job!r} is not a valid job ID"
    return None


def _batches(lines: list[_Line]) -> Iterable[list[_Line]]:
    """Group lines by owner and job into submission-sized batches, preserving their order."""
    groups: dict[tuple[str, JobId], list[_Line]] = {}
    for line in lines:
        groups.setdefault((line.owner, line.job), []).append(line)
    for group in groups.values():
        for first in range(0, len(group), MAX_TASKS_PER_SUBMISSION):
            yield group[first : first + MAX_TASKS_PER_SUBMISSION]


def _build_submission(lines: list[_Line]) -> Submit:
    first = lines[0]
    return Submit(
        owner=first.owner,
        job=first.job,
        job_named=False,
        name="imported",
        tasks=tuple(line.task for line in lines),
        body_digest=hashlib.sha256(first.job.encode()).digest(),
    )
