"""A job's status and rows, as a model receives them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

import attrs
import orjson

from swarm.apps.crawler.jobs.options import OPTIONS
from swarm.apps.crawler.links.skips import Skip
from swarm.apps.crawler.mcp.paging import PagedText
from swarm.apps.crawler.mcp.policy import CRAWL_OPTIONS
from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.apps.crawler.reports.catalog import UNINSPECTED, UNREADABLE
from swarm.apps.crawler.reports.status import DEFAULT_MAX_PAGES
from swarm.client.client import Client, Result
from swarm.client.jobs.remedies import RemedyStep, format_flags, format_options, format_remedy
from swarm.client.jobs.report import JobFinding, JobReport, Severity
from swarm.errors import SwarmError
from swarm.model import TERMINAL, Status
from swarm.wire import JobView

#: Messages quote URLs and errors that a site controls.
MAX_MESSAGE_CHARS: Final = 600
MAX_MESSAGES: Final = 10
#: The tool that does the work of each command.
_TOOLS: Final = {"try": "try_fields", "retry": "start_job", "results": "get_rows", "watch": "get_status"}
_ARGUMENTS: Final = frozenset(OPTIONS[name].key for name in CRAWL_OPTIONS)


@attrs.frozen(kw_only=True)
class JobRows:
    """The rows of a finished job, and its report."""

    report: JobReport
    row_count: int
    first_result: Result | None
    _rows: PagedText

    @property
    def is_cacheable(self) -> bool:
        """False if another attempt may read more."""
        return not (self.report.find(UNREADABLE.code) or self.report.find(UNINSPECTED.code))

    def describe(self) -> dict[str, Any]:
        """Return the verdict, with the findings."""
        report = self.report
        is_one_page = report.job.crawl is not None and report.job.crawl.rules.scope == "page"
        notes = [note for note in report.select(Severity.NOTE) if not (is_one_page and note.source == "skip")]
        doubts = report.select(Severity.DOUBT)
        return {
            "complete": report.is_complete,
            "verdict": report.headline + (", unless a doubt applies" if doubts and report.is_complete else ""),
            "gaps": shorten(map(_describe, report.gaps)),
            "doubts": shorten(map(_describe, doubts)),
            "notes": shorten(map(_describe, notes)),
        }

    def raise_for_failure(self) -> None:
        """Raise ``SwarmError`` if a page failed."""
        if failures := self.report.failures:
            raise SwarmError(failures[0].describe(remedy=""))

    def read_rows(self, cursor: str | None) -> dict[str, Any]:
        """Return the rows at a cursor, or a fragment of a row that does not fit in a response."""
        part = self._rows.read(cursor)
        rows = [] if part.is_fragment else [orjson.loads(line) for line in part.text.encode().splitlines()]
        fragment = {"row_fragment": part.text} if part.is_fragment else {}
        return {"rows": rows, **fragment, "total_rows": self.row_count, "next_cursor": part.next_cursor}


def load_rows(client: Client, job: JobView, *, max_pages: int = DEFAULT_MAX_PAGES) -> JobRows:
    """Download a finished job's results. ``max_pages`` is the server's limit, which the model did not choose."""
    builder = ReportBuilder(job)
    first_result = None
    row_count = 0

    def encode_rows() -> Iterator[bytes]:
        nonlocal first_result, row_count
        for result in client.results(job.id):
            first_result = first_result or result
            row_count += len(result.records)
            builder.add(result)
            for record in result.records:
                yield orjson.dumps({"_url": result.urls[0]} | record, option=orjson.OPT_APPEND_NEWLINE)

    rows = PagedText(encode_rows())
    report = builder.finish(client, imposed_max_pages=max_pages)
    return JobRows(report=report, row_count=row_count, first_result=first_result, rows=rows)


def _describe(finding: JobFinding) -> str:
    """Describe a finding for a model. A note loses a remedy that no tool can apply."""
    if finding.code == Skip.MAX_PAGES and finding.severity is Severity.GAP:
        return finding.describe("narrow the crawl, or ask the user to raise swarm mcp --max-pages")
    is_available = all(_is_available(part) for part in finding.remedy if isinstance(part, RemedyStep))
    if finding.severity is Severity.NOTE and not is_available:
        return finding.describe("")
    return finding.describe(format_remedy(finding.remedy, _format_step))


def _is_available(step: RemedyStep) -> bool:
    return step.command[0] in _TOOLS if step.command else step.options.keys() <= _ARGUMENTS


def _format_step(step: RemedyStep) -> str:
    if not _is_available(step):
        return f"{format_flags(step)} (user only)"
    if step.command:
        return _TOOLS[step.command[0]]
    return format_options(step) if all(step.options.values()) else f'"{next(iter(step.options))}"'


def count_finished(job: JobView) -> int:
    return sum(job.counts.get(status, 0) for status in TERMINAL)


def explain_wait(client: Client, job: JobView) -> list[str]:
    """Return the reasons why an unfinished job may not be making progress."""
    reasons = [f"{stall.message}; {stall.hint}" for stall in job.stalls]
    status = Status.PENDING if job.counts.get(Status.PENDING) else Status.WAITING
    if not job.counts.get(Status.ACTIVE) and (task := next(client.tasks(job=job.id, status=status), None)):
        why = client.why(task.id)
        reasons += [
            why["message"],
            *(one["refusal"]["message"] for one in why.get("workers", ()) if one.get("refusal")),
        ]
    return shorten(dict.fromkeys(reasons))


def shorten(messages: Iterable[object]) -> list[str]:
    """Limit the number and the length of messages."""
    texts = [text if len(text) <= MAX_MESSAGE_CHARS else f"{text[:MAX_MESSAGE_CHARS]}…" for text in map(str, messages)]
    return texts if len(texts) <= MAX_MESSAGES else [*texts[:MAX_MESSAGES], f"and {len(texts) - MAX_MESSAGES} more"]
