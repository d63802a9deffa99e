"""The cores, memory and GPUs that a worker offers to calls, and their reservation."""

from __future__ import annotations

import bisect
from collections.abc import Mapping, Sequence
from operator import attrgetter

import attrs
import trio

from swarm.content.environment import GPU_VARIABLE, THREAD_VARIABLES
from swarm.system.platform.resources import count_cores, count_gpus, read_memory_limit
from swarm.wire import MAX_SLOTS
from swarm.wire.workers import NO_RESOURCES, Resources


@attrs.frozen(kw_only=True)
class Machine:
    """What a worker has for its child processes.

    Attributes:
        gpus: The name of each GPU in ``CUDA_VISIBLE_DEVICES``.
        default_threads: The threads of a call that reserves nothing, or None if the owner has set a limit.
    """

    capacity: Resources
    gpus: tuple[str, ...]
    default_threads: int | None

    def build_variables(self, resources: Resources | None, gpus: Sequence[str]) -> dict[str, str]:
        """Return the environment variables that keep a child within its reservation."""
        if resources is not None:
            return dict.fromkeys(THREAD_VARIABLES, str(resources.cores)) | {GPU_VARIABLE: ",".join(gpus)}
        return {} if self.default_threads is None else dict.fromkeys(THREAD_VARIABLES, str(self.default_threads))


def describe_machine(processes: int, environment: Mapping[str, str], max_memory_bytes: int | None = None) -> Machine:
    """Describe this machine. It offers one core for each process."""
    gpus = _list_gpus(environment)[:MAX_SLOTS]
    has_own_limit = any(name in environment for name in THREAD_VARIABLES)
    memory_bytes = read_memory_limit()
    if max_memory_bytes is not None:
        memory_bytes = min(memory_bytes, max_memory_bytes)
    return Machine(
        capacity=Resources(processes, memory_bytes, len(gpus)),
        gpus=tuple(gpus),
        default_threads=None if has_own_limit else max(1, count_cores() // processes),
    )


def _list_gpus(environment: Mapping[str, str]) -> list[str]:
    if GPU_VARIABLE not in environment:
        return [str(index) for index in range(count_gpus())]
    gpus = []
    for name in map(str.strip, environment[GPU_VARIABLE].split(",")):
        if not (name.isdecimal() or name.startswith(("GPU-", "MIG-"))):  # CUDA stops at the first invalid name too
            break
        gpus.append(name)
    return list(dict.fromkeys(gpus))


@attrs.frozen(eq=False)
class _Waiter:
    resources: Resources
    rank: int
    served: trio.Event = attrs.field(factory=trio.Event)


class Reservations:
    """A semaphore for resources. It serves calls in order, so small ones cannot keep a large one waiting."""

    def __init__(self, capacity: Resources) -> None:
        self.used = NO_RESOURCES
        self._capacity = capacity
        self._waiting: list[_Waiter] = []

    async def acquire(self, resources: Resources, timeout_s: float, rank: int | None = None) -> bool:
        """Reserve resources, and return False if they were not free in time. A lower rank goes first."""
        if rank is None and not self._waiting and (used := self.used.add(resources)).fits_in(self._capacity):
            self.used = used
            return True
        waiter = _Waiter(resources, rank or 0)
        bisect.insort(self._waiting, waiter, key=attrgetter("rank"))
        try:
            if rank is not None:
                await trio.lowlevel.checkpoint()  # calls that were granted together arrive in a random order
            self._serve()
            if not waiter.served.is_set():
                with trio.move_on_after(timeout_s):
                    await waiter.served.wait()
        except BaseException:
            if waiter.served.is_set():
                self.release(resources)
            raise
        finally:
            if not waiter.served.is_set():
                self._waiting.remove(waiter)
                self._serve()
        return waiter.served.is_set()

    def release(self, resources: Resources) -> None:
        self.used = self.used.add(resources, -1)
        self._serve()

    def _serve(self) -> None:
        while self._waiting and (used := self.used.add(self._waiting[0].resources)).fits_in(self._capacity):
            self.used = used
            self._waiting.pop(0).served.set()
