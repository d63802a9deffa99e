"""The ``swarm pause`` and ``swarm resume`` commands."""

from __future__ import annotations

import sys

import click

from swarm.cli.base import connect, expect_job, is_logged_in, job_argument
from swarm.cli.references import latest_job
from swarm.system.process.command_line import Command
from swarm.system.text.terminal import fit


@click.command(cls=Command, examples=[("pause the latest job", "swarm pause"), ("pause another", "swarm pause JOB")])
@job_argument
def pause(job: str | None) -> None:
    """Pause a job. JOB defaults to the latest job.

    Running tasks finish, and no others start until you run swarm resume. A crawl's --max-time keeps counting.
    """
    with connect() as client:
        job = latest_job(client, job, is_change=True)
        with expect_job(client, job):
            view = client.pause_job(job)
    click.echo(fit(f"paused {view.name or job}; to continue, run: swarm resume {job}", sys.stdout))


@click.command(cls=Command, examples=[("resume the latest job", "swarm resume")])
@job_argument
def resume(job: str | None) -> None:
    """Resume a paused job. JOB defaults to the latest job.

    To resume a local crawl that you stopped with Ctrl-C, rerun its command instead.
    """
    from swarm.client.job_polling import check_paused

    with connect() as client:
        job = latest_job(client, job, is_change=True)
        with expect_job(client, job):
            view = client.job(job)
            check_paused(view)  # a field warning has its own remedy
            if not view.done:
                client._check_runnable(job)
            view = client.resume_job(job)
    advice = f"follow it with: swarm watch {job}" if is_logged_in() else "if its command has ended, rerun that command"
    click.echo(fit(f"resumed {view.name or job}; {advice}", sys.stdout))
