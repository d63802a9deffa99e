"""A simulation of spot checks against workers that fabricate results, using the real ledger and policy.

A liar fabricates either the rows alone or the stored page as well. Honest workers must not be banned, even if pages
change between requests or their parser differs from the root's.
"""

from __future__ import annotations

import random
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import attrs
import msgspec

from rendezvous.api.dispatch.spot_checks import cross_check, describe_difference, find_unexpected_values
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, TakeTurn
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.policy.spot_checks import check_rate, refetch_rate
from swarm.extract.mentions import mentions
from tests.rendezvous.ledger_harness import CID, NOOP, World, new_task

SETTINGS = LedgerSettings(host_rate_per_s=0)
COMPLETED = "SELECT id, address FROM tasks JOIN workers ON workers.n = tasks.worker WHERE status = 'completed'"
FIELDS = ["title", "price", "stock"]


@attrs.define
class WorkerStats:
    """The outcome for one worker.

    Args:
        tasks: the number of results that it reported.
        lies: the tasks whose results it fabricated.
        paid: the number of accepted results.
        paid_lies: the number of accepted results that were fabricated.
        banned_after: the number of tasks after which it got no more work, or None if it still does.
    """

    tasks: int = 0
    lies: set[str] = attrs.field(factory=set)
    paid: int = 0
    paid_lies: int = 0
    banned_after: int | None = None


@attrs.frozen(kw_only=True)
class Swarm:
    """The parameters of a simulation.

    Args:
        lies: the fraction of results that a liar fabricates.
        pages: liars also fabricate the stored pages.
        liars: the number of liars.
        honest: the number of honest workers.
        changes: the fraction of pages that change between requests.
        misread: the fraction of pages that the first honest worker parses differently from the root.
        tasks: the maximum number of results per worker.
    """

    lies: float = 0.2
    pages: bool = False
    liars: int = 1
    honest: int = 3
    changes: float = 0.0
    misread: float = 0.0
    tasks: int = 50

    def run(self, seed: int) -> list[WorkerStats]:
        """Return the outcome for each worker, liars first."""
        rng = random.Random(seed)
        refs = [WorkerRef(f"0x{number:040x}", "instance") for number in range(self.liars + self.honest)]
        records = [WorkerStats() for _ in refs]
        with tempfile.TemporaryDirectory() as directory:
            world = World(Path(directory) / "ledger.sqlite", SETTINGS)
            try:
                self._run(world, refs, records, rng)
                by_address = {ref.address: record for ref, record in zip(refs, records, strict=True)}
                for task, address in world.rows(COMPLETED):
                    by_address[address].paid += 1
                    by_address[address].paid_lies += task in by_address[address].lies
            finally:
                world.close()
        return records

    def _run(self, world: World, refs: Sequence[WorkerRef], records: Sequence[WorkerStats], rng: random.Random) -> None:
        others = {ref.address for ref in refs}
        world.submit(*(new_task(max_attempts=20) for _ in range(len(refs) * self.tasks)), acceptance="spot-check")
        for ref in refs:
            world.apply(TakeTurn(worker=ref, boot="boot", facts=NOOP))
        for _ in range(self.tasks):
            for number, (ref, record) in enumerate(zip(refs, records, strict=True)):
                if record.banned_after is None:
                    lies = self.lies if number < self.liars else 0.0
                    misread = self.misread if number == self.liars else 0.0
                    self._run_task(world, ref, record, rng, lies=lies, misread=misread, others=others)

    def _run_task(
        self,
        world: World,
        ref: WorkerRef,
        record: WorkerStats,
        rng: random.Random,
        *,
        lies: float,
        misread: float,
        others: set[str],
    ) -> None:
        world.now += 1.0
        poll: dict[str, Any] = {"worker": ref, "boot": "boot", "facts": NOOP}
        granted = world.apply(TakeTurn(**poll, want=1)).granted
        if not granted:
            record.banned_after = record.tasks
            return
        (grant,) = granted
        changed = rng.random() if rng.random() < self.changes else 0
        page = [{field: f"{field} of {grant.task.id} {changed}" for field in FIELDS}]
        is_lie = rng.random() < lies
        rows = [{field: rng.random() for field in FIELDS}] if is_lie else page
        if rng.random() < misread:
            rows = [{**page[0], "price": page[0]["stock"]}]
        item = DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=1)
        streak, checks = world.reader.spot_check_tasks(ref, [item.task])
        task, chance = checks[item.task], rng.random()
        if task.previous or chance < check_rate(streak):
            difference = describe_difference(rows, rows if self.pages else page)
            if difference:
                may_be_misread = mentions(" ".join(page[0].values()), find_unexpected_values(rows, page))
                item = msgspec.structs.replace(item, refuted=difference, may_be_misread=may_be_misread)
            else:
                item = msgspec.structs.replace(item, is_right=True)
                is_first = not task.previous and chance < refetch_rate(streak)
                item = cross_check(item, task, rows, worker=ref.address, others=others, is_first=is_first)
        world.apply(TakeTurn(**poll, done=(item,)))
        record.tasks += 1
        if is_lie:
            record.lies.add(item.task)
