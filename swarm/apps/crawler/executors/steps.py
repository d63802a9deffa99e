"""The ``crawl-page`` tasks that belong to steps: pages of a pagination, detail pages and files.

They report only further steps, and none of their other links. See ``swarm.content.steps``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Annotated

import attrs
import msgspec
from msgspec import Meta
from msgspec.structs import replace

from swarm.apps.crawler.executors.each_url import check_status, outcome_of, store_page
from swarm.apps.crawler.executors.end_probe import ProbedPage
from swarm.apps.crawler.executors.login import check_login
from swarm.apps.crawler.executors.looks import describe_look
from swarm.apps.crawler.executors.pagination import Pagination, list_cursors
from swarm.apps.crawler.executors.render import get_request_failure, read_page
from swarm.apps.crawler.executors.row_links import check_detail_page, list_row_steps, read_base_url, store_file
from swarm.apps.crawler.executors.scrape import FieldName, ScrapeSpec, Selector
from swarm.apps.crawler.extract import analyses
from swarm.apps.crawler.extract.pagination import translate_header
from swarm.apps.crawler.extract.parse import check_selectors
from swarm.apps.crawler.extract.required import describe_missing
from swarm.apps.crawler.links.scope import clean_url
from swarm.apps.crawler.parsing.parser import Parsed, Parser
from swarm.apps.crawler.web.parameters import update_body
from swarm.content.losses import LossLog
from swarm.content.manifest import UrlOutcome
from swarm.content.outlinks import Outlinks
from swarm.content.steps import AUTO_LIST, DETAIL_URL, Step, add_model, add_pattern
from swarm.errors import MalformedInput
from swarm.executors.base import Capture, TaskFailed, Tools
from swarm.executors.details import MAX_DETAIL_CHARS
from swarm.model import Reason
from swarm.wire import TaskBody

_Selectors = Annotated[dict[FieldName, Selector], Meta(max_length=100)]
_Names = Annotated[tuple[FieldName, ...], Meta(max_length=100)]


class StepSpec(ScrapeSpec, frozen=True, kw_only=True):
    """The part of a ``crawl-page`` spec that concerns steps.

    Args:
        next: The selector of the link to the next page.
        next_param: The parameters of the next page's request: a selector, or an increment such as ``+1``.
        detail: The selector of each row's link to its detail page.
        detail_extract: The selectors for detail pages. The root passes them to those tasks as ``extract``.
        download: The fields that link to files.
        unique: The fields that identify a row. Readers remove the repeated rows.
        ignore_total: Do not compare the number of rows with the total that the site declares.
        step: The step that led to this task. Set by the root.
        templates: What ``auto`` learned from a sample of the site (see ``swarm.apps.crawler.extract.auto.site_model``).
    """

    next: Selector | None = None
    next_param: _Selectors = msgspec.field(default_factory=dict)
    detail: Selector | None = None
    detail_extract: _Selectors = msgspec.field(default_factory=dict)
    download: _Names = ()
    unique: _Names = ()
    step: Step | None = None
    ignore_total: bool = False
    templates: Annotated[str, Meta(max_length=1_000, pattern=r"\A[0-9a-f /]*\Z")] = ""

    @property
    def row_selector(self) -> str | None:
        """``each``, with what is known from other pages."""
        each = add_pattern(self.each, self.step.pattern if self.step else "")
        return add_model(each, self.templates)

    @property
    def is_step(self) -> bool:
        """True if ``process_step`` handles the task's response."""
        return bool(self.step or self.next or self.next_param)

    @property
    def selectors(self) -> Mapping[str, str]:
        """The selectors of the task's records."""
        return {**self.extract, DETAIL_URL: self.detail} if self.detail else self.extract

    @property
    def cursor_selectors(self) -> dict[str, str]:
        """The selectors that lead to the next page."""
        return list_cursors(self.next, self.next_param)

    def check_steps(self) -> None:
        """Raise ``TaskFailed`` with reason ``bad_spec`` if a selector is invalid."""
        try:
            if cursors := self.cursor_selectors:
                check_selectors({name: translate_header(text) or text for name, text in cursors.items()})
            if self.detail:
                check_selectors(self.selectors, each=self.each)
        except MalformedInput as exc:
            raise TaskFailed(Reason.BAD_SPEC, str(exc)) from exc


def prepare_fetch(task: TaskBody, spec: StepSpec, tools: Tools) -> Tools:
    """Return tools that send a step's own request.

    Only list pages are requested with the job's body. A step may lead to any site, so options that name no sites are
    limited to the site of its origin.
    """
    step, options = spec.step, task.request
    if step is None or options is None or options.sites:
        return tools
    if step.role == "next":
        options = replace(options, body=update_body(options.body, step.body_params))
    else:
        options = replace(options, method="GET", body=b"")
    if tools.download is None:
        raise TaskFailed(Reason.BAD_SPEC, "this worker's fetch function cannot change the request options")
    options = replace(options, sites=(step.origin,))
    renderer = tools.renderer and attrs.evolve(tools.renderer, request=options)
    download = partial(tools.download, options=options)
    return attrs.evolve(tools, fetch=download, download=download, renderer=renderer)


