"""The ``swarm parse`` command."""

from __future__ import annotations

import hashlib
import itertools
import os
import sys
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Any

import click
import orjson

from swarm.cli.base import EXIT_REFUSED, Command, expect_job, job_argument, print_error, print_notice
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.options.extraction import extraction_options, report_invalid_rows, task_spec, valid_rows
from swarm.cli.options.output import output_options, target_of, without_ids
from swarm.cli.results.archives import DEFAULT_NODE, DEFAULT_TIMEOUT_S, ipfs_options, open_job
from swarm.crawler.outputs.formats import write_rows
from swarm.errors import ConfigurationError
from swarm.formatting.terminal import unwrap

if TYPE_CHECKING:
    from swarm.api.results import Result
    from swarm.client import Client, Page
    from swarm.wire import FieldWarning

#: A task, its rows, and the URLs of its pages that have none.
_TaskRows = tuple["Result", list[dict[str, Any]], list[str]]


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
    from swarm.cli.output import number_of
    from swarm.content.steps import JOIN_KEY
    from swarm.crawler.outputs.guard import check_empty_run, check_verdict
    from swarm.crawler.outputs.markdown.documents import build_entries
    from swarm.crawler.outputs.output import open_output
    from swarm.crawler.outputs.saving import describe_selection
    from swarm.crawler.outputs.target import ARCHIVE_FORMATS, MARKDOWN_FORMATS, has_markdown_field
    from swarm.storage.outfile import clean_up_on_signals
    from swarm.wire import ACCESS_LOST

    if not extract:
        raise ConfigurationError("--extract or --auto is required", hint="example: --extract title=h1::text")
    spec = task_spec(extract, each, require, None, schema, here=True)
    target = target_of(output, output_format, table, no_ids=no_ids, markdown=has_markdown_field(spec["extract"]))
    if target is not None and target.format in ARCHIVE_FORMATS:
        raise ConfigurationError(
            f"{target.name}: this format stores pages, not extracted fields", hint="use swarm results to write it"
        )
    errors: list[str] = []
    broken: list[str] = []
    with open_job(job, ipfs, ipfs_timeout_s) as source, clean_up_on_signals():
        client, job = source.client, source.job
        with expect_job(client, job):
            client.job(job)
        if any(JOIN_KEY in task.meta for task in itertools.islice(client.tasks(job=job), 1)):
            raise ConfigurationError(
                f"{source.name} used --detail, --download or --unique, whose rows cannot be rebuilt page by page",
                hint="run the crawl again with the new selectors",
            )
        warnings = client.warnings(job)
        repairs = _RepairTracker(
            warnings if source.archive is None else (), spec["extract"]
        )  # an archive cannot change
        if target is None or target.is_stream:
            parsed = repairs.watch(_parse_job(client, job, spec, errors))
            rows = (row for _, task_rows, _ in parsed for row in task_rows)
            written = write_rows(
                without_ids(valid_rows(rows, broken), no_ids),
                target.format if target else output_format or "jsonl",
                output,
            )
        else:
            run = f"{job}+{hashlib.sha256(orjson.dumps(spec, option=orjson.OPT_SORT_KEYS)).hexdigest()[:16]}"
            run += "+no-ids" * no_ids
            is_markdown = target.format in MARKDOWN_FORMATS
            selection = describe_selection(client, job, "+".join(require)) if is_markdown else ""
            with open_output(target, run, selection=selection) as writer:
                has_data, pages = bool(writer.known), 0
                parsed = _parse_job(client, job, spec, errors, known=writer.known, is_markdown=is_markdown)
                for result, task_rows, emptied in repairs.watch(parsed):
                    valid = [*without_ids(valid_rows(task_rows, broken), no_ids)]
                    writer.add(result.task, valid, is_final=bool(valid), emptied=emptied, position=result.position)
                    has_data, pages = has_data or bool(valid), pages + 1
                for result in client.results(job) if is_markdown else ():
                    if entries := build_entries(result, (), ()):  # links may lead to a duplicate
                        writer.add(result.task, entries, is_final=False, position=result.position)
                if writer.has_previous:
                    # New selectors can recover lost rows, but not pages that the site never served.
                    check_verdict(target, [warning for warning in warnings if warning.field == ACCESS_LOST])
                    if not has_data:
                        check_empty_run(target, pages=pages)
                written = writer.finish()
        if repairs.done:
            client.end_warnings(job, repairs.done)
    print_notice(f"{number_of(written, target.item_noun if target else 'row')}{f' in {target.name}' if target else ''}")
    if not (written or broken or errors):
        print_notice(f"no selector matched in job {source.name}; to select another job, run: swarm parse JOB")
    report_invalid_rows(broken)
    for field in repairs.done:
        print_notice(f"{field} was found again, so its warning is cleared")
    if repairs.done:
        print_notice(f"only this output was repaired: swarm results {job} still returns the original rows")
    for error in errors:
        print_error(error)
    return EXIT_REFUSED if errors else 0


