"""The HTTP client of a worker: redirects, robots.txt, crawl delays, and size and time limits.

For each hop of a redirect chain it canonicalizes the URL, checks the host's addresses and the origin's robots.txt,
waits for the crawl delay and sends the request. The rules come from ``robots_source`` and are cached in ``origins``.
"""

from __future__ import annotations

import contextlib
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import anyio.to_thread
import attrs
import msgspec
import trio

from swarm.apps.crawler.web.blocked import raise_if_blocked
from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.dns import DnsCache, Resolve, resolve_name
from swarm.apps.crawler.web.encodings import charset_of
from swarm.apps.crawler.web.gate import OPEN, Gate
from swarm.apps.crawler.web.guard import Guard
from swarm.apps.crawler.web.origins import OriginCache, OriginState, TdmFile
from swarm.apps.crawler.web.own_request import PLAIN, RequestBuilder, is_same_site
from swarm.apps.crawler.web.pool import ConnectionPool, open_pool
from swarm.apps.crawler.web.preferences import (
    TDM_FILE_PATH,
    TDM_PURPOSES,
    TDM_UNREADABLE,
    PathRules,
    parse_tdm_file,
    read_reservation,
    read_usage,
)
from swarm.apps.crawler.web.refresh import refresh_of
from swarm.apps.crawler.web.response import Caps
from swarm.apps.crawler.web.robots import LONG_RULES_CHARS, ROBOTS_PATH, RobotsRules
from swarm.apps.crawler.web.robots_source import (
    ROBOTS_UNAVAILABLE,
    DelegatingRobotsQuery,
    ProxiedRobotsQuery,
    RobotsQuery,
    RobotsSource,
)
from swarm.apps.crawler.web.signature import RequestSigner
from swarm.apps.crawler.web.transfer import Hop, RequestParts, canonical_or_refused, get_once, resolve_route
from swarm.content.capture import BodyWriter, Capture, SiteOptedOut, TaskDeclined, TaskDeferred, TaskFailed
from swarm.content.manifest import MAX_HEADS_CHARS, STORED_HEADERS, ContentRef, ResponseHead
from swarm.errors import MalformedInput
from swarm.model import AGENT, Address, Reason, is_retryable
from swarm.protocol.agent import is_swarm_agent, trusted_cas, user_agent
from swarm.system.net.proxy import proxy_of
from swarm.system.net.urls import host_of, origin_of
from swarm.wire import RequestOptions
from swarm.wire.workers import TaskFilter

#: Limits the data that a site can put into a manifest through headers.
MAX_STORED_HEADER_CHARS: Final = 1_024

_DEFAULT_MAX_BYTES: Final = 16 * 1024 * 1024
#: The 50 MiB that the sitemap protocol allows, plus room for headers and chunk framing.
_MAX_SITEMAP_BYTES: Final = 52 * 1024 * 1024

#: Without a purpose, preferences are only reported, so the start of a page is enough.
_REPORT_SCAN_BYTES: Final = 16 * 1024
_TDM_FILE_FRESH_S: Final = 3_600.0

_NO_CONDITIONS: Final[Mapping[str, Mapping[str, str]]] = {}


@attrs.frozen(kw_only=True)
class FetchSettings:
    """Limits and identification for fetches.

    Args:
        max_bytes: The limit on bytes received, including redirects.
        max_decompressed_bytes: The limit on the decompressed body.
        max_redirects: The redirect limit. The Fetch Standard specifies 20.
        timeout_s: The time limit from the first DNS lookup to the last byte, excluding crawl delays.
        allow_private: Allow requests to loopback and private addresses.
        allow_networks: Non-public networks to allow, such as "10.1.0.0/16".
        contact: A URL or email address for site owners, sent in the User-Agent or the ``From`` header.
        site_ca_file: A PEM file of additional CA certificates to trust for sites.
        task_filter: The hosts that may be contacted, as sites or as proxies.
        allow_unresolved: Leave names that do not resolve on this machine to the proxy in the environment.
        max_file_bytes: The limit for a body that is streamed into storage, unless ``max_bytes`` has been lowered.
    """

    max_bytes: int = _DEFAULT_MAX_BYTES
    max_decompressed_bytes: int = 64 * 1024 * 1024
    max_redirects: int = 20
    timeout_s: float = 60.0
    allow_private: bool = False
    allow_networks: tuple[str, ...] = ()
    contact: str | None = None
    site_ca_file: Path | None = None
    task_filter: TaskFilter | None = None
    allow_unresolved: bool = False
    max_file_bytes: int = 256 * 1024 * 1024

    def build_guard(self, resolve: Resolve = resolve_name) -> Guard:
        return Guard(
            allow_private=self.allow_private,
            allow_networks=self.allow_networks,
            allow_unresolved=self.allow_unresolved,
            resolve=resolve,
        )


