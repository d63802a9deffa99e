"""The ``swarm parse`` command."""

from __future__ import annotations

import hashlib
import itertools
import os
import sys
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import click
import orjson
from attrs import evolve
from msgspec.structs import replace

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.links.scope import matches
from swarm.apps.crawler.outputs.formats import write_rows
from swarm.apps.crawler.outputs.markdown.documents import build_entries, describe_page
from swarm.apps.crawler.outputs.saving import describe_selection, stream_rows, write_output
from swarm.apps.crawler.outputs.target import ARCHIVE_FORMATS, MARKDOWN_FORMATS, Target, has_markdown_field
from swarm.apps.crawler.reports import catalog
from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.apps.crawler.reports.decisions import exit_code
from swarm.apps.crawler.web.encodings import charset_of
from swarm.cli.base import expect_job, job_argument, print_notice
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.options.extraction import extraction_options
from swarm.cli.options.output import output_options, target_of, without_ids
from swarm.cli.results.archives import DEFAULT_NODE, DEFAULT_TIMEOUT_S, Source, ipfs_options, open_job
from swarm.cli.results.verdicts import print_report, print_verdict
from swarm.client.results import WARNING, Result, describe_rendering
from swarm.content.capture import Capture, TaskFailed
from swarm.content.losses import FIELD_LOSSES
from swarm.content.steps import JOIN_KEY, TEMPLATES, add_model
from swarm.errors import BadRun, ConfigurationError
from swarm.system.files.outfile import clean_up_on_signals
from swarm.system.process.command_line import Command, print_error
from swarm.system.text.counts import number_of
from swarm.system.text.terminal import unwrap
from swarm.wire import ACCESS_LOST, ROWS_LOST, FieldWarning

if TYPE_CHECKING:
    from swarm.client.client import Client, Page
    from swarm.content.manifest import UrlOutcome


class _Parsed(NamedTuple):
    """A page's new rows, or why it could not be parsed."""

    rows: Sequence[dict[str, Any]] = ()
    problem: str | None = None
    losses: Mapping[str, int] = {}


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Extract fields from stored pages without refetching.",
    examples=[
        ("extract another field from the latest job", "swarm parse -e price=.price::text -o prices.csv"),
        ("extract products without selectors", "swarm parse --auto product -o products.csv"),
        ("convert the pages to Markdown", "swarm parse --markdown -o pages/"),
        ("write to a second database table", "swarm parse -e price=.price::text -o shop.sqlite --table prices"),
        (
            "extract one row per review",
            "swarm parse JOB --each .review -e stars=.stars::text -e text='normalize-space(.)'",
        ),
    ],
)
@job_argument
@extraction_options
@output_options
@ipfs_options
def parse(
    *,
    job: str | None,
    extract: tuple[str, ...],
    each: str | None,
    require: tuple[str, ...],
    schema: dict[str, Any] | None,
    output: str | None,
    output_format: str | None,
    table: str,
    no_ids: bool,
    ipfs: str = DEFAULT_NODE,
    ipfs_timeout_s: float = DEFAULT_TIMEOUT_S,
) -> int:
    """Run selectors on the pages that a job has stored. JOB defaults to the latest job.

    No requests are sent to the sites. Pages are read from the swarm's store, or from an archive if JOB is FILE.car or
    ipfs://CID, and parsed locally on all cores. Pages where no selector matches produce no row.
    """
    from swarm.apps.crawler.extract.fields import check_dependencies

    if not extract:
        raise ConfigurationError("--extract or --auto is required", hint="example: --extract title=h1::text")
    definition = JobDefinition("submit", (), {"extract": extract, "each": each, "require": require, "schema": schema})
    check_dependencies(definition.extract.values())
    spec = definition.spec
    target = target_of(output, output_format, table, no_ids=no_ids, markdown=has_markdown_field(spec["extract"]))
    if target is not None and target.format in ARCHIVE_FORMATS:
        raise ConfigurationError(
            f"{target.name}: this format stores pages, not extracted fields", hint="use swarm results to write it"
        )
    with open_job(job, ipfs, ipfs_timeout_s) as source, clean_up_on_signals():
        client = source.client
        builder, warnings = _start_report(source, spec)
        # An archive cannot change.
        repairs = _RepairTracker(warnings if source.archive is None else (), spec["extract"])
        try:
            written = _write(client, builder, spec, repairs, target, output_format=output_format, no_ids=no_ids)
        except BadRun as exc:
            print_verdict(report := builder.finish(client))
            print_error(str(exc), "to write the rows anyway, choose another output")
            return exit_code(report, is_output_kept=True)
        if repairs.done:
            client.end_warnings(source.job, repairs.done)
        report = builder.finish(client)
    _print_summary(source, target, written, repairs.done)
    if not (written or report.find(catalog.INVALID_ROWS.code) or report.find(catalog.UNREADABLE.code)):
        print_notice(f"no selector matched in job {source.name}; to select another job, run: swarm parse JOB")
    print_report(report, is_quiet=True)
    return exit_code(report)


