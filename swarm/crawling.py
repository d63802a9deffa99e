"""``crawl`` and ``acrawl``, the Python equivalents of ``swarm crawl``."""

from __future__ import annotations

import logging
import os
import warnings
from collections.abc import AsyncIterator, Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

from swarm.errors import BadRun, MalformedInput, SwarmError
from swarm.model import DISCARDED, Settle
from swarm.resume import ResumeFile, rules_key

if TYPE_CHECKING:
    from swarm.client import Client, Receipt
    from swarm.wire import AcceptedBy, CrawlRules, NewTask, OnDrop, RequestOptions, Submission

__all__ = ["acrawl", "crawl", "normalize_start_urls", "start_crawl", "submission_of"]

#: The default time limit for a crawl: one week.
MAX_TIME_S = 604_800.0
_END: Final[Any] = object()

_log = logging.getLogger(__name__)


def crawl(
    *urls: str,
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
    **fields: str | bool,
) -> Rows:
    """Crawl a site and yield the extracted rows as pages finish.

    Without ``client``, a local swarm runs until the iterator is exhausted, closed or discarded. ``rate_per_s``,
    ``allow_private``, ``contact``, ``site_ca_file`` and the concurrency limits apply only to that local swarm.

    Args:
        urls: The start URLs.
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
            and ``proxy``.
        resumable: If iteration stops early or the program crashes, let an identical call resume the crawl. That call
            yields the stored rows again, then the rest. By default, stopping early cancels the crawl.
        site_ca_file: A PEM file with additional CA certificates to trust for sites.
        extract_from: Globs for the pages to extract rows from. Other pages are only crawled for links.
        concurrency: The maximum number of requests in flight across all sites: 256 by default, and at most.
        host_concurrency: The same for one site, 16 by default. It is lowered while the site slows down.
        fields: Field names and their selectors. ``markdown=True``, ``jsonld=True`` and ``links=True`` need none.

    Returns:
        An iterator of dictionaries with ``_url`` and the extracted fields. Pages where no selector matches produce no
        row. If no fields are given, each row has the response body in ``_body``.

    Raises:
        MalformedInput: A URL, a selector, the schema or the request options are invalid.
        BadRun: The login expired, or rows from the previous run are missing. Raised after the last row.
        SwarmError: The swarm failed to start or rejected the job, a result was unreadable, or every page failed.

    Example:
        ::

            for row in crawl("https://shop.example/", title="h1::text", price=".price::text"):
                print(row["title"], row["price"])
    """
    from swarm.extract.fields import check_dependencies
    from swarm.extract.parse import check_selectors
    from swarm.extract.row_schema import read_schema
    from swarm.local import LocalSettings, open_local
    from swarm.web.own_request import read_options
    from swarm.wire import MAX_SLOTS, CrawlRules

    limits: dict[str, Any] = {"concurrency": concurrency, "host_concurrency": host_concurrency}
    for name, limit in list(limits.items()):
        if isinstance(limit, str):  # a field with this name
            fields[name] = limits.pop(name)
        elif limit is not None and (type(limit) is not int or not 1 <= limit <= MAX_SLOTS):
            raise MalformedInput(f"{name}={limit!r} is not an integer from 1 to {MAX_SLOTS}")
    selectors = dict(extract or {})
    rule_names = [name for name in CrawlRules.__struct_fields__ if name != "start"]
    for name, text in fields.items():
        if name in rule_names or not isinstance(text, str | bool):
            raise MalformedInput(
                f"{name}={text!r} is not a field selector; pass crawl rules in rules=, headers and "
                "cookies in request=, or a field with this name in extract="
            )
    selectors |= {name: f"{name}:" if text is True else str(text) for name, text in fields.items() if text is not False}
    if selectors:
        check_selectors(selectors, each=each)
        if client is None:
            check_dependencies(selectors.values())
    if schema:
        read_schema(schema)
    spec = {
        "extract": selectors,
        "each": each,
        "require": [require] if isinstance(require, str) else list(require),
        "schema": schema,
        "extract_from": [extract_from] if isinstance(extract_from, str) else list(extract_from),
    }
    if unknown := [name for name in rules or () if name not in rule_names]:
        raise MalformedInput(f"unknown rule {unknown[0]}; valid rules are {', '.join(rule_names)}")
    crawl_rules = CrawlRules(start=normalize_start_urls(urls), **(rules or {}))
    options = read_options(request) if request else None
    settings = LocalSettings(
        workers=1,
        rate_per_s=rate_per_s,
        allow_private=allow_private,
        contact=contact,
        site_ca_file=Path(site_ca_file) if site_ca_file else None,
        **limits,
    )

    def open_swarm() -> AbstractContextManager[Client]:
        return open_local(settings, os.environ) if client is None else nullcontext(client)

    spec = {name: value for name, value in spec.items() if value}
    resume_file = (
        ResumeFile.of(("crawl()", rules_key(crawl_rules), repr(spec), repr(request)), os.environ) if resumable else None
    )
    return Rows(
        _run_crawl(open_swarm, crawl_rules, spec, max_time_s=max_time_s, request=options, resume_file=resume_file)
    )


