"""The limits on what child processes use. They are measured from outside, which needs no privileges or control groups.

A limit on address space would break libraries that reserve far more of it than they use, such as CUDA and JAX.
"""

from __future__ import annotations

import contextlib
import functools
import math
import os
from collections.abc import Callable, Mapping, Sequence, Set
from typing import Final, NamedTuple, Protocol

import attrs
import psutil
import structlog
import trio

from swarm.apps.functions.presence import Activity, get_activity
from swarm.apps.functions.process import ChildProcess
from swarm.system.platform.resources import confine_to_cpus
from swarm.system.text.sizes import format_bytes

CHECK_INTERVAL_S: Final = 0.2
#: Without limits, the measurements are only shown.
DISPLAY_INTERVAL_S: Final = 1.0
#: With less than this fraction of the machine's memory available, no spare children are kept.
MIN_AVAILABLE_SHARE: Final = 0.2

log = structlog.get_logger()


@attrs.frozen(kw_only=True)
class Limits:
    """What a worker's owner allows its child processes.

    Attributes:
        memory_bytes: The resident memory of all children together.
        cpus: The processors that they may use.
    """

    memory_bytes: int | None = None
    cpus: frozenset[int] | None = None


class Watched(Protocol):
    """The part of ``Children`` that the watch uses."""

    @property
    def size(self) -> int: ...

    def list_idle(self) -> list[ChildProcess]: ...

    def list_busy(self) -> dict[ChildProcess, Activity]: ...

    async def end_idle(self, processes: Sequence[ChildProcess]) -> None: ...


@attrs.define(eq=False)
class BuildProcess:
    """A command of a build. It has the attributes of ``ChildProcess`` that the watch uses."""

    launched_pid: int
    activity: Activity = attrs.field(factory=get_activity)
    is_running: bool = True
    kill_reason: str | None = None
    max_processes: float = math.inf

    def measure_scratch(self) -> int:
        return 0


Process = ChildProcess | BuildProcess


class _Relatives(NamedTuple):
    process: psutil.Process
    session: int
    parent: int


def _find_relatives(pid: int) -> _Relatives | None:
    try:
        process = psutil.Process(pid)
        return _Relatives(process, os.getsid(pid), process.ppid())
    except (psutil.Error, OSError):  # it has exited, or is hidden from this user
        return None


class ProcessTree:
    """A session leader and its descendants, including those in other sessions or PID namespaces.

    A process stays in the tree when its parent exits. It is missed only if it has both left the session and lost its
    parent before the next update.
    """

    def __init__(self, pid: int) -> None:
        self.processes: dict[int, psutil.Process] = {}
        self.memory_bytes = 0
        self._leader: Final = pid
        self._seen: Set[int] = frozenset()

    def update(self, pids: Set[int], find: Callable[[int], _Relatives | None] = _find_relatives) -> None:
        """Follow a new list of the system's processes. Only the new ones are examined, because there can be many."""
        members = {pid: process for pid, process in self.processes.items() if pid in pids}
        by_parent: dict[int, list[psutil.Process]] = {}
        for process, session, parent in filter(None, map(find, pids - self._seen)):
            if session == self._leader:
                members[process.pid] = process
            else:
                by_parent.setdefault(parent, []).append(process)
        parents = list(members)
        while parents:
            for process in by_parent.pop(parents.pop(), ()):
                members[process.pid] = process
                parents.append(process.pid)
        self.processes = members
        self._seen = pids

    def measure_memory(self, read_bytes: Callable[[psutil.Process], int]) -> int:
        total_bytes = 0
        for process in self.processes.values():
            with contextlib.suppress(psutil.Error):
                total_bytes += read_bytes(process)
        return total_bytes

    def measure_cores(self) -> float:
        """Return the cores that it has kept busy since the last call of this method."""
        percent = 0.0
        for process in self.processes.values():
            with contextlib.suppress(psutil.Error):
                percent += process.cpu_percent()
        return percent / 100

    def kill(self) -> None:
        for process in self.processes.values():
            with contextlib.suppress(psutil.Error):  # psutil also refuses if another process has taken the ID
                process.kill()


