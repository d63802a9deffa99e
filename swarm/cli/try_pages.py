"""The ``swarm try`` command, which tests selectors without a root or a worker.

It applies the same robots.txt rules, SSRF guard, size limits and parser as a worker.
"""

from __future__ import annotations

import contextlib
import shlex
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

import click

from swarm.cli.base import EXIT_REFUSED, Command, is_logged_in, print_error
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.local import warn_of_ignored_proxy
from swarm.cli.options.extraction import report_invalid_rows, valid_rows
from swarm.cli.options.job import job_options
from swarm.cli.options.requests import RequestArguments
from swarm.cli.options.sources import InputOptions, is_file, open_urls
from swarm.jobs.definition import JobDefinition, format_arguments
from swarm.jobs.options import OPTIONS, Part
from swarm.web.capture import TaskDeferred, TaskFailed

if TYPE_CHECKING:
    from swarm.executors.parser import Parser
    from swarm.web.capture import Capture
    from swarm.wire import RequestOptions

#: The delay between pages, which matches a swarm's default rate limit.
PAUSE_S: Final = 1.0
MAX_SHOWN_CHARS: Final = 80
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
        ("extract without selectors", "swarm try https://example.com/ --markdown --jsonld --links"),
        ("extract an HTML table", "swarm try https://example.com/list --each 'tr:has(td)' -e name='td text:'"),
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

    from swarm.cli.results import URL_FIELDS, write_rows
    from swarm.web.fetcher import FetchSettings
    from swarm.web.own_request import PLAIN

    spec = job.spec
    with open_urls(job.urls, InputOptions.of(job, reserved_names=job["extract"] or URL_FIELDS)) as urls:
        total, sample = len(urls), list(islice(urls, pages))
    request = RequestArguments(**job.select(Part.REQUEST)).for_urls(lambda: [url for url, _ in sample])
    limits = FetchSettings(**job.select(Part.LOCAL))
    warn_of_ignored_proxy()
    rows, failures = trio.run(partial(_try_all, sample, spec, limits, request or PLAIN))
    broken: list[str] = []
    rows = [*valid_rows(rows, broken)]
    if row_format or not sys.stdout.isatty():
        write_rows(rows, row_format or "jsonl", None)
    else:
        _print_rows(rows)
    report_invalid_rows(broken)
    if total > len(sample):
        click.echo(f"fetched {len(sample)} of {total} URLs; use --pages to fetch more", err=True)
    if job["extract"] and sys.stderr.isatty() and not failures:
        _suggest_commands(job)
    return EXIT_REFUSED if failures else 0


def _suggest_commands(job: JobDefinition) -> None:
    """Print the commands that run a job in full. Request options are omitted, because they may be secret."""
    omitted = (Part.REQUEST, Part.LOCAL) if is_logged_in() else (Part.REQUEST,)
    values = {name: value for name, value in job.values.items() if OPTIONS[name].part not in omitted}
    arguments = shlex.join([*job.urls, *format_arguments(values)])
    flags = ", ".join(OPTIONS[name].flag for name in job.select(Part.REQUEST))
    click.echo(
        f"\nto run it as a job: swarm submit {arguments}" + (f" and the same {flags}" if flags else ""), err=True
    )
    if not flags and not any(map(is_file, job.urls)) and "-" not in job.urls:
        click.echo(f"to crawl the site: swarm crawl {arguments}", err=True)


async def _try_all(
    urls: Sequence[tuple[str, list[dict[str, str]]]], spec: Mapping[str, Any], limits: Any, request: RequestOptions
) -> tuple[list[dict[str, Any]], int]:
    """Return the rows of all pages, and the number of pages that failed."""
    import trio

    from swarm.cli.output import ADVICE
    from swarm.executors.parser import open_parser
    from swarm.outputs.columns import merge_columns
    from swarm.web.direct import log_in_directly, open_direct_fetcher

    rows: list[dict[str, Any]] = []
    failures = 0
    try:
        jar = await log_in_directly(limits, request, role="try") if request.cookie_jar else None
    except TaskFailed as exc:
        print_error(exc.detail, None)
        return [], len(urls)
    async with open_direct_fetcher(limits, role="try") as fetcher, open_parser(max_processes=1) as parser:
        for number, (url, input_rows) in enumerate(urls):
            if number:
                await trio.sleep(PAUSE_S)
            try:
                records = await _try_one(url, spec, partial(fetcher.get, options=request, cookies=jar), parser)
            except TaskFailed as exc:
                failures += 1
                print_error(f"{url}: {exc}", ADVICE.get(exc.reason))
            except TaskDeferred as exc:
                failures += 1
                print_error(f"{url}: {exc.detail}", f"a worker would retry in {exc.retry_after_s:.0f} s")
            else:
                rows += [
                    merge_columns({"_url": url, **row}, columns) for row in records for columns in input_rows or ({},)
                ]
    return rows, failures


