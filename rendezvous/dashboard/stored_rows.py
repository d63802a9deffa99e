"""Paginated and streamed access to a job's extracted rows, including while the job is running.

The rows are the same as those of ``swarm results``, in task order. Memory use does not grow with the size of the job.
"""

from __future__ import annotations

import asyncio
import io
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import aclosing
from functools import partial
from typing import Any, Final, TypeVar

import attrs

from rendezvous.api.stored_results import read_batches, read_results
from rendezvous.ledger.ledger import Ledger
from rendezvous.store.port import RootStore
from swarm.client.results import Result
from swarm.content.steps import JOIN_KEY
from swarm.errors import ClosedError, SwarmError
from swarm.model import JobId, Status, TaskId

#: Maximum number of results scanned to fill one page of rows.
MAX_SCANNED_RESULTS: Final = 500
#: Chunk size for downloads.
CHUNK_BYTES: Final = 64 * 1024

T = TypeVar("T")
Row = Mapping[str, Any]


@attrs.frozen
class RowCursor:
    """A position in a job's rows: a task, and an offset into that task's rows."""

    task: TaskId
    row: int = 0


@attrs.frozen(kw_only=True)
class Rows:
    """A page of rows.

    Args:
        problems: An error message for each unreadable result.
        next: The start of the next page, or None if there are no more rows yet.
    """

    rows: Sequence[Row]
    problems: Sequence[str]
    next: RowCursor | None


async def read_rows(ledger: Ledger, store: RootStore, job: JobId, *, at: RowCursor | None, limit: int) -> Rows:
    """Read up to ``limit`` rows of a job, starting from ``at`` or from the beginning."""
    rows: list[Row] = []
    problems: list[str] = []
    scanned = 0
    async with aclosing(_result_batches(ledger, store, job, at=at)) as batches:
        async for result in _flatten(batches):
            if result.role in ("detail", "file"):  # no cursor can start here, and its rows' _error has the problem
                continue
            if len(rows) == limit or scanned == MAX_SCANNED_RESULTS:
                return Rows(rows=rows, problems=problems, next=RowCursor(result.task))
            scanned += 1
            if result.problem is not None:
                problems.append(_describe_problem(result))
            offset = at.row if at is not None and at.task == result.task else 0
            task_rows, remaining = _extracted_rows(result)[offset:], limit - len(rows)
            rows += task_rows[:remaining]
            if len(task_rows) > remaining:
                return Rows(rows=rows, problems=problems, next=RowCursor(result.task, offset + remaining))
    return Rows(rows=rows, problems=problems, next=None)


async def find_problem(ledger: Ledger, store: RootStore, job: JobId) -> str | None:
    """Describe the first of a job's results that cannot be read. Return None if there is none."""
    async with aclosing(_result_batches(ledger, store, job, at=None)) as batches:
        async for result in _flatten(batches):
            if result.problem is not None:
                return _describe_problem(result)
    return None


def _describe_problem(result: Result) -> str:
    return f"{result.subject}: {result.problem}"


async def _flatten(batches: AsyncIterator[list[Result]]) -> AsyncIterator[Result]:
    async for batch in batches:
        for result in batch:
            yield result


def _extracted_rows(result: Result) -> list[Row]:
    from swarm.apps.crawler.outputs.rows import rows_of

    return [] if result.problem is not None else [row for row in rows_of(result) if "_reason" not in row]


async def _result_batches(
    ledger: Ledger, store: RootStore, job: JobId, *, at: RowCursor | None
) -> AsyncGenerator[list[Result]]:
    """Yield a job's results from ``at``. Rows that need joining depend on earlier and failed tasks too."""
    first = await ledger.read(lambda reader: reader.tasks(None, job, None, None, 1))
    if not any(JOIN_KEY in view.meta for view in first.items):
        cursor = None if at is None else await ledger.read(lambda reader: reader.cursor_at(at.task))
        async for batch in read_batches(ledger, store, job, Status.COMPLETED, cursor):
            yield batch
        return

    start = None if at is None else await ledger.read(lambda reader: reader.task(at.task))
    position = 0 if start is None else start.position
    async for batch in read_results(ledger, store, job):
        later = (result for result in batch if result.position >= position)
        yield [result for result in later if result.problem or (result.role == "list" and result.records)]


# ── files ─────────────────────────────────────────────────────────────────────────────────────────────────────────


async def write_rows(
    ledger: Ledger,
    store: RootStore,
    job: JobId,
    *,
    shape: str,
    send: Callable[[bytes], Awaitable[None]],
    skip_unreadable: bool = False,
) -> None:
    """Stream all rows that a job has extracted so far.

    Args:
        ledger: Lists the job's results.
        store: Holds their content.
        job: The job's ID.
        shape: A format name from ``swarm.apps.crawler.outputs.formats``.
        send: Sends one chunk, and returns when it can accept the next.
        skip_unreadable: Leave out the results that cannot be read.

    Raises:
        SwarmError: A result cannot be read, or the job was deleted.
    """
    from swarm.apps.crawler.outputs.formats import FORMATS

    portal, results, output_format = _LoopPortal(), _result_batches(ledger, store, job, at=None), FORMATS[shape]

    def rows() -> Iterator[Row]:
        while (batch := portal.wait(anext, results, None)) is not None:
            for result in batch:
                if result.problem is not None and not skip_unreadable:
                    raise SwarmError(f"cannot read the result of {_describe_problem(result)}")
                yield from _extracted_rows(result)
        if not portal.wait(ledger.read, lambda reader: reader.has_job(job)):
            raise SwarmError(f"job {job} was deleted during the download")

    def write() -> None:
        with _CallbackWriter(partial(portal.wait, send)) as raw:  # after an error, closing it discards the buffers
            file = io.BufferedWriter(raw, CHUNK_BYTES)
            if output_format.encoding is None:
                output_format.write(rows(), file)
            else:
                text = io.TextIOWrapper(file, encoding=output_format.encoding, newline="")
                output_format.write(rows(), text)
                text.detach()
            file.flush()

    pool = ThreadPoolExecutor(1, thread_name_prefix="download")
    try:
        await asyncio.get_running_loop().run_in_executor(pool, write)
    finally:
        portal.close()
        pool.shutdown(wait=False)


class _LoopPortal:
    """A portal through which a thread runs coroutines on the current event loop."""

    def __init__(self) -> None:
        self._loop: Final = asyncio.get_running_loop()
        self._lock: Final = threading.Lock()
        self._pending: Future[Any] | None = None
        self._closed = False

    def wait(self, function: Callable[..., Awaitable[T]], *args: Any) -> T:
        """Run an async function on the loop and block until it returns."""

        async def run() -> T:
            return await function(*args)

        with self._lock:
            if self._closed:
                raise ClosedError("the download was cancelled")
            future: Future[T] = asyncio.run_coroutine_threadsafe(run(), self._loop)
            self._pending = future
        return future.result()

    def close(self) -> None:
        """Cancel the pending call and reject further calls."""
        with self._lock:
            self._closed = True
            if self._pending is not None:
                self._pending.cancel()


class _CallbackWriter(io.RawIOBase):
    """A write-only file that passes its bytes to a blocking callback."""

    def __init__(self, send: Callable[[bytes], None]) -> None:
        super().__init__()
        self._send = send

    def writable(self) -> bool:
        return True

    def write(self, chunk: Any) -> int:
        self._send(bytes(chunk))
        return len(chunk)
