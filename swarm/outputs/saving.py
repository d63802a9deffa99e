"""Write what a job finds, while it runs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from attrs import evolve

from swarm.model import DISCARDED, Status
from swarm.outputs.formats import write_rows
from swarm.outputs.guard import check_empty_run, check_verdict, has_values
from swarm.outputs.output import open_output
from swarm.outputs.rows import rows_of
from swarm.outputs.target import DATABASES, PAGES, TABLE, Target, read_target
from swarm.wire import AGAIN

if TYPE_CHECKING:
    from swarm.client import Client, Page, Result

__all__ = ["save"]

#: Pages that are in memory at once.
PAGES_TOGETHER: Final = 25


def usual_rows(result: Result) -> Iterator[dict[str, Any]]:
    """The rows of a result, but for failures."""
    return (row for row in rows_of(result) if "_reason" not in row)


def save(
    client: Client,
    job: str,
    output: str | Target,
    *,
    table: str = TABLE,
    rows: Callable[[Result], Iterable[Mapping[str, Any]]] = usual_rows,
    chosen: str = "",
    each: Callable[[Result], object] = lambda result: None,
    force: bool = False,
) -> int:
    """Write a job's rows or pages, waiting for it to end. Repeat the call to resume after an interruption.

    Existing data is kept if the run is bad, extracted nothing or had only failures.

    Args:
        client: a client of the job's swarm.
        job: the job's ID.
        output: a file, whose extension selects the format; ``postgresql://…`` or ``s3://BUCKET/KEY``.
        table: the table, if the output is a database.
        rows: returns the rows of a result; by default all except failures.
        chosen: a name for a custom ``rows``. A call resumes only from an earlier call with the same name.
        each: called with every finished task. Those that an earlier call wrote come without content.
        force: replace existing data in any case.

    Returns:
        The total number of rows or pages; 0 if every task failed.

    Raises:
        BadRun: existing data was kept because the run is bad or extracted nothing.
        ConfigurationError, OSError: the output is not writable or its format is not supported.
        SwarmError: writing failed or the root became unreachable.
    """
    target = output if isinstance(output, Target) else read_target(output, table=table)
    if target.is_stream:
        return write_rows(_streamed(client, job, each, rows), target.shape, target.place)

    find = partial(_with_pages, client) if target.shape in PAGES else partial(_with_rows, rows)
    with open_output(target, f"{job}+{chosen}" if chosen else job) as into:
        has_data, pages = bool(into.known), 0
        for together in client.results_together(job, known=into.known):
            for result, found in find(together):
                each(result)
                pages += result.status != Status.FAILED
                if result.problem is None and result.task not in into.known:
                    is_extracted = result.records and target.shape not in PAGES
                    has_data = has_data or (has_values(result.records) if is_extracted else bool(found))
                    # Nothing is final before there is data, so a known task proves that the run is not empty.
                    is_final = has_data and bool(found) and result.manifest is not None
                    emptied = _list_emptied_urls(result) if target.shape in DATABASES else ()
                    if found or emptied:
                        into.add(result.task, found, is_final=is_final, emptied=emptied)
            into.flush()
        if not force and into.has_previous:
            if not (has_data or pages):
                return 0
            check_verdict(target, client.warnings(job))
            if not has_data:
                check_empty_run(target, pages=pages)
        return into.finish()


def _list_emptied_urls(result: Result) -> Sequence[str]:
    """Return the URLs that were read successfully and have no rows of their own."""
    if result.reason in DISCARDED:
        return () if AGAIN in result.meta else result.urls
    outcomes = result.manifest.outcomes if result.manifest else ()
    return [outcome.url for outcome in outcomes if outcome.reason is None and outcome.record_count == 0]


def _with_rows(
    rows: Callable[[Result], Iterable[Mapping[str, Any]]], results: Sequence[Result]
) -> Iterator[tuple[Result, Sequence[Any]]]:
    """Results with their rows."""
    return ((result, [*rows(result)] if result.problem is None else ()) for result in results)


def _with_pages(client: Client, results: Sequence[Result]) -> Iterator[tuple[Result, Sequence[Any]]]:
    """Results with the pages that they stored; one whose pages can't be had has a problem."""
    for start in range(0, len(results), PAGES_TOGETHER):
        some = results[start : start + PAGES_TOGETHER]
        pages: dict[str, list[Page]] = {}
        for page in client.pages_of(some):
            pages.setdefault(page.result.task, []).append(page)
        for result in some:
            found = pages.get(result.task, [])
            problem = next((page.problem for page in found if page.problem is not None), result.problem)
            yield evolve(result, problem=problem), found


def _streamed(
    client: Client,
    job: str,
    each: Callable[[Result], object],
    rows: Callable[[Result], Iterable[Mapping[str, Any]]],
) -> Iterator[Mapping[str, Any]]:
    for result in client.results(job, follow=True):
        each(result)
        if result.problem is None:
            yield from rows(result)
