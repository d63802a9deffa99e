"""robots.txt lookups for workers (``/v1/robots``). ``crawl_delay`` applies the resulting rate limits.

Several tasks for a host may be granted before its ``Crawl-delay`` is known. Their workers are told here to release
them.

Lookups for sites where the worker holds no task (redirect targets) have a low rate limit, so that a worker cannot make
the root contact arbitrary sites in bulk. A lookup for a ``public-only`` task never reaches a private address, even if
the root allows them.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Collection
from itertools import compress
from typing import TYPE_CHECKING, Final

from rendezvous.api.http.envelope import error_body
from rendezvous.api.http.request import Call, Posted
from rendezvous.api.resources import ApiServer
from rendezvous.apps.crawler.ledger.proxies import HoldsProxy
from rendezvous.apps.crawler.ledger.robots import RobotsReader
from rendezvous.apps.crawler.services import CrawlerServices
from swarm.errors import MalformedInput
from swarm.model import Reason, Refusal, RefusalCode
from swarm.system.net.urls import canonical, host_of, origin_of
from swarm.wire import ProxiedRobotsRequest, RobotsAnswer
from swarm.wire.fetching import RobotsBatchRequest, RobotsBatchResponse
from swarm.wire.tasks import PUBLIC_ONLY_LABEL

if TYPE_CHECKING:
    from rendezvous.apps.crawler.robots.cache import RobotsCache

#: Maximum retry delay sent to a worker. The ledger enforces the full delay.
MAX_WAIT_S: Final = 60.0
#: How long a slow site may delay the other results of its batch.
_BATCH_WAIT_S: Final = 0.5
#: Keeps a response within the size that workers accept.
_MAX_BATCH_CHARS: Final = 1024 * 1024


async def robots(server: ApiServer, call: Call) -> RobotsAnswer | Refusal:
    """Get the robots.txt rules that apply to the swarm's user agent on an origin."""
    cache = server.apps.get(CrawlerServices).get_sites(call.identity.worker).robots
    origin = canonical(call.queries["origin"])
    is_cached = cache.get_cached(origin_of(origin))
    refusals, public = await _check_lookups(server, call, [] if is_cached else [origin])
    if refusals:
        return refusals[origin]
    result = await cache.rules(origin, public_only=origin in public)
    return await _apply_to_host(server, call, host_of(origin), result)


async def robots_batch(server: ApiServer, call: Posted[RobotsBatchRequest]) -> RobotsBatchResponse | Refusal:
    """Get the robots.txt rules of several origins. Those that are not ready within half a second are left out."""
    worker = call.identity.worker
    cache = server.apps.get(CrawlerServices).get_sites(worker).robots
    is_trusted = worker is not None and worker.address in server.fleet.trusted
    uncached = {}
    for origin in call.body.origins:
        with contextlib.suppress(MalformedInput):  # reported by the lookup
            name = origin_of(canonical(origin))
            if is_trusted and origin in call.body.downloaded:
                await cache.accept(name, call.body.downloaded[origin])
            if cache.needs_fetch(name):
                uncached[origin] = name
    refusals, public = await _check_lookups(server, call, uncached)
    offered = [*uncached.keys() - refusals.keys()] if is_trusted and call.body.can_download else []
    delegated = tuple(compress(offered, await asyncio.gather(*(cache.delegate(uncached[key]) for key in offered))))
    results = await _look_up_ready(cache, set(call.body.origins).difference(refusals, delegated), public)
    limiting = [origin for origin, result in results.items() if _may_limit_host(result)]
    applied = await asyncio.gather(
        *(_apply_to_host(server, call, host_of(origin), results[origin]) for origin in limiting)
    )
    results |= dict(zip(limiting, applied, strict=True)) | refusals
    response, size_chars = RobotsBatchResponse(rules={}, errors={}, delegated=delegated), 0
    for origin, result in results.items():
        if isinstance(result, Refusal):
            response.errors[origin] = error_body(result)
        elif not size_chars or size_chars + len(result.rules) <= _MAX_BATCH_CHARS:
            response.rules[origin] = result
            size_chars += len(result.rules)
    return response


async def _look_up_ready(
    cache: RobotsCache, origins: Collection[str], public: Collection[str]
) -> dict[str, RobotsAnswer | Refusal]:
    """Return the results that arrive in time. The other fetches continue in the background."""
    results: dict[str, RobotsAnswer | Refusal] = {}

    async def look_up(origin: str) -> None:
        results[origin] = await cache.rules(origin, public_only=origin in public)

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_BATCH_WAIT_S):
            await asyncio.gather(*map(look_up, origins))
    return results


def _may_limit_host(result: RobotsAnswer | Refusal) -> bool:
    return result.code is RefusalCode.ROBOTS_UNAVAILABLE if isinstance(result, Refusal) else bool(result.crawl_delay_s)


async def proxied_robots(server: ApiServer, call: Posted[ProxiedRobotsRequest]) -> RobotsAnswer | Refusal:
    """Get an origin's robots.txt rules through the proxy of a task that you hold."""
    origin, proxy, worker = canonical(call.body.origin), call.body.proxy, call.identity.worker
    cache = server.apps.get(CrawlerServices).get_sites(worker).robots
    if worker is None or not await server.ledger.call(HoldsProxy(worker=worker, proxy=proxy)):
        return Refusal(RefusalCode.FORBIDDEN, "this worker holds no task that uses this proxy")
    refusals, public = await _check_lookups(server, call, [origin])
    if refusals:
        return refusals[origin]
    result = await cache.rules(origin, proxy=proxy, public_only=origin in public)
    # All jobs share a host's rate limit, so only a response that the proxy cannot forge may change it.
    is_response = isinstance(result, RobotsAnswer) or (result.details or {}).get("reason") == Reason.HTTP_5XX
    if is_response and origin.startswith("https:"):
        return await _apply_to_host(server, call, host_of(origin), result)
    return result


async def _apply_to_host(
    server: ApiServer, call: Call, host: str, result: RobotsAnswer | Refusal
) -> RobotsAnswer | Refusal:
    """Slow down or pause a host as its robots.txt requires."""
    result = await server.apps.get(CrawlerServices).crawl_delays.apply(host, result)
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


async def _check_lookups(
    server: ApiServer, call: Call, origins: Collection[str]
) -> tuple[dict[str, Refusal], set[str]]:
    """Return the lookups that exceed the rate limit for unrelated sites, and the origins that must be public."""
    worker = call.identity.worker
    held: set[tuple[str, bool]] = set()
    is_restricted = False
    if worker and origins:
        held = await server.ledger.read(lambda reader: RobotsReader(reader).held_hosts(worker), brief=True)
        # The held tasks do not tell, because a task can be cancelled while its worker follows a redirect.
        known = server.fleet.get(worker)
        if known is None or known.hello is None or PUBLIC_ONLY_LABEL in known.hello.labels:
            is_restricted = await server.ledger.read(
                lambda reader: RobotsReader(reader).has_seen_public_only(), brief=True
            )
    domains = {host.removeprefix("www.") for host, _ in held}  # many domains redirect to or from www
    refusals = {
        origin: refusal
        for origin in origins
        if host_of(origin).removeprefix("www.") not in domains
        and (refusal := server.limiter.charge_stray(call.identity.digest, held_hosts=len(domains)))
    }
    # Any task may have been redirected to an origin, so only an unrestricted task for the same host is an exception.
    return refusals, {origin for origin in origins if is_restricted and (host_of(origin), False) not in held}
