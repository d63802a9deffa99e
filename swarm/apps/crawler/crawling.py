"""``crawl`` and ``acrawl``, the Python equivalents of ``swarm crawl``."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from swarm.apps.crawler.extract.fields import check_dependencies
from swarm.apps.crawler.jobs import resume_keys
from swarm.apps.crawler.jobs.crawls import MAX_TIME_S, build_new_crawl, build_submission
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.iterators import AsyncRows, CrawlState, Row, Rows
from swarm.apps.crawler.jobs.keywords import split_keywords
from swarm.apps.crawler.jobs.options import OPTIONS
from swarm.apps.crawler.jobs.resume import ResumeFile, compute_key
from swarm.apps.crawler.outputs.downloads import save_files
from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.apps.crawler.reports.catalog import UNREADABLE
from swarm.apps.crawler.reports.verdict import Verdict, log_report, raise_for_crawl
from swarm.client.client import Client, Result
from swarm.client.jobs.option_types import Part
from swarm.client.jobs.runner import open_run
from swarm.client.results import describe_rendering
from swarm.content.request_options import read_options
from swarm.errors import MalformedInput
from swarm.model import DISCARDED, Reason
from swarm.wire import RequestOptions, Submission

_log = logging.getLogger("swarm.crawling")


def crawl(
    *urls: str | Iterable[str],
    extract: Mapping[str, str] | None = None,
    each: str | None = None,
    require: str | Sequence[str] = (),
    schema: Mapping[str, Any] | None = None,
    client: Client | None = None,
    rate_per_s: float = 1.0,
    allow_private: bool = False,
    contact: str | None = None,
    max_time_s: float = MAX_TIME_S,
    request: Mapping[str, Any] | None = None,
    resumable: bool = False,
    site_ca_file: str | Path | None = None,
    extract_from: str | Sequence[str] = (),
    concurrency: int | None = None,
    host_concurrency: int | None = None,
    options: Mapping[str, Any] | None = None,
    **fields: str | bool,
) -> Rows:
    """Crawl a site and yield the extracted rows as pages finish.

    The crawl runs until the iterator is exhausted, closed or discarded. Without ``client``, it runs on the local swarm,
    to which alone ``rate_per_s``, ``allow_private``, ``contact``, ``site_ca_file`` and the concurrency limits apply.

    Args:
        urls: The start URLs, or lists of them.
        extract: A mapping of field names to selectors, for names that cannot be passed as keyword arguments.
        each: A selector. Each matching element produces a row, instead of one row per page.
        require: One or more required fields. Pages without them produce no rows.
        schema: A JSON Schema. Rows that fail validation are skipped.
        client: A client for an existing swarm.
        rate_per_s: The maximum number of requests per second per site, or 0 for no limit.
        allow_private: Allow requests to localhost and private networks.
        contact: A URL or email address for site owners, sent in the ``User-Agent`` header.
        max_time_s: The number of seconds after which no more pages are fetched. At most 30 days.
        request: HTTP options: ``headers`` and ``cookies``, which are dictionaries sent only to the sites of ``urls``,
            and ``proxy``. With the ``next-param`` option, also ``method`` and ``body``.
        resumable: If iteration stops early or the program crashes, let an identical call resume the crawl. That call
            yields the stored rows again, then the rest. By default, stopping early cancels the crawl.
        site_ca_file: A PEM file with additional CA certificates to trust for sites.
        extract_from: Globs for the pages to extract rows from. Other pages are only crawled for links.
        concurrency: The maximum number of requests in flight across all sites: 256 by default, and at most.
        host_concurrency: The same for one site, 16 by default. It is lowered while the site slows down.
        options: The options of ``swarm crawl``, named as in a job file: ``{"scope": "prefix", "max-pages": 100}``.
            They take precedence over the arguments above. Output and request options are not accepted here.
            ``{"example": {"price": "12.50"}}`` learns selectors from values on the first page, and logs them.
        fields: Field names and their selectors. ``markdown=True``, ``jsonld=True`` and ``links=True`` need none.
            A value that is one of an option's choices, as in ``auto="product"``, sets that option instead.

    Returns:
        An iterator of dictionaries with ``_url`` and the extracted fields. Pages where no selector matches produce no
        row. If no fields are given, each row has the response body in ``_body``. After the last row, its ``verdict``
        says whether the crawl is complete.

    Raises:
        MalformedInput: A URL, a selector, the schema or the request options are invalid, ``each`` or ``schema`` is
            passed without fields, or an example is not on the first page.
        BadRun: The login expired, or rows from the previous run are missing. Raised after the last row.
        IncompleteRun: The crawl is incomplete, or it has a broken link and the option ``strict`` is set. Raised after
            the last row.
        SwarmError: The swarm failed to start or rejected the job, a result was unreadable, or every page failed.

    Example:
        ::

            for row in crawl("https://shop.example/", title="h1::text", price=".price::text"):
                print(row["title"], row["price"])
    """
    if isinstance(options, str):
        raise MalformedInput(f"options= takes a dictionary; for a field, use extract={{'options': {options!r}}}")
    selectors, other_options = split_keywords(fields, crawl.__kwdefaults__ or ())
    other_options |= options or {}
    values = {
        "extract": dict(extract or {}, **selectors),
        "each": each,
        "require": require,
        "schema": schema,
        "extract_from": extract_from,
        "max_time": f"{max_time_s:f}",
        "rate_per_s": rate_per_s,
        "allow_private": bool(allow_private),
        "contact": contact,
        "site_ca_file": site_ca_file and str(site_ca_file),
        "concurrency": concurrency,
        "host_concurrency": host_concurrency,
    }
    job = _define_crawl(urls, values | other_options)
    request_options = _check_crawl(job, request, is_local=client is None)
    resume = None
    if resumable:
        key = compute_key(job, request_options, "crawl()")
        resume = ResumeFile.of_key(key, *resume_keys.find_calls(job, other_options, request))
    return Rows(partial(_run_crawl, job, request_options, client, resume))


def acrawl(*urls: str | Iterable[str], **options: Any) -> AsyncRows:
    """Crawl a site asynchronously, under asyncio or trio.

    The crawl runs in a thread, so it does not block the event loop. It stops when the loop is left or its task is
    cancelled. If you keep a reference to the iterator, await its ``aclose()``. It raises the same errors as ``crawl``.

    Args:
        urls: The start URLs.
        options: The keyword arguments of ``crawl``.

    Returns:
        An asynchronous iterator of the same rows as ``crawl``, with the same ``verdict``.

    Example:
        ::

            async for row in acrawl("https://shop.example/", title="h1::text"):
                print(row["title"])
    """
    return AsyncRows(crawl(*urls, **options))


def _define_crawl(urls: Iterable[str | Iterable[str]], values: Mapping[str, Any]) -> JobDefinition:
    starts = [url for item in urls for url in ([item] if isinstance(item, str) else item)]
    job = JobDefinition("crawl", starts, values, interface="python")
    if unsupported := [name for name in (*job.select(Part.COMMAND), *job.select(Part.REQUEST)) if name != "strict"]:
        hint = "pass it in request=" if OPTIONS[unsupported[0]].part is Part.REQUEST else "use swarm crawl"
        raise MalformedInput(f"the option {unsupported[0]} is not accepted in options=; {hint}")
    return job


def _check_crawl(job: JobDefinition, request: Mapping[str, Any] | None, *, is_local: bool) -> RequestOptions | None:
    """Validate a crawl before anything is fetched, and return its request options."""
    if is_local:
        check_dependencies(job.extract.values())
    request_options = read_options(request) if request else None
    if job.example:
        from swarm.apps.crawler.by_example.job import draft_job

        job = draft_job(job, interface="python")
    build_submission(job, request_options)
    return request_options


def _run_crawl(
    job: JobDefinition,
    request: RequestOptions | None,
    client: Client | None,
    resume: ResumeFile | None,
    state: CrawlState,
) -> Iterator[Row | None]:
    """Yield a crawl's rows as its pages finish, and None after each poll."""
    client = client or state.enter(partial(_open_local, job))
    build = partial(_learn_and_build, job, request)
    run = state.enter(partial(open_run, client, build, resume=resume, allows_any_worker=job.options.allows_any_worker))
    if job.on_drop == "repair":
        _log.info("Rows are yielded when the crawl has finished, because a repair may change them")
    builder = ReportBuilder(client.job(run.job))
    for batch in run.results():
        yield None
        for result in batch:
            builder.add(result)
            yield from _read_rows(client, result, has_fields=bool("extract" in job.spec or job.example))
    report = builder.finish(client)
    run.is_finished = not report.find(UNREADABLE.code)  # another call may be able to read them
    log_report(report, _log)
    state.verdict = Verdict.of(report)
    raise_for_crawl(report, strict=job.strict)


