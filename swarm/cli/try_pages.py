"""``swarm try``: fetch a few pages here and show what the selectors find, with no root and no worker.

Robots rules, guard, caps and parser are a worker's. The same options then go to ``swarm submit``.
"""

from __future__ import annotations

import shlex
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarm.cli.base import EXIT_REFUSED, Command, complain, is_logged_in
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.local import site_ca_option
from swarm.cli.options.extraction import extraction_options, fitting, say_broken, task_spec
from swarm.cli.options.requests import check_one_site, request_options
from swarm.cli.options.sources import (
    Reading,
    columns_option,
    encoding_option,
    is_file,
    open_urls,
    sheet_option,
    url_column_option,
)
from swarm.web.capture import TaskDeferred, TaskFailed

if TYPE_CHECKING:
    from swarm.executors.parser import Parser
    from swarm.web.capture import Capture
    from swarm.wire import RequestOptions

#: Between two pages of one try, as the swarm paces a site by default.
PAUSE_S: Final = 1.0
SHOWN_CHARACTERS: Final = 80
#: What most people look for first, where no field is named.
OVERVIEW: Final = {"title": "normalize-space(//title)", "h1": "normalize-space(//h1)", "links": "count(//a[@href])"}
FORMATS: Final = ("jsonl", "csv", "tsv", "json")


@click.command(
    "try",
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Fetch a page here, and show what selectors find.",
    examples=[
        ("what is there", "swarm try https://example.com/"),
        ("a field", "swarm try https://example.com/ -e title=h1::text"),
        ("all that it says without selectors", "swarm try https://example.com/ --markdown --jsonld --links"),
        ("a record a row", "swarm try https://example.com/list --each 'tr:has(td)' -e name='td text:'"),
        ("the first five of a list", "swarm try urls.txt --pages 5 -e title=h1::text"),
        ("then all of them, by a swarm", "swarm submit urls.txt -e title=h1::text"),
    ],
)
@click.argument("sources", nargs=-1, required=True, metavar="FILE|URL|-...")
@extraction_options
@request_options(has_body=True)
@click.option("--pages", type=click.IntRange(1, 100), default=3, show_default=True, help="So many of the URLs.")
@click.option("--format", "-f", "shape", type=click.Choice(FORMATS), help="[default: text, jsonl if piped]")
@url_column_option
@columns_option
@sheet_option
@encoding_option
@click.option("--allow-private", type=click.BOOL, default=False, metavar="on|off", help="Reach private addresses.")
@click.option("--contact", metavar="URL|MAIL", help="Where a site's owner can reach you; goes into User-Agent.")
@site_ca_option
def try_pages(
    *,
    sources: tuple[str, ...],
    extract: tuple[str, ...],
    each: str | None,
    require: tuple[str, ...],
    schema: dict[str, Any] | None,
    request: RequestOptions | None,
    pages: int,
    shape: str | None,
    url_column: str | None,
    columns: str | None,
    sheet: str | None,
    encoding: str | None,
    allow_private: bool,
    contact: str | None,
    site_ca_file: Path | None,
) -> int:
    """Fetch the first URLs here, and show the rows that a swarm would give.

    Needs no root and no worker. The options for what to take are those of swarm submit.
    """
    import trio

    from swarm.cli.results import URL_FIELDS, write_rows
    from swarm.web.fetcher import FetchSettings
    from swarm.web.own_request import PLAIN

    spec = task_spec(extract, each, require, None, schema, here=True)
    reading = Reading(
        url_column=url_column,
        columns=columns,
        sheet=sheet,
        encoding=encoding,
        taken=spec.get("extract", ()) or URL_FIELDS,
    )
    with open_urls(sources, reading) as urls:
        total, chosen = len(urls), list(islice(urls, pages))
    check_one_site(request, (url for url, _ in chosen))
    limits = FetchSettings(allow_private=allow_private, contact=contact, site_ca_file=site_ca_file)
    rows, failures = trio.run(partial(_try_all, chosen, spec, limits, request or PLAIN))
    broken: list[str] = []
    rows = [*fitting(rows, broken)]
    if shape or not sys.stdout.isatty():
        write_rows(rows, shape or "jsonl", None)
    else:
        _show(rows)
    say_broken(broken)
    if total > len(chosen):
        click.echo(f"{len(chosen)} of {total} URLs; --pages takes more", err=True)
    if extract and sys.stderr.isatty() and not failures:
        given = [*sources, *(part for one in extract for part in ("-e", one))]
        given += ["--each", each] if each else []
        given += [part for name in require for part in ("--require", name)]
        given += ["--schema", "FILE"] if schema else []
        more = " and the same --header, --cookie, …" if request else ""  # which may be secret
        more += " --allow-private on" if allow_private and not is_logged_in() else ""
        more += f" --site-ca-file {shlex.quote(str(site_ca_file))}" if site_ca_file and not is_logged_in() else ""
        click.echo(f"\nwith a swarm: swarm submit {shlex.join(given)}{more}", err=True)
        if not request and not any(map(is_file, sources)) and "-" not in sources:
            click.echo(f"all pages that it leads to: swarm crawl {shlex.join(given)}{more}", err=True)
    return EXIT_REFUSED if failures else 0


