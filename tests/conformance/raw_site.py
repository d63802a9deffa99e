"""A loopback server that replays recorded responses byte for byte.

A request for ``/NAME`` receives ``responses/NAME.http``, or ``NAME+cookie.http`` if it has a cookie and that file
exists. NAME is the raw request target, including escapes and the query. The connection is then closed, so a response
needs no Content-Length.

Each case has its own loopback address, so that blocks, failures and crawl delays do not affect other cases.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Final

RESPONSES: Final = Path(__file__).parent / "responses"
SUFFIX: Final = ".http"
WITH_COOKIE: Final = "+cookie"
HOSTS_PER_SUBNET: Final = 250
NOT_FOUND: Final = b"HTTP/1.1 404 Not Found\r\nContent-Length: 18\r\n\r\nno such response.\n"


def read_responses(directory: Path = RESPONSES) -> dict[str, bytes]:
    """Return the recorded responses by request target."""
    return {
        f"/{path.relative_to(directory).as_posix().removesuffix(SUFFIX)}": path.read_bytes()
        for path in directory.rglob(f"*{SUFFIX}")
    }


@contextlib.contextmanager
def open_hosts(robots: Mapping[str, str | None]) -> Iterator[dict[str, str]]:
    """Serve all responses on one host per case.

    Args:
        robots: For each case name, the target to serve as robots.txt, or None.

    Yields:
        The origin for each case name.
    """
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, name="raw site")
    thread.start()
    servers = asyncio.run_coroutine_threadsafe(_open(robots), loop).result()
    try:
        yield {name: "http://{}:{}".format(*server.sockets[0].getsockname()) for name, server in servers.items()}
    finally:
        asyncio.run_coroutine_threadsafe(_close(servers.values()), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


async def _open(robots: Mapping[str, str | None]) -> dict[str, asyncio.Server]:
    responses = read_responses()
    servers = {}
    for number, (name, rules) in enumerate(robots.items()):
        site = responses if rules is None else {**responses, "/robots.txt": responses[rules]}
        net, host = divmod(number, HOSTS_PER_SUBNET)
        servers[name] = await asyncio.start_server(partial(_handle_request, site), f"127.0.{net + 1}.{host + 1}", 0)
    return servers


async def _close(servers: Iterable[asyncio.Server]) -> None:
    for server in servers:
        server.close()
    handlers = asyncio.all_tasks() - {asyncio.current_task()}
    for task in handlers:
        task.cancel()
    await asyncio.gather(*handlers, return_exceptions=True)


async def _handle_request(
    site: Mapping[str, bytes], reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
        head = await reader.readuntil(b"\r\n\r\n")
        target = head.split(b" ", 2)[1].decode("latin-1")
        plain = site.get(target, NOT_FOUND)
        writer.write(site.get(target + WITH_COOKIE, plain) if b"\r\ncookie:" in head.lower() else plain)
        writer.write_eof()
        await reader.read()  # wait for the client to close; closing first could reset the connection mid-read
