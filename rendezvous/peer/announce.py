"""The root's gossip messages. ``Announcer`` does no I/O; ``announce`` sends its messages.

``publish`` takes the offers that ``api.dispatch.offers`` has chosen, and sends them at once.

``handle_events`` takes the tasks of which workers were told directly (``api.dispatch.waker``), and announces those that
are still unclaimed after a head start: at most ``OFFERS_PER_SLOT`` per free slot of the eligible workers. This gives
four to five times the throughput of announcing every task. On a loaded root, only workers that depend on gossip count.

``closed`` lists only tasks that were announced. A lost message adds latency but never loses a task.
"""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

import attrs

from rendezvous.fleet import matching
from rendezvous.fleet.registry import Fleet
from rendezvous.ledger.models.ops import LedgerEvent
from swarm.model import Status, TaskId
from swarm.wire import (
    MAX_CLOSED_PER_MESSAGE,
    MAX_GOSSIP_BYTES,
    MAX_OFFERS_PER_MESSAGE,
    MAX_ROOT_URL_CHARS,
    Announcement,
    Offer,
    encode,
)

VERSION: Final = 1
#: Minimum time between messages. A py-libp2p mesh sustains about 20 messages per second.
MIN_INTERVAL_S: Final = 0.05
#: A message costs each worker about as much CPU time as a page. After this many in a row, offers are sent in batches,
#: unless a worker relies on them. The others are also woken through their sessions.
MAX_BURST_MESSAGES: Final = 10
BATCH_INTERVAL_S: Final = 5.0
#: Maximum time between messages. An empty message serves as a heartbeat.
HEARTBEAT_S: Final = 10.0
#: Heartbeat interval while a new worker is waiting for its first message.
NEWCOMER_HEARTBEAT_S: Final = 1.0
OFFERS_PER_SLOT: Final = 2
#: An unclaimed offer stops counting against the limit after this time, so that tasks of a rate-limited host, for
#: example, do not hold back other offers.
OFFER_TTL_S: Final = 2.0
#: Maximum number of offers tracked so that they can be closed later.
MAX_OPEN_OFFERS: Final = 20_000
#: Space reserved for everything except offers and closed IDs.
_ENVELOPE_BYTES: Final = 400 + 2 * MAX_ROOT_URL_CHARS
#: Size of a quoted task ID and a comma.
_CLOSED_BYTES: Final = 39

#: A task's kind, encoded requirements and sender of code. Tasks in one group have the same eligible workers.
_OfferGroup = tuple[str, bytes, str | None]


@attrs.frozen(kw_only=True)
class _OpenOffer:
    """A task that was announced, or is about to be."""

    group: _OfferGroup
    expires_at: float