async def _try_all(
    urls: Sequence[tuple[str, list[dict[str, str]]]], spec: Mapping[str, Any], limits: Any, request: RequestOptions
) -> tuple[list[dict[str, Any]], int]:
    """The rows of all pages, and how many gave none for a fault."""
    import trio

    from swarm.cli.output import ADVICE
    from swarm.executors.parser import open_parser
    from swarm.outputs.columns import beside
    from swarm.web.cookies import Cookies
    from swarm.web.direct import open_direct_fetcher

    rows: list[dict[str, Any]] = []
    failures = 0
    jar = Cookies() if request.cookie_jar else None
    async with open_direct_fetcher(limits, role="try") as fetcher, open_parser(max_processes=1) as parser:
        for number, (url, listed) in enumerate(urls):
            if number:
                await trio.sleep(PAUSE_S)
            try:
                found = await _try_one(url, spec, partial(fetcher.get, options=request, cookies=jar), parser)
            except TaskFailed as failure:
                failures += 1
                complain(f"{url}: {failure}", ADVICE.get(failure.reason))
            except TaskDeferred as deferral:
                failures += 1
                complain(
                    f"{url}: {deferral.detail}", f"a worker would wait, for {deferral.retry_after_s:.0f} s at first"
                )
            else:
                rows += [beside({"_url": url, **row}, columns) for row in found for columns in listed or ({},)]
    return rows, failures


async def _try_one(
    url: str, spec: Mapping[str, Any], get: Callable[[str], Awaitable[Capture]], parser: Parser
) -> list[dict[str, Any]]:
    """The records of one page; what may be wrong with the selectors goes to stderr."""
    from swarm.executors.each_url import check_status
    from swarm.extract.encodings import decode
    from swarm.extract.fields import JSON, MARKDOWN, data_of, selector_of
    from swarm.extract.page_data import is_pdf
    from swarm.extract.parse import is_found

    capture = await get(url)
    page = decode(capture.body, capture.charset)
    if "extract" not in spec:
        _say_scripts(url, page)
        kind = capture.headers.get("content-type")
        is_json = kind is not None and "json" in kind
        if is_json:
            await _say_names(capture, parser, JSON, each=None)
        shown, *_ = [{}] if is_json else await _records(capture, OVERVIEW, parser)
        return [{"status": capture.status, "final_url": capture.final_url, "content_type": kind, **shown}]
    check_status(capture, range(200, 300))
    each: str | None = spec.get("each")
    records = await _records(capture, spec["extract"], parser, each=each, schema=spec.get("schema"))
    if is_pdf(page):
        click.echo(f"{url}: the response is a PDF; fields cannot be extracted from it", err=True)
        return records
    if each and records:
        await _warn_of_row_traps(capture, parser, spec["extract"], each)
    if not all(records and any(is_found(record[name]) for record in records) for name in spec["extract"]):
        _say_scripts(url, page)
    if each and not records:
        click.echo(f"{url}: 0 rows, since --each {each} matches nothing", err=True)
        await _suggest(capture, page, parser, each, "--each ", each=None)
    for name, selector in spec["extract"].items():
        if records and not any(is_found(record[name]) for record in records):
            click.echo(f"{url}: nothing for {name}, {selector}", err=True)
            part = selector_of(selector)
            if (source := data_of(selector)) == MARKDOWN:
                await _say_whole(capture, parser, f"{MARKDOWN}:", each=each)
            elif source:
                await _say_names(capture, parser, source, each=each)
            elif part == selector or not await _say_whole(capture, parser, part, each=each):
                await _suggest(capture, page, parser, part, f"-e {name}=", each=each)
    return records


