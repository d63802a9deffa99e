"""Export of a job's results while it runs."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from attrs import evolve
from msgspec.structs import replace

from swarm.apps.crawler.outputs.downloads import save_files
from swarm.apps.crawler.outputs.formats import write_rows
from swarm.apps.crawler.outputs.guard import check_replacement, has_values
from swarm.apps.crawler.outputs.incomplete import list_skippable_tasks, record_verdict
from swarm.apps.crawler.outputs.markdown.documents import TEXT, build_entries, needs_page
from swarm.apps.crawler.outputs.output import Output, open_output
from swarm.apps.crawler.outputs.rows import rows_of
from swarm.apps.crawler.outputs.target import (
    ARCHIVE_FORMATS,
    DATABASES,
    MARKDOWN_FOLDER,
    MARKDOWN_FORMATS,
    TABLE,
    Target,
    has_markdown_field,
    read_target,
)
from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.apps.crawler.reports.decisions import Replacement
from swarm.apps.crawler.reports.verdict import raise_for_report
from swarm.client.results import list_pages
from swarm.model import DISCARDED, Reason
from swarm.wire import RECHECK_KEY

if TYPE_CHECKING:
    from swarm.apps.crawler.outputs.car.writer import WrittenArchive
    from swarm.client.client import Client, Page, Result

#: Limits the number of page bodies in memory.
PAGE_BATCH_SIZE: Final = 25

#: Yields batches of results with the rows or pages to write for each. It need not read the tasks that it is given.
ReadBatches = Callable[[Container[str]], Iterable[Iterable[tuple["Result", Sequence[Any]]]]]


def default_rows(result: Result) -> Iterator[dict[str, Any]]:
    """Return a result's rows, except those that describe failures."""
    return (row for row in rows_of(result) if "_reason" not in row)


def save(
    client: Client,
    job: str,
    output: str | Target,
    *,
    table: str = TABLE,
    rows: Callable[[Result], Iterable[Mapping[str, Any]]] = default_rows,
    chosen: str = "",
    each: Callable[[Result], object] = lambda result: None,
    force: bool = False,
    save_downloads: bool = True,
    on_archive: Callable[[WrittenArchive], object] = lambda archive: None,
    builder: ReportBuilder | None = None,
) -> int:
    """Export a job's rows or pages, waiting for the job to finish.

    Repeat the call to resume after an interruption. Existing data is kept if the run is bad, extracted nothing or had
    only failures, or if it has fewer rows and a gap or doubt that the output's previous run did not have.

    Args:
        client: A client for the job's swarm.
        job: The job ID.
        output: A file name, ``postgresql://HOST/DATABASE`` or ``s3://BUCKET/KEY``. The extension selects the format:
            ``.jsonl`` (the default), ``.json``, ``.csv``, ``.tsv``, ``.parquet``, ``.sqlite``, ``.warc``, ``.wacz``
            or ``.car``. For a job with ``markdown``, a ``.md`` file or a folder such as ``docs/`` gets Markdown.
        table: The table name, if the output is a database.
        rows: A function that returns the rows to write for a ``Result``. The default omits failures.
        chosen: A label for a custom ``rows`` function. A call resumes only an export with the same label.
        each: Called with every ``Result``. Results that an earlier call wrote have no manifest or records.
        force: Accept a bad, empty or incomplete run: replace existing data, and return normally.
        save_downloads: Save the files of a crawl with ``download`` in ``files/``, which is next to the output if that
            is a file, and otherwise in the current directory.
        on_archive: Called after a ``.car`` output is written, with an object that has its ``cid`` and its ``signer``.
        builder: Receives every result, for a caller that judges the job's report itself.

    Returns:
        The total number of rows, or of pages for an archive.

    Raises:
        IncompleteRun: The job is incomplete. Raised after its rows are written.
        BadRun: The run is bad. Or existing data was kept, because the run extracted nothing, may lack data and is
            smaller, or would delete the pages of a different job from a folder.
        ConfigurationError: The output or its format is not supported.
        OSError: The file cannot be created.
        SwarmError: Writing failed, or the root became unreachable.

    Example:
        ::

            save(client, job, "pages.parquet")
    """
    target = _resolve_target(client, job, output, table)
    directory = Path() if target.is_stream or "://" in target.location else Path(target.location).parent
    is_judged = builder is None and not force
    builder = builder or ReportBuilder(client.job(job))

    def on_result(result: Result) -> None:
        if save_downloads:
            save_files(client, result, directory)
        each(result)

    written = _write_job(
        client, builder, target, rows=rows, chosen=chosen, each=on_result, force=force, on_archive=on_archive
    )
    if is_judged:
        raise_for_report(builder.finish(client))
    return written


