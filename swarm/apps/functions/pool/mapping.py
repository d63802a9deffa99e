"""The iterator that ``Pool.map`` returns, and its progress bar."""

from __future__ import annotations

import itertools
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any, Final

import attrs

from swarm.apps.functions.pool.calls import Draft
from swarm.apps.functions.pool.feed import Feed
from swarm.apps.functions.pool.futures import CallFuture
from swarm.apps.functions.pool.waiting import run_before
from swarm.content.calls import MAX_INLINE_BYTES
from swarm.content.serialization.codec import Encoded


@attrs.frozen(kw_only=True)
class Grouping:
    """Which of a map's calls share a task."""

    chunksize: int
    is_automatic: bool
    #: A chunk earns one reward, so even large arguments must stay in it.
    is_paid: bool


class Mapping:
    """One map, from its inputs to its results. Only the thread that reads it uses this.

    Args:
        drafts: The calls. Each is checked and encoded when it is taken.
        open_feed: Gets the first call, and a function that counts finished calls.
        title: That of the progress bar, if there is one.
    """

    def __init__(
        self,
        drafts: Iterator[Draft],
        open_feed: Callable[[Draft, Callable[[int], object]], tuple[Feed, Grouping]],
        *,
        deadline: float | None,
        title: str | None,
    ) -> None:
        self._drafts: Final = drafts
        self._open_feed: Final = open_feed
        self._deadline: Final = deadline
        self._bar: Final = None if title is None else _ProgressBar(title)
        self._opened: tuple[Feed, Grouping] | None = None
        #: The submitted calls whose outcomes have not been yielded.
        self._numbers: Final[deque[int]] = deque()
        self._count = 0
        self._has_inputs = True
        #: Runs if the iterator is dropped before its first use. The calls then continue.
        self._on_dropped: weakref.finalize[[], Iterator[Any]] | None = None

    def start(self, buffersize: int | None) -> Iterator[Any]:
        """Submit the first calls, and return an iterator of all results."""
        try:
            run_before(self._deadline, self._submit, buffersize)
        except BaseException:
            self._abandon()
            raise
        results = self._yield_results(buffersize or 0)
        if self._opened is not None:
            self._on_dropped = weakref.finalize(results, self._opened[0].discard_outcomes)
            self._on_dropped.atexit = False
        return results

    def _submit(self, limit: int | None) -> None:
        """Submit further calls. Only the last ones, and those before a large call, form a smaller chunk."""
        chunk: list[Encoded] = []
        count = self._count
        for draft in itertools.islice(self._drafts, limit):
            feed, grouping = self._opened or self._open(draft)
            self._count += 1
            if grouping.is_automatic:
                self._numbers.append(feed.add(draft.arguments))
                continue
            is_alone = len(draft.arguments.data) > MAX_INLINE_BYTES and not grouping.is_paid
            if is_alone:
                self._send(chunk)
            chunk.append(draft.arguments)
            if is_alone or len(chunk) == grouping.chunksize:
                self._send(chunk)
        self._send(chunk)
        self._has_inputs = self._count - count == limit
        if not self._has_inputs and self._bar is not None:
            self._bar.set_total(self._count)

    def _open(self, draft: Draft) -> tuple[Feed, Grouping]:
        self._opened = self._open_feed(draft, (lambda _: None) if self._bar is None else self._bar.advance)
        if self._bar is not None:  # only now, because the first call may fork
            self._bar.show()
        return self._opened

    def _send(self, chunk: list[Encoded]) -> None:
        if chunk and self._opened is not None:
            self._numbers.extend(self._opened[0].add_task(chunk))
            chunk.clear()

    def _yield_results(self, buffersize: int) -> Iterator[Any]:
        """Yield the results in order, and submit further calls as they make room."""
        if self._on_dropped is not None:
            self._on_dropped.detach()
        try:
            while self._numbers and self._opened is not None:
                feed, grouping = self._opened
                feed.wait(self._numbers[0], self._deadline)
                outcomes = [_read(feed.take(self._numbers.popleft()))]
                if self._has_inputs and buffersize - len(self._numbers) >= grouping.chunksize:
                    run_before(self._deadline, self._submit, grouping.chunksize)
                yield outcomes.pop()  # no variable keeps a large result alive
        finally:
            self._abandon()

    def _abandon(self) -> None:
        if self._opened is not None:
            self._opened[0].abandon()
        if self._bar is not None:
            self._bar.close()


def _read(outcome: object) -> object:
    return outcome.result() if type(outcome) is CallFuture else outcome


class _ProgressBar:
    """A count of finished calls on standard error. If that is not a terminal, it shows only the final count."""

    def __init__(self, title: str) -> None:
        from rich import progress
        from rich.console import Console

        console = Console(stderr=True)
        self._progress = progress.Progress(
            progress.TextColumn("{task.description}", markup=False),
            progress.BarColumn(),
            progress.MofNCompleteColumn(),
            progress.TimeRemainingColumn(elapsed_when_finished=True),
            console=console,
            redirect_stdout=Console().is_terminal,
            refresh_per_second=4,
        )
        self._task = self._progress.add_task(title, total=None)
        self._shown = ExitStack()
        self._lock = threading.Lock()

    def show(self) -> None:
        self._shown.enter_context(self._progress)

    def set_total(self, total: int) -> None:
        self._progress.update(self._task, total=total)
        self._close_if_finished()

    def advance(self, calls: int) -> None:
        self._progress.advance(self._task, calls)
        self._close_if_finished()

    def close(self) -> None:
        with self._lock:
            self._progress.refresh()
            self._shown.close()

    def _close_if_finished(self) -> None:
        if self._progress.finished:
            self.close()