async def _warn_of_row_traps(capture: Capture, parser: Parser, fields: Mapping[str, str], each: str) -> None:
    """Warn about fields that have a value, but probably from the wrong element."""
    from swarm.extract.fields import data_of, selector_of
    from swarm.extract.hints import list_row_traps
    from swarm.extract.selectors import MAX_SELECTOR_CHARACTERS

    probes = {
        f"field {name} {warning}": probe
        for name, field in fields.items()
        if not data_of(field)
        for probe, warning in list_row_traps(selector_of(field))
        if len(probe) <= MAX_SELECTOR_CHARACTERS
    }
    rows = await _records(capture, probes, parser, each=each) if probes else []
    for warning in probes:
        if any(row[warning] == "1" for row in rows):
            click.echo(f"{capture.url}: {warning}", err=True)


def _say_scripts(url: str, page: str) -> None:
    """Say so where a page is made by scripts."""
    from swarm.extract.hints import is_made_by_scripts

    if is_made_by_scripts(page):
        click.echo(f"{url}: its text is brought by scripts, which a worker doesn't run", err=True)
        if "application/ld+json" in page:
            click.echo("  its data may be there all the same: --jsonld", err=True)


async def _records(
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


async def _say_names(capture: Capture, parser: Parser, source: str, *, each: str | None) -> None:
    """Say what there is in data of a page."""
    from swarm.extract.fields import JSONLD

    records = await _records(capture, {"names": f"{source}:keys(@)"}, parser, each=each)
    names = next((record["names"] for record in records if record["names"]), None)
    if names:
        example = f"; each is a list: {source}:{names[0]}[0]" if source == JSONLD else ""
        click.echo(f"  {source}: has {_short(', '.join(names))}{example}", err=True)


async def _say_whole(capture: Capture, parser: Parser, selector: str, *, each: str | None) -> bool:
    """Say what a selector finds of which a field then takes nothing; False where it finds nothing itself."""
    records = await _records(capture, {"whole": selector}, parser, each=each)
    whole = next((record["whole"] for record in records if record["whole"]), None)
    if whole is not None:
        click.echo(f"  {selector} finds {_short(whole)!r}, and the rest of the field nothing in it", err=True)
    return whole is not None


async def _suggest(
    capture: Capture, page: str, parser: Parser, selector: str, option: str, *, each: str | None
) -> None:
    """Say which selector near this one finds something, and what."""
    from swarm.errors import MalformedInput
    from swarm.extract.hints import near_selectors
    from swarm.extract.parse import check_selectors

    candidates = []
    for candidate in near_selectors(selector, page):
        try:
            check_selectors({"field": candidate}, each=each)
        except MalformedInput:
            continue
        candidates.append(candidate)
    if not candidates:
        return
    records = await _records(capture, {candidate: candidate for candidate in candidates}, parser, each=each)
    for candidate in candidates:
        value = next((record[candidate] for record in records if record[candidate]), None)
        if value is not None:
            click.echo(f"  this finds {_short(value)!r}: {option}{shlex.quote(candidate)}", err=True)
            return


def _show(rows: Sequence[Mapping[str, Any]]) -> None:
    """Rows for a person: one below the other, names beside values."""
    from swarm.cli.output import print_pairs

    for number, row in enumerate(rows):
        if number:
            click.echo()
        print_pairs((name, "–" if value is None else _short(value)) for name, value in row.items())


def _short(value: object) -> str:
    import orjson

    text = " ".join((value if isinstance(value, str) else orjson.dumps(value).decode()).split())
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[:SHOWN_CHARACTERS]}…"
