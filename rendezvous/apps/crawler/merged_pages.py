"""The URL under which the baseline of an incremental crawl had a page's rows. See ``swarm.client.merged_pages``."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from rendezvous.apps.crawler.ledger.crawl_reader import CrawlReader
from rendezvous.apps.crawler.ledger.frontier.pages import name_equivalents, read_final_url
from rendezvous.apps.crawler.ledger.frontier.queue import SINCE
from rendezvous.ledger.models.ops import Follow
from rendezvous.ledger.reader import LedgerReader
from swarm.model import JobId, TaskId
from swarm.stored_text import SAME_PAGE_DETAIL, SAME_TEXT_DETAIL
from swarm.wire import LAST


class ComparedPage(NamedTuple):
    """A page with rows in an incremental crawl."""

    report: Follow
    #: The baseline has no rows from the page's own URL, not even as a duplicate.
    is_new: bool


class _Match(NamedTuple):
    task: TaskId
    baseline_task: TaskId
    prefix: str


def describe_earlier_urls(reader: LedgerReader, pages: Sequence[ComparedPage]) -> dict[TaskId, str]:
    """Return the detail of each task whose rows the baseline had under another URL."""
    bodies = CrawlReader(reader).read_bodies(page.report.task for page in pages)
    by_baseline: dict[JobId, dict[str, ComparedPage]] = defaultdict(dict)
    for page in pages:
        body = bodies.get(page.report.task, {})
        if (baseline := body.get("spec", {}).get(SINCE, LAST)) != LAST and body["urls"]:
            by_baseline[str(baseline)][body["urls"][0]] = page
    matches: list[_Match] = []
    for baseline, by_url in by_baseline.items():
        matches += _match_duplicates(reader, baseline, by_url)
        matches += _match_new_urls(reader, baseline, by_url)
    earlier = CrawlReader(reader).read_bodies(match.baseline_task for match in matches) if matches else {}
    return {
        match.task: match.prefix + earlier[match.baseline_task]["urls"][0]
        for match in matches
        if match.baseline_task in earlier and earlier[match.baseline_task]["urls"] != bodies[match.task]["urls"]
    }


def _match_duplicates(reader: LedgerReader, baseline: JobId, pages: Mapping[str, ComparedPage]) -> Iterator[_Match]:
    """Find the pages that the baseline dropped as duplicates, whatever their content is now."""
    urls = [url for url, page in pages.items() if not page.is_new]
    for url, previous in CrawlReader(reader).pages_before(baseline, urls).items():
        if previous.original is not None:
            yield _Match(pages[url].report.task, previous.original, SAME_PAGE_DETAIL)


def _match_new_urls(reader: LedgerReader, baseline: JobId, pages: Mapping[str, ComparedPage]) -> Iterator[_Match]:
    """Find the new pages that the baseline would have dropped as duplicates."""
    prefixes: dict[TaskId, dict[str, str]] = {}
    for url, (report, is_new) in pages.items():
        if is_new:
            names = dict.fromkeys(name_equivalents(report, read_final_url(report, url)), SAME_PAGE_DETAIL)
            # The first name is the final URL, which says nothing about the rows.
            prefixes[report.task] = names | dict.fromkeys(report.names[1:], SAME_TEXT_DETAIL)
    if not prefixes:
        return
    holders = CrawlReader(reader).find_holders(baseline, (name for names in prefixes.values() for name in names))
    for task, names in prefixes.items():
        if name := next((name for name in names if name in holders), None):
            yield _Match(task, holders[name], names[name])
