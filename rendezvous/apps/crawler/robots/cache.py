"""The root's robots.txt cache.

The root fetches each origin's file once per day on behalf of all workers, and sends them only the group for our user
agent. It may delegate the first attempt to a trusted worker. Responses are handled according to RFC 9309 §2.3.1:

- A successful response provides the rules.
- A 4xx response other than 429, or a redirect loop, means that there are no rules.
- A 429 or 5xx response, or a missing, truncated or undecodable one, is retried with backoff.

After repeated failures the site's tasks fail, so that their jobs can finish. After 30 days the file is considered gone,
and the last known rules apply, if any. Origins come from untrusted tasks, so the SSRF guard applies.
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

from rendezvous.apps.crawler.robots.outages import Outages
from rendezvous.apps.crawler.robots.store import RobotsStore
from swarm.apps.crawler.web.access import SiteAccess
from swarm.apps.crawler.web.blocked import retry_after
from swarm.apps.crawler.web.dns import Resolve, resolve_name
from swarm.apps.crawler.web.guard import Guard
from swarm.apps.crawler.web.pool import limit_to_descriptors
from swarm.apps.crawler.web.robots import LONG_RULES_CHARS, RobotsRules, extract_rules
from swarm.apps.crawler.web.robots_file import asks_to_wait, fetch_robots
from swarm.apps.crawler.web.signature import RequestSigner
from swarm.apps.crawler.web.transfer import canonical_or_refused
from swarm.content.capture import HostUnreachable, MissingAddressFamily, TaskFailed
from swarm.model import Reason, Refusal, RefusalCode
from swarm.system.net.backoff import backoff_delay
from swarm.system.net.urls import origin_of
from swarm.wire import RobotsAnswer

#: The maximum cache lifetime recommended by RFC 9309 §2.4.
CACHE_TTL_S: Final = 86_400.0
#: Short, because the requesting worker holds a lease while it waits.
TIMEOUT_S: Final = 10.0
FIRST_RETRY_S: Final = 60.0
MAX_RETRY_S: Final = 3_600.0
#: A site's tasks stop waiting after this many consecutive failures, which take three minutes …
MAX_FAILURES: Final = 3
#: … or an hour if its robots.txt was readable before: a crawl in progress should survive a maintenance window.
MAX_FAILURES_IF_KNOWN: Final = 7
#: Cache lifetime of a connection failure. It is shorter than a task's retry delay, so that each attempt checks the site
#: again.
UNREACHABLE_TTL_S: Final = 1.0
#: RFC 9309 §2.3.1.4: "a reasonably long period of time (for example, 30 days)".
LOST_AFTER_S: Final = 30 * 86_400.0
#: Origins kept in memory, at about 1 KiB each. Evicted rules are reloaded from the store.
MAX_ORIGINS: Final = 10_000
#: Maximum number of concurrent fetches. Each may buffer half a megabyte.
MAX_FETCHES: Final = 512
_PROXY_SALT: Final = secrets.token_bytes(16)

log = structlog.get_logger()


@attrs.define(kw_only=True)
class _CacheEntry:
    """The cached rules or error for one origin. Times are on the cache's monotonic clock."""

    key: str
    proxy: str | None = attrs.field(default=None, repr=False)
    public_only: bool = False
    fetch: asyncio.Task[None] | None = None
    fetch_started_at: float = 0.0
    rules: str | None = None
    crawl_delay_s: float | None = None
    refusal: Refusal | None = None
    expires_at: float = 0.0
    #: A worker has been asked for the rules. Any further lookup makes the root fetch them.
    is_delegated: bool = False


