"""The HTTP client of a worker: redirects, robots.txt, crawl delays, and size and time limits.

For each hop of a redirect chain it canonicalizes the URL, checks the host's addresses and the origin's robots.txt,
waits for the crawl delay and sends the request. The rules come from the root. They are cached per origin and proxy,
because a proxy controls what is read through it.
"""

from __future__ import annotations

import contextlib
import itertools
import ssl
import time
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import anyio.to_thread
import attrs
import trio

from swarm.content.manifest import KEPT_HEADERS, MAX_HEADS_CHARS, SiteAnswer
from swarm.errors import DoorRefused, DoorUnreachable
from swarm.extract.encodings import charset_of
from swarm.model import AGENT, Address, Reason, RefusalCode
from swarm.urls.canonical import host_of
from swarm.web.agent import trusted_cas, user_agent
from swarm.web.blocked import raise_if_blocked
from swarm.web.capture import Capture, TaskDeferred, TaskFailed
from swarm.web.cookies import Cookies
from swarm.web.guard import Guard, Resolve, resolve_name
from swarm.web.own_request import PLAIN, OwnRequest, proxy_of
from swarm.web.refresh import refresh_of
from swarm.web.robots import LONG_RULES_CHARS, Rules
from swarm.web.robots_file import fetch_robots, read_rules
from swarm.web.signature import RequestSigner
from swarm.web.transfer import Caps, Hop, canonical_or_refused, get_once, origin_of, resolve_route
from swarm.wire import RequestOptions, RobotsAnswer

#: The door asks the site for at most some ten seconds, and has other work; longer means that it is stuck.
ROBOTS_TIMEOUT_S: Final = 30.0
#: When to ask the door again that didn't say when.
ROBOTS_RETRY_S: Final = 15.0
#: Our own word for a page that leads to a site whose robots.txt can't be read.
ROBOTS_UNREAD: Final = RefusalCode.ROBOTS_UNAVAILABLE.value
#: Rules are small and parsed once; a crawl seldom has more origins under way than this.
MAX_ORIGINS: Final = 1_000
#: A header is evidence, not a place to keep things.
MAX_KEPT_HEADER_CHARS: Final = 1_024

#: How long rules that the worker downloaded itself are used before it tries the root again.
_OWN_RULES_FRESH_S: Final = 600.0
_DEFAULT_MAX_BYTES: Final = 16 * 1024 * 1024
#: The 50 MiB that the sitemap protocol allows, plus room for headers and chunk framing.
_MAX_SITEMAP_BYTES: Final = 52 * 1024 * 1024
_PERMANENT_OF_ORIGIN: Final = frozenset({Reason.DNS, Reason.CONNECT, Reason.TLS, Reason.ADDRESS_REFUSED})

_NO_CONDITIONS: Final[Mapping[str, Mapping[str, str]]] = {}

AskRobots = Callable[[str], Awaitable[RobotsAnswer]]
_ProxiedRobots = Callable[[str, str], Awaitable[RobotsAnswer]]


@attrs.frozen(kw_only=True)
class FetchSettings:
    """The limits of one fetch, and who we say we are.

    Args:
        max_bytes: on the wire, redirects included.
        max_decompressed_bytes: of the page.
        max_redirects: hops beyond the first; browsers follow 20, as the Fetch standard says.
        timeout_s: from the first look-up to the last byte; waiting for a crawl-delay isn't counted.
        allow_private: the owner lets tasks reach this machine and all its networks.
        allow_networks: the owner lets tasks reach these networks ("10.1.0.0/16"), beside the public ones.
        contact: where a site's owner can reach ours, a URL or e-mail address; goes into User-Agent.
        site_ca_file: a PEM file of additional CA certificates to trust for sites.
    """

    max_bytes: int = _DEFAULT_MAX_BYTES
    max_decompressed_bytes: int = 64 * 1024 * 1024
    max_redirects: int = 20
    timeout_s: float = 60.0
    allow_private: bool = False
    allow_networks: tuple[str, ...] = ()
    contact: str | None = None
    site_ca_file: Path | None = None


