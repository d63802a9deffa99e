"""Sitemap discovery for the start page of a crawl."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Final

import anyio.to_thread
import msgspec
from msgspec.structs import replace

from swarm.apps.crawler.executors.each_url import check_status
from swarm.apps.crawler.executors.scrape import DEFAULT_OK_STATUS
from swarm.apps.crawler.links.skips import DEFAULT_SITEMAP
from swarm.apps.crawler.parsing.parser import Parser
from swarm.apps.crawler.web.robots import ROBOTS_PATH, decode_robots, find_sitemaps
from swarm.content.losses import LossCode
from swarm.content.outlinks import MAX_LINKS, Outlinks
from swarm.errors import MalformedInput
from swarm.executors.base import TaskDeferred, TaskFailed, Tools, with_accept
from swarm.model import Reason
from swarm.system.net.urls import canonical, host_of, join_url

#: Failures of ``/sitemap.xml`` that mean the site has none for us.
_ABSENT: Final = frozenset({Reason.HTTP_4XX, Reason.FORBIDDEN, Reason.ROBOTS})


async def add_sitemaps(outlinks: Outlinks, url: str, tools: Tools, parser: Parser) -> Outlinks:
    """Add the sitemaps that robots.txt names to a page's links, or else the contents of ``/sitemap.xml``.

    Most sites have no ``/sitemap.xml``, so it is fetched here instead of in a task that would fail. If it may exist but
    can't be read now, it does get a task, with the usual retries and error report.
    """
    references = [*await _list_sitemaps(url, tools)]
    listed = resolve_all(url, references)
    tools.losses.add(LossCode.INVALID_SITEMAP, len(references) - len(listed))
    if listed:
        return _with_tasks(outlinks, listed)
    default = canonical(join_url(url, "/sitemap.xml"))
    checked = replace(outlinks, problems={**outlinks.problems, default: DEFAULT_SITEMAP})
    try:
        download = with_accept(tools, None).download
        capture = await (download(default, is_sitemap=True) if download else tools.fetch(default))
        check_status(capture, DEFAULT_OK_STATUS)
        parsed = await parser.extract(capture, {}, links={"url": default, "is_sitemap": True})
    except (TaskFailed, TaskDeferred) as exc:
        return checked if exc.reason in _ABSENT else _with_tasks(outlinks, [default])
    sitemap = msgspec.json.decode(parsed.links, type=Outlinks)
    if sitemap.names and "xml" not in capture.headers.get("content-type", ""):  # an error page with status 200
        return checked
    links = dict.fromkeys((*outlinks.links, *sitemap.links))
    if sitemap.names or sitemap.problems or sitemap.originals or len(links) > MAX_LINKS or _is_foreign(sitemap, url):
        return _with_tasks(outlinks, [default])
    nofollow = tuple(link for link in outlinks.nofollow if link not in links)
    return _with_tasks(replace(checked, links=tuple(links), includes_sitemap=True, nofollow=nofollow), sitemap.sitemaps)


def _is_foreign(sitemap: Outlinks, url: str) -> bool:
    """Return whether a sitemap lists only other hosts. The job's report can judge it only if it has its own result."""
    hosts = {host_of(link).removeprefix("www.") for link in sitemap.links}
    return bool(hosts) and host_of(url).removeprefix("www.") not in hosts


async def _list_sitemaps(url: str, tools: Tools) -> Iterable[str]:
    """List the sitemaps in robots.txt, downloading the whole file if the root's copy is truncated.

    If that fails, robots.txt stays in the list and is reported as an unreadable sitemap.
    """
    sitemaps = await tools.sitemaps(url) if tools.sitemaps is not None else ()
    if ROBOTS_PATH in sitemaps:
        with contextlib.suppress(TaskFailed, TaskDeferred):
            capture = await tools.fetch(join_url(url, ROBOTS_PATH))
            check_status(capture, DEFAULT_OK_STATUS)
            complete = await anyio.to_thread.run_sync(find_sitemaps, decode_robots(capture.body + b"\n"))
            if len(complete) < MAX_LINKS:
                return complete
    return sitemaps


def _with_tasks(outlinks: Outlinks, sitemaps: Iterable[str]) -> Outlinks:
    return replace(outlinks, sitemaps=(*outlinks.sitemaps, *sitemaps))


def resolve_all(base: str, references: Iterable[str]) -> tuple[str, ...]:
    """Resolve the valid references to canonical URLs."""
    urls = []
    for reference in references:
        with contextlib.suppress(MalformedInput):
            urls.append(canonical(join_url(base, reference)))
    return tuple(urls)
