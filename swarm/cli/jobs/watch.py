"""The ``swarm watch`` command."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

import click

from swarm.apps.crawler.reports.builder import read_report
from swarm.apps.crawler.reports.decisions import exit_code
from swarm.cli.base import EXIT_FIELD_DROPPED, as_json, expect_job, job_argument, print_notice
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.local import format_options, keeps_running, local_options, open_swarm
from swarm.cli.output import counts_text, print_json_lines
from swarm.cli.payments.costs import print_cost
from swarm.cli.progress import show_progress
from swarm.cli.references import latest_job
from swarm.cli.results.verdicts import print_report
from swarm.client.jobs.report import JobReport
from swarm.errors import JobPaused, UnreachableError
from swarm.model import Status
from swarm.system.process.command_line import EXIT_INTERRUPTED, Command, print_error
from swarm.system.text.counts import number_of

if TYPE_CHECKING:
    from swarm.client.client import Client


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

    Exits with code 4 if the job is incomplete.

    If you are not logged in to a swarm, this resumes the job locally, using the options under "Local crawls".
    """
    with open_swarm(local_settings, render=None) as client:
        job = latest_job(client, job)
        with expect_job(client, job):
            if as_json:
                print_json_lines(client.watch(job))
                return exit_code(read_report(client, job))
            return watch_job(client, job, local_settings, is_timed=False)


def watch_job(
    client: Client,
    job: str,
    local_settings: Mapping[str, Any] = MappingProxyType({}),
    *,
    export: Callable[[], int] | None = None,
    is_timed: bool = True,
) -> int:
    """Show a job's progress and summary on stderr, and return the exit code. Ctrl-C does not cancel the job.

    ``local_settings`` are repeated in the hint on how to resume. ``export`` writes the rows while it shows the
    progress, and returns the exit code. ``is_timed`` reports the wait as the job's duration, which is wrong if the job
    began earlier.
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
        return export_code
    report = read_report(client, job)
    _print_summary(client, report)
    return exit_code(report)


def _print_summary(client: Client, report: JobReport) -> None:
    job = report.job
    if (failures := job.counts.get(Status.FAILED, 0) - job.opted_out) > 1:
        print_notice(f"to list all {number_of(failures, 'failure')}: swarm ls {job.id} --status failed")
    print_cost(client, job.id)
    print_report(report)
    if job.counts.get(Status.COMPLETED):
        print_notice(f"to print the results: swarm results {job.id}")
