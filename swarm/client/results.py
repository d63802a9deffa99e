"""Task results, assembled from a manifest and its records. Used by both the client and the root."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from http import HTTPStatus
from typing import Any, Final

import attrs
import msgspec

from swarm.client.call_records import convert_record
from swarm.client.downloads import name_file
from swarm.content.call_groups import GroupResult, decode_group
from swarm.content.calls import NUMBER_KEY, RESULT_KEY, is_call
from swarm.content.manifest import SCHEMA_VIOLATION, ContentRef, Manifest, UrlOutcome, decode_manifest
from swarm.content.packed_results import convert_packed
from swarm.content.serialization.records import is_binary
from swarm.content.task_names import name_result, read_call_number
from swarm.errors import ApiError, ContentMismatch, MalformedInput, PeerError
from swarm.model import DISCARDED, DUPLICATE, Cid, JobId, RefusalCode, Status, TaskId
from swarm.stored_text import read_original_task
from swarm.wire import MAX_MANIFEST_BYTES, ResultView

#: The size limit for reading one file into memory. A worker's limit per page is much lower.
MAX_CONTENT_BYTES: Final = 256 * 1024 * 1024
#: The fields that rendering adds to a page's rows: the path of its screenshot, and why it may be incomplete.
SCREENSHOT: Final = "_screenshot"
WARNING: Final = "_warning"

ManifestDecoder = Callable[[bytes], Manifest]


@attrs.frozen(kw_only=True)
class Result:
    """A finished task and its output, verified against its CID.

    Attributes:
        task: The task ID.
        kind: The task's kind.
        urls: The task's URLs.
        status: The task's status.
        meta: The metadata submitted with the task.
        reason: A code that explains why the task failed or its result was discarded, if either happened.
        detail: A human-readable explanation of ``reason``.
        cid: The CID of the manifest, or None if the task has no result.
        manifest: The outcome of each URL, including its HTTP status and the CID of its body.
        records: The records extracted from all of the task's URLs. Empty for task kinds that extract nothing.
        broken: The records that failed the job's schema. Each has the validation error in ``_detail``.
        problem: An error message if the result could not be read or did not match its CID.
        finished_at: The Unix time at which the task finished. Some archives do not record it.
        role: ``list``, ``detail`` or ``file`` in a crawl with detail pages, downloads or unique rows. Only list pages
            have records, which include the fields of their detail pages.
        files: The CID of each downloaded file, screenshot or file that a function returned, by relative path.
        repeated_rows: The number of records that were removed because they are not unique.
        rows_without_key: The number of records that were kept because their unique fields are empty.
        position: Increases in the order in which tasks were queued.
        raw_record: The record of a function call as it is stored, in the JSON or the binary encoding.
        report: The exception, causes and output of a failed call, in the format that ``Pool`` reads.
        worker: The address of the worker that reported a failed call's exception.
        group: The outcomes of the calls of ``Pool.map`` that share this task. Each record then has its ``call``.
        discarded_losses: The ``losses`` of a page that was discarded, and that therefore has no ``manifest``.
    """

    task: TaskId
    kind: str = ""
    urls: tuple[str, ...]
    status: Status
    meta: dict[str, Any] = attrs.field(factory=dict)
    reason: str | None = None
    detail: str | None = None
    cid: Cid | None = None
    manifest: Manifest | None = None
    records: tuple[dict[str, Any], ...] = ()
    broken: tuple[dict[str, Any], ...] = ()
    problem: str | None = None
    finished_at: float | None = None
    role: str | None = None
    files: dict[str, Cid] = attrs.field(factory=dict)
    repeated_rows: int = 0
    rows_without_key: int = 0
    position: int = 0
    raw_record: bytes | None = attrs.field(default=None, repr=False)
    report: str | None = attrs.field(default=None, repr=False)
    worker: str | None = None
    discarded_losses: dict[str, int] = attrs.field(factory=dict)
    group: GroupResult | None = attrs.field(default=None, repr=False)

    @property
    def subject(self) -> str:
        """The task's first URL or, if it has none, a name such as ``call 3``."""
        return name_result(self.task, self.urls, self.meta)


