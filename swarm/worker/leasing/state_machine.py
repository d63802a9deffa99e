"""The worker's side of the poll protocol, as a state machine without I/O.

Events and the current time go in, and poll requests and effects come out, so the simulation runs the production code.
This module builds the polls and applies the responses. An event that concerns one part goes directly to that part.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from typing import Final

from cachetools import FIFOCache

from swarm.content.calls import is_call, name_function
from swarm.model import RefusalCode, TaskId
from swarm.protocol.poll import (
    Charge,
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
from swarm.wire import MAX_SLOTS, ErrorBody, Hello
from swarm.wire.workers import Stall
from swarm.worker.leasing.claims import ClaimPlanner
from swarm.worker.leasing.concurrency import Concurrency
from swarm.worker.leasing.demand import Demand
from swarm.worker.leasing.effects import Effect, Entry, Start, StopReason, VouchersReceived
from swarm.worker.leasing.handshake import Handshake
from swarm.worker.leasing.lease_table import MAX_HELD, Lease, LeaseTable, Stage
from swarm.worker.leasing.network import NetworkReport
from swarm.worker.leasing.offers import OfferQueue
from swarm.worker.leasing.reports import (
    MALFORMED,
    MAX_RETRY_AFTER_S,
    MAX_RETRY_DELAY_S,
    RETRY_DELAY_S,
    Report,
    is_push_back,
)
from swarm.worker.leasing.sequence import InFlightPoll, PollSequence
from swarm.worker.leasing.throttle import HOLD_VOUCHERS, VOUCHERS_HOLD_S, Throttle
from swarm.worker.leasing.timer import HEARTBEAT_S, PollTimer

#: With this many reports queued, surplus grants are left to expire instead of being released.
MAX_QUEUED_REPORTS: Final = 2 * MAX_SLOTS
#: A worker that takes no new tasks claims the tasks of its held results this often.
RECLAIM_INTERVAL_S: Final = 0.5


class StateMachine:
    """The leases, and the parts that synchronise them with the root by polling.

    Args:
        boot: an ID that is unique to this start of the worker.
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
        self.concurrency: Final = concurrency or Concurrency(requests=MAX_SLOTS, slots=hello.slots)
        #: The number of executions that may run at once.
        self.max_running: Final = self.concurrency.slots or (MAX_HELD if self.concurrency.processes else MAX_SLOTS)
        self.leases: Final = LeaseTable()
        self.handshake: Final = Handshake(boot, hello)
        self.polls: Final = PollSequence(sent_at=now - HEARTBEAT_S)
        self.throttle: Final = Throttle(self.handshake, self.polls)
        self.demand: Final = Demand(self.concurrency)
        self.claims: Final = ClaimPlanner(self.concurrency, self.demand, self.leases, self.throttle, slots=hello.slots)
        self.offers: Final = OfferQueue(hello, instance=instance)
        self.timer: Final = PollTimer(
            self.polls, self.leases, self.claims, self.demand, self.offers, self.throttle, instance
        )
        self.network: Final = NetworkReport()
        #: The worker has got a signal that its other processes may have got too, so their failures prove nothing.
        self.is_terminated = False
        #: The functions and sites that the root keeps from this worker.
        self.faults: tuple[Stall, ...] = ()
        self.roots: tuple[str, ...] = ()
        self.answered_at: float | None = None
        #: The amount of the latest accepted voucher, by payer. Never mutated, because in-flight polls share it.
        self._vouchers_seen: dict[str, str] = {}
        self._voucher: SignedVoucher | None = None
        self._want_limit: Final = want_limit
        #: The requests to charge to the sites' rate limits with the next poll, by fence.
        self._charges: Counter[int] = Counter()
        self._stats_at = -math.inf
        #: The tasks whose results the root is comparing, with the time by which it will grant them again.
        self.held_results: Final[FIFOCache[TaskId, float]] = FIFOCache(MAX_HELD)

    @property
    def settled(self) -> bool:
        """True if no leases, reports or polls are outstanding, apart from suspended calls."""
        if self.leases.reports or self.polls.in_flight is not None:
            return False
        return all(lease.stage is Stage.SUSPENDED for lease in self.leases)

    def list_held_results(self, now: float) -> tuple[TaskId, ...]:
        """Return the tasks whose results earn nothing unless the worker stays until it is granted them again."""
        return tuple(task for task, due_at in self.held_results.items() if now < due_at)

    # Events

    def report(self, entry: Entry, now: float) -> bool:
        """Queue an outcome for the next poll, if its lease is still held."""
        if queued := self.leases.queue_report(entry, now):
            self.claims.refill_share(self.leases.by_fence[entry.fence])
            self.claims.record_finished(self.leases.by_fence[entry.fence], now)
        if self.claims.is_delayed and is_push_back(entry):  # the root must stop the other workers
            self.claims.end_batch()
        return queued

    def adopt(self, entry: Done | Failed, now: float) -> None:
        """Queue an outcome from a previous boot under its old fence, with or without a lease."""
        if not self.report(entry, now):
            self.leases.reports.add(entry, now)

    def finished(self, fence: int, now: float) -> bool:
        """Free the slot of a result in the journal. If its report is delayed, count it towards the throughput now."""
        if (is_held := self.leases.uploading(fence)) and self.claims.is_delayed:
            self.claims.record_finished(self.leases.by_fence[fence], now)
        if is_held:
            self.claims.refill_share(self.leases.by_fence[fence])
        return is_held

    def charge(self, fence: int) -> None:
        """Count a task's further request against its site's rate limit. It is reported at once, for other workers."""
        self._charges[fence] += 1
        self.polls.is_urgent = True

    def acknowledge_voucher(self, voucher: SignedVoucher) -> None:
        """Acknowledge a verified and stored voucher in the next poll."""
        self._vouchers_seen = {**self._vouchers_seen, voucher.payer: voucher.cumulative_wei}
        self._voucher = voucher

    def reconnected(self) -> None:
        """Resend ``hello`` in the next poll, because the root may have lost it."""
        self.handshake.must_resend = True
        self.network.forget_root()

    def cancel(self, tasks: Iterable[TaskId]) -> list[Effect]:
        """Stop cancelled tasks. Reports that are already queued are still sent."""
        cancelled = set(tasks)
        self.offers.close(cancelled)
        for task in cancelled:
            self.held_results.pop(task, None)
        return [
            self.leases.stop(lease, StopReason.CANCELLED)
            for lease in list(self.leases)
            if lease.task in cancelled and lease.stage is not Stage.REPORTING
        ]

    def pause(self, reason: str | None) -> None:
        """Record that the swarm is paused, or resumed if ``reason`` is None."""
        if self.throttle.paused is not None and reason is None:
            self.polls.is_wanted = True
        if reason is not None:
            self.leases.withdraw_waiting(self.leases)
        self.throttle.paused = reason

    def drain(self, now: float) -> list[Effect]:
        """Stop requesting tasks, and release those that have not started."""
        self.throttle.draining = self.polls.is_wanted = True
        return self.leases.release_stages({Stage.WAITING}, now)

    def overdue(self, now: float) -> list[Effect]:
        """Release overdue leases, and request no replacements for those that waited too long to start."""
        for lease in self.leases:
            if lease.stage is Stage.WAITING and now >= lease.start_by:
                self.claims.prefetch = 0
                self.demand.congested.add(lease.host)
        return self.leases.release_overdue(now)

    # Requests

    def next_poll(self, now: float, *, stats: Callable[[], Stats] | None = None) -> PollRequest | None:
        """Return the poll request to send now, or None if none is due.

        The same request is returned until the root has responded. The caller must send one request at a time.
        """
        if self.timer.wait_s(now) > 0:
            return None
        if self.polls.in_flight is not None:
            return self.polls.in_flight.request
        reports = self.leases.reports.next_batch(now)
        self.demand.calls_outdated_at = math.inf  # unless this poll sends a limit
        request = self._build_request(reports, now, stats)
        self.polls.record_sent(request, reports, now)
        self.handshake.record_sent(request)
        self.throttle.remove_expired(now)
        self._charges.clear()
        self.timer.record_sent()
        if request.stats is not None:
            self._stats_at = now
        return request

    def _build_request(self, reports: Sequence[Report], now: float, stats: Callable[[], Stats] | None) -> PollRequest:
        hello = None
        if not any(report.alone for report in reports):
            hello = self.handshake.build_hello(self.throttle.find_stall(now))
        reported = {report.entry.fence for report in reports}
        ending = len(reported & self.leases.by_fence.keys())
        offers, want, free = self._plan_claim(now, ending)
        are_stats_due = self.throttle.draining or now - self._stats_at >= HEARTBEAT_S
        return PollRequest(
            boot=self.handshake.boot,
            n=self.polls.number + 1,
            free=free,
            want=want,
            offers=offers,
            held=tuple(self.leases.list_held(now, exclude=reported)),
            done=tuple(report.entry for report in reports if isinstance(report.entry, Done)),
            failed=tuple(report.entry for report in reports if isinstance(report.entry, Failed)),
            released=tuple(report.entry for report in reports if isinstance(report.entry, Released)),
            gossip=self.timer.receives_gossip(now),
            hello=hello,
            vouchers_seen=self._vouchers_seen,
            voucher=None if hello is None else self._voucher,
            stats=stats() if stats is not None and are_stats_due else None,
            limits=self.claims.build_limits(reported, now),
            charges=tuple(
                Charge(self.leases.by_fence[fence].task, fence, requests)
                for fence, requests in self._charges.items()
                if fence in self.leases.by_fence
            ),
            peers=self.network.get_new_peers(),
            transports=self.network.get_new_transports(),
            arrivals=self.network.get_new_arrivals() if are_stats_due else None,
            round_trip_s=self.network.get_round_trip_s(),
        )

    def _plan_claim(self, now: float, ending: int) -> tuple[tuple[TaskId, ...], int, int]:
        """Return the tasks to claim, the number of others to request, and the room for both."""
        if self.throttle.local_reason(now) is not None:
            held = self.list_held_results(now)[:MAX_SLOTS]
            return held, 0, len(held)
        wanted = self.claims.count_wanted(now, ending)
        free = self.claims.count_advertised(now, ending)
        offers, want = self.claims.split_claim(self.offers, now, wanted=wanted, free=free, want_limit=self._want_limit)
        return offers, want, free

    # Responses

    def handle_rejection(self, error: ErrorBody, now: float) -> list[Effect]:
        """Handle the rejection of a whole poll.

        A malformed poll is split up, so that one bad report cannot block the others. A poll with a stale number is
        rebuilt with a higher one. Any other poll is resent after a delay.
        """
        poll = self.polls.in_flight
        if poll is None:
            return []
        if error.code == RefusalCode.STALE_TURN and self.polls.resync(error):
            self._abandon(poll)
            self.polls.is_wanted = True
            return []
        if error.code not in MALFORMED:
            wait_s = error.retry_after_s if error.retry_after_s is not None else RETRY_DELAY_S
            self.polls.schedule_resend(now, wait_s=min(wait_s, MAX_RETRY_AFTER_S))
            return []
        self._abandon(poll)
        if not poll.reports:
            self.throttle.hold("malformed", until=now + MAX_RETRY_DELAY_S)
        return list(self.leases.apply_verdicts(self.leases.reports.isolate(poll.reports, error)))

    def _abandon(self, poll: InFlightPoll) -> None:
        self.polls.in_flight = None
        self.handshake.must_resend |= poll.request.hello is not None

    def handle_response(self, response: PollResponse, now: float) -> list[Effect]:
        """Process a poll response, and return the effects to apply in order.

        A response that does not match the in-flight poll is ignored.
        """
        poll = self.polls.in_flight
        if poll is None or response.n != poll.request.n:
            return []
        self.polls.in_flight = None
        self.answered_at = now
        self.claims.live_workers = response.live_workers
        self.roots = response.roots
        self.network.record_delivery(poll.request)
        self.pause(response.paused)
        if self.polls.resend_at < poll.sent_at:  # a resent poll does not measure the round-trip time
            self.claims.update_prefetch(poll, now)
            self.network.record_round_trip(now - poll.sent_at)
        self.polls.is_wanted |= self.network.is_round_trip_news(poll.request)
        effects = list(
            self.leases.apply_verdicts(self.leases.reports.apply_outcomes(poll.reports, response.outcomes, now))
        )
        self._track_held_results(response, now)
        self.leases.apply_renewals(response.renewed, sent_at=poll.sent_at)
        for fence in (*response.lost, *self.leases.list_unrenewed(poll.request.held, response.renewed)):
            if fence in self.leases.by_fence:
                effects += self.leases.revoke(self.leases.by_fence[fence], StopReason.LOST)
        effects += self.cancel(response.cancelled)
        gossiped = self.offers.list_gossiped(poll.request, response.grants)
        effects += self._accept_grants(response.grants, poll.sent_at, now, gossiped)
        if self.claims.are_offers_stale(poll.request, response.grants):
            self.offers.discard_until(poll.sent_at)
        self.polls.is_wanted |= self.claims.start_batch(poll.request, len(response.grants), now)
        self.claims.delay_batch(poll.request, response, now)
        if self.claims.is_delayed and self.leases.reports.has_push_back:
            self.claims.end_batch()
        if response.vouchers:
            effects.append(VouchersReceived(vouchers=response.vouchers))
        if response.retry_after_s is not None:
            self.throttle.retry_at = now + min(response.retry_after_s, MAX_RETRY_AFTER_S)
        if response.outdated and self.handshake.change_boot_id(now):
            self.polls.is_wanted = True
            self.network.forget_root()
        return effects

    def _track_held_results(self, response: PollResponse, now: float) -> None:
        for outcome in response.outcomes:
            if outcome.error is not None and outcome.error.code == RefusalCode.RESULT_HELD:
                self.held_results[outcome.task] = now + (outcome.error.retry_after_s or 0.0)
        if self.throttle.local_reason(now) is not None and self.list_held_results(now):
            self.timer.poll_at(now + RECLAIM_INTERVAL_S)

    def assigned(self, push: GrantPush, now: float) -> list[Effect]:
        """Accept grants that the root has pushed.

        Grants for a previous boot are ignored, because the root revokes them at this boot's first poll. Grants that
        refer to an unknown poll cannot be timed, and are released.
        """
        if push.boot != self.handshake.boot:
            return []
        return self._accept_grants(push.grants, self.polls.get_send_time(push.n) + push.after_s, now)

    def _may_start(self, grant: Grant, lease: Lease, now: float, *, has_room: bool) -> bool:
        if self.throttle.voucher_stall is not None and grant.task.voucher_wei is not None:
            self.throttle.hold(HOLD_VOUCHERS, until=now + VOUCHERS_HOLD_S)
            return False
        return has_room and now < lease.ends_at

    def _accept_grants(
        self, grants: Iterable[Grant], since: float, now: float, gossiped: Container[TaskId] = ()
    ) -> list[Effect]:
        effects: list[Effect] = []
        held, capacity = self.leases.list_tasks(), self.claims.count_capacity(now, requested_at=since)
        for grant in grants:
            task = grant.task.id
            if grant.fence in self.leases.by_fence or (task, grant.fence) in self.leases.reports:
                continue  # a duplicate, resent because a response was late
            if task in held:
                for previous in [lease for lease in self.leases if lease.task == task]:
                    effects += self.leases.revoke(previous, StopReason.SUPERSEDED)
                capacity = self.claims.count_capacity(now, requested_at=since)
            self.offers.close((task,))
            lease = Lease(task=task, fence=grant.fence, acknowledged_at=since, lease_s=grant.lease_s, granted_at=now)
            has_result = now < self.held_results.pop(task, now)
            if self._may_start(grant, lease, now, has_room=has_result or capacity > 0):
                lease.host = None if grant.host is None else grant.host.name
                lease.function = name_function(grant.task.kind, grant.task.spec)
                lease.is_paid = grant.task.voucher_wei is not None
                lease.may_render = "render" in grant.task.spec
                lease.is_call = is_call(grant.task.kind, has_urls=bool(grant.task.urls))
                lease.job, lease.job_cores = grant.task.job, grant.task.job_cores
                self.leases.add(lease)
                held.add(task)
                capacity -= 1
                self.network.count_task(by_gossip=task in gossiped)
                effects.append(Start(grant=grant))
            elif len(self.leases.reports) < MAX_QUEUED_REPORTS:
                self.leases.reports.add(Released(task=task, fence=grant.fence), now)
        self.claims.has_paid_tasks = any(lease.is_paid for lease in self.leases)
        return effects