class Announcer:
    """A builder and scheduler of gossip messages.

    Args:
        fleet: The workers that may receive offers.
        root: This root's peer ID.
        epoch: A number that increases with each restart.
        clock: A monotonic clock, in seconds.
        root_url: This root's URL.
        term: The ledger's term.
        head_start_s: The delay before a task is announced, during which woken workers can claim it.
    """

    def __init__(
        self,
        fleet: Fleet,
        *,
        root: str,
        epoch: int,
        clock: Callable[[], float],
        root_url: str | None = None,
        term: int = 0,
        head_start_s: float = 0.0,
    ) -> None:
        self._fleet = fleet
        self._root = root
        self._epoch = epoch
        self._clock = clock
        self.set_root_url(root_url)
        self._term = term
        self._head_start_s = head_start_s
        #: Called when ``publish`` has made a message due.
        self.on_publish: Callable[[], None] = lambda: None
        #: The unsent offers from ``publish``, which are never batched.
        self._urgent: set[TaskId] = set()
        self._seq = 0
        self._sent_at = float("-inf")
        #: The number of messages since the last empty one.
        self._burst = 0
        #: Unsent offers, each with its encoding and earliest send time.
        self._offers: OrderedDict[TaskId, tuple[Offer, bytes, float]] = OrderedDict()
        self._closed: OrderedDict[TaskId, None] = OrderedDict()
        #: Offers that are not yet closed, oldest first. Only the unexpired (live) ones count against the limit.
        self._open: OrderedDict[TaskId, None] = OrderedDict()
        self._live_counts: Counter[_OfferGroup] = Counter()
        self._live_offers: OrderedDict[TaskId, _OpenOffer] = OrderedDict()

    def set_root_url(self, url: str | None) -> None:
        """Set the URL that messages carry, for workers that have lost the root."""
        self._root_url = url if url is not None and len(url) <= MAX_ROOT_URL_CHARS else None

    def handle_events(self, events: Sequence[LedgerEvent]) -> None:
        """Queue offers for newly pending tasks, and close offers for tasks that are no longer pending."""
        now = self._clock()
        self._expire_offers(now)
        capacity: dict[_OfferGroup, int] = {}
        for event in events:
            if event.to is Status.PENDING:
                self._offer(event, now, capacity)
            elif event.source is Status.PENDING:
                self._close(event.task)

    def publish(self, offer: Offer) -> bool:
        """Queue an offer for the next message. Return False if it is not for every peer to read."""
        if offer.requires.trusted:
            return False
        self._closed.pop(offer.id, None)
        self._discard(offer.id)
        self._offers[offer.id] = (offer, encode(offer), self._clock())
        self._offers.move_to_end(offer.id, last=False)
        self._urgent.add(offer.id)
        if offer.recipient is None:  # any other is closed in the message that carries it
            self._track(offer.id)
        self.on_publish()
        return True

    def due_in_s(self) -> float:
        """Return the time until the next message is due, or 0 if it is due now."""
        elapsed_s = self._clock() - self._sent_at
        if self._urgent:
            return max(0.0, MIN_INTERVAL_S - elapsed_s)
        if self._closed:
            return max(0.0, self._interval_s() - elapsed_s)
        if self._offers:
            _, _, send_at = next(iter(self._offers.values()))
            return max(0.0, self._interval_s() - elapsed_s, send_at - self._clock())
        return max(0.0, (NEWCOMER_HEARTBEAT_S if self._fleet.has_newcomer() else HEARTBEAT_S) - elapsed_s)

    def message(self) -> bytes:
        """Build the next message, of up to 100 offers and 60 KB. Anything that does not fit stays queued."""
        self._sent_at = self._clock()
        self._seq += 1
        free_bytes = MAX_GOSSIP_BYTES - _ENVELOPE_BYTES
        offers: list[Offer] = []
        while self._offers and len(offers) < MAX_OFFERS_PER_MESSAGE:
            task, (offer, encoded, send_at) = next(iter(self._offers.items()))
            size_bytes = len(encoded) + 1 + _CLOSED_BYTES
            if size_bytes > free_bytes or send_at > self._sent_at:
                break
            del self._offers[task]
            self._urgent.discard(task)
            offers.append(offer)
            free_bytes -= size_bytes
        closed = [offer.id for offer in offers if offer.recipient is not None]
        while self._closed and len(closed) < MAX_CLOSED_PER_MESSAGE and free_bytes >= _CLOSED_BYTES:
            closed.append(self._closed.popitem(last=False)[0])
            free_bytes -= _CLOSED_BYTES
        self._burst = self._burst + 1 if offers or closed else 0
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
                door=self._root_url,
                term=self._term,
            )
        )

    def _is_batching(self) -> bool:
        return self._burst >= MAX_BURST_MESSAGES and not matching.anyone_needs_offers(self._fleet)

    def _interval_s(self) -> float:
        if not self._is_batching():
            return MIN_INTERVAL_S
        return NEWCOMER_HEARTBEAT_S if self._fleet.has_newcomer() else BATCH_INTERVAL_S

    def _offer(self, event: LedgerEvent, now: float, capacity: dict[_OfferGroup, int]) -> None:
        self._closed.pop(event.task, None)
        if event.task in self._open:
            self._discard(event.task)
        if event.requires.trusted:  # every peer can read gossip
            return
        group: _OfferGroup = (event.kind, encode(event.requires), event.code_sender)
        if group not in capacity:
            slots = matching.count_free_slots(self._fleet, event.kind, event.requires, owner=event.owner)
            capacity[group] = OFFERS_PER_SLOT * slots - self._live_counts[group]
            if self._is_batching():  # a backlog would delay later offers
                capacity[group] = min(capacity[group], MAX_OFFERS_PER_MESSAGE - len(self._offers))
        if capacity[group] <= 0:
            return
        capacity[group] -= 1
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
        self._live_offers[event.task] = _OpenOffer(group=group, expires_at=now + OFFER_TTL_S)
        self._live_counts[group] += 1
        self._track(event.task)

    def _track(self, task: TaskId) -> None:
        self._open[task] = None
        while len(self._open) > MAX_OPEN_OFFERS:
            self._discard(next(iter(self._open)))

    def _close(self, task: TaskId) -> None:
        if task not in self._open and task not in self._urgent:
            return
        unsent = task in self._offers
        self._discard(task)
        if not unsent:
            self._closed[task] = None

    def _discard(self, task: TaskId) -> None:
        self._open.pop(task, None)
        self._offers.pop(task, None)
        self._urgent.discard(task)
        self._uncount(task)

    def _uncount(self, task: TaskId) -> None:
        offer = self._live_offers.pop(task, None)
        if offer is not None:
            self._live_counts[offer.group] -= 1
            if self._live_counts[offer.group] <= 0:
                del self._live_counts[offer.group]

    def _expire_offers(self, now: float) -> None:
        while self._live_offers:
            task, offer = next(iter(self._live_offers.items()))
            if offer.expires_at > now:
                return
            self._uncount(task)


async def announce(announcer: Announcer, woken: asyncio.Event, publish: Callable[[bytes], None]) -> None:
    """Publish announcements and heartbeats until cancelled.

    Args:
        announcer: The source of messages. The caller passes ledger events to it.
        woken: Set by the caller after passing new events.
        publish: Sends a message through the peer without blocking.
    """
    announcer.on_publish = woken.set
    while True:
        wait_s = announcer.due_in_s()
        if wait_s > 0:
            woken.clear()
            try:
                async with asyncio.timeout(min(wait_s, NEWCOMER_HEARTBEAT_S)):  # recheck for new workers
                    await woken.wait()
            except TimeoutError:
                pass
            continue
        publish(announcer.message())
