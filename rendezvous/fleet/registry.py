"""The API server's in-memory registry of workers, their sessions and their free slots.

Every poll updates the registry. Anything that must survive a restart is also saved to the ledger
(``SaveWorkerStatus``). A worker is live for ``LIVE_S`` after its last poll. It is evicted after ``EVICT_AFTER_S`` of
silence, and reloaded from the ledger if it returns.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

import attrs
import msgspec

from rendezvous.fleet import timing
from rendezvous.fleet.duplicates import Copies
from rendezvous.fleet.load import LoadMeter
from rendezvous.fleet.worker import Worker, WorkerState, facts_of
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import SeenWorker
from rendezvous.ledger.policy.egress import prefix_of
from rendezvous.ledger.policy.eligibility import WorkerFacts, check_sender
from rendezvous.ledger.state.live_workers import LIVE_S
from swarm.model import Address, TaskId
from swarm.protocol.poll import PollRequest
from swarm.wire import Hello, Offer, Requires
from swarm.wire.workers import Stall

#: A new worker that receives no gossip within this time is unlikely to receive any.
NEWCOMER_S: Final = 30.0
#: Worker counts are cached for this long, because recounting on every poll would be quadratic.
COUNT_TTL_S: Final = 0.05
#: A task offered to an idle worker is reserved for this long. Otherwise, a worker that happens to be reporting a result
#: would take it, and a small job would run on one worker while others stay idle.
RESERVED_S: Final = 0.1
#: A silent worker is listed as offline for this long. The list must be bounded, since admission may be open.
EVICT_AFTER_S: Final = 3600.0
_NO_REQUIREMENTS: Final = Requires()


class Slots(NamedTuple):
    """A number of slots, and how many of them have a task."""

    total: int
    busy: int

    @property
    def free(self) -> int:
        return self.total - self.busy


@attrs.define
class PendingOffer:
    """An offer that awaits its claim. Until it is opened to all, only its worker can have the task."""

    offer: Offer
    worker: Worker
    expires_at: float
    is_open: bool = False


def count_busy_slots(slots: int, active: int) -> int:
    """Return the number of a worker's slots that have a task. Any further tasks are queued or being uploaded."""
    return min(slots, active)


async def _load_nothing(_ref: WorkerRef) -> None:
    return None


