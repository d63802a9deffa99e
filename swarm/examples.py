"""The ``example`` option: turning a job with example values into one with selectors.

Pages are fetched from this machine, with a worker's robots.txt rules, address guard and limits, and are read in a
parser process.
"""

from __future__ import annotations

import contextlib
import os
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import anyio.from_thread
import attrs
import msgspec
import orjson
import trio

from swarm.errors import SwarmError
from swarm.executors.each_url import check_status
from swarm.executors.login import check_login
from swarm.executors.parser import Parser, open_parser
from swarm.executors.render import RenderSpec, open_direct_renderer, read_page
from swarm.extract.auto.learn import FRAGILE_COST, Candidate, choose_candidate
from swarm.extract.parse import is_found
from swarm.jobs.crawls import normalize_start_urls
from swarm.jobs.definition import Interface, InvalidOption, JobDefinition, format_arguments
from swarm.jobs.options import OPTIONS, Part
from swarm.model import Reason
from swarm.urls.scope import Scope, matches
from swarm.web.capture import Capture, TaskDeferred, TaskFailed
from swarm.web.direct import log_in_directly, open_direct_fetcher
from swarm.web.fetcher import FetchSettings
from swarm.web.own_request import PLAIN
from swarm.wire import CrawlRules, RequestOptions

__all__: list[str] = []

#: The local settings that apply to fetching from this machine.
FETCH_SETTINGS: Final = ("allow_private", "contact", "site_ca_file")
#: How many similar pages to check the selectors on, and how many pages to request in search of them.
SIMILAR_PAGES: Final = 3
MAX_REQUESTS: Final = 6
DEFAULT_RATE_PER_S: Final = 1.0
MAX_SHOWN_CHARS: Final = 50

Rows = list[dict[str, Any]]
Fetch = Callable[[str], Awaitable[Capture]]


class PageUnavailable(SwarmError):
    """The page with the examples could not be fetched. ``reason`` is that of a failed task."""

    def __init__(self, message: str, *, reason: str) -> None:
        super().__init__(message)
        self.reason = reason


@attrs.frozen(kw_only=True)
class LearnedJob:
    """A job whose examples were replaced with selectors.

    Args:
        job: The new definition.
        report: Lines that tell what was learned and how it was checked.
        warnings: Reasons to doubt the selectors.
    """

    job: JobDefinition
    report: Sequence[str]
    warnings: Sequence[str]


@attrs.define
class _Evidence:
    """The candidates of each field, and the rows that they give, with one column per expression."""

    url: str
    each: str | None
    candidates: Mapping[str, Sequence[Candidate]]
    own: Rows = attrs.field(factory=list)
    #: By URL.
    similar: dict[str, Rows] = attrs.field(factory=dict)
    other: dict[str, Rows] = attrs.field(factory=dict)
    errors: list[str] = attrs.field(factory=list)

    async def extract(self, page: Capture, parser: Parser) -> Rows:
        fields = {one.expression: one.expression for field in self.candidates.values() for one in field}
        parsed = await parser.extract(page, fields, each=self.each)
        return [orjson.loads(line) for line in parsed.records.splitlines()]

    def is_similar(self, rows: Rows) -> bool:
        """Return whether a page has most of the fields, by any candidate."""
        found = [any(_list_values(rows, one.expression) for one in field) for field in self.candidates.values()]
        return 2 * sum(found) > len(found)


def replace_examples(
    job: JobDefinition, fields: Mapping[str, str], each: str | None, *, interface: Interface = "command line"
) -> JobDefinition:
    """Return a job with fields instead of its examples, or raise ``InvalidOption``."""
    if repeated := [name for name in fields if name in job["extract"]]:
        options = " and ".join(job.spell(OPTIONS[name]) for name in ("example", "extract"))
        raise InvalidOption("example", f"the field {repeated[0]} is given in both {options}")
    values = job.values | {"example": None, "each": each, "extract": {**fields, **job.values.get("extract", {})}}
    return JobDefinition(job.command, job.urls, values, interface=interface)


def draft_job(job: JobDefinition, *, interface: Interface = "command line") -> JobDefinition:
    """Return a job with placeholder fields, so that its other options can be validated before any request."""
    return replace_examples(job, dict.fromkeys(job["example"], "json:"), job["each"], interface=interface)


