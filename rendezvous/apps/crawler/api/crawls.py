"""The endpoints that look up a URL in a crawl, and that change a crawl's rules."""

from __future__ import annotations

from rendezvous.api.http.request import Call, Posted
from rendezvous.api.requester.tasks import JobChanged
from rendezvous.api.resources import ApiServer
from rendezvous.apps.crawler.ledger.crawl_reader import CrawlReader
from rendezvous.errors import job_not_found
from rendezvous.ledger.models.ops import ChangeRules
from swarm.model import Refusal, RefusalCode
from swarm.wire import AddressView, CrawlRules


async def address(server: ApiServer, call: Call) -> AddressView | Refusal:
    """Look up a URL in your most recent crawl that discovered it."""
    url, job_id, owner = call.queries["url"], call.queries["job"], call.identity.owner_filter
    result = await server.ledger.read(lambda reader: CrawlReader(reader).explain_url(url, owner, job_id))
    message = "you have no crawls, and URLs can only be looked up in a crawl"
    return result or (job_not_found(job_id) if job_id else Refusal(RefusalCode.NOT_FOUND, message))


async def change_rules(server: ApiServer, call: Posted[CrawlRules]) -> JobChanged | Refusal:
    """Change the rules of a crawl, even while it is running.

    URLs that were skipped before and match the new rules are queued.
    """
    from rendezvous.apps.crawler.links import check_start

    start_error = check_start(call.body)
    if start_error is not None:
        return start_error
    job_id, changed, cursor = call.path("id"), 0, ""
    while True:
        change = ChangeRules(owner=call.identity.owner_filter, job=job_id, rules=call.body, after=cursor)
        result = await server.ledger.call(change)
        if isinstance(result, Refusal):
            return result
        changed += result[0]
        if result[1] is None:
            return JobChanged(job=job_id, changed=changed)
        cursor = result[1]
