"""The detection of jobs that wait for a trusted worker, or for a closed store, and of exposed private results."""

from __future__ import annotations

from typing import Final

from rendezvous.alerts.watch import PRIVATE_JOB_WAITS, PRIVATE_RESULTS_EXPOSED
from rendezvous.api.operator.workers import sync_remote_workers, sync_trusted_workers
from rendezvous.api.resources import ApiServer
from rendezvous.fleet import matching
from rendezvous.ledger.policy.privacy import STORE_HINT, TRUST_HINT
from rendezvous.ledger.reader import LedgerReader
from swarm.errors import SwarmError
from swarm.model import JobId, RefusalCode, Status
from swarm.wire.workers import Stall

#: The swarm's status examines this many jobs, which bounds its cost.
MAX_CHECKED_JOBS: Final = 20


async def find_trust_stalls(server: ApiServer) -> tuple[Stall, ...]:
    """Return a stall for each private job that cannot run."""
    return tuple((await _find_stalls(server)).values())


async def update_trust_alerts(server: ApiServer) -> None:
    """Keep an alert active for each private job that cannot run, and one for private results in an open store."""
    try:
        stalls = await _find_stalls(server)
        is_exposed = server.ledger.store_access.is_public and await server.ledger.read(LedgerReader.has_private_results)
    except SwarmError:  # an outage raises its own alert
        return
    if is_exposed:
        message = "the root's Kubo is open, so other machines may read the results of earlier private jobs"
        server.alerts.begin(PRIVATE_RESULTS_EXPOSED, message, hint=STORE_HINT)
    else:
        server.alerts.end(PRIVATE_RESULTS_EXPOSED)
    server.alerts.end_all_except(PRIVATE_JOB_WAITS, stalls)
    for job, stall in stalls.items():
        server.alerts.begin(PRIVATE_JOB_WAITS, stall.message, hint=stall.hint, subject=job)


async def find_trust_stall(server: ApiServer, job: JobId, *, name: str) -> Stall | None:
    """Return the reason why the pending tasks of a private job cannot run. The message calls the job ``name``."""
    if server.ledger.store_access.is_public:
        message = f"{name} waits, because the root's Kubo would publish its results"
        return Stall(code=RefusalCode.PUBLIC_STORE.value, message=message, hint=STORE_HINT)
    if await _lacks_trusted_worker(server, job):
        message = f"{name} waits for a trusted worker that can run it"
        return Stall(code=RefusalCode.NO_TRUSTED_WORKER.value, message=message, hint=TRUST_HINT)
    return None


async def _find_stalls(server: ApiServer) -> dict[JobId, Stall]:
    jobs = await server.ledger.read(lambda reader: reader.list_pending_trusted_only(limit=MAX_CHECKED_JOBS))
    return {job: stall for job in jobs if (stall := await find_trust_stall(server, job, name=f"job {job}"))}


async def _lacks_trusted_worker(server: ApiServer, job: JobId) -> bool:
    """Return whether no live worker can run the first pending task of a job, and that task requires trust."""
    await sync_trusted_workers(server)
    first = await server.ledger.read(lambda reader: reader.tasks(None, job, Status.PENDING, limit=1).items)
    tasks = [task for task in first if task.requires.trusted]

    def is_served() -> bool:
        return all(matching.anyone_fits(server.fleet, task.kind, task.requires, owner=task.owner) for task in tasks)

    return not (is_served() or (await sync_remote_workers(server) and is_served()))