def _write_job(
    client: Client,
    builder: ReportBuilder,
    target: Target,
    *,
    rows: Callable[[Result], Iterable[Mapping[str, Any]]],
    chosen: str,
    each: Callable[[Result], object],
    force: bool,
    on_archive: Callable[[WrittenArchive], object],
) -> int:
    job = builder.job.id

    def record(result: Result) -> None:
        each(result)
        builder.add(result)

    if target.format == "car":
        from swarm.apps.crawler.outputs.car.saving import save_archive

        if (archive := save_archive(client, builder, target, each=record, force=force)) is None:
            return 0
        on_archive(archive)
        return archive.pages
    if target.is_stream:
        results = chain.from_iterable(client.results_together(job, final=True))
        return write_rows(stream_rows(results, record, rows), target.format, target.location)

    load = partial(_with_pages, client) if target.format in ARCHIVE_FORMATS else partial(_with_rows, rows)
    if target.format in MARKDOWN_FORMATS:
        load = partial(_with_documents, client, rows)

    def read_batches(known: Container[str]) -> Iterator[Iterable[tuple[Result, Sequence[Any]]]]:
        return map(load, client.results_together(job, known=known, final=True))

    selection = describe_selection(client, job, chosen) if target.format == MARKDOWN_FOLDER else ""
    run = name_run(job, chosen)
    written = write_output(client, builder, target, read_batches, run=run, selection=selection, each=each, force=force)
    return written or 0


def name_run(job: str, chosen: str) -> str:
    """Return the name under which an export is resumed, which is a table's ``_run``."""
    return f"{job}+{chosen}" if chosen else job


def _resolve_target(client: Client, job: str, output: str | Target, table: str) -> Target:
    target = output if isinstance(output, Target) else read_target(output, table=table, markdown=True)
    if target.format in MARKDOWN_FORMATS and not has_markdown(client, job):
        return read_target(target.location, table=table)
    return target


def write_output(
    client: Client,
    builder: ReportBuilder,
    target: Target,
    read_batches: ReadBatches,
    *,
    run: str,
    selection: str,
    each: Callable[[Result], object] = lambda result: None,
    force: bool = False,
) -> int | None:
    """Write a run to a resumable output. Return the number of rows or pages, or None if every task failed.

    Raises:
        BadRun: The run's report does not allow replacing the output.
    """
    with open_output(target, run, selection=selection, force=force) as writer:
        has_data = bool(writer.known)
        skippable = list_skippable_tasks(target, run, writer.known, writer.identify, has_previous=writer.has_previous)
        for batch in read_batches(skippable):
            for result, items in batch:
                each(result)
                is_whole = builder.add(result)
                # Joined rows are written again, because a detail page may have been retried since.
                if result.problem is None and (result.task not in writer.known or result.role):
                    has_data = has_data or _has_data(target, result, items)
                    # Nothing is final before there is data, so a known task proves that the run is not empty.
                    # Nor is a result with a gap, which the report needs to see.
                    _add_result(writer, target, result, items, is_final=has_data and is_whole)
            writer.flush()
        report = builder.finish(client)  # it raises if the job was deleted meanwhile, so that rows may be missing
        decision = Replacement.ALLOWED
        if writer.has_previous and not force:
            decision = check_replacement(report, target, writer.identify, has_new_data=has_data)
        if decision is Replacement.ALL_FAILED:
            return None
        written = writer.finish(may_shrink=decision is Replacement.ALLOWED)
        record_verdict(target, report, writer.identify)
    return written


