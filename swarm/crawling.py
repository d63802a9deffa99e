"""Crawl a site from a program or a notebook: ``from swarm import crawl``.

::

    for row in crawl("https://shop.example/", title="h1::text", price=".price::text"):
        print(row["title"], row["price"])

Rows come as pages are done. It is what ``swarm crawl`` does, with the same words.
"""

from __future__ import annotations

import logging
import os
import warnings
from collections.abc import AsyncIterator, Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

from swarm.errors import BadRun, MalformedInput, SwarmError
from swarm.model import DISCARDED
from swarm.resume import Begun, rules_key

if TYPE_CHECKING:
    from swarm.client import Client, Receipt
    from swarm.wire import AcceptedBy, CrawlRules, NewTask, OnDrop, RequestOptions, Submission

__all__ = ["acrawl", "begin", "crawl", "starts_of", "submission_of"]

#: Until a crawl fetches no more, where nobody says otherwise: a week, seconds.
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
    **fields: str | bool,
) -> Rows:
    """Fetch all pages that some lead to; a row for each on which a selector finds something.

    Args:
        urls: where it begins.
        extract: selectors by the names of fields; for names that aren't Python's, or are taken here.
        each: one row for each element that it finds, instead of one for the page.
        require: a field, or several, without which a page gives no row.
        schema: a JSON Schema; a row that doesn't fit it is left out.
        client: of a swarm that is there; without it one runs here until the last row.
        rate_per_s: requests a second to one site, by the swarm that runs here.
        allow_private: let that one reach this machine and its networks.
        contact: where a site's owner can reach you.
        max_time_s: fetch no more after this.
        rules: how far links are followed: ``scope``, ``include``, ``exclude``, ``depth``, ``max_pages``, as in
            ``swarm.wire.CrawlRules``; and ``since``, the crawl that it is compared with.
        request: what requests carry of your own, to the sites of ``urls`` alone: ``headers`` and ``cookies``, each a
            dictionary, and ``proxy`` (``HTTP_PROXY`` is not used).
        resumable: where the iteration ends early, also by a crash, the same call goes on: it gives the rows so far
            again, from what was stored, and then the rest. Without it nobody wants the rest.
        site_ca_file: a PEM file of additional CA certificates to trust for sites.
        extract_from: globs for the pages that give rows. Other pages are only crawled for links.
        fields: selectors by the names of fields; ``markdown=True``, ``jsonld=True`` and ``links=True`` need none.

    Raises:
        MalformedInput: a URL, a selector or the schema can't be read, or the request can't be sent.
        BadRun: after the last row, if the login expired or the rows of the previous run were lost.
        SwarmError: no swarm could be started, or it said no, or no page at all could be had.

    *Resource handling*: the swarm that runs here ends with the iteration; break out of it, or ``close`` it.
    """
    from swarm.extract.fields import check_here
    from swarm.extract.parse import check_selectors
    from swarm.extract.row_schema import read_schema
    from swarm.local import LocalSettings, open_local
    from swarm.web.own_request import read_options
    from swarm.wire import CrawlRules

    selectors = dict(extract or {})
    known = [name for name in CrawlRules.__struct_fields__ if name != "start"]
    for name, text in fields.items():
        if name in known or not isinstance(text, str | bool):
            raise MalformedInput(
                f"{name}={text!r} isn't taken as a selector: what is followed goes into rules, headers and "
                "cookies into request, a field of this name into extract"
            )
    selectors |= {name: f"{name}:" if text is True else str(text) for name, text in fields.items() if text is not False}
    if selectors:
        check_selectors(selectors, each=each)
        if client is None:
            check_here(selectors.values())
    if schema:
        read_schema(schema)
    spec = {
        "extract": selectors,
        "each": each,
        "require": [require] if isinstance(require, str) else list(require),
        "schema": schema,
        "extract_from": [extract_from] if isinstance(extract_from, str) else list(extract_from),
    }
    if unknown := [name for name in rules or () if name not in known]:
        raise MalformedInput(f"rules has {unknown[0]}, and may have {', '.join(known)}")
    told = CrawlRules(start=starts_of(urls), **(rules or {}))
    options = read_options(request) if request else None
    settings = LocalSettings(
        workers=1,
        rate_per_s=rate_per_s,
        allow_private=allow_private,
        contact=contact,
        site_ca_file=Path(site_ca_file) if site_ca_file else None,
    )

    def open_swarm() -> AbstractContextManager[Client]:
        return open_local(settings, os.environ) if client is None else nullcontext(client)

    spec = {name: value for name, value in spec.items() if value}
    begun = Begun.of(("crawl()", rules_key(told), repr(spec), repr(request)), os.environ) if resumable else None
    return Rows(_looks(open_swarm, told, spec, max_time_s=max_time_s, request=options, begun=begun))


class Rows(Iterator[dict[str, Any]]):
    """The rows of a crawl.

    Args:
        looks: gives them, and None each time that there is nothing new yet.
    """

    def __init__(self, looks: Generator[dict[str, Any] | None]) -> None:
        self.looks = looks

    def __next__(self) -> dict[str, Any]:
        while (row := next(self.looks)) is None:
            pass
        return row

    def close(self) -> None:
        """Want no more of them."""
        self.looks.close()


