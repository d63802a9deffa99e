"""The process that writes a scheduled run to its output, started by ``rendezvous.apps.crawler.deliveries``.

It reads an ``ExportRequest`` from stdin and writes a ``DeliveryView`` to stdout. Nobody watches it, so it is stricter
than ``swarm results -o``: a bad run is not written even to a new file, where it would pass for a good one.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from functools import partial
from typing import Any, Final

import attrs

from swarm.apps.crawler.links.skips import PAGINATION_ENDS, Skip
from swarm.apps.crawler.outputs.guard import has_values
from swarm.apps.crawler.outputs.saving import default_rows, save
from swarm.apps.crawler.outputs.target import ARCHIVE_FORMATS, Target, read_target
from swarm.apps.crawler.reports import catalog
from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.apps.crawler.reports.decisions import PendingOutput, Replacement, may_replace
from swarm.cli.options.output import without_ids
from swarm.client.client import Client, Result
from swarm.client.jobs.report import JobReport, Severity
from swarm.errors import BadRun, SwarmError
from swarm.model import Status
from swarm.protocol.deliveries import DeliveryState, DeliveryView, ExportRequest
from swarm.system.files.outfile import clean_up_on_signals
from swarm.system.platform.processes import exit_with_parent
from swarm.system.process.portable import sync_file
from swarm.system.text.counts import number_of
from swarm.wire import decode, encode

#: The root's requests take priority over an export.
NICENESS: Final = 10


class _Unreadable(Exception):
    """A stored result cannot be read, perhaps only for now."""


def export(request: ExportRequest) -> DeliveryView:
    """Write a finished run, and return the outcome."""
    outcome = partial(DeliveryView, location=request.name)
    output = request.output

    def select_rows(result: Result) -> Iterator[dict[str, Any]]:
        return without_ids(default_rows(result), output.no_ids)

    builder = None
    try:
        target = attrs.evolve(read_target(output.location, output.format, table=output.table), name=request.name)
        with Client(request.url, request.key) as client:
            builder = ReportBuilder(client.job(request.job))
            write = partial(save, client, request.job, target, rows=select_rows, save_downloads=False, builder=builder)
            if request.force:
                rows = write(force=True)
            else:
                _check_run(client, builder, target)
                rows = write(each=_check_readable)
            _sync(target)
            if files := builder.build().find(catalog.FILES.code):
                builder.count(catalog.UNWRITTEN_FILES, count=files.count)
            if request.is_truncated:
                builder.count(catalog.TRUNCATED_LIST)
            report = builder.finish(client)
    except BadRun as exc:
        doubts = builder.build().select(Severity.DOUBT) if builder else []
        return outcome(state=DeliveryState.WITHHELD, detail="; ".join([str(exc), *(one.message for one in doubts)]))
    except _Unreadable as exc:
        return outcome(state=DeliveryState.FAILED, detail=str(exc))
    except (SwarmError, OSError) as exc:
        detail = f"cannot write {request.name}; the operator can see the error"
        return outcome(state=DeliveryState.FAILED, detail=detail, error=str(exc))
    return _describe_delivery(report, request.name, rows)


def _describe_delivery(report: JobReport, location: str, rows: int) -> DeliveryView:
    # A run without rows is written only by force.
    gaps = [gap for gap in report.gaps if gap.code != catalog.NO_ROWS.code]
    ends = [note for note in report.select(Severity.NOTE) if note.source == "skip" and note.code in PAGINATION_ENDS]
    details = [finding.message for finding in (*gaps, *report.select(Severity.DOUBT), *report.dead_links, *ends)]
    details += [f"up to {limit}" for limit in report.limits]
    # A site can outgrow a limit long after the schedule was made, so the operator is alerted.
    page_limit = report.find(Skip.MAX_PAGES)
    return DeliveryView(
        state=DeliveryState.INCOMPLETE if gaps else DeliveryState.DELIVERED,
        location=location,
        rows=rows,
        detail=", ".join(details) or None,
        error=page_limit.message if page_limit and not gaps else None,
    )


def _sync(target: Target) -> None:
    """Make a new file survive a power failure, because the root may delete the job once it is delivered."""
    if target.has_content:
        for path in (target.location, os.path.dirname(target.location)):
            descriptor = os.open(path, os.O_RDONLY)
            try:
                sync_file(descriptor)
            finally:
                os.close(descriptor)


def _check_run(client: Client, builder: ReportBuilder, target: Target) -> None:
    """Raise ``BadRun`` if a run must not be written at all. A new table gets rows at once, so this comes first."""
    builder.refresh(client)
    report = builder.build()
    has_data = partial(_has_data, is_archive=target.format in ARCHIVE_FORMATS)
    output = PendingOutput(has_new_data=any(map(has_data, client.results(report.job.id))), is_unattended=True)
    match may_replace(report, output):
        case Replacement.CANCELLED:
            raise BadRun(f"the run was cancelled with {number_of(report.job.counts[Status.CANCELLED], 'task')} left")
        case Replacement.BAD_RUN:
            raise BadRun(report.select(Severity.BAD)[0].message)
        case Replacement.EMPTY:
            raise BadRun("the run produced no rows")


def _has_data(result: Result, *, is_archive: bool) -> bool:
    _check_readable(result)
    if is_archive:
        return result.manifest is not None
    return has_values(result.records) if result.records else any(default_rows(result))


def _check_readable(result: Result) -> None:
    if result.problem is not None:
        raise _Unreadable(f"cannot read the result of task {result.task}: {result.problem}")


def main() -> None:
    exit_with_parent(int(sys.argv[1]))
    os.nice(NICENESS)
    with clean_up_on_signals(), open(os.dup(sys.stdout.fileno()), "wb") as response:
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # a library's output must not corrupt the response
        response.write(encode(export(decode(sys.stdin.buffer.read(), ExportRequest))))


if __name__ == "__main__":
    main()
