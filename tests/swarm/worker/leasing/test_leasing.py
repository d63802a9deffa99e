"""Unit tests for the worker's state machine, using a fake clock."""

from __future__ import annotations

import uuid
from typing import Any

import msgspec
import pytest

from swarm.protocol.poll import (
    Done,
    Failed,
    Grant,
    GrantPush,
    Held,
    HostTerms,
    Outcome,
    PollRequest,
    PollResponse,
    Released,
    Renewed,
    Stats,
)
from swarm.wire import MAX_SLOTS, Announcement, ErrorBody, Hello, Offer, TaskBody, decode, encode
from swarm.wire.workers import Stall
from swarm.worker.leasing.effects import Decision, Effect, Settled, Start, Stop, StopReason
from swarm.worker.leasing.handshake import BOOT_CHANGE_INTERVAL_S
from swarm.worker.leasing.lease_table import START_WITHIN_S, Stage
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.leasing.timer import HEARTBEAT_S

ROOT = "12D3KooWGRUacmEmsDhdzQQ4RKPBoJSvLAjFVXUQzjKs1YeXKp3a"
CID = "bafkreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy"
SLOTS = 3


def task_id(number: int) -> str:
    return str(uuid.UUID(int=number))


def grant(number: int, *, fence: int | None = None, lease_s: float = 60.0) -> Grant:
    body = TaskBody(id=task_id(number), job=task_id(999), kind="noop", urls=("http://site/",))
    return Grant(task=body, fence=fence or number, lease_s=lease_s, via="want")


def done(number: int, *, fence: int | None = None) -> Done:
    return Done(task=task_id(number), fence=fence or number, cid=CID)


def failed(number: int) -> Failed:
    return Failed(task=task_id(number), fence=number, reason="dns")


def announcement(*numbers: int, seq: int = 1, **fields: Any) -> Announcement:
    offers = tuple(Offer(id=task_id(number), kind="noop", host="site") for number in numbers)
    return Announcement(v=1, root=ROOT, epoch=1, seq=seq, offers=offers, **fields)


class Harness:
    """A state machine with a fake clock. ``exchange`` sends a poll and feeds back a response."""

    def __init__(self, *, want_limit: int | None = None) -> None:
        self.now = 1000.0
        hello = Hello(version="0.1.0", kinds={"noop": "1"}, slots=SLOTS)
        self.machine = StateMachine(boot="boot-one", hello=hello, instance="alice", now=self.now, want_limit=want_limit)

    def advance(self, seconds: float) -> None:
        self.now += seconds

    def next_poll(self) -> PollRequest:
        request = self.machine.next_poll(self.now)
        assert request is not None
        return request

    def is_idle(self) -> bool:
        return self.machine.next_poll(self.now) is None

    def exchange(self, **fields: Any) -> tuple[PollRequest, list[Effect]]:
        request = self.next_poll()
        return request, self.respond(request, **fields)

    def respond(self, request: PollRequest, **fields: Any) -> list[Effect]:
        return self.machine.handle_response(PollResponse(n=request.n, **fields), self.now)

    def start_tasks(self, *numbers: int, lease_s: float = 60.0) -> None:
        """Grant and start tasks."""
        self.machine.timer.wake_up()
        self.exchange(grants=tuple(grant(number, lease_s=lease_s) for number in numbers))
        for number in numbers:
            assert self.machine.leases.started(number)


@pytest.fixture
def alice() -> Harness:
    return Harness()


def accepted(number: int, status: str = "completed") -> Outcome:
    return Outcome(task=task_id(number), fence=number, status=status)


def rejected(number: int, code: str, *, retry_after_s: float | None = None) -> Outcome:
    error = ErrorBody(code=code, message="no", retry_after_s=retry_after_s)
    return Outcome(task=task_id(number), fence=number, error=error)


# A loaded root


def test_reports_wait_as_the_root_requests_but_at_most_a_second(alice: Harness) -> None:
    alice.exchange(grants=(grant(1),), report_after_s=3600.0)
    alice.machine.report(done(1), alice.now)
    alice.machine.timer.wake_up()
    assert alice.machine.timer.wait_s(alice.now) == 1.0
    alice.advance(1.0)
    assert alice.next_poll().done == (done(1),)


@pytest.mark.parametrize("is_poll_in_flight", [False, True])
def test_block_is_reported_without_the_requested_delay(alice: Harness, is_poll_in_flight: bool) -> None:
    blocked = Failed(task=task_id(1), fence=1, reason="blocked")
    alice.exchange(grants=(grant(1),), report_after_s=0.8)
    if is_poll_in_flight:
        alice.advance(HEARTBEAT_S)
        request = alice.next_poll()
    alice.machine.report(blocked, alice.now)
    if is_poll_in_flight:
        alice.respond(request, report_after_s=0.8)
    assert alice.next_poll().failed == (blocked,)


def test_full_slots_are_refilled_without_the_requested_delay(alice: Harness) -> None:
    alice.exchange(grants=tuple(map(grant, range(1, SLOTS + 1))), report_after_s=0.8)
    alice.machine.report(done(1), alice.now)
    assert alice.next_poll().done == (done(1),)