def _looks(
    open_swarm: Callable[[], AbstractContextManager[Client]],
    rules: CrawlRules,
    spec: Mapping[str, Any],
    *,
    max_time_s: float,
    request: RequestOptions | None,
    begun: Begun | None,
) -> Generator[dict[str, Any] | None]:
    with open_swarm() as here:
        job, is_whole = None if begun is None else begun.job(here), False
        if job is None:
            job = begin(here, rules, spec, max_time_s=max_time_s, request=request)
        if begun is not None:
            begun.keep(job)
        try:
            yield from _found(here, job, has_fields="extract" in spec)
            is_whole = True
            _log_skips(here, job)
            _report_warnings(here, job)
        finally:
            if is_whole and begun is not None:
                begun.forget()
            elif not is_whole and begun is None:  # nobody wants the rest
                with suppress(SwarmError):  # which would hide why it ended
                    here.cancel_job(job)


def _log_skips(client: Client, job: str) -> None:
    from swarm.urls.skips import GUESSES, Skip, explain

    if (view := client.job(job).crawl) is not None:
        for reason, count in view.left_out.items():
            level = (
                logging.WARNING if reason in {*GUESSES, Skip.NOFOLLOW, Skip.MAX_PAGES, Skip.BUDGET} else logging.INFO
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


def _found(client: Client, job: str, *, has_fields: bool) -> Iterator[dict[str, Any] | None]:
    """The rows of a job as its pages are done; None after each look."""
    pages, failure = 0, None
    unreadable: list[str] = []
    for together in client.results_together(job):
        yield None
        for result in together:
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
            ours = {"_url": result.urls[0]} | ({"_change": change} if change else {})
            if has_fields:
                yield from (ours | record for record in result.records)
                continue
            for outcome in result.manifest.outcomes:
                if outcome.record_count is None:  # else it is a list of pages
                    yield ours | {"_body": None if outcome.body is None else client.content(outcome.body.cid)}
    if unreadable:
        raise SwarmError(f"results that can't be read: {len(unreadable)}, such as {unreadable[0]}")
    if not pages and failure is not None:
        raise SwarmError(f"no page could be had: {failure.urls[0]}: {failure.reason}: {failure.detail}")


async def acrawl(*urls: str, **asked: Any) -> AsyncIterator[dict[str, Any]]:
    """Crawl as ``crawl`` does, in a program with a loop: asyncio's or trio's."""
    import anyio

    looks = crawl(*urls, **asked).looks
    try:
        while (row := await anyio.to_thread.run_sync(next, looks, _END)) is not _END:
            if row is not None:
                yield row
    finally:
        with anyio.CancelScope(shield=True):
            await anyio.to_thread.run_sync(looks.close)


def starts_of(urls: Iterable[str]) -> tuple[str, ...]:
    """Where a crawl begins, each address once; a scheme may be left out.

    Raises:
        MalformedInput: one isn't an address.
    """
    from swarm.urls.canonical import canonical, with_scheme
    from swarm.urls.scope import strip_visitor_parameters

    starts = (canonical(url if "://" in url else with_scheme(url)) for url in urls)
    return tuple(dict.fromkeys(strip_visitor_parameters(url, keep_session=True) for url in starts))


class Taker(Protocol):
    """Who takes a job's tasks: a client, or who keeps them for later."""

    def submit(
        self,
        tasks: Iterable[NewTask],
        *,
        name: str | None = None,
        crawl: CrawlRules | None = None,
        request: RequestOptions | None = None,
        on_drop: OnDrop | None = None,
        acceptance: AcceptedBy | None = None,
    ) -> Receipt:
        """Take them as one job."""


def begin(
    client: Taker,
    rules: CrawlRules,
    spec: Mapping[str, Any],
    *,
    name: str | None = None,
    max_time_s: float = MAX_TIME_S,
    request: RequestOptions | None = None,
    on_drop: OnDrop | None = None,
    acceptance: AcceptedBy | None = None,
) -> str:
    """Submit the first pages of a crawl; the rest follows from them.

    Returns:
        The job.
    """
    first = submission_of(rules, spec, name=name, max_time_s=max_time_s, request=request)
    of_job: dict[str, Any] = {"crawl": first.crawl, "request": first.request, "on_drop": on_drop}
    return client.submit(first.tasks, name=first.name, **of_job, acceptance=acceptance).job


def submission_of(
    rules: CrawlRules,
    spec: Mapping[str, Any],
    *,
    name: str | None = None,
    max_time_s: float = MAX_TIME_S,
    request: RequestOptions | None = None,
) -> Submission:
    """The first pages of a crawl, as a door takes them."""
    import msgspec

    from swarm.extract.fields import labels_of
    from swarm.urls.canonical import host_of
    from swarm.wire import CRAWL_OPTIONS, NewTask, Requires, Submission

    told = {**spec, "sitemaps": rules.scope != "page"}
    has_options = spec.get("extract_from") or rules.follow_nofollow or rules.disabled_guards
    requires = Requires(labels=(*labels_of(spec), *([CRAWL_OPTIONS] if has_options else [])))
    return Submission(
        tasks=tuple(
            NewTask(kind="crawl-page", urls=(url,), spec=told, requires=requires, expires_in_s=max_time_s)
            for url in rules.start
        ),
        name=(name or host_of(rules.start[0]))[:64],
        crawl=rules,
        request=None if request is None else msgspec.structs.replace(request, sites=rules.start),
    )
