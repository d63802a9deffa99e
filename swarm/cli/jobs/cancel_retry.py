"""The ``swarm cancel`` and ``swarm retry`` commands."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from swarm.apps.crawler.reports import catalog
from swarm.apps.crawler.reports.decisions import ExitCode
from swarm.cli.base import as_json, connect, is_logged_in, print_notice
from swarm.cli.jobs.calls import describe_grouped_failures
from swarm.cli.output import format_advice, print_json
from swarm.cli.references import find_job
from swarm.errors import ApiError
from swarm.model import REPLACED, Status
from swarm.system.process.command_line import Command
from swarm.system.text.counts import number_of

if TYPE_CHECKING:
    from swarm.client.client import Client


@click.command(cls=Command, examples=[("cancel a job", "swarm cancel JOB"), ("cancel one task", "swarm cancel TASK")])
@click.argument("id_", metavar="JOB|TASK")
@as_json
def cancel(id_: str, as_json: bool) -> None:
    """Cancel a job or task. Finished tasks are kept."""
    with connect() as client:
        id_ = find_job(client, id_, is_change=True)
        response = _apply_to_job_or_task(id_, client.cancel_job, client.cancel)
        _print_response(response, "cancelled", as_json)
        if "task" not in response and client.job(id_).abandoned_at is not None:
            print_notice(f"the job has ended; {catalog.ABANDONED.create().message}")


@click.command(
    cls=Command,
    short_help="Retry failed tasks.",
    examples=[("retry a job's failed tasks", "swarm retry JOB"), ("retry one task", "swarm retry TASK")],
)
@click.argument("id_", metavar="JOB|TASK")
@as_json
def retry(id_: str, as_json: bool) -> int:
    """Requeue a job's failed tasks, or a single task, and reset their attempt counts.

    A running call whose worker is offline moves to another worker. Exits with code 4 if the job has failures that
    cannot be retried, such as calls within a group, or if its program has abandoned it.
    """
    with connect() as client:
        id_ = find_job(client, id_, is_change=True)
        if not is_logged_in():
            _refuse_abandoned_calls(client, id_)
        response = _apply_to_job_or_task(id_, client.retry_job, client.retry)
        _print_response(response, "requeued", as_json)
        if not is_logged_in():
            job = client.task(id_).job if "task" in response else id_
            print_notice(f"to fetch the pages, run: swarm watch {job}")
            print_notice("repeat any local options, such as --rate or --allow-private")
        if "task" in response:
            return ExitCode.OK
        return _report_remaining_failures(client, id_, has_skipped=bool(response.get("faults")))


def _report_remaining_failures(client: Client, job: str, *, has_skipped: bool) -> ExitCode:
    """Print the failures that a retry has left. A replaced task is none, because its call has another task."""
    code = ExitCode.OK
    if has_skipped and any(task.reason != REPLACED for task in client.tasks(job=job, status=Status.FAILED)):
        print_notice(f"some failed tasks were not requeued; to list them, run: swarm ls {job} --status failed")
        code = ExitCode.INCOMPLETE
    if failures := describe_grouped_failures(client, job):
        print_notice(f"not requeued: {failures}")
        code = ExitCode.INCOMPLETE
    view = client.job(job)
    if view.abandoned_at is not None:
        finding = catalog.ABANDONED.create()
        print_notice(f"the job is incomplete: {finding.message}\n{format_advice(finding.remedy)}")
        code = ExitCode.INCOMPLETE
    elif view.is_open:  # a killed program is noticed only after a silence
        finding = catalog.STILL_OPEN.create(progress="the job is still open", job=job)
        print_notice(f"{finding.message}; {format_advice(finding.remedy)}")
    return code


def _refuse_abandoned_calls(client: Client, id_: str) -> None:
    """Keep the errors of a local pool whose program has ended, because no other program can run its calls."""
    with suppress(ApiError):  # the retry explains an unknown ID
        task = next(client.tasks(job=id_), None) or client.task(id_)
        client._check_runnable(task.job)


def _apply_to_job_or_task(
    id_: str, job_action: Callable[[str], dict[str, Any]], task_action: Callable[[str], dict[str, Any]]
) -> dict[str, Any]:
    """Treat the ID as a job ID first, then as a task ID."""
    try:
        return job_action(id_)
    except ApiError as exc:
        if exc.status != 404:
            raise
    try:
        return task_action(id_)
    except ApiError as exc:
        if exc.status != 404:
            raise
        raise ApiError(exc.code, f"you have no job or task with ID {id_}", status=exc.status) from exc


def _print_response(response: dict[str, Any], verb: str, as_json: bool) -> None:
    if as_json:
        print_json(response)
    elif "task" in response:
        click.echo(f"task {response['task']} is {response.get('status')}")
    else:
        click.echo(f"{number_of(response.get('changed', 0), 'task')} {verb}")
        for failure in response.get("faults", ()):
            print_notice(f"skipped: {failure['task']}: {failure['error']['message']}")
