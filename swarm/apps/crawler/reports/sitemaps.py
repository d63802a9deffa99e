"""The finding about sitemaps that list a site's pages under another host, such as that of a staging server."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from swarm.apps.crawler.links.scope import Scope
from swarm.apps.crawler.links.skips import Skip
from swarm.apps.crawler.reports import catalog
from swarm.content.outlinks import Outlinks
from swarm.system.net.urls import host_of

if TYPE_CHECKING:
    from swarm.apps.crawler.reports.siblings import SiblingIndex
    from swarm.client.jobs.report import JobFinding
    from swarm.content.manifest import UrlOutcome
    from swarm.model import Cid
    from swarm.wire import CrawlView

#: One sitemap may have 50,000 links, and they are held in memory.
MAX_SITEMAPS: Final = 5


class Sitemaps:
    """The links of a crawl's first sitemaps. Call ``read`` with the contents of ``list_files`` before asking."""

    def __init__(self, siblings: SiblingIndex) -> None:
        self._siblings = siblings
        self._files: dict[str, Cid] = {}
        self._links: dict[str, None] = {}

    def add(self, page: UrlOutcome) -> None:
        is_feed = any(name in page.headers.get("content-type", "") for name in ("rss", "atom"))
        if page.is_sitemap_or_feed and not is_feed and page.links is not None:
            self._files[page.url] = page.links.cid
            if len(self._files) > MAX_SITEMAPS:
                del self._files[max(self._files)]

    def list_files(self, crawl: CrawlView | None) -> list[Cid]:
        """Return the stored links, if the crawl has skipped links outside its scope, and none over its page limit."""
        reasons = crawl.left_out if crawl else {}
        return [*self._files.values()] if Skip.SCOPE in reasons and Skip.MAX_PAGES not in reasons else []

    def read(self, contents: Mapping[Cid, bytes], crawl: CrawlView | None) -> None:
        for cid in self.list_files(crawl):
            with contextlib.suppress(msgspec.DecodeError):  # the file is missing
                self._links |= dict.fromkeys(msgspec.json.decode(contents.get(cid, b""), type=Outlinks).links)

    def list_findings(self, crawl: CrawlView | None) -> Iterator[JobFinding]:
        """Yield a finding if the crawl has only some of the paths that the sitemaps list, all under another host."""
        if crawl is None or not self._links:
            return
        scope = Scope(crawl.rules)
        if any(scope.refuses(link) != Skip.SCOPE for link in self._links):
            return
        origin = "/".join(crawl.rules.start[0].split("/")[:3])
        moved = {f"{origin}/{link.split('/', 3)[-1]}": link for link in self._links}
        wanted = [url for url in moved if url != f"{origin}/" and scope.refuses(url) is None]
        missing = [moved[url] for url in wanted if not self._siblings.has_page(url)]
        # The paths that the crawl has found by other links show that it is the same site.
        if 0 < len(missing) < len(wanted):
            yield catalog.FOREIGN_SITEMAP.create(len(missing), missing[0], host=host_of(missing[0]))