def _open_local(job: JobDefinition) -> Client:
    from swarm.client.local import LocalSettings, open_local

    return open_local(LocalSettings(workers=1, render=bool(job.render), **job.select(Part.LOCAL)), os.environ)


def _learn_and_build(job: JobDefinition, request: RequestOptions | None) -> Submission:
    if job.auto:
        from swarm.apps.crawler.by_example.auto import add_templates

        add_templates(job, request, report=partial(_log.warning, "%s"))
    if job.example:
        from swarm.apps.crawler.by_example.job import learn_selectors

        learned = learn_selectors(job, job.urls, request, interface="python")
        _log.info("%s", "\n".join(learned.report))
        for warning in learned.warnings:
            _log.warning("%s", warning)
        job = learned.job
    return build_new_crawl(job, request)


def _read_rows(client: Client, result: Result, *, has_fields: bool) -> Iterator[Row]:
    if result.manifest is None or result.reason == Reason.OPTED_OUT:
        if result.reason is not None and result.reason not in DISCARDED:
            _log.warning("Page failed: %s: %s: %s", result.urls[0], result.reason, result.detail)
        return
    save_files(client, result)
    change = result.manifest.change
    base = {"_url": result.urls[0]} | ({"_change": change} if change else {})
    if has_fields:
        yield from (base | record for record in result.records)
        return
    for outcome in result.manifest.outcomes:
        if outcome.record_count is None:  # otherwise it is a sitemap or feed
            body = None if outcome.body is None else client.content(outcome.body.cid)
            yield base | {"_body": body} | describe_rendering(outcome)
