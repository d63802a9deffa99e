"""Wake-ups for idle workers, whatever made a task available.

Normally workers claim tasks. ``offers`` chooses whom to tell, and ``Waker`` runs its rounds and sends direct notices.
With ``--mode assign``, ``Assigner`` pushes tasks. In both modes, ``Pusher`` grants a function call to an idle worker in
the commit that accepts it.

A lost wake-up or push only causes a delay: a grant missing from the worker's next poll is sent again.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections.abc import Sequence
from typing import ClassVar, Final

import structlog

from rendezvous.api.dispatch.offers import Offers
from rendezvous.api.dispatch.pusher import Pusher
from rendezvous.api.metrics import Metrics
from rendezvous.fleet import matching
from rendezvous.fleet.registry import Fleet
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import LedgerEvent
from swarm.errors import SwarmError
from swarm.model import Status, TaskId
from swarm.wire import DEFAULT_TIER
from swarm.wire.tasks import NO_HOST

log = structlog.get_logger()

#: Minimum interval between rounds. Wake-ups within it are batched.
ROUND_S: Final = 0.02
#: The interval while a busy swarm collects offers. Another host may reopen whose tasks cannot wait as long.
_BUSY_ROUND_S: Final = 0.1
#: Delay after a ledger error.
RETRY_S: Final = 1.0
#: Maximum sleep while hosts are rate-limited, in case another host queue becomes due sooner.
MAX_SLEEP_S: Final = 1.0
#: Workers woken per round for leftover tasks. A few suffice, since one poll can fill all of a worker's slots.
MAX_WAKEUPS_PER_ROUND: Final = 4
#: Unix times are rounded, so at the very moment of its opening, a host may still lack a fraction of its token.
_ROUNDING_S: Final = 0.001


class Waker:
    """The service that wakes idle workers so that they poll.

    Args:
        ledger: reports when host queues reopen.
        fleet: tracks idle workers.
        rng: chooses the workers to wake.
    """

    #: True if tasks are pushed to workers instead of claimed by them.
    pushes: ClassVar[bool] = False

    def __init__(self, ledger: Ledger, fleet: Fleet, metrics: Metrics, *, rng: random.Random) -> None:
        self._ledger = ledger
        self._fleet = fleet
        self._metrics = metrics
        self._rng = rng
        self._woken = asyncio.Event()
        #: Set when the workers of a local swarm run different jobs, so that one cannot stand in for another.
        self.wakes_all = False
        self.offers: Final = Offers(ledger, fleet, rng=rng, notify=self._wake)
        #: The ledger time at which the next closed host queue opens, as last read.
        self._opens_at = math.inf

    def ready(self, events: Sequence[LedgerEvent]) -> None:
        """Wake workers for tasks that became ready."""
        if self.wakes_all:
            self.wake_all()
            return
        if any(event.tier != DEFAULT_TIER for event in events):
            self._fleet.load_meter.record_priority_work()
        if self.offers.handle_ready(events):
            self.schedule_round()

    def wake_all(self) -> None:
        """Wake every idle worker, after a change that produces no task event."""
        for worker in matching.list_idle(self._fleet):
            self._wake(worker)

    def schedule_round(self) -> None:
        """Schedule a round, typically because a worker has free slots."""
        self._woken.set()

    async def run(self) -> None:
        """Run rounds until cancelled."""
        delay_s: float | None = None
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    await self._woken.wait()
            self._woken.clear()
            try:
                delay_s = await self.round()
            except SwarmError as exc:
                log.warning("waker_waits", error=str(exc))
                self.offers.request()
                delay_s = RETRY_S
            await asyncio.sleep(ROUND_S)

    async def round(self) -> float | None:
        """Tell waiting workers of the tasks that have become claimable.

        Returns:
            The delay until the next round in seconds, or None to wait until one is requested.
        """
        delay_s = math.inf
        wants_work = any(worker.wants_work and worker.session is not None for worker in self._fleet.workers.values())
        if wants_work or matching.anyone_needs_offers(self._fleet):
            self._pass_on_leftovers()
            delay_s = await self._check_openings()
        delay_s = min(delay_s, await self.offers.round())
        return None if delay_s == math.inf else delay_s

    def _pass_on_leftovers(self) -> None:
        """Wake other workers if one that is at its limits has left tasks."""
        if self._fleet.has_leftovers:
            self._fleet.has_leftovers = False
            others = [worker for worker in matching.list_wanting_work(self._fleet) if not worker.at_limit]
            for worker in self._rng.sample(others, min(len(others), MAX_WAKEUPS_PER_ROUND)):
                self._wake(worker)

    async def _check_openings(self) -> float:
        """Have the tasks of reopened host queues offered, and return the delay until the next check."""
        started_at = self._fleet.last_poll_at
        now = self._ledger.now() - _ROUNDING_S
        makes_offers = not self.wakes_all and self.offers.are_needed
        if makes_offers and self._opens_at <= now:
            self.offers.request()  # a poll or another root may have opened the queue, but left its tasks
        opens_at, opened = await self._ledger.read(lambda reader: reader.openings(now), brief=True)
        self._opens_at = math.inf
        if opens_at is None:
            return math.inf
        if not opened:
            self._opens_at = opens_at
            return min(MAX_SLEEP_S, opens_at - now)
        hosts = await self._ledger.read(lambda reader: reader.reopened_hosts(now, MAX_WAKEUPS_PER_ROUND), brief=True)
        if makes_offers and NO_HOST not in hosts:
            refill_s = await self._ledger.read(lambda reader: reader.shortest_refill_s(now), brief=True)
            self.offers.request(within_s=refill_s / 2)  # the other half is for the offer and its claim
            return _BUSY_ROUND_S if self.offers.is_busy else ROUND_S
        # Under NO_HOST, a job is below its limit again, but few workers may have its function. Those that polled during
        # the read are skipped. They may have taken the tasks, and a poll triggers its own round.
        for worker in matching.list_wanting_work(self._fleet, since=started_at):
            self._wake(worker)
        return ROUND_S

    def _wake(self, worker: Worker, tasks: tuple[TaskId, ...] = ()) -> None:
        worker.woken = True  # it gets no further offer until it has polled
        if worker.session is not None:
            worker.session.nudge(tasks)
            self._metrics.count("swarm_nudges_total")


class Assigner(Waker):
    """The service that pushes ready tasks to the least loaded workers, in one ledger operation per round.

    Only the ledger knows each worker's load. Workers without a session still claim tasks by polling.
    """

    pushes = True

    def __init__(self, ledger: Ledger, fleet: Fleet, metrics: Metrics, *, rng: random.Random, pusher: Pusher) -> None:
        super().__init__(ledger, fleet, metrics, rng=rng)
        self._pusher: Final = pusher

    def ready(self, events: Sequence[LedgerEvent]) -> None:
        """Schedule an assignment round."""
        del events
        self.schedule_round()

    def wake_all(self) -> None:
        """Schedule an assignment round."""
        self.schedule_round()

    async def round(self) -> float | None:
        """Assign ready tasks to free slots, and return the delay until the next round."""
        idle = sorted(matching.list_idle(self._fleet), key=lambda worker: worker.pushed_at)
        if not idle:
            return None
        assign, recipients = self._pusher.prepare(idle)
        await self._pusher.push(await self._ledger.call(assign), recipients)
        opens_at, _ = await self._ledger.read(lambda reader: reader.openings(self._ledger.now()), brief=True)
        if opens_at is not None:
            return min(MAX_SLEEP_S, max(0.0, opens_at - self._ledger.now()))
        # Other limits, such as the swarm-wide rate or a busy host, clear without an event, so check periodically.
        counts = await self._ledger.read(lambda reader: reader.counts())
        return MAX_SLEEP_S if counts[Status.PENDING] else None
