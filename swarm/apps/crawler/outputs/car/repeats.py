"""Limits on the repetition and nesting with which a small archive could exhaust its reader's memory."""

from __future__ import annotations

import io
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

import orjson

from swarm.apps.crawler.extract.parse import MAX_RECORDS
from swarm.client.content import ContentReader
from swarm.client.results import ManifestDecoder, Result, result_of
from swarm.content.manifest import decode_manifest
from swarm.content.serialization.layout import locate_buffers
from swarm.errors import InvalidArchive
from swarm.model import DISCARDED, Cid, TaskId
from swarm.wire import MAX_META_BYTES, ResultView, encode

#: Real content repeats only if several URLs of one task give the same page, or if whole megabytes of a page are equal.
MAX_REPEATED_BYTES: Final = 8 * 1024 * 1024
#: No more rows fit in that many bytes if each has a field.
MAX_REPEATED_ROWS: Final = MAX_REPEATED_BYTES // len(b'{"a":1}\n')
#: What a requester may submit, and as much again for what a crawl adds.
MAX_ROW_META_BYTES: Final = 2 * MAX_META_BYTES


class RepeatLimit:
    """A counter of the repeated data in files that are held in memory together.

    Args:
        subject: The files' name, for messages.
        max_rows: The limit on repeated lines, if the files have rows.
    """

    def __init__(self, subject: str, max_rows: int | None = None) -> None:
        self._subject = subject
        self._max_rows = max_rows
        self._repeated_rows = 0
        self._seen: set[Cid] = set()
        self._repeated_bytes = 0

    def count(self, cid: Cid, data: bytes) -> bytes:
        """Return a block's data, or raise ``InvalidArchive`` if it exceeds the limit."""
        if cid in self._seen:
            self._repeated_bytes += len(data)
            self._repeated_rows += data.count(b"\n") + data.count(b"\r") - data.count(b"\r\n")
        self._seen.add(cid)
        if self._repeated_bytes > MAX_REPEATED_BYTES:
            raise InvalidArchive(
                f"{self._subject} is oversized: it repeats block {cid}",
                hint=f"an archive allows {MAX_REPEATED_BYTES >> 20} MiB of repeated blocks per task or task list",
            )
        if self._max_rows is not None and self._repeated_rows > self._max_rows:
            raise InvalidArchive(
                f"{self._subject} is oversized: it repeats the rows of block {cid}",
                hint=f"an archive allows {self._max_rows:,} rows in this task's repeated blocks",
            )
        return data


class ArchiveContentReader(ContentReader):
    """A reader that applies the limits to each task's rows, and to each task's pages."""

    def open_task(self, task: TaskId, blocks: Mapping[Cid, bytes]) -> Callable[[Cid, int], bytes]:
        return partial(self._read_within, RepeatLimit(f"the result of task {task}"), blocks)

    def read_result(
        self,
        view: ResultView,
        blocks: Mapping[Cid, bytes],
        *,
        decode: ManifestDecoder = decode_manifest,
        raw: bool = False,
    ) -> Result:
        if view.reason in DISCARDED:
            return result_of(view, None)
        subject = f"the result of task {view.task}"
        limit = RepeatLimit(subject, min(MAX_RECORDS * max(1, len(view.urls)), MAX_REPEATED_ROWS))
        read = partial(self._read_within, limit, blocks)
        result = result_of(view, read, decode=decode, raw=raw, read_value=partial(read, is_value=True))
        if result.manifest is not None:
            _check_depth(subject, result)
            _check_meta(subject, result)
        return result

    def _fetch_discarded(self, cids: Sequence[Cid]) -> dict[Cid, bytes]:
        return {}  # an archive does not have them

    def _read_within(
        self, limit: RepeatLimit, blocks: Mapping[Cid, bytes], cid: Cid, max_bytes: int, *, is_value: bool = False
    ) -> bytes:
        """Read a file. The bytes and arrays in a call's value may repeat, because its size has a limit of its own."""
        content = io.BytesIO()
        buffers = range(0)
        for block_cid, _, data in self.walk(cid, max_bytes, blocks):
            if is_value and not content.tell():
                buffers = locate_buffers(data)
            content.write(data if content.tell() in buffers else limit.count(block_cid, data))
        return content.getvalue()


def _check_meta(subject: str, result: Result) -> None:
    """Limit the total size of ``meta``, which an output repeats in every row."""
    row_count = len(result.records) + len(result.broken)
    meta_bytes = len(encode(result.meta))
    if row_count * meta_bytes > max(row_count, MAX_RECORDS) * MAX_ROW_META_BYTES:
        raise InvalidArchive(f"{subject} is oversized: it repeats {meta_bytes:,} bytes of meta in {row_count:,} rows")


def _check_depth(subject: str, result: Result) -> None:
    """Reject rows that a worker could not have encoded. The decoder accepts deeper nesting than the encoder."""
    try:
        for row in ({"_meta": result.meta}, *result.records, *result.broken):
            orjson.dumps(row)
    except orjson.JSONEncodeError as exc:
        raise InvalidArchive(f"{subject} has a row that is nested too deeply or cannot be encoded: {exc}") from exc
