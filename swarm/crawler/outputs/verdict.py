"""The verdict on a job: complete, or incomplete with the causes and their remedies.

The crawl summary, ``--strict``, ``swarm.crawl``, outputs, schedules and the dashboard all use it. A job is incomplete
if it may lack data that its options asked for. The user's own choices, robots.txt and broken links do not count.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

import attrs

from swarm.api.joins import ERROR
from swarm.api.results import WARNING, describe_rendering
from swarm.content.login import UNVERIFIED_CAUSE, UNVERIFIED_REMEDY
from swarm.crawler.links.skips import HEURISTIC_SKIPS, PAGINATION_ENDS, PAGINATION_GAPS, Skip, explain
from swarm.crawler.outputs.advice import find_advice, is_unauthorized
from swarm.formatting.counts import number_of
from swarm.model import TERMINAL, Reason, Status
from swarm.wire import RECHECK_KEY, CrawlRules

if TYPE_CHECKING:
    from swarm.api.results import Result
    from swarm.client import Client
    from swarm.wire import CrawlView, FieldWarning, JobView

__all__: list[str] = []

#: The reasons of gaps that are neither failures nor skipped links.
UNREADABLE: Final = "unreadable"
UNFINISHED: Final = "unfinished"
NO_ROWS: Final = "no_rows"
BAD_RUN: Final = "bad_run"
BROKEN_FIELD: Final = "broken_field"
INVALID_ROWS: Final = "schema"
PARTIAL_ROWS: Final = "partial_rows"
UNFETCHED_PARTS: Final = "not_fetched"
PARTIAL_PAGES: Final = "partial_pages"
LOGIN_UNVERIFIED: Final = "login_unverified"

#: The largest job whose results are read only for a verdict. ``swarm results`` judges larger jobs.
MAX_JUDGED_TASKS: Final = 20_000

#: Most sites link to pages that do not exist or are closed to crawlers.
_DEAD_LINKS: Final = (Reason.HTTP_4XX, Reason.ROBOTS)
#: By reason: what is counted, what happened to it, and the remedy.
_RESULT_GAPS: Final = {
    UNREADABLE: ("result", "could not be read", "try again with: swarm results {job}"),
    INVALID_ROWS: ("row", "failed schema validation", "list them with: swarm results {job} --failed"),
    PARTIAL_ROWS: ("row", "without a detail page or file", f"the {ERROR} column has each reason"),
    UNFETCHED_PARTS: ("row", "with a detail page or file that was skipped", "swarm why URL has each reason"),
    PARTIAL_PAGES: ("page", "may lack content", f"the {WARNING} column has each reason"),
}
_DEFAULT_MAX_PAGES: Final = CrawlRules(start=()).max_pages


@attrs.frozen
class Gap:
    """One way in which a job may lack data.

    Attributes:
        reason: A code: a failure reason, a reason for skipping links, or one of ``unreadable``, ``unfinished``,
            ``no_rows``, ``bad_run``, ``broken_field``, ``schema``,
            ``partial_rows``, ``not_fetched`` and ``partial_pages``.
        cause: What happened, such as ``2 pages failed: http_5xx``.
        example: One affected URL, with any details. May be empty.
        remedy: What to do about it. May be empty.
        is_failure: Whether whole pages failed, in which case ``reason`` is their failure reason.
    """

    reason: str
    cause: str
    example: str = ""
    remedy: str = ""
    is_failure: bool = False

    def __str__(self) -> str:
        return self.cause + (self.example and f", such as {self.example}") + (self.remedy and f"; {self.remedy}")


@attrs.frozen
class Verdict:
    """Whether a job has all the data that its options asked for. ``str()`` describes it in one line.

    Attributes:
        gaps: The ways in which it may lack data.
        dead_links: The pages that a crawl found but that do not exist or that robots.txt disallows, and the pages that
            opt out of the job's purpose.
        limits: The user's own limits that the crawl reached, such as ``--max-pages 50``.
        doubts: What could not be checked. This does not make the job incomplete.
    """

    gaps: tuple[Gap, ...] = ()
    dead_links: tuple[Gap, ...] = ()
    limits: tuple[str, ...] = ()
    doubts: tuple[Gap, ...] = ()

    @property
    def is_complete(self) -> bool:
        """True if there are no gaps."""
        return not self.gaps

    def __str__(self) -> str:
        if self.gaps:
            return "Incomplete: " + ". ".join(map(str, self.gaps))
        return f"Complete, up to {' and '.join(self.limits)}" if self.limits else "Complete"


class _Failure(NamedTuple):
    url: str
    reason: str
    detail: str

    @property
    def may_be_dead_link(self) -> bool:
        return self.reason in _DEAD_LINKS and not is_unauthorized(self.detail)


class Evidence:
    """A collector of what a job's results say about its completeness."""

    def __init__(self) -> None:
        self._failures: dict[str, list[_Failure]] = {}  # by task
        #: A count and the first example, by a key of ``_RESULT_GAPS``.
        self._counts: dict[str, tuple[int, str]] = {}
        self._has_pages = self._has_rows = self._is_limited = self._is_start_skipped = False

    @property
    def is_blocked_by_opt_out(self) -> bool:
        """True if a start page opted out of the job's purpose, and its sitemaps led to no row."""
        return self._is_start_skipped and not self._has_rows

    def record(self, result: Result) -> bool:
        """Take one result into account. Return whether it has no gap."""
        if RECHECK_KEY in result.meta:
            return True
        self._failures.pop(result.task, None)  # it was retried
        if failures := [*_list_failures(result)]:
            self._failures[result.task] = failures
        gaps = [*_list_result_gaps(result)]
        for reason, example in gaps:
            count, first = self._counts.get(reason, (0, example))
            self._counts[reason] = count + 1, first
        self._has_pages = self._has_pages or result.manifest is not None
        self._has_rows = self._has_rows or _has_rows(result)
        outcomes = result.manifest.outcomes if result.manifest else ()
        self._is_start_skipped |= any(outcome.is_skipped for outcome in outcomes)
        self._is_limited |= any(outcome.rendering and outcome.rendering.is_limited for outcome in outcomes)
        return not (failures or gaps)

    def judge(self, job: JobView, warnings: Iterable[FieldWarning]) -> Verdict:
        """Return the verdict on a job whose results have been recorded. ``warnings`` are the root's latest."""
        gaps, dead_links = self._group_failures(job)
        page_limits = _list_limits(job.crawl) if job.crawl else []
        for reason, (count, example) in self._counts.items():
            if reason == UNFETCHED_PARTS and page_limits:
                continue
            noun, problem, remedy = _RESULT_GAPS[reason]
            gaps.append(Gap(reason, f"{number_of(count, noun)} {problem}", example, remedy.format(job=job.id)))
        has_opt_outs = any(gap.reason == Reason.OPTED_OUT for gap in dead_links)
        if has_opt_outs and job.done and not (gaps or self._has_rows):
            cause = "every page opted out of --purpose" + (" or yielded no row" if self._has_pages else "")
            gaps.append(Gap(NO_ROWS, cause, remedy="ask the site's owner for permission"))
        gaps += [*_list_open_tasks(job), *map(_describe_warning, warnings)]
        limits = page_limits + ["--scroll or --max-clicks"] * self._is_limited
        if crawl := job.crawl:
            gaps += [describe_skip(reason, crawl) for reason in crawl.left_out if is_gap(reason, crawl.rules)]
        if not gaps and self._has_pages and not self._has_rows:
            gaps.append(Gap(NO_ROWS, "no page yielded a row", remedy="test the fields on one page with swarm try"))
        doubts = (Gap(LOGIN_UNVERIFIED, UNVERIFIED_CAUSE, remedy=UNVERIFIED_REMEDY),) * job.has_unverified_login
        return Verdict(tuple(gaps), tuple(dead_links), tuple(limits), doubts)

    def _group_failures(self, job: JobView) -> tuple[list[Gap], list[Gap]]:
        """Return the failures that make a job incomplete, and its dead links."""
        start = frozenset(job.crawl.rules.start if job.crawl else ())
        groups: dict[tuple[str, bool], list[_Failure]] = {}
        for failure in (failure for failures in self._failures.values() for failure in failures):
            is_dead = job.crawl is not None and failure.may_be_dead_link and failure.url not in start
            groups.setdefault((failure.reason, is_dead or failure.reason == Reason.OPTED_OUT), []).append(failure)
        gaps: list[Gap] = []
        dead_links: list[Gap] = []
        for (reason, is_dead), failures in sorted(groups.items()):
            pages, (url, _, detail) = number_of(len(failures), "page"), failures[0]
            if reason == Reason.ROBOTS:
                gap = Gap(reason, f"{pages} disallowed by robots.txt", url, is_failure=True)
            elif reason == Reason.OPTED_OUT:
                skipped = "skipped, with any links" if job.crawl else "skipped"
                gap = Gap(reason, f"{pages} {skipped}: opted out of --purpose", f"{url}: {detail}", is_failure=True)
            else:
                example = f"{url}: {detail.removeprefix(f'{url} ')}" if detail else url
                usual = "check the URL" if reason in _DEAD_LINKS else f"run the command again, or: swarm retry {job.id}"
                remedy = "" if is_dead else find_advice(reason, detail) or usual
                gap = Gap(reason, f"{pages} failed: {reason}", example, remedy, is_failure=True)
            (dead_links if is_dead else gaps).append(gap)
        return gaps, dead_links


