"""The diagnostics that ``swarm try`` prints to stderr."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import attrs
import click
import orjson

from swarm.apps.crawler.extract import analyses
from swarm.apps.crawler.extract.fields import ALL, AUTO, JSONLD, MARKDOWN, read_field, selector_of, source_of
from swarm.apps.crawler.extract.hints import list_row_traps, near_selectors, needs_javascript
from swarm.apps.crawler.extract.load_more import MIN_ROWS, format_advice
from swarm.apps.crawler.extract.page_data import is_pdf
from swarm.apps.crawler.extract.page_hints import list_hints
from swarm.apps.crawler.extract.pagination import read_bare_path
from swarm.apps.crawler.extract.parse import check_selectors, is_found
from swarm.apps.crawler.extract.pdf import wants_pdf
from swarm.apps.crawler.jobs.definition import format_arguments
from swarm.apps.crawler.reports.catalog import NUMBER_REMEDY
from swarm.apps.crawler.web.encodings import decode
from swarm.content.capture import Capture, TaskFailed
from swarm.content.manifest import UNREADABLE_NUMBERS
from swarm.errors import MalformedInput
from swarm.system.text import shell
from swarm.system.text.counts import number_of

if TYPE_CHECKING:
    from swarm.apps.crawler.executors.render import RenderedCapture
    from swarm.apps.crawler.parsing.parser import Parser

MAX_SHOWN_CHARS: Final = 80

Rows = Sequence[Mapping[str, Any]]


async def explain_fields(
    capture: Capture, parser: Parser, spec: Mapping[str, Any], records: Rows, flags: Sequence[str] = ()
) -> None:
    """Report the fields that have no value, or probably the wrong one."""
    url, page, fields, each = capture.url, decode(capture.body, capture.charset), spec["extract"], spec.get("each")
    if is_pdf(page):
        if not wants_pdf(fields.values(), each):
            click.echo(f"{url}: the response is a PDF; read it with --markdown or -e 'text=body text:'", err=True)
        return
    if each and records:
        await _warn_of_row_traps(capture, parser, fields, each)
    await _report_further_matches(capture, parser, fields, each)
    unreadable = _report_unreadable_numbers(url, records)
    missing = [name for name in fields if name not in unreadable and not any(is_found(row[name]) for row in records)]
    if missing:
        warn_if_javascript(capture, spec)
    if each and not records:
        if source_of(each) == AUTO:
            click.echo(f"{url}: 0 rows, because no {each.partition(':')[2]} was found", err=True)
            await suggest_page_types(capture, parser, spec, flags)
        else:
            click.echo(f"{url}: 0 rows, because --each {each} matches nothing", err=True)
            await _suggest(capture, page, parser, each, "--each ", each=None)
        return
    for name in missing:
        await _explain_missing_field(capture, page, parser, name, fields[name], each=each)


async def _explain_missing_field(
    capture: Capture, page: str, parser: Parser, name: str, selector: str, *, each: str | None
) -> None:
    part, source = selector_of(selector), source_of(selector)
    if source == AUTO:
        await _explain_column(capture, parser, read_field(name, selector).argument, each=each)
        return
    click.echo(f"{capture.url}: no match for {name}={selector}", err=True)
    if source == MARKDOWN:
        await _print_unfiltered_match(capture, parser, f"{MARKDOWN}:", each=each)
    elif source:
        await print_keys(capture, parser, source, each=each)
    elif part == selector or not await _print_unfiltered_match(capture, parser, part, each=each):
        filters = selector.strip().removeprefix(part)
        await _suggest(capture, page, parser, part, f"-e {shell.quote(name)}=", each=each, filters=filters)


async def suggest_page_types(
    capture: Capture, parser: Parser, spec: Mapping[str, Any], flags: Sequence[str] = ()
) -> None:
    """Print the command for each page type that fits."""
    rendering = ["--render", spec["render"]] if spec.get("render") else []
    with contextlib.suppress(TaskFailed):  # the suggestion is optional
        for page_type, count in await parser.run(analyses.suggest_types, [capture]):
            command = shell.join(["swarm", "try", capture.url, *rendering, "--auto", page_type, *flags])
            click.echo(f"to extract the {page_type} on this page ({number_of(count, 'row')}): {command}", err=True)


async def suggest_click(capture: Capture, parser: Parser, spec: Mapping[str, Any], records: Rows) -> None:
    """Name the button that would load more rows, if the job clicks none."""
    if len(records) < MIN_ROWS or spec.get("click"):
        return
    with contextlib.suppress(TaskFailed):  # the suggestion is optional
        if selector := (await parser.run(list_hints, [capture]))[0].button:
            options = format_advice(selector, renders="render" in spec)
            click.echo(f"{capture.url}: a button may load more rows; add {options}", err=True)


async def suggest_endpoint(
    capture: RenderedCapture, parser: Parser, fields: Mapping[str, str], records: Rows, flags: Sequence[str] = ()
) -> None:
    """Name the JSON response that holds the fields, with the command that reads it."""
    responses = capture.page.json_responses
    pages = [attrs.evolve(capture.response, final_url=one.url, body=one.body, charset="utf-8") for one in responses]
    endpoint = None
    with contextlib.suppress(TaskFailed):  # the suggestion is optional
        endpoint = await parser.run(analyses.find_endpoint, pages, rows=records) if pages else None
    if endpoint is None:
        return
    response = responses[endpoint.index]
    options: dict[str, object] = {"each": endpoint.each, "extract": endpoint.fields}
    body = response.request_body.decode(errors="replace")
    if response.method != "GET":
        options |= {"method": response.method, "body_raw": body}  # --body would read a file named by the site
    arguments = format_arguments({name: value for name, value in options.items() if value})
    click.echo(f"{capture.url}: the page loads {', '.join(endpoint.fields)} from {response.url}", err=True)
    if body.encode() == response.request_body and "\0" not in body:  # an argument cannot hold binary data
        command = shell.join(["swarm", "try", response.url, *arguments, *flags])
        click.echo(f"  to read it without a browser: {command}", err=True)
    if others := [name for name in fields if name not in endpoint.fields and any(row[name] for row in records)]:
        click.echo(f"  not found in it: {', '.join(others)}", err=True)
    if (items := endpoint.items) != len(records):
        advice = "; to read the other responses, use --next-param" if items < len(records) else ""
        click.echo(f"  it has {items} rows, and the page has {len(records)}{advice}", err=True)
    click.echo("  compare the rows of several pages first, because scripts may change the values", err=True)


def _report_unreadable_numbers(url: str, records: Rows) -> dict[str, str]:
    """Report the fields in which ``number:`` refused a text, and return an example of each."""
    texts = {name: text for record in records for name, text in (record.get(UNREADABLE_NUMBERS) or {}).items()}
    for name, text in texts.items():
        click.echo(f"{url}: {name} is null, because {abbreviate(text)!r} is ambiguous or not a number", err=True)
    if texts:
        click.echo(f"  {NUMBER_REMEDY}", err=True)
    return texts


async def _explain_column(capture: Capture, parser: Parser, column: str, *, each: str | None) -> None:
    """Report a column of ``--auto`` that does not exist. An empty one needs no message."""
    rows = await _extract(capture, {"_": "auto:_"}, parser, each=each)
    columns = list(dict.fromkeys(name for row in rows for name in row))
    if column not in columns:
        names = ", ".join(name for name in columns if not name.startswith("_"))
        click.echo(f"{capture.url}: there is no column {column!r}; the columns are {names}", err=True)


async def _warn_of_row_traps(capture: Capture, parser: Parser, fields: Mapping[str, str], each: str) -> None:
    """Warn about fields that have a value, but probably from the wrong element."""
    from swarm.apps.crawler.extract.selectors import MAX_SELECTOR_CHARACTERS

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
    parsed = {name: read_field(name, text) for name, text in fields.items()}
    for name in (name for name, field in parsed.items() if field.selector is not None and not field.is_list):
        with contextlib.suppress(TaskFailed):  # all matches together may exceed the parser's limits
            rows = await _extract(capture, {name: f"{selector_of(fields[name])} {ALL}:"}, parser, each=each)
            if count := max((len(row[name]) for row in rows if len(set(row[name])) > 1), default=0):
                matches = f"up to {count} matches per row" if each else f"{count} matches"
                option = f"{shell.quote(name)}=" + shell.quote(f"{fields[name]} {ALL}:")
                click.echo(f"{capture.url}: {name} has {matches}, showing the first; for a list: -e {option}", err=True)


def warn_if_javascript(capture: Capture, spec: Mapping[str, Any]) -> None:
    """Suggest rendering if the job does not ask for it and the page has almost no text."""
    if not spec.get("render") and needs_javascript(page := decode(capture.body, capture.charset)):
        click.echo(f"{capture.url}: little text; if the page is rendered by JavaScript, add --render auto", err=True)
        if "application/ld+json" in page:
            click.echo("  the page has JSON-LD data; try --jsonld", err=True)


async def _extract(
    capture: Capture, selectors: Mapping[str, str], parser: Parser, *, each: str | None = None
) -> list[dict[str, Any]]:
    parsed = await parser.extract(capture, selectors, each=each)
    return [orjson.loads(line) for line in parsed.records.splitlines()]


async def print_keys(capture: Capture, parser: Parser, source: str, *, each: str | None) -> None:
    """Print the top-level keys of a page's structured data."""
    records = await _extract(capture, {"names": f"{source}:keys(@)"}, parser, each=each)
    names = next((record["names"] for record in records if record["names"]), None)
    if names:
        name = next((name for name in names if name.isascii() and name.isidentifier()), "TYPE")
        example = f"; each is a list: {source}:{name}[0]" if source == JSONLD else ""
        click.echo(f"  {source}: has the keys {abbreviate(', '.join(names))}{example}", err=True)


