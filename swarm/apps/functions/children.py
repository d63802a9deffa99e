"""A worker's child processes. They start on demand, and are reused until they crash, grow or stay idle."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import msgspec
import structlog
import trio

from swarm.apps.functions.launchers import launch_in_program, launch_own
from swarm.apps.functions.messages import Imported, Offered, Privacy, Setup
from swarm.apps.functions.output import Output
from swarm.apps.functions.presence import Activity, Presence, get_activity
from swarm.apps.functions.process import ChildDied, ChildProcess
from swarm.apps.functions.resources import Machine, Reservations, describe_machine
from swarm.apps.functions.watch import Limits, Watch
from swarm.content.environment import CHECKPOINT_VARIABLE
from swarm.errors import ConfigurationError
from swarm.executors.base import TaskDeferred, TaskFailed
from swarm.model import JobId, Reason
from swarm.system.process.settings import ENVIRONMENT_PREFIX
from swarm.system.text.sizes import format_bytes
from swarm.wire import TaskBody
from swarm.wire.workers import NO_RESOURCES, ONE_CORE, Resources
from swarm.worker.checkpoints import Checkpoints
from swarm.worker.preparations import MAX_UNUSED_S

#: A worker holds about one second of extra calls. One that waits longer is released, so that another worker can run it.
MAX_WAIT_S: Final = 2.0
#: A child that has run calls is stopped after this long without one.
MAX_IDLE_S: Final = MAX_UNUSED_S
#: A child that its program's next job could take over stays for this long, even if its own job has ended.
REUSE_WAIT_S: Final = 5.0
#: While memory allows, there may be this many more children than cores. Each takes some file descriptors.
MAX_SPARE_CHILDREN: Final = 32
#: A child is replaced once its memory has doubled since it first ran its functions, and has grown by at least this.
MIN_GROWTH_BYTES: Final = 200_000_000
#: Calls can be so short that measuring the memory after each would slow them down.
_MEASURE_INTERVAL_S: Final = 0.01
#: With these, systemd lets a service report its state and read its credentials.
_SERVICE_VARIABLES: Final = ("NOTIFY_SOCKET", "CREDENTIALS_DIRECTORY")

log = structlog.get_logger()


class _ImportKilled(ConfigurationError):
    """A child exceeded a limit while it imported the modules."""


@attrs.frozen(kw_only=True)
class Needs:
    """What a call needs from a child.

    Attributes:
        owner: The pool whose call it is, if that pool needs children of its own.
        starter: The address at which a local pool starts children. By default, the worker starts them.
        is_managed: The worker limits the child's threads, and replaces it if it grows or stays idle. It also
            releases a call that waits long.
        rank: Among the calls that wait, those with a lower rank go first.
        start_guest: Starts a child for sent code, given its variables. Such a child runs no other calls.
        reuse_key: An idle child of another owner may be renewed for this call, if it was started with the same key.
        checkpoint: The directory of the call's checkpoint. Its child is new, and runs no other call.
        entry: The function of sent code that the child calls. See ``ChildProcess.is_dedicated``.
    """

    function: str
    resources: Resources | None = None
    owner: str | None = None
    starter: str | None = None
    is_managed: bool = True
    rank: int | None = None
    start_guest: Callable[[Mapping[str, str]], Awaitable[ChildProcess]] | None = None
    reuse_key: str | None = None
    checkpoint: Path | None = None
    entry: str | None = None


@attrs.define(eq=False)
class _Child:
    """A process, and what it was started for."""

    process: ChildProcess
    resources: Resources | None = None
    gpus: tuple[str, ...] = ()
    reuse_key: str | None = None
    #: That of its last call.
    entry: str | None = None
    functions: set[str] = attrs.field(factory=set)
    #: Its memory after the first call of the last function that was new to it.
    baseline_bytes: int = 0
    measured_at: float = -math.inf
    expires_at: float = math.inf
    #: The job whose calls it runs, unless it runs those of any.
    job: JobId | None = None


class Children:
    """A pool of child processes. Create it with ``open_children``.

    Idle children keep their memory and GPUs, so what all children have reserved of those fits the machine.

    Attributes:
        functions: The functions that the first child found.
        stamps: The first stamp of each module that any child has imported.
        jobs: The jobs that have had calls here lately.
        watch: Enforces the owner's limits.
        checkpoints: Set when the worker starts.
    """

    def __init__(
        self, targets: Sequence[str], machine: Machine, environment: Mapping[str, str], privacy: Privacy, limits: Limits
    ) -> None:
        self.capacity: Final = machine.capacity
        self.functions: tuple[Offered, ...] = ()
        self.stamps: Final[dict[str, str]] = {}
        self.jobs: Final[dict[JobId, Presence]] = {}
        self.watch: Final = Watch(limits, self)
        self.checkpoints: Checkpoints | None = None
        self._machine: Final = machine
        self._setup: Final = Setup(tuple(targets), privacy=privacy)
        self._environment: Final = environment
        self._sends_output: Final = privacy.sends_output
        self._reservations: Final = Reservations(machine.capacity)
        self._used_gpus: Final[set[str]] = set()
        #: The most recently used child is last, and is used first.
        self._idle: list[_Child] = []

    @property
    def size(self) -> int:
        return self.capacity.cores

    async def start(self) -> None:
        """Start the first child, or raise ``ConfigurationError`` if it cannot import the modules."""
        process, self.functions = await self._start_own(self._machine.build_variables(None, ()))
        self.stamps.update(process.stamps)
        self._idle.append(_Child(process))

    async def aclose(self) -> None:
        """Kill the idle children. A busy one is killed when its call is cancelled."""
        while self._idle:
            await self._idle.pop().process.aclose()

    async def stop_idle_children(self) -> None:
        """Stop each child that has been idle for too long, until cancelled."""
        while True:
            await trio.sleep(MAX_IDLE_S / 10)
            await self._evict_all(lambda child: child.expires_at <= trio.current_time())
            for presence in list(self.jobs.values()):
                if not presence.activities and presence.active_at + MAX_IDLE_S <= trio.current_time():
                    del self.jobs[presence.job]

    def admit_job(self, task: TaskBody) -> Presence:
        """Return the presence of a task's job."""
        if task.job not in self.jobs:
            self.jobs[task.job] = Presence(task.job, task.code_sender or task.requester)
        if task.job_cores:
            self.jobs[task.job].share.total_tokens = task.job_cores
        self.jobs[task.job].has_code |= task.code_sender is not None
        return self.jobs[task.job]

    async def end_job(self, job: JobId, reason: str, *, keep_totals: bool = False) -> None:
        """End a job's calls, builds and processes. Its calls lose no attempt, and its files can then be evicted."""
        if (presence := self.jobs.pop(job, None)) is not None:
            if keep_totals:
                presence.active_at = trio.current_time()
                self.jobs[job] = presence
            for activity in presence.activities:
                self.watch.kill(activity.process, reason)
                activity.interrupt(reason)
            await self.end_idle_of_job(job)

    async def end_idle_of_job(self, job: JobId) -> None:
        await self.end_idle(self.list_idle(job))

    async def end_idle(self, processes: Sequence[ChildProcess]) -> None:
        """End idle children, with all of their descendants."""
        for process in processes:
            self.watch.kill(process, "it was idle")
        await self._evict_all(lambda child: child.process in processes)

    def list_idle(self, job: JobId | None = None) -> list[ChildProcess]:
        """Return all idle children, or those of one job. The least recently used is first."""
        return [child.process for child in self._idle if job in (None, child.job)]

    def list_idle_jobs(self) -> list[JobId]:
        """Return the jobs with sent code that have no calls here, and idle children that should end with them."""
        owners = {child.job for child in self._idle}
        reusable = {child.job for child in self._idle if child.reuse_key is not None}
        now = trio.current_time()
        idle = (one for one in self.jobs.values() if one.job in owners and one.has_code and not one.activities)
        return [one.job for one in idle if one.job not in reusable or one.active_at + REUSE_WAIT_S <= now]

    def list_busy(self) -> dict[ChildProcess, Activity]:
        return {one.process: one for presence in self.jobs.values() for one in presence.activities if one.process}

    def list_held(self, *, is_idle: bool) -> set[Path]:
        return {path for process in (self.list_idle() if is_idle else self.list_busy()) for path in process.held}

    async def vacate(self, directory: Path) -> None:
        """End the idle children that hold a directory of the cache, and remove the others' links to its files."""
        idle = self.list_idle()
        await self.end_idle([one for one in idle if any(path.is_relative_to(directory) for path in one.held)])
        for process in (*self.list_idle(), *self.list_busy()):
            await process.unshare(directory)

    @asynccontextmanager
    async def borrow(self, needs: Needs) -> AsyncIterator[ChildProcess]:
        """Reserve a call's resources, and lend it a child. An error or a cancellation in the context kills that.

        Raises:
            TaskFailed: The worker is too small for the call, or a child could not start.
            TaskDeferred: The resources stayed in use.
        """
        resources = needs.resources or ONE_CORE
        if not resources.fits_in(self.capacity):
            raise TaskFailed(Reason.WORKER_DECLINED, "the function reserves more than this worker has", retryable=True)
        await trio.lowlevel.checkpoint_if_cancelled()
        if not await self._reservations.acquire(resources, MAX_WAIT_S if needs.is_managed else math.inf, needs.rank):
            raise TaskDeferred("all child processes are busy", retry_after_s=0.0, site_held=True)
        activity = get_activity()
        activity.resources = resources
        activity.reserved_at = trio.current_time()
        try:
            child = await self._reuse_idle(needs) or await self._start_another(needs)
            activity.process = child.process
            child.entry = needs.entry
            child.job = None if needs.owner is None else activity.presence.job
            try:
                yield child.process
            except BaseException:
                await self._stop(child)
                raise
            await self._take_back(child, needs)
        finally:
            activity.release()
            self._reservations.release(resources)

    async def _reuse_idle(self, needs: Needs) -> _Child | None:
        if needs.checkpoint is not None:
            return None
        return await self._take_idle(needs) or await self._renew_idle(needs)

    async def _take_idle(self, needs: Needs) -> _Child | None:
        def is_usable(child: _Child) -> bool:
            if child.process.is_dedicated and child.entry != needs.entry:
                return False
            is_unclaimed = child.process.owner is None and needs.start_guest is None
            return child.resources == needs.resources and (is_unclaimed or child.process.owner == needs.owner)

        while usable := list(filter(is_usable, reversed(self._idle))):
            child = max(usable, key=lambda child: child.process.owner == needs.owner)
            if child.process.is_running and not child.process.has_output:
                self._idle.remove(child)
                return child
            await self._evict(child)  # it died between calls, so no call is to blame
        return None

    async def _renew_idle(self, needs: Needs) -> _Child | None:
        """Take over a child of an earlier job of the same program."""

        def is_renewable(child: _Child) -> bool:
            return child.reuse_key == needs.reuse_key and child.resources == needs.resources

        if needs.reuse_key is None or (child := next(filter(is_renewable, reversed(self._idle)), None)) is None:
            return None
        self._idle.remove(child)
        get_activity().process = child.process
        is_renewed = False
        try:
            is_renewed = await child.process.renew()
        finally:
            if not is_renewed:
                await self._stop(child)
        return _Child(child.process, child.resources, child.gpus, child.reuse_key) if is_renewed else None

    async def _take_back(self, child: _Child, needs: Needs) -> None:
        child.process.calls_left -= 1
        if child.process.is_crowded or not child.process.is_running:
            await self._stop(child)
            return
        is_used_up = not child.process.calls_left or needs.checkpoint is not None
        if is_used_up or (needs.is_managed and _has_grown(child, needs.function)):
            await self._stop(child, is_graceful=True)
            return
        child.expires_at = trio.current_time() + MAX_IDLE_S if needs.is_managed else math.inf
        self._idle.append(child)

    async def _evict(self, child: _Child) -> None:
        self._idle.remove(child)
        await self._stop(child)

    async def _evict_all(self, is_chosen: Callable[[_Child], bool]) -> None:
        while child := next(filter(is_chosen, self._idle), None):
            await self._evict(child)

    async def _stop(self, child: _Child, *, is_graceful: bool = False) -> None:
        self._used_gpus.difference_update(child.gpus)
        await child.process.aclose(is_graceful=is_graceful)

    async def _make_room(self) -> None:
        """Stop the idle children that were used least recently, until the others fit beside the running calls."""
        room = self.capacity
        if self.watch.has_spare_memory() and not room.gpus:  # the watch cannot measure the memory of a GPU
            room = room.add(ONE_CORE, MAX_SPARE_CHILDREN)
        while self._idle:
            total = self._reservations.used
            for child in self._idle:
                total = total.add(child.resources or ONE_CORE)
            if total.fits_in(room):
                return
            await self._evict(self._idle[0])

    async def _start_another(self, needs: Needs) -> _Child:
        await self._make_room()
        free_gpus = [gpu for gpu in self._machine.gpus if gpu not in self._used_gpus]
        gpus = tuple(free_gpus[: (needs.resources or NO_RESOURCES).gpus])
        variables = self._machine.build_variables(needs.resources, gpus) if needs.is_managed else {}
        if needs.checkpoint is not None:
            variables = {**variables, CHECKPOINT_VARIABLE: str(needs.checkpoint)}
        self._used_gpus.update(gpus)
        try:
            return _Child(await self._start_process(needs, variables), needs.resources, gpus, needs.reuse_key)
        except BaseException:
            self._used_gpus.difference_update(gpus)
            raise

    async def _start_process(self, needs: Needs, variables: Mapping[str, str]) -> ChildProcess:
        try:
            if needs.start_guest is not None:
                return await needs.start_guest(variables)
            if needs.starter is not None:
                return ChildProcess(partial(launch_in_program, needs.starter, variables), keeps_files=True)
            process, _ = await self._start_own(variables)
        except _ImportKilled as exc:
            raise TaskFailed(Reason.CRASHED, str(exc)) from exc
        except (ConfigurationError, OSError) as exc:
            log.warning("child_not_started", reason=str(exc), todo=getattr(exc, "hint", None))
            raise TaskFailed(Reason.CRASHED, "the worker could not start a child process; see its log") from exc
        return process

    async def _start_own(self, variables: Mapping[str, str]) -> tuple[ChildProcess, tuple[Offered, ...]]:
        output = Output(self._environment) if self._sends_output else None
        try:
            child = ChildProcess(partial(launch_own, {**self._environment, **variables}), output=output)
        except OSError as exc:
            raise ConfigurationError(f"--tasks: cannot start a child process: {exc.strerror}") from exc
        self.watch.add(child)
        try:
            return child, await import_functions(child, self._setup)
        except ChildDied:
            await child.aclose()
            error = ConfigurationError if child.kill_reason is None else _ImportKilled
            raise error(f"--tasks: the process that imports the modules {child.describe_exit()}") from None
        except BaseException:
            await child.aclose()
            raise


