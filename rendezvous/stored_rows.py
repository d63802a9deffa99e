"""The rows of a job from its stored results, while it runs: some for a table, or all of them for a file.

They are those of ``swarm results``, in the order of their tasks. Whatever the length of a job, few results are in
memory at once.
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

from rendezvous.api.http.envelope import like
from rendezvous.ledger.ledger import Ledger
from rendezvous.store import RootStore
from swarm.api.results import MAX_CONTENT_BYTES, Result, result_of
from swarm.content.manifest import decode_manifest
from swarm.errors import ClosedError, ContentMismatch, MalformedInput
from swarm.model import Cid, JobId, Status, TaskId
from swarm.outputs.formats import FORMATS
from swarm.outputs.rows import rows_of
from swarm.wire import ResultView

__all__ = ["Place", "Rows", "read_rows", "write_rows"]

#: Results that are read together.
TOGETHER: Final = 25
#: A page of a table that finds few rows goes no further than so many results.
MOST_RESULTS: Final = 500
#: A file is sent in pieces of this size, bytes.
PIECE_BYTES: Final = 64 * 1024

T = TypeVar("T")
Row = Mapping[str, Any]


@attrs.frozen
class Place:
    """Where a page of rows begins: at a task, and after so many of its rows."""

    task: TaskId
    row: int = 0


@attrs.frozen(kw_only=True)
class Rows:
    """A page of rows.

    Args:
        problems: a sentence for each result that can't be read.
        next: where the next page begins; None where no more is stored by now.
    """

    rows: Sequence[Row]
    problems: Sequence[str]
    next: Place | None


async def read_rows(ledger: Ledger, store: RootStore, job: JobId, *, at: Place | None, limit: int) -> Rows:
    """A page of a job's rows.

    Args:
        ledger: knows the results.
        store: has them.
        job: whose.
        at: where to begin; None is at the first.
        limit: so many at most.
    """
    rows: list[Row] = []
    problems: list[str] = []
    seen = 0
    async with aclosing(_results(ledger, store, job, at=at)) as together:
        async for result in _each(together):
            if len(rows) == limit or seen == MOST_RESULTS:
                return Rows(rows=rows, problems=problems, next=Place(result.task))
            seen += 1
            if result.problem is not None:
                problems.append(f"{result.urls[0]}: {result.problem}")
            skipped = at.row if at is not None and at.task == result.task else 0
            found, room = _found(result)[skipped:], limit - len(rows)
            rows += found[:room]
            if len(found) > room:
                return Rows(rows=rows, problems=problems, next=Place(result.task, skipped + room))
    return Rows(rows=rows, problems=problems, next=None)


async def _each(together: AsyncIterator[list[Result]]) -> AsyncIterator[Result]:
    async for some in together:
        for result in some:
            yield result


def _found(result: Result) -> list[Row]:
    return [] if result.problem is not None else [row for row in rows_of(result) if "_reason" not in row]


async def _results(ledger: Ledger, store: RootStore, job: JobId, *, at: Place | None) -> AsyncGenerator[list[Result]]:
    """The results of a job, some at a time."""
    cursor = None if at is None else await ledger.read(lambda reader: reader.before(at.task))
    while True:
        page = await ledger.read(
            lambda reader, cursor=cursor: reader.tasks(None, job, Status.COMPLETED, cursor, TOGETHER)  # type: ignore[misc]
        )
        views = [like(ResultView, view, task=view.id) for view in page.items]
        contents = await _contents(store, [view.result for view in views if view.result is not None])
        yield await asyncio.to_thread(lambda: [result_of(view, partial(_content, contents)) for view in views])  # noqa: B023 -- awaited at once
        cursor = page.next
        if cursor is None:
            return


async def _contents(store: RootStore, results: Sequence[Cid]) -> dict[Cid, bytes]:
    """The manifests of results, and the records that they name."""
    manifests = await store.get_many(results, were_here=True)
    records: list[Cid] = []
    for body in manifests.values():
        try:
            records += [outcome.records.cid for outcome in decode_manifest(body).outcomes if outcome.records]
        except MalformedInput:  # told when its own turn comes
            continue
    found = dict(manifests)
    for cid in records:
        try:
            content = await store.read(cid, MAX_CONTENT_BYTES, was_here=True)
        except (ContentMismatch, MalformedInput):
            continue
        if content is not None:
            found[cid] = content
    return found


def _content(contents: Mapping[Cid, bytes], cid: Cid, _most_bytes: int) -> bytes:
    if cid not in contents:
        raise ContentMismatch(cid, "it isn't in the store (any more)")
    return contents[cid]


# ── files ─────────────────────────────────────────────────────────────────────────────────────────────────────────


async def write_rows(
    ledger: Ledger, store: RootStore, job: JobId, *, shape: str, send: Callable[[bytes], Awaitable[None]]
) -> None:
    """Write all rows that a job has by now.

    Args:
        ledger: knows the results.
        store: has them.
        job: whose.
        shape: a name of ``swarm.outputs.formats``.
        send: takes a piece of the file, and returns once there is room for the next.
    """
    loop, results, form = _Loop(), _results(ledger, store, job, at=None), FORMATS[shape]

    def rows() -> Iterator[Row]:
        while (some := loop.wait(anext, results, None)) is not None:
            for result in some:
                yield from _found(result)

    def write() -> None:
        file = io.BufferedWriter(_Sending(partial(loop.wait, send)), PIECE_BYTES)
        if form.encoding is None:
            form.write(rows(), file)
        else:
            text = io.TextIOWrapper(file, encoding=form.encoding, newline="")
            form.write(rows(), text)
            text.detach()
        file.flush()

    pool = ThreadPoolExecutor(1, thread_name_prefix="download")
    try:
        await asyncio.get_running_loop().run_in_executor(pool, write)
    finally:
        loop.close()
        pool.shutdown(wait=False)


class _Loop:
    """Lets a thread wait for what happens on this loop, until it is closed."""

    def __init__(self) -> None:
        self._loop: Final = asyncio.get_running_loop()
        self._lock: Final = threading.Lock()
        self._awaited: Future[Any] | None = None
        self._closed = False

    def wait(self, do: Callable[..., Awaitable[T]], *values: Any) -> T:
        """Do it there."""

        async def run() -> T:
            return await do(*values)

        with self._lock:
            if self._closed:
                raise ClosedError("nobody wants the file any more")
            awaited: Future[T] = asyncio.run_coroutine_threadsafe(run(), self._loop)
            self._awaited = awaited
        return awaited.result()

    def close(self) -> None:
        """Let the thread wait no longer."""
        with self._lock:
            self._closed = True
            if self._awaited is not None:
                self._awaited.cancel()


class _Sending(io.RawIOBase):
    """A file whose bytes go somewhere."""

    def __init__(self, send: Callable[[bytes], None]) -> None:
        super().__init__()
        self._send = send

    def writable(self) -> bool:
        """That is all it does."""
        return True

    def write(self, piece: Any) -> int:
        """Send them, and wait until that is done."""
        self._send(bytes(piece))
        return len(piece)
