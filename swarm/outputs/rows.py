"""The rows of a result.

A row is a record; where a kind makes none, a row is a URL with what was stored of it. Fields of ours begin with an
underscore, and ``swarm submit`` refuses such names; what another kind calls by a name of ours is left out. The columns
of the list that the URL came from stand beside it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from swarm.outputs.columns import beside, columns_of

if TYPE_CHECKING:
    from swarm.api.results import Result

__all__ = ["URL_FIELDS", "rows_of"]

OURS: Final = frozenset({"_url", "_task", "_meta", "_cid", "_status", "_reason", "_detail", "_change"})
#: What is told of a URL whose kind makes no records.
URL_FIELDS: Final = frozenset({"status", "final_url", "content_type", "body", "size_bytes"})


def rows_of(result: Result) -> Iterator[dict[str, Any]]:
    """The rows of one result: its records, or else its URLs; each beside every row of the list that has the URL."""
    listed, meta = columns_of(result.meta)
    for row in _found(result, meta):
        for columns in listed or ({},):
            yield beside(row, columns)


def _found(result: Result, meta: dict[str, Any]) -> Iterator[dict[str, Any]]:
    ours: dict[str, Any] = {"_url": result.urls[0], "_task": result.task}
    if meta:
        ours["_meta"] = meta
    if result.manifest is None:
        yield {**ours, "_status": result.status, "_reason": result.reason or result.status, "_detail": result.detail}
        return
    ours["_cid"] = result.cid
    if result.manifest.change is not None:
        ours["_change"] = result.manifest.change
    for record in result.records:
        yield ours | {name: value for name, value in record.items() if name not in OURS}
    for record in result.broken:
        row = ours | {"_reason": record["_reason"], "_detail": record.get("_detail")}
        yield row | {name: value for name, value in record.items() if name not in OURS}
    for outcome in result.manifest.outcomes:
        if outcome.reason is None and (outcome.records is not None or outcome.record_count is not None):
            continue  # its kind makes records, though it may have found none
        row = {**ours, "_url": outcome.url, "status": outcome.status, "final_url": outcome.final_url}
        row["content_type"] = outcome.headers.get("content-type")
        if outcome.body is not None:
            row |= {"body": outcome.body.cid, "size_bytes": outcome.body.size_bytes}
        if outcome.reason is not None:
            row |= {"_reason": outcome.reason, "_detail": outcome.detail}
        yield row
