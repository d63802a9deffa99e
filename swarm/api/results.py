"""What a task gave, put together from its manifest and the records that it names: by a client, and by the root."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import attrs
import orjson

from swarm.content.manifest import Manifest, decode_manifest
from swarm.errors import ContentMismatch, DoorRefused, PeerError
from swarm.extract.row_schema import BROKEN
from swarm.model import DISCARDED, Cid, Status, TaskId
from swarm.wire import MAX_MANIFEST_BYTES, ResultView

__all__ = ["MAX_CONTENT_BYTES", "Result", "result_of"]

#: No single content is read into memory beyond this; a worker's own cap on a page is far below.
MAX_CONTENT_BYTES: Final = 256 * 1024 * 1024


@attrs.frozen(kw_only=True)
class Result:
    """One task that has ended; verified, where it has a result.

    Args:
        cid: the CID of the manifest; None where the task has no result.
        records: what the selectors found, over all URLs; empty for kinds that find none.
        broken: records that break the job's schema, each with ``_detail``.
        problem: why the result can't be handed out: it can't be read, or isn't what its CID promises.
        finished_at: when the task ended, Unix seconds; None from older doors.
    """

    task: TaskId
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


def result_of(view: ResultView, content: Callable[[Cid, int], bytes] | None) -> Result:
    """A task's result.

    Args:
        view: the task, as the door tells of it.
        content: gives a content by its CID, of so many bytes at most; None leaves out what was found.
    """
    result = Result(
        task=view.task,
        urls=view.urls,
        status=Status(view.status),
        meta=view.meta,
        reason=view.reason,
        detail=view.detail,
        cid=view.result,
        finished_at=view.finished_at,
    )
    if view.result is None or view.reason in DISCARDED or content is None:
        return result
    try:
        manifest = decode_manifest(content(view.result, MAX_MANIFEST_BYTES))
        if manifest.task != view.task:
            raise ContentMismatch(view.result, f"the manifest names task {manifest.task}, not {view.task}")
        named = [outcome.records.cid for outcome in manifest.outcomes if outcome.records]
        contents = [content(cid, MAX_CONTENT_BYTES) for cid in named]
        records = [orjson.loads(line) for content in contents for line in content.splitlines() if line]
    except (PeerError, DoorRefused, ValueError) as fault:
        return attrs.evolve(result, problem=str(fault))
    broken = tuple(record for record in records if record.get("_reason") == BROKEN)
    fitting = tuple(record for record in records if record.get("_reason") != BROKEN) if broken else tuple(records)
    return attrs.evolve(result, manifest=manifest, records=fitting, broken=broken)
