"""The search for the live workers that can take a task."""

from __future__ import annotations

from typing import Final

from rendezvous.fleet.registry import Fleet
from rendezvous.fleet.worker import Worker
from swarm.wire import Requires

_NO_REQUIREMENTS: Final = Requires()


def list_eligible(fleet: Fleet, kind: str, requires: Requires, *, owner: str) -> list[Worker]:
    """Return the live workers that are eligible for such a task of this requester."""
    return [worker for worker in fleet.live() if worker.can_run(kind, requires, owner)]


def anyone_fits(fleet: Fleet, kind: str, requires: Requires, *, owner: str | None = None) -> bool:
    """Return True if any live worker is eligible for such a task."""
    return any(worker.can_run(kind, requires, owner) for worker in fleet.live())


def count_free_slots(fleet: Fleet, kind: str, requires: Requires, *, owner: str | None = None) -> int:
    """Count the free slots of live workers that receive gossip and are eligible for such a task.

    On a loaded root, only workers that depend on offers count. The others are woken through their sessions.
    """
    is_loaded = fleet.load_meter.report_after_s > 0
    return sum(
        worker.free
        for worker in fleet.workers.values()
        if worker.free > 0
        and worker.gossip
        and not (is_loaded and worker.takes_unoffered and worker.session is not None)
        and fleet.is_live(worker)
        and worker.can_run(kind, requires, owner)
    )


def anyone_needs_offers(fleet: Fleet) -> bool:
    """Return True if a live worker with a free slot learns of new tasks only through gossip."""
    return any(
        worker.gossip
        and worker.free > 0
        and (worker.session is None or not worker.takes_unoffered)
        and fleet.is_live(worker)
        for worker in fleet.workers.values()
    )


def list_idle(
    fleet: Fleet, kind: str | None = None, requires: Requires = _NO_REQUIREMENTS, *, owner: str | None = None
) -> list[Worker]:
    """Return the live workers that have a session and a free slot, and have not been woken since their last poll.

    With ``kind``, return only those that are eligible for such a task, and would take it without a gossip offer.
    Without ``owner``, no worker is eligible for a task that brings code.
    """
    workers = [worker for worker in fleet.live() if worker.session is not None and worker.free > 0 and not worker.woken]
    if kind is None:
        return workers
    return [
        worker
        for worker in workers
        if (worker.takes_unoffered or not worker.gossip or requires.trusted) and worker.can_run(kind, requires, owner)
    ]


def list_wanting_work(fleet: Fleet, *, since: float = float("inf")) -> list[Worker]:
    """Return the idle workers that want more tasks and have not polled after the monotonic time ``since``."""
    return [worker for worker in list_idle(fleet) if worker.wants_work and (worker.last_poll or 0.0) <= since]
