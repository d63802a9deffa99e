"""The CPU time of a process tree.

This module needs only the standard library, because benchmarks copy it into other environments.
"""

from __future__ import annotations

import contextlib
import os
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple


class CpuTime(NamedTuple):
    """The user and system time that a process and its descendants have used."""

    own_s: float
    #: The children that the process has waited for.
    reaped_s: float
    #: The living descendants, and the children that they have waited for.
    descendants_s: float
    #: The own time of the process and of each living descendant.
    by_pid: dict[int, float]

    @property
    def total_s(self) -> float:
        return self.own_s + self.reaped_s + self.descendants_s

    def count_living_since(self, earlier: CpuTime) -> float:
        """Return the seconds that the living processes have used since an earlier reading."""
        return sum(own_s - earlier.by_pid.get(pid, 0) for pid, own_s in self.by_pid.items())


def read_cpu_time(pid: int | None = None) -> CpuTime:
    """Measure a process, which is this one by default."""
    pid, *descendants = walk_process_tree(pid or os.getpid())
    own_s, reaped_s = _read_own_and_reaped(pid)
    by_pid = {pid: own_s}
    descendants_s = 0.0
    for descendant in descendants:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has just exited
            times_s = _read_own_and_reaped(descendant)
            by_pid[descendant] = times_s[0]
            descendants_s += sum(times_s)
    return CpuTime(own_s, reaped_s, descendants_s, by_pid)


def walk_process_tree(pid: int) -> Iterator[int]:
    """Yield the IDs of a process and its descendants."""
    yield pid
    for children in Path(f"/proc/{pid}/task").glob("*/children"):  # each thread has its own
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for child in children.read_text().split():
                yield from walk_process_tree(int(child))


def _read_own_and_reaped(pid: int) -> tuple[float, float]:
    if pid == os.getpid():  # /proc counts only whole ticks of 10 ms
        own, reaped = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
        return own.ru_utime + own.ru_stime, reaped.ru_utime + reaped.ru_stime
    fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    user_s, system_s, *reaped_s = (int(ticks) / os.sysconf("SC_CLK_TCK") for ticks in fields[11:15])
    return user_s + system_s, sum(reaped_s)
