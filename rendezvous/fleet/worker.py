"""The API server's record of one worker, and its conversion to and from the status that the ledger saves."""

from __future__ import annotations

from typing import Final, Protocol, TypeVar

import attrs
import msgspec

from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import SeenWorker
from rendezvous.ledger.policy.eligibility import Requirements, WorkerFacts, check_capabilities, check_sender
from swarm.model import Address, RefusalCode, TaskId
from swarm.protocol.poll import GrantPush, PollRequest, Stats
from swarm.wire import Hello, Requires, Response, encode
from swarm.wire.network import Arrivals, Peers, Transports
from swarm.wire.preparations import INSTALLING, Preparation
from swarm.wire.workers import UNPAID, Stall

T = TypeVar("T")


class PushChannel(Protocol):
    """The messages that the API server can push over a worker's session. No method blocks."""

    def nudge(self, tasks: tuple[TaskId, ...] = ()) -> None:
        """Wake the worker so that it polls, optionally offering it specific tasks."""

    def cancel(self, tasks: tuple[TaskId, ...]) -> None:
        """Notify the worker that these tasks were cancelled."""

    def grant(self, push: GrantPush) -> None:
        """Push tasks that were assigned to the worker."""

    def pause(self, reason: str | None) -> None:
        """Notify the worker that the swarm was paused, or resumed if ``reason`` is None."""

    def close(self, code: int, reason: str) -> None:
        """End the session."""


class WorkerState:
    """The worker states reported by ``GET /v1/workers``."""

    READY: Final = "ready"
    BUSY: Final = "busy"
    OFFLINE: Final = "offline"


class NetworkStatus(Response, frozen=True):
    """A worker's own account of its place in the peer-to-peer network."""

    #: None if it has not reported them.
    peers: Peers | None = None
    arrivals: Arrivals = Arrivals()
    #: Unlike ``Worker.gossip``, this is also set for the workers of other roots.
    gossip: bool = False
    #: How each peer is connected: direct, hole-punch or websocket.
    transports: Transports | None = None


class _SavedHello(Hello, frozen=True, forbid_unknown_fields=False):
    """A stored hello, which may have fields that the protocol no longer has."""


class _SavedStats(Stats, frozen=True):
    network: NetworkStatus = NetworkStatus()


def facts_of(hello: Hello | None) -> WorkerFacts:
    """Extract the capabilities that scheduling needs from a worker's hello, if it has sent one."""
    if hello is None:
        return WorkerFacts()
    return WorkerFacts(
        kinds=frozenset(hello.task_kinds),
        labels=frozenset(hello.labels),
        region=hello.region,
        versions={"worker": hello.version, **hello.kinds},
        slots=hello.slots,
        resources=hello.resources,
        name=hello.name,
        filter=hello.filter,
        is_off_duty=hello.stall is not None and hello.stall.is_planned,
        declines_vouchers=hello.stall is not None and hello.stall.code == UNPAID,
        is_stalled=hello.stall is not None and hello.stall.code != UNPAID,
    )


