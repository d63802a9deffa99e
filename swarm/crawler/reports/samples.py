"""Findings about rendering: what was rendered, or whether that would help.

Only a sample of the stored pages is inspected, once, so the workers of a job that does not render do no extra work.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from swarm.crawler.extract.load_more import MIN_ROWS, find_button
from swarm.crawler.extract.render_policy import NO_ROWS, generalize_url, list_row_doubts
from swarm.crawler.reports import catalog

if TYPE_CHECKING:
    from swarm.api.results import Result
    from swarm.content.manifest import UrlOutcome
    from swarm.crawler.extract.html_tree import HtmlPage
    from swarm.crawler.reports.report import JobFinding
    from swarm.model import Cid

__all__: list[str] = []

MAX_SAMPLES: Final = 30
#: Samples are parsed in this process, without a time limit.
MAX_SAMPLE_BYTES: Final = 512 * 1024


class _Sample(NamedTuple):
    url: str
    body: Cid
    doubts: set[str]


class PageSamples:
    """Counts of rendered pages, and samples: the first page, and per pattern a list and a page with missing data."""

    def __init__(self) -> None:
        self._total = self._rendered = 0
        self._pages: dict[object, _Sample] = {}
        self._lists: dict[str, _Sample] = {}

    def add(self, result: Result, page: UrlOutcome) -> None:
        if page.body is None or result.role == "file" or "html" not in page.headers.get("content-type", "html"):
            return
        self._total += 1
        self._rendered += page.rendering is not None
        if page.body.size_bytes > MAX_SAMPLE_BYTES:
            return
        if len(result.records) >= MIN_ROWS and len(self._lists) < MAX_SAMPLES:
            self._lists.setdefault(generalize_url(page.url), _Sample(page.url, page.body.cid, set()))
        if page.rendering is None and len(self._pages) < MAX_SAMPLES:
            doubts = list_row_doubts(result.records[:1])
            if doubts or not self._pages:
                # Shells are much smaller than the other pages with their pattern.
                key = (generalize_url(page.url), page.body.size_bytes.bit_length(), frozenset(doubts))
                self._pages.setdefault(key, _Sample(page.url, page.body.cid, doubts))

    def list_bodies(self) -> list[Cid]:
        """Return the stored pages that ``inspect`` needs."""
        return list({sample.body for sample in (*self._pages.values(), *self._lists.values())})

    def inspect(
        self, spec: Mapping[str, Any], bodies: Mapping[Cid, bytes], *, has_values: bool
    ) -> Iterator[JobFinding]:
        """Yield the findings. ``has_values`` is whether any selector matched on any page of the job."""
        mode, others = spec.get("render"), self._total - self._rendered
        if mode and self._total:
            kind = catalog.PARTLY_RENDERED if mode == "auto" and others else catalog.RENDERED
            yield kind.create(self._rendered, rendered=self._rendered, total=self._total, others=others)
        elif url := self._find_script_built_page(bodies, has_values=has_values):
            yield catalog.SCRIPT_PAGES.create(example=url)
        if not any(spec.get(name) for name in ("click", "next", "next_param")):
            for sample, page in _parse_pages(self._lists.values(), bodies):
                if selector := find_button(page):
                    yield catalog.LOAD_MORE.create(url=sample.url, mode=mode or "auto", selector=selector)
                    break

    def _find_script_built_page(self, bodies: Mapping[Cid, bytes], *, has_values: bool) -> str | None:
        for sample, page in _parse_pages(self._pages.values(), bodies):
            from swarm.crawler.extract.script_signs import find_signs

            signs = find_signs(page)
            # In a job that finds rows, a page without any is usually an index.
            lacks_data = bool(sample.doubts - {NO_ROWS}) or not has_values
            if signs.is_shell or (signs.is_unfinished and lacks_data):
                return sample.url
        return None


def _parse_pages(samples: Iterable[_Sample], bodies: Mapping[Cid, bytes]) -> Iterator[tuple[_Sample, HtmlPage]]:
    """Yield the samples that have scripts. The HTML parser is imported only if there are any."""
    for sample in samples:
        if b"<script" in (body := bodies.get(sample.body, b"")).lower():
            from swarm.crawler.extract.html_tree import HtmlPage
            from swarm.web.encodings import decode

            yield sample, HtmlPage(decode(body, None))
