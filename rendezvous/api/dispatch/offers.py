"""The choice of the workers to tell about a task. Gossip and direct notices carry the decision.

Pages are offered to idle workers in turns. The ledger chooses those that can be claimed now
(``rendezvous.ledger.tasks.offers``). Each is offered to one worker and kept for it, so that workers do not race. A race
would waste claims, and the nearest worker would always win it.

The offer travels by gossip, or over the session of a worker outside the mesh. If it is not claimed in time, the worker
gets a direct notice, and soon afterwards the task is offered to the next one. If that fails too, it is offered to all.

Tasks without URLs, and the new pages of a busy swarm, go to idle workers by direct notice. They are announced only if
they stay unclaimed.
"""

from __future__ import annotations

import math
import random
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final, Protocol

import msgspec

from rendezvous.fleet import matching
from rendezvous.fleet.pending_offers import PendingOffer
from rendezvous.fleet.registry import Fleet
from rendezvous.fleet.timing import MAX_SIMULTANEOUS_CLAIMANTS
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.ledger.tasks.offers import WORKERS_PER_TRIAL, ChooseOffers, IdleWorker
from swarm.model import Actor, Status, TaskId, Transition
from swarm.wire import Offer, encode
from swarm.wire.gossip import tag_recipient
from swarm.wire.tasks import NO_HOST

#: The time for an offer to cross the mesh, and for a nearby worker's claim to return.
CLAIM_TIMEOUT_S: Final = 1.0
#: The same for a direct notice.
NOTICE_TIMEOUT_S: Final = 0.25
#: Workers report their own round trips, so this limits how long one can hold up a page.
MAX_ROUND_TRIP_S: Final = 2.5
#: A worker claims at most this many offers in one poll. The same poll asks for other tasks to fill its slots.
MAX_OFFERS_PER_WORKER: Final = 8
#: A message costs each worker about as much CPU time as a page. A swarm that has started this many pages within the
#: window is therefore *busy*, and its offers are collected for the interval.
BUSY_PAGES: Final = 30
BUSY_WINDOW_S: Final = 3.0
BUSY_INTERVAL_S: Final = 1.0
#: Some tasks become claimable without an event, for example when a quarantine ends. Other workers find them with their
#: heartbeats, but for those that take only offers, the root must look.
RECHECK_INTERVAL_S: Final = 2.0
_MOVED_INTERVAL_S: Final = 0.05
#: A worker that joins late, or was busy with other work, catches up by at most this many pages.
MAX_MISSED_TURNS: Final = 5


class Announcer(Protocol):
    """The part of ``rendezvous.peer.announce.Announcer`` that the API server uses. It may not import the peer."""

    def publish(self, offer: Offer) -> bool: ...

    def handle_events(self, events: Sequence[LedgerEvent]) -> None: ...


