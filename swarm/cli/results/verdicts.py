"""Printing of a job's report."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from swarm.apps.crawler.links.skips import Skip
from swarm.apps.crawler.reports import catalog
from swarm.apps.crawler.reports.status import report_status
from swarm.cli.base import print_notice, print_warning
from swarm.cli.output import format_advice
from swarm.cli.results.fields import print_repairs, print_warnings
from swarm.client.jobs.report import JobFinding, JobReport, Severity
from swarm.wire import JobView

#: The root's warnings are printed in full before the verdict, which only refers to them.
_REFERENCES: Final = {
    catalog.BAD_RUN.code: "the run is bad (see the warning above)",
    catalog.BROKEN_FIELD.code: "a field broke (see the warning above)",
}


def print_report(report: JobReport, *, is_quiet: bool = False) -> None:
    """Print a report, except the notes on skipped links. ``is_quiet`` omits a verdict without any reservation."""
    print_notes(note for note in report.select(Severity.NOTE) if note.source != "skip")
    print_verdict(report, is_quiet=is_quiet)


def print_notes(notes: Iterable[JobFinding]) -> None:
    for note in notes:
        remedy = f" ({format_advice(note.remedy)})" if note.remedy else ""
        print_notice(note.message + remedy + (note.example and f"\n    such as {note.example}"))


def print_verdict(report: JobReport, *, is_quiet: bool = False) -> None:
    """Print a report's doubts, the root's repairs and warnings, and the verdict."""
    doubts = report.select(Severity.DOUBT)
    for doubt in doubts:
        print_warning(f"{doubt.describe(remedy='')}\n    {format_advice(doubt.remedy)}")
    print_repairs(report.job)
    print_warnings(report.job.warnings)
    if report.gaps:
        _print_gaps(report.gaps)
    elif report.is_complete and (doubts or report.limits or not is_quiet):
        print_notice(f"{report.headline}{', unless a warning above applies' if doubts else ''}.")


def print_budget_stop(job: JobView) -> None:
    """Print that a crawl ran out of budget, if it did. This needs no results."""
    if stop := report_status(job).find(Skip.BUDGET):
        _print_gaps([stop])


def _print_gaps(gaps: Iterable[JobFinding]) -> None:
    blocks = dict.fromkeys("\n  ".join(_format_gap(gap)) for gap in gaps)
    print_notice("\n  ".join(["Incomplete:", *blocks]))


def _format_gap(gap: JobFinding) -> Iterator[str]:
    if gap.source == "results" and gap.code in _REFERENCES:
        yield _REFERENCES[gap.code]
        return
    yield gap.message
    if gap.example:
        yield f"    such as {gap.example}"
    if gap.remedy:
        yield f"    {format_advice(gap.remedy)}"
