"""A check that tells forbidden pages from a site that refuses every request.

Applications often link to long runs of pages that the user may not see, so no number of 403 responses proves a block.
The worker requests a page that worked before, or the home page, and reports a block only if that is refused too.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from functools import partial
from http import HTTPStatus
from typing import Final

import attrs
import msgspec
import trio
from cachetools import LRUCache

from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.worker.meter import Meter
from swarm.content.capture import Capture, TaskDeferred, TaskFailed
from swarm.content.login import has_credentials
from swarm.model import JobId, Reason
from swarm.system.net.urls import origin_of
from swarm.wire import RequestOptions, TaskBody
from swarm.worker.traffic import Traffic

#: A site is checked after this many consecutive 403 responses, and at its first one if it has served pages before.
CHECK_EVERY: Final = 10
#: Requests that were in flight together share one check.
BLOCK_CACHE_S: Final = 10.0
MAX_SITES: Final = 1_000


@attrs.define
class _SiteHistory:
    lock: trio.Lock = attrs.field(factory=trio.Lock)
    working_url: str | None = None
    streak: int = 0
    has_forbidden_pages: bool = False
    blocked_at: float = -math.inf


class SiteCheck:
    """The recent responses of each site, per job, because jobs differ in their credentials.

    Args:
        fetch: requests a URL like ``Fetcher.get``.
        traffic: the owner's limits on downloads, if any.
    """

    def __init__(self, fetch: Callable[..., Awaitable[Capture]], traffic: Traffic | None = None) -> None:
        self._fetch = fetch
        self._traffic = traffic
        self._sites: LRUCache[tuple[JobId, str], _SiteHistory] = LRUCache(MAX_SITES)

    def record_page(self, task: TaskBody, url: str) -> None:
        """Record that the site served one of a task's URLs."""
        site = self._get_site(task)
        site.streak = 0
        if task.request is None or task.request.method == "GET":
            site.working_url = url

    async def is_blocked(self, task: TaskBody) -> bool:
        """Check whether a task's 403 response applies to the whole site."""
        site = self._get_site(task)
        async with site.lock:
            if trio.current_time() < site.blocked_at + BLOCK_CACHE_S:
                return True
            site.streak += 1
            if site.streak < CHECK_EVERY and (site.has_forbidden_pages or site.working_url is None):
                return False
            if await self._refuses_everything(task, site.working_url):
                site.blocked_at = trio.current_time()
                return True
            site.streak, site.has_forbidden_pages = 0, True
            return False

    async def _refuses_everything(self, task: TaskBody, working_url: str | None) -> bool:
        home = f"{origin_of(task.urls[0])}/"
        options = msgspec.structs.replace(task.request or RequestOptions(), method="GET", body=b"")
        cookies = Cookies(task.cookies or (), agent=task.login_agent)
        if not await self._is_refused(working_url or home, options, cookies):
            return False
        # An expired login is not a block: waiting would not help, and would delay a run with new credentials.
        return not has_credentials(options) or await self._is_refused(home, RequestOptions(proxy=options.proxy))

    async def _is_refused(self, url: str, options: RequestOptions, cookies: Cookies | None = None) -> bool:
        fetch = self._fetch if self._traffic is None else partial(self._fetch, gate=Meter(self._traffic))
        try:
            return (await fetch(url, options=options, cookies=cookies)).status == HTTPStatus.FORBIDDEN
        except TaskFailed as exc:
            return exc.reason == Reason.BLOCKED and exc.retry_after_s is None
        except TaskDeferred:
            return False

    def _get_site(self, task: TaskBody) -> _SiteHistory:
        key = (task.job, origin_of(task.urls[0]))
        site = self._sites[key] = self._sites.get(key) or _SiteHistory()
        return site
