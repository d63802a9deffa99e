"""The browser of a worker whose owner has turned rendering on."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

import attrs

from swarm.apps.crawler.web.fetcher import Fetcher
from swarm.worker.settings import WorkerSettings

if TYPE_CHECKING:
    from swarm.apps.crawler.browser.model import RenderedPage
    from swarm.apps.crawler.executors.adaptive import AdaptivePolicy


@attrs.frozen(kw_only=True)
class SharedBrowser:
    """The browser that all tasks of a worker use.

    Args:
        render: ``Browser.render``, bound to the worker's fetcher.
        policy: decides which pages of a job with ``render: auto`` need the browser.
    """

    render: Callable[..., Awaitable[RenderedPage]]
    policy: AdaptivePolicy


@contextlib.asynccontextmanager
async def open_shared_browser(settings: WorkerSettings, fetcher: Fetcher) -> AsyncIterator[SharedBrowser | None]:
    """Open the browser, which starts with the first page that needs it, or yield None if rendering is off."""
    if not settings.render:
        yield None
        return
    from swarm.apps.crawler.browser.model import BrowserSettings
    from swarm.apps.crawler.browser.pool import open_browser
    from swarm.apps.crawler.executors.adaptive import AdaptivePolicy
    from swarm.system.process.browser import find_browser

    program = find_browser(settings.browser)
    async with open_browser(BrowserSettings(program=program, max_tabs=settings.render_tabs)) as browser:
        yield SharedBrowser(render=partial(browser.render, fetcher=fetcher), policy=AdaptivePolicy())
