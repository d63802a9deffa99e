"""``/v1/robots``: a site's rules for workers; what they mean for the pace of its host is ``paces``'.

What was granted of a host before its crawl-delay was known is given back by its workers, which are told so here: there
may be several at once, where the site wants one request after another.

Sites that the worker holds no task of (a page redirected there) are asked slowly, so that no worker can have the root
call on the whole web.
"""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.request import Call, Posted
from rendezvous.api.resources import Door
from rendezvous.ledger.tasks.request_options import HoldsProxy
from swarm.model import Reason, Refusal, RefusalCode
from swarm.urls.canonical import canonical, host_of
from swarm.web.transfer import origin_of
from swarm.wire import ProxiedRobotsRequest, RobotsAnswer

#: What a worker is told to wait at most, seconds; the ledger says when the host may be asked again.
MAX_WAIT_S: Final = 60.0


async def robots(door: Door, call: Call) -> RobotsAnswer | Refusal:
    """The rules of an origin's robots.txt for our agent."""
    origin = canonical(call.queries["origin"])
    refusal = None if door.robots.at_hand(origin_of(origin)) else await _stray(door, call, origin)
    if refusal is not None:
        return refusal
    return await _apply_to_host(door, call, host_of(origin), await door.robots.rules(origin))


async def proxied_robots(door: Door, call: Posted[ProxiedRobotsRequest]) -> RobotsAnswer | Refusal:
    """Get an origin's robots.txt rules through the proxy of a task that you hold."""
    origin, proxy, worker = canonical(call.body.origin), call.body.proxy, call.who.worker
    if worker is None or not await door.ledger.call(HoldsProxy(worker=worker, proxy=proxy)):
        return Refusal(RefusalCode.FORBIDDEN, "this worker holds no task that uses this proxy")
    refusal = await _stray(door, call, origin)
    if refusal is not None:
        return refusal
    answer = await door.robots.rules(origin, proxy=proxy)
    # All jobs share a host's rate limit, so only a response that the proxy cannot forge may change it.
    is_response = isinstance(answer, RobotsAnswer) or (answer.details or {}).get("reason") == Reason.HTTP_5XX
    if is_response and origin.startswith("https:"):
        return await _apply_to_host(door, call, host_of(origin), answer)
    return answer


async def _apply_to_host(door: Door, call: Call, host: str, answer: RobotsAnswer | Refusal) -> RobotsAnswer | Refusal:
    """Slow down or pause a host as its robots.txt requires."""
    answer = await door.paces.heed(host, answer)
    if isinstance(answer, RobotsAnswer) and answer.crawl_delay_s and await _outran(door, call, host):
        return Refusal(
            RefusalCode.HOST_BUSY,
            f"{host} asks for {answer.crawl_delay_s:g} s between requests, and that wasn't known when the task was "
            "granted: give it back",
            retry_after_s=min(answer.crawl_delay_s, MAX_WAIT_S),
            details={"held": True},
        )
    return answer


async def _outran(door: Door, call: Call, host: str) -> bool:
    """Whether the worker has a task of the host that others may have been granted at the same time."""
    worker = call.who.worker
    return worker is not None and await door.ledger.read(lambda reader: reader.outran_delay(worker, host))


async def _stray(door: Door, call: Call, origin: str) -> Refusal | None:
    """Charge a look-up that would ask a site which the worker holds no task of."""
    worker = call.who.worker
    bare = host_of(origin).removeprefix("www.")  # much of any list of domains redirects to or from www
    if worker is not None and await door.ledger.read(
        lambda reader: reader.holds_host(worker, bare) or reader.holds_host(worker, f"www.{bare}")
    ):
        return None
    return door.limiter.charge_stray(call.who.digest)