class _RepairTracker:
    """A tracker of whether new selectors find a field on the pages that its warning lists."""

    def __init__(self, warnings: Iterable[FieldWarning], fields: Container[str]) -> None:
        self._missing = {warning.field: set(warning.pages) for warning in warnings if warning.field in fields}

    @property
    def done(self) -> list[str]:
        """The fields that were found on all of those pages."""
        return [field for field, pages in self._missing.items() if not pages]

    def watch(self, parsed: Iterable[_TaskRows]) -> Iterator[_TaskRows]:
        """Yield the rows unchanged, recording the fields that they contain."""
        for result, rows, emptied in parsed:
            for field, pages in self._missing.items():
                pages.difference_update(row["_url"] for row in rows if row.get(field) not in (None, "", []))
            yield result, rows, emptied


def _parse_job(
    client: Client,
    job: str,
    spec: Mapping[str, Any],
    errors: list[str],
    *,
    known: Container[str] = (),
    is_markdown: bool = False,
) -> Iterator[_TaskRows]:
    """Yield the rows of each task that is not in ``known``. The pages of a batch are parsed concurrently."""
    from anyio.from_thread import start_blocking_portal

    from swarm.api.content import measure_result, prefetch
    from swarm.crawler.links.scope import matches
    from swarm.crawler.parsing.parser import open_parser

    show_progress = sys.stderr.isatty()
    done = 0
    globs: tuple[str, ...] | None = None  # the crawl's --extract-from
    with (
        start_blocking_portal("trio") as portal,
        portal.wrap_async_context_manager(open_parser(max_processes=os.cpu_count() or 1)) as parser,
    ):
        for pages in prefetch(_list_readable(client, job, errors), client.pages_of, measure_result):
            selected = [page for page in pages if not page.outcome.is_sitemap_or_feed and page.result.task not in known]
            if selected and globs is None:
                globs = tuple(client.task(selected[0].result.task).spec.get("extract_from", ()))
            if globs:
                selected = [page for page in selected if matches(page.outcome.final_url or page.outcome.url, globs)]
            yield from portal.call(_parse_batch, parser, selected, spec, errors, is_markdown)
            done += len(pages)
            if show_progress:
                click.echo(f"\r{done} pages", nl=False, file=unwrap(sys.stderr))
    if show_progress:
        click.echo(err=True)


def _list_readable(client: Client, job: str, errors: list[str]) -> Iterator[Result]:
    """Yield a job's results, and record those that cannot be read, whose pages are therefore unknown."""
    for result in client.results(job):
        if result.problem is None:
            yield result
        else:
            errors.append(f"task {result.task} ({result.urls[0]}): {result.problem}")


async def _parse_batch(
    parser: Any, pages: Sequence[Page], spec: Mapping[str, Any], errors: list[str], is_markdown: bool
) -> list[_TaskRows]:
    import trio

    from swarm.api.results import WARNING, describe_rendering
    from swarm.crawler.outputs.markdown.documents import describe_page
    from swarm.web.capture import Capture, TaskFailed
    from swarm.web.encodings import charset_of

    rows: dict[int, list[dict[str, Any]]] = {}

    async def parse_page(number: int, page: Page) -> None:
        outcome = page.outcome
        if page.problem is not None:
            errors.append(f"{outcome.url}: {page.problem}")
            return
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
            errors.append(f"{outcome.url}: {exc}")
            return
        rows[number] = []
        if parsed.found and parsed.found.issuperset(spec.get("require", ())):
            ids = {"_url": outcome.url, "_task": page.result.task, "_cid": page.result.cid}
            ids |= describe_page(page.result, page.outcome, page.body) if is_markdown else {}
            warning = {name: text for name, text in describe_rendering(outcome).items() if name == WARNING}
            rows[number] = [ids | orjson.loads(line) | warning for line in parsed.records.splitlines()]

    async with trio.open_nursery() as nursery:
        for number, page in enumerate(pages):
            nursery.start_soon(parse_page, number, page)
    task_rows: list[_TaskRows] = []
    for _, group in groupby(sorted(rows), lambda number: pages[number].result.task):
        numbers = list(group)
        emptied = [pages[number].outcome.url for number in numbers if not rows[number]]
        task_rows.append((pages[numbers[0]].result, [row for number in numbers for row in rows[number]], emptied))
    return task_rows
