"""The report on a spider's run. Its job also has the requests of earlier runs, so the report uses the run's totals."""

from __future__ import annotations

from collections.abc import Iterator
from http import HTTPStatus
from typing import TYPE_CHECKING

from msgspec.structs import replace

from swarm.apps.crawler.reports import catalog
from swarm.apps.crawler.reports.failures import BROKEN_LINK_STATUSES, PageFailure
from swarm.client.jobs.remedies import build_remedy
from swarm.client.jobs.report import JobFinding, JobReport, Severity
from swarm.model import Reason
from swarm.system.text.counts import number_of

if TYPE_CHECKING:
    from swarm.apps.crawler.spiders.bridge import Finish, Totals
    from swarm.wire import JobView


def report_spider(job: JobView, totals: Totals, finish: Finish) -> JobReport:
    """Report on the requests without a response, the responses that the spider ignored, and its errors."""
    findings = [*_list_failures(totals), *_list_ignored(totals, finish)]
    errors = {
        catalog.DOWNLOAD_ERRORS: finish.download_errors,
        catalog.SPIDER_ERRORS: finish.errors,
        catalog.FEED_ERRORS: finish.feed_errors,
    }
    for kind, (count, example) in errors.items():
        if count:
            findings.append(kind.create(count, example))
    if finish.reason != "finished":  # a spider that has enough items closes itself
        findings.append(catalog.CLOSED_SPIDER.create(reason=finish.reason))
    has_only_failures = bool(totals.failures) and not totals.responses
    return JobReport(job=job, findings=tuple(findings), pages=totals.responses, has_only_failures=has_only_failures)


def _list_failures(totals: Totals) -> Iterator[JobFinding]:
    for reason, count in totals.failures.most_common():
        url, detail = totals.examples[reason]
        failure = PageFailure.read(url, reason, detail)
        is_skipped = reason == Reason.ROBOTS
        yield JobFinding(
            code=reason,
            severity=Severity.NOTE if is_skipped else Severity.GAP,
            count=count,
            message=f"{number_of(count, 'request')} {'skipped' if is_skipped else 'failed'}: {reason}",
            example=failure.example,
            remedy=build_remedy(failure.advice),
            source="failure",
        )


def _list_ignored(totals: Totals, finish: Finish) -> Iterator[JobFinding]:
    examples = {status: url for url, status in totals.error_statuses.items()}
    for status, count in finish.ignored.items():
        finding = catalog.IGNORED_RESPONSES.create(count, examples.get(status, ""), status=status)
        # Without any item, the missing page may be the start URL.
        if finish.has_items and status in (*BROKEN_LINK_STATUSES, HTTPStatus.GONE):
            finding = replace(finding, severity=Severity.NOTE, remedy=(), source="failure")
        yield finding
