"""The step between fetching a page and extracting its data: running its scripts, if the job asks for that.

A rendered page takes the place of its response, so everything that reads a stored page later needs no browser.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import Annotated, Any, Final, Literal

import attrs
import msgspec
import orjson
from msgspec import Meta

from swarm.apps.crawler.browser.model import RenderedPage, RenderOptions
from swarm.apps.crawler.executors.login import check_login
from swarm.apps.crawler.executors.renderer import Renderer
from swarm.apps.crawler.extract import analyses
from swarm.apps.crawler.extract.render_policy import list_relevant_problems, list_row_doubts
from swarm.apps.crawler.parsing.parser import Parsed, Parser
from swarm.content.capture import TaskDeclined
from swarm.content.login import LOGIN_REQUIRED
from swarm.content.outlinks import Outlinks
from swarm.errors import MalformedInput
from swarm.executors.base import Capture, TaskFailed
from swarm.executors.spec import Spec
from swarm.system.net.urls import canonical

#: Failure reason: a request by the page's scripts was refused or failed, and the page has no data without it.
RENDER_INCOMPLETE: Final = "render_incomplete"

_HTML_TYPES: Final = ("text/html", "application/xhtml+xml")
#: The signatures by which browsers recognise HTML that has no Content-Type (MIME Sniffing Standard, §7.1).
_HTML_START: Final = re.compile(
    rb"\s*<(?:!--|(?:!doctype html|html|head|script|iframe|h1|div|font|table|a|style|title|b|body|br|p)[ >])",
    re.IGNORECASE,
)

_Selector = Annotated[str, Meta(min_length=1, max_length=1_000)]
Parse = Callable[[Capture], Awaitable[Parsed]]


class RenderSpec(Spec, frozen=True, kw_only=True):
    """The part of a spec that concerns rendering. ``RenderOptions`` describes the fields other than ``render``."""

    render: Literal["auto", "always"] | None = None
    wait_for: _Selector | None = None
    scroll: Annotated[int, Meta(ge=0, le=1_000)] = 0
    click: _Selector | None = None
    max_clicks: Annotated[int, Meta(ge=1, le=1_000)] | None = None
    screenshot: bool = False

    def __post_init__(self) -> None:
        if self.render is None and self.renders_all:
            raise ValueError("wait_for, scroll, click and screenshot require render")

    @staticmethod
    def of(spec: Mapping[str, Any]) -> RenderSpec:
        """Read these fields from a job's spec, ignoring all others."""
        return msgspec.convert({name: spec[name] for name in RenderSpec.__struct_fields__ if name in spec}, RenderSpec)

    @property
    def renders_all(self) -> bool:
        """True if every page needs the browser. A response cannot show whether waiting or clicking would add to it."""
        return self.render == "always" or bool(self.wait_for or self.scroll or self.click or self.screenshot)

    @property
    def is_given_url(self) -> bool:
        """True if the user named the task's URL. Pages that a crawl finds may well have nothing to click."""
        return True

    def build_render_options(self, each: str | None = None) -> RenderOptions:
        """Return the instructions for the browser, given the job's selector for rows."""
        options = {name: getattr(self, name) for name in RenderSpec.__struct_fields__ if name != "render"}
        return RenderOptions(**options, rows=each, expects_click=self.is_given_url)


@attrs.frozen(kw_only=True)
class RenderedCapture(Capture):
    """A response whose ``body`` and ``final_url`` are those of the page after its scripts have run.

    Args:
        response: The response as the site sent it.
        page: The browser's report.
    """

    response: Capture
    page: RenderedPage


