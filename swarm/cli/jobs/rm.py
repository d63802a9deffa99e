"""The ``swarm rm`` command."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING, Final

import click

from swarm.cli.base import EXIT_REFUSED, connect, expect_job, is_logged_in, print_notice
from swarm.cli.references import find_job
from swarm.errors import ApiError, ConfigurationError
from swarm.model import RefusalCode
from swarm.system.process.command_line import Command, print_error
from swarm.system.text.counts import number_of
from swarm.system.text.sizes import format_bytes

if TYPE_CHECKING:
    from swarm.client.client import Client
    from swarm.wire import JobView

POLL_INTERVAL_S: Final = 0.1


@click.command(
    cls=Command,
    short_help="Delete finished jobs and their results.",
    examples=[("delete a job", "swarm rm JOB"), ("delete two jobs without confirmation", "swarm rm --yes JOB JOB")],
)
@click.argument("jobs", metavar="JOB...", nargs=-1, required=True)
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
def rm(jobs: tuple[str, ...], yes: bool) -> int:
    """Permanently delete finished jobs, with their rows and stored pages. Exported files are not affected.

    A job is kept while a payment, a schedule or an unfinished crawl depends on it.
    """
    if not yes and not sys.stdin.isatty():
        raise ConfigurationError(
            "cannot ask for confirmation without a terminal", hint="pass --yes; nothing was deleted"
        )
    with connect() as client:
        views = [*{view.id: view for view in (_load_job(client, job) for job in jobs)}.values()]
        if not yes:
            print_notice("\n".join(map(_describe, views)))
            click.confirm(
                f"Permanently delete {'this job' if len(views) == 1 else 'these jobs'}?", abort=True, err=True
            )
        deleted = [view.id for view in views if _delete(client, view)]
        if not is_logged_in():  # the local root stops with this command
            for job in deleted:
                _wait_until_freed(client, job)
    return 0 if len(deleted) == len(views) else EXIT_REFUSED


def _load_job(client: Client, job: str) -> JobView:
    job = find_job(client, job, is_change=True)
    with expect_job(client, job):
        return client.job(job)


def _describe(view: JobView) -> str:
    size = None if view.size_bytes is None else format_bytes(view.size_bytes)
    details = (view.name, number_of(view.total, "task"), size)
    return f"{view.id} ({', '.join(filter(None, details))})"


def _delete(client: Client, view: JobView) -> bool:
    """Delete a job and print the outcome. Return False if the job is in use."""
    try:
        client.delete_job(view.id)
    except ApiError as exc:
        if exc.code != RefusalCode.WRONG_STATUS:
            raise
        print_error(str(exc), None)
        return False
    click.echo(f"deleted {_describe(view)}")
    return True


def _wait_until_freed(client: Client, job: str) -> None:
    while (deletion := client.deletion(job)).is_pending:
        if deletion.postponed:
            print_notice(f"the disk space of {job} has not been freed yet: {deletion.postponed}")
            return
        time.sleep(POLL_INTERVAL_S)