class RobotsCache:
    """An LRU cache of robots.txt rules that fetches them on demand.

    Concurrent callers share one fetch task, which outlives them by at most ``timeout_s``. No connections are kept open.

    Args:
        agent: The User-Agent header.
        tls: The context that verifies certificates.
        allow_private: Whether to allow loopback and private addresses.
        allow_networks: Specific private networks to allow.
        resolve: The DNS resolver.
        timeout_s: The time limit for one fetch, including redirects.
        answer_within_s: The time after which callers are told to retry, while the fetch continues.
        clock: A monotonic clock, in seconds.
        wall_clock: Returns the Unix time, for ``Retry-After`` dates.
        max_origins: The cache size.
        outages: The persistent record of unavailable files.
        signer: Signs requests so that sites can identify the swarm.
        store: Holds the rules of all origins, including those that other roots fetched.
        allow_unresolved: Whether to leave names that do not resolve on this machine to its proxy.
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
        store: RobotsStore | None = None,
        allow_unresolved: bool = False,
    ) -> None:
        self._store = store
        guard = Guard(
            allow_private=allow_private,
            allow_networks=allow_networks,
            allow_unresolved=allow_unresolved,
            resolve=resolve,
        )
        self._public_guard = Guard(resolve=resolve)
        #: Also used for the root's other requests to sites.
        self.access: Final = SiteAccess(agent=agent, guard=guard, tls=tls, signer=signer)
        self._timeout_s = timeout_s
        self._answer_within_s = answer_within_s
        self._clock = clock
        self._wall_clock = wall_clock
        self._max_origins = max_origins
        self._outages = outages or Outages()
        self._origins: OrderedDict[str, _CacheEntry] = OrderedDict()
        self._fetches = asyncio.Semaphore(limit_to_descriptors(MAX_FETCHES))

    async def rules(
        self, origin: str, *, proxy: str | None = None, public_only: bool = False
    ) -> RobotsAnswer | Refusal:
        """Return an origin's rules for our user agent.

        Args:
            origin: ``scheme://host[:port]``.
            proxy: The URL of a proxy to fetch through. The result is cached for that proxy only.
            public_only: Refuse private addresses even if the cache allows them. The result is then cached separately.

        Returns:
            The rules and their remaining lifetime, or a ``bad_url`` or ``robots_unavailable`` rejection. In the latter,
            ``details["reason"]`` is ``dns``, ``connect``, ``tls`` or ``address_refused`` if the site itself is
            unreachable; other reasons concern only robots.txt. ``details["final"]`` is set once tasks should fail
            instead of waiting.
        """
        try:
            name = origin_of(canonical_or_refused(origin))
        except TaskFailed as exc:
            return Refusal(RefusalCode.BAD_URL, f"invalid origin: {exc.detail}")
        entry = self._get_entry(name, proxy, public_only=public_only and self.access.guard != self._public_guard)
        if entry.fetch is None and self._clock() >= entry.expires_at:
            entry.fetch_started_at = self._clock()
            entry.fetch = asyncio.create_task(self._refresh(name, entry))
        if entry.fetch is not None:
            remaining_s = entry.fetch_started_at + self._answer_within_s - self._clock()
            await asyncio.wait({entry.fetch}, timeout=None if remaining_s == math.inf else remaining_s)
        return self._build_response(name, entry)

    def get_cached(self, origin: str) -> RobotsAnswer | None:
        """Return an origin's rules if they are cached and fresh, without fetching them."""
        entry = self._origins.get(origin)
        if entry is None or entry.rules is None or self._clock() >= entry.expires_at:
            return None
        self._origins.move_to_end(origin)
        response = self._build_response(origin, entry)
        return response if isinstance(response, RobotsAnswer) else None

    def needs_fetch(self, origin: str) -> bool:
        """Return whether a lookup may send a new request to the origin."""
        entry = self._origins.get(origin)
        return entry is None or (entry.fetch is None and self._clock() >= entry.expires_at)

    async def delegate(self, origin: str) -> bool:
        """Return whether a worker should download a canonical origin's file, and pass its rules to ``accept``."""
        if not (origin.startswith("https:") and self.needs_fetch(origin)):  # only a TLS handshake is worth saving
            return False
        entry = self._get_entry(origin, None)
        if entry.is_delegated or entry.refusal is not None:
            return False
        entry.is_delegated = True
        return not await self._load(entry) and entry.fetch is None

    async def accept(self, origin: str, rules: str) -> None:
        """Cache the rules that a trusted worker has downloaded, unless the root has fetched the file meanwhile."""
        if origin in self._origins and self._origins[origin].is_delegated and self.needs_fetch(origin):
            await self._save(origin, self._get_entry(origin, None), rules.encode())

    def _build_response(self, name: str, entry: _CacheEntry) -> RobotsAnswer | Refusal:
        if entry.fetch is not None:
            return Refusal(
                RefusalCode.ROBOTS_UNAVAILABLE,
                f"robots.txt of {name} is still being fetched",
                retry_after_s=max(entry.fetch_started_at + self._timeout_s - self._clock(), 1.0),
                details={"reason": Reason.TIMEOUT.value},
            )
        remaining_s = max(entry.expires_at - self._clock(), 0.0)
        if entry.refusal is not None:
            return attrs.evolve(entry.refusal, retry_after_s=remaining_s)
        return RobotsAnswer(
            origin=name, rules=entry.rules or "", fresh_s=remaining_s, crawl_delay_s=entry.crawl_delay_s
        )

    async def _refresh(self, name: str, entry: _CacheEntry) -> None:
        try:
            if not await self._load(entry):
                async with self._fetches:
                    await self._fetch(name, entry)
        finally:
            entry.fetch = None
            self._evict()

    async def _load(self, entry: _CacheEntry) -> bool:
        """Load the last known rules from the store, and return whether they are fresh."""
        if self._store is None or (found := await self._store.load(entry.key)) is None:
            return False
        stored, age_s = found
        entry.rules, entry.crawl_delay_s = stored.rules, stored.crawl_delay_s
        if age_s >= CACHE_TTL_S:
            return False
        await self._record_success(entry, fresh_s=CACHE_TTL_S - age_s)
        return True

    async def _fetch(self, name: str, entry: _CacheEntry) -> None:
        retry_after_s: float | None = None
        try:
            hop = await fetch_robots(
                name,
                agent=self.access.agent,
                guard=self._public_guard if entry.public_only else self.access.guard,
                tls=self.access.tls,
                timeout_s=self._timeout_s,
                signer=self.access.signer,
                proxy=entry.proxy,
            )
            if hop is not None and asks_to_wait(hop):
                retry_after_s = retry_after(hop.headers, now=self._wall_clock())
                reason = Reason.HTTP_5XX if hop.status >= 500 else Reason.BLOCKED
                raise TaskFailed(reason, f"{hop.url} returned HTTP {hop.status}")
        except HostUnreachable as exc:
            self._record_unreachable(name, entry, exc)
            return
        except TaskFailed as exc:
            await self._record_failure(name, entry, exc, retry_after_s)
            return
        await self._save(name, entry, b"" if hop is None else hop.body, status=hop.status if hop else None)

    async def _save(self, name: str, entry: _CacheEntry, body: bytes, *, status: int | None = None) -> None:
        is_long = len(body) > LONG_RULES_CHARS
        rules, crawl_delay_s = await asyncio.to_thread(_parse_rules, body) if is_long else _parse_rules(body)
        entry.rules, entry.crawl_delay_s = rules, crawl_delay_s
        if self._store is not None:
            self._store.save(entry.key, rules, crawl_delay_s)
        await self._record_success(entry, fresh_s=CACHE_TTL_S)
        log.info("robots_read", origin=name, status=status, rules_chars=len(rules))

    async def _record_success(self, entry: _CacheEntry, *, fresh_s: float) -> None:
        if entry.key in self._outages:
            await asyncio.to_thread(self._outages.clear, entry.key)
        entry.refusal, entry.expires_at, entry.is_delegated = None, self._clock() + fresh_s, False

    def _record_unreachable(self, name: str, entry: _CacheEntry, failure: HostUnreachable) -> None:
        # After a slow failure the worker has released its task. The result must still be here when the task returns.
        was_slow = self._clock() - entry.fetch_started_at >= self._answer_within_s
        entry.expires_at = self._clock() + (FIRST_RETRY_S if was_slow else UNREACHABLE_TTL_S)
        message = failure.detail
        if isinstance(failure, MissingAddressFamily):  # otherwise the message would seem to describe the worker
            message = f"the root cannot fetch robots.txt: {message}"
        entry.refusal = Refusal(RefusalCode.ROBOTS_UNAVAILABLE, message, details={"reason": str(failure.reason)})
        log.warning("robots_unavailable", origin=name, reason=failure.reason, why=failure.detail)

    async def _record_failure(
        self, name: str, entry: _CacheEntry, failure: TaskFailed, retry_after_s: float | None
    ) -> None:
        now = self._wall_clock()
        outage = await asyncio.to_thread(self._outages.record_failure, entry.key, now=now, rules=entry.rules)
        delay_s = backoff_delay(FIRST_RETRY_S, MAX_RETRY_S, retries=outage.failures - 1)
        is_lost = now - outage.since >= LOST_AFTER_S
        is_final = outage.failures >= (MAX_FAILURES if outage.rules is None else MAX_FAILURES_IF_KNOWN)
        # While tasks are failing, a recovery has to be noticed soon.
        entry.expires_at = self._clock() + max(
            FIRST_RETRY_S if is_final and not is_lost else delay_s, retry_after_s or 0.0
        )
        if is_lost:
            entry.rules = outage.rules or ""
            entry.crawl_delay_s = (await asyncio.to_thread(RobotsRules, entry.rules)).crawl_delay_s
        details = {"reason": Reason.CONNECT.value, "final": True} if is_final else {"reason": str(failure.reason)}
        message = f"robots.txt of {name} cannot be read ({failure})"
        entry.refusal = None if is_lost else Refusal(RefusalCode.ROBOTS_UNAVAILABLE, message, details=details)
        log.warning(
            "robots_lost" if is_lost else "robots_unavailable",
            origin=name,
            reason=failure.reason,
            why=failure.detail,
            failures=outage.failures,
        )

    def _get_entry(self, name: str, proxy: str | None, *, public_only: bool = False) -> _CacheEntry:
        key = _cache_key(name, proxy) + (" public" if public_only else "")
        entry = self._origins.setdefault(key, _CacheEntry(key=key, proxy=proxy, public_only=public_only))
        self._origins.move_to_end(key)
        self._evict()
        return entry

    def _evict(self) -> None:
        while len(self._origins) > self._max_origins:
            oldest = next(iter(self._origins))
            if self._origins[oldest].fetch is not None:
                return  # eviction runs again when this fetch finishes
            del self._origins[oldest]


def _cache_key(origin: str, proxy: str | None) -> str:
    """Build a key that is safe to write to disk: a proxy URL may contain a password."""
    return origin if proxy is None else f"{origin} {hashlib.blake2b(proxy.encode(), key=_PROXY_SALT).hexdigest()}"


def _parse_rules(body: bytes) -> tuple[str, float | None]:
    rules = extract_rules(body)
    return rules, RobotsRules(rules).crawl_delay_s if "Crawl-delay" in rules else None
