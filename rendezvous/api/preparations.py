"""What a job's workers are installing or downloading. A root knows that only of the workers that poll it."""

from __future__ import annotations

from rendezvous.api.resources import ApiServer
from rendezvous.fleet.worker import Worker
from swarm.model import JobId
from swarm.system.text.terminal import escape_line
from swarm.wire import MAX_INT
from swarm.wire.preparations import INSTALLING, PreparationView


def find_preparation(worker: Worker, job: JobId) -> PreparationView | None:
    """Return a worker's installation for a job, or else the sum of its downloads."""
    steps = [one for one in worker.preparations if one.job == job]
    steps = [one for one in steps if one.step in INSTALLING][:1] or steps
    if not steps:
        return None
    return PreparationView(
        worker=worker.name,
        step=steps[0].step,
        packages=steps[0].packages,
        received_bytes=min(MAX_INT, sum(one.received_bytes for one in steps)),
        error=escape_line(steps[0].error),
    )


def list_preparations(server: ApiServer, job: JobId) -> tuple[PreparationView, ...]:
    """Return an entry for each live worker that is preparing a job. Those with errors come first."""
    views = (find_preparation(worker, job) for worker in server.fleet.live() if worker.preparations)
    return tuple(sorted(filter(None, views), key=lambda view: (not view.error, view.worker)))


def describe_preparations(server: ApiServer, job: JobId, *, limit: int = 3) -> list[str]:
    """Return a clause for each of the first workers that are preparing a job, and one for the others."""
    views = list_preparations(server, job)
    clauses = [view.describe() for view in views[:limit]]
    if others := views[limit:]:
        clauses.append(f"{len(others):,} more {'is' if len(others) == 1 else 'are'} installing or downloading")
    return clauses
