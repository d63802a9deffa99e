"""The directories in which calls keep their state across restarts of the worker.

A checkpoint belongs to one lease, and is deleted when that ends. Its directory has the call's ``files``, and a record
of the grant. The next boot lists the lease as held, and starts the call again once the root has renewed it. The root
therefore sees only a worker that was silent for a while.
"""

from __future__ import annotations

import contextlib
import math
import tempfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Final

import attrs
import msgspec
import structlog
import trio

from swarm.content.call_reports import WORKER_FAULT
from swarm.executors.base import TaskFailed
from swarm.model import Reason, Via
from swarm.protocol.poll import Grant
from swarm.system.files.atomic import write_private
from swarm.system.files.disk_full import translate_disk_full
from swarm.wire import TaskBody
from swarm.worker.leasing.control import LeaseControl
from swarm.worker.leasing.effects import Start
from swarm.worker.leasing.lease_table import Lease, Stage
from swarm.worker.leasing.poll import Apply
from swarm.worker.metering import Meter, delete_files, measure_files
from swarm.worker.wake import Wake

log = structlog.get_logger()

CHECKPOINTS_DIRECTORY: Final = "checkpoints"
RECORD_FILE: Final = "record.json"
CHECK_INTERVAL_S: Final = 1.0
#: A kill loses at most this much of the time that counts towards a call's timeout.
SAVE_INTERVAL_S: Final = 30.0
#: The delay before a call that could not start is tried again.
RETRY_DELAY_S: Final = 5.0
#: A running worker releases a call that it could not resume for the call's ``away_s``, or for at least this long.
MIN_WAIT_S: Final = 60.0
#: A call fails once its worker has died this many times in a row, each within ``SAVE_INTERVAL_S`` of the call's start.
MAX_EARLY_DEATHS: Final = 10


class Record(msgspec.Struct, kw_only=True):
    """What the next boot needs to resume a call.

    Attributes:
        version: The version of the executor. Another one may not understand the files.
        ran_s: The time for which the function has run.
    """

    task: TaskBody
    fence: int
    version: str | None
    away_s: float
    ran_s: float = 0.0
    early_deaths: int = 0


@attrs.define(eq=False)
class Checkpoint:
    """One call's checkpoint.

    Attributes:
        idle_since: The time at which its function last ran in this boot, or else that of the boot.
        earlier_s: The part of ``record.ran_s`` that precedes the current execution.
    """

    directory: Path
    record: Record
    lease: Lease
    idle_since: float
    is_open: bool = False
    resume_at: float = -math.inf
    earlier_s: float = 0.0

    @property
    def files(self) -> Path:
        return self.directory / "files"


