"""``crawl-page``: fetch a page, extract records as ``scrape`` does, and say what it leads to.

Which links become tasks the root decides (``rendezvous.ledger.crawl``). Sitemaps and feeds are lists of pages: they
give links, never rows. A page on which no selector finds anything gives no row either: most pages only lead on.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from itertools import zip_longest
from typing import Annotated, Any, Final
from urllib.parse import urljoin

import attrs
import msgspec
from msgspec import Meta

from swarm.content.earlier import GONE_STATUS, Earlier
from swarm.content.fields import JSON, data_of
from swarm.content.found import MAX_LINKS, Found
from swarm.content.manifest import UrlOutcome
from swarm.content.required import say_missing
from swarm.content.scope import folded
from swarm.content.urls import joined
from swarm.errors import MalformedInput
from swarm.executors.base import Capture, Execution, TaskDeferred, TaskFailed, Tools
from swarm.executors.each_url import MAX_DETAIL_CHARS, check_status, each_url, outcome_of
from swarm.executors.login import check_login
from swarm.executors.parser import Parser, open_parser
from swarm.executors.scrape import DEFAULT_OK_STATUS, FieldName, ScrapeSpec, Selector, check_fields
from swarm.executors.spec import read_spec
from swarm.model import Reason, is_retryable
from swarm.wire import Count, TaskBody

#: The site's answer where a page is as it was.
NOT_MODIFIED: Final = 304
#: The next part of a list, as APIs name it beside their answers: ``Link: <https://…?page=2>; rel="next"``.
_NEXT_PART: Final = re.compile(r'^link:.*<([^<>]+)>[^<\r\n]*;\s*rel="?next\b', re.IGNORECASE | re.MULTILINE)
#: A gzip file may be a sitemap. The word boundaries exclude "openxmlformats", which are Office documents.
_MARKUP_TYPE: Final = re.compile(r"html|\bxml\b|gzip")
#: Text without markup, which is read only if it is a start URL.
_TEXT_EXPORTS: Final = frozenset({"text/calendar", "text/css", "text/csv", "text/tab-separated-values", "text/vcard"})


class CrawlSpec(ScrapeSpec, frozen=True):
    """``spec`` of a crawl's page.

    Args:
        extract, each, ok_status: as for ``scrape``; without ``extract`` pages are stored as they are.
        require: fields without which a page gives no row.
        depth: links away from the start; the root counts.
        sitemaps: look for the site's lists of its pages as well.
        is_sitemap: it is such a list.
        listed: how many such lists lead to it; the root counts.
    """

    extract: Annotated[dict[FieldName, Selector], Meta(max_length=100)] = msgspec.field(default_factory=dict)
    depth: Count = 0
    sitemaps: bool = False
    is_sitemap: bool = False
    listed: Count = 0


class Crawl:
    """The executor."""

    version = "1"

    @staticmethod
    def read(spec: Mapping[str, Any]) -> CrawlSpec:
        """Read and check a spec.

        Raises:
            TaskFailed: ``bad_spec``.
        """
        read = read_spec(spec, CrawlSpec)
        if read.extract or read.require:
            check_fields(read)
        return read

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        """Fetch the task's URLs; store their bodies, their records and where they lead."""
        spec = self.read(task.spec)
        earlier = None if task.earlier is None else msgspec.convert(task.earlier, Earlier)
        if earlier is not None and earlier.is_unmodified:
            return Execution(outcomes=(msgspec.structs.replace(earlier.unchanged(task.urls[0]), is_assumed=True),))
        # a start also brings what the site lists now
        conditions = earlier.conditions if earlier is not None and not spec.sitemaps else {}
        if (download := tools.download) is not None:
            limits = {"skip_body": partial(_is_unreadable, spec), "is_sitemap": spec.is_sitemap}
            tools = attrs.evolve(tools, fetch=lambda url: download(url, conditions, **limits))
        elif conditions and (refetch := tools.refetch) is not None:
            tools = attrs.evolve(tools, fetch=lambda url: refetch(url, conditions))
        async with contextlib.AsyncExitStack() as stack:
            parser = tools.parser
            if parser is None:
                parser = await stack.enter_async_context(open_parser(max_processes=1))
            await parser.warm_up()
            reader = parser

            async def keep(capture: Capture) -> UrlOutcome:
                if earlier is not None and capture.status == NOT_MODIFIED:
                    return earlier.unchanged(capture.url)
                if earlier is not None and capture.status in GONE_STATUS and capture.status not in spec.ok_status:
                    gone = earlier.gone(capture.url, capture.status)
                    if gone is not None:
                        return gone
                check_status(capture, spec.ok_status)
                check_login(capture, task.request)
                outcome = await _keep(capture, spec, tools, reader)
                if earlier is None:
                    return outcome
                is_gone = earlier.is_elsewhere(outcome) or (spec.depth > 0 and earlier.is_renamed(outcome))
                gone = earlier.gone(capture.url, capture.status) if is_gone else None
                if gone is None:
                    return earlier.compared(outcome)
                there = Found(links=tuple(_readable(capture.final_url, [capture.final_url])))  # a page of its own
                links = await tools.store(msgspec.json.encode(there))
                return msgspec.structs.replace(gone, final_url=capture.final_url, links=links)

            try:
                return await each_url(task, tools, keep)
            except TaskDeferred as deferral:
                if spec.depth or spec.is_sitemap or not deferral.site_held:
                    raise
                # Without its first page there is no crawl: it ends once that has failed often enough.
                reason = deferral.reason if is_retryable(deferral.reason) else Reason.CONNECT
                raise TaskFailed(reason, deferral.detail) from deferral


