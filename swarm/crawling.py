"""``crawl`` and ``acrawl``, the Python equivalents of ``swarm crawl``."""

from __future__ import annotations

import logging
import os
import warnings
from collections.abc import AsyncIterator, Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec

from swarm.crawler.jobs.crawls import MAX_TIME_S, build_rules, build_submission, normalize_start_urls, submission_of
from swarm.crawler.jobs.definition import JobDefinition
from swarm.crawler.jobs.keywords import split_keywords
from swarm.crawler.jobs.options import OPTIONS, Part, options_of
from swarm.crawler.jobs.resume import ResumeFile, rules_key
from swarm.errors import MalformedInput, SwarmError
from swarm.model import DISCARDED, Reason, Settle
from swarm.web.exposure import EXPOSURE_WARNING

if TYPE_CHECKING:
    from swarm.client import Client, Receipt
    from swarm.crawler.reports.builder import ReportBuilder
    from swarm.crawler.reports.verdict import Verdict
    from swarm.wire import AcceptedBy, CrawlRules, NewTask, OnDrop, RequestOptions, Submission

__all__ = ["acrawl", "crawl", "normalize_start_urls", "start_crawl", "submission_of"]

_END: Final[Any] = object()

_log = logging.getLogger(__name__)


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
    rules: Mapping[str, Any] | None = None,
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

    Without ``client``, a local swarm runs until the iterator is exhausted, closed or discarded. ``rate_per_s``,
    ``allow_private``, ``contact``, ``site_ca_file`` and the concurrency limits apply only to that local swarm.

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
        rules: Fields of ``swarm.wire.CrawlRules``: ``scope``, ``include``, ``exclude``, ``depth``, ``max_pages``,
            ``follow_nofollow``, ``disabled_guards``, and ``since`` to compare with an earlier crawl.
        request: HTTP options: ``headers`` and ``cookies``, which are dictionaries sent only to the sites of ``urls``,
            and ``proxy``. With the ``next-param`` option, also ``method`` and ``body``.
        resumable: If iteration stops early or the program crashes, let an identical call resume the crawl. That call
            yields the stored rows again, then the rest. By default, stopping early cancels the crawl.
        site_ca_file: A PEM file with additional CA certificates to trust for sites.
        extract_from: Globs for the pages to extract rows from. Other pages are only crawled for links.
        concurrency: The maximum number of requests in flight across all sites: 256 by default, and at most.
        host_concurrency: The same for one site, 16 by default. It is lowered while the site slows down.
        options: Other options of ``swarm crawl``, named as in a job file: ``{"name": "shop", "on-drop": "pause"}``.
            They take precedence over the arguments above. Output and request options are not accepted here.
            ``{"example": {"price": "12.50"}}`` learns selectors from values on the first page, and logs them.
        fields: Field names and their selectors. ``markdown=True``, ``jsonld=True`` and ``links=True`` need none.
            Keywords such as ``auto="product"`` and ``render="auto"``, whose value is one of an option's choices, set
            that option.

    Returns:
        An iterator of dictionaries with ``_url`` and the extracted fields. Pages where no selector matches produce no
        row. If no fields are given, each row has the response body in ``_body``. After the last row, its ``verdict``
        says whether the crawl is complete. An incomplete crawl is also logged as a warning.

    Raises:
        MalformedInput: A URL, a selector, the schema or the request options are invalid, or an example is not on the
            first page.
        BadRun: The login expired, or rows from the previous run are missing. Raised after the last row.
        IncompleteRun: The option ``strict`` is set, and the crawl is incomplete or has a broken link. Raised after the
            last row.
        SwarmError: The swarm failed to start or rejected the job, a result was unreadable, or every page failed.

    Example:
        ::

            for row in crawl("https://shop.example/", title="h1::text", price=".price::text"):
                print(row["title"], row["price"])
    """
    from swarm.crawler.extract.fields import check_dependencies
    from swarm.web.own_request import read_options

    # These parameters are newer than fields of the same name.
    newer: dict[str, Any] = {"concurrency": concurrency, "host_concurrency": host_concurrency, "options": options}
    fields |= {name: newer.pop(name) for name, value in list(newer.items()) if isinstance(value, str)}
    other_options = newer.pop("options", None) or {}
    rule_names = [option.name for option in options_of("crawl", Part.RULES)]
    selectors, keyword_options = split_keywords(fields, crawl.__kwdefaults__ or ())
    other_options = {**keyword_options, **other_options}
    if unknown := [name for name in rules or () if name not in rule_names]:
        raise MalformedInput(f"unknown rule {unknown[0]}; valid rules are {', '.join(rule_names)}")
    if (each or schema) and not (extract or selectors or other_options):  # released versions accept this
        warnings.warn("each and schema are ignored without fields", stacklevel=2)
        each = schema = None
    values = {
        "extract": {**(extract or {}), **selectors},
        "each": each,
        "require": require,
        "schema": schema,
        "extract_from": extract_from,
        "max_time": f"{max_time_s:f}",
        "rate_per_s": rate_per_s,
        "allow_private": bool(allow_private),
        "contact": contact,
        "site_ca_file": site_ca_file and str(site_ca_file),
    }
    starts = [url for item in urls for url in ([item] if isinstance(item, str) else item)]
    job = JobDefinition("crawl", starts, {**values, **newer, **(rules or {}), **other_options}, interface="python")
    if unsupported := [name for name in (*job.select(Part.COMMAND), *job.select(Part.REQUEST)) if name != "strict"]:
        hint = "pass it in request=" if OPTIONS[unsupported[0]].part is Part.REQUEST else "use swarm crawl"
        raise MalformedInput(f"the option {unsupported[0]} is not accepted in options=; {hint}")
    if client is None:
        check_dependencies(job["extract"].values())
    request_options, draft = read_options(request) if request else None, job
    if job["example"]:
        from swarm.crawler.by_example.job import draft_job

        draft = draft_job(job, interface="python")
    submission = build_submission(draft, request_options)

    def prepare() -> Submission:
        if submission.on_drop == "repair":
            _log.info("Rows are yielded when the crawl has finished, because a repair may change them")
        return build_submission(_learn(job, request_options), request_options) if job["example"] else submission

    def open_swarm() -> AbstractContextManager[Client]:
        if client is not None:
            return nullcontext(client)
        return _open_local(job)

    # The key has the rules as they were passed: lists stay lists.
    key = (
        "crawl()",
        rules_key(msgspec.structs.replace(build_rules(job), **rules or {})),
        repr(job.spec),
        repr(request),
        *filter(None, [job["example"], job["trusted_only"]]),
    )
    resume_file = ResumeFile.of(key, os.environ) if resumable else None
    verdicts: list[Verdict] = []  # a reference to the iterator would keep a discarded crawl running
    steps = _run_crawl(
        open_swarm, prepare, resume_file, spec=draft.spec, is_strict=job["strict"], on_verdict=verdicts.append
    )
    return Rows(steps, verdicts)


def _open_local(job: JobDefinition) -> Client:
    from swarm.local import LocalSettings, open_local

    return open_local(LocalSettings(workers=1, render=bool(job["render"]), **job.select(Part.LOCAL)), os.environ)


def _learn(job: JobDefinition, request: RequestOptions | None) -> JobDefinition:
    from swarm.crawler.by_example.job import learn_selectors

    learned = learn_selectors(job, job.urls, request, interface="python")
    _log.info("%s", "\n".join(learned.report))
    for warning in learned.warnings:
        _log.warning("%s", warning)
    return learned.job


class Rows(Iterator[dict[str, Any]]):
    """An iterator over a crawl's rows.

    Args:
        steps: A generator of rows. It also yields None after each poll, so that ``acrawl`` can be cancelled.
        verdicts: A list to which the generator appends the verdict.
    """

    def __init__(self, steps: Generator[dict[str, Any] | None], verdicts: Sequence[Verdict] = ()) -> None:
        self.steps = steps
        self._verdicts = verdicts

    @property
    def verdict(self) -> Verdict | None:
        """Whether the crawl is complete. None until the iterator is exhausted."""
        return next(iter(self._verdicts), None)

    def __next__(self) -> dict[str, Any]:
        while (row := next(self.steps)) is None:
            pass
        return row

    def close(self) -> None:
        """Stop the crawl."""
        self.steps.close()


def _run_crawl(
    open_swarm: Callable[[], AbstractContextManager[Client]],
    prepare: Callable[[], Submission],
    resume_file: ResumeFile | None,
    *,
    spec: Mapping[str, Any],
    is_strict: bool,
    on_verdict: Callable[[Verdict], object],
) -> Generator[dict[str, Any] | None]:
    from swarm.crawler.reports.builder import ReportBuilder
    from swarm.crawler.reports.verdict import Verdict, log_report, raise_for_report

    with open_swarm() as client:
        job, is_complete = None if resume_file is None else resume_file.job(client, warn=_log.warning), False
        if job is None:
            job = submit_crawl(client, prepare())
        if resume_file is not None:
            resume_file.save(job)
        try:
            builder = ReportBuilder(client.job(job))
            yield from _iter_rows(client, job, builder, spec)
            is_complete = True
            report = builder.finish(client)
            log_report(report, _log)
            on_verdict(Verdict.of(report))
            raise_for_report(report, strict=is_strict)
        finally:
            if is_complete and resume_file is not None:
                resume_file.delete()
            elif not is_complete and resume_file is None:  # the crawl cannot be resumed
                with suppress(SwarmError):  # do not mask the original error
                    client.cancel_job(job)


def _iter_rows(
    client: Client, job: str, builder: ReportBuilder, spec: Mapping[str, Any]
) -> Iterator[dict[str, Any] | None]:
    """Yield a job's rows as its pages finish, and None after each poll."""
    from swarm.api.results import describe_rendering
    from swarm.crawler.outputs.downloads import save_files

    for batch in client.results_together(job):
        yield None
        for result in batch:
            builder.add(result)
            if result.manifest is None or result.reason == Reason.OPTED_OUT:
                if result.reason is not None and result.reason not in DISCARDED:
                    _log.warning("Page failed: %s: %s: %s", result.urls[0], result.reason, result.detail)
                continue
            save_files(client, result)
            change = result.manifest.change
            base = {"_url": result.urls[0]} | ({"_change": change} if change else {})
            if "extract" in spec:
                yield from (base | record for record in result.records)
                continue
            for outcome in result.manifest.outcomes:
                if outcome.record_count is None:  # otherwise it is a sitemap or feed
                    body = None if outcome.body is None else client.content(outcome.body.cid)
                    yield base | {"_body": body} | describe_rendering(outcome)


