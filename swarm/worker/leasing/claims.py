"""The size and timing of a worker's claims.

A worker with fixed slots fills them at once, and prefetches tasks to cover the round trip. A worker without them ramps
up to the ``demand`` that follows from its throughput, and collects reports into batches. If a loaded root asks for
larger polls, a worker waits longer, but polls just before its extra tasks run out.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from swarm.model import TaskId, Via
from swarm.protocol.poll import Grant, PollRequest, PollResponse, Released
from swarm.wire import MAX_SLOTS
from swarm.worker.leasing.concurrency import SAFE_SLOTS, Concurrency
from swarm.worker.leasing.demand import LOOKAHEAD_S, Demand
from swarm.worker.leasing.offers import OfferQueue
from swarm.worker.leasing.sequence import InFlightPoll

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
        prefetch: the number of tasks to hold in addition to fixed slots, which would otherwise idle during a poll.
        has_paid_tasks: True if the worker holds a task that is paid by voucher.
        batch_until: polls are delayed until this time, while more than ``low_water`` tasks are unfinished.
        is_delayed: True if the root has requested the current batch.
    """

    def __init__(self, concurrency: Concurrency, demand: Demand) -> None:
        self.prefetch = 0
        self.has_paid_tasks = False
        self.batch_until = -math.inf
        self.low_water = 0
        self.is_delayed = False
        self._concurrency: Final = concurrency
        self._demand: Final = demand

    def max_working(self, slots: int, now: float) -> int:
        """Return the number of unfinished tasks that the worker may hold."""
        if self._concurrency.slots:
            return min(slots + self.prefetch, MAX_SLOTS)
        limit = slots + self._concurrency.processes + self._demand.count_recent(now)
        return min(limit, self._concurrency.paid_slots) if self.has_paid_tasks else limit

    def ramp_up(self, capacity: int, *, outstanding: int, is_alone: bool) -> int:
        """Return how much of the capacity to request, given the number of leases and reports outstanding."""
        if self._concurrency.slots or is_alone:
            return capacity
        return min(capacity, max(SAFE_SLOTS, outstanding))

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

    def start_batch(
        self, request: PollRequest, granted: int, now: float, *, working: int, live_workers: int, finished: int = 0
    ) -> bool:
        """Decide how long to collect reports before the next poll, and return whether more tasks may be ready.

        The poll is sent once half of the worker's tasks have finished, so that the other half covers its round trip.
        That includes the ``finished`` ones, which ended during the previous poll.
        """
        self.is_delayed = False
        if self._concurrency.slots:
            self.batch_until, self.low_water = -math.inf, 0
            return False
        wait_s = min(MAX_BATCH_WAIT_S, BATCH_WAIT_PER_TASK_S * self._demand.count_recent(now))
        wants_more = 0 < request.want <= granted and request.want < request.free
        if wants_more and live_workers > 1:
            wait_s = max(wait_s, RAMP_WAIT_S)
        self.batch_until, self.low_water = now + wait_s, (working + finished) // 2
        return wants_more

    def delay_batch(self, request: PollRequest, response: PollResponse, now: float, *, working: int) -> None:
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
            self.batch_until, self.low_water = now + min(response.report_after_s, LOOKAHEAD_S), working - size

    def update_prefetch(self, slots: int, poll: InFlightPoll, now: float) -> None:
        """Prefetch as many tasks as the slots finish during one poll, judging by the slowest task just reported.

        The count never exceeds the number of tasks reported, which leaves the remaining work to idle workers.
        """
        ran_s = [report.entry.ran_s for report in poll.reports if not isinstance(report.entry, Released)]
        round_trip_s = now - poll.sent_at
        finished = int(slots * round_trip_s / max(round_trip_s, *ran_s)) if ran_s and round_trip_s > 0 else 0
        self.prefetch = min(finished, len(ran_s))