def test_requested_delay_does_not_postpone_a_renewal_or_a_shutdown(alice: Harness) -> None:
    alice.exchange(grants=(grant(1, lease_s=1.5),), report_after_s=0.8)
    assert alice.machine.timer.wait_s(alice.now) == 0.5
    alice.machine.drain(alice.now)
    assert alice.next_poll().released == (Released(task_id(1), 1),)


# Boots


def test_outdated_boot_id_is_replaced_at_limited_rate(alice: Harness) -> None:
    alice.exchange(outdated=True)
    request, _ = alice.exchange(outdated=True)
    assert request.boot != "boot-one"
    assert request.hello is not None
    alice.advance(HEARTBEAT_S)
    again, _ = alice.exchange(outdated=True)
    assert again.boot == request.boot  # otherwise two machines with one identity would keep displacing each other
    alice.advance(BOOT_CHANGE_INTERVAL_S)
    alice.exchange(outdated=True)
    assert alice.next_poll().boot not in ("boot-one", request.boot)


# Poll scheduling


def test_first_poll_is_immediate_and_includes_hello(alice: Harness) -> None:
    request = alice.next_poll()

    assert (request.n, request.free, request.want, request.offers) == (1, SLOTS, SLOTS, ())
    assert request.hello is not None


def test_idle_worker_polls_every_ten_seconds(alice: Harness) -> None:
    alice.exchange()
    assert alice.is_idle()
    assert alice.machine.timer.wait_s(alice.now) == HEARTBEAT_S

    alice.advance(HEARTBEAT_S - 0.001)
    assert alice.is_idle()
    alice.advance(0.001)
    request = alice.next_poll()
    assert (request.n, request.hello) == (2, None)


@pytest.mark.parametrize(("waited_s", "interval_s"), [(0, 1), (60, 3), (1200, HEARTBEAT_S)])
def test_worker_that_waits_for_a_voucher_polls_more_often(alice: Harness, waited_s: float, interval_s: float) -> None:
    alice.exchange()
    alice.machine.throttle.hold("unpaid")
    alice.machine.throttle.unpaid_since = alice.now - waited_s

    assert alice.machine.timer.wait_s(alice.now) == pytest.approx(interval_s)
    alice.advance(interval_s)
    assert alice.next_poll().want == 0


def test_offer_triggers_poll_that_also_requests_other_tasks(alice: Harness) -> None:
    alice.exchange()
    alice.machine.timer.announced(announcement(1), alice.now)

    request = alice.next_poll()

    assert (request.offers, request.want, request.gossip) == ((task_id(1),), SLOTS, True)


def test_claims_are_limited_to_free_slots(alice: Harness) -> None:
    alice.exchange()
    alice.machine.timer.announced(announcement(*range(1, 20)), alice.now)

    request = alice.next_poll()

    assert len(request.offers) == SLOTS
    assert (request.free, request.want) == (SLOTS, SLOTS)  # ``free`` caps the total number of grants


def test_zero_want_limit_claims_only_offers() -> None:
    alice = Harness(want_limit=0)
    request, _ = alice.exchange()
    assert (request.free, request.want) == (SLOTS, 0)

    alice.machine.timer.announced(announcement(1), alice.now)
    request = alice.next_poll()
    assert (request.offers, request.want) == ((task_id(1),), 0)


def test_wake_up_triggers_poll(alice: Harness) -> None:
    alice.exchange()
    alice.machine.timer.wake_up()
    assert alice.next_poll().want == SLOTS


def test_tasks_named_in_wake_up_are_claimed_first(alice: Harness) -> None:
    alice.exchange()
    alice.machine.timer.announced(announcement(*range(1, 20)), alice.now)
    alice.machine.timer.wake_up([task_id(30), task_id(31)], alice.now)

    assert alice.next_poll().offers[:2] == (task_id(30), task_id(31))


def test_wake_up_for_held_task_is_ignored(alice: Harness) -> None:
    alice.exchange(grants=(grant(1),))
    alice.machine.timer.wake_up([task_id(1)], alice.now)

    assert alice.is_idle()


def test_wake_up_that_overtakes_the_response_to_its_tasks_report_is_kept(alice: Harness) -> None:
    alice.start_tasks(1)
    alice.machine.report(failed(1), alice.now)
    request = alice.next_poll()
    alice.advance(0.01)
    alice.machine.timer.wake_up([task_id(1)], alice.now)
    alice.respond(request, outcomes=(Outcome(task=task_id(1), fence=1, status="pending"),))

    assert alice.next_poll().offers == (task_id(1),)


def test_wake_up_during_poll_triggers_another_poll(alice: Harness) -> None:
    request = alice.next_poll()
    alice.machine.timer.wake_up()
    alice.respond(request)
    assert alice.next_poll().n == 2


def test_gossip_gap_triggers_poll(alice: Harness) -> None:
    alice.exchange()
    alice.machine.timer.announced(announcement(seq=1), alice.now)
    assert alice.is_idle()
    alice.machine.timer.announced(announcement(seq=3), alice.now)
    assert alice.next_poll().n == 2


