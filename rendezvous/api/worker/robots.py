"""robots.txt lookups for workers (``/v1/robots``). ``dispatch.crawl_delay`` applies the resulting rate limits.

Several tasks for a host may be granted before its ``Crawl-delay`` is known. Their workers are told here to release
them.

Lookups for sites where the worker holds no task (redirect targets) have a low rate limit, so that a worker cannot make
the root contact arbitrary sites in bulk.
"""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.request import Call, Posted
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.tasks.request_options import HoldsProxy
from swarm.model import Reason, Refusal, RefusalCode
from swarm.urls.canonical import canonical, host_of
from swarm.web.transfer import origin_of
from swarm.wire import ProxiedRobotsRequest, RobotsAnswer

#: Maximum retry delay sent to a worker. The ledger enforces the full delay.
MAX_WAIT_S: Final = 60.0


async def robots(server: ApiServer, call: Call) -> RobotsAnswer | Refusal:
    """Get the robots.txt rules that apply to the swarm's user agent on an origin."""
    origin = canonical(call.queries["origin"])
    refusal = (
        None if server.robots.get_cached(origin_of(origin)) else await _limit_unrelated_lookup(server, call, origin)
    )
    if refusal is not None:
        return refusal
    return await _apply_to_host(server, call, host_of(origin), await server.robots.rules(origin))


async def proxied_robots(server: ApiServer, call: Posted[ProxiedRobotsRequest]) -> RobotsAnswer | Refusal:
    """Get an origin's robots.txt rules through the proxy of a task that you hold."""
    origin, proxy, worker = canonical(call.body.origin), call.body.proxy, call.identity.worker
    if worker is None or not await server.ledger.call(HoldsProxy(worker=worker, proxy=proxy)):
        return Refusal(RefusalCode.FORBIDDEN, "this worker holds no task that uses this proxy")
    refusal = await _limit_unrelated_lookup(server, call, origin)
    if refusal is not None:
        return refusal
    result = await server.robots.rules(origin, proxy=proxy)
    # All jobs share a host's rate limit, so only a response that the proxy cannot forge may change it.
    is_response = isinstance(result, RobotsAnswer) or (result.details or {}).get("reason") == Reason.HTTP_5XX
    if is_response and origin.startswith("https:"):
        return await _apply_to_host(server, call, host_of(origin), result)
    return result


async def _apply_to_host(
    server: ApiServer, call: Call, host: str, result: RobotsAnswer | Refusal
) -> RobotsAnswer | Refusal:
    """Slow down or pause a host as its robots.txt requires."""
    result = await server.crawl_delays.apply(host, result)
    if isinstance(result, RobotsAnswer) and result.crawl_delay_s and await _granted_before_delay(server, call, host):
        return Refusal(
            RefusalCode.HOST_BUSY,
            f"{host} requires {result.crawl_delay_s:g} s between requests, which was not known when the "
            "task was granted; release the task",
            retry_after_s=min(result.crawl_delay_s, MAX_WAIT_S),
            details={"held": True},
        )
    return result


async def _granted_before_delay(server: ApiServer, call: Call, host: str) -> bool:
    """Return whether the worker holds a task that was granted before the host's crawl delay was known."""
    worker = call.identity.worker
    return worker is not None and await server.ledger.read(lambda reader: reader.predates_crawl_delay(worker, host))


async def _limit_unrelated_lookup(server: ApiServer, call: Call, origin: str) -> Refusal | None:
    """Apply the lookup rate limit unless the worker holds a task for this site."""
    worker = call.identity.worker
    domain = host_of(origin).removeprefix("www.")  # many domains redirect to or from www
    if worker is not None and await server.ledger.read(
        lambda reader: reader.holds_host(worker, domain) or reader.holds_host(worker, f"www.{domain}")
    ):
        return None
    return server.limiter.charge_stray(call.identity.digest)
