"""The summary that ``swarm crawl`` prints."""

from __future__ import annotations

import logging
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

import attrs
import click

from swarm.cli.crawling.link_graph import LinkGraph
from swarm.cli.options.extraction import valid_rows
from swarm.cli.options.output import without_ids
from swarm.cli.output import number_of
from swarm.cli.results.fields import print_repairs, print_warnings
from swarm.cli.results.joins import JoinStats
from swarm.cli.results.verdicts import format_gap, print_verdict
from swarm.crawler.links.skips import Skip
from swarm.crawler.links.suggestions import (
    CrawledPage,
    find_page_sources,
    group_by_pattern,
    suggest_options,
    suggest_required_field,
)
from swarm.crawler.outputs.render_stats import RenderStats
from swarm.crawler.outputs.row_notes import RowNotes
from swarm.crawler.outputs.rows import rows_of
from swarm.crawler.outputs.verdict import Evidence, Verdict, describe_skip, is_gap
from swarm.errors import ApiError
from swarm.formatting import shell
from swarm.formatting.terminal import fit
from swarm.model import DISCARDED, DUPLICATE, OUT_OF_SCOPE, Reason
from swarm.wire import LAST, RECHECK_KEY

if TYPE_CHECKING:
    from swarm.client import Client, Result
    from swarm.wire import CrawlView, JobView

_PATTERNS_SHOWN: Final = 8
_FEW_PAGES: Final = 5
#: The rules that decide which pages a crawl reaches.
_LIMITS: Final = ("scope", "include", "exclude", "depth", "max_pages", "follow_nofollow")
_NOT_DOWNLOADED: Final = "not_downloaded"
_DISCARDED: Final = {
    DUPLICATE: ("duplicate page", "dropped (override: --disable-guard duplicates)"),
    OUT_OF_SCOPE: ("page", "dropped: redirected to a URL that --scope or --exclude rejects"),
    _NOT_DOWNLOADED: ("file", "not downloaded: the selectors cannot read the content type"),
}


class CrawlStats:
    """Counts of a crawl's results, collected while its rows are written.

    With a ``client``, the links for the summary are downloaded meanwhile too.
    """

    def __init__(self, *, no_ids: bool, client: Client | None = None) -> None:
        self.link_graph = LinkGraph(client)
        self._no_ids = no_ids
        self.changes: Counter[str] = Counter()
        #: XML documents without rows, such as sitemaps, count as pages only if no other page exists or has opted out.
        self.pages = 0
        self._xml_documents = self._other_documents = 0
        self._has_opt_outs = False
        self.assumed = 0
        self.joins = JoinStats()
        self.rendering = RenderStats()
        self.notes = RowNotes()
        self.evidence = Evidence()
        #: Completed tasks whose pages were dropped, and one of their URLs, by reason.
        self.discarded: Counter[str] = Counter()
        self.examples: dict[str, str] = {}
        self.failed: dict[str, Result] = {}
        self.problems: list[str] = []
        self.broken: list[str] = []

    def rows(self, results: Iterable[Result]) -> Iterator[dict[str, Any]]:
        """Count results and yield their rows."""
        for result in results:
            self.record(result)
            if result.manifest is not None:
                yield from self.rows_in(result)

    def rows_in(self, result: Result) -> Iterator[dict[str, Any]]:
        """Yield the rows of one result."""
        for row in without_ids(valid_rows(rows_of(result), self.broken), self._no_ids):
            if "_change" in row:
                self.changes[row["_change"]] += 1
            yield row

    def record(self, result: Result) -> None:
        """Count one result, and record it for the verdict."""
        self.evidence.record(result)
        self.count(result)

    def count(self, result: Result) -> None:
        self.joins.record(result)
        self.rendering.record(result)
        self.notes.record(result)
        self.failed.pop(result.task, None)  # the task was retried manually
        if result.problem is not None:
            self.problems.append(f"{result.urls[0]}: {result.problem}")
        elif RECHECK_KEY in result.meta:
            return  # a recheck of a page that has been counted
        elif result.cid is None or result.reason == Reason.OPTED_OUT:
            self.failed[result.task] = result
            self._has_opt_outs |= result.reason == Reason.OPTED_OUT
        else:
            outcomes = result.manifest.outcomes if result.manifest else ()
            if result.reason in DISCARDED:
                self._discard(result.reason, result.urls[0])
            elif any(outcome.is_sitemap_or_feed for outcome in outcomes):
                self._xml_documents += 1
            else:
                self._other_documents += 1
            for outcome in outcomes:
                self.assumed += outcome.is_assumed
                if outcome.body is None and outcome.change != "gone" and (outcome.status or 0) < 400:
                    self._discard(_NOT_DOWNLOADED, outcome.url)
            if not self.joins.is_joined:
                self.link_graph.add(result)
        self.pages = self._other_documents or (0 if self._has_opt_outs else self._xml_documents)

    def _discard(self, reason: str, url: str) -> None:
        self.discarded[reason] += 1
        self.examples.setdefault(reason, url)


