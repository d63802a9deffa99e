"""The ``swarm watch`` command."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from itertools import islice
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

import click
from msgspec.structs import replace

from swarm.cli.base import EXIT_FIELD_DROPPED, as_json, expect_job, job_argument, print_notice
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.local import format_options, keeps_running, local_options, open_swarm
from swarm.cli.output import counts_text, failure_text, print_json_lines
from swarm.cli.payments.costs import print_cost
from swarm.cli.progress import show_progress
from swarm.cli.references import latest_job
from swarm.cli.results.verdicts import print_report
from swarm.content.task_names import name_task
from swarm.crawler.reports.builder import MAX_JUDGED_TASKS, read_report
from swarm.crawler.reports.decisions import exit_code
from swarm.crawler.reports.status import report_status
from swarm.errors import JobPaused, UnreachableError
from swarm.formatting.counts import number_of
from swarm.jobs.report import UNCHECKED, JobReport
from swarm.model import Status
from swarm.process.command_line import EXIT_INTERRUPTED, Command, print_error

if TYPE_CHECKING:
    from swarm.client import Client
    from swarm.wire import JobView

#: The number of failed tasks in which a summary looks for examples.
MAX_INSPECTED_TASKS: Final = 200


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Show a job's progress until it finishes.",
    examples=[
        ("watch the latest job", "swarm watch"),
        (
            "wait for a job and print its final status",
            "swarm watch 01920000-0000-7000-8000-000000000000 --json | tail -1",
        ),
    ],
)
@job_argument
@local_options
@as_json
def watch(job: str | None, local_settings: Mapping[str, Any], as_json: bool) -> int:
    """Show a job's progress until it finishes. JOB defaults to the latest job.

    If you are not logged in to a swarm, this resumes the job locally, using the options under "Local crawls".
    """
    with open_swarm(local_settings, render=None) as client:
        job = latest_job(client, job)
        with expect_job(client, job):
            if as_json:
                print_json_lines(client.watch(job))
                return 0
            return watch_job(client, job, local_settings, is_timed=False)


def watch_job(
    client: Client,
    job: str,
    local_settings: Mapping[str, Any] = MappingProxyType({}),
    *,
    strict: bool = False,
    export: Callable[[], int] | None = None,
    is_timed: bool = True,
) -> int:
    """Show a job's progress and summary on stderr, and return the exit code. Ctrl-C does not cancel the job.

    ``local_settings`` are repeated in the hint on how to resume. If ``strict`` is set, failed or cancelled tasks
    and field warnings make the exit code non-zero. ``export`` writes the rows while it shows the progress, and returns
    its own exit code. ``is_timed`` reports the wait as the job's duration, which is wrong if the job began earlier.
    """
    started = time.monotonic()
    try:
        export_code = export() if export else 0
        if export_code == EXIT_INTERRUPTED:
            raise KeyboardInterrupt
        view = client.job(job) if export else show_progress(client, job)
    except KeyboardInterrupt:
        is_running = keeps_running(client, job)
        state, action = ("the job is still running", "reattach") if is_running else ("paused", "resume")
        command = "rerun this command" if export else f"swarm watch {job}{format_options(local_settings)}"
        print_notice(f"\n{state}\nto {action}: {command}")
        print_notice(f"to cancel: swarm cancel {job}")
        return EXIT_INTERRUPTED
    except JobPaused as exc:
        print_error(str(exc), exc.hint)
        return EXIT_FIELD_DROPPED
    except UnreachableError as exc:
        if not export:  # without an output, rerunning a submission creates another job
            exc.hint = (
                f"job {job} is saved; once the root is back, run: swarm watch {job}{format_options(local_settings)}"
            )
        raise
    duration = f" in {time.monotonic() - started:.1f} s" if is_timed else ""
    print_notice(f"done{duration}: {counts_text(view)}")
    if export:  # it has printed the report
        print_cost(client, job)
        report = report_status(view)
    else:
        report = _read_report(client, view)
        _print_summary(client, report)
    return exit_code(report, "wait") if strict and not export_code else export_code


def _read_report(client: Client, job: JobView) -> JobReport:
    if job.total <= MAX_JUDGED_TASKS:
        return read_report(client, job.id)
    warnings = client.warnings(job.id)
    return report_status(replace(client.job(job.id), warnings=warnings))


def _print_summary(client: Client, report: JobReport) -> None:
    """Print a job's cost and report. If the report lacks the failures, first print an example for each reason."""
    job = report.job
    if job.counts.get(Status.FAILED) and report.find(UNCHECKED):
        examples: dict[str, str] = {}  # by reason
        for task in islice(client.tasks(job=job.id, status=Status.FAILED), MAX_INSPECTED_TASKS):
            reason = task.reason or task.status
            examples.setdefault(reason, failure_text(reason, name_task(task), task.detail))
        print_notice("\n".join(examples.values()))
    if (failures := job.counts.get(Status.FAILED, 0) - job.opted_out) > 1:
        print_notice(f"to list all {number_of(failures, 'failure')}: swarm ls {job.id} --status failed")
    print_cost(client, job.id)
    print_report(report)
    if job.counts.get(Status.COMPLETED):
        print_notice(f"to print the results: swarm results {job.id}")
