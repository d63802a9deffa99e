"""The summary that ``swarm crawl`` prints."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

import attrs

from swarm.apps.crawler.links.suggestions import (
    CrawledPage,
    find_page_sources,
    group_by_pattern,
    suggest_options,
    suggest_required_field,
)
from swarm.apps.crawler.reports import catalog
from swarm.cli.base import print_notice
from swarm.cli.results.verdicts import print_notes, print_verdict
from swarm.client.jobs.report import JobReport, Severity
from swarm.errors import ApiError
from swarm.system.text import shell
from swarm.system.text.counts import number_of
from swarm.wire import LAST

if TYPE_CHECKING:
    from swarm.cli.crawling.link_graph import LinkGraph
    from swarm.client.client import Client
    from swarm.wire import CrawlView

_PATTERNS_SHOWN: Final = 8
#: The rules that decide which pages a crawl reaches.
_LIMITS: Final = ("scope", "include", "exclude", "depth", "max_pages", "follow_nofollow")


def print_crawl_summary(client: Client, report: JobReport, graph: LinkGraph | None) -> None:
    """Print where the rows came from, what was skipped and why, options for a better crawl, and the verdict."""
    job = report.job
    pages = {} if graph is None else graph.load(client)
    for line in (*_describe_baseline(client, job.crawl), *_describe_rows(pages)):
        print_notice(line)
    print_notes(report.select(Severity.NOTE))
    if report.find(catalog.ENDED_EARLY.code):
        print_notice("Suggested options: --follow-nofollow")
    elif job.crawl is not None:
        for line in _suggest(job.crawl, pages):
            print_notice(line)
    print_notice(f"Run 'swarm why URL' to see what happened to a URL,\nor 'swarm results {job.id}' to print the rows.")
    print_verdict(report)


def _describe_baseline(client: Client, crawl: CrawlView | None) -> Iterator[str]:
    """Name the crawl that ``--since`` chose, which may have had narrower rules."""
    if crawl is None or crawl.rules.since is None:
        return
    if crawl.rules.since == LAST:  # the root replaces it with a job's ID if it finds one
        yield "No baseline: --since found no earlier good crawl from the same start URLs"
        return
    yield f"Baseline: crawl {crawl.rules.since}"
    try:
        baseline = client.job(crawl.rules.since).crawl
    except ApiError:  # it may have been deleted meanwhile
        return
    rules = (baseline or crawl).rules
    if names := [name for name in _LIMITS if getattr(rules, name) != getattr(crawl.rules, name)]:
        options = ", ".join(f"--{name.replace('_', '-')}" for name in names)
        yield f"    it differs in {options}, so pages that it did not reach count as new"
        yield "    to choose another, use --since JOB"


def _describe_rows(pages: Mapping[str, CrawledPage]) -> Iterator[str]:
    groups = group_by_pattern(url for url, page in pages.items() if page.rows)
    seen: set[object] = set()
    table: list[tuple[int, str]] = []
    for pattern in sorted(groups, key=len):  # of two equal rows, the one with the longer URL is the repeat
        rows = [row for url in groups[pattern] for row in pages[url].rows]
        repeated = len(rows) - len(set(rows) - seen)
        seen.update(rows)
        notes = [f"{repeated} repeated"] if repeated else []
        if all(pages[url].noindex for url in groups[pattern]):
            notes.append("noindex")
        table.append((len(rows), pattern + (f"  ({', '.join(notes)})" if notes else "")))
    has_repeats = len(seen) < sum(count for count, _ in table)
    if len(table) > 1 or has_repeats:
        yield from _format_patterns(table, has_repeats=has_repeats)


def _format_patterns(table: list[tuple[int, str]], *, has_repeats: bool) -> Iterator[str]:
    table.sort(key=lambda line: -line[0])
    if len(rest := table[_PATTERNS_SHOWN:]) > 1:
        table[_PATTERNS_SHOWN:] = [(sum(count for count, _ in rest), f"{len(rest)} other patterns")]
    yield "Rows by URL pattern:"
    yield from (f"{count:>8}  {text}" for count, text in table)
    if has_repeats:
        yield "    if the repeated rows are the same items, --unique FIELD removes them"


def _suggest(crawl: CrawlView, pages: Mapping[str, CrawledPage]) -> Iterator[str]:
    options, removed, requests = [], [], 0
    if required := suggest_required_field(pages):
        field, lists = required
        pages = {**pages, **{url: attrs.evolve(pages[url], rows=()) for url in lists}}
        options += ["--require", field]
        removed.append(f"{number_of(len(lists), 'row')} without {field}")
    if suggestion := suggest_options(pages, crawl.rules):
        options += [part for glob in suggestion.exclude for part in ("--exclude", glob)]
        options += ["--extract-from", suggestion.extract_from] if suggestion.extract_from else []
        view = "page source" if find_page_sources(pages) else "distinct noindex row"
        counts = {"repeated row": suggestion.rows - suggestion.noindex_rows, view: suggestion.noindex_rows}
        removed += [number_of(count, noun) for noun, count in counts.items() if count]
        requests = suggestion.requests
    if options:
        yield f"Suggested options: {shell.join(options)}"
        saved = f"saved {number_of(requests, 'request')} and " if requests else ""
        yield f"    they would have {saved}removed {' and '.join(removed) or 'no rows'}"
