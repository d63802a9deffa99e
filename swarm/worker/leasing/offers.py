"""A bounded queue of announced tasks, and the schedule for claiming them.

Gossip is only a hint: a late, lost or forged offer costs at most one poll. Most offers name one worker, which
claims at once. For the others, a worker waits ``spread_s × hash(instance, task) / 2⁶⁴`` to avoid a thundering herd. A
few idle workers claim first, and the others see the offer closed before their delay ends.
"""

from __future__ import annotations

import hashlib
from collections.abc import Container, Iterable
from typing import Final

import attrs

from swarm.model import TaskId
from swarm.protocol.poll import Grant, PollRequest
from swarm.wire import Announcement, Hello, Offer, Requires
from swarm.wire.gossip import tag_recipient
from swarm.wire.tasks import RETIRED_LABELS

#: More than one worker can use, even with several roots, each of which announces at most twice the swarm's free slots.
#: The oldest offers are evicted first.
MAX_OFFERS: Final = 1_000
MAX_PRIORITY: Final = 9
#: For a fast path: every worker checks every offer, and most offers have no requirements.
_NO_REQUIREMENTS: Final = Requires()


def spread_share(instance: str, task: TaskId) -> float:
    """Return the fraction of ``spread_s``, in [0, 1), that an instance waits before claiming a task."""
    digest = hashlib.blake2b(f"{instance}/{task}".encode(), digest_size=8).digest()
    return int.from_bytes(digest, "big") / 2**64


def can_do(hello: Hello, offer: Offer) -> bool:
    """Check whether the worker might be eligible for an offer. The root makes the final decision."""
    if offer.kind not in hello.kinds:
        return False
    requires = offer.requires
    return requires == _NO_REQUIREMENTS or (
        set(requires.labels) <= RETIRED_LABELS.union(hello.labels)
        and requires.region in (None, hello.region)
        and all(hello.kinds.get(kind, version) == version for kind, version in requires.versions.items())
    )


@attrs.frozen(kw_only=True)
class _PendingOffer:
    at: float
    due_at: float
    priority: int
    is_gossip: bool = True


@attrs.frozen(kw_only=True)
class _Position:
    epoch: int
    seq: int


class OfferQueue:
    """Announced offers that have not been claimed yet.

    Args:
        hello: the worker's capabilities. Offers that need others are ignored.
        instance: the seed for this worker's delays.
    """

    def __init__(self, hello: Hello, *, instance: str) -> None:
        self._hello = hello
        self._instance = instance
        self._offers: dict[TaskId, _PendingOffer] = {}
        self._positions: dict[str, _Position] = {}
        #: The tasks from the last ``take`` that came by gossip instead of a wake-up.
        self.taken_from_gossip: frozenset[TaskId] = frozenset()
        #: None if it must be recomputed.
        self._first_due_at: float | None = None

    def __len__(self) -> int:
        return len(self._offers)

    def announced(self, announcement: Announcement, now: float, *, held: Container[TaskId] = ()) -> bool:
        """Add an announcement's new offers and remove its closed ones.

        Args:
            announcement: each root's messages arrive in order, possibly with gaps.
            now: the worker's clock, in seconds.
            held: tasks that the worker already holds.

        Returns:
            True if messages may have been missed, because of a sequence gap or a new epoch.
        """
        last = self._positions.get(announcement.root)
        self._positions[announcement.root] = _Position(epoch=announcement.epoch, seq=announcement.seq)
        self.close(announcement.closed)
        for offer in announcement.offers:
            if offer.id not in held:
                self._add_announced(offer, now, spread_s=announcement.spread_s)
        self._evict()
        if last is None:
            return False
        return announcement.epoch != last.epoch or announcement.seq != last.seq + 1

    def _add_announced(self, offer: Offer, now: float, *, spread_s: float) -> None:
        if offer.recipient is not None:
            if offer.recipient == tag_recipient(self._instance, offer.id):
                self._offers[offer.id] = _PendingOffer(at=now, due_at=now, priority=MAX_PRIORITY)
        elif offer.id not in self._offers and can_do(self._hello, offer):
            wait_s = spread_s and spread_s * spread_share(self._instance, offer.id)
            self._offers[offer.id] = _PendingOffer(at=now, due_at=now + wait_s, priority=offer.priority)

    def add(self, tasks: Iterable[TaskId], now: float) -> None:
        """Add tasks that the root has picked for this worker. They are due immediately, with top priority."""
        self._first_due_at = None
        for task in tasks:
            self._offers[task] = _PendingOffer(at=now, due_at=now, priority=MAX_PRIORITY, is_gossip=False)
        self._evict()

    def _evict(self) -> None:
        while len(self._offers) > MAX_OFFERS:
            del self._offers[next(iter(self._offers))]

    def close(self, tasks: Iterable[TaskId]) -> None:
        """Remove offers that have been claimed, by this worker or another."""
        self._first_due_at = None
        for task in tasks:
            self._offers.pop(task, None)

    def take(self, now: float, *, limit: int) -> tuple[TaskId, ...]:
        """Pop up to ``limit`` due offers, ordered by priority, then by due time, then by arrival."""
        if limit <= 0 or not self._offers:
            self.taken_from_gossip = frozenset()
            return ()
        due = [(-offer.priority, offer.due_at, task) for task, offer in self._offers.items() if offer.due_at <= now]
        taken = tuple(task for _, _, task in sorted(due, key=lambda entry: entry[:2])[:limit])
        self.taken_from_gossip = frozenset(task for task in taken if self._offers[task].is_gossip)
        self.close(taken)
        return taken

    def list_gossiped(self, request: PollRequest, grants: Iterable[Grant]) -> Container[TaskId]:
        """Return the granted tasks that an announcement had named, given the poll that followed the last ``take``.

        An announcement can arrive during that poll, which then gets the task without having claimed it.
        """
        granted = {grant.task.id for grant in grants}
        unclaimed = {task for task in granted if task in self._offers and self._offers[task].is_gossip}
        return unclaimed | self.taken_from_gossip.intersection(request.offers, granted)

    def due_in_s(self, now: float) -> float | None:
        """Return the time until the first offer is due, or None if the queue is empty."""
        if not self._offers:
            return None
        if self._first_due_at is None:
            self._first_due_at = min(offer.due_at for offer in self._offers.values())
        return max(0.0, self._first_due_at - now)

    def discard_until(self, moment: float) -> None:
        """Discard the offers received up to the given time.

        If a poll yields fewer grants than requested, other workers have claimed all older offers. Without this rule,
        ten workers sent 11,000 useless claims after one burst.
        """
        self.close([task for task, offer in self._offers.items() if offer.at <= moment])
