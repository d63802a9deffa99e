"""Ledger events → gossip batches (DESIGN §5).

Only what can soon be taken is announced: at most ``OFFERS_PER_SLOT`` times the free slots of the workers that may have
it (measured: four to five times the throughput of announcing all), and ``closed`` names only what was announced. A
lost message costs latency, never a task. Idle workers are woken over their sessions first (``api.dispatch.waker``):
what they take within ``RESERVED_S`` is never announced. ``Announcer`` is pure bookkeeping over values and a clock;
``announce`` is the loop that sends.
"""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

import attrs

from rendezvous.fleet import Fleet
from rendezvous.ledger.models.ops import LedgerEvent
from swarm.model import Status, TaskId
from swarm.wire import (
    MAX_CLOSED_PER_MESSAGE,
    MAX_DOOR_CHARS,
    MAX_GOSSIP_BYTES,
    MAX_OFFERS_PER_MESSAGE,
    Announcement,
    Offer,
    encode,
)

VERSION: Final = 1
#: Messages leave at most this often, seconds: 20 a second is what a Python mesh carries (facts/libp2p.md).
GATHER_S: Final = 0.05
#: Something is said this often, if only an empty message, seconds.
HEARTBEAT_S: Final = 10.0
#: … and this often while a worker that has just come waits for its first word.
WELCOME_S: Final = 1.0
OFFERS_PER_SLOT: Final = 2
#: An announced task that nobody asked for in this time (its host is paced, say) doesn't keep others unheard, seconds.
OFFER_TTL_S: Final = 2.0
#: Announced tasks that are remembered in order to close them.
MAX_REMEMBERED: Final = 20_000
#: Room for all of a message that isn't an offer or a closed id.
_ENVELOPE_BYTES: Final = 400 + 2 * MAX_DOOR_CHARS
#: A quoted id and its comma.
_CLOSED_BYTES: Final = 39

#: What decides who may have a task, as far as the announcer cares.
_Class = tuple[str, bytes]


@attrs.frozen(kw_only=True)
class _Open:
    """A task that was announced, or is about to be."""

    group: _Class
    until: float


