"""The choice of the few pages that show a site's templates before a job starts."""

from __future__ import annotations

import re
import zlib
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import attrs

from swarm.apps.crawler.by_example.site import MAX_REQUESTS, RequestLimitReached
from swarm.apps.crawler.executors.direct import Fetch
from swarm.apps.crawler.extract import analyses
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.links.patterns import sibling_pattern
from swarm.apps.crawler.links.scope import Scope
from swarm.apps.crawler.parsing.parser import Parser
from swarm.client.jobs.option_types import Part
from swarm.content.capture import Capture, TaskDeferred, TaskFailed
from swarm.model import Reason
from swarm.wire import CrawlRules

#: The most pages to fetch from one family of links, such as ``/item/*``.
MAX_FAMILY_PAGES: Final = 4
#: Families that had a wanted page, such as a product, come first until this many wanted pages are found.
MAX_WANTED_PAGES: Final = 7
#: A rendered page needs an unknown number of requests, so pages are counted instead.
MAX_RENDERED_PAGES: Final = 10
#: What the URL of a list's later pages adds: ``/page/2``, ``?p=2``, ``catalogue/page-2.html``.
_PAGE_NUMBER: Final = re.compile(r"(?:.*[/?&])?(?:pages?|paged?|pg?|offset|start)[/_=-]?\d+(?:\.\w+|/)?", re.IGNORECASE)


@attrs.define
class _Family:
    """The links with one URL pattern, either in menus or elsewhere. ``pending`` has the depth of each."""

    pending: dict[str, int] = attrs.field(factory=dict)
    fetched: int = 0
    wanted: int = 0


class Sampler:
    """A short crawl within a job's scope and limits. It fetches several pages like those that have data.

    Args:
        job: The job.
        urls: Its start URLs.
        first: The response to the first of them.
        fetch: Fetches a page.
        parser: Reads its links.

    Attributes:
        pages: The responses by their final URL, beginning with ``first``.
        errors: The reason why each page was skipped, by its URL.
    """

    def __init__(
        self, job: JobDefinition, urls: Sequence[str], first: Capture, *, fetch: Fetch, parser: Parser
    ) -> None:
        self.pages = {first.final_url: first}
        self.errors: dict[str, str] = {}
        self._first = first
        self._fetch = fetch
        self._parser = parser
        self._rules = CrawlRules(start=tuple(urls), **job.select(Part.RULES))
        self._scope = Scope(self._rules, [first.final_url])
        self._is_paginated = bool(job.next or job.next_param)
        self._max_pages = min(MAX_RENDERED_PAGES if job.render else MAX_REQUESTS, self._rules.max_pages)
        self._seen = {*urls, first.final_url}
        self._families: defaultdict[tuple[str, bool], _Family] = defaultdict(_Family)

    @property
    def unvisited(self) -> list[str]:
        """One link of each family that was not sampled."""
        return [next(iter(one.pending)) for one in self._families.values() if one.pending and not one.fetched]

    async def run(self, is_wanted: Callable[[Capture], Awaitable[bool]]) -> None:
        """Fetch the start URLs, and then linked pages. ``is_wanted`` is called once for each new page."""
        own = self._families[sibling_pattern(self._first.final_url), False]
        own.wanted = await is_wanted(self._first)
        await self._add_links(self._first, depth=1)
        starts = _Family(dict.fromkeys(self._rules.start[1 : MAX_FAMILY_PAGES + 1], 0))
        for _ in range(1, self._max_pages):
            family = starts if starts.pending else self._choose_family()
            if family is None:
                return
            # Neighbours in a list have more in common than their template, such as a brand.
            url = min(family.pending, key=lambda url: zlib.crc32(url.split("/", 3)[-1].encode()))
            try:
                page = await self._fetch(url)
                if page.final_url not in self.pages and self._scope.refuses_redirect(page.final_url) is None:
                    family.wanted += await is_wanted(page)
                    self.pages[page.final_url] = page
                    await self._add_links(page, depth=family.pending[url] + 1)
            except RequestLimitReached:
                return
            except (TaskFailed, TaskDeferred) as exc:
                self.errors[url] = str(exc)
                if exc.reason == Reason.BLOCKED:
                    return
            del family.pending[url]
            family.fetched += 1

    def _choose_family(self) -> _Family | None:
        """Prefer the families that have wanted pages, then the least sampled, and then the largest."""
        needs_more = sum(family.wanted for family in self._families.values()) < MAX_WANTED_PAGES
        return max(
            (family for family in self._families.values() if family.pending and family.fetched < MAX_FAMILY_PAGES),
            key=lambda family: (needs_more and family.wanted > 0, -family.fetched, len(family.pending)),
            default=None,
        )

    async def _add_links(self, page: Capture, *, depth: int) -> None:
        if self._rules.depth is not None and depth > self._rules.depth:
            return
        links = await self._parser.run(analyses.list_safe_links, [page], keep_routes="#" in self._first.final_url)
        for url, is_in_menu in links.items():
            if url in self._seen or self._scope.refuses(url):
                continue
            self._seen.add(url)
            if self._is_later_page(url):
                self._families[sibling_pattern(self._first.final_url), False].pending[url] = depth
            elif not self._is_paginated:
                self._families[sibling_pattern(url), is_in_menu].pending[url] = depth

    def _is_later_page(self, url: str) -> bool:
        """Return whether a URL differs from the first only in numbers, or adds a page number to it."""
        start = self._first.final_url
        stem = start.removesuffix("index.html")
        has_number = url.startswith(stem) and _PAGE_NUMBER.fullmatch(url.removeprefix(stem)) is not None
        return has_number or re.sub(r"\d+", "", url) == re.sub(r"\d+", "", start)
