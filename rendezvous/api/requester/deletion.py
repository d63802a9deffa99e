"""Endpoints for deleting jobs."""

from __future__ import annotations

from rendezvous.api.http.request import Call
from rendezvous.api.resources import ApiServer
from swarm.model import Refusal, RefusalCode
from swarm.wire import DeletionView
from swarm.wire.jobs import DeletedJobs


async def delete_job(server: ApiServer, call: Call) -> DeletionView | Refusal:
    """Delete a finished job and its results.

    The job disappears immediately, and its disk space is freed in the background. The request is rejected while a
    payment, a schedule or an unfinished crawl depends on the job.
    """
    job, caller = call.path("id"), call.identity
    refusal = await server.cleanup.delete(job, caller.owner_filter, who=caller.owner, why="requested")
    view = await deletion(server, call)
    is_retry = refusal is not None and refusal.code is RefusalCode.NOT_FOUND and view.is_pending
    return view if refusal is None or is_retry else refusal


async def deletion(server: ApiServer, call: Call) -> DeletionView:
    """Check whether a deleted job still occupies disk space."""
    job, owner = call.path("id"), call.identity.owner_filter
    is_pending = await server.ledger.read(lambda reader: reader.is_being_deleted(job, owner))
    postponed = server.cleanup.postponed if is_pending else None
    if postponed is not None and owner is not None:  # an error can name another requester's result
        postponed = "the root will retry later"
    return DeletionView(job=job, is_pending=is_pending, postponed=postponed)


async def deleted_jobs(server: ApiServer, call: Call) -> DeletedJobs:
    """List the deleted jobs, oldest first, so that a worker can drop its copies of their data."""
    return await server.ledger.read(lambda reader: reader.list_deletions(call.queries["cursor"] or 0))