class Rows(Iterator[dict[str, Any]]):
    """An iterator over a crawl's rows.

    Args:
        steps: A generator of rows. It also yields None after each poll, so that ``acrawl`` can be cancelled.
    """

    def __init__(self, steps: Generator[dict[str, Any] | None]) -> None:
        self.steps = steps

    def __next__(self) -> dict[str, Any]:
        while (row := next(self.steps)) is None:
            pass
        return row

    def close(self) -> None:
        """Stop the crawl."""
        self.steps.close()


def _run_crawl(
    open_swarm: Callable[[], AbstractContextManager[Client]],
    rules: CrawlRules,
    spec: Mapping[str, Any],
    *,
    max_time_s: float,
    request: RequestOptions | None,
    resume_file: ResumeFile | None,
) -> Generator[dict[str, Any] | None]:
    with open_swarm() as client:
        job, is_complete = None if resume_file is None else resume_file.job(client), False
        if job is None:
            job = start_crawl(client, rules, spec, max_time_s=max_time_s, request=request)
        if resume_file is not None:
            resume_file.save(job)
        try:
            yield from _iter_rows(client, job, has_fields="extract" in spec)
            is_complete = True
            _log_skips(client, job)
            _report_warnings(client, job)
        finally:
            if is_complete and resume_file is not None:
                resume_file.delete()
            elif not is_complete and resume_file is None:  # the crawl cannot be resumed
                with suppress(SwarmError):  # do not mask the original error
                    client.cancel_job(job)


def _log_skips(client: Client, job: str) -> None:
    from swarm.urls.skips import HEURISTIC_SKIPS, Skip, explain

    if (view := client.job(job).crawl) is not None:
        for reason, count in view.left_out.items():
            level = (
                logging.WARNING
                if reason in {*HEURISTIC_SKIPS, Skip.NOFOLLOW, Skip.MAX_PAGES, Skip.BUDGET}
                else logging.INFO
            )
            description, _ = explain(reason, view.rules)
            _log.log(level, "Links not followed: %d (%s), such as %s", count, description, view.examples.get(reason))


def _report_warnings(client: Client, job: str) -> None:
    """Warn of each broken field, then raise ``BadRun`` if the whole run is bad."""
    for warning in sorted(client.warnings(job), key=lambda warning: warning.is_bad_run):
        message = f"{warning.message}; see {', '.join(warning.pages)}"
        if warning.is_bad_run:
            raise BadRun(f"{message}; {warning.repair}")
        warnings.warn(message, stacklevel=1)


