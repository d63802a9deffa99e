"""What ``--example`` and ``--auto`` learn from a site before a job starts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from swarm.cli.base import EXIT_REFUSED
from swarm.system.process.command_line import print_error

if TYPE_CHECKING:
    from swarm.apps.crawler.jobs.definition import JobDefinition
    from swarm.wire import RequestOptions


def apply_examples(
    job: JobDefinition, urls: Sequence[str], request: RequestOptions | None, *, check: bool = True
) -> JobDefinition:
    """Replace a job's examples, if it has any, with selectors, and print them. See ``learn_selectors``."""
    if not (job.example and urls):
        return job
    from swarm.apps.crawler.by_example.evidence import PageUnavailable
    from swarm.apps.crawler.by_example.job import learn_selectors
    from swarm.apps.crawler.reports.failures import find_advice

    try:
        learned = learn_selectors(job, urls, request, check=check)
    except PageUnavailable as exc:
        print_error(str(exc), find_advice(exc.reason, str(exc)))
        click.get_current_context().exit(EXIT_REFUSED)
    for line in (*learned.report, *(f"warning: {warning}" for warning in learned.warnings)):
        click.echo(line, err=True)
    return learned.job


def apply_auto(job: JobDefinition, request: RequestOptions | None) -> None:
    """Sample the site of a crawl with ``--auto``. See ``add_templates``."""
    if job.auto:
        from swarm.apps.crawler.by_example.auto import add_templates

        add_templates(job, request, report=lambda line: click.echo(line, err=True))
