"""A limit on repeated blocks, with which a small archive could declare gigabytes of rows, pages or tasks."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from swarm.api.content import ContentReader
from swarm.errors import InvalidArchive
from swarm.model import Cid, TaskId

__all__: list[str] = []

#: Real content repeats only if several URLs of one task give the same page, or if whole megabytes of a page are equal.
MAX_REPEATED_BYTES: Final = 8 * 1024 * 1024


class RepeatLimit:
    """A counter of the repeated data in files that are held in memory together."""

    def __init__(self, subject: str) -> None:
        self._subject = subject
        self._seen: set[Cid] = set()
        self._repeated_bytes = 0

    def count(self, cid: Cid, data: bytes) -> bytes:
        """Return a block's data, or raise ``InvalidArchive`` if it exceeds the limit."""
        if cid in self._seen:
            self._repeated_bytes += len(data)
        self._seen.add(cid)
        if self._repeated_bytes > MAX_REPEATED_BYTES:
            raise InvalidArchive(
                f"{self._subject} is oversized: it repeats block {cid}",
                hint=f"an archive allows {MAX_REPEATED_BYTES >> 20} MiB of repeated blocks per task or task list",
            )
        return data


class ArchiveContentReader(ContentReader):
    """A reader that applies the limit to each task's rows, and to each task's pages."""

    def open_task(self, task: TaskId, blocks: Mapping[Cid, bytes]) -> Callable[[Cid, int], bytes]:
        limit = RepeatLimit(f"the result of task {task}")

        def read(cid: Cid, max_bytes: int) -> bytes:
            return b"".join(limit.count(block_cid, data) for block_cid, _, data in self.walk(cid, max_bytes, blocks))

        return read
