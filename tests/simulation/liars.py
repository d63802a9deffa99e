"""Workers that invent some of their rows, in a swarm whose ledger and rules are the real ones.

A liar invents the rows alone, or the page with them. Sites change some of their pages between two requests, and an
honest worker may have a parser that reads some pages otherwise than the root's: neither must cost it its work.
"""

from __future__ import annotations

import random
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import attrs
import msgspec

from rendezvous.api.dispatch.spot_checks import beside_others, difference_of, strange
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, TakeTurn
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.policy.spot_checks import share_checked, share_fetched
from swarm.extract.mentions import mentions
from tests.rendezvous.ledger_harness import CID, NOOP, World, new_task

SETTINGS = LedgerSettings(host_rate_per_s=0)
COMPLETED = "SELECT id, address FROM tasks JOIN workers ON workers.n = tasks.worker WHERE status = 'completed'"
SHOPS = ["title", "price", "stock"]


@attrs.define
class Record:
    """What became of a worker.

    Args:
        tasks: how many results it gave.
        lies: the tasks of which it invented them.
        paid: how many of them were accepted.
        paid_lies: how many that it had invented were.
        out_after: after how many tasks it got no more; None where it still gets some.
    """

    tasks: int = 0
    lies: set[str] = attrs.field(factory=set)
    paid: int = 0
    paid_lies: int = 0
    out_after: int | None = None


@attrs.frozen(kw_only=True)
class Swarm:
    """Who is in a swarm, and what its site does.

    Args:
        lies: how many of its results a liar invents, 0 to 1.
        pages: whether it invents the pages, too.
        liars: how many there are.
        honest: how many aren't.
        changes: how many pages are other ones at the next request, 0 to 1.
        misread: how many pages the first honest worker reads otherwise than the root, 0 to 1.
        tasks: how many results each worker gives at most.
    """

    lies: float = 0.2
    pages: bool = False
    liars: int = 1
    honest: int = 3
    changes: float = 0.0
    misread: float = 0.0
    tasks: int = 50

    def run(self, seed: int) -> list[Record]:
        """What becomes of the workers, the liars first."""
        rng = random.Random(seed)
        refs = [WorkerRef(f"0x{number:040x}", "instance") for number in range(self.liars + self.honest)]
        records = [Record() for _ in refs]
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

    def _run(self, world: World, refs: Sequence[WorkerRef], records: Sequence[Record], rng: random.Random) -> None:
        others = {ref.address for ref in refs}
        world.submit(*(new_task(max_attempts=20) for _ in range(len(refs) * self.tasks)), acceptance="spot-check")
        for ref in refs:
            world.do(TakeTurn(worker=ref, boot="boot", facts=NOOP))
        for _ in range(self.tasks):
            for number, (ref, record) in enumerate(zip(refs, records, strict=True)):
                if record.out_after is None:
                    lies = self.lies if number < self.liars else 0.0
                    misread = self.misread if number == self.liars else 0.0
                    self._do_one(world, ref, record, rng, lies=lies, misread=misread, others=others)

    def _do_one(
        self,
        world: World,
        ref: WorkerRef,
        record: Record,
        rng: random.Random,
        *,
        lies: float,
        misread: float,
        others: set[str],
    ) -> None:
        world.now += 1.0
        turn: dict[str, Any] = {"worker": ref, "boot": "boot", "facts": NOOP}
        granted = world.do(TakeTurn(**turn, want=1)).granted
        if not granted:
            record.out_after = record.tasks
            return
        (grant,) = granted
        changed = rng.random() if rng.random() < self.changes else 0
        page = [{field: f"{field} of {grant.task.id} {changed}" for field in SHOPS}]
        is_lie = rng.random() < lies
        rows = [{field: rng.random() for field in SHOPS}] if is_lie else page
        if rng.random() < misread:
            rows = [{**page[0], "price": page[0]["stock"]}]
        item = DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=1)
        found_right, asked = world.reader.to_check(ref, [item.task])
        task, chance = asked[item.task], rng.random()
        if task.earlier or chance < share_checked(found_right):
            difference = difference_of(rows, rows if self.pages else page)
            if difference:
                may_be_misread = mentions(" ".join(page[0].values()), strange(rows, page))
                item = msgspec.structs.replace(item, refuted=difference, may_be_misread=may_be_misread)
            else:
                item = msgspec.structs.replace(item, is_right=True)
                is_first = not task.earlier and chance < share_fetched(found_right)
                item = beside_others(item, task, rows, worker=ref.address, others=others, is_first=is_first)
        world.do(TakeTurn(**turn, done=(item,)))
        record.tasks += 1
        if is_lie:
            record.lies.add(item.task)
