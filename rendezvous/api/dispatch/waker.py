"""Wake-ups for idle workers, whatever made a task available.

Normally workers claim tasks, and ``Waker`` wakes them over their sessions: one per new task, with the tasks to claim,
and one per host queue that its rate limit reopens. Workers without a session are notified by gossip shortly afterwards
(``rendezvous.peer.announce``). With ``--mode assign``, ``Assigner`` pushes tasks instead. In both modes, an idle
worker is granted a function call in the commit that accepts it.

A lost wake-up or push only causes a delay: a grant missing from the worker's next poll is sent again.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import ClassVar, Final

import structlog

from rendezvous.api.dispatch.pusher import Pusher
from rendezvous.api.families.base import Baselines, Services
from rendezvous.api.metrics import Metrics
from rendezvous.fleet.registry import Fleet
from rendezvous.fleet.timing import MAX_SIMULTANEOUS_CLAIMANTS
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import LedgerEvent, Submit, SubmitResult
from rendezvous.policy.claim_limits import is_connected
from rendezvous.policy.families import choose_rules
from rendezvous.store import RootStore
from rendezvous.store.inputs import InputStore
from swarm.errors import SwarmError
from swarm.model import Refusal, Status, TaskId
from swarm.wire import DEFAULT_TIER, encode
from swarm.wire.tasks import NO_HOST

log = structlog.get_logger()

#: Minimum interval between rounds. Wake-ups within it are batched.
ROUND_S: Final = 0.02
#: Delay after a ledger error.
RETRY_S: Final = 1.0
#: Maximum sleep while hosts are rate-limited, in case another host queue becomes due sooner.
MAX_SLEEP_S: Final = 1.0
#: Workers woken per round for reopened hosts. A few suffice, since one poll can fill all of a worker's slots.
MAX_WAKEUPS_PER_ROUND: Final = 4


class Waker:
    """The service that wakes idle workers so that they poll.

    Args:
        ledger: reports when host queues reopen.
        fleet: tracks idle workers.
        rng: chooses the workers to wake.
        pusher: sends the tasks that are granted on submission, or None to grant none.
    """

    #: True if tasks are pushed to workers instead of claimed by them.
    pushes: ClassVar[bool] = False

    def __init__(
        self, ledger: Ledger, fleet: Fleet, metrics: Metrics, *, rng: random.Random, pusher: Pusher | None = None
    ) -> None:
        self._pusher = pusher
        self._ledger = ledger
        self._fleet = fleet
        self._metrics = metrics
        self._rng = rng
        self._woken = asyncio.Event()
        #: Set when the workers of a local swarm run different jobs, so that one cannot stand in for another.
        self.wakes_all = False

    async def submit(self, op: Submit) -> SubmitResult | Refusal:
        """Store a submission. If its family allows it, grant tasks to idle workers in the same commit."""
        first = op.tasks[0]
        if self._pusher is None or not choose_rules(first.kind, first.urls).is_pushed:
            return await self._ledger.call(op)
        eligible = self._fleet.idle(first.kind, first.requires, owner=op.owner)
        idle = [worker for worker in eligible if self._takes_pushes(worker)]
        if not idle:
            return await self._ledger.call(op)
        assign, recipients = self._pusher.prepare(self._rng.sample(idle, min(len(idle), len(op.tasks))))
        submitted, assigned = self._ledger.call_together(op, assign)
        with contextlib.suppress(SwarmError):  # the workers get the tasks with their next polls
            await self._pusher.push(await assigned, recipients)
        return await submitted

    def _takes_pushes(self, worker: Worker) -> bool:
        """Return whether a worker's last poll is still waiting for any task."""
        return worker.wants_work and worker.takes_unoffered

    def ready(self, events: Sequence[LedgerEvent]) -> None:
        """Wake workers for tasks that became ready."""
        if self.wakes_all:
            self.wake_all()
        else:
            self._offer(events)

    def _offer(self, events: Sequence[LedgerEvent]) -> None:
        """Wake up to one idle worker for each task that became ready, and each whose filter accepts any of them."""
        if any(event.tier != DEFAULT_TIER for event in events):
            self._fleet.load_meter.record_priority_work()
        is_loaded = self._fleet.load_meter.report_after_s > 0
        groups: dict[tuple[str, bytes, str | None], list[LedgerEvent]] = defaultdict(list)
        for event in events:
            groups[event.kind, encode(event.requires), event.code_sender].append(event)
        for group in groups.values():
            idle = []
            for worker in self._fleet.idle(group[0].kind, group[0].requires, owner=group[0].owner):
                if (rules := worker.facts.filter) is None:
                    idle.append(worker)
                elif accepted := [event.task for event in group if rules.accepts(event.host, event.reward_wei)]:
                    self._wake(worker, tuple(accepted[: worker.free]))
            woken = idle if len(idle) <= len(group) else self._choose(idle, [event.host for event in group])
            for index, worker in enumerate(woken):
                if is_loaded and worker.takes_unoffered:  # it takes the head of the queue, which needs no lookups
                    self._wake(worker)
                    continue
                tasks = tuple(event.task for event in group[index :: len(woken)][: worker.free])
                if len(idle) >= max(len(group), MAX_SIMULTANEOUS_CLAIMANTS):  # otherwise any free worker may take them
                    self._fleet.reserve(worker, tasks)
                self._wake(worker, tasks)

    def _choose(self, workers: Sequence[Worker], hosts: Sequence[str]) -> list[Worker]:
        """Choose a different worker for each host. The first few hosts get a connected worker if there is one."""
        chosen: dict[Worker, None] = {}
        at_random = (worker for worker in self._rng.sample(workers, len(hosts)) if worker not in chosen)
        for index, host in enumerate(hosts):
            connected = [
                worker
                for worker in (workers if index < MAX_WAKEUPS_PER_ROUND else ())
                if is_connected(worker.facts.limits, host) and not worker.at_limit and worker not in chosen
            ]
            chosen[self._rng.choice(connected) if connected else next(at_random)] = None
        return list(chosen)

    def wake_all(self) -> None:
        """Wake every idle worker, after a change that produces no task event."""
        for worker in self._fleet.idle():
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
                delay_s = RETRY_S
            await asyncio.sleep(ROUND_S)

    async def round(self) -> float | None:
        """Wake waiting workers if any host queues have reopened, or if a worker at its limits has left tasks.

        Returns:
            The delay until the next round in seconds, or None to wait until one is requested.
        """
        if not self._fleet.any_wants_work():
            return None
        started_at = self._fleet.last_poll_at
        if self._fleet.has_leftovers:
            self._fleet.has_leftovers = False
            others = [worker for worker in self._fleet.wanting_work(since=started_at) if not worker.at_limit]
            for worker in self._rng.sample(others, min(len(others), MAX_WAKEUPS_PER_ROUND)):
                self._wake(worker)
        opens_in_s, opened = await self._read_openings()
        if not opened:
            return opens_in_s
        hosts = await self._ledger.read(lambda reader: reader.reopened_hosts(self._ledger.now(), MAX_WAKEUPS_PER_ROUND))
        # Skip workers that polled during the read. They may have taken the tasks, and a poll triggers its own round.
        waiting = self._fleet.wanting_work(since=started_at)
        wakes_all = self.wakes_all or NO_HOST in hosts  # a job is below its limit again, but few may have its function
        for worker in waiting if wakes_all else self._choose(waiting, hosts[: len(waiting)]):
            self._wake(worker)
        for worker in waiting:  # leftovers do not wake a worker that skips other hosts
            if worker.facts.filter and not worker.woken and not all(map(worker.facts.filter.check_host, hosts)):
                self._wake(worker)
        return ROUND_S

    async def _read_openings(self) -> tuple[float | None, int]:
        """Return the delay until the next host queue opens (at most ``MAX_SLEEP_S``) and the number already open."""
        opens_at, opened = await self._ledger.read(lambda reader: reader.openings(self._ledger.now()), brief=True)
        return None if opens_at is None else min(MAX_SLEEP_S, max(0.0, opens_at - self._ledger.now())), opened

    def _wake(self, worker: Worker, tasks: tuple[TaskId, ...] = ()) -> None:
        if worker.session is not None:
            worker.woken = True
            worker.session.nudge(tasks)
            self._metrics.count("swarm_nudges_total")


