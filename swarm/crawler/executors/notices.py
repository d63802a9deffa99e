"""Detection of a site that limits requests with a notice in place of its pages, whatever its wording and status.

A page that differs from its siblings proves nothing. The worker therefore requests a sibling that had rows, and reports
a rate limit only if that now has the same response. The root then slows down and retries, as it does after a 429.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Final

import attrs
import trio
from cachetools import LRUCache

from swarm.content.login import has_credentials, is_moved
from swarm.content.manifest import UrlOutcome
from swarm.crawler.links.patterns import FEW_PAGES, url_pattern
from swarm.executors.base import Capture, TaskFailed
from swarm.model import Reason
from swarm.web.blocked import DEFAULT_WAIT_S
from swarm.wire import TaskBody

__all__: list[str] = []

MAX_PATTERNS: Final = 1_000
#: Notices come in a row, so only recent responses are counted.
MAX_RESPONSES: Final = 1_000
#: More than the report needs, because it discounts pages that it already has under another URL.
FIRST_PROBE_AFTER: Final = 2 * FEW_PAGES
#: A response that keeps repeating causes another probe after this many pages.
PROBE_EVERY: Final = 20

_Fetch = Callable[[str], Awaitable[Capture]]
_Response = tuple[int, int]


@attrs.define
class _Pattern:
    """What a worker has seen of one URL pattern in one job."""

    #: Held during a probe, so that concurrent responses share its result.
    lock: trio.Lock = attrs.field(factory=trio.Lock)
    #: The latest page with its own rows, and the one before it, because the latest may be the first notice.
    latest: tuple[str, _Response] | None = None
    previous: tuple[str, _Response] | None = None
    #: The number of such pages in a row.
    streak: int = 0

    def is_probe_due(self, count: int, *, looks_usual: bool) -> bool:
        """Return whether to test a response that ``count`` earlier pages have had.

        Those pages cannot be retried. A notice is therefore stopped either at once, or when it has replaced enough of
        them for the report to show the loss.
        """
        if count:
            return count % PROBE_EVERY == FIRST_PROBE_AFTER
        return not looks_usual and self.streak > FEW_PAGES


class NoticeCheck:
    """The recent responses of a worker's crawls."""

    def __init__(self) -> None:
        self._patterns: LRUCache[tuple[str, str], _Pattern] = LRUCache(MAX_PATTERNS)
        self._counts: LRUCache[tuple[str, _Response], int] = LRUCache(MAX_RESPONSES)
        self._notices: LRUCache[tuple[str, _Response], bool] = LRUCache(MAX_RESPONSES)

    async def watch(
        self, task: TaskBody, page: Capture, fetch: _Fetch, processing: Awaitable[UrlOutcome]
    ) -> UrlOutcome:
        """Return the outcome of processing a page, or raise ``TaskFailed`` with reason ``blocked`` for a notice."""
        try:
            outcome = await processing
        except TaskFailed as exc:
            if exc.reason == Reason.HTTP_4XX and page.status > HTTPStatus.NOT_FOUND and page.status != HTTPStatus.GONE:
                await self._check(task, page, fetch, has_rows=False)
            raise
        if outcome.body is not None and page.status < HTTPStatus.MULTIPLE_CHOICES:
            await self._check(task, page, fetch, has_rows=outcome.record_count != 0)
        return outcome

    async def _check(self, task: TaskBody, page: Capture, fetch: _Fetch, *, has_rows: bool) -> None:
        if not _may_probe(task) or is_moved(page.answers):
            return
        job = task.job
        key = (job, url_pattern(page.url))
        pattern = self._patterns[key] = self._patterns.get(key) or _Pattern()
        response = _identify(page)
        looks_usual = has_rows and page.final_url == page.url
        async with pattern.lock:
            count = self._counts.get((job, response), 0)
            is_due = pattern.is_probe_due(count, looks_usual=looks_usual)
            if pattern.previous is not None and (
                (job, response) in self._notices or (is_due and await _probe(pattern.previous, page, fetch))
            ):
                self._notices[job, response] = True
                detail = f"{page.url[:300]} returned a notice (HTTP {page.status}) that also replaces pages with rows"
                raise TaskFailed(Reason.BLOCKED, detail, retry_after_s=DEFAULT_WAIT_S)
            self._counts[job, response] = count + 1
            pattern.streak = pattern.streak + 1 if looks_usual and not count else 0
            if pattern.streak:
                pattern.previous = pattern.latest
                pattern.latest = (page.url, response)


def _may_probe(task: TaskBody) -> bool:
    """Return whether a request can be repeated. An expired login also replaces pages, but waiting would not help."""
    return task.request is None or (task.request.method == "GET" and not has_credentials(task.request))


async def _probe(known: tuple[str, _Response], page: Capture, fetch: _Fetch) -> bool:
    """Return whether a page that had other content now has the same response as ``page``."""
    url, before = known
    try:
        return before != _identify(page) == _identify(await fetch(url))
    except TaskFailed as exc:
        if exc.reason == Reason.BLOCKED:
            raise
        return False


def _identify(page: Capture) -> _Response:
    return page.status, hash(page.body)
