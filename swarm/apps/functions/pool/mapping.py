"""The iterator that ``Pool.map`` returns, and its progress bar."""

from __future__ import annotations

import itertools
import threading
import time
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack
from typing import Any, TypeVar

T = TypeVar("T")


def start_map(
    submissions: Iterator[Future[T]], *, buffersize: int | None, deadline: float | None, title: str | None
) -> Iterator[T]:
    """Submit the first calls, and return an iterator of all results. With a title, show a progress bar."""
    futures: deque[Future[T]] = deque()
    bar = None if title is None else _ProgressBar(title)
    if bar is not None:
        submissions = bar.track(submissions)
    try:
        futures.extend(itertools.islice(submissions, buffersize))
    except BaseException:
        _abandon(futures, bar)
        raise
    return _yield_results(futures, submissions, deadline, bar)


def _yield_results(
    futures: deque[Future[T]], submissions: Iterator[Future[T]], deadline: float | None, bar: _ProgressBar | None
) -> Iterator[T]:
    """Yield the results in order, and submit another call for each."""
    try:
        while futures:
            futures[0].result(None if deadline is None else deadline - time.monotonic())
            futures.extend(itertools.islice(submissions, 1))
            yield futures.popleft().result()  # no variable keeps a large result alive
    finally:
        _abandon(futures, bar)


def _abandon(futures: Iterable[Future[Any]], bar: _ProgressBar | None) -> None:
    for future in reversed(list(futures)):  # cancelling the oldest call would let the next one start
        if not future.cancel():
            future.add_done_callback(_mark_read)
    if bar is not None:
        bar.close()


def _mark_read(future: Future[Any]) -> None:
    future.exception()  # the caller has given up on it, so it is not reported as unread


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
        self._uncounted: set[Future[Any]] = set()

    def track(self, submissions: Iterator[Future[T]]) -> Iterator[Future[T]]:
        count = 0
        for count, future in enumerate(submissions, 1):
            if count == 1:  # only now, because the first call may fork
                self._shown.enter_context(self._progress)
            self._uncounted.add(future)
            future.add_done_callback(self._advance)
            yield future
            del future
        self._progress.update(self._task, total=count)
        self._close_if_finished()

    def close(self) -> None:
        for future in self._uncounted.copy():  # result() can return before a future's callbacks run
            self._count(future)
        self._progress.refresh()
        self._shown.close()

    def _advance(self, future: Future[Any]) -> None:
        self._count(future)
        self._close_if_finished()

    def _count(self, future: Future[Any]) -> None:
        with self._lock:
            if future.done() and future in self._uncounted:
                self._uncounted.remove(future)
                if not future.cancelled():
                    self._progress.advance(self._task)

    def _close_if_finished(self) -> None:
        if self._progress.finished:
            self.close()
