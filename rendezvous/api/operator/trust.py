"""The detection of jobs that wait for a trusted worker."""

from __future__ import annotations

from typing import Final

from rendezvous.api.operator.workers import sync_remote_workers, sync_trusted_workers
from rendezvous.api.resources import ApiServer
from swarm.model import JobId, Status
from swarm.wire.workers import Stall

#: The swarm's status examines this many jobs, which bounds its cost.
MAX_CHECKED_JOBS: Final = 20
TRUST_HINT: Final = "the operator adds one with: swarm-root invite --trusted"


async def find_trust_stalls(server: ApiServer) -> tuple[Stall, ...]:
    """Return a stall for each job that waits for a trusted worker."""
    jobs = await server.ledger.read(lambda reader: reader.list_pending_trusted_only(limit=MAX_CHECKED_JOBS))
    return tuple([describe_trust_stall(f"job {job}") for job in jobs if await lacks_trusted_worker(server, job)])


async def lacks_trusted_worker(server: ApiServer, job: JobId) -> bool:
    """Return whether no live worker can run the first pending task of a job that requires trust."""
    await sync_trusted_workers(server)
    tasks = await server.ledger.read(lambda reader: reader.tasks(None, job, Status.PENDING, limit=1).items)

    def is_served() -> bool:
        return all(server.fleet.anyone_fits(task.kind, task.requires, owner=task.owner) for task in tasks)

    return not (is_served() or (await sync_remote_workers(server) and is_served()))


def describe_trust_stall(job: str) -> Stall:
    return Stall(code="no_trusted_worker", message=f"{job} waits for a trusted worker that can run it", hint=TRUST_HINT)
