"""The trial of a paid function: its first call runs alone.

A call may turn out to lack an optional package. It is then repeated, but its first task has been paid. If the root had
20 short calls by then, workers would finish them all before the pool could withdraw any, at a cost of 40 rewards.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

import attrs

from swarm.apps.functions.pool.calls import PendingCall
from swarm.apps.functions.pool.routes import MAX_PAID_GAPS, Route
from swarm.apps.functions.pool.sent_code import SentRoute
from swarm.client.results import Result
from swarm.model import Status, TaskId

#: A call that fails shows little, so the next one takes its place. This many calls with gaps stop the function.
MAX_CALLS: Final = MAX_PAID_GAPS
#: A trial ends once its calls have run for this many checks, which are a second apart. Such long calls leave the pool
#: time to withdraw the waiting ones.
MAX_RUNNING_CHECKS: Final = 20
#: It also ends if its call does not start. Workers may need minutes to install the packages.
MAX_CHECKS: Final = 300


@attrs.define
class _Trial:
    call: PendingCall | None = None
    calls: int = 0
    checks: int = 0
    running_checks: int = 0
    is_over: bool = False


class Trials:
    """The trials of a pool's functions, and the calls that wait for them. The dispatcher's lock guards it.

    Args:
        is_ordered: The pool has one process, so a call must not overtake those of another function.
    """

    def __init__(self, *, is_ordered: bool) -> None:
        self._is_ordered: Final = is_ordered
        self._trials: Final[dict[str, _Trial]] = {}
        self._held: list[PendingCall] = []
        self._is_enabled = True
        #: A trial has changed, so ``take_held`` must be called.
        self.has_changed = False

    def admit(self, call: PendingCall) -> bool:
        """Return whether a paid call may be sent now. If not, hold it."""
        if self._may_send(call):
            return True
        self._held.append(call)
        return False

    def _may_send(self, call: PendingCall) -> bool:
        if self.has_changed or (self._is_ordered and self._held):  # earlier calls go first
            return False
        if not (self._is_enabled and _may_gain_packages(call.route)):
            return True
        trial = self._trials.setdefault(call.route.name, _Trial())
        if trial.call is None and not trial.is_over:
            trial.call = call
        return trial.is_over or trial.call is call

    def take_held(self) -> list[PendingCall]:
        """Remove and return the held calls, in order. Each must be admitted again."""
        held, self._held = self._held, []
        self.has_changed = False
        return held

    def finish(self, call: PendingCall, result: Result | None) -> None:
        """Note that a call has ended. One that was cancelled or rejected has no result."""
        trial = self._trials.get(call.route.name)
        if trial is None or trial.call is not call:
            return
        trial.call = None
        trial.calls += 1
        is_completed = result is not None and result.status is Status.COMPLETED
        has_passed = is_completed and not (call.route.is_outdated or call.route.gap_errors)
        trial.is_over = has_passed or trial.calls == MAX_CALLS
        self.has_changed = True

    def list_tasks(self) -> list[TaskId]:
        """Return the tasks that are on trial."""
        return [trial.call.task_id for trial in self._trials.values() if trial.call and trial.call.task_id]

    def check(self, running: Container[TaskId | None]) -> None:
        """End the trials that take too long, given those of ``list_tasks`` that are running."""
        for trial in self._trials.values():
            if trial.call is None:
                continue
            trial.checks += 1
            if trial.call.task_id in running:
                trial.running_checks += 1
            if trial.checks >= MAX_CHECKS or trial.running_checks >= MAX_RUNNING_CHECKS:
                trial.call = None
                trial.is_over = True
                self.has_changed = True

    def disable(self) -> None:
        """Hold no more calls. A pool that detaches adds no packages."""
        self._is_enabled = False
        self.has_changed = True


def _may_gain_packages(route: Route) -> bool:
    return isinstance(route, SentRoute) and route.bundle is not None