def _start_report(source: Source, spec: Mapping[str, Any]) -> tuple[ReportBuilder, Sequence[FieldWarning]]:
    """Return the builder of the report on the new rows, and the root's warnings about the original ones."""
    client = source.client
    with expect_job(client, source.job):
        job = client.job(source.job)
    if any(JOIN_KEY in task.meta for task in itertools.islice(client.tasks(job=job.id), 1)):
        raise ConfigurationError(
            f"{source.name} used --detail, --download or --unique, whose rows cannot be rebuilt page by page",
            hint="run the crawl again with the new selectors",
        )
    warnings = client.warnings(job.id)
    # New selectors can recover the rows of broken fields, but not pages that the site never served.
    access_lost = tuple(warning for warning in warnings if warning.field == ACCESS_LOST)
    builder = ReportBuilder(
        replace(job, warnings=access_lost, repairs=(), awaits_repair=False), is_snapshot=True, spec=spec
    )
    if [warning.field for warning in warnings] == [ROWS_LOST]:
        builder.count(catalog.LOST_ROWS)
    return builder, warnings


def _write(
    client: Client,
    builder: ReportBuilder,
    spec: Mapping[str, Any],
    repairs: _RepairTracker,
    target: Target | None,
    *,
    output_format: str | None,
    no_ids: bool,
) -> int:
    """Parse a job's pages, write the rows, and return their number."""
    job = builder.job.id
    is_markdown = target is not None and not target.is_stream and target.format in MARKDOWN_FORMATS

    def select_rows(result: Result) -> list[Mapping[str, Any]]:
        repairs.add(result)
        rows = without_ids(result.records, no_ids)
        return build_entries(result, rows, ()) if is_markdown else [*rows]  # links may lead to a duplicate

    def read_batches(known: Container[str]) -> Iterator[list[tuple[Result, Sequence[Any]]]]:
        for batch in _parse_job(client, job, spec, known=known, is_markdown=is_markdown):
            yield [(result, select_rows(result)) for result in batch]

    if target is None or target.is_stream:
        rows = stream_rows(itertools.chain.from_iterable(_parse_job(client, job, spec)), builder.add, select_rows)
        if target is None:
            return write_rows(rows, output_format or "jsonl", None)
        return write_rows(rows, target.format, target.location)
    digest = hashlib.sha256(orjson.dumps(spec, option=orjson.OPT_SORT_KEYS)).hexdigest()[:16]
    run = f"{job}+{digest}+no-ids" if no_ids else f"{job}+{digest}"
    selection = describe_selection(client, job, "+".join(spec.get("require", ()))) if is_markdown else ""
    written = write_output(client, builder, target, read_batches, run=run, selection=selection)
    if written is None:
        raise BadRun(f"{target.name} was not changed because this run extracted nothing")
    return written


def _print_summary(source: Source, target: Target | None, written: int, repaired: Sequence[str]) -> None:
    print_notice(f"{number_of(written, target.item_noun)} in {target.name}" if target else number_of(written, "row"))
    for field in repaired:
        print_notice(f"{field} was found again, so its warning is cleared")
    if repaired:
        print_notice(f"only this output was repaired: swarm results {source.job} still returns the original rows")


class _RepairTracker:
    """A tracker of whether new selectors find a field on the pages that its warning lists."""

    def __init__(self, warnings: Iterable[FieldWarning], fields: Container[str]) -> None:
        self._missing = {warning.field: set(warning.pages) for warning in warnings if warning.field in fields}

    @property
    def done(self) -> list[str]:
        """The fields that were found on all of those pages."""
        return [field for field, pages in self._missing.items() if not pages]

    def add(self, result: Result) -> None:
        """Record the fields that a result's new rows contain."""
        for field, pages in self._missing.items():
            pages.difference_update(row["_url"] for row in result.records if row.get(field) not in (None, "", []))