def learn_selectors(
    job: JobDefinition,
    urls: Sequence[str],
    request: RequestOptions | None,
    *,
    check: bool = True,
    interface: Interface = "command line",
) -> LearnedJob:
    """Learn a job's fields from its examples.

    Args:
        job: A job with examples.
        urls: The page with the examples, followed by any others that the user named.
        request: The job's request options.
        check: Fetch a few similar pages, and prefer the selectors that hold there.
        interface: The origin of the job's options.

    Raises:
        InvalidOption: An example is not on the page.
        PageUnavailable: The page could not be fetched.
    """
    draft_job(job, interface=interface)
    gather = partial(_gather_evidence, job, normalize_start_urls(urls), request or PLAIN, check=check)
    with anyio.from_thread.start_blocking_portal("trio") as portal:  # the caller may have its own event loop
        evidence = portal.call(gather)
    if isinstance(evidence, SwarmError):
        raise evidence
    similar, other = ([row for rows in pages.values() for row in rows] for pages in (evidence.similar, evidence.other))
    chosen = {name: choose_candidate(one, evidence.own, similar, other) for name, one in evidence.candidates.items()}
    fields = {name: candidate.expression for name, candidate in chosen.items()}
    return LearnedJob(
        job=replace_examples(job, fields, evidence.each, interface=interface),
        report=list(_describe(evidence, fields, check=check)),
        warnings=list(_list_warnings(evidence, chosen, job)),
    )


async def _gather_evidence(
    job: JobDefinition, urls: Sequence[str], request: RequestOptions, *, check: bool
) -> _Evidence | SwarmError:
    """Read the pages. An error is returned, because the browser's nurseries would wrap it in a group."""
    if request.method == "GET":
        request = msgspec.structs.replace(request, sites=tuple(urls))
    async with contextlib.AsyncExitStack() as stack:
        try:
            parser = await stack.enter_async_context(open_parser(max_processes=1))
            fetch = await stack.enter_async_context(_open_site(job, request, parser))
            page = await fetch(urls[0])
            evidence = await _propose(job, page, parser)
        except (TaskFailed, TaskDeferred) as exc:
            return PageUnavailable(f"cannot learn from {urls[0]}: {exc}", reason=exc.reason)
        except SwarmError as exc:
            return exc
        if check and request.method == "GET":
            await _check(evidence, job, urls, page, fetch=fetch, parser=parser)
    return evidence


@contextlib.asynccontextmanager
async def _open_site(job: JobDefinition, request: RequestOptions, parser: Parser) -> AsyncIterator[Fetch]:
    """Log in if necessary, and yield a function that fetches and renders a page within the rate limit."""
    settings = FetchSettings(**{name: one for name, one in job.select(Part.LOCAL).items() if name in FETCH_SETTINGS})
    rate_per_s = DEFAULT_RATE_PER_S if job["rate_per_s"] is None else job["rate_per_s"]
    # Without selectors, there is no way to tell whether a page needs its scripts.
    spec = RenderSpec.of(job.spec | {"render": job.spec.get("render") and "always", "screenshot": False})
    cookies = await log_in_directly(settings, request, role="try") if request.cookie_jar else None
    next_request_at = trio.current_time()
    async with contextlib.AsyncExitStack() as stack:
        fetcher = await stack.enter_async_context(open_direct_fetcher(settings, role="try"))
        renderer = None
        if spec.render:
            program = Path(path) if (path := os.environ.get("SWARM_BROWSER")) else None
            renderer = await stack.enter_async_context(
                open_direct_renderer(fetcher, parser, request, cookies, program=program)
            )

        async def fetch(url: str) -> Capture:
            nonlocal next_request_at
            await trio.sleep_until(next_request_at)
            next_request_at = trio.current_time() + (1 / rate_per_s if rate_per_s else 0)
            response = await fetcher.get(url, options=request, cookies=cookies)
            check_login(response, request)
            check_status(response, range(200, 300))
            return (await read_page(response, spec, renderer, partial(parser.extract, selectors={})))[0]

        yield fetch
        await trio.sleep_until(next_request_at)  # the job's first request follows


async def _propose(job: JobDefinition, page: Capture, parser: Parser) -> _Evidence:
    try:
        found = await parser.analyze("examples.propose_selectors", [page], examples=job["example"], each=job["each"])
    except TaskFailed as exc:
        if exc.reason != Reason.BAD_SPEC:
            raise
        hint = f"copy each value from {page.final_url}"
        if "JavaScript" in exc.detail and not job["render"]:
            hint = f"to run its scripts, add {job.spell(OPTIONS['render'])} auto"
        raise InvalidOption("example", f"{job.spell(OPTIONS['example'])}: {exc.detail}", hint=hint) from exc
    candidates = {name: [Candidate(**one) for one in field] for name, field in found["candidates"].items()}
    evidence = _Evidence(page.final_url, found["each"], candidates)
    evidence.own = await evidence.extract(page, parser)
    return evidence