def print_summary(
    client: Client, job: JobView, stats: CrawlStats, *, has_fields: bool, spec: Mapping[str, Any] | None = None
) -> Verdict:
    """Print where the rows came from, what was skipped and why, options for a better crawl, and the verdict."""
    warnings = client.warnings(job.id)
    verdict = stats.evidence.judge(job, warnings)
    pages = stats.link_graph.load(client) if has_fields and not stats.joins.is_joined else {}
    lines = [*_describe_baseline(client, job.crawl), *_describe_rows(pages)]
    lines += [line for gap in verdict.dead_links for line in format_gap(gap)]
    lines += [*_describe_discarded(stats), *stats.joins.describe()]
    advice = [*stats.rendering.describe(client)]
    doubts = [message for level, message in advice if level >= logging.WARNING]
    doubts += stats.notes.describe_empty_fields(spec or {})
    lines += [*(message for _, message in advice if message not in doubts), *stats.notes.describe()]
    if job.crawl is not None:
        lines += _describe_skips(job.crawl)
        # Sites mostly use nofollow for edit forms and sort orders. It is worth overriding if it ended the crawl early.
        results = sum(bool(page.rows) for page in pages.values()) if pages else stats.pages
        if Skip.NOFOLLOW in job.crawl.left_out and results < _FEW_PAGES:
            lines.append("Suggested options: --follow-nofollow")
            doubts.append("the crawl may have ended early, because links are marked nofollow")
        else:
            lines += _suggest(job.crawl, pages)
    lines += ["Run 'swarm why URL' to see what happened to a URL,", f"or 'swarm results {job.id}' to print the rows."]
    lines += [f"warning: {doubt}" for doubt in doubts]
    click.echo(fit("\n".join(lines), sys.stderr), err=True)
    print_repairs(job)
    print_warnings(warnings)
    print_verdict(verdict, has_doubts=bool(doubts))
    return verdict


def check_strict(job: JobView, stats: CrawlStats) -> bool:
    """Return whether a crawl passes ``--strict``. If a complete crawl does not, print why."""
    verdict = stats.evidence.judge(job, job.warnings)
    has_broken_links = any(gap.reason not in (Reason.ROBOTS, Reason.OPTED_OUT) for gap in verdict.dead_links)
    if verdict.is_complete and has_broken_links:
        click.echo("error: --strict does not accept broken links; --exclude skips them", err=True)
    return verdict.is_complete and not has_broken_links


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
    if len(table) < 2 and len(seen) == sum(count for count, _ in table):
        return
    table.sort(key=lambda line: -line[0])
    if len(rest := table[_PATTERNS_SHOWN:]) > 1:
        table[_PATTERNS_SHOWN:] = [(sum(count for count, _ in rest), f"{len(rest)} other patterns")]
    yield "Rows by URL pattern:"
    yield from (f"{count:>8}  {text}" for count, text in table)


def _describe_discarded(stats: CrawlStats) -> Iterator[str]:
    for reason, count in stats.discarded.most_common():
        noun, description = _DISCARDED[reason]
        yield f"{number_of(count, noun)} {description}"
        yield f"    such as {stats.examples[reason]}"


def _describe_skips(crawl: CrawlView) -> Iterator[str]:
    for reason, _ in Counter(crawl.left_out).most_common():
        if not is_gap(reason, crawl.rules):
            skip = describe_skip(reason, crawl)
            yield skip.cause + (skip.remedy and f" (override: {skip.remedy.removeprefix('use ')})")
            yield from [f"    such as {skip.example}"] if skip.example else []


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