def test_poll_after_gossip_gap_is_jittered(alice: Harness) -> None:
    alice.exchange()
    alice.machine.timer.announced(announcement(seq=1), alice.now)
    alice.machine.timer.announced(announcement(seq=3, spread_s=5.0), alice.now)
    assert 0 < alice.machine.timer.wait_s(alice.now) < 5
    alice.now += 5.0
    assert alice.next_poll().n == 2


def test_busy_worker_ignores_offers_and_wake_ups(alice: Harness) -> None:
    alice.start_tasks(1, 2, 3)
    alice.machine.timer.announced(announcement(4), alice.now)
    alice.machine.timer.wake_up()

    assert alice.is_idle()
    alice.advance(HEARTBEAT_S)
    request = alice.next_poll()
    assert (request.free, request.want, request.offers) == (0, 0, ())


def test_gossip_is_reported_down_after_30_seconds(alice: Harness) -> None:
    alice.exchange()
    alice.machine.timer.announced(announcement(), alice.now)
    alice.advance(29.0)
    request, _ = alice.exchange()
    assert request.gossip
    alice.advance(10.0)
    assert not alice.next_poll().gossip


def test_hello_is_resent_after_reconnect(alice: Harness) -> None:
    alice.exchange()
    alice.machine.reconnected()
    alice.advance(HEARTBEAT_S)
    assert alice.next_poll().hello is not None


def test_stats_are_sent_once_per_heartbeat(alice: Harness) -> None:
    def stats() -> Stats:
        return Stats(items=7)

    first = alice.machine.next_poll(alice.now, stats=stats)
    assert first is not None
    assert first.stats == Stats(items=7)
    alice.respond(first)
    alice.machine.timer.wake_up()
    second = alice.machine.next_poll(alice.now, stats=stats)
    assert second is not None
    assert second.stats is None


# Retries


def test_unanswered_poll_is_resent_unchanged(alice: Harness) -> None:
    alice.start_tasks(1)
    alice.machine.leases.executed(1)
    alice.machine.report(done(1), alice.now)
    request = alice.next_poll()

    alice.machine.polls.schedule_resend(alice.now)
    alice.machine.timer.announced(announcement(2), alice.now)
    alice.advance(5.0)

    assert alice.next_poll() == request


def test_response_to_another_poll_is_ignored(alice: Harness) -> None:
    request = alice.next_poll()
    assert alice.machine.handle_response(PollResponse(n=7, grants=(grant(1),)), alice.now) == []
    assert alice.next_poll() == request


def test_duplicate_grant_is_started_once(alice: Harness) -> None:
    _, effects = alice.exchange(grants=(grant(1),))
    assert effects == [Start(grant=grant(1))]
    alice.machine.timer.wake_up()
    _, effects = alice.exchange(grants=(grant(1),))
    assert effects == []


def test_duplicate_of_released_grant_is_not_started(alice: Harness) -> None:
    alice.start_tasks(1)
    alice.machine.timer.wake_up()
    request = alice.next_poll()
    alice.machine.leases.release(1, alice.now)

    assert alice.respond(request, grants=(grant(1),)) == []
    assert alice.next_poll().released == (Released(task=task_id(1), fence=1),)


def test_unacknowledged_report_is_resent(alice: Harness) -> None:
    alice.start_tasks(1)
    alice.machine.report(failed(1), alice.now)
    request, _ = alice.exchange()
    assert request.failed == (failed(1),)

    alice.advance(2.0)
    assert alice.next_poll().failed == (failed(1),)


def test_rejected_poll_is_resent_after_retry_after(alice: Harness) -> None:
    request = alice.next_poll()
    alice.machine.handle_rejection(
        ErrorBody(code="ledger_unavailable", message="disk full", retry_after_s=4.0), alice.now
    )

    assert alice.is_idle()
    assert alice.machine.timer.wait_s(alice.now) == 4.0
    alice.advance(4.0)
    assert alice.next_poll() == request


def test_malformed_report_does_not_block_others(alice: Harness) -> None:
    alice.start_tasks(1, 2, 3)
    for number in (1, 2, 3):
        alice.machine.report(failed(number), alice.now)
    bad = ErrorBody(code="bad_request", message="no")
    dropped = []

    for _ in range(10):
        request = alice.machine.next_poll(alice.now)
        if request is None:
            break
        if any(entry.fence == 2 for entry in request.failed):
            dropped += alice.machine.handle_rejection(bad, alice.now)
        else:
            alice.respond(request, outcomes=tuple(accepted(entry.fence) for entry in request.failed))

    assert dropped == [Settled(entry=failed(2), verdict=Decision.REFUSED, error=bad)]
    assert alice.machine.settled