def _has_grown(child: _Child, function: str) -> bool:
    """Return whether a child should be replaced. What a function's first call loads, such as a model, is not growth."""
    now = trio.current_time()
    if function in child.functions and now - child.measured_at < _MEASURE_INTERVAL_S:
        return False
    child.measured_at = now
    size_bytes = child.process.measure_memory()
    if function not in child.functions:
        child.functions.add(function)
        child.baseline_bytes = size_bytes
    if size_bytes - child.baseline_bytes < max(child.baseline_bytes, MIN_GROWTH_BYTES):
        return False
    growth = f"its memory grew from {format_bytes(child.baseline_bytes)} to {format_bytes(size_bytes)}"
    log.info("child_replaced", function=function, reason=growth)
    return True


async def import_functions(child: ChildProcess, setup: Setup) -> tuple[Offered, ...]:
    """Have a child import functions, and return them.

    Raises:
        ConfigurationError: The import failed.
        ChildDied: It ended the process.
    """
    await child.send(setup)
    return await receive_functions(child)


async def receive_functions(child: ChildProcess) -> tuple[Offered, ...]:
    """Wait for the second half of ``import_functions``."""
    if not await child.wait_for_output(child.max_import_s):
        child.kill_reason = f"its imports took more than {child.max_import_s:g} s"
        raise ChildDied
    head, _ = await child.receive()
    imported = msgspec.json.decode(head, type=Imported)
    child.environment = imported.environment
    if imported.error is not None:
        raise ConfigurationError(imported.error, hint=imported.hint or None)
    child.pid = imported.pid
    child.stamps |= imported.stamps
    child.versions |= {function.name: function.version for function in imported.functions}
    return imported.functions


