"""The sharing of workers' time between requesters, and between the jobs of one requester.

This is start-time fair queueing on two levels. Each requester and each job has a *turn*: the seconds of work that it
has been given. The lowest turn goes next. A task's run time is known only when it ends, so a grant prepays an estimate,
which is corrected later. Waiting earns nothing: a party that returns continues from the *front* of its rotation.
Work that delayed nobody costs nothing either, because the front catches up with it before a rival's tasks are queued.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

__all__: list[str] = []

#: A grant moves the front by at most this much. It must move, or a stream of new jobs would starve the older ones.
MAX_STEP_S: Final = 1.0
#: The most credit that a party can save, in average tasks. If it prepays 10 s for a task that takes 1 s, its turn moves
#: back by 9 s. Without credit, its next grant would start at the front again, and it would lose that refund.
CREDIT_TASKS: Final = 2
#: The estimates for a job without a finished task. The second keeps it from filling every worker with long tasks,
#: until the renewals of their leases show how long they are.
FIRST_TASK_S: Final = 1.0
FURTHER_TASK_S: Final = 120.0
#: Even an empty call occupies a worker for about this long.
MIN_TASK_S: Final = 0.001
#: The weight of the latest run time in a job's average.
SMOOTHING: Final = 0.125


@attrs.define(eq=False)
class Rotation:
    """The parties that take turns: all requesters, or the jobs of one."""

    front_s: float

    def serve(self, turn_s: float, *, estimate_s: float, credit_s: float) -> float:
        """Record a grant to a party, and return its next turn."""
        start_s = max(turn_s, self.front_s - MAX_STEP_S - credit_s)
        self.front_s = max(self.front_s, start_s + min(estimate_s, MAX_STEP_S))
        return start_s + estimate_s

    def catch_up(self, *, waiting_s: float | None, used_s: Iterable[float]) -> None:
        """Move the front past the work that no waiting party has to make up for.

        Args:
            waiting_s: the time used by the waiting party that goes next, or None if no party is waiting.
            used_s: the times used by the parties that may be ahead of the front.
        """
        if waiting_s is None:
            self.front_s = max([self.front_s, *used_s])
        else:
            self.front_s = max(self.front_s, waiting_s)


@attrs.define(eq=False, kw_only=True)
class RequesterShare:
    """A requester's turn among ``requesters``, and the rotation of its own jobs."""

    requesters: Rotation
    turn_s: float
    jobs: Rotation


@attrs.define(eq=False, kw_only=True)
class JobShare:
    """A job's use of the workers.

    Args:
        requester: the share of its owner.
        turn_s: its turn among that requester's jobs.
        task_s: the average run time of its recent tasks, or 0 before the first has finished.
        prepaid_s: the part of its turn that is an estimate for running tasks.
        running: the number of its tasks that workers hold.
        max_running: the limit on that number, if any.
    """

    requester: RequesterShare
    turn_s: float
    task_s: float = 0.0
    prepaid_s: float = 0.0
    running: int = 0
    max_running: int | None = None

    @property
    def is_full(self) -> bool:
        """True if the job may not start another task."""
        return self.max_running is not None and self.running >= self.max_running

    def start_task(self) -> None:
        """Prepay a task that is being granted."""
        requester = self.requester
        estimate_s = self.task_s or (FURTHER_TASK_S if self.running else FIRST_TASK_S)
        credit_s = CREDIT_TASKS * self.task_s
        self.turn_s = requester.jobs.serve(self.turn_s, estimate_s=estimate_s, credit_s=credit_s)
        requester.turn_s = requester.requesters.serve(requester.turn_s, estimate_s=estimate_s, credit_s=credit_s)
        self.prepaid_s += estimate_s
        self.running += 1

    def renew_task(self, *, held_s: float, extension_s: float, cores: int = 1) -> None:
        """Prepay the extension of a lease, if the task has outlasted its estimate."""
        if cores * held_s > self.task_s:
            self.prepaid_s += cores * extension_s
            self._charge(cores * extension_s)

    def end_task(self, used_s: float) -> None:
        """Replace a task's part of the prepaid time with the time that it used."""
        refund_s = self.prepaid_s / self.running
        self.prepaid_s -= refund_s
        self.running -= 1
        self._charge(max(used_s, MIN_TASK_S) - refund_s)

    def record_run_time(self, ran_s: float) -> None:
        """Adjust the estimate for the job's next tasks. The first run time also replaces the guesses so far."""
        ran_s = max(ran_s, MIN_TASK_S)
        if self.task_s:
            self.task_s += SMOOTHING * (ran_s - self.task_s)
            return
        self.task_s = ran_s
        self._charge(self.running * ran_s - self.prepaid_s)
        self.prepaid_s = self.running * ran_s

    def _charge(self, seconds: float) -> None:
        self.turn_s += seconds
        self.requester.turn_s += seconds
