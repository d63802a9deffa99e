"""Gets idle workers to work as soon as there is some: the one way, whatever it is that made a task available.

Workers ask for tasks, so they are woken over their sessions (``Waker``): as many as there are new tasks, each told
which to ask for; and when a host's pace lets go, as many as it opens lanes. Whom no session reaches hears the same by
gossip a moment later (``rendezvous.announce``). With ``--mode assign`` nobody asks: ``Assigner`` pushes the tasks.

A nudge or push that is lost costs nothing but time: what a worker's next turn doesn't hold is granted to it again.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import islice
from typing import ClassVar, Final

import structlog

from rendezvous.api.dispatch.poll import grant_of
from rendezvous.api.metrics import Metrics
from rendezvous.api.requester.since import with_earlier
from rendezvous.fleet import ASKERS_AT_ONCE, Fleet, Worker
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import Assign, Assignable, Granted, LedgerEvent
from rendezvous.store import RootStore
from swarm.errors import SwarmError
from swarm.model import Status, TaskId
from swarm.protocol.poll import GrantPush
from swarm.wire import encode

log = structlog.get_logger()

#: What comes within this is looked at together, seconds.
ROUND_S: Final = 0.02
#: After the ledger couldn't be had, seconds.
RETRY_S: Final = 1.0
#: Longest sleep while a host's pace keeps something closed: a nearer opening may have come since, seconds.
LOOK_S: Final = 1.0
#: Workers woken a round where hosts opened: one turn takes as many tasks as the worker has slots.
NUDGES_A_ROUND: Final = 4


class Waker:
    """Wakes idle workers, so that they ask.

    Args:
        ledger: knows when lanes open.
        fleet: knows who is idle.
        rng: who of them is woken.
    """

    #: Whether tasks are pushed, so that nobody has to ask.
    pushes: ClassVar[bool] = False

    def __init__(self, ledger: Ledger, fleet: Fleet, metrics: Metrics, *, rng: random.Random) -> None:
        self._ledger = ledger
        self._fleet = fleet
        self._metrics = metrics
        self._rng = rng
        self._woken = asyncio.Event()

    def ready(self, events: Sequence[LedgerEvent]) -> None:
        """These tasks can be had now: wake as many idle workers as there are tasks."""
        groups: dict[tuple[str, bytes], list[LedgerEvent]] = defaultdict(list)
        for event in events:
            groups[event.kind, encode(event.requires)].append(event)
        for group in groups.values():
            idle = self._fleet.idle(group[0].kind, group[0].requires)
            woken = idle if len(idle) <= len(group) else self._rng.sample(idle, len(group))
            for number, worker in enumerate(woken):
                tasks = tuple(event.task for event in group[number :: len(woken)][: worker.free])
                if len(idle) >= max(len(group), ASKERS_AT_ONCE):  # else whoever has a free slot may as well begin
                    self._fleet.reserve(worker, tasks)
                self._nudge(worker, tasks)

    def wake_all(self) -> None:
        """Wake every idle worker: something opened that no event tells of."""
        for worker in self._fleet.idle():
            self._nudge(worker)

    def look(self) -> None:
        """A worker has free slots: look when there is something for it."""
        self._woken.set()

    async def run(self) -> None:
        """Look after those who wait, until cancelled."""
        again_in_s: float | None = None
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(again_in_s):
                    await self._woken.wait()
            self._woken.clear()
            try:
                again_in_s = await self.round()
            except SwarmError as fault:
                log.warning("waker_waits", error=str(fault))
                again_in_s = RETRY_S
            await asyncio.sleep(ROUND_S)

    async def round(self) -> float | None:
        """Wake the hungry where hosts may be asked again.

        Returns:
            When to look again although nothing woke it, seconds; None where nothing can open by itself.
        """
        if not self._fleet.has_hungry():
            return None
        asked_at = self._fleet.heard_at
        opens_in_s, opened = await self._openings()
        if not opened:
            return opens_in_s
        # Who has taken a turn meanwhile may have got what was open; it looks again itself.
        hungry = self._fleet.hungry(since=asked_at)
        for worker in self._rng.sample(hungry, min(opened, len(hungry), NUDGES_A_ROUND)):
            self._nudge(worker)
        return ROUND_S

    async def _openings(self) -> tuple[float | None, int]:
        """In how long the next lane opens, at most ``LOOK_S``, and how many have."""
        opens_at, opened = await self._ledger.read(lambda reader: reader.openings(self._ledger.now()))
        return None if opens_at is None else min(LOOK_S, max(0.0, opens_at - self._ledger.now())), opened

    def _nudge(self, worker: Worker, tasks: tuple[TaskId, ...] = ()) -> None:
        if worker.session is not None:
            worker.nudged = True
            worker.session.nudge(tasks)
            self._metrics.count("swarm_nudges_total")


class Assigner(Waker):
    """Assigns ready tasks to whoever has least to do, all that fits in one operation of the ledger.

    The ledger alone knows who holds how much. Workers without a session ask by their turns as ever.

    Args:
        store: has what earlier crawls stored.
        rules_of: the rules of robots.txt for a URL, where they are at hand.
        clock: monotonic seconds, the fleet's.
    """

    pushes = True

    def __init__(
        self,
        ledger: Ledger,
        fleet: Fleet,
        metrics: Metrics,
        *,
        rng: random.Random,
        store: RootStore,
        rules_of: Callable[[str], str | None],
        clock: Callable[[], float],
    ) -> None:
        super().__init__(ledger, fleet, metrics, rng=rng)
        self._store = store
        self._rules_of = rules_of
        self._clock = clock

    def ready(self, events: Sequence[LedgerEvent]) -> None:
        """Assign soon."""
        del events
        self.look()

    def wake_all(self) -> None:
        """Assign soon."""
        self.look()

    async def round(self) -> float | None:
        """Assign what fits now; returns as ``Waker.round`` does."""
        free = {worker.ref: worker for worker in sorted(self._fleet.idle(), key=lambda worker: worker.pushed_at)}
        if not free:
            return None
        # Before the ledger's own "now", so that a lease that is counted from here ends no later at the worker.
        asked_at = self._clock()
        known = {
            ref: (worker.boot, worker.turn_n, asked_at - (worker.last_turn or 0.0)) for ref, worker in free.items()
        }
        assigned = await self._ledger.call(
            Assign(
                workers=tuple(
                    Assignable(
                        worker=worker.ref, boot=worker.boot, facts=worker.facts, free=worker.free, slots=worker.slots
                    )
                    for worker in free.values()
                )
            )
        )
        every = [grant for one in assigned for grant in one.granted]
        granted = iter(await with_earlier(every, store=self._store, ledger=self._ledger))
        for one in assigned:
            self._push(free[one.worker], [*islice(granted, len(one.granted))], *known[one.worker])
        opens_in_s, _ = await self._openings()
        if opens_in_s is not None:
            return opens_in_s
        # What else keeps ready tasks back (the pace of the whole swarm, others' turns at a host) opens untold.
        counts = await self._ledger.read(lambda reader: reader.counts())
        return LOOK_S if counts[Status.PENDING] else None

    def _push(self, worker: Worker, granted: Sequence[Granted], boot: str, n: int, after_s: float) -> None:
        self._fleet.set_free(worker, worker.free - len(granted))
        worker.pushed_at = self._clock()
        for grant in granted:
            self._metrics.count("swarm_grants_total", via=grant.via.value)
        if worker.session is not None:
            worker.session.grant(
                GrantPush(
                    boot=boot,
                    n=n,
                    after_s=max(0.0, after_s),
                    grants=tuple(grant_of(grant, self._rules_of(grant.task.urls[0])) for grant in granted),
                )
            )