async def _check(
    evidence: _Evidence, job: JobDefinition, urls: Sequence[str], page: Capture, *, fetch: Fetch, parser: Parser
) -> None:
    """Run the candidates on similar pages, and on an overview page, whose links also lead to similar ones."""
    scope = Scope(CrawlRules(start=tuple(urls), **job.select(Part.RULES)), [page.final_url])
    seen = {urls[0], page.final_url}

    async def list_links(source: Capture, kind: str) -> list[str]:
        links = await parser.analyze("examples.rank_links", [source], like=evidence.url, is_list=bool(evidence.each))
        return [url for url in links[kind] if scope.refuses(url) is None]

    async def visit(url: str, *, is_parent: bool) -> None:
        seen.add(url)
        linked = await fetch(url)
        if linked.final_url != url and linked.final_url in seen:
            return
        seen.add(linked.final_url)
        rows = await evidence.extract(linked, parser)
        if is_parent:
            pending.extend(await list_links(linked, "similar"))
        if job["extract_from"] and not matches(url, job["extract_from"]):
            return
        if not is_parent and evidence.is_similar(rows):
            evidence.similar[url] = rows
        elif not is_parent:
            evidence.errors.append(f"{url}: it does not have most of the fields")
        elif evidence.each is None:
            evidence.other[url] = rows

    pending, parents, requests = list(urls[1:]), [], 0
    with contextlib.suppress(TaskFailed):  # the report says if no page was checked
        pending += await list_links(page, "similar")
        parents = (await list_links(page, "parents"))[:1]
    while (url := next((url for url in (*parents, *pending) if url not in seen), None)) and requests < MAX_REQUESTS:
        requests += 1
        try:
            await visit(url, is_parent=url in parents and url not in urls)
        except (TaskFailed, TaskDeferred) as exc:
            evidence.errors.append(f"{url}: {exc}")
            if exc.reason == Reason.BLOCKED:
                return
        if len(evidence.similar) == SIMILAR_PAGES:
            return


def _list_values(rows: Rows, expression: str) -> list[Any]:
    return [row[expression] for row in rows if is_found(row[expression])]


def _describe(evidence: _Evidence, fields: Mapping[str, str], *, check: bool) -> Iterator[str]:
    yield f"learned from {evidence.url}" + (f", which has {len(evidence.own)} rows:" if evidence.each else ":")
    options = {"each": evidence.each} if evidence.each else {}
    yield f"  {shlex.join(format_arguments({**options, 'extract': fields}))}"
    rows = [row for rows in evidence.similar.values() for row in rows]
    if rows:
        yield f"checked on {', '.join(evidence.similar)}:"
        for name, expression in fields.items():
            values = _list_values(rows, expression)
            example = f", such as {_shorten(values[-1])}" if values else ""
            yield f"  {name}: found in {len(values)} of {len(rows)} {'rows' if evidence.each else 'pages'}{example}"
    elif check:
        yield "not checked on other pages, because no similar page was found"
    yield from (f"  skipped {error}" for error in evidence.errors)


def _list_warnings(evidence: _Evidence, chosen: Mapping[str, Candidate], job: JobDefinition) -> Iterator[str]:
    similar = [row for rows in evidence.similar.values() for row in rows]
    for name, candidate in chosen.items():
        values = _list_values(similar, candidate.expression)
        if similar and not values:
            yield f"{name} was not found on any similar page"
        elif len(similar) > 1 and all(one == evidence.own[0][candidate.expression] for one in values):
            yield f"{name} has the same value on every checked page, so its selector may match the wrong element"
        if candidate.cost >= FRAGILE_COST:
            yield f"{name} is selected by its position or the text around it, which may differ on other pages"
    for url, rows in evidence.other.items():
        found = [name for name, candidate in chosen.items() if _list_values(rows, candidate.expression)]
        if found and set(found) >= set(job["require"]):
            missing = [name for name in chosen if name not in found]
            option = f"--require {shlex.quote(missing[0])}" if missing else "--extract-from"
            yield f"{url} looks like another kind of page, but also gives a row; to skip such pages, use {option}"


def _shorten(value: object) -> str:
    text = repr(value)
    return text if len(text) <= MAX_SHOWN_CHARS else f"{text[:MAX_SHOWN_CHARS]}…"
