"""The endpoints through which workers update a job's cookie jar and obtain its login session."""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.request import Posted
from rendezvous.api.resources import ApiServer
from rendezvous.apps.crawler.ledger.cookies import SaveCookies
from rendezvous.apps.crawler.services import CrawlerServices
from swarm.model import Refusal, RefusalCode
from swarm.wire import CookieUpdate, LoginSession, SessionRequest
from swarm.wire.fetching import CookiesSaved

_NOT_A_WORKER: Final = Refusal(RefusalCode.FORBIDDEN, "this API key does not belong to a worker; enrol first")


async def save_cookies(server: ApiServer, call: Posted[CookieUpdate]) -> CookiesSaved | Refusal:
    """Save the cookies that a site set during a task, before you report its result."""
    worker, update = call.identity.worker, call.body
    if worker is None:
        return _NOT_A_WORKER
    return await server.ledger.call(
        SaveCookies(worker=worker, task=call.path("id"), fence=update.fence, cookies=update.cookies)
    )


async def login_session(server: ApiServer, call: Posted[SessionRequest]) -> LoginSession | Refusal:
    """Get the cookies of a job's login. While the root logs in, the response is 429."""
    from rendezvous.apps.crawler.ledger.logins import RequestSession

    worker, body = call.identity.worker, call.body
    if worker is None:
        return _NOT_A_WORKER
    request = RequestSession(worker=worker, task=call.path("id"), fence=body.fence, expired=body.expired)
    return await server.apps.get(CrawlerServices).get_sites(worker).logins.get_session(request)
