"""The check that a job's pages are still served to a member.

A page that lacks the evidence of the login proves nothing, because it may be JSON or have another layout. The page on
which the root found the evidence is then requested again, and that page decides.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Final

from swarm.apps.crawler.executors.each_url import check_status
from swarm.apps.crawler.executors.login import describe_login_prompt
from swarm.apps.crawler.extract.login_page import Mark, PageMarks, read_marks
from swarm.apps.crawler.parsing.parser import Parser
from swarm.apps.crawler.web.own_request import is_same_site
from swarm.content.capture import Capture, TaskFailed
from swarm.content.login import is_login_url
from swarm.content.losses import LossCode, LossLog
from swarm.model import is_retryable
from swarm.wire import RequestOptions
from swarm.wire.fetching import LoginEvidence

#: The first pages of a kind that lacks the evidence are all checked. Later, checks add about one request in this many.
_CHECK_RATIO: Final = 10
#: The most pages of one kind between two checks.
_MAX_INTERVAL: Final = 50
#: Further layouts are counted as one, so that a site whose pages all differ is not requested twice as often.
_MAX_KINDS: Final = 32
_REFUSALS: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
_SHOWN: Final = range(HTTPStatus.OK, HTTPStatus.BAD_REQUEST)


class LoginWatch:
    """A worker's record of one job's pages that lack the evidence of its login."""

    def __init__(self, parser: Parser) -> None:
        self._parser = parser
        #: By status, link to the login page and layout.
        self._pages: Counter[tuple[int, str, str]] = Counter()
        #: The pages that were accepted since the session was last known to be valid.
        self._unchecked = 0

    async def is_logged_in(
        self,
        page: Capture,
        request: RequestOptions,
        evidence: LoginEvidence,
        fetch: Callable[[str], Awaitable[Capture]],
        losses: LossLog,
    ) -> bool:
        """Return False if the session with which a page was fetched has ended."""
        if not _is_comparable(page, evidence):
            return True
        try:
            marks = await self._read_marks(page, evidence)
        except TaskFailed:  # the task reports this if it needs to parse the page
            marks = PageMarks()
        # Another page may have the same number by chance.
        if marks.has_evidence and (evidence.mark in tuple(Mark) or page.final_url == evidence.url):
            self._unchecked = 0
            return True
        kind = (page.status, marks.login_place, marks.layout)
        if kind not in self._pages and len(self._pages) >= _MAX_KINDS:
            kind = (page.status, "link" if marks.login_place else "", "")
        seen = self._pages[kind]
        if seen % min(seen // _CHECK_RATIO + 1, _MAX_INTERVAL):
            self._unchecked += 1
        elif not await self._check_session(request, evidence, fetch, losses):
            return False
        self._pages[kind] += 1
        if evidence.guest_place and marks.login_place == evidence.guest_place and not is_login_url(page.final_url):
            losses.add(LossCode.GUEST_PAGE)
        return True

    def record_expiry(self, losses: LossLog) -> None:
        """Report the pages that may have been fetched after the session ended."""
        losses.add(LossCode.UNCHECKED_SESSION, self._unchecked)
        self._unchecked = 0

    async def _check_session(
        self,
        request: RequestOptions,
        evidence: LoginEvidence,
        fetch: Callable[[str], Awaitable[Capture]],
        losses: LossLog,
    ) -> bool:
        try:
            page = await fetch(evidence.url)
            if page.status in (*_REFUSALS, HTTPStatus.NOT_FOUND) or describe_login_prompt(page, request):
                return False
            check_status(page, _SHOWN)
            is_valid = (await self._read_marks(page, evidence)).has_evidence
        except TaskFailed as exc:
            if is_retryable(exc.reason):  # the task's next attempt repeats the check
                raise
            losses.add(LossCode.UNCHECKED_SESSION)
            return True
        if is_valid:
            self._unchecked = 0
        return is_valid

    async def _read_marks(self, page: Capture, evidence: LoginEvidence) -> PageMarks:
        if page.status in _REFUSALS:
            return PageMarks()
        return await self._parser.run(
            read_marks, [page], mark=evidence.mark, check=evidence.check, login_url=evidence.login_url
        )


def _is_comparable(page: Capture, evidence: LoginEvidence) -> bool:
    """Return whether a response may have another version for guests. Files and error pages are left out."""
    if not is_same_site(evidence.url, page.final_url):
        return False
    if page.status in _REFUSALS:
        return True
    content_type = page.headers.get("content-type", "html").lower()
    is_page = "html" in content_type or "json" in content_type
    return is_page and page.status < HTTPStatus.MULTIPLE_CHOICES and bool(page.body) and page.stored_body is None
