"""Calls from the scenarios' threads to the main thread, which alone may start programs (see ``harness/tied.py``)."""

from __future__ import annotations

import contextlib
import queue
from collections.abc import Callable, Collection
from concurrent.futures import Future
from typing import Any, Final, TypeVar

T = TypeVar("T")

_calls: Final[queue.SimpleQueue[tuple[Callable[[], Any], Future[Any]]]] = queue.SimpleQueue()


def call(function: Callable[[], T]) -> T:
    """Have ``serve`` call a function, and return its result."""
    future: Future[T] = Future()
    _calls.put((function, future))
    return future.result()


def serve(scenarios: Collection[Future[Any]]) -> None:
    """Make the scenarios' calls until all of them have ended."""
    while not all(scenario.done() for scenario in scenarios):
        with contextlib.suppress(queue.Empty):
            function, future = _calls.get(timeout=1)
            try:
                future.set_result(function())
            except OSError as exc:
                future.set_exception(exc)
