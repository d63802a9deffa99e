"""A deterministic, single-threaded simulation of a swarm with fault injection.

The ledger, policy, announcer and worker state machine are the real code. Everything else, including time, is simulated
from one seed.

A run starts with a chaos phase: lost and reordered messages, crashes during and between commits, stalls, partitions,
clock jumps, failing sites, lying workers and user actions. Then everything heals. Every task must finish, and the
ledger must be consistent.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from typing import Final

import attrs
import structlog
from sqlalchemy.engine import Engine

from harness.ledger import START, World
from harness.simulation.invariants import InvariantChecker, InvariantError, RateLimitModel, check_ledger
from harness.simulation.network import Network, NetworkConditions
from harness.simulation.planted import Bug, plant
from harness.simulation.root import Cluster, Root
from harness.simulation.sites import SimulatedSite, Sites
from harness.simulation.time import Timeline
from harness.simulation.users import PROFILES, USER_ACTIONS, Users
from harness.simulation.worker import Worker
from rendezvous.ledger.db.engine import open_engine, open_reading_engine
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import SetHostPace
from rendezvous.ledger.policy.egress import prefix_of
from rendezvous.ledger.settings import LedgerSettings
from swarm import __version__
from swarm.wire import Announcement, Hello

__all__ = ["Simulation", "Size"]

#: The time limit for recovery. It allows for backoffs, cool-offs and 15-minute leases.
HEALING_S: Final = 4 * 3600.0
#: Scaling for runs with an explicit size: one site per this many tasks, and one action per second per this many
#: workers.
TASKS_PER_SITE: Final = 1_000
WORKERS_PER_ACTION: Final = 20
#: The burst of the swarm-wide rate limit.
SWARM_BURST: Final = 5.0
#: Tasks per submission.
CHUNK: Final = 1_000
#: The sweep interval after healing, just below the stall threshold. At the normal interval, half of a run's commits
#: would be idle sweeps.
HEALED_TICK_S: Final = 4.5
#: The interval between progress callbacks, in virtual time.
PROGRESS_INTERVAL_S: Final = 1.0
#: Wall clock adjustments: small corrections by NTP, and large manual changes.
CLOCK_CORRECTIONS_S: Final = (-0.5, 0.5)
CLOCK_JUMPS_S: Final = (-7_200.0, -30.0, 30.0, 7_200.0)


@attrs.frozen(kw_only=True)
class Size:
    """An explicit size for a run."""

    workers: int
    tasks: int


@attrs.frozen(kw_only=True)
class Plan:
    """The parameters of a run, generated from its seed.

    Args:
        min_sites: the minimum number of sites.
        chaos_s: the length of the chaos phase.
        operations_per_s: the rate of user actions and injected failures in that phase.
    """

    workers: int
    tasks: int
    chaos_s: float
    conditions: NetworkConditions
    roots: int
    assigns: bool
    operations_per_s: float = 1.0
    min_sites: int = 1

    @classmethod
    def generate(cls, rng: random.Random, size: Size | None) -> Plan:
        """Generate a plan. Without an explicit size, seven in eight are small so that many seeds can run."""
        plan = cls._generate(rng)
        if size is None:
            return plan
        return attrs.evolve(
            plan,
            workers=size.workers,
            tasks=size.tasks,
            min_sites=size.tasks // TASKS_PER_SITE,
            operations_per_s=max(1.0, size.workers / WORKERS_PER_ACTION),
        )

    @classmethod
    def _generate(cls, rng: random.Random) -> Plan:
        big = rng.random() < 0.125
        return cls(
            workers=rng.randint(1, 20 if big else 6),
            tasks=rng.randint(20, 300) if big else rng.randint(3, 50),
            chaos_s=rng.uniform(20, 240 if big else 120),
            conditions=NetworkConditions(
                loss=rng.choice((0.0, 0.02, 0.2)), repeat=rng.choice((0.0, 0.1)), delay_s=rng.choice((0.002, 0.05, 1.0))
            ),
            roots=2 if rng.random() < 0.25 else 1,
            assigns=rng.random() < 0.2,
        )


@lru_cache(maxsize=4)
def _engines(database: str, root: int) -> tuple[Engine, Engine]:
    """Return a root's database engines. They are cached so that consecutive runs reuse compiled statements."""
    del root
    return open_engine(database), open_reading_engine(database)