@attrs.frozen(kw_only=True)
class Receipt:
    """The outcome of a submission.

    Attributes:
        job: The job ID.
        created: The number of new tasks.
        duplicates: The number of tasks that already existed.
        warnings: Warnings from the root, for example that no online worker supports the task kind.
        tasks: The task IDs in submission order. A duplicate has the ID of the existing task.
    """

    job: JobId
    created: int
    duplicates: int
    warnings: tuple[str, ...] = ()
    tasks: tuple[TaskId, ...] = ()


def list_pages(result: Result) -> Sequence[UrlOutcome]:
    """Return the outcomes of a result's pages. The outcome of a task without URLs is not one."""
    return result.manifest.outcomes if result.manifest and result.urls else ()


def find_original(result: Result) -> TaskId | None:
    """Return the task that has the same page as a duplicate."""
    return read_original_task(result.detail or "") if result.reason == DUPLICATE else None


def raise_if_outage(error: Exception) -> None:
    """Raise an error that means that the root cannot serve this client, so that an intact result is not skipped."""
    if not isinstance(error, ApiError):
        return
    if error.status == HTTPStatus.SERVICE_UNAVAILABLE or error.code == RefusalCode.VERSION_UNSUPPORTED:
        raise error


def result_of(
    view: ResultView,
    content: Callable[[Cid, int], bytes] | None,
    *,
    decode: ManifestDecoder = decode_manifest,
    raw: bool = False,
    read_value: Callable[[Cid, int], bytes] | None = None,
) -> Result:
    """Load a task's result.

    Args:
        view: The task as listed by the API.
        content: Reads a file, given its CID and a size limit in bytes. If None, the manifest and records are omitted.
        decode: Parses the manifest.
        raw: Do not decode the record of a call.
        read_value: Reads the record of a call, instead of ``content``.
    """
    result = partial(
        Result,
        task=view.task,
        kind=view.kind,
        urls=view.urls,
        status=Status(view.status),
        meta=view.meta,
        reason=view.reason,
        detail=view.detail,
        cid=view.result,
        finished_at=view.finished_at,
        position=view.position,
        report=view.report,
        worker=view.reporter,
    )
    if view.result is None or content is None:
        return result()
    if view.reason in DISCARDED:
        return result(discarded_losses=_read_losses(view.result, content, decode))
    try:
        manifest = decode(content(view.result, MAX_MANIFEST_BYTES))
        if manifest.task != view.task:
            raise ContentMismatch(view.result, f"the manifest belongs to task {manifest.task}, not {view.task}")
        if (ref := _find_call_record(view, manifest)) is not None:
            return _read_call(
                partial(result, manifest=manifest), manifest, read_ref(ref, read_value or content), raw=raw
            )
        records = [record for outcome in manifest.outcomes for record in _read_records(outcome, content)]
    except (PeerError, ApiError, ValueError) as exc:
        raise_if_outage(exc)
        return result(problem=str(exc))
    broken = tuple(record for record in records if record.get("_reason") == SCHEMA_VIOLATION)
    valid = (
        tuple(record for record in records if record.get("_reason") != SCHEMA_VIOLATION) if broken else tuple(records)
    )
    return result(manifest=manifest, records=valid, broken=broken, files=_list_screenshots(manifest))


def _read_losses(cid: Cid, content: Callable[[Cid, int], bytes], decode: ManifestDecoder) -> dict[str, int]:
    """Return the losses of a discarded result's only page. It has no rows, so an unreadable one is no problem."""
    try:
        manifest = decode(content(cid, MAX_MANIFEST_BYTES))
    except (PeerError, ApiError, ValueError) as exc:
        raise_if_outage(exc)
        return {}
    return {code: count for outcome in manifest.outcomes for code, count in outcome.losses.items()}


def _list_screenshots(manifest: Manifest) -> dict[str, Cid]:
    return {
        name_screenshot(outcome.url, image.cid): image.cid
        for outcome in manifest.outcomes
        if outcome.rendering and (image := outcome.rendering.screenshot)
    }


