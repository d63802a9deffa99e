"""The steps of rendering one page in a tab."""

from __future__ import annotations

from typing import Final

import msgspec
import trio

from swarm.apps.crawler.browser.actions import Loader, take_screenshot
from swarm.apps.crawler.browser.credentials import list_cookies
from swarm.apps.crawler.browser.interception import Interceptor, JobAccess
from swarm.apps.crawler.browser.model import RenderedPage, RenderOptions
from swarm.apps.crawler.browser.problems import Problems, Severity, shorten_url
from swarm.apps.crawler.browser.settling import GRACE_S, settle
from swarm.apps.crawler.browser.tab import Tab
from swarm.content.capture import Capture, TaskFailed
from swarm.model import Reason
from swarm.system.process.exception_groups import leaf_exceptions

#: As many characters as a response may have bytes by default.
MAX_DOM_CHARS: Final = 16 * 1024**2
#: Lazy content may contain lazy images. A page that has ever more of it is an endless list.
_MAX_REVEALS: Final = 3


class _Snapshot(msgspec.Struct, frozen=True, rename="camel"):
    url: str
    #: None if the DOM is too large.
    html: str | None
    sockets: list[str]
    #: The number of rows that grids declare but have not drawn.
    missing: int
    #: A list reserves space for rows that it has not drawn.
    is_virtual: bool
    #: The URLs whose response no script waits for.
    unread: list[str]
    #: The URLs of asynchronous scripts, and those that only scripts from other origins have requested.
    optional: list[str]
    #: The first uncaught error in the site's scripts, if any.
    error: str
    #: The text of an alert below a table's rows, if any.
    alert: str


async def render_page(
    tab: Tab, capture: Capture, options: RenderOptions, job: JobAccess, *, timeout_s: float
) -> RenderedPage:
    """Load a captured document in a tab, and serve its requests until it is complete."""
    problems = Problems(capture.final_url)
    interceptor = Interceptor(tab, capture, options, job, problems)
    for name in await tab.set_cookies(list_cookies(capture.final_url, job.cookies, job.request, capture.url)):
        problems.warn(f"the browser rejected the cookie {name}")
    try:
        with tab.intercept() as requests:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(interceptor.run, requests)
                address = _get_address(capture)
                url, is_limited = await _load(tab, address, options, interceptor, problems, timeout_s=timeout_s)
                snapshot = await _take_snapshot(tab)
                screenshot = await take_screenshot(tab, problems) if options.screenshot else None
                nursery.cancel_scope.cancel()
    except ExceptionGroup as group:
        raise leaf_exceptions(group)[0] from None
    _report_problems(snapshot, problems, is_limited=is_limited)
    if options.wait_for is None:  # otherwise the user has defined when the page is complete
        problems.raise_if_temporary()
    return RenderedPage(
        url=url or snapshot.url,
        html=(snapshot.html or "").encode(),
        screenshot=screenshot,
        requests=dict(interceptor.counts),
        warnings=problems.list_messages(Severity.WARNING),
        doubts=problems.list_messages(Severity.DOUBT),
        notices=problems.list_messages(Severity.NOTICE),
        is_limited=is_limited,
        failure=next(iter(problems.list_failures()), None),
        is_unauthorized=problems.is_unauthorized,
        json_responses=tuple(interceptor.json_responses),
        loaded_data=interceptor.loaded_data,
    )


def _get_address(capture: Capture) -> str:
    """Return the final URL with its fragment. As in browsers, a redirect keeps the requested one."""
    url, _, fragment = capture.final_url.partition("#")
    fragment = fragment or capture.url.partition("#")[2]
    return f"{url}#{fragment}" if fragment else url


async def _load(
    tab: Tab, url: str, options: RenderOptions, interceptor: Interceptor, problems: Problems, *, timeout_s: float
) -> tuple[str | None, bool]:
    """Open a page and perform the job's actions.

    Returns:
        The URL that the page had before any scroll or click, and whether a limit of the user's ended those.
    """

    async def settle_after_action() -> None:
        await settle(tab, interceptor, problems, timeout_s=timeout_s if is_settled else min(timeout_s, GRACE_S))
        interceptor.expect_requests()

    for selector in filter(None, (options.wait_for, options.click)):
        if not await tab.run_script(bool, "isSelector", selector):
            raise TaskFailed(Reason.BAD_SPEC, f"{selector!r} is not a CSS selector that a browser accepts")
    await tab.navigate(url)
    is_settled = await settle(tab, interceptor, problems, timeout_s=timeout_s, wait_for=options.wait_for)
    interceptor.allows_navigation = False
    reveals = 0
    while not options.scroll and await tab.run_script(bool, "revealRest"):
        await settle_after_action()
        if (reveals := reveals + 1) == _MAX_REVEALS:
            problems.warn("the page loads more content as it is scrolled; use --scroll N")
            break
    first_url, is_limited = None, False
    if options.scroll or options.click:
        # Endless lists rewrite their URL while they grow, which would look like a redirect to their last page.
        first_url = await tab.run_script(str, "getUrl")
        interceptor.expect_requests()
        is_limited = await Loader(tab, options, problems, settle_after_action).run()
    if options.screenshot:
        await tab.run_script(bool, "loadImages")
        await settle_after_action()
    return first_url, is_limited


async def _take_snapshot(tab: Tab) -> _Snapshot:
    snapshot = await tab.run_script(_Snapshot, "snapshot", MAX_DOM_CHARS)
    if snapshot.html is None or len(snapshot.html) > MAX_DOM_CHARS:
        raise TaskFailed(Reason.TOO_LARGE, f"the rendered page has more than {MAX_DOM_CHARS} characters")
    if not snapshot.url.startswith(("http://", "https://")):
        raise TaskFailed(Reason.BAD_REDIRECT, f"a script navigated to {shorten_url(snapshot.url)}")
    return snapshot


def _report_problems(snapshot: _Snapshot, problems: Problems, *, is_limited: bool) -> None:
    """Add what the page has observed to what its requests have shown."""
    for url in snapshot.unread:
        problems.clear_failure(url)
    problems.mark_optional(snapshot.optional)
    for url in snapshot.sockets:
        problems.add_omission(url, f"the WebSocket {shorten_url(url)} was not connected")
    for url in problems.feeds.list_broken():
        problems.warn(f"the last response from {shorten_url(url)} was not a list; try again with a lower --rate")
    if snapshot.error and not problems.list_messages(Severity.WARNING):  # a failed request is the better explanation
        causes = "".join(f"; {doubt}" for doubt in problems.list_messages(Severity.DOUBT)[:1])
        problems.warn(f"a script stopped with an error: {' '.join(snapshot.error.split())}{causes}")
    if snapshot.alert:
        problems.warn(f"a table shows an alert below its rows: {' '.join(snapshot.alert.split())}")
    if is_limited:
        return
    if snapshot.missing:
        remedy = "load them with --scroll N, or with --click for a Next button"
        problems.warn(f"a grid has {snapshot.missing} more rows than it displays; {remedy}")
    elif snapshot.is_virtual:
        problems.warn("a list draws only its visible rows; use --scroll N to read all of them")
