"""The worker's side of the poll protocol, as a state machine without I/O.

Events and the current time go in, and poll requests and effects come out, so the simulation runs the production code.
This module decides when to poll, and applies the responses. It builds on:

- ``lease_table``: the life of a lease;
- ``reports``: outcomes and their retries;
- ``offers``: announced tasks;
- ``claims`` and ``demand``: how many tasks to request, in total and per host;
- ``throttle``: reasons to request nothing;
- ``handshake``: the hello and the boot ID;
- ``sequence``: poll numbers and the poll in flight.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from itertools import islice
from typing import Final

import msgspec

from swarm.content.calls import is_call, name_function
from swarm.model import RefusalCode, TaskId
from swarm.protocol.poll import (
    Charge,
    ClaimLimits,
    Done,
    Failed,
    Grant,
    GrantPush,
    PollRequest,
    PollResponse,
    Released,
    SignedVoucher,
    Stats,
)
from swarm.wire import MAX_SLOTS, Announcement, ErrorBody, Hello
from swarm.wire.workers import Stall
from swarm.worker.leasing.claims import ClaimPlanner
from swarm.worker.leasing.concurrency import Concurrency
from swarm.worker.leasing.demand import Demand
from swarm.worker.leasing.effects import Effect, Entry, Start, StopReason, VouchersReceived
from swarm.worker.leasing.handshake import Handshake
from swarm.worker.leasing.lease_table import MAX_HELD, Lease, LeaseTable, Stage
from swarm.worker.leasing.network import NetworkReport
from swarm.worker.leasing.offers import OfferQueue, spread_share
from swarm.worker.leasing.reports import MALFORMED, MAX_RETRY_DELAY_S, RETRY_DELAY_S, Report, is_push_back
from swarm.worker.leasing.sequence import InFlightPoll, PollSequence
from swarm.worker.leasing.throttle import MAX_RETRY_AFTER_S, Throttle

#: The heartbeat: the longest interval between polls.
HEARTBEAT_S: Final = 10.0
#: Roots publish at least every 10 s. Gossip counts as down after three missed messages.
GOSSIP_TIMEOUT_S: Final = 30.0
#: With this many reports queued, surplus grants are left to expire instead of being released.
MAX_QUEUED_REPORTS: Final = 2 * MAX_SLOTS

HOLD_VOUCHERS: Final = "the root granted a task that is paid with a voucher, which this worker declines"
#: The root may grant such tasks until it has the stall, so the worker pauses this long after each.
VOUCHERS_HOLD_S: Final = 10.0


class StateMachine(LeaseTable):
    """A lease table that synchronises itself with the root by polling.

    Args:
        boot: an ID that is unique to this start of the worker.
        hello: the worker's capabilities, sent in the first poll and after each reconnect.
        instance: the ID of the data directory.
        now: the current time in seconds, on a clock that also advances during system suspend.
        want_limit: the most tasks to request per poll other than announced offers, or None for no limit.
        concurrency: the worker's limits. By default, it has the fixed slots of ``hello``.
    """

    def __init__(
        self,
        *,
        boot: str,
        hello: Hello,
        instance: str,
        now: float,
        want_limit: int | None = None,
        concurrency: Concurrency | None = None,
    ) -> None:
        super().__init__()
        self.boot = boot
        self.hello = hello
        self.slots = hello.slots
        self.concurrency: Final = concurrency or Concurrency(requests=MAX_SLOTS, slots=hello.slots)
        #: The number of executions that may run at once.
        self.max_running: Final = self.concurrency.slots or (MAX_HELD if self.concurrency.processes else MAX_SLOTS)
        self.demand: Final = Demand(self.concurrency)
        self.offers = OfferQueue(hello, instance=instance)
        self.network: Final = NetworkReport()
        self.want_limit = want_limit
        #: An additional limit on concurrent tasks, set while the worker suspects its own network.
        self.task_limit: int | None = None
        #: The worker has got a signal that its other processes may have got too, so their failures prove nothing.
        self.is_terminated = False
        #: The functions and sites that the root keeps from this worker.
        self.faults: tuple[Stall, ...] = ()
        self.live_workers = 0
        self.spread_s = 0.0
        self.roots: tuple[str, ...] = ()
        self.answered_at: float | None = None
        #: The amount of the latest accepted voucher, by payer. Never mutated, because in-flight polls share it.
        self.vouchers_seen: dict[str, str] = {}
        self._voucher: SignedVoucher | None = None
        self._instance: Final = instance
        self._claims: Final = ClaimPlanner(self.concurrency, self.demand)
        self._handshake: Final = Handshake(first_boot=boot)
        self._polls: Final = PollSequence(sent_at=now - HEARTBEAT_S)
        self._throttle = Throttle()
        #: The requests to charge to the sites' rate limits with the next poll, by fence.
        self._charges: Counter[int] = Counter()
        self._poll_soon = False
        self._update_at = math.inf
        #: The time to poll for tasks whose announcement may have been missed.
        self._catch_up_at = math.inf
        self._announced_at = -math.inf
        self._stats_at = -math.inf
        self._voucher_stall: Stall | None = None

    @property
    def settled(self) -> bool:
        """True if no leases, reports or polls are outstanding."""
        return not self._leases and not self._reports and self._polls.in_flight is None

    # Events

    def report(self, entry: Entry, now: float) -> bool:
        """Queue an outcome for the next poll, if its lease is still held."""
        if queued := super().report(entry, now):
            self._refill_share(self._leases[entry.fence])
            self._count_finished(self._leases[entry.fence], now)
        if self._claims.is_delayed and is_push_back(entry):  # the root must stop the other workers
            self.end_batch()
        return queued

    def finished(self, fence: int, now: float) -> bool:
        """Free a slot like ``uploading``. If the report is delayed, count the task towards the throughput now."""
        if (is_held := self.uploading(fence)) and self._claims.is_delayed:
            self._count_finished(self._leases[fence], now)
        if is_held:
            self._refill_share(self._leases[fence])
        return is_held

    def _refill_share(self, ended: Lease) -> None:
        """End the batch if a job's core has become idle, because other jobs' prefetched calls cannot use it."""
        if not ended.job_cores or not ended.job_cores < self.concurrency.processes <= self.working:
            return
        own = (lease for lease in reversed(self._leases.values()) if lease.job == ended.job and lease.is_working)
        if len(list(islice(own, ended.job_cores))) < ended.job_cores:
            self.end_batch()

    def _count_finished(self, lease: Lease, now: float) -> None:
        if not lease.is_counted:
            lease.is_counted = True
            self.demand.record_finished(lease.host, now, may_render=lease.may_render, is_call=lease.is_call)

    def charge(self, fence: int) -> None:
        """Count a task's further request against its site's rate limit. It is reported at once, for other workers."""
        self._charges[fence] += 1

    def announced(self, announcement: Announcement, now: float) -> None:
        """Process an announcement, and schedule a poll after a sequence gap or a new epoch.

        Messages get reordered, and many workers see the same gap. The poll is therefore jittered like a claim for an
        offer, so that idle workers do not all poll at once.
        """
        self._announced_at = now
        if self.offers.announced(announcement, now, held=self._held_tasks()):
            share = spread_share(self._instance, f"{announcement.epoch}/{announcement.seq}")
            self._catch_up_at = min(self._catch_up_at, now + announcement.spread_s * share)

    def receives_gossip(self, now: float) -> bool:
        """Check whether an announcement has arrived recently."""
        return now - self._announced_at < GOSSIP_TIMEOUT_S

    def acknowledge_voucher(self, voucher: SignedVoucher) -> None:
        """Acknowledge a verified and stored voucher in the next poll."""
        self.vouchers_seen = {**self.vouchers_seen, voucher.payer: voucher.cumulative_wei}
        self._voucher = voucher

    def wake_up(self, tasks: Sequence[TaskId] = (), now: float = 0.0) -> None:
        """Poll soon for any work, or for ``tasks`` unless they are granted in the meantime."""
        if tasks:
            held = self._held_tasks()
            self.offers.add([task for task in tasks if task not in held], now)
            return
        self._poll_soon = True
        # A rate-limited host has reopened, and its bucket could overflow. The root requests no delay in that case.
        if 2 * self.working < self.slots and not self._claims.is_delayed:
            self._claims.batch_until = -math.inf

    def request_update(self, now: float) -> None:
        """Poll soon, even without a free slot, and ask for work if there is one."""
        self._update_at = now
        self._poll_soon = True

    def reconnected(self) -> None:
        """Resend ``hello`` in the next poll, because the root may have lost it."""
        self._handshake.must_resend = True
        self.network.forget_root()

    def withdraw_kind(self, kind: str) -> None:
        """Stop offering a kind of task, from the next poll on."""
        kinds = {name: version for name, version in self.hello.kinds.items() if name != kind}
        self.hello = msgspec.structs.replace(self.hello, kinds=kinds)

    def withdraw_label(self, label: str) -> None:
        """Stop advertising a label, from the next poll on."""
        labels = tuple(name for name in self.hello.labels if name != label)
        self.hello = msgspec.structs.replace(self.hello, labels=labels)

    def cancel(self, tasks: Iterable[TaskId]) -> list[Effect]:
        """Stop cancelled tasks. Reports that are already queued are still sent."""
        cancelled = set(tasks)
        self.offers.close(cancelled)
        return [
            self._stop(lease, StopReason.CANCELLED)
            for lease in self.leases
            if lease.task in cancelled and lease.stage is not Stage.REPORTING
        ]

    # Throttling

    @property
    def paused(self) -> str | None:
        return self._throttle.paused

    @property
    def draining(self) -> bool:
        return self._throttle.draining

    def throttle_reason(self, now: float) -> str | None:
        """Return the reason why no tasks are being requested, if there is one."""
        return self._throttle.reason(now)

    def pause(self, reason: str | None) -> None:
        """Record that the swarm is paused, or resumed if ``reason`` is None."""
        if self.paused is not None and reason is None:
            self._poll_soon = True
        if reason is not None:
            self._withdraw_waiting(self._leases.values())
        self._throttle.paused = reason

    def hold(self, reason: str, *, until: float = math.inf) -> None:
        """Stop requesting tasks until the given time, or until ``resume`` is called with the same reason."""
        self._throttle.holds[reason] = until

    def stall(self, reason: str, stall: Stall, *, until: float = math.inf, since: float = -math.inf) -> bool:
        """Hold like ``hold``, and from ``since`` on tell the root why. Return False if it has been told already."""
        self.hold(reason, until=until)
        previous, *_ = self._throttle.stalls.get(reason, (None,))
        self._throttle.stalls[reason] = (stall, since, until)
        is_new = stall != previous or (until < math.inf and stall != (self._handshake.sent_hello or self.hello).stall)
        if is_new:
            self._handshake.is_due = True
        return is_new

    def decline_vouchers(self, stall: Stall | None) -> None:
        """Take no tasks that are paid with vouchers, and report this stall to the root. None accepts them again."""
        if stall == self._voucher_stall:
            return
        self._voucher_stall = stall
        self._handshake.is_due = True
        self._poll_soon = True
        self.resume(HOLD_VOUCHERS)

    def find_stall(self, now: float) -> Stall | None:
        """Return the stall that is reported to the root, if any."""
        return self._throttle.find_stall(now) or self._voucher_stall

    def resume(self, reason: str) -> bool:
        """Lift a hold, and poll soon if it was the last one. Return False if there was no such hold."""
        if self._throttle.holds.pop(reason, None) is None:
            return False
        if self._throttle.stalls.pop(reason, None) is not None:
            self._handshake.is_due = True
        self._poll_soon = True
        return True

    def drain(self, now: float) -> list[Effect]:
        """Stop requesting tasks, and release those that have not started."""
        self._throttle.draining = self._poll_soon = True
        return self._release_stages({Stage.WAITING}, now)

    # Capacity

    @property
    def free(self) -> int:
        """The number of free slots."""
        return max(0, self.slots - self.working)

    def _capacity(self, now: float, *, requested_at: float = math.inf, reported: int = 0) -> int:
        """Return the number of grants that the worker can accept. Its throughput counts as of their request.

        ``reported`` leases end before the grants arrive, because the same poll reports them.
        """
        if self._throttle.local_reason(now) is not None:
            return 0
        limit = self._claims.max_working(self.slots, min(now, requested_at))
        limit = limit if self.task_limit is None else min(limit, self.task_limit)
        return max(0, min(limit - self._working, MAX_HELD - len(self._leases) + reported, MAX_SLOTS))

    def _advertised_capacity(self, now: float, reported: int = 0) -> int:
        """Return the capacity to send to the root. Reports that are being retried reduce it, as backpressure."""
        return max(0, self._capacity(now, reported=reported) - self._reports.retrying)

    def _tasks_to_request(self, now: float, reported: int = 0) -> int:
        if self.throttle_reason(now) is not None or not (capacity := self._advertised_capacity(now, reported)):
            return 0
        outstanding = len(self._leases) + len(self._reports)
        return self._claims.ramp_up(capacity, outstanding=outstanding, is_alone=self._is_alone)

    @property
    def _is_alone(self) -> bool:
        """True if there is no other worker. An idle worker polls too rarely to know."""
        return self.live_workers == 1 and bool(self._leases)

    @property
    def is_running_low(self) -> bool:
        """True if too few tasks are left to wait for a larger batch."""
        return self.working <= self._claims.low_water or self.draining

    def batch_wait_s(self, now: float) -> float:
        """Return the remaining time for which polls are delayed to collect reports."""
        until = self._claims.batch_until
        if self._claims.is_delayed:
            until = min(until, self._next_renewal_at)
        return 0.0 if self.is_running_low else max(0.0, until - now)

    def end_batch(self) -> None:
        """Stop delaying the next poll."""
        self._claims.batch_until = -math.inf

    def overdue(self, now: float) -> list[Effect]:
        """Release overdue leases, and request no replacements for those that waited too long to start."""
        for lease in self._leases.values():
            if lease.stage is Stage.WAITING and now >= lease.start_by:
                self._claims.prefetch = 0
                self.demand.congested.add(lease.host)
        return super().overdue(now)

    # Requests

    def next_poll(self, now: float, *, stats: Callable[[], Stats] | None = None) -> PollRequest | None:
        """Return the poll request to send now, or None if none is due.

        The same request is returned until the root has responded. The caller must send one request at a time.
        """
        if self.wait_s(now) > 0:
            return None
        if self._polls.in_flight is not None:
            return self._polls.in_flight.request
        reports = self._reports.next_batch(now)
        self.demand.calls_outdated_at = math.inf  # unless this poll sends a limit
        request = self._build_request(reports, now, stats)
        self._polls.record_sent(request, reports, now)
        self._handshake.record_sent(request)
        self._throttle.remove_expired(now)
        self._charges.clear()
        self._update_at = math.inf
        self._poll_soon, self._catch_up_at = False, math.inf
        if request.stats is not None:
            self._stats_at = now
        return request

    def _build_request(self, reports: Sequence[Report], now: float, stats: Callable[[], Stats] | None) -> PollRequest:
        hello = None
        if not any(report.alone for report in reports):
            hello = self._handshake.build_hello(self.hello, self.find_stall(now))
        reported = {report.entry.fence for report in reports}
        ending = len(reported & self._leases.keys())
        wanted, free = self._tasks_to_request(now, ending), self._advertised_capacity(now, ending)
        offers, want = self._claims.split_claim(self.offers, now, wanted=wanted, free=free, want_limit=self.want_limit)
        are_stats_due = self.draining or now - self._stats_at >= HEARTBEAT_S
        return PollRequest(
            boot=self.boot,
            n=self._polls.number + 1,
            free=free,
            want=want,
            offers=offers,
            held=tuple(self._held_entries(now, exclude=reported)),
            done=tuple(report.entry for report in reports if isinstance(report.entry, Done)),
            failed=tuple(report.entry for report in reports if isinstance(report.entry, Failed)),
            released=tuple(report.entry for report in reports if isinstance(report.entry, Released)),
            gossip=self.receives_gossip(now),
            hello=hello,
            vouchers_seen=self.vouchers_seen,
            voucher=None if hello is None else self._voucher,
            stats=stats() if stats is not None and are_stats_due else None,
            limits=self._build_limits(reported, now),
            charges=tuple(
                Charge(self._leases[fence].task, fence, requests)
                for fence, requests in self._charges.items()
                if fence in self._leases
            ),
            peers=self.network.get_new_peers(),
            transports=self.network.get_new_transports(),
            arrivals=self.network.get_new_arrivals() if are_stats_due else None,
            round_trip_s=self.network.get_round_trip_s(),
        )

    def _build_limits(self, reported: Container[int], now: float) -> ClaimLimits:
        held = [lease for lease in self._leases.values() if lease.fence not in reported]
        limits = self.demand.build_limits(held, now, is_alone=self._is_alone, limits_browser=True)
        if self.concurrency.processes:
            finished = Counter(lease.job for lease in held if lease.job_cores and not lease.is_working)
            slots = self.demand.compute_call_slots(held, now)
            return msgspec.structs.replace(limits, call_slots=slots, finished_calls=dict(finished))
        return limits

    def wait_s(self, now: float) -> float:
        """Return the time until the next poll is due, assuming no further events."""
        if self._polls.in_flight is not None:
            return max(0.0, self._polls.resend_at - now)
        if self._handshake.is_due or self._charges:
            return 0.0
        if batch_wait_s := self.batch_wait_s(now):
            return batch_wait_s
        due_times = [
            self._polls.sent_at + HEARTBEAT_S,
            self._reports.next_due_at,
            self._next_renewal_at,
            self._update_at,
        ]
        due_times.append(self.demand.calls_outdated_at)  # the root pushes calls up to the last limit
        throttled_until = self._throttle.expires_at
        if self._tasks_to_request(now):
            due_times.append(self._catch_up_at)
            if (offer_due_in_s := self.offers.due_in_s(now)) is not None:
                due_times.append(now + offer_due_in_s)
            if self._poll_soon or throttled_until is not None:  # a throttle has expired since the last poll
                return 0.0
        elif self.draining:
            if self._poll_soon:
                return 0.0
        elif self.paused is None and self.free and throttled_until is not None and throttled_until > now:
            due_times.append(throttled_until)
        return max(0.0, min(due_times) - now)

    # Responses

    def schedule_resend(self, now: float, *, wait_s: float = 0.0) -> None:
        """Schedule the in-flight poll to be resent after ``wait_s``."""
        self._polls.resend_at = now + wait_s

    def handle_rejection(self, error: ErrorBody, now: float) -> list[Effect]:
        """Handle the rejection of a whole poll.

        A malformed poll is split up, so that one bad report cannot block the others. A poll with a stale number is
        rebuilt with a higher one. Any other poll is resent after a delay.
        """
        poll = self._polls.in_flight
        if poll is None:
            return []
        if error.code == RefusalCode.STALE_TURN and self._polls.resync(error):
            self._abandon(poll)
            self._poll_soon = True
            return []
        if error.code not in MALFORMED:
            wait_s = error.retry_after_s if error.retry_after_s is not None else RETRY_DELAY_S
            self.schedule_resend(now, wait_s=min(wait_s, MAX_RETRY_AFTER_S))
            return []
        self._abandon(poll)
        if not poll.reports:
            self.hold("malformed", until=now + MAX_RETRY_DELAY_S)
        return list(self._apply_verdicts(self._reports.isolate(poll.reports, error)))

    def _abandon(self, poll: InFlightPoll) -> None:
        self._polls.in_flight = None
        self._handshake.must_resend |= poll.request.hello is not None

    def handle_response(self, response: PollResponse, now: float) -> list[Effect]:
        """Process a poll response, and return the effects to apply in order.

        A response that does not match the in-flight poll is ignored.
        """
        poll = self._polls.in_flight
        if poll is None or response.n != poll.request.n:
            return []
        self._polls.in_flight = None
        self.answered_at = now
        self.live_workers, self.spread_s, self.roots = response.live_workers, response.spread_s, response.roots
        self.network.record_delivery(poll.request)
        self.pause(response.paused)
        if self._polls.resend_at < poll.sent_at:  # a resent poll does not measure the round-trip time
            self._claims.update_prefetch(self.slots, poll, now)
            self.network.record_round_trip(now - poll.sent_at)
        self._poll_soon |= self.network.is_round_trip_news(poll.request)
        effects = list(self._apply_verdicts(self._reports.apply_outcomes(poll.reports, response.outcomes, now)))
        self._apply_renewals(response.renewed, sent_at=poll.sent_at)
        for fence in response.lost:
            if fence in self._leases:
                effects += self._revoke(self._leases[fence], StopReason.LOST)
        effects += self.cancel(response.cancelled)
        gossiped = self.offers.list_gossiped(poll.request, response.grants)
        effects += self._accept_grants(response.grants, poll.sent_at, now, gossiped)
        if self._claims.are_offers_stale(poll.request, response.grants):
            self.offers.discard_until(poll.sent_at)
        self._poll_soon |= self._claims.start_batch(
            poll.request,
            len(response.grants),
            now,
            working=self.working,
            live_workers=self.live_workers,
            finished=len(self._leases) - self.working,
        )
        self._claims.delay_batch(poll.request, response, now, working=self.working)
        if self._claims.is_delayed and self._reports.has_push_back:
            self.end_batch()
        if response.vouchers:
            effects.append(VouchersReceived(vouchers=response.vouchers))
        if response.retry_after_s is not None:
            self._throttle.retry_at = now + min(response.retry_after_s, MAX_RETRY_AFTER_S)
        if response.outdated and (boot := self._handshake.change_boot_id(now)):
            self.boot, self._poll_soon = boot, True
            self.network.forget_root()
        return effects

    def assigned(self, push: GrantPush, now: float) -> list[Effect]:
        """Accept grants that the root has pushed.

        Grants for a previous boot are ignored, because the root revokes them at this boot's first poll. Grants that
        refer to an unknown poll cannot be timed, and are released.
        """
        if push.boot != self.boot:
            return []
        return self._accept_grants(push.grants, self._polls.get_send_time(push.n) + push.after_s, now)

    def _may_start(self, grant: Grant, lease: Lease, now: float, *, capacity: int) -> bool:
        if self._voucher_stall is not None and grant.task.voucher_wei is not None:
            self.hold(HOLD_VOUCHERS, until=now + VOUCHERS_HOLD_S)
            return False
        return bool(capacity) and now < lease.ends_at

    def _accept_grants(
        self, grants: Iterable[Grant], since: float, now: float, gossiped: Container[TaskId] = ()
    ) -> list[Effect]:
        effects: list[Effect] = []
        held, capacity = self._held_tasks(), self._capacity(now, requested_at=since)
        for grant in grants:
            task = grant.task.id
            if grant.fence in self._leases or (task, grant.fence) in self._reports:
                continue  # a duplicate, resent because a response was late
            if task in held:
                for previous in [lease for lease in self._leases.values() if lease.task == task]:
                    effects += self._revoke(previous, StopReason.SUPERSEDED)
                capacity = self._capacity(now, requested_at=since)
            self.offers.close((task,))
            lease = Lease(task=task, fence=grant.fence, acknowledged_at=since, lease_s=grant.lease_s, granted_at=now)
            if self._may_start(grant, lease, now, capacity=capacity):
                lease.host = None if grant.host is None else grant.host.name
                lease.function = name_function(grant.task.kind, grant.task.spec)
                lease.is_paid = grant.task.voucher_wei is not None
                lease.may_render = "render" in grant.task.spec
                lease.is_call = is_call(grant.task.kind, has_urls=bool(grant.task.urls))
                lease.job, lease.job_cores = grant.task.job, grant.task.job_cores
                self._add(lease)
                held.add(task)
                capacity -= 1
                self.network.count_task(by_gossip=task in gossiped)
                effects.append(Start(grant=grant))
            elif len(self._reports) < MAX_QUEUED_REPORTS:
                self._reports.add(Released(task=task, fence=grant.fence), now)
        self._claims.has_paid_tasks = any(lease.is_paid for lease in self._leases.values())
        return effects