class Fleet:
    """The workers that have recently polled a root.

    Args:
        clock: returns monotonic seconds.
        fits: checks a worker's capabilities against a task kind and its requirements.
        recall: loads a worker's saved status from the ledger.
        recall_peer_id: loads the peer ID that a worker enrolled with.
    """

    def __init__(
        self,
        *,
        clock: Callable[[], float],
        fits: Callable[[WorkerFacts, str, Requires], bool],
        recall: Callable[[WorkerRef], Awaitable[SeenWorker | None]] = _load_nothing,
        recall_peer_id: Callable[[WorkerRef], Awaitable[str | None]] = _load_nothing,
    ) -> None:
        self._clock = clock
        self._fits = fits
        self._load_worker = recall
        self._load_peer_id = recall_peer_id
        self.load_meter: Final = LoadMeter(clock)
        self._workers: dict[WorkerRef, Worker] = {}
        self._copies: defaultdict[WorkerRef, Copies] = defaultdict(Copies)
        #: The worker and expiry time of each task reservation, oldest first.
        self._reserved: dict[TaskId, tuple[Worker, float]] = {}
        #: See ``rendezvous.api.dispatch.offers``.
        self.offers: Final[dict[TaskId, PendingOffer]] = {}
        #: The monotonic time of the latest poll on any root.
        self.last_poll_at = float("-inf")
        #: The monotonic time of the latest hello.
        self._introduced_at = float("-inf")
        self._loaded_at = float("-inf")
        self._counted_at = -1.0
        self._live = 0
        self._with_free_slots = 0
        #: Set when a worker leaves ready tasks, and cleared when others are woken for them.
        self.has_leftovers = False
        #: A recent copy of the trusted addresses. The ledger has the last word on every grant.
        self.trusted: frozenset[Address] = frozenset()
        #: The labels that only certain addresses may have. They are dropped from the hellos of all others.
        self.reserved_labels: Final[dict[str, set[Address]]] = {}
        #: The reason for a pause of the swarm, as last seen. Polls that skip the ledger are answered with it.
        self.paused: str | None = None

    def clock(self) -> float:
        """Return the monotonic time by which the workers' states are dated."""
        return self._clock()

    # ── updates ───────────────────────────────────────────────────────────────────────────────────────────────────

    def load(self, seen: Iterable[SeenWorker]) -> None:
        """Load saved workers from the ledger. They are offline until they poll."""
        self._loaded_at = self._clock()
        for status in seen:
            worker = self.get_or_create(status.worker, status.payout)
            worker.restore(status, is_trusted=worker.ref.address in self.trusted)

    def merge_remote(
        self, seen: Iterable[SeenWorker], *, now: float
    ) -> tuple[tuple[WorkerRef, WorkerFacts, float], ...]:
        """Merge in workers that polled other roots. They have no free slots on this root.

        Args:
            seen: the saved status of workers that recently polled any root.
            now: the current ledger time.

        Returns:
            The identity, capabilities and poll time of each worker whose latest poll went to another root.
        """
        remote = []
        for status in seen:
            known = self._workers.get(status.worker)
            if known is not None and (known.unsaved or known.session is not None or status.at <= known.seen_at):
                continue
            self.load((status,))
            worker = self._workers[status.worker]
            worker.last_poll = self._clock() - max(0.0, now - status.at)
            self.last_poll_at = max(self.last_poll_at, worker.last_poll)
            worker.gossip, worker.free = False, 0
            remote.append((status.worker, worker.facts, status.at))
        self._counted_at = -1.0
        return tuple(remote)

    def get_or_create(self, ref: WorkerRef, payout: Address) -> Worker:
        """Return a worker's entry, creating it if necessary."""
        worker = self._workers.get(ref)
        if worker is None:
            worker = self._workers[ref] = Worker(ref=ref, payout=payout)
        worker.touched = self._clock()
        return worker

    async def get_or_load(self, ref: WorkerRef, payout: Address) -> Worker:
        """Return a worker's entry, loading it from the ledger or creating it if necessary.

        Raises:
            LedgerUnavailable: the worker is not in memory and the ledger can't be read.
        """
        if ref not in self._workers:
            saved = await self._load_worker(ref)
            if saved is None:  # it was removed, or has just enrolled at another root
                peer_id = await self._load_peer_id(ref)
                self._workers.setdefault(ref, Worker(ref=ref, payout=payout, peer_id=peer_id))
            elif ref not in self._workers:
                self.load((saved,))
        return self.get_or_create(ref, payout)

    def evict_silent(self) -> None:
        """Evict workers that have no session and have been silent for ``EVICT_AFTER_S``."""
        since = self._clock() - EVICT_AFTER_S
        for worker in list(self._workers.values()):
            if worker.is_refused and not worker.removed:
                continue
            if worker.touched < since and worker.session is None and not worker.unsaved:
                del self._workers[worker.ref]
                self._copies.pop(worker.ref, None)

    def __contains__(self, ref: WorkerRef) -> bool:
        return ref in self._workers

    def record_hello(self, worker: Worker, hello: Hello) -> None:
        """Record the capabilities in a worker's hello. Its peer ID is ignored, because only an enrolment proves one."""
        for label, addresses in self.reserved_labels.items():
            if worker.ref.address not in addresses:
                hello = msgspec.structs.replace(hello, labels=tuple(one for one in hello.labels if one != label))
        worker.hello = hello
        worker.facts = msgspec.structs.replace(
            facts_of(hello), prefix=worker.facts.prefix, is_trusted=worker.ref.address in self.trusted
        )
        worker.introduced = self._introduced_at = self._clock()
        worker.slots = hello.slots
        worker.takes_only_offers = True
        worker.unsaved = True

    def record_refusal(self, worker: Worker, version: str, stall: Stall) -> None:
        """Record the version with which a worker was refused. It stays listed until it returns or is removed."""
        hello = worker.hello or Hello(version=version, kinds={})
        self.record_hello(worker, msgspec.structs.replace(hello, version=version, stall=stall))
        self.leave(worker)
        worker.removed = False

    def set_trusted(self, trusted: frozenset[Address]) -> None:
        changed, self.trusted = self.trusted ^ trusted, trusted
        for worker in self._workers.values() if changed else ():
            worker.facts = msgspec.structs.replace(worker.facts, is_trusted=worker.ref.address in trusted)

    def record_network(self, worker: Worker, address: str) -> None:
        """Record the network prefix of a worker's IP address."""
        prefix = prefix_of(address)
        if prefix != worker.facts.prefix:
            worker.facts = msgspec.structs.replace(worker.facts, prefix=prefix)

    def admit_poll(self, worker: Worker, poll: PollRequest) -> bool:
        """Return False if a poll comes from a copy of the worker while another copy is active."""
        return self._copies[worker.ref].admit(poll.boot, poll.n, is_live=self.is_live(worker), now=self._clock())

    def record_poll(self, worker: Worker, *, free: int, gossip: bool, seen_at: float) -> None:
        worker.last_poll = self.last_poll_at = self._clock()
        worker.seen_at = seen_at
        worker.gossip = gossip
        worker.woken = worker.wants_work = False
        worker.removed = False
        worker.unsaved = True
        self.set_free(worker, free)

    def set_free(self, worker: Worker, free: int) -> None:
        worker.free = max(0, free)

    def set_at_limit(self, worker: Worker, at_limit: bool) -> None:
        worker.at_limit = at_limit
        self.has_leftovers |= at_limit

    def record_disconnect(self, worker: Worker) -> None:
        """Record that a worker's session has closed."""
        worker.session = None
        worker.disconnected_at = self._clock()

    def leave(self, worker: Worker) -> None:
        """Mark a worker that is shutting down as offline until it polls again."""
        worker.last_poll = None
        worker.free = 0
        self._counted_at = -1.0

    def remove(self, ref: WorkerRef) -> None:
        """Hide a worker from the list until it polls again."""
        worker = self._workers.get(ref)
        if worker is not None:
            worker.removed = True
            worker.last_poll = None
            self._counted_at = -1.0

    def pause(self, reason: str | None) -> None:
        """Notify all sessions that the swarm was paused, or resumed if ``reason`` is None."""
        self.paused = reason
        for worker in self._workers.values():
            if worker.session is not None:
                worker.session.pause(reason)

    def take_unsaved(self) -> tuple[SeenWorker, ...]:
        """Return the status of the workers that changed since the last call, and mark them as saved."""
        unsaved = [worker for worker in self._workers.values() if worker.unsaved and not worker.removed]
        for worker in unsaved:
            worker.unsaved = False
        return tuple(worker.build_status() for worker in unsaved)

    def mark_unsaved(self, seen: Iterable[SeenWorker]) -> None:
        """Mark workers as unsaved again after a failed write."""
        for status in seen:
            worker = self._workers.get(status.worker)
            if worker is not None:
                worker.unsaved = True

    # ── reservations ─────────────────────────────────────────────────────────────────────────────────────────────────

    def reserve(self, worker: Worker, tasks: Iterable[TaskId]) -> None:
        """Briefly reserve offered tasks for a worker, unless at least half of its slots are busy."""
        if 2 * worker.free > worker.slots:
            until = self._clock() + RESERVED_S
            self._reserved.update((task, (worker, until)) for task in tasks)

    def release(self, tasks: Iterable[TaskId]) -> None:
        """Drop the reservations of tasks that were granted to any worker."""
        for task in tasks:
            self._reserved.pop(task, None)

    def reserved(self, *, exclude: Worker) -> tuple[TaskId, ...]:
        """Return the tasks that are currently reserved for other workers."""
        now = self._clock()
        while self._reserved and next(iter(self._reserved.values()))[1] <= now:
            del self._reserved[next(iter(self._reserved))]
        return tuple(task for task, (worker, _) in self._reserved.items() if worker is not exclude)

    def find_withheld(self, worker: Worker) -> set[TaskId]:
        """Return the tasks that are on offer to other workers only."""
        return {task for task, pending in self.offers.items() if pending.worker is not worker and not pending.is_open}

    def close_claimed_offers(self, worker: Worker, claimed: Container[TaskId]) -> None:
        """Close the offers that a worker has answered, even in vain, or for which it has no room left."""
        for task, pending in list(self.offers.items()):
            if pending.worker is worker and (task in claimed or worker.free == 0):
                del self.offers[task]

    # ── queries ───────────────────────────────────────────────────────────────────────────────────────────────────

    def get(self, ref: WorkerRef) -> Worker | None:
        worker = self._workers.get(ref)
        return None if worker is None or worker.removed else worker

    def all(self) -> list[Worker]:
        """Return all listed workers, ordered by address and instance."""
        workers = [worker for worker in self._workers.values() if not worker.removed]
        return sorted(workers, key=lambda worker: (worker.ref.address, worker.ref.instance))

    def count(self) -> int:
        return sum(not worker.removed for worker in self._workers.values())

    def is_live(self, worker: Worker) -> bool:
        return worker.last_poll is not None and self._clock() - worker.last_poll <= LIVE_S

    def is_duplicated(self, worker: Worker) -> bool:
        """Return True if several copies of the worker's data directory are in use."""
        copies = self._copies.get(worker.ref)
        return copies is not None and copies.has_conflict(self._clock())

    def state(self, worker: Worker) -> str:
        """Return the worker's ``WorkerState``."""
        if not self.is_live(worker):
            return WorkerState.OFFLINE
        return WorkerState.READY if worker.free > 0 else WorkerState.BUSY

    def is_silent(self) -> bool:
        """Return True if the root's own network appears to be down."""
        return timing.is_cut_off(self._workers.values(), last_poll_at=self.last_poll_at, now=self._clock())

    def live(self) -> Iterator[Worker]:
        """Iterate over the workers that polled within ``LIVE_S``."""
        return (worker for worker in self._workers.values() if self.is_live(worker))

    def has_live_peer(self, peer_id: str) -> bool:
        """Return True if a live worker enrolled with this peer ID."""
        return any(worker.peer_id == peer_id for worker in self.live())

    def count_slots(self, active: Mapping[WorkerRef, int]) -> Slots:
        """Count the slots of live workers, given each worker's number of active tasks.

        The capacity in a poll says nothing about busy slots. It includes prefetching, and is zero while a worker waits.
        """
        live = list(self.live())
        return Slots(
            total=sum(worker.slots for worker in live),
            busy=sum(count_busy_slots(worker.slots, active.get(worker.ref, 0)) for worker in live),
        )

    def live_count(self) -> int:
        self._refresh_counts()
        return self._live

    def has_newcomer(self) -> bool:
        """Return True if a new worker runs a peer but has not received gossip yet."""
        since = self._clock() - NEWCOMER_S
        if self._introduced_at <= since:
            return False
        return any(  # called for every announcement, so the most selective test comes first
            worker.introduced > since
            and not worker.gossip
            and worker.hello is not None
            and bool(worker.hello.addrs)
            and self.is_live(worker)
            for worker in self._workers.values()
        )

    def spread_s(self) -> float:
        """Return the period over which workers should spread their claims to avoid competing for the same offer."""
        return timing.compute_spread_s(self._count_claimants())

    def can_skip_ledger(self, worker: Worker) -> bool:
        """Return True if an idle worker's heartbeat can be answered without querying the ledger."""
        return timing.can_skip_ledger(worker, count_claimants=self._count_claimants, now=self._clock())

    def postpone_claim(self, worker: Worker) -> bool:
        """Decide whether a worker's claim must wait because the root is overloaded."""
        now = self._clock()
        since = now if worker.postponed_at is None else worker.postponed_at
        worker.postponed_at = since if self.load_meter.is_overloaded(postponed_s=now - since) else None
        return worker.postponed_at is not None

    def _can_run(self, worker: Worker, kind: str, requires: Requires, owner: str | None) -> bool:
        return self._fits(worker.facts, kind, requires) and check_sender(kind, owner, worker.facts) is None

    def list_eligible(self, kind: str, requires: Requires, *, owner: str) -> list[Worker]:
        """Return the live workers that are eligible for such a task of this requester."""
        return [worker for worker in self.live() if self._can_run(worker, kind, requires, owner)]

    def free_slots(self, kind: str, requires: Requires, *, owner: str | None = None) -> int:
        """Count the free slots of live workers that receive gossip and are eligible for such a task.

        On a loaded root, only workers that depend on offers count. The others are woken through their sessions.
        """
        is_loaded = self.load_meter.report_after_s > 0
        return sum(
            worker.free
            for worker in self._workers.values()
            if worker.free > 0
            and worker.gossip
            and not (is_loaded and worker.takes_unoffered and worker.session is not None)
            and self.is_live(worker)
            and self._can_run(worker, kind, requires, owner)
        )

    def anyone_needs_offers(self) -> bool:
        """Return True if a live worker with a free slot learns of new tasks only through gossip."""
        return any(
            worker.gossip
            and worker.free > 0
            and (worker.session is None or not worker.takes_unoffered)
            and self.is_live(worker)
            for worker in self._workers.values()
        )

    def kinds(self) -> frozenset[str]:
        """Return the task kinds that live workers support."""
        return frozenset(kind for worker in self.live() for kind in worker.facts.kinds)

    def versions(self, name: str) -> frozenset[str]:
        """Return the live workers' versions of the worker program (``worker``) or of a kind's executor."""
        return frozenset(worker.facts.versions[name] for worker in self.live() if name in worker.facts.versions)

    def anyone_fits(self, kind: str, requires: Requires, *, owner: str | None = None) -> bool:
        """Return True if any live worker is eligible for such a task."""
        return any(self._can_run(worker, kind, requires, owner) for worker in self.live())

    def addresses_for(self, kind: str, requires: Requires, *, exclude: Container[WorkerRef] = ()) -> set[Address]:
        """Return the addresses of live workers that are eligible for such a task, ignoring those in ``exclude``."""
        workers = (worker for worker in self.live() if worker.ref not in exclude)
        return {worker.ref.address for worker in workers if self.fits(worker, kind, requires)}

    def list_returning(self) -> list[Worker]:
        """Return the offline workers that may be about to reconnect, because they or this root have just restarted."""
        since = self._clock() - LIVE_S
        offline = (worker for worker in self._workers.values() if worker.last_poll is None)
        recent = (worker for worker in offline if max(self._loaded_at, worker.disconnected_at) > since)
        return [worker for worker in recent if not (worker.removed or worker.is_refused)]

    def fits(self, worker: Worker, kind: str, requires: Requires) -> bool:
        return not worker.facts.is_off_duty and self._fits(worker.facts, kind, requires)

    def idle(
        self, kind: str | None = None, requires: Requires = _NO_REQUIREMENTS, *, owner: str | None = None
    ) -> list[Worker]:
        """Return the live workers that have a session and a free slot, and have not been woken since their last poll.

        Args:
            kind: return only workers that are eligible for this kind of task and would take it without a gossip offer.
            requires: the task's requirements.
            owner: the task's requester. Without it, no worker is eligible for a task that brings code.
        """
        workers = [
            worker for worker in self.live() if worker.session is not None and worker.free > 0 and not worker.woken
        ]
        if kind is None:
            return workers
        return [
            worker
            for worker in workers
            if (worker.takes_unoffered or not worker.gossip or requires.trusted)
            and self._can_run(worker, kind, requires, owner)
        ]

    def list_taking_only_offers(self) -> list[Worker]:
        return [worker for worker in self._workers.values() if worker.takes_only_offers and self.is_live(worker)]

    def any_wants_work(self) -> bool:
        """Return True if a worker with a session requested more tasks than it got."""
        return any(worker.wants_work and worker.session is not None for worker in self._workers.values())

    def wanting_work(self, *, since: float = float("inf")) -> list[Worker]:
        """Return the idle workers that want more tasks and have not polled after the monotonic time ``since``."""
        return [worker for worker in self.idle() if worker.wants_work and (worker.last_poll or 0.0) <= since]

    def _count_claimants(self) -> int:
        """Count the live workers that have a free slot."""
        self._refresh_counts()
        return self._with_free_slots

    def _refresh_counts(self) -> None:
        now = self._clock()
        if self._counted_at >= 0 and now - self._counted_at < COUNT_TTL_S:
            return
        live = [worker for worker in self._workers.values() if self.is_live(worker)]
        self._live = len(live)
        self._with_free_slots = sum(1 for worker in live if worker.free > 0)
        self._counted_at = now