async def acrawl(*urls: str | Iterable[str], **options: Any) -> AsyncIterator[dict[str, Any]]:
    """Crawl a site asynchronously, under asyncio or trio.

    The crawl runs in a thread, so it does not block the event loop. It raises the same errors as ``crawl``.

    Args:
        urls: The start URLs.
        options: The keyword arguments of ``crawl``.

    Yields:
        The same rows as ``crawl``.

    Example:
        ::

            async for row in acrawl("https://shop.example/", title="h1::text"):
                print(row["title"])
    """
    import anyio

    steps = crawl(*urls, **options).steps
    try:
        while (row := await anyio.to_thread.run_sync(next, steps, _END)) is not _END:
            if row is not None:
                yield row
    finally:
        with anyio.CancelScope(shield=True):
            await anyio.to_thread.run_sync(steps.close)


class Submitter(Protocol):
    """A receiver of jobs: a client, or the recorder that ``swarm schedule`` uses."""

    def submit(
        self,
        tasks: Iterable[NewTask],
        *,
        name: str | None = None,
        crawl: CrawlRules | None = None,
        request: RequestOptions | None = None,
        on_drop: OnDrop | None = None,
        acceptance: AcceptedBy | None = None,
        budget_wei: int | None = None,
        settle: Settle | None = None,
        trusted_only: bool = False,
    ) -> Receipt:
        """Submit tasks as one job."""