def test_stale_poll_is_resent_with_higher_number(alice: Harness) -> None:
    """This happens after a machine is restored from a snapshot. No report may be lost."""
    alice.start_tasks(1, 2)
    for number in (1, 2):
        alice.machine.report(failed(number), alice.now)
    refused = alice.next_poll()

    stale = ErrorBody(code="stale_turn", message="no", details={"n": 70})
    assert alice.machine.handle_rejection(stale, alice.now) == []
    again = alice.next_poll()
    assert (again.n, again.failed) == (71, refused.failed)
    alice.respond(again, outcomes=(accepted(1, "failed"), accepted(2, "failed")))
    assert alice.machine.settled


@pytest.mark.parametrize("details", [None, {"n": 0}, {"n": "70"}, {"n": 2**63}])
def test_invalid_stale_poll_details_cause_no_busy_loop(alice: Harness, details: dict[str, Any] | None) -> None:
    request = alice.next_poll()
    assert alice.machine.handle_rejection(ErrorBody(code="stale_turn", message="no", details=details), alice.now) == []
    assert alice.is_idle()
    alice.advance(HEARTBEAT_S)
    assert alice.next_poll() == request


def test_malformed_poll_without_reports_causes_no_busy_loop(alice: Harness) -> None:
    for _ in range(3):
        alice.next_poll()
        alice.machine.handle_rejection(ErrorBody(code="bad_request", message="no"), alice.now)
        assert alice.is_idle()
        alice.advance(HEARTBEAT_S)


# Leases


def test_slot_is_occupied_from_grant_until_report(alice: Harness) -> None:
    alice.exchange(grants=(grant(1),))
    assert alice.machine.claims.free == SLOTS - 1
    alice.machine.leases.started(1)
    alice.machine.leases.executed(1)
    assert alice.machine.claims.free == SLOTS - 1
    alice.machine.report(done(1), alice.now)
    assert alice.machine.claims.free == SLOTS


