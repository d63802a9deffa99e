"""The timing of a worker's polls."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import attrs

from swarm.model import TaskId
from swarm.wire import Announcement
from swarm.worker.leasing.claims import ClaimPlanner
from swarm.worker.leasing.demand import Demand
from swarm.worker.leasing.lease_table import LeaseTable, Stage
from swarm.worker.leasing.offers import OfferQueue, spread_share
from swarm.worker.leasing.sequence import PollSequence
from swarm.worker.leasing.throttle import Throttle

#: The heartbeat: the longest interval between polls.
HEARTBEAT_S: Final = 10.0
#: Only a poll brings a voucher. A worker that waits for one polls after this share of its wait, or this long at least.
VOUCHER_POLL_FRACTION: Final = 0.05
MIN_VOUCHER_POLL_S: Final = 1.0
#: Roots publish at least every 10 s. Gossip counts as down after three missed messages.
GOSSIP_TIMEOUT_S: Final = 30.0


@attrs.define
class PollTimer:
    """The events that call for a poll, and the time until the next one is due."""

    _polls: PollSequence
    _leases: LeaseTable
    _claims: ClaimPlanner
    _demand: Demand
    _offers: OfferQueue
    _throttle: Throttle
    _instance: str
    _update_at: float = math.inf
    #: The time to poll for tasks whose announcement may have been missed.
    _catch_up_at: float = math.inf
    _announced_at: float = -math.inf

    def announced(self, announcement: Announcement, now: float) -> None:
        """Process an announcement, and schedule a poll after a sequence gap or a new epoch.

        Messages get reordered, and many workers see the same gap. The poll is therefore jittered like a claim for an
        offer, so that idle workers do not all poll at once.
        """
        self._announced_at = now
        if self._offers.announced(announcement, now, held=self._leases.list_tasks()):
            share = spread_share(self._instance, f"{announcement.epoch}/{announcement.seq}")
            self._catch_up_at = min(self._catch_up_at, now + announcement.spread_s * share)

    def receives_gossip(self, now: float) -> bool:
        """Check whether an announcement has arrived recently."""
        return now - self._announced_at < GOSSIP_TIMEOUT_S

    def wake_up(self, tasks: Sequence[TaskId] = (), now: float = 0.0) -> None:
        """Poll soon for any work, or for ``tasks`` unless they are granted in the meantime."""
        if tasks:  # the notice for a reported task that is ready again can overtake the response to its report
            held = {lease.task for lease in self._leases if lease.stage is not Stage.REPORTING}
            self._offers.add([task for task in tasks if task not in held], now)
            return
        self._polls.is_wanted = True
        # A rate-limited host has reopened, and its bucket could overflow. The root requests no delay in that case.
        if 2 * self._leases.working < self._claims.slots and not self._claims.is_delayed:
            self._claims.end_batch()

    def request_update(self, now: float) -> None:
        """Poll soon, even without a free slot, and ask for work if there is one."""
        self.poll_at(now)
        self._polls.is_wanted = True

    def poll_at(self, moment: float) -> None:
        self._update_at = moment

    def wait_s(self, now: float) -> float:
        """Return the time until the next poll is due, assuming no further events."""
        if self._polls.in_flight is not None:
            return max(0.0, self._polls.resend_at - now)
        if self._polls.is_urgent:
            return 0.0
        if batch_wait_s := self._claims.batch_wait_s(now):
            return batch_wait_s
        due_times = [
            self._polls.sent_at + self._choose_interval_s(),
            self._leases.reports.next_due_at,
            self._leases.next_renewal_at,
            self._update_at,
            self._demand.calls_outdated_at,  # the root pushes calls up to the last limit
        ]
        throttled_until = self._throttle.expires_at
        if self._claims.count_wanted(now):
            due_times.append(self._catch_up_at)
            if (offer_due_in_s := self._offers.due_in_s(now)) is not None:
                due_times.append(now + offer_due_in_s)
            if self._polls.is_wanted or throttled_until is not None:  # a throttle has expired since the last poll
                return 0.0
        elif self._throttle.draining:
            if self._polls.is_wanted:
                return 0.0
        elif (
            self._throttle.paused is None
            and self._claims.free
            and throttled_until is not None
            and throttled_until > now
        ):
            due_times.append(throttled_until)
        return max(0.0, min(due_times) - now)

    def _choose_interval_s(self) -> float:
        if self._throttle.unpaid_since is None:
            return HEARTBEAT_S
        waited_s = self._polls.sent_at - self._throttle.unpaid_since
        return min(HEARTBEAT_S, max(MIN_VOUCHER_POLL_S, VOUCHER_POLL_FRACTION * waited_s))

    def record_sent(self) -> None:
        self._update_at = self._catch_up_at = math.inf
