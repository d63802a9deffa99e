"""A simulated root that drives the real ledger, poll handler and announcer without an event loop.

This lets it crash at any point. Operations from the API server's coroutines are committed in batches, as in the real
writer thread. A batch can commit and respond, commit without responding, or roll back.
"""

from __future__ import annotations

import math
import random
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Generator, Sequence
from typing import Any, Final, TypeVar

import attrs

from harness.families import build_families
from harness.ledger import World
from harness.simulation.invariants import InvariantChecker
from harness.simulation.time import Timeline
from rendezvous.api.dispatch.event_buffer import EventStream
from rendezvous.api.dispatch.notify import Notifier
from rendezvous.api.dispatch.poll import PollHandler
from rendezvous.api.dispatch.pusher import Pusher
from rendezvous.api.dispatch.waker import RETRY_S, ROUND_S, Assigner, Waker
from rendezvous.api.http.envelope import error_body
from rendezvous.api.metrics import Metrics
from rendezvous.errors import refusal_of
from rendezvous.fleet.pending_offers import RESERVED_S
from rendezvous.fleet.registry import Fleet
from rendezvous.ledger.cluster.clock import LedgerClock
from rendezvous.ledger.cluster.event_delivery import EventDelivery
from rendezvous.ledger.ledger import STALL_S, TICK_S
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LedgerEvent, NoteElsewhere, Op, Probe, Rearm, SaveWorkerStatus, Sweep
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.state.live_workers import LIVE_S
from rendezvous.peer.announce import Announcer
from rendezvous.wiring import SAVE_INTERVAL_S
from swarm.errors import LedgerUnavailable, SwarmError
from swarm.model import Address, Refusal
from swarm.protocol.poll import PollRejected, PollRequest, PollResponse
from swarm.wire import Announcement, decode

__all__ = ["Cluster", "IncomingPoll", "Killed", "Root"]

NETWORK: Final = "simulated"
#: The prefix of each root's peer ID. The root's index is appended.
PEER: Final = "12D3KooWGRUacmEmsDhdzQQ4RKPBoJSvLAjFVXUQzjKs1YeXKp"
#: The time to serve a batch of polls.
SERVICE_S: Final = 0.002
#: The mean delay before a root learns of another root's commit.
NOTIFICATION_DELAY_S: Final = 0.002
#: Added to delays, because a timer that is rounded down would fire early in an endless loop.
EPSILON_S: Final = 1e-4

CALL_RECORD: Final = b'{"result":null}\n'

T = TypeVar("T")


class Killed(BaseException):
    """A simulated crash. It derives from ``BaseException`` so that ``except Exception`` cannot catch it."""


class _PendingOperation:
    """An awaitable that yields a ledger operation to the simulated writer."""

    def __init__(self, op: Op) -> None:
        self.op = op

    def __await__(self) -> Generator[Op, Any, Any]:
        return (yield self.op)


class _Store:
    """The store. Manifests are inline, and every call returns the same value, so it has only that record."""

    is_local = True

    async def list_unstored(self, contents: object) -> tuple[()]:
        return ()

    async def read(self, cid: str, max_bytes: int) -> bytes:
        return CALL_RECORD


class _Ledger:
    """The ledger interface that the API server uses."""

    def __init__(self, root: Root) -> None:
        self._root = root

    async def call(self, op: Op) -> Any:
        return await _PendingOperation(op)

    async def read(self, query: Callable[[LedgerReader], T], *, brief: bool = False) -> T:
        return query(self._root.world.reader)

    def now(self) -> float:
        return self._root.now

    @property
    def has_spot_checks(self) -> bool:
        return self._root.world.core.has_spot_checks


@attrs.frozen(kw_only=True)
class IncomingPoll:
    """A received poll, with its source IP address and a callback for the response."""

    worker: WorkerRef
    payout: Address
    address: str
    poll: PollRequest
    respond: Callable[[PollResponse | PollRejected], None]


@attrs.define
class Cluster:
    """The roots that share a ledger."""

    roots: list[Root] = attrs.field(factory=list)
    _sweeper: Root | None = None

    def is_sweeper(self, root: Root) -> bool:
        """Return whether a root runs the sweep. If the leader is down, the next root to ask takes over."""
        if self._sweeper is None or not self._sweeper.is_up:
            self._sweeper = root
        return self._sweeper is root

    def broadcast_commit(self, root: Root, last: int) -> None:
        """Notify the other roots of the events up to ``last``."""
        for other in self.roots:
            if other is not root and other.is_up:
                other.notify_of_commit(last)


