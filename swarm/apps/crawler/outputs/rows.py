"""Conversion of task results to output rows.

Each record becomes a row. For task kinds without records, each URL does. Metadata fields start with an underscore.
``swarm submit`` rejects such field names, and conflicting fields from plugins are dropped. The rows of a task without
URLs have no ``_url``, and those of a function call have its number in ``call``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from swarm.apps.crawler.outputs.columns import columns_of, merge_columns
from swarm.client.results import Result, describe_rendering, list_failed_calls
from swarm.content.manifest import UrlOutcome
from swarm.content.task_names import get_naming

METADATA_FIELDS: Final = frozenset({"_url", "_task", "_meta", "_cid", "_status", "_reason", "_detail", "_change"})
#: The fields of a row for task kinds that produce no records.
URL_FIELDS: Final = frozenset({"status", "final_url", "content_type", "body", "size_bytes"})


def rows_of(result: Result) -> Iterator[dict[str, Any]]:
    """Yield a result's rows, each joined with every input row that has its URL."""
    input_rows, meta = columns_of(result.meta)
    for row in _result_rows(result, meta):
        for columns in input_rows or ({},):
            yield merge_columns(row, columns)
    for failed in list_failed_calls(result):
        yield from rows_of(failed)


def _identify(result: Result, meta: dict[str, Any]) -> dict[str, Any]:
    """Return the fields that say which task a row belongs to."""
    return get_naming(result.urls, meta).identify_row(result.task, result.urls, meta)


def _describe_response(outcome: UrlOutcome) -> dict[str, Any]:
    if not outcome.url:
        return {}
    content_type = outcome.headers.get("content-type")
    return {"_url": outcome.url, "status": outcome.status, "final_url": outcome.final_url, "content_type": content_type}


def _result_rows(result: Result, meta: dict[str, Any]) -> Iterator[dict[str, Any]]:
    metadata = _identify(result, meta)
    if result.manifest is None:
        yield {
            **metadata,
            "_status": result.status,
            "_reason": result.reason or result.status,
            "_detail": result.detail,
        }
        return
    if result.role in ("detail", "file"):  # part of another task's rows
        return
    metadata["_cid"] = result.cid
    if result.manifest.change is not None:
        metadata["_change"] = result.manifest.change
    for record in result.records:
        yield metadata | {name: value for name, value in record.items() if name not in METADATA_FIELDS}
    for record in result.broken:
        row = metadata | {"_reason": record["_reason"], "_detail": record.get("_detail")}
        yield row | {name: value for name, value in record.items() if name not in METADATA_FIELDS}
    for outcome in result.manifest.outcomes:
        if outcome.reason is None and (outcome.records is not None or outcome.record_count is not None):
            continue  # this task kind produces records, even if it found none here
        row = metadata | _describe_response(outcome)
        if outcome.body is not None:
            row |= {"body": outcome.body.cid, "size_bytes": outcome.body.size_bytes}
        if outcome.reason is not None:
            row |= {"_reason": outcome.reason, "_detail": outcome.detail}
        yield row | describe_rendering(outcome)
