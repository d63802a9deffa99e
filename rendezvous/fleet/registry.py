"""The API server's in-memory registry of workers, their sessions and their free slots.

Every poll updates the registry. Anything that must survive a restart is also saved to the ledger
(``SaveWorkerStatus``). A worker is live for ``LIVE_S`` after its last poll. It is evicted after ``EVICT_AFTER_S`` of
silence, and reloaded from the ledger if it returns.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from rendezvous.fleet import timing
from rendezvous.fleet.duplicates import Copies
from rendezvous.fleet.load import LoadMeter
from rendezvous.fleet.pending_offers import PendingOffers
from rendezvous.fleet.worker import Worker, WorkerState, facts_of
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import SeenWorker
from rendezvous.ledger.policy.egress import prefix_of
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.state.live_workers import LIVE_S
from swarm.model import Address
from swarm.protocol.poll import PollRequest
from swarm.wire import Hello
from swarm.wire.workers import Stall

if TYPE_CHECKING:
    from rendezvous.ledger.ledger import Ledger

#: A new worker that receives no gossip within this time is unlikely to receive any.
NEWCOMER_S: Final = 30.0
#: Worker counts are cached for this long, because recounting on every poll would be quadratic.
COUNT_TTL_S: Final = 0.05
#: A silent worker is listed as offline for this long. The list must be bounded, since admission may be open.
EVICT_AFTER_S: Final = 3600.0


class Slots(NamedTuple):
    """A number of slots, and how many of them have a task."""

    total: int
    busy: int

    @property
    def free(self) -> int:
        return self.total - self.busy


def count_busy_slots(slots: int, active: int) -> int:
    """Return the number of a worker's slots that have a task. Any further tasks are queued or being uploaded."""
    return min(slots, active)


