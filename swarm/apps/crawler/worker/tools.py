"""The crawler's part of the ``Tools`` for a grant."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final

import attrs
import trio

from swarm.apps.crawler.executors.renderer import Renderer
from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.fetcher import Fetcher, FetchSettings, open_fetcher
from swarm.apps.crawler.web.own_request import PLAIN
from swarm.apps.crawler.worker.cookies import SharedCookies
from swarm.apps.crawler.worker.limiter import RequestLimiter
from swarm.apps.crawler.worker.rendering import SharedBrowser
from swarm.apps.crawler.worker.robots import RobotsClient, fetch_proxied_rules
from swarm.apps.crawler.worker.signing_key import request_signer
from swarm.executors.base import Capture, Conditions, NegotiatingFetch, TaskFailed, Tools
from swarm.model import PURPOSE_KINDS
from swarm.protocol.identity import Identity
from swarm.protocol.poll import Grant
from swarm.wire import REQUEST_DIGEST_KEY, CookieUpdate, LoginSession, SessionRequest
from swarm.wire.fetching import CookiesSaved
from swarm.worker.api.client import ApiClient
from swarm.worker.application import Services
from swarm.worker.settings import WorkerSettings

if TYPE_CHECKING:
    from swarm.apps.crawler.browser.model import RenderedPage, RenderOptions
    from swarm.apps.crawler.parsing.parser import Parser
    from swarm.apps.crawler.worker.login_watch import LoginWatch

#: The robots.txt rules in a grant are cached for about one lease, and then requested from the root.
GRANTED_RULES_FRESH_S: Final = 300.0
#: The failure reason for a task that is retried after its job's request options were deleted.
REQUEST_GONE: Final = "request_gone"
#: The decompressed size limit, as a multiple of the body size limit.
DECOMPRESSED_PER_BYTE: Final = 4


def fetcher_for(settings: WorkerSettings, identity: Identity, api: ApiClient) -> AbstractAsyncContextManager[Fetcher]:
    """Open a fetcher that applies the worker's limits and gets robots.txt from the root."""
    limits = FetchSettings(
        max_bytes=settings.max_body_bytes,
        max_decompressed_bytes=DECOMPRESSED_PER_BYTE * settings.max_body_bytes,
        max_file_bytes=settings.max_file_bytes,
        timeout_s=settings.fetch_timeout_s,
        allow_private=settings.allow_private,
        allow_unresolved=settings.allow_unresolved,
        contact=settings.contact,
        site_ca_file=settings.site_ca_file,
        task_filter=settings.build_filter(),
    )
    get_rules = RobotsClient(api).get_rules
    # Downloads of robots.txt are not metered, and may be redirected to any host.
    is_restricted = limits.task_filter or settings.bandwidth_bytes_per_s or settings.monthly_traffic_bytes
    return open_fetcher(
        limits,
        robots=get_rules,
        delegating_robots=None if is_restricted else get_rules,
        proxied_robots=partial(fetch_proxied_rules, api),
        worker=identity.address,
        signer=partial(request_signer, identity, api),
    )


class PageTools:
    """The tools that fetch, render and parse pages.

    Args:
        browser: renders pages, if the owner has turned that on.
    """

    def __init__(
        self,
        services: Services,
        fetcher: Fetcher,
        parser: Parser,
        browser: SharedBrowser | None,
        limiter: RequestLimiter,
    ) -> None:
        self._services: Final = services
        self._counters: Final = services.counters
        self._fetcher: Final = fetcher
        self._parser: Final = parser
        self._browser: Final = browser
        self._limiter: Final = limiter
        self._get_watch: Final = lru_cache(self._create_watch)

    def add(self, grant: Grant, tools: Tools) -> Tools:
        """Return a copy of a grant's tools that includes these."""
        task, browser = grant.task, self._browser
        if grant.robots is not None:  # this saves a request to the root
            self._fetcher.cache_robots(task.urls[0], grant.robots, fresh_s=GRANTED_RULES_FRESH_S)
        if REQUEST_DIGEST_KEY in task.spec:
            detail = "a finished or imported job no longer has its headers, cookies and body"
            raise TaskFailed(REQUEST_GONE, detail, retryable=False)
        options: dict[str, Any] = {} if task.request is None else {"options": task.request}
        shared: dict[str, Any] = {"gate": self._limiter.gate(grant)}
        if browser is not None and "render" in task.spec:
            shared["cookies"] = Cookies()  # even without a jar, scripts need the cookies that their page has set
        if "purpose" in task.spec and task.kind in PURPOSE_KINDS:
            shared["purpose"] = task.spec["purpose"]
        fetch: Callable[..., Awaitable[Capture]] = partial(self._fetch, grant.fence, **options, **shared)
        cookies = renderer = None
        if task.cookies is not None:
            watch = self._get_watch(task.job)
            cookies = SharedCookies(grant, self._save_cookies, self._fetch_login, losses=tools.losses, watch=watch)
            fetch = partial(cookies.fetch, fetch)
        fetch = NegotiatingFetch(fetch)
        if browser is not None:
            renderer = Renderer(
                render=partial(self._render, browser, grant, **shared),
                policy=browser.policy,
                parser=self._parser,
                job=task.job,
                request=task.request or PLAIN,
            )
            if cookies is not None:
                renderer = attrs.evolve(
                    renderer, render=partial(cookies.render, renderer.render), in_session=cookies.run_in_session
                )
        return attrs.evolve(
            tools,
            fetch=fetch,
            refetch=fetch,
            download=fetch,
            parser=self._parser,
            sitemaps=partial(self._fetcher.sitemaps, **options),
            renderer=renderer,
        )

    async def _fetch(self, fence: int, url: str, *conditions: Conditions, **kwargs: Any) -> Capture:
        self._check_lease(fence)
        await trio.lowlevel.checkpoint_if_cancelled()
        self._counters.requests_sent += 1
        try:
            capture = await self._fetcher.get(url, *conditions, **kwargs)
        except TaskFailed:
            self._counters.requests_failed += 1
            raise
        self._counters.add_downloaded(capture.stored_body.size_bytes if capture.stored_body else len(capture.body))
        return capture

    async def _render(
        self, browser: SharedBrowser, grant: Grant, response: Capture, options: RenderOptions, **kwargs: object
    ) -> RenderedPage:
        self._check_lease(grant.fence)
        page = await browser.render(response, options, context=grant.task.job, **kwargs)
        self._counters.requests_sent += sum(page.requests.values())
        return page

    def _check_lease(self, fence: int) -> None:
        """Stop an execution whose lease has expired, for example during a root outage or system suspend."""
        if overdue := self._services.machine.leases.check_before_fetch(fence, self._services.clock()):
            self._services.apply(overdue)

    async def _save_cookies(self, task: str, update: CookieUpdate) -> int:
        """Update the cookie jar of a task's job, and return the number of cookies that it had to drop."""
        return (await self._services.api.send(f"/v1/tasks/{task}/cookies", update, CookiesSaved)).dropped

    async def _fetch_login(self, task: str, request: SessionRequest) -> LoginSession:
        return await self._services.api.send(f"/v1/tasks/{task}/session", request, LoginSession)

    def _create_watch(self, _job: str) -> LoginWatch:
        from swarm.apps.crawler.worker.login_watch import LoginWatch

        return LoginWatch(self._parser)
