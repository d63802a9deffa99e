"""The ``crawl-page`` executor: fetch a page, extract its rows as ``scrape`` does, and report its links.

The root decides which links become tasks (``ledger.jobs.frontier``). Sitemaps and feeds give links but no rows.
A page on which no selector matches gives no row either.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Mapping
from functools import partial
from typing import Annotated, Any, Final

import attrs
import msgspec
from msgspec import Meta

from swarm.content.manifest import UrlOutcome
from swarm.content.outlinks import MAX_LINKS, Fingerprint, Found
from swarm.content.previous import GONE_STATUS, Earlier
from swarm.executors.base import Capture, Execution, TaskDeferred, TaskFailed, Tools
from swarm.executors.each_url import MAX_DETAIL_CHARS, check_status, each_url, outcome_of
from swarm.executors.login import check_login, flag_login_form
from swarm.executors.parser import Parser, open_parser
from swarm.executors.scrape import FieldName, ScrapeSpec, Selector, check_fields
from swarm.executors.sitemaps import add_sitemaps, resolve_all
from swarm.executors.spec import read_spec
from swarm.extract.fields import JSON, data_of
from swarm.extract.required import say_missing
from swarm.model import Reason, is_retryable
from swarm.urls.scope import folded, matches
from swarm.wire import Count, Glob, TaskBody

#: The site's answer where a page is as it was.
NOT_MODIFIED: Final = 304
#: The next part of a list, as APIs name it beside their answers: ``Link: <https://…?page=2>; rel="next"``.
_NEXT_PART: Final = re.compile(r'^link:.*<([^<>]+)>[^<\r\n]*;\s*rel="?next\b', re.IGNORECASE | re.MULTILINE)
#: A gzip file may be a sitemap. The word boundaries exclude "openxmlformats", which are Office documents.
_MARKUP_TYPE: Final = re.compile(r"html|\bxml\b|gzip")
#: Text without markup, which is read only if it is a start URL.
_TEXT_EXPORTS: Final = frozenset({"text/calendar", "text/css", "text/csv", "text/tab-separated-values", "text/vcard"})
#: The failure reason of a sitemap whose response is something else.
_BAD_SITEMAP: Final = "bad_sitemap"
_FILE: Final = msgspec.json.encode(Found(fingerprint=Fingerprint(is_file=True)))


class CrawlSpec(ScrapeSpec, frozen=True):
    """``spec`` of a crawl's page.

    Args:
        extract, each, ok_status: as for ``scrape``; without ``extract`` pages are stored as they are.
        require: fields without which a page gives no row.
        depth: links away from the start; the root counts.
        sitemaps: look for the site's lists of its pages as well.
        is_sitemap: it is such a list.
        listed: how many such lists lead to it; the root counts.
        extract_from: globs for the final URLs of the pages that give rows; all pages if empty.
    """

    extract: Annotated[dict[FieldName, Selector], Meta(max_length=100)] = msgspec.field(default_factory=dict)
    depth: Count = 0
    sitemaps: bool = False
    is_sitemap: bool = False
    listed: Count = 0
    extract_from: Annotated[tuple[Glob, ...], Meta(max_length=100)] = ()


class Crawl:
    """The executor."""

    version = "2"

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
                outcome = flag_login_form(await _keep(capture, spec, tools, reader), capture, task.request)
                if earlier is None:
                    return outcome
                is_gone = earlier.is_elsewhere(outcome) or (spec.depth > 0 and earlier.is_renamed(outcome))
                gone = earlier.gone(capture.url, capture.status) if is_gone else None
                if gone is None:
                    return earlier.compared(outcome)
                there = Found(links=(folded(capture.final_url),))  # a page of its own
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
    """Parse a response, and store its body, rows and links."""
    if _is_unreadable(spec, capture.headers.get("content-type", "")):
        detail = "not downloaded: the selectors cannot read this content type"
        return outcome_of(capture, links=await tools.store(_FILE), record_count=0, detail=detail)
    is_wanted = not spec.extract_from or matches(capture.final_url, spec.extract_from)
    if not (spec.is_sitemap or _is_text(capture) or (_is_json(capture) and _wants_json(spec))):
        return outcome_of(capture, body=await tools.store(capture.body), record_count=None if is_wanted else 0)
    selectors = spec.extract if is_wanted and not spec.is_sitemap else {}
    link_options = {"url": capture.final_url, "is_sitemap": spec.is_sitemap}
    parsed = await parser.extract(capture, selectors, each=spec.each, links=link_options, schema=spec.schema)
    found = _add_next_page(msgspec.json.decode(parsed.links, type=Found), capture)
    if spec.is_sitemap and found.names:
        raise TaskFailed(_BAD_SITEMAP, "the response is neither XML nor a list of URLs", retryable=False)
    if spec.sitemaps:
        found = await add_sitemaps(found, capture.final_url, tools, parser)
    is_source = is_wanted and bool(found.names)  # sitemaps and feeds have no names
    missing = say_missing(spec.require, parsed.found) if is_source else ""
    contents, count = {"body": capture.body}, None
    if is_source and parsed.found and not missing:
        contents["records"], count = parsed.records, parsed.count
    elif spec.extract or not is_source:
        found, count = _without_rows(found, capture), 0
    contents["links"] = msgspec.json.encode(found)
    refs = dict(zip(contents, await tools.store_all(*contents.values()), strict=True))
    return outcome_of(capture, record_count=count, detail=missing[:MAX_DETAIL_CHARS], **refs)


def _add_next_page(found: Found, capture: Capture) -> Found:
    """Add the next page of a JSON API, from the ``Link`` header."""
    if not _is_json(capture) or not (match := _NEXT_PART.search(capture.answers[-1].head)):
        return found
    links = (*found.links[: MAX_LINKS - 1], *resolve_all(capture.final_url, [match[1]]))
    return msgspec.structs.replace(found, links=tuple(dict.fromkeys(links)))


def _without_rows(found: Found, capture: Capture) -> Found:
    """Clear the digests of rejected rows, so that they don't count as progress."""
    is_page = "html" in capture.headers.get("content-type", "html").lower() or _is_json(capture)
    is_file = not (is_page or found.links or found.nofollow or found.sitemaps)
    fingerprint = msgspec.structs.replace(found.fingerprint, rows=(), is_file=is_file)
    return msgspec.structs.replace(found, rows="", fingerprint=fingerprint)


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