class Offers:
    """The offers that await their claims, and the schedule for making more.

    Args:
        rng: breaks ties. With a fixed order, three workers and three sites would pair up, although only one may pay.
        notify: sends a direct notice of these tasks to a worker.

    Attributes:
        announcer: the root's gossip, if it runs a peer.
    """

    def __init__(
        self, ledger: Ledger, fleet: Fleet, *, rng: random.Random, notify: Callable[[Worker, tuple[TaskId, ...]], None]
    ) -> None:
        self.announcer: Announcer | None = None
        self._ledger: Final = ledger
        self._fleet: Final = fleet
        self._pending: Final = fleet.offers.by_task
        self._clock: Final = fleet.clock
        self._rng: Final = rng
        self._notify: Final = notify
        self._grant_times: Final = deque([-math.inf], maxlen=BUSY_PAGES)
        self._highest_turn = 0
        self._moved_at = -math.inf
        #: The workers that had pending offers after the last round.
        self._recipients: set[Worker] = set()
        #: The pending tasks whose offers have been overdue before.
        self._missed: Final[set[TaskId]] = set()
        #: While the ledger chooses offers, the tasks that have been taken in the meantime.
        self._taken: set[TaskId] | None = None
        self._chosen_at = -math.inf
        self._next_message_at = -math.inf
        self._due_at = math.inf

    @property
    def are_needed(self) -> bool:
        """False if there is neither gossip nor a choice of workers, so that a direct notice does the same sooner."""
        workers = list(islice(self._fleet.live(), 2))
        return len(workers) > 1 or any(self._is_in_mesh(worker) or worker.takes_only_offers for worker in workers)

    @property
    def is_busy(self) -> bool:
        return self._clock() - self._grant_times[0] < BUSY_WINDOW_S

    def handle_ready(self, events: Sequence[LedgerEvent]) -> bool:
        """Decide how workers learn of tasks that became ready. Return True if that needs a round of offers."""
        takes_turns = any(event.host != NO_HOST for event in events) and not self.is_busy and self.are_needed
        if takes_turns:
            self.request()
            events = [event for event in events if event.host == NO_HOST]
        is_moved = any(event.by is Actor.LEDGER and event.host != NO_HOST for event in events) and self.are_needed
        if is_moved:
            self._moved_at = self._clock()
        self._send_notices(events)
        if self.announcer is not None:
            self.announcer.handle_events(events)
        return takes_turns or is_moved

    def _send_notices(self, events: Sequence[LedgerEvent]) -> None:
        """Wake up to one idle worker for each task that became ready, and each whose filter accepts any of them."""
        is_loaded = self._fleet.load_meter.report_after_s > 0
        groups: dict[tuple[str, bytes, str | None], list[LedgerEvent]] = defaultdict(list)
        for event in events:
            groups[event.kind, encode(event.requires), event.code_sender].append(event)
        for group in groups.values():
            idle = []
            for worker in matching.list_idle(self._fleet, group[0].kind, group[0].requires, owner=group[0].owner):
                if (rules := worker.facts.filter) is None:
                    idle.append(worker)
                elif accepted := [event.task for event in group if rules.accepts(event.host, event.reward_wei)]:
                    self._notify(worker, tuple(accepted[: worker.free]))
            woken = idle if len(idle) <= len(group) else self._rng.sample(idle, len(group))
            for index, worker in enumerate(woken):
                if is_loaded and worker.takes_unoffered:  # it takes the head of the queue, which needs no lookups
                    self._notify(worker, ())
                    continue
                tasks = tuple(event.task for event in group[index :: len(woken)][: worker.free])
                if len(idle) >= max(len(group), MAX_SIMULTANEOUS_CLAIMANTS):  # otherwise any free worker may take them
                    self._fleet.offers.reserve(worker, tasks)
                self._notify(worker, tasks)

    def request(self, *, within_s: float = math.inf) -> None:
        """Look for tasks to offer in the next round, or within this time if the swarm is busy."""
        due_at = self._clock()
        if self.is_busy:
            due_at = min(self._next_message_at, due_at + within_s)
        self._due_at = min(self._due_at, due_at)

    def close(self, events: Sequence[LedgerEvent]) -> None:
        """Close the offers of tasks that are no longer pending, and count each granted page as a worker's turn."""
        closed = [event for event in events if event.source is Status.PENDING and event.to is not Status.PENDING]
        if self.announcer is not None:
            self.announcer.handle_events(closed)
        if self._taken is not None:
            self._taken.update(event.task for event in closed)
        now = self._clock()
        for event in closed:
            self._pending.pop(event.task, None)
            self._missed.discard(event.task)
            if event.move is Transition.GRANT and event.host != NO_HOST and event.worker is not None:
                self._grant_times.append(now)
                is_turn = event.detail is None  # only the grants of comparisons have one
                if is_turn and (worker := self._fleet.get(event.worker)) is not None:
                    self._count_turn(worker)

    async def round(self) -> float:
        """Follow up unclaimed offers, and make new ones if they are due. Return the delay until the next round."""
        self._follow_up()
        recipients = {pending.worker for pending in self._pending.values()}
        if self._recipients - recipients:  # their tasks may be left over, and they can take more
            self.request()
        self._recipients = recipients
        recheck_at = self._find_recheck_time()
        if min(self._due_at, recheck_at) <= self._clock():
            await self._make_offers()
            recheck_at = self._find_recheck_time()
        deadlines = (pending.expires_at for pending in self._pending.values())
        return max(0.0, min(self._due_at, recheck_at, *deadlines) - self._clock())

    def _find_recheck_time(self) -> float:
        """Return when to look for tasks on behalf of workers that never ask: after each poll, and periodically.

        A page that the ledger has moved may wait for one worker, which no notice names, and which may be polling.
        """
        if self._chosen_at < self._moved_at + CLAIM_TIMEOUT_S:
            return self._chosen_at + _MOVED_INTERVAL_S
        poll_times = [
            worker.last_poll or 0.0
            for worker in self._fleet.workers.values()
            if worker.takes_only_offers and self._fleet.is_live(worker) and self._can_receive_offers(worker)
        ]
        if not poll_times:
            return math.inf
        if max(poll_times) > self._chosen_at:
            return self._clock()
        return self._chosen_at + RECHECK_INTERVAL_S

    def _is_in_mesh(self, worker: Worker) -> bool:
        return worker.gossip and self.announcer is not None

    def _can_receive_offers(self, worker: Worker) -> bool:
        if worker.free == 0 or worker.woken or worker in self._recipients:
            return False
        if not (worker.takes_unoffered or worker.takes_only_offers):
            return False  # it was told to wait, and will ask again by itself
        return worker.session is not None or self._is_in_mesh(worker)

    async def _make_offers(self) -> None:
        # A site's tokens may not keep until the next message. Workers are then only woken, which is fastest.
        is_early = self.is_busy and self._clock() < self._next_message_at
        if not is_early:
            self._next_message_at = self._clock() + BUSY_INTERVAL_S
        self._chosen_at = self._clock()
        self._due_at = math.inf
        idle = {worker.ref: worker for worker in self._fleet.live() if self._can_receive_offers(worker)}
        if not idle:
            return
        chosen = await self._choose(sorted(idle.values(), key=lambda worker: (worker.turn, self._rng.random())))
        for ref, offers in chosen.items():
            worker = idle[ref]
            if is_early and worker.session is not None and worker.takes_unoffered:
                self._notify(worker, ())
            else:
                self._send(worker, offers)
        await self._plan_next_token()

    async def _plan_next_token(self) -> None:
        """Make more offers when a site gains a token. Its queue cannot signal that while it is open for a claim."""
        if self._pending and not self.is_busy:
            withheld = Counter(pending.offer.host for pending in self._pending.values())
            now = self._ledger.now()
            wait_s = await self._ledger.read(lambda reader: reader.find_spare_token_s(withheld, now), brief=True)
            self._due_at = min(self._due_at, self._clock() + wait_s)

    async def _choose(self, workers: Sequence[Worker]) -> dict[WorkerRef, list[Offer]]:
        op = ChooseOffers(workers=tuple(map(_describe, workers)), offered=tuple(self._pending))
        taken = self._taken = set[TaskId]()
        try:
            chosen = await self._ledger.call(op)
        finally:
            self._taken = None
        if chosen is None:
            self._due_at = self._clock()
            return {}
        if len(chosen) == WORKERS_PER_TRIAL:  # there may be enough for the next group too
            self._due_at = self._clock()
        return {ref: [offer for offer in offers if offer.id not in taken] for ref, offers in chosen.items()}

    def _send(self, worker: Worker, offers: Sequence[Offer]) -> None:
        self._recipients.add(worker)
        expires_at = self._clock() + CLAIM_TIMEOUT_S + _compute_allowance_s(worker)
        direct = []
        for offer in offers:
            self._pending[offer.id] = PendingOffer(offer, worker, expires_at=expires_at)
            if not self._announce(offer, worker):
                direct.append(offer.id)
        if direct:
            self._notify(worker, tuple(direct))

    def _announce(self, offer: Offer, worker: Worker) -> bool:
        """Send a worker its offer by gossip, and return False if it needs a direct notice instead."""
        if self.announcer is None or not worker.gossip:
            return False
        recipient = tag_recipient(worker.ref.instance, offer.id)
        return self.announcer.publish(msgspec.structs.replace(offer, recipient=recipient))

    def _follow_up(self) -> None:
        """Open each overdue offer to any worker that asks. If none does, forget it, so that it is made again."""
        now = self._clock()
        overdue: dict[Worker, list[TaskId]] = {}
        for task, pending in list(self._pending.items()):
            if now < pending.expires_at:
                continue
            if pending.is_open:
                del self._pending[task]
                continue
            pending.is_open = True
            pending.expires_at = now + NOTICE_TIMEOUT_S + _compute_allowance_s(pending.worker)
            if task in self._missed and self.announcer is not None:  # many workers may have vanished together
                pending.expires_at = max(pending.expires_at, now + CLAIM_TIMEOUT_S)
                self.announcer.publish(pending.offer)
            self._missed.add(task)
            overdue.setdefault(pending.worker, []).append(task)
        for worker, tasks in overdue.items():
            self._count_turn(worker)  # otherwise, a worker that ignores offers would always be next
            self._notify(worker, tuple(tasks))

    def _count_turn(self, worker: Worker) -> None:
        worker.turn = max(worker.turn, self._highest_turn - MAX_MISSED_TURNS) + 1
        self._highest_turn = max(self._highest_turn, worker.turn)


def _compute_allowance_s(worker: Worker) -> float:
    """Return the further time that a distant worker needs: for a poll that is under way, and then for its claim."""
    return 2 * min(worker.round_trip_s, MAX_ROUND_TRIP_S)


def _describe(worker: Worker) -> IdleWorker:
    limit = min(worker.free, MAX_OFFERS_PER_WORKER)
    return IdleWorker(ref=worker.ref, facts=worker.facts, limit=limit, takes_only_offers=worker.takes_only_offers)