@contextlib.asynccontextmanager
async def open_fetcher(
    settings: FetchSettings,
    *,
    robots: AskRobots,
    worker: Address,
    resolve: Resolve = resolve_name,
    tls: ssl.SSLContext | None = None,
    clock: Callable[[], float] = time.time,
    signer: Callable[[], RequestSigner | None] = lambda: None,
    proxied_robots: _ProxiedRobots | None = None,
) -> AsyncIterator[Fetcher]:
    """A fetcher for one worker.

    Args:
        settings: the limits.
        robots: asks the door for the rules of an origin; raises ``DoorRefused`` or ``DoorUnreachable``.
        worker: the worker's address; its beginning goes into User-Agent.
        resolve: how names become addresses.
        tls: checks certificates; by default against the CAs that come with certifi, whatever the environment says.
        clock: Unix seconds, for ``Retry-After`` dates.
        signer: who signs the next request; None leaves it unsigned.
        proxied_robots: like ``robots``, given an origin and the URL of the proxy to use.

    *Resource handling*: it keeps no connection; leaving the block forgets the rules that it learned.
    """
    fetcher = Fetcher(
        settings,
        robots=robots,
        agent=user_agent(settings.contact, role=f"worker {worker[:10]}"),
        guard=Guard(allow_private=settings.allow_private, allow_networks=settings.allow_networks, resolve=resolve),
        tls=tls or trusted_cas(settings.site_ca_file),
        clock=clock,
        signer=signer,
        proxied_robots=proxied_robots,
    )
    yield fetcher


@attrs.define(kw_only=True)
class _Origin:
    """What we know of one origin: its rules while they are fresh, and when the next request may leave."""

    turn: trio.Lock = attrs.field(factory=trio.Lock)
    users: int = 0
    rules: Rules | None = None
    crawl_delay_s: float = 0.0
    fresh_until: float = 0.0
    free_at: float = 0.0