def describe_rendering(outcome: UrlOutcome) -> dict[str, str]:
    """Return the fields that rendering adds to a page's rows."""
    fields = {}
    if (rendering := outcome.rendering) is not None:
        if rendering.screenshot is not None:
            fields[SCREENSHOT] = name_screenshot(outcome.url, rendering.screenshot.cid)
        if rendering.warnings:
            fields[WARNING] = "; ".join(rendering.warnings)
    return fields


def name_screenshot(url: str, cid: Cid) -> str:
    """Return the relative path of a page's screenshot."""
    return name_file(url.partition("?")[0].rstrip("/#") + ".png", "image/png", cid)


def read_ref(ref: ContentRef, content: Callable[[Cid, int], bytes]) -> bytes:
    """Read a manifest's file, unless it is larger than the manifest declares."""
    return content(ref.cid, min(ref.size_bytes, MAX_CONTENT_BYTES))


def _find_call_record(view: ResultView, manifest: Manifest) -> ContentRef | None:
    if is_call(manifest.kind, has_urls=bool(view.urls)) and len(manifest.outcomes) == 1:
        return manifest.outcomes[0].records
    return None


def split_group(result: Result) -> Iterator[tuple[Result, list[bytes]]]:
    """Yield each span of a group as the result of its first call, with the records of all of its calls.

    Any other result is yielded unchanged, without records.
    """
    if result.group is None or result.manifest is None:
        yield result, []
        return
    number = read_call_number(result.urls, result.meta) or 0
    attachments = iter(result.manifest.outcomes[0].attachments)
    for span in result.group.spans:
        first = Result(task=result.task, kind=result.kind, urls=(), status=result.status, meta={NUMBER_KEY: number})
        files = tuple(itertools.islice(attachments, span.files))
        if (failure := span.failure) is None:
            outcome = UrlOutcome(url="", attachments=files, undone=span.undone, environment=span.environment)
            manifest = msgspec.structs.replace(result.manifest, outcomes=(outcome,))
            yield attrs.evolve(first, cid=result.cid, manifest=manifest), span.records
        else:
            fields: dict[str, Any] = {"reason": failure.reason, "detail": failure.detail, "report": failure.report}
            yield attrs.evolve(first, status=Status.FAILED, worker=result.manifest.worker, **fields), []
        number += span.size


def list_failed_calls(result: Result) -> list[Result]:
    """Return the failures among the calls of a group."""
    if result.group is None:
        return []
    return [first for first, _ in split_group(result) if first.status is Status.FAILED]


def _read_call(result: Callable[..., Result], manifest: Manifest, record: bytes, *, raw: bool) -> Result:
    group = decode_group(record)
    stored = result(raw_record=record, group=group)
    if raw:
        return stored
    files: dict[str, Cid] = {}
    if group is None:
        return attrs.evolve(stored, records=tuple(_convert_call(manifest, record, files)), files=files)
    documents = []
    for first, records in split_group(stored):
        for number, one in enumerate(records, first.meta[NUMBER_KEY]):
            documents += [row | {NUMBER_KEY: number} for row in _convert_call(first.manifest or manifest, one, files)]
    return attrs.evolve(stored, records=tuple(documents), files=files)


def _convert_call(manifest: Manifest, record: bytes, files: dict[str, Cid]) -> list[dict[str, Any]]:
    """Return one call's record as JSON, and add the files that it returns."""
    if is_binary(record):
        document, returned = convert_record(record, manifest.outcomes[0].attachments)
        documents = [document]
        files |= returned
    else:
        documents = _parse_lines(record, f"task {manifest.task}")
    for document in documents:
        if RESULT_KEY in document:
            document[RESULT_KEY] = convert_packed(document[RESULT_KEY], len(record))
    return documents


def _parse_lines(data: bytes, source: str) -> list[dict[str, Any]]:
    import orjson  # programs import this module, and may lack it

    records = [orjson.loads(line) for line in data.splitlines() if line]
    if not all(isinstance(record, dict) for record in records):
        raise MalformedInput(f"a record in {source} is not a JSON object")
    return records


def _read_records(outcome: UrlOutcome, content: Callable[[Cid, int], bytes]) -> list[dict[str, Any]]:
    if outcome.records is None:
        return []
    records = _parse_lines(read_ref(outcome.records, content), outcome.records.cid)
    fields = describe_rendering(outcome)
    return [record | fields for record in records] if fields else records
