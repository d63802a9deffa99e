"""The import of a file's lines, each of which is validated like a submitted task.

Lines with ``state`` restore their job, and keep their task IDs because results refer to them. Other lines are submitted
as new tasks: to the job that they name, or else to one job for the file.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Annotated, Final
from uuid import UUID

import attrs
import msgspec
from msgspec import Meta
from msgspec.structs import replace

from rendezvous.api.families.steps import Families
from rendezvous.api.requester.submit import TASKS_PER_SLICE, check_reward, check_task_dedupe_ttl, prepare
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.hooks import LedgerHooks, transfer_row
from rendezvous.ledger.models.ops import PreparedTask, Submit
from rendezvous.ledger.policy.privacy import PUBLIC_STORE
from rendezvous.ledger.transfer.format import InputRow, State
from rendezvous.ledger.transfer.restore import FinishImport, ImportedTask, RestoreTasks, SubmitEarlierExport
from rendezvous.store.port import Content
from swarm.content.manifest import decode_manifest
from swarm.errors import ContentMismatch, MalformedInput
from swarm.ipfs.cid import is_raw, verify_block
from swarm.ipfs.frames import decompress
from swarm.ipfs.pack_index import batched
from swarm.model import CRAWL_KIND, TERMINAL, Cid, JobId, Refusal, RefusalCode, Status
from swarm.queue.messages import parse_task
from swarm.wire import MAX_TASKS_PER_SUBMISSION, NewTask, Seconds, TaskIdText, check_storable, decode

#: By line number: whether the task was created, or why it was rejected. A task with several lines counts once.
Outcomes = dict[int, bool | Refusal]

#: Input blocks per write. Each has up to 1 MiB once it is decompressed.
INPUT_BATCH_SIZE: Final = 64
_NO_RESULT: Final = Refusal(RefusalCode.NOT_FOUND, "the file lacks a part of this task's result")
_UNPAID: Final = Refusal(
    RefusalCode.UNPAID_SWARM, "this root cannot pay rewards; restart it with --rpc, and import the file again"
)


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
    status: Status = Status.PENDING
    state: State | None = None


@attrs.frozen(kw_only=True)
class _Line:
    number: int
    task: NewTask
    owner: str
    metadata: _ExportMetadata


async def import_lines(
    server: ApiServer, raw_lines: Mapping[int, bytes], *, owner: str, default_job: JobId | None
) -> tuple[Outcomes, set[JobId], JobId | None]:
    """Import lines by number. Return their outcomes, the jobs that they name, and the job of those that name none."""
    outcomes: Outcomes = {}
    lines = []
    for batch in batched(raw_lines.items(), TASKS_PER_SLICE):
        for number, raw in batch:
            line = _parse_line(number, raw, owner, server.ledger.reader.hooks)
            if isinstance(line, Refusal):
                outcomes[number] = line
            else:
                lines.append(line)
        await asyncio.sleep(0)
    default_job = default_job or await _choose_default_job(server, lines)
    groups: defaultdict[tuple[str, JobId, float | None], list[_Line]] = defaultdict(list)
    for line in lines:
        version = line.metadata.state.job.changed_at if line.metadata.state else None
        groups[line.owner, str(line.metadata.job or default_job), version].append(line)
    for (_, job, _), group in groups.items():
        for part in batched(group, MAX_TASKS_PER_SUBMISSION):
            outcomes |= await _import_part(server, job, part)
    return outcomes, {line.metadata.job for line in lines if line.metadata.job}, default_job


def _parse_line(number: int, raw: bytes, owner: str, hooks: Sequence[LedgerHooks]) -> _Line | Refusal:
    try:
        metadata = decode(raw, _ExportMetadata) if raw.startswith(b"{") else _ExportMetadata()
        task = parse_task(raw).task
    except MalformedInput as exc:
        return Refusal(RefusalCode.BAD_REQUEST, str(exc))
    if unstorable := check_storable(metadata):
        return Refusal(RefusalCode.UNSTORABLE_TEXT, unstorable)
    if error := _check_metadata(metadata):
        return Refusal(RefusalCode.BAD_REQUEST, error)
    if metadata.state is not None and metadata.state.rows:
        try:
            rows = tuple(transfer_row(hooks, row) for row in metadata.state.rows)
        except ValueError as exc:
            return Refusal(RefusalCode.BAD_REQUEST, str(exc))
        metadata = replace(metadata, state=replace(metadata.state, rows=rows))
    return _Line(number=number, task=task, owner=metadata.owner or owner, metadata=metadata)


def _check_metadata(metadata: _ExportMetadata) -> str | None:
    if metadata.owner is not None and not metadata.owner.isprintable():
        return "the owner name contains unprintable characters"
    if metadata.job is not None and not is_uuid(metadata.job):
        return f"{metadata.job!r} is not a valid job ID"
    if metadata.state is None:
        return "a finished task needs its `state`" if metadata.status in TERMINAL else None
    if not (metadata.job and metadata.owner and metadata.kept_key and is_uuid(str(metadata.id))):
        return "a task with `state` needs its `id`, `job`, `owner` and `kept_key`"
    if metadata.status is Status.COMPLETED and metadata.state.progress.result is None:
        return "a completed task needs its result"
    return None


def is_uuid(text: str) -> bool:
    try:
        return str(UUID(text)) == text
    except ValueError:
        return False


async def _choose_default_job(server: ApiServer, lines: Sequence[_Line]) -> JobId | None:
    """Derive a job's ID from the first task without one, unless another task has started a job in this way.

    A file thus finds its job again after its lines were corrected, extended or sorted.
    """
    digests = (
        hashlib.sha256(msgspec.json.encode([line.owner, line.metadata.id, line.task], order="sorted")).digest()
        for line in lines
        if line.metadata.job is None
    )
    candidates = [str(UUID(bytes=digest[:16], version=5)) for digest in digests]
    if not candidates:
        return None
    return await server.ledger.read(lambda reader: reader.find_oldest_job(candidates)) or candidates[0]


async def _import_part(server: ApiServer, job: JobId, lines: Sequence[_Line]) -> Outcomes:
    outcomes: Outcomes = {}
    plain = []
    whole = {}
    for line in lines:
        task = _prepare(line, job, server.families, paid=server.publisher.is_paid)
        if isinstance(task, Refusal):
            outcomes[line.number] = task
        elif line.metadata.state is None:
            plain.append((line, task))
        else:
            whole[line.number] = ImportedTask(task, line.metadata.status, line.metadata.state)
        if line.number % TASKS_PER_SLICE == 0:
            await asyncio.sleep(0)
    if plain:
        outcomes |= await _submit(server, job, lines[0].owner, plain)
    if whole:
        outcomes |= await _restore(server, job, lines[0].owner, whole)
    return outcomes


def _prepare(line: _Line, job: JobId, families: Families, *, paid: bool) -> PreparedTask | Refusal:
    task = prepare(line.task, families, job=job)
    if isinstance(task, Refusal):
        return task
    key, state = line.metadata.kept_key, line.metadata.state
    if key is not None:
        # The keys of a crawl's pages last as long as the crawl, however short that is.
        if state is None and (too_short := check_task_dedupe_ttl(key.ttl_s, line.task)):
            return too_short
        # An exported task may be a discovered link. If it needs trusted workers, its ``requires`` says so.
        task = replace(task, kept_digest=key.digest, dedupe_ttl_s=key.ttl_s, former_key=None, url_key=None)
    if state is not None:
        task = replace(
            task,
            id=str(line.metadata.id),
            trusts_rows=state.trusts_rows,
            is_isolated=state.is_isolated,
            last_generation=state.generation,
        )
        # ``prepare`` removes a page's baseline. The ledger checks the owner of the job's.
        if task.kind == CRAWL_KIND and state.job.crawl and line.task.spec.get("since") == state.job.crawl.since:
            task = replace(task, spec=line.task.spec)
    if task.reward_wei and not paid:
        return _UNPAID
    return check_reward(task, paid=paid) or task


async def _submit(server: ApiServer, job: JobId, owner: str, lines: Sequence[tuple[_Line, PreparedTask]]) -> Outcomes:
    ids = [line.metadata.id for line, _ in lines if line.metadata.id is not None]
    existing = await server.ledger.read(lambda reader: reader.existing(ids))
    outcomes: Outcomes = {line.number: False for line, _ in lines}
    tasks = {line.number: task for line, task in lines if line.metadata.id not in existing}
    if not tasks:
        return outcomes
    submission = Submit(owner=owner, job=job, job_named=False, name="imported", tasks=tuple(tasks.values()))
    if any(line.metadata.job and line.metadata.kept_key for line, _ in lines):
        result = await server.ledger.call(SubmitEarlierExport(submission=submission))
    else:
        result = await server.ledger.call(submission)
    if isinstance(result, Refusal):
        return outcomes | dict.fromkeys(tasks, result)
    return outcomes | {number: is_created for number, (_, is_created) in zip(tasks, result.tasks, strict=True)}


async def _restore(server: ApiServer, job: JobId, owner: str, lines: Mapping[int, ImportedTask]) -> Outcomes:
    if server.ledger.store_access.is_public and any(map(_is_private, lines.values())):
        return dict.fromkeys(lines, PUBLIC_STORE)
    outcomes, ready = await _store_results(server, lines)
    valid = {number: line.state for number, line in lines.items() if number not in outcomes}
    last = lines[max(lines)].state
    rows = tuple(row for state in valid.values() for row in state.rows)
    tasks = tuple(lines[number] for number in ready)
    restored = await server.ledger.call(RestoreTasks(owner=owner, job=job, state=last.job, tasks=tasks, rows=rows))
    if isinstance(restored, Refusal):
        return dict.fromkeys(lines, restored)
    for number in ready:
        outcomes[number] = restored.outcomes.pop(lines[number].task.id, False)
    if restored.is_importing:
        for number, state in valid.items():
            if refusal := await _store_inputs(server, job, owner, state):
                outcomes[number] = refusal
        if any(_may_end_job(state) for state in valid.values()):
            await server.ledger.call(FinishImport(job=job, state=last.job))
    return outcomes


def _is_private(line: ImportedTask) -> bool:
    return bool(line.state.job.settings.is_trusted_only) or line.task.requires.trusted


def _may_end_job(state: State) -> bool:
    """Check whether a line can be its job's last.

    Counting rows is not enough: after an interrupted import, the ledger may list an input that the store lacks.
    """
    return not state.has_more and (bool(state.rows) or state.job.sizes.keys() == {"tasks"})


async def _store_results(server: ApiServer, lines: Mapping[int, ImportedTask]) -> tuple[Outcomes, list[int]]:
    """Store the blocks of results. Return the rejected lines, and those whose tasks can now be inserted."""
    rejected, contents, frames = await asyncio.to_thread(_read_blocks, lines)
    if frames:
        await server.store.put_frames(frames.items())
    if await _is_missing(server, [content for listed in contents.values() for content in listed]):
        rejected |= {number: _NO_RESULT for number, listed in contents.items() if await _is_missing(server, listed)}
    return rejected, [number for number in contents if number not in rejected]


async def _is_missing(server: ApiServer, contents: Sequence[Content]) -> bool:
    try:
        return bool(contents and await server.store.list_unstored(set(contents)))
    except (MalformedInput, ContentMismatch):
        return True


def _read_blocks(lines: Mapping[int, ImportedTask]) -> tuple[Outcomes, dict[int, list[Content]], dict[Cid, bytes]]:
    """Verify all blocks. Return the rejected lines, the content that each task needs, and the blocks of results."""
    rejected: Outcomes = {}
    contents = {}
    frames: dict[Cid, bytes] = {}
    for number, line in lines.items():
        state = line.state
        try:
            for cid, frame in state.blocks.items():
                verify_block(cid, decompress(frame))
            if state.is_main:
                contents[number] = _list_contents(line)
        except (MalformedInput, ContentMismatch) as exc:
            rejected[number] = Refusal(RefusalCode.BAD_REQUEST, str(exc))
            continue
        frames |= state.blocks
    return rejected, contents, frames


def _list_contents(line: ImportedTask) -> list[Content]:
    """List a result's files. Its manifests must be on the line, because knowing a CID must not give access to one."""
    contents: list[Content] = []
    for cid in line.state.manifests:
        if cid not in line.state.blocks:
            raise MalformedInput(_NO_RESULT.message)
        manifest = decode_manifest(decompress(line.state.blocks[cid]))
        if manifest.task != line.task.id:
            raise MalformedInput(f"the result {cid} belongs to another task")
        contents += [(ref.cid, ref.size_bytes) for ref in manifest.content_refs()]
    return contents


async def _store_inputs(server: ApiServer, job: JobId, owner: str, state: State) -> Refusal | None:
    """Add inputs as an upload does, with the same proofs and limits."""
    inputs: defaultdict[Cid | None, list[InputRow]] = defaultdict(list)
    for row in state.rows:
        if isinstance(row, InputRow) and row.frame is not None:
            is_single = row.input == row.cid and is_raw(row.cid)
            inputs[None if is_single else row.input].append(row)
    try:
        for input_cid, rows in inputs.items():
            for batch in batched(rows, INPUT_BATCH_SIZE):
                blocks = [(row.cid, decompress(row.frame or b"")) for row in batch]
                if refusal := await server.inputs.add(job, owner, input_cid, blocks):
                    return refusal
    except (MalformedInput, ContentMismatch) as exc:
        return Refusal(RefusalCode.BAD_REQUEST, str(exc))
    return None