class Assigner(Waker):
    """The service that pushes ready tasks to the least loaded workers, in one ledger operation per round.

    Only the ledger knows each worker's load. Workers without a session still claim tasks by polling.

    Args:
        store: holds the results of previous crawls.
        rules_of: returns the cached robots.txt rules for a URL, if any.
        clock: the fleet's monotonic clock.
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
        baselines: Baselines | None = None,
        inputs: InputStore | None = None,
    ) -> None:
        self._assigner: Final = Pusher(Services(ledger, store, baselines, inputs), fleet, metrics, rules_of, clock)
        super().__init__(ledger, fleet, metrics, rng=rng, pusher=self._assigner)

    def _takes_pushes(self, worker: Worker) -> bool:
        del worker
        return True

    def ready(self, events: Sequence[LedgerEvent]) -> None:
        """Schedule an assignment round."""
        del events
        self.schedule_round()

    def wake_all(self) -> None:
        """Schedule an assignment round."""
        self.schedule_round()

    async def round(self) -> float | None:
        """Assign ready tasks to free slots, and return the delay until the next round."""
        idle = sorted(self._fleet.idle(), key=lambda worker: worker.pushed_at)
        if not idle:
            return None
        assign, recipients = self._assigner.prepare(idle)
        await self._assigner.push(await self._ledger.call(assign), recipients)
        opens_in_s, _ = await self._read_openings()
        if opens_in_s is not None:
            return opens_in_s
        # Other limits, such as the swarm-wide rate or a busy host, clear without an event, so check periodically.
        counts = await self._ledger.read(lambda reader: reader.counts())
        return MAX_SLEEP_S if counts[Status.PENDING] else None
