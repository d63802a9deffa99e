"""The iterators of ``crawl`` and ``acrawl``, which end their crawl however they are left."""

from __future__ import annotations

import threading
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from typing import TYPE_CHECKING, Any, Final, TypeVar

from swarm.errors import ClosedError, SwarmError

if TYPE_CHECKING:
    from swarm.apps.crawler.reports.verdict import Verdict

#: The longest that a cancelled task waits for its crawl to stop. The rest then happens in the background.
STOP_TIMEOUT_S: Final = 2.5

Row = dict[str, Any]
T = TypeVar("T")


class CrawlState:
    """A crawl's resources and its verdict. Any thread may close it, even while another one waits for a row."""

    def __init__(self) -> None:
        self.verdict: Verdict | None = None
        self.is_closed = False
        self._resources = ExitStack()
        self._lock = threading.Lock()

    def enter(self, open_resource: Callable[[], AbstractContextManager[T]]) -> T:
        """Open a resource, and keep it until ``close``."""
        with self._lock:
            if self.is_closed:
                raise SwarmError("the crawl was stopped")
            return self._resources.enter_context(open_resource())

    def close(self) -> None:
        self.is_closed = True
        with self._lock:
            self._resources.close()


class Rows(Iterator[Row]):
    """An iterator over a crawl's rows. The crawl stops when it is closed or discarded, or when the program exits.

    Args:
        run: Yields the rows, and None after each poll, so that a cancelled ``acrawl`` leaves no thread waiting.
    """

    def __init__(self, run: Callable[[CrawlState], Iterator[Row | None]]) -> None:
        self.state: Final = CrawlState()
        self._steps = run(self.state)
        weakref.finalize(self, self.state.close)

    @property
    def verdict(self) -> Verdict | None:
        """Whether the crawl is complete. None until the iterator is exhausted."""
        return self.state.verdict

    def __next__(self) -> Row:
        while not self.state.is_closed:
            if (row := self.poll()) is not None:
                return row
        raise StopIteration

    def poll(self) -> Row | None:
        """Return the next row, or None if there is none yet. After the last one, close the iterator."""
        try:
            return next(self._steps)
        except StopIteration:
            self.close()
            return None
        except BaseException as exc:
            was_stopped = self.state.is_closed and isinstance(exc, ClosedError)
            self.close()
            if was_stopped:
                return None
            raise

    def close(self) -> None:
        """Stop the crawl."""
        self.state.close()


class AsyncRows(AsyncIterator[Row]):
    """An asynchronous iterator over a crawl's rows.

    It is not a generator, because the event loop may be gone before a discarded generator is finalised.
    """

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        weakref.finalize(self, _close_in_thread, rows).atexit = False  # at exit, the rows close themselves

    @property
    def verdict(self) -> Verdict | None:
        """Whether the crawl is complete. None until the iterator is exhausted."""
        return self._rows.verdict

    async def __anext__(self) -> Row:
        import anyio

        try:
            while not self._rows.state.is_closed:
                if (row := await anyio.to_thread.run_sync(self._rows.poll, abandon_on_cancel=True)) is not None:
                    return row
        except anyio.get_cancelled_exc_class():
            await self.aclose()
            raise
        raise StopAsyncIteration

    async def aclose(self) -> None:
        """Stop the crawl."""
        import anyio

        if (thread := _close_in_thread(self._rows)) is not None:
            with anyio.CancelScope(shield=True):
                await anyio.to_thread.run_sync(thread.join, STOP_TIMEOUT_S)


def _close_in_thread(rows: Rows) -> threading.Thread | None:
    """Close an iterator without blocking the event loop. The program does not exit before it is closed."""
    if rows.state.is_closed:
        return None
    rows.state.is_closed = True
    thread = threading.Thread(target=rows.close, name="stop-crawl", daemon=False)
    thread.start()
    return thread
