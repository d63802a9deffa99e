"""A job's report and its findings. Every interface only formats them."""

from __future__ import annotations

from enum import StrEnum
from typing import Final, Literal

from msgspec.structs import force_setattr

from swarm.client.jobs.remedies import Remedy, format_remedy
from swarm.wire import JobView, Response

#: The code of the doubt about a report that was built without reading the job's results.
UNCHECKED: Final = "unchecked"


class Severity(StrEnum):
    """What a finding means for a job's data."""

    #: Nothing that the job's options asked for is missing.
    NOTE = "note"
    #: Data may be missing, but there is no proof.
    DOUBT = "doubt"
    #: Data is missing, so the job is incomplete.
    GAP = "gap"
    #: The run as a whole cannot be trusted.
    BAD = "bad"


class JobFinding(Response, frozen=True, kw_only=True):
    """One fact about a job's data. ``code`` is stable, whereas ``message`` may change between releases."""

    code: str
    severity: Severity
    #: The number of affected pages, rows or links.
    count: int
    message: str
    #: One affected URL, with any details.
    example: str = ""
    remedy: Remedy = ()
    #: The code of a ``failure`` is a task failure reason, and that of a ``skip`` is a reason for not following links.
    source: Literal["results", "failure", "skip"] = "results"
    #: The user's own limit that the job reached, such as ``--max-pages 50``.
    limit: str = ""
    #: For a ``failure``, a number that is the same in two runs if the same URLs failed.
    checksum: int = 0

    def describe(self, remedy: str | None = None) -> str:
        """Describe the finding in one line. The remedy is worded for the command line unless it is given."""
        remedy = format_remedy(self.remedy) if remedy is None else remedy
        return describe_finding(self.message, self.example, remedy)


def describe_finding(message: str, example: str, remedy: str) -> str:
    """Join the parts of a finding, of which the last two may be empty."""
    text = message
    if example:
        text += f", such as {example}"
    if remedy:
        text += f"; {remedy}"
    return text


class JobReport(Response, frozen=True, kw_only=True):
    """The findings on a job, and the verdict that follows from them."""

    job: JobView
    #: ``incomplete`` if a finding is a gap or bad. Otherwise ``complete``, or ``unchecked`` if the results are unread.
    verdict: Literal["complete", "incomplete", "unchecked"] | None = None
    findings: tuple[JobFinding, ...]
    #: The number of pages that were fetched and kept. Sitemaps and feeds count only if there are no others.
    pages: int = 0
    #: True if pages failed or opted out, and no other page was fetched.
    has_only_failures: bool = False

    def __post_init__(self) -> None:
        verdict = "complete"
        if self.gaps:
            verdict = "incomplete"
        elif self.find(UNCHECKED):
            verdict = "unchecked"
        force_setattr(self, "verdict", verdict)

    @property
    def is_complete(self) -> bool:
        return self.verdict == "complete"

    @property
    def gaps(self) -> list[JobFinding]:
        """The findings that make the job incomplete."""
        return self.select(Severity.GAP, Severity.BAD)

    @property
    def failures(self) -> list[JobFinding]:
        """The findings on pages that failed, starting with the gaps."""
        return [gap for gap in self.gaps if gap.source == "failure"] + self.dead_links

    @property
    def dead_links(self) -> list[JobFinding]:
        """The failures that leave the job complete."""
        return [note for note in self.select(Severity.NOTE) if note.source == "failure"]

    @property
    def limits(self) -> list[str]:
        return [note.limit for note in self.select(Severity.NOTE) if note.limit]

    @property
    def headline(self) -> str:
        """The verdict for people, as in ``Complete, up to --max-pages 50``."""
        if self.is_complete and self.limits:
            return f"Complete, up to {' and '.join(self.limits)}"
        return str(self.verdict).capitalize()

    def select(self, *severities: Severity) -> list[JobFinding]:
        return [finding for finding in self.findings if finding.severity in severities]

    def find(self, code: str) -> JobFinding | None:
        """Return the first finding with a code. Failures are left out, because a plugin may use any reason."""
        return next((one for one in self.findings if one.code == code and one.source != "failure"), None)