def start_crawl(
    client: Submitter,
    rules: CrawlRules,
    spec: Mapping[str, Any],
    *,
    name: str | None = None,
    max_time_s: float = MAX_TIME_S,
    request: RequestOptions | None = None,
    on_drop: OnDrop | None = None,
    acceptance: AcceptedBy | None = None,
) -> str:
    """Submit a crawl's start URLs and return the job ID."""
    submission = submission_of(rules, spec, name=name, max_time_s=max_time_s, request=request)
    return submit_crawl(client, msgspec.structs.replace(submission, on_drop=on_drop, acceptance=acceptance))


def submit_crawl(client: Submitter, submission: Submission, *, warn: Callable[[str], object] = _log.warning) -> str:
    """Submit a crawl and return the job ID. ``warn`` is called if any worker can read its credentials."""
    options = {name: getattr(submission, name) for name in ("name", "crawl", "request", "on_drop", "acceptance")}
    if int(submission.tasks[0].reward_wei):
        options |= {"budget_wei": submission.budget_wei and int(submission.budget_wei), "settle": submission.settle}
    if submission.trusted_only:
        options["trusted_only"] = True
    receipt = client.submit(submission.tasks, **options)
    if EXPOSURE_WARNING in receipt.warnings:
        warn(EXPOSURE_WARNING)
    return receipt.job
