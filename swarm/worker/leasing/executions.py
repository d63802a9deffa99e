"""The cancel scopes that tie executions to their leases."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterator

import attrs
import trio

from swarm.worker.leasing.effects import StopReason


@attrs.define(kw_only=True)
class Execution:
    """A running execution.

    Args:
        scope: cancelled to stop the execution.
        stopped: the reason, once it has been stopped.
        at_exit: called when it ends.
    """

    scope: trio.CancelScope
    stopped: StopReason | None = None
    at_exit: Callable[[], None] | None = None


class Executions:
    """The running executions, keyed by fence."""

    def __init__(self) -> None:
        self._running: dict[int, Execution] = {}

    @contextlib.contextmanager
    def scope(self, fence: int, *, limit_s: float = math.inf) -> Iterator[Execution]:
        """Open a cancel scope that ends on ``stop`` or after ``limit_s``."""
        execution = Execution(scope=trio.CancelScope(deadline=trio.current_time() + limit_s))
        self._running[fence] = execution
        try:
            with execution.scope:
                yield execution
        finally:
            if execution.at_exit is not None:
                execution.at_exit()
            if self._running.get(fence) is execution:  # a root may have issued the same fence twice
                del self._running[fence]

    def call_at_exit(self, fence: int, callback: Callable[[], None]) -> None:
        """Set the function to call when an execution ends, or call it now if it has ended."""
        if fence in self._running:
            self._running[fence].at_exit = callback
        else:
            callback()

    @contextlib.contextmanager
    def pause_limit(self, fence: int) -> Iterator[None]:
        """Exclude a wait for the worker's own limits from an execution's time limit."""
        execution = self._running.get(fence)
        if execution is None or execution.scope.deadline == math.inf:
            yield
            return
        remaining_s, execution.scope.deadline = execution.scope.deadline - trio.current_time(), math.inf
        try:
            yield
        finally:
            execution.scope.deadline = trio.current_time() + remaining_s

    def stop(self, fence: int, why: StopReason) -> None:
        """Cancel the execution with this fence, if there is one."""
        execution = self._running.get(fence)
        if execution is not None:
            execution.stopped = why
            execution.scope.cancel()

    def __len__(self) -> int:
        return len(self._running)
