"""The robots.txt of every origin that the swarm asks, fetched by the root alone and kept for a day.

A thousand workers would else fetch one file a thousand times. Workers get the group that speaks to our agent
(``swarm.web.robots.cut``). What the site answers decides (RFC 9309 §2.3.1): a file gives its rules; a 4xx with whatever
body, or redirects without end, mean that there are none; a 429, a 5xx, an answer that breaks off or can't be decoded,
or none at all means "wait", longer each time. If that goes on, the site's tasks fail, so that their job can end. After
30 days the file is lost: its previous rules apply, if any. The origin comes from anybody's task, so the worker's guard
applies here too.
"""

from __future__ import annotations

import asyncio
import hashlib
import math
import secrets
import ssl
import time
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

import attrs
import structlog

from rendezvous.robots_outages import Outages
from swarm.model import Reason, Refusal, RefusalCode
from swarm.web.blocked import retry_after
from swarm.web.capture import OutOfReach, TaskFailed
from swarm.web.guard import Guard, Resolve, resolve_name
from swarm.web.robots import Rules, extract_rules
from swarm.web.robots_file import asks_to_wait, fetch_robots
from swarm.web.signature import RequestSigner
from swarm.web.transfer import canonical_or_refused, origin_of
from swarm.wire import RobotsAnswer

#: RFC 9309 §2.4: a copy shouldn't be used for longer.
FRESH_S: Final = 86_400.0
#: The worker that asks holds a lease meanwhile.
TIMEOUT_S: Final = 10.0
FIRST_RETRY_S: Final = 60.0
LONGEST_RETRY_S: Final = 3_600.0
#: A site's tasks stop waiting after this many consecutive failures, which take three minutes …
MAX_FAILURES: Final = 3
#: … or an hour if its robots.txt was readable before: a crawl in progress should survive a maintenance window.
MAX_FAILURES_IF_KNOWN: Final = 7
#: A site that is out of reach fails its tasks one by one. Each of their attempts is to find out how it is by then: this
#: is shorter than the wait between two of them.
OUT_OF_REACH_S: Final = 1.0
#: RFC 9309 §2.3.1.4: "a reasonably long period of time (for example, 30 days)", seconds.
LOST_AFTER_S: Final = 30 * 86_400.0
#: How long a worker waits with a task in hand; a site that is slower is asked on without it, seconds.
ANSWER_WITHIN_S: Final = 3.0
#: At some 1 KiB each, what a big crawl needs and a small machine has.
MAX_ORIGINS: Final = 10_000
#: Fetches under way at once; each may hold half a megabyte.
MAX_FETCHES: Final = 64
_PROXY_SALT: Final = secrets.token_bytes(16)

log = structlog.get_logger()


@attrs.define(kw_only=True)
class _Origin:
    """What is known of one origin: an answer or a refusal, and until when (the cache's clock)."""

    proxy: str | None = attrs.field(default=None, repr=False)
    fetch: asyncio.Task[None] | None = None
    #: When that began (the cache's clock).
    asked_at: float = 0.0
    rules: str | None = None
    crawl_delay_s: float | None = None
    refusal: Refusal | None = None
    until: float = 0.0