@pytest.mark.parametrize(("ran_s", "ahead"), [(0.001, SLOTS), (0.4, SLOTS // 2), (30.0, 0)])
def test_prefetch_matches_tasks_finished_per_round_trip(alice: Harness, ran_s: float, ahead: int) -> None:
    numbers = range(1, 1 + SLOTS)
    alice.start_tasks(*numbers)
    for number in numbers:
        alice.machine.leases.executed(number)
        alice.machine.report(Done(task=task_id(number), fence=number, cid=CID, ran_s=ran_s / number), alice.now)
    request = alice.next_poll()
    alice.advance(0.2)
    alice.respond(request, outcomes=tuple(map(accepted, numbers)))

    alice.machine.timer.wake_up()
    assert alice.next_poll().want == SLOTS + ahead


def test_prefetch_is_limited_to_tasks_reported(alice: Harness) -> None:
    alice.start_tasks(1)
    alice.machine.leases.executed(1)
    alice.machine.report(done(1), alice.now)
    request = alice.next_poll()
    alice.advance(0.2)
    alice.respond(request, outcomes=(accepted(1),))
    alice.machine.timer.wake_up()
    request = alice.next_poll()
    assert request.want == SLOTS + 1
    alice.advance(0.2)
    alice.respond(request)

    alice.machine.timer.wake_up()
    assert alice.next_poll().want == SLOTS


def test_outage_does_not_increase_prefetch(alice: Harness) -> None:
    alice.start_tasks(1)
    alice.machine.leases.executed(1)
    alice.machine.report(done(1), alice.now)
    request = alice.next_poll()
    alice.machine.polls.schedule_resend(alice.now)
    alice.advance(20.0)
    alice.respond(request, outcomes=(accepted(1),))

    alice.machine.timer.wake_up()
    assert alice.next_poll().want == SLOTS


def test_prefetched_tasks_are_released_if_slots_slow_down(alice: Harness) -> None:
    alice.start_tasks(1, 2)
    for number in (1, 2):
        alice.machine.leases.executed(number)
        alice.machine.report(done(number), alice.now)
    request = alice.next_poll()
    alice.advance(0.2)
    granted = range(3, 5 + SLOTS)
    alice.respond(request, outcomes=(accepted(1), accepted(2)), grants=tuple(map(grant, granted)))
    for number in granted[:SLOTS]:
        alice.machine.leases.started(number)

    alice.advance(START_WITHIN_S)
    assert len(alice.machine.overdue(alice.now)) == 2
    request = alice.next_poll()
    assert [entry.fence for entry in request.released] == [*granted[SLOTS:]]
    assert request.free == 0


def test_one_poll_both_reports_and_claims(alice: Harness) -> None:
    alice.start_tasks(1, 2, 3)
    alice.machine.leases.executed(2)
    alice.machine.report(done(2), alice.now)

    request = alice.next_poll()

    assert (request.done, request.free, request.want) == ((done(2),), 1, 1)
    assert {held.fence for held in request.held} == {1, 3}


def test_lease_is_renewed_after_one_third_from_send_time(alice: Harness) -> None:
    alice.machine.network.record_round_trip(2.0)  # otherwise it would report that at once
    request = alice.next_poll()
    alice.advance(2.0)
    alice.respond(request, grants=(grant(1, lease_s=15.0),))
    alice.machine.leases.started(1)

    alice.advance(2.999)
    assert alice.is_idle()
    alice.advance(0.001)
    assert alice.next_poll().held == (Held(task=task_id(1), fence=1, renew=True),)


def test_renewal_is_timed_from_send_time(alice: Harness) -> None:
    alice.start_tasks(1, lease_s=15.0)
    alice.advance(5.0)
    request = alice.next_poll()
    alice.advance(4.0)
    alice.respond(request, renewed=(Renewed(task=task_id(1), fence=1, lease_s=15.0),))

    (lease,) = alice.machine.leases
    assert lease.ends_at == alice.now - 4.0 + 15.0


def test_ignored_renewal_is_retried_after_delay(alice: Harness) -> None:
    alice.start_tasks(1, lease_s=12.0)
    alice.advance(4.0)
    request, _ = alice.exchange()
    assert request.held[0].renew
    assert alice.is_idle()
    alice.advance(1.0)
    assert alice.next_poll().held[0].renew


def test_lost_lease_stops_execution(alice: Harness) -> None:
    alice.start_tasks(1, 2)
    alice.advance(20.0)
    _, effects = alice.exchange(lost=(1,))

    assert effects == [Stop(task=task_id(1), fence=1, why=StopReason.LOST)]
    assert [lease.fence for lease in alice.machine.leases] == [2]
    assert not alice.machine.report(done(1), alice.now)


def test_cancelled_task_is_stopped_and_not_reported(alice: Harness) -> None:
    alice.start_tasks(1, 2)

    assert alice.machine.cancel([task_id(2)]) == [Stop(task=task_id(2), fence=2, why=StopReason.CANCELLED)]

    alice.advance(HEARTBEAT_S)
    request = alice.next_poll()
    assert [held.fence for held in request.held] == [1]
    assert request.released == ()


def test_queued_result_is_reported_despite_cancellation(alice: Harness) -> None:
    alice.start_tasks(1)
    alice.machine.leases.executed(1)
    alice.machine.report(done(1), alice.now)

    assert alice.machine.cancel([task_id(1)]) == []
    assert alice.next_poll().done == (done(1),)


def test_unrenewed_lease_expires(alice: Harness) -> None:
    alice.start_tasks(1, lease_s=15.0)
    alice.advance(5.0)
    alice.next_poll()  # requests a renewal, but gets no response
    assert alice.machine.leases.overdue_in_s(alice.now) == 10.0
    alice.advance(9.999)
    assert alice.machine.overdue(alice.now) == []
    alice.advance(0.001)

    assert alice.machine.overdue(alice.now) == [Stop(task=task_id(1), fence=1, why=StopReason.UNANSWERED)]
    assert not alice.machine.leases.executed(1)


def test_expired_lease_allows_current_fetch_but_no_new_one(
    alice: Harness,
) -> None:
    alice.start_tasks(1, 2, lease_s=15.0)
    assert (
        alice.machine.leases.check_before_fetch(1, alice.now)
        == alice.machine.leases.check_before_fetch(2, alice.now)
        == []
    )
    alice.advance(15.0)

    assert alice.machine.overdue(alice.now) == []
    assert alice.machine.leases.overdue_in_s(alice.now) == float("inf")
    assert alice.machine.leases.check_before_fetch(2, alice.now) == [
        Stop(task=task_id(2), fence=2, why=StopReason.UNANSWERED)
    ]
    assert alice.machine.leases.executed(1)


def test_result_of_expired_lease_is_reported_after_outage(alice: Harness) -> None:
    alice.start_tasks(1, 2, lease_s=15.0)
    alice.advance(5.0)
    request = alice.next_poll()  # stays in flight
    alice.machine.leases.executed(1)
    alice.machine.report(done(1), alice.now)
    alice.advance(3600.0)

    assert alice.machine.overdue(alice.now) == [Stop(task=task_id(2), fence=2, why=StopReason.UNANSWERED)]
    alice.respond(request)
    assert alice.next_poll().done == (done(1),)


def test_lease_with_in_flight_report_does_not_expire(alice: Harness) -> None:
    alice.start_tasks(1, lease_s=15.0)
    alice.machine.leases.executed(1)
    alice.machine.report(done(1), alice.now)
    request = alice.next_poll()
    alice.advance(60.0)

    assert alice.machine.overdue(alice.now) == []
    assert alice.machine.leases.overdue_in_s(alice.now) == float("inf")
    assert alice.respond(request, outcomes=(accepted(1),)) == [
        Settled(entry=done(1), verdict=Decision.TAKEN, status="completed")
    ]


def test_grant_not_started_in_time_is_released(alice: Harness) -> None:
    alice.exchange(grants=(grant(1, lease_s=15.0),))
    alice.advance(5.0)

    assert alice.machine.overdue(alice.now) == [Stop(task=task_id(1), fence=1, why=StopReason.NOT_STARTED)]
    assert alice.next_poll().released == (Released(task=task_id(1), fence=1),)


def test_host_gets_no_replacement_for_a_task_that_did_not_start(alice: Harness) -> None:
    alice.exchange(grants=tuple(msgspec.structs.replace(grant(n), host=HostTerms("site")) for n in (1, 2)))
    alice.machine.leases.started(1)
    alice.advance(5.0)
    alice.machine.overdue(alice.now)

    request, _ = alice.exchange(outcomes=(accepted(2, "pending"),))
    assert request.limits is not None
    assert request.limits.hosts == {"site": 1}

    alice.machine.report(done(1), alice.now)
    limits = alice.next_poll().limits
    assert limits is not None
    assert limits.hosts["site"] > 1


def test_grant_expired_on_arrival_is_released(alice: Harness) -> None:
    request = alice.next_poll()
    alice.advance(61.0)

    assert alice.respond(request, grants=(grant(1),)) == []
    assert alice.next_poll().released == (Released(task=task_id(1), fence=1),)


def test_surplus_grants_are_released(alice: Harness) -> None:
    _, effects = alice.exchange(grants=tuple(grant(number) for number in range(1, 6)))

    assert [effect.grant.fence for effect in effects if isinstance(effect, Start)] == [1, 2, 3]
    assert {entry.fence for entry in alice.next_poll().released} == {4, 5}


def test_new_grant_supersedes_old_lease(alice: Harness) -> None:
    alice.start_tasks(1)
    alice.machine.timer.wake_up()
    _, effects = alice.exchange(grants=(grant(1, fence=9),))

    assert effects == [
        Stop(task=task_id(1), fence=1, why=StopReason.SUPERSEDED),
        Start(grant=grant(1, fence=9)),
    ]


# Reports


@pytest.mark.parametrize("code", ["invalid_assignee", "lease_expired"])
def test_result_rejected_for_ended_lease_is_stale(alice: Harness, code: str) -> None:
    alice.start_tasks(1)
    alice.machine.report(done(1), alice.now)
    _, effects = alice.exchange(outcomes=(rejected(1, code),))

    (settled,) = effects
    assert isinstance(settled, Settled)
    assert settled.verdict is Decision.STALE
    assert alice.machine.settled


def test_differing_result_is_permanently_rejected(alice: Harness) -> None:
    alice.start_tasks(1)
    alice.machine.report(done(1), alice.now)
    _, (settled,) = alice.exchange(outcomes=(rejected(1, "result_differs"),))
    assert isinstance(settled, Settled)
    assert settled.verdict is Decision.REFUSED


def test_transient_error_is_retried_with_backoff(alice: Harness) -> None:
    alice.start_tasks(1, lease_s=900.0)
    alice.machine.report(done(1), alice.now)
    waits = []
    for _ in range(4):
        alice.exchange(outcomes=(rejected(1, "ledger_unavailable"),))
        waits.append(alice.machine.timer.wait_s(alice.now))
        alice.advance(waits[-1])
    assert waits == [1.0, 2.0, 4.0, 8.0]


def test_retrying_reports_reduce_capacity(alice: Harness) -> None:
    alice.start_tasks(1, 2, 3, lease_s=900.0)
    for number in (1, 2, 3):
        alice.machine.report(done(number), alice.now)
    alice.exchange(outcomes=tuple(rejected(number, "store_full", retry_after_s=30.0) for number in (1, 2, 3)))
    alice.machine.timer.wake_up()
    alice.advance(HEARTBEAT_S)

    request = alice.next_poll()
    assert (request.free, request.want) == (0, 0)


def test_unreadable_result_keeps_lease_for_another_upload(alice: Harness) -> None:
    alice.start_tasks(1)
    alice.machine.leases.executed(1)
    alice.machine.report(done(1), alice.now)
    _, (settled,) = alice.exchange(outcomes=(rejected(1, "result_unreadable"),))

    assert isinstance(settled, Settled)
    assert settled.verdict is Decision.UNREADABLE
    assert next(iter(alice.machine.leases)).stage is Stage.STORING
    assert alice.machine.report(done(1), alice.now)


def test_recovered_outcomes_are_reported_first_with_old_fence(alice: Harness) -> None:
    alice.machine.adopt(done(7, fence=42), alice.now)

    request, effects = alice.exchange(outcomes=(Outcome(task=task_id(7), fence=42, status="completed"),))

    assert (request.n, request.done) == (1, (done(7, fence=42),))
    assert effects == [Settled(entry=done(7, fence=42), verdict=Decision.TAKEN, status="completed")]


def test_recovered_result_keeps_lease_during_upload(alice: Harness) -> None:
    alice.machine.leases.restore_lease(task_id(7), 42, alice.now)

    request, _ = alice.exchange(renewed=(Renewed(task=task_id(7), fence=42, lease_s=15.0),))
    assert request.held == (Held(task=task_id(7), fence=42, renew=True),)
    assert request.free == SLOTS

    alice.machine.adopt(done(7, fence=42), alice.now)
    request, _ = alice.exchange(outcomes=(Outcome(task=task_id(7), fence=42, status="completed"),))
    assert (request.held, request.done) == ((), (done(7, fence=42),))
    assert alice.machine.settled


def test_recovered_lease_of_completed_task_causes_no_busy_loop(alice: Harness) -> None:
    alice.machine.leases.restore_lease(task_id(7), 42, alice.now)
    alice.exchange()  # neither renewed nor lost, because the task is complete

    assert alice.is_idle()
    assert alice.machine.timer.wait_s(alice.now) > 0


def test_recovered_leases_stay_within_protocol_limit(alice: Harness) -> None:
    for number in range(1, 2 * MAX_SLOTS + 10):
        alice.machine.leases.restore_lease(task_id(number), number, alice.now)

    assert decode(encode(alice.next_poll()), PollRequest)


def test_worker_that_declines_vouchers_still_runs_other_tasks(alice: Harness) -> None:
    stall = Stall(code="unpaid", message="not covered", hint="ask")
    alice.exchange()
    alice.machine.throttle.decline_vouchers(stall)
    request, effects = alice.exchange(grants=(grant(1),))
    assert request.hello.stall == stall
    assert request.want > 0
    assert effects == [Start(grant=grant(1))]

    paid = msgspec.structs.replace(grant(2), task=msgspec.structs.replace(grant(2).task, voucher_wei="7"))
    alice.machine.timer.wake_up()
    assert alice.exchange(grants=(paid,))[1] == []  # from a root that ignores the stall
    request, _ = alice.exchange()
    assert ([entry.task for entry in request.released], request.want) == ([task_id(2)], 0)

    alice.machine.throttle.decline_vouchers(None)
    request, effects = alice.exchange(grants=(msgspec.structs.replace(paid, fence=3),))
    assert request.hello.stall is None
    assert [effect.grant.fence for effect in effects] == [3]


@pytest.mark.slow
def test_stalled_uploads_stay_within_protocol_limit(alice: Harness) -> None:
    for number in range(1, 3 * MAX_SLOTS):
        alice.advance(HEARTBEAT_S)
        request = alice.next_poll()
        assert decode(encode(request), PollRequest)
        alice.respond(request, grants=(grant(number, lease_s=1e6),) if request.free else ())
        alice.machine.leases.started(number)
        alice.machine.leases.executed(number)
        alice.machine.leases.uploading(number)


@pytest.mark.parametrize("is_acknowledged", [True, False])
def test_poll_that_reports_a_lease_claims_its_place(alice: Harness, is_acknowledged: bool) -> None:
    limit = 2 * MAX_SLOTS
    for number in range(1, limit + 1):
        alice.machine.leases.restore_lease(task_id(number), number, alice.now)
    alice.machine.report(done(1), alice.now)
    request = alice.next_poll()
    outcome = accepted(1) if is_acknowledged else rejected(1, "internal")
    effects = alice.respond(request, outcomes=(outcome,), grants=(grant(limit + 1),))

    assert request.free == 1
    assert (Start(grant=grant(limit + 1)) in effects) == is_acknowledged
    assert len(alice.machine.leases) == limit


# Throttling


def test_partly_granted_poll_discards_older_offers(alice: Harness) -> None:
    alice.exchange()
    alice.machine.timer.announced(announcement(1, 2, 3, 4, 5), alice.now)
    request = alice.next_poll()
    alice.advance(0.1)
    alice.machine.timer.announced(announcement(6, seq=2), alice.now)
    alice.respond(request, grants=(grant(1),))

    assert alice.next_poll().offers == (task_id(6),)


def test_fully_granted_poll_keeps_offers(alice: Harness) -> None:
    alice.exchange()
    alice.machine.timer.announced(announcement(1, 2, 3, 4, 5), alice.now)
    alice.exchange(grants=(grant(1), grant(2), grant(3)))
    assert len(alice.machine.offers) == 2


def test_retry_after_delays_claims(alice: Harness) -> None:
    alice.exchange(retry_after_s=3.0)
    alice.machine.timer.wake_up()
    alice.machine.timer.announced(announcement(1), alice.now)
    assert alice.is_idle()
    assert alice.machine.timer.wait_s(alice.now) == 3.0

    alice.advance(3.0)
    assert alice.next_poll().offers == (task_id(1),)


def test_retry_after_does_not_delay_reports(alice: Harness) -> None:
    alice.start_tasks(1)
    alice.machine.timer.wake_up()
    alice.exchange(retry_after_s=30.0)
    alice.machine.report(done(1), alice.now)

    request = alice.next_poll()
    assert (request.done, request.want) == ((done(1),), 0)


# Pushes and holds


def push(*numbers: int, n: int = 1, after_s: float = 0.0, boot: str = "boot-one") -> GrantPush:
    return GrantPush(boot=boot, n=n, after_s=after_s, grants=tuple(grant(number, lease_s=60.0) for number in numbers))


def test_pushed_lease_is_timed_from_referenced_poll(alice: Harness) -> None:
    alice.exchange()  # n = 1
    alice.advance(5.0)
    effects = alice.machine.assigned(push(7, n=1, after_s=4.0), alice.now)

    assert effects == [Start(grant=grant(7, lease_s=60.0))]
    (lease,) = alice.machine.leases
    assert lease.ends_at == alice.now - 5.0 + 4.0 + 60.0
    alice.advance(HEARTBEAT_S)
    assert [held.fence for held in alice.next_poll().held] == [7]


def test_pushed_grant_repeated_in_response_is_ignored(alice: Harness) -> None:
    alice.exchange()
    alice.advance(HEARTBEAT_S)
    request = alice.next_poll()  # sent before the push arrived
    alice.machine.assigned(push(7), alice.now)
    assert alice.respond(request, grants=(grant(7),)) == []
    assert alice.machine.leases.working == 1


def test_pushed_grant_for_previous_boot_is_ignored(alice: Harness) -> None:
    alice.exchange()
    assert alice.machine.assigned(push(7, boot="boot-old"), alice.now) == []
    assert tuple(alice.machine.leases) == ()


def test_pushed_grant_with_unknown_poll_or_no_slot_is_released(alice: Harness) -> None:
    alice.exchange()
    assert alice.machine.assigned(push(7, n=99), alice.now) == []
    alice.start_tasks(*range(1, SLOTS + 1))
    assert alice.machine.assigned(push(50, n=2), alice.now) == []
    assert [released.fence for released in alice.next_poll().released] == [50]


def test_pause_stops_claims_until_lifted(alice: Harness) -> None:
    alice.exchange(paused="maintenance")
    alice.machine.timer.wake_up()
    assert alice.is_idle()
    alice.advance(HEARTBEAT_S)
    request, _ = alice.exchange(paused="maintenance")
    assert request.want == 0

    alice.machine.pause(None)
    assert alice.next_poll().want == SLOTS


def test_local_hold_reports_no_free_slots_until_resumed(alice: Harness) -> None:
    alice.machine.throttle.hold("ipfs")
    request, _ = alice.exchange()
    assert (request.free, request.want) == (0, 0)
    assert alice.machine.throttle.reason(alice.now) == "ipfs"

    alice.machine.throttle.resume("ipfs")
    assert alice.next_poll().want == SLOTS


def test_expired_hold_triggers_one_poll(alice: Harness) -> None:
    alice.machine.throttle.hold("deferred", until=alice.now + 2.0)
    alice.exchange()
    alice.advance(2.0)
    assert alice.next_poll().want == SLOTS
    alice.machine.handle_response(PollResponse(n=2), alice.now)
    assert alice.is_idle()


def test_task_limit_restricts_claims(alice: Harness) -> None:
    alice.machine.claims.task_limit = 1
    request, _ = alice.exchange(grants=(grant(1),))
    assert request.want == 1
    alice.machine.leases.started(1)
    alice.advance(HEARTBEAT_S)
    request, _ = alice.exchange()
    assert request.want == 0
    assert alice.is_idle()


# Shutdown


def test_drain_releases_unstarted_tasks_and_finishes_running_ones(alice: Harness) -> None:
    alice.exchange(grants=(grant(1), grant(2)))
    alice.machine.leases.started(1)

    assert alice.machine.drain(alice.now) == [Stop(task=task_id(2), fence=2, why=StopReason.RELEASED)]
    request, _ = alice.exchange(outcomes=(accepted(2, "pending"),))
    assert (request.free, request.want, request.released) == (0, 0, (Released(task=task_id(2), fence=2),))
    assert not alice.machine.settled

    alice.machine.leases.executed(1)
    alice.machine.report(done(1), alice.now)
    alice.exchange(outcomes=(accepted(1),))
    assert alice.machine.settled


def test_drain_claims_only_the_results_that_the_root_will_grant_again(alice: Harness) -> None:
    alice.start_tasks(1, 2, 3)
    for number in (1, 2, 3):
        alice.machine.report(done(number), alice.now)
    held = [rejected(number, "result_held", retry_after_s=60.0) for number in (1, 2)]
    alice.exchange(outcomes=(*held, rejected(3, "result_held")))

    alice.machine.drain(alice.now)
    request, _ = alice.exchange()
    assert (request.offers, request.free, request.want) == ((task_id(1), task_id(2)), 2, 0)
    assert alice.is_idle()

    alice.advance(1.0)
    _, effects = alice.exchange(grants=(grant(1, fence=11), grant(4)))
    assert effects == [Start(grant=grant(1, fence=11))]
    assert alice.machine.list_held_results(alice.now) == (task_id(2),)
    assert alice.machine.list_held_results(alice.now + 60.0) == ()


def test_release_all_stops_running_tasks(alice: Harness) -> None:
    alice.start_tasks(1, 2)
    alice.machine.drain(alice.now)

    effects = alice.machine.leases.release_all(alice.now)

    assert {effect.fence for effect in effects if isinstance(effect, Stop)} == {1, 2}
    request, _ = alice.exchange(outcomes=(accepted(1, "pending"), accepted(2, "pending")))
    assert {entry.fence for entry in request.released} == {1, 2}
    assert alice.machine.settled


def test_grants_received_while_draining_are_released(alice: Harness) -> None:
    request = alice.next_poll()
    alice.machine.drain(alice.now)
    assert alice.respond(request, grants=(grant(1),)) == []
    assert alice.next_poll().released == (Released(task=task_id(1), fence=1),)