def _has_data(target: Target, result: Result, items: Sequence[Any]) -> bool:
    if not result.urls:  # an empty value is a valid result, not a selector that matched nothing
        return bool(items)
    is_extracted = target.format in MARKDOWN_FORMATS or (result.records and target.format not in ARCHIVE_FORMATS)
    return has_values(result.records) if is_extracted else bool(items)


def _add_result(writer: Output, target: Target, result: Result, items: Sequence[Any], *, is_final: bool) -> None:
    emptied = _list_emptied_urls(result) if target.format in DATABASES else ()
    if items or emptied:
        is_final = is_final and bool(items) and result.manifest is not None
        writer.add(result.task, items, is_final=is_final, emptied=emptied, position=result.position)


def describe_selection(client: Client, job: str, chosen: str) -> str:
    """Return a text that is equal for runs of a crawl that select the same pages. ``chosen`` names any row filters."""
    if (crawl := client.job(job).crawl) is None:
        return repr((job, chosen))
    spec = next((task.spec for task in client.tasks(job=job)), {})
    filters = [spec.get(name) for name in ("extract_from", "require", "next", "next_param")]
    return repr((replace(crawl.rules, since=None), filters, chosen))


def has_markdown(client: Client, job: str) -> bool:
    """Return whether a job has the field of ``--markdown``. A job without tasks may still get it."""
    if (task := next(iter(client.tasks(job=job)), None)) is None:
        return True
    if "extract" in task.spec:
        return has_markdown_field(task.spec["extract"])
    rows = (row for result in client.results(job) for row in result.records)  # an archive does not keep selectors
    return TEXT in next(rows, {})


def _list_emptied_urls(result: Result) -> Sequence[str]:
    """Return the URLs that were read successfully and have no rows of their own."""
    if result.role in ("detail", "file") or result.reason == Reason.OPTED_OUT:
        return ()
    if result.repeated_rows and not result.records:
        return result.urls
    if result.reason in DISCARDED:
        return () if RECHECK_KEY in result.meta else result.urls
    return [page.url for page in list_pages(result) if page.reason is None and page.record_count == 0]


def _with_rows(
    rows: Callable[[Result], Iterable[Mapping[str, Any]]], results: Sequence[Result]
) -> Iterator[tuple[Result, Sequence[Any]]]:
    return ((result, [*rows(result)] if result.problem is None else ()) for result in results)


def _with_documents(
    client: Client, rows: Callable[[Result], Iterable[Mapping[str, Any]]], results: Sequence[Result]
) -> Iterator[tuple[Result, Sequence[Any]]]:
    for result, pages in _with_pages(client, results, is_wanted=needs_page):
        yield result, build_entries(result, rows(result), pages) if result.problem is None else ()


def _with_pages(
    client: Client, results: Sequence[Result], *, is_wanted: Callable[[Result], bool] | None = None
) -> Iterator[tuple[Result, Sequence[Any]]]:
    """Pair each result with its stored pages, setting ``problem`` if a page cannot be read."""
    for start in range(0, len(results), PAGE_BATCH_SIZE):
        batch = results[start : start + PAGE_BATCH_SIZE]
        pages: dict[str, list[Page]] = {}
        for page in client.pages_of(filter(is_wanted, batch), with_responses=True):
            pages.setdefault(page.result.task, []).append(page)
        for result in batch:
            items = pages.get(result.task, [])
            problem = next((page.problem for page in items if page.problem is not None), result.problem)
            yield evolve(result, problem=problem), items


def stream_rows(
    results: Iterable[Result], each: Callable[[Result], object], rows: Callable[[Result], Iterable[Mapping[str, Any]]]
) -> Iterator[Mapping[str, Any]]:
    """Pass each result to ``each``, and yield the rows of those that could be read."""
    for result in results:
        each(result)
        if result.problem is None:
            yield from rows(result)
