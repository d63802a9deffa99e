"""The links between a crawl's pages, from which its summary derives row patterns and suggested options."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from swarm.apps.crawler.links.suggestions import CrawledPage
from swarm.apps.crawler.outputs.guard import has_values
from swarm.client.connection import PAGE_SIZE
from swarm.client.results import MAX_CONTENT_BYTES
from swarm.content.manifest import Manifest, decode_manifest
from swarm.content.outlinks import Outlinks
from swarm.errors import SwarmError
from swarm.model import DISCARDED, Cid, Reason
from swarm.wire import RECHECK_KEY, decode

if TYPE_CHECKING:
    from swarm.client.client import Client, Result

#: The graph is kept in memory, so larger crawls get none.
MAX_ANALYSED_PAGES: Final = 20_000


class _StoredPage(NamedTuple):
    url: str
    links: Cid
    record_count: int
    fields: frozenset[str]


class _Pending(NamedTuple):
    manifest: Cid
    has_rows: bool
    #: None if the result was exported before a resume, so that its manifest has not been downloaded.
    pages: list[_StoredPage] | None


class LinkGraph:
    """A crawl's pages and their links. With a ``client``, they are downloaded in batches as they are added.

    The graph only informs advice, so it is left empty if the crawl is too large or a download fails.
    """

    def __init__(self, client: Client | None) -> None:
        self._client = client
        self._pages: dict[str, CrawledPage] = {}
        self._pending: list[_Pending] = []
        self._result_count = 0
        self._is_abandoned = False

    def add(self, result: Result) -> None:
        if result.problem is not None or result.reason == Reason.OPTED_OUT or RECHECK_KEY in result.meta:
            return
        self._result_count += 1
        if self._result_count > MAX_ANALYSED_PAGES or result.role is not None:  # joined rows belong to no one page
            self._abandon()
        if self._is_abandoned or result.cid is None:
            return
        pages = None if result.manifest is None else _list_pages(result.manifest, result.records)
        self._pending.append(_Pending(result.cid, result.reason not in DISCARDED, pages))
        if self._client is not None and len(self._pending) == PAGE_SIZE:
            self.load(self._client)

    def load(self, client: Client) -> dict[str, CrawledPage]:
        """Download the remaining links, and return the pages by URL."""
        pending, self._pending = self._pending, []
        try:
            self._download(client, pending)
        except SwarmError:
            self._abandon()
        return self._pages

    def _download(self, client: Client, pending: Sequence[_Pending]) -> None:
        manifests = client.contents([result.manifest for result in pending if result.pages is None])
        stored = [
            (page, result.has_rows)
            for result in pending
            for page in (_list_pages(decode_manifest(next(manifests))) if result.pages is None else result.pages)
        ]
        bodies = client.contents([page.links for page, _ in stored])
        for (page, has_rows), body in zip(stored, bodies, strict=True):
            outlinks = decode(body, Outlinks, max_bytes=MAX_CONTENT_BYTES)
            if outlinks.steps:  # the options chose the pages, so there is nothing to suggest
                self._abandon()
                return
            count = page.record_count if outlinks.rows and has_rows else 0
            self._pages[page.url] = CrawledPage(
                links=tuple(map(sys.intern, (*outlinks.links, *outlinks.sitemaps, *outlinks.originals))),
                nofollow=tuple(map(sys.intern, outlinks.nofollow)),
                rows=outlinks.fingerprint.rows[:count] or [(outlinks.rows, index) for index in range(count)],
                noindex=outlinks.fingerprint.noindex,
                fields=page.fields,
            )

    def _abandon(self) -> None:
        self._is_abandoned, self._pages, self._pending = True, {}, []


def _list_pages(manifest: Manifest, records: Sequence[Mapping[str, Any]] = ()) -> list[_StoredPage]:
    row = records[0] if len(records) == 1 else {}
    fields = frozenset(name for name, value in row.items() if has_values([{name: value}]))
    pages = manifest.outcomes
    return [_StoredPage(page.url, page.links.cid, page.record_count or 0, fields) for page in pages if page.links]
