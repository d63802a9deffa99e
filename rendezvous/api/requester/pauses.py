"""``POST /v1/jobs/{id}/pause`` and ``/resume``, with which requesters pause their own jobs."""

from __future__ import annotations

from rendezvous.api.http.request import Call
from rendezvous.api.requester.tasks import find_job
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.models.admin_ops import Pause, Resume
from rendezvous.ledger.policy.pauses import Scope
from swarm.model import Refusal, RefusalCode, Role
from swarm.wire import JobView


async def pause_job(server: ApiServer, call: Call) -> JobView | Refusal:
    """Pause a job.

    Running tasks finish, and no others start. Tasks still expire at their deadlines.
    """
    job = await find_job(server, call, call.path("id"))
    if isinstance(job, Refusal):
        return job
    if job.done:
        return Refusal(RefusalCode.WRONG_STATUS, f"job {job.id} has already finished")
    who, own_only = call.identity.owner, call.identity.role is not Role.OPERATOR
    return await server.ledger.call(Pause(scope=Scope.JOB, name=job.id, who=who, why="", own_only=own_only)) or job


async def resume_job(server: ApiServer, call: Call) -> JobView | Refusal:
    """Resume a paused job.

    Requesters cannot lift a pause that an operator or a field warning imposed.
    """
    job = await find_job(server, call, call.path("id"))
    if isinstance(job, Refusal):
        return job
    who, own_only = call.identity.owner, call.identity.role is not Role.OPERATOR
    refusal = await server.ledger.call(Resume(scope=Scope.JOB, name=job.id, who=who, own_only=own_only))
    if refusal is None:
        server.waker.wake_all()
        return job
    return Refusal(RefusalCode.WRONG_STATUS, refusal.message) if refusal.code is RefusalCode.NOT_FOUND else refusal
