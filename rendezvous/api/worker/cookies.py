"""The endpoint through which workers update a job's cookie jar."""

from __future__ import annotations

from rendezvous.api.http.request import Empty, Posted
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.tasks.cookies import SaveCookies
from swarm.model import Refusal, RefusalCode
from swarm.wire import CookieUpdate

__all__: list[str] = []


async def save_cookies(server: ApiServer, call: Posted[CookieUpdate]) -> Empty | Refusal:
    """Save the cookies that a site set during a task, before you report its result."""
    worker, update = call.identity.worker, call.body
    if worker is None:
        return Refusal(RefusalCode.FORBIDDEN, "this API key does not belong to a worker; enrol first")
    refusal = await server.ledger.call(
        SaveCookies(worker=worker, task=call.path("id"), fence=update.fence, cookies=update.cookies)
    )
    return Empty() if refusal is None else refusal