class Checkpoints:
    """A worker's checkpoints. Create it after the journal has been recovered, and before the first poll.

    Args:
        meter: Counts the checkpoints towards the worker's disk limit.
        is_durable: If false, the worker never restarts, and its calls are released like any others.
    """

    def __init__(
        self,
        data: Path,
        control: LeaseControl,
        meter: Meter,
        *,
        apply: Apply,
        clock: Callable[[], float],
        is_durable: bool,
    ) -> None:
        self._directory: Final = data.resolve() / CHECKPOINTS_DIRECTORY
        self._control: Final = control
        self._machine: Final = control.machine
        self._leases: Final = control.machine.leases
        self._meter: Final = meter
        self._apply: Final = apply
        self._clock: Final = clock
        self._is_durable: Final = is_durable
        self._checkpoints: Final[list[Checkpoint]] = []
        self._added: Final = Wake()
        for directory in list(self._directory.glob("*/")):
            self._recover(directory)

    def _recover(self, directory: Path) -> None:
        try:
            record = msgspec.json.decode((directory / RECORD_FILE).read_bytes(), type=Record)
            size_bytes = measure_files(directory)
        except (OSError, msgspec.DecodeError) as exc:
            if not isinstance(exc, FileNotFoundError):  # the call had not started, or its deletion was interrupted
                log.warning("checkpoint_unreadable", reason=str(exc))
            delete_checkpoint(directory)
            return
        is_reported = (record.task.id, record.fence) in self._leases.reports
        other = self._leases.by_fence.get(record.fence)  # another root may have issued the same fence
        if is_reported or (other is not None and other.task != record.task.id):
            delete_checkpoint(directory)
            return
        lease = self._leases.restore_call(record.task, record.fence, self._clock())
        self._checkpoints.append(Checkpoint(directory, record, lease, self._clock()))
        self._meter.add(directory, size_bytes)

    def _find(self, fence: int) -> Checkpoint | None:
        lease = self._leases.by_fence.get(fence)
        return next((one for one in self._checkpoints if one.lease is lease), None)

    def get_earlier_s(self, fence: int) -> float:
        """Return the time for which a call has run before its current execution."""
        checkpoint = self._find(fence)
        return 0.0 if checkpoint is None else checkpoint.earlier_s

    @contextlib.asynccontextmanager
    async def open(self, task: TaskBody, fence: int, away_s: float) -> AsyncIterator[Checkpoint]:
        """Yield a running task's checkpoint, which is created if necessary. Its process must end within the context.

        Raises:
            TaskFailed: The call seems to kill its worker.
            StoreFull: The disk is full.
        """
        await trio.lowlevel.checkpoint_if_cancelled()  # its lease may have ended
        checkpoint = self._find(fence) or self._create(task, fence, away_s)
        if checkpoint.record.early_deaths >= MAX_EARLY_DEATHS:
            detail = f"the worker died {MAX_EARLY_DEATHS} times in a row, each soon after it had started this call"
            raise TaskFailed(Reason.CRASHED, detail, retryable=True)
        checkpoint.earlier_s = checkpoint.record.ran_s
        checkpoint.is_open = True
        try:
            yield checkpoint
        finally:
            checkpoint.is_open = False

    def _create(self, task: TaskBody, fence: int, away_s: float) -> Checkpoint:
        record = Record(
            task=msgspec.structs.replace(task, arguments={}),  # they can be downloaded
            fence=fence,
            version=self._machine.handshake.hello.kinds.get(task.kind),
            away_s=away_s,
        )
        with translate_disk_full(self._directory):
            self._directory.mkdir(mode=0o700, exist_ok=True)
            directory = Path(tempfile.mkdtemp(dir=self._directory))
            checkpoint = Checkpoint(directory, record, self._leases.by_fence[fence], self._clock())
            checkpoint.files.mkdir()
        self._checkpoints.append(checkpoint)
        self._meter.add(directory)
        self._added.notify()
        return checkpoint

    @contextlib.asynccontextmanager
    async def track(self, checkpoint: Checkpoint) -> AsyncIterator[None]:
        """Count the time for which a function runs in the context, and limit the size of its files.

        Raises:
            TaskFailed: The files do not fit.
        """
        checkpoint.record.early_deaths += 1  # unless the worker lives to reset it
        await self._save(checkpoint)
        self._leases.renew_now(checkpoint.lease)  # the root waits for an absent worker only after a renewal
        self._control.notify()
        started_at = trio.current_time()

        async def save_progress() -> None:
            checkpoint.record.ran_s = checkpoint.earlier_s + trio.current_time() - started_at
            checkpoint.record.early_deaths = 0
            await self._save(checkpoint)

        async def save_periodically() -> None:
            while True:
                await trio.sleep(SAVE_INTERVAL_S)
                await save_progress()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(save_periodically)
                nursery.start_soon(self._limit_size, checkpoint)
                yield
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:
            error = group.exceptions[0]
            raise error from error.__cause__
        finally:
            checkpoint.idle_since = self._clock()
            with trio.CancelScope(shield=True):
                await save_progress()

    async def _save(self, checkpoint: Checkpoint) -> None:
        if not self._is_durable:
            return
        checkpoint.lease.has_checkpoint = True
        try:
            body = msgspec.json.encode(checkpoint.record)
            await trio.to_thread.run_sync(write_private, checkpoint.directory / RECORD_FILE, body)
        except OSError as exc:  # the call may still finish
            log.warning("checkpoint_not_saved", reason=str(exc))

    async def _limit_size(self, checkpoint: Checkpoint) -> None:
        while True:
            try:
                await trio.sleep(await self._meter.check(checkpoint.directory))
            except TaskFailed as exc:
                if exc.reason != WORKER_FAULT:
                    raise
                raise TaskFailed(Reason.TOO_LARGE, exc.detail, retryable=True) from None  # the documented reason

    async def run(self) -> None:
        """Resume suspended calls, and delete the checkpoints of ended leases, until cancelled."""
        try:
            while True:
                for checkpoint in self._checkpoints:
                    if checkpoint.lease.stage is Stage.SUSPENDED and self._is_held(checkpoint):
                        self._resume_if_possible(checkpoint)
                await self._delete_ended()
                await self._added.wait(CHECK_INTERVAL_S if self._checkpoints else math.inf)
        finally:
            with trio.CancelScope(shield=True):
                await self._delete_ended()

    def _is_held(self, checkpoint: Checkpoint) -> bool:
        return self._leases.by_fence.get(checkpoint.lease.fence) is checkpoint.lease

    def _resume_if_possible(self, checkpoint: Checkpoint) -> None:
        lease, record = checkpoint.lease, checkpoint.record
        now = self._clock()
        if checkpoint.is_open or now >= lease.ends_at:  # it is still stopping, or the root has to confirm the lease
            return
        if not self._is_offered(record) or now > checkpoint.idle_since + max(record.away_s, MIN_WAIT_S):
            lease.has_checkpoint = False
            self._control.release(lease.fence)
        elif now >= checkpoint.resume_at and self._machine.throttle.local_reason(now) is None:
            log.info("call_resumed", task_id=lease.task, fence=lease.fence, ran_s=round(record.ran_s, 3))
            checkpoint.resume_at = now + RETRY_DELAY_S
            self._leases.resume(lease, now)
            self._apply([Start(grant=Grant(record.task, lease.fence, lease.lease_s, Via.WANT.value))])

    def _is_offered(self, record: Record) -> bool:
        """Return whether the worker still has a call's version of its function, and still takes its job."""
        hello = self._machine.handshake.hello
        has_left_job = hello.filter is not None and record.task.job in hello.filter.left_jobs
        return hello.kinds.get(record.task.kind) == record.version and not has_left_job

    async def _delete_ended(self) -> None:
        for checkpoint in list(self._checkpoints):
            if not checkpoint.is_open and not self._is_held(checkpoint):
                await trio.to_thread.run_sync(delete_checkpoint, checkpoint.directory)
                self._checkpoints.remove(checkpoint)
                self._meter.remove(checkpoint.directory)


def delete_checkpoint(directory: Path) -> None:
    with contextlib.suppress(OSError):  # without its record, a partly deleted checkpoint is never resumed
        (directory / RECORD_FILE).unlink()
    delete_files(directory)
