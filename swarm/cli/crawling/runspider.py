"""The ``swarm runspider`` command."""

from __future__ import annotations

from typing import Any, Final

import click

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.options import options_of
from swarm.cli.flags import add_flags
from swarm.cli.help import OPTION_SECTIONS
from swarm.client.jobs.option_types import Part
from swarm.system.process.command_line import Command

#: The options that are passed on to Scrapy, by parameter name.
_SCRAPY_FLAGS: Final = {"argument": "-a", "setting": "-s", "append": "-o", "overwrite": "-O", "loglevel": "-L"}


@click.command(
    cls=Command,
    option_sections={"Scrapy": tuple(_SCRAPY_FLAGS), **OPTION_SECTIONS},
    short_help="Run a Scrapy spider, with the swarm as its downloader.",
    examples=[
        ("run a spider file", "swarm runspider quotes.py -O quotes.jsonl"),
        ("run a spider of the project in this directory", "swarm runspider quotes -a tag=humor -O quotes.csv"),
        ("use another environment's Scrapy", "swarm runspider quotes --python ~/envs/quotes/bin/python"),
        ("pass other options to Scrapy", "swarm runspider quotes -- --logfile quotes.log"),
    ],
)
@click.argument("spider")
@click.argument("scrapy_options", nargs=-1, metavar="[-- SCRAPY_OPTION...]")
@click.option("-a", "argument", multiple=True, metavar="NAME=VALUE", help="Set a spider argument.")
@click.option("-s", "--set", "setting", multiple=True, metavar="NAME=VALUE", help="Override a Scrapy setting.")
@click.option("-o", "--output", "append", multiple=True, metavar="FILE", help="Append the items to FILE.")
@click.option("-O", "--overwrite-output", "overwrite", multiple=True, metavar="FILE", help="Write the items to FILE.")
@click.option("-L", "--loglevel", multiple=True, metavar="LEVEL", help="Scrapy's log level, such as INFO.")
@click.option("--python", metavar="PATH", help="The interpreter that has Scrapy.  [default: detected]")
@click.option("--restart", is_flag=True, help="Fetch every page again instead of resuming an interrupted run.")
@click.option("--name", metavar="TEXT", help="Job name.  [default: the spider's name]")
@click.option("--strict", is_flag=True, help="Treat broken links as gaps, and exit with code 4.")
@add_flags(["label", "trusted_only", "trust_all_workers", "reward", "budget", "settle"])
@add_flags(options_of("crawl", Part.LOCAL), has_defaults=False)
def runspider(
    *, spider: str, scrapy_options: tuple[str, ...], python: str | None, restart: bool, strict: bool, **values: Any
) -> int:
    """Run a Scrapy spider, with the swarm as its downloader. SPIDER is a .py file, or the name of a project's spider.

    The spider runs unchanged on this machine, in the project's own Python. Workers send its requests, with the swarm's
    rate limit and User-Agent, and obey robots.txt.

    If the spider is interrupted or killed, rerun the command. It starts over, but is served the stored responses, so
    no page is fetched twice.
    """
    from swarm.cli.crawling.spider_run import run_spider

    options = [(flag, value) for name, flag in _SCRAPY_FLAGS.items() for value in values.pop(name)]
    job = JobDefinition("submit", (), values)
    return run_spider(job, spider, options, scrapy_options, python=python, restart=restart, strict=strict)
