"""The link between the state machine and the worker's slots, journal and log.

Nothing here blocks. Work that needs the disk is started in a nursery.
"""

from __future__ import annotations

import contextlib
import math
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Final

import structlog
import trio

from swarm.errors import StoreFull, SwarmError
from swarm.model import RefusalCode, Status, TaskId
from swarm.protocol.poll import Done, Failed, Grant, SignedVoucher, Stats
from swarm.system.net.backoff import backoff
from swarm.wire.workers import DISK_FULL, Stall, to_line
from swarm.worker.leasing.effects import Effect, Settled, Shelved, Start, Stop, StopReason, Verdict, VouchersReceived
from swarm.worker.leasing.executions import Executions
from swarm.worker.leasing.lease_table import Stage
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.outbox.journal import Journal
from swarm.worker.outbox.records import JournalRecord
from swarm.worker.outbox.upload import HOLD_DISK, Hooks, Uploads
from swarm.worker.payments.earnings import Earnings
from swarm.worker.results import Deferred, Executed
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

#: The sites that a worker is said to be working on are those of this many pages.
MAX_RECENT_URLS: Final = 32

HOLD_NO_SPACE: Final = "there is no disk space for more results"
HOLD_DEFERRED: Final = "a task was deferred"


def _describe_full_disk(detail: str) -> Stall:
    hint = "free up space for that directory, or raise the worker's --max-disk if it is the limit"
    return Stall(code=DISK_FULL, message=to_line(detail), hint=hint)


