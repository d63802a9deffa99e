"""The findings that follow from a job's status alone: unfinished tasks, the root's warnings and skipped links."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from swarm.apps.crawler.links.patterns import FEW_PAGES
from swarm.apps.crawler.links.skips import HEURISTIC_SKIPS, PAGINATION_ENDS, PAGINATION_GAPS, Skip, explain_with_markup
from swarm.apps.crawler.reports import catalog
from swarm.client.jobs.remedies import build_remedy
from swarm.client.jobs.report import JobFinding, JobReport, Severity
from swarm.model import TERMINAL, Status
from swarm.system.text.counts import number_of
from swarm.wire import CrawlRules, CrawlView, JobView

if TYPE_CHECKING:  # they import the parsers, which would delay swarm ls
    from swarm.apps.crawler.reports.navigation import Navigation
    from swarm.apps.crawler.reports.siblings import SiblingIndex

DEFAULT_MAX_PAGES: Final = CrawlRules(start=()).max_pages


def report_status(job: JobView) -> JobReport:
    """Report on a job without reading its results. The verdict is never ``complete``."""
    unchecked = [catalog.UNCHECKED.create(job=job.id)] if job.done else []
    return JobReport(job=job, findings=(*unchecked, *list_status_findings(job)))


def _report_unfinished(job: JobView) -> JobFinding:
    left = job.total - sum(job.counts.get(status, 0) for status in TERMINAL)
    progress = f"{left} of {job.total} tasks are unfinished" if left else "the job has not finished"
    kind = catalog.STILL_OPEN if job.is_open and (job.abandoned_at or not left) else catalog.UNFINISHED
    return kind.create(left, progress=progress, job=job.id)


def list_status_findings(
    job: JobView,
    siblings: SiblingIndex | None = None,
    *,
    imposed_max_pages: int = DEFAULT_MAX_PAGES,
    navigation: Navigation | None = None,
) -> Iterator[JobFinding]:
    """Yield the findings of a job's status. Reaching a page limit that the user did not choose is a gap."""
    if cancelled := job.counts.get(Status.CANCELLED):
        yield catalog.CANCELLED.create(cancelled)
    if job.abandoned_at is not None:
        yield catalog.ABANDONED.create()
    if not job.done:
        yield _report_unfinished(job)
    for warning in job.warnings:
        kind = catalog.BAD_RUN if warning.is_bad_run else catalog.BROKEN_FIELD
        yield kind.create(example=next(iter(warning.pages), ""), warning=warning.message, repair=warning.repair)
    if job.has_unverified_login:
        yield catalog.LOGIN_UNVERIFIED.create()
    if crawl := job.crawl:
        is_imposed = crawl.rules.max_pages in (imposed_max_pages, DEFAULT_MAX_PAGES)
        for reason in sorted(crawl.left_out, key=crawl.left_out.__getitem__, reverse=True):
            is_lost = is_gap(reason) or (reason == Skip.MAX_PAGES and is_imposed)
            if reason in (Skip.ACTION, Skip.ROUTE) and reason in crawl.examples:
                is_lost = siblings is not None and _may_have_rows(reason, crawl, siblings, navigation)
            yield _explain_trap(_describe_skip(reason, crawl, is_gap=is_lost), siblings)


def _explain_trap(finding: JobFinding, siblings: SiblingIndex | None) -> JobFinding:
    """Replace the advice for a trap that never ends, because every unknown URL has a page with relative links."""
    if finding.code != Skip.TRAP or siblings is None or not finding.example:
        return finding
    if (page := siblings.find_catch_all(finding.example)) is None:
        return finding
    message = f"{number_of(finding.count, 'link')} not followed: the site answers unknown URLs with one page"
    remedy = build_remedy("its relative links never end, so skip them with `--exclude`")
    return replace(finding, message=message, example=page, remedy=remedy)


def _may_have_rows(reason: str, crawl: CrawlView, siblings: SiblingIndex, navigation: Navigation | None) -> bool:
    """Judge skipped actions or hash routes by their example."""
    url, count = crawl.examples[reason], crawl.left_out[reason]
    if reason == Skip.ACTION:
        return siblings.hides_rows(url, count)
    if navigation is not None and navigation.has_routed_pages():
        return True
    # An application has one document, whereas a shop has routes for the sizes on each product's page.
    is_within_page = siblings.total.pages_with_rows > FEW_PAGES and siblings.has_rows(url.partition("#")[0])
    return not siblings.total.rows or (count > siblings.total.pages and not is_within_page)


def is_gap(skip: str) -> bool:
    """Return whether a reason for skipping links makes a crawl incomplete, unless its pages show otherwise."""
    return skip in HEURISTIC_SKIPS or skip == Skip.BUDGET


def _describe_skip(reason: str, crawl: CrawlView, *, is_gap: bool) -> JobFinding:
    description, override = explain_with_markup(reason, crawl.rules)
    limits: dict[str, str] = {
        Skip.MAX_PAGES: f"--max-pages {crawl.rules.max_pages}",
        Skip.DEPTH: f"--depth {crawl.rules.depth}",
    }
    verb = "use" if is_gap else "override:"
    return JobFinding(
        code=reason,
        severity=Severity.GAP if is_gap else Severity.NOTE,
        count=crawl.left_out[reason],
        message=_format_skip(reason, description, crawl),
        example="" if reason in PAGINATION_ENDS else crawl.examples.get(reason, ""),
        remedy=build_remedy(f"{verb} {override}") if override else (),
        source="skip",
        limit="" if is_gap else limits.get(reason, ""),
    )


def _format_skip(reason: str, description: str, crawl: CrawlView) -> str:
    count = crawl.left_out[reason]
    if reason in PAGINATION_ENDS:
        place = f" at {crawl.examples[reason]}" if crawl.examples.get(reason) else ""
        progress = f" after {crawl.details[reason]}" if reason in crawl.details else ""
        others = f" and {number_of(count - 1, 'other page')}" if count > 1 else ""
        return f"pagination ended{place}{progress}{others}: {description}"
    if reason == Skip.INCOMPLETE:
        return f"{number_of(count, 'link list')} {description}"
    if reason in PAGINATION_GAPS:  # these concern pages, not links
        return description
    return f"{number_of(count, 'link')} not followed: {description}"
