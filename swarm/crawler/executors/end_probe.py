"""The extra requests that tell a notice at the end of a list from one that replaces its pages."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from http import HTTPStatus

import attrs

from swarm.crawler.parsing.parser import Parsed
from swarm.executors.base import Capture

__all__: list[str] = []


@attrs.frozen
class EndProbe:
    """Requests other pages of a list. ``fetch`` is the task's own, so robots.txt and the rate limit apply."""

    fetch: Callable[[str], Awaitable[Capture]]
    parse: Callable[[Capture], Awaitable[Parsed]]

    async def has_rows(self, url: str) -> bool:
        """Return whether the site still serves a page's rows."""
        page = await self.fetch(url)
        return page.status < HTTPStatus.MULTIPLE_CHOICES and bool((await self.parse(page)).found)

    async def repeats(self, url: str, notice: Capture) -> bool:
        """Return whether a page has the same notice, apart from numbers."""
        return _identify(await self.fetch(url)) == _identify(notice)


def _identify(page: Capture) -> tuple[int, bytes]:
    return page.status, re.sub(rb"\d+", b"", page.body)