async def _try_one(
    url: str, spec: Mapping[str, Any], get: Callable[[str], Awaitable[Capture]], parser: Parser
) -> list[dict[str, Any]]:
    """Return a page's records, and print selector diagnostics to stderr."""
    from swarm.executors.each_url import check_status
    from swarm.extract.encodings import decode
    from swarm.extract.fields import JSON, MARKDOWN, selector_of, source_of
    from swarm.extract.page_data import is_pdf
    from swarm.extract.parse import is_found
    from swarm.extract.pdf import wants_pdf

    capture = await get(url)
    page = decode(capture.body, capture.charset)
    if "extract" not in spec:
        _warn_if_javascript(url, page)
        content_type = capture.headers.get("content-type")
        is_json = content_type is not None and "json" in content_type
        if is_json:
            await _print_keys(capture, parser, JSON, each=None)
        overview, *_ = [{}] if is_json else await _extract(capture, OVERVIEW, parser)
        return [{"status": capture.status, "final_url": capture.final_url, "content_type": content_type, **overview}]
    check_status(capture, range(200, 300))
    each: str | None = spec.get("each")
    records = await _extract(capture, spec["extract"], parser, each=each, schema=spec.get("schema"))
    if is_pdf(page):
        if not wants_pdf(spec["extract"].values(), each):
            click.echo(f"{url}: the response is a PDF; read it with --markdown or -e 'text=body text:'", err=True)
        return records
    if each and records:
        await _warn_of_row_traps(capture, parser, spec["extract"], each)
    await _report_further_matches(capture, parser, spec["extract"], each)
    if not all(records and any(is_found(record[name]) for record in records) for name in spec["extract"]):
        _warn_if_javascript(url, page)
    if each and not records:
        click.echo(f"{url}: 0 rows, because --each {each} matches nothing", err=True)
        await _suggest(capture, page, parser, each, "--each ", each=None)
    for name, selector in spec["extract"].items():
        if records and not any(is_found(record[name]) for record in records):
            click.echo(f"{url}: no match for {name}={selector}", err=True)
            part = selector_of(selector)
            if (source := source_of(selector)) == MARKDOWN:
                await _print_unfiltered_match(capture, parser, f"{MARKDOWN}:", each=each)
            elif source:
                await _print_keys(capture, parser, source, each=each)
            elif part == selector or not await _print_unfiltered_match(capture, parser, part, each=each):
                filters = selector.strip().removeprefix(part)
                await _suggest(capture, page, parser, part, f"-e {name}=", each=each, filters=filters)
    return records


async def _warn_of_row_traps(capture: Capture, parser: Parser, fields: Mapping[str, str], each: str) -> None:
    """Warn about fields that have a value, but probably from the wrong element."""
    from swarm.extract.fields import selector_of, source_of
    from swarm.extract.hints import list_row_traps
    from swarm.extract.selectors import MAX_SELECTOR_CHARACTERS

    probes = {
        f"field {name} {warning}": probe
        for name, field in fields.items()
        if not source_of(field)
        for probe, warning in list_row_traps(selector_of(field))
        if len(probe) <= MAX_SELECTOR_CHARACTERS
    }
    rows = await _extract(capture, probes, parser, each=each) if probes else []
    for warning in probes:
        if any(row[warning] == "1" for row in rows):
            click.echo(f"{capture.url}: {warning}", err=True)