class Fleet:
    """The workers that have recently polled a root.

    Args:
        clock: returns the monotonic time by which the workers' states are dated.
        ledger: has the saved status of workers that are not in memory.
    """

    def __init__(self, *, clock: Callable[[], float], ledger: Ledger | None = None) -> None:
        self.clock: Final = clock
        self._ledger: Final = ledger
        self.offers: Final = PendingOffers(clock)
        self.load_meter: Final = LoadMeter(clock)
        #: All workers in memory, including removed ones.
        self.workers: Final[dict[WorkerRef, Worker]] = {}
        self._copies: defaultdict[WorkerRef, Copies] = defaultdict(Copies)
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

    # ── updates ───────────────────────────────────────────────────────────────────────────────────────────────────

    def load(self, seen: Iterable[SeenWorker]) -> None:
        """Load saved workers from the ledger. They are offline until they poll."""
        self._loaded_at = self.clock()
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
            known = self.workers.get(status.worker)
            if known is not None and (known.unsaved or known.session is not None or status.at <= known.seen_at):
                continue
            self.load((status,))
            worker = self.workers[status.worker]
            worker.last_poll = self.clock() - max(0.0, now - status.at)
            self.last_poll_at = max(self.last_poll_at, worker.last_poll)
            worker.gossip, worker.free = False, 0
            remote.append((status.worker, worker.facts, status.at))
        self._counted_at = -1.0
        return tuple(remote)

    def get_or_create(self, ref: WorkerRef, payout: Address) -> Worker:
        """Return a worker's entry, creating it if necessary."""
        worker = self.workers.get(ref)
        if worker is None:
            worker = self.workers[ref] = Worker(ref=ref, payout=payout)
        worker.touched = self.clock()
        return worker

    async def get_or_load(self, ref: WorkerRef, payout: Address) -> Worker:
        """Return a worker's entry, loading it from the ledger or creating it if necessary.

        Raises:
            LedgerUnavailable: the worker is not in memory and the ledger can't be read.
        """
        if ref not in self.workers and self._ledger is not None:
            saved = await self._ledger.read(lambda reader: reader.worker(ref))
            if saved is None:  # it was removed, or has just enrolled at another root
                peer_id = await self._ledger.read(lambda reader: reader.worker_peer_id(ref), brief=True)
                self.workers.setdefault(ref, Worker(ref=ref, payout=payout, peer_id=peer_id))
            elif ref not in self.workers:
                self.load((saved,))
        return self.get_or_create(ref, payout)

    def evict_silent(self) -> None:
        """Evict workers that have no session and have been silent for ``EVICT_AFTER_S``."""
        since = self.clock() - EVICT_AFTER_S
        for worker in list(self.workers.values()):
            if worker.is_refused and not worker.removed:
                continue
            if worker.touched < since and worker.session is None and not worker.unsaved:
                del self.workers[worker.ref]
                self._copies.pop(worker.ref, None)

    def __contains__(self, ref: WorkerRef) -> bool:
        return ref in self.workers

    def record_hello(self, worker: Worker, hello: Hello) -> None:
        """Record the capabilities in a worker's hello. Its peer ID is ignored, because only an enrolment proves one."""
        for label, addresses in self.reserved_labels.items():
            if worker.ref.address not in addresses:
                hello = msgspec.structs.replace(hello, labels=tuple(one for one in hello.labels if one != label))
        worker.hello = hello
        worker.facts = msgspec.structs.replace(
            facts_of(hello), prefix=worker.facts.prefix, is_trusted=worker.ref.address in self.trusted
        )
        worker.introduced = self._introduced_at = self.clock()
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
        for worker in self.workers.values() if changed else ():
            worker.facts = msgspec.structs.replace(worker.facts, is_trusted=worker.ref.address in trusted)

    def record_network(self, worker: Worker, address: str) -> None:
        """Record the network prefix of a worker's IP address."""
        prefix = prefix_of(address)
        if prefix != worker.facts.prefix:
            worker.facts = msgspec.structs.replace(worker.facts, prefix=prefix)

    def admit_poll(self, worker: Worker, poll: PollRequest) -> bool:
        """Return False if a poll comes from a copy of the worker while another copy is active."""
        return self._copies[worker.ref].admit(poll.boot, poll.n, is_live=self.is_live(worker), now=self.clock())

    def record_poll(self, worker: Worker, *, free: int, gossip: bool, seen_at: float) -> None:
        worker.last_poll = self.last_poll_at = self.clock()
        worker.seen_at = seen_at
        worker.gossip = gossip
        worker.woken = worker.wants_work = False
        worker.removed = False
        worker.unsaved = True
        worker.set_free(free)

    def record_disconnect(self, worker: Worker) -> None:
        """Record that a worker's session has closed."""
        worker.session = None
        worker.disconnected_at = self.clock()

    def leave(self, worker: Worker) -> None:
        """Mark a worker that is shutting down as offline until it polls again."""
        worker.last_poll = None
        worker.free = 0
        self._counted_at = -1.0

    def remove(self, ref: WorkerRef) -> None:
        """Hide a worker from the list until it polls again."""
        worker = self.workers.get(ref)
        if worker is not None:
            worker.removed = True
            worker.last_poll = None
            self._counted_at = -1.0

    def pause(self, reason: str | None) -> None:
        """Notify all sessions that the swarm was paused, or resumed if ``reason`` is None."""
        self.paused = reason
        for worker in self.workers.values():
            if worker.session is not None:
                worker.session.pause(reason)

    def take_unsaved(self) -> tuple[SeenWorker, ...]:
        """Return the status of the workers that changed since the last call, and mark them as saved."""
        unsaved = [worker for worker in self.workers.values() if worker.unsaved and not worker.removed]
        for worker in unsaved:
            worker.unsaved = False
        return tuple(worker.build_status() for worker in unsaved)

    def mark_unsaved(self, seen: Iterable[SeenWorker]) -> None:
        """Mark workers as unsaved again after a failed write."""
        for status in seen:
            worker = self.workers.get(status.worker)
            if worker is not None:
                worker.unsaved = True

    # ── queries ───────────────────────────────────────────────────────────────────────────────────────────────────

    def get(self, ref: WorkerRef) -> Worker | None:
        worker = self.workers.get(ref)
        return None if worker is None or worker.removed else worker

    def all(self) -> list[Worker]:
        """Return all listed workers, ordered by address and instance."""
        workers = [worker for worker in self.workers.values() if not worker.removed]
        return sorted(workers, key=lambda worker: (worker.ref.address, worker.ref.instance))

    def count(self) -> int:
        return sum(not worker.removed for worker in self.workers.values())

    def is_live(self, worker: Worker) -> bool:
        return worker.last_poll is not None and self.clock() - worker.last_poll <= LIVE_S

    def is_duplicated(self, worker: Worker) -> bool:
        """Return True if several copies of the worker's data directory are in use."""
        copies = self._copies.get(worker.ref)
        return copies is not None and copies.has_conflict(self.clock())

    def state(self, worker: Worker) -> str:
        """Return the worker's ``WorkerState``."""
        if not self.is_live(worker):
            return WorkerState.OFFLINE
        return WorkerState.READY if worker.free > 0 else WorkerState.BUSY

    def is_silent(self) -> bool:
        """Return True if the root's own network appears to be down."""
        return timing.is_cut_off(self.workers.values(), last_poll_at=self.last_poll_at, now=self.clock())

    def live(self) -> Iterator[Worker]:
        """Iterate over the workers that polled within ``LIVE_S``."""
        return (worker for worker in self.workers.values() if self.is_live(worker))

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
        since = self.clock() - NEWCOMER_S
        if self._introduced_at <= since:
            return False
        return any(  # called for every announcement, so the most selective test comes first
            worker.introduced > since
            and not worker.gossip
            and worker.hello is not None
            and bool(worker.hello.addrs)
            and self.is_live(worker)
            for worker in self.workers.values()
        )

    def spread_s(self) -> float:
        """Return the period over which workers should spread their claims to avoid competing for the same offer."""
        return timing.compute_spread_s(self._count_claimants())

    def can_skip_ledger(self, worker: Worker) -> bool:
        """Return True if an idle worker's heartbeat can be answered without querying the ledger."""
        return timing.can_skip_ledger(worker, count_claimants=self._count_claimants, now=self.clock())

    def postpone_claim(self, worker: Worker) -> bool:
        """Decide whether a worker's claim must wait because the root is overloaded."""
        now = self.clock()
        since = now if worker.postponed_at is None else worker.postponed_at
        worker.postponed_at = since if self.load_meter.is_overloaded(postponed_s=now - since) else None
        return worker.postponed_at is not None

    def kinds(self) -> frozenset[str]:
        """Return the task kinds that live workers support."""
        return frozenset(kind for worker in self.live() for kind in worker.facts.kinds)

    def versions(self, name: str) -> frozenset[str]:
        """Return the live workers' versions of the worker program (``worker``) or of a kind's executor."""
        return frozenset(worker.facts.versions[name] for worker in self.live() if name in worker.facts.versions)

    def list_returning(self) -> list[Worker]:
        """Return the offline workers that may be about to reconnect, because they or this root have just restarted."""
        since = self.clock() - LIVE_S
        offline = (worker for worker in self.workers.values() if worker.last_poll is None)
        recent = (worker for worker in offline if max(self._loaded_at, worker.disconnected_at) > since)
        return [worker for worker in recent if not (worker.removed or worker.is_refused)]

    def _count_claimants(self) -> int:
        """Count the live workers that have a free slot."""
        self._refresh_counts()
        return self._with_free_slots

    def _refresh_counts(self) -> None:
        now = self.clock()
        if self._counted_at >= 0 and now - self._counted_at < COUNT_TTL_S:
            return
        live = [worker for worker in self.workers.values() if self.is_live(worker)]
        self._live = len(live)
        self._with_free_slots = sum(1 for worker in live if worker.free > 0)
        self._counted_at = now
