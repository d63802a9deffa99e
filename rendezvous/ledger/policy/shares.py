"""The sharing of cores between requesters, and between the jobs of one requester.

A free core goes to the party that holds the fewest, so a job at its share gets its own cores back, and its processes
stay in use. Cores that cannot be divided equally rotate, but each first *stays* with a job until its start is repaid.

For example, Alice and Bob share three cores, so the third rotates. Alice's first result on that core took 4 s, and her
later calls take 1 s, so her start took 3 s. She keeps the core for 30 s, and then Bob gets it. If Bob's calls take a
minute each, she keeps the core for two minutes instead, so that her short calls get as much time as his long calls.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import attrs

#: A stay lasts this many times as long as the process's start, which limits the time lost to starts to a tenth.
STAY_FACTOR: Final = 10.0
MIN_STAY_S: Final = 2.0
MAX_STAY_S: Final = 600.0
#: A long first call looks like a start, so a start may keep a requester without cores waiting for only this long.
MAX_EXCLUSION_S: Final = 60.0
#: A job that shares a worker may queue this much work there for each of its cores.
PREFETCH_S: Final = 1.0


@attrs.define(eq=False)
class Holding:
    """What one job holds on one worker.

    Args:
        cores: the cores that its tasks may occupy.
        leased: the cores of all its leases, including tasks that wait on the worker or are being uploaded.
        since: the time at which it last gained a core.
        first_s: the time from then until the first result, which includes whatever that call loaded.
        start_s: the part of that time which later calls do not need.
        call_s: the run time of its latest task, or 0 if none has ended.
        waited_s: the time that the core's previous job took for two tasks. This one stays at least as long.
    """

    cores: int = 0
    leased: int = 0
    since: float = 0.0
    first_s: float = 0.0
    start_s: float = 0.0
    call_s: float = 0.0
    waited_s: float = 0.0

    def record_end(self, *, granted_at: float, ran_s: float | None, now: float) -> None:
        """Learn from a task that has ended. It has no run time if it was released or lost."""
        self.call_s = now - granted_at if ran_s is None else ran_s
        if ran_s is None:
            return
        if granted_at <= self.since:
            self.first_s = self.start_s = now - self.since
        else:
            self.start_s = self.first_s - ran_s

    def is_staying(self, now: float) -> bool:
        return now - self.since < min(MAX_STAY_S, max(MIN_STAY_S, self.waited_s, STAY_FACTOR * self.start_s))

    def may_exclude(self, now: float) -> bool:
        """Return whether its stay also holds against a requester that has no core."""
        if now - self.since < self.waited_s:
            return True
        # A core that rotates needs a second call in each turn. Otherwise, a slow start would never be repaid.
        next_call_s = 0.0 if self.waited_s else self.call_s
        return now + next_call_s < self.since + self.first_s + MAX_EXCLUSION_S

    @property
    def owed_s(self) -> float:
        """The ``waited_s`` of the job that takes over one of its cores."""
        return min(self.first_s, self.call_s + MAX_EXCLUSION_S) + self.call_s


class Contender(NamedTuple):
    """A requester or job that wants a worker's free core. Without stays, the smallest goes first.

    Attributes:
        cores: the cores that it holds on all workers.
        turn_s: the time at which it was last served.
        needs_start: False if it has just freed the core.
        rank: the position of its next task.
        size: the cores that this task needs.
        stays_since: the start of its stay on this worker, unless that is over.
        is_new: the job has never had a core.
        may_exclude: its stay holds against a requester that has no core.
    """

    cores: int
    turn_s: float
    needs_start: bool
    rank: tuple[float, int]
    size: int
    stays_since: float | None
    is_new: bool
    may_exclude: bool


def choose_contender(contenders: Sequence[Contender], *, are_requesters: bool, now: float) -> Contender:
    """Return the party that gets a free core.

    A stay holds against a rival that would end up with more cores, but not against a new job. A requester cannot end
    one stay after another by opening jobs: it must not have been served since the stay began, or for a while.
    """
    first = min(contenders)
    newcomers = [one for one in contenders if one.is_new]

    def may_stay(holder: Contender) -> bool:
        since = holder.stays_since
        if since is None or first.cores + first.size <= holder.cores:
            return False
        rivals = [one for one in newcomers if one.cores <= holder.cores]
        if not are_requesters:
            return not rivals
        if not first.cores and not holder.may_exclude:
            return False
        return not any(one.turn_s < max(since, now - MAX_EXCLUSION_S) for one in rivals)

    return min(filter(may_stay, contenders), key=lambda one: (one.cores, one.needs_start), default=first)
