"""Tests of gossip announcements."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import attrs
import pytest
from uuid_utils import uuid7

from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.peer.announce import (
    BATCH_INTERVAL_S,
    HEARTBEAT_S,
    MAX_BURST_MESSAGES,
    MIN_INTERVAL_S,
    NEWCOMER_HEARTBEAT_S,
    OFFER_TTL_S,
    Announcer,
    announce,
)
from swarm.model import Actor, Status, Transition
from swarm.wire import MAX_GOSSIP_BYTES, MAX_OFFERS_PER_MESSAGE, Announcement, Requires, decode

ROOT = "12D3KooW" + "r" * 44


@attrs.define
class Clock:
    now: float = 100.0

    def __call__(self) -> float:
        return self.now


@attrs.define
class FakeFleet:
    """A fleet that can run any task without a region requirement."""

    slots: int = 8
    live: int = 1
    spread: float = 0.0
    newcomer: bool = False
    needs_offers: bool = False

    load_meter = SimpleNamespace(report_after_s=0.0)

    @property
    def workers(self):
        worker = SimpleNamespace(free=self.slots, gossip=True, takes_unoffered=not self.needs_offers, session=object())
        worker.can_run = lambda _kind, requires, _owner: not requires.region
        return {"alice": worker}

    def is_live(self, worker) -> bool:
        return True

    def live_count(self) -> int:
        return self.live

    def has_newcomer(self) -> bool:
        return self.newcomer

    def spread_s(self) -> float:
        return self.spread


def event(
    task: str | None = None,
    *,
    source: Status | None = None,
    to: Status = Status.PENDING,
    requires: Requires = Requires(),  # noqa: B008 -- frozen
    kind: str = "noop",
) -> LedgerEvent:
    return LedgerEvent(
        id=1,
        task=task or str(uuid7()),
        seq=1,
        move=Transition.SUBMIT,
        source=source,
        to=to,
        by=Actor.REQUESTER,
        who="alice",
        worker=None,
        fence=None,
        reason=None,
        detail=None,
        at=0.0,
        submitted_at=0.0,
        job=str(uuid7()),
        owner="alice",
        kind=kind,
        host="h.example",
        priority=5,
        tier="bulk",
        reward_wei=0,
        requires=requires,
    )


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def fleet() -> FakeFleet:
    return FakeFleet()


@pytest.fixture
def announcer(clock: Clock, fleet: FakeFleet) -> Announcer:
    return Announcer(fleet, root=ROOT, epoch=7, clock=clock)


def next_message(announcer: Announcer) -> Announcement:
    return decode(announcer.message(), Announcement, max_bytes=MAX_GOSSIP_BYTES)


def test_idle_announcer_sends_new_task_immediately(announcer: Announcer) -> None:
    announcer.message()
    announcer._clock.now += 1  # type: ignore[attr-defined]
    announcer.handle_events([event("0" * 36)])

    assert announcer.due_in_s() == 0
    assert [offer.id for offer in next_message(announcer).offers] == ["0" * 36]


def test_task_for_trusted_workers_is_not_announced(announcer: Announcer) -> None:
    announcer.handle_events([event(requires=Requires(trusted=True)), event("0" * 36)])

    assert [offer.id for offer in next_message(announcer).offers] == ["0" * 36]


def test_messages_respect_minimum_interval(announcer: Announcer, clock: Clock) -> None:
    announcer.message()
    announcer.handle_events([event()])
    clock.now += MIN_INTERVAL_S / 2

    assert announcer.due_in_s() == pytest.approx(MIN_INTERVAL_S / 2)


def send_burst(announcer: Announcer, clock: Clock) -> None:
    for _ in range(MAX_BURST_MESSAGES):
        clock.now += 2 * MIN_INTERVAL_S
        announcer.handle_events([event()])
        assert announcer.due_in_s() == 0
        assert len(next_message(announcer).offers) == 1


def test_offers_after_a_burst_are_sent_in_batches_without_a_backlog(
    announcer: Announcer, clock: Clock, fleet: FakeFleet
) -> None:
    fleet.slots = 1000
    send_burst(announcer, clock)
    announcer.handle_events([event() for _ in range(3 * MAX_OFFERS_PER_MESSAGE)])

    assert announcer.due_in_s() == BATCH_INTERVAL_S
    assert len(next_message(announcer).offers) == MAX_OFFERS_PER_MESSAGE
    assert announcer.due_in_s() == HEARTBEAT_S


def test_batch_is_not_delayed_for_a_new_worker_or_one_that_needs_offers(
    announcer: Announcer, clock: Clock, fleet: FakeFleet
) -> None:
    send_burst(announcer, clock)
    announcer.handle_events([event()])

    fleet.newcomer = True
    assert announcer.due_in_s() == NEWCOMER_HEARTBEAT_S
    fleet.needs_offers = True
    assert announcer.due_in_s() == MIN_INTERVAL_S


def test_batching_ends_when_the_swarm_is_idle(announcer: Announcer, clock: Clock) -> None:
    send_burst(announcer, clock)
    clock.now += HEARTBEAT_S
    assert next_message(announcer).offers == ()

    send_burst(announcer, clock)


def test_offers_are_limited_to_twice_the_free_slots(announcer: Announcer) -> None:
    announcer.handle_events([event() for _ in range(1000)])
    assert len(next_message(announcer).offers) == 16

    announcer.handle_events([event() for _ in range(10)])
    assert next_message(announcer).offers == ()


def test_closing_an_offer_frees_capacity(announcer: Announcer) -> None:
    first = event()
    announcer.handle_events([first, *(event() for _ in range(15))])
    next_message(announcer)
    announcer.handle_events([event(first.task, source=Status.PENDING, to=Status.ACTIVE)])
    announcer.handle_events([event(), event()])

    message = next_message(announcer)
    assert message.closed == (first.task,)
    assert len(message.offers) == 1


def test_only_announced_tasks_are_closed(announcer: Announcer) -> None:
    events = [event() for _ in range(20)]
    announcer.handle_events(events)
    next_message(announcer)
    announcer.handle_events([event(submitted.task, source=Status.PENDING, to=Status.ACTIVE) for submitted in events])

    assert len(next_message(announcer).closed) == 16


def test_task_granted_before_sending_is_not_announced(announcer: Announcer) -> None:
    submitted = event()
    announcer.handle_events([submitted])
    announcer.handle_events([event(submitted.task, source=Status.PENDING, to=Status.ACTIVE)])

    message = next_message(announcer)
    assert message.offers == ()
    assert message.closed == ()


def test_requeued_task_is_offered_again(announcer: Announcer) -> None:
    submitted = event()
    announcer.handle_events([submitted])
    next_message(announcer)
    announcer.handle_events([event(submitted.task, source=Status.PENDING, to=Status.ACTIVE)])
    announcer.handle_events([event(submitted.task, source=Status.ACTIVE, to=Status.PENDING)])

    message = next_message(announcer)
    assert [offer.id for offer in message.offers] == [submitted.task]
    assert message.closed == ()


def test_task_without_eligible_workers_is_not_announced(announcer: Announcer) -> None:
    announcer.handle_events([event(requires=Requires(region="mars"))])
    assert next_message(announcer).offers == ()


def test_expired_offers_free_capacity(announcer: Announcer, clock: Clock) -> None:
    announcer.handle_events([event() for _ in range(16)])
    next_message(announcer)
    clock.now += OFFER_TTL_S
    announcer.handle_events([event()])

    assert len(next_message(announcer).offers) == 1


def test_message_respects_offer_and_size_limits(announcer: Announcer, fleet: FakeFleet) -> None:
    fleet.slots = 1000
    large = Requires(labels=tuple(f"{number:02}" + "x" * 60 for number in range(16)))
    announcer.handle_events([event() for _ in range(150)])
    announcer.handle_events([event(requires=large) for _ in range(150)])

    sizes = []
    while announcer._offers:
        body = announcer.message()
        assert len(body) <= MAX_GOSSIP_BYTES
        sizes.append(len(decode(body, Announcement).offers))
    assert sum(sizes) == 300
    assert max(sizes) == MAX_OFFERS_PER_MESSAGE


def test_messages_have_increasing_sequence_and_fleet_size(announcer: Announcer, fleet: FakeFleet) -> None:
    fleet.live, fleet.spread = 9, 0.3
    first, second = next_message(announcer), next_message(announcer)

    assert (first.epoch, first.seq) < (second.epoch, second.seq)
    assert (second.live_workers, second.spread_s, second.root) == (9, 0.3, ROOT)


def test_idle_root_sends_heartbeats(announcer: Announcer, clock: Clock) -> None:
    announcer.message()
    clock.now += HEARTBEAT_S - 1
    assert announcer.due_in_s() == pytest.approx(1)
    clock.now += 1
    assert announcer.due_in_s() == 0


async def test_loop_sends_when_woken(fleet: FakeFleet) -> None:
    loop = asyncio.get_running_loop()
    announcer = Announcer(fleet, root=ROOT, epoch=7, clock=loop.time)
    woken = asyncio.Event()
    sent: asyncio.Queue[bytes] = asyncio.Queue()
    sending = asyncio.create_task(announce(announcer, woken, sent.put_nowait))
    async with asyncio.timeout(HEARTBEAT_S / 2):
        assert decode(await sent.get(), Announcement).offers == ()
        announcer.handle_events([event()])
        woken.set()
        assert len(decode(await sent.get(), Announcement).offers) == 1
    sending.cancel()
    await asyncio.wait([sending])


async def test_loop_skips_immediately_claimed_tasks(fleet: FakeFleet) -> None:
    loop = asyncio.get_running_loop()
    announcer = Announcer(fleet, root=ROOT, epoch=7, clock=loop.time)
    woken = asyncio.Event()
    sent: asyncio.Queue[bytes] = asyncio.Queue()
    sending = asyncio.create_task(announce(announcer, woken, sent.put_nowait))
    await sent.get()
    claimed, unclaimed = event(), event()
    announcer.handle_events([claimed, unclaimed])
    woken.set()
    await asyncio.sleep(0)
    announcer.handle_events([event(claimed.task, source=Status.PENDING, to=Status.ACTIVE)])
    async with asyncio.timeout(HEARTBEAT_S / 2):
        assert [offer.id for offer in decode(await sent.get(), Announcement).offers] == [unclaimed.task]
    sending.cancel()
    await asyncio.wait([sending])


def test_new_worker_gets_heartbeat_within_a_second(clock: Clock) -> None:
    fleet = FakeFleet()
    announcer = Announcer(fleet, root=ROOT, epoch=7, clock=clock)
    announcer.message()
    assert announcer.due_in_s() == HEARTBEAT_S

    fleet.newcomer = True
    assert announcer.due_in_s() == NEWCOMER_HEARTBEAT_S
    clock.now += NEWCOMER_HEARTBEAT_S
    assert announcer.due_in_s() == 0