def read_verdict(client: Client, job: str) -> Verdict:
    """Wait for a job to finish, read its results, and return whether they are complete.

    Example:
        ::

            for gap in read_verdict(client, job).gaps:
                print(gap.cause, gap.remedy)
    """
    evidence = Evidence()
    for result in client.results(job, follow=True):
        evidence.record(result)
    warnings = client.warnings(job)
    return evidence.judge(client.job(job), warnings)


def is_gap(skip: str, rules: CrawlRules) -> bool:
    """Return whether a reason for skipping links makes a crawl incomplete."""
    is_default_limit = skip == Skip.MAX_PAGES and rules.max_pages == _DEFAULT_MAX_PAGES
    return skip in HEURISTIC_SKIPS or skip == Skip.BUDGET or is_default_limit


def describe_skip(reason: str, crawl: CrawlView) -> Gap:
    """Describe the links that a crawl skipped for one reason."""
    count, example = crawl.left_out[reason], crawl.examples.get(reason, "")
    description, override = explain(reason, crawl.rules)
    if reason in PAGINATION_ENDS:
        progress = f" after {crawl.details[reason]}" if reason in crawl.details else ""
        place = f" at {example}" if example else ""
        others = f" and {number_of(count - 1, 'other page')}" if count > 1 else ""
        cause, example = f"pagination ended{place}{progress}{others}: {description}", ""
    elif reason == Skip.INCOMPLETE:
        cause = f"{number_of(count, 'link list')} {description}"
    elif reason in PAGINATION_GAPS:  # these concern pages, not links
        cause = description
    else:
        cause = f"{number_of(count, 'link')} not followed: {description}"
    return Gap(reason, cause, example, f"use {override}" if override else "")