class Root:
    """A root, across all its restarts.

    Args:
        world: the ledger.
        wall: returns the machine's Unix time, which may jump.
        checker: checks every committed event.
        gossip: broadcasts an announcement.
        session: returns a worker's session with the current process of this root, or None.
        cluster: the cluster to join.
        assigns: the root pushes tasks (``--mode assign``).
    """

    def __init__(
        self,
        world: World,
        timeline: Timeline,
        rng: random.Random,
        *,
        wall: Callable[[], float],
        checker: InvariantChecker,
        gossip: Callable[[Announcement], None],
        session: Callable[[Root, WorkerRef], Any],
        cluster: Cluster | None = None,
        assigns: bool = False,
    ) -> None:
        self.world = world
        self._timeline = timeline
        self._rng = rng
        self._wall = wall
        self._cluster = cluster or Cluster()
        self.peer = f"{PEER}{len(self._cluster.roots)}"
        self._cluster.roots.append(self)
        self._mode_assign = assigns
        self._checker = checker
        self._gossip = gossip
        self._session = session
        self.counts: Final[Counter[str]] = Counter()
        #: The CPU time used. This is the only value that the seed does not determine.
        self.cpu_s = 0.0
        #: The maximum interval between sweeps.
        self.tick_s = TICK_S
        self.is_up = False
        self.process = 0
        #: Failures to inject into upcoming commits: "kill before", "kill after", "fail before" or "fail after".
        self.commit_failures: Final[list[str]] = []
        self._inbox: list[IncomingPoll] = []
        self._serving = False
        self._announces_at = self._wakes_at = math.inf
        self._stalled_until = 0.0
        self._swept_at: float | None = None
        self.start()

    @property
    def now(self) -> float:
        """The ledger time in Unix seconds."""
        return self._clock()

    @property
    def is_stalled(self) -> bool:
        return self._timeline.now < self._stalled_until

    # Process life cycle

    def start(self) -> None:
        """Start or restart the root, discarding all in-memory state."""
        if self.process:
            self.world.open()
        self.process += 1
        self.is_up = True
        reader = self.world.reader
        self._clock = LedgerClock(
            not_before=reader.last_timestamp(), wall=self._wall(), steady_s=lambda: self._timeline.now
        )
        self.world.now = self.now
        core: Any = self.world.core
        self._commit = core._connection.commit
        core._connection.commit = self._commit_or_fail
        self.fleet = Fleet(clock=lambda: self._timeline.now)
        self.fleet.load(reader.workers())
        self._metrics = Metrics()
        ledger: Any = _Ledger(self)
        self._families = build_families(ledger, _Store(), self.fleet)
        self._waker = self._new_waker(ledger)
        self.poll_handler = PollHandler(
            ledger=ledger,
            store=_Store(),  # type: ignore[arg-type]
            fleet=self.fleet,
            metrics=self._metrics,
            families=self._families,
            on_free_slots=self._schedule_round,
            pushes=self._waker.pushes,
            roots=lambda: tuple(root.peer for root in self._cluster.roots),
            network_id=NETWORK,
        )
        self.announcer = Announcer(
            self.fleet,
            root=self.peer,
            epoch=int(self.now * 1e9),
            clock=lambda: self._timeline.now,
            head_start_s=RESERVED_S,
        )
        self.announcer.on_publish = self._schedule_announcement
        self._waker.offers.announcer = self.announcer
        last_event = reader.last_event_id()
        self._delivery = EventDelivery(last_event, read=reader.ledger_events, deliver=self._handle_events)
        self._notifier = Notifier(
            fleet=self.fleet, stream=EventStream(last_event), metrics=self._metrics, ready=self._ready
        )
        self._inbox.clear()
        self._swept_at = None
        self._serving = False
        self._announces_at = self._wakes_at = math.inf
        self.in_process(self._tick)()
        self._schedule_announcement()
        self._timeline.after(SAVE_INTERVAL_S, self.in_process(self._sync_workers))

    def _new_waker(self, ledger: Any) -> Waker:
        if not self._mode_assign:
            return Waker(ledger, self.fleet, self._metrics, rng=self._rng)
        pusher = Pusher(
            ledger=ledger,
            fleet=self.fleet,
            metrics=self._metrics,
            families=self._families,
            rng=self._rng,
            pushes_to_all=True,
        )
        return Assigner(ledger, self.fleet, self._metrics, rng=self._rng, pusher=pusher)

    def _ready(self, events: Sequence[LedgerEvent]) -> None:
        self._waker.ready(events)
        self._schedule_round()

    def kill(self) -> None:
        """Simulate SIGKILL."""
        self.counts["root killed"] += 1
        self.is_up = False
        self.world.close()
        self._catch_up()

    def stall(self, seconds: float) -> None:
        """Freeze the process, so that it neither serves polls nor sweeps."""
        self._stalled_until = max(self._stalled_until, self._timeline.now + seconds)

    def in_process(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Wrap a callback so that it waits for a stall to end, and is dropped if the process has died."""
        process = self.process

        def wrapper() -> None:
            if self.process != process or not self.is_up:
                return
            if self.is_stalled:
                self._timeline.at(self._stalled_until, wrapper)
                return
            started_s = time.process_time()
            try:
                callback()
            except Killed:
                self.kill()
            self.cpu_s += time.process_time() - started_s

        return wrapper

    # The writer

    def _commit_or_fail(self, last_event: int | None) -> None:
        failure = self.commit_failures.pop() if self.commit_failures else ""
        self.counts["commits"] += 1
        if failure.endswith("after") or not failure:
            self._commit(last_event)
        if failure.startswith("kill"):
            raise Killed
        if failure:
            self.counts["commits failed"] += 1
            raise LedgerUnavailable("the simulated disk", "injected failure")

    def apply(self, *ops: Op) -> list[Any]:
        """Commit a batch of operations and publish its events."""
        self.world.now = self.now
        batch = self.world.core.apply(ops, now=self.now)
        core: Any = self.world.core
        if core._connection._pooled is None or any(isinstance(result, LedgerUnavailable) for result in batch.results):
            self._catch_up()  # the batch may have committed despite the error
        if batch.events:
            self._checker.check_events(batch.events)
            self._cluster.broadcast_commit(self, batch.events[-1].id)
            self._delivery.committed(batch.events, self._handle_events)
        for result in batch.results:
            if isinstance(result, Exception) and not isinstance(result, LedgerUnavailable):
                raise result
        return batch.results

    def notify_of_commit(self, last: int) -> None:
        """Learn of another root's events up to ``last``, after a short delay."""
        wait_s = self._rng.expovariate(1 / NOTIFICATION_DELAY_S)
        self._timeline.after(wait_s, self.in_process(lambda: self._delivery.deliver_remote(last)))

    def _handle_events(self, events: Sequence[LedgerEvent]) -> None:
        """Handle events committed by any root."""
        if not events:
            return
        self._clock.follow(events[-1].at)
        self._waker.offers.close(events)
        self._notifier.publish(events)
        self._schedule_announcement()

    def _catch_up(self) -> None:
        """Pass events that were committed but never published to the invariant checker."""
        self._read_missed_events(self.world.reader)
        if not self.is_up:
            self.world.reading.dispose()

    def _read_missed_events(self, reader: LedgerReader) -> None:
        last = reader.last_event_id()
        if last > self._checker.last_event:
            self._checker.check_events(reader.ledger_events(self._checker.last_event, last, last + 1))
            self._cluster.broadcast_commit(self, last)

    # Background work

    def _tick(self) -> None:
        now, due_s = self.now, self.tick_s
        if self._cluster.is_sweeper(self):
            stalled = self._swept_at is None or now - self._swept_at > STALL_S
            results = self.apply(*((Rearm(), Sweep()) if stalled else (Sweep(),)))
            if not any(isinstance(result, Exception) for result in results):
                self._swept_at = now
                due_s = results[-1]
        else:
            self._swept_at = None
            self.apply(Probe())
        self._timeline.after(max(0.02, min(due_s, self.tick_s)), self.in_process(self._tick))

    def _sync_workers(self) -> None:
        """Save the state of this root's workers, and load the workers of other roots."""
        seen = self.fleet.take_unsaved()
        if seen and isinstance(self.apply(SaveWorkerStatus(seen=seen))[0], Exception):
            self.fleet.mark_unsaved(seen)
        self.fleet.evict_silent()
        self.poll_handler.evict_stale()
        if len(self._cluster.roots) > 1:
            now = self.now
            elsewhere = self.fleet.merge_remote(self.world.reader.workers(seen_since=now - LIVE_S), now=now)
            if elsewhere:
                self.apply(NoteElsewhere(workers=elsewhere))
        self._timeline.after(SAVE_INTERVAL_S, self.in_process(self._sync_workers))

    def _schedule_announcement(self) -> None:
        """Schedule the announcer for its due time, so that new tasks do not wait for the next heartbeat."""
        wait_s = self.announcer.due_in_s()
        due_at = self._timeline.now + min(wait_s + EPSILON_S if wait_s > 0 else 0.0, 1.0)
        if due_at < self._announces_at:
            self._announces_at = due_at
            self._timeline.at(due_at, self.in_process(lambda: self._announce(due_at)))

    def _announce(self, due_at: float) -> None:
        if due_at != self._announces_at:
            return  # superseded by an earlier timer
        self._announces_at = math.inf
        if self.announcer.due_in_s() <= 0:
            self.counts["announcements"] += 1
            announcement = decode(self.announcer.message(), Announcement)
            started_s = time.process_time()
            self._gossip(announcement)
            self.cpu_s -= time.process_time() - started_s  # exclude the simulated network
        self._schedule_announcement()

    def _schedule_round(self, wait_s: float = ROUND_S) -> None:
        """Schedule a round of the waker, unless one is due sooner."""
        due_at = self._timeline.now + wait_s
        if due_at < self._wakes_at:
            self._wakes_at = due_at
            self._timeline.at(due_at, self.in_process(lambda: self._wake(due_at)))

    def _wake(self, due_at: float) -> None:
        if due_at != self._wakes_at:
            return  # superseded by an earlier timer
        self._wakes_at = math.inf
        coroutine, result = self._waker.round(), None
        next_in_s: float | None = RETRY_S
        try:
            while True:
                op = coroutine.throw(result) if isinstance(result, Exception) else coroutine.send(result)
                (result,) = self.apply(op)
        except StopIteration as stop:
            next_in_s = stop.value
        except SwarmError:
            self.counts["rounds failed"] += 1
        finally:
            coroutine.close()
        if next_in_s is not None:
            self._schedule_round(max(next_in_s, ROUND_S))

    # Polls

    def receive(self, incoming: IncomingPoll) -> None:
        """Queue a poll to be served in the next batch."""
        if not self.is_up:
            return
        self._inbox.append(incoming)
        self.counts["polls"] += 1
        self.counts["claims"] += len(incoming.poll.offers)
        if not self._serving:
            self._serving = True
            self._timeline.after(SERVICE_S, self.in_process(self._serve))

    def _serve(self) -> None:
        self._serving = False
        ready, later, workers = [], [], set()
        for incoming in self._inbox:  # polls from the same worker are served sequentially
            (later if incoming.worker in workers else ready).append(incoming)
            workers.add(incoming.worker)
        self._inbox = later
        if later:
            self._serving = True
            self._timeline.after(SERVICE_S, self.in_process(self._serve))
        waiting: list[tuple[IncomingPoll, Coroutine[Any, Any, PollResponse | Refusal], Op]] = []
        for incoming in ready:
            self._connect(incoming)
            handler = self.poll_handler.handle(
                incoming.worker, incoming.payout, incoming.poll, seen_at=self.now, transport="session"
            )
            self._resume_handler(incoming, handler, None, waiting)
        while waiting:
            batch, waiting = waiting, []
            results = self.apply(*(op for _, _, op in batch))
            for (incoming, handler, _), result in zip(batch, results, strict=True):
                self._resume_handler(incoming, handler, result, waiting)

    def _connect(self, incoming: IncomingPoll) -> None:
        """Attach the polling worker's session."""
        worker = self.fleet.get_or_create(incoming.worker, incoming.payout)
        worker.session = self._session(self, incoming.worker)
        self.fleet.record_network(worker, incoming.address)

    def _resume_handler(
        self,
        incoming: IncomingPoll,
        handler: Coroutine[Any, Any, PollResponse | Refusal],
        result: Any,
        waiting: list[tuple[IncomingPoll, Coroutine[Any, Any, PollResponse | Refusal], Op]],
    ) -> None:
        """Run a poll handler until its next ledger operation, or until it returns a response."""
        try:
            op = handler.throw(result) if isinstance(result, Exception) else handler.send(result)
        except StopIteration as stop:
            response = stop.value
        except SwarmError as exc:
            response = refusal_of(exc)
            if response is None:
                raise
        else:
            waiting.append((incoming, handler, op))
            return
        if isinstance(response, PollResponse):
            self._checker.check_outcomes(incoming.worker, incoming.poll, response)
            self.counts["claims granted"] += sum(grant.task.id in incoming.poll.offers for grant in response.grants)
        if isinstance(response, Refusal):
            response = PollRejected(n=incoming.poll.n, error=error_body(response))
        incoming.respond(response)