class Fetcher:
    """See the module; made by ``open_fetcher``."""

    def __init__(
        self,
        settings: FetchSettings,
        *,
        robots: AskRobots,
        agent: str,
        guard: Guard,
        tls: ssl.SSLContext,
        clock: Callable[[], float],
        signer: Callable[[], RequestSigner | None] = lambda: None,
        proxied_robots: _ProxiedRobots | None = None,
    ) -> None:
        self._settings = settings
        self._robots = robots
        self._proxied_robots = proxied_robots
        self._agent = agent
        self._guard = guard
        self._tls = tls
        self._clock = clock
        self._signer = signer
        self._origins: OrderedDict[tuple[str, str | None], _Origin] = OrderedDict()

    def learn(self, url: str, rules: str, *, fresh_s: float) -> None:
        """Take the rules that came with a grant, so that the door needn't be asked.

        Args:
            url: any URL of the origin; one that isn't for us teaches nothing, ``get`` says what is wrong with it.
            rules: a robots.txt of our group alone.
            fresh_s: how long they hold, seconds.
        """
        with contextlib.suppress(TaskFailed):
            origin = self._origin(origin_of(canonical_or_refused(url)), None)
            known = origin.rules
            if known is None or known.text != rules:  # each grant of a site brings them; reading them costs 0.4 ms
                known = Rules(rules)
            self._learn(origin, known, None, fresh_s)

    async def get(
        self,
        url: str,
        conditions: Mapping[str, Mapping[str, str]] = _NO_CONDITIONS,
        *,
        options: RequestOptions = PLAIN,
        skip_body: Callable[[str], bool] | None = None,
        is_sitemap: bool = False,
        cookies: Cookies | None = None,
    ) -> Capture:
        """Ask for one URL and follow its redirects.

        Args:
            url: of the page.
            conditions: headers that are sent with these URLs alone, such as ``If-None-Match``.
            options: what the job's requests carry of its own; checked.
            skip_body: given the Content-Type of a 2xx response, returns whether to stop at the headers.
            is_sitemap: allow the size of the largest valid sitemap.
            cookies: the jar to use and update. By default, cookies last only for this redirect chain.

        Returns:
            The answer, whatever its status; a block is the one answer that isn't returned.

        Raises:
            TaskFailed: ``dns connect timeout tls robots address_refused too_large too_many_redirects bad_redirect
                bad_encoding``, ``blocked`` for a 429 or a challenge page; ``robots_unavailable`` where it leads to
                another site whose robots.txt can't be read yet.
            TaskDeferred: robots.txt of its own site can't be read yet.
        """
        settings = _extend_for_sitemap(self._settings) if is_sitemap else self._settings
        caps = Caps(max_bytes=settings.max_bytes, max_decompressed_bytes=settings.max_decompressed_bytes)
        cookies = cookies or Cookies()
        answers: list[SiteAnswer] = []
        began = trio.current_time()
        next_url = canonical_or_refused(url)
        own = OwnRequest(options, next_url, cookies)
        with trio.move_on_after(settings.timeout_s) as limit:
            for _ in range(settings.max_redirects + 1):
                try:
                    sent = own.of(next_url, conditions.get(next_url, {}))
                    ask = partial(get_once, caps=caps, cookies=cookies, sent=sent, skip_body=skip_body)
                    hop = await self._hop(next_url, ask, limit, options.proxy)
                except TaskDeferred as deferral:
                    if not deferral.site_held or host_of(next_url) == host_of(url):
                        raise
                    # the root holds the site that this page leads to, not the task's own: it would come back at once
                    raise TaskFailed(ROBOTS_UNREAD, deferral.detail, retryable=True) from deferral
                answers.append(SiteAnswer(url=hop.url, head=hop.head))
                target = hop.location or self._refresh(hop)
                if target is None:
                    return self._captured(url, hop, answers, took_s=trio.current_time() - began)
                own.follow(hop, target)
                next_url = target
            raise TaskFailed(
                Reason.TOO_MANY_REDIRECTS, f"more than {settings.max_redirects} redirects, the next to {next_url[:200]}"
            )
        raise TaskFailed(Reason.TIMEOUT, f"no whole answer within {settings.timeout_s:g} s")

    async def _hop(
        self, url: str, send: Callable[..., Awaitable[Hop]], limit: trio.CancelScope, proxy: str | None
    ) -> Hop:
        addresses, via = await resolve_route(self._guard, url, proxy_of(proxy) if proxy else None)
        ask = partial(send, user_agent=self._agent, tls=self._tls, signer=self._signer(), proxy=via)
        with self._using(origin_of(url), proxy) as origin:
            with _uncounted(limit):
                rules = await self._rules(origin_of(url), origin, proxy)
            if not rules.allowed(url):
                raise TaskFailed(Reason.ROBOTS, f"robots.txt of {origin_of(url)} disallows {url[:200]} for {AGENT}")
            if not origin.crawl_delay_s:
                return await ask(url, addresses)
            with _uncounted(limit):
                await origin.turn.acquire()
            try:
                with _uncounted(limit):
                    await trio.sleep_until(origin.free_at)
                return await ask(url, addresses)
            finally:
                origin.free_at = trio.current_time() + origin.crawl_delay_s
                origin.turn.release()

    async def sitemaps(self, url: str, *, options: RequestOptions = PLAIN) -> tuple[str, ...]:
        """The sitemaps that robots.txt of a URL's site names; none where it can't be read."""
        name = origin_of(url)
        try:
            with self._using(name, options.proxy) as origin:
                return (await self._rules(name, origin, options.proxy)).sitemaps
        except (TaskFailed, TaskDeferred):
            return ()

    async def _rules(self, name: str, origin: _Origin, proxy: str | None) -> Rules:
        """The rules of an origin; many that want them at once ask the door once."""
        if origin.rules is not None and trio.current_time() < origin.fresh_until:
            return origin.rules
        async with origin.turn:
            if origin.rules is None or trio.current_time() >= origin.fresh_until:
                answer = await (
                    self._load_proxied_rules(name, proxy) if proxy else self._query_root(name, self._robots)
                )
                is_long = len(answer.rules) > LONG_RULES_CHARS
                rules = await anyio.to_thread.run_sync(Rules, answer.rules) if is_long else Rules(answer.rules)
                self._learn(origin, rules, answer.crawl_delay_s, answer.fresh_s)
                return rules
            return origin.rules

    async def _load_proxied_rules(self, name: str, proxy: str) -> RobotsAnswer:
        """Get an origin's rules through a proxy: from the root if possible, otherwise by downloading them.

        The proxy may accept only workers, and an older root cannot use one.
        """
        if (query := self._proxied_robots) is not None:
            try:
                return await self._query_root(name, lambda origin: query(origin, proxy))
            except (TaskFailed, TaskDeferred) as exc:
                if isinstance(exc, TaskDeferred) and exc.site_held:
                    raise
        download = fetch_robots(
            name,
            agent=self._agent,
            guard=self._guard,
            tls=self._tls,
            timeout_s=ROBOTS_TIMEOUT_S,
            signer=self._signer(),
            proxy=proxy,
        )
        try:
            return RobotsAnswer(origin=name, rules=await read_rules(name, download), fresh_s=_OWN_RULES_FRESH_S)
        except TaskDeferred as exc:
            # The root has not paused the host, so it would grant a deferred task again immediately.
            raise TaskFailed(ROBOTS_UNREAD, f"through the proxy, {exc.detail}", retryable=True) from exc

    async def _query_root(self, name: str, query: AskRobots) -> RobotsAnswer:
        try:
            with trio.fail_after(ROBOTS_TIMEOUT_S):
                return await _query_within_rate_limit(query, name)
        except DoorRefused as refused:
            if refused.details.get("final") is True:
                raise TaskFailed(ROBOTS_UNREAD, str(refused), retryable=False) from refused
            reason = refused.details.get("reason")
            if isinstance(reason, str) and reason in _PERMANENT_OF_ORIGIN:
                # the origin itself is out of reach, so that the page would be as well: a failure that counts
                raise TaskFailed(reason, str(refused)) from refused
            raise TaskDeferred(
                str(refused),
                retry_after_s=refused.retry_after_s or ROBOTS_RETRY_S,
                site_held=refused.details.get("held") is True,
                reason=reason if isinstance(reason, str) else "",
            ) from refused
        except (DoorUnreachable, trio.TooSlowError) as fault:
            raise TaskDeferred(
                f"the door doesn't tell robots.txt of {name}: {fault}", retry_after_s=ROBOTS_RETRY_S
            ) from fault

    def _learn(self, origin: _Origin, rules: Rules, crawl_delay_s: float | None, fresh_s: float) -> None:
        origin.rules = rules
        origin.crawl_delay_s = crawl_delay_s or rules.crawl_delay_s or 0.0
        origin.fresh_until = trio.current_time() + fresh_s

    def _origin(self, name: str, proxy: str | None) -> _Origin:
        origin = self._origins.setdefault((name, proxy), _Origin())
        self._origins.move_to_end((name, proxy))
        self._forget_oldest()
        return origin

    @contextlib.contextmanager
    def _using(self, name: str, proxy: str | None) -> Iterator[_Origin]:
        """An origin that isn't forgotten meanwhile: a second one of that name wouldn't keep the crawl-delay of both."""
        origin = self._origin(name, proxy)
        origin.users += 1
        try:
            yield origin
        finally:
            origin.users -= 1
            self._forget_oldest()

    def _forget_oldest(self) -> None:
        """Forget what was used least recently; never the newest, nor one in use: those are as many as slots."""
        excess = len(self._origins) - MAX_ORIGINS
        if excess <= 0:
            return
        *older, _ = self._origins.items()
        for name in itertools.islice((name for name, origin in older if not origin.users), excess):
            del self._origins[name]

    def _refresh(self, hop: Hop) -> str | None:
        """Where a page leads that is no redirect by its status; a block leads nowhere."""
        raise_if_blocked(hop.url, hop.status, hop.headers, hop.body, now=self._clock())
        return refresh_of(hop)

    def _captured(self, url: str, hop: Hop, answers: Sequence[SiteAnswer], *, took_s: float) -> Capture:
        return Capture(
            url=url,
            final_url=hop.url,
            status=hop.status,
            headers={
                name: value[:MAX_KEPT_HEADER_CHARS] for name, value in hop.headers.items() if name in KEPT_HEADERS
            },
            body=hop.body,
            charset=charset_of(hop.headers.get("content-type", "")),
            took_s=took_s,
            answers=_fitting(answers),
        )


