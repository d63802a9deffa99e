"""A simulation of spot checks in a paid job, with the real checker, scheduler, ledger and payment hooks.

Only fetching, storing and parsing pages are simulated. A liar fabricates either the rows alone or the stored page as
well. Honest workers must be paid and must not be banned, even if pages change or their parser differs from the root's.
"""

from __future__ import annotations

import asyncio
import random
import tempfile
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import attrs

from harness.ledger import World, new_task
from rendezvous.api.families.steps import read_requested_checks
from rendezvous.api.metrics import Metrics
from rendezvous.apps.crawler.spot_checks import Difference, SpotChecks, describe_difference, find_unexpected_values
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem
from rendezvous.ledger.readers.workers import CheckedTask
from rendezvous.ledger.settings import LedgerSettings
from swarm.apps.crawler.extract.mentions import mentions
from swarm.ipfs.cid import raw_cid
from swarm.model import Settle

PAYER = "0x" + "9" * 40
REWARD = 10**9
FIELDS = ["title", "price", "stock"]
#: Pages are submitted in batches of this size, whenever the queue is empty.
BATCH = 10
PAYMENTS = """
    SELECT payee, result, reward_wei FROM vouchers
    UNION ALL SELECT payee, output, amount_wei FROM intents WHERE kind = 'complete'
"""

Row = dict[str, Any]


@attrs.define
class WorkerStats:
    """The outcome for one worker. Fetches are identified by the CIDs of their results.

    Args:
        fetches: its results, in order.
        lies: the fabricated results.
        paid: the paid results.
        accepted_lies: the number of fabricated results that reached the requester.
        banned_after: the number of fetches after which it was banned, if it was.
    """

    fetches: list[str] = attrs.field(factory=list)
    lies: set[str] = attrs.field(factory=set)
    paid: set[str] = attrs.field(factory=set)
    accepted_lies: int = 0
    banned_after: int | None = None


@attrs.frozen(kw_only=True)
class Swarm:
    """The parameters of a simulation.

    Args:
        lies: the fraction of results that a liar fabricates.
        pages: liars also fabricate the stored pages.
        liars: the number of liars.
        honest: the number of honest workers that are not trusted.
        trusted: the number of trusted workers.
        changes: the fraction of requests that get a page that no other request gets.
        volatile: the fraction of pages that are different on every request.
        updates: the fraction of pages that change once, after their first fetch.
        misread: the fraction of pages that the first honest worker parses differently from the root.
        tasks: the number of fetches per worker. Pages that are being compared by then are finished too.
        slots: the number of tasks that a worker claims at once.
        settle: the settlement mode.
    """

    lies: float = 0.2
    pages: bool = False
    liars: int = 1
    honest: int = 3
    trusted: int = 0
    changes: float = 0.0
    volatile: float = 0.0
    updates: float = 0.0
    misread: float = 0.0
    tasks: int = 100
    slots: int = 1
    settle: str = "channel"

    def run(self, seed: int) -> Outcome:
        with tempfile.TemporaryDirectory() as directory:
            run = _Run(self, Path(directory) / "ledger.sqlite", random.Random(seed))
            try:
                return asyncio.run(run.simulate())
            finally:
                run.world.close()


@attrs.frozen
class Outcome:
    """The workers' statistics and the number of completed pages. ``honest`` includes the trusted workers."""

    liars: list[WorkerStats]
    honest: list[WorkerStats]
    pages: int


class _Checks(SpotChecks):
    """The root's checker, reading simulated results. It is its own ledger and fleet, too."""

    has_spot_checks = True

    def __init__(self, world: World, workers: Mapping[WorkerRef, WorkerStats], rng: random.Random) -> None:
        super().__init__(self, None, Metrics(), self, chance=rng.random, clock=lambda: 0.0)  # type: ignore[arg-type]
        self._world, self._workers = world, workers
        #: The reported row and the stored page of each result.
        self.results: dict[str, tuple[Row, Row]] = {}

    async def read(self, query: Callable[[Any], Any], *, brief: bool) -> Any:
        return query(self._world.reader)

    def now(self) -> float:
        return self._world.now

    def live(self) -> list[Any]:
        facts = SimpleNamespace(filter=None, is_off_duty=False)
        return [SimpleNamespace(ref=ref, facts=facts, fits=lambda *_: True) for ref in self._workers]

    def list_returning(self) -> list[Any]:
        return []

    async def _compare_result(self, item: DoneItem, task: CheckedTask, rows: list[Mapping[str, Any]]) -> Difference:
        row, page = self.results[item.cid]
        rows.append(page)
        is_on_page = mentions(" ".join(page.values()), find_unexpected_values([row], [page]))
        return Difference(describe_difference([row], [page]), may_be_misread=is_on_page)


