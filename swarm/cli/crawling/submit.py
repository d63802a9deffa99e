"""The ``swarm submit`` command."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from swarm.cli.base import as_json
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.options.job import job_options
from swarm.system.process.command_line import Command

if TYPE_CHECKING:
    from swarm.apps.crawler.jobs.definition import JobDefinition


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Fetch or scrape a list of URLs.",
    examples=[
        ("fetch and store pages", "swarm submit urls.txt"),
        ("extract one row per page", "swarm submit urls.txt --extract title=h1::text --extract price=.price::text"),
        ("extract an HTML table", "swarm submit https://example.com/list --each 'tr:has(td)' -e name='td text:'"),
        ("read a CSV file and keep its other columns", "swarm submit shop.csv --url-column Link -e price=.price::text"),
        ("read URLs from stdin", "generate-urls | swarm submit - --extract title=title::text --name nightly"),
        ("pay workers, within a budget", "swarm submit urls.txt --reward 0.001eth --budget 1eth"),
        ("pay many small rewards with less gas", "swarm submit urls.txt --reward 20gwei --settle channel"),
        ("set a request header", "swarm submit urls.txt -H 'Accept-Language: de' -e title=h1::text"),
        ("post a form", "swarm submit https://example.com/search --body 'q=tea' -e hit=.hit::text"),
        ("wait for the job and export its rows", "swarm submit urls.txt -e title=h1::text -o titles.csv"),
        ("submit now and export later", "job=$(swarm submit urls.txt --detach) && swarm results $job -o out.jsonl"),
    ],
)
@click.argument("urls", nargs=-1, required=True, metavar="FILE|URL|-...")
@job_options("submit")
@as_json
def submit(definition: JobDefinition, *, as_json: bool) -> int:
    """Submit a job with one task per URL, from files, stdin (-) or arguments.

    A file has one URL per line, with # starting a comment, or is a table (CSV, TSV, .xlsx, JSON or JSON Lines).

    Prints the job ID. On a terminal, or with --wait, then shows progress until the job finishes. Ctrl-C does not cancel
    the job. -o implies --wait, and rerunning the command after an interruption resumes the same job.

    If you are not logged in to a swarm, the job runs locally. If you are logged in, the operator controls the settings
    under "Local crawls".
    """
    from swarm.cli.crawling.submit_run import run_list

    return run_list(definition, as_json=as_json)