def _iter_rows(client: Client, job: str, *, has_fields: bool) -> Iterator[dict[str, Any] | None]:
    """Yield a job's rows as its pages finish, and None after each poll."""
    pages, failure = 0, None
    unreadable: list[str] = []
    for batch in client.results_together(job):
        yield None
        for result in batch:
            if result.problem is not None:
                unreadable.append(f"{result.urls[0]}: {result.problem}")
                continue
            if result.manifest is None:
                if result.reason not in DISCARDED:
                    failure = failure or result
                    _log.warning("Page failed: %s: %s: %s", result.urls[0], result.reason, result.detail)
                continue
            pages += 1
            change = result.manifest.change
            base = {"_url": result.urls[0]} | ({"_change": change} if change else {})
            if has_fields:
                yield from (base | record for record in result.records)
                continue
            for outcome in result.manifest.outcomes:
                if outcome.record_count is None:  # otherwise it is a sitemap or feed
                    yield base | {"_body": None if outcome.body is None else client.content(outcome.body.cid)}
    if unreadable:
        raise SwarmError(f"unreadable results: {len(unreadable)}, such as {unreadable[0]}")
    if not pages and failure is not None:
        raise SwarmError(f"no page could be fetched: {failure.urls[0]}: {failure.reason}: {failure.detail}")


async def acrawl(*urls: str, **options: Any) -> AsyncIterator[dict[str, Any]]:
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


def normalize_start_urls(urls: Iterable[str]) -> tuple[str, ...]:
    """Normalise and deduplicate start URLs, adding a scheme if one is missing.

    Raises:
        MalformedInput: A URL is invalid.
    """
    from swarm.urls.canonical import canonical, with_scheme
    from swarm.urls.scope import strip_visitor_parameters

    starts = (canonical(url if "://" in url else with_scheme(url)) for url in urls)
    return tuple(dict.fromkeys(strip_visitor_parameters(url, keep_session=True) for url in starts))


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
    labels: Sequence[str] = (),
    reward_wei: int = 0,
    budget_wei: int | None = None,
    settle: Settle | None = None,
) -> str:
    """Submit a crawl's start URLs and return the job ID."""
    submission = submission_of(
        rules, spec, name=name, max_time_s=max_time_s, request=request, labels=labels, reward_wei=reward_wei
    )
    job_options: dict[str, Any] = {"crawl": submission.crawl, "request": submission.request, "on_drop": on_drop}
    if reward_wei:
        job_options |= {"budget_wei": budget_wei, "settle": settle}
    return client.submit(submission.tasks, name=submission.name, **job_options, acceptance=acceptance).job


def submission_of(
    rules: CrawlRules,
    spec: Mapping[str, Any],
    *,
    name: str | None = None,
    max_time_s: float = MAX_TIME_S,
    request: RequestOptions | None = None,
    labels: Sequence[str] = (),
    reward_wei: int = 0,
) -> Submission:
    """Build the submission that starts a crawl. Linked pages inherit the labels and the reward."""
    import msgspec

    from swarm.extract.fields import labels_of
    from swarm.urls.canonical import host_of
    from swarm.wire import CRAWL_OPTIONS_LABEL, NewTask, Requires, Submission

    task_spec = {**spec, "sitemaps": rules.scope != "page"}
    has_options = spec.get("extract_from") or rules.follow_nofollow or rules.disabled_guards
    requires = Requires(labels=(*labels, *labels_of(spec), *([CRAWL_OPTIONS_LABEL] if has_options else [])))
    template: dict[str, Any] = {"spec": task_spec, "requires": requires, "expires_in_s": max_time_s}
    if reward_wei:
        template["reward_wei"] = str(reward_wei)
    return Submission(
        tasks=tuple(NewTask(kind="crawl-page", urls=(url,), **template) for url in rules.start),
        name=(name or host_of(rules.start[0]))[:64],
        crawl=rules,
        request=None if request is None else msgspec.structs.replace(request, sites=rules.start),
    )
