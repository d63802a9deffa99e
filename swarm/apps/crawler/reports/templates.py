"""The templates of a sample of a job's pages, which tell whether pages with similar URLs are of one kind."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

from swarm.apps.crawler.extract.auto.page_types import ITEM_SELECTORS
from swarm.apps.crawler.extract.templates import count_names, find_shared_names, group_pages
from swarm.apps.crawler.links.patterns import sibling_pattern
from swarm.apps.crawler.links.scope import matches
from swarm.apps.crawler.reports import catalog

if TYPE_CHECKING:
    from swarm.apps.crawler.reports.siblings import SampledPage, SiblingIndex
    from swarm.client.jobs.report import JobFinding
    from swarm.model import Cid

#: A page should have had rows if it has this share of the names that all of its template's pages with rows have.
MIN_SHARE: Final = 0.8


class Templates:
    """A sample of a job's pages. Call ``choose_pages``, and ``read`` with their bodies, before asking."""

    def __init__(self, siblings: SiblingIndex) -> None:
        self._siblings = siblings
        self._sample: list[SampledPage] = []
        self._groups: list[list[SampledPage]] = []
        #: The pages without rows that have the markup of those with rows.
        self._rowless: list[SampledPage] = []

    def choose_pages(self) -> list[Cid]:
        """Return the bodies of the sample. All results must have been added."""
        self._sample = self._siblings.list_sample()
        return [page.body for page in self._sample]

    def read(self, contents: Mapping[Cid, bytes]) -> None:
        """Group the pages. Those whose bodies are missing are judged only by their URLs."""
        pages = [page for page in self._sample if page.body in contents]
        names = [count_names(contents[page.body].decode(errors="replace")) for page in pages]
        frame = find_shared_names(names)
        for group in group_pages(names):
            self._groups.append([pages[index] for index in group])
            if with_rows := [set(names[index]) for index in group if pages[index].has_rows]:
                usual = set.intersection(*with_rows) - frame
                alike = (index for index in group if len(usual & names[index].keys()) >= MIN_SHARE * len(usual))
                self._rowless += [pages[index] for index in alike if not pages[index].has_rows]

    def is_exception(self, url: str) -> bool:
        """Return whether a page is built unlike most of its siblings, none of which has rows."""
        pattern = sibling_pattern(url)
        sizes = [sum(page.pattern == pattern for page in group) for group in self._groups]
        for group, size in zip(self._groups, sizes, strict=True):
            if any(page.url == url for page in group):
                return 2 * size < sum(sizes) and not self._siblings.find(url).rows
        return False

    def list_findings(self, spec: Mapping[str, Any]) -> list[JobFinding]:
        """Return the findings on pages without rows that have the template of pages with rows."""
        globs = tuple(spec.get("extract_from") or ())
        lost = [page for page in self._rowless if not globs or matches(page.url, globs)]
        sampled = Counter(page.pattern for group in self._groups for page in group if not page.has_rows)
        found: dict[catalog.FindingType, tuple[int, str]] = {}
        for pattern, (page, *others) in _group_by_pattern(lost).items():
            count = 1 + len(others)
            # At other URLs, an item's template may frame something else, such as a form for its reviews.
            is_item = spec.get("each") in ITEM_SELECTORS and self._siblings.find(page.url).pages_with_rows
            kind = catalog.MISSED_ITEMS if is_item else catalog.ROWLESS_PAGES
            total, example = found.get(kind, (0, page.url))
            found[kind] = (total + (page.similar if count == sampled[pattern] else count), example)
        return [kind.create(count, example) for kind, (count, example) in found.items()]


def drop_repeated_note(findings: list[JobFinding]) -> list[JobFinding]:
    """Report pages without rows once, if their URLs and their markup point to the same ones."""
    pages = {finding.code: (finding.count, finding.example) for finding in findings}
    for kept, note in ((catalog.MISSED_ITEMS, catalog.ROWLESS_ITEMS), (catalog.ROWLESS_ITEMS, catalog.ROWLESS_PAGES)):
        if kept.code in pages and pages[kept.code] == pages.get(note.code):
            return [finding for finding in findings if finding.code != note.code]
    return findings


def _group_by_pattern(pages: Iterable[SampledPage]) -> dict[str, list[SampledPage]]:
    groups = defaultdict(list)
    for page in pages:
        groups[page.pattern].append(page)
    return groups
