"""The ``crawl-page`` executor: fetch a page, extract its rows as ``scrape`` does, and report its links.

The root decides which links become tasks (the crawler's ``frontier``). Sitemaps and feeds give links but no rows,
except a start URL with a row selector. A page on which no selector matches gives no row either.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Mapping
from functools import partial
from typing import Annotated, Any, Final

import attrs
import msgspec
from msgspec import Meta

from swarm.apps.crawler.executors.cut_pages import CutCheck
from swarm.apps.crawler.executors.each_url import check_status, each_url, outcome_of, prepare_accept, store_page
from swarm.apps.crawler.executors.login import check_login, flag_login_form
from swarm.apps.crawler.executors.looks import describe_look
from swarm.apps.crawler.executors.notices import NoticeCheck
from swarm.apps.crawler.executors.pagination import announces_more, read_headers
from swarm.apps.crawler.executors.render import read_page
from swarm.apps.crawler.executors.row_links import prepare_link, read_base_url
from swarm.apps.crawler.executors.scrape import FieldName, Selector, check_fields
from swarm.apps.crawler.executors.sitemaps import add_sitemaps, resolve_all
from swarm.apps.crawler.executors.steps import StepSpec, add_row_steps, prepare_fetch, process_step
from swarm.apps.crawler.extract.claims import read_link_header
from swarm.apps.crawler.extract.fields import JSON, source_of
from swarm.apps.crawler.extract.page_data import starts_as_pdf
from swarm.apps.crawler.extract.pdf import NO_PDF, describe_missing_extra, has_pdf, is_pdf_type, wants_pdf
from swarm.apps.crawler.extract.required import describe_missing
from swarm.apps.crawler.extract.script_links import parse_refresh
from swarm.apps.crawler.extract.versions import VERSIONS
from swarm.apps.crawler.links.scope import clean_url, matches
from swarm.apps.crawler.links.skips import Skip
from swarm.apps.crawler.parsing.parser import Parsed, Parser, ensure_parser
from swarm.content.capture import SiteOptedOut
from swarm.content.manifest import UrlOutcome
from swarm.content.outlinks import MAX_LINKS, Fingerprint, Outlinks
from swarm.content.previous import GONE_STATUS, PreviousPage
from swarm.executors.base import Capture, Execution, TaskDeferred, TaskFailed, Tools
from swarm.executors.details import MAX_DETAIL_CHARS
from swarm.executors.families import PAGE
from swarm.executors.spec import read_spec
from swarm.model import Reason, is_retryable
from swarm.wire import Count, Glob, TaskBody

NOT_MODIFIED: Final = 304
#: A gzip file may be a sitemap. The word boundaries exclude "openxmlformats", which are Office documents.
_MARKUP_TYPE: Final = re.compile(r"html|\bxml\b|gzip")
#: Text without markup, which is read only if it is a start URL.
_TEXT_EXPORTS: Final = frozenset({"text/calendar", "text/css", "text/csv", "text/tab-separated-values", "text/vcard"})
_NEXT_FEED_PAGE: Final = re.compile(rb"""[<:]link\s[^<>]{0,2000}\brel=["']next["']""")
#: The failure reason of a sitemap whose response is something else.
_BAD_SITEMAP: Final = "bad_sitemap"
_FILE: Final = msgspec.json.encode(Outlinks(fingerprint=Fingerprint(is_file=True)))


class CrawlSpec(StepSpec, frozen=True):
    """The spec of a ``crawl-page`` task.

    Args:
        extract, each, ok_status: As for ``scrape``. Without ``extract``, pages are only stored.
        require: A page that lacks one of these fields yields no rows.
        depth: The number of links from a start URL. Set by the root.
        sitemaps: Also discover the site's sitemaps.
        is_sitemap: The URL is a sitemap.
        listed: The number of nested sitemaps that led to the URL. Set by the root.
        extract_from: Globs for the final URLs of the pages that yield rows. All pages if empty.
    """

    extract: Annotated[dict[FieldName, Selector], Meta(max_length=100)] = msgspec.field(default_factory=dict)
    depth: Count = 0
    sitemaps: bool = False
    is_sitemap: bool = False
    listed: Count = 0
    extract_from: Annotated[tuple[Glob, ...], Meta(max_length=100)] = ()

    @property
    def is_given_url(self) -> bool:
        """True for a start URL."""
        return not (self.depth or self.step or self.listed)

    def extracts_from(self, url: str) -> bool:
        """Return whether the page at a final URL may yield rows."""
        return not self.extract_from or matches(url, self.extract_from)


class Crawl:
    """The executor for ``crawl-page`` tasks."""

    version = VERSIONS["crawl-page"]
    family = PAGE

    def __init__(self) -> None:
        self._notices = NoticeCheck()
        self._cuts = CutCheck()

    @staticmethod
    def read(spec: Mapping[str, Any]) -> CrawlSpec:
        """Parse and validate a spec.

        Raises:
            TaskFailed: With reason ``bad_spec``.
        """
        parsed = read_spec(spec, CrawlSpec)
        if parsed.extract or parsed.require:
            check_fields(parsed)
        parsed.check_steps()
        return parsed

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        """Fetch the task's URLs and store their bodies, records and links."""
        spec = self.read(task.spec)
        previous = _read_previous(task)
        if not spec.is_sitemap:
            tools = prepare_accept(tools, spec.selectors, spec.each)
        if spec.is_step:
            page_tools = prepare_fetch(task, spec, prepare_link(spec.step, tools))
        else:
            page_tools = _limit_fetch(task, spec, tools, previous)
        async with ensure_parser(tools.parser) as parser:
            await parser.warm_up()

            async def process(capture: Capture) -> UrlOutcome:
                if not spec.is_step:
                    await self._cuts.check(task, capture, tools)
                    processing = _process_page(capture, task, spec, tools, parser, previous=previous)
                    return await self._notices.watch(task, capture, tools, processing)
                if spec.step is None or spec.step.role != "detail":  # a pagination checks its own pages
                    return await process_step(capture, task, spec, page_tools, parser)
                probe_tools = prepare_fetch(task, spec, tools)
                await self._cuts.check(task, capture, probe_tools)
                processing = process_step(capture, task, spec, page_tools, parser)
                return await self._notices.watch(task, capture, probe_tools, processing)

            try:
                return await each_url(task, page_tools, process)
            except TaskFailed as exc:
                if exc.reason != Reason.OPTED_OUT or isinstance(exc, SiteOptedOut) or not spec.sitemaps:
                    raise
                return await _report_only_sitemaps(task.urls[0], exc, spec, tools, parser)
            except TaskDeferred as exc:
                if spec.depth or spec.is_sitemap or not exc.site_held:
                    raise
                # A crawl needs its start page. Count the attempt, so that the job fails instead of waiting forever.
                reason = exc.reason if is_retryable(exc.reason) else Reason.CONNECT
                raise TaskFailed(reason, exc.detail) from exc


async def _report_only_sitemaps(
    url: str, opt_out: TaskFailed, spec: CrawlSpec, tools: Tools, parser: Parser
) -> Execution:
    """Complete the task of a start page that opts out, if sitemaps lead to other pages. Otherwise raise ``opt_out``."""
    outlinks = await add_sitemaps(Outlinks(), url, tools, parser)
    if spec.purpose is None or not (outlinks.links or outlinks.sitemaps):
        raise opt_out
    links = await tools.store(msgspec.json.encode(outlinks))
    outcome = UrlOutcome(url=url, links=links, record_count=0, opt_outs=(spec.purpose,), detail=opt_out.detail)
    return Execution(outcomes=(outcome,))


def _read_previous(task: TaskBody) -> PreviousPage | None:
    """Return the page's state in the baseline, or None if the crawl is not incremental."""
    if task.earlier is None:
        return None
    return msgspec.convert(task.earlier, PreviousPage)


def _limit_fetch(task: TaskBody, spec: CrawlSpec, tools: Tools, previous: PreviousPage | None) -> Tools:
    """Return tools that do not download a body that is unchanged or unreadable."""
    # A start page is fetched unconditionally, so that its sitemaps are read again.
    conditions = previous.conditions if previous is not None and not spec.sitemaps else {}
    if (download := tools.download) is not None:
        limits = {"skip_body": partial(_is_unreadable, spec, task.urls[0]), "is_sitemap": spec.is_sitemap}
        if wants_pdf(spec.extract.values(), spec.each) and has_pdf():  # file servers often give no specific type
            limits["keep_body"] = starts_as_pdf
        return attrs.evolve(tools, fetch=lambda url: download(url, conditions, **limits))
    if conditions and (refetch := tools.refetch) is not None:
        return attrs.evolve(tools, fetch=lambda url: refetch(url, conditions))
    return tools


async def _process_page(
    capture: Capture, task: TaskBody, spec: CrawlSpec, tools: Tools, parser: Parser, *, previous: PreviousPage | None
) -> UrlOutcome:
    """Check a response, store it, and compare it with the baseline."""
    if previous is not None and (outcome := _infer_from_status(capture, spec, previous)) is not None:
        return outcome
    check_status(capture, spec.ok_status)
    check_login(capture, task.request)
    outcome = await _parse_and_store(capture, task, spec, tools, parser)
    outcome = flag_login_form(outcome, capture, task.request)
    return outcome if previous is None else await _compare(outcome, previous, capture, spec, tools)


def _infer_from_status(capture: Capture, spec: CrawlSpec, previous: PreviousPage) -> UrlOutcome | None:
    """Return the outcome of a page that the site reports as unchanged or removed."""
    if capture.status == NOT_MODIFIED:
        return previous.unchanged(capture.url)
    if capture.status in GONE_STATUS and capture.status not in spec.ok_status:
        return previous.gone(capture.url, capture.status)
    return None


async def _compare(
    outcome: UrlOutcome, previous: PreviousPage, capture: Capture, spec: CrawlSpec, tools: Tools
) -> UrlOutcome:
    """Set an outcome's ``change``. A page that now redirects to another one is gone."""
    is_gone = previous.redirects_elsewhere(outcome) or (spec.depth > 0 and previous.is_renamed(outcome))
    gone = previous.gone(capture.url, capture.status) if is_gone else None
    if gone is None:
        return previous.compared(outcome)
    target = Outlinks(links=(clean_url(outcome.final_url or capture.url),))  # crawled as a separate page
    links = await tools.store(msgspec.json.encode(target))
    return msgspec.structs.replace(gone, final_url=outcome.final_url, links=links)


async def _parse_and_store(
    capture: Capture, task: TaskBody, spec: CrawlSpec, tools: Tools, parser: Parser
) -> UrlOutcome:
    """Parse a response, and store its body, rows and links."""
    if (outcome := await _store_if_unparsable(capture, spec, tools)) is not None:
        return outcome
    page, parsed = await _parse_page(capture, task, spec, tools, parser)
    tools.losses.update(parsed.losses)
    outlinks = await _collect_links(page, parsed, spec, tools, parser)
    outlinks = _add_header_link(outlinks, page)
    outcome = await _store_parsed(page, parsed, outlinks, spec, tools)
    if not outlinks.names:  # a sitemap or a feed
        return outcome
    look = describe_look(task, page, parsed.records, parsed.found, links=outlinks.links)
    return msgspec.structs.replace(outcome, look=look)


async def _store_if_unparsable(capture: Capture, spec: CrawlSpec, tools: Tools) -> UrlOutcome | None:
    """Store a response that can have neither rows nor links. Return None for any other."""
    content_type = capture.headers.get("content-type", "")
    is_pdf = _is_pdf(capture) and wants_pdf(spec.extract.values(), spec.each)
    if is_pdf and not has_pdf():
        raise TaskFailed(NO_PDF, describe_missing_extra(), retryable=True)
    if not is_pdf and _is_unreadable(spec, capture.url, content_type):
        detail = "not downloaded: the selectors cannot read this content type"
        return outcome_of(capture, links=await tools.store(_FILE), record_count=0, detail=detail)
    if spec.is_sitemap or _is_text(capture) or (_is_json(capture) and _wants_json(spec)):
        return None
    is_wanted = spec.extracts_from(capture.final_url)
    if is_pdf and is_wanted:
        return None
    return outcome_of(capture, body=await tools.store(capture.body), record_count=None if is_wanted else 0)


async def _parse_page(
    capture: Capture, task: TaskBody, spec: CrawlSpec, tools: Tools, parser: Parser
) -> tuple[Capture, Parsed]:
    """Return the page, rendered if the spec calls for it, and its rows and links."""

    def parse(page: Capture) -> Awaitable[Parsed]:
        selectors = spec.selectors if spec.extracts_from(page.final_url) and not spec.is_sitemap else {}
        link_options = {
            "url": page.final_url,
            "is_sitemap": spec.is_sitemap,
            "keep_routes": bool(spec.render),
            "finds_actions": task.request is not None,
            "trusts_rows": task.trusts_rows,
            "require": spec.require,
        }
        return parser.extract(page, selectors, each=spec.row_selector, links=link_options, schema=spec.schema)

    if spec.is_sitemap or not spec.render:
        return capture, await parse(capture)
    # Only the requested URL has the hash route.
    is_wanted = spec.extracts_from(capture.final_url) or spec.extracts_from(capture.url)
    fields = spec.selectors if is_wanted else {}
    return await read_page(capture, spec, tools.renderer, parse, fields=fields, wants_rows=is_wanted, each=spec.each)


async def _collect_links(page: Capture, parsed: Parsed, spec: CrawlSpec, tools: Tools, parser: Parser) -> Outlinks:
    """Return the links in a page. A start page also reports the site's sitemaps."""
    outlinks = msgspec.json.decode(parsed.links, type=Outlinks)
    if spec.click:  # the browser reports how the clicks ended
        problems = {url: skip for url, skip in outlinks.problems.items() if skip != Skip.UNPRESSED_BUTTON}
        outlinks = msgspec.structs.replace(outlinks, problems=problems)
    if spec.is_sitemap and outlinks.names:
        raise TaskFailed(_BAD_SITEMAP, "the response is neither XML nor a list of URLs", retryable=False)
    return await add_sitemaps(outlinks, page.final_url, tools, parser) if spec.sitemaps else outlinks


async def _store_parsed(page: Capture, parsed: Parsed, outlinks: Outlinks, spec: CrawlSpec, tools: Tools) -> UrlOutcome:
    """Store a page with its links, and with its rows unless the spec rejects them."""
    is_source = _is_source(page, outlinks, spec)
    missing = describe_missing(spec.require, parsed.found) if is_source else ""
    contents, count = {}, None
    if is_source and parsed.found and not missing:
        contents["records"], count = parsed.records, parsed.count
        outlinks = add_row_steps(outlinks, parsed.records, spec, page)
        if _has_unread_pages(page, outlinks, spec):
            outlinks = msgspec.structs.replace(outlinks, problems={page.url: Skip.PAGINATED})
    elif spec.extract or not is_source:
        outlinks, count = _without_rows(outlinks, page), 0
    contents["links"] = msgspec.json.encode(outlinks)
    fields = {"base_url": read_base_url(page) if outlinks.steps else None, "detail": missing[:MAX_DETAIL_CHARS]}
    return await store_page(page, tools, contents, record_count=count, **fields)


def _is_source(page: Capture, outlinks: Outlinks, spec: CrawlSpec) -> bool:
    """Return whether a response may yield rows. XML documents, which have no names, must be asked for."""
    is_requested = spec.is_given_url and bool(spec.each) and not spec.is_sitemap
    return spec.extracts_from(page.final_url) and (bool(outlinks.names) or is_requested)


def _has_unread_pages(page: Capture, outlinks: Outlinks, spec: CrawlSpec) -> bool:
    """Return whether a feed or a JSON response continues on pages from which the crawl takes no rows."""
    if not outlinks.names:
        return _NEXT_FEED_PAGE.search(page.body) is not None
    counted = None if spec.ignore_total else spec.each
    return _is_json(page) and not outlinks.links and announces_more(page, is_first=not spec.depth, each=counted)


def _add_header_link(outlinks: Outlinks, capture: Capture) -> Outlinks:
    """Add the next page of a JSON API, from the ``Link`` header, or the target of another page's ``Refresh``."""
    headers = read_headers(capture)
    is_scripted = False
    url = None
    if _is_json(capture):
        url = read_link_header(headers.get("link", "")).get("next")
    elif target := parse_refresh(headers.get("refresh", "")):
        url = target.href
        is_scripted = target.is_scripted
    if not url:
        return outlinks
    added = [link for link in resolve_all(capture.final_url, [url]) if link not in outlinks.links]
    if not added:
        return outlinks
    if is_scripted:
        actions = (*outlinks.actions[: MAX_LINKS - 1], *added)
        scripted = (*outlinks.scripted[: MAX_LINKS - 1], *added)
        outlinks = msgspec.structs.replace(outlinks, actions=actions, scripted=scripted)
    return msgspec.structs.replace(outlinks, links=(*outlinks.links[: MAX_LINKS - 1], *added))


def _without_rows(outlinks: Outlinks, capture: Capture) -> Outlinks:
    """Clear the digests of rejected rows, so that they don't count as progress."""
    content_type = capture.headers.get("content-type", "html")
    is_page = "html" in content_type.lower() or _is_json(capture) or _is_pdf(capture)
    is_file = not (is_page or outlinks.links or outlinks.nofollow or outlinks.sitemaps)
    fingerprint = msgspec.structs.replace(outlinks.fingerprint, rows=(), is_file=is_file)
    return msgspec.structs.replace(outlinks, rows="", fingerprint=fingerprint)


def _is_pdf(capture: Capture) -> bool:
    return is_pdf_type(capture.headers.get("content-type", ""), capture.url) or starts_as_pdf(capture.body)


def _is_unreadable(spec: CrawlSpec, url: str, content_type: str) -> bool:
    """Return whether a crawl with selectors can get neither rows nor links from a response of this type."""
    media_type = content_type.partition(";")[0].strip().lower()
    if not spec.extract or spec.is_sitemap or not media_type:
        return False
    if is_pdf_type(content_type, url) and wants_pdf(spec.extract.values(), spec.each):
        return not has_pdf()
    if media_type.startswith("text/"):
        return spec.depth > 0 and media_type in _TEXT_EXPORTS
    return not (_MARKUP_TYPE.search(media_type) or ("json" in media_type and _wants_json(spec)))


def _is_text(capture: Capture) -> bool:
    """Return whether a response can be searched for fields and links, unlike an image, for example."""
    media_type = capture.headers.get("content-type", "").partition(";")[0].strip().lower()
    return (
        not media_type
        or media_type.startswith("text/")
        or "xml" in media_type
        or "html" in media_type
        or "gzip" in media_type
    )


def _is_json(capture: Capture) -> bool:
    return "json" in capture.headers.get("content-type", "").lower()


def _wants_json(spec: CrawlSpec) -> bool:
    """Return whether any field reads JSON responses. Other selectors would match HTML inside JSON strings."""
    return any(source_of(field) == JSON for field in (spec.each or "", *spec.extract.values()))
