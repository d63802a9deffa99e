"""Responses in the form that the browser takes, and a cache for the files that a site's pages share."""

from __future__ import annotations

import base64
import contextlib
import re
from collections.abc import AsyncIterator, Hashable
from typing import Final
from weakref import WeakValueDictionary

import attrs
import cachetools
import trio

from swarm.apps.crawler.web.encodings import decode
from swarm.apps.crawler.web.transfer import Hop
from swarm.content.capture import Capture

CACHE_BYTES: Final = 64 * 1024**2
#: A long job notices a new release of a site after this time.
CACHE_TTL_S: Final = 3_600

#: Headers that describe the transfer, which is over, or that would make the browser download, report, prefetch
#: or change its process.
_DROPPED_HEADERS: Final = frozenset({
    "alt-svc", "connection", "content-disposition", "content-encoding", "content-length", "cross-origin-opener-policy",
    "keep-alive", "nel", "refresh", "report-to", "reporting-endpoints", "speculation-rules", "transfer-encoding",
})  # fmt: skip
_MAX_AGE: Final = re.compile(r"max-age=0*[1-9]")


@attrs.frozen(kw_only=True)
class Response:
    """A response with a decompressed body."""

    status: int = 200
    headers: tuple[tuple[str, str], ...]
    body: bytes

    def get_all(self, name: str) -> list[str]:
        """Return every value of a header, given its lowercase name."""
        return [value for key, value in self.headers if key == name]

    def with_header(self, name: str, value: str) -> Response:
        """Return a copy in which a header is replaced."""
        return attrs.evolve(self, headers=(*(field for field in self.headers if field[0] != name), (name, value)))

    def encode(self) -> dict[str, object]:
        """Return the parameters of ``Fetch.fulfillRequest``."""
        headers = "\0".join(f"{name}: {value}" for name, value in self.headers)
        return {
            "responseCode": self.status,
            "responsePhrase": "OK",  # Chromium rejects a status that it does not know unless it has a phrase
            "binaryResponseHeaders": base64.b64encode(headers.encode("latin-1", "replace")).decode(),
            "body": base64.b64encode(self.body).decode(),
        }


#: Replaces images. Refusing them would run error handlers, which often overwrite the image's URL.
BLANK_IMAGE: Final = Response(
    headers=(("content-type", "image/gif"), ("access-control-allow-origin", "*")),
    body=base64.b64decode("R0lGODlhAQABAIAAAAAAAP///yH5BAEAAAAALAAAAAABAAEAAAIBRAA7"),
)


def convert_hop(hop: Hop) -> Response:
    """Convert the result of ``Fetcher.send``."""
    return Response(status=hop.status, headers=_parse_headers(hop.full_head), body=hop.body)


def convert_capture(capture: Capture) -> Response:
    """Convert a document, decoding it as the parser would so that rendering does not change its text."""
    headers = _parse_headers(capture.answers[-1].head) if capture.answers else ()
    is_xhtml = "xhtml" in capture.headers.get("content-type", "")
    response = Response(headers=headers, body=decode(capture.body, capture.charset).encode(errors="replace"))
    return response.with_header("content-type", f"{'application/xhtml+xml' if is_xhtml else 'text/html'};charset=utf-8")


def _parse_headers(head: str) -> tuple[tuple[str, str], ...]:
    fields = (line.partition(":") for line in head.split("\r\n")[1:])
    return tuple((name.lower(), value.strip()) for name, _, value in fields if name.lower() not in _DROPPED_HEADERS)


class AssetCache:
    """The scripts, style sheets, images and fonts that were fetched recently."""

    def __init__(self) -> None:
        self._responses: cachetools.TTLCache[Hashable, Response] = cachetools.TTLCache(
            CACHE_BYTES, CACHE_TTL_S, getsizeof=lambda response: len(response.body) + 1024
        )
        self._locks: WeakValueDictionary[Hashable, trio.Lock] = WeakValueDictionary()

    @contextlib.asynccontextmanager
    async def lock(self, key: Hashable) -> AsyncIterator[Response | None]:
        """Yield the cached response, if any. Other tabs wait meanwhile, so that only one of them fetches it."""
        async with self._locks.setdefault(key, trio.Lock()):
            yield self._responses.get(key)

    def store(self, key: Hashable, response: Response) -> Response:
        """Cache a response if it is a static file, and return it with headers that let the tab keep it as well.

        A file with a validator counts as static even if it must be revalidated, which is the default of many servers.
        """
        control = ",".join(response.get_all("cache-control")).lower()
        is_static = _MAX_AGE.search(control) or response.get_all("etag") or response.get_all("last-modified")
        if response.status != 200 or "no-store" in control or not is_static or len(response.body) > CACHE_BYTES // 2:
            return response
        response = response.with_header("cache-control", f"max-age={CACHE_TTL_S}")
        shared_headers = tuple(field for field in response.headers if field[0] != "set-cookie")
        self._responses[key] = attrs.evolve(response, headers=shared_headers)
        return response
