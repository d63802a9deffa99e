"""Findings about rendering: what was rendered, or whether that would help.

Only a sample of the stored pages is inspected, once, so the workers of a job that does not render do no extra work.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Mapping
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from swarm.apps.crawler.extract.fields import wants_markdown
from swarm.apps.crawler.extract.load_more import MIN_ROWS
from swarm.apps.crawler.extract.page_hints import PageHints, list_hints
from swarm.apps.crawler.extract.printed_totals import find_ranges
from swarm.apps.crawler.extract.render_policy import NO_ROWS, has_placeholder, list_row_doubts
from swarm.apps.crawler.links.patterns import FEW_PAGES, is_unrelated, url_pattern
from swarm.apps.crawler.reports import catalog
from swarm.apps.crawler.reports.siblings import MAX_SAMPLE_BYTES, SiblingIndex
from swarm.content.outlinks import Outlinks
from swarm.system.text.counts import number_of

if TYPE_CHECKING:
    from swarm.apps.crawler.reports.templates import Templates
    from swarm.client.jobs.report import JobFinding
    from swarm.client.results import Result
    from swarm.content.manifest import UrlOutcome
    from swarm.model import Cid

MAX_SAMPLES: Final = 30
#: For all samples together. Real pages take a few seconds at most, but one deeply nested page can take minutes.
INSPECTION_TIMEOUT_S: Final = 20.0
#: A list's URL, hints and length, and the finding for its button.
_List = tuple[str, PageHints, int | None, catalog.FindingType]


def read_hints(bodies: Mapping[Cid, bytes], *, timeout_s: float = INSPECTION_TIMEOUT_S) -> dict[Cid, PageHints]:
    """Inspect pages in a parser process, if they may have hints. Omit those that fail or exceed the time limit."""
    hints = {cid: PageHints() for cid, body in bodies.items() if not _may_have_hints(body)}
    # Slow pages are large, so they delay few others.
    if scripted := sorted(bodies.keys() - hints.keys(), key=lambda cid: len(bodies[cid])):
        from swarm.apps.crawler.parsing.parser_client import PageSource, analyze_each, name_analysis

        pages = [PageSource("", bodies[cid], None, "text/html") for cid in scripted]
        results = analyze_each(name_analysis(list_hints), pages, timeout_s=timeout_s)
        for cid, result in zip(scripted, results, strict=False):
            with contextlib.suppress(msgspec.DecodeError):  # the result is empty
                (hints[cid],) = msgspec.json.decode(result, type=list[PageHints])
    return hints


def _may_have_hints(body: bytes) -> bool:
    lowercase = body.lower()
    return any(sign in lowercase for sign in (b"<script", b"hx-get", b"onclick")) or bool(
        find_ranges(body.decode(errors="replace"))
    )


class _Sample(NamedTuple):
    url: str
    body: Cid
    doubts: set[str]


class _Index(NamedTuple):
    size_bytes: int
    url: str
    links: Cid
    #: None if the page is not inspected.
    body: Cid | None


class PageSamples:
    """Counts of rendered pages, and samples: the first page, and per pattern a list and a page with missing data."""

    def __init__(self, templates: Templates) -> None:
        self._templates = templates
        self._total = self._rendered = 0
        self._pages: dict[object, _Sample] = {}
        self._lists: dict[str, _Sample] = {}
        self._rows = 0
        #: The number of rows on each page of ``_lists``, unless a limit of the user's cut it short.
        self._sizes: dict[Cid, int] = {}
        #: The sitemaps, and the pages with few rows and the most links of their kind. These may lead to the items.
        self._indexes: dict[object, _Index] = {}
        self._outlinks: dict[_Index, Outlinks] = {}

    def add(self, result: Result, page: UrlOutcome) -> None:
        if not page.url:
            return
        self._add_index(page)
        if page.body is None or result.role == "file" or "html" not in page.headers.get("content-type", "html"):
            return
        self._total += 1
        self._rendered += page.rendering is not None
        self._rows += len(result.records)
        if page.body.size_bytes > MAX_SAMPLE_BYTES:
            return
        if len(result.records) >= MIN_ROWS and len(self._lists) < MAX_SAMPLES:
            sample = self._lists.setdefault(url_pattern(page.url), _Sample(page.url, page.body.cid, set()))
            if sample.url == page.url and not (page.rendering and page.rendering.is_limited):
                self._sizes[sample.body] = len(result.records)
        if page.rendering is None and len(self._pages) < MAX_SAMPLES:
            doubts = list_row_doubts(result.records[:1])
            if doubts or not self._pages:
                # Shells are much smaller than the other pages with their pattern.
                key = (url_pattern(page.url), page.body.size_bytes.bit_length(), frozenset(doubts))
                self._pages.setdefault(key, _Sample(page.url, page.body.cid, doubts))

    def _add_index(self, page: UrlOutcome) -> None:
        if page.links is None or page.body is None or (page.record_count or 0) >= MIN_ROWS:
            return
        if re.search("rss|atom", page.headers.get("content-type", "")):  # a feed has only the latest items
            return
        is_inspected = page.body.size_bytes <= MAX_SAMPLE_BYTES and not page.is_sitemap_or_feed
        index = _Index(page.links.size_bytes, page.url, page.links.cid, page.body.cid if is_inspected else None)
        key = (url_pattern(page.url), page.record_count) if is_inspected and self._indexes else page.url
        self._indexes[key] = max(self._indexes.get(key, index), index, key=attrgetter("size_bytes", "url"))
        if len(self._indexes) > MAX_SAMPLES:
            del self._indexes[min(self._indexes, key=lambda key: self._indexes[key].size_bytes)]

    @property
    def link_files(self) -> list[Cid]:
        """The stored links that ``read_links`` needs."""
        return [index.links for index in self._indexes.values() if index.size_bytes <= MAX_SAMPLE_BYTES]

    def read_links(self, contents: Mapping[Cid, bytes]) -> None:
        for index in self._indexes.values():
            with contextlib.suppress(msgspec.DecodeError):  # the file is too large or is missing
                self._outlinks[index] = msgspec.json.decode(contents.get(index.links, b""), type=Outlinks)

    @property
    def urls(self) -> dict[Cid, str]:
        """The URLs of the stored pages whose hints ``inspect`` needs."""
        urls = {index.body: index.url for index in self._indexes.values() if index.body}
        return urls | {sample.body: sample.url for sample in (*self._pages.values(), *self._lists.values())}

    def inspect(
        self, spec: Mapping[str, Any], hints: Mapping[Cid, PageHints], siblings: SiblingIndex, *, lacks_data: bool
    ) -> Iterator[JobFinding]:
        """Yield the findings. ``lacks_data`` is whether a field that the user wrote has no value on any page."""
        if missing := [url for body, url in self.urls.items() if body not in hints]:
            yield catalog.UNINSPECTED.create(len(missing), missing[0])
        mode = spec.get("render")
        if mode and self._total:
            others = self._total - self._rendered
            kind = catalog.PARTLY_RENDERED if mode == "auto" and others else catalog.RENDERED
            yield kind.create(self._rendered, rendered=self._rendered, total=self._total, others=others)
        elif url := self._find_script_built_page(spec, hints, siblings, lacks_data=lacks_data):
            yield catalog.SCRIPT_PAGES.create(example=url)
        if not (spec.get("next") or spec.get("next_param")):
            yield from islice(self._list_unloaded_rows(spec, self._find_lists(hints, siblings)), 1)

    def _list_unloaded_rows(self, spec: Mapping[str, Any], lists: Iterator[_List]) -> Iterator[JobFinding]:
        """Yield the signs that a list has rows that only a script would load."""
        mode = spec.get("render") or "auto"
        for url, page, size, unpressed in lists:
            if page.button and not spec.get("click"):
                yield unpressed.create(url=url, mode=mode, selector=page.button)
            if page.loads_on_scroll and not spec.get("scroll"):
                yield catalog.SCROLL_FOR_MORE.create(url=url, mode=mode)
            total = _read_total(page, size)
            if self._rows < total and not spec.get("ignore_total"):
                rows = number_of(self._rows, "row")
                yield catalog.PRINTED_TOTAL.create(total - self._rows, rows=rows, url=url, total=f"{total:,}")

    def _find_lists(self, hints: Mapping[Cid, PageHints], siblings: SiblingIndex) -> Iterator[_List]:
        """Yield the lists of rows, and the lists of links to items unless other pages have those links and more."""
        for sample in self._lists.values():
            yield sample.url, hints.get(sample.body, PageHints()), self._sizes.get(sample.body), catalog.LOAD_MORE
        listed: set[str] = set()
        partial = []
        for index, outlinks in self._outlinks.items():
            page = hints.get(index.body or "", PageHints())
            has_sitemap = outlinks.includes_sitemap or outlinks.modified
            if has_sitemap or not any((page.pager_button, page.loads_on_scroll, page.ranges)):
                listed |= siblings.select_items(index.url, outlinks.links)
            else:
                partial.append((index.url, page, siblings.select_items(index.url, outlinks.links)))
        for url, page, items in partial:
            if len(items) >= MIN_ROWS and not items < listed:
                # A sitemap that was too large to read may have the other items.
                is_certain = len(self._outlinks) == len(self._indexes) and not siblings.has_rows(url)
                kind = catalog.UNPRESSED_BUTTON if is_certain else catalog.LOAD_MORE
                yield url, replace(page, button=page.pager_button, pager_count=None), len(items), kind

    def _find_script_built_page(
        self, spec: Mapping[str, Any], hints: Mapping[Cid, PageHints], siblings: SiblingIndex, *, lacks_data: bool
    ) -> str | None:
        """Return a page that lacks requested data and has signs of scripts. Most sites have such signs somewhere."""
        fields = spec.get("extract")
        wants_text = isinstance(fields, dict) and wants_markdown(map(str, fields.values()))
        for sample in self._pages.values():
            page = hints.get(sample.body, PageHints())
            if not (page.is_shell or page.is_unfinished):
                continue
            if has_placeholder(sample.doubts):
                return sample.url
            if lacks_data and (page.is_shell or sample.doubts) and _may_hide_fields(page, spec):
                return sample.url
            if self._templates.is_exception(sample.url):  # such as an empty index among the top-level pages
                continue
            if page.is_shell and (wants_text or NO_ROWS in sample.doubts) and _is_data_page(sample.url, page, siblings):
                return sample.url
        return None


def _may_hide_fields(page: PageHints, spec: Mapping[str, Any]) -> bool:
    """Return whether scripts may add what a job selects, and not just something else, such as a shopping cart."""
    words = re.findall(r"[\w-]+", repr([spec.get(name) for name in ("each", "extract", "detail_extract")]))
    return page.is_blank or page.has_empty_list or not page.targets.isdisjoint(words)


def _read_total(page: PageHints, size: int | None) -> int:
    """Return the total that a page with ``size`` rows prints, or 0."""
    totals = [printed.total for printed in page.ranges if size in (printed.size, printed.last)]
    if size is None or totals:
        return max(totals, default=0)
    return page.pager_count or 0


def _is_data_page(url: str, page: PageHints, siblings: SiblingIndex) -> bool:
    """Return whether a shell stands for data. A form or an empty category also has little text, but is not blank."""
    similar = siblings.find(url)
    is_usual = 2 * similar.pages >= siblings.total.pages
    if page.is_blank:
        return is_usual or similar.pages > FEW_PAGES or (similar.rows > 0 and not is_unrelated(url_pattern(url)))
    return siblings.total.pages == 1 or (is_usual and not similar.rows)