class Announcer:
    """Decides what is said, and when.

    Args:
        fleet: who may hear it.
        root: our peer id.
        epoch: rises from start to start (nanoseconds since 1970).
        clock: monotonic seconds.
        door: where our door is.
        term: of our ledger.
        head_start_s: how long a task is left to those who were woken for it before it is announced.
    """

    def __init__(
        self,
        fleet: Fleet,
        *,
        root: str,
        epoch: int,
        clock: Callable[[], float],
        door: str | None = None,
        term: int = 0,
        head_start_s: float = 0.0,
    ) -> None:
        self._fleet = fleet
        self._root = root
        self._epoch = epoch
        self._clock = clock
        self._door = door if door is not None and len(door) <= MAX_DOOR_CHARS else None
        self._term = term
        self._head_start_s = head_start_s
        self._seq = 0
        self._sent_at = float("-inf")
        #: To be announced, each as it is written too, and from when on.
        self._offers: OrderedDict[TaskId, tuple[Offer, bytes, float]] = OrderedDict()
        self._closed: OrderedDict[TaskId, None] = OrderedDict()
        #: Announced and not closed yet, the oldest first; those past their time to live don't count against the cap.
        self._open: OrderedDict[TaskId, _Open] = OrderedDict()
        self._counted: Counter[_Class] = Counter()
        self._counting: OrderedDict[TaskId, _Open] = OrderedDict()

    def take(self, events: Sequence[LedgerEvent]) -> None:
        """Note what happened in the ledger."""
        now = self._clock()
        self._age(now)
        free: dict[_Class, int] = {}
        for event in events:
            if event.to is Status.PENDING:
                self._offer(event, now, free)
            elif event.source is Status.PENDING:
                self._close(event.task)

    def due_in_s(self) -> float:
        """How long until the next message should leave, seconds; 0 is now."""
        since = self._clock() - self._sent_at
        if self._closed:
            return max(0.0, GATHER_S - since)
        if self._offers:
            _, _, may_leave_at = next(iter(self._offers.values()))
            return max(0.0, GATHER_S - since, may_leave_at - self._clock())
        return max(0.0, (WELCOME_S if self._fleet.has_newcomer() else HEARTBEAT_S) - since)

    def message(self) -> bytes:
        """The next message: up to 100 offers and 60 KB; what doesn't fit waits for the one after."""
        self._sent_at = self._clock()
        self._seq += 1
        free_bytes = MAX_GOSSIP_BYTES - _ENVELOPE_BYTES
        offers: list[Offer] = []
        while self._offers and len(offers) < MAX_OFFERS_PER_MESSAGE:
            task, (offer, encoded, may_leave_at) = next(iter(self._offers.items()))
            if len(encoded) + 1 > free_bytes or may_leave_at > self._sent_at:
                break
            del self._offers[task]
            offers.append(offer)
            free_bytes -= len(encoded) + 1
        closed: list[TaskId] = []
        while self._closed and len(closed) < MAX_CLOSED_PER_MESSAGE and free_bytes >= _CLOSED_BYTES:
            closed.append(self._closed.popitem(last=False)[0])
            free_bytes -= _CLOSED_BYTES
        return encode(
            Announcement(
                v=VERSION,
                root=self._root,
                epoch=self._epoch,
                seq=self._seq,
                offers=tuple(offers),
                closed=tuple(closed),
                live_workers=self._fleet.live_count(),
                spread_s=self._fleet.spread_s(),
                door=self._door,
                term=self._term,
            )
        )

    def _offer(self, event: LedgerEvent, now: float, free: dict[_Class, int]) -> None:
        self._closed.pop(event.task, None)
        if event.task in self._open:
            self._forget(event.task)
        group: _Class = (event.kind, encode(event.requires))
        if group not in free:
            slots = self._fleet.free_slots(event.kind, event.requires)
            free[group] = OFFERS_PER_SLOT * slots - self._counted[group]
        if free[group] <= 0:
            return
        free[group] -= 1
        offer = Offer(
            id=event.task,
            kind=event.kind,
            host=event.host,
            priority=event.priority,
            tier=event.tier,
            reward_wei=str(event.reward_wei),
            requires=event.requires,
        )
        self._offers[event.task] = (offer, encode(offer), now + self._head_start_s)
        self._open[event.task] = self._counting[event.task] = _Open(group=group, until=now + OFFER_TTL_S)
        self._counted[group] += 1
        while len(self._open) > MAX_REMEMBERED:
            self._forget(next(iter(self._open)))

    def _close(self, task: TaskId) -> None:
        if task not in self._open:
            return
        unsent = task in self._offers
        self._forget(task)
        if not unsent:
            self._closed[task] = None

    def _forget(self, task: TaskId) -> None:
        self._open.pop(task, None)
        self._offers.pop(task, None)
        self._uncount(task)

    def _uncount(self, task: TaskId) -> None:
        counting = self._counting.pop(task, None)
        if counting is not None:
            self._counted[counting.group] -= 1
            if self._counted[counting.group] <= 0:
                del self._counted[counting.group]

    def _age(self, now: float) -> None:
        while self._counting:
            task, counting = next(iter(self._counting.items()))
            if counting.until > now:
                return
            self._uncount(task)


async def announce(announcer: Announcer, woken: asyncio.Event, publish: Callable[[bytes], None]) -> None:
    """Send until cancelled: at once when idle, else gathered; a heartbeat where there is no news.

    Args:
        announcer: the bookkeeping; somebody else feeds it ``take``.
        woken: set by whoever feeds it.
        publish: hands a message to the peer; never waits.
    """
    while True:
        wait_s = announcer.due_in_s()
        if wait_s > 0:
            woken.clear()
            try:
                async with asyncio.timeout(min(wait_s, WELCOME_S)):  # a newcomer may have come meanwhile
                    await woken.wait()
            except TimeoutError:
                pass
            continue
        publish(announcer.message())
