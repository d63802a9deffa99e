"""The leases that a worker holds, from the grant until the root acknowledges the outcome.

All times are on the worker's clock. A lease is timed from when the poll that obtained it was first *sent*. The root
starts counting later, so a lease always expires on the worker first.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Container, Iterable, Iterator
from typing import Final

import attrs

from swarm.content.calls import name_function
from swarm.model import TaskId
from swarm.protocol.poll import Done, Held, Released, Renewed
from swarm.wire import MAX_SLOTS, TaskBody
from swarm.worker.leasing.effects import Decision, Effect, Entry, Settled, Shelved, Stop, StopReason
from swarm.worker.leasing.reports import ReportQueue, is_push_back

#: The most leases that one poll can list. Uploads occupy no slot, so the number of slots does not bound the leases.
MAX_HELD: Final = 2 * MAX_SLOTS
#: A lease is renewed after this fraction of its duration.
RENEW_AFTER_SHARE: Final = 1 / 3
#: A renewal that the root ignored is retried after this fraction of the lease, to avoid a busy loop.
RENEW_RETRY_SHARE: Final = 1 / 12
#: Renewals become shorter as a lease nears its longest duration. One below this is among the last.
LAST_RENEWAL_S: Final = 3.0
#: A grant that has not started within this time is released, so that another worker can have it.
START_WITHIN_S: Final = 5.0
#: The nominal duration of a recovered lease. It only determines how soon a renewal is retried.
RECOVERED_LEASE_S: Final = 10.0


class Stage(enum.Enum):
    """The progress of a leased task."""

    #: Granted, and waiting for a slot or for permission to send its first request.
    WAITING = enum.auto()
    RUNNING = enum.auto()
    #: A call with a checkpoint has been stopped, and waits to be resumed. Its slot is kept for it.
    SUSPENDED = enum.auto()
    #: The result is being stored.
    STORING = enum.auto()
    #: The result is in the journal and is being uploaded. Occupies no slot.
    UPLOADING = enum.auto()
    #: The report is queued or awaits a response. Occupies no slot.
    REPORTING = enum.auto()


@attrs.define(kw_only=True)
class Lease:
    """A lease held by this worker.

    Args:
        acknowledged_at: the send time of the poll that obtained or last renewed the lease.
        lease_s: the duration, counted from ``acknowledged_at``.
    """

    task: TaskId
    fence: int
    acknowledged_at: float
    lease_s: float
    granted_at: float
    stage: Stage = Stage.WAITING
    #: The executor has used the worker's HTTP client. That client blocks requests once the lease has expired, so the
    #: execution can safely run to completion.
    has_fetched: bool = False
    host: str | None = None
    is_paid: bool = False
    may_render: bool = False
    #: The task calls a ``@swarm.task`` function.
    is_call: bool = False
    #: That function's name.
    function: str = ""
    job: str = ""
    #: The job's share of the cores, if the root has set one.
    job_cores: int | None = None
    #: The site asked for a pause, or the swarm was paused, while the task was waiting. It must send no request.
    is_withdrawn: bool = False
    #: The task has been counted towards the worker's throughput before its report.
    is_counted: bool = False
    #: The call is suspended instead of released (see ``swarm.worker.checkpoints``).
    has_checkpoint: bool = False
    renew_at: float = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.renew_at = self.acknowledged_at + self.lease_s * RENEW_AFTER_SHARE

    @property
    def ends_at(self) -> float:
        """The expiry time, unless the root acknowledges a renewal first."""
        return self.acknowledged_at + self.lease_s

    @property
    def is_working(self) -> bool:
        """True if the task occupies or waits for a slot."""
        return self.stage not in (Stage.UPLOADING, Stage.REPORTING)

    @property
    def survives_expiry(self) -> bool:
        """True if work may continue after the lease expires while the root is unreachable.

        A call keeps computing, and no further requests are sent. The outcome is still reported, and the root decides
        whether to accept it.
        """
        return self.stage in (Stage.SUSPENDED, Stage.STORING, Stage.UPLOADING, Stage.REPORTING) or (
            self.stage is Stage.RUNNING and (self.has_fetched or self.is_call)
        )

    @property
    def start_by(self) -> float:
        """The deadline for a slot to start the task."""
        return self.granted_at + START_WITHIN_S

    def renew(self, *, sent_at: float, lease_s: float) -> None:
        """Apply a renewal that the root has acknowledged."""
        self.acknowledged_at = sent_at
        self.lease_s = lease_s
        self.renew_at = sent_at + lease_s * RENEW_AFTER_SHARE


def _build_expired_lease(task: TaskId, fence: int, stage: Stage, now: float) -> Lease:
    acknowledged_at = now - RECOVERED_LEASE_S
    return Lease(
        task=task, fence=fence, acknowledged_at=acknowledged_at, lease_s=RECOVERED_LEASE_S, granted_at=now, stage=stage
    )


class LeaseTable:
    """The worker's leases, keyed by fence, and their transitions.

    Transitions return False if the lease is no longer held.

    Attributes:
        by_fence: the leases. Only this class changes it.
        working: the number of leases that occupy or wait for a slot.
    """

    def __init__(self) -> None:
        self.by_fence: Final[dict[int, Lease]] = {}
        self.reports: Final = ReportQueue()
        self.working = 0
        #: None if it must be recomputed, which happens about once per poll.
        self._first_renewal_at: float | None = None

    def __iter__(self) -> Iterator[Lease]:
        return iter(self.by_fence.values())

    def __len__(self) -> int:
        return len(self.by_fence)

    @property
    def next_renewal_at(self) -> float:
        if self._first_renewal_at is None:
            self._first_renewal_at = min((lease.renew_at for lease in self), default=math.inf)
        return self._first_renewal_at

    def count_suspended(self) -> int:
        return sum(lease.stage is Stage.SUSPENDED for lease in self)

    def held_s(self, fence: int, now: float) -> float:
        """Return the time since a lease was received, or 0 if it has ended."""
        lease = self.by_fence.get(fence)
        return 0.0 if lease is None else now - lease.granted_at

    def is_ending(self, fence: int) -> bool:
        """Check whether a lease has ended, or is about to reach its longest duration."""
        lease = self.by_fence.get(fence)
        return lease is None or lease.lease_s < LAST_RENEWAL_S

    def has_fetched(self, fence: int) -> bool:
        """Check whether a lease is still held and its execution has used the worker's HTTP client."""
        lease = self.by_fence.get(fence)
        return lease is not None and lease.has_fetched

    def list_tasks(self) -> set[TaskId]:
        return {lease.task for lease in self}

    def add(self, lease: Lease) -> None:
        self._remove(lease.fence)
        self.by_fence[lease.fence] = lease
        self.working += lease.is_working

    def _remove(self, fence: int) -> None:
        self._first_renewal_at = None
        if (lease := self.by_fence.pop(fence, None)) is not None:
            self.working -= lease.is_working

    def _set_stage(self, lease: Lease, stage: Stage) -> None:
        self.working -= lease.is_working
        lease.stage = stage
        self.working += lease.is_working

    # Transitions

    def started(self, fence: int, task: TaskId | None = None) -> bool:
        """Record that a slot is starting a task. ``task`` guards against a fence reused by another ledger."""
        lease = self.by_fence.get(fence)
        if task is not None and lease is not None and lease.task != task:
            return False
        return self._advance(fence, Stage.WAITING, Stage.RUNNING)

    def queued(self, fence: int) -> bool:
        """Record that a task waits to send its first request. It can be released until it is ``started`` again."""
        return self._advance(fence, Stage.RUNNING, Stage.WAITING)

    def executed(self, fence: int) -> bool:
        """Record that the execution has finished and its result is being stored."""
        return self._advance(fence, Stage.RUNNING, Stage.STORING)

    def stored(self, fence: int) -> bool:
        """Skip the execution, because a result from a previous lease is reused."""
        return self._advance(fence, Stage.WAITING, Stage.STORING)

    def uploading(self, fence: int) -> bool:
        """Free the slot of a task whose result is in the journal."""
        return self._advance(fence, Stage.STORING, Stage.UPLOADING)

    def _advance(self, fence: int, source: Stage, target: Stage) -> bool:
        lease = self.by_fence.get(fence)
        if lease is None or lease.stage is not source:
            return False
        self._set_stage(lease, target)
        return True

    def queue_report(self, entry: Entry, now: float) -> bool:
        """Queue an outcome for the next poll, if its lease is still held."""
        lease = self.by_fence.get(entry.fence)
        if lease is None or lease.task != entry.task:
            return False
        self._set_stage(lease, Stage.REPORTING)
        self.reports.add(entry, now)
        if is_push_back(entry):
            self.withdraw_waiting(other for other in self if other.host == lease.host)
        return True

    def withdraw_waiting(self, leases: Iterable[Lease]) -> None:
        for lease in leases:
            lease.is_withdrawn |= lease.stage is Stage.WAITING

    def restore_lease(self, task: TaskId, fence: int, now: float) -> None:
        """Restore the lease of a result that a previous boot did not upload.

        The lease counts as expired until it is renewed. The root does not renew it if it already has the result.
        """
        if len(self.by_fence) < MAX_HELD:
            self.add(_build_expired_lease(task, fence, Stage.UPLOADING, now))

    def restore_call(self, task: TaskBody, fence: int, now: float) -> Lease:
        """Restore the lease of a call with a checkpoint. It is suspended, unless its result is being uploaded."""
        if fence not in self.by_fence:
            self.add(_build_expired_lease(task.id, fence, Stage.SUSPENDED, now))
        lease = self.by_fence[fence]
        lease.has_checkpoint = True
        lease.is_call = True
        lease.function = name_function(task.kind, task.spec)
        lease.is_paid = task.voucher_wei is not None
        lease.job = task.job
        return lease

    def resume(self, lease: Lease, now: float) -> None:
        """Let a slot start a suspended call again."""
        lease.granted_at = now
        self._set_stage(lease, Stage.WAITING)

    def renew_now(self, lease: Lease) -> None:
        lease.renew_at = -math.inf
        self._first_renewal_at = None

    # Release

    def release(self, fence: int, now: float, why: StopReason = StopReason.RELEASED) -> list[Stop]:
        """Release a lease without using up an attempt, or suspend an unfinished call that has a checkpoint."""
        lease = self.by_fence.get(fence)
        if lease is None or lease.stage is Stage.REPORTING:
            return []
        if lease.stage is Stage.UPLOADING:  # its result cannot be delivered
            lease.has_checkpoint = False
        return [self._release(lease, now, why)]

    def release_unfinished(self, now: float) -> list[Effect]:
        """Release the tasks that have no result yet, except for calls, which need no network."""
        return self.release_stages({Stage.WAITING, Stage.RUNNING}, now, keep_calls=True)

    def release_all(self, now: float, *, keep_calls: bool = False) -> list[Effect]:
        """Release every task that is not already suspended or being reported."""
        return self.release_stages(set(Stage) - {Stage.SUSPENDED, Stage.REPORTING}, now, keep_calls=keep_calls)

    def release_stages(self, stages: Container[Stage], now: float, *, keep_calls: bool = False) -> list[Effect]:
        leases = [lease for lease in self if lease.stage in stages and not (keep_calls and lease.is_call)]
        return [self._release(lease, now, StopReason.RELEASED) for lease in leases]

    def _release(self, lease: Lease, now: float, reason: StopReason) -> Stop:
        if lease.has_checkpoint:
            self._set_stage(lease, Stage.SUSPENDED)
            return Stop(task=lease.task, fence=lease.fence, why=StopReason.SUSPENDED)
        self.reports.add(Released(task=lease.task, fence=lease.fence), now)
        return self.stop(lease, reason)

    def stop(self, lease: Lease, reason: StopReason) -> Stop:
        self._remove(lease.fence)
        return Stop(task=lease.task, fence=lease.fence, why=reason)

    # Expiry

    def release_overdue(self, now: float) -> list[Effect]:
        """Release the leases that have expired or were not started in time."""
        effects: list[Effect] = []
        for lease in list(self):
            if lease.survives_expiry:
                continue
            if now >= lease.ends_at:
                # A root that stalled extends its leases, so even an expired one is released explicitly.
                effects.append(self._release(lease, now, StopReason.UNANSWERED))
            elif lease.stage is Stage.WAITING and now >= lease.start_by:
                effects.append(self._release(lease, now, StopReason.NOT_STARTED))
        return effects

    def overdue_in_s(self, now: float) -> float:
        """Return the time until ``release_overdue`` next needs to be called."""
        deadlines = [
            min(lease.start_by, lease.ends_at) if lease.stage is Stage.WAITING else lease.ends_at
            for lease in self
            if not lease.survives_expiry
        ]
        return max(0.0, min(deadlines, default=math.inf) - now)

    def check_before_fetch(self, fence: int, now: float) -> list[Effect]:
        """Check a lease before a request to a site, and stop the execution if it has expired or was withdrawn."""
        lease = self.by_fence.get(fence)
        if lease is None:
            return []
        if now >= lease.ends_at:
            return [self._release(lease, now, StopReason.UNANSWERED)]
        if lease.is_withdrawn:
            return [self._release(lease, now, StopReason.NOT_STARTED)]
        lease.has_fetched = True
        return []

    # Synchronisation with the root

    def list_held(self, now: float, *, exclude: Container[int]) -> Iterator[Held]:
        """List the leases for a poll, requesting the renewals that are due."""
        self._first_renewal_at = None
        for lease in self:
            if lease.fence in exclude:
                continue
            renew = now >= lease.renew_at
            if renew:
                lease.renew_at = now + lease.lease_s * RENEW_RETRY_SHARE
            yield Held(task=lease.task, fence=lease.fence, renew=renew)

    def apply_renewals(self, renewals: Iterable[Renewed], *, sent_at: float) -> None:
        self._first_renewal_at = None
        for renewal in renewals:
            if (lease := self.by_fence.get(renewal.fence)) is not None:
                lease.renew(sent_at=sent_at, lease_s=renewal.lease_s)

    def list_unrenewed(self, held: Iterable[Held], renewals: Iterable[Renewed]) -> set[int]:
        """Return the fences of the suspended calls that a poll failed to renew, because their tasks have ended."""
        leases = (self.by_fence.get(entry.fence) for entry in held if entry.renew)
        suspended = {lease.fence for lease in leases if lease is not None and lease.stage is Stage.SUSPENDED}
        return suspended - {renewal.fence for renewal in renewals}

    def apply_verdicts(self, verdicts: Iterable[Settled]) -> Iterator[Effect]:
        """End the leases of settled reports. An unreadable result keeps its lease for another upload."""
        for settled in verdicts:
            if settled.verdict is not Decision.UNREADABLE:
                self._remove(settled.entry.fence)
            elif (lease := self.by_fence.get(settled.entry.fence)) is not None:
                self._set_stage(lease, Stage.STORING)
            yield settled

    def revoke(self, lease: Lease, reason: StopReason) -> Iterator[Effect]:
        """Drop a lease that the root has ended, and shelve its unreported result."""
        entry = self.reports.discard(lease.task, lease.fence)
        yield self.stop(lease, reason)
        if isinstance(entry, Done):
            yield Shelved(entry=entry)