class _Run:
    def __init__(self, swarm: Swarm, path: Path, rng: random.Random) -> None:
        refs = [WorkerRef(f"0x{number:040x}", "one") for number in range(swarm.liars + swarm.honest + swarm.trusted)]
        trusted = frozenset(ref.address for ref in refs[swarm.liars + swarm.honest :])
        self.world = World(path, LedgerSettings(host_rate_per_s=0, payer=PAYER, trusted_workers=trusted))
        self._swarm, self._rng, self._refs = swarm, rng, refs
        self._workers = {ref: WorkerStats() for ref in refs}
        self._checks = _Checks(self.world, self._workers, rng)
        self._job = {"job": "01900000-0000-7000-8000-000000000000", "budget_wei": 10**30}
        #: Each page's position in ``[0, 1)``, which decides how it changes, and its number of fetches.
        self._kinds: dict[str, float] = {}
        self._requests: Counter[str] = Counter()

    async def simulate(self) -> Outcome:
        for ref in self._refs:
            self.world.poll(ref)
        while any(stats.banned_after is None and len(stats.fetches) < self._swarm.tasks for stats in self._stats()):
            while len(self._kinds) - len(self._requests) < len(self._refs) * self._swarm.slots:
                tasks = [new_task(reward_wei=REWARD) for _ in range(BATCH)]
                self.world.submit(*tasks, settle=Settle(self._swarm.settle), acceptance="spot-check", **self._job)
                self._kinds |= {task.id: self._rng.random() for task in tasks}
            await self._run_round()
        self.world.cancel(*(self._kinds.keys() - self._requests.keys()))
        while self.world.rows("SELECT id FROM tasks WHERE status = 'pending' LIMIT 1"):
            await self._run_round()
        return self._collect()

    def _stats(self) -> list[WorkerStats]:
        return list(self._workers.values())

    async def _run_round(self) -> None:
        """Let each worker claim and report tasks, in random order."""
        self.world.now += 1.0
        for ref in self._rng.sample(self._refs, len(self._refs)):
            self.world.now += 0.001
            leases = self.world.claim(ref, want=self._swarm.slots)
            items = [self._fetch(ref, lease.task, lease.fence) for lease in leases]
            if items:
                requested = await read_requested_checks(self._checks, items, ref)
                self.world.poll(ref, done=tuple(await self._checks.check(items, requested, worker=ref, boot="")))
        for quarantine in self.world.reader.quarantines(now=self.world.now):
            stats = self._workers[quarantine.worker]
            stats.banned_after = len(stats.fetches)

    def _fetch(self, ref: WorkerRef, task: str, fence: int) -> DoneItem:
        swarm, rng, stats, number = self._swarm, self._rng, self._workers[ref], self._refs.index(ref)
        self._requests[task] += 1
        version: object = self._requests[task] > 1 and self._kinds[task] >= 1 - swarm.updates
        if self._kinds[task] < swarm.volatile or rng.random() < swarm.changes:
            version = fence
        row = page = {field: f"{field} of {task} in version {version}" for field in FIELDS}
        cid = raw_cid(str(fence).encode())
        if number < swarm.liars and rng.random() < swarm.lies:
            row = {field: f"invented {rng.random()}" for field in FIELDS}
            page = row if swarm.pages else page
            stats.lies.add(cid)
        elif number == swarm.liars and rng.random() < swarm.misread:
            row = {**page, "price": page["stock"]}
        stats.fetches.append(cid)
        self._checks.results[cid] = row, page
        return DoneItem(task=task, fence=fence, cid=cid, size_bytes=1)

    def _collect(self) -> Outcome:
        """Read the payments, and check that each pays once for a fetch by its payee and was charged to the budget."""
        by_address = {ref.address: stats for ref, stats in self._workers.items()}
        payments = self.world.rows(PAYMENTS)
        for payee, result, amount_wei in payments:
            stats = by_address[payee]
            assert (int(amount_wei), result in stats.fetches, result in stats.paid) == (REWARD, True, False)
            stats.paid.add(result)
        assert int(self.world.value("SELECT spent_wei FROM budgets")) == len(payments) * REWARD
        assert not self.world.rows("SELECT task FROM held_payments")
        results = {result for (result,) in self.world.rows("SELECT result FROM tasks WHERE status = 'completed'")}
        for stats in self._stats():
            stats.accepted_lies = len(stats.lies & results)
        return Outcome(self._stats()[: self._swarm.liars], self._stats()[self._swarm.liars :], len(results))
