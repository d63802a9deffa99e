"""The cores that workers offer to function calls, and how many of them are busy."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from rendezvous.fleet.worker import Worker
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.readers.cores import ActiveCalls
from swarm.content.calls import KIND_PREFIX


class Cores(NamedTuple):
    """A worker's cores, and the number of calls that it holds. The first two are None if it has not reported any."""

    total: int | None
    busy: int | None
    calls: int

    @property
    def is_full(self) -> bool:
        return self.total is not None and self.busy == self.total


def count_cores(workers: Iterable[Worker], active: Iterable[ActiveCalls]) -> dict[WorkerRef, Cores]:
    """Return the cores of the workers that run functions. A worker may hold more short calls than it has cores."""
    calls: Counter[WorkerRef] = Counter()
    reserved: Counter[WorkerRef] = Counter()
    for entry in active:
        calls[entry.worker] += entry.calls
        reserved[entry.worker] += entry.cores
    counts = {}
    for worker in workers:
        if (resources := worker.facts.resources) is not None:
            total = resources.cores
            counts[worker.ref] = Cores(total, min(total, reserved[worker.ref]), calls[worker.ref])
        elif any(kind.startswith(KIND_PREFIX) for kind in worker.facts.kinds):
            counts[worker.ref] = Cores(None, None, calls[worker.ref])
    return counts