class Counters:
    """The worker's statistics since it started."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._started_at = clock()
        self.requests_sent = 0
        self.requests_failed = 0
        self.items = 0
        self.bytes_downloaded = 0
        #: The bytes of inputs that were served to other workers.
        self.bytes_shared = 0
        self.tasks_done = 0
        self.tasks_failed = 0
        self.announcements = 0
        self.pages = 0
        #: The URLs of the latest pages, oldest first.
        self.recent_urls: deque[str] = deque(maxlen=MAX_RECENT_URLS)
        #: Keyed by ``Grant.via``.
        self.grants = Counter[str]()

    def add_downloaded(self, size_bytes: int) -> None:
        self.bytes_downloaded += size_bytes

    def add_shared(self, size_bytes: int) -> None:
        self.bytes_shared += size_bytes

    def stats(self, *, peers: int, blocks_bytes: int) -> Stats:
        """Return a snapshot to send with a poll."""
        return Stats(
            uptime_s=self._clock() - self._started_at,
            requests_sent=self.requests_sent,
            requests_failed=self.requests_failed,
            items=self.items,
            bytes_downloaded=self.bytes_downloaded,
            tasks_done=self.tasks_done,
            tasks_failed=self.tasks_failed,
            peers=peers,
            blocks_bytes=blocks_bytes,
        )


class Dispatch:
    """The dispatcher, which applies the state machine's effects and feeds results back to it.

    Args:
        wake: notified when a poll may be due.
        leased: notified when the leases may have changed.
        nursery: runs work that waits for the disk.
    """

    def __init__(
        self,
        machine: StateMachine,
        executions: Executions,
        journal: Journal,
        grants: trio.MemorySendChannel[Grant],
        counters: Counters,
        *,
        wake: Wake,
        leased: Wake,
        clock: Callable[[], float],
        nursery: trio.Nursery,
    ) -> None:
        self.uploads: Uploads
        #: None if the swarm does not pay with vouchers.
        self.earnings: Earnings | None = None
        #: Returns ``earnings``, opening it first if the swarm has enabled payments since startup.
        self.get_earnings: Callable[[], Awaitable[Earnings | None]]
        #: Set while no accepted results are being moved back into the journal.
        self.resubmitted = trio.Event()
        self.resubmitted.set()
        self._machine = machine
        self.executions = executions
        self._journal = journal
        self._grants = grants
        self._counters = counters
        self._wake = wake
        self._leased = leased
        self._clock = clock
        self._nursery = nursery
        self._deferred_delays = backoff(DEFERRED_WAIT_S, DEFERRED_WAIT_MAX_S)
        self._deferred_at = -DEFERRED_RESET_S

    # Effects from the state machine

    def apply(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Start):
                self._start(effect.grant)
            elif isinstance(effect, Stop):
                log.info("lease_ended", task_id=effect.task, fence=effect.fence, why=effect.why)
                self.executions.stop(effect.fence, effect.why)
            elif isinstance(effect, Settled):
                self._settle(effect)
            elif isinstance(effect, VouchersReceived):
                self._nursery.start_soon(self._accept_vouchers, effect.vouchers)
            else:
                self._shelve(effect)
        self._wake.notify()
        self._leased.notify()

    async def _accept_vouchers(self, vouchers: Iterable[SignedVoucher]) -> None:
        with contextlib.suppress(StoreFull):  # the root resends vouchers until they are stored
            if (earnings := await self.get_earnings()) is not None:
                await earnings.take(vouchers)

    async def _save_iou(self, done: Done, iou: str) -> None:
        try:
            if (earnings := await self.get_earnings()) is not None:
                await earnings.save_iou(done, iou)
        except StoreFull as exc:  # the voucher store could not be created
            log.warning("iou_not_kept", task_id=done.task, reason=str(exc))

    def _start(self, grant: Grant) -> None:
        self._counters.grants[grant.via] += 1
        log.debug("task_granted", task_id=grant.task.id, fence=grant.fence, via=grant.via)
        retained = self._journal.result_of(grant.task.id)
        if retained is not None and self._machine.leases.stored(grant.fence):
            self._nursery.start_soon(self.uploads.reuse, grant, retained)
            return
        try:
            self._grants.send_nowait(grant)
        except trio.WouldBlock:  # the channel is full of grants that were stopped before they started
            self.apply(self._machine.leases.release(grant.fence, self._clock(), StopReason.NOT_STARTED))

    def _settle(self, settled: Settled) -> None:
        entry = settled.entry
        context: dict[str, Any] = {"task_id": entry.task, "fence": entry.fence}
        if settled.error is not None:
            context |= {"code": settled.error.code, "reason": settled.error.message}
        if not isinstance(entry, (Done, Failed)):
            log.debug("lease_given_back", **context)
            return
        if settled.iou is not None and isinstance(entry, Done):
            self._nursery.start_soon(self._save_iou, entry, settled.iou)
        if self.earnings is not None:
            accepted = settled.verdict is Verdict.TAKEN and settled.status == Status.COMPLETED
            if settled.verdict is not Verdict.UNREADABLE:  # an unreadable result is reported again
                self.earnings.settled(entry.task, accepted=accepted and isinstance(entry, Done))
        if settled.verdict is Verdict.TAKEN:
            if isinstance(entry, Done) and settled.status != Status.COMPLETED:
                self._counters.tasks_done += 1  # the root decides later whose result is used
                log.info("result_compared_first", **context, result=entry.cid)  # a spot check is pending
            elif isinstance(entry, Done) and self.uploads.is_resubmitted(entry.task):
                log.info("result_taken_again", **context, result=entry.cid)
            elif isinstance(entry, Done):
                self._counters.tasks_done += 1
                log.info("task_completed", **context, result=entry.cid, ran_s=round(entry.ran_s, 3))
            else:
                self._counters.tasks_failed += settled.status != Status.PENDING  # unless it was handed over
                log.info("task_failed", **context, why=entry.reason, detail=entry.detail, now=settled.status)
            self.uploads.settled(entry, taken=isinstance(entry, Done))
        elif settled.verdict is Verdict.UNREADABLE and isinstance(entry, Done):
            self._nursery.start_soon(self.uploads.unreadable, entry)
        elif isinstance(entry, Done) and (settled.verdict is Verdict.STALE or self._may_be_found_again(settled)):
            log.info("result_kept", **context)
            self._nursery.start_soon(self._shelve_and_reclaim, entry)
        else:
            _log_refusal(context, settled)
            self.uploads.settled(entry)

    def _may_be_found_again(self, settled: Settled) -> bool:
        """Check whether a restored root lacks a result's task, which a crawl may rediscover under the same ID."""
        is_unknown = settled.error is not None and settled.error.code == RefusalCode.NOT_FOUND
        return is_unknown and self.uploads.is_resubmitted(settled.entry.task)

    async def _shelve_and_reclaim(self, entry: Done) -> None:
        await self.uploads.shelve(entry)
        self._machine.timer.wake_up((entry.task,), self._clock())  # the task may still be unassigned
        self._wake.notify()

    def resubmit_if_restored(self) -> None:
        """Resubmit accepted results if the root has since been restored from a backup."""
        if accepted := self.uploads.reclaim():
            log.info("root_restored", results_said_again=len(accepted))
            self.resubmitted = trio.Event()
            self._nursery.start_soon(self._resubmit, accepted, self.resubmitted)

    async def _resubmit(self, accepted: Sequence[JournalRecord], done: trio.Event) -> None:
        await self.uploads.resubmit(accepted)
        done.set()

    def _shelve(self, shelved: Shelved) -> None:
        log.info("result_kept", task_id=shelved.entry.task, fence=shelved.entry.fence, why="the lease has ended")
        self._nursery.start_soon(self._shelve_and_reclaim, shelved.entry)

    # Callbacks from the upload step

    def hooks(self) -> Hooks:
        return Hooks(
            executed=self._machine.leases.executed,
            uploading=self._uploading,
            report=self._report,
            adopt=self._adopt,
            restore_lease=self._restore_lease,
            defer=self._defer,
            abandon=self._abandon,
            keep_waiting=self._keep_waiting,
            hold=self._machine.throttle.hold,
            resume=self.resume,
            stalled=self._report_outbox_stall,
            succeeded=self._succeeded,
            batch_wait_s=self._batch_wait_s,
            uploaded=self._machine.claims.end_batch,
        )

    def free_slot(self, fence: int) -> None:
        """Request another task for a slot whose failure is not ready to be reported yet."""
        if self._machine.leases.executed(fence) and self._machine.leases.uploading(fence):
            self._machine.timer.wake_up()
            self._wake.notify()

    def _uploading(self, fence: int) -> None:
        """Free a slot. The poll that reports the result refills it, and is sent early if few slots are busy."""
        if self._machine.finished(fence, self._clock()) and self._machine.claims.is_running_low:
            self.uploads.flush()

    def _batch_wait_s(self, ran_s: float) -> float:
        if self._machine.claims.is_running_low:
            return 0.0
        linger_s = min(ran_s * LINGER_SHARE, MAX_LINGER_S)
        if self._machine.leases.working < self._machine.concurrency.processes:
            linger_s = min(linger_s, MAX_IDLE_LINGER_S)
        return max(self._machine.claims.batch_wait_s(self._clock()) - UPLOAD_LEAD_S, linger_s)

    def _report(self, report: Done | Failed) -> bool:
        queued = self._machine.report(report, self._clock())
        self._wake.notify()
        return queued

    def _adopt(self, report: Done | Failed) -> None:
        self._machine.adopt(report, self._clock())
        self._wake.notify()

    def _restore_lease(self, task: TaskId, fence: int) -> None:
        self._machine.leases.restore_lease(task, fence, self._clock())

    def stall(self, reason: str, stall: Stall, *, until: float = math.inf) -> None:
        """Stop requesting tasks, and report the cause to the owner and the root."""
        if self._machine.throttle.stall(reason, stall, until=until):
            report = log.info if stall.is_planned else log.warning
            report("worker_stalled", code=stall.code, reason=stall.message, todo=stall.hint)
            self._wake.notify()

    def resume(self, reason: str) -> None:
        """Lift a hold or a stall."""
        if self._machine.throttle.resume(reason):
            self._wake.notify()

    def _report_outbox_stall(self, reason: str, error: SwarmError) -> None:
        if reason == HOLD_DISK:
            self.stall(reason, _describe_full_disk(str(error)))
        else:
            self.stall(reason, Stall(code="upload_failed", message=to_line(str(error)), hint=to_line(error.hint or "")))

    def _defer(self, deferred: Deferred) -> None:
        """Release a deferred task, and back off so that it is not granted again immediately.

        If the root has paused the task's site, no backoff is needed, and tasks for other sites continue.
        """
        now = self._clock()
        if deferred.site_held:
            log.info("task_deferred", why=deferred.detail, site_held_s=round(deferred.retry_after_s, 3))
            self.apply(self._machine.leases.release(deferred.grant.fence, now))
            return
        if now - self._deferred_at > DEFERRED_RESET_S:
            self._deferred_delays = backoff(DEFERRED_WAIT_S, DEFERRED_WAIT_MAX_S)
        delay_s = next(self._deferred_delays)
        wait_s = deferred.retry_after_s if deferred.disk_full else min(deferred.retry_after_s, delay_s)
        self._deferred_at = now
        if deferred.disk_full:
            self.stall(HOLD_NO_SPACE, _describe_full_disk(deferred.detail), until=now + wait_s)
        else:
            self._machine.throttle.hold(HOLD_DEFERRED, until=now + wait_s)
        log.info("task_deferred", why=deferred.detail, wait_s=round(wait_s, 3))
        self.apply(self._machine.leases.release(deferred.grant.fence, now))

    def release_running(self) -> None:
        """Release every task that has no result yet."""
        for lease in list(self._machine.leases):
            if lease.stage in (Stage.WAITING, Stage.RUNNING):
                self._abandon(lease.fence)

    def _keep_waiting(self, fence: int) -> bool:
        if self._machine.leases.uploading(fence):
            self._machine.timer.wake_up()
            self._wake.notify()
        return not self._machine.leases.is_ending(fence)

    def _abandon(self, fence: int) -> None:
        self.apply(self._machine.leases.release(fence, self._clock()))

    def _succeeded(self, executed: Executed) -> None:
        self._counters.items += sum(outcome.record_count or 0 for outcome in executed.manifest.outcomes)
        urls = [outcome.url for outcome in executed.manifest.outcomes if outcome.reason is None]
        self._counters.pages += len(urls)
        self._counters.recent_urls.extend(filter(None, urls))


def _log_refusal(context: dict[str, Any], settled: Settled) -> None:
    details = (settled.error and settled.error.details) or {}
    is_doubted = settled.error is not None and settled.error.code == RefusalCode.RESULT_DOUBTED
    if is_doubted or details.get("status") == Status.CANCELLED:  # which is routine
        log.info("result_not_needed", **context)
    else:
        log.warning("outcome_refused", **context)
