"""The counts of calls that ``swarm python`` shows."""

from __future__ import annotations

import collections
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

import attrs

if TYPE_CHECKING:
    from swarm.apps.programs.reasons import Obstacle


@attrs.define(eq=False)
class MapCount:
    """The key of a series that gets all of its calls at once.

    Attributes:
        size: The number of its calls, or None while they are being submitted.
        finished: The number of those that have run.
    """

    size: int | None = None
    finished: int = 0


@attrs.define
class Work:
    """Some calls, their total time, and that of the longest."""

    calls: int = 0
    took_s: float = 0.0
    longest_s: float = 0.0


@attrs.define
class Pools:
    """The program's pools.

    Attributes:
        count: Their number.
        own_processes: The size of the last one's own lane.
        waited_s: The time for which they have had unfinished calls while ``--with-local`` could have been used.
        unchecked: The functions that both lanes have had, but whose results have not been compared.
        differing: Those whose results on workers have turned out to differ.
        applied: The number of each function's results from workers that the program has got.
        staying: The reason for each function that workers no longer get.
        by_worker: The number of this run's results from each worker that the program has got, by its address.
        obstacles: The first obstacle of each kind, with the subject that it has kept here.
        explained: Those that a notice has described in full.
        needs_added_hosts: Other hosts have been excluded from a job.
        needs_hosts_in_place: The same.
    """

    count: int = 0
    own_processes: int = 0
    waited_s: float = 0.0
    unchecked: set[str] = attrs.field(factory=set)
    differing: set[str] = attrs.field(factory=set)
    applied: collections.Counter[str] = attrs.field(factory=collections.Counter)
    staying: dict[str, str] = attrs.field(factory=dict)
    by_worker: collections.Counter[str | None] = attrs.field(factory=collections.Counter)
    obstacles: dict[str, tuple[str, Obstacle]] = attrs.field(factory=dict)
    explained: set[Obstacle] = attrs.field(factory=set)
    needs_added_hosts: bool = False
    needs_hosts_in_place: bool = False

    def add_obstacle(self, subject: str, obstacle: Obstacle, *, is_explained: bool = False) -> None:
        if obstacle.kind is not None and obstacle.kind not in self.obstacles:
            self.obstacles[obstacle.kind] = (subject, obstacle)
            if is_explained:
                self.explained.add(obstacle)


POOLS: Final = Pools()
#: The work of the own lanes, and that of each of the program's jobs.
OWN_WORK: Final = Work()
WORK: Final[collections.defaultdict[str, Work]] = collections.defaultdict(Work)


def count_own_failure(error: BaseException) -> None:
    """Count a call that has raised an exception on this machine. Other errors mean that it may never have started."""
    from concurrent.futures import BrokenExecutor

    # A broken pool gives the same traceback to all of its calls, including those that were still waiting.
    if was_raised_by_call(error) and not isinstance(error, BrokenExecutor):
        OWN_WORK.calls += 1


def was_raised_by_call(error: BaseException) -> bool:
    """Return whether an exception comes from a pool's process, which attaches its traceback as the cause."""
    return type(error.__cause__).__name__.endswith("RemoteTraceback")


def count_progress(keys: Collection[object], finished: int, submitted: int) -> tuple[int, int | None]:
    """Return the finished calls and the total of the running maps. If a total is unknown, count the pool's calls.

    Args:
        keys: The keys of the running calls' series.
        finished: The number of the pool's calls that have finished.
        submitted: The number of those that it has scheduled.
    """
    maps = [key for key in keys if isinstance(key, MapCount) and key.size is not None]
    if not maps or len(maps) < len(keys):
        return finished, None
    total = sum(one.size or 0 for one in maps)
    # A call whose result is reused is never scheduled, but it is finished too.
    return max(sum(one.finished for one in maps), total - (submitted - finished)), total