@asynccontextmanager
async def open_children(
    targets: Sequence[str],
    size: int,
    environment: Mapping[str, str],
    *,
    privacy: Privacy | None = None,
    limits: Limits | None = None,
) -> AsyncIterator[Children]:
    """Open a pool whose children import ``targets``. Without targets, it starts no process.

    Raises:
        ConfigurationError: The modules cannot be imported.
    """
    limits = limits or Limits()
    machine = describe_machine(size, environment, limits.memory_bytes)
    children = Children(targets, machine, environment, privacy or Privacy(), limits)
    scope = trio.CancelScope()
    trio.lowlevel.spawn_system_task(_supervise, children, scope)  # a nursery would wrap the worker's errors
    try:
        if targets:
            await children.start()
        yield children
    finally:
        scope.cancel()
        await children.aclose()


async def _supervise(children: Children, scope: trio.CancelScope) -> None:
    with scope:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(children.stop_idle_children)
            nursery.start_soon(children.watch.run)


def remove_secrets(environment: Mapping[str, str], invite: str | None) -> dict[str, str]:
    """Return an environment without the swarm's settings, and without any variable that holds the join link."""
    return {
        name: value
        for name, value in environment.items()
        if not name.startswith(ENVIRONMENT_PREFIX)
        and name not in _SERVICE_VARIABLES
        and not (invite and invite in value)
    }
