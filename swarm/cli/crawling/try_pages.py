"""The ``swarm try`` command, which tests selectors without a root or a worker.

It applies the same robots.txt rules, SSRF guard, size limits and parser as a worker.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Container, Mapping, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
import orjson

from swarm.apps.crawler.jobs.definition import JobDefinition, format_arguments
from swarm.apps.crawler.jobs.options import OPTIONS
from swarm.apps.crawler.outputs.columns import merge_columns
from swarm.apps.crawler.outputs.formats import write_rows
from swarm.apps.crawler.outputs.rows import URL_FIELDS
from swarm.apps.crawler.reports.failures import find_advice
from swarm.cli.base import EXIT_REFUSED, is_logged_in, print_warning
from swarm.cli.crawling.examples import apply_examples
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.local import warn_of_ignored_proxy
from swarm.cli.options.extraction import report_invalid_rows, valid_rows
from swarm.cli.options.job import job_options
from swarm.cli.options.requests import RequestArguments
from swarm.cli.options.sources import InputOptions, is_file, open_urls
from swarm.cli.tables import print_pairs
from swarm.client.jobs.option_types import Part
from swarm.client.results import SCREENSHOT, WARNING, name_screenshot
from swarm.content.capture import Capture, TaskDeferred, TaskFailed
from swarm.model import Reason
from swarm.system.files.outfile import open_outfile
from swarm.system.process.command_line import Command, print_error
from swarm.system.text import shell

if TYPE_CHECKING:
    from swarm.apps.crawler.executors.renderer import Renderer
    from swarm.apps.crawler.parsing.parser import Parser
    from swarm.apps.crawler.web.gate import Gate
    from swarm.wire import RequestOptions

#: The fields to show if none is requested.
OVERVIEW: Final = {"title": "normalize-space(//title)", "h1": "normalize-space(//h1)", "links": "count(//a[@href])"}
FORMATS: Final = ("jsonl", "csv", "tsv", "json")


@click.command(
    "try",
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Test selectors on a few pages.",
    examples=[
        ("inspect a page", "swarm try https://example.com/"),
        ("test a selector", "swarm try https://example.com/ -e title=h1::text"),
        ("learn selectors from values", "swarm try https://shop.example/ --example 'name=Tea' --example price=4.20"),
        ("extract an HTML table", "swarm try https://example.com/prices --auto table"),
        ("extract the text, JSON-LD and links", "swarm try https://example.com/ --markdown --jsonld --links"),
        ("run the page's JavaScript", "swarm try https://example.com/ --render auto -e title=h1::text"),
        ("test the first five URLs of a list", "swarm try urls.txt --pages 5 -e title=h1::text"),
        ("test a job file", "swarm try shop.toml"),
        ("then run the whole list", "swarm submit urls.txt -e title=h1::text"),
    ],
)
@click.argument("urls", nargs=-1, required=True, metavar="FILE|URL|-...")
@job_options("try")
@click.option("--pages", type=click.IntRange(1, 100), default=3, show_default=True, help="Number of URLs to fetch.")
@click.option(
    "--format",
    "-f",
    "row_format",
    type=click.Choice(FORMATS),
    help="Output format.  [default: text, or jsonl if piped]",
)
def try_pages(job: JobDefinition, *, pages: int, row_format: str | None) -> int:
    """Fetch the first few URLs from this machine and print the extracted rows.

    No root or worker is needed. The same extraction options work with swarm crawl and swarm submit.
    """
    import trio

    from swarm.apps.crawler.executors.direct import RateGate
    from swarm.apps.crawler.web.fetcher import FetchSettings
    from swarm.apps.crawler.web.own_request import PLAIN

    names = [*job.example, *job.extract]
    with open_urls(job.urls, InputOptions.of(job, reserved_names=names or URL_FIELDS)) as urls:
        total, sample = len(urls), list(islice(urls, pages))
    request = RequestArguments(**job.select(Part.REQUEST)).for_urls(lambda: [url for url, _ in sample])
    local = job.select(Part.LOCAL)
    flags = list(format_arguments(local))
    gate = RateGate(local.pop("rate_per_s", None))
    limits = FetchSettings(**local)
    warn_of_ignored_proxy()
    job = apply_examples(job, [url for url, _ in sample], request, check=pages > 1)
    rows, failures = trio.run(partial(_try_all, sample, job.spec, limits, request or PLAIN, gate, flags=flags))
    broken: list[str] = []
    rows = [*valid_rows(rows, broken)]
    if row_format or not sys.stdout.isatty():
        write_rows(rows, row_format or "jsonl", None)
    else:
        _print_rows(rows)
    report_invalid_rows(broken)
    if total > len(sample):
        click.echo(f"fetched {len(sample)} of {total} URLs; use --pages to fetch more", err=True)
    if job.extract and sys.stderr.isatty() and not failures:
        _suggest_commands(job)
    return EXIT_REFUSED if failures else 0


def _suggest_commands(job: JobDefinition) -> None:
    """Print the commands that run a job in full. Request options are omitted, because they may be secret."""
    omitted = (Part.REQUEST, Part.LOCAL) if is_logged_in() else (Part.REQUEST,)
    values = {name: value for name, value in job.values.items() if OPTIONS[name].part not in omitted}
    arguments = shell.join([*job.urls, *format_arguments(values)])
    flags = ", ".join(OPTIONS[name].flag for name in job.select(Part.REQUEST))
    click.echo(
        f"\nto run it as a job: swarm submit {arguments}" + (f" and the same {flags}" if flags else ""), err=True
    )
    if not flags and not any(map(is_file, job.urls)) and "-" not in job.urls:
        click.echo(f"to crawl the site: swarm crawl {arguments}", err=True)


async def _try_all(
    urls: Sequence[tuple[str, list[dict[str, str]]]],
    spec: Mapping[str, Any],
    limits: Any,
    request: RequestOptions,
    gate: Gate,
    *,
    flags: Sequence[str],
) -> tuple[list[dict[str, Any]], int]:
    """Return the rows of all pages, and the number of pages that failed."""
    from swarm.apps.crawler.executors.direct import open_direct_site
    from swarm.apps.crawler.executors.each_url import choose_accept
    from swarm.apps.crawler.parsing.parser import open_parser

    rows: list[dict[str, Any]] = []
    failures = 0
    async with contextlib.AsyncExitStack() as stack:
        parser = await stack.enter_async_context(open_parser(max_processes=1))
        site = open_direct_site(
            limits,
            request,
            parser,
            renders="render" in spec,
            record_json=True,
            first_url=urls[0][0] if urls else "",
            warn=print_warning,
            gate=gate,
            purpose=spec.get("purpose"),
            accept=choose_accept(spec.get("extract", {}), spec.get("each")),
        )
        try:
            fetch, renderer = await stack.enter_async_context(site)
        except TaskFailed as exc:
            print_error(exc.detail, None)
            return [], len(urls)
        for url, input_rows in urls:
            try:
                records = await _try_one(await fetch(url), spec, parser, renderer, flags)
            except TaskFailed as exc:
                failures += 1
                print_error(f"{url}: {exc}", find_advice(exc.reason, str(exc)))
            except TaskDeferred as exc:
                failures += 1
                print_error(f"{url}: {exc.detail}", f"a worker would retry in {exc.retry_after_s:.0f} s")
            else:
                rows += [
                    merge_columns({"_url": url, **row}, columns) for row in records for columns in input_rows or ({},)
                ]
    return rows, failures


async def _try_one(
    response: Capture, spec: Mapping[str, Any], parser: Parser, renderer: Renderer | None, flags: Sequence[str]
) -> list[dict[str, Any]]:
    """Return a page's records, and print diagnostics to stderr. Suggested commands repeat ``flags``."""
    from swarm.apps.crawler.executors.each_url import check_status
    from swarm.apps.crawler.executors.render import RenderedCapture, RenderSpec, read_page
    from swarm.apps.crawler.extract.fields import JSON
    from swarm.cli.crawling import try_hints

    if response.opt_outs:
        click.echo(f"note: {response.url} opts out of {', '.join(response.opt_outs)}", err=True)
    fields = spec.get("extract", {})
    content_type = response.headers.get("content-type")
    overview = {"status": response.status, "final_url": response.final_url, "content_type": content_type}
    if fields:
        check_status(response, range(200, 300))
    elif "json" in (content_type or ""):
        await try_hints.print_keys(response, parser, JSON, each=None)
        return [overview]
    parse = partial(parser.extract, selectors=fields or OVERVIEW, each=spec.get("each"), schema=spec.get("schema"))
    page, parsed = await read_page(response, RenderSpec.of(spec), renderer, parse, fields=fields, each=spec.get("each"))
    records = [orjson.loads(line) for line in parsed.records.splitlines()]
    if fields:
        await try_hints.explain_fields(page, parser, spec, records, flags)
        _check_required(spec, parsed.found)
        await try_hints.suggest_click(page, parser, spec, records)
    else:
        records = [overview | {"final_url": page.final_url} | records[0]]
        try_hints.warn_if_javascript(page, spec)
        await try_hints.suggest_page_types(page, parser, spec, flags)
    if not isinstance(page, RenderedCapture):
        if renderer is not None:
            click.echo(f"{response.url}: extracted without a browser", err=True)
        return records
    if fields:
        await try_hints.suggest_endpoint(page, parser, fields, records, flags)
    if page.page.is_limited:
        click.echo(f"{response.url}: there was more to load at the limit of --scroll or --max-clicks", err=True)
    for note in (*page.page.doubts, *page.page.notices):
        if note not in page.page.warnings:
            click.echo(f"note: {response.url}: {note}", err=True)
    extra = {}
    if page.page.screenshot is not None:
        extra[SCREENSHOT] = _save_screenshot(response.url, page.page.screenshot)
    if page.page.warnings:
        extra[WARNING] = "; ".join(page.page.warnings)
        click.echo(f"warning: {response.url}: {extra[WARNING]}", err=True)
    return [record | extra for record in records]


def _check_required(spec: Mapping[str, Any], found: Container[str]) -> None:
    from swarm.apps.crawler.extract.required import describe_missing

    if missing := describe_missing(spec.get("require", ()), found):
        raise TaskFailed(Reason.SELECTOR_MISSING, missing)


def _save_screenshot(url: str, image: bytes) -> str:
    from swarm.ipfs.cid import raw_cid

    name = name_screenshot(url, raw_cid(image))
    Path(name).parent.mkdir(exist_ok=True)
    with open_outfile(name, "wb") as file:
        file.write(image)
    return name


def _print_rows(rows: Sequence[Mapping[str, Any]]) -> None:
    """Print each row as a block of names and values."""
    from swarm.cli.crawling.try_hints import abbreviate

    for number, row in enumerate(rows):
        if number:
            click.echo()
        print_pairs((name, "–" if value is None else abbreviate(value)) for name, value in row.items())
