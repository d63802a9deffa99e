"""The ``swarm run`` command."""

from __future__ import annotations

import click

from swarm.system.process.command_line import Command


@click.command(
    cls=Command,
    short_help="Run a job file.",
    context_settings={"ignore_unknown_options": True},
    examples=[
        ("run a crawl, and save it", "swarm crawl https://shop.example/ -e title=h1::text --save shop.toml"),
        ("run it again", "swarm run shop.toml"),
        ("override some options", "swarm run shop.toml --max-pages 10 -o sample.csv"),
        ("test its selectors", "swarm try shop.toml"),
        ("run it every night", "swarm schedule add shop @daily run shop.toml"),
    ],
)
@click.argument("arguments", nargs=-1, required=True, type=click.UNPROCESSED, metavar="FILE.toml [JOB OPTIONS]")
def run(arguments: tuple[str, ...]) -> int:
    """Run a job that `crawl` or `submit` saved with --save, or that you wrote in TOML.

    The file's keys are the options of that command, without their dashes. Options and URLs on the command line replace
    those in the file; a field, header or cookie replaces only the one with the same name.

    Secrets are not saved. The file refers to them as ${VARIABLE} or @FILE, and the job does not start if one is
    missing.
    """
    from swarm.cli.crawling.crawl_run import run_crawl
    from swarm.cli.crawling.job_arguments import read_job_file
    from swarm.cli.crawling.submit_run import run_list

    definition, flags = read_job_file(arguments)
    if definition.command == "crawl":
        return run_crawl(definition)
    return run_list(definition, as_json=flags["as_json"])