async def _print_unfiltered_match(capture: Capture, parser: Parser, selector: str, *, each: str | None) -> bool:
    """Print a selector's match before the field's filters are applied. Return whether there is one."""
    records = await _extract(capture, {"whole": selector}, parser, each=each)
    value = next((record["whole"] for record in records if record["whole"]), None)
    if value is not None:
        click.echo(
            f"  {selector} matches {abbreviate(value)!r}, but the field's filters return nothing for it", err=True
        )
    return value is not None


async def _suggest(
    capture: Capture, page: str, parser: Parser, selector: str, option: str, *, each: str | None, filters: str = ""
) -> None:
    """Suggest a similar selector that does match, followed by the field's filters."""
    if "json" in capture.headers.get("content-type", "") and not selector.lstrip().startswith("json:"):
        if (keys := read_bare_path(selector)) and f'"{keys[-1]}"' in page:
            example = shell.quote(f"json:{selector}{filters}")
            click.echo(f"  the response is JSON; to select that key: {option}{example}", err=True)
            return
        example = shell.quote(f"json:KEY css:{selector}{filters}")
        click.echo(f"  the response is JSON; to search the HTML in one of its keys: {option}{example}", err=True)
        return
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
                f"  a similar selector matches {abbreviate(value)!r}: {option}{shell.quote(candidate)}", err=True
            )
            return


def abbreviate(value: object) -> str:
    """Return a value as one short line."""
    text = " ".join((value if isinstance(value, str) else orjson.dumps(value).decode()).split())
    return text if len(text) <= MAX_SHOWN_CHARS else f"{text[:MAX_SHOWN_CHARS]}…"
