"""The ``swarm fields`` command, and the field warnings that other commands print."""

from __future__ import annotations

import sys
from collections.abc import Iterable

import click

from swarm.cli.base import as_json, connect, expect_job, job_argument, print_notice
from swarm.cli.output import print_json
from swarm.cli.references import latest_job
from swarm.cli.tables import print_table
from swarm.system.process.command_line import Command
from swarm.system.text.counts import number_of
from swarm.system.text.terminal import fit
from swarm.wire import ACCESS_LOST, FieldWarning, JobView


@click.command(
    cls=Command,
    short_help="Show how often each field was found.",
    examples=[
        ("inspect the latest job", "swarm fields"),
        ("confirm that the site no longer shows prices", "swarm fields JOB --accept price"),
    ],
)
@job_argument
@click.option(
    "--accept",
    multiple=True,
    metavar="FIELD",
    help="Accept the change in this field: clear its warning and use this run as the baseline.",
)
@as_json
def fields(job: str | None, accept: tuple[str, ...], as_json: bool) -> None:
    """Show each field's coverage, type and an example value. JOB defaults to the latest job.

    Coverage is compared with the last good run of the same crawl or URL list. For fast jobs, it is based on a sample of
    the pages.
    """
    with connect() as client:
        job = latest_job(client, job)
        with expect_job(client, job):
            view = client.end_warnings(job, accept, "accepted") if accept else client.fields(job)
    if as_json:
        print_json(view)
        return
    rows = (
        (field.name, field.now.found, field.now.gives, field.before and field.before.found, field.now.example)
        for field in view.fields
    )
    empty_message = f"job {job} has no extracted fields yet; to select another job, run: swarm fields JOB"
    print_table(("field", "found", "type", "last run", "example"), rows, empty=empty_message, cut=("example",))
    if view.fields:
        print_notice(f"based on {number_of(view.pages, 'page')}")
    for repair in view.repairs:
        print_notice(repair.describe(job))
    print_warnings(view.warnings)


def warning_lines(warnings: Iterable[FieldWarning]) -> list[str]:
    """Format warnings with their example URLs and remedies."""
    shown = [*warnings]
    # Fields also go missing when the site locks a run out, but new selectors would not help then.
    shown = [warning for warning in shown if warning.field == ACCESS_LOST] or shown
    shown.sort(key=lambda warning: warning.is_bad_run)
    lines = [f"warning: {warning.message}" for warning in shown]
    lines += [f"         {line}" for line in dict.fromkeys(warning.diagnosis for warning in shown) if line]
    lines += [f"         {url}" for url in dict.fromkeys(url for warning in shown for url in warning.pages)]
    repairs = dict.fromkeys(warning.repair for warning in shown)  # fields that broke together share one
    return [*lines, *(f"         {repair}" for repair in repairs)]


def print_warnings(warnings: Iterable[FieldWarning]) -> None:
    """Print warnings to stderr."""
    for line in warning_lines(warnings):
        click.echo(fit(line, sys.stderr, indent=len("warning: ")), err=True)


def print_repairs(job: JobView) -> None:
    """Print the selectors that were replaced, or that the job's rows may still change."""
    for repair in job.repairs:
        print_notice(repair.describe(job.id))
    if job.awaits_repair:
        print_notice("with --on-drop repair, broken rows are repaired when the job has finished")


def announce_held_rows() -> None:
    """Explain why a job with ``--on-drop repair`` prints no rows while it runs."""
    print_notice("rows are written when the job has finished, because a repair may change them")