async def read_page(
    response: Capture,
    spec: RenderSpec,
    renderer: Renderer | None,
    parse: Parse,
    *,
    fields: Collection[str] = (),
    wants_rows: bool = True,
    may_be_empty: bool = False,
    each: str | None = None,
) -> tuple[Capture, Parsed]:
    """Render a response if the spec calls for it, and parse the result.

    Args:
        response: The fetched response. Only successful HTML responses are rendered.
        spec: The task's spec.
        renderer: The browser, or None if this worker has not opted in.
        parse: Extracts the task's data from a page.
        fields: The names of the fields that ``parse`` extracts.
        wants_rows: False if the job extracts fields, but only links from this page.
        may_be_empty: Return a page without data even if one of its requests failed.
        each: The selector for rows that ``parse`` uses.

    Returns:
        The response or a ``RenderedCapture``, and its data.

    Raises:
        TaskFailed: The page could not be rendered or parsed.
        TaskDeferred: A limit of this worker rules out the page, or one of its requests.
    """
    if spec.render is None or not _is_renderable(response):
        return response, await parse(response)
    if renderer is None:
        raise TaskDeclined("this worker does not render pages; its owner can start it with --render on")
    if not wants_rows:  # the awaited element belongs to the pages with rows
        spec = msgspec.structs.replace(spec, wait_for=None)
    render = partial(_render, response, spec.build_render_options(each), renderer)

    async def read() -> tuple[Capture, Parsed]:
        warnings: tuple[str, ...] = ()
        page: Capture
        if spec.renders_all:
            page = await render()
            parsed = await parse(page)
        else:
            page, parsed, warnings = await renderer.policy.read(
                renderer.job, response, parse, render, parser=renderer.parser, fields=fields, wants_rows=wants_rows
            )
        if not isinstance(page, RenderedCapture):
            return page, parsed
        # A page with data is accepted, because logging in again for every optional request could lock the account.
        if renderer.request.login and page.page.is_unauthorized and not parsed.found:
            raise TaskFailed(LOGIN_REQUIRED, "the site responded to the page's scripts with HTTP 401", retryable=False)
        warnings += page.page.warnings + await _weigh_problems(page, parsed if fields else None, renderer.parser)
        return attrs.evolve(page, page=attrs.evolve(page.page, warnings=warnings)), parsed

    page, parsed = await renderer.in_session(read)
    failure = get_request_failure(page)
    if failure is not None and fields and not may_be_empty and _is_empty(parsed):
        # The request's own reason would be held against the page's site, although it may concern another.
        raise TaskFailed(RENDER_INCOMPLETE, failure.detail, retryable=False)
    return page, parsed


async def _weigh_problems(page: RenderedCapture, parsed: Parsed | None, parser: Parser) -> tuple[str, ...]:
    """Return the doubts and notices that become warnings, because the page or its rows lack something."""
    report = page.page
    if not (report.doubts or report.notices):
        return ()
    if parsed is not None and _is_empty(parsed):
        return report.doubts + report.notices
    (signs,) = await parser.run(analyses.read_signs, [page])
    row_doubts = list_row_doubts(map(orjson.loads, parsed.records.splitlines())) if parsed else set()
    row_doubts -= {f"field {name}" for name in parsed.found} if parsed else set()  # some rows have it, so it has loaded
    return list_relevant_problems(signs, row_doubts, doubts=report.doubts, notices=report.notices)


def get_request_failure(page: Capture) -> TaskFailed | None:
    """Return the first failure among the requests of a page's scripts, if it was rendered."""
    return page.page.failure if isinstance(page, RenderedCapture) else None


async def _render(response: Capture, options: RenderOptions, renderer: Renderer) -> RenderedCapture:
    page = await renderer.render(response, options, request=renderer.request)
    final_url = response.final_url
    with contextlib.suppress(MalformedInput):  # a script can set a URL that is too long, for example
        final_url = canonical(page.url, keep_route=True)
    changes: dict[str, Any] = {
        "final_url": final_url,
        "headers": response.headers | {"content-type": "text/html; charset=utf-8"},
        "body": page.html,
        "charset": "utf-8",
    }
    rendered = RenderedCapture(**attrs.asdict(response, recurse=False) | changes, response=response, page=page)
    check_login(rendered, renderer.request)
    return rendered


def _is_renderable(response: Capture) -> bool:
    if not (200 <= response.status < 300 and response.body):
        return False
    if content_type := response.headers.get("content-type"):
        return content_type.lstrip().lower().startswith(_HTML_TYPES)
    return bool(_HTML_START.match(response.body))


def _is_empty(parsed: Parsed) -> bool:
    return not (parsed.found or (parsed.links and msgspec.json.decode(parsed.links, type=Outlinks).links))
