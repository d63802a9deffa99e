"""The totals of a worker's accepted tasks, and the name under which its owner is credited."""

from __future__ import annotations

from swarm.wire.base import Request, Response
from swarm.wire.workers import WorkerName


class CreditRequest(Request, frozen=True):
    """The name that a public status page may show for this worker. Without one, the worker is anonymous."""

    name: WorkerName | None = None


class CreditView(Response, frozen=True):
    """A worker's accepted tasks and their time in seconds, over all of its runs."""

    tasks: int
    time_s: float
    name: str | None = None
