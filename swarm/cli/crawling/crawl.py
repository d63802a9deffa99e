"""The ``swarm crawl`` command."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from swarm.cli.base import print_warning
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.options.job import job_options
from swarm.system.process.command_line import Command

if TYPE_CHECKING:
    from swarm.apps.crawler.jobs.definition import JobDefinition


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Crawl a site and extract data from its pages.",
    alternatives={
        "--kind": "a crawl cannot run a custom kind; list the pages, then submit them:\n"
        "swarm crawl URL -o pages.csv\n"
        "swarm submit pages.csv --kind KIND -o rows.csv"
    },
    examples=[
        (
            "export titles and prices to CSV",
            "swarm crawl https://shop.example/ -e title=h1::text -e 'price=.price number:' -o shop.csv",
        ),
        (
            "extract one row per product in a listing",
            "swarm crawl https://shop.example/ --each .product -e name=h2::text",
        ),
        (
            "learn the selectors from values on the start page",
            "swarm crawl https://shop.example/p/green-tea --example 'name=Green tea' --example price=12.50",
        ),
        (
            "follow a Next link, and add a field from each product's page",
            "swarm crawl https://shop.example/ --each .product -e name=h2::text --next a.next --detail a "
            "--detail-extract sku=.sku::text",
        ),
        (
            "page through a JSON API",
            "swarm crawl https://api.example/items --each json:items -e name=json:name --next-param page=+1",
        ),
        ("save each page as a Markdown file", "swarm crawl https://docs.example/ --markdown -o docs/"),
        ("crawl one section", "swarm crawl https://docs.example/guide/ --scope prefix -e title=h1::text"),
        ("skip some pages", "swarm crawl https://shop.example/ --exclude '*/reviews/*' -e title=h1::text"),
        (
            "extract from product pages only",
            "swarm crawl https://shop.example/ --extract-from '/p/*' -e title=h1::text",
        ),
        ("archive a site", "swarm crawl https://shop.example/ -o shop.wacz"),
        ("compare with the last crawl", "swarm crawl https://shop.example/ -e title=h1::text --since last"),
        (
            "pay workers, and stop at a budget",
            "swarm crawl https://shop.example/ -e title=h1::text --reward 20gwei --budget 0.001eth --settle channel",
        ),
        ("crawl with several machines", "swarm crawl https://shop.example/ -e title=h1::text --rate 5 --share"),
    ],
)
@click.argument("urls", nargs=-1, required=True, metavar="URL...")
@job_options("crawl")
def crawl(definition: JobDefinition) -> int:
    """Crawl a site starting at URL, and print the extracted rows.

    Follows links, sitemaps and feeds, and obeys robots.txt. Pages where no selector matches produce no row.

    If you are not logged in to a swarm, the crawl runs locally. Press Ctrl-C to pause it, and rerun the command to
    resume. If you are logged in, the operator controls the settings under "Local crawls".
    """
    from swarm.cli.crawling.crawl_run import run_crawl
    from swarm.system.net.urls import route_of

    for url in definition.urls:
        if "=" in url.partition("#")[2] and not route_of(url):
            print_warning(f"a crawl ignores the fragment of {url}; to keep it, use swarm submit --render auto")
    return run_crawl(definition)
