"""The ``swarm change`` command."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

import click
import msgspec

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.options import SECTIONS
from swarm.cli.base import connect, expect_job, job_argument
from swarm.cli.flags import add_flags
from swarm.cli.options.job import warn_of_unmatchable_globs
from swarm.cli.references import latest_job
from swarm.client.jobs.option_types import Part
from swarm.errors import ConfigurationError
from swarm.system.process.command_line import Command, Decorated
from swarm.system.text.counts import number_of

_OPTIONS: Final = SECTIONS["Link following"]
#: The defaults of ``swarm crawl``. ``swarm change`` has none.
DEFAULTS: Final = {option.name: option.default for option in _OPTIONS if option.default is not None}


def rules_options(defaults: Mapping[str, Any]) -> Callable[[Decorated], Decorated]:
    """Add the options that set the fields of ``CrawlRules``."""
    options = [option._replace(default=defaults.get(option.name)) for option in _OPTIONS]
    return add_flags(options, has_defaults=bool(defaults))


@click.command(
    cls=Command,
    short_help="Change which links a crawl follows.",
    examples=[
        ("raise the page limit", "swarm change --max-pages 500000"),
        ("skip a section from now on", "swarm change JOB --exclude '/reviews/*'"),
    ],
)
@job_argument
@rules_options({})
def change(job: str | None, **options: Any) -> None:
    """Change which links a crawl follows, even while it runs. JOB defaults to the latest job.

    Omitted options keep their values. Skipped pages that the new rules allow are fetched. Pages that are already queued
    stay queued.
    """
    definition = JobDefinition("crawl", (), options)
    warn_of_unmatchable_globs(definition)
    changes = definition.select(Part.RULES)
    if not changes:
        raise ConfigurationError("no changes specified", hint="example: --max-pages 500000")
    with connect() as client:
        job = latest_job(client, job, is_change=True)
        with expect_job(client, job):
            crawl = client.job(job).crawl
        if crawl is None:
            raise ConfigurationError(f"{job} is not a crawl", hint="list your jobs with: swarm ls")
        response = client.change_rules(job, msgspec.structs.replace(crawl.rules, **changes))
    click.echo(
        f"{number_of(response.get('changed', 0), 'more page')} to fetch; follow progress with: swarm watch {job}"
    )
