"""A minimal HTTP server for long-running checks. Usage: page_site.py PAGES

Prints its URL and serves distinct 29.5 kB product pages at ``/page/N``.
"""

from __future__ import annotations

import asyncio
import random
import sys

PAGE_BYTES = 29_500
PRODUCTS = 5
WORDS = (
    "steel",
    "brass",
    "oak",
    "linen",
    "clay",
    "glass",
    "wool",
    "cork",
    "round",
    "small",
    "heavy",
    "plain",
    "folding",
)


def page(number: int, filler: str) -> bytes:
    products = "".join(
        f'<li class="product"><h2>Product {number}-{place}</h2><p class="price">€ {number % 90 + place}.00</p></li>'
        for place in range(PRODUCTS)
    )
    head = (
        f'<!doctype html><html><head><meta charset="utf-8"><title>Page {number}</title></head><body><h1>{number}</h1>'
    )
    text = f"{head}<ul>{products}</ul>{filler}".encode()
    return text[: PAGE_BYTES - 14] + b"</body></html>"


def filler_text(rng: random.Random) -> str:
    cells = (
        f'<tr id="row-{row}"><td class="name"><a href="/about/{row}">{" ".join(rng.choices(WORDS, k=6))}</a></td></tr>'
        for row in range(PAGE_BYTES // 60)
    )
    return f"<table>{''.join(cells)}"


class Site(asyncio.Protocol):
    def __init__(self, responses: dict[bytes, bytes]) -> None:
        self._responses = responses
        self._buffer = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        *requests, self._buffer = (self._buffer + data).split(b"\r\n\r\n")
        for request in requests:
            self._transport.write(self._responses.get(request.split(b" ", 2)[1], build_response(b"", b"404 Not Found")))


def build_response(body: bytes, status: bytes = b"200 OK") -> bytes:
    return b"HTTP/1.1 %s\r\nContent-Type: text/html; charset=utf-8\r\nContent-Length: %d\r\n\r\n%s" % (
        status,
        len(body),
        body,
    )


async def main() -> None:
    """Serve until killed."""
    filler = filler_text(random.Random(0))
    responses = {b"/page/%d" % number: build_response(page(number, filler)) for number in range(int(sys.argv[1]))}
    server = await asyncio.get_running_loop().create_server(lambda: Site(responses), "127.0.0.1", 0)
    print(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
