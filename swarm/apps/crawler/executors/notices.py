"""Detection of a site that limits requests with a notice in place of its pages, whatever its wording and status.

A page that differs from its siblings proves nothing. The worker therefore requests a sibling that had rows, and reports
a rate limit only if that now has the same response. The root then slows down and retries, as it does after a 429.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Container
from http import HTTPStatus
from typing import Final, NamedTuple

import attrs
import trio
from cachetools import LRUCache

from swarm.apps.crawler.links.patterns import FEW_PAGES, url_pattern
from swarm.apps.crawler.web.blocked import DEFAULT_WAIT_S
from swarm.content.login import has_credentials, has_login_form, is_moved
from swarm.content.losses import LossCode
from swarm.content.manifest import UrlOutcome
from swarm.executors.base import Capture, TaskFailed, Tools
from swarm.model import Reason
from swarm.wire import TaskBody

MAX_PATTERNS: Final = 1_000
#: Notices come in a row, so only recent responses are counted.
MAX_RESPONSES: Final = 1_000
#: More than the report needs, because it discounts pages that it already has under another URL.
FIRST_PROBE_AFTER: Final = 2 * FEW_PAGES
#: A response that keeps repeating causes another probe after this many pages.
PROBE_EVERY: Final = 20

_Fetch = Callable[[str], Awaitable[Capture]]
#: A word with a digit, such as a time or the ID of a request.
_VARIABLE: Final = re.compile(rb"(?<![\w-])[a-zA-Z_-]*+\d[\w-]*+")


class _Response(NamedTuple):
    """What the copies of a notice share even if their text varies. It is cheap enough to compute for every page."""

    status: int
    #: The number of tags and of quotes.
    markup: tuple[int, int]
    #: The CID of its rows, or of its body if that is the result. Empty if it has no rows.
    rows: str = ""


class _Page(NamedTuple):
    """A page as it was served."""

    url: str
    response: _Response
    body_hash: int


@attrs.define
class _Pattern:
    """What a worker has seen of one URL pattern in one job."""

    #: Held during a probe, so that concurrent responses share its result.
    lock: trio.Lock = attrs.field(factory=trio.Lock)
    #: The latest page with its own rows, and the one before it, because the latest may be the first notice.
    latest: _Page | None = None
    previous: _Page | None = None
    #: The number of pages in a row that had rows.
    streak: int = 0
    #: The latest response, and the number of pages before it in a row that had the same.
    response: _Response | None = None
    run: int = 0

    def find_probe(self, response: _Response, copies: int, *, looks_usual: bool) -> _Page | None:
        """Return the page to request again, if it is time to test a response that has had this many exact copies.

        Earlier pages cannot be retried. A notice is therefore stopped either at once, or when it has replaced enough of
        them for the report to show the loss.
        """
        known = self.previous or self.latest
        run = self.run + 1 if response == self.response else 0
        if known is None or known.response == response:
            return None
        if repeats := max(copies, run):
            return known if repeats % PROBE_EVERY == FIRST_PROBE_AFTER else None
        return known if not looks_usual and self.streak > FEW_PAGES else None

    def add(self, page: _Page, *, looks_usual: bool) -> None:
        """Record a page that was accepted. A copy of an earlier one does not look usual."""
        self.run = self.run + 1 if page.response == self.response else 0
        self.response = page.response
        self.streak = self.streak + 1 if looks_usual else 0
        if looks_usual and not self.run:
            self.previous = self.latest
            self.latest = page


class NoticeCheck:
    """The recent responses of a worker's jobs."""

    def __init__(self) -> None:
        self._patterns: LRUCache[tuple[str, str], _Pattern] = LRUCache(MAX_PATTERNS)
        self._copies: LRUCache[tuple[str, int], int] = LRUCache(MAX_RESPONSES)
        #: The result of ``identify_notice`` for each proven notice.
        self._notices: LRUCache[tuple[str, int, tuple[int, int]], int] = LRUCache(MAX_RESPONSES)
        #: By job, the notices that passed as pages and that the report cannot recognise by their bytes.
        self._accepted: LRUCache[str, int] = LRUCache(MAX_PATTERNS)

    async def watch(
        self, task: TaskBody, page: Capture, tools: Tools, processing: Awaitable[UrlOutcome], empty: Container[str] = ()
    ) -> UrlOutcome:
        """Return the outcome of processing a page, or raise ``TaskFailed`` with reason ``blocked`` for a notice.

        ``processing`` adds the page's URL to ``empty`` if its only row has no values.
        """
        try:
            outcome = await processing
        except TaskFailed as exc:
            is_refused = exc.reason == Reason.HTTP_4XX and page.status > HTTPStatus.NOT_FOUND
            if exc.reason == Reason.SELECTOR_MISSING or (is_refused and page.status != HTTPStatus.GONE):
                await self._check(task, page, tools.fetch, rows="")
            raise
        if outcome.body is not None and page.status < HTTPStatus.MULTIPLE_CHOICES:
            rows = "" if outcome.record_count == 0 or page.url in empty else (outcome.records or outcome.body).cid
            await self._check(task, page, tools.fetch, rows=rows)
        tools.losses.add(LossCode.ACCEPTED_NOTICE, self._accepted.pop(task.job, 0))
        return outcome

    async def _check(self, task: TaskBody, page: Capture, fetch: _Fetch, *, rows: str) -> None:
        if (task.request is not None and task.request.method != "GET") or is_moved(page.answers):
            return
        job = task.job
        key = (job, url_pattern(page.url))
        pattern = self._patterns[key] = self._patterns.get(key) or _Pattern()
        response = _describe(page, rows)
        body_hash = hash(page.body)
        looks_usual = bool(rows) and page.final_url == page.url
        async with pattern.lock:
            copies = self._copies.get((job, body_hash), 0)
            notice = self._notices.get((job, response.status, response.markup))
            is_notice = notice is not None and notice == identify_notice(page)
            if not is_notice and (known := pattern.find_probe(response, copies, looks_usual=looks_usual)):
                is_notice = not _may_be_logged_out(task, page) and await _probe(known, page, fetch)
                if is_notice and not copies and response == pattern.response:
                    self._accepted[job] = self._accepted.get(job, 0) + pattern.run + 1
            if is_notice:
                self._notices[job, response.status, response.markup] = identify_notice(page)
                detail = f"{page.url[:300]} returned a notice (HTTP {page.status}) that also replaces pages with rows"
                raise TaskFailed(Reason.BLOCKED, detail, retry_after_s=DEFAULT_WAIT_S)
            self._copies[job, body_hash] = copies + 1
            pattern.add(_Page(page.url, response, body_hash), looks_usual=looks_usual and not copies)


def _may_be_logged_out(task: TaskBody, page: Capture) -> bool:
    """Return whether a login may have expired. That also replaces pages, but waiting would not help."""
    return has_credentials(task.request) and (page.final_url != page.url or has_login_form(page.body))


async def _probe(known: _Page, page: Capture, fetch: _Fetch) -> bool:
    """Fetch a known page again, and return whether it now gives the same response as ``page``.

    For example, ``/p/9`` says "Please slow down". If ``/p/1``, which had rows earlier, now says so too, it is a notice.
    """
    try:
        current = await fetch(known.url)
    except TaskFailed as exc:
        if exc.reason == Reason.BLOCKED:
            raise
        return False
    if _describe(current, known.response.rows) == known.response:  # the siblings may differ only in their numbers
        return current.status == page.status and current.body == page.body and hash(page.body) != known.body_hash
    return identify_notice(current) == identify_notice(page)


def _describe(page: Capture, rows: str) -> _Response:
    return _Response(page.status, (page.body.count(b"<"), page.body.count(b'"')), rows)


def identify_notice(page: Capture) -> int:
    """Return a hash of a response without the parts that vary between the copies of a notice."""
    return hash((page.status, _VARIABLE.sub(b"", page.body)))