@contextlib.asynccontextmanager
async def open_fetcher(
    settings: FetchSettings,
    *,
    robots: RobotsQuery,
    worker: Address,
    resolve: Resolve = resolve_name,
    tls: ssl.SSLContext | None = None,
    clock: Callable[[], float] = time.time,
    signer: Callable[[], RequestSigner | None] = lambda: None,
    proxied_robots: ProxiedRobotsQuery | None = None,
    delegating_robots: DelegatingRobotsQuery | None = None,
) -> AsyncIterator[Fetcher]:
    """Open a worker's fetcher, with its connection pool and DNS cache.

    Args:
        settings: The fetch limits.
        robots: Queries the root for an origin's rules. Raises ``ApiError`` or ``ApiUnreachable``.
        worker: The worker's address. Its prefix is sent in the User-Agent.
        resolve: The DNS resolver.
        tls: The TLS context. The default trusts certifi's CAs, regardless of the environment.
        clock: Returns the Unix time, for ``Retry-After`` dates.
        signer: Returns the signer for the next request, or None to leave it unsigned.
        proxied_robots: Like ``robots``, given an origin and the URL of the proxy to use.
        delegating_robots: Replaces ``robots`` for HTTPS origins, where a download by the worker saves a handshake.
    """
    dns = DnsCache(resolve, clock=trio.current_time)
    async with open_pool() as pool:
        yield Fetcher(
            settings,
            robots=robots,
            agent=user_agent(settings.contact, role=f"worker {worker[:10]}"),
            guard=settings.build_guard(dns.resolve),
            tls=tls or trusted_cas(settings.site_ca_file),
            clock=clock,
            signer=signer,
            proxied_robots=proxied_robots,
            pool=pool,
            delegating_robots=delegating_robots,
        )


