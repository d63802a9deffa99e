"""The benchmark's web server: the PostgreSQL manual on every loopback address, with a fixed response delay.

Usage: python -m scripts.bench.crawling.server DELAY_S DIRECTORY [PAGES LINKS PAGE_KB]

With the last three arguments, it serves a generated site instead of the manual.
If DIRECTORY has ``HOST.pem`` files, it serves HTTPS on those hosts instead of HTTP.
It prints its port. For each line on stdin, it prints its counters as JSON and resets them.
"""

from __future__ import annotations

import asyncio
import json
import socket
import ssl
import sys
from collections import Counter
from collections.abc import Callable
from functools import cache
from pathlib import Path

import uvloop

from scripts.bench.crawling.generated import GeneratedSite

MANUAL = Path("/usr/share/doc/postgresql-doc-15/html")

counters: Counter[str] = Counter()


@cache
def read_file(name: str) -> bytes | None:
    path = MANUAL / name
    return path.read_bytes() if path.suffix == ".html" and path.is_file() else None


def read_manual_page(path: str) -> bytes | None:
    return read_file(path.rpartition("/")[2])


class Connection(asyncio.Protocol):
    def __init__(self, delay_s: float, read_page: Callable[[str], bytes | None]) -> None:
        self._read_page = read_page
        self._delay_s = delay_s
        self._buffer = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        counters["connections"] += 1

    def data_received(self, data: bytes) -> None:
        *requests, self._buffer = (self._buffer + data).split(b"\r\n\r\n")
        for request in requests:
            counters.update(requests=1, in_flight=1)
            counters["max_in_flight"] = max(counters["max_in_flight"], counters["in_flight"])
            asyncio.get_running_loop().call_later(self._delay_s, self._respond, request.split(b" ", 2)[1].decode())

    def _respond(self, path: str) -> None:
        counters["in_flight"] -= 1
        if self._transport.is_closing():
            return
        status, body = b"404 Not Found", b""
        if page := self._read_page(path):
            counters["pages"] += 1
            # The comment keeps content-addressed stores from sharing a page between hosts.
            host = self._transport.get_extra_info("sockname")[0]
            status, body = b"200 OK", page + f"<!-- {host}{path} -->".encode()
        head = b"HTTP/1.1 %s\r\nContent-Type: text/html\r\nContent-Length: %d\r\n\r\n" % (status, len(body))
        self._transport.write(head + body)


async def serve(delay_s: float, pem_files: list[Path], shape: list[int]) -> None:
    read_page = GeneratedSite(*shape).read_page if shape else read_manual_page
    port = 0
    for pem_file in pem_files or [None]:
        tls = None
        if pem_file:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(pem_file)
        listener = socket.socket()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        listener.bind((pem_file.stem if pem_file else "", port))
        port = listener.getsockname()[1]
        await asyncio.get_running_loop().create_server(
            lambda: Connection(delay_s, read_page), sock=listener, ssl=tls, backlog=4096
        )
    print(port, flush=True)
    while await asyncio.to_thread(sys.stdin.readline):
        print(json.dumps(counters), flush=True)
        counters.clear()


if __name__ == "__main__":
    uvloop.run(serve(float(sys.argv[1]), list(Path(sys.argv[2]).glob("*.pem")), list(map(int, sys.argv[3:]))))