def _parse_job(
    client: Client, job: str, spec: Mapping[str, Any], *, known: Container[str] = (), is_markdown: bool = False
) -> Iterator[list[Result]]:
    """Yield batches of a job's results with new rows. The ``known`` tasks are not parsed, and have no content."""
    from anyio.from_thread import start_blocking_portal

    from swarm.apps.crawler.parsing.parser import open_parser
    from swarm.client.content import measure_result, prefetch

    original = next((task.spec for task in client.tasks(job=job)), {})
    globs = original.get("extract_from", ())
    if original.get("each") == spec.get("each"):
        spec = {**spec, "each": add_model(spec.get("each"), original.get(TEMPLATES, ""))}

    def is_selected(page: UrlOutcome) -> bool:
        return not page.is_sitemap_or_feed and (not globs or matches(page.final_url or page.url, tuple(globs)))

    def download(batch: Sequence[Result]) -> tuple[Sequence[Result], list[Page]]:
        return batch, [page for page in client.pages_of(batch) if is_selected(page.outcome)]

    results = (evolve(one, manifest=None, records=()) if one.task in known else one for one in client.results(job))
    done = 0
    with (
        start_blocking_portal("trio") as portal,
        portal.wrap_async_context_manager(open_parser(max_processes=os.cpu_count() or 1)) as parser,
    ):
        for batch, pages in prefetch(results, download, measure_result):
            parsed = portal.call(_parse_pages, parser, pages, spec, is_markdown)
            yield [_replace_rows(result, parsed.get(result.task, {})) for result in batch]
            done += len(pages)
            if sys.stderr.isatty():
                click.echo(f"\r{done} pages", nl=False, file=unwrap(sys.stderr))
    if sys.stderr.isatty():
        click.echo(err=True)


def _replace_rows(result: Result, pages: Mapping[str, _Parsed]) -> Result:
    """Return a result as if the new selectors had produced it. A page that cannot be parsed makes it unreadable."""
    if problem := next((page.problem for page in pages.values() if page.problem), result.problem):
        print_error(f"task {result.task} ({result.subject}): {problem}")
        return evolve(result, problem=problem, records=(), broken=())
    if result.manifest is None:
        return result
    outcomes = []
    rows: list[dict[str, Any]] = []
    for outcome in result.manifest.outcomes:
        page = pages.get(outcome.url, _Parsed())
        losses = {code: count for code, count in outcome.losses.items() if code not in FIELD_LOSSES}
        outcomes.append(replace(outcome, record_count=len(page.rows), losses={**losses, **page.losses}))
        rows += page.rows
    return evolve(
        result,
        manifest=replace(result.manifest, outcomes=tuple(outcomes)),
        records=tuple(row for row in rows if "_reason" not in row),
        broken=tuple(row for row in rows if "_reason" in row),
        files={},
    )


async def _parse_pages(
    parser: Any, pages: Sequence[Page], spec: Mapping[str, Any], is_markdown: bool
) -> dict[str, dict[str, _Parsed]]:
    """Parse pages concurrently, and return the outcomes by task and URL."""
    import trio

    parsed: dict[str, dict[str, _Parsed]] = {}

    async def parse_page(page: Page) -> None:
        outcome = _Parsed(problem=page.problem) if page.problem else await _parse_page(parser, page, spec, is_markdown)
        parsed.setdefault(page.result.task, {})[page.outcome.url] = outcome

    async with trio.open_nursery() as nursery:
        for page in pages:
            nursery.start_soon(parse_page, page)
    return parsed


async def _parse_page(parser: Any, page: Page, spec: Mapping[str, Any], is_markdown: bool) -> _Parsed:
    outcome = page.outcome
    capture = Capture(
        url=outcome.url,
        final_url=outcome.final_url or outcome.url,
        status=outcome.status or 200,
        headers=dict(outcome.headers),
        body=page.body,
        charset=charset_of(outcome.headers.get("content-type", "")),
        took_s=0.0,
    )
    try:
        parsed = await parser.extract(capture, spec["extract"], each=spec.get("each"), schema=spec.get("schema"))
    except TaskFailed as exc:
        return _Parsed(problem=str(exc))
    if not (parsed.found and parsed.found.issuperset(spec.get("require", ()))):
        return _Parsed(losses=parsed.losses)
    ids = {"_url": outcome.url, "_task": page.result.task, "_cid": page.result.cid}
    ids |= describe_page(page.result, outcome, page.body) if is_markdown else {}
    warning = {name: text for name, text in describe_rendering(outcome).items() if name == WARNING}
    return _Parsed([ids | orjson.loads(line) | warning for line in parsed.records.splitlines()], losses=parsed.losses)
