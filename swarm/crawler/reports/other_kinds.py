"""The notes on the pages and elements that a job leaves out because of their kind, as after ``--example``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from swarm.content.losses import LossCode
from swarm.crawler.extract.required import PAGE_CONDITION
from swarm.crawler.reports import catalog

if TYPE_CHECKING:
    from swarm.content.manifest import UrlOutcome
    from swarm.jobs.report import JobFinding

__all__: list[str] = []


class OtherKinds:
    """Counts of what a job's row selector or URL patterns left out."""

    def __init__(self) -> None:
        self._rowless = 0
        #: The pages with rows, and one of their URLs, by the number of elements that were left out.
        self._pages: Counter[int] = Counter()
        self._examples: dict[int, str] = {}

    def add(self, page: UrlOutcome, *, is_detail: bool) -> None:
        if page.record_count and not is_detail:
            excluded = page.losses.get(LossCode.EXCLUDED_ELEMENT, 0)
            self._pages[excluded] += 1
            self._examples.setdefault(excluded, page.url)
        elif page.record_count == 0 and page.body is not None and not page.is_sitemap_or_feed:
            self._rowless += 1

    def list_findings(self, spec: Mapping[str, Any]) -> Iterator[JobFinding]:
        if self._rowless and str(spec.get("each")).startswith(PAGE_CONDITION):
            yield catalog.OTHER_KINDS.create(self._rowless, condition=spec["each"])
        elif self._rowless and isinstance(globs := spec.get("extract_from"), list | tuple) and globs:
            yield catalog.OTHER_URLS.create(self._rowless, condition=" or ".join(map(str, globs)))
        if len(self._pages) > 1:
            usual = min(self._pages)  # such as a header or a menu, which every page has
            count = sum((excluded - usual) * pages for excluded, pages in self._pages.items())
            yield catalog.EXCLUDED_ELEMENTS.create(count, self._examples[max(self._pages)])
