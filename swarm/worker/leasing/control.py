"""Changes to the leases from outside a poll. Each one is timed, and wakes the loops that it concerns."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

import structlog

from swarm.model import TaskId
from swarm.protocol.poll import Done, Failed
from swarm.system.net.backoff import backoff
from swarm.wire.workers import DISK_FULL, Stall, to_line
from swarm.worker.leasing.effects import Stop, StopReason
from swarm.worker.leasing.executions import Executions
from swarm.worker.leasing.lease_table import Stage
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.results import Deferred
from swarm.worker.wake import Wake

log = structlog.get_logger()

#: The backoff before requesting more tasks after one was deferred.
DEFERRED_WAIT_S: Final = 0.5
DEFERRED_WAIT_MAX_S: Final = 10.0
#: The backoff is reset after this long without a deferral.
DEFERRED_RESET_S: Final = 60.0

#: A result waits for others to join its batch for at least this fraction of its run time, which bounds the throughput
#: that fixed slots lose.
LINGER_SHARE: Final = 0.05
MAX_LINGER_S: Final = 0.1
#: While a process has no call, a result waits only for the calls that started together with its own.
MAX_IDLE_LINGER_S: Final = 0.01
#: A batch is uploaded this long before a delayed poll is due, so that the poll can report it.
UPLOAD_LEAD_S: Final = 0.02

HOLD_NO_SPACE: Final = "there is no disk space for more results"
HOLD_DEFERRED: Final = "a task was deferred"


def describe_full_disk(detail: str) -> Stall:
    hint = "free up space for that directory, or raise the worker's --max-disk if it is the limit"
    return Stall(code=DISK_FULL, message=to_line(detail), hint=hint)


class LeaseControl:
    """The state machine as the outbox, the applications and the owner's limits use it. Nothing here blocks.

    Args:
        wake: notified when a poll may be due.
        leased: notified when the leases may have changed.
    """

    def __init__(self, machine: StateMachine, *, wake: Wake, leased: Wake, clock: Callable[[], float]) -> None:
        self.machine: Final = machine
        self.executions: Final = Executions()
        self._wake: Final = wake
        self._leased: Final = leased
        self._clock: Final = clock
        self._deferred_delays = backoff(DEFERRED_WAIT_S, DEFERRED_WAIT_MAX_S)
        self._deferred_at = -DEFERRED_RESET_S

    def notify(self) -> None:
        """Wake the loops that poll and that expire leases."""
        self._wake.notify()
        self._leased.notify()

    def stop(self, stop: Stop) -> None:
        """Stop the execution of a lease that has ended or is suspended."""
        if stop.why is StopReason.SUSPENDED:
            log.info("call_suspended", task_id=stop.task, fence=stop.fence)
        else:
            log.info("lease_ended", task_id=stop.task, fence=stop.fence, why=stop.why)
        self.executions.stop(stop.fence, stop.why)

    def release(self, fence: int, why: StopReason = StopReason.RELEASED) -> None:
        """Give a task back to the root."""
        for stop in self.machine.leases.release(fence, self._clock(), why):
            self.stop(stop)
        self.notify()

    def reclaim(self, task: TaskId) -> None:
        """Claim a task again, if it is still unassigned."""
        self.machine.timer.wake_up((task,), self._clock())
        self._wake.notify()

    def finish(self, fence: int) -> bool:
        """Free the slot of a result in the journal, and return whether too few tasks are left to delay its poll."""
        return self.machine.finished(fence, self._clock()) and self.machine.claims.is_running_low

    def free_slot(self, fence: int) -> None:
        """Request another task for a slot whose failure is not ready to be reported yet."""
        if self.machine.leases.executed(fence) and self.machine.leases.uploading(fence):
            self.machine.timer.wake_up()
            self._wake.notify()

    def batch_wait_s(self, ran_s: float) -> float:
        """Return how long a result should wait for others to join its batch, given its run time."""
        if self.machine.claims.is_running_low:
            return 0.0
        linger_s = min(ran_s * LINGER_SHARE, MAX_LINGER_S)
        if self.machine.leases.working < self.machine.concurrency.processes:
            linger_s = min(linger_s, MAX_IDLE_LINGER_S)
        return max(self.machine.claims.batch_wait_s(self._clock()) - UPLOAD_LEAD_S, linger_s)

    def report(self, report: Done | Failed) -> bool:
        """Queue a report, or return False if its lease has ended."""
        queued = self.machine.report(report, self._clock())
        self._wake.notify()
        return queued

    def adopt(self, report: Done | Failed) -> None:
        self.machine.adopt(report, self._clock())
        self._wake.notify()

    def restore_lease(self, task: TaskId, fence: int) -> None:
        self.machine.leases.restore_lease(task, fence, self._clock())

    def stall(self, reason: str, stall: Stall, *, until: float = math.inf) -> None:
        """Stop requesting tasks, and report the cause to the owner and the root."""
        if self.machine.throttle.stall(reason, stall, until=until):
            report = log.info if stall.is_planned else log.warning
            report("worker_stalled", code=stall.code, reason=stall.message, todo=stall.hint)
            self._wake.notify()

    def resume(self, reason: str) -> None:
        """Lift a hold or a stall."""
        if self.machine.throttle.resume(reason):
            self._wake.notify()

    def defer(self, deferred: Deferred) -> None:
        """Release a deferred task, and back off so that it is not granted again immediately.

        If the root has paused the task's site, no backoff is needed, and tasks for other sites continue.
        """
        now = self._clock()
        if deferred.site_held:
            log.info("task_deferred", why=deferred.detail, site_held_s=round(deferred.retry_after_s, 3))
            self.release(deferred.grant.fence)
            return
        if now - self._deferred_at > DEFERRED_RESET_S:
            self._deferred_delays = backoff(DEFERRED_WAIT_S, DEFERRED_WAIT_MAX_S)
        delay_s = next(self._deferred_delays)
        wait_s = deferred.retry_after_s if deferred.disk_full else min(deferred.retry_after_s, delay_s)
        self._deferred_at = now
        if deferred.disk_full:
            self.stall(HOLD_NO_SPACE, describe_full_disk(deferred.detail), until=now + wait_s)
        else:
            self.machine.throttle.hold(HOLD_DEFERRED, until=now + wait_s)
        log.info("task_deferred", why=deferred.detail, wait_s=round(wait_s, 3))
        self.release(deferred.grant.fence)

    def release_running(self) -> None:
        """Release every task that has no result yet."""
        for lease in list(self.machine.leases):
            if lease.stage in (Stage.WAITING, Stage.RUNNING):
                self.release(lease.fence)

    def keep_waiting(self, fence: int) -> bool:
        """Free the slot of a result that waits for room. Return False if its lease is ending."""
        if self.machine.leases.uploading(fence):
            self.machine.timer.wake_up()
            self._wake.notify()
        return not self.machine.leases.is_ending(fence)