def _list_limits(crawl: CrawlView) -> list[str]:
    limits = {Skip.MAX_PAGES: f"--max-pages {crawl.rules.max_pages}", Skip.DEPTH: f"--depth {crawl.rules.depth}"}
    return [text for skip, text in limits.items() if skip in crawl.left_out and not is_gap(skip, crawl.rules)]


def _list_failures(result: Result) -> Iterator[_Failure]:
    if result.status == Status.FAILED or result.reason == Reason.OPTED_OUT:
        yield _Failure(result.urls[0], result.reason or result.status, result.detail or "")
    for outcome in result.manifest.outcomes if result.manifest else ():
        if outcome.reason is not None:
            yield _Failure(outcome.url, outcome.reason, outcome.detail)


def _list_result_gaps(result: Result) -> Iterator[tuple[str, str]]:
    """Yield a key of ``_RESULT_GAPS`` and an example for each affected result, page or row."""
    url = result.urls[0]
    if result.problem is not None:
        yield UNREADABLE, f"{url}: {result.problem}"
    yield from ((INVALID_ROWS, f"{url}: {row.get('_detail')}") for row in result.broken)
    for error in (str(row[ERROR]) for row in result.records if result.role and row.get(ERROR)):
        if not all(part.startswith(Reason.OPTED_OUT) for part in error.split("; ")):
            yield UNFETCHED_PARTS if error.startswith(UNFETCHED_PARTS) else PARTIAL_ROWS, error
    pages = [*map(describe_rendering, result.manifest.outcomes if result.manifest else ())]
    if warning := next((row[WARNING] for row in (*pages, *result.records) if row.get(WARNING)), None):
        yield PARTIAL_PAGES, f"{url}: {warning}"


def _has_rows(result: Result) -> bool:
    if result.manifest is None:  # an interrupted export has written its rows already
        return result.cid is not None and result.reason is None and result.problem is None
    return bool(result.records) or any(outcome.record_count is None for outcome in result.manifest.outcomes)


def _list_open_tasks(job: JobView) -> Iterator[Gap]:
    if cancelled := job.counts.get(Status.CANCELLED):
        yield Gap(UNFINISHED, f"{number_of(cancelled, 'task')} cancelled")
    if not job.done:
        left = job.total - sum(job.counts.get(status, 0) for status in TERMINAL)
        cause = f"{left} of {job.total} tasks are unfinished" if left else "the job has not finished"
        yield Gap(UNFINISHED, cause, remedy=f"follow progress with: swarm watch {job.id}")


def _describe_warning(warning: FieldWarning) -> Gap:
    reason = BAD_RUN if warning.is_bad_run else BROKEN_FIELD
    return Gap(reason, warning.message, next(iter(warning.pages), ""), warning.repair)
