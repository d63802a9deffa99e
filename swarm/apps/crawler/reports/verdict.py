"""A job's report as Python callers get it: a ``Verdict``, log messages and exceptions."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import attrs

from swarm.apps.crawler.links.skips import Skip
from swarm.apps.crawler.reports import catalog
from swarm.apps.crawler.reports.builder import read_report
from swarm.apps.crawler.reports.decisions import ExitCode, exit_code
from swarm.client.jobs.remedies import RemedyStep, format_flags, format_options, format_remedy
from swarm.client.jobs.report import JobFinding, JobReport, Severity, describe_finding
from swarm.errors import BadRun, IncompleteRun, SwarmError

if TYPE_CHECKING:
    from swarm.client.client import Client

#: Besides failures and limits, these notes are logged as warnings, which Python prints by default.
_WARNED_NOTES: Final = (Skip.NOFOLLOW, catalog.OPT_OUTS.code, catalog.GUESSES.code, catalog.ROWS_WITHOUT_KEY.code)
#: The options that ``crawl()`` takes in its ``request`` argument.
_REQUEST_KEYS: Final = {
    "cookie": 'request["cookies"]',
    "header": 'request["headers"]',
    "login": 'request["login"]',
    "proxy": 'request["proxy"]',
    "no-cookie-jar": 'request["cookie_jar"]',
    "login-check": 'request["login"]["check"]',
}


@attrs.frozen
class Gap:
    """One way in which a job may lack data.

    Attributes:
        reason: The finding's code, as listed in ``docs/reference/findings.md``.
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
        return describe_finding(self.cause, self.example, self.remedy)


@attrs.frozen
class Verdict:
    """Whether a job has all the data that its options asked for. ``str()`` describes it in one line.

    Attributes:
        gaps: The ways in which it may lack data.
        dead_links: The pages that a crawl found but that do not exist or that robots.txt disallows, and the pages that
            opt out of the job's purpose.
        limits: The user's own limits that the crawl reached, such as ``--max-pages 50``.
        doubts: Signs that data may be missing, such as a field without any value. They do not make the job incomplete.
    """

    gaps: tuple[Gap, ...] = ()
    dead_links: tuple[Gap, ...] = ()
    limits: tuple[str, ...] = ()
    doubts: tuple[Gap, ...] = ()

    @classmethod
    def of(cls, report: JobReport) -> Verdict:
        """Return the view of a job's report."""
        return cls(
            gaps=tuple(map(_describe, report.gaps)),
            dead_links=tuple(map(_describe, report.dead_links)),
            limits=tuple(report.limits),
            doubts=tuple(map(_describe, report.select(Severity.DOUBT))),
        )

    @property
    def is_complete(self) -> bool:
        """True if there are no gaps."""
        return not self.gaps

    def __str__(self) -> str:
        if self.gaps:
            return "Incomplete: " + ". ".join(map(str, self.gaps))
        return f"Complete, up to {' and '.join(self.limits)}" if self.limits else "Complete"


def format_keywords(step: RemedyStep) -> str:
    """Word a step for a caller of ``crawl()``."""
    if step.command:
        return format_flags(step)
    name = next(iter(step.options))
    if name in _REQUEST_KEYS:
        return _REQUEST_KEYS[name]
    return f"options={format_options(step)}" if all(step.options.values()) else f'options["{name}"]'


def _describe(finding: JobFinding) -> Gap:
    remedy = format_remedy(finding.remedy, format_keywords)
    return Gap(finding.code, finding.message, finding.example, remedy, is_failure=finding.source == "failure")


def read_verdict(client: Client, job: str) -> Verdict:
    """Wait for a job to finish, read its results, and return whether they are complete.

    Example:
        ::

            for gap in read_verdict(client, job).gaps:
                print(gap.cause, gap.remedy)
    """
    return Verdict.of(read_report(client, job))


def log_report(report: JobReport, log: logging.Logger) -> None:
    """Log a report's notes, doubts and repairs, and then its verdict."""
    for note in report.select(Severity.NOTE):
        is_warning = note.source == "failure" or note.limit or note.code in _WARNED_NOTES
        log.log(logging.WARNING if is_warning else logging.INFO, "%s", _describe(note))
    for doubt in report.select(Severity.DOUBT):
        log.warning("%s", _describe(doubt))
    for repair in report.job.repairs:
        log.warning("%s", repair.describe(report.job.id))
    log.log(logging.INFO if report.is_complete else logging.WARNING, "%s", Verdict.of(report))


def raise_for_report(report: JobReport, *, strict: bool = False) -> None:
    """Raise an exception unless a command would exit with 0."""
    if exit_code(report, strict=strict) == ExitCode.OK:
        return
    if unreadable := report.find(catalog.UNREADABLE.code):
        raise SwarmError(f"unreadable results: {unreadable.count}, such as {unreadable.example}")
    for warning in report.job.warnings:
        if warning.is_bad_run:
            parts = (warning.message, f"see {', '.join(warning.pages)}", warning.diagnosis, warning.repair)
            raise BadRun("; ".join(filter(None, parts)))
    verdict = Verdict.of(report)
    if verdict.gaps:
        raise IncompleteRun(str(verdict))
    raise IncompleteRun(f"strict does not accept broken links: {'. '.join(map(str, verdict.dead_links))}")


def raise_for_crawl(report: JobReport, *, strict: bool) -> None:
    """Raise the exception that corresponds to the exit code of ``swarm crawl``."""
    if report.has_only_failures and not report.find(catalog.UNREADABLE.code):
        causes = report.failures or report.gaps  # cancelled tasks are not failures
        raise SwarmError(f"no page could be fetched: {_describe(causes[0])}")
    raise_for_report(report, strict=strict)