class Fetcher:
    """An HTTP client that obeys robots.txt and the address guard. Create it with ``open_fetcher``."""

    def __init__(
        self,
        settings: FetchSettings,
        *,
        robots: RobotsQuery,
        agent: str,
        guard: Guard,
        tls: ssl.SSLContext,
        clock: Callable[[], float],
        signer: Callable[[], RequestSigner | None] = lambda: None,
        proxied_robots: ProxiedRobotsQuery | None = None,
        pool: ConnectionPool | None = None,
        delegating_robots: DelegatingRobotsQuery | None = None,
    ) -> None:
        self._settings = settings
        self._pool = pool
        self._agent = agent
        self._guard = guard
        self._tls = tls
        self._clock = clock
        self._signer = signer
        self._origins = OriginCache()
        self._robots = RobotsSource(
            robots,
            proxied_robots,
            agent=agent,
            guard=guard,
            tls=tls,
            signer=signer,
            delegating_query=delegating_robots,
            pool=pool,
        )

    def cache_robots(self, url: str, rules: str, *, fresh_s: float) -> None:
        """Cache the robots.txt rules from a grant, which saves a request to the root.

        Args:
            url: Any URL of the origin. An invalid URL is ignored here and reported by ``get``.
            rules: The robots.txt group for our user agent.
            fresh_s: The time until the rules expire.
        """
        with contextlib.suppress(TaskFailed):
            origin = self._origins.get(origin_of(canonical_or_refused(url)), None)
            parsed = origin.rules
            if parsed is None or parsed.text != rules:  # every grant repeats them, and parsing takes 0.4 ms
                parsed = RobotsRules(rules)
            origin.set_rules(parsed, None, fresh_s)

    async def get(
        self,
        url: str,
        conditions: Mapping[str, Mapping[str, str]] = _NO_CONDITIONS,
        *,
        options: RequestOptions = PLAIN,
        skip_body: Callable[[str], bool] | None = None,
        is_sitemap: bool = False,
        cookies: Cookies | None = None,
        gate: Gate = OPEN,
        referrer: str | None = None,
        spelling: str | None = None,
        open_writer: Callable[[], BodyWriter] | None = None,
        keep_body: Callable[[bytes], bool] | None = None,
        purpose: str | None = None,
        accept: str | None = None,
    ) -> Capture:
        """Fetch a URL and follow its redirects.

        Args:
            url: The URL to fetch.
            conditions: Extra headers by URL, such as ``If-None-Match``.
            options: The job's validated request options.
            skip_body: Given the Content-Type of a 2xx response, returns whether to stop at the headers.
            is_sitemap: Allow the size of the largest valid sitemap.
            cookies: The jar to use and update. By default, cookies last only for this redirect chain.
            gate: Admits each request.
            referrer: The page that links to the URL. Only its origin is sent.
            spelling: The URL as it was written. Its escapes are sent unchanged.
            open_writer: Returns the destination of a large body, which may then have the size of a file.
            keep_body: Given the start of a body that would be skipped, returns whether to read it after all.
            purpose: The intended use of the page. It does not apply to sitemaps.
            accept: The ``Accept`` header, unless the options set one. The default is ``*/*``.

        Returns:
            The final response, whatever its status, unless it is a block.

        Raises:
            TaskFailed: With reason ``dns``, ``connect``, ``timeout``, ``tls``, ``robots``, ``address_refused``,
                ``too_large``, ``too_many_redirects``, ``bad_redirect`` or ``bad_encoding``. With ``blocked`` for a 429
                or a challenge page, and ``robots_unavailable`` for a redirect to a site whose robots.txt cannot be
                fetched. With ``opted_out`` if the site refuses the purpose.
            TaskDeferred: The robots.txt of the URL's own site is not available yet, or the worker declines a host.
        """
        settings = self._settings
        if open_writer is not None:
            settings = _extend_for_file(settings)
        elif is_sitemap:
            settings, purpose = _extend_for_sitemap(settings), None
        cookies = cookies or Cookies()
        responses: list[ResponseHead] = []
        started_at = trio.current_time()
        next_url = canonical_or_refused(url)
        builder = RequestBuilder(options, next_url, cookies, referrer=referrer, spelling=spelling, accept=accept)
        with trio.move_on_after(settings.timeout_s) as timeout:
            caps = _build_caps(settings, gate, timeout)
            if open_writer is not None:
                caps.open_writer = lambda: _TimedWriter(open_writer(), timeout, settings.timeout_s)
                caps.setting = "max-file" if settings is not self._settings else caps.setting
            for _ in range(settings.max_redirects + 1):
                try:
                    with _pause_deadline(timeout):
                        tdm_rules = await self._check_site(next_url, purpose, options, cookies, gate, site=url)
                    is_reserved = tdm_rules is not None and tdm_rules.opts_out(next_url)
                    # Only the page can lift the site's reservation, and a 304 would not include it.
                    request = builder.build(next_url, {} if is_reserved else conditions.get(next_url, {}))
                    send = partial(get_once, caps=caps, cookies=cookies, skip_body=skip_body, keep_body=keep_body)
                    hop = await self._fetch_hop(
                        next_url, request, send, timeout, options.proxy, gate=gate, cookies=cookies
                    )
                except TaskDeferred as exc:
                    if not exc.site_held or host_of(next_url) == host_of(url):
                        raise
                    # The root paused only the redirect's host, so it would grant a deferred task again immediately.
                    raise TaskFailed(ROBOTS_UNAVAILABLE, exc.detail, retryable=True) from exc
                responses.append(ResponseHead(url=hop.url, head=hop.head, method=request.method))
                target = hop.location or self._refresh_target(hop)
                if target is None or options.is_exchange:
                    opt_outs = self._check_page_preferences(hop, purpose, options.proxy, tdm_rules)
                    took_s = trio.current_time() - started_at
                    return self._build_capture(url, hop, responses, opt_outs, proxy=options.proxy, took_s=took_s)
                builder.follow(hop, target)
                next_url = target
            raise TaskFailed(Reason.TOO_MANY_REDIRECTS, _describe_redirects(responses, next_url))
        raise TaskFailed(Reason.TIMEOUT, f"no complete response within {settings.timeout_s:g} s")

    async def send(
        self,
        url: str,
        request: RequestParts,
        *,
        proxy: str | None,
        gate: Gate,
        on_admitted: Callable[[], None],
        purpose: str | None = None,
        options: RequestOptions = PLAIN,
        cookies: Cookies | None = None,
    ) -> Hop:
        """Send one request for a browser, which handles redirects and cookies itself.

        The checks, limits and exceptions are those of ``get``.

        Args:
            url: The URL to request.
            request: The method, headers and body.
            proxy: The job's proxy.
            gate: Admits the request.
            on_admitted: Called when the request has passed the checks, the gate and the crawl delay.
            purpose: The intended use of the response.
            options: The credentials for the site's ``tdmrep.json``.
            cookies: The session for that file, if ``options`` has a login.
        """

        async def send_request(*args: Any, **kwargs: Any) -> Hop:
            on_admitted()
            return await get_once(*args, caps=caps, **kwargs)

        request = attrs.evolve(request, is_exchange=True)
        url = canonical_or_refused(url)
        options = msgspec.structs.replace(options, proxy=proxy)
        tdm_rules = await self._check_site(url, purpose, options, cookies, gate, site=url)
        with trio.move_on_after(self._settings.timeout_s) as timeout:
            caps = _build_caps(self._settings, gate, timeout)
            hop = await self._fetch_hop(url, request, send_request, timeout, proxy, gate=gate, cookies=cookies)
            raise_if_blocked(hop.url, hop.status, hop.headers, hop.body, now=self._clock())
            if purpose and hop.location is None:
                self._check_page_preferences(hop, purpose, proxy, tdm_rules)
            return hop
        raise TaskFailed(Reason.TIMEOUT, f"no complete response within {self._settings.timeout_s:g} s")

    async def _fetch_hop(
        self,
        url: str,
        request: RequestParts,
        send: Callable[..., Awaitable[Hop]],
        timeout: trio.CancelScope,
        proxy: str | None,
        *,
        gate: Gate,
        cookies: Cookies | None,
    ) -> Hop:
        self._check_hosts(url, proxy)
        addresses, via = await resolve_route(self._guard, url, proxy_of(proxy) if proxy else None)
        agent = self._agent
        if cookies is not None and cookies.agent and is_swarm_agent(cookies.agent):
            agent = cookies.agent
            request = self._add_contact(request, agent)
        send_request = partial(send, sent=request, user_agent=agent, tls=self._tls, signer=self._signer(), proxy=via)
        with self._origins.pin(origin_of(url), proxy) as origin, contextlib.ExitStack() as stack:
            if (rules := origin.get_fresh_rules()) is None:
                with _pause_deadline(timeout):
                    rules = await self._get_rules(origin_of(url), origin, proxy)
            # Like robots.txt, tdmrep.json is addressed to crawlers.
            if not rules.allowed(url) and url != origin_of(url) + TDM_FILE_PATH:
                raise TaskFailed(Reason.ROBOTS, f"robots.txt of {origin_of(url)} disallows {url[:200]} for {AGENT}")
            host = url.split("/", 3)[2]
            with _pause_deadline(timeout):
                stack.callback(await gate.enter(host, has_crawl_delay=bool(origin.crawl_delay_s)))
            if not origin.crawl_delay_s:
                hop = await send_request(url, addresses, pool=self._pool)
                if hop.status == 429 or (hop.status >= 400 and "retry-after" in hop.headers):
                    gate.back_off(host)
                return hop
            # No keep-alive: repeating a request after a stale connection could violate the delay.
            with _pause_deadline(timeout):
                await origin.lock.acquire()
            try:
                with _pause_deadline(timeout):
                    await trio.sleep_until(origin.next_request_at)
                return await send_request(url, addresses)
            finally:
                origin.next_request_at = trio.current_time() + origin.crawl_delay_s
                origin.lock.release()

    def _add_contact(self, request: RequestParts, agent: str) -> RequestParts:
        """Send the worker's contact details in the ``From`` header if a job's User-Agent lacks them."""
        contact = self._settings.contact
        if not contact or contact in agent or "from" in map(str.lower, request.headers):
            return request
        return attrs.evolve(request, headers={**request.headers, "From": contact.removeprefix("mailto:")})

    async def _check_site(
        self, url: str, purpose: str | None, options: RequestOptions, cookies: Cookies | None, gate: Gate, *, site: str
    ) -> PathRules | None:
        """Reject a URL whose robots.txt refuses a purpose. Return the rules of ``tdmrep.json`` if they apply to it.

        The file is requested with the job's credentials if it is on their site, which is ``site`` by default.
        """
        if not purpose:
            return None
        options = msgspec.structs.replace(options, sites=options.sites or (site,))
        proxy = options.proxy
        self._check_hosts(url, proxy)
        await resolve_route(self._guard, url, proxy_of(proxy) if proxy else None)
        name = origin_of(url)
        with self._origins.pin(name, proxy) as origin:
            rules = await self._get_rules(name, origin, proxy)
            if purpose in rules.list_opt_outs(url):
                error = SiteOptedOut if rules.signals[purpose].covers_site else TaskFailed
                signal = f"Content-Signal: {purpose}=no, or an equivalent Content-Usage rule"
                raise error(Reason.OPTED_OUT, f"robots.txt of {name} has {signal}")
            if purpose not in TDM_PURPOSES:
                return None
            is_own = any(is_same_site(one, url) for one in options.sites)
            key = (*options.headers.items(), None, *options.cookies.items(), options.login is None) if is_own else ()
            async with origin.tdm_lock:
                now = trio.current_time()
                origin.tdm_files = {key: file for key, file in origin.tdm_files.items() if now < file.fresh_until}
                if (file := origin.tdm_files.get(key)) is None:
                    file = await self._fetch_tdm_file(name + TDM_FILE_PATH, options, cookies, gate)
                    origin.tdm_files[key] = file
        if file.problem:
            raise TaskFailed(TDM_UNREADABLE, f"cannot read {name}{TDM_FILE_PATH}: {file.problem}", retryable=False)
        return file.rules

    async def _fetch_tdm_file(self, url: str, options: RequestOptions, cookies: Cookies | None, gate: Gate) -> TdmFile:
        """Read a site's ``tdmrep.json``. A temporary failure fails the page too."""
        create = partial(TdmFile, fresh_until=trio.current_time() + _TDM_FILE_FRESH_S)
        options = msgspec.structs.replace(options, method="GET", body=b"")
        try:
            capture = await self.get(url, options=options, cookies=cookies if options.login else None, gate=gate)
            if capture.status < 300:
                return create(rules=await anyio.to_thread.run_sync(parse_tdm_file, capture.body))
        except MalformedInput as exc:
            return create(problem=str(exc))
        except TaskFailed as exc:
            if is_retryable(exc.reason, exc.retryable):
                raise
            # Other failures, such as a redirect loop, are how the site treats unknown URLs.
            return create(problem=exc.detail if exc.reason == Reason.TOO_LARGE else "")
        if capture.status >= 500:
            raise TaskFailed(Reason.HTTP_5XX, f"{url} returned HTTP {capture.status}")
        # Object stores respond with 403 if a file does not exist, and many applications with 401.
        return create()

    def _check_page_preferences(
        self, hop: Hop, purpose: str | None, proxy: str | None, tdm_rules: PathRules | None
    ) -> tuple[str, ...]:
        """Reject a response that opts out of a purpose. Return all the purposes that it opts out of."""
        if hop.status >= 400:
            return ()
        origin = self._origins.get(origin_of(hop.url), proxy)
        opt_outs = origin.rules.list_opt_outs(hop.url) if origin.rules else []
        if usage := hop.headers.get("content-usage"):
            refused = [name for name, opts_out in read_usage(usage).items() if opts_out]
            if purpose in refused:
                raise TaskFailed(Reason.OPTED_OUT, f"the response's Content-Usage header opts out of {purpose}")
            opt_outs += refused
        stated = read_reservation(hop.headers, hop.body if purpose else hop.body[:_REPORT_SCAN_BYTES])
        if tdm_rules is not None and (stated or (stated is None and tdm_rules.opts_out(hop.url))):
            source = "the response" if stated else origin_of(hop.url) + TDM_FILE_PATH
            error = SiteOptedOut if tdm_rules.covers_site else TaskFailed
            raise error(Reason.OPTED_OUT, f"{source} has tdm-reservation: 1")
        if stated:
            opt_outs += TDM_PURPOSES
        return tuple(dict.fromkeys(opt_outs))

    def _check_hosts(self, url: str, proxy: str | None) -> None:
        """Decline a request that needs a host which the owner excludes, before even its name is resolved."""
        if (rules := self._settings.task_filter) is None:
            return
        if reason := rules.check_host(host_of(url)):
            raise TaskDeclined(reason)
        if proxy:
            name = proxy_of(proxy).host
            if reason := rules.check_host(host_of(f"http://[{name}]" if ":" in name else f"http://{name}")):
                raise TaskDeclined(f"the proxy {reason}")

    async def sitemaps(self, url: str, *, options: RequestOptions = PLAIN) -> tuple[str, ...]:
        """Return the sitemaps in the robots.txt of a URL's site. If it is unavailable, it is listed itself."""
        name = origin_of(url)
        try:
            with self._origins.pin(name, options.proxy) as origin:
                return (await self._get_rules(name, origin, options.proxy)).sitemaps
        except (TaskFailed, TaskDeferred):
            return (ROBOTS_PATH,)

    async def _get_rules(self, name: str, origin: OriginState, proxy: str | None) -> RobotsRules:
        """Return an origin's rules. Concurrent callers share one request to the root."""
        if (rules := origin.get_fresh_rules()) is not None:
            return rules
        async with origin.lock:
            if (rules := origin.get_fresh_rules()) is None:
                response = await self._robots.load(name, proxy)
                if len(response.rules) > LONG_RULES_CHARS:
                    rules = await anyio.to_thread.run_sync(RobotsRules, response.rules)
                else:
                    rules = RobotsRules(response.rules)
                origin.set_rules(rules, response.crawl_delay_s, response.fresh_s)
            return rules

    def _refresh_target(self, hop: Hop) -> str | None:
        """Return the target of a meta refresh, if any. Raise ``TaskFailed`` if the response is a block."""
        raise_if_blocked(hop.url, hop.status, hop.headers, hop.body, now=self._clock())
        return refresh_of(hop)

    def _build_capture(
        self,
        url: str,
        hop: Hop,
        responses: Sequence[ResponseHead],
        opt_outs: tuple[str, ...],
        *,
        proxy: str | None,
        took_s: float,
    ) -> Capture:
        rules = self._origins.get(origin_of(hop.url), proxy).rules
        return Capture(
            url=url,
            final_url=hop.url,
            status=hop.status,
            headers={
                name: value[:MAX_STORED_HEADER_CHARS] for name, value in hop.headers.items() if name in STORED_HEADERS
            },
            body=hop.body,
            charset=charset_of(hop.headers.get("content-type", "")),
            took_s=took_s,
            answers=_trim_heads(responses),
            full_head=hop.full_head,
            stored_body=hop.stored_body,
            opt_outs=opt_outs,
            is_robots_truncated=rules is not None and rules.is_truncated,
        )


