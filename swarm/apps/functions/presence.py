"""Each job's presence on a worker: its calls, builds, processes, downloads and cached files.

Work for a job runs in an ``Activity``. The code that it reaches finds that in a context variable, and charges its job.
``Children.jobs`` has the presences, and ``Children.end_job`` ends one.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Final, Literal

import attrs
import trio

from swarm.apps.functions.process import ChildProcess
from swarm.eth.amounts import compute_wage
from swarm.executors.base import TaskDeferred
from swarm.wire.workers import ONE_CORE, Resources
from swarm.worker.inputs.usage import JobUsage, current_usage

#: The longest time for which a worker takes no tasks after it has interrupted one.
INTERRUPTED_WAIT_S: Final = 10.0

current_activity: Final[ContextVar[Activity | None]] = ContextVar("current_activity", default=None)


@attrs.define(eq=False)
class Activity:
    """A call, or the build of an environment.

    Attributes:
        function: The function that is called, or that needs the environment.
        process: The child that a call is starting or using.
        reserved_at: The time since which a call holds ``resources``, or None while it holds none.
        was_stopped: Whether SIGTERM or SIGHUP has ended the child that it had.
    """

    presence: Presence
    function: str
    is_build: bool = False
    process: ChildProcess | None = None
    resources: Resources = ONE_CORE
    reserved_at: float | None = None
    started_at: float = attrs.field(factory=trio.current_time)
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    interruption: str = ""
    reward_wei: int = 0
    is_released: bool = False
    was_stopped: bool = False

    @property
    def core_s(self) -> float:
        return 0.0 if self.reserved_at is None else (trio.current_time() - self.reserved_at) * self.resources.cores

    @property
    def state(self) -> Literal["running", "waiting", "installing"]:
        if self.is_build:
            return "installing"
        return "waiting" if self.process is None else "running"

    def interrupt(self, reason: str) -> None:
        """Kill its processes. A call returns to the queue without using an attempt."""
        self.interruption = reason
        self.scope.cancel()

    def release(self) -> None:
        """Record that a call has returned its child and its resources."""
        if not self.interruption:  # a pause by the owner must not lower the job's wage
            self.presence.past_core_s += self.core_s
        self.was_stopped = self.process is not None and self.process.was_stopped
        self.process = None
        self.reserved_at = None
        self.is_released = True


@attrs.define(eq=False)
class Presence(JobUsage):
    """What one job has and does on a worker. It is forgotten some minutes after its last activity.

    Attributes:
        requester: None if the root has not named it.
        is_paid: Whether its latest call has a reward.
        share: The cores that the root has given it. Its prefetched calls must not take those of other jobs.
    """

    requester: str | None
    activities: list[Activity] = attrs.field(factory=list)
    has_code: bool = False
    past_core_s: float = 0.0
    earned_wei: int = 0
    is_paid: bool = False
    active_at: float = attrs.field(factory=trio.current_time)
    share: trio.CapacityLimiter = attrs.field(factory=lambda: trio.CapacityLimiter(math.inf))

    @property
    def core_s(self) -> float:
        """The core-seconds that its calls have reserved, including those that failed or are running."""
        return self.past_core_s + sum(activity.core_s for activity in self.activities)

    @property
    def wage_wei(self) -> int | None:
        """The reward per core-hour, if its running calls succeeded now."""
        running_wei = sum(one.reward_wei for one in self.activities if one.is_released or one.reserved_at is not None)
        return compute_wage(self.earned_wei + running_wei, self.core_s)

    @contextlib.contextmanager
    def run(self, function: str, *, is_build: bool = False) -> Iterator[Activity]:
        """Run an activity in the context, and raise ``TaskDeferred`` if it is interrupted."""
        activity = Activity(self, function, is_build)
        self.activities.append(activity)
        token = current_activity.set(activity)
        usage_token = current_usage.set(self)
        try:
            with activity.scope:
                yield activity
        finally:
            current_usage.reset(usage_token)
            current_activity.reset(token)
            self.activities.remove(activity)
            self.active_at = trio.current_time()
        if activity.scope.cancelled_caught:
            raise TaskDeferred(activity.interruption, retry_after_s=INTERRUPTED_WAIT_S)


def get_activity() -> Activity:
    """Return the current activity. Outside of any, as in a plugin's task, return one that belongs to no job."""
    return current_activity.get() or Activity(Presence("", None), "")
