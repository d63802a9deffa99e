"""The size and timing of a worker's claims.

A worker with fixed slots fills them at once, and prefetches tasks to cover the round trip. A worker without them ramps
up to the ``demand`` that follows from its throughput, and collects reports into batches. If a loaded root asks for
larger polls, a worker waits longer, but polls just before its extra tasks run out.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Container, Sequence
from itertools import islice
from typing import Final

import msgspec

from swarm.model import TaskId, Via
from swarm.protocol.poll import ClaimLimits, Grant, PollRequest, PollResponse, Released
from swarm.wire import MAX_SLOTS
from swarm.worker.leasing.concurrency import SAFE_SLOTS, Concurrency
from swarm.worker.leasing.demand import LOOKAHEAD_S, Demand
from swarm.worker.leasing.lease_table import MAX_HELD, Lease, LeaseTable
from swarm.worker.leasing.offers import OfferQueue
from swarm.worker.leasing.sequence import InFlightPoll
from swarm.worker.leasing.throttle import Throttle

#: A poll costs as much as several pages, so a worker with enough tasks waits between polls: this long per task that
#: it finished in the last second, up to a maximum that is well within ``demand.LOOKAHEAD_S``.
BATCH_WAIT_PER_TASK_S: Final = 0.004
MAX_BATCH_WAIT_S: Final = 0.3
#: So that other workers get their share of a small job, a worker without fixed slots only doubles its tasks per poll,
#: and then waits this long.
RAMP_WAIT_S: Final = 0.05
#: A delayed poll is sent once this share of the extra tasks has started. The rest cover the upload and the poll.
REFILL_SHARE: Final = 0.75
#: A poll with more results saves the root little more.
FULL_BATCH: Final = 32


class ClaimPlanner:
    """The rules for how many tasks to request, and for how long to wait between polls.

    Attributes:
        task_limit: an additional limit on concurrent tasks, set while the worker suspects its own network.
        prefetch: the number of tasks to hold in addition to fixed slots, which would otherwise idle during a poll.
        has_paid_tasks: True if the worker holds a task that is paid by voucher.
        batch_until: polls are delayed until this time, while more than ``low_water`` tasks are unfinished.
        is_delayed: True if the root has requested the current batch.
    """

    def __init__(
        self, concurrency: Concurrency, demand: Demand, leases: LeaseTable, throttle: Throttle, *, slots: int
    ) -> None:
        self.slots: Final = slots
        self.task_limit: int | None = None
        self.live_workers = 0
        self.prefetch = 0
        self.has_paid_tasks = False
        self.batch_until = -math.inf
        self.low_water = 0
        self.is_delayed = False
        self._concurrency: Final = concurrency
        self._demand: Final = demand
        self._leases: Final = leases
        self._throttle: Final = throttle

    def _max_working(self, now: float) -> int:
        """Return the number of unfinished tasks that the worker may hold."""
        if self._concurrency.slots:
            return min(self.slots + self.prefetch, MAX_SLOTS)
        limit = self.slots + self._concurrency.processes + self._demand.count_recent(now)
        return min(limit, self._concurrency.paid_slots) if self.has_paid_tasks else limit

    @property
    def free(self) -> int:
        """The number of free slots."""
        return max(0, self.slots - self._leases.working)

    def count_capacity(self, now: float, *, requested_at: float = math.inf, reported: int = 0) -> int:
        """Return the number of grants that the worker can accept. Its throughput counts as of their request.

        ``reported`` leases end before the grants arrive, because the same poll reports them.
        """
        if self._throttle.local_reason(now) is not None:
            return 0
        limit = self._max_working(min(now, requested_at))
        limit = limit if self.task_limit is None else min(limit, self.task_limit)
        return max(0, min(limit - self._leases.working, MAX_HELD - len(self._leases) + reported, MAX_SLOTS))

    def count_advertised(self, now: float, reported: int = 0) -> int:
        """Return the capacity to send to the root. Reports that are being retried reduce it, as backpressure."""
        return max(0, self.count_capacity(now, reported=reported) - self._leases.reports.retrying)

    def count_wanted(self, now: float, reported: int = 0) -> int:
        """Return the number of tasks to request."""
        if self._throttle.reason(now) is not None or not (capacity := self.count_advertised(now, reported)):
            return 0
        if self._concurrency.slots or self._is_alone:
            return capacity
        return min(capacity, max(SAFE_SLOTS, len(self._leases) + len(self._leases.reports)))  # ramp up

    @property
    def _is_alone(self) -> bool:
        """True if there is no other worker. An idle worker polls too rarely to know."""
        return self.live_workers == 1 and bool(self._leases)

    @property
    def is_running_low(self) -> bool:
        """True if too few tasks are left to wait for a larger batch."""
        return self._leases.working <= self.low_water or self._throttle.draining

    def batch_wait_s(self, now: float) -> float:
        """Return the remaining time for which polls are delayed to collect reports."""
        until = self.batch_until
        if self.is_delayed:
            until = min(until, self._leases.next_renewal_at)
        return 0.0 if self.is_running_low else max(0.0, until - now)

    def end_batch(self) -> None:
        """Stop delaying the next poll."""
        self.batch_until = -math.inf

    def refill_share(self, ended: Lease) -> None:
        """End the batch if a job's core has become idle, because other jobs' prefetched calls cannot use it."""
        if not ended.job_cores or not ended.job_cores < self._concurrency.processes <= self._leases.working:
            return
        own = (
            lease for lease in reversed(self._leases.by_fence.values()) if lease.job == ended.job and lease.is_working
        )
        if len(list(islice(own, ended.job_cores))) < ended.job_cores:
            self.end_batch()

    def record_finished(self, lease: Lease, now: float) -> None:
        if not lease.is_counted:
            lease.is_counted = True
            self._demand.record_finished(lease.host, now, may_render=lease.may_render, is_call=lease.is_call)

    def build_limits(self, reported: Container[int], now: float) -> ClaimLimits:
        held = [lease for lease in self._leases if lease.fence not in reported]
        limits = self._demand.build_limits(held, now, is_alone=self._is_alone, limits_browser=True)
        if self._concurrency.processes:
            finished = Counter(lease.job for lease in held if lease.job_cores and not lease.is_working)
            slots = self._demand.compute_call_slots(held, now)
            return msgspec.structs.replace(limits, call_slots=slots, finished_calls=dict(finished))
        return limits

    def split_claim(
        self, queue: OfferQueue, now: float, *, wanted: int, free: int, want_limit: int | None
    ) -> tuple[tuple[TaskId, ...], int]:
        """Divide a claim into offers, which are taken from the queue, and a number of other tasks."""
        want = wanted if want_limit is None else min(wanted, want_limit)
        # Offers cost the root a lookup each, and most of a large batch would exceed the per-host limits.
        max_offers = min(wanted, SAFE_SLOTS) if want and not self._concurrency.slots else wanted
        offers = queue.take(now, limit=max_offers)
        if want and wanted < free:  # the root grants offers in addition to ``want``
            want = max(1, want - len(offers))
        return offers, want

    def are_offers_stale(self, request: PollRequest, grants: Sequence[Grant]) -> bool:
        """Return whether a response shows that claiming the remaining offers would gain nothing."""
        if self._concurrency.slots or not request.want:
            return len(grants) < min(request.free, len(request.offers) + request.want)
        # A root that was just restored grants nothing but offers.
        return not grants or any(grant.via != Via.OFFER for grant in grants)

    def start_batch(self, request: PollRequest, granted: int, now: float) -> bool:
        """Decide how long to collect reports before the next poll, and return whether more tasks may be ready.

        The poll is sent once half of the worker's tasks have finished, so that the other half covers its round trip.
        That includes those that ended during the previous poll.
        """
        self.is_delayed = False
        if self._concurrency.slots:
            self.batch_until, self.low_water = -math.inf, 0
            return False
        wait_s = min(MAX_BATCH_WAIT_S, BATCH_WAIT_PER_TASK_S * self._demand.count_recent(now))
        wants_more = 0 < request.want <= granted and request.want < request.free
        if wants_more and self.live_workers > 1:
            wait_s = max(wait_s, RAMP_WAIT_S)
        self.batch_until, self.low_water = now + wait_s, len(self._leases) // 2
        return wants_more

    def delay_batch(self, request: PollRequest, response: PollResponse, now: float) -> None:
        """Extend a new batch as the root requests, but not so far that the worker would run out of tasks."""
        recent, granted = self._demand.count_recent(now), len(response.grants)
        is_ramping_up = 0 < request.want <= granted < request.free
        if not response.report_after_s or is_ramping_up or recent * max(0.0, self.batch_until - now) >= FULL_BATCH:
            return
        size = FULL_BATCH
        if response.at_limit or granted >= request.free:  # otherwise the root has no more tasks yet
            size = 0 if self._concurrency.slots else min(size, math.ceil(REFILL_SHARE * recent))
        if size > 0:
            self.is_delayed = True
            self.batch_until = now + min(response.report_after_s, LOOKAHEAD_S)
            self.low_water = self._leases.working - size

    def update_prefetch(self, poll: InFlightPoll, now: float) -> None:
        """Prefetch as many tasks as the slots finish during one poll, judging by the slowest task just reported.

        The count never exceeds the number of tasks reported, which leaves the remaining work to idle workers.
        """
        ran_s = [report.entry.ran_s for report in poll.reports if not isinstance(report.entry, Released)]
        round_trip_s = now - poll.sent_at
        finished = int(self.slots * round_trip_s / max(round_trip_s, *ran_s)) if ran_s and round_trip_s > 0 else 0
        self.prefetch = min(finished, len(ran_s))