def _describe_redirects(responses: Sequence[ResponseHead], target: str) -> str:
    """Name the loop that a redirect to ``target`` closes. It is followed to the limit, because cookies may end it."""
    urls = [response.url for response in responses]
    if target not in urls:
        return f"more than {len(urls) - 1} redirects, the next to {target[:200]}"
    cycle = urls[len(urls) - 1 - urls[::-1].index(target) :]
    first = next(url for url in urls if url in cycle)
    second = cycle[(cycle.index(first) + 1) % len(cycle)]
    if len(cycle) == 1:
        return f"redirect loop: {first[:200]} redirects to itself"
    return f"redirect loop: {first[:200]} leads to {second[:200]} and back"


def _build_caps(settings: FetchSettings, gate: Gate, timeout: trio.CancelScope) -> Caps:
    async def reserve(size_bytes: int) -> None:
        with _pause_deadline(timeout):
            await gate.reserve(size_bytes)

    async def meter(size_bytes: int) -> None:
        with _pause_deadline(timeout):
            await gate.receive(size_bytes)

    return Caps(
        max_bytes=settings.max_bytes,
        max_decompressed_bytes=settings.max_decompressed_bytes,
        reserve=reserve,
        meter=meter if gate.is_metered else None,
        setting="max-body",
    )