class RobotsCache:
    """Answers workers with the rules of an origin, fetching its robots.txt where need be.

    *Resource handling*: it keeps no connection. A fetch runs in a task of its own for all who want the origin's rules,
    and outlives them by ``timeout_s`` at most.

    Args:
        agent: our User-Agent (``swarm.web.fetcher.user_agent``).
        tls: checks certificates (``swarm.web.fetcher.trusted_cas``).
        allow_private: the operator lets the root reach its own machine and networks (a demo, an intranet).
        allow_networks: … or these networks only.
        resolve: how names become addresses.
        timeout_s: for one robots.txt, redirects included.
        answer_within_s: who asks is told then that the site is slow, and the site is asked on.
        clock: rising seconds.
        wall_clock: Unix seconds, for ``Retry-After`` dates.
        max_origins: the least recently asked are forgotten beyond that.
        outages: remembers which files can't be read, and since when.
        signer: proves to sites who asks.
    """

    def __init__(
        self,
        *,
        agent: str,
        tls: ssl.SSLContext,
        allow_private: bool = False,
        allow_networks: tuple[str, ...] = (),
        resolve: Resolve = resolve_name,
        timeout_s: float = TIMEOUT_S,
        answer_within_s: float = math.inf,
        clock: Callable[[], float] = time.monotonic,
        wall_clock: Callable[[], float] = time.time,
        max_origins: int = MAX_ORIGINS,
        outages: Outages | None = None,
        signer: RequestSigner | None = None,
    ) -> None:
        self._agent = agent
        self._tls = tls
        self._guard = Guard(allow_private=allow_private, allow_networks=allow_networks, resolve=resolve)
        self._timeout_s = timeout_s
        self._answer_within_s = answer_within_s
        self._clock = clock
        self._wall_clock = wall_clock
        self._max_origins = max_origins
        self._outages = outages or Outages()
        self._signer = signer
        self._origins: OrderedDict[str, _Origin] = OrderedDict()
        self._fetches = asyncio.Semaphore(MAX_FETCHES)

    async def rules(self, origin: str, *, proxy: str | None = None) -> RobotsAnswer | Refusal:
        """The rules of an origin for our agent.

        Args:
            origin: ``scheme://host[:port]``.
            proxy: the URL of a proxy to fetch through. The result is cached for that proxy only.

        Returns:
            The rules and how long they hold; or a refusal: ``bad_url`` where that is no origin, ``robots_unavailable``
            where the file can't be read now. Its ``details["reason"]`` says why: ``dns``, ``connect``, ``tls`` or
            ``address_refused`` where the site itself is out of reach, else what is wrong with its robots.txt alone.
            ``details["final"]`` is set once tasks should fail instead of waiting.
        """
        try:
            name = origin_of(canonical_or_refused(origin))
        except TaskFailed as failure:
            return Refusal(RefusalCode.BAD_URL, f"no origin of a site: {failure.detail}")
        known = self._known(name, proxy)
        if known.fetch is None and self._clock() >= known.until:
            known.asked_at = self._clock()
            known.fetch = asyncio.create_task(self._refresh(name, known))
        if known.fetch is not None:
            left_s = known.asked_at + self._answer_within_s - self._clock()
            await asyncio.wait({known.fetch}, timeout=None if left_s == math.inf else left_s)
        return self._answer(name, known)

    def at_hand(self, origin: str) -> RobotsAnswer | None:
        """The rules of an origin if they are known already; for sending them along with a grant."""
        known = self._origins.get(origin)
        if known is None or known.rules is None or self._clock() >= known.until:
            return None
        answer = self._answer(origin, known)
        return answer if isinstance(answer, RobotsAnswer) else None

    def _answer(self, name: str, known: _Origin) -> RobotsAnswer | Refusal:
        if known.fetch is not None:
            return Refusal(
                RefusalCode.ROBOTS_UNAVAILABLE,
                f"robots.txt of {name} is slow to come",
                retry_after_s=max(known.asked_at + self._timeout_s - self._clock(), 1.0),
                details={"reason": Reason.TIMEOUT.value},
            )
        left_s = max(known.until - self._clock(), 0.0)
        if known.refusal is not None:
            return attrs.evolve(known.refusal, retry_after_s=left_s)
        return RobotsAnswer(origin=name, rules=known.rules or "", fresh_s=left_s, crawl_delay_s=known.crawl_delay_s)

    async def _refresh(self, name: str, known: _Origin) -> None:
        try:
            async with self._fetches:
                await self._read(name, known)
        finally:
            known.fetch = None
            self._forget_oldest()

    async def _read(self, name: str, known: _Origin) -> None:
        asked_s: float | None = None
        try:
            hop = await fetch_robots(
                name,
                agent=self._agent,
                guard=self._guard,
                tls=self._tls,
                timeout_s=self._timeout_s,
                signer=self._signer,
                proxy=known.proxy,
            )
            if hop is not None and asks_to_wait(hop):
                asked_s = retry_after(hop.headers, now=self._wall_clock())
                reason = Reason.HTTP_5XX if hop.status >= 500 else Reason.BLOCKED
                raise TaskFailed(reason, f"{hop.url} answered {hop.status}")
        except OutOfReach as exc:
            self._record_unreachable(name, known, exc)
            return
        except TaskFailed as failure:
            await self._wait(name, known, failure, asked_s)
            return
        # a hostile file of half a megabyte takes a second to parse: not on the door's loop
        rules, known.crawl_delay_s = await asyncio.to_thread(_read_rules, b"" if hop is None else hop.body)
        await asyncio.to_thread(self._outages.over, _cache_key(name, known.proxy))
        known.rules, known.refusal = rules, None
        known.until = self._clock() + FRESH_S
        log.info("robots_read", origin=name, status=hop.status if hop else None, rules_chars=len(rules))

    def _record_unreachable(self, name: str, known: _Origin, failure: OutOfReach) -> None:
        # After a slow failure the worker has released its task. The result must still be here when the task returns.
        was_slow = self._clock() - known.asked_at >= self._answer_within_s
        known.until = self._clock() + (FIRST_RETRY_S if was_slow else OUT_OF_REACH_S)
        known.refusal = Refusal(RefusalCode.ROBOTS_UNAVAILABLE, failure.detail, details={"reason": str(failure.reason)})
        log.warning("robots_unavailable", origin=name, reason=failure.reason, why=failure.detail)

    async def _wait(self, name: str, known: _Origin, failure: TaskFailed, asked_s: float | None) -> None:
        now = self._wall_clock()
        outage = await asyncio.to_thread(
            self._outages.failed, _cache_key(name, known.proxy), now=now, rules=known.rules
        )
        growing_s = min(FIRST_RETRY_S * 2.0 ** min(outage.failures - 1, 16), LONGEST_RETRY_S)
        is_lost = now - outage.since >= LOST_AFTER_S
        is_final = outage.failures >= (MAX_FAILURES if outage.rules is None else MAX_FAILURES_IF_KNOWN)
        # While tasks are failing, a recovery has to be noticed soon.
        known.until = self._clock() + max(FIRST_RETRY_S if is_final and not is_lost else growing_s, asked_s or 0.0)
        if is_lost:
            known.rules = outage.rules or ""
            known.crawl_delay_s = (await asyncio.to_thread(Rules, known.rules)).crawl_delay_s
        # Older workers ignore "final", but fail a task for "connect".
        details = {"reason": Reason.CONNECT.value, "final": True} if is_final else {"reason": str(failure.reason)}
        message = f"robots.txt of {name} can't be read ({failure})"
        known.refusal = None if is_lost else Refusal(RefusalCode.ROBOTS_UNAVAILABLE, message, details=details)
        log.warning(
            "robots_lost" if is_lost else "robots_unavailable",
            origin=name,
            reason=failure.reason,
            why=failure.detail,
            failures=outage.failures,
        )

    def _known(self, name: str, proxy: str | None) -> _Origin:
        key = _cache_key(name, proxy)
        known = self._origins.setdefault(key, _Origin(proxy=proxy))
        self._origins.move_to_end(key)
        self._forget_oldest()
        return known

    def _forget_oldest(self) -> None:
        while len(self._origins) > self._max_origins:
            oldest = next(iter(self._origins))
            if self._origins[oldest].fetch is not None:
                return  # it is being asked; the end of that tries again
            del self._origins[oldest]


def _cache_key(origin: str, proxy: str | None) -> str:
    """Build a key that is safe to write to disk: a proxy URL may contain a password."""
    return origin if proxy is None else f"{origin} {hashlib.blake2b(proxy.encode(), key=_PROXY_SALT).hexdigest()}"


def _read_rules(body: bytes) -> tuple[str, float | None]:
    rules = extract_rules(body)
    return rules, Rules(rules).crawl_delay_s
