"""Candidate selectors, and their values on the start page and on other pages. Pages are read in a parser process."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any, Final

import attrs
import orjson

from swarm.apps.crawler.by_example.kind import choose_kind_options, select_related
from swarm.apps.crawler.by_example.sampling import Sampler
from swarm.apps.crawler.by_example.site import open_site
from swarm.apps.crawler.extract import analyses
from swarm.apps.crawler.extract.errors import NEEDS_RENDERING
from swarm.apps.crawler.extract.learning.findings import Candidate
from swarm.apps.crawler.extract.learning.learn import choose_candidate
from swarm.apps.crawler.extract.parse import is_found
from swarm.apps.crawler.extract.required import select_excluded
from swarm.apps.crawler.extract.templates import count_names, group_pages
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.options import OPTIONS
from swarm.apps.crawler.links.scope import matches
from swarm.apps.crawler.parsing.parser import Parser, open_parser
from swarm.client.jobs.validation import InvalidOption
from swarm.content.capture import Capture, TaskDeferred, TaskFailed
from swarm.errors import SwarmError
from swarm.model import Reason
from swarm.wire import RequestOptions

#: With these options, the user has chosen the pages that give rows.
_PAGE_CHOICES: Final = ("each", "extract_from", "require", "next", "next_param")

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
        final: The chosen candidates, once ``kind_options`` depend on them.
        own: The rows of that page.
        similar: The rows of similar pages, by URL.
        other: The rows of pages of another kind, by URL.
        template: The URLs of the sampled pages that have the example's template.
        errors: The reason why each page or step was skipped.
        unmatched: The pages that the user named, and that do not have most of the fields.
        kind_options: The options that leave out pages of other kinds.
        unwanted: The pages of other kinds that give a row without those options.
        excluded: The similar pages on which ``each`` leaves out an element that the page with the examples lacks.
    """

    url: str
    each: str | None
    row_count: int
    sampled_each: str | None
    candidates: Mapping[str, Sequence[Candidate]]
    final: dict[str, Candidate] = attrs.field(factory=dict)
    own: Rows = attrs.field(factory=list)
    similar: dict[str, Rows] = attrs.field(factory=dict)
    other: dict[str, Rows] = attrs.field(factory=dict)
    template: list[str] = attrs.field(factory=list)
    errors: dict[str, str] = attrs.field(factory=dict)
    unmatched: list[str] = attrs.field(factory=list)
    kind_options: dict[str, Any] = attrs.field(factory=dict)
    unwanted: list[str] = attrs.field(factory=list)
    excluded: list[str] = attrs.field(factory=list)

    def choose_candidates(self) -> dict[str, Candidate]:
        """Return the best candidate of each field."""
        if self.final:
            return self.final
        similar, other = ([row for rows in pages.values() for row in rows] for pages in (self.similar, self.other))
        return {name: choose_candidate(one, self.own, similar, other) for name, one in self.candidates.items()}

    def leave_out(self, urls: Sequence[str], options: dict[str, Any]) -> None:
        """Record the options that leave out some pages. The candidates that they were verified with become final."""
        self.final = self.choose_candidates()
        self.similar = {url: rows for url, rows in self.similar.items() if url not in urls}
        self.errors = {url: error for url, error in self.errors.items() if url not in urls}
        self.kind_options = options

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
    async with contextlib.AsyncExitStack() as stack:
        try:
            parser = await stack.enter_async_context(open_parser(max_processes=1))
            fetch = await stack.enter_async_context(open_site(job, request, parser, urls=urls))
            page = await fetch(urls[0])
            evidence = await _propose(job, page, parser)
        except (TaskFailed, TaskDeferred) as exc:
            raise PageUnavailable(f"cannot learn from {urls[0]}: {exc}", reason=exc.reason) from exc
        if check and request.method == "GET":
            sampler = Sampler(job, urls, page, fetch=fetch, parser=parser)
            related = await _check(evidence, job, urls, sampler, parser)
            if not any(job[name] for name in _PAGE_CHOICES):
                if evidence.each is None:
                    await _learn_kind(evidence, job, sampler, parser, related=related)
                else:
                    await _learn_list_kind(evidence, sampler, parser, each=evidence.each)
            if not job.each:
                await _find_excluded(evidence, [*sampler.pages.values()], parser)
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
    evidence: Evidence, job: JobDefinition, urls: Sequence[str], sampler: Sampler, parser: Parser
) -> list[str]:
    """Run the candidates on a sample of the site. Return the URLs that suggest the example's kind of page."""
    rows: dict[str, Rows] = {}

    async def has_fields(page: Capture) -> bool:
        rows[page.final_url] = await evidence.extract(page, parser)
        return evidence.is_similar(rows[page.final_url])

    with contextlib.suppress(TaskFailed):  # the report says if no page was checked
        await sampler.run(has_fields)
    evidence.errors.update(sampler.errors)
    pages = [*sampler.pages.values()]
    template = group_pages([count_names(page.body.decode(errors="replace")) for page in pages])[0]
    evidence.template = [pages[index].final_url for index in template]
    related = select_related([*sampler.pages], template)
    if len(related) > 1:  # the URLs tell the items from lists with a similar template
        template = []
    for index, page in enumerate(pages[1:], 1):
        url = page.final_url
        if job.extract_from and not matches(url, job.extract_from):
            continue
        is_expected = url in related or page.url in urls
        if not (is_expected or index in template or evidence.each):
            evidence.other[url] = rows[url]
        elif evidence.is_similar(rows[url]):
            evidence.similar[url] = rows[url]
        elif is_expected or not evidence.each:
            evidence.errors[url] = "it does not have most of the fields"
            evidence.unmatched += [page.url] * (page.url in urls)
    return related


