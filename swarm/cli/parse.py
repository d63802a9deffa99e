"""``swarm parse``: other fields of pages that are stored already, without a request to their sites."""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Any

import click
import orjson

from swarm.cli.base import EXIT_REFUSED, Command, complain, connect, job_argument, latest_job, named_job
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.options.extraction import extraction_options, fitting, say_broken, task_spec
from swarm.cli.options.output import output_options, target_of, without_ids
from swarm.cli.results import write_rows
from swarm.errors import ConfigurationError

if TYPE_CHECKING:
    from swarm.client import Client, Page
    from swarm.wire import FieldWarning

#: A task, its rows, and the URLs of its pages that have none.
_Found = tuple[str, list[dict[str, Any]], list[str]]


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Take other fields from stored pages.",
    examples=[
        ("one more field of the latest job's pages", "swarm parse -e price=.price::text -o prices.csv"),
        ("their text, as Markdown", "swarm parse --markdown -o pages.jsonl"),
        ("into a table beside the crawl's", "swarm parse -e price=.price::text -o shop.sqlite --table prices"),
        ("a record a row of them", "swarm parse JOB --each .review -e stars=.stars::text -e text='normalize-space(.)'"),
    ],
)
@job_argument
@extraction_options
@output_options
def parse(
    *,
    job: str | None,
    extract: tuple[str, ...],
    each: str | None,
    require: tuple[str, ...],
    schema: dict[str, Any] | None,
    output: str | None,
    shape: str | None,
    table: str,
    no_ids: bool,
) -> int:
    """Run selectors over the pages that JOB (the latest one unless named) has stored.

    Nothing is fetched: the pages come from the swarm's store, and are parsed here, on all cores. A page on which
    nothing is found gives no row.
    """
    from swarm.cli.output import number_of
    from swarm.outputs.guard import check_empty_run, check_verdict
    from swarm.outputs.outfile import tidy_when_told_to_end
    from swarm.outputs.output import open_output
    from swarm.outputs.target import PAGES
    from swarm.wire import ACCESS_LOST

    if not extract:
        raise ConfigurationError("--extract says what to take", hint="such as --extract title=h1::text")
    spec = task_spec(extract, each, require, None, schema, here=True)
    target = target_of(output, shape, table, no_ids=no_ids)
    if target is not None and target.shape in PAGES:
        raise ConfigurationError(f"{target.name}: it holds pages, not fields of them", hint="swarm results writes it")
    faults: list[str] = []
    broken: list[str] = []
    with connect() as client, tidy_when_told_to_end():
        job = latest_job(client, job)
        with named_job(client, job):
            client.job(job)
        warnings = client.warnings(job)
        repairs = _Repairs(warnings, spec["extract"])
        if target is None or target.is_stream:
            found = repairs.watch(_rows(client, job, spec, faults))
            rows = (row for _, its_rows, _ in found for row in its_rows)
            written = write_rows(
                without_ids(fitting(rows, broken), no_ids), target.shape if target else shape or "jsonl", output
            )
        else:
            run = f"{job}+{hashlib.sha256(orjson.dumps(spec, option=orjson.OPT_SORT_KEYS)).hexdigest()[:16]}"
            run += "+no-ids" * no_ids
            with open_output(target, run) as into:
                has_data, pages = bool(into.known), 0
                for task, its_rows, emptied in repairs.watch(_rows(client, job, spec, faults, known=into.known)):
                    valid = [*without_ids(fitting(its_rows, broken), no_ids)]
                    into.add(task, valid, is_final=bool(valid), emptied=emptied)
                    has_data, pages = has_data or bool(valid), pages + 1
                if into.has_previous:
                    # New selectors can recover lost rows, but not pages that the site never served.
                    check_verdict(target, [warning for warning in warnings if warning.field == ACCESS_LOST])
                    if not has_data:
                        check_empty_run(target, pages=pages)
                written = into.finish()
        if repairs.done:
            client.end_warnings(job, repairs.done)
    click.echo(f"{number_of(written, 'row')}{f' in {target.name}' if target else ''}", err=True)
    if not (written or broken or faults):
        click.echo(f"nothing of that is on the pages of the job {job}; swarm parse JOB takes another", err=True)
    say_broken(broken)
    for field in repairs.done:
        click.echo(f"{field} is there again: its warning has ended", err=True)
    if repairs.done:
        click.echo(f"only this output was repaired: swarm results {job} still returns the original rows", err=True)
    for fault in faults:
        complain(fault)
    return EXIT_REFUSED if faults else 0