def _extend_for_sitemap(settings: FetchSettings) -> FetchSettings:
    """Raise the size limit, and the time limit in proportion, unless the owner has lowered the size limit."""
    if not _DEFAULT_MAX_BYTES <= settings.max_bytes < _MAX_SITEMAP_BYTES:
        return settings
    timeout_s = settings.timeout_s * _MAX_SITEMAP_BYTES / settings.max_bytes
    return attrs.evolve(settings, max_bytes=_MAX_SITEMAP_BYTES, timeout_s=timeout_s)


def _extend_for_file(settings: FetchSettings) -> FetchSettings:
    """Use the size limit for files, unless the owner has lowered the one for pages."""
    if settings.max_bytes < _DEFAULT_MAX_BYTES:
        return settings
    max_bytes = max(settings.max_bytes, settings.max_file_bytes)
    decompressed_bytes = max(settings.max_decompressed_bytes, max_bytes)
    return attrs.evolve(settings, max_bytes=max_bytes, max_decompressed_bytes=decompressed_bytes)


@attrs.frozen
class _TimedWriter:
    """A writer that renews the time limit with every piece, so that a large file fails only if it stalls."""

    _writer: BodyWriter
    _timeout: trio.CancelScope
    _timeout_s: float

    async def write(self, data: bytes) -> None:
        with _pause_deadline(self._timeout):
            await self._writer.write(data)
        self._timeout.deadline = trio.current_time() + self._timeout_s

    async def finish(self) -> ContentRef:
        with _pause_deadline(self._timeout):
            return await self._writer.finish()


def _trim_heads(responses: Sequence[ResponseHead]) -> tuple[ResponseHead, ...]:
    """Drop the longest headers until the response heads fit in a manifest."""
    excess = sum(len(response.head) for response in responses) - MAX_HEADS_CHARS
    if excess <= 0:
        return tuple(responses)
    dropped = set()
    for header in sorted(
        (line for response in responses for line in response.head.split("\r\n")[1:]), key=len, reverse=True
    ):
        dropped.add(header)
        excess -= len(header) + 2
        if excess <= 0:
            break
    return tuple(
        ResponseHead(
            url=response.url,
            method=response.method,
            head="\r\n".join(line for line in response.head.split("\r\n") if line not in dropped),
        )
        for response in responses
    )


@contextlib.contextmanager
def _pause_deadline(timeout: trio.CancelScope) -> Iterator[None]:
    """Exclude time from the timeout that is not spent on the site, such as root queries and crawl delays."""
    deadline, timeout.deadline = timeout.deadline, float("inf")
    started_at = trio.current_time()
    try:
        yield
    finally:
        timeout.deadline = deadline + trio.current_time() - started_at