async def _find_excluded(evidence: Evidence, pages: Sequence[Capture], parser: Parser) -> None:
    """Find the pages where elements lack the parts that ``each`` names, and are no repeated header or menu."""
    if (excluded := select_excluded(evidence.each)) is None:
        return

    async def read_excluded(page: Capture) -> set[bytes]:
        parsed = await parser.extract(page, {"text": ":scope text:"}, each=excluded)
        return set(parsed.records.splitlines())

    try:
        known = await read_excluded(pages[0])
        for page in pages[1:]:
            if page.final_url in evidence.similar and await read_excluded(page) - known:
                evidence.excluded.append(page.final_url)
    except TaskFailed as exc:
        evidence.errors["the search for elements that are left out"] = str(exc)


async def _learn_kind(
    evidence: Evidence, job: JobDefinition, sampler: Sampler, parser: Parser, *, related: Sequence[str]
) -> None:
    """Find the options that leave out the sampled pages of other kinds."""
    fields = {name: candidate.expression for name, candidate in evidence.choose_candidates().items()}
    try:
        kind = await parser.run(
            analyses.describe_kind, [*sampler.pages.values()], examples=job.example, fields=fields, related=related
        )
    except TaskFailed as exc:
        evidence.errors["the comparison with other kinds of pages"] = str(exc)
        return
    evidence.unwanted = kind["unwanted"]
    if options := choose_kind_options(kind, sampler.unvisited):
        evidence.leave_out(kind["other"], options)


async def _learn_list_kind(evidence: Evidence, sampler: Sampler, parser: Parser, *, each: str) -> None:
    """Narrow the row selector if its rows on another template lack a field that every row of the example has."""
    expressions = [candidate.expression for candidate in evidence.choose_candidates().values()]
    usual = [one for one in expressions if len(list_values(evidence.own, one)) == len(evidence.own)]
    try:
        for url, page in sampler.pages.items():
            rows = [] if url in evidence.template else await evidence.extract(page, parser)
            if rows and not all(list_values(rows, expression) for expression in usual):
                evidence.unwanted.append(url)
        if not evidence.unwanted:
            return
        pages = [*sampler.pages.values()]
        narrowed = await parser.run(analyses.narrow_row_selector, pages, each=each, unwanted=evidence.unwanted)
    except TaskFailed as exc:
        evidence.errors["the comparison with other kinds of pages"] = str(exc)
        return
    if narrowed is not None:
        evidence.each = narrowed
        evidence.leave_out(evidence.unwanted, {"each": narrowed})


def list_values(rows: Rows, expression: str) -> list[Any]:
    """Return the values that a candidate found."""
    return [row[expression] for row in rows if is_found(row[expression])]
