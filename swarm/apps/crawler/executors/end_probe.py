"""The extra requests that tell a notice at the end of a list from one that replaces its pages."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import NamedTuple

import attrs

from swarm.apps.crawler.executors.counting import may_be_capped
from swarm.apps.crawler.executors.next_request import build_next_step
from swarm.apps.crawler.executors.notices import identify_notice
from swarm.apps.crawler.extract.claims import Claims
from swarm.apps.crawler.extract.pagers import counts_up
from swarm.apps.crawler.web.blocked import DEFAULT_WAIT_S
from swarm.content.losses import LossCode
from swarm.content.steps import Progress, Step
from swarm.executors.base import Capture, TaskFailed
from swarm.model import Reason


class ProbedPage(NamedTuple):
    """Another page of the list, as the site serves it now."""

    page: Capture
    has_values: bool

    @property
    def has_rows(self) -> bool:
        return self.has_values and self.page.status < HTTPStatus.MULTIPLE_CHOICES

    def repeats(self, notice: Capture) -> bool:
        """Return whether the page has the same notice, apart from numbers and IDs."""
        return not self.has_rows and identify_notice(self.page) == identify_notice(notice)


#: Requests and reads a page as its own task would, so robots.txt and the rate limit apply.
EndProbe = Callable[[Step], Awaitable[ProbedPage]]


@attrs.frozen
class EndCheck:
    """The checks of a page without rows, other than the first.

    They raise ``TaskFailed`` with reason ``blocked`` if the same response now replaces a page that had rows.

    Args:
        page: The step that led to the page.
        before: The state before it.
        body: The first page's request body.
        counters: The ``next_param`` option, if it has no cursor.
        probe: Requests another page.
        response: The page.
    """

    page: Step
    before: Progress
    body: bytes
    counters: Mapping[str, str]
    probe: EndProbe
    response: Capture

    async def judge_notice(self, claims: Claims, text: str) -> LossCode | None:
        """Return the assumption under which a response that resembles an error ends the list, if there is one."""
        is_failure = bool(claims.error) and not claims.is_refusal
        if not await self.serves_previous_page(text) or is_failure:
            return None
        if self.before.looks_finished:
            return LossCode.ASSUMED_END
        if self.page.is_expected or self.before.is_short:
            return None
        if not (claims.error or claims.has_only_message):
            is_end = await self._is_repeated() if self.counters else claims.is_json
            return LossCode.ASSUMED_END if is_end else None
        # A site that limits the number of pages also sends one failure for all later ones.
        if self.counters and not may_be_capped(self.before) and await self._is_repeated():
            return LossCode.UNCONFIRMED_END
        return None

    async def is_interruption(self) -> bool:
        """Return whether a well-formed empty page follows a full one, and the list goes on after it."""
        before = self.before
        if not self.counters or self.page.is_expected or before.has_short_page:
            return False
        return not await self.serves_previous_page("a page without rows") or (await self._probe_number(1)).has_rows

    async def _is_repeated(self) -> bool:
        return (await self._probe_number(1)).repeats(self.response)

    async def _probe_number(self, distance: int) -> ProbedPage:
        return await self.probe(build_next_step(self.page, self.body, self.counters, {}, distance=distance))

    async def serves_previous_page(self, text: str) -> bool:
        """Request the latest page with rows if it has a number, or else the first. A cursor may be valid only once."""
        url = self.before.latest_url
        if self.counters and self.before.pages > 1:
            previous = await self._probe_number(-1)
        elif url and not self.page.body_params and counts_up(url, self.page.url):
            previous = await self.probe(Step(role="next", url=url, origin=self.page.origin))
        else:
            previous = await self.probe(Step(role="next", url=self.page.origin, origin=self.page.origin))
        if previous.repeats(self.response):
            detail = f"{self.response.final_url[:200]} returned a notice that also replaces pages with rows: {text}"
            raise TaskFailed(Reason.BLOCKED, detail, retry_after_s=DEFAULT_WAIT_S)
        return previous.has_rows
