"""The links of a site's top-level pages, which show what a URL such as ``/wholesale`` or ``/#/teas`` stands for.

The pattern of such a URL says nothing, because ``/teas``, ``/about`` and ``/orders`` all share it. The links are read
only if a crawl has a URL that needs them.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from swarm.apps.crawler.extract.load_more import MIN_ROWS
from swarm.apps.crawler.links.patterns import is_top_level, is_unrelated, sibling_pattern
from swarm.apps.crawler.links.skips import Skip
from swarm.apps.crawler.reports.samples import MAX_SAMPLES
from swarm.apps.crawler.reports.siblings import MAX_SAMPLE_BYTES, SiblingIndex
from swarm.content.outlinks import Outlinks

if TYPE_CHECKING:
    from swarm.content.manifest import UrlOutcome
    from swarm.model import Cid

#: Unlike ``#!menu``, such a route names a page.
_PATH_ROUTE: Final = re.compile(r"([^#]*)#!?/(.+)")


class Navigation:
    """The top-level pages with the shortest URLs. Call ``read`` with the contents of ``files`` before asking."""

    def __init__(self, siblings: SiblingIndex) -> None:
        self._siblings = siblings
        #: By URL: the CID of its links, and its number of rows.
        self._pages: dict[str, tuple[Cid, int]] = {}
        self._links: dict[str, Outlinks] = {}
        self._lists: set[str] = set()

    def add(self, page: UrlOutcome) -> None:
        path = page.url.split("/", 3)[-1]
        if page.links is None or page.links.size_bytes > MAX_SAMPLE_BYTES or "/" in path.rstrip("/") or "?" in path:
            return
        self._pages[page.url] = (page.links.cid, page.record_count or 0)
        if len(self._pages) > MAX_SAMPLES:
            del self._pages[max(self._pages, key=lambda url: (len(url), url))]

    @property
    def files(self) -> list[Cid]:
        """The stored links of the pages."""
        return [*dict.fromkeys(cid for cid, _ in self._pages.values())]

    def read(self, contents: Mapping[Cid, bytes]) -> None:
        """Read the links, and find the pages that list items. All results must have been added."""
        for url, (cid, _) in self._pages.items():
            with contextlib.suppress(msgspec.DecodeError):  # the page is then judged without its links
                self._links[url] = msgspec.json.decode(contents.get(cid, b""), type=Outlinks)
        self._siblings.count()
        menus = [set(page.links) for page in self._links.values()]
        shared = set.intersection(*menus) if menus else set()
        for url, page in self._links.items():
            items = sum(self._is_item(link) for link in page.links if link not in shared)
            is_home = not url.split("/", 3)[-1]
            if max(items, self._pages[url][1]) >= MIN_ROWS and not is_home:
                self._lists.add(url)

    def _is_item(self, url: str) -> bool:
        if not self._siblings.has_rows(url):
            return False
        return not is_unrelated(sibling_pattern(url)) and self._siblings.find(url).pages_with_rows > 1

    def count_adjacent_lists(self, url: str) -> int:
        """Return how many of the two links around a top-level URL lead to lists, if the site has several."""
        if len(self._lists) <= 1 or not is_top_level(sibling_pattern(url)):
            return 0
        lists = {one for one in self._lists if one.endswith("/") == url.endswith("/")}
        counts = [0]
        for page in self._links.values():
            if url in page.links:
                index = page.links.index(url)
                counts.append(len(lists.intersection(page.links[max(index - 1, 0) : index + 2])))
        return max(counts)

    def has_routed_pages(self) -> bool:
        """Return whether there are several routes apart from an item's variants. A single one may open a dialog."""
        skipped = (url for page in self._links.values() for url, skip in page.problems.items() if skip == Skip.ROUTE)
        routes = filter(None, map(_PATH_ROUTE.fullmatch, skipped))
        return len({route[2] for route in routes if not self._is_item(route[1])}) > 1
