"""The two decisions that follow from a report: a command's exit code, and whether an output may be replaced."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, IntEnum, auto
from typing import Final, NamedTuple

from swarm.apps.crawler.reports import catalog
from swarm.client.jobs.report import JobFinding, JobReport, Severity
from swarm.model import Reason, Status

#: A table is updated page by page, and this many pages can really become empty at once.
MAX_EMPTIED_PAGES: Final = 4


class ExitCode(IntEnum):
    OK = 0
    UNAVAILABLE = 1
    INCOMPLETE = 4
    BROKEN = 6


def exit_code(report: JobReport, *, strict: bool = False, is_output_kept: bool = False) -> ExitCode:
    """Return the exit code of a command that waits for a job or reads its results.

    Args:
        report: The job's report.
        strict: Broken links count as gaps.
        is_output_kept: The run was not allowed to replace the command's output.
    """
    if report.find(catalog.UNREADABLE.code) or report.find(catalog.UNSAVED_BODIES.code):
        return ExitCode.UNAVAILABLE
    if is_output_kept or report.job.warnings:
        return ExitCode.BROKEN
    has_broken_links = any(link.code not in (Reason.ROBOTS, Reason.OPTED_OUT) for link in report.dead_links)
    if report.gaps or (strict and has_broken_links):
        return ExitCode.INCOMPLETE
    return ExitCode.OK


def crawl_exit_code(report: JobReport, *, strict: bool, is_output_kept: bool = False) -> ExitCode:
    """Return the exit code of a crawl or a spider, which has not started if none of its pages could be fetched."""
    if report.has_only_failures:
        return ExitCode.UNAVAILABLE
    return exit_code(report, strict=strict, is_output_kept=is_output_kept)


class PendingOutput(NamedTuple):
    """What is known about an output just before a run is written to it."""

    #: The run has a value, or a page for an archive.
    has_new_data: bool
    has_previous_data: bool = False
    #: The run's gaps that the previous data has too.
    repeated_gaps: Sequence[JobFinding] = ()
    #: The run's doubts that the previous data does not have.
    new_doubts: Sequence[JobFinding] = ()
    is_table: bool = False
    #: Nobody watches the export, so a bad run in a new file would pass for a good one.
    is_unattended: bool = False


class Replacement(Enum):
    """Whether a run may be written. The last four are reasons why not."""

    ALLOWED = auto()
    UNLESS_SMALLER = auto()
    ALL_FAILED = auto()
    CANCELLED = auto()
    BAD_RUN = auto()
    EMPTY = auto()


def may_replace(report: JobReport, output: PendingOutput) -> Replacement:
    """Return whether a run may be written to an output, unless the user forces it."""
    if not (output.has_previous_data or output.is_unattended):
        return Replacement.ALLOWED
    job = report.job
    pages = job.total - job.counts.get(Status.FAILED, 0)
    if output.is_unattended and job.counts.get(Status.CANCELLED):
        return Replacement.CANCELLED
    if not (output.has_new_data or pages or output.is_unattended):
        return Replacement.ALL_FAILED
    if report.select(Severity.BAD):
        return Replacement.BAD_RUN
    if not output.has_new_data and not (output.is_table and pages <= MAX_EMPTIED_PAGES):
        return Replacement.EMPTY
    return Replacement.ALLOWED if _may_shrink(report, output) else Replacement.UNLESS_SMALLER


def _may_shrink(report: JobReport, output: PendingOutput) -> bool:
    new_gaps = [gap for gap in report.gaps if gap not in output.repeated_gaps]
    # A table keeps the rows of pages that failed.
    return not output.new_doubts and all(output.is_table and gap.source == "failure" for gap in new_gaps)