class _Repairs:
    """Sees whether fields with a warning are found on the pages that it names.

    Args:
        warnings: the job's.
        fields: those that are taken.
    """

    def __init__(self, warnings: Iterable[FieldWarning], fields: Container[str]) -> None:
        self._missing = {warning.field: set(warning.pages) for warning in warnings if warning.field in fields}

    @property
    def done(self) -> list[str]:
        """The fields that all such pages have."""
        return [field for field, pages in self._missing.items() if not pages]

    def watch(self, found: Iterable[_Found]) -> Iterator[_Found]:
        """The same rows."""
        for task, rows, emptied in found:
            for field, pages in self._missing.items():
                pages.difference_update(row["_url"] for row in rows if row.get(field) not in (None, "", []))
            yield task, rows, emptied


def _rows(
    client: Client, job: str, spec: Mapping[str, Any], faults: list[str], *, known: Container[str] = ()
) -> Iterator[_Found]:
    """Each task with the rows of its pages, but for those that are known; those of some are parsed side by side."""
    from anyio.from_thread import start_blocking_portal

    from swarm.executors.parser import open_parser
    from swarm.urls.scope import matches

    shown = sys.stderr.isatty()
    done = 0
    globs: tuple[str, ...] | None = None  # the crawl's --extract-from
    with (
        start_blocking_portal("trio") as portal,
        portal.wrap_async_context_manager(open_parser(max_processes=os.cpu_count() or 1)) as parser,
    ):
        for pages in client.pages(job):
            wanted = [page for page in pages if not _is_list(page) and page.result.task not in known]
            if wanted and globs is None:
                globs = tuple(client.task(wanted[0].result.task).spec.get("extract_from", ()))
            if globs:
                wanted = [page for page in wanted if matches(page.outcome.final_url or page.outcome.url, globs)]
            yield from portal.call(_parse, parser, wanted, spec, faults)
            done += len(pages)
            if shown:
                click.echo(f"\r{done} pages", nl=False, err=True)
    if shown:
        click.echo(err=True)


async def _parse(parser: Any, pages: Sequence[Page], spec: Mapping[str, Any], faults: list[str]) -> list[_Found]:
    import trio

    from swarm.extract.encodings import charset_of
    from swarm.web.capture import Capture, TaskFailed

    rows: dict[int, list[dict[str, Any]]] = {}

    async def one(number: int, page: Page) -> None:
        outcome = page.outcome
        if page.problem is not None:
            faults.append(f"{outcome.url}: {page.problem}")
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
        except TaskFailed as fault:
            faults.append(f"{outcome.url}: {fault}")
            return
        rows[number] = []
        if parsed.found and parsed.found.issuperset(spec.get("require", ())):
            ours = {"_url": outcome.url, "_task": page.result.task, "_cid": page.result.cid}
            rows[number] = [ours | orjson.loads(line) for line in parsed.records.splitlines()]

    async with trio.open_nursery() as nursery:
        for number, page in enumerate(pages):
            nursery.start_soon(one, number, page)
    found: list[_Found] = []
    for task, group in groupby(sorted(rows), lambda number: pages[number].result.task):
        numbers = list(group)
        emptied = [pages[number].outcome.url for number in numbers if not rows[number]]
        found.append((task, [row for number in numbers for row in rows[number]], emptied))
    return found


def _is_list(page: Page) -> bool:
    """Whether it is a sitemap or a feed of a crawl, which has links and no rows."""
    kind = page.outcome.headers.get("content-type", "")
    return page.outcome.links is not None and ("xml" in kind.replace("xhtml+xml", "") or "gzip" in kind)