async def _report_further_matches(
    capture: Capture, parser: Parser, fields: Mapping[str, str], each: str | None
) -> None:
    """Report the fields whose selector has different matches, of which only the first is extracted."""
    from swarm.extract.fields import ALL, read_field, selector_of

    parsed = {name: read_field(name, text) for name, text in fields.items()}
    for name in (name for name, field in parsed.items() if field.selector is not None and not field.is_list):
        with contextlib.suppress(TaskFailed):  # all matches together may exceed the parser's limits
            rows = await _extract(capture, {name: f"{selector_of(fields[name])} {ALL}:"}, parser, each=each)
            if count := max((len(row[name]) for row in rows if len(set(row[name])) > 1), default=0):
                matches = f"up to {count} matches per row" if each else f"{count} matches"
                option = f"{name}=" + shlex.quote(f"{fields[name]} {ALL}:")
                click.echo(f"{capture.url}: {name} has {matches}, showing the first; for a list: -e {option}", err=True)


def _warn_if_javascript(url: str, page: str) -> None:
    from swarm.extract.hints import needs_javascript

    if needs_javascript(page):
        click.echo(f"{url}: the content is rendered by JavaScript, which workers do not run", err=True)
        if "application/ld+json" in page:
            click.echo("  the page has JSON-LD data; try --jsonld", err=True)


async def _extract(
    capture: Capture,
    selectors: Mapping[str, str],
    parser: Parser,
    *,
    each: str | None = None,
    schema: Mapping[str, Any] | None = None,
) -> list[dict[str, Any]]:
    import orjson

    parsed = await parser.extract(capture, selectors, each=each, schema=schema)
    return [orjson.loads(line) for line in parsed.records.splitlines()]


async def _print_keys(capture: Capture, parser: Parser, source: str, *, each: str | None) -> None:
    """Print the top-level keys of a page's structured data."""
    from swarm.extract.fields import JSONLD

    records = await _extract(capture, {"names": f"{source}:keys(@)"}, parser, each=each)
    names = next((record["names"] for record in records if record["names"]), None)
    if names:
        example = f"; each is a list: {source}:{names[0]}[0]" if source == JSONLD else ""
        click.echo(f"  {source}: has the keys {_abbreviate(', '.join(names))}{example}", err=True)


async def _print_unfiltered_match(capture: Capture, parser: Parser, selector: str, *, each: str | None) -> bool:
    """Print a selector's match before the field's filters are applied. Return whether there is one."""
    records = await _extract(capture, {"whole": selector}, parser, each=each)
    value = next((record["whole"] for record in records if record["whole"]), None)
    if value is not None:
        click.echo(
            f"  {selector} matches {_abbreviate(value)!r}, but the field's filters return nothing for it", err=True
        )
    return value is not None


async def _suggest(
    capture: Capture, page: str, parser: Parser, selector: str, option: str, *, each: str | None, filters: str = ""
) -> None:
    """Suggest a similar selector that does match, followed by the field's filters."""
    from swarm.errors import MalformedInput
    from swarm.extract.hints import near_selectors
    from swarm.extract.parse import check_selectors, is_found

    candidates = []
    for candidate in (near + filters for near in near_selectors(selector, page)):
        try:
            check_selectors({"field": candidate}, each=each)
        except MalformedInput:
            continue
        candidates.append(candidate)
    if not candidates:
        return
    records = await _extract(capture, {candidate: candidate for candidate in candidates}, parser, each=each)
    for candidate in candidates:
        value = next((record[candidate] for record in records if is_found(record[candidate])), None)
        if value is not None:
            click.echo(
                f"  a similar selector matches {_abbreviate(value)!r}: {option}{shlex.quote(candidate)}", err=True
            )
            return


def _print_rows(rows: Sequence[Mapping[str, Any]]) -> None:
    """Print each row as a block of names and values."""
    from swarm.cli.output import print_pairs

    for number, row in enumerate(rows):
        if number:
            click.echo()
        print_pairs((name, "–" if value is None else _abbreviate(value)) for name, value in row.items())


def _abbreviate(value: object) -> str:
    import orjson

    text = " ".join((value if isinstance(value, str) else orjson.dumps(value).decode()).split())
    return text if len(text) <= MAX_SHOWN_CHARS else f"{text[:MAX_SHOWN_CHARS]}…"
