"""A realistic shop for crawl tests, with offset pagination, duplicate URLs and an infinite calendar.

    shop_site.py PRODUCTS [LOG [BYTES]]
    http://127.0.0.1:40123

Each product has one page, ``/product/N``. Half are linked from listings, a quarter only from the sitemap, and a quarter
from the feed, directly or through a redirect. Each request's path is written to LOG. BYTES adds that much text to every
product page.

Responses have an ``ETag``. Requesting ``/later`` changes some prices, removes some products and returns the number of
bytes sent so far.
"""

from __future__ import annotations

import asyncio
import calendar
import gzip
import sys
from collections.abc import Callable
from typing import IO
from urllib.parse import parse_qs, urlsplit
from zlib import crc32

PAGE_PRODUCTS = 20
SITEMAP_PAGES = 1_000
FEED_ITEMS = 50
WORDS = ("steel", "brass", "oak", "linen", "clay", "glass", "wool", "cork", "round", "small", "heavy", "plain", "bent")
MONTHS = tuple(calendar.month_name)[1:]
XML = "application/xml"
HTML = "text/html; charset=utf-8"

Response = tuple[int, str, bytes, dict[str, str]]


def listed(products: int) -> range:
    """Return the products linked from listings."""
    return range(1, products // 2 + 1)


def in_sitemap(products: int) -> range:
    """Return the products that appear only in the sitemap."""
    return range(products // 2 + 1, products * 3 // 4 + 1)


def in_feed(products: int) -> range:
    """Return the products linked from the feed, directly or through a redirect."""
    return range(products * 3 // 4 + 1, products + 1)


def html(title: str, body: str, head: str = "") -> Response:
    """Render a page with the shop's navigation."""
    nav = '<nav><a href="/">shop</a> <a href="/calendar/2026/12">events</a> <a href="/gone/1">old</a></nav>'
    page = f"<!doctype html><html><head><title>{title}</title>{head}</head><body>{nav}<h1>{title}</h1>{body}"
    return 200, HTML, page.encode(), {}


def has_new_price(number: int) -> bool:
    """Return whether a product's price changes after ``/later``."""
    return number % 100 == 1


def is_sold_out(number: int) -> bool:
    """Return whether a product disappears after ``/later``."""
    return number % 100 == 51


def product(number: int, *, later: bool = False, text_bytes: int = 0) -> Response:
    """Render a product page. Colour and session parameters do not change it."""
    if later and is_sold_out(number):
        return 404, HTML, b"sold out", {}
    price = number % 90 + 1 + (100 if later and has_new_price(number) else 0)
    words = f"{WORDS[number % 13]} {WORDS[number // 13 % 13]}"
    text = "text " * (text_bytes // 5)
    session = f"PHPSESSID={number * 7919:032x}"
    more = f'<a href="/search?q={words[:3]}">more like it</a>'
    links = f'<a href="?colour=red">red</a> <a href="?{session}">this</a> {more}'
    return html(
        f"{words} {number}",
        f'<p class="price">€ {price}.{number % 100:02}</p>{links}<img src="/img/{number}.jpg">{text}',
        f'<link rel="canonical" href="/product/{number}">',
    )


class Shop:
    """The shop's request handlers.

    Args:
        products: the number of products.
        text_bytes: the amount of filler text per product.
    """

    def __init__(self, products: int, text_bytes: int = 0) -> None:
        self.products = products
        self.text_bytes = text_bytes
        self.is_later = False
        self.sent_bytes = 0
        self.pages: dict[str, Callable[[str, dict[str, list[str]]], Response]] = {
            "": self.start,
            "robots.txt": lambda _, __: (200, "text/plain", b"User-agent: *\nSitemap: %s/sitemap.xml\n", {}),
            "sitemap.xml": self.sitemaps,
            "sitemap": self.sitemap,
            "feed": self.feed,
            "list": self.list,
            "product": lambda rest, _: self.product(int(rest)),
            "old": lambda rest, _: (301, HTML, b"", {"Location": f"/product/{rest}"}),
            "calendar": events,
            "search": lambda _, __: soft_404(),
            "gone": lambda _, __: soft_404(),
        }

    def start(self, _: str, __: dict[str, list[str]]) -> Response:
        """Render the home page."""
        feed = '<link rel="alternate" type="application/rss+xml" href="/feed">'
        return html("The shop", '<a href="/list">all products</a>', feed)

    def product(self, number: int) -> Response:
        """Render a product in its current state."""
        if number > self.products:
            return soft_404()
        return product(number, later=self.is_later, text_bytes=self.text_bytes)

    def list(self, _: str, query: dict[str, list[str]]) -> Response:
        """Render the product listing at an offset."""
        first = int(query.get("start", ["0"])[0])
        numbers = listed(self.products)[first : first + PAGE_PRODUCTS]
        available = [number for number in numbers if not (self.is_later and is_sold_out(number))]
        links = "".join(f'<li><a href="/product/{number}?utm_source=list">{number}</a></li>' for number in available)
        more = f'<a href="/list?start={first + PAGE_PRODUCTS}">next</a>' if len(numbers) == PAGE_PRODUCTS else ""
        return html(f"Products from {first + 1}", f"<ul>{links}</ul>{more}")

    def sitemaps(self, _: str, __: dict[str, list[str]]) -> Response:
        """Render the sitemap index."""
        parts = range(0, len(in_sitemap(self.products)), SITEMAP_PAGES)
        locations = "".join(f"<sitemap><loc>%s/sitemap/{first}.xml.gz</loc></sitemap>" for first in parts)
        return 200, XML, f'<?xml version="1.0"?><sitemapindex>{locations}</sitemapindex>'.encode(), {}

    def sitemap(self, rest: str, _: dict[str, list[str]]) -> Response:
        """Render one sitemap, which is gzipped when sent."""
        first = int(rest.partition(".")[0])
        numbers = in_sitemap(self.products)[first : first + SITEMAP_PAGES]
        locations = "".join(f"<url><loc>%s/product/{number}</loc></url>" for number in numbers)
        return 200, "application/x-gzip", f'<?xml version="1.0"?><urlset>{locations}</urlset>'.encode(), {}

    def feed(self, _: str, query: dict[str, list[str]]) -> Response:
        """Render one page of the feed."""
        first = int(query.get("after", ["0"])[0])
        numbers = in_feed(self.products)[first : first + FEED_ITEMS]
        items = "".join(
            f"<entry><link href='{'/old/' if number % 2 else '/product/'}{number}'/></entry>" for number in numbers
        )
        more = f"<link rel='next' href='/feed?after={first + FEED_ITEMS}'/>" if len(numbers) == FEED_ITEMS else ""
        return 200, XML, f"<?xml version='1.0'?><feed>{more}{items}</feed>".encode(), {}


def soft_404() -> Response:
    """Render a "not found" page with status 200."""
    return html("Nothing here", "<p>we are sorry</p>")


def events(rest: str, _: dict[str, list[str]]) -> Response:
    """Render a month or a day of an infinite, empty calendar."""
    parts = [int(part) for part in rest.split("/")]
    year, month = parts[0], parts[1]
    if len(parts) == 3:
        return html(f"{parts[2]} {MONTHS[month - 1]} {year}", "<p>no events</p>")
    later = f"/calendar/{year + month // 12}/{month % 12 + 1}"
    days = " ".join(f'<a href="/calendar/{year}/{month}/{day}">{day}</a>' for day in range(1, 29))
    return html(f"{MONTHS[month - 1]} {year}", f'{days} <a href="{later}">next month</a>')


class Connection(asyncio.Protocol):
    """A minimal HTTP/1.1 connection handler."""

    def __init__(self, shop: Shop, origin: Callable[[], str], log: IO[str] | None) -> None:
        self._shop, self._origin, self._log = shop, origin, log
        self._buffer = b""
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        """Respond to each complete request in the buffer."""
        self._buffer += data
        while b"\r\n\r\n" in self._buffer:
            head, _, self._buffer = self._buffer.partition(b"\r\n\r\n")
            target = head.split(b" ", 2)[1].decode()
            if self._log is not None:
                print(target, file=self._log, flush=True)
            response = self._respond(
                target, if_none_match=head.partition(b"If-None-Match: ")[2].partition(b"\r")[0].decode()
            )
            self._shop.sent_bytes += len(response)
            self._transport.write(response)

    def _respond(self, target: str, *, if_none_match: str) -> bytes:
        if target == "/later":
            self._shop.is_later = True
            return b"HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\n%12d" % self._shop.sent_bytes
        url = urlsplit(target)
        name, _, rest = url.path.removeprefix("/").partition("/")
        handler = self._shop.pages.get(name)
        status, content_type, body, headers = (
            (404, HTML, b"not found", {}) if handler is None else handler(rest, parse_qs(url.query))
        )
        body = body.replace(b"%s", self._origin().encode())
        if content_type == "application/x-gzip":
            body = gzip.compress(body, mtime=0)
        etag = f'"{crc32(body):x}"'
        if status == 200 and if_none_match == etag:
            return f"HTTP/1.1 304 Not Modified\r\nETag: {etag}\r\n\r\n".encode()
        lines = [
            f"HTTP/1.1 {status} X",
            f"Content-Type: {content_type}",
            f"ETag: {etag}",
            f"Content-Length: {len(body)}",
        ]
        lines += [f"{header}: {value}" for header, value in headers.items()]
        return "\r\n".join([*lines, "", ""]).encode() + body


async def main() -> None:
    """Serve until the process ends."""
    products = int(sys.argv[1])
    log = open(sys.argv[2], "w") if len(sys.argv) > 2 else None  # noqa: ASYNC230, SIM115 -- open until exit
    origins: list[str] = []
    shop = Shop(products, int(sys.argv[3]) if len(sys.argv) > 3 else 0)
    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: Connection(shop, lambda: origins[0], log), "127.0.0.1", 0)
    origins.append(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
    print(origins[0], flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
