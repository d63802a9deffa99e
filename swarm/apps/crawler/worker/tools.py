"""Construction of the ``Tools`` that an executor uses to fetch pages and store content for one grant."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final

import attrs
import trio

from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.fetcher import Fetcher, FetchSettings, open_fetcher
from swarm.apps.crawler.web.gate import Gate
from swarm.apps.crawler.web.own_request import PLAIN
from swarm.apps.crawler.worker.cookies import GetSession, SaveCookies, SharedCookies
from swarm.apps.crawler.worker.rendering import SharedBrowser
from swarm.apps.crawler.worker.robots import RobotsClient
from swarm.apps.crawler.worker.signing_key import request_signer
from swarm.content.losses import LossLog
from swarm.content.manifest import ContentRef
from swarm.executors.base import Capture, Conditions, NegotiatingFetch, Renderer, TaskFailed, Tools, reject_input
from swarm.model import PURPOSE_KINDS, Address, Reason
from swarm.protocol.identity import Identity
from swarm.protocol.poll import Grant
from swarm.wire import REQUEST_DIGEST_KEY
from swarm.worker.api.client import ApiClient
from swarm.worker.dispatch import Counters
from swarm.worker.inputs.service import Inputs
from swarm.worker.outbox.files import store_file
from swarm.worker.outbox.storage import Storage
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
        proxied_robots=api.proxied_robots,
        worker=identity.address,
        signer=partial(request_signer, identity, api),
    )


def cache_robots_rules(fetcher: Fetcher, grant: Grant) -> None:
    """Cache the robots.txt rules included in a grant, which saves a request to the root."""
    if grant.robots is not None:
        fetcher.cache_robots(grant.task.urls[0], grant.robots, fresh_s=GRANTED_RULES_FRESH_S)


def tools_for(
    get: Callable[..., Awaitable[Capture]],
    learn: Callable[[Grant], None],
    parser: Parser,
    storage: Storage,
    counters: Counters,
    *,
    worker: Address,
    max_bytes: int,
    check_lease: Callable[[int], None] = lambda _: None,
    sitemaps: Callable[..., Awaitable[tuple[str, ...]]] | None = None,
    save_cookies: SaveCookies | None = None,
    gate_for: Callable[[Grant], Gate] | None = None,
    get_session: GetSession | None = None,
    browser: SharedBrowser | None = None,
    inputs: Inputs | None = None,
    can_fetch: Callable[[str], bool] = lambda _: True,
) -> Callable[[Grant], Tools]:
    """Return a factory that builds the tools for a grant.

    Args:
        get: downloads a page through the SSRF guard, like ``Fetcher.get``.
        learn: caches the robots.txt rules included in a grant.
        parser: runs selectors on pages. Its processes are reused across tasks.
        storage: stores the content.
        counters: updated for each request.
        worker: the worker's address.
        max_bytes: the storage capacity. Larger content can never fit, so its task fails instead of waiting.
        check_lease: called with the fence before each request. It stops the execution if the lease has expired, for
            example during a root outage or system suspend.
        sitemaps: returns the sitemaps listed in the robots.txt of a URL's site.
        save_cookies: updates the cookie jar of a task's job.
        get_session: returns the login session of a task's job.
        gate_for: returns the gate that limits a grant's requests.
        browser: renders pages, if the owner has turned that on.
        inputs: opens the inputs of tasks.
        can_fetch: returns whether the tasks of a kind get the tools that fetch, render and parse pages.
    """

    async def fetch(fence: int, url: str, *conditions: Conditions, **kwargs: object) -> Capture:
        check_lease(fence)
        await trio.lowlevel.checkpoint_if_cancelled()
        counters.requests_sent += 1
        try:
            capture = await get(url, *conditions, **kwargs)
        except TaskFailed:
            counters.requests_failed += 1
            raise
        counters.bytes_downloaded += capture.stored_body.size_bytes if capture.stored_body else len(capture.body)
        return capture

    async def render(
        browser: SharedBrowser, grant: Grant, response: Capture, options: RenderOptions, **kwargs: object
    ) -> RenderedPage:
        check_lease(grant.fence)
        page = await browser.render(response, options, context=grant.task.job, **kwargs)
        counters.requests_sent += sum(page.requests.values())
        return page

    def check_size(size_bytes: int) -> None:
        if size_bytes > max_bytes:
            raise TaskFailed(Reason.TOO_LARGE, f"{size_bytes} bytes exceeds this worker's storage limit of {max_bytes}")

    async def store_all(fence: int, *contents: bytes) -> list[ContentRef]:
        check_size(max(map(len, contents)))
        return await storage.store_all(fence, *contents)

    async def store(fence: int, data: bytes) -> ContentRef:
        (ref,) = await store_all(fence, data)
        return ref

    @lru_cache
    def get_watch(_job: str) -> LoginWatch:
        from swarm.apps.crawler.worker.login_watch import LoginWatch

        return LoginWatch(parser)

    def build_tools(grant: Grant) -> Tools:
        build = partial(
            Tools,
            store=partial(store, grant.fence),
            store_all=partial(store_all, grant.fence),
            worker=worker,
            fence=grant.fence,
            open_writer=partial(storage.open_writer, grant.fence, check_size),
            open_input=reject_input if inputs is None else partial(inputs.open, grant.task),
            open_directory=reject_input if inputs is None else partial(inputs.open, grant.task, is_directory=True),
            read_input=None if inputs is None else partial(inputs.read, grant.task),
            store_file=partial(store_file, storage, grant.fence),
        )
        if not can_fetch(grant.task.kind):
            return build(fetch=_reject_fetch)
        return add_page_tools(grant, build)

    def add_page_tools(grant: Grant, build: Callable[..., Tools]) -> Tools:
        learn(grant)
        if REQUEST_DIGEST_KEY in grant.task.spec:
            detail = "a finished or imported job no longer has its headers, cookies and body"
            raise TaskFailed(REQUEST_GONE, detail, retryable=False)
        options: dict[str, Any] = {} if grant.task.request is None else {"options": grant.task.request}
        shared: dict[str, Any] = {} if gate_for is None else {"gate": gate_for(grant)}
        if browser is not None and "render" in grant.task.spec:
            shared["cookies"] = Cookies()  # even without a jar, scripts need the cookies that their page has set
        if "purpose" in grant.task.spec and grant.task.kind in PURPOSE_KINDS:
            shared["purpose"] = grant.task.spec["purpose"]
        grant_fetch: Callable[..., Awaitable[Capture]] = partial(fetch, grant.fence, **options, **shared)
        cookies = renderer = None
        losses = LossLog()
        if save_cookies is not None and grant.task.cookies is not None:
            cookies = SharedCookies(grant, save_cookies, get_session, losses=losses, watch=get_watch(grant.task.job))
            grant_fetch = partial(cookies.fetch, grant_fetch)
        grant_fetch = NegotiatingFetch(grant_fetch)
        if browser is not None:
            renderer = Renderer(
                render=partial(render, browser, grant, **shared),
                policy=browser.policy,
                parser=parser,
                job=grant.task.job,
                request=grant.task.request or PLAIN,
            )
            if cookies is not None:
                renderer = attrs.evolve(
                    renderer, render=partial(cookies.render, renderer.render), in_session=cookies.run_in_session
                )
        return build(
            fetch=grant_fetch,
            parser=parser,
            sitemaps=None if sitemaps is None else partial(sitemaps, **options),
            refetch=grant_fetch,
            download=grant_fetch,
            renderer=renderer,
            losses=losses,
        )

    return build_tools


async def _reject_fetch(url: str) -> Capture:
    raise TaskFailed(Reason.EXECUTOR_ERROR, f"cannot fetch {url}: tasks of this kind have no fetching tools")