async def process_step(capture: Capture, task: TaskBody, spec: StepSpec, tools: Tools, parser: Parser) -> UrlOutcome:
    """Store a response with its rows and steps."""
    page = spec.step or Step(role="next", url=capture.url, origin=capture.url)
    pagination = _open_pagination(page, task, spec, tools.losses)
    may_be_past_end = pagination is not None and pagination.may_be_past_end
    parse = partial(parser.extract, selectors=spec.selectors, each=spec.row_selector, schema=spec.schema)
    probe = partial(_probe, task, spec, tools, parse)
    if pagination and await pagination.is_past_end(capture, probe):  # the body is not a page, so it is not stored
        links = await tools.store(msgspec.json.encode(pagination.report_rejection(capture)))
        return outcome_of(capture, links=links, record_count=0)
    check_status(capture, spec.ok_status)
    check_login(capture, task.request)
    if page.role == "file":
        return await store_file(capture, page, tools)

    capture, parsed = await read_page(
        capture, spec, tools.renderer, parse, fields=spec.selectors, may_be_empty=may_be_past_end, each=spec.each
    )
    if page.role == "detail":
        check_detail_page(capture, page)
    missing = describe_missing(spec.require, parsed.found)
    records = parsed.records if parsed.found and not missing else b""
    if pagination is None:
        outlinks = Outlinks()
    elif may_be_past_end and not parsed.found and get_request_failure(capture):
        outlinks = pagination.report_rejection(capture)  # the site's API may have rejected the number
    else:
        outlinks = await pagination.report(capture, parsed, parser, probe)
    following = await _pass_on_pattern(outlinks.steps, page, spec, capture, parser)
    outlinks = replace(outlinks, steps=(*following, *_list_row_steps(records, spec, capture)))
    tools.losses.update(parsed.losses)
    contents = {"links": msgspec.json.encode(outlinks)} | ({"records": records} if records else {})
    count = parsed.count if records else 0
    fields = {"base_url": read_base_url(capture) if outlinks.steps else None, "detail": missing[:MAX_DETAIL_CHARS]}
    look = describe_look(task, capture, parsed.records, parsed.found, has_steps=bool(outlinks.steps), step=page)
    return await store_page(capture, tools, contents, record_count=count, look=look, **fields)


async def _probe(
    task: TaskBody, spec: StepSpec, tools: Tools, parse: Callable[[Capture], Awaitable[Parsed]], step: Step
) -> ProbedPage:
    tools = prepare_fetch(task, replace(spec, step=step), tools)
    response = await tools.fetch(step.url)
    page, parsed = await read_page(
        response, spec, tools.renderer, parse, fields=spec.selectors, may_be_empty=True, each=spec.each
    )
    return ProbedPage(page, bool(parsed.found))


async def _pass_on_pattern(
    steps: tuple[Step, ...], page: Step, spec: StepSpec, capture: Capture, parser: Parser
) -> tuple[Step, ...]:
    """Tell the next page of an ``auto:list`` how its records look, because it may have too few to show that."""
    if spec.each != AUTO_LIST or not steps:
        return steps
    pattern = page.pattern or await parser.run(analyses.learn_pattern, [capture])
    return tuple(replace(step, pattern=pattern) for step in steps)


def add_row_steps(outlinks: Outlinks, records: bytes, spec: StepSpec, capture: Capture) -> Outlinks:
    """Add the steps of an ordinary page's rows, in place of its links to the same URLs."""
    if not (steps := _list_row_steps(records, spec, capture)):
        return outlinks
    urls = {url for step in steps for url in (step.url, clean_url(step.url))}
    lists = {name: getattr(outlinks, name) for name in ("links", "nofollow", "originals")}
    others = {name: tuple(url for url in links if url not in urls) for name, links in lists.items()}
    return replace(outlinks, steps=steps, **others)


def _list_row_steps(records: bytes, spec: StepSpec, capture: Capture) -> tuple[Step, ...]:
    if not (spec.detail or spec.download):
        return ()
    origin = spec.step.origin if spec.step else capture.url
    return list_row_steps(records, capture, origin=origin, download=spec.download, keep_route=bool(spec.render))


def _open_pagination(page: Step, task: TaskBody, spec: StepSpec, losses: LossLog) -> Pagination | None:
    if page.role != "next":
        return None
    return Pagination(
        page=page,
        is_first=spec.step is None,
        link=spec.next,
        params=spec.next_param,
        body=task.request.body if task.request else b"",
        each=spec.row_selector,
        fields=spec.extract,
        keeps_routes=bool(spec.render),
        ignores_total=spec.ignore_total,
        losses=losses,
    )
