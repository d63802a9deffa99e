"""A builder and a server for synthetic sites. Each site has its own loopback address."""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from html import escape
from typing import Final

import attrs

from harness.free_port import free_port

HTML: Final = "text/html; charset=utf-8"
XML: Final = "application/xml"
WORDS: Final = ("steel", "brass", "oak", "linen", "clay", "glass", "wool", "cork", "round", "small", "heavy")


@attrs.frozen
class Response:
    body: bytes = b""
    status: int = 200
    content_type: str = HTML
    headers: tuple[tuple[str, str], ...] = ()


MISSING: Final = Response(b"<h1>404</h1>", 404)


@attrs.define
class SiteModel:
    """A synthetic site, with responses keyed by request target.

    Args:
        fallback: The handler for all other targets.
        titles: The titles that a crawl must find, once each.
        max_extra_requests: The number of requests allowed in addition to one per page.
        by_cookies: A handler that also gets the ``Cookie`` header. It precedes the others, unless it returns None.
    """

    pages: dict[str, Response] = attrs.field(factory=dict)
    fallback: Callable[[str], Response] = lambda _: MISSING
    titles: list[str] = attrs.field(factory=list)
    max_extra_requests: int = 40
    by_cookies: Callable[[str, str], Response | None] = lambda target, cookies: None

    def page(
        self, target: str, *links: str, text: str = "", head: str = "", links_as: str = '<a href="{}">x</a>'
    ) -> str:
        """Add a navigation page, which has links but no item."""
        anchors = " ".join(links_as.format(escape(link)) for link in links)
        self.pages[target] = Response(
            f"<html><head>{head}</head><body><p>{text or target}</p>{anchors}</body>".encode()
        )
        return target

    def item(self, target: str, *links: str, head: str = "", also: Iterable[str] = ()) -> str:
        """Add an item page. The targets in ``also`` serve identical copies."""
        number = len(self.titles) + 1
        self.titles.append(f"{WORDS[number % 11]} thing {number}")
        anchors = " ".join(f'<a href="{escape(link)}">x</a>' for link in ("/", *links))
        page = f"<html><head>{head}</head><body>{anchors}<h1>{self.titles[-1]}</h1><p>costs {number}</p></body>"
        for alias in (target, *also):
            self.pages[alias] = Response(page.encode())
        return target

    def items(self, pattern: str, count: int = 8, *links: str) -> list[str]:
        """Add ``count`` numbered item pages."""
        return [self.item(pattern.format(number), *links) for number in range(1, count + 1)]

    def paginate(self, pattern: str, things: Sequence[str], by: int = 3, *, step: int = 1, first: int = 1) -> str:
        """Add a paginated list and return its first page."""
        starts = range(0, len(things), by)
        targets = [pattern.format(first + number * step) for number in range(len(starts))]
        for number, start in enumerate(starts):
            self.page(targets[number], *things[start : start + by], *targets[number + 1 : number + 2])
        return targets[0]

    def redirect(self, target: str, to: str, status: int = 301) -> str:
        self.pages[target] = Response(status=status, headers=(("Location", to),))
        return target

    def xml(self, target: str, body: str, *, content_type: str = XML, gzipped: bool = False) -> None:
        """Add a sitemap or feed. ``%s`` is replaced with the site's origin."""
        text = f'<?xml version="1.0"?>{body}'.encode()
        self.pages[target] = Response(gzip.compress(text, mtime=0) if gzipped else text, content_type=content_type)


KINDS: Final[dict[str, Callable[[SiteModel], None]]] = {}


def kind(fill: Callable[[SiteModel], None]) -> Callable[[SiteModel], None]:
    """Register a site builder under its function name."""
    KINDS[fill.__name__] = fill
    return fill


def urlset(targets: Iterable[str]) -> str:
    """Build a sitemap."""
    return f"<urlset>{''.join(f'<url><loc>%s{escape(target)}</loc></url>' for target in targets)}</urlset>"


@attrs.define
class RunningSite:
    """A running site and its request counts."""

    site: SiteModel
    origin: str = ""
    requests: Counter[str] = attrs.field(factory=Counter)


@contextlib.contextmanager
def open_sites(sites: Mapping[str, SiteModel]) -> Iterator[dict[str, RunningSite]]:
    served = {name: RunningSite(site) for name, site in sites.items()}
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, name="kinds of sites")
    thread.start()
    servers = asyncio.run_coroutine_threadsafe(_open(list(served.values())), loop).result()
    try:
        yield served
    finally:
        for server in servers:
            loop.call_soon_threadsafe(server.close)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


async def _open(served: list[RunningSite]) -> list[asyncio.Server]:
    servers = []
    for number, site in enumerate(served):
        host = f"127.1.0.{number + 1}"
        server = await asyncio.start_server(partial(_handle_request, site), host, free_port(host))
        site.origin = "http://{}:{}".format(*server.sockets[0].getsockname())
        servers.append(server)
    return servers


async def _handle_request(served: RunningSite, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
        head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
        target = head.split(" ", 2)[1]
        cookies = head.lower().partition("\r\ncookie: ")[2].partition("\r\n")[0]
        served.requests[target] += 1
        site = served.site
        response = site.by_cookies(target, cookies) or site.pages.get(target) or site.fallback(target)
        body = response.body.replace(b"%s", served.origin.encode())
        lines = [
            f"HTTP/1.1 {response.status} X",
            f"Content-Type: {response.content_type}",
            f"Content-Length: {len(body)}",
        ]
        lines += [f"{name}: {value}" for name, value in response.headers]
        writer.write("\r\n".join([*lines, "Connection: close", "", ""]).encode() + body)
        await writer.drain()