class Simulation:
    """One simulated run.

    Args:
        seed: the random seed.
        database: an empty ledger file for this run's exclusive use.
        trace: receives one line per step, for replays.
        bug: a bug to plant in the ledger.
        size: the size of the run. Random by default.
        on_progress: called periodically during the run.
    """

    def __init__(
        self,
        seed: int,
        database: Path,
        *,
        trace: Callable[[str], None] | None = None,
        bug: Bug | None = None,
        size: Size | None = None,
        on_progress: Callable[[Simulation], None] = lambda _: None,
    ) -> None:
        self._size = size
        self._on_progress = on_progress
        self.rng = rng = random.Random(seed)
        self._trace = trace
        self.counts: Counter[str] = Counter()
        self.plan = plan = Plan.generate(rng, size)
        self.timeline = Timeline()
        self.network = Network(self.timeline, random.Random(rng.random()), plan.conditions)
        rate = rng.choice((0.0, 0.5, 2.0, 20.0))
        swarm_rate = rng.choice((0.0, 0.0, 0.0, 3.0))
        settings = LedgerSettings(
            host_rate_per_s=rate,
            host_burst=5.0,
            swarm_rate_per_s=swarm_rate * max(1, plan.tasks // 100),
            swarm_burst=SWARM_BURST,
            first_lease_s=rng.choice((15.0, 60.0)),
        )
        self.sites = Sites(self.timeline, random.Random(rng.random()), self._new_sites())
        self.checker = InvariantChecker(
            {
                name: RateLimitModel(rate_per_s=rate, burst=5.0)
                if site.crawl_delay_s is None
                else RateLimitModel(rate_per_s=1 / site.crawl_delay_s, burst=1.0, delay_s=site.crawl_delay_s)
                for name, site in self.sites.all.items()
            },
            swarm_limit=RateLimitModel(rate_per_s=settings.swarm_rate_per_s, burst=SWARM_BURST),
        )
        plant(bug)
        self.workers: dict[WorkerRef, Worker] = {}
        #: The error of the roots' wall clock.
        self.wall_offset_s = 0.0
        #: The virtual time at which the last task finished.
        self.done_s = 0.0
        self.roots: list[Root] = []
        cluster = Cluster()
        for number in range(plan.roots):
            world = World(database, settings, engines=_engines(str(database), number))
            world.core._rng.seed(rng.random())
            root = Root(
                world,
                self.timeline,
                random.Random(rng.random()),
                wall=lambda: START + self.timeline.now + self.wall_offset_s,
                checker=self.checker,
                gossip=self._gossip,
                session=self._session,
                cluster=cluster,
                assigns=plan.assigns,
            )
            self.roots.append(root)
        self.users = Users(self, max_tasks=plan.tasks)
        for number in range(plan.workers):
            self._add_worker(number)

    def _new_sites(self) -> list[SimulatedSite]:
        rng = self.rng
        return [
            SimulatedSite(
                name=f"site-{number}.test",
                latency_s=rng.choice((0.05, 0.5, 3.0)),
                crawl_delay_s=rng.choice((1.0, 5.0)) if rng.random() < 0.25 else None,
            )
            for number in range(max(rng.randint(1, 5), self.plan.min_sites))
        ]

    def _add_worker(self, number: int) -> None:
        rng = self.rng
        slots = rng.choice((1, 2, 8))
        ref = WorkerRef(f"0x{number:040x}", f"instance-{number}")
        labels = [*(["big"] if rng.random() < 0.5 or number == 0 else ())]
        labels += [f"profile:{profile}" for profile in PROFILES if rng.random() < 0.5]
        versions = {"noop": "1", "scrape": rng.choice(("1", "1", "2"))}
        self.checker.versions[ref] = versions
        lies = number > 0 and rng.random() < 0.2
        # All liars share one network. Liars in two networks would confirm each other and hold a site for an hour.
        address = f"198.51.100.{number}" if lies else f"192.0.{rng.randrange(3)}.{number + 1}"
        self.checker.networks[ref] = prefix_of(address) or ""
        worker = Worker(
            name=f"worker-{number}",
            ref=ref,
            slots=slots,
            timeline=self.timeline,
            network=self.network,
            sites=self.sites,
            checker=self.checker,
            roots=self.roots,
            rng=random.Random(rng.random()),
            counts=self.counts,
            address=address,
            hello=Hello(
                version=__version__,
                kinds=versions,
                slots=slots,
                labels=tuple(labels),
            ),
            lies=lies,
            eternal=rng.random() < 0.5,
            receives_gossip=rng.random() < 0.8,
            clock_rate=rng.choice((1.0, 1.0, 0.99, 1.01)),
            work_s=rng.choice((0.01, 1.0, 10.0)),
        )
        self.workers[ref] = worker
        self.timeline.after(rng.uniform(0, 5), worker.start)

    def _session(self, root: Root, ref: WorkerRef) -> object | None:
        session = self.workers[ref].session
        return session if session is not None and session.root is root and session.is_up else None

    def _gossip(self, announcement: Announcement) -> None:
        for worker in self.workers.values():
            if worker.is_up and worker.receives_gossip:
                self.network.send(worker.name, lambda worker=worker: worker.on_announcement(announcement))

    # Phases

    def run(self) -> None:
        """Run the chaos and healing phases, then check the ledger.

        Raises:
            InvariantError: an invariant was violated.
        """
        with structlog.testing.capture_logs():
            try:
                self._run()
            finally:
                for root in self.roots:
                    if root.is_up:
                        root.world.close()
        for root in self.roots:
            self.counts.update(root.counts)
        self.counts.update({f"task {transition}": number for transition, number in self.checker.transitions.items()})

    def _run(self) -> None:
        for name, site in self.sites.all.items():
            if site.crawl_delay_s is not None:
                delay_s = site.crawl_delay_s
                self.roots[0].apply(SetHostPace(host=name, rate_per_s=1 / delay_s, burst=1.0, one_at_a_time=True))
        self._submit_initial_tasks()
        self._schedule_action()
        self._run_until(self.plan.chaos_s)
        self._heal()
        self._run_until(self.timeline.now + HEALING_S, unless=lambda: self.checker.is_done)
        if unfinished := self.checker.unfinished:
            raise InvariantError(
                f"{len(unfinished)} tasks never finished; "
                f"the first, {unfinished[0]}, is {self.checker.tasks[unfinished[0]].status}"
            )
        self.done_s = self.timeline.now
        self.timeline.run_until(self.timeline.now + 30.0)  # deliver the messages that are still in flight
        check_ledger(self.roots[0].world, self.checker)

    def _submit_initial_tasks(self) -> None:
        if self._size is None:
            self.users.submit(self.rng.randint(1, self.plan.tasks))
            return
        for first in range(0, self.plan.tasks, CHUNK):
            self.users.submit(min(CHUNK, self.plan.tasks - first))

    def _run_until(self, moment: float, *, unless: Callable[[], bool] = lambda: False) -> None:
        while self.timeline.now < moment and not unless():
            self.timeline.run_until(min(moment, self.timeline.now + PROGRESS_INTERVAL_S), unless=unless)
            self._on_progress(self)

    def _schedule_action(self) -> None:
        self.timeline.after(self.rng.expovariate(self.plan.operations_per_s), self._act)

    def _act(self) -> None:
        if self.timeline.now > self.plan.chaos_s:
            return
        names, weights = zip(*USER_ACTIONS, *_CHAOS, strict=True)
        name = self.rng.choices(names, weights)[0]
        self._log_step(name)
        if name in dict(USER_ACTIONS):
            getattr(self.users, name)()
        else:
            getattr(self, f"_{name}")()
        self._schedule_action()

    def _log_step(self, line: str) -> None:
        if self._trace is not None:
            self._trace(f"{self.timeline.now:9.3f} {line}")

    def _heal(self) -> None:
        self._log_step("healing")
        self.network.heal()
        self.sites.heal()
        for root in self.roots:
            root.tick_s = HEALED_TICK_S
            root.commit_failures.clear()
            if not root.is_up:
                root.start()
        self.users.lift_restrictions()
        for worker in self.workers.values():
            if not worker.is_up:
                worker.start()

    # Injected failures

    def _pick_root(self) -> Root:
        return self.rng.choice(self.roots)

    def _kill_root(self) -> None:
        root = self._pick_root()
        if not root.is_up:
            return
        if self.rng.random() < 0.3:
            root.kill()
        else:
            root.commit_failures.append(self.rng.choice(("kill before", "kill after")))
        self.timeline.after(self.rng.uniform(0.5, 20), lambda: None if root.is_up else root.start())

    def _fail_commit(self) -> None:
        self._pick_root().commit_failures.extend(
            [self.rng.choice(("fail before", "fail after"))] * self.rng.choice((1, 1, 5))
        )

    def _stall_root(self) -> None:
        self._pick_root().stall(self.rng.choice((1.0, 6.0, 40.0)))

    def _set_clock(self) -> None:
        """Change the wall clock. This affects roots that start afterwards."""
        self.wall_offset_s += self.rng.choice((*CLOCK_CORRECTIONS_S, *CLOCK_JUMPS_S))

    def _pick_running_worker(self) -> Worker | None:
        worker = self.rng.choice(list(self.workers.values()))
        return worker if worker.is_up else None

    def _kill_worker(self) -> None:
        worker = self._pick_running_worker()
        if worker is not None:
            worker.kill()
            self._restart_later(worker, 0.0)

    def _restart_later(self, worker: Worker, after_s: float) -> None:
        worker.restart_after(after_s + self.rng.uniform(0.5, 60))

    def _worker_leaves(self) -> None:
        worker = self._pick_running_worker()
        if worker is not None:
            worker.leave()
            self._restart_later(worker, 12.0)

    def _worker_holds(self) -> None:
        worker = self._pick_running_worker()
        if worker is not None:
            worker.hold(self.rng.uniform(1, 60))

    def _worker_releases(self) -> None:
        worker = self._pick_running_worker()
        if worker is not None:
            worker.release_one()

    def _worker_sleeps(self) -> None:
        worker = self._pick_running_worker()
        if worker is not None:
            worker.stall(self.rng.choice((1.0, 20.0, 120.0)))

    def _partition_worker(self) -> None:
        name = self.rng.choice([worker.name for worker in self.workers.values()])
        self.network.partitioned.add(name)
        self.timeline.after(self.rng.uniform(1, 60), lambda: self.network.partitioned.discard(name))

    def _disrupt_site(self) -> None:
        self.sites.disrupt()


#: The injected failures and their relative weights.
_CHAOS: Final = (
    ("kill_root", 4),
    ("fail_commit", 6),
    ("stall_root", 2),
    ("set_clock", 2),
    ("kill_worker", 10),
    ("worker_leaves", 2),
    ("worker_holds", 2),
    ("worker_releases", 3),
    ("worker_sleeps", 3),
    ("partition_worker", 8),
    ("disrupt_site", 10),
)
