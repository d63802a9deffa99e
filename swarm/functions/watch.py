"""The limits on what child processes use. They are measured from outside, which needs no privileges or control groups.

A limit on address space would break libraries that reserve far more of it than they use, such as CUDA and JAX.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Mapping, Set
from typing import Final

import attrs
import psutil
import structlog
import trio

from swarm.formatting.sizes import format_bytes
from swarm.functions.process import ChildProcess

__all__: list[str] = []

CHECK_INTERVAL_S: Final = 0.2

log = structlog.get_logger()


@attrs.frozen(kw_only=True)
class Limits:
    """What a worker's owner allows its child processes.

    Attributes:
        memory_bytes: The resident memory of all children together.
    """

    memory_bytes: int | None = None


class ProcessTree:
    """A session leader and its descendants, including those in other sessions or PID namespaces.

    A process stays in the tree when its parent exits. It is missed only if it has both left the session and lost its
    parent before the next update.
    """

    def __init__(self, pid: int) -> None:
        self.processes: dict[int, psutil.Process] = {}
        self._leader: Final = pid
        self._seen: Set[int] = frozenset()

    def update(self, pids: Set[int]) -> None:
        """Follow a new list of the system's processes. Only the new ones are examined, because there can be many."""
        members = {pid: process for pid, process in self.processes.items() if pid in pids}
        by_parent: dict[int, list[psutil.Process]] = {}
        for pid in pids - self._seen:
            with contextlib.suppress(psutil.Error, OSError):  # it has exited, or is hidden from this user
                process = psutil.Process(pid)
                if os.getsid(pid) == self._leader:
                    members[pid] = process
                else:
                    by_parent.setdefault(process.ppid(), []).append(process)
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

    def kill(self) -> None:
        for process in self.processes.values():
            with contextlib.suppress(psutil.Error):  # psutil also refuses if another process has taken the ID
                process.kill()


class Watch:
    """Kills the children that exceed the limits.

    Args:
        is_idle: Returns whether a child can be killed without failing a call.
    """

    def __init__(self, limits: Limits, is_idle: Callable[[ChildProcess], bool]) -> None:
        self._limits: Final = limits
        self._is_idle: Final = is_idle
        self._trees: dict[ChildProcess, ProcessTree] = {}

    def add(self, child: ChildProcess) -> None:
        """Watch a child until it is closed."""
        if child.launched_pid is not None and self._limits != Limits():
            self._trees[child] = ProcessTree(child.launched_pid)

    async def run(self) -> None:
        """Enforce the limits, if there are any, until cancelled."""
        while self._limits != Limits():
            await trio.sleep(CHECK_INTERVAL_S)
            self._trees = {child: tree for child, tree in self._trees.items() if child.is_running}
            if self._trees:
                scratch = {child: child.measure_scratch() for child in self._trees}
                memory = await trio.to_thread.run_sync(self._measure, dict(self._trees), sum(scratch.values()))
                self._limit_processes()
                self._limit_memory({child: memory[child] + scratch[child] for child in memory if child.is_running})

    def _measure(self, trees: Mapping[ChildProcess, ProcessTree], scratch_bytes: int) -> dict[ChildProcess, int]:
        """Update the trees, and return their memory in bytes, without their scratch space."""
        pids = frozenset(psutil.pids())
        for tree in trees.values():
            tree.update(pids)
        memory = {child: tree.measure_memory(_read_resident_bytes) for child, tree in trees.items()}
        if self._limits.memory_bytes is not None and sum(memory.values()) + scratch_bytes > self._limits.memory_bytes:
            memory = {child: tree.measure_memory(_read_proportional_bytes) for child, tree in trees.items()}
        return memory

    def _limit_processes(self) -> None:
        """Enforce a sandbox's limit where the kernel does not, as for the superuser."""
        for child, tree in self._trees.items():
            if len(tree.processes) > child.max_processes:
                self._kill(child, f"it had more than {child.max_processes} processes")

    def _limit_memory(self, memory: Mapping[ChildProcess, int]) -> None:
        """Kill the largest child if there is too little memory. Idle children go first, if that is enough."""
        limit_bytes = self._limits.memory_bytes
        total_bytes = sum(memory.values())
        if limit_bytes is None or total_bytes <= limit_bytes:
            return
        candidates = [child for child in memory if self._is_idle(child)]
        if total_bytes - sum(memory[child] for child in candidates) > limit_bytes:
            candidates = list(memory)
        largest = max(candidates, key=memory.__getitem__)
        self._kill(
            largest,
            f"the worker's functions together exceeded its --max-memory of {format_bytes(limit_bytes)}; "
            f"this process used {format_bytes(memory[largest])}",
        )

    def _kill(self, child: ChildProcess, reason: str) -> None:
        log.warning("child_killed", reason=reason)
        child.kill_reason = reason
        self._trees[child].kill()


def _read_resident_bytes(process: psutil.Process) -> int:
    return int(process.memory_info().rss)


def _read_proportional_bytes(process: psutil.Process) -> int:
    """Divide each shared page among its processes, so that forks and libraries count once. This is much slower."""
    try:
        return int(process.memory_full_info().pss)
    except (psutil.AccessDenied, AttributeError):  # only Linux reports it
        return _read_resident_bytes(process)