class Watch:
    """Measures the children, and kills those that exceed the limits."""

    def __init__(self, limits: Limits, children: Watched) -> None:
        self.limits: Final = limits
        self.trees: dict[Process, ProcessTree] = {}
        self._children: Final = children

    def add(self, child: ChildProcess) -> None:
        """Watch a new child until it is closed."""
        get_activity().process = child
        if child.launched_pid is not None:
            self.trees[child] = ProcessTree(child.launched_pid)

    def add_build(self, build: BuildProcess) -> None:
        self.trees[build] = ProcessTree(build.launched_pid)

    def list_builds(self) -> dict[Activity, BuildProcess]:
        return {one.activity: one for one in self.trees if isinstance(one, BuildProcess) and one.is_running}

    def has_spare_memory(self) -> bool:
        """Return whether idle children may stay beside a new one. That needs a limit, at which they are ended."""
        if self.limits.memory_bytes is None:
            return False
        machine = psutil.virtual_memory()
        return bool(machine.available > MIN_AVAILABLE_SHARE * machine.total)

    async def run(self) -> None:
        """Measure the children and enforce the limits, until cancelled."""
        while True:
            await trio.sleep(DISPLAY_INTERVAL_S if self.limits == Limits() else CHECK_INTERVAL_S)
            self.trees = {child: tree for child, tree in self.trees.items() if child.is_running}
            if self.trees:
                scratch = {child: child.measure_scratch() for child in self.trees}
                memory = await trio.to_thread.run_sync(self._measure, dict(self.trees), sum(scratch.values()))
                for child, size_bytes in memory.items():
                    self.trees[child].memory_bytes = size_bytes + scratch[child]
                self._limit_processes()
                if self.limits.memory_bytes is not None:
                    await self._limit_memory(self.limits.memory_bytes)

    def _measure(self, trees: Mapping[Process, ProcessTree], scratch_bytes: int) -> dict[Process, int]:
        """Update the trees, and return their memory in bytes, without their scratch space."""
        pids = frozenset(psutil.pids())
        find = functools.cache(_find_relatives)  # each new tree examines all of the system's processes
        for tree in trees.values():
            tree.update(pids, find)
            if self.limits.cpus is not None:  # some libraries reset the affinity that they inherit
                confine_to_cpus(tree.processes, self.limits.cpus)
        memory = {child: tree.measure_memory(_read_resident_bytes) for child, tree in trees.items()}
        if self.limits.memory_bytes is not None and sum(memory.values()) + scratch_bytes > self.limits.memory_bytes:
            memory = {child: tree.measure_memory(_read_proportional_bytes) for child, tree in trees.items()}
        return memory

    def _limit_processes(self) -> None:
        """Enforce a sandbox's limit where the kernel does not, as for the superuser."""
        for child, tree in self.trees.items():
            if len(tree.processes) > child.max_processes:
                self.kill_offender(child, f"it had more than {child.max_processes} processes")

    async def _limit_memory(self, limit_bytes: int) -> None:
        """End idle children if that is enough, and otherwise a build or the child furthest above its reservation."""
        memory = {child: tree.memory_bytes for child, tree in self.trees.items() if child.is_running}
        idle = [child for child in self._children.list_idle() if child in memory]
        ended = []
        while idle and sum(memory.values()) > limit_bytes:
            ended.append(idle.pop(0))
            del memory[ended[-1]]
        if sum(memory.values()) <= limit_bytes:
            await self._children.end_idle(ended)
            return
        builds: dict[Process, Activity] = {build: activity for activity, build in self.list_builds().items()}
        calls = builds | self._children.list_busy()
        reserved = {child: call.resources.memory_bytes for child, call in calls.items()}
        child = max(builds or memory, key=lambda child: memory[child] - reserved.get(child, 0))
        reason = (
            f"the worker's functions together exceeded its --max-memory of {format_bytes(limit_bytes)}; "
            f"this process used {format_bytes(memory[child])}"
        )
        self.kill_offender(child, reason)
        if (call := calls.get(child)) is not None:
            share_bytes = reserved[child] or limit_bytes * call.resources.cores / self._children.size
            if memory[child] <= share_bytes:  # its neighbours have taken the memory
                call.interrupt(reason)

    def kill_offender(self, child: Process, reason: str) -> None:
        log.warning("child_killed", reason=reason)
        self.kill(child, reason)

    def kill(self, child: Process | None, reason: str) -> None:
        """Kill a child and its descendants, if it is watched."""
        if child is not None and child in self.trees:
            child.kill_reason = reason
            self.trees[child].kill()


def _read_resident_bytes(process: psutil.Process) -> int:
    return int(process.memory_info().rss)


def _read_proportional_bytes(process: psutil.Process) -> int:
    """Divide each shared page among its processes, so that forks and libraries count once. This is much slower."""
    try:
        return int(process.memory_full_info().pss)
    except (psutil.AccessDenied, AttributeError):  # only Linux reports it
        return _read_resident_bytes(process)
