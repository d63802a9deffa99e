"""Findings about rendering: what was rendered, or whether that would help.

Only a sample of the stored pages is inspected, once, so the workers of a job that does not render do no extra work.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from swarm.crawler.extract.fields import wants_markdown
from swarm.crawler.extract.load_more import MIN_ROWS
from swarm.crawler.extract.page_hints import PageHints, list_hints
from swarm.crawler.extract.printed_totals import find_ranges
from swarm.crawler.extract.render_policy import NO_ROWS, has_placeholder, list_row_doubts
from swarm.crawler.links.patterns import FEW_PAGES, is_unrelated, url_pattern
from swarm.crawler.reports import catalog
from swarm.crawler.reports.siblings import MAX_SAMPLE_BYTES, SiblingIndex

if TYPE_CHECKING:
    from swarm.api.results import Result
    from swarm.content.manifest import UrlOutcome
    from swarm.crawler.reports.templates import Templates
    from swarm.jobs.report import JobFinding
    from swarm.model import Cid

__all__: list[str] = []

MAX_SAMPLES: Final = 30
#: For all samples together. Real pages take a few seconds at most, but one deeply nested page can take minutes.
INSPECTION_TIMEOUT_S: Final = 20.0


def read_hints(bodies: Mapping[Cid, bytes], *, timeout_s: float = INSPECTION_TIMEOUT_S) -> dict[Cid, PageHints]:
    """Inspect pages in a parser process, if they may have hints. Omit those that fail or exceed the time limit."""
    hints = {cid: PageHints() for cid, body in bodies.items() if not _may_have_hints(body)}
    # Slow pages are large, so they delay few others.
    if scripted := sorted(bodies.keys() - hints.keys(), key=lambda cid: len(bodies[cid])):
        from swarm.crawler.parsing.parser_client import PageSource, analyze_each, name_analysis

        pages = [PageSource("", bodies[cid], None, "text/html") for cid in scripted]
        results = analyze_each(name_analysis(list_hints), pages, timeout_s=timeout_s)
        for cid, result in zip(scripted, results, strict=False):
            with contextlib.suppress(msgspec.DecodeError):  # the result is empty
                (hints[cid],) = msgspec.json.decode(result, type=list[PageHints])
    return hints


def _may_have_hints(body: bytes) -> bool:
    lowercase = body.lower()
    return b"<script" in lowercase or b"hx-get" in lowercase or bool(find_ranges(body.decode(errors="replace")))


class _Sample(NamedTuple):
    url: str
    body: Cid
    doubts: set[str]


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

    def add(self, result: Result, page: UrlOutcome) -> None:
        if not page.url:
            return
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

    @property
    def urls(self) -> dict[Cid, str]:
        """The URLs of the stored pages whose hints ``inspect`` needs."""
        return {sample.body: sample.url for sample in (*self._pages.values(), *self._lists.values())}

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
            yield from islice(self._list_unloaded_rows(spec, hints), 1)

    def _list_unloaded_rows(self, spec: Mapping[str, Any], hints: Mapping[Cid, PageHints]) -> Iterator[JobFinding]:
        """Yield the signs that a list has rows that only a script would load."""
        mode = spec.get("render") or "auto"
        for sample in self._lists.values():
            page = hints.get(sample.body, PageHints())
            if page.button and not spec.get("click"):
                yield catalog.LOAD_MORE.create(url=sample.url, mode=mode, selector=page.button)
            if page.loads_on_scroll and not spec.get("scroll"):
                yield catalog.SCROLL_FOR_MORE.create(url=sample.url, mode=mode)
            total = _read_total(page, self._sizes.get(sample.body))
            if self._rows < total and not spec.get("ignore_total"):
                yield catalog.PRINTED_TOTAL.create(self._rows, url=sample.url, total=f"{total:,}")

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
            if lacks_data and (page.is_shell or sample.doubts):
                return sample.url
            if self._templates.is_exception(sample.url):  # such as an empty index among the top-level pages
                continue
            if page.is_shell and (wants_text or NO_ROWS in sample.doubts) and _is_data_page(sample.url, page, siblings):
                return sample.url
        return None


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