def _extend_for_sitemap(settings: FetchSettings) -> FetchSettings:
    """Raise the size limit, and the time limit in proportion, unless the owner has lowered the size limit."""
    if not _DEFAULT_MAX_BYTES <= settings.max_bytes < _MAX_SITEMAP_BYTES:
        return settings
    timeout_s = settings.timeout_s * _MAX_SITEMAP_BYTES / settings.max_bytes
    return attrs.evolve(settings, max_bytes=_MAX_SITEMAP_BYTES, timeout_s=timeout_s)


async def _query_within_rate_limit(query: AskRobots, origin: str) -> RobotsAnswer:
    """Wait out the root's rate limit on redirect targets. Deferring the task would pause the whole worker."""
    while True:
        try:
            return await query(origin)
        except DoorRefused as exc:
            if exc.code != RefusalCode.RATE_LIMITED or not exc.retry_after_s:
                raise
            await trio.sleep(exc.retry_after_s)


def _fitting(answers: Sequence[SiteAnswer]) -> tuple[SiteAnswer, ...]:
    """The heads of answers, without their longest headers where they are too long for a result."""
    excess = sum(len(answer.head) for answer in answers) - MAX_HEADS_CHARS
    if excess <= 0:
        return tuple(answers)
    left_out = set()
    for header in sorted((line for answer in answers for line in answer.head.split("\r\n")[1:]), key=len, reverse=True):
        left_out.add(header)
        excess -= len(header) + 2
        if excess <= 0:
            break
    return tuple(
        SiteAnswer(url=answer.url, head="\r\n".join(line for line in answer.head.split("\r\n") if line not in left_out))
        for answer in answers
    )


@contextlib.contextmanager
def _uncounted(limit: trio.CancelScope) -> Iterator[None]:
    """Time that isn't the site's (asking the door, keeping a crawl-delay) doesn't count against its limit."""
    deadline, limit.deadline = limit.deadline, float("inf")
    began = trio.current_time()
    try:
        yield
    finally:
        limit.deadline = deadline + trio.current_time() - began
