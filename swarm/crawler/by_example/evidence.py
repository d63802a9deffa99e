"""Candidate selectors, and their values on the start page and on other pages. Pages are read in a parser process."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal
from urllib.parse import urlsplit

import attrs
import msgspec
import orjson

from swarm.crawler.by_example.kind import choose_kind_options
from swarm.crawler.by_example.site import open_site
from swarm.crawler.executors.direct import Fetch
from swarm.crawler.extract import analyses
from swarm.crawler.extract.errors import NEEDS_RENDERING
from swarm.crawler.extract.learning.findings import Candidate
from swarm.crawler.extract.learning.learn import choose_candidate
from swarm.crawler.extract.parse import is_found
from swarm.crawler.jobs.definition import InvalidOption, JobDefinition
from swarm.crawler.jobs.options import OPTIONS, Part
from swarm.crawler.links.scope import Scope, matches
from swarm.crawler.parsing.parser import Parser, open_parser
from swarm.errors import SwarmError
from swarm.model import Reason
from swarm.web.capture import Capture, TaskDeferred, TaskFailed
from swarm.wire import CrawlRules, RequestOptions

__all__: list[str] = []

#: How many similar pages to check the selectors on, and how many pages to request in search of them.
SIMILAR_PAGES: Final = 3
MAX_REQUESTS: Final = 6
#: How many pages of other parts of the site to request, in order to tell the example's kind from theirs.
OTHER_PAGES: Final = 4
#: With these options, the user has chosen the pages that give rows.
_PAGE_CHOICES: Final = ("extract_from", "require", "next", "next_param")

Rows = list[dict[str, Any]]


class PageUnavailable(SwarmError):
    """The page with the examples could not be fetched. ``reason`` is that of a failed task."""

    def __init__(self, message: str, *, reason: str) -> None:
        super().__init__(message)
        self.reason = reason


@attrs.define
class Evidence:
    """The candidates of each field, and the rows that they give, with one column per expression.

    Args:
        url: The page with the examples.
        each: The row selector, if any.
        row_count: The number of rows on that page.
        sampled_each: The row selector, limited to some of the rows if there are many.
        candidates: The candidates by field.
        own: The rows of that page.
        similar: The rows of similar pages, by URL.
        other: The rows of pages of another kind, by URL.
        errors: The pages that were skipped, each with the reason.
        unmatched: The pages that the user named, and that do not have most of the fields.
        pages: The responses by the requested URL, beginning with the page with the examples.
        unvisited: Links to other parts of the site.
        kind_options: The options that leave out pages of other kinds.
        unwanted: The pages of other kinds that give a row without those options.
    """

    url: str
    each: str | None
    row_count: int
    sampled_each: str | None
    candidates: Mapping[str, Sequence[Candidate]]
    own: Rows = attrs.field(factory=list)
    similar: dict[str, Rows] = attrs.field(factory=dict)
    other: dict[str, Rows] = attrs.field(factory=dict)
    errors: list[str] = attrs.field(factory=list)
    unmatched: list[str] = attrs.field(factory=list)
    pages: dict[str, Capture] = attrs.field(factory=dict)
    unvisited: list[str] = attrs.field(factory=list)
    kind_options: dict[str, Any] = attrs.field(factory=dict)
    unwanted: list[str] = attrs.field(factory=list)

    def choose_candidates(self) -> dict[str, Candidate]:
        """Return the best candidate of each field."""
        similar, other = ([row for rows in pages.values() for row in rows] for pages in (self.similar, self.other))
        return {name: choose_candidate(one, self.own, similar, other) for name, one in self.candidates.items()}

    async def extract(self, page: Capture, parser: Parser) -> Rows:
        """Run all candidates on a page."""
        fields = {one.expression: one.expression for field in self.candidates.values() for one in field}
        parsed = await parser.extract(page, fields, each=self.sampled_each)
        return [orjson.loads(line) for line in parsed.records.splitlines()]

    def is_similar(self, rows: Rows) -> bool:
        """Return whether a page has most of the fields, by the best candidates for it. ``td`` matches anywhere."""
        chosen = [choose_candidate(field, self.own, rows, []) for field in self.candidates.values()]
        found = [bool(list_values(rows, one.expression)) for one in chosen]
        return 2 * sum(found) > len(found)


async def gather_evidence(job: JobDefinition, urls: Sequence[str], request: RequestOptions, *, check: bool) -> Evidence:
    """Read the pages. See ``learn_selectors`` for the arguments and errors."""
    if request.method == "GET":
        request = msgspec.structs.replace(request, sites=tuple(urls))
    async with contextlib.AsyncExitStack() as stack:
        try:
            parser = await stack.enter_async_context(open_parser(max_processes=1))
            fetch = await stack.enter_async_context(open_site(job, request, parser, first_url=urls[0]))
            page = await fetch(urls[0])
            evidence = await _propose(job, page, parser)
        except (TaskFailed, TaskDeferred) as exc:
            raise PageUnavailable(f"cannot learn from {urls[0]}: {exc}", reason=exc.reason) from exc
        if check and request.method == "GET":
            await _check(evidence, job, urls, page, fetch=fetch, parser=parser)
            if evidence.each is None and not any(job[name] for name in _PAGE_CHOICES):
                await _learn_kind(evidence, job, fetch=fetch, parser=parser)
    return evidence


async def _propose(job: JobDefinition, page: Capture, parser: Parser) -> Evidence:
    try:
        found = await parser.run(analyses.propose_selectors, [page], examples=job.example, each=job.each)
    except TaskFailed as exc:
        if exc.reason not in (Reason.BAD_SPEC, NEEDS_RENDERING):
            raise
        hint = f"copy each value from {page.final_url}"
        if exc.reason == NEEDS_RENDERING and not job.render:
            hint = f"to run its scripts, add {job.spell(OPTIONS['render'])} auto"
        raise InvalidOption("example", f"{job.spell(OPTIONS['example'])}: {exc.detail}", hint=hint) from exc
    evidence = Evidence(page.final_url, found["each"], found["row_count"], found["sampled_each"], found["candidates"])
    evidence.own = await evidence.extract(page, parser)
    return evidence


async def _check(
    evidence: Evidence, job: JobDefinition, urls: Sequence[str], page: Capture, *, fetch: Fetch, parser: Parser
) -> None:
    """Run the candidates on similar pages, and on an overview page, whose links also lead to similar ones."""
    scope = Scope(CrawlRules(start=tuple(urls), **job.select(Part.RULES)), [page.final_url])
    seen = {urls[0], page.final_url}
    evidence.pages[urls[0]] = page

    async def list_links(source: Capture, kind: Literal["similar", "parents"]) -> list[str]:
        links = await parser.run(analyses.rank_links, [source], like=evidence.url, is_list=bool(evidence.each))
        evidence.unvisited += [url for url in links["others"] if scope.refuses(url) is None]
        return [url for url in links[kind] if scope.refuses(url) is None]

    async def visit(url: str, *, is_parent: bool) -> None:
        seen.add(url)
        linked = await fetch(url)
        if linked.final_url != url and linked.final_url in seen:
            return
        seen.add(linked.final_url)
        rows = await evidence.extract(linked, parser)
        evidence.pages[url] = linked
        if is_parent:
            pending.extend(await list_links(linked, "similar"))
        if job.extract_from and not matches(url, job.extract_from):
            return
        if not is_parent and evidence.is_similar(rows):
            evidence.similar[url] = rows
        elif not is_parent:
            evidence.errors.append(f"{url}: it does not have most of the fields")
            evidence.unmatched += [url] * (url in urls)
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
                evidence.unvisited.clear()
                return
        if len(evidence.similar) == SIMILAR_PAGES:
            return


async def _learn_kind(evidence: Evidence, job: JobDefinition, *, fetch: Fetch, parser: Parser) -> None:
    """Sample other parts of the site, and find the options that leave out their pages."""
    is_in_section = "/" in urlsplit(evidence.url).path.strip("/")
    related = [page.final_url for url, page in evidence.pages.items() if is_in_section and url not in evidence.other]
    pending = [url for url in dict.fromkeys(evidence.unvisited) if url not in evidence.pages]
    for url in pending[:OTHER_PAGES]:
        try:
            evidence.pages[url] = await fetch(url)
        except (TaskFailed, TaskDeferred) as exc:
            if exc.reason == Reason.BLOCKED:
                break
    pages = {page.final_url: page for page in evidence.pages.values()}
    fields = {name: candidate.expression for name, candidate in evidence.choose_candidates().items()}
    try:
        kind = await parser.run(
            analyses.describe_kind, list(pages.values()), examples=job.example, fields=fields, related=related
        )
    except TaskFailed as exc:
        evidence.errors.append(f"the comparison with other kinds of pages: {exc}")
        return
    evidence.unwanted = kind["unwanted"]
    evidence.kind_options = choose_kind_options(kind, pending[OTHER_PAGES:])


def list_values(rows: Rows, expression: str) -> list[Any]:
    """Return the values that a candidate found."""
    return [row[expression] for row in rows if is_found(row[expression])]