async def _keep(capture: Capture, spec: CrawlSpec, tools: Tools, parser: Parser) -> UrlOutcome:
    if _is_unreadable(spec, capture.headers.get("content-type", "")):
        return outcome_of(capture, record_count=0, detail="not downloaded: the selectors cannot read this content type")
    if not (spec.is_sitemap or _is_text(capture) or (_is_json(capture) and _wants_json(spec))):
        return outcome_of(capture, body=await tools.store(capture.body))
    wanted = {"url": capture.final_url, "is_sitemap": spec.is_sitemap}
    parsed = await parser.extract(capture, spec.extract, each=spec.each, links=wanted, schema=spec.schema)
    found = parsed.links
    if _is_json(capture) and (following := _NEXT_PART.search(capture.answers[-1].head)):
        leads_to = msgspec.json.decode(found, type=Found)
        links = (*leads_to.links[: MAX_LINKS - 1], *_readable(capture.final_url, [following[1]]))
        found = msgspec.json.encode(msgspec.structs.replace(leads_to, links=tuple(dict.fromkeys(links))))
    if spec.sitemaps:
        found = await _with_sitemaps(capture.final_url, found, tools, parser)
    contents = {"links": found, "body": capture.body}
    kept: dict[str, Any] = {}
    is_list = not msgspec.json.decode(found, type=Found).names  # a sitemap or a feed
    if spec.extract or is_list:
        missing = "" if is_list else say_missing(spec.require, parsed.found)
        is_empty = is_list or not parsed.found or bool(missing)
        kept = {"record_count": 0 if is_empty else parsed.count, "detail": missing[:MAX_DETAIL_CHARS]}
        if not is_empty:
            contents["records"] = parsed.records
    refs = await tools.store_all(*contents.values())
    return outcome_of(capture, **kept, **dict(zip(contents, refs, strict=True)))


def _is_unreadable(spec: CrawlSpec, content_type: str) -> bool:
    """Return whether a crawl with selectors can get neither rows nor links from a response of this type."""
    media_type = content_type.partition(";")[0].strip().lower()
    if not spec.extract or spec.is_sitemap or not media_type:
        return False
    if media_type.startswith("text/"):
        return spec.depth > 0 and media_type in _TEXT_EXPORTS
    return not (_MARKUP_TYPE.search(media_type) or ("json" in media_type and _wants_json(spec)))


def _is_text(capture: Capture) -> bool:
    """Whether selectors and links may be looked for: a picture's bytes aren't."""
    kind = capture.headers.get("content-type", "").partition(";")[0].strip().lower()
    return not kind or kind.startswith("text/") or "xml" in kind or "html" in kind or "gzip" in kind


def _is_json(capture: Capture) -> bool:
    return "json" in capture.headers.get("content-type", "").lower()


def _wants_json(spec: CrawlSpec) -> bool:
    """Whether something is taken of answers that are JSON; others find HTML in the texts of such an answer."""
    return any(data_of(field) == JSON for field in (spec.each or "", *spec.extract.values()))


async def _with_sitemaps(url: str, found: bytes, tools: Tools, parser: Parser) -> bytes:
    """What a page leads to, and the site's lists: those that robots.txt names, else the one at the usual place."""
    named = tuple(_readable(url, await tools.sitemaps(url) if tools.sitemaps is not None else ()))
    leads_to = msgspec.json.decode(found, type=Found)
    if named:
        return msgspec.json.encode(msgspec.structs.replace(leads_to, sitemaps=(*leads_to.sitemaps, *named)))
    usual = urljoin(url, "/sitemap.xml")
    try:
        capture = await (tools.download(usual, is_sitemap=True) if tools.download else tools.fetch(usual))
        check_status(capture, DEFAULT_OK_STATUS)
        parsed = await parser.extract(capture, {}, links={"url": usual})
    except (TaskFailed, TaskDeferred):  # most small sites have none
        return found
    listed = msgspec.json.decode(parsed.links, type=Found)
    if listed.names:  # a page that says that there is none
        return found
    dated = dict.fromkeys(leads_to.links, 0) | dict(zip_longest(listed.links, listed.modified, fillvalue=0))
    links, modified = tuple(dated)[:MAX_LINKS], tuple(dated.values())[:MAX_LINKS]
    sitemaps = (*leads_to.sitemaps, *listed.sitemaps)
    return msgspec.json.encode(msgspec.structs.replace(leads_to, links=links, modified=modified, sitemaps=sitemaps))


def _readable(base: str, references: Iterable[str]) -> Iterator[str]:
    for reference in references:
        with contextlib.suppress(MalformedInput):
            yield folded(joined(base, reference))