@attrs.define(kw_only=True, eq=False)
class Worker:
    """The state of one worker. ``seen_at`` is in Unix seconds, and all other times are monotonic."""

    ref: WorkerRef
    payout: Address
    peer_id: str | None = None
    hello: Hello | None = None
    facts: WorkerFacts = attrs.field(factory=WorkerFacts)
    boot: str = ""
    #: The sequence number of its last poll.
    poll_n: int = 0
    #: The time of the last pushed grant.
    pushed_at: float = 0.0
    slots: int = 0
    free: int = 0
    gossip: bool = False
    stats: Stats = attrs.field(factory=Stats)
    network: NetworkStatus = attrs.field(factory=NetworkStatus)
    #: Those in its last poll. They are not saved.
    preparations: tuple[Preparation, ...] = ()
    last_poll: float | None = None
    #: The time of its last hello.
    introduced: float = float("-inf")
    seen_at: float = 0.0
    #: The time this entry was last used, for eviction.
    touched: float = 0.0
    session: PushChannel | None = None
    #: The time its last session closed.
    disconnected_at: float = float("-inf")
    #: True if it has been woken since its last poll. One wake-up is enough.
    woken: bool = False
    #: The time of its last poll that had nothing to report and found no work.
    idle_at: float | None = None
    #: True if it accepts tasks that were not offered through gossip.
    takes_unoffered: bool = False
    #: True if its last poll requested more tasks than it got. False during a poll.
    wants_work: bool = False
    #: True if its last poll left ready tasks that another worker could take.
    at_limit: bool = False
    #: The time since which an overloaded root has postponed all of its claims.
    postponed_at: float | None = None
    #: The fences of its leases whose reports should not be delayed.
    urgent: frozenset[int] = frozenset()
    unsaved: bool = False
    removed: bool = False
    #: True if it has not asked for unoffered tasks since its hello, as with ``--want off``.
    takes_only_offers: bool = True
    #: A count of its pages. Among idle workers, the one with the lowest count gets the next offer.
    turn: int = 0
    #: The time that its recent polls took, or 0 if that is negligible.
    round_trip_s: float = 0.0

    @property
    def free_slots(self) -> int:
        """The number of idle slots. Unlike ``free``, this excludes prefetch capacity."""
        return min(self.free, self.slots)

    @property
    def name(self) -> str:
        """The name that its owner gave it, or else its address."""
        return self.facts.name or self.ref.address

    @property
    def stall(self) -> Stall | None:
        """The reason why it took no tasks when it last polled."""
        return None if self.hello is None else self.hello.stall

    @property
    def is_refused(self) -> bool:
        """True if the root did not admit its version when it last connected."""
        return self.stall is not None and self.stall.code == RefusalCode.VERSION_UNSUPPORTED

    def fits(self, kind: str, requires: Requires) -> bool:
        """Return whether it meets a task's requirements, ignoring rules that depend on a host, an owner or history."""
        return check_capabilities(Requirements(tier="", kind=kind, requires=requires), self.facts) is None

    def can_run(self, kind: str, requires: Requires, owner: str | None) -> bool:
        return self.fits(kind, requires) and check_sender(kind, owner, self.facts) is None

    def set_free(self, free: int) -> None:
        self.free = max(0, free)

    def record_network(self, poll: PollRequest) -> None:
        """Apply the changes that a poll reports. Call this before updating ``boot``."""
        self.round_trip_s = poll.round_trip_s
        previous = self.network if poll.boot == self.boot else NetworkStatus()
        self.network = NetworkStatus(
            peers=previous.peers if poll.peers is None else poll.peers,
            arrivals=poll.arrivals or previous.arrivals,
            gossip=poll.gossip,
            transports=previous.transports if poll.transports is None else poll.transports,
        )

    def record_preparations(self, poll: PollRequest) -> None:
        self.preparations = poll.preparations
        installing = frozenset(one.job for one in poll.preparations if one.step in INSTALLING)
        if installing != self.facts.installing:
            self.facts = msgspec.structs.replace(self.facts, installing=installing)
            self.idle_at = None  # it may now get tasks that it did not get before

    def build_status(self) -> SeenWorker:
        """Build the status to save in the ledger."""
        return SeenWorker(
            worker=self.ref,
            payout=self.payout,
            peer_id=self.peer_id,
            boot=self.boot,
            hello=encode(self.hello).decode() if self.hello else "",
            stats=encode(_SavedStats(**msgspec.structs.asdict(self.stats), network=self.network)).decode(),
            at=self.seen_at,
        )

    def restore(self, status: SeenWorker, *, is_trusted: bool) -> None:
        """Apply a status that was saved in the ledger."""
        self.peer_id = status.peer_id
        self.seen_at = status.at
        self.boot = status.boot
        hello = _decode_or_none(status.hello, _SavedHello)
        self.hello = None if hello is None else Hello(**msgspec.structs.asdict(hello))
        self.facts = msgspec.structs.replace(facts_of(self.hello), is_trusted=is_trusted)
        self.slots = self.hello.slots if self.hello else 0
        saved = _decode_or_none(status.stats, _SavedStats) or _SavedStats()
        *counters, self.network = msgspec.structs.astuple(saved)
        self.stats = Stats(*counters)


def _decode_or_none(text: str, struct_type: type[T]) -> T | None:
    """Decode saved JSON. Return None if it is unreadable, because the worker sends it again when it connects."""
    try:
        return msgspec.json.decode(text, type=struct_type) if text else None
    except msgspec.MsgspecError:
        return None
